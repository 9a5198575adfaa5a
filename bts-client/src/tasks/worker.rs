//! A worker: it claims the tasks that it can run, and deals with all others itself.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use bts_core::client::TakeCallback;
use bts_core::ids::ContentHash;
use bts_core::message::FoundVersion;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{OwnedMutexGuard, OwnedRwLockReadGuard, OwnedRwLockWriteGuard};
use tokio::sync::{RwLock, Semaphore, watch};
use tokio::time::Instant;

use super::claim::{Claim, Held};
use super::error::TaskError;
use super::presence::{self, WorkerInfo};
use super::queue::{Queue, Stored};
use super::retention::Retention;
use super::run::Stopper;
use super::task::{self, LOST_BEFORE_ALONE, Limits, Spec, TRIED_MAX, Task, TaskState};
use super::{Tasks, batch};
use crate::client::Client;
use crate::entries::TakeOutcome;
use crate::error::Error;
use crate::lease::Lease;
use crate::tuple::Field;
use crate::value::{from_field, shortened};

const GRACE: Duration = Duration::from_secs(25);
const RESULTS_MAX: u64 = 100_000;
/// Number of a worker's slots that look for a task at the same time.
const TAKES_MAX: usize = 8;
/// How long a worker pauses when only declined tasks are left.
const DECLINED_PAUSE: Duration = Duration::from_secs(1);

/// A worker of a queue. [`Tasks::worker`] creates it, and [`run`](Self::run) starts it.
///
/// It takes tasks by priority, and then roughly the oldest first. It waits for a cluster that is not up yet, and through outages.
///
/// - It declines tasks that it cannot convert to `T`, and leaves them to other workers.
/// - While its attempts fail, it leaves their retries to workers that have not tried them, because its own host may be broken.
/// - A task that has lost three claims runs alone, and fails after three more. So a task that kills workers fails, but not the
///   tasks that ran beside it.
#[derive(Debug)]
pub struct Worker<T, R> {
    queue: Queue,
    pub(super) settings: Settings,
    pub(super) stopper: Stopper,
    shared: OnceLock<Arc<Shared>>,
    types: PhantomData<fn(T) -> R>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) limits: Limits,
    pub(super) slots: usize,
    pub(super) grace: Duration,
    pub(super) until_empty: bool,
    pub(super) claim_ttl: Duration,
    results_max: u64,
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

/// The state that a worker shares with its claims.
#[derive(Debug)]
pub(super) struct Shared {
    /// Has no timeout. Its client is replaced if the session ends.
    queue: Mutex<Queue>,
    name: String,
    pub(super) settings: Settings,
    pub(super) stopper: Stopper,
    pub(super) worked: Mutex<Worked>,
    /// Whether the latest attempt has failed.
    is_failing: AtomicBool,
    /// No task is claimed before this time.
    paused_until: Mutex<Instant>,
    takes: Semaphore,
    /// Locked for reading by running tasks, and for writing by one that runs alone.
    running: Arc<RwLock<()>>,
    /// Locked by the task that runs alone, or is the next to do so.
    suspect: Arc<tokio::sync::Mutex<()>>,
    retention: Retention,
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

impl<T, R> Tasks<T, R> {
    /// Returns a worker for this queue, with the settings of this handle.
    pub fn worker(&self) -> Worker<T, R> {
        let settings = Settings {
            limits: self.limits,
            slots: std::thread::available_parallelism().map_or(1, usize::from),
            grace: GRACE,
            until_empty: false,
            claim_ttl: Lease::TTL_DEFAULT,
            results_max: RESULTS_MAX,
        };
        Worker {
            queue: self.queue.without_timeout(),
            settings,
            stopper: Stopper::new(),
            shared: OnceLock::new(),
            types: PhantomData,
        }
    }
}

impl<T, R> Worker<T, R> {
    /// Sets how many tasks run at a time. The default is the number of processors that the process may use.
    #[must_use]
    pub fn slots(mut self, slots: usize) -> Self {
        self.settings.slots = slots.max(1);
        self
    }

