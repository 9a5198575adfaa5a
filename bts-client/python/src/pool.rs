//! A pool of processes or threads, as the [`Runner`] for Python. Each slot of a worker keeps one
//! [child](crate::child), and replaces the child when it exits.
//!
//! Only Python can start and reap a child, so a slot asks the thread that runs `work` to do so.
//! Tasks never pass through that thread.

use std::os::fd::{IntoRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bts_client::tasks::{self, Attempt, Outcome, Runner, Stopper};
use bts_client::{Client, Effect, Error, Field};
use bts_command::Sentinel;
use pyo3::prelude::*;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use crate::call::{Call, Runtime};
use crate::child::{self, Answer, Child, SpawnedChild};
use crate::errors::Failure;
use crate::feed::Loans;
use crate::mutex::lock;
use crate::records::Worked;

/// The worker stops after this many consecutive failures to start a child.
const FAILED_STARTS_MAX: u32 = 3;
const FAILED_START_PAUSE: Duration = Duration::from_millis(300);
/// The maximum number of pipelined inputs after the first input of a request.
const PIPELINED_INPUTS_MAX: usize = 128;
/// A shorter call is not checked for a signal, because the check would slow it down noticeably.
pub(crate) const UNWITNESSED_MAX: Duration = Duration::from_millis(1);
/// How long a worker waits for the cluster before it logs a warning.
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
pub(crate) struct SpawnRequest {
    birth: Mutex<Option<SpawnedChild>>,
    filled: Mutex<Option<oneshot::Sender<SpawnedChild>>>,
}

/// A request to reap a process that was killed.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct ReapRequest {
    #[pyo3(get)]
    process: i32,
    reaped: Mutex<Option<oneshot::Sender<Option<i32>>>>,
}

#[derive(IntoPyObject)]
enum Event {
    SpawnRequest(SpawnRequest),
    ReapRequest(ReapRequest),
    Warning(String),
    Ended(Worked),
}

/// The state that all slots share.
struct Pool {
    events: mpsc::UnboundedSender<Result<Event, Failure>>,
    stopper: Stopper,
    calls_max: usize,
    loans: Loans,
    sentinel: Sentinel,
    /// Why the pool has stopped the worker.
    failure: Mutex<Option<Failure>>,
}

/// A child keeps its slot, because a process may bind itself to the GPU of its first task.
struct Slot {
    pool: Arc<Pool>,
    child: Option<Child>,
    /// Whether the children are processes.
    has_process: bool,
    /// How many more inputs the child may run. This is 0 until the child is ready.
    calls_left: usize,
    /// The inputs to pipeline with the next request, and how many pipelined inputs of the previous
    /// request the child ran.
    later: Vec<(Field, Attempt)>,
    ran_ahead: usize,
    /// Terminates the previous child, and returns a description of its exit.
    ending: Option<JoinHandle<String>>,
}

/// Why a child did not become ready.
enum FailedStart {
    /// The child reported this error. A retry would fail in the same way.
    Refused(String),
    Died(String),
}

