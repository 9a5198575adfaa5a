//! Measures how long a replica needs to catch up after it was stopped:
//! `cargo run --release -p bts-tests --bin away -- --operations 100000`.

use std::process::ExitCode;
use std::time::Duration;

use bts_tests::away::{self, Plan};
use bts_tests::process::{ProcessRole, print_result};
use clap::Parser;

/// Measures how long a replica needs to catch up after it was stopped.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
struct Arguments {
    /// Operations while the replica is stopped.
    #[arg(long, default_value_t = 100_000)]
    operations: u64,
    /// Operations in progress at once.
    #[arg(long, default_value_t = 64)]
    at_once: u64,
    #[command(subcommand)]
    role: Option<ProcessRole>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    ProcessRole::play_or(arguments.role.as_ref(), async |program| {
        let plan = Plan {
            operations: arguments.operations,
            at_once: arguments.at_once.max(1),
        };
        let mut last = Duration::ZERO;
        let told = |after: Duration, seen: &str| {
            if last.is_zero() || after > last + Duration::from_secs(1) {
                last = after;
                println!("{:.2} s: {seen}", after.as_secs_f64());
            }
        };
        let back = away::run(program, &plan, told).await;
        print_result(back.and_then(|back| match back.is_well() {
            true => Ok(back),
            false => Err(format!("{back}\nthat is not well")),
        }))
    })
}
