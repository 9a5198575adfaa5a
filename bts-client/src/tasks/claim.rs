//! A worker's claim on a task: its renewals, its time limit, and the step that ends it.

use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use serde::Serialize;
use tokio::sync::{Mutex, watch};

use super::batch;
use super::checked::{Fingerprint, Wanted};
use super::error::TaskError;
use super::job::Job;
use super::queue::Stored;
use super::shared::{Shared, Turn};
use super::task::{LOST_BEFORE_ALONE, Limits, OUTPUT_BYTES_MAX, Task};
use super::trust::Signed;
use crate::access::now_ms;
use crate::error::Error;
use crate::tuple::Field;
use crate::value::{shortened, to_task_field};

/// Number of renewals within the TTL of a claim.
const RENEWALS: u32 = 4;
/// The length as JSON of the error of one input of a batch.
const ERROR_BYTES: usize = 8_000;

/// How the attempt at one input has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<R> {
    /// The input has this result.
    Done(R),
    /// The attempt has failed with this error.
    Failed(String),
    /// This worker cannot run the input, for example because its code is outdated. This counts as no attempt. The task waits behind
    /// all others for a while.
    Declined(String),
}

/// A task that this process works on. The client renews the claim in the background. Dropping the claim returns the task to the
/// queue, without counting an attempt.
#[derive(Debug)]
pub struct Claim<T, R> {
    pub(super) inputs: Vec<T>,
    pub(super) held: Held,
    result: PhantomData<fn(R)>,
}

/// Owns a claim, and ends it when dropped.
#[derive(Debug)]
pub(super) struct Held {
    pub(super) state: Arc<HeldState>,
    pub(super) turn: Option<Turn>,
}

#[derive(Debug)]
pub(super) struct HeldState {
    worker: Arc<Shared>,
    pub(super) job: Job,
    /// The task as it was claimed.
    pub(super) claimed: Stored,
    /// The input that a run of a checked task has got.
    pub(super) input: OnceLock<Fingerprint>,
    /// The latest version that this worker knows, until the claim ends. Steps take turns.
    latest: Mutex<Option<Stored>>,
    /// Whether the task has begun to run, or is not suspected of killing workers.
    counts: AtomicBool,
    /// Lets a stopping worker wait for the end of the claim.
    _busy: watch::Receiver<()>,
}

impl<T, R: Serialize> Claim<T, R> {
    pub(super) fn new(inputs: Vec<T>, held: Held) -> Self {
        let result = PhantomData;
        Self {
            inputs,
            held,
            result,
        }
    }

    /// Returns the value that was pushed. A batch of `map` has several inputs.
    pub fn inputs(&self) -> &[T] {
        &self.inputs
    }

    /// Returns the handle that tells whether the task is still wanted.
    pub fn job(&self) -> &Job {
        &self.held.state.job
    }

    /// Records the outcomes of the first inputs. `map` gives the remaining inputs to workers again. A result that cannot be stored
    /// counts as a failed attempt. Fails with [`TaskError::ClaimLost`] if the job was stopped. Dropping the future does not stop
    /// the delivery.
    pub fn finish(
        self,
        outcomes: Vec<Outcome<R>>,
    ) -> impl Future<Output = Result<(), TaskError>> + Send + use<T, R> {
        let is_checked = self.job().is_checked();
        let stored = outcomes.into_iter().map(|outcome| match outcome {
            Outcome::Done(result) => match to_task_field(&result, is_checked) {
                Ok(field) => Outcome::Done(field),
                Err(reason) => Outcome::Failed(format!("the result cannot be stored: {reason}")),
            },
            Outcome::Failed(error) => Outcome::Failed(error),
            Outcome::Declined(reason) => Outcome::Declined(reason),
        });
        self.held.end(Ok(stored.collect()))
    }

    /// Records that the attempt has failed, without blaming one input of a batch. Otherwise like [`finish`](Self::finish).
    pub fn fail(
        self,
        error: &str,
    ) -> impl Future<Output = Result<(), TaskError>> + Send + use<T, R> {
        self.held.end(Err(error.into()))
    }

