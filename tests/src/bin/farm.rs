//! Runs a task farm in which workers are killed, one worker stops responding, one replica dies, and another one lies:
//! `cargo run --release -p bts-tests --bin farm`. Exits with 1 unless each task has exactly one outcome.
//!
//! With `-- --unread --tasks 200000`, it passes tasks whose results nobody reads through a cluster with a small quota instead.

use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use bts_tests::farm::{self, Plan, unread};
use bts_tests::process::{Failure, print_result};
use clap::Parser;

/// Runs a task farm while workers and replicas fail, and checks that each task has exactly one outcome.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of tasks.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    tasks: u64,
    /// Number of workers. Each executes 4 tasks at a time.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(2..))]
    workers: u32,
    /// Kill a worker each time this many further tasks have finished.
    #[arg(long, default_value_t = 100)]
    kill_every: usize,
    /// Seconds after which others get the tasks of a silent worker.
    #[arg(long, default_value_t = 5.0)]
    claim_ttl: f64,
    /// Cause no faults, read no results, and limit the quota that the producer and the worker share.
    #[arg(long, conflicts_with_all = ["workers", "kill_every", "claim_ttl"])]
    unread: bool,
    /// The quota in MiB, with --unread.
    #[arg(long, default_value_t = 64, requires = "unread")]
    quota: u32,
    /// Number of tasks that the worker executes at a time, with --unread.
    #[arg(long, default_value_t = 16, requires = "unread")]
    slots: usize,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let program = std::env::current_exe().expect("a program that runs has a file");
    let program = program.with_file_name("bts-node");
    print_result(match arguments.unread {
        true => without_reader(&program, &arguments).await,
        false => with_faults(&program, &arguments).await,
    })
}

async fn with_faults(program: &Path, arguments: &Arguments) -> Result<String, Failure> {
    let plan = Plan {
        tasks: arguments.tasks,
        workers: arguments.workers as usize,
        kill_every: arguments.kill_every,
        claim_ttl: Duration::from_secs_f64(arguments.claim_ttl),
    };
    let report = farm::run(program, &plan, |what| println!("{what}")).await?;
    report.check(&plan)?;
    let (tasks, took, killed) = (plan.tasks, report.took.as_secs_f64(), report.killed);
    Ok(format!(
        "each of {tasks} tasks has one outcome: {took:.1} s, {killed} workers killed"
    ))
}

async fn without_reader(program: &Path, arguments: &Arguments) -> Result<String, Failure> {
    let plan = unread::Plan {
        tasks: arguments.tasks,
        slots: arguments.slots,
        quota_bytes: u64::from(arguments.quota) << 20,
    };
    let report = unread::run(program, &plan, |what| println!("{what}")).await?;
    let (tasks, took, left) = (plan.tasks, report.took.as_secs_f64(), report.results_left);
    let rate = tasks as f64 / took;
    Ok(format!(
        "{tasks} tasks in {took:.1} s, {rate:.0} tasks a second, {left} results left"
    ))
}
