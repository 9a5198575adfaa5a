//! Runs a task farm in which workers are killed, one worker stops responding, one replica dies, and another one lies:
//! `cargo run --release -p bts-tests --bin farm`. Exits with 1 unless each task has exactly one result.

use std::process::ExitCode;
use std::time::Duration;

use bts_tests::farm::{self, Plan};
use bts_tests::process::print_result;
use clap::Parser;

/// Runs a task farm while workers and replicas fail, and checks that each task has exactly one result.
#[derive(Debug, Parser)]
struct Arguments {
    /// Number of tasks.
    #[arg(long, default_value_t = 10_000)]
    tasks: u64,
    /// Number of workers. Each executes 4 tasks at a time.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(2..))]
    workers: u32,
    /// Kill a worker each time this many further results have arrived.
    #[arg(long, default_value_t = 100)]
    kill_every: usize,
    /// Seconds after which others get the tasks of a silent worker.
    #[arg(long, default_value_t = 5.0)]
    heartbeat_timeout: f64,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let plan = Plan {
        tasks: arguments.tasks,
        workers: arguments.workers as usize,
        kill_every: arguments.kill_every,
        heartbeat_timeout: Duration::from_secs_f64(arguments.heartbeat_timeout),
    };
    let program = std::env::current_exe().expect("a program that runs has a file");
    let program = program.with_file_name("bts-node");
    let ended = farm::run(&program, &plan, |what| println!("{what}")).await;
    let ended = ended.and_then(|report| report.check(&plan).map(|()| report));
    print_result(ended.map(|report| {
        let (took, killed) = (report.took.as_secs_f64(), report.killed);
        let tasks = plan.tasks;
        format!("each of {tasks} tasks has one result: {took:.1} s, {killed} workers killed")
    }))
}
