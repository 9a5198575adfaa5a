//! Kills replicas again and again while clients work, and counts lost and duplicated tuples: `cargo run --release -p bts-tests
//! --bin crash -- --cycles 100`. The last line is `N cycles, acknowledged A, lost L, doubled D`.

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use bts_tests::crash::{self, Plan, Tally};
use bts_tests::process::{ProcessRole, exit_code};
use clap::Parser;

/// Kills replicas again and again while clients work, and counts lost and duplicated tuples.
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
        exit_code(work(program, &arguments.plan).await.is_good())
    })
}

async fn work(program: &Path, plan: &Plan) -> Tally {
    let began = Instant::now();
    println!("from seed {}", plan.seed);
    let tally = crash::run(program, plan, |so_far| {
        let before = so_far.cycles.saturating_sub(plan.round);
        if before / 100 < so_far.cycles / 100 {
            println!("{:>6.0} s: {so_far}", began.elapsed().as_secs_f64());
        }
    })
    .await;
    if let Some((why, directory)) = &tally.failure {
        println!("{why}");
        println!("the replicas' files are in {}", directory.display());
    }
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{} replicas killed, {} changes, {} tuples left; {} rounds checked exactly, {} by the fast checker alone",
        tally.killed, tally.changes, tally.left, tally.checked.0, tally.checked.1
    );
    println!(
        "{seconds:.0} s, {:.3} s a cycle",
        seconds / tally.cycles.max(1) as f64
    );
    println!("{tally}");
    tally
}
