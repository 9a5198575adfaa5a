//! The stream of a map's results, and the status that the map's driver shares with the program.

use std::collections::HashMap;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::{FutureExt, Stream, StreamExt};
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinHandle};
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::plan::JobPlan;
use super::submitter::Output;
use crate::error::Error;
use crate::error::failed::Failed;
use crate::runtime::calls;
use crate::runtime::host;
use crate::runtime::mutex::lock;
use crate::runtime::shutdown::ShutdownGuard;
use crate::tasks::api::settings::Tasks;
use crate::tasks::checked::Verdict;
use crate::tasks::inspect::found::{Ended, Found};
use crate::tasks::inspect::pending_reason::{self, PendingReason};
use crate::tasks::inspect::reading::{Earlier, Unread};
use crate::tasks::record::FailureReason;
use crate::tasks::store::presence::WorkerInfo;
use crate::tasks::store::{Queue, recheck_after};
use crate::tasks::work::{ClaimScope, Worker};
use crate::tuple::Field;
use crate::value::from_field;

/// The capacity of the channel of results that the program has not read yet.
const RESULTS_MAX: usize = 1024;
/// The cap on the number of slots that one worker contributes to the count.
const SLOTS_MAX: usize = 4096;
/// The minimum interval between two counts of the slots.
const COUNT_EVERY: Duration = Duration::from_secs(2);

/// The results of [`Tasks::map`](crate::tasks::Tasks::map) or of a job, as a [`Stream`] in the
/// order of the inputs, unless the map is [unordered](crate::tasks::Tasks::map_unordered). Dropping
/// the map removes its tasks in the background, unless they belong to a job.
///
/// The stream continues after [`Error::InputFailed`]. An input that cannot be stored, or whose
/// result is not an `R`, also counts as failed. The stream ends after any other error. The map runs
/// in the runtime that started it, and ends with [`Error::NoRuntime`] if this runtime ends first.
#[derive(Debug)]
#[must_use = "dropping a map ends it"]
pub struct Map<R> {
    outputs: mpsc::Receiver<Output>,
    index: u64,
    verdict: Option<Verdict>,
    task_id: Option<String>,
    /// The prefix of the task ids: `CLIENT/` in the job of another client.
    pub(super) id_prefix: String,
    pub(super) plan: Option<JobPlan>,
    news: Arc<MapStatus>,
    queue: Queue,
    /// The tasks of this map.
    scope: ClaimScope,
    running: Option<JoinHandle<Result<(), Error>>>,
    /// Stops the map when dropped.
    stop: DropGuard,
    result: PhantomData<fn() -> R>,
}

/// The progress of a [`Map`]. Inputs finish in any order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MapProgress {
    /// Inputs that have a result.
    pub done: u64,
    /// Inputs that have failed permanently.
    pub failed: u64,
    /// The slots of the queue's workers, or `None` before the first count.
    pub slots: Option<usize>,
}

/// The status of a map, which the driver shares with the program.
#[derive(Debug, Default)]
pub(super) struct MapStatus {
    progress: Mutex<MapProgress>,
    /// The results of a job that are on their way to the program, by their ids.
    unread: Mutex<HashMap<String, Unread>>,
    earlier: Earlier,
}

/// The driver's end of a [`Map`].
#[derive(Debug)]
pub(super) struct Port {
    pub(super) outputs: mpsc::Sender<Output>,
    pub(super) stop: Stop,
}

#[derive(Debug)]
pub(super) struct Stop {
    stopped: CancellationToken,
    shutdown: ShutdownGuard,
}

impl<T, R> Tasks<T, R> {
    /// Returns a *local* worker, which runs only the inputs of this map or job, and leaves the
    /// other tasks of the queue untouched. Other workers still get these inputs too.
    pub fn worker_for(&self, map: &Map<R>) -> Worker<T, R> {
        self.worker_in(map.scope.clone())
    }
}

impl<R> Map<R> {
    /// Spawns the future that drives a map.
    pub(super) fn start<F>(
        queue: &Queue,
        scope: ClaimScope,
        news: Arc<MapStatus>,
        drive: impl FnOnce(Port) -> F,
    ) -> Result<Self, Error>
    where
        F: Future<Output = Result<(), Error>> + Send + 'static,
    {
        let runtime = host::runtime()?;
        let (sender, outputs) = mpsc::channel(RESULTS_MAX);
        let stopped = CancellationToken::new();
        let stop = stopped.clone().drop_guard();
        let shutdown = queue.entries().shared.shutdown.guard();
        let driving = drive(Port {
            outputs: sender,
            stop: Stop { stopped, shutdown },
        });
        let driving = async { driving.await.map_err(Error::after_write) };
        Ok(Self {
            outputs,
            index: 0,
            verdict: None,
            task_id: None,
            id_prefix: String::new(),
            plan: None,
            news,
            queue: queue.clone(),
            scope,
            running: Some(runtime.spawn(host::inherit(driving))),
            stop,
            result: PhantomData,
        })
    }
}

impl<R: DeserializeOwned> Map<R> {
    /// Waits for the result of the next input. Returns `None` after the last one.
    ///
    /// # Errors
    ///
    /// [`Error::InputFailed`] if this input has no result. The map then continues. Any other error
    /// ends the map, and some of its tasks may have run.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing: the next call continues the wait.
    pub async fn next(&mut self) -> Option<Result<R, Error>> {
        StreamExt::next(self).await
    }

    /// Works like [`next`](Self::next), but distinguishes a failed input (the inner error) from a
    /// failure of the whole map (the outer error).
    ///
    /// # Errors
    ///
    /// The outer error ends the map, and some of its tasks may have run. After an inner error, the
    /// map continues.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing: the next call continues the wait.
    pub async fn next_outcome(&mut self) -> Result<Option<Result<R, Failed>>, Error> {
        poll_fn(|context| self.poll_outcome(context)).await
    }

