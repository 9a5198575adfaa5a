//! The invariants that a run must keep, and the situations that many runs must reach.

pub(super) mod change_check;
pub(super) mod contents;
pub(super) mod convergence;
pub(super) mod counts;
pub mod coverage;
pub(super) mod key_check;
pub mod observer;
pub(super) mod secrets;
pub mod watch_check;
pub(super) mod work_limits;
