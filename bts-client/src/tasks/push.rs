//! Adds tasks to a queue.

use serde::Serialize;
use tokio::task::{JoinError, JoinSet};

use super::Tasks;
use super::error::TaskError;
use super::id;
use super::queue::Queue;
use super::task_tuple::{State, TaskTuple};
use crate::error::Error;
use crate::tuple::Field;
use crate::value::to_field;

/// Number of tasks that `push_all` writes at the same time.
const CONCURRENT: usize = 64;

/// How urgent a task is. Workers that claim tasks by [`Order::Priority`](super::Order::Priority) start tasks of high
/// priority first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Priority {
    /// After all others.
    Low = 0,
    /// After `High`, and before `Low`.
    #[default]
    Normal = 1,
    /// Before all others.
    High = 2,
}

impl Priority {
    pub(super) const FROM_HIGHEST: [Self; 3] = [Self::High, Self::Normal, Self::Low];
}

/// Options for a new task.
#[derive(Clone, Debug, Default)]
pub struct Push {
    priority: Priority,
    after: Vec<String>,
}

impl Push {
    /// Sets the priority. The default is [`Priority::Normal`].
    #[must_use]
    pub fn priority(self, priority: Priority) -> Self {
        Self { priority, ..self }
    }

    /// Lets the task wait until these tasks of the same queue have finished. If one of these dependencies fails permanently, the
    /// new task fails too. The ids are those that `push` returned. A task that has left the queue counts as finished. An id of
    /// another queue, or a mistyped one, causes [`TaskError::InvalidId`].
    #[must_use]
    pub fn after<I: Into<String>>(mut self, ids: impl IntoIterator<Item = I>) -> Self {
        self.after.extend(ids.into_iter().map(Into::into));
        self
    }
}

impl<T: Serialize, R> Tasks<T, R> {
    /// Adds a task, and returns its id. Once this returns, workers can claim the task.
    ///
    /// After a [`TaskError::Space`] whose [`effect`](Error::effect) is `Possible`, the task may be in the queue.
    pub async fn push(&self, task: T) -> Result<String, TaskError> {
        self.push_with(task, Push::default()).await
    }

    /// Adds a task with a priority, or one that waits for other tasks.
    pub async fn push_with(&self, task: T, options: Push) -> Result<String, TaskError> {
        let mut ids = self.push_all_with([task], options).await?;
        Ok(ids.swap_remove(0))
    }

    /// Adds many tasks, several at the same time. Returns their ids, in the same order. After an error, some of the tasks may be
    /// in the queue.
    pub async fn push_all(
        &self,
        tasks: impl IntoIterator<Item = T>,
    ) -> Result<Vec<String>, TaskError> {
        self.push_all_with(tasks, Push::default()).await
    }

    /// Adds many tasks like [`push_all`](Self::push_all), with a priority, or after other tasks.
    pub async fn push_all_with(
        &self,
        tasks: impl IntoIterator<Item = T>,
        options: Push,
    ) -> Result<Vec<String>, TaskError> {
        let is_foreign = |it: &&String| !id::belongs_to(it, self.space.name(), self.name());
        if let Some(id) = options.after.iter().find(is_foreign) {
            let (id, queue) = (id.clone(), self.name().into());
            return Err(TaskError::InvalidId { id, queue });
        }
        if self.queue_with_timeout().is_closed().await? {
            return Err(self.queue.closed_error());
        }
        match self.write_all(tasks, options).await {
            Err(TaskError::Space(error)) => Err(error.after_write().into()),
            written => written,
        }
    }

    async fn write_all(
        &self,
        tasks: impl IntoIterator<Item = T>,
        options: Push,
    ) -> Result<Vec<String>, TaskError> {
        let (mut ids, mut blocked, mut writing) = (Vec::new(), Vec::new(), JoinSet::new());
        for task in tasks {
            let tuple = self.new_tuple(&task, options.clone())?;
            ids.push(tuple.id.clone());
            writing.spawn(write(self.queue_with_timeout(), tuple));
            if writing.len() >= CONCURRENT {
                blocked.extend(joined(writing.join_next().await)?);
            }
        }
        while !writing.is_empty() {
            blocked.extend(joined(writing.join_next().await)?);
        }
        self.queue_with_timeout().withdraw_if_closed(&ids).await?;
        for tuple in blocked {
            // The dependency may have finished before this task was in the space.
            self.queue_with_timeout().unblock(tuple).await?;
        }
        Ok(ids)
    }

    fn new_tuple(&self, task: &T, options: Push) -> Result<TaskTuple, TaskError> {
        let refused = |reason| TaskError::Unstorable {
            what: "task",
            reason,
        };
        let input = to_field(task).map_err(refused)?;
        let (id, priority) = (
            id::new(self.space.name(), self.name()),
            options.priority as i64,
        );
        // Checks the size with 256 bytes in place of the input. That is enough for the reference that replaces a large input.
        let mut tuple = TaskTuple::new(&self.queue.name, id, priority, Field::Bytes(vec![0; 256]));
        tuple.notes.after = options.after;
        if !tuple.fits_with_notes() {
            return Err(refused(
                "it depends on too many tasks: the limit is about 1400".into(),
            ));
        }
        tuple.input = input;
        Ok(tuple)
    }
}

/// Writes a task. Returns the task if a dependency blocks it.
async fn write(queue: Queue, mut tuple: TaskTuple) -> Result<Option<TaskTuple>, Error> {
    if !tuple.notes.after.is_empty() {
        tuple = queue.resolve(tuple).await?;
        tuple.revision = 0;
    }
    let tuple = queue.write(tuple).await?;
    Ok(Some(tuple).filter(|tuple| tuple.state == State::Blocked))
}

type Written = Result<Option<TaskTuple>, Error>;

fn joined(written: Option<Result<Written, JoinError>>) -> Result<Option<TaskTuple>, Error> {
    match written {
        Some(Ok(written)) => written,
        Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
        None => Ok(None),
    }
}
