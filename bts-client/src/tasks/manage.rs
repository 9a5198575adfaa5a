//! Lists, retries, cancels and removes tasks.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use super::Tasks;
use super::error::TaskError;
use super::find;
use super::queue::Queue;
use super::task_tuple::{FAILED, KINDS, RESULT, State, TaskTuple};
use super::work::until_done;
use crate::error::Error;
use crate::template::{Query, Template};
use crate::tuple::{Field, Tuple, from_tuple};

/// Maximum number of attempts to cancel a task that keeps changing.
const CANCEL_TRIES: u32 = 16;

/// A task, as [`Tasks::list`] shows it.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TaskInfo {
    pub id: String,
    pub queue: String,
    /// The task itself. A value that cannot be a field of a tuple is JSON text. A large task is shown as a reference.
    pub task: Field,
    pub state: TaskState,
    /// The latest errors of the task, at most 10, the oldest first.
    pub errors: Vec<String>,
    /// How many workers stopped responding during this task. A result or a retry resets this count and `errors`.
    pub lost_claims: u32,
}

/// The state of a task.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskState {
    /// The task waits for another task.
    Blocked { by: String },
    /// The task waits for a worker.
    Waiting,
    /// A worker is executing the task.
    Running {
        /// The worker: the name of its client, its host, its process id, and a random suffix.
        worker: String,
        /// When the attempt began, by the clock of the worker.
        since: SystemTime,
        /// When the worker sent its last heartbeat, by its own clock. A worker sends about four heartbeats per heartbeat timeout,
        /// and more if it reports progress.
        heartbeat: SystemTime,
        progress: String,
    },
    /// The task has a result that no reader has confirmed yet.
    Finished,
    /// The task has failed permanently. [`Tasks::retry`] lets workers try again.
    Failed,
}

impl TaskInfo {
    /// Returns the task that a tuple stores, or `None` for other tuples.
    pub fn from_tuple(tuple: &Tuple) -> Option<Self> {
        TaskTuple::from_row(from_tuple(tuple.clone()).ok()?).map(Self::new)
    }

    /// Returns the template that matches the tuples of all tasks in a queue, or only that of the task with this `id`.
    pub fn template(queue: &str, id: Option<&str>) -> Template {
        match id {
            Some(id) => find::with_id(id, queue).template(),
            None => find::in_queue(queue).template(),
        }
    }

    fn new(tuple: TaskTuple) -> Self {
        let notes = tuple.notes;
        let state = match tuple.state {
            State::Blocked => TaskState::Blocked { by: tuple.holder },
            State::Waiting => TaskState::Waiting,
            State::Running => TaskState::Running {
                worker: tuple.holder,
                since: time(notes.since_ms),
                heartbeat: time(notes.since_ms.max(notes.renewed_ms)),
                progress: notes.progress,
            },
            State::Failed => TaskState::Failed,
            State::Finished | State::Reading if notes.has_failed => TaskState::Failed,
            State::Finished | State::Reading => TaskState::Finished,
        };
        Self {
            id: tuple.id,
            queue: tuple.queue,
            task: tuple.input,
            state,
            errors: notes.errors,
            lost_claims: notes.lost_claims,
        }
    }
}

/// Returns the time that a worker has written into a task. A malicious worker can write any number.
fn time(unix_ms: u64) -> SystemTime {
    UNIX_EPOCH
        .checked_add(Duration::from_millis(unix_ms))
        .unwrap_or(UNIX_EPOCH)
}

impl<T, R> Tasks<T, R> {
    /// Returns the tasks in the queue, the oldest first. A task that keeps changing during the call may be missing. Tasks whose
    /// result was confirmed are no longer in the queue.
    pub async fn list(&self) -> Result<Vec<TaskInfo>, TaskError> {
        // One listing can miss a task that changes meanwhile. So the client lists twice, and looks up each task that is missing
        // from the second listing.
        let (one, mut tasks) = (self.list_once().await?, self.list_once().await?);
        for id in one.into_keys() {
            if !tasks.contains_key(&id)
                && let Some(tuple) = self
                    .queue_with_timeout()
                    .read(find::with_id(&id, &self.queue.name))
                    .await?
            {
                tasks.insert(id, tuple);
            }
        }
        // Ids begin with their creation time.
        Ok(tasks.into_values().map(TaskInfo::new).collect())
    }