    /// Returns the task to the queue as if the claim had expired, in the background. Call this if you have passed the task to
    /// another process that no longer responds. A task that kills all such processes then fails in the end.
    pub fn lose(self) {
        drop(self.held.end_by(|task| Task {
            lost: task.lost.saturating_add(1),
            ..task.released()
        }));
    }
}

impl Held {
    /// Begins to renew a claim.
    pub(super) fn new(worker: &Arc<Shared>, mut claimed: Stored) -> Self {
        // The time that the take needed would make `map` take short tasks for long ones.
        claimed.task.notes.started = Some(now_ms());
        let state = Arc::new(HeldState {
            job: Job::new(&claimed.task, worker.stopper.clone()),
            input: OnceLock::new(),
            latest: Mutex::new(Some(claimed.clone())),
            counts: AtomicBool::new(claimed.task.lost < LOST_BEFORE_ALONE),
            claimed,
            _busy: worker.busy.subscribe(),
            worker: Arc::clone(worker),
        });
        state.repeat(|state| async move { state.renew().await });
        // Other clients can make this check slow, so it must not hold up the renewals.
        if state.claimed.task.spec.owner.is_some() {
            state.repeat(|state| async move { state.remove_if_unwanted().await });
        }
        Self { state, turn: None }
    }

    /// Notes that the task begins to run, and starts its time limit.
    pub(super) async fn start(&self) -> Result<(), TaskError> {
        if !self.state.counts.swap(true, Ordering::Relaxed) {
            let state = Arc::clone(&self.state);
            (self.state.worker.finish(async move { state.renew().await })).await?;
        }
        let state = Arc::clone(&self.state);
        if let Some(limit) = state.limits().time_limit_ms.map(Duration::from_millis) {
            self.state.worker.spawn(async move {
                if tokio::time::timeout(limit, state.job.stopped())
                    .await
                    .is_err()
                    && state.job.stop()
                {
                    let error = format!("the time limit of {limit:?} has passed");
                    let worker = Arc::clone(&state.worker);
                    drop(worker.finish(async move { state.fail(&error).await }));
                }
            });
        }
        Ok(())
    }

    /// Ends the claim by a step, in the background.
    pub(super) fn end_by(
        self,
        step: impl Fn(Task) -> Task + Send + Sync + 'static,
    ) -> impl Future<Output = Result<(), TaskError>> + Send {
        self.end_with(|state| async move { state.apply(true, |task| Some(step(task))).await })
    }

    fn end(
        self,
        outcomes: Result<Vec<Outcome<Field>>, String>,
    ) -> impl Future<Output = Result<(), TaskError>> + Send + use<> {
        self.end_with(|state| async move {
            let recorded = match outcomes {
                Ok(outcomes) => state.record(outcomes).await,
                Err(error) => state.fail(&error).await,
            };
            if let Err(TaskError::ClaimLost { .. }) = recorded {
                state.worker.count(|worked| worked.lost += 1);
            }
            recorded
        })
    }

    fn end_with<F, Fut>(
        mut self,
        end: F,
    ) -> impl Future<Output = Result<(), TaskError>> + Send + use<F, Fut>
    where
        F: FnOnce(Arc<HeldState>) -> Fut,
        Fut: Future<Output = Result<(), TaskError>> + Send + 'static,
    {
        let (state, turn) = (&self.state, self.turn.take());
        let (ending, lost) = (
            state.job.stop().then(|| end(Arc::clone(state))),
            state.lost(),
        );
        state.worker.finish(async move {
            // A task that runs alone must not share the blame for a crash with one whose outcome is not recorded yet.
            let _turn = turn;
            ending.ok_or(lost)?.await
        })
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if self.state.job.stop() {
            self.state.release();
        }
    }
}

impl HeldState {
    /// Returns the task to the queue, in the background.
    pub(super) fn release(self: &Arc<Self>) {
        let state = Arc::clone(self);
        let releasing = async move { state.apply(true, |task| Some(task.released())).await };
        drop(self.worker.finish(releasing));
    }

