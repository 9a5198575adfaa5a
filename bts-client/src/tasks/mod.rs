//! Fault-tolerant task queues. No task is lost if workers crash or some replicas are malicious. The
//! methods need a tokio runtime.
//!
//! ```
//! # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let (_cluster, space) = bts_cluster::playground().await?;
//! let squares = space.tasks::<u64, u64>("squares");
//!
//! // Any number of workers, on any hosts.
//! tokio::spawn(squares.worker().run(|number, _| async move { number * number }));
//!
//! // Any program adds a task, and waits for its result.
//! let task = squares.push(7).await?;
//! assert_eq!(task.wait().await?, 49);
//! # Ok(()) }
//! ```
//!
//! # Guarantees
//!
//! These guarantees hold while at most `f` replicas are faulty, even if worker processes crash,
//! freeze or lose their connection:
//!
//! - Each task ends with exactly one result or failure, unless a client retries the task. Execution
//!   is at-least-once, so make the side effects of a task idempotent.
//! - A worker holds a *claim* (a lease) on each of its tasks. If the worker stops responding, the
//!   replicas requeue the tasks after the [TTL](Worker::claim_ttl) of the claims.
//! - Once another worker has claimed a task, the previous worker cannot deliver a result
//!   ([`Error::ClaimLost`](crate::Error::ClaimLost)).
//!
//! For ordinary tasks, you must trust all clients that may write to the space. A malicious client
//! can add tasks, remove tasks, and deliver wrong results. Give untrusted clients a separate space:
//! the policy in the cluster file sets the permissions for each space. With
//! [`Tasks::with_workers`], only the named clients can change a task or sign its outcome. With
//! [`Tasks::checked`], several clients (the *attesters*) run each task, and you need not trust any
//! single attester.
//!
//! # Submitters
//!
//! No client can impersonate a submitter. The *submitter* of a task is the client that created the
//! task's entry, and signed the task together with that entry and the access lists. Every other
//! tuple in a queue is an *invalid entry*, including a copy of a task. Invalid entries never make a
//! call fail: readers skip them and log a warning with the count, and workers remove them.
//!
//! # Structure
//!
//! A task is one entry from the push until the result is deleted. Each state transition is a swap,
//! and each timer is the expiry of a version (R-8.10), so that no process has to monitor another.
//! docs/tasks.md has the table of transitions.

// The layers, from the bottom up: the task record, and the I/O for its entry.
mod local;
mod record;
mod store;

// The submitter's side of each kind of task, and the worker.
mod checked;
mod ordinary;
mod work;

// Code that ordinary and checked tasks share.
mod inspect;
mod save;

// The public interface.
mod api;
#[cfg(feature = "admin")]
#[doc(hidden)]
pub mod format23;
mod map;

pub use crate::error::JobConflict;
pub use crate::error::failed::{Failed, FailureReason};
pub use crate::work::{Outcome, Stopper, TaskOutput, Worked, default_slots};
pub use api::handle::Handle;
pub use api::pages::TaskFilter;
pub use api::push::{Dependency, Push};
pub use api::results::Finished;
pub use api::set::TaskSet;
pub use api::settings::Tasks;
#[cfg(feature = "checked")]
pub use checked::{Check, ReceiptError, Scope, Verified};
pub use checked::{Receipt, Stance, Verdict, Vote};
pub use inspect::contents::Contents;
pub use inspect::counts::{QueueInfo, StateCounts};
pub use inspect::found::Ended;
pub use inspect::info::TaskInfo;
#[cfg(feature = "admin")]
pub(crate) use inspect::internal::{files_of, queue_and_id};
pub use inspect::internal::{is_internal, is_internal_template};
pub use inspect::logs::LogPart;
pub use inspect::payload::{Payload, StoredFile};
pub use inspect::pending_reason::{Cause, PendingReason};
#[doc(hidden)]
pub use inspect::reading::Delivery;
pub use local::files::Files;
pub use local::overlaps::Overlaps;
pub use map::{Batching, Feed, JobPlan, Map, MapProgress, Resume};
pub use ordinary::parts::Part;
pub use record::{Priority, Resources, TaskState, TextTemplate};
pub use save::answers::SavedAnswer;
pub use save::fetched::Fetched;
pub use store::presence::WorkerInfo;
pub use work::{Attempt, Claim, Runner, TestAttempt, Worker};
#[doc(hidden)]
pub use work::{TaskDirectories, TaskDirectory};
