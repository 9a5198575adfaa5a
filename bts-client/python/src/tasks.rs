//! Task queues, and the handles of their tasks.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use bts_client::tasks::{
    self, Finished, LogPart, PendingReason, Push, Receipt, Resume, TaskInfo, TaskState, Tasks,
};
use bts_client::{Effect, Error, Field, PublicKey, views};
use futures_util::{StreamExt, TryStreamExt, stream};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use serde_json::json;

use crate::call::Call;
use crate::client::Client;
use crate::convert::{ClaimTtl, Seconds, Value};
use crate::errors::Failure;
use crate::feed::Feed;
use crate::map::Map;
use crate::options::Keywords;
use crate::outcome::{Item, as_json, item};
use crate::pool::Worker;
use crate::{events, records};

#[pyclass(frozen, module = "bts._native")]
#[derive(Clone)]
pub(crate) struct Queue {
    pub(crate) client: Client,
    pub(crate) tasks: Tasks<Field, Field>,
}

#[pyclass(frozen, module = "bts._native")]
#[derive(Clone)]
pub(crate) struct Handle {
    client: Client,
    pub(crate) task: tasks::Handle<Field>,
}

/// An item of `Queue.results`.
#[derive(IntoPyObject)]
struct FinishedTask {
    id: String,
    task: Value,
    outcome: Item,
    verdict: Option<String>,
}

/// Returns a call that runs `$body` with a clone of the queue or the handle.
macro_rules! call {
    ($self:ident, |$queue:ident| $body:expr) => {{
        let $queue = $self.clone();
        $self.client.runtime.call(async move { Ok($body) })
    }};
}

