//! Connects the state machines to the simulated network, and runs the operations of clients.

pub mod batching_client;
pub(super) mod handshakes;
pub(super) mod inputs;
pub(super) mod invocation;
pub(super) mod links;
pub(super) mod operations;
pub(super) mod steps;
pub(super) mod watches;
