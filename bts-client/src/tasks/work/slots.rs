//! The slots of a worker. Each slot gets a task from the driver, and passes the task's inputs to a
//! [`Runner`].

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::pin::pin;
use std::sync::Arc;

use futures_util::FutureExt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::task::{JoinError, JoinSet};
use tokio::time::sleep;
use tracing::Instrument;

use super::assignment::Assignment;
use super::attempt::Attempt;
use super::context::Context;
use super::mailbox::Taker;
use super::runner::{Blocking, Function, Runner};
use super::scheduler::Mode;
use super::waiter::Waiter;
use super::worker::Worker;
use crate::error::Error;
use crate::runtime::host;
use crate::work::Stopper;
use crate::work::panics;
use crate::work::{CLEAN_UP, RETURN_TIMEOUT, Worked};
use crate::work::{Outcome, TaskOutput};

struct Slot<S> {
    runner: S,
    waiter: Waiter,
    worker: Arc<Context>,
    stopper: Stopper,
}

impl<T, R> Worker<T, R>
where
    T: DeserializeOwned + Send + 'static,
    R: Serialize + Send + 'static,
{
    /// Runs tasks until the worker is [stopped](Self::stopper), [the queue is
    /// empty](Self::until_empty), or the worker [is idle](Self::idle_timeout).
    ///
    /// The function gets an input and its [`Attempt`], and returns a future of the result, of a
    /// `Result`, or of an [`Outcome`]. A panic counts as a failed attempt, also in a conversion or
    /// a destructor. If the attempt is stopped, the future is dropped. The future runs on the
    /// caller's runtime, so use [`run_blocking`](Self::run_blocking) for a function that is
    /// CPU-bound or blocks. Each attempt has a `tracing` span named `task`.
    ///
    /// Each future must own what it uses. A function with state, such as a connection pool,
    /// therefore clones its handles, and then returns an `async move` block. For an `async` closure
    /// with state, the compiler says that it "does not implement `Fn`".
    ///
    /// ```
    /// use std::sync::Arc;
    /// use std::sync::atomic::{AtomicU64, Ordering};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let deposits = space.tasks::<u64, u64>("deposits");
    /// let total = Arc::new(AtomicU64::new(0));
    /// let add = move |amount, _| {
    ///     let total = Arc::clone(&total);
    ///     async move { total.fetch_add(amount, Ordering::Relaxed) + amount }
    /// };
    /// tokio::spawn(deposits.worker().run(add));
    /// deposits.push(3).await?.wait().await?;
    /// assert_eq!(deposits.push(4).await?.wait().await?, 7);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the name of the queue is invalid. Otherwise the worker ends with an
    /// error only if it cannot continue, as after [`Error::Refused`], [`Error::Closed`] or
    /// [`Error::NoRuntime`]. Outages and failed tasks are not errors.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future returns the running tasks to the queue at once, and counts nothing
    /// against them. So does [closing](crate::Client::close) the client. If a panic or the end of
    /// the runtime drops the future, each running task loses a claim.
    pub async fn run<F, Fut>(self, run: F) -> Result<Worked, Error>
    where
        F: Fn(T, Attempt) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: TaskOutput<R>> + Send + 'static,
    {
        let run = Arc::new(run);
        self.run_with(move |_| Function(Arc::clone(&run))).await
    }

    /// Works like [`run`](Self::run), but each slot calls the function on its own thread, so that
    /// the function may be CPU-bound or block. Because a thread cannot be interrupted, the slot
    /// stays busy until the function returns. The function should return once its attempt is
    /// [stopped](Attempt::is_stopped).
    ///
    /// # Errors
    ///
    /// Fails like [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// As for [`run`](Self::run). Another worker may then get a task whose function has not
    /// returned yet.
    pub async fn run_blocking<F, O>(self, run: F) -> Result<Worked, Error>
    where
        F: Fn(T, Attempt) -> O + Send + Sync + 'static,
        O: TaskOutput<R> + 'static,
    {
        let run = Arc::new(run);
        self.run_with(move |_| Blocking::new(Arc::clone(&run)))
            .await
    }

    /// Works like [`run`](Self::run), but gives each slot a [`Runner`] of its own. `runner_for`
    /// gets the number of the slot.
    ///
    /// # Errors
    ///
    /// Fails like [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future returns the running tasks to the queue at once, and counts nothing
    /// against them. So does [closing](crate::Client::close) the client. If a panic or the end of
    /// the runtime drops the future, each running task loses a claim.
    pub async fn run_with<S: Runner<T, R>>(
        self,
        mut runner_for: impl FnMut(usize) -> S,
    ) -> Result<Worked, Error> {
        let runtime = host::runtime()?;
        let stopper = self.stopper();
        // The driver is dropped first, so that the claims know why their slots end.
        let mut slots = JoinSet::new();
        let driver = self.into_driver()?;
        let worker = &driver.context;
        worker.runtime.get_or_init(|| runtime.clone());
        driver.run(stopper.clone());
        for number in 0..worker.settings.slots {
            let slot = Slot {
                runner: runner_for(number),
                waiter: driver.waiter(Taker::Slot(number)),
                worker: Arc::clone(worker),
                stopper: stopper.clone(),
            };
            slots.spawn_on(host::inherit(slot.fill::<T, R>()), &runtime);
        }
        while let Some(ended) = slots.join_next().await {
            match ended.map_err(JoinError::try_into_panic) {
                Ok(()) => {}
                Err(Ok(panic)) => resume_unwind(panic),
                Err(Err(_)) => return Err(Error::NoRuntime),
            }
        }
        // Wait out the grace period, so that an outage does not lose the results.
        worker.reached(Mode::Stopped).await;
        tokio::select! {
            biased;
            () = worker.reached(Mode::Ended) => {}
            () = worker.queue().sleep(RETURN_TIMEOUT) => {}
        }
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
                self.waiter.next().await
            };
            let assignment = tokio::select! {
                biased;
                () = self.worker.reached(Mode::Finishing) => break,
                assignment = claiming => assignment,
            };
            match assignment {
                Ok(assignment) => self.run_task(assignment).await,
                Err(_) => break,
            }
        }
        drop(self.waiter);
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
            // Also catches panics in the destructors of the input and of the runner's future.
            let running = AssertUnwindSafe(self.run_input(input, &attempt, &assignment));
            let outcome = match running.catch_unwind().await {
                Ok(Some(outcome)) => outcome,
                Ok(None) => return,
                Err(panic) => Outcome::Failed(panics::describe(panic)),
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
                () = self.worker.reached(Mode::Stopping) => return,
            }
            // Meanwhile `map` may have taken back the remaining inputs.
            if !assignment.goes_on() {
                return;
            }
        }
    }

    /// Waits until the runner has returned. An attempt that was stopped has no outcome.
    async fn run_input<T: DeserializeOwned, R>(
        &mut self,
        input: T,
        attempt: &Attempt,
        assignment: &Assignment,
    ) -> Option<Outcome<R>>
    where
        S: Runner<T, R>,
    {
        if !self.runner.is_ahead() {
            self.runner.look_ahead(assignment.later_inputs());
        }
        let worker = &self.worker;
        let span = tracing::info_span!(
            "task",
            queue = worker.queue().name,
            id = attempt.id(),
            attempt = attempt.number(),
            slot = attempt.slot()
        );
        let runner = &mut self.runner;
        let mut running = pin!(async { runner.run(input, attempt).await }.instrument(span));
        tokio::select! {
            biased;
            outcome = &mut running => return Some(outcome),
            () = attempt.stopped() => {}
            () = worker.reached(Mode::Stopped) => assignment.execution.stop(),
        }
        // Keep the claim, so that no other worker gets the task while the runner cleans up.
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