    /// Sets how long running tasks may continue after the first [`Stopper::stop`]. The default is 25 seconds.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings.grace = grace;
        self
    }

    /// Lets the worker end when all tasks of the queue have finished.
    #[must_use]
    pub fn until_empty(mut self) -> Self {
        self.settings.until_empty = true;
        self
    }

    /// Sets how long the worker may be silent before it loses its tasks. The default is 15 seconds. The time is clamped like the
    /// TTL of a [`Lease`]. The worker renews its claims four times in this time, so long tasks need no long TTL.
    #[must_use]
    pub fn claim_ttl(mut self, ttl: Duration) -> Self {
        self.settings.claim_ttl = ttl.clamp(Lease::TTL_MIN, Lease::TTL_MAX);
        self
    }

    /// Sets about how many finished tasks the queue keeps. The default is 100,000. The worker drops the oldest ones beyond this
    /// number. It also does so when the finished tasks of the whole space use more than a third of a client's quota.
    #[must_use]
    pub fn results_max(mut self, results: u64) -> Self {
        self.settings.results_max = results;
        self
    }

    /// Returns the number of [slots](Self::slots).
    pub fn slot_count(&self) -> usize {
        self.settings.slots
    }

    /// Returns the handle that stops [`run`](Self::run).
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    pub(super) fn shared(&self) -> &Arc<Shared> {
        self.shared.get_or_init(|| {
            let shared = Arc::new(Shared::new(&self.queue, self.settings, &self.stopper));
            shared.spawn(presence::announce(Arc::downgrade(&shared)));
            shared
        })
    }
}

impl<T: DeserializeOwned, R: Serialize> Worker<T, R> {
    /// Claims a task, waiting for one. Use this only if [`run`](Self::run) does not fit your program. Dropping the future is safe:
    /// a task that it has claimed returns to the queue at once.
    pub async fn claim(&self) -> Result<Claim<T, R>, TaskError> {
        task::check_queue(&self.queue.name)?;
        let shared = self.shared();
        loop {
            let Some(mut held) = shared.take().await? else {
                continue;
            };
            let task = &held.state.claimed.task;
            let prepared = async {
                if !task.notes.window.is_empty() {
                    let next = Box::pin(shared.queue().check_dependencies(task.clone())).await?;
                    return Ok::<_, Error>(Err(next));
                }
                if Box::pin(shared.leaves_to_others(&held.state.claimed)).await? {
                    return Ok(Err(shared.declined(&held.state.claimed, None)));
                }
                let input = shared.queue().download(&task.input).await?;
                let inputs = input.and_then(|input| inputs_of(task, input));
                Ok(inputs.map_err(|why| shared.declined(&held.state.claimed, Some(&why))))
            };
            let ended = match prepared.await? {
                Err(next) => held.end_by(move |_| next.clone()).await,
                Ok(inputs) => {
                    held.turn = shared.turn(task.lost >= LOST_BEFORE_ALONE).await;
                    if held.turn.is_none() {
                        continue;
                    }
                    match held.start().await {
                        Ok(()) if !held.state.job.is_stopped() => {
                            return Ok(Claim::new(inputs, held));
                        }
                        started => started,
                    }
                }
            };
            match ended {
                Ok(()) | Err(TaskError::ClaimLost { .. }) => {}
                Err(error) => return Err(error),
            }
        }
    }
}

/// Converts the input of a task. A batch ends before the first input that cannot be converted.
fn inputs_of<T: DeserializeOwned>(task: &Task, input: Field) -> Result<Vec<T>, String> {
    let items = match task.spec.batch {
        Some(_) => batch::unpack(&input).unwrap_or_default(),
        None => vec![Ok(input)],
    };
    let mut inputs = items.into_iter().map(|item| from_field(&item?));
    let first = inputs
        .next()
        .unwrap_or(Err("the batch is malformed".into()));
    let first = first.map_err(|why| format!("the worker cannot read the task: {why}"))?;
    Ok([first]
        .into_iter()
        .chain(inputs.map_while(Result::ok))
        .collect())
}

