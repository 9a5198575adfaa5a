//! Tests the command `bts`.
//! The tests are one program, so that they are linked once and run side by side.

mod admin;
mod backup;
mod bench;
#[allow(dead_code, reason = "the tests of the client use the rest")]
#[path = "../../../tests/client/cluster/mod.rs"]
mod cluster;
mod command;
mod operations;
mod script;
mod shell;
mod shell_data;
mod shell_tasks;
mod unchanged;
mod up;
