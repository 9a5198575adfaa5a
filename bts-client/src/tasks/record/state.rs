//! The priority and the state of a task.

use serde::{Deserialize, Serialize};

/// How urgent a task is. Workers start tasks of higher priority first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Priority {
    /// After all others.
    Low,
    /// After `High`, and before `Low`.
    #[default]
    Normal,
    /// Before all others.
    High,
}

/// The state of a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(
    feature = "schema",
    derive(schemars::JsonSchema),
    schemars(rename = "State")
)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum TaskState {
    /// Waits for other tasks.
    Blocked,
    /// Waits for the end of its delay, or of the back-off after a failed attempt.
    Scheduled,
    /// Waits for a worker.
    Waiting,
    /// A worker has claimed the task. For a checked task: at least one attester has started.
    Running,
    /// Has a result.
    Done,
    /// Failed permanently, for a [reason](crate::tasks::FailureReason).
    Failed,
    /// A client cancelled the task. The task runs again only after a retry that names its id.
    Cancelled,
}

impl TaskState {
    /// All states, in lifecycle order.
    pub const ALL: [Self; 7] = [
        Self::Blocked,
        Self::Scheduled,
        Self::Waiting,
        Self::Running,
        Self::Done,
        Self::Failed,
        Self::Cancelled,
    ];

    /// Returns the name in lower case.
    pub fn name(self) -> &'static str {
        match self {
            Self::Blocked => "blocked",
            Self::Scheduled => "scheduled",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }

    /// Returns the state with this [name](Self::name).
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.name() == name)
    }

    /// Returns whether the state is `Done`, `Failed` or `Cancelled`.
    pub fn is_finished(self) -> bool {
        self >= Self::Done
    }
}
