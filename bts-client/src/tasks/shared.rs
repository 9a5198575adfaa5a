//! The state that a worker shares with its claims.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard};
use tokio::sync::{RwLock, Semaphore, SemaphorePermit, watch};
use tokio::time::Instant;

use super::error::TaskError;
use super::parts::PartCache;
use super::presence::{self, WorkerInfo};
use super::queue::{Queue, Stored};
use super::retention::Retention;
use super::stopper::Stopper;
use super::task::{Limits, TRIED_MAX, Task};
use super::trust::SeenOwners;
use crate::error::Error;
use crate::mutex::lock;
use crate::value::shortened;

/// Number of a worker's slots that look for a task at the same time.
const TAKES_MAX: usize = 8;
/// How long a worker pauses when only declined tasks are left.
const DECLINED_PAUSE: Duration = Duration::from_secs(1);
/// A worker that claims a task of this age has caught up with the producers. Its busy slots then wait this long, and claim the next
/// tasks together. Requests that leave together share signatures and disk syncs, which halves the replicas' work.
const GATHER_MS: u64 = 20;
/// After this many failed attempts in a row, a worker may be broken.
const FAILURES_OF_BROKEN: u32 = 2;

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) limits: Limits,
    pub(super) slots: usize,
    pub(super) grace: Duration,
    pub(super) until_empty: bool,
    pub(super) claim_ttl: Duration,
    pub(super) results_max: u64,
}

/// What a worker has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Worked {
    /// Inputs that it has finished successfully.
    pub finished: u64,
    /// Attempts that have failed.
    pub failed: u64,
    /// Tasks that were cancelled, or given to another worker.
    pub lost: u64,
}

#[derive(Debug)]
pub(super) struct Shared {
    /// Has no timeout.
    queue: Queue,
    pub(super) name: String,
    pub(super) settings: Settings,
    pub(super) stopper: Stopper,
    pub(super) worked: Mutex<Worked>,
    failures_in_a_row: AtomicU32,
    /// No task is claimed before this time.
    paused_until: Mutex<Instant>,
    takes: Semaphore,
    /// Locked for reading by running tasks, and for writing by one that runs alone.
    running: Arc<RwLock<()>>,
    /// Locked by the task that runs alone, or is the next to do so.
    suspect: Arc<tokio::sync::Mutex<()>>,
    retention: Retention,
    pub(super) parts: PartCache,
    pub(super) owners: SeenOwners,
    /// Each claim has a receiver.
    pub(super) busy: watch::Sender<()>,
    /// Whether the worker has found its queue empty, and is to end therefore.
    pub(super) drained: watch::Sender<bool>,
    /// Closes when the worker and its claims are gone.
    pub(super) alive: watch::Sender<()>,
}

/// The right to run.
#[derive(Debug)]
#[expect(dead_code, reason = "the guards only have to exist")]
pub(super) enum Turn {
    Shared(OwnedRwLockReadGuard<()>),
    Alone(OwnedRwLockWriteGuard<()>, OwnedMutexGuard<()>),
}

impl Shared {
    pub(super) fn new(queue: &Queue, settings: Settings, stopper: &Stopper) -> Self {
        let (client, host) = (queue.entries().shared.name(), presence::host_name());
        // Containers may have equal host names and process ids.
        let (process, number) = (
            std::process::id(),
            100_000 + crate::host::random::<u32>() % 900_000,
        );
        Self {
            name: shortened(&format!("{client}@{host}:{process}/{number}"), 100),
            queue: queue.clone(),
            settings,
            stopper: stopper.clone(),
            worked: Mutex::default(),
            failures_in_a_row: AtomicU32::new(0),
            paused_until: Mutex::new(Instant::now()),
            takes: Semaphore::new(TAKES_MAX),
            running: Arc::default(),
            suspect: Arc::default(),
            retention: Retention::default(),
            parts: PartCache::default(),
            owners: SeenOwners::default(),
            busy: watch::Sender::new(()),
            drained: watch::Sender::new(false),
            alive: watch::Sender::new(()),
        }
    }

    pub(super) fn queue(&self) -> Queue {
        self.queue.clone()
    }

