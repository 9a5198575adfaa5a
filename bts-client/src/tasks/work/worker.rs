//! A worker and its settings.

use std::marker::PhantomData;
use std::sync::{Mutex, OnceLock};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::context::{Context, Setup};
use super::driver::DriverHandle;
use super::mailbox::Taker;
use super::manual::Claim;
use super::scheduler::Settings;
use super::waiter::Waiter;
use crate::entries::lease::Lease;
use crate::error::Error;
use crate::runtime::host;
use crate::runtime::mutex::lock;
use crate::work::{GRACE, Stopper, default_slots};

const RESULTS_MAX: u64 = 100_000;

/// A worker of a queue. [`Tasks::worker`](crate::tasks::Tasks::worker) creates it, and
/// [`run`](Self::run) starts it.
///
/// The worker takes tasks by priority, and then roughly the oldest first. It waits for a cluster
/// that is not up yet, and through outages.
///
/// - Prefetching: while tasks take less than two round trips or 50 ms, the worker claims up to 64
///   tasks ahead. It requeues tasks that get no slot within 500 ms or two round trips.
/// - The worker accounts for the [cores](crate::tasks::Tasks::cores) and the memory of its tasks,
///   and skips tasks that are too large.
/// - While its runtime is [blocked](crate::guide::clients#a-blocked-runtime), the worker requeues
///   the tasks that have not begun.
/// - The worker declines tasks that it cannot convert to `T`, and leaves them to other workers.
/// - The worker removes invalid tasks: tuples that look like waiting tasks, but that no client has
///   [submitted](crate::tasks#submitters).
/// - Circuit breaker: after three consecutive failures, the worker pauses before each claim while
///   another worker is healthy, because its own host may be broken.
/// - Poison tasks: a task that has lost three claims runs alone, and fails after three more. A task
///   that crashes workers thus fails, but the tasks that ran beside it do not.
/// - The worker waits up to five seconds before it records a failure, because a
///   [signal](Stopper::stop) may have been the cause.
/// - If a submitter's kept results and retries fill that submitter's share of the quota, the worker
///   leaves the submitter's tasks waiting.
///
/// The worker logs each decision with its reason, as a `tracing` event of the level `DEBUG`.
#[derive(Debug)]
pub struct Worker<T, R> {
    setup: Setup,
    settings: Settings,
    stopper: Stopper,
    /// The wait that the next [`claim`](Self::claim) continues.
    parked: Mutex<Option<Waiter>>,
    driver: OnceLock<DriverHandle>,
    types: PhantomData<fn(T) -> R>,
}

/// Returns the bytes of memory that this process may use: the limit of its host, its container, or
/// its Slurm allocation.
fn default_memory() -> u64 {
    let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
    let per_processor = number("SLURM_MEM_PER_CPU");
    let allocated_mib = per_processor
        .map(|mib| mib.saturating_mul(default_slots() as u64))
        .or_else(|| {
            let on_node = number("SLURM_MEM_PER_NODE")?;
            // Several tasks of one `srun` share the memory of their node as they share its
            // processors.
            let processors = number("SLURM_CPUS_ON_NODE").unwrap_or(1).max(1);
            let own = processors.min(default_slots() as u64);
            Some(on_node.saturating_mul(own) / processors)
        });
    // To Slurm, 0 means all memory of the node.
    let allocated = allocated_mib.filter(|mib| *mib > 0);
    let allocated = allocated.map(|mib| mib.saturating_mul(1 << 20));
    let limits = allocated.into_iter().chain(host::memory());
    limits.min().unwrap_or(u64::MAX)
}

impl<T, R> Worker<T, R> {
    pub(crate) fn new(setup: Setup) -> Self {
        let settings = Settings {
            slots: default_slots(),
            memory: default_memory(),
            grace: GRACE,
            until_empty: false,
            files_from_anybody: false,
            idle_timeout: None,
            claim_ttl: Lease::TTL_DEFAULT,
            results_max: RESULTS_MAX,
        };
        Self {
            setup,
            settings,
            stopper: Stopper::new(),
            parked: Mutex::default(),
            driver: OnceLock::new(),
            types: PhantomData,
        }
    }

    /// Sets how many tasks of one [core](crate::tasks::Tasks::cores) run at a time. The default is
    /// [`default_slots`].
    #[must_use]
    pub fn slots(mut self, slots: usize) -> Self {
        self.settings_mut().slots = slots.max(1);
        self
    }

    /// Sets how many bytes of [memory](crate::tasks::Tasks::memory) the running tasks may require
    /// in total. The default is what the host, the container and the Slurm allocation allow.
    /// Outside Linux, there is no limit by default.
    #[must_use]
    pub fn memory(mut self, bytes: u64) -> Self {
        self.settings_mut().memory = bytes;
        self
    }