impl Worker {
    /// `calls_max` is the number of inputs after which a child is replaced.
    pub(crate) fn start(
        runtime: Runtime,
        client: Client,
        worker: tasks::Worker<Field, Field>,
        slots: usize,
        calls_max: usize,
        loans: Loans,
    ) -> Self {
        let (sender, events) = mpsc::unbounded_channel();
        let stopper = worker.stopper();
        let pool = Arc::new(Pool {
            events: sender,
            stopper: stopper.clone(),
            calls_max,
            loans,
            sentinel: Sentinel::new(),
            failure: Mutex::default(),
        });
        runtime.spawn(pool.serve(client, worker.slots(slots)));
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
    /// The call returns a request, a warning, or the worker's totals once all children have exited.
    /// Later calls return `None`.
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
impl SpawnRequest {
    /// Creates the pipe for the outcomes of a process, after `open`. Returns the child's end, which
    /// the caller then owns.
    fn open_outcomes(&self) -> PyResult<RawFd> {
        let (reader, writer) = std::io::pipe()?;
        if let Some(birth) = &mut *lock(&self.birth) {
            birth.outcomes = Some(reader);
        }
        Ok(writer.into_raw_fd())
    }

    /// Creates the socket, and returns the child's end, which the caller then owns. No other child
    /// must inherit this end.
    fn open(&self) -> PyResult<RawFd> {
        let (own, other) = UnixStream::pair()?;
        *lock(&self.birth) = Some(SpawnedChild::new(own));
        Ok(other.into_raw_fd())
    }

    /// Creates pipes for the child's standard output and standard error, and returns the child's
    /// ends like `open`. Call `open` first.
    fn capture(&self) -> PyResult<(RawFd, RawFd)> {
        let (output, child_output) = std::io::pipe()?;
        let (errors, child_errors) = std::io::pipe()?;
        if let Some(birth) = &mut *lock(&self.birth) {
            birth.pipes = Some((output, errors));
        }
        Ok((child_output.into_raw_fd(), child_errors.into_raw_fd()))
    }

    /// Completes the request. `process` is `None` for a thread, and if the child could not be
    /// started.
    fn fill(&self, process: Option<i32>) -> PyResult<()> {
        let process = process.map(child::pid).transpose()?;
        let (filled, birth) = (lock(&self.filled).take(), lock(&self.birth).take());
        if let (Some(filled), Some(birth)) = (filled, birth) {
            let _ = filled.send(SpawnedChild { process, ..birth });
        }
        Ok(())
    }
}

#[pymethods]
impl ReapRequest {
    /// Completes the request. A negative exit code is the number of a signal.
    fn reaped(&self, exit_code: Option<i32>) {
        let _ = lock(&self.reaped)
            .take()
            .map(|sender| sender.send(exit_code));
    }
}

impl Pool {
    async fn serve(self: Arc<Self>, client: Client, worker: tasks::Worker<Field, Field>) {
        let slot = |_| Slot {
            pool: Arc::clone(&self),
            child: None,
            has_process: false,
            calls_left: 0,
            later: Vec::new(),
            ran_ahead: 0,
            ending: None,
        };
        let worked = tokio::select! {
            worked = worker.run_with(slot) => worked,
            never = self.check_admission(client) => never,
        };
        let _ = self
            .events
            .send(match (lock(&self.failure).take(), worked) {
                (Some(failure), _) => Err(failure),
                (None, Err(error)) => Err(error.into()),
                (None, Ok(worked)) => Ok(Event::Ended(worked.into())),
            });
    }

    /// Stops the worker if the cluster refuses its client. The worker waits only for a cluster that
    /// is not up.
    async fn check_admission(&self, client: Client) -> ! {
        let mut admission = client.connected(QUIET_TIME).await;
        if let Err(error @ Error::NoQuorum { .. }) = &admission {
            self.ask(Event::Warning(format!("waiting for the cluster: {error}")));
        }
        while let Err(Error::NoQuorum { .. }) = admission {
            admission = client.connected(QUIET_TIME).await;
        }
        if let Err(error) = admission {
            self.fail(error.into());
        }
        std::future::pending().await
    }

    fn ask(&self, event: Event) {
        let _ = self.events.send(Ok(event));
    }

    fn fail(&self, failure: Failure) {
        if !self.stopper.is_stopping() {
            *lock(&self.failure) = Some(failure);
            self.stopper.stop();
        }
    }

    /// Terminates a child, and returns a description of its exit.
    async fn end(self: Arc<Self>, child: Child) -> String {
        let Some(process) = child.end().await else {
            return "ended".into();
        };
        let (reaped, exit_code) = oneshot::channel();
        self.ask(Event::ReapRequest(ReapRequest {
            process: process.as_raw_pid(),
            reaped: Some(reaped).into(),
        }));
        match exit_code.await.ok().flatten() {
            None => "ended".into(),
            Some(-9) => "was killed by SIGKILL, possibly out of memory".into(),
            Some(code @ 0..) => format!("exited with code {code}"),
            Some(signal) => format!("was killed by signal {}", signal.unsigned_abs()),
        }
    }
}

impl Runner<Field, Field> for Slot {
    async fn ready(&mut self) {
        self.ready_child().await;
    }

    async fn run(&mut self, input: Field, attempt: &Attempt) -> Outcome<Field> {
        loop {
            let later = std::mem::take(&mut self.later);
            let (witness, began) = (self.pool.sentinel.witness(), Instant::now());
            let running = async { self.ready_child().await.run(&input, attempt, &later).await };
            let answer = tokio::select! {
                biased;
                () = attempt.stopped() => None,
                answer = running => answer.ok(),
            };
            match answer {
                Some(Answer::Outcome(outcome)) => {
                    self.calls_left -= 1;
                    self.ran_ahead += usize::from(self.is_ahead());
                    if began.elapsed() > UNWITNESSED_MAX && witness.saw_signal().await {
                        return Outcome::Failed(Sentinel::SIGNALLED.into());
                    }
                    return outcome;
                }
                Some(Answer::NeedsNewChild) => self.calls_left = 0,
                None => {
                    // The task stays claimed until all processes of this attempt have exited.
                    let end = self.end_child().await;
                    return Outcome::Failed(format!("the process that ran the task {end}"));
                }
            }
        }
    }

    fn look_ahead(&mut self, later: impl Iterator<Item = (Field, Attempt)>) {
        if self.has_process {
            let useful = 4 * (std::mem::take(&mut self.ran_ahead) + 1);
            let allowed = PIPELINED_INPUTS_MAX.min(self.calls_left.saturating_sub(1));
            self.later = later.take(useful.min(allowed)).collect();
        }
    }

    fn is_ahead(&self) -> bool {
        self.child.as_ref().is_some_and(|child| child.is_ahead)
    }

    async fn close(&mut self) {
        // A thread whose function does not return cannot be killed.
        match &self.ending {
            Some(ending) if !self.has_process => ending.abort(),
            _ => drop(self.end_child().await),
        }
    }
}

impl Slot {
    /// Returns a child that can take an input. If no child can start, this stops the worker, and
    /// never returns.
    async fn ready_child(&mut self) -> &mut Child {
        let mut failed_starts = 0;
        while self.calls_left == 0 {
            self.end_child().await;
            failed_starts += 1;
            match self.start_child().await {
                Ok(()) => self.calls_left = self.pool.calls_max,
                Err(FailedStart::Died(_)) if failed_starts < FAILED_STARTS_MAX => {
                    tokio::time::sleep(FAILED_START_PAUSE).await;
                }
                Err(FailedStart::Died(why) | FailedStart::Refused(why)) => {
                    let message =
                        format!("the worker's processes cannot start: the last one {why}");
                    self.pool.fail(Failure::new("Error", message, Effect::None));
                    std::future::pending::<()>().await;
                }
            }
        }
        self.child.as_mut().expect("it has calls left")
    }

    async fn start_child(&mut self) -> Result<(), FailedStart> {
        let (filled, birth) = oneshot::channel();
        self.pool.ask(Event::SpawnRequest(SpawnRequest {
            birth: Mutex::default(),
            filled: Some(filled).into(),
        }));
        let Ok(birth) = birth.await else {
            return Err(FailedStart::Died("could not be created".into()));
        };
        self.has_process = birth.process.is_some();
        let child = Child::new(birth, self.pool.loans.clone())
            .map_err(|error| FailedStart::Died(format!("has no socket: {error}")))?;
        let Err(message) = self.child.insert(child).ready().await else {
            return Ok(());
        };
        let end = self.end_child().await;
        if !message.is_empty() {
            return Err(FailedStart::Refused(message));
        }
        Err(FailedStart::Died(format!(
            "{end}. See its errors above. A script must start the worker below `if __name__ == \"__main__\":`"
        )))
    }

    /// Terminates the child if there is one, and returns a description of its exit. If the future
    /// is dropped, the next call resumes the wait.
    async fn end_child(&mut self) -> String {
        self.calls_left = 0;
        if let Some(child) = self.child.take() {
            self.ending = Some(tokio::spawn(Arc::clone(&self.pool).end(child)));
        }
        let Some(ending) = &mut self.ending else {
            return "did not start".into();
        };
        let end = ending.await.unwrap_or_default();
        self.ending = None;
        end
    }
}
