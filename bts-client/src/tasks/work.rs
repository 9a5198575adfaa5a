//! A worker: it executes tasks until there are no more.

use std::any::Any;
use std::convert::Infallible;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::{RwLock, oneshot};
use tokio::task::JoinSet;

use super::Tasks;
use super::claim::Claimer;
use super::error::TaskError;
use super::heartbeat::{Reaper, TaskChannels};
use super::queue::Queue;
use super::signals::SignalListener;
use super::task_tuple::State;
use crate::tuple::Field;
use crate::value::to_field;

/// Limit on each of the two steps of a worker that stops: waiting for its slots, and returning its tasks. The remaining tasks
/// return after the heartbeat timeout.
const REQUEUE_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a worker waits before it reports a failure. The time doubles with each further failure in a row.
const FAILED_PAUSE: Duration = Duration::from_millis(50);
const FAILED_PAUSE_MAX: Duration = Duration::from_secs(10);
/// Shortest and longest pause between two checks whether a closed queue is empty.
const EMPTY_PAUSES: std::ops::RangeInclusive<Duration> =
    Duration::from_millis(10)..=Duration::from_millis(500);

/// The output of a function that executes tasks: a result, or `Result` for tasks that can fail.
pub trait TaskOutput<R> {
    /// Returns the result, or the text of the error.
    fn into_result(self) -> Result<R, String>;
}

impl<R> TaskOutput<R> for R {
    fn into_result(self) -> Result<R, String> {
        Ok(self)
    }
}

impl<R, E: Display> TaskOutput<R> for Result<R, E> {
    fn into_result(self) -> Result<R, String> {
        self.map_err(|error| error.to_string())
    }
}

/// The numbers of tasks that a worker has ended, by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Worked {
    /// Tasks that the worker finished successfully.
    pub finished: u64,
    /// Attempts that failed. Tasks that the worker could not read do not count.
    pub failed: u64,
    /// Tasks that were cancelled, or given to another worker after a heartbeat timeout.
    pub lost: u64,
    /// Whether the worker ended because of Ctrl-C or SIGTERM, and not because the queue was closed and had no tasks left.
    pub is_interrupted: bool,
}

#[derive(Debug, Default)]
struct Counts {
    finished: AtomicU64,
    failed: AtomicU64,
    lost: AtomicU64,
    /// Failures since the last task that finished.
    failures_in_a_row: AtomicU32,
    /// Locked for reading while a task runs, so that the worker can wait for all running tasks.
    busy: RwLock<()>,
}

impl Counts {
    /// Delays the report of a failure, so that one broken host does not use up the attempts of every task. The delay grows with
    /// each consecutive failure.
    async fn pause_after(&self, result: &Result<Field, String>) {
        if result.is_ok() {
            return self.failures_in_a_row.store(0, Ordering::Relaxed);
        }
        let failures = self.failures_in_a_row.fetch_add(1, Ordering::Relaxed);
        let pause = FAILED_PAUSE * 2_u32.saturating_pow(failures.min(10));
        tokio::time::sleep(pause.min(FAILED_PAUSE_MAX)).await;
    }
}

/// Lets a running task report its progress, and learn that it is no longer wanted.
#[derive(Clone, Debug)]
pub struct Progress {
    id: String,
    channels: TaskChannels,
}

impl Progress {
    /// Returns the id of the task. It is the same in every attempt, so it can make side effects idempotent.
    pub fn task_id(&self) -> &str {
        &self.id
    }

    /// Reports the progress of the task. `bts tasks ls` shows the text.
    pub fn report(&self, text: impl Into<String>) {
        self.channels.progress.send_replace(text.into());
    }

    /// Returns whether the claim has ended: the task was cancelled, the claim has expired, or the worker has stopped. A long
    /// computation can stop then, because its result is not wanted.
    pub fn is_lost(&self) -> bool {
        *self.channels.is_lost.borrow()
    }
}

