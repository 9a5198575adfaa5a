//! The binding of `map`. The thread that reads the results also supplies the inputs. Results and
//! inputs cross the boundary to Python in chunks.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bts_client::Error;
use bts_client::Field;
use bts_client::tasks::{self, Tasks};
use futures_util::{StreamExt, stream};
use pyo3::prelude::*;
use tokio::sync::mpsc;

use crate::call::{Call, Runtime};
use crate::convert::Value;
use crate::errors::Failure;
use crate::mutex::lock;
use crate::outcome::{Item, as_json, item};

/// Maximum number of results that one call returns.
pub(crate) const CHUNK: usize = 1024;

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Map {
    runtime: Runtime,
    map: Arc<tokio::sync::Mutex<Option<tasks::Map<Field>>>>,
    /// `None` after the last input.
    inputs: Mutex<Option<mpsc::Sender<Vec<Value>>>>,
    /// The fields of `bts.JobPlan` as JSON, if this is a job.
    #[pyo3(get)]
    plan: Option<String>,
}

#[derive(IntoPyObject)]
struct Step {
    results: Vec<Item>,
    /// By the index of their result.
    verdicts: BTreeMap<usize, String>,
    /// Whether to call `feed`.
    wants_inputs: bool,
    /// The numbers of all inputs that are done, and that failed.
    done: u64,
    failed: u64,
}

impl Map {
    pub(crate) async fn start(runtime: Runtime, tasks: Tasks<Field, Field>) -> Result<Self, Error> {
        let (sender, mut chunks) = mpsc::channel::<Vec<Value>>(1);
        let chunks = stream::poll_fn(move |context| chunks.poll_recv(context));
        let inputs = chunks.flat_map(stream::iter).map(|input| input.0);
        Ok(Self {
            runtime,
            map: Arc::new(Some(tasks.map_stream(inputs).await?).into()),
            inputs: Some(sender).into(),
            plan: None,
        })
    }

    /// Wraps the map of a job, which has all its inputs already.
    pub(crate) fn of_job(runtime: Runtime, map: tasks::Map<Field>) -> Self {
        Self {
            runtime,
            plan: map.plan().map(|plan| serde_json::json!(plan).to_string()),
            map: Arc::new(Some(map).into()),
            inputs: None.into(),
        }
    }
}

#[pymethods]
impl Map {
    /// Waits until there are results, or capacity for inputs. The call returns a [`Step`], or `None`
    /// after the last result.
    fn next(&self) -> Call {
        let (map, inputs) = (self.map.clone(), lock(&self.inputs).clone());
        self.runtime.call(async move {
            let mut map = map.lock().await;
            let Some(map) = map.as_mut() else {
                return Ok(None);
            };
            let room = async { inputs.as_ref()?.reserve().await.ok().map(drop) };
            let first = tokio::select! {
                biased;
                first = map.next_outcome() => match first? {
                    None => return Ok(None),
                    first => first,
                },
                Some(()) = room => None,
            };
            let (mut items, mut verdicts, mut next) = (Vec::new(), BTreeMap::new(), first);
            while let Some(result) = next {
                items.push(item(result));
                verdicts.extend(as_json(map.verdict()).map(|verdict| (items.len() - 1, verdict)));
                next = (items.len() < CHUNK)
                    .then(|| map.arrived_outcome())
                    .flatten();
            }
            let progress = map.progress();
            Ok(Some(Step {
                results: items,
                verdicts,
                wants_inputs: inputs.is_some_and(|inputs| inputs.capacity() > 0),
                done: progress.done,
                failed: progress.failed,
            }))
        })
    }

    /// Adds inputs, after `next` has asked for them. If an input is not a field, the inputs end
    /// before it, and the method returns the conversion error.
    fn feed(&self, chunk: Vec<Bound<'_, PyAny>>, is_last: bool) -> Option<PyErr> {
        let mut error = None;
        let field =
            |input: &Bound<'_, PyAny>| input.extract().map_err(|cause| error = Some(cause)).ok();
        let fields = chunk.iter().map_while(field).collect();
        let mut inputs = lock(&self.inputs);
        // This fails only if the map has ended, which `next` reports.
        let _ = inputs.as_ref().map(|inputs| inputs.try_send(fields));
        inputs.take_if(|_| is_last || error.is_some());
        error
    }

    fn close(&self) -> Call {
        self.runtime.call(close(Arc::clone(&self.map)))
    }
}

pub(crate) async fn close(
    map: Arc<tokio::sync::Mutex<Option<tasks::Map<Field>>>>,
) -> Result<(), Failure> {
    if let Some(map) = map.lock().await.take() {
        map.close().await;
    }
    Ok(())
}
