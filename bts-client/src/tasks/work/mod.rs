//! Workers, which claim tasks, run them, and record their outcomes.
//!
//! The *scheduler* is a sans-I/O state machine that makes all decisions of a worker. Its driver and
//! the claims (leases on tasks) run on the client's thread, so that no task can delay them. The
//! *slots*, which each run one task at a time, run in the program. Each module imports only the
//! modules in the rows above it.
//!
//! | module | contents |
//! |---|---|
//! | `scheduler` | when to claim how many tasks, which slot gets which, and when to stop |
//! | `parts`, `workspace` | the caches of inputs and files |
//! | `attempt`, `context` | what a claim shares with its slot, and what all claims share |
//! | `sizes` | finds the tasks that fit into the worker |
//! | `assignment`, `runner`, `requests` | the loop over the inputs of a task, the trait that runs one input, and the scheduler's reads |
//! | `mailbox`, `manual` | the messages to and from the driver, and manual claims |
//! | `waiter` | the wait of a slot for its next task |
//! | `claim` | the I/O of one claim: take, prepare, renew, record |
//! | `driver` | passes events to the scheduler, and executes its effects |
//! | `worker`, `slots` | the settings of a worker, and the loop of its slots |

mod assignment;
mod attempt;
mod claim;
mod context;
mod driver;
mod mailbox;
mod manual;
mod parts;
mod requests;
mod runner;
mod scheduler;
mod sizes;
mod slots;
mod sources;
mod waiter;
mod worker;
mod workspace;

pub use attempt::{Attempt, TestAttempt};
pub(crate) use context::{ClaimScope, Delivery, JobScope, Runs, Setup, Wanted};
pub use manual::Claim;
pub use runner::Runner;
pub use worker::Worker;
pub use workspace::{TaskDirectories, TaskDirectory};
