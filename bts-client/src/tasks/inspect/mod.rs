//! Finds, counts and describes tasks, whether they are ordinary or checked.

pub(super) mod contents;
pub(super) mod counts;
pub(super) mod found;
pub(super) mod info;
pub(super) mod internal;
mod jobs;
pub(super) mod logs;
pub(super) mod payload;
pub(super) mod pending_reason;
pub(crate) mod reading;
