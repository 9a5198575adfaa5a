//! Workers: they claim tasks, run them, and deliver their outcomes.
//!
//! A *slot* runs in the program. The *claimer* finds tasks, and each claim has a *keeper*. These two run on the client's thread, so that no
//! task can delay them.
//!
//! | module | contents |
//! |---|---|
//! | `worker`, `slots` | the settings of a worker, and the loop that fills its slots |
//! | `claim`, `job`, `stopper` | what the program sees of a claim, and how it stops a worker |
//! | `claimer`, `line`, `offer` | how many tasks are claimed, and how they reach the slots |
//! | `keeper` | the life of a claim, whose parts are `take`, `prepare`, `held` and `log` |
//! | `context` | what the claims of a worker share, which includes `gate`, `room`, `parts` and `workspace` |

mod claim;
mod claimer;
mod context;
mod gate;
mod held;
mod job;
mod keeper;
mod line;
mod log;
mod offer;
mod parts;
mod prepare;
mod room;
mod slots;
mod stopper;
mod take;
mod worker;
mod workspace;

pub use claim::{Claim, Outcome};
pub use context::Worked;
pub(crate) use context::{Runs, Scope, Setup, Wanted};
pub use job::Job;
pub use slots::TaskOutput;
pub use stopper::Stopper;
pub use worker::Worker;