    pub(super) fn info(&self) -> WorkerInfo {
        let worked = *lock(&self.worked);
        WorkerInfo {
            queue: self.queue().name,
            name: self.name.clone(),
            client: Some(self.queue().me()),
            host: presence::host_name(),
            slots: self.settings.slots,
            finished: worked.finished,
            failed: worked.failed,
            local_token: self.queue.local_token,
        }
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut Worked)) {
        change(&mut lock(&self.worked));
    }

    pub(super) fn note_attempts(&self, finished: u64, failed: u64) {
        let next = |failures: u32| {
            Some(if finished > 0 {
                0
            } else {
                failures.saturating_add(1)
            })
        };
        let _ = (self.failures_in_a_row).fetch_update(Ordering::Relaxed, Ordering::Relaxed, next);
        let mut worked = lock(&self.worked);
        worked.finished += finished;
        worked.failed += failed;
    }

    /// Notes that a step has finished a task of this [size](Task::size) in the queue.
    pub(super) async fn note_result(&self, size: u64) {
        let (queue, results_max) = (self.queue(), self.settings.results_max);
        if let Err(error) = Box::pin(self.retention.add(&queue, size, results_max)).await {
            tracing::warn!(%error, "cannot drop old results");
        }
    }

    pub(super) fn note_claim(&self, task: &Task) {
        let age_ms = task.notes.started.unwrap_or(0).abs_diff(task.pushed_ms());
        let (mut paused_until, now) = (lock(&self.paused_until), Instant::now());
        if age_ms < GATHER_MS && self.settings.slots > 1 && *paused_until <= now {
            *paused_until = now + Duration::from_millis(GATHER_MS);
        }
    }

    /// Notes that this worker cannot run a task, and returns the step that ends its claim. The task of a trusting owner, who waits for it,
    /// fails if all workers have tried it.
    pub(super) async fn decline(
        &self,
        claimed: &Stored,
        reason: &str,
    ) -> Result<fn(Task, &str) -> Task, Error> {
        let (task, spec) = (&claimed.task, &claimed.task.spec);
        if claimed.was_declined {
            *lock(&self.paused_until) = Instant::now() + DECLINED_PAUSE;
        }
        if !task.was_tried_by(&self.name) {
            tracing::warn!(task = task.id, reason, "leaving a task to other workers");
        } else if spec.owner.is_some()
            && spec.is_trusting
            && !self.knows_untried_worker(task).await?
        {
            return Ok(|task, reason| {
                task.released()
                    .abandoned(&format!("no worker can run it: {reason}"))
            });
        }
        Ok(Task::declined)
    }

    /// Runs a future on the client's thread, where no task can delay it.
    pub(super) fn spawn<V: Send + 'static>(
        &self,
        future: impl Future<Output = V> + Send + 'static,
    ) {
        // Only a forked process cannot spawn, and its parent owns the claims.
        let _ = self.queue().entries().shared.spawn(future);
    }

    /// Begins a step that continues if the caller stops waiting. A closing client waits for it.
    pub(super) fn finish<Fut>(
        &self,
        step: Fut,
    ) -> impl Future<Output = Result<(), TaskError>> + Send + use<Fut>
    where
        Fut: Future<Output = Result<(), TaskError>> + Send + 'static,
    {
        let client = self.queue().space.entries.shared;
        let closing = client.closing.subscribe();
        let running = client.spawn(async move { (step.await, closing).0 });
        async move {
            let ended = running.map_err(Error::from)?.await;
            ended.unwrap_or(Err(Error::Closed.after_write().into()))
        }
    }

    /// Returns whether this worker may be broken, has tried the task, and knows a worker that has not.
    pub(super) async fn leaves_to_others(&self, claimed: &Stored) -> Result<bool, Error> {
        let task = &claimed.task;
        let applies = task.notes.tried.len() < TRIED_MAX && claimed.access == Default::default();
        let is_failing = self.failures_in_a_row.load(Ordering::Relaxed) >= FAILURES_OF_BROKEN;
        Ok(is_failing
            && applies
            && task.was_tried_by(&self.name)
            && self.knows_untried_worker(task).await?)
    }

    async fn knows_untried_worker(&self, task: &Task) -> Result<bool, Error> {
        let queue = self.queue();
        let workers = presence::list(&queue.space, Some(&queue.name)).await?;
        // A listing can miss a worker that is updating its tuple, but a count cannot.
        let all = presence::template(Some(&queue.name));
        let counts = queue.entries().count(all, Vec::new()).await?;
        let all: u64 = counts.groups.iter().map(|(_, count)| count).sum();
        Ok(all
            > workers
                .iter()
                .filter(|it| task.was_tried_by(&it.name) || !it.serves(task.owner_token()))
                .count() as u64)
    }

    /// Waits until a task may run. Returns `None` if it would have to wait for one that runs alone.
    pub(super) async fn turn(&self, is_suspect: bool) -> Option<Turn> {
        let running = Arc::clone(&self.running);
        if !is_suspect {
            return running.try_read_owned().ok().map(Turn::Shared);
        }
        let next = Arc::clone(&self.suspect).try_lock_owned().ok()?;
        Some(Turn::Alone(running.write_owned().await, next))
    }

    /// Waits until a slot may look for a task.
    pub(super) async fn may_take(&self) -> Option<SemaphorePermit<'_>> {
        let permit = self.takes.acquire().await;
        drop(self.running.read().await);
        let paused_until = *lock(&self.paused_until);
        if paused_until > Instant::now() {
            tokio::time::sleep_until(paused_until).await;
        }
        permit.ok()
    }
}