impl Shared {
    fn new(queue: &Queue, settings: Settings, stopper: &Stopper) -> Self {
        static WORKERS: AtomicU32 = AtomicU32::new(1);
        let (client, host) = (queue.entries().shared.name(), presence::host_name());
        let (process, number) = (std::process::id(), WORKERS.fetch_add(1, Ordering::Relaxed));
        Self {
            name: shortened(&format!("{client}@{host}:{process}/{number}"), 100),
            queue: Mutex::new(queue.clone()),
            settings,
            stopper: stopper.clone(),
            worked: Mutex::default(),
            is_failing: AtomicBool::new(false),
            paused_until: Mutex::new(Instant::now()),
            takes: Semaphore::new(TAKES_MAX),
            running: Arc::default(),
            suspect: Arc::default(),
            retention: Retention::default(),
            busy: watch::Sender::new(()),
            drained: watch::Sender::new(false),
            alive: watch::Sender::new(()),
        }
    }

    pub(super) fn queue(&self) -> Queue {
        lock(&self.queue).clone()
    }

    pub(super) fn info(&self) -> WorkerInfo {
        let worked = *lock(&self.worked);
        WorkerInfo {
            queue: self.queue().name,
            name: self.name.clone(),
            host: presence::host_name(),
            slots: self.settings.slots,
            finished: worked.finished,
            failed: worked.failed,
        }
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut Worked)) {
        change(&mut lock(&self.worked));
    }

    pub(super) fn note_attempts(&self, finished: u64, failed: u64) {
        self.is_failing.store(finished == 0, Ordering::Relaxed);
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

    pub(super) fn note_decline(&self, claimed: &Stored, reason: &str) {
        if !claimed
            .task
            .notes
            .tried
            .contains(&task::hash_of(&self.name))
        {
            tracing::warn!(
                task = claimed.task.id,
                reason,
                "leaving a task to other workers"
            );
        }
        if claimed.was_declined {
            *lock(&self.paused_until) = Instant::now() + DECLINED_PAUSE;
        }
    }

    fn declined(&self, claimed: &Stored, reason: Option<&str>) -> Task {
        let reason = reason.unwrap_or("this worker has failed it, and others have not tried it");
        self.note_decline(claimed, reason);
        claimed.task.clone().declined(reason)
    }

    /// Continues with a new session if the one of `used` has ended, as it may in a long outage. Passes other errors on.
    pub(super) fn recover(&self, used: &Queue, error: Error) -> Result<(), Error> {
        let mut queue = lock(&self.queue);
        let client = &mut queue.space.entries.shared;
        if !matches!(error, Error::SessionEnded) {
            return Err(error);
        }
        if Arc::ptr_eq(client, &used.entries().shared) {
            let config = client.config.as_ref().clone();
            *client = Client::start(config).map_err(|_| error)?.shared;
        }
        Ok(())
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
            ended.unwrap_or(Err(Error::Closed.into()))
        }
    }

    /// Swaps a waiting task. Returns `None` if this has made the task fail.
    async fn take(self: &Arc<Self>) -> Result<Option<Held>, Error> {
        let _permit = self.takes.acquire().await;
        drop(self.running.read().await);
        let paused_until = *lock(&self.paused_until);
        if paused_until > Instant::now() {
            tokio::time::sleep_until(paused_until).await;
        }
        let (queue, attempt) = (self.queue(), Attempt::new(self));
        let waiting = queue.in_state(TaskState::Waiting);
        let taken = queue
            .entries()
            .take(waiting, true, attempt.callback())
            .await;
        match taken {
            Ok(TakeOutcome::Won(_, Some(hash))) => Ok(attempt.won(hash)),
            Ok(_) => Ok(None),
            Err(error) => self.recover(&queue, error).map(|()| None),
        }
    }

    /// Returns whether this worker may be broken, has tried the task, and knows a worker that has not.
    async fn leaves_to_others(&self, claimed: &Stored) -> Result<bool, Error> {
        let tried = &claimed.task.notes.tried;
        let has_tried = |name: &str| tried.contains(&task::hash_of(name));
        let applies = tried.len() < TRIED_MAX && claimed.access == Default::default();
        if !(self.is_failing.load(Ordering::Relaxed) && applies && has_tried(&self.name)) {
            return Ok(false);
        }
        let queue = self.queue();
        let workers = presence::list(&queue.space, Some(&queue.name)).await?;
        // A listing can miss a worker that is updating its tuple, but a count cannot.
        let all = presence::template(Some(&queue.name));
        let counts = queue.entries().count(all, Vec::new()).await?;
        let all: u64 = counts.groups.iter().map(|(_, count)| count).sum();
        Ok(all > workers.iter().filter(|it| has_tried(&it.name)).count() as u64)
    }

    /// Waits until a task may run. Returns `None` if it would have to wait for one that runs alone.
    async fn turn(&self, is_suspect: bool) -> Option<Turn> {
        let running = Arc::clone(&self.running);
        if !is_suspect {
            return running.try_read_owned().ok().map(Turn::Shared);
        }
        let next = Arc::clone(&self.suspect).try_lock_owned().ok()?;
        Some(Turn::Alone(running.write_owned().await, next))
    }
}

