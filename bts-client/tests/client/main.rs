//! Tests the client library against real replicas. They are one program, so that they are linked once and run side by side.

mod cluster;
mod connect;
mod space;
mod tasks;
