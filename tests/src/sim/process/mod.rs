//! The process around a replica: its log, its files, its changes, and its crashes.

pub(super) mod change_state;
pub(super) mod data_dirs;
pub(super) mod fetches;
pub mod file_hosts;
pub(super) mod forwards;
pub(super) mod host;
pub(super) mod pause_state;
pub(super) mod pauses;
pub(super) mod power;
pub(super) mod reconfigurers;
pub(super) mod replicators;
pub(super) mod wal_writes;