impl<T, R> Tasks<T, R>
where
    T: DeserializeOwned + Send + 'static,
    R: Serialize + 'static,
{
    /// Executes up to `at_once` tasks at a time, until the queue is closed and no task is unfinished. On Ctrl-C or SIGTERM, the
    /// worker returns its unfinished tasks to the queue and ends.
    ///
    /// The first call installs a process-wide signal handler. The handler exits the process on these signals if no worker is
    /// running, even if the program handles them itself.
    ///
    /// The function gets a task and returns a future of its result, or of a `Result`. Each task runs on a thread of its own, so
    /// the function may compute for as long as necessary.
    ///
    /// Call this within a tokio runtime.
    pub async fn work<F, Fut>(&self, at_once: usize, run: F) -> Result<Worked, TaskError>
    where
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: TaskOutput<R>> + 'static,
    {
        self.work_with(at_once, move |task, _| run(task)).await
    }

    /// Works like [`work`](Self::work). The function also gets a [`Progress`] handle.
    pub async fn work_with<F, Fut>(&self, at_once: usize, run: F) -> Result<Worked, TaskError>
    where
        F: Fn(T, Progress) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: TaskOutput<R>> + 'static,
    {
        let (run, counts) = (Arc::new(run), Arc::new(Counts::default()));
        let mut is_interrupted = false;
        // A push can race with `close`. If this worker claims the new task just before it stops, the pushing client cannot
        // withdraw the task. So the worker checks the queue again.
        while !is_interrupted && !self.is_done().await? {
            is_interrupted = self.work_until_done(at_once, &run, &counts).await?;
        }
        Ok(Worked {
            finished: counts.finished.load(Ordering::Relaxed),
            failed: counts.failed.load(Ordering::Relaxed),
            lost: counts.lost.load(Ordering::Relaxed),
            is_interrupted,
        })
    }

    async fn is_done(&self) -> Result<bool, TaskError> {
        Ok(self.queue.is_closed().await? && self.queue.is_empty(false).await?)
    }

    /// Returns whether the worker was interrupted.
    async fn work_until_done<F, Fut>(
        &self,
        at_once: usize,
        run: &Arc<F>,
        counts: &Arc<Counts>,
    ) -> Result<bool, TaskError>
    where
        F: Fn(T, Progress) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: TaskOutput<R>> + 'static,
    {
        let holder = self.new_holder();
        let name = holder.name.clone();
        let claimer = Arc::new(Claimer::new(
            self.queue.clone(),
            State::Waiting,
            holder,
            self.order,
        ));
        let mut slots = JoinSet::new();
        for _ in 0..at_once.max(1) {
            let (claimer, run) = (Arc::clone(&claimer), Arc::clone(run));
            slots.spawn(slot(self.clone(), claimer, run, Arc::clone(counts)));
        }
        let (reaper, pause) = (Reaper::new(&self.queue), self.heartbeat_timeout / 2);
        slots.spawn(async move { match reaper.run(pause).await {} });
        let signals = SignalListener::begin();
        let ended = tokio::select! {
            ended = slots.join_next() => match ended {
                Some(Ok(Err(error))) => Err(error),
                Some(Err(panicked)) => std::panic::resume_unwind(panicked.into_panic()),
                Some(Ok(Ok(never))) => match never {},
                None => Ok(false),
            },
            done = until_done(&self.queue, false) => done.map(|()| false),
            () = signals.interrupted() => Ok(true),
        };
        if matches!(ended, Ok(false)) {
            // Waits until the slots have counted the last tasks.
            let _ = tokio::time::timeout(REQUEUE_TIMEOUT, counts.busy.write()).await;
        }
        slots.shutdown().await;
        let returned = self.queue.return_all(&name, State::Running);
        let returned = tokio::time::timeout(REQUEUE_TIMEOUT, returned).await;
        let is_interrupted = ended?;
        if let Ok(returned) = returned {
            returned?;
        }
        Ok(is_interrupted)
    }
}

/// Waits until the queue is closed and [empty](Queue::is_empty).
pub(super) async fn until_done(queue: &Queue, including_results: bool) -> Result<(), TaskError> {
    queue.wait_until_closed().await?;
    let mut pause = *EMPTY_PAUSES.start();
    while !queue.is_empty(including_results).await? {
        tokio::time::sleep(pause).await;
        pause = (2 * pause).min(*EMPTY_PAUSES.end());
    }
    Ok(())
}

/// Runs one of the worker's concurrent *slots*, which executes one task after the other.
async fn slot<T, R, F, Fut>(
    tasks: Tasks<T, R>,
    claimer: Arc<Claimer>,
    run: Arc<F>,
    counts: Arc<Counts>,
) -> Result<Infallible, TaskError>
where
    T: DeserializeOwned + Send + 'static,
    R: Serialize + 'static,
    F: Fn(T, Progress) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: TaskOutput<R>> + 'static,
{
    loop {
        let claim = tasks.claim_with(&claimer).await?;
        let _busy = counts.busy.read().await;
        let (id, channels) = (claim.id().to_owned(), claim.channels());
        let (task, completion) = claim.into_parts();
        let progress = Progress {
            id: id.clone(),
            channels: channels.clone(),
        };
        let result = on_thread(Arc::clone(&run), task, progress)?;
        // The thread answers even if the function panics.
        let result = result
            .await
            .unwrap_or_else(|_| Err("the task was aborted".into()));
        if !*channels.is_lost.borrow() {
            counts.pause_after(&result).await;
        }
        let counter = match completion.end(result).await {
            Ok(true) => &counts.finished,
            Ok(false) => &counts.failed,
            Err(TaskError::ClaimLost { .. }) => {
                tracing::warn!(
                    task = id,
                    "the claim is lost, so the result was not delivered"
                );
                &counts.lost
            }
            Err(error) => return Err(error),
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// Executes a task on a thread of its own, so that it never delays heartbeats. `spawn_blocking` is unsuitable, because tokio
/// would wait for the task when the process exits.
fn on_thread<T, R, F, Fut>(
    run: Arc<F>,
    task: T,
    progress: Progress,
) -> Result<oneshot::Receiver<Result<Field, String>>, TaskError>
where
    T: Send + 'static,
    R: Serialize + 'static,
    F: Fn(T, Progress) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: TaskOutput<R>> + 'static,
{
    let (sender, receiver) = oneshot::channel();
    let runtime = Handle::current();
    let execute = move || {
        let mut is_lost = progress.channels.is_lost.subscribe();
        let running = async {
            tokio::select! {
                output = run(task, progress) => to_field(&output.into_result()?),
                _ = is_lost.wait_for(|is_lost| *is_lost) => Err("the claim was lost".into()),
            }
        };
        let result = catch_unwind(AssertUnwindSafe(|| runtime.block_on(running)));
        let result =
            result.unwrap_or_else(|panic| Err(format!("panicked: {}", message_of(&*panic))));
        let _ = sender.send(result);
    };
    std::thread::Builder::new()
        .name("bts-task".into())
        .spawn(execute)?;
    Ok(receiver)
}

fn message_of(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("(no message)")
}
