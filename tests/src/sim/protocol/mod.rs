//! Random runs of the protocol. `run` has the stages of a run, and `params` draws all else from its
//! seed.

pub(super) mod backups;
pub(super) mod changes;
pub mod fault_parameters;
pub(super) mod faults;
pub(super) mod first_start;
pub(super) mod key_workload;
pub(super) mod outages;
pub mod params;
pub(super) mod phases;
pub(super) mod relays;
pub(super) mod rescues;
pub mod rights;
pub mod run;
pub(super) mod successors;
pub mod workload;