    /// Returns the outcome of the next input if it has arrived, without waiting. Use this to read
    /// ahead after [`next_outcome`](Self::next_outcome). Only `next_outcome` reports whether the
    /// map has ended or failed.
    pub fn arrived_outcome(&mut self) -> Option<Result<R, Failed>> {
        let output = self.outputs.try_recv().ok()?;
        Some(self.convert(output))
    }

    /// Returns the zero-based index of the input whose outcome was returned last, or 0 before the
    /// first outcome.
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns which attesters agree on the result that was returned last, if the tasks are
    /// [checked](crate::tasks::Tasks::checked).
    pub fn verdict(&self) -> Option<&Verdict> {
        self.verdict.as_ref()
    }

    /// Returns the id of the task whose outcome was returned last, if the task belongs to a job.
    /// The task's [handle](crate::tasks::Tasks::task) gives access to the log.
    pub fn task_id(&self) -> Option<&str> {
        self.task_id.as_deref()
    }

    /// Returns how many results a job has kept, and how many inputs it runs. Other maps have no plan.
    pub fn plan(&self) -> Option<JobPlan> {
        self.plan
    }

    /// Returns how many inputs have finished.
    pub fn progress(&self) -> MapProgress {
        *lock(&self.news.progress)
    }

    /// Returns the pending reasons of this map's tasks, like
    /// [`Tasks::pending_reasons`](crate::tasks::Tasks::pending_reasons). Call this when the
    /// [progress](Self::progress) has stalled for a few seconds. The future does not borrow the
    /// map.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub fn pending_reasons(
        &self,
    ) -> impl Future<Output = Result<Vec<PendingReason>, Error>> + Send + use<R> {
        let queue = self.queue.clone();
        let scope = self.scope.clone();
        async move { calls::run(pending_reason::of_scope(&queue, &scope)).await }
    }

    /// Stops the map, and waits a few seconds until its tasks are removed. The tasks of a job stay.
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub async fn close(self) {
        drop(self.stop);
        if let Some(running) = self.running {
            let _ = running.await;
        }
    }

    fn poll_outcome(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Result<R, Failed>>, Error>> {
        if let Some(output) = ready!(self.outputs.poll_recv(context)) {
            return Poll::Ready(Ok(Some(self.convert(output))));
        }
        if let Some(running) = &mut self.running {
            let ended = ready!(running.poll_unpin(context));
            self.running = None;
            match ended.map_err(JoinError::try_into_panic) {
                Ok(ended) => ended?,
                // The program's iterator or stream of inputs panicked.
                Err(Ok(panic)) => std::panic::resume_unwind(panic),
                Err(Err(_)) => return Poll::Ready(Err(Error::NoRuntime.after_write())),
            }
        }
        Poll::Ready(Ok(None))
    }

    fn convert(&mut self, output: Output) -> Result<R, Failed> {
        self.index = output.position;
        let unread = output
            .task
            .as_ref()
            .and_then(|id| lock(&self.news.unread).remove(id));
        self.task_id = output.task.map(|id| format!("{}{id}", self.id_prefix));
        self.verdict = output.ended.verdict;
        let result = output.ended.result;
        let result = result.and_then(|field| from_field(&field).map_err(Failed::unreadable));
        Unread::delivery(unread, &result).confirm();
        result
    }
}

impl<R: DeserializeOwned> Stream for Map<R> {
    type Item = Result<R, Error>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let outcome = ready!(self.poll_outcome(context))?;
        let index = self.index;
        Poll::Ready(
            outcome.map(|outcome| outcome.map_err(|failed| Error::InputFailed { index, failed })),
        )
    }
}

impl Stop {
    /// Runs `work` unless the client closes first. Returns `None` if the program stops the map
    /// first.
    pub(super) async fn or<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<Option<T>, Error> {
        tokio::select! {
            biased;
            () = self.stopped.cancelled() => Ok(None),
            () = self.shutdown.requested() => Err(Error::Closed),
            ended = work => ended.map(Some),
        }
    }
}

impl MapStatus {
    pub(super) async fn note_unread(
        &self,
        queue: &Queue,
        finished: &Found,
        ended: &Ended<Field>,
    ) -> Result<(), Error> {
        let unread = self.earlier.unread(queue, finished, ended).await?;
        lock(&self.unread).extend(unread.map(|unread| (finished.id().into(), unread)));
        Ok(())
    }

    /// Raises the numbers of done and failed inputs to at least these values.
    pub(super) fn raise_progress(&self, done: u64, failed: u64) {
        let mut progress = lock(&self.progress);
        progress.done = progress.done.max(done);
        progress.failed = progress.failed.max(failed);
    }

    /// Counts the slots of the workers that serve a map. Also returns the time until the next
    /// count, which grows while the number stays the same.
    pub(super) fn count_slots(
        &self,
        serving: &[WorkerInfo],
        same_since: &mut Instant,
    ) -> (usize, Duration) {
        let slots = serving
            .iter()
            .map(|worker| worker.slots.min(SLOTS_MAX))
            .sum();
        if lock(&self.progress).slots.replace(slots) != Some(slots) {
            *same_since = Instant::now();
        }
        (slots, pause_between_counts(same_since.elapsed()))
    }
}

/// The longer a map has waited, the less often it counts.
fn pause_between_counts(waited: Duration) -> Duration {
    COUNT_EVERY.max(recheck_after(waited) / 4)
}

pub(super) fn removed() -> Failed {
    Failed::new(FailureReason::Removed, "a client removed the task".into())
}
