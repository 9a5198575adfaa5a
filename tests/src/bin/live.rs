//! Measures how long a replica with many entries takes to start, and how much memory it needs:
//! `cargo run --release -p bts-tests --bin live -- --entries 1000000`.

use std::process::ExitCode;

use bts_tests::live;
use bts_tests::process::{ProcessRole, print_result};
use clap::Parser;

/// Measures how long a replica with many entries takes to start, and how much memory it needs.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    /// Number of entries, of 64 bytes each.
    #[arg(long, default_value_t = 50_000)]
    entries: u64,
    #[command(subcommand)]
    role: Option<ProcessRole>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    ProcessRole::run_or(arguments.role.as_ref(), async |program| {
        print_result(live::run(program, arguments.entries).await)
    })
}
