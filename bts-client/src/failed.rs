//! Why a task has failed. [`Error`](crate::Error) contains this, so it is no part of the module for
//! tasks.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::tuple::Field;

/// Why a task has failed permanently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub struct Failed {
    /// What has ended the task.
    pub reason: FailureReason,
    /// The errors of the last ten attempts, the latest last. Long ones lack their middle.
    pub errors: Vec<String>,
    /// What the last attempt has [left](crate::tasks::Attempt::keep_output). With a
    /// [local](FailureReason::is_local) reason, the whole result.
    pub output: Option<Box<Field>>,
}

/// Why a task has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum FailureReason {
    /// Its last attempt has failed.
    Attempts,
    /// Its last attempt has reached the time limit.
    TimeLimit,
    /// Its function has asked not to try it again.
    GaveUp,
    /// Too many workers have stopped responding while they ran it.
    LostClaims,
    /// A task that it waited for has failed, was cancelled, or is gone.
    Dependency,
    /// All workers have declined it.
    Declined,
    /// It is checked, and too few of its attesters have agreed in time.
    Disputed,
    /// A client has cancelled it.
    Cancelled,
    /// The task or its result is malformed, forged, or of another type.
    Invalid,
    /// A client has removed it while a `map` waited for it.
    Removed,
    /// A file or directory of the user has the name of an output. No output of the task has
    /// changed.
    FileExists,
    /// It is done, but its outputs cannot be written on this machine.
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

/// Shows the latest error.
impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.errors.last().map_or("no reason given", String::as_str))
    }
}

impl FailureReason {
    /// Returns the name that JSON has, such as `time_limit`.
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

    /// Returns whether the cause lies on the reader's disk, and not with the task.
    pub fn is_local(self) -> bool {
        matches!(self, Self::FileExists | Self::NotSaved)
    }
}
