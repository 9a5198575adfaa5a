//! A worker on tuples, whose slots call a Python function on their threads.

use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_client::{Authored, Error, Mode, Outcome, Query, Stopper, Template, Tuple, Worked};
use futures_util::future::BoxFuture;
use pyo3::prelude::*;
use pyo3::types::PyList;

use crate::call::Call;
use crate::client::Client;
use crate::convert::{ClaimTtl, Seconds, Value, tuple};
use crate::mutex::lock;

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
        let handle = move |found: Authored<Tuple>, delivery: &bts_client::Delivery| {
            let arguments = (names.found(found), Delivery(delivery.clone()));
            Python::attach(|py| outcome_of(&function.bind(py).call1(arguments)?))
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
