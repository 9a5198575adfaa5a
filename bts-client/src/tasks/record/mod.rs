//! The data model and the state machine of a task, without I/O, clocks or random numbers.
//!
//! | module | contents |
//! |---|---|
//! | `task`, `state`, `resources` | the record of a task |
//! | `step` | the transition function, which alone changes a record |
//! | `tuple` | the tuple and the timer that store a record |
//! | `batch`, `parts`, `fingerprint` | several values in one field, inputs that share parts, and the hash of a value |
//! | `placeholders`, `names` | the names of files, and the patterns that select them |
//! | `bundle`, `log` | an input or output bundled with its files, and the pages of a log |

pub(crate) mod batch;
pub(crate) mod bundle;
mod fingerprint;
#[cfg(test)]
mod frozen;
pub(crate) mod log;
pub(crate) mod manifest_entry;
pub(crate) mod names;
pub(crate) mod parts;
mod placeholders;
mod resources;
mod retention;
mod state;
mod step;
mod task;
#[cfg(test)]
mod tests;
pub(crate) mod tuple;

pub(crate) use crate::error::failed::FailureReason;
pub(crate) use fingerprint::{Fingerprint, Kind};
pub use placeholders::TextTemplate;
pub use resources::Resources;
pub(crate) use retention::{Retention, UNTIL_READ};
pub use state::{Priority, TaskState};
pub(crate) use step::{
    Activity, Claimant, DECLINED, ERROR_BYTES, Event, LOST_BEFORE_ALONE, Renewal, Step, Success,
    step,
};
pub(crate) use task::{
    CANCELLED, Failure, FailureKind, Form, Group, History, ID_BYTES_MAX, InputId, Limits, Notice,
    PLACES_PER_MS, Parent, Recipe, Status, Task, Terms, check_id, check_queue, hash_of, short_hash,
};
