//! Why a task has failed. [`Error`](crate::Error) contains this, so it is no part of the module for tasks.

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
    /// What the last attempt has [left](crate::tasks::Attempt::keep_output). With [`FailureReason::FileExists`], the whole result.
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
    /// It is done, but a file of the user, or of another task, has the name of a returned one. The returned file was saved beside it.
    FileExists,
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

    pub(crate) fn file_exists(why: String, result: Field) -> Self {
        Self {
            output: Some(Box::new(result)),
            ..Self::new(FailureReason::FileExists, why)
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
        }
    }
}