#[pymethods]
impl Queue {
    /// The call returns the handle of each task.
    #[pyo3(signature = (values, after, **options))]
    fn push_all(
        &self,
        values: Vec<Value>,
        after: Vec<PyRef<'_, Handle>>,
        options: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Call> {
        let options = Keywords(options);
        let push = options.schedule()?.push();
        let push = push.after(after.iter().map(|handle| &handle.task));
        let names = [Push::sending, Push::returning, Push::returning_optional];
        let push = options.with_names(push, names)?;
        let archives: Vec<String> = options.get("archives")?.unwrap_or_default();
        let push = archives.into_iter().fold(push, Push::sending_archive);
        let tasks = options.needs()?.apply(self.tasks.clone());
        options.finish()?;
        let values: Vec<_> = values.into_iter().map(|value| value.0).collect();
        Ok(call!(self, |queue| {
            let tasks = tasks.push_all_with(values, push).await?;
            tasks
                .into_iter()
                .map(|task| queue.handle(task))
                .collect::<Vec<_>>()
        }))
    }

    fn ephemeral(&self, ttl: Option<ClaimTtl>) -> Call {
        let mut owned = self.clone();
        if let Some(ttl) = ttl {
            owned.tasks = owned.tasks.with_lease_ttl(ttl.0);
        }
        call!(owned, |queue| Self {
            tasks: queue.tasks.ephemeral().await?,
            ..queue
        })
    }

    fn feed(&self, py: Python<'_>) -> PyResult<Call> {
        events::follow_logger(py)?;
        Ok(call!(self, |queue| Feed::start(
            queue.client.runtime,
            &queue.tasks
        )?))
    }

    fn map(&self) -> Call {
        call!(self, |queue| Map::start(queue.client.runtime, queue.tasks)
            .await?)
    }

    fn map_job(&self, name: String, inputs: Vec<Value>, resume: bool, keep_done: bool) -> Call {
        let resume = match (resume, keep_done) {
            (false, _) => Resume::No,
            (true, false) => Resume::Yes,
            (true, true) => Resume::KeepDone,
        };
        let inputs: Vec<_> = inputs.into_iter().map(|value| value.0).collect();
        call!(self, |queue| {
            let map = queue.tasks.map_job(&name, inputs, resume).await?;
            Map::of_job(queue.client.runtime, map)
        })
    }

    fn collect_job(&self, name: String) -> Call {
        call!(self, |queue| {
            let (_, map) = queue.tasks.collect_job(&name).await?;
            Map::of_job(queue.client.runtime, map)
        })
    }

    fn remove_job(&self, name: String) -> Call {
        call!(self, |queue| queue.tasks.remove_job(&name).await?)
    }

    /// Starts a worker. The keyword `calls_max` is the number of inputs after which a child is
    /// replaced. With `only_for`, the worker runs only the calls of that feed.
    #[pyo3(signature = (only_for=None, **options))]
    fn work(
        &self,
        py: Python<'_>,
        only_for: Option<&Feed>,
        options: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Worker> {
        events::follow_logger(py)?;
        let worker = match only_for {
            Some(feed) => feed.worker(&self.tasks).ok_or_else(|| {
                PyValueError::new_err("start the worker before you read the outcomes")
            })?,
            None => self.tasks.worker(),
        };
        let options = Keywords(options);
        let working = options.working()?;
        let Client { runtime, client } = self.client.clone();
        let slots = (working.slots).map_or_else(crate::processors, NonZeroUsize::get);
        let calls_max = options.get("calls_max")?.unwrap_or(usize::MAX).max(1);
        options.finish()?;
        let worker = working.apply(worker);
        let loans = only_for.map(|feed| feed.loans.clone()).unwrap_or_default();
        Ok(Worker::start(
            runtime, client, worker, slots, calls_max, loans,
        ))
    }

    fn results(&self, follow: bool) -> Call {
        let show = |finished: Finished<Field, Field>| FinishedTask {
            id: finished.id,
            task: Value(finished.task),
            outcome: item(finished.result),
            verdict: as_json(finished.verdict.as_ref()),
        };
        call!(self, |queue| {
            let results = if follow {
                queue.tasks.follow().await?
            } else {
                queue.tasks.results()
            };
            queue.client.runtime.stream(results.map_ok(show))
        })
    }

    fn list(&self, state: Option<&str>) -> PyResult<Call> {
        let states = match state.map(|name| (name, TaskState::named(name))) {
            None => TaskState::ALL.to_vec(),
            Some((_, Some(state))) => vec![state],
            Some((name, None)) => {
                let known = TaskState::ALL.map(TaskState::name);
                return Err(PyValueError::new_err(format!(
                    "the state must be one of {known:?}, not {name:?}"
                )));
            }
        };
        Ok(call!(self, |queue| {
            let Self { client, tasks, .. } = queue;
            let all = stream::iter(states).flat_map(move |state| tasks.list(state));
            (client.runtime).stream(all.map_ok(move |info| describe(&client, info)))
        }))
    }

    /// The call returns the view as JSON.
    fn counts(&self) -> Call {
        call!(self, |queue| {
            json!(views::Queue::from(&queue.tasks.info().await?)).to_string()
        })
    }

    fn pending_reasons(&self) -> Call {
        call!(self, |queue| sentences(
            queue.tasks.pending_reasons().await?
        ))
    }

    fn hint(&self) -> Call {
        call!(self, |queue| queue.tasks.hint().await)
    }

    fn retry_failed(&self) -> Call {
        call!(self, |queue| queue.tasks.retry_failed().await?)
    }

    fn clear(&self, all: bool) -> Call {
        call!(self, |queue| if all {
            queue.tasks.clear_all().await?
        } else {
            queue.tasks.clear().await?
        })
    }

    fn set_functions(&self, sources: Vec<String>) {
        self.tasks.set_functions(sources);
    }

    fn task(&self, id: String) -> Handle {
        self.handle(self.tasks.task(id))
    }
}

impl Queue {
    /// Returns the queue with the settings of `Space.queue`.
    pub(crate) fn with(mut self, options: Keywords<'_, '_>) -> Result<Self, Failure> {
        let keys_of = |names: &[String]| Ok::<_, Failure>(self.client.keys_of(names)?);
        let mut tasks = options.limits()?.apply(self.tasks);
        tasks = options.retention()?.apply(tasks);
        tasks = options.needs()?.apply(tasks);
        tasks = options.signers()?.apply(tasks, keys_of)?;
        if options.is_set("allows_any_worker")? {
            tasks = tasks.allow_any_worker();
        }
        if let Some(submitters) = options.get::<Vec<String>>("trust")? {
            tasks = tasks.trust(keys_of(&submitters)?);
        }
        if let Some(command) = options.get::<String>("command")? {
            tasks = tasks.command(command);
        }
        if let Some(program) = options.get::<PathBuf>("program")? {
            tasks = tasks.program(program);
        }
        self.tasks = tasks.with_files(options.files()?);
        options.finish()?;
        Ok(self)
    }

    fn handle(&self, task: tasks::Handle<Field>) -> Handle {
        let client = self.client.clone();
        Handle { client, task }
    }
}

#[pymethods]
impl Handle {
    fn id(&self) -> &str {
        self.task.id()
    }

    fn is_new(&self) -> bool {
        self.task.is_new()
    }

    fn result(&self, timeout: Option<Seconds>) -> Call {
        let mut task = self.task.clone();
        if let Some(timeout) = timeout {
            task = task.with_timeout(timeout.0);
        }
        let waiting = async move { ended(task.wait().await) };
        self.client.runtime.call(waiting)
    }

    fn info(&self) -> Call {
        call!(self, |handle| describe(
            &handle.client,
            handle.task.info().await?
        ))
    }

    fn pending_reasons(&self) -> Call {
        call!(self, |handle| sentences(
            handle.task.pending_reasons().await?
        ))
    }

    fn logs(&self, follow: bool) -> Call {
        call!(self, |handle| {
            let client = handle.client;
            let runtime = client.runtime;
            let show = move |part: LogPart| records::LogPart {
                worker: client.name_of(part.worker),
                attempt: part.attempt,
                omitted: part.omitted,
                text: String::from_utf8_lossy(&part.bytes).into_owned(),
            };
            runtime.stream(handle.task.logs(follow).await?.map_ok(show))
        })
    }

    fn save_partial_output(&self, names: Vec<String>) -> Call {
        call!(self, |handle| handle
            .task
            .save_partial_output(names)
            .await?)
    }

    fn cancel(&self) -> Call {
        call!(self, |handle| handle.task.cancel().await?)
    }

    fn retry(&self) -> Call {
        call!(self, |handle| handle.task.retry().await?)
    }

    fn remove(&self) -> Call {
        call!(self, |handle| handle.task.remove().await?)
    }
}

/// Verifies a receipt against the attesters' public keys in hexadecimal. Returns the keys that
/// signed the receipt. `scope` is JSON.
#[pyfunction]
#[pyo3(signature = (receipt, attesters, agree, task, output, scope, **files))]
pub(crate) fn verify(
    receipt: &[u8],
    attesters: Vec<String>,
    agree: Option<usize>,
    task: Value,
    output: Option<Value>,
    scope: &str,
    files: Option<&Bound<'_, PyDict>>,
) -> Result<Vec<String>, Failure> {
    let key_of = |text: &String| {
        let invalid =
            || PyValueError::new_err(format!("{text:?} is not a public key in hexadecimal"));
        text.parse::<PublicKey>().map_err(|_| invalid())
    };
    let keys = attesters.iter().map(key_of).collect::<PyResult<Vec<_>>>()?;
    let files = Keywords(files).files()?;
    let scope =
        serde_json::from_str(scope).map_err(|error| PyValueError::new_err(error.to_string()))?;
    let verify = |receipt: Receipt| match &output {
        Some(output) => receipt.verify_with_files(&scope, &keys, agree, &task.0, &output.0, &files),
        None => receipt.verify_returned(&scope, &keys, agree, &task.0, &files),
    };
    let verified = Receipt::from_json(receipt).and_then(verify);
    let verified = verified.map_err(|error| Failure::new("ReceiptError", error, Effect::None))?;
    let signers = attesters
        .into_iter()
        .zip(keys)
        .filter(|attester| verified.signers.contains(&attester.1));
    Ok(signers.map(|signer| signer.0).collect())
}

fn sentences(pending_reasons: Vec<PendingReason>) -> Vec<String> {
    pending_reasons
        .iter()
        .map(PendingReason::to_string)
        .collect()
}

fn ended(result: Result<Field, Error>) -> Result<Item, Failure> {
    match result {
        Err(Error::TaskFailed { failed, .. }) => Ok(item(Err(failed))),
        other => Ok(item(Ok(other?))),
    }
}

/// Returns the input of a task, and the fields of `bts.TaskInfo` as JSON.
fn describe(client: &Client, mut info: TaskInfo) -> (Option<Value>, String) {
    let input = info.input.take().map(Value);
    let view = views::Task::of(&info, |key| client.name_of(key));
    (input, json!(view).to_string())
}
