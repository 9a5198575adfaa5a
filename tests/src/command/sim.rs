//! Simulates clusters under attack: `cargo run --release -p bts-tests -- sim --seeds 1000`. Prints each failure with the
//! command that replays it, and then `N runs, V violations`. With `--coverage`, also prints the situations that the runs reached.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::num::NonZero;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

use bts_tests::process::exit_code;
use bts_tests::sim::seeds::{self, Ended};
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
    /// Write the histories of the correct clients to this file, one operation per line.
    #[arg(long)]
    history: Option<PathBuf>,
    /// Number of threads (default: one for each core).
    #[arg(long)]
    jobs: Option<usize>,
    /// Print which situations the runs reached.
    #[arg(long)]
    coverage: bool,
}

/// Writes histories in the order of their seeds, although the runs may end in another order.
struct HistoryWriter {
    file: File,
    next: u64,
    early: BTreeMap<u64, String>,
    written: io::Result<()>,
}

impl HistoryWriter {
    fn new(file: File, next: u64) -> Self {
        Self {
            file,
            next,
            early: BTreeMap::new(),
            written: Ok(()),
        }
    }

    fn note(&mut self, ended: &Ended) {
        self.early.insert(ended.seed, ended.history());
        while let Some(history) = self.early.remove(&self.next) {
            self.next += 1;
            if self.written.is_ok() {
                self.written = self.file.write_all(history.as_bytes());
            }
        }
    }
}

pub(crate) fn run(arguments: Arguments) -> io::Result<ExitCode> {
    let began = Instant::now();
    let cores = thread::available_parallelism().map_or(1, NonZero::get);
    let jobs = arguments.jobs.unwrap_or(cores);
    let file = arguments.history.as_ref().map(File::create).transpose()?;
    let writer = file.map(|file| Mutex::new(HistoryWriter::new(file, arguments.from)));
    let seeds = arguments.from..arguments.from + arguments.seeds;
    for seed in seeds.clone().filter(|_| arguments.trace) {
        println!("{}", seeds::explain(seed, true));
    }
    let batch = seeds::run(seeds, jobs, arguments.first, |ended| {
        if let Some(writer) = &writer {
            writer.lock().expect("not poisoned").note(ended);
        }
        if ended.failed() {
            println!("{}", seeds::explain(ended.seed, false));
        }
    });
    if let Some(writer) = writer {
        writer.into_inner().expect("not poisoned").written?;
    }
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
    Ok(exit_code(batch.is_good()))
}
