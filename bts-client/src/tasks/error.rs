//! Errors of task queues.

use crate::error::Error;
use crate::tuple::ToTupleError;

/// Why an operation on a task queue failed.
#[allow(missing_docs)]
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TaskError {
    /// An operation on the tuple space failed.
    #[error(transparent)]
    Space(#[from] Error),
    /// The queue is closed, and accepts no more tasks.
    #[error("queue {queue:?} is closed and accepts no new tasks")]
    Closed { queue: String },
    /// Nothing was delivered: the worker or reader sent no heartbeat in time, or a client cancelled the task.
    #[error("the claim on task {id} is lost: the task was cancelled, or given to another worker")]
    ClaimLost { id: String },
    /// A dependency is not a task of this queue. No task was added.
    #[error(
        "{id:?} is not the id of a task of queue {queue:?}: a task can only wait for tasks of its own queue"
    )]
    InvalidId { id: String, queue: String },
    /// The value cannot be stored in a tuple.
    #[error("the {what} cannot be stored: {reason}")]
    Unstorable {
        /// Either "task" or "result".
        what: &'static str,
        reason: String,
    },
    /// The task or its result does not have the type that the program expects. It stays in the queue, among the failed
    /// tasks.
    #[error("task {id} or its result cannot be read: {reason}")]
    WrongType { id: String, reason: String },
    /// The operating system refused to start a thread.
    #[error("cannot start a thread for a task: {0}")]
    Thread(#[from] std::io::Error),
}

impl From<ToTupleError> for TaskError {
    fn from(error: ToTupleError) -> Self {
        Error::from(error).into()
    }
}
