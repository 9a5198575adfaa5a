//! Reads and replaces the entries of a queue. Submitters and workers share these.
//!
//! | module | contents |
//! |---|---|
//! | `queue` | tasks |
//! | `files`, `parcels`, `unpack`, `returned`, `disk` | the files that tasks bring and return |
//! | `command`, `job_list` | what a job asks its workers to run, and which tasks its latest run has used |
//! | `trust`, `junk` | who has submitted a task or delivered a result, and how to skip all other tuples |
//! | `latch` | the entries that tell dependants how a task has ended |
//! | `presence`, `drops` | what workers say about themselves, and about the results that they have dropped |

mod command;
pub(crate) mod disk;
pub(crate) mod drops;
pub(crate) mod files;
pub(crate) mod job_list;
pub(crate) mod junk;
pub(crate) mod latch;
pub(crate) mod parcels;
pub(crate) mod presence;
mod queue;
mod returned;
#[cfg(test)]
mod tests;
mod trust;
pub(crate) mod unpack;

pub(crate) use command::Command;
pub(crate) use queue::{
    Applied, CONCURRENT, HEARTBEAT, HEARTBEAT_FIELDS, Queue, Stored, check_author, is_interrupted,
    is_temporary, next_step, patiently, recheck_after,
};
pub(crate) use returned::{Action, Overwrite};
pub(crate) use trust::{Decided, Signed, hash_of_access, verify_access};
