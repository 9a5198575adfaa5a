//! Reads and replaces the entries of a queue. Submitters and workers share these.
//!
//! | module | contents |
//! |---|---|
//! | `queue` | tasks |
//! | `files`, `overlaps`, `parcels`, `disk` | the names of the files of tasks, and those that they bring |
//! | `unpack`, `outputs`, `ledger` | how the returned files are saved, and what they may replace |
//! | `stamp` | whether a file must be read again |
//! | `job_list`, `charges` | which tasks belong to a job, and what workers pay for its files |
//! | `trust`, `junk` | who has submitted a task or delivered a result, and how to skip all other tuples |
//! | `latch` | the entries that tell dependants how a task has ended |
//! | `presence`, `drops` | what workers say about themselves, and about the results that they have dropped |

pub(crate) mod charges;
pub(crate) mod disk;
pub(crate) mod drops;
pub(crate) mod files;
pub(crate) mod job_list;
pub(crate) mod junk;
pub(crate) mod latch;
mod ledger;
pub(crate) mod outputs;
pub(crate) mod overlaps;
pub(crate) mod parcels;
pub(crate) mod presence;
mod queue;
mod stamp;
#[cfg(test)]
mod tests;
mod trust;
pub(crate) mod unpack;

pub(crate) use queue::{
    Applied, CONCURRENT, HEARTBEAT, HEARTBEAT_FIELDS, Queue, Stored, check_author, is_interrupted,
    is_temporary, patiently, recheck_after, reported_version,
};
pub(crate) use trust::{Decided, PushDigest, Signed, hash_of_access, verify_access};
