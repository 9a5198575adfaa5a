//! How long a finished task stays.

use super::bundle::Bundle;
use super::task::{Group, Limits, Status, Task, Terms};
use crate::value::is_nothing;

/// The value of [`Limits::keep_ms`] unless the submitter has chosen a time. A worker that does not
/// know acknowledgements keeps such a result.
pub(crate) const UNTIL_READ: u64 = u64::MAX;
const DAY_MS: u64 = 24 * 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Retention {
    /// Until the submitter has read the outcome, and then for [some time](Self::after_reading_ms).
    UntilRead,
    /// For this many milliseconds. With 0, a success is not stored, and a failure is evictable.
    Exactly(u64),
    /// For a day, unless a worker needs the quota.
    Evictable,
}

impl Retention {
    /// Returns the retention of a task of a worker with these settings, whatever its outcome.
    pub(crate) fn of(terms: &Terms, worker: Limits) -> Self {
        match (terms.limits.keep_ms, worker.keep_ms) {
            // A resume needs the results of a job, whatever its workers prefer.
            (Some(UNTIL_READ), _) if terms.group.is_some() => Self::UntilRead,
            (Some(UNTIL_READ) | None, Some(keep_ms)) => Self::Exactly(keep_ms),
            (Some(UNTIL_READ), None) => Self::UntilRead,
            (Some(keep_ms), _) => Self::Exactly(keep_ms),
            (None, None) => Self::Evictable,
        }
    }

    pub(crate) fn after_reading_ms(job: Option<&Group>) -> u64 {
        if job.is_some() { 7 * DAY_MS } else { DAY_MS }
    }

    /// Returns the time from the end of a task until it expires.
    pub(crate) fn timer_ms(self) -> Option<u64> {
        match self {
            Self::UntilRead => None,
            Self::Exactly(0) | Self::Evictable => Some(DAY_MS),
            Self::Exactly(keep_ms) => Some(keep_ms),
        }
    }
}

impl Task {
    /// Returns the retention of a finished task. An outcome without content counts as read.
    pub(crate) fn retention(&self) -> Retention {
        let job = self.terms.group.as_ref();
        match Retention::of(&self.terms, self.history.limits) {
            Retention::UntilRead if self.has_content() => Retention::UntilRead,
            Retention::UntilRead if job.is_some() => {
                Retention::Exactly(Retention::after_reading_ms(job))
            }
            Retention::UntilRead | Retention::Exactly(0) => Retention::Evictable,
            retention => retention,
        }
    }

    /// Returns whether only an acknowledgement ends the task's retention.
    pub(crate) fn awaits_reader(&self) -> bool {
        self.is_finished()
            && self.terms.parent.is_none()
            && self.retention() == Retention::UntilRead
    }

    /// Returns whether a worker with these settings must store the result.
    pub(crate) fn wants_result(&self, worker: Limits) -> bool {
        self.terms.parent.is_some() || Retention::of(&self.terms, worker) != Retention::Exactly(0)
    }

    fn has_content(&self) -> bool {
        let is_empty = |output: Bundle| {
            is_nothing(&output.value) && output.manifest.is_none_or(|list| list.files.is_empty())
        };
        match self.status {
            Status::Done => !Bundle::open(self.terms.form, self.output.clone()).is_ok_and(is_empty),
            Status::Discarded | Status::Cancelled => false,
            _ => true,
        }
    }
}