/// A take in progress. If it is dropped, it returns the task that it may have claimed.
struct Attempt {
    worker: Arc<Shared>,
    /// The version that the latest take request names, with the task that would replace it. The outer `None` means that the take is over.
    proposed: Arc<Mutex<Option<Option<Stored>>>>,
}

impl Attempt {
    fn new(worker: &Arc<Shared>) -> Self {
        let (worker, proposed) = (Arc::clone(worker), Arc::new(Mutex::new(Some(None))));
        Self { worker, proposed }
    }

    fn callback(&self) -> TakeCallback {
        let (proposed, ttl) = (Arc::clone(&self.proposed), self.worker.settings.claim_ttl);
        let (queue, name) = (self.worker.queue().name, self.worker.name.clone());
        TakeCallback::Swap(Box::new(move |found: &FoundVersion| {
            let task = match Task::parse(&found.tuple) {
                Some(task) => task.claimed(&name, rand::random(), ttl),
                None => Task::new(&queue, false.into(), Spec::default()).abandoned(&format!(
                    "client {} has stored a malformed task",
                    found.signer
                )),
            };
            let stored = Stored::with(found, task);
            let content = stored.next_content(&stored.task);
            *lock(&proposed).as_mut()? = Some(stored);
            Some(content)
        }))
    }

    fn won(self, hash: ContentHash) -> Option<Held> {
        let mut claimed = lock(&self.proposed).take()??;
        (claimed.version, claimed.hash) = (claimed.version.next(), hash);
        (claimed.task.state == TaskState::Running).then(|| Held::new(&self.worker, claimed))
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        let Some(Some(proposed)) = lock(&self.proposed).take() else {
            return;
        };
        let (worker, busy) = (Arc::clone(&self.worker), self.worker.busy.subscribe());
        // The read follows the take request, so replicas delay their replies until the request is decided (R-4.2d).
        drop(self.worker.finish(async move {
            let found = worker.queue().find(&proposed.task.id).await?;
            let is_own = |it: &Stored| it.task.notes.claim == proposed.task.notes.claim;
            if let Some(own) = found.filter(|it| is_own(it) && it.task.state == TaskState::Running)
            {
                drop(Held::new(&worker, own));
            }
            drop(busy);
            Ok(())
        }));
    }
}

pub(super) fn lock<V>(mutex: &Mutex<V>) -> MutexGuard<'_, V> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
