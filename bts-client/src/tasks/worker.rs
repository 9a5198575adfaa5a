//! A worker: it claims the tasks that it can run, and deals with all others itself.

use std::marker::PhantomData;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bts_core::client::TakeCallback;
use bts_core::ids::ContentHash;
use bts_core::message::FoundVersion;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::checked::{Fingerprint, Wanted};
use super::claim::{Claim, Held, HeldState};
use super::error::TaskError;
use super::local::IMITATED;
use super::queue::{Queue, Stored};
use super::shared::{Settings, Shared};
use super::stopper::Stopper;
use super::task::{self, CANCELLED, LOST_BEFORE_ALONE, Spec, Task, TaskState};
use super::{Tasks, batch, presence};
use crate::entries::TakeOutcome;
use crate::error::Error;
use crate::lease::Lease;
use crate::mutex::lock;
use crate::tuple::Field;
use crate::value::from_field;

const GRACE: Duration = Duration::from_secs(25);
const RESULTS_MAX: u64 = 100_000;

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
            queue: self.queue.for_worker(),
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

    /// Lets the worker end when all tasks of the queue that this client may take have finished.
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
            let (weak, alive) = (Arc::downgrade(&shared), shared.alive.subscribe());
            let now = move || {
                weak.upgrade()
                    .map(|it| (it.queue().space.entries, it.info()))
            };
            shared.spawn(presence::announce(now, self.settings.claim_ttl, alive));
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
            let ended = match shared.prepare(&held.state).await? {
                Err(next) if task.has_dependencies() || next.has_dependencies() => {
                    let (queue, checked) = (shared.queue(), next.clone());
                    let ended = held.end_by(move |_| next.clone());
                    let checking = async move {
                        ended.await?;
                        Ok(queue.after_check(&checked).await?)
                    };
                    shared.finish(Box::pin(checking)).await
                }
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
    /// Returns the inputs of a claimed task, or its next version if it is not to run now.
    async fn prepare<T: DeserializeOwned>(
        &self,
        held: &HeldState,
    ) -> Result<Result<Vec<T>, Task>, Error> {
        let (queue, claimed, task) = (self.queue(), &held.claimed, &held.claimed.task);
        let wanted = match task.run_of() {
            None => Ok(()),
            Some(id) => match Box::pin(queue.wants_run(id, claimed)).await? {
                Wanted::Yes => Ok(()),
                Wanted::No => return Ok(Err(task.clone().released().abandoned(CANCELLED))),
                Wanted::NotHere(why) => Err(why),
            },
        };
        let checked = wanted.and_then(|()| queue.check_claimed(claimed));
        if queue.is_imitation(claimed, &checked) {
            return Ok(Err(task.clone().abandoned(IMITATED)));
        }
        if checked.is_ok()
            && let Some(next) = Box::pin(queue.check_dependencies(task)).await?
        {
            if !next.has_dependencies() {
                Box::pin(queue.wake_behind(&task.id, Some(&claimed.version))).await?;
            }
            return Ok(Err(next));
        }
        let input = if let Err(why) = checked {
            Err(why)
        } else if Box::pin(queue.is_orphan(task, &self.owners)).await? {
            return Ok(Err(task.clone().abandoned("its owner has ended")));
        } else if let Some(scheduled) = queue.check_delay(task) {
            return Ok(Err(scheduled));
        } else if Box::pin(self.leaves_to_others(claimed)).await? {
            Err("this worker has failed it, and others have not tried it".into())
        } else {
            match queue.download(&task.input).await? {
                Ok(parts) if task.spec.has_parts => {
                    Box::pin(self.parts.join(&queue, &parts)).await?
                }
                input => input,
            }
        };
        if let (Ok(input), Some(_)) = (&input, task.run_of()) {
            held.input.get_or_init(|| Fingerprint::of(input));
        }
        let why = match input.and_then(|input| inputs_of(task, input)) {
            Ok(inputs) => return Ok(Ok(inputs)),
            Err(why) => why,
        };
        let step = Box::pin(self.decline(claimed, &why)).await?;
        Ok(Err(step(task.clone(), &why)))
    }

    /// Swaps a waiting task. Returns `None` if this has made the task fail.
    async fn take(self: &Arc<Self>) -> Result<Option<Held>, Error> {
        let _permit = self.may_take().await;
        let (queue, attempt) = (self.queue(), Attempt::new(self));
        let waiting = queue.claimable(queue.in_state(TaskState::Waiting));
        let taken = queue
            .entries()
            .take(waiting, true, attempt.callback())
            .await;
        match taken {
            Ok(TakeOutcome::Won(_, Some(hash))) => Ok(attempt.won(hash)),
            // A claim whose outcome is forgotten expires.
            Ok(_) | Err(Error::Forgotten) => Ok(None),
            Err(error) => Err(error),
        }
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
        let command = self.worker.queue().command;
        TakeCallback::Swap(Box::new(move |found: &FoundVersion| {
            let task = match Task::parse(&found.tuple) {
                Some(task) => task
                    .with_command(command)
                    .claimed(&name, crate::host::random(), ttl),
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
        self.worker.note_claim(&claimed.task);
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
