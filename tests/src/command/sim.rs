//! Simulates clusters under attack: `cargo run --release -p bts-tests -- sim --seeds 1000`. Prints
//! each failure with the command that replays it, and then `N runs, V violations`. With
//! `--coverage`, also prints the situations that the runs reached.

use std::num::NonZero;
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use bts_tests::process::exit_code;
use bts_tests::sim::seeds;
use clap::Parser;

/// Simulates clusters under attack, one run per seed.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    /// Number of seeds.
    #[arg(long, default_value_t = 1000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    from: u64,
    /// Print every event of the run. Use this with one seed.
    #[arg(long)]
    trace: bool,
    /// Start no further run after the first violation.
    #[arg(long)]
    first: bool,

    /// Number of threads (default: one for each core).
    #[arg(long)]
    threads: Option<usize>,
    /// Print which situations the runs reached.
    #[arg(long)]
    coverage: bool,
}

pub(crate) fn run(arguments: Arguments) -> ExitCode {
    let began = Instant::now();
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let threads = arguments.threads.unwrap_or(cores);
    let seeds = arguments.from..arguments.from + arguments.seeds;
    for seed in seeds.clone().filter(|_| arguments.trace) {
        println!("{}", seeds::explain(seed, true));
    }
    let batch = seeds::run(seeds, threads, arguments.first, |ended| {
        if ended.failed() {
            println!("{}", seeds::explain(ended.seed, false));
        }
    });
    if arguments.coverage {
        print!("{}", batch.coverage);
    }
    println!(
        "{} in {:.1} s",
        batch.costs(),
        began.elapsed().as_secs_f64()
    );
    let missing = batch.missing();
    if !missing.is_empty() {
        println!("never reached: {}", missing.join(", "));
    }
    println!("{} runs, {} violations", batch.runs, batch.violations);
    exit_code(batch.is_good())
}
