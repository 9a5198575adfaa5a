//! Why a task failed. These types are outside the `tasks` module, because [`Error`](crate::Error)
//! contains them.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::tuple::Field;

/// Why a task failed permanently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct Failed {
    /// What ended the task.
    pub reason: FailureReason,
    /// The errors of the last ten attempts, oldest first. Long errors are truncated in the middle.
    pub errors: Vec<String>,
    /// The output that the last attempt [kept](crate::tasks::Attempt::keep_output). If the reason
    /// is [local](FailureReason::is_local), the whole result.
    pub output: Option<Box<Field>>,
}

/// Why a task has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "Reason")
)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FailureReason {
    /// The last attempt failed.
    Attempts,
    /// The last attempt reached the time limit.
    TimeLimit,
    /// The task's function asked for no further retries.
    GaveUp,
    /// Too many workers stopped responding while they ran the task.
    LostClaims,
    /// A dependency failed, was cancelled, or no longer exists.
    Dependency,
    /// All workers declined the task.
    Declined,
    /// Too few attesters of a checked task agreed in time.
    Disputed,
    /// A client cancelled the task.
    Cancelled,
    /// The task or its result is malformed, forged, or of another type.
    Invalid,
    /// A client removed the task while a `map` waited for it.
    Removed,
    /// An output would overwrite a file or directory of the user. No output of the task was
    /// changed.
    FileExists,
    /// The task is done, but its outputs cannot be written on this machine.
    NotSaved,
}

impl Failed {
    pub(crate) fn new(reason: FailureReason, error: String) -> Self {
        Self::with_errors(reason, vec![error])
    }

    pub(crate) fn with_errors(reason: FailureReason, errors: Vec<String>) -> Self {
        Self {
            reason,
            errors,
            output: None,
        }
    }

    pub(crate) fn unreadable(why: String) -> Self {
        let error = format!("cannot read the result: {why}");
        Self::new(FailureReason::Invalid, error)
    }
}

/// Shows the latest error, without characters that could manipulate a terminal.
impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let latest = self.errors.last().map_or("no reason given", String::as_str);
        f.write_str(&crate::text::escape_lines(latest))
    }
}

impl FailureReason {
    /// Returns the name used in JSON, such as `time_limit`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Attempts => "attempts",
            Self::TimeLimit => "time_limit",
            Self::GaveUp => "gave_up",
            Self::LostClaims => "lost_claims",
            Self::Dependency => "dependency",
            Self::Declined => "declined",
            Self::Disputed => "disputed",
            Self::Cancelled => "cancelled",
            Self::Invalid => "invalid",
            Self::Removed => "removed",
            Self::FileExists => "file_exists",
            Self::NotSaved => "not_saved",
        }
    }

    /// Returns whether an attempt has run and failed.
    pub fn is_of_attempt(self) -> bool {
        matches!(self, Self::Attempts | Self::TimeLimit | Self::GaveUp)
    }

    /// Returns whether the cause is the reader's file system, and not the task.
    pub fn is_local(self) -> bool {
        matches!(self, Self::FileExists | Self::NotSaved)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Error;

    #[test]
    fn errors_escape_the_text_of_other_clients() {
        let text = || "\x1b[2J\u{202e}".to_owned();
        let (id, failed) = ("a".into(), Failed::new(FailureReason::GaveUp, text()));
        let tuple = crate::Tuple(vec![text().into()]);
        for error in [
            Error::TaskFailed { id, failed },
            Error::DeadLetter {
                tuple,
                reason: text(),
            },
            Error::BadValue {
                name: text(),
                reason: text(),
            },
        ] {
            let shown = error.to_string();
            assert!(shown.is_ascii() && !shown.contains('\x1b'), "{shown:?}");
        }
    }
}
