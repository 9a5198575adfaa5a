//! The tuple that represents a task in the space, from the push until a reader confirms the result.
//!
//! The tuple contains a counter, its *revision*. Each step names the revision that it replaces, and increases it in one swap.
//! If two processes replace the same revision, only one succeeds (optimistic concurrency control). So a task is never lost, and
//! ends only once unless a client retries it.
//!
//! This file contains the steps as functions without I/O.

use std::time::Duration;

use bts_core::codec;
use bts_core::limits::TUPLE_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::id;
use crate::tuple::{Field, to_tuple};
use crate::value::shortened;

/// Bytes that a pushed task must leave free in its tuple, for the notes of its workers.
const NOTES_BYTES: usize = 8 * 1024;
/// Minimum total length of the fields state, revision, holder and notes; padding fills the rest. So claiming a task usually does
/// not lengthen its tuple, and replicas that are low on disk space accept the swap.
const PADDED_BYTES: usize = 300;
/// Maximum number of errors that are stored. The latest are kept.
const ERRORS_MAX: usize = 10;
/// A task fails after this many lost claims, because it may have crashed its workers.
const LOST_CLAIMS_MAX: u32 = 10;
/// Bounds on the heartbeat timeout in a tuple. A malicious client can write any value, so the client clamps it.
const HEARTBEAT_TIMEOUTS: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(50)..=Duration::from_secs(24 * 60 * 60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum State {
    /// Waits for the task that `holder` names.
    Blocked,
    /// Waits for a worker.
    Waiting,
    /// Is being executed by the worker `holder`.
    Running,
    /// Has a result or a failure, which waits for a reader.
    Finished,
    /// Has a result or a failure, which the reader `holder` is processing.
    Reading,
    /// Has failed permanently, and a reader has confirmed the failure. Also the state of a task that a reader cannot decode.
    Failed,
}

impl State {
    const ALL: [Self; 6] = [
        Self::Blocked,
        Self::Waiting,
        Self::Running,
        Self::Finished,
        Self::Reading,
        Self::Failed,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Blocked => "blocked",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Finished => "finished",
            Self::Reading => "reading",
            Self::Failed => "failed",
        }
    }

    /// Returns the first field of the tuple. All unfinished tasks have the same first field, so one read can prove that none is
    /// left.
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Blocked | Self::Waiting | Self::Running => TASK,
            Self::Finished | Self::Reading => RESULT,
            Self::Failed => FAILED,
        }
    }
}

pub(crate) const TASK: &str = "task";
pub(crate) const RESULT: &str = "result";
pub(crate) const FAILED: &str = "failed task";
pub(crate) const KINDS: [&str; 3] = [TASK, RESULT, FAILED];

/// The fields of the tuple: kind, queue, state, priority, id, revision, holder, input, output, notes.
pub(crate) type Row = (
    String,
    String,
    String,
    i64,
    String,
    u64,
    String,
    Field,
    Field,
    String,
);

/// A task, as the tuple that stores it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct TaskTuple {
    pub(crate) queue: String,
    pub(crate) state: State,
    pub(crate) priority: i64,
    pub(crate) id: String,
    pub(crate) revision: u64,
    /// The worker or reader that has the task, or the task for which a blocked one waits.
    pub(crate) holder: String,
    pub(crate) input: Field,
    pub(crate) output: Field,
    pub(crate) notes: Notes,
}

/// The part of a task that no template has to match. Stored as JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Notes {
    #[serde(rename = "lease_ms", skip_serializing_if = "is_default")]
    heartbeat_timeout_ms: u64,
    /// When the holder got the task, in Unix milliseconds by its own clock. Only for display.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) since_ms: u64,
    /// When the holder sent its last heartbeat. 0 if it has only claimed the task.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) renewed_ms: u64,
    /// How many claims of workers ended in a heartbeat timeout.
    #[serde(rename = "lost_leases", skip_serializing_if = "is_default")]
    pub(crate) lost_claims: u32,
    /// How often the task has failed.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) failures: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) errors: Vec<String>,
    /// Whether the task has failed permanently, so that the errors are its result.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) has_failed: bool,
    /// The last progress report of the worker.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) progress: String,
    /// The tasks that have to finish first.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) after: Vec<String>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// The worker or reader that claims a task, and its heartbeat timeout.
#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub(crate) name: String,
    pub(crate) heartbeat_timeout: Duration,
}

