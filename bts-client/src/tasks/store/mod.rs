//! The storage layer: reads and replaces the entries of a queue, for submitters and workers.
//!
//! | module | contents |
//! |---|---|
//! | `queue`, `binding` | tasks, and the index of their ids |
//! | `bundles`, `unpack` | upload and download the [files](super::local) of a task |
//! | `job_list`, `charges` | the tasks of a job, and the quota accounting for its files |
//! | `trust`, `validated` | signatures of tasks and results, and the skipping of invalid entries |
//! | `latch` | the entries that notify dependants of a task's outcome |
//! | `presence`, `acknowledgements` | the worker registry, and the lists of read results |
//! | `polling` | the pause between two polls |

pub(crate) mod acknowledgements;
pub(crate) mod binding;
pub(crate) mod bundles;
pub(crate) mod charges;
pub(crate) mod fetch;
pub(crate) mod job_list;
pub(crate) mod latch;
pub(crate) mod polling;
pub(crate) mod presence;
mod queue;
#[cfg(test)]
mod tests;
mod trust;
pub(crate) mod unpack;
pub(crate) mod validated;

pub(crate) use queue::{
    Applied, CONCURRENT, HEARTBEAT, HEARTBEAT_FIELDS, Queue, Stored, check_author, is_interrupted,
    is_temporary, recheck_after, reported_version, with_retry,
};
pub(crate) use trust::{PushDigest, PushHash, Signed, hash_of_access, verify_access};
#[cfg(feature = "admin")]
pub(crate) use trust::{hash, signer_of};
