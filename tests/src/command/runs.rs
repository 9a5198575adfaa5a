//! `library`, `files` and `accidents`: `cargo run --release -p bts-tests -- library --seeds 1000`.
//! Each prints each violation with the command that replays it, and then `N runs, V violations`.

use std::num::NonZero;
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use bts_tests::kit::runs::{Detail, Report, run_all};
use bts_tests::process::exit_code;
use clap::Parser;

#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Number of seeds.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Print the events of the run. Use this with one seed.
    #[arg(long, value_enum, default_value_t, num_args = 0..=1, default_missing_value = "programs")]
    trace: Detail,
    /// Number of threads (default: one for each core).
    #[arg(long)]
    threads: Option<usize>,
    /// Print which situations the runs reached.
    #[arg(long)]
    coverage: bool,
}

/// Executes the runs of the command with this name.
pub(crate) fn run(
    name: &str,
    arguments: Arguments,
    simulate: fn(u64, Detail) -> Report,
) -> ExitCode {
    let began = Instant::now();
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let seeds = arguments.from..arguments.from + arguments.seeds;
    let threads = arguments.threads.unwrap_or(cores);
    let simulate = |seed| simulate(seed, arguments.trace);
    let batch = run_all(seeds, threads, simulate, |seed, violation| {
        println!("seed {seed}: {violation}");
        println!(
            "replay: cargo run --release -p bts-tests -- {name} --seeds 1 --from {seed} --trace"
        );
    });
    if arguments.coverage {
        for (situation, runs) in &batch.coverage {
            println!("{runs:>7} {situation}");
        }
    }
    let seconds = began.elapsed().as_secs_f64();
    println!(
        "{} simulated hours in {seconds:.1} s",
        batch.simulated.as_secs() / 3600
    );
    println!("{} runs, {} violations", arguments.seeds, batch.violations);
    exit_code(batch.violations == 0)
}