impl TaskTuple {
    /// Creates a task that waits for a worker.
    pub(crate) fn new(queue: &str, id: String, priority: i64, input: Field) -> Self {
        Self {
            queue: queue.into(),
            state: State::Waiting,
            priority,
            id,
            revision: 0,
            holder: String::new(),
            input,
            output: nothing(),
            notes: Notes::default(),
        }
    }

    /// Returns whether a worker can add its notes to the task.
    pub(crate) fn fits_with_notes(&self) -> bool {
        self.bytes() + NOTES_BYTES <= TUPLE_BYTES_MAX
    }

    /// Returns whether this result fits into the tuple, together with the notes that readers add.
    pub(crate) fn fits_with_result(&self, result: &Field) -> bool {
        self.bytes() + codec::encoded_len(result) + NOTES_BYTES / 2 <= TUPLE_BYTES_MAX
    }

    /// Reads a task from its tuple. Returns `None` if the tuple is malformed. Any client can write such a tuple, so all tasks that
    /// come from the space pass through this function.
    pub(crate) fn from_row(row: Row) -> Option<Self> {
        let (kind, queue, state, priority, id, revision, holder, input, output, notes) = row;
        let is_named = |one: &State| one.name() == state && one.kind() == kind;
        let state = State::ALL.into_iter().find(is_named)?;
        let notes: Notes = serde_json::from_str(&notes).ok()?;
        let blocker = (state == State::Blocked).then_some(&holder);
        let mut ids = notes.after.iter().chain(blocker);
        let is_valid = id::is_well_formed(&id) && ids.all(|it| id::is_well_formed(it));
        is_valid.then_some(Self {
            queue,
            state,
            priority,
            id,
            revision,
            holder,
            input,
            output,
            notes,
        })
    }

    /// Returns the failed task that replaces a malformed tuple. It has the same input, and the id `new_id`.
    pub(crate) fn rejected(row: Row, new_id: String) -> Self {
        let (_, queue, _, _, id, _, _, input, _, _) = row;
        let error = format!("a client has written a malformed task with the id {id:?}");
        Self::new(&queue, new_id, 0, input).failed_permanently(&error)
    }

    pub(crate) fn to_row(&self) -> Row {
        let mut notes = serde_json::to_string(&self.notes).unwrap_or_default();
        // JSON allows spaces at the end.
        let others =
            self.state.name().len() + self.holder.len() + codec::encoded_len(&self.revision);
        let padding = PADDED_BYTES.saturating_sub(others + notes.len());
        notes.extend(std::iter::repeat_n(' ', padding));
        (
            self.state.kind().into(),
            self.queue.clone(),
            self.state.name().into(),
            self.priority,
            self.id.clone(),
            self.revision,
            self.holder.clone(),
            self.input.clone(),
            self.output.clone(),
            notes,
        )
    }

    fn bytes(&self) -> usize {
        to_tuple(&self.to_row()).map_or(usize::MAX, |tuple| codec::encoded_len(&tuple))
    }

    /// Assigns the task to a worker or reader, or fails the task if it would become too large.
    pub(crate) fn claimed(self, holder: &Holder, now_ms: u64) -> Self {
        let state = match self.state {
            State::Finished => State::Reading,
            _ => State::Running,
        };
        let mut next = self.next(state, &holder.name);
        let timeout_ms = u64::try_from(holder.heartbeat_timeout.as_millis());
        next.notes.heartbeat_timeout_ms = timeout_ms.unwrap_or(u64::MAX);
        next.notes.since_ms = now_ms;
        next.fail_if_too_large()
    }

    /// Renews the claim: the new revision is a heartbeat.
    pub(crate) fn renewed(self, progress: &str, now_ms: u64) -> Self {
        let (state, holder) = (self.state, self.holder.clone());
        let mut next = self.next(state, &holder);
        next.notes.progress = shortened(progress);
        next.notes.renewed_ms = now_ms;
        next
    }

    /// Returns the task to the queue, so that it can be claimed again.
    pub(crate) fn returned(self) -> Self {
        let state = match self.state {
            State::Reading => State::Finished,
            _ => State::Waiting,
        };
        let mut next = self.next(state, "");
        (next.notes.heartbeat_timeout_ms, next.notes.since_ms) = (0, 0);
        next.notes.renewed_ms = 0;
        next.notes.progress = String::new();
        next
    }

