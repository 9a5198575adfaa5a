//! Backup and restore, as an operator runs them: merging snapshots into a backup, reading it, and
//! restoring it.

pub(super) mod merge;
pub(super) mod migrate;
pub(super) mod restore;
pub(super) mod saved;
