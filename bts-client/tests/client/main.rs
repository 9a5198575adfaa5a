//! Tests the client library against real replicas.
//! The tests are one program, so that they are linked once and run side by side.

mod bursts;
mod claims;
mod connect;
mod setup;
mod space;
mod tasks;
mod workers;
