//! Compares acknowledged operations with the tuples that are present.

use std::collections::BTreeMap;

/// The lost and the duplicated tuples, each identified by its number.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Accounts {
    /// Tuples that were acknowledged and not taken, but are absent.
    pub(super) lost: Vec<u64>,
    /// Tuples that were taken but are present, are present twice, were taken twice, or were never
    /// written.
    pub(super) doubled: Vec<u64>,
}

#[derive(Default)]
struct Entry {
    written: u64,
    taken: u64,
    listed: u64,
}

impl Accounts {
    /// Compares the numbers of the tuples that were written, that were taken, and that are listed
    /// afterwards. All operations must have been answered.
    pub(super) fn of(written: &[u64], taken: &[u64], listed: &[u64]) -> Self {
        let mut entries: BTreeMap<u64, Entry> = BTreeMap::new();
        for number in written {
            entries.entry(*number).or_default().written += 1;
        }
        for number in taken {
            entries.entry(*number).or_default().taken += 1;
        }
        for number in listed {
            entries.entry(*number).or_default().listed += 1;
        }
        let mut accounts = Self::default();
        for (number, entry) in entries {
            let found = entry.taken + entry.listed;
            if found < entry.written {
                accounts.lost.push(number);
            }
            if found > entry.written {
                accounts.doubled.push(number);
            }
        }
        accounts
    }

    /// Returns whether no tuple is lost or duplicated.
    pub(super) fn are_right(&self) -> bool {
        self.lost.is_empty() && self.doubled.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wrong(lost: &[u64], doubled: &[u64]) -> Accounts {
        Accounts {
            lost: lost.to_vec(),
            doubled: doubled.to_vec(),
        }
    }

    #[test]
    fn accounts_balance_if_each_tuple_is_taken_or_present() {
        let accounts = Accounts::of(&[1, 2, 3], &[2], &[3, 1]);
        assert!(accounts.are_right(), "{accounts:?}");
    }

    #[test]
    fn accounts_name_lost_tuples() {
        assert_eq!(Accounts::of(&[1, 2, 3], &[2], &[3]), wrong(&[1], &[]));
    }

    #[test]
    fn accounts_name_reappeared_and_duplicated_tuples() {
        assert_eq!(Accounts::of(&[1], &[1], &[1]), wrong(&[], &[1]));
        assert_eq!(Accounts::of(&[1], &[1, 1], &[]), wrong(&[], &[1]));
        assert_eq!(Accounts::of(&[1], &[], &[1, 1]), wrong(&[], &[1]));
        assert_eq!(Accounts::of(&[], &[], &[7]), wrong(&[], &[7]));
    }
}
