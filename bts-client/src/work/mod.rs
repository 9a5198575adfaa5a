//! What the workers of tuples and of tasks share: their defaults, outcomes and statistics, graceful
//! shutdown, prefetching, and the threads of their slots.

mod outcome;
pub(crate) mod pace;
pub(crate) mod panics;
mod stopper;
pub(crate) mod thread;

use std::time::Duration;

use crate::runtime::clock::uptime;
pub use outcome::Outcome;
#[cfg(feature = "tasks")]
pub use outcome::TaskOutput;
pub use stopper::Stopper;

pub(crate) const ATTEMPTS: u32 = 3;
pub(crate) const GRACE: Duration = Duration::from_secs(25);
/// How long a worker waits for an attempt that it has stopped.
pub(crate) const CLEAN_UP: Duration = Duration::from_secs(5);
/// How long a stopped worker waits for the replicas. The claims that it cannot release expire.
pub(crate) const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// A timer that is this late shows that the process was suspended.
const SUSPENDED_FROM: Duration = Duration::from_secs(1);
const BACKOFF_MS: u64 = 3_000;
const BACKOFF_MAX_MS: u64 = 3_600_000;

/// The statistics of a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Worked {
    /// Inputs or tuples that the worker finished successfully.
    pub finished: u64,
    /// Attempts that failed.
    pub failed: u64,
    /// Tasks or tuples that were cancelled, or given to another worker.
    pub lost: u64,
}

/// Sleeps for at most `pause`, and returns for how long the process was suspended meanwhile, as by Slurm
/// or Ctrl-Z. Such time does not count against the time `limit`.
pub(crate) async fn sleep_within_limit(pause: Duration, limit: Duration) -> Duration {
    let step = pause.min((limit / 16).max(Duration::from_millis(100)));
    let began = uptime();
    tokio::time::sleep(step).await;
    let late = uptime().saturating_sub(began.saturating_add(step));
    if late > SUSPENDED_FROM {
        late
    } else {
        Duration::ZERO
    }
}

/// Returns the number of processors that this process may use. Under Slurm, the number is at most
/// that of the allocation, even if nothing enforces the allocation.
pub fn default_slots() -> usize {
    let available = std::thread::available_parallelism().map_or(1, usize::from);
    let number = |name| std::env::var(name).ok()?.parse::<usize>().ok();
    // Several tasks of one `srun` share the processors of their node.
    let is_one_of_several = number("SLURM_STEP_NUM_TASKS").is_some_and(|tasks| tasks > 1);
    let allocated = number("SLURM_CPUS_PER_TASK")
        .or(is_one_of_several.then_some(1))
        .or_else(|| number("SLURM_CPUS_ON_NODE"));
    allocated.map_or(available, |allocated| allocated.clamp(1, available))
}

/// Returns the delay after a failure that follows `earlier` ones: exponential back-off with jitter.
pub(crate) fn backoff_ms(first_ms: Option<u64>, earlier: u32, random: u64) -> u64 {
    let first_ms = first_ms.unwrap_or(BACKOFF_MS);
    let backoff_ms = doubled(first_ms, earlier, BACKOFF_MAX_MS.max(first_ms));
    backoff_ms.saturating_add(random % (backoff_ms / 2 + 1))
}

/// Returns `first`, doubled this many times, but at most `max`.
pub(crate) fn doubled(first: u64, times: u32, max: u64) -> u64 {
    first.saturating_mul(2u64.saturating_pow(times)).min(max)
}
