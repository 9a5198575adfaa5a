//! A worker on tuples, whose slots call a Python function on their threads.

use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bts_client::{Authored, Error, Mode, Outcome, Query, Stopper, Template, Tuple, Worked};
use bts_command::Sentinel;
use futures_util::future::BoxFuture;
use pyo3::prelude::*;
use pyo3::types::PyList;

use crate::call::Call;
use crate::client::Client;
use crate::convert::{ClaimTtl, Seconds, Value, tuple};
use crate::mutex::lock;
use crate::pool::UNWITNESSED_MAX;

/// The arguments of `Space.work`. `None` means the default.
#[derive(FromPyObject)]
#[pyo3(from_item_all)]
pub(crate) struct Settings {
    slots: Option<usize>,
    attempts: Option<u32>,
    backoff: Option<Seconds>,
    time_limit: Option<Seconds>,
    expand_for: Option<Seconds>,
    grace: Option<Seconds>,
    claim_ttl: Option<ClaimTtl>,
    until_empty: bool,
}

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct TupleWorker {
    client: Client,
    stopper: Stopper,
    running: Mutex<Option<BoxFuture<'static, Result<Worked, Error>>>>,
    ended: Arc<tokio::sync::SetOnce<Result<Worked, Error>>>,
}

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Delivery(bts_client::Delivery);

/// The subprocesses of a function. The worker handles Ctrl-C and SIGTERM, so a function goes on after
/// them. But one of its subprocesses may have stopped early, and exited with 0.
struct Subprocesses {
    sentinel: Sentinel,
    faults_at_start: Option<u64>,
}

impl Subprocesses {
    fn new() -> Self {
        Self {
            sentinel: Sentinel::in_group_of_worker(),
            faults_at_start: Python::attach(faults_of_ended_children).ok(),
        }
    }

    /// Calls the function, and fails the attempt if its subprocesses may have been signalled.
    fn witness<'py>(
        &self,
        py: Python<'py>,
        call: impl FnOnce() -> PyResult<Bound<'py, PyAny>>,
    ) -> PyResult<Outcome<Vec<Tuple>>> {
        let (witness, began) = (self.sentinel.witness(), Instant::now());
        let outcome = outcome_of(&call()?)?;
        if began.elapsed() > UNWITNESSED_MAX
            && Some(faults_of_ended_children(py)?) != self.faults_at_start
            && py.detach(|| witness.saw_signal_blocking())
        {
            return Ok(Outcome::Failed(Sentinel::SIGNALLED.into()));
        }
        Ok(outcome)
    }
}

impl TupleWorker {
    pub(crate) fn new<M: Mode>(
        client: &Client,
        space: &bts_client::Space<M>,
        template: Template,
        function: Py<PyAny>,
        settings: Settings,
    ) -> Self {
        // A thread stays attached to Python, so that it keeps its thread-local data.
        let mut worker = space.worker(template.with_author()).serving_with(|calls| {
            let mut next = move || Receiver::recv(&calls).ok();
            Python::attach(|py| {
                while let Some(call) = py.detach(&mut next) {
                    call();
                }
            });
        });
        macro_rules! apply {
            ($($name:ident $(.$field:tt)?),*) => {$(
                if let Some(value) = settings.$name {
                    worker = worker.$name(value$(.$field)?);
                }
            )*};
        }
        apply!(
            slots,
            attempts,
            backoff.0,
            time_limit.0,
            expand_for.0,
            grace.0,
            claim_ttl.0
        );
        if settings.until_empty {
            worker = worker.until_empty();
        }
        let (stopper, names) = (worker.stopper(), client.clone());
        let subprocesses = Subprocesses::new();
        let handle = move |found: Authored<Tuple>, delivery: &bts_client::Delivery| {
            let arguments = (names.found(found), Delivery(delivery.clone()));
            Python::attach(|py| subprocesses.witness(py, || function.bind(py).call1(arguments)))
        };
        Self {
            client: client.clone(),
            stopper,
            running: Mutex::new(Some(Box::pin(worker.run_blocking_with(handle)))),
            ended: Arc::default(),
        }
    }
}

#[pymethods]
impl TupleWorker {
    /// Starts the worker, unless it runs. The call returns its totals, and may be cancelled.
    fn run(&self) -> Call {
        if let Some(running) = lock(&self.running).take() {
            let ended = Arc::clone(&self.ended);
            (self.client.runtime).spawn(async move { drop(ended.set(running.await)) });
        }
        let ended = Arc::clone(&self.ended);
        self.client.runtime.call(async move {
            let worked = ended.wait().await.clone()?;
            Ok(crate::records::Worked::from(worked))
        })
    }

    fn stop(&self) {
        self.stopper.stop();
    }
}

#[pymethods]
impl Delivery {
    fn is_stopped(&self) -> bool {
        self.0.is_stopped()
    }
}

/// The function of `_tuples.py` returns a list of tuples. After a failure, it returns the kind, the
/// text, and the seconds until the retry.
fn outcome_of(returned: &Bound<'_, PyAny>) -> PyResult<Outcome<Vec<Tuple>>> {
    if returned.is_instance_of::<PyList>() {
        let tuples: Vec<Vec<Value>> = returned.extract()?;
        return Ok(Outcome::Done(tuples.into_iter().map(tuple).collect()));
    }
    let (kind, error, seconds): (String, String, Option<f64>) = returned.extract()?;
    let delay =
        seconds.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX));
    Ok(match (kind.as_str(), delay) {
        ("gave up", _) => Outcome::GiveUp(error),
        ("declined", _) => Outcome::Declined(error),
        (_, Some(delay)) => Outcome::RetryAfter(delay, error),
        (_, None) => Outcome::Failed(error),
    })
}

/// Returns a number of page faults that grows with each child for which this process has waited.
fn faults_of_ended_children(py: Python<'_>) -> PyResult<u64> {
    let resource = py.import("resource")?;
    let usage = resource.call_method1("getrusage", (resource.getattr("RUSAGE_CHILDREN")?,))?;
    usage.getattr("ru_minflt")?.extract()
}
