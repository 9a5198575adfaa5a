//! The loop of a worker, which all interfaces share: it fills the slots, and stops in two steps.

use std::any::Any;
use std::collections::VecDeque;
use std::fmt::Display;
use std::future::{poll_fn, ready};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use futures_util::TryStreamExt;
use futures_util::future::Either;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};
use tokio::task::{JoinError, JoinSet};
use tokio::time::{Instant, sleep, timeout};
use tracing::{Instrument, Span};

use super::claim::Outcome;
use super::context::{Context, Worked};
use super::job::Job;
use super::stopper::Mode;
use super::worker::Worker;
use crate::access::now_ms;
use crate::error::Error;
use crate::host;
use crate::mutex::lock;
use crate::tasks::record::tuple::{Phase, Position, Stage};

/// How long a worker that ends waits for a function whose job was stopped.
const CLEAN_UP: Duration = Duration::from_secs(5);
/// How long a stopped worker waits for the replicas. Tasks that it cannot return come back when their claims expire.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);
/// Shortest and longest pause between two checks whether a queue is empty.
const EMPTY_PAUSE_MIN: Duration = Duration::from_millis(20);
const EMPTY_PAUSE_MAX: Duration = Duration::from_millis(500);

/// The outcomes of the first inputs of a task, or why the attempt has failed as a whole.
type Served<R> = Result<Vec<Outcome<R>>, String>;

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

/// What the slots of a worker are doing.
#[derive(Clone, Copy, Debug)]
struct Activity {
    running: usize,
    /// When the latest attempt has ended.
    since: Instant,
}

/// The parts of a worker that all its slots use.
struct Slots<T, R, G, F> {
    worker: Worker<T, R>,
    activity: watch::Sender<Activity>,
    ready: G,
    serve: F,
}

