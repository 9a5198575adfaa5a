//! Waits for the first of many tasks.

use std::fmt;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::handle::Handle;
use crate::runtime::calls;

/// A set of tasks from any queues that yields them in completion order, like tokio's `JoinSet`. The
/// set does not poll, because the replicas report each completion.
///
/// ```
/// use bts_client::tasks::TaskSet;
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (_cluster, space) = bts_cluster::playground().await?;
/// let halves = space.tasks::<u64, u64>("halves");
/// tokio::spawn(halves.worker().run(|number, _| async move { number / 2 }));
///
/// let mut running = TaskSet::default();
/// for number in [8, 40] {
///     running.insert(halves.push(number).await?, number);
/// }
/// let mut steps = Vec::new();
/// while let Some((task, first)) = running.next().await {
///     steps.push(first);
///     let half = task.wait().await?;
///     if half > 1 {
///         running.insert(halves.push(half).await?, first);
///     }
/// }
/// assert_eq!(steps.len(), 3 + 5);
/// # Ok(()) }
/// ```
pub struct TaskSet<R, L = ()> {
    waits: FuturesUnordered<BoxFuture<'static, (Handle<R>, L)>>,
}

impl<R: 'static, L: Send + 'static> TaskSet<R, L> {
    /// Adds a task, with a label that [`next`](Self::next) returns with the task.
    pub fn insert(&mut self, task: Handle<R>, label: L) {
        let waiting = async move {
            // The caller gets the same error when it reads the result.
            let _ = calls::run(task.until_finished()).await;
            (task, label)
        };
        self.waits.push(waiting.boxed());
    }

    /// Waits until a task has finished, removes the task from the set, and returns it. Returns
    /// `None` if the set is empty. [`Handle::wait`] then reads the result, and saves the files. A
    /// task is also returned if the wait fails, for example because the task is gone.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    pub async fn next(&mut self) -> Option<(Handle<R>, L)> {
        self.waits.next().await
    }

    /// Returns the number of tasks in the set.
    pub fn len(&self) -> usize {
        self.waits.len()
    }

    /// Returns whether the set has no task.
    pub fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }
}

impl<R, L> Default for TaskSet<R, L> {
    fn default() -> Self {
        Self {
            waits: FuturesUnordered::new(),
        }
    }
}

impl<R, L> fmt::Debug for TaskSet<R, L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TaskSet of {}", self.waits.len())
    }
}
