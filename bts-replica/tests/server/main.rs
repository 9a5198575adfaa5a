//! Tests the server over real connections.
//! The tests are one program, so that they are linked once and run side by side.

mod check;
mod cluster;
mod common;
mod handshake;
mod hostile;
mod monitoring;
mod settings;
