//! The loop of a worker, which all interfaces share: it fills the slots, and stops in two steps.

use std::any::Any;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::claim::Outcome;
use super::error::TaskError;
use super::job::Job;
use super::shared::{Shared, Worked};
use super::task::Phase;
use super::worker::Worker;
use crate::mutex::lock;

/// How long the function of [`Worker::serve`] may clean up after its job was stopped.
const CLEAN_UP: Duration = Duration::from_secs(5);
/// How long a stopped worker waits for the replicas. Tasks that it cannot return come back when their claims expire.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// Shortest and longest pause between two checks whether a queue is empty.
const EMPTY_PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// The output of a function that executes tasks: a result, a `Result` for tasks that can fail, or an [`Outcome`].
pub trait TaskOutput<R> {
    /// Converts the output.
    fn into_outcome(self) -> Outcome<R>;
}

impl<R> TaskOutput<R> for R {
    fn into_outcome(self) -> Outcome<R> {
        Outcome::Done(self)
    }
}

impl<R, E: Display> TaskOutput<R> for Result<R, E> {
    fn into_outcome(self) -> Outcome<R> {
        self.map_or_else(|error| Outcome::Failed(format!("{error:#}")), Outcome::Done)
    }
}

impl<R> TaskOutput<R> for Outcome<R> {
    fn into_outcome(self) -> Self {
        self
    }
}

