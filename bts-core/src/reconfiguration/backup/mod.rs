//! What an operator does with backups: merges them from snapshots, reads them, and restores them
//!

pub(super) mod merge;
pub(super) mod restore;
pub(super) mod saved;