impl<T, R> Worker<T, R>
where
    T: DeserializeOwned + Send + 'static,
    R: Serialize + Send + 'static,
{
    /// Runs tasks until the worker is [stopped](Self::stopper), [the queue is empty](Self::until_empty), or the worker
    /// [is idle](Self::idle_timeout). Fails if the client lacks rights or is closed. Dropping the future returns the running tasks
    /// to the queue.
    ///
    /// The function gets a task and its [`Job`], and returns a future of its result, of a `Result`, or of an [`Outcome`]. A panic is a failed attempt.
    /// If the [job](Job) is stopped, the future is dropped. It runs on the caller's runtime, so use
    /// [`run_blocking`](Self::run_blocking) for a function that computes or blocks. Each attempt has a `tracing` span named `task`.
    pub async fn run<F, Fut>(self, run: F) -> Result<Worked, Error>
    where
        F: Fn(T, Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: TaskOutput<R>> + Send + 'static,
    {
        let run = Arc::new(run);
        self.serve(
            |_| async {},
            move |(), inputs, job| in_turn(Arc::clone(&run), inputs, job),
        )
        .await
    }

    /// Works like [`run`](Self::run), but calls the function on a thread of its own, so it may compute or block. Nothing
    /// can interrupt a thread. So the slot stays busy until the function has returned, which it should do once its job is
    /// [stopped](Job::is_stopped).
    pub async fn run_blocking<F, O>(self, run: F) -> Result<Worked, Error>
    where
        F: Fn(T, Job) -> O + Send + Sync + 'static,
        O: TaskOutput<R> + 'static,
    {
        let run = Arc::new(run);
        self.serve(
            |_| async {},
            move |(), inputs, job| on_thread(Arc::clone(&run), inputs, job),
        )
        .await
    }

    /// Works like [`run`](Self::run), for functions that pass tasks to other processes.
    ///
    /// The function gets the inputs of a task: one, or several for a batch of `map`. It [says](Job::begin_input) when it begins one,
    /// returns the outcomes of the first inputs, and [may leave out](Job::should_yield) the others. It returns an error if the attempt
    /// has failed as a whole. Once its job is [stopped](Job::stopped), it should clean up and return. The slot stays busy until then,
    /// but a worker that ends waits only for five seconds.
    ///
    /// A slot claims a task only after `ready` has returned what the task needs, such as an idle process. So the time to start a
    /// process does not count against the time limit of a task. `ready` gets the number of the [slot](Job::slot).
    #[doc(hidden)]
    pub async fn serve<S, G, Ready, F, Fut>(self, ready: G, serve: F) -> Result<Worked, Error>
    where
        S: Send + 'static,
        G: Fn(usize) -> Ready + Send + Sync + 'static,
        Ready: Future<Output = S> + Send + 'static,
        F: Fn(S, Vec<T>, Job) -> Fut + Send + Sync + 'static,
        Fut: Future<Output = Result<Vec<Outcome<R>>, String>> + Send + 'static,
    {
        let context = Arc::clone(self.context());
        let activity = watch::Sender::new(Activity {
            running: 0,
            since: Instant::now(),
        });
        let mut pacing = JoinSet::new();
        pacing.spawn(host::inherit(pace(
            Arc::clone(&context),
            activity.subscribe(),
        )));
        let slots = Arc::new(Slots {
            worker: self,
            activity,
            ready,
            serve,
        });
        let fill = |number| host::inherit(Arc::clone(&slots).fill(number));
        let mut filling: JoinSet<_> = (0..context.settings.slots).map(fill).collect();
        let mut result = Ok(());
        while let Some(ended) = filling.join_next().await {
            result = result.and(joined(ended));
            if result.is_err() {
                context.stopper.advance_to(Mode::Stopped);
            }
        }
        // Within the grace period, an outage must not cost the results.
        let gave_up = async {
            context.stopper.reached(Mode::Stopped).await;
            sleep(RETURN_TIMEOUT).await;
        };
        tokio::select! {
            () = context.busy.closed() => {}
            () = gave_up => {}
        }
        result.and(pacing.try_join_next().map_or(Ok(()), joined))?;
        Ok(*lock(&context.worked))
    }
}

impl<T, R, S, G, Ready, F, Fut> Slots<T, R, G, F>
where
    T: DeserializeOwned,
    R: Serialize,
    G: Fn(usize) -> Ready,
    Ready: Future<Output = S>,
    F: Fn(S, Vec<T>, Job) -> Fut,
    Fut: Future<Output = Served<R>>,
{
    /// Runs one task after the other in the slot with this number. The next tasks do not wait for a delivery, but for
    /// one that is older than all that the worker claims ahead.
    async fn fill(self: Arc<Self>, number: usize) -> Result<(), Error> {
        let stopper = &self.worker.context().stopper;
        let line = &self.worker.context().line;
        let mut delivering = VecDeque::new();
        loop {
            let claiming = async {
                let means = (self.ready)(number).await;
                self.worker
                    .claim_for(Some(number))
                    .await
                    .map(|it| (means, it))
            };
            let (means, mut claim) = tokio::select! {
                biased;
                () = stopper.reached(Mode::Finishing) => return Ok(()),
                claimed = claiming => claimed?,
            };
            let inputs = std::mem::take(&mut claim.inputs);
            let job = claim.job().clone();
            let delivery = match self.attempt(means, inputs, job).await {
                Ok(outcomes) => Either::Left(claim.finish(outcomes)),
                Err(error) => Either::Right(claim.fail(&error)),
            };
            delivering.push_back(delivery);
            while delivering.len() > 1 + line.ahead()
                && let Some(oldest) = delivering.pop_front()
            {
                tokio::select! {
                    biased;
                    () = stopper.reached(Mode::Stopping) => {}
                    delivered = oldest => match delivered {
                        Ok(()) | Err(Error::ClaimLost { .. }) => {}
                        Err(error) => return Err(error),
                    },
                }
            }
        }
    }

    /// Calls the function, and waits until it has returned. An attempt that was stopped has no outcome.
    async fn attempt(&self, means: S, inputs: Vec<T>, job: Job) -> Served<R> {
        let context = self.worker.context();
        let span = tracing::info_span!(
            "task",
            queue = context.queue().name,
            id = job.id(),
            attempt = job.attempt(),
            slot = job.slot()
        );
        self.activity.send_modify(|it| it.running += 1);
        let running = span.in_scope(|| (self.serve)(means, inputs, job.clone()));
        let mut running = pin!(running.instrument(span));
        let served = tokio::select! {
            biased;
            () = job.stopped() => None,
            served = &mut running => Some(served),
            () = context.stopper.reached(Mode::Stopped) => None,
        };
        if served.is_none() {
            job.stop();
            // No other worker should get the task while it cleans up.
            wait_for_return(context, &job, running).await;
        }
        let is_declined =
            matches!(&served, Some(Ok(all)) if matches!(all[..], [Outcome::Declined(_), ..]));
        self.activity.send_modify(|it| {
            it.running -= 1;
            it.since = if is_declined {
                it.since
            } else {
                Instant::now()
            };
        });
        let served = served.unwrap_or(Ok(Vec::new()));
        if !context.stopper.is_stopping() {
            return served;
        }
        let outcomes = served.unwrap_or_default().into_iter();
        Ok(outcomes.take_while(|it| it.error().is_none()).collect())
    }
}

async fn wait_for_return(worker: &Context, job: &Job, running: impl Future) {
    let giving_up = async {
        sleep(CLEAN_UP).await;
        tracing::warn!(
            task = job.id(),
            "a stopped task is still running, so its slot stays busy"
        );
        worker.stopper.reached(Mode::Finishing).await;
    };
    tokio::select! {
        _ = running => {}
        () = giving_up => {}
    }
}

/// Lets the worker finish when it is no longer needed, and ends the grace period.
async fn pace(worker: Arc<Context>, activity: watch::Receiver<Activity>) -> Result<(), Error> {
    let stopper = &worker.stopper;
    let idle_timeout = worker.settings.idle_timeout;
    let unneeded = tokio::select! {
        () = stopper.reached(Mode::Stopping) => Ok(()),
        emptied = until_empty(&worker), if worker.settings.until_empty => emptied,
        idle = until_idle(&worker, activity, idle_timeout.unwrap_or_default()), if idle_timeout.is_some() => idle,
    };
    worker.line.finish();
    if unneeded.is_ok() {
        stopper.advance_to(Mode::Finishing);
        stopper.reached(Mode::Stopping).await;
        let _ = timeout(worker.settings.grace, stopper.reached(Mode::Stopped)).await;
    }
    stopper.advance_to(Mode::Stopped);
    unneeded
}

async fn until_empty(worker: &Context) -> Result<(), Error> {
    let open = worker.in_scope(Position::Phase, Phase::Open);
    let mut pause = EMPTY_PAUSE_MIN;
    loop {
        if worker.won_claims() > 0 {
            pause = EMPTY_PAUSE_MIN;
        } else if worker.queue().may_take_a_task(open.clone()).await? {
            pause = EMPTY_PAUSE_MAX.min(2 * pause);
        } else {
            return Ok(());
        }
        sleep(pause).await;
    }
}

/// The time alone proves nothing, because the worker may have slept, or the cluster may have been down.
async fn until_idle(
    worker: &Context,
    mut activity: watch::Receiver<Activity>,
    time: Duration,
) -> Result<(), Error> {
    loop {
        until_quiet(&mut activity, time).await;
        // A task that a slot claims during the first look has arrived after the second one.
        let has_work = has_work(worker).await? || has_work(worker).await?;
        if !has_work && !activity.has_changed().unwrap_or(false) {
            return Ok(());
        }
        sleep(EMPTY_PAUSE_MAX).await;
    }
}

/// Returns whether the worker has a task, or could claim one that has not just been declined.
async fn has_work(worker: &Context) -> Result<bool, Error> {
    let queue = worker.queue();
    let claimable = queue.list(worker.in_scope(Position::Stage, Stage::Claimable));
    let mut offered = pin!(claimable.try_filter(|stored| ready(queue.may_take(stored))));
    // Declined tasks come last.
    let first = offered.try_next().await?;
    let is_wanted = first.is_some_and(|stored| !stored.task.is_declined_at(now_ms()));
    Ok(is_wanted || worker.won_claims() > 0)
}

/// Waits until no attempt has run for this time.
async fn until_quiet(activity: &mut watch::Receiver<Activity>, time: Duration) {
    loop {
        let Activity { running, since } = *activity.borrow_and_update();
        tokio::select! {
            biased;
            Ok(()) = activity.changed() => {}
            () = sleep(time.saturating_sub(since.elapsed())), if running == 0 => return,
            else => return,
        }
    }
}

fn joined(ended: Result<Result<(), Error>, JoinError>) -> Result<(), Error> {
    match ended.map_err(JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => resume_unwind(panic),
        // The runtime is shutting down.
        Err(Err(_)) => Err(Error::Closed),
    }
}

/// Runs the inputs of a task one after the other.
async fn in_turn<T, R, F, Fut>(run: Arc<F>, inputs: Vec<T>, job: Job) -> Served<R>
where
    F: Fn(T, Job) -> Fut,
    Fut: Future<Output: TaskOutput<R>>,
{
    let mut outcomes = Vec::new();
    for input in inputs {
        job.begin_input();
        let mut running = pin!(async { run(input, job.clone()).await.into_outcome() });
        let guarded = poll_fn(|context| {
            let polled = catch_unwind(AssertUnwindSafe(|| running.as_mut().poll(context)));
            polled.unwrap_or_else(|panic| Poll::Ready(panicked(&*panic)))
        });
        tokio::select! {
            biased;
            () = job.stopped() => break,
            outcome = guarded => outcomes.push(outcome),
        }
        if ends_batch(&outcomes, &job) {
            break;
        }
    }
    Ok(outcomes)
}

/// Runs the inputs of a task on a thread of its own. `spawn_blocking` is unsuitable, because tokio would wait for a blocked task
/// when the process exits.
async fn on_thread<T, R, F, O>(run: Arc<F>, inputs: Vec<T>, job: Job) -> Served<R>
where
    T: Send + 'static,
    R: Send + 'static,
    F: Fn(T, Job) -> O + Send + Sync + 'static,
    O: TaskOutput<R>,
{
    let (sender, outcomes) = oneshot::channel();
    let runtime = tokio::runtime::Handle::current();
    let span = Span::current();
    let execute = move || {
        let _runtime = runtime.enter();
        let _span = span.enter();
        let mut outcomes = Vec::new();
        for input in inputs {
            job.begin_input();
            let outcome = catch_unwind(AssertUnwindSafe(|| run(input, job.clone()).into_outcome()));
            outcomes.push(outcome.unwrap_or_else(|panic| panicked(&*panic)));
            if ends_batch(&outcomes, &job) {
                break;
            }
        }
        let _ = sender.send(outcomes);
    };
    let thread = std::thread::Builder::new().name("bts-task".into());
    if let Err(error) = thread.spawn(execute) {
        let reason = format!("cannot start a thread: {error}");
        return Ok(vec![Outcome::Declined(reason)]);
    }
    Ok(outcomes.await.unwrap_or_default())
}

fn ends_batch<R>(outcomes: &[Outcome<R>], job: &Job) -> bool {
    job.should_yield() || matches!(outcomes.last(), Some(Outcome::Declined(_)))
}

fn panicked<R>(panic: &(dyn Any + Send)) -> Outcome<R> {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    Outcome::Failed(format!("panicked: {}", text.unwrap_or("(no message)")))
}
