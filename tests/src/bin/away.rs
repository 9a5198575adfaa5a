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
    #[command(flatten)]
    plan: Plan,
    #[command(subcommand)]
    role: Option<ProcessRole>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    ProcessRole::run_or(arguments.role.as_ref(), async |program| {
        let mut last = Duration::ZERO;
        let on_progress = |after: Duration, seen: &str| {
            if last.is_zero() || after > last + Duration::from_secs(1) {
                last = after;
                println!("{:.2} s: {seen}", after.as_secs_f64());
            }
        };
        let back = away::run(program, &arguments.plan, on_progress).await;
        print_result(back.and_then(|back| match back.is_good() {
            true => Ok(back),
            false => Err(format!("{back}\nthe replica lacks entries or fetched too many").into()),
        }))
    })
}
