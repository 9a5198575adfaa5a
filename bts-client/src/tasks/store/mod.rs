//! Reads and replaces the entries of a queue. Submitters and workers share these.
//!
//! | module | contents |
//! |---|---|
//! | `queue` | tasks |
//! | `files`, `parcels` | the files that tasks bring and return |
//! | `trust` | the signatures of submitters and workers |
//! | `signal` | the entries that tell dependants how a task has ended |
//! | `presence`, `drops` | what workers say about themselves, and about the results that they have dropped |

pub(crate) mod drops;
pub(crate) mod files;
pub(crate) mod parcels;
pub(crate) mod presence;
mod queue;
pub(crate) mod signal;
mod trust;

pub(crate) use queue::{
    Applied, CONCURRENT, OWNER, OWNER_FIELDS, Queue, Stored, access_of, is_interrupted,
    is_temporary, next_step, patiently, recheck_after,
};
pub(crate) use trust::{Digest, Signed, hash_of_access};
