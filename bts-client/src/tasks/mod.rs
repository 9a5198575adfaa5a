//! Task queues that lose no task if workers crash or some replicas are malicious. Their methods need a tokio runtime.
//!
//! ```no_run
//! use std::time::Duration;
//! use bts_client::{Client, Config};
//! # use serde::{Deserialize, Serialize};
//! # #[derive(Serialize, Deserialize)] struct Scene;
//! # #[derive(Serialize, Deserialize)] struct Image;
//! # fn render(_: Scene) -> Image { Image }
//!
//! # async fn f(scene: Scene) -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(Config::load("client.toml")?).await?;
//! let frames = client.space("farm")?.tasks::<Scene, Image>("frames").attempts(3);
//!
//! // Any program adds tasks. A closed queue accepts no more, so that workers and readers end when all are done.
//! frames.push(scene).await?;
//! frames.close().await?;
//!
//! // Any number of workers, here 8 tasks at a time. Ends when the queue is closed and has no tasks left, or on Ctrl-C.
//! frames.work(8, |scene| async move { render(scene) }).await?;
//!
//! // Any program reads results. Readers share them.
//! let mut results = frames.results();
//! while let Some(finished) = results.next().await {
//!     let finished = finished?;
//!     match finished.result {
//!         Ok(image) => { /* use it */ }
//!         Err(failed) => eprintln!("task {} failed: {failed}", finished.id),
//!     }
//! }
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! These hold while at most `f` replicas are faulty, even if worker processes crash, freeze or lose their connection:
//!
//! - Each task ends with exactly one result or failure, unless a client retries it. A task may run more than once: make its side
//!   effects idempotent.
//! - If a worker process stops responding, its task [returns to the queue](Tasks::heartbeat_timeout).
//!   Other workers notice the missing heartbeats, so no coordinator is needed. Clocks need not agree, but should run at about the same
//!   speed. A task that hangs in a running worker stays claimed, so give long tasks their own time limit.
//! - A worker that has lost its claim cannot deliver a result ([`TaskError::ClaimLost`]).
//! - Each result is delivered to one reader. If that reader crashes before it confirms the result, the result
//!   is delivered again, with the same id.
//!
//! All clients that may write to the space must be trusted. A malicious client can add and remove tasks, close the queue, and
//! deliver wrong results. Give untrusted clients a space of their own: the policy in the cluster file sets the rights for each
//! space. To check workers against each other, give each worker its own space, push the task to all of them, and compare the
//! results.
//!
//! # Tuples
//!
//! A task is one tuple until a reader confirms its result. A failed task stays after that. The second field of the tuple is the
//! name of the queue.
//!
//! | state of the task | first field | third field |
//! |---|---|---|
//! | not finished | `"task"` | `"blocked"`, `"waiting"` or `"running"` |
//! | finished or failed, not yet confirmed | `"result"` | `"finished"` or `"reading"` |
//! | failure confirmed, or unreadable for a reader | `"failed task"` | `"failed"` |
//!
//! The [author](crate::Authored) of a new task is its producer, and that of a running task or a new result is the worker. After
//! any other step, the tuple has no author.
//!
//! Listings skip malformed tuples, such as those whose id is not a UUID. A worker or reader that would claim one replaces it by a
//! failed task with a new id.

pub(crate) mod backup;
mod claim;
mod depend;
mod error;
mod find;
mod heartbeat;
mod id;
mod large;
mod manage;
mod push;
mod queue;
mod results;
mod signals;
mod task_tuple;
mod work;

use std::marker::PhantomData;
use std::time::Duration;

use crate::space::Space;

pub use claim::Claim;
pub use error::TaskError;
pub use manage::{TaskInfo, TaskState};
pub use push::{Priority, Push};
pub(crate) use queue::now_ms;
pub use results::{Failed, Finished, ResultClaim, Results};
pub use work::{Progress, TaskOutput, Worked};

use heartbeat::LazyReaper;
use queue::Queue;
use task_tuple::Holder;

