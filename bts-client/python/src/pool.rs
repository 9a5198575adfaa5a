//! Connects the library's worker loop to a pool of [children](crate::child), one for each slot.
//!
//! Only Python can start and reap a child, so the pool asks the thread that runs `work` to do so. Tasks never pass through that thread.

use std::os::fd::{IntoRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_client::Error;
use bts_client::tasks::{self, Job, Outcome, Stopper};
use bts_client::{Client, Effect, Field};
use futures_util::FutureExt;
use pyo3::prelude::*;
use rustix::process::Pid;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;

use crate::call::{Call, Runtime, lock};
use crate::child::{self, Child};
use crate::errors::Failure;

/// The worker stops if a child fails to start this often in a row.
const FAILED_STARTS_MAX: u32 = 3;
const FAILED_START_PAUSE: Duration = Duration::from_millis(300);
/// How long a worker waits for the cluster before it says so.
const QUIET_TIME: Duration = Duration::from_secs(3);

/// A running worker.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Worker {
    runtime: Runtime,
    #[pyo3(get)]
    slots: usize,
    stopper: Stopper,
    events: Arc<tokio::sync::Mutex<mpsc::UnboundedReceiver<Result<Event, Failure>>>>,
}

/// A request to start a child.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Vacancy {
    socket: Mutex<Option<UnixStream>>,
    filled: Mutex<Option<oneshot::Sender<(UnixStream, Option<Pid>)>>>,
}

/// A request to reap a process that was killed.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Death {
    #[pyo3(get)]
    process: i32,
    reaped: Mutex<Option<oneshot::Sender<Option<i32>>>>,
}

#[derive(IntoPyObject)]
enum Event {
    Vacancy(Vacancy),
    Death(Death),
    Warning(String),
    /// The numbers of [`tasks::Worked`].
    Ended((u64, u64, u64)),
}

struct Pool {
    events: mpsc::UnboundedSender<Result<Event, Failure>>,
    is_over: watch::Sender<bool>,
    stopper: Stopper,
    calls_max: usize,
}

/// The idle child of a slot offers a channel for its next task here.
type Offers = mpsc::UnboundedSender<oneshot::Sender<Request>>;

struct Request {
    inputs: Vec<Field>,
    job: Job,
    reply: oneshot::Sender<Result<Vec<Outcome<Field>>, String>>,
}

impl Worker {
    pub(crate) fn start(
        runtime: Runtime,
        client: Client,
        worker: tasks::Worker<Field, Field>,
        calls_max: usize,
    ) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let (slots, stopper) = (worker.slot_count(), worker.stopper());
        runtime.spawn(async move {
            let ended = serve(client, worker, sender.clone(), calls_max).await;
            let _ = sender.send(ended.map(|it| Event::Ended((it.finished, it.failed, it.lost))));
        });
        Self {
            runtime,
            slots,
            stopper,
            events: Arc::new(events.into()),
        }
    }
}

#[pymethods]
impl Worker {
    /// The call returns a request, a warning, or what the worker has done once all children have ended. Later calls return `None`.
    fn next(&self) -> Call {
        let events = self.events.clone();
        self.runtime
            .call(async move { events.lock().await.recv().await.transpose() })
    }

    fn stop(&self) {
        self.stopper.stop();
    }
}

#[pymethods]
impl Vacancy {
    /// Creates the socket, and returns the child's end, which the caller then owns. No other child must inherit this end.
    fn open(&self) -> PyResult<RawFd> {
        let (own, other) = UnixStream::pair()?;
        *lock(&self.socket) = Some(own);
        Ok(other.into_raw_fd())
    }

    /// Ends the request. `process` is `None` for a thread, and if the child could not be started.
    fn fill(&self, process: Option<i32>) -> PyResult<()> {
        let process = process.map(child::pid).transpose()?;
        if let (Some(filled), Some(socket)) = (lock(&self.filled).take(), lock(&self.socket).take())
        {
            let _ = filled.send((socket, process));
        }
        Ok(())
    }
}

#[pymethods]
impl Death {
    /// Ends the request. A negative exit code is the number of a signal.
    fn reaped(&self, exit_code: Option<i32>) {
        let _ = lock(&self.reaped).take().map(|it| it.send(exit_code));
    }
}

async fn serve(
    client: Client,
    worker: tasks::Worker<Field, Field>,
    events: mpsc::UnboundedSender<Result<Event, Failure>>,
    calls_max: usize,
) -> Result<tasks::Worked, Failure> {
    let pool = Arc::new(Pool {
        events,
        is_over: watch::Sender::new(false),
        stopper: worker.stopper(),
        calls_max,
    });
    let mut keepers = JoinSet::new();
    let mut slots = Vec::new();
    for _ in 0..worker.slot_count() {
        let (idle, offers) = mpsc::unbounded_channel();
        keepers.spawn(Arc::clone(&pool).keep_child(idle));
        slots.push(Arc::new(tokio::sync::Mutex::new(offers)));
    }
    keepers.spawn(Arc::clone(&pool).check_admission(client));
    // A child keeps its slot, because a process may bind itself to the GPU of its first task.
    let ready = move |slot: usize| {
        let offers = Arc::clone(&slots[slot]);
        async move { offers.lock().await.recv().await }
    };
    let run = |child: Option<oneshot::Sender<Request>>, inputs, job| async move {
        let (reply, outcomes) = oneshot::channel();
        drop(child.map(|it| it.send(Request { inputs, job, reply })));
        // If the child has died while it was idle, the task returns to the queue without an outcome.
        outcomes.await.unwrap_or(Ok(Vec::new()))
    };
    let worked = worker.serve(ready, run).await;
    pool.is_over.send_replace(true);
    (keepers.join_all().await.into_iter()).collect::<Result<(), _>>()?;
    Ok(worked?)
}

