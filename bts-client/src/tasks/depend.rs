//! Tasks that wait for other tasks.
//!
//! A blocked task names one unfinished task for which it waits. The process that ends a task looks for the tasks that wait for
//! it. A task's tuple exists until a reader confirms the result, so a dependency that has no tuple counts as finished.

use super::find;
use super::queue::Queue;
use super::task_tuple::{State, TaskTuple};
use crate::error::Error;

impl Queue {
    /// Returns the next state of a task with dependencies: ready to start, blocked by one dependency, or failed because a
    /// dependency has failed.
    pub(crate) async fn resolve(&self, task: TaskTuple) -> Result<TaskTuple, Error> {
        for id in &task.notes.after {
            let Some(other) = self.read(find::with_id(id, &self.name)).await? else {
                continue;
            };
            match other.state {
                _ if other.notes.has_failed => {
                    let error = format!("this task depends on task {id}, which has failed");
                    return Ok(task.failed_permanently(&error));
                }
                State::Blocked | State::Waiting | State::Running => {
                    let id = id.clone();
                    return Ok(task.blocked_by(&id));
                }
                State::Finished | State::Reading | State::Failed => {}
            }
        }
        Ok(task.returned())
    }

    /// Unblocks a task if its dependencies have finished.
    pub(crate) async fn unblock(&self, blocked: TaskTuple) -> Result<(), Error> {
        match self.unblock_one(blocked).await? {
            Some(released) => self.unblock_dependents(&released).await,
            None => Ok(()),
        }
    }

    /// Unblocks the dependents of this task if it has finished. A failure propagates to all direct and indirect dependents.
    pub(crate) async fn unblock_dependents(&self, task: &TaskTuple) -> Result<(), Error> {
        let mut finished = vec![task.clone()];
        while let Some(task) = finished.pop() {
            if task.state != State::Finished {
                continue;
            }
            let waiting = find::held_by(&task.id, State::Blocked, &self.name);
            while let Some(blocked) = self.read(waiting.clone()).await? {
                match self.unblock_one(blocked).await? {
                    Some(released) => finished.push(released),
                    // Another process has changed one of the two tasks meanwhile. A reaper tries again later.
                    None => break,
                }
            }
        }
        Ok(())
    }

    /// Replaces a blocked task if the task that it waits for has ended. Returns the new revision, or `None` if the task was not
    /// replaced.
    async fn unblock_one(&self, blocked: TaskTuple) -> Result<Option<TaskTuple>, Error> {
        let next = self.resolve(blocked.clone()).await?;
        let is_released =
            next.holder != blocked.holder && self.replace(&blocked, Some(&next)).await?;
        Ok(is_released.then_some(next))
    }
}
