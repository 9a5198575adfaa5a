//! Writes and takes tuples for a long time, and prints how much memory and disk space the replicas use:
//! `cargo run --release -p bts-tests --bin soak -- --seconds 480`. Each line is one sample of the replicas 0 to 3.

use std::process::ExitCode;

use bts_tests::process::{ProcessRole, print_result};
use bts_tests::soak::{self, Plan, Sample};
use clap::Parser;

/// Writes and takes tuples for a long time, and prints how much memory and disk space the replicas use.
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
        println!("{}", Sample::HEAD);
        let on_progress = |sample: &Sample| println!("{sample}");
        let all = soak::run(program, &arguments.plan, on_progress).await;
        print_result(all.map(|all| format!("whole run:\n{all}")))
    })
}
