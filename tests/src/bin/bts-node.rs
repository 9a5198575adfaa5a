//! `bts-node`: one replica, correct or faulty, or one worker, in a process of its own, for tests.
//!
//! It ends when its standard input is closed, so it does not outlive the process that started it.

use std::process::ExitCode;

use bts_tests::process::ProcessRole;
use clap::Parser;

/// Runs one replica, correct or faulty, or one worker, for tests.
#[derive(Debug, Parser)]
#[command(name = "bts-node", version)]
struct Arguments {
    #[command(subcommand)]
    role: ProcessRole,
}

fn main() -> ExitCode {
    Arguments::parse().role.run()
}
