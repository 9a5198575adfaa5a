//! The unordered map of an executor. One thread supplies the calls and reads their outcomes, but
//! any thread may withdraw a call.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bts_client::Field;
use bts_client::tasks::{self, Batching, Cause, Tasks, Worker};
use futures_util::FutureExt;
use pyo3::prelude::*;
use pyo3::pybacked::PyBackedBytes;
use tokio::sync::{Mutex, Notify};
use tokio::time::{sleep, timeout};

use crate::call::{Call, Runtime};
use crate::convert::Seconds;
use crate::map::CHUNK;
use crate::mutex::lock;
use crate::outcome::item;

/// The timeout of `withdraw` and `has_begun`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Shorter parts are hashed with the GIL held, because regaining the GIL may take longer.
const SLOW_BYTES: usize = 1 << 20;

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Feed {
    runtime: Runtime,
    inputs: tasks::Feed<Field>,
    /// `None` once the feed is closed.
    map: Arc<Mutex<Option<tasks::Map<Field>>>>,
    woken: Arc<Notify>,
    pub(crate) loans: Loans,
}

/// The parts that the children of a feed's own worker may borrow, by their names. A loan ends when
/// Python drops its [`Part`].
#[derive(Clone, Default)]
pub(crate) struct Loans(Arc<std::sync::Mutex<HashMap<String, Weak<tasks::Part>>>>);

/// A part of a pickled call. A part that many calls share is copied and hashed only once.
#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Part(Arc<tasks::Part>);

#[pymethods]
impl Part {
    #[new]
    fn new(py: Python<'_>, bytes: PyBackedBytes) -> Self {
        let new = || Self(Arc::new(tasks::Part::new(bytes.to_vec())));
        if bytes.len() < SLOW_BYTES {
            new()
        } else {
            py.detach(new)
        }
    }
}

impl Loans {
    pub(crate) fn get(&self, name: &str) -> Option<Arc<tasks::Part>> {
        lock(&self.0).get(name)?.upgrade()
    }
}

impl Feed {
    pub(crate) fn start(
        runtime: Runtime,
        tasks: &Tasks<Field, Field>,
    ) -> Result<Self, bts_client::Error> {
        let (inputs, map) = tasks.map_unordered()?;
        Ok(Self {
            runtime,
            inputs,
            map: Arc::new(Some(map).into()),
            woken: Arc::default(),
            loans: Loans::default(),
        })
    }

    /// Returns a worker that runs only this feed's calls, or `None` if a thread is already reading
    /// their outcomes.
    pub(crate) fn worker(&self, tasks: &Tasks<Field, Field>) -> Option<Worker<Field, Field>> {
        Some(tasks.worker_for(self.map.try_lock().ok()?.as_ref()?))
    }
}

#[pymethods]
impl Feed {
    /// Adds calls, and returns their indexes. A call that may be batched with other calls has the
    /// number of its series.
    fn send(&self, calls: Vec<(Vec<Bound<'_, Part>>, Option<u64>)>) -> Vec<u64> {
        let send = |(parts, series): (Vec<Bound<'_, Part>>, Option<u64>)| {
            let batching = series.map_or(Batching::Alone, Batching::Series);
            let parts = parts.iter().map(|part| tasks::Part::clone(&part.get().0));
            self.inputs.send_parts(parts.collect(), batching)
        };
        calls.into_iter().map(send).collect()
    }

    /// Lets the children of this feed's own worker borrow a part under this name.
    fn lend(&self, name: String, part: &Part) {
        let mut loans = lock(&self.loans.0);
        loans.retain(|_, part| part.strong_count() > 0);
        loans.insert(name, Arc::downgrade(&part.0));
    }

    /// Waits for outcomes, for `wake`, for the timeout `time`, or, if the caller `has_calls`, until
    /// the map needs calls. The call returns the outcomes with their indexes, and whether the map
    /// needs calls.
    fn next(&self, has_calls: bool, time: Seconds) -> Call {
        let map = Arc::clone(&self.map);
        let inputs = self.inputs.clone();
        let woken = Arc::clone(&self.woken);
        self.runtime.call(async move {
            let mut map = map.lock().await;
            let map = map.as_mut().ok_or(bts_client::Error::Closed)?;
            let mut next = tokio::select! {
                biased;
                first = map.next_outcome() => Some(first?.ok_or(bts_client::Error::Closed)?),
                () = inputs.ready(), if has_calls => None,
                () = woken.notified() => None,
                () = sleep(time.0) => None,
            };
            let mut outcomes = Vec::new();
            while let Some(outcome) = next {
                outcomes.push((map.index(), item(outcome)));
                next = (outcomes.len() < CHUNK)
                    .then(|| map.arrived_outcome())
                    .flatten();
            }
            Ok((outcomes, inputs.ready().now_or_never().is_some()))
        })
    }

    fn wake(&self) {
        self.woken.notify_one();
    }

    /// Starts to withdraw the call at `index`, unless a worker has it. The result is whether the
    /// withdrawal succeeded in time.
    fn withdraw(&self, index: u64) -> Call {
        let withdrawing = self.inputs.withdraw(index);
        let answer = async { Ok(timeout(QUERY_TIMEOUT, withdrawing).await.unwrap_or(false)) };
        self.runtime.call(answer)
    }

    /// The result is whether a worker has started or finished the call at `index`.
    fn has_begun(&self, index: u64) -> Call {
        let asking = self.inputs.has_begun(index);
        let answer = async { Ok(timeout(QUERY_TIMEOUT, asking).await.unwrap_or(true)) };
        self.runtime.call(answer)
    }

    /// Queries the pending reasons: a sentence for each reason, and whether the reason is that
    /// workers are missing. The result is empty if the cluster does not answer within `time`.
    fn pending_reasons(&self, time: Seconds) -> Call {
        let map = Arc::clone(&self.map);
        self.runtime.call(async move {
            let asking = map.lock().await.as_ref().map(tasks::Map::pending_reasons);
            let asking = asking.ok_or(bts_client::Error::Closed)?;
            let pending_reasons = timeout(time.0, asking).await.ok().and_then(Result::ok);
            let show = |pending_reason: tasks::PendingReason| {
                let lacks_workers = matches!(
                    pending_reason.cause,
                    Cause::NoWorker { .. } | Cause::NotServed { .. }
                );
                (pending_reason.to_string(), lacks_workers)
            };
            Ok(pending_reasons
                .into_iter()
                .flatten()
                .map(show)
                .collect::<Vec<_>>())
        })
    }

    /// The call waits a few seconds until the remaining tasks are removed.
    fn close(&self) -> Call {
        self.runtime.call(crate::map::close(Arc::clone(&self.map)))
    }
}
