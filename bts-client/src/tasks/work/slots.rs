//! The slots of a worker. Each gets a task from the driver, and passes its inputs to a [`Runner`].

use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::{JoinError, JoinSet};
use tokio::time::sleep;
use tracing::Instrument;

use super::assignment::Assignment;
use super::attempt::Attempt;
use super::driver::Handle;
use super::outcome::{Outcome, TaskOutput};
use super::runner::{Blocking, Function, Runner, panicked};
use super::scheduler::{Mode, Worked};
use super::stopper::Stopper;
use super::worker::Worker;
use crate::error::Error;
use crate::host;

/// How long a worker that ends waits for a runner whose attempt was stopped.
const CLEAN_UP: Duration = Duration::from_secs(5);
/// How long a stopped worker waits for the replicas. Tasks that it cannot return come back when their claims expire.
const RETURN_TIMEOUT: Duration = Duration::from_secs(5);

struct Slot<S> {
    number: usize,
    runner: S,
    driver: Arc<Handle>,
    stopper: Stopper,
}

impl<T, R> Worker<T, R>
where
    T: DeserializeOwned + Send + 'static,
    R: Serialize + Send + 'static,
{
    /// Runs tasks until the worker is [stopped](Self::stopper), [the queue is empty](Self::until_empty), or the worker
    /// [is idle](Self::idle_timeout). Dropping the future returns the running tasks to the queue.
    ///
    /// The function gets an input and its [`Attempt`], and returns a future of its result, of a `Result`, or of an [`Outcome`]. A
    /// panic is a failed attempt. If the attempt is stopped, the future is dropped. It runs on the caller's runtime, so use
    /// [`run_blocking`](Self::run_blocking) for a function that computes or blocks. Each attempt has a `tracing` span named `task`.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the name of the queue is invalid. Otherwise the worker ends with an error only if it cannot continue, as
    /// after [`Error::Refused`] or [`Error::Closed`]. Outages and failed tasks are no errors.
    pub async fn run<F, Fut>(self, run: F) -> Result<Worked, Error>
    where
        F: Fn(T, Attempt) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: TaskOutput<R>> + Send + 'static,
    {
        let run = Arc::new(run);
        self.run_with(move |_| Function(Arc::clone(&run))).await
    }

    /// Works like [`run`](Self::run), but each slot calls the function on a thread of its own, so it may compute or block. Nothing
    /// can interrupt a thread. So the slot stays busy until the function has returned, which it should do once its attempt is
    /// [stopped](Attempt::is_stopped).
    ///
    /// # Errors
    ///
    /// Fails like [`run`](Self::run).
    pub async fn run_blocking<F, O>(self, run: F) -> Result<Worked, Error>
    where
        F: Fn(T, Attempt) -> O + Send + Sync + 'static,
        O: TaskOutput<R> + 'static,
    {
        let run = Arc::new(run);
        self.run_with(move |_| Blocking::new(Arc::clone(&run)))
            .await
    }

    /// Works like [`run`](Self::run), but gives each slot a [`Runner`] of its own. `runner_for` gets the number of the slot.
    ///
    /// # Errors
    ///
    /// Fails like [`run`](Self::run).
    pub async fn run_with<S: Runner<T, R>>(
        self,
        mut runner_for: impl FnMut(usize) -> S,
    ) -> Result<Worked, Error> {
        let driver = self.driver()?;
        let worker = &driver.context;
        driver.run(self.stopper());
        let mut slots = JoinSet::new();
        for number in 0..worker.settings.slots {
            let slot = Slot {
                number,
                runner: runner_for(number),
                driver: Arc::clone(driver),
                stopper: self.stopper(),
            };
            slots.spawn(host::inherit(slot.fill::<T, R>()));
        }
        while let Some(ended) = slots.join_next().await {
            match ended.map_err(JoinError::try_into_panic) {
                Ok(()) => {}
                Err(Ok(panic)) => resume_unwind(panic),
                // The runtime is shutting down.
                Err(Err(_)) => return Err(Error::Closed),
            }
        }
        // Within the grace period, an outage must not cost the results.
        worker.reached(Mode::Stopped).await;
        let _ = tokio::time::timeout(RETURN_TIMEOUT, worker.reached(Mode::Ended)).await;
        let report = worker.report();
        report.error.map_or(Ok(report.worked), Err)
    }
}

impl<S> Slot<S> {
    /// Runs one task after the other, until the worker ends.
    async fn fill<T: DeserializeOwned, R: Serialize>(mut self)
    where
        S: Runner<T, R>,
    {
        loop {
            let claiming = async {
                self.runner.ready().await;
                self.driver.assignment_for(self.number).await
            };
            let assignment = tokio::select! {
                biased;
                () = self.driver.context.reached(Mode::Finishing) => break,
                assignment = claiming => assignment,
            };
            match assignment {
                Ok(assignment) => self.run_task(assignment).await,
                Err(_) => break,
            }
        }
        self.runner.close().await;
    }

    async fn run_task<T: DeserializeOwned, R: Serialize>(&mut self, mut assignment: Assignment)
    where
        S: Runner<T, R>,
    {
        loop {
            let Some((input, attempt)) = assignment.begin_input() else {
                return;
            };
            if !self.runner.is_ahead() {
                self.runner.look_ahead(assignment.later_inputs());
            }
            let Some(outcome) = self.run_input(input, &attempt, &assignment).await else {
                return;
            };
            assignment.end_input(outcome);
            if self.runner.is_ahead() {
                continue;
            }
            if !assignment.goes_on() || self.stopper.is_stopping() {
                return;
            }
            tokio::select! {
                biased;
                () = self.runner.ready() => {}
                () = self.driver.context.reached(Mode::Stopping) => return,
            }
            // Meanwhile `map` may have taken back the further inputs.
            if !assignment.goes_on() {
                return;
            }
        }
    }

    /// Waits until the runner has returned. An attempt that was stopped has no outcome.
    async fn run_input<T, R>(
        &mut self,
        input: T,
        attempt: &Attempt,
        assignment: &Assignment,
    ) -> Option<Outcome<R>>
    where
        S: Runner<T, R>,
    {
        let worker = &self.driver.context;
        let span = tracing::info_span!(
            "task",
            queue = worker.queue().name,
            id = attempt.id(),
            attempt = attempt.number(),
            slot = self.number
        );
        let runner = &mut self.runner;
        let mut running = pin!(async { runner.run(input, attempt).await }.instrument(span));
        let mut running = poll_fn(move |context| {
            let polled = catch_unwind(AssertUnwindSafe(|| running.as_mut().poll(context)));
            polled.unwrap_or_else(|panic| Poll::Ready(panicked(&*panic)))
        });
        tokio::select! {
            biased;
            outcome = &mut running => return Some(outcome),
            () = attempt.stopped() => {}
            () = worker.reached(Mode::Stopped) => assignment.execution.stop(),
        }
        // No other worker should get the task while it cleans up.
        let giving_up = async {
            sleep(CLEAN_UP).await;
            tracing::warn!(
                task = attempt.id(),
                "a stopped task is still running, so its slot stays busy"
            );
            worker.reached(Mode::Finishing).await;
        };
        tokio::select! {
            biased;
            _ = running => {}
            () = giving_up => {}
        }
        None
    }
}