    /// Sets how long running tasks may continue after the first [`Stopper::stop`]. The default is
    /// 25 seconds.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings_mut().grace = grace;
        self
    }

    /// Makes `run` end when all tasks of the queue that this client may take have finished.
    #[must_use]
    pub fn until_empty(mut self) -> Self {
        self.settings_mut().until_empty = true;
        self
    }

    /// Lets the worker run tasks with [files](crate::tasks::Tasks::with_files) from any client. By
    /// default, a worker declines a task with files unless its own client key or a
    /// [trusted](crate::tasks::Tasks::trust) client submitted the task, because a client that fills
    /// a task's directory can often run code there, for example through a `Makefile` or a Python
    /// module.
    #[must_use]
    pub fn files_from_anybody(mut self) -> Self {
        self.settings_mut().files_from_anybody = true;
        self
    }

    /// Makes `run` end when the worker has run no task for this time, and the replicas confirm that
    /// no task waits for it. Declined tasks, and tasks that other workers run, do not count.
    #[must_use]
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.settings_mut().idle_timeout = Some(timeout);
        self
    }

    /// Sets the TTL of claims: how long the worker may be unresponsive before it loses its tasks.
    /// The default is 15 seconds. The time is clamped like the TTL of a [`Lease`]. Long tasks need
    /// no long TTL, because the worker renews its claims four times per TTL.
    #[must_use]
    pub fn claim_ttl(mut self, ttl: Duration) -> Self {
        self.settings_mut().claim_ttl = ttl.clamp(Lease::TTL_MIN, Lease::TTL_MAX);
        self
    }

    /// Sets the approximate maximum number of the queue's finished tasks that the worker's client
    /// key keeps. The default is 100,000. The worker evicts the oldest results beyond this number,
    /// and when results fill about half of its quota. It evicts only results that were read or are
    /// empty, and none of a job or with a [retention time](crate::tasks::Tasks::keep_results).
    #[must_use]
    pub fn results_max(mut self, results: u64) -> Self {
        self.settings_mut().results_max = results;
        self
    }

    /// Returns the handle that stops [`run`](Self::run).
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    /// A driver that [`claim`](Self::claim) has started cannot change its settings, so it is
    /// detached, and only finishes its current claims.
    fn settings_mut(&mut self) -> &mut Settings {
        self.parked = Mutex::default();
        self.driver.take();
        &mut self.settings
    }

    /// The first call starts the driver.
    fn driver(&self) -> Result<&DriverHandle, Error> {
        self.setup.queue.check_name()?;
        self.setup.queue.entries().shared.check_process()?;
        let start = || DriverHandle::start(Context::new(self.setup.clone(), self.settings));
        Ok(self.driver.get_or_init(start))
    }

    pub(super) fn into_driver(self) -> Result<DriverHandle, Error> {
        self.driver()?;
        Ok(self.driver.into_inner().expect("it has started"))
    }
}

impl<T: DeserializeOwned, R: Serialize> Worker<T, R> {
    /// Waits for a task, and claims it. Use this only if [`run`](Self::run) does not fit your
    /// program. Each task fits into the slots and the memory of the worker, but the program decides
    /// how many tasks run at a time, and when to end: `until_empty`, `idle_timeout` and a
    /// [`Stopper`] end only `run`, and not this wait.
    ///
    /// # Errors
    ///
    /// Fails like [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing: the next call continues the wait, as `recv` of a channel
    /// does. If a task arrives and no call accepts it within a second, the task is requeued. This
    /// timeout doubles for a program that keeps missing it.
    pub async fn claim(&self) -> Result<Claim<T, R>, Error> {
        let driver = self.driver()?;
        let mut call = Claiming {
            waiter: lock(&self.parked).take(),
            parked: &self.parked,
        };
        let waiter = call
            .waiter
            .get_or_insert_with(|| driver.waiter(Taker::Program));
        loop {
            let assignment = waiter.next().await?;
            if let Some(claim) = Claim::accept(assignment).await? {
                return Ok(claim);
            }
        }
    }
}

/// A guard that saves the wait of a call for the next call. The worker keeps only its oldest wait,
/// because each wait can delay a task.
struct Claiming<'a> {
    waiter: Option<Waiter>,
    parked: &'a Mutex<Option<Waiter>>,
}

impl Drop for Claiming<'_> {
    fn drop(&mut self) {
        let mut parked = lock(self.parked);
        let both = parked.take().into_iter().chain(self.waiter.take());
        *parked = both.min_by_key(Waiter::place);
    }
}