    /// Ends the claim of a holder that has exceeded its heartbeat timeout.
    pub(crate) fn expired(mut self) -> Self {
        if self.state == State::Reading {
            return self.returned();
        }
        self.notes.lost_claims = self.notes.lost_claims.saturating_add(1);
        let lost = self.notes.lost_claims;
        match lost >= LOST_CLAIMS_MAX {
            true => self.failed_permanently(&format!(
                "{lost} workers stopped responding while they worked on this task"
            )),
            false => self.returned().fail_if_too_large(),
        }
    }

    /// Stores the result. Returns `None` if task and result do not fit into one tuple.
    pub(crate) fn delivered(self, output: Field) -> Option<Self> {
        let mut next = self.returned();
        next.state = State::Finished;
        next.output = output;
        next.notes = Notes::default();
        (next.bytes() <= TUPLE_BYTES_MAX).then_some(next)
    }

    /// Ends a task without storing its result.
    pub(crate) fn ended(self) -> Self {
        self.next(State::Finished, "")
    }

    /// Records a failed attempt. The task is tried again, unless this was the last of its attempts.
    pub(crate) fn failed(mut self, error: &str, attempts: u32) -> Self {
        self.notes.failures = self.notes.failures.saturating_add(1);
        match self.notes.failures >= attempts {
            true => self.failed_permanently(error),
            false => {
                self.add_error(error);
                self.returned().fail_if_too_large()
            }
        }
    }

    /// Ends a task without a result. Readers get the errors instead.
    pub(crate) fn failed_permanently(mut self, error: &str) -> Self {
        self.add_error(error);
        let mut next = self.returned();
        next.state = State::Finished;
        next.notes.has_failed = true;
        next.fail_if_too_large()
    }

    /// Returns the task in the state `Failed` if it has failed. Otherwise returns `None`, which removes it.
    pub(crate) fn confirmed(self) -> Option<Self> {
        self.notes.has_failed.then(|| self.next(State::Failed, ""))
    }

    /// Marks a task as failed because a reader cannot decode its result.
    pub(crate) fn unreadable(mut self, error: &str) -> Self {
        self.add_error(error);
        self.notes.has_failed = true;
        self.next(State::Failed, "").fail_if_too_large()
    }

    /// Lets workers try a failed task again.
    pub(crate) fn retried(self) -> Self {
        let mut next = self.next(State::Waiting, "");
        next.output = nothing();
        next.notes = Notes {
            after: next.notes.after,
            ..Notes::default()
        };
        next
    }

    /// Makes the task wait for another one.
    pub(crate) fn blocked_by(self, id: &str) -> Self {
        self.next(State::Blocked, id)
    }

    /// Returns whether the task is blocked, waiting or running.
    pub(crate) fn is_unfinished(&self) -> bool {
        self.state.kind() == TASK
    }

    /// Returns whether only a worker's own step leads from `old` to this revision: a heartbeat or a result.
    pub(crate) fn is_report_after(&self, old: &Self) -> bool {
        let has_result = self.state == State::Finished && !self.notes.has_failed;
        old.state == State::Running && (self.state == State::Running || has_result)
    }

    /// Returns how long the holder may send no heartbeat.
    pub(crate) fn heartbeat_timeout(&self) -> Duration {
        let (min, max) = HEARTBEAT_TIMEOUTS.into_inner();
        Duration::from_millis(self.notes.heartbeat_timeout_ms).clamp(min, max)
    }

    fn next(mut self, state: State, holder: &str) -> Self {
        self.state = state;
        self.holder = holder.into();
        // A malicious client can write any revision. Wrapping is safe, because each step names the exact revision that it replaces.
        self.revision = self.revision.wrapping_add(1);
        self
    }

    fn add_error(&mut self, error: &str) {
        self.notes.errors.push(shortened(error));
        let excess = self.notes.errors.len().saturating_sub(ERRORS_MAX);
        self.notes.errors.drain(..excess);
    }

    /// Returns the task if it fits into a tuple. Otherwise returns a failed task without its input, so that no worker claims it
    /// again. Only tasks that other programs wrote can be too large, because [`Tasks::push`](super::Tasks::push) leaves room for
    /// the notes.
    fn fail_if_too_large(self) -> Self {
        if self.bytes() <= TUPLE_BYTES_MAX {
            return self;
        }
        let mut next = Self::new(&self.queue, self.id, 0, nothing());
        next.revision = self.revision;
        next.state = State::Finished;
        next.notes.has_failed = true;
        next.notes.errors = vec!["the task is too large".into()];
        next
    }
}

/// Returns the output of a task without a result.
fn nothing() -> Field {
    Field::Text(String::new())
}

#[cfg(test)]
mod tests;
