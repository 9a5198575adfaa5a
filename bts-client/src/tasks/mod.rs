//! Task queues that lose no task if workers crash or some replicas are malicious. Their methods need a tokio runtime.
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (_cluster, space) = bts_cluster::playground().await?;
//! let squares = space.tasks::<u64, u64>("squares");
//!
//! // Any number of workers, on any hosts.
//! tokio::spawn(squares.worker().run(|number| async move { number * number }));
//!
//! // Any program adds a task, and waits for its result.
//! let task = squares.push(7).await?;
//! assert_eq!(task.wait().await?, 49);
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! These hold while at most `f` replicas are faulty, even if worker processes crash, freeze or lose their connection:
//!
//! - Each task ends with exactly one result or failure, unless a client retries it. A task may run more than once: make its side
//!   effects idempotent.
//! - If a worker stops responding, the replicas return its tasks to the queue after the [TTL](Worker::claim_ttl) of its claims.
//! - Once another worker has claimed a task, the earlier one cannot deliver a result ([`TaskError::ClaimLost`]).
//!
//! For ordinary tasks, you must trust all clients that may write to the space. A malicious client can add and remove tasks, and deliver wrong
//! results. Give untrusted clients a space of their own: the policy in the cluster file sets the rights for each space. With
//! [`Tasks::trusting`], other clients can still stop tasks, but can forge neither inputs nor results. With
//! [`Tasks::checked`], several owners run each task, and you need to trust none of them alone.
//!
//! # Tuples
//!
//! A task is one entry from its push until its result is dropped. Each step of the task is a swap, and each timer is the expiry
//! of a version (R-8.10). So no process has to watch another one.
//!
//! | state | next state, when the version expires |
//! |---|---|
//! | blocked | waiting, after a dependency has changed. A worker then checks the dependencies |
//! | scheduled | waiting, after the delay or the back-off |
//! | running | waiting, unless the worker renews its claim |
//! | done, failed | none: the replicas remove the task |

mod batch;
mod checked;
mod claim;
mod depend;
mod error;
mod internal;
mod job;
mod local;
mod manage;
mod map;
mod parts;
mod presence;
mod push;
mod queue;
mod results;
mod retention;
mod run;
mod shared;
mod stopper;
mod task;
mod trust;
mod worker;

use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use crate::access::millis;
use crate::space::Space;

pub use checked::{Check, Receipt, ReceiptError, Scope, Stance, Verdict, Verified, Vote};
pub use claim::{Claim, Outcome};
pub use depend::Dependency;
pub use error::{Failed, TaskError};
pub use internal::is_internal;
pub use job::Job;
pub use manage::{QueueInfo, TaskInfo};
pub use map::{Map, MapProgress};
pub use presence::WorkerInfo;
pub use push::Push;
pub use results::{Ended, Finished, Handle};
pub use run::TaskOutput;
pub use shared::Worked;
pub use stopper::Stopper;
pub use task::{Priority, TaskState};
pub use worker::Worker;

use push::OwnerLease;
use queue::Queue;
use task::Limits;

/// A queue of tasks of type `T` with results of type `R`. Cheap to clone. See the [module](self).
///
/// Text, numbers, booleans and bytes are stored as such, everything else as JSON. A value that JSON would change, such as a NaN in
/// a struct, is an error. Wrap a `serde_json::Value` in a struct, because a reader could not tell its objects from its strings.
/// Tasks and results may have any size up to the [size limit](Space::with_size_limit) of the workers and readers.
///
/// A task carries the settings of the handle that pushed it. Those of the worker's handle apply where the task has none.
#[derive(Debug)]
pub struct Tasks<T, R> {
    queue: Queue,
    limits: Limits,
    owner: Option<Arc<OwnerLease>>,
    check: Option<Check>,
    types: PhantomData<fn(T) -> R>,
}

impl Space {
    /// Returns a queue of tasks of type `T` with results of type `R`. You need not create it. See [`tasks`](crate::tasks).
    pub fn tasks<T, R>(&self, name: &str) -> Tasks<T, R> {
        Tasks {
            queue: Queue::new(self, name),
            limits: Limits::default(),
            owner: None,
            check: None,
            types: PhantomData,
        }
    }
}

impl<T, R> Tasks<T, R> {
    /// Sets how often a task may fail before it fails permanently. The default is 3. Lost claims do not count.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.limits.attempts = Some(attempts);
        self
    }

    /// Sets the delay after the first failed attempt. The default is 3 seconds. The delay doubles with each further failure, up to
    /// an hour, and each delay is up to half longer at random.
    #[must_use]
    pub fn backoff(mut self, delay: Duration) -> Self {
        self.limits.backoff_ms = Some(millis(delay));
        self
    }

    /// Sets how long an attempt may take before it fails. By default, there is no limit. If both the task and its worker have a
    /// limit, the shorter one applies.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.limits.time_limit_ms = Some(millis(limit));
        self
    }

    /// Sets how long finished tasks stay. The default is 24 hours. With zero, a task that succeeds disappears at once, and one that
    /// fails stays for 24 hours. Workers drop results earlier if there are [too many](Worker::results_max).
    #[must_use]
    pub fn keep_results(mut self, time: Duration) -> Self {
        self.limits.keep_ms = Some(millis(time));
        self
    }

    /// Marks new tasks as lines without their line feeds. `bts tasks work` adds the line feed when it writes such a task to the
    /// standard input of its program. Other workers get the task unchanged.
    #[must_use]
    pub fn lines(mut self) -> Self {
        self.queue.pushes_lines = true;
        self
    }

    /// Names the command that the workers of this handle run. Its `map` [reports](Map::unexpected_worker) a worker that names
    /// another command, or none. Other clients see only a short hash. This detects mistakes, but a malicious worker can lie.
    #[must_use]
    pub fn command(mut self, command: impl AsRef<[u8]>) -> Self {
        self.queue.command = Some(task::hash_of(command));
        self
    }

    /// Sets the timeout of this handle, like [`Space::with_timeout`].
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.queue.space = self.queue.space.with_timeout(timeout);
        self
    }

    /// Returns the name of the queue.
    pub fn name(&self) -> &str {
        &self.queue.name
    }
}

impl<T, R> Clone for Tasks<T, R> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            owner: self.owner.clone(),
            check: self.check.clone(),
            ..*self
        }
    }
}
