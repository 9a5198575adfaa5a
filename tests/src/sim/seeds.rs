//! Runs many seeds, and explains runs that failed.

use std::cell::RefCell;
use std::ops::Range;
use std::panic::{self, AssertUnwindSafe};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, Once};
use std::thread;

use super::checks::coverage::Coverage;
use super::protocol::run::{Report, Run};

/// A batch of at least this many runs must reach every required coverage mark.
const COVERAGE_RUNS: u64 = 2_000;

/// The results of many runs.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    pub runs: u64,
    /// Runs that panicked or reported a violation.
    pub violations: u64,
    /// Runs on whose history the exact checker gave up.
    pub undecided: u64,
    pub coverage: Coverage,
    steps: u64,
    virtual_us: u64,
    operations: u64,
}

impl Batch {
    pub fn add(&mut self, ended: &Ended) {
        self.runs += 1;
        self.violations += u64::from(ended.failed());
        if let Ok(report) = &ended.report {
            self.undecided += u64::from(report.undecided);
            self.coverage.add(&report.coverage);
            self.steps += report.steps;
            self.virtual_us += report.virtual_us;
            self.operations += report.history.len() as u64;
        }
    }

    /// Returns the required marks that no run reached. Small batches need not reach any.
    pub fn missing(&self) -> Vec<&'static str> {
        if self.runs >= COVERAGE_RUNS {
            self.coverage.missing()
        } else {
            Vec::new()
        }
    }

    /// Returns whether no run failed, and all required marks were reached.
    pub fn is_good(&self) -> bool {
        self.violations == 0 && self.missing().is_empty()
    }

    /// Describes what an average run cost.
    pub fn costs(&self) -> String {
        let per_run = |total: u64| total / self.runs.max(1);
        format!(
            "per run {} events, {} operations, {} ms of virtual time; {} undecided",
            per_run(self.steps),
            per_run(self.operations),
            per_run(self.virtual_us) / 1000,
            self.undecided
        )
    }
}

/// A run that ended.
#[derive(Debug)]
pub struct Ended {
    pub seed: u64,
    /// The report, or the message of a panic.
    pub report: Result<Report, String>,
}

impl Ended {
    /// Runs a seed to its end.
    pub fn of(seed: u64) -> Self {
        Self {
            seed,
            report: catch_panic(|| Run::new(seed).finish().0),
        }
    }

    /// Returns whether the run panicked or reported a violation.
    pub fn failed(&self) -> bool {
        let report = self.report.as_ref();
        report.map_or(true, |report| !report.violations.is_empty())
    }
}

/// Runs a seed again with a trace, and describes the result. With `print`, each event is printed as
/// it happens.
pub fn explain(seed: u64, print: bool) -> String {
    let mut run = Run::new(seed);
    let mut lines = vec![run.params.to_string()];
    run.world.trace.switch_on(print);
    let trace = run.world.trace.clone();
    match catch_panic(|| run.finish().0) {
        Ok(report) => lines.push(report.to_string()),
        Err(panic) => lines.push(panic),
    }
    if !print {
        lines.extend(trace.last());
    }
    lines.push(format!(
        "replay: cargo run --release -p bts-tests -- sim --seeds 1 --from {seed} --trace"
    ));
    lines.join("\n")
}

thread_local! {
    /// The message of the last panic of this thread. `None` while no [`catch_panic`] runs.
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Calls a function. If it panics, returns the message instead of printing it. Other threads are
/// not affected.
pub fn catch_panic<T>(act: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let usual = panic::take_hook();
        panic::set_hook(Box::new(move |info| {
            let wanted = PANIC.with_borrow_mut(|text| {
                // Later panics, such as that of tokio's runtime, only follow from the first.
                if let Some(text) = text.as_mut().filter(|text| text.is_empty()) {
                    *text = info.to_string();
                }
                text.is_some()
            });
            if !wanted {
                usual(info);
            }
        }));
    });
    PANIC.set(Some(String::new()));
    let result = panic::catch_unwind(AssertUnwindSafe(act));
    let text = PANIC.take();
    result.map_err(|_| text.unwrap_or_default())
}

/// Starts the seeds in order on several threads, and passes each result to `tell`. With `first`,
/// starts no further seed after a failure.
pub fn run(seeds: Range<u64>, threads: usize, first: bool, tell: impl Fn(&Ended) + Sync) -> Batch {
    let next = AtomicU64::new(seeds.start);
    let all = Mutex::new(Batch::default());
    let batch = || all.lock().expect("not poisoned");
    let work = || {
        while !(first && batch().violations > 0) {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                break;
            }
            let ended = Ended::of(seed);
            batch().add(&ended);
            tell(&ended);
        }
    };
    thread::scope(|scope| (0..threads.max(1)).for_each(|_| _ = scope.spawn(work)));
    all.into_inner().expect("not poisoned")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::checks::coverage::REQUIRED;

    #[test]
    fn batch_fails_if_any_coverage_mark_is_missing() {
        for unmet in REQUIRED {
            let mut batch = Batch {
                runs: COVERAGE_RUNS,
                ..Batch::default()
            };
            let met = REQUIRED.iter().filter(|mark| *mark != unmet);
            met.for_each(|mark| batch.coverage.mark(mark));
            assert_eq!(batch.missing(), [*unmet]);
            assert!(!batch.is_good(), "without {unmet:?}");
            batch.runs -= 1;
            assert!(batch.is_good(), "too few runs to require {unmet:?}");
        }
    }
}
