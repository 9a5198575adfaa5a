//! Errors of task queues.

use std::fmt;
use std::time::Duration;

use super::record::{self, FailureReason};
use crate::calls::CallError;
use crate::error::Error;

/// Why an operation on a task queue failed.
#[allow(missing_docs)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TaskError {
    /// An operation on the tuple space failed.
    #[error(transparent)]
    Space(#[from] Error),
    /// The task has failed permanently, was cancelled, or is disputed.
    #[error("task {id} has failed: {failed}")]
    Failed { id: String, failed: Failed },
    /// The queue has no task with this id. If a push returned the id, the task's result was dropped, or a client removed the task.
    #[error(
        "queue {queue:?} has no task {id:?}: its result was dropped or removed, or it was never pushed{}",
        hint.as_ref().map_or(String::new(), |hint| format!("; {hint}"))
    )]
    Gone {
        id: String,
        queue: String,
        /// See [`Tasks::hint`](super::Tasks::hint).
        hint: Option<String>,
    },
    /// The task did not finish within the [timeout](crate::Space::with_timeout) of the space. It stays in the queue.
    #[error("task {id} has not finished within {after:?}: wait again, or cancel it")]
    Unfinished { id: String, after: Duration },
    /// The task is [checked](super::Tasks::checked), and another client has pushed it.
    #[error(
        "task {id} is a checked task, and only its submitter {submitter} can read its result or change it"
    )]
    NotSubmitter { id: String, submitter: String },
    /// The outcome was not recorded: the task was cancelled, reached its time limit, or was given to another worker.
    #[error(
        "the claim on task {id} is lost: the task was cancelled, took too long, or was given to another worker"
    )]
    ClaimLost { id: String },
    /// An id or the name of the queue is not allowed, or a task or a result cannot be stored. Nothing was written.
    #[error("invalid {what}: {reason}")]
    Invalid { what: &'static str, reason: String },
}

/// Why a task has failed permanently.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct Failed {
    /// What has ended the task.
    pub reason: FailureReason,
    /// The errors of the last ten attempts, the latest last. Long ones lack their middle.
    pub errors: Vec<String>,
}

impl Failed {
    pub(super) fn new(reason: FailureReason, error: String) -> Self {
        let errors = vec![error];
        Self { reason, errors }
    }
}

impl TaskError {
    /// Returns the function that turns a reason into an error about this part of a call.
    pub(super) fn invalid(what: &'static str) -> impl Fn(String) -> Self {
        move |reason| Self::Invalid { what, reason }
    }
}

pub(super) fn check_queue(name: &str) -> Result<(), TaskError> {
    record::check_queue(name).map_err(TaskError::invalid("name of a queue"))
}

/// Shows the latest error.
impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.errors.last().map_or("no reason given", String::as_str))
    }
}

impl CallError for TaskError {
    fn after_write(self) -> Self {
        match self {
            Self::Space(error) => Self::Space(error.after_write()),
            // These describe a task that the call has left as it was.
            other => other,
        }
    }
}