/// Default of [`Tasks::heartbeat_timeout`].
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(30);
/// Default of [`Tasks::attempts`].
const ATTEMPTS: u32 = 3;

/// A queue of tasks of type `T` with results of type `R`. Cheap to clone. See the [module](self).
///
/// Text, numbers, booleans and bytes are stored as such, everything else as JSON. A value that JSON would change, such as a NaN in
/// a struct, is an error. Wrap a `serde_json::Value` in a struct, because a reader could not tell its objects from its strings.
/// Tasks and results may have any size up to the [size limit](Space::with_size_limit) of the workers and readers.
#[derive(Debug)]
pub struct Tasks<T, R> {
    /// The handle for workers and readers. It has no timeout, because a claim that timed out could still take effect.
    queue: Queue,
    space: Space,
    heartbeat_timeout: Duration,
    attempts: u32,
    order: Order,
    keeps_results: bool,
    /// Returns tasks without heartbeats to the queue, for programs that use [`Tasks::claim`] or `claim_result`.
    reaper: LazyReaper,
    types: PhantomData<fn(T) -> R>,
}

/// Which task a worker starts next. Several workers together keep no strict order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Order {
    /// Any task. This is the fastest order.
    #[default]
    Any,
    /// Tasks of high [`Priority`] first.
    Priority,
    /// Roughly the tasks that were pushed first.
    Oldest,
}

impl Space {
    /// Returns a queue of tasks of type `T` with results of type `R`. You need not create it. See [`tasks`](crate::tasks).
    pub fn tasks<T, R>(&self, name: &str) -> Tasks<T, R> {
        Tasks {
            queue: Queue::new(&self.without_timeout(), name),
            space: self.clone(),
            heartbeat_timeout: HEARTBEAT_TIMEOUT,
            attempts: ATTEMPTS,
            order: Order::Any,
            keeps_results: true,
            reaper: LazyReaper::default(),
            types: PhantomData,
        }
    }
}

impl<T, R> Tasks<T, R> {
    /// Sets how long a worker or reader may send no heartbeat before it loses its task. The default is 30 seconds. Values are
    /// clamped to between 50 ms and one day. Another worker gets the task after one to about two timeouts. This can take about
    /// twelve timeouts if most workers of a large queue stop at once. Workers send heartbeats while a task runs, so long tasks need
    /// no long timeout.
    #[must_use]
    pub fn heartbeat_timeout(mut self, timeout: Duration) -> Self {
        self.heartbeat_timeout = timeout;
        self
    }

    /// Sets the attempts per task, including the first. The default is 3. Heartbeat timeouts do not count as attempts. But a task
    /// fails at its tenth heartbeat timeout, because it may have crashed its workers.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Sets which task a worker starts next.
    #[must_use]
    pub fn order(self, order: Order) -> Self {
        Self { order, ..self }
    }

    /// Makes the workers of this handle remove finished tasks instead of storing results. Use this if no program reads the
    /// results. Failed tasks stay.
    #[must_use]
    pub fn without_results(self) -> Self {
        Self {
            keeps_results: false,
            ..self
        }
    }

    /// Returns the name of the queue.
    pub fn name(&self) -> &str {
        &self.queue.name
    }

    /// Returns the queue with the timeout of the space, for operations that claim no task.
    fn queue_with_timeout(&self) -> Queue {
        Queue::new(&self.space, self.name())
    }

    /// Creates a holder with a unique name.
    fn new_holder(&self) -> Holder {
        let identity = self.space.entries.shared.name();
        let random = rand::random::<u32>();
        Holder {
            name: format!(
                "{identity} {}:{}/{random:08x}",
                host_name(),
                std::process::id()
            ),
            heartbeat_timeout: self.heartbeat_timeout,
        }
    }
}

impl<T, R> Clone for Tasks<T, R> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            space: self.space.clone(),
            reaper: self.reaper.clone(),
            ..*self
        }
    }
}

#[cfg(unix)]
fn host_name() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn host_name() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
