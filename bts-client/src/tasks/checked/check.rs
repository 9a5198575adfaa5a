//! Who runs a checked task, and how many of them must agree.

use std::collections::BTreeSet;
use std::time::Duration;

use bts_core::ids::PublicKey;

/// So that the roster with all answers fits into a tuple.
const OWNERS_MAX: usize = 32;
const DEADLINE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Who runs a [checked](crate::tasks::Tasks::checked) task, and when it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    pub(super) owners: Vec<PublicKey>,
    agree: Option<usize>,
    pub(super) deadline: Duration,
}

impl Check {
    /// Lets each of these client keys run the task. There may be up to 32.
    pub fn by(owners: impl IntoIterator<Item = PublicKey>) -> Self {
        Self {
            owners: owners.into_iter().collect(),
            agree: None,
            deadline: DEADLINE,
        }
    }

    /// Sets how many owners must deliver equal results. The default and the minimum is a majority.
    #[must_use]
    pub fn agree(self, owners: impl Into<Option<usize>>) -> Self {
        let agree = owners.into();
        Self { agree, ..self }
    }

    /// Sets the time after which a task without agreement is disputed. It begins with the push, or after the delay. The default is
    /// a week.
    #[must_use]
    pub fn deadline(self, deadline: impl Into<Option<Duration>>) -> Self {
        let deadline = deadline.into().unwrap_or(DEADLINE);
        Self { deadline, ..self }
    }

    /// Returns the owners in a fixed order, and how many must agree.
    pub(crate) fn quorum(&self) -> (Vec<PublicKey>, Option<usize>) {
        let mut owners = self.owners.clone();
        owners.sort();
        (owners, self.threshold().ok())
    }

    pub(crate) fn owner_count(&self) -> usize {
        self.owners.len()
    }

    /// Returns how many owners must agree, or why this check is not allowed.
    pub(crate) fn threshold(&self) -> Result<usize, String> {
        threshold(&self.owners, self.agree)
    }
}

/// Returns how many of these owners must agree. With less than a majority, two different results could both succeed.
pub(super) fn threshold(owners: &[PublicKey], agree: Option<usize>) -> Result<usize, String> {
    let all = owners.len();
    let least = all / 2 + 1;
    match agree.unwrap_or(least) {
        _ if !(1..=OWNERS_MAX).contains(&all) => {
            Err(format!("name 1 to {OWNERS_MAX} owners, not {all}"))
        }
        _ if BTreeSet::from_iter(owners).len() < all => Err("an owner is named twice".into()),
        agree if agree > all => Err(format!(
            "{agree} owners cannot agree if only {all} are named"
        )),
        agree if agree < least => Err(format!(
            "a majority of the {all} owners must agree, which is at least {least}, not {agree}"
        )),
        agree => Ok(agree),
    }
}
