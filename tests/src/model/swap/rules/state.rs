//! The states of the model of swaps.

use std::fmt;

use super::CORRECT_MAX;

/// The take request for which a replica has given its first vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Vote {
    #[default]
    None,
    Swap,
    /// Another take request of x, which loses.
    Other,
}

/// A correct replica, and what it has told the reader since the read began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Replica {
    pub(super) has_x: bool,
    pub(super) has_z: bool,
    pub(super) vote: Vote,
    pub(super) has_commit_vote: bool,
    /// It holds y, and x is removed.
    pub(super) has_applied: bool,
    pub(super) has_named: bool,
    /// It has answered "empty", and nothing has matched since.
    pub(super) is_empty: bool,
    /// Round 2 was sent to it after that.
    pub(super) is_asked: bool,
    pub(super) has_confirmed: bool,
}

impl Replica {
    pub(super) fn pack(&self) -> u128 {
        let bits = [
            self.has_x,
            self.has_z,
            self.has_commit_vote,
            self.has_applied,
            self.has_named,
            self.is_empty,
            self.is_asked,
            self.has_confirmed,
        ];
        let packed = bits
            .iter()
            .fold(0, |packed, bit| packed << 1 | u128::from(*bit));
        packed << 2 | self.vote as u128
    }

    pub(super) fn reset_read(&mut self) {
        self.has_named = false;
        self.is_empty = false;
        self.is_asked = false;
        self.has_confirmed = false;
    }

    /// Notes that a match has arrived.
    pub(super) fn end_absence_check(&mut self) {
        self.is_empty = false;
        self.is_asked = false;
    }
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let observed = [
            (self.has_x, "has x, "),
            (self.has_z, "has z, "),
            (self.has_commit_vote, "has given a commit vote, "),
            (self.has_applied, "has applied the swap, "),
        ];
        for (_, fact) in observed.iter().filter(|(is_so, _)| *is_so) {
            f.write_str(fact)?;
        }
        write!(f, "first vote: {:?}", self.vote)
    }
}

pub(super) const REPLICA_BITS: u32 = 10;

/// A state of the model.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    pub(super) replicas: [Replica; CORRECT_MAX],
    /// Odd while a read is under way: 1 in the first, 3 in the second, 4 after both.
    pub(super) phase: u8,
    /// Whether this read must return the new state, because an earlier read did, or the swap was complete before.
    pub(super) must_see: bool,
    /// Whether a read returned the old state, but had to return the new one.
    pub(super) is_wrong: bool,
}

impl State {
    /// Packs a state into one number. The order of the correct replicas does not matter.
    pub(super) fn pack(mut self, correct: usize) -> u128 {
        self.replicas[..correct].sort_unstable();
        let flags = u128::from(self.phase) << 2
            | u128::from(self.must_see) << 1
            | u128::from(self.is_wrong);
        let replicas = self.replicas.iter();
        replicas.fold(flags, |packed, replica| {
            packed << REPLICA_BITS | replica.pack()
        })
    }
}