impl<T, R> Worker<T, R>
where
    T: DeserializeOwned + Send + 'static,
    R: Serialize + Send + 'static,
{
    /// Runs tasks until the worker is [stopped](Self::stopper), or [until the queue is empty](Self::until_empty). Fails if the
    /// client lacks rights or is closed. Dropping the future returns the running tasks to the queue.
    ///
    /// The function gets a task and returns a future of its result, or of a `Result`. A panic is a failed attempt. Each task runs on
    /// a thread of its own, so the function may block. If its [job](Job) is stopped, the future is dropped at its next `await`, and
    /// the slot is free at once.
    pub async fn run<F, Fut>(self, run: F) -> Result<Worked, TaskError>
    where
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: TaskOutput<R>> + 'static,
    {
        self.run_with(move |task, _| run(task)).await
    }

    /// Works like [`run`](Self::run). The function also gets the [`Job`].
    pub async fn run_with<F, Fut>(self, run: F) -> Result<Worked, TaskError>
    where
        F: Fn(T, Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: TaskOutput<R>> + 'static,
    {
        let run = Arc::new(run);
        self.serve(move |inputs, job| on_thread(Arc::clone(&run), inputs, job))
            .await
    }

    /// Works like [`run`](Self::run), for functions that pass tasks to other processes, and do not block.
    ///
    /// The function gets the inputs of a task: one, or several for a batch of `map`. It returns the outcomes of the first inputs,
    /// and [may leave out](Job::should_yield) the others. It returns an error if the attempt has failed as a whole. Once its job is
    /// [stopped](Job::stopped), it has five seconds to clean up before its future is dropped.
    pub async fn serve<F, Fut>(self, serve: F) -> Result<Worked, TaskError>
    where
        F: Fn(Vec<T>, Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Vec<Outcome<R>>, String>> + Send + 'static,
    {
        self.serve_when(|| async {}, move |(), inputs, job| serve(inputs, job))
            .await
    }

    /// Works like [`serve`](Self::serve), but a slot claims a task only after `ready` has returned what the task needs, such as an
    /// idle process. So the time to start a process does not count against the time limit of a task.
    pub async fn serve_when<S, G, Ready, F, Fut>(
        self,
        ready: G,
        serve: F,
    ) -> Result<Worked, TaskError>
    where
        S: Send + 'static,
        G: Fn() -> Ready + Send + Sync + 'static,
        Ready: Future<Output = S> + Send + 'static,
        F: Fn(S, Vec<T>, Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Vec<Outcome<R>>, String>> + Send + 'static,
    {
        let (shared, stopper) = (Arc::clone(self.shared()), self.stopper());
        let (worker, functions) = (Arc::new(self), Arc::new((ready, serve)));
        let mut slots = JoinSet::new();
        for _ in 0..shared.settings.slots {
            slots.spawn(crate::host::inherit(slot(
                Arc::clone(&worker),
                Arc::clone(&functions),
            )));
        }
        let mut error = None;
        let mut pacing = pin!(pace(&shared));
        let mut is_paced = false;
        loop {
            let ended = tokio::select! {
                ended = slots.join_next() => match ended {
                    Some(ended) => ended.unwrap_or_else(|it| std::panic::resume_unwind(it.into_panic())),
                    None => break,
                },
                ended = &mut pacing, if !is_paced => (ended, is_paced = true).0,
            };
            if let Err(failed) = ended {
                error.get_or_insert(failed);
                stopper.stop_now();
            }
        }
        // Within the grace period, an outage must not cost the results.
        let returned = async {
            if !is_paced {
                let _ = pacing.await;
            }
            sleep(RETURN_TIMEOUT).await;
        };
        tokio::select! {
            () = shared.busy.closed() => {}
            () = returned => {}
        }
        error.map_or(Ok(*lock(&shared.worked)), Err)
    }
}

/// Stops the worker when the queue is empty, if it is to. Ends with the grace period.
async fn pace(worker: &Shared) -> Result<(), TaskError> {
    let emptied = async {
        let mut pause = EMPTY_PAUSES.0;
        loop {
            if worker.busy.receiver_count() > 0 {
                pause = EMPTY_PAUSES.0;
            } else {
                let queue = worker.queue();
                let open = queue.claimable(queue.in_phase(Phase::Open));
                if !queue.may_take_any(open).await? {
                    return Ok::<_, TaskError>(());
                }
                pause = EMPTY_PAUSES.1.min(2 * pause);
            }
            sleep(pause).await;
        }
    };
    tokio::select! {
        () = worker.stopper.called(1) => {}
        emptied = emptied, if worker.settings.until_empty => {
            emptied?;
            // A task that was pushed just now may take as long as it needs.
            worker.drained.send_replace(true);
            worker.stopper.called(1).await;
        }
    }
    let _ = timeout(worker.settings.grace, worker.stopper.called(2)).await;
    worker.stopper.stop_now();
    Ok(())
}

/// Runs one task after the other. Each delivery overlaps with the next claim.
async fn slot<T, R, S, Ready, F, Fut>(
    worker: Arc<Worker<T, R>>,
    functions: Arc<(impl Fn() -> Ready, F)>,
) -> Result<(), TaskError>
where
    T: DeserializeOwned,
    R: Serialize,
    Ready: Future<Output = S>,
    F: Fn(S, Vec<T>, Job) -> Fut,
    Fut: Future<Output = Result<Vec<Outcome<R>>, String>>,
{
    let (stopper, mut drained) = (&worker.stopper, worker.shared().drained.subscribe());
    let ((ready, serve), mut delivering) = (&*functions, None);
    loop {
        let (means, mut claim) = tokio::select! {
            biased;
            () = stopper.called(1) => return Ok(()),
            () = async { drop(drained.wait_for(|it| *it).await) } => return Ok(()),
            (means, claim) = async { (ready().await, worker.claim().await) } => (means, claim?),
        };
        let job = claim.job().clone();
        let inputs = std::mem::take(&mut claim.inputs);
        let mut running = pin!(serve(means, inputs, job.clone()));
        let outcomes = tokio::select! {
            biased;
            () = job.stopped() => None,
            outcomes = &mut running => Some(outcomes),
            () = stopper.called(2) => None,
        };
        let Some(mut outcomes) = outcomes else {
            // No other worker should get the task while it cleans up.
            let is_held = job.stop();
            let _ = timeout(CLEAN_UP, running).await;
            if is_held {
                claim.held.state.release();
            }
            continue;
        };
        if stopper.excuses_failure() {
            let all = outcomes.unwrap_or_default().into_iter();
            outcomes = Ok(all
                .take_while(|it| !matches!(it, Outcome::Failed(_)))
                .collect());
        }
        let delivery = match outcomes {
            Ok(outcomes) => futures_util::future::Either::Left(claim.finish(outcomes)),
            Err(error) => futures_util::future::Either::Right(claim.fail(&error)),
        };
        tokio::select! {
            () = stopper.called(1) => {}
            previous = OptionFuture::from(delivering.replace(delivery)) => match previous {
                None | Some(Ok(()) | Err(TaskError::ClaimLost { .. })) => {}
                Some(Err(error)) => return Err(error),
            },
        }
    }
}

/// Runs the inputs of a task on a thread of its own. `spawn_blocking` is unsuitable, because tokio would wait for a blocked task
/// when the process exits.
async fn on_thread<T, R, F, Fut>(
    run: Arc<F>,
    inputs: Vec<T>,
    job: Job,
) -> Result<Vec<Outcome<R>>, String>
where
    T: Send + 'static,
    R: Send + 'static,
    F: Fn(T, Job) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: TaskOutput<R>> + 'static,
{
    let (sender, outcomes) = oneshot::channel();
    let (runtime, own) = (Handle::current(), job.clone());
    let execute = move || {
        let mut outcomes = Vec::new();
        for input in inputs {
            let running = async {
                tokio::select! {
                    output = run(input, job.clone()) => Some(output.into_outcome()),
                    () = job.stopped() => None,
                }
            };
            let outcome = catch_unwind(AssertUnwindSafe(|| runtime.block_on(running)));
            outcomes.extend(outcome.unwrap_or_else(|panic| Some(panicked(&*panic))));
            if job.should_yield() {
                break;
            }
        }
        let _ = sender.send(outcomes);
    };
    if let Err(error) = std::thread::Builder::new()
        .name("bts-task".into())
        .spawn(execute)
    {
        return Ok(vec![Outcome::Declined(format!(
            "cannot start a thread: {error}"
        ))]);
    }
    tokio::select! {
        outcomes = outcomes => Ok(outcomes.unwrap_or_default()),
        () = own.stopped() => Ok(Vec::new()),
    }
}

fn panicked<R>(panic: &(dyn Any + Send)) -> Outcome<R> {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    Outcome::Failed(format!("panicked: {}", text.unwrap_or("(no message)")))
}
