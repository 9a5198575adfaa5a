//! Processes that keep a CPU busy, to simulate other programs on a replica's machine.

use std::hint::spin_loop;
use std::io::{self, Read};
use std::process::{Command, Stdio};
use std::thread;

use crate::node::Process;

/// Name of the subcommand for which the program must call [`run`].
pub const COMMAND: &str = "busy";

/// Starts a busy process. It ends when its stdin is closed, so it also ends if the benchmark is killed.
pub(crate) fn start() -> io::Result<Process> {
    let bts = crate::program::command()?;
    let mut command = Command::new(&bts[0]);
    command.args(&bts[1..]).arg(COMMAND).stdin(Stdio::piped());
    command.spawn().map(Process)
}

/// Spins until stdin is closed.
pub fn run() {
    let waits = thread::spawn(|| io::stdin().read_to_end(&mut Vec::new()));
    while !waits.is_finished() {
        spin_loop();
    }
}
