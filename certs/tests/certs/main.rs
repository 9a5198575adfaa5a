//! Tests certificates, deployments and the command `bts-certs`.
//! The tests are one program, so that they are linked once and run side by side.

mod command;
mod deployment;
mod directory;
mod join;
mod keys;