    async fn list_once(&self) -> Result<BTreeMap<String, TaskTuple>, TaskError> {
        let mut tasks = BTreeMap::<String, TaskTuple>::new();
        for kind in KINDS {
            let template = find::of_kind(kind, &self.queue.name);
            for tuple in self.queue_with_timeout().list(template).await? {
                let known = tasks.get(&tuple.id);
                if known.is_none_or(|known| known.revision < tuple.revision) {
                    tasks.insert(tuple.id.clone(), tuple);
                }
            }
        }
        Ok(tasks)
    }

    /// Retries the failed tasks in `ids`, or all failed tasks if `ids` is empty, and returns their number. Skips tasks whose
    /// failure a reader has claimed. A task fails again at once if one of its dependencies is still failed. If a task is retried
    /// before a reader has read its failure, no reader gets this failure.
    pub async fn retry(&self, ids: &[String]) -> Result<usize, TaskError> {
        let mut failed = Vec::new();
        for kind in [RESULT, FAILED] {
            let template = find::of_kind(kind, &self.queue.name);
            failed.extend(self.queue_with_timeout().list(template).await?);
        }
        failed.retain(|tuple| {
            let is_wanted = ids.is_empty() || ids.contains(&tuple.id);
            is_wanted && tuple.notes.has_failed && tuple.state != State::Reading
        });
        // The ids of tasks grow with time, so a task is retried after those on which it depends.
        failed.sort_unstable_by(|one, other| one.id.cmp(&other.id));
        let mut retried = 0;
        for tuple in failed {
            retried += usize::from(self.queue_with_timeout().retry(tuple).await?);
        }
        Ok(retried)
    }

    /// Cancels an unfinished task. The task fails with the error "cancelled", and its worker notices the cancellation at the next
    /// heartbeat. Returns false if the task is not in the queue, if it has already ended, or if it changed during each attempt to
    /// cancel it.
    pub async fn cancel(&self, id: &str) -> Result<bool, TaskError> {
        for _ in 0..CANCEL_TRIES {
            let found = self
                .queue_with_timeout()
                .read(find::with_id(id, &self.queue.name))
                .await?;
            let Some(tuple) = found.filter(TaskTuple::is_unfinished) else {
                return Ok(false);
            };
            let next = tuple.clone().failed_permanently("cancelled");
            if self
                .queue_with_timeout()
                .replace(&tuple, Some(&next))
                .await?
            {
                self.queue_with_timeout().unblock_dependents(&next).await?;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Closes the queue. It accepts no more tasks, and workers and readers end when nothing is left.
    pub async fn close(&self) -> Result<(), TaskError> {
        Ok(self.queue_with_timeout().close().await?)
    }

    /// Waits until the queue is closed and no task is unfinished. A program that [claims](Self::claim) tasks can then end.
    pub async fn wait_until_done(&self) -> Result<(), TaskError> {
        until_done(&self.queue, false).await
    }

    /// Removes all tasks and results, and opens the queue if it was closed. Returns how many tasks were removed. Do not
    /// call this while workers are active.
    pub async fn clear(&self) -> Result<usize, TaskError> {
        Ok(self.queue_with_timeout().clear().await?)
    }
}

impl Queue {
    async fn retry(&self, failed: TaskTuple) -> Result<bool, Error> {
        let next = self.resolve(failed.clone().retried()).await?;
        let is_retried = self.replace(&failed, Some(&next)).await?;
        if is_retried && next.state == State::Blocked {
            // The dependency may have finished before this task was in the space.
            self.unblock(next).await?;
        }
        Ok(is_retried)
    }
}
