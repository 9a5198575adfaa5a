//! The results of simulations whose actors are programs, and batches of such runs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

/// Which events a run prints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Detail {
    /// None.
    #[default]
    Nothing,
    /// The plan, the faults, and the calls and attempts of the programs.
    Programs,
    /// Also each message.
    Messages,
}

/// The result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The first violation, which has ended the run.
    pub violation: Option<String>,
    /// The situations that the run has reached.
    pub coverage: BTreeSet<&'static str>,
    /// The number of events in the network.
    pub events: u64,
    pub simulated: Duration,
}

/// The results of many runs.
#[derive(Debug, Default)]
pub struct Batch {
    pub violations: u64,
    /// The number of runs that have reached each situation.
    pub coverage: BTreeMap<&'static str, u64>,
    pub simulated: Duration,
}

/// Executes runs on several threads, and passes each violation to `tell`, with its seed.
pub fn run_all(
    seeds: Range<u64>,
    threads: usize,
    run: impl Fn(u64) -> Report + Sync,
    tell: impl Fn(u64, &str) + Sync,
) -> Batch {
    let next = AtomicU64::new(seeds.start);
    let all = Mutex::new(Batch::default());
    let work = || {
        let own = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        for seed in own.take_while(|seed| *seed < seeds.end) {
            let report = run(seed);
            let mut batch = all.lock().expect("not poisoned");
            batch.simulated += report.simulated;
            for situation in report.coverage {
                *batch.coverage.entry(situation).or_default() += 1;
            }
            if let Some(violation) = report.violation {
                batch.violations += 1;
                tell(seed, &violation);
            }
        }
    };
    thread::scope(|scope| (0..threads.max(1)).for_each(|_| _ = scope.spawn(work)));
    all.into_inner().expect("not poisoned")
}
