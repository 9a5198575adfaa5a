//! Writes and takes tuples for a long time, and prints how much memory and disk space the replicas use:
//! `cargo run --release -p bts-tests --bin soak -- --seconds 480`. Each line is one sample of the replicas 0 to 3.

use std::process::ExitCode;
use std::time::Duration;

use bts_tests::process::{ProcessRole, print_result};
use bts_tests::soak::{self, Plan, Sample};
use clap::Parser;

/// Writes and takes tuples for a long time, and prints how much memory and disk space the replicas use.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    /// Duration in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Seconds between two samples.
    #[arg(long, default_value_t = 5)]
    interval: u64,
    /// Number of clients.
    #[arg(long, default_value_t = 2)]
    clients: usize,
    /// Pairs of `out` and `inp` that each client has in progress.
    #[arg(long, default_value_t = 32)]
    at_once: usize,
    #[command(subcommand)]
    role: Option<ProcessRole>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    ProcessRole::play_or(arguments.role.as_ref(), async |program| {
        let plan = Plan {
            duration: Duration::from_secs(arguments.seconds),
            interval: Duration::from_secs(arguments.interval.max(1)),
            clients: arguments.clients.max(1),
            at_once: arguments.at_once.max(1),
        };
        println!("{}", Sample::HEAD);
        let told = |sample: &Sample| println!("{sample}");
        let all = soak::run(program, &plan, told).await;
        print_result(all.map(|all| format!("all of it:\n{all}")))
    })
}