    /// Repeats a step in the background while the job runs. Its failure stops the job.
    fn repeat<Fut>(self: &Arc<Self>, step: impl Fn(Arc<Self>) -> Fut + Send + 'static)
    where
        Fut: Future<Output = Result<(), TaskError>> + Send,
    {
        let (state, every) = (Arc::clone(self), self.worker.settings.claim_ttl / RENEWALS);
        self.worker.spawn(async move {
            while tokio::time::timeout(every, state.job.stopped())
                .await
                .is_err()
            {
                if let Err(error) = step(Arc::clone(&state)).await
                    && state.job.stop()
                {
                    tracing::warn!(task = state.job.id(), %error, "stopping a task");
                    state.worker.count(|worked| worked.lost += 1);
                }
            }
        });
    }

    /// Removes the task if the lease or the checked task with which it ends is gone.
    async fn remove_if_unwanted(&self) -> Result<(), TaskError> {
        let is_wanted = tokio::select! {
            is_wanted = self.is_wanted() => is_wanted?,
            () = self.job.stopped() => true,
        };
        if !is_wanted {
            self.apply(true, |_| None).await?;
        }
        is_wanted.then_some(()).ok_or_else(|| self.lost())
    }

    async fn renew(&self) -> Result<(), TaskError> {
        let (token, ttl) = (
            self.claimed.task.notes.claim,
            self.worker.settings.claim_ttl,
        );
        let (counts, report) = (self.counts.load(Ordering::Relaxed), self.report());
        let renewed = |task: Task| Some(task.renewed(token?, ttl, counts, &report));
        self.apply(false, renewed).await
    }

    async fn is_wanted(&self) -> Result<bool, Error> {
        let (queue, task) = (self.worker.queue(), &self.claimed.task);
        match (task.run_of(), &task.spec.owner) {
            (Some(id), _) => Ok(!matches!(
                queue.wants_run(id, &self.claimed).await?,
                Wanted::No
            )),
            (None, Some(owner)) => queue.has_owner(owner).await,
            (None, None) => Ok(true),
        }
    }

    /// A run reports nothing, because all clients could read it, and a log often has the hash of the result.
    fn report(&self) -> String {
        match self.claimed.task.run_of() {
            Some(_) => String::new(),
            None => self.job.reported(),
        }
    }

    async fn record(&self, mut outcomes: Vec<Outcome<Field>>) -> Result<(), TaskError> {
        let size = self.claimed.task.spec.batch;
        outcomes.truncate(size.unwrap_or(1) as usize);
        match outcomes.first() {
            None => return self.apply(true, |task| Some(task.released())).await,
            Some(Outcome::Declined(reason)) => {
                let declining = self.worker.decline(&self.claimed, reason);
                let step = Box::pin(declining).await?;
                return self.apply(true, |task| Some(step(task, reason))).await;
            }
            Some(Outcome::Failed(error)) if size.is_none() => return self.fail(error).await,
            Some(Outcome::Failed(_) | Outcome::Done(_)) => {}
        }
        let items = outcomes.into_iter().map_while(|outcome| match outcome {
            Outcome::Done(field) => Some(Ok(field)),
            Outcome::Failed(error) => Some(Err(shortened(&error, ERROR_BYTES))),
            Outcome::Declined(_) => None,
        });
        let mut items: Vec<_> = items.collect();
        let (all, done) = (items.len(), items.iter().filter(|it| it.is_ok()).count());
        let output = match items.pop_if(|_| size.is_none()) {
            Some(Ok(field)) => field,
            _ => batch::pack(items),
        };
        self.deliver(output).await?;
        self.worker.note_attempts(done as u64, (all - done) as u64);
        Ok(())
    }

    async fn deliver(&self, mut output: Field) -> Result<(), TaskError> {
        let (queue, limits, report) = (self.worker.queue(), self.limits(), self.report());
        let is_kept = limits.keep_ms != Some(0) || self.claimed.task.spec.owner.is_some();
        if !is_kept {
            output = false.into();
        }
        let mut answer = None;
        if let Some(id) = self.claimed.task.run_of() {
            let run = (id, &self.claimed.version);
            let Some((encrypted, signed)) = self
                .input
                .get()
                .and_then(|it| queue.answer(run, *it, output))
            else {
                return self
                    .fail("the result cannot be encrypted for the submitter")
                    .await;
            };
            (output, answer) = (encrypted, Some(signed));
        }
        let storing = async {
            let upload = queue.upload(&mut output, OUTPUT_BYTES_MAX, &self.claimed.access);
            match upload.await? {
                Some(upload) => upload
                    .attach(self.claimed.version.at(u64::MAX))
                    .await
                    .map(Some),
                None => Ok(None),
            }
        };
        let pieces = match self.renewing(storing).await {
            Ok(pieces) => pieces,
            // An outage is not the task's fault.
            Err(Error::UploadStalled | Error::Forgotten) => {
                self.apply(true, |task| Some(task.released())).await?;
                return Err(self.lost());
            }
            Err(error) => return Err(error.into()),
        };
        // Another client may have changed the input in a later version, so the signature covers the one that has run.
        // Another client could keep the signature of the stand-in for a dropped output.
        let sign = || queue.sign_work(&self.claimed.task, Signed::Result(&output));
        let signature = answer.or_else(|| is_kept.then(sign));
        let done = |mut task: Task| {
            task.notes.signature = signature.clone().unwrap_or_default();
            if task.spec.batch.is_some() {
                task.notes.limits = self.worker.settings.limits;
            }
            task.done(output.clone(), &report, limits)
        };
        let delivered = self.apply(true, done).await;
        if let (Err(TaskError::ClaimLost { .. }), Some(pieces)) = (&delivered, pieces) {
            pieces.discard().await;
        }
        delivered
    }

    /// Runs a slow step after the job has stopped, and keeps the claim meanwhile.
    async fn renewing<V>(&self, step: impl Future<Output = V>) -> V {
        let is_over = watch::Sender::new(false);
        let renewing = async {
            let (mut over, every) = (
                is_over.subscribe(),
                self.worker.settings.claim_ttl / RENEWALS,
            );
            while tokio::time::timeout(every, over.wait_for(|it| *it))
                .await
                .is_err()
                && self.renew().await.is_ok()
            {}
        };
        let step = async { (step.await, is_over.send_replace(true)).0 };
        tokio::join!(step, Box::pin(renewing)).0
    }

    async fn fail(&self, error: &str) -> Result<(), TaskError> {
        let (limits, report) = (self.limits(), self.report());
        self.worker.note_attempts(0, 1);
        self.apply(true, |task| Some(task.failed(error, &report, limits)))
            .await
    }

    /// Replaces or removes the task, if this worker still has the claim. An expired claim still counts while no other client has
    /// touched the task, so an outage of the cluster does not waste the work.
    async fn apply(
        &self,
        is_last: bool,
        step: impl Fn(Task) -> Option<Task>,
    ) -> Result<(), TaskError> {
        let mut latest = self.latest.lock().await;
        let mut stored = latest.take().ok_or_else(|| self.lost())?;
        loop {
            let (queue, next) = (self.worker.queue(), step(stored.task.clone()));
            let size = next.as_ref().map_or(0, |it| it.size(it.notes.report.len()));
            match queue.replace(&mut stored, next).await {
                Ok(true) => {
                    *latest = (!is_last).then_some(stored);
                    drop(latest);
                    if size > 0 {
                        self.worker.note_result(size).await;
                    }
                    return Ok(());
                }
                Ok(false) => {}
                // Another client has protected the task against this worker.
                Err(Error::Refused { .. }) if stored.access != self.claimed.access => {
                    return Err(self.lost());
                }
                Err(Error::Forgotten) => {}
                Err(error) => return Err(error.into()),
            }
            let found = queue
                .entries()
                .find(queue.with_id(&self.claimed.task.id), false)
                .await?;
            let is_own = |it: &Stored| it.task.notes.claim == self.claimed.task.notes.claim;
            let found = found.as_ref().and_then(Stored::of).filter(is_own);
            stored = found.ok_or_else(|| self.lost())?;
            stored.task.lost = self.claimed.task.lost;
        }
    }

    fn limits(&self) -> Limits {
        self.claimed
            .task
            .spec
            .limits
            .on(self.worker.settings.limits)
    }

    fn lost(&self) -> TaskError {
        let id = self.job.id().into();
        TaskError::ClaimLost { id }
    }
}