impl Pool {
    /// Stops the worker if the cluster refuses its client. The worker waits only for a cluster that is not up.
    async fn check_admission(self: Arc<Self>, client: Client) -> Result<(), Failure> {
        let mut has_warned = false;
        loop {
            match self.unless_over(client.connected(QUIET_TIME)).await {
                None | Some(Ok(())) => return Ok(()),
                Some(Err(error @ Error::NoQuorum { .. })) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        let warning = format!("waiting for the cluster: {error}");
                        let _ = self.events.send(Ok(Event::Warning(warning)));
                    }
                }
                Some(Err(error)) => {
                    self.stopper.stop();
                    return Err(error.into());
                }
            }
        }
    }

    /// Keeps one child running until the worker has ended.
    async fn keep_child(self: Arc<Self>, idle: Offers) -> Result<(), Failure> {
        let mut failed_starts = 0;
        while !self.stopper.is_stopping() && !*self.is_over.borrow() {
            let (why, is_final) = match self.start_child().await {
                Ok(child) => {
                    failed_starts = 0;
                    self.use_child(child, &idle).await;
                    continue;
                }
                Err(failed) => failed,
            };
            failed_starts = if is_final {
                FAILED_STARTS_MAX
            } else {
                failed_starts + 1
            };
            let pause = self.unless_over(tokio::time::sleep(FAILED_START_PAUSE));
            if pause.await.is_some() && failed_starts == FAILED_STARTS_MAX {
                self.stopper.stop();
                let message = format!("the worker's processes cannot start: the last one {why}");
                return Err(Failure::new("Error", message, Effect::None));
            }
        }
        Ok(())
    }

    /// Returns a child that is ready. Otherwise returns what has happened to the child, and whether the child itself has said so.
    async fn start_child(&self) -> Result<Child, (String, bool)> {
        let (filled, started) = oneshot::channel();
        let _ = self.events.send(Ok(Event::Vacancy(Vacancy {
            socket: Mutex::default(),
            filled: Some(filled).into(),
        })));
        let (socket, process) = started
            .await
            .or(Err(("could not be created".into(), false)))?;
        let mut child = Child::new(socket, process)
            .map_err(|error| (format!("has no socket: {error}"), false))?;
        let message = match self.unless_over(child.ready()).await {
            Some(Ok(())) => return Ok(child),
            other => other.and_then(Result::err).filter(|it| !it.is_empty()),
        };
        let end = self.end(child).await;
        let guess = format!(
            "{end}. See its errors above. A script must start it below `if __name__ == \"__main__\":`"
        );
        Err(message.map_or((guess, false), |message| (message, true)))
    }

    /// Passes tasks to a child until it must be replaced, and ends it.
    async fn use_child(&self, mut child: Child, idle: &Offers) {
        let mut calls_left = self.calls_max;
        while calls_left > 0 {
            let (offer, request) = oneshot::channel();
            let _ = idle.send(offer);
            let request = tokio::select! {
                biased;
                _ = self.unless_over(child.ended()) => break,
                request = request => request,
            };
            // Otherwise the slot has ended.
            let Ok(Request { inputs, job, reply }) = request else {
                continue;
            };
            let outcomes = tokio::select! {
                biased;
                () = job.stopped() => None,
                outcomes = child.run(&inputs[..inputs.len().min(calls_left)], &job) => outcomes.ok(),
            };
            let Some(outcomes) = outcomes else {
                // The task stays claimed until nothing of this attempt runs any more.
                let end = self.end(child).await;
                return drop(reply.send(Err(format!("the process that ran the task {end}"))));
            };
            calls_left = match outcomes.len() {
                // The child has died, or asks to be replaced.
                0 => 0,
                calls => calls_left.saturating_sub(calls),
            };
            let _ = reply.send(Ok(outcomes));
        }
        self.end(child).await;
    }

    /// Ends a child, and returns how it has ended.
    async fn end(&self, child: Child) -> String {
        let (reaped, exit_code) = oneshot::channel();
        let gave_up = self.unless_over(std::future::pending::<()>()).map(drop);
        let death = child.end(gave_up).await.map(|process| Death {
            process: process.as_raw_pid(),
            reaped: Some(reaped).into(),
        });
        drop(death.map(|it| self.events.send(Ok(Event::Death(it)))));
        match exit_code.await.ok().flatten() {
            None => "has ended".into(),
            Some(-9) => "was killed by SIGKILL, perhaps for lack of memory".into(),
            Some(code @ 0..) => format!("has exited with code {code}"),
            Some(signal) => format!("was killed by signal {}", signal.unsigned_abs()),
        }
    }

    async fn unless_over<V>(&self, future: impl Future<Output = V>) -> Option<V> {
        let mut is_over = self.is_over.subscribe();
        tokio::select! {
            biased;
            _ = is_over.wait_for(|it| *it) => None,
            value = future => Some(value),
        }
    }
}
