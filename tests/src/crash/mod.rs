//! Kills replicas again and again while clients work, and checks that each acknowledged tuple is present exactly once afterwards.
//!
//! A run consists of *rounds*. In each round, clients write, read, take and swap in a new space. Meanwhile replicas are
//! killed in several *cycles*, usually all at once, and started again. An operation that is in progress when its replicas die
//! ends when they are back. Clients also come and go, so that some connect to replicas that are starting. In one cycle of
//! each round, an operator begins a change just before the kill.
//!
//! At the end of a round, the remaining tuples are compared with the acknowledged operations ([`Accounts`]), and the history is
//! checked. The remaining tuples are checked again when the run ends.

mod accounts;
mod client_pool;
mod kill_schedule;
mod run;

pub use accounts::Accounts;
pub use run::{Plan, Tally, run};
