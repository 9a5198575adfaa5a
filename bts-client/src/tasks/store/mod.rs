//! Reads and replaces the entries of a queue. Submitters and workers share these.
//!
//! | module | contents |
//! |---|---|
//! | `queue` | tasks |
//! | `files`, `parcels`, `returned`, `disk` | the files that tasks bring and return |
//! | `trust`, `junk` | who has submitted a task or delivered a result, and how to skip all other tuples |
//! | `signal` | the entries that tell dependants how a task has ended |
//! | `presence`, `drops` | what workers say about themselves, and about the results that they have dropped |

pub(crate) mod disk;
pub(crate) mod drops;
pub(crate) mod files;
pub(crate) mod junk;
pub(crate) mod parcels;
pub(crate) mod presence;
mod queue;
mod returned;
pub(crate) mod signal;
#[cfg(test)]
mod tests;
mod trust;

pub(crate) use queue::{
    Applied, CONCURRENT, OWNER, OWNER_FIELDS, Queue, Stored, check_owner, is_interrupted,
    is_temporary, next_step, patiently, recheck_after,
};
pub(crate) use trust::{Decided, Signed, hash_of_access, verify_access};
