//! Task queues, and the handles of their tasks.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bts_client::Error;
use bts_client::tasks::{
    self, Check, Files, Finished, LogPart, PendingReason, Push, QueueInfo, Receipt, Resume,
    StateCounts, TaskInfo, TaskState, Tasks,
};
use bts_client::{Effect, Field, PublicKey};
use futures_util::{StreamExt, TryStreamExt, stream};
use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;

use crate::call::Call;
use crate::client::Client;
use crate::convert::{ClaimTtl, Seconds, Value};
use crate::errors::Failure;
use crate::events;
use crate::feed::Feed;
use crate::map::Map;
use crate::outcome::{Errors, as_json, errors_of};
use crate::pool::Worker;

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

/// The input files of tasks, their output files, and the directory to which these names are
/// relative.
type FileNames = (Vec<String>, Vec<String>, PathBuf);
/// The result of a task, or else why there is none.
type ResultOrErrors = (Option<Value>, Option<Errors>);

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
    fn push_all(
        &self,
        values: Vec<Value>,
        id: Option<String>,
        delay: Seconds,
        priority: &str,
        after: Vec<PyRef<'_, Handle>>,
        names: (Vec<String>, Vec<String>, Vec<String>),
    ) -> PyResult<Call> {
        let Ok(priority) = serde_json::from_value(priority.into()) else {
            return Err(PyValueError::new_err(format!(
                "the priority must be \"low\", \"normal\" or \"high\", not {priority:?}"
            )));
        };
        let mut options = Push::default().delay(delay.0).priority(priority);
        if let Some(id) = id {
            options = options.id(id);
        }
        let (sent, returned, optional) = names;
        options = sent.into_iter().fold(options, Push::sending);
        options = returned.into_iter().fold(options, Push::returning);
        options = optional.into_iter().fold(options, Push::returning_optional);
        let options = options.after(after.iter().map(|handle| &handle.task));
        let values: Vec<_> = values.into_iter().map(|value| value.0).collect();
        Ok(call!(self, |queue| {
            let tasks = queue.tasks.push_all_with(values, options).await?;
            tasks
                .into_iter()
                .map(|task| queue.handle(task))
                .collect::<Vec<_>>()
        }))
    }

    fn checked(
        &self,
        attesters: Vec<String>,
        agree: Option<usize>,
        deadline: Option<Seconds>,
    ) -> Result<Self, Failure> {
        let check = Check::by(self.client.keys_of(&attesters)?);
        let check = check
            .agree(agree)
            .deadline(deadline.map(|deadline| deadline.0));
        Ok(Self {
            tasks: self.tasks.clone().checked(check)?,
            ..self.clone()
        })
    }

    fn with_files(
        &self,
        names: FileNames,
        optional: Vec<String>,
        results: Option<PathBuf>,
        overwrite: bool,
    ) -> Self {
        let mut files = files_of(names);
        for name in &optional {
            files = files.returning_optional(name);
        }
        if let Some(directory) = results {
            files = files.results(directory);
        }
        if overwrite {
            files = files.overwriting();
        }
        Self {
            tasks: self.tasks.clone().with_files(files),
            ..self.clone()
        }
    }

    fn with_command(&self, command: Option<&str>, program: Option<PathBuf>) -> Self {
        let mut queue = self.clone();
        if let Some(command) = command {
            queue.tasks = queue.tasks.command(command);
        }
        if let Some(program) = program {
            queue.tasks = queue.tasks.program(program);
        }
        queue
    }

    fn with_clients(
        &self,
        workers: Option<Vec<String>>,
        trust: Option<Vec<String>>,
    ) -> PyResult<Self> {
        let mut queue = self.clone();
        if let Some(clients) = workers {
            queue.tasks = queue.tasks.with_workers(self.client.keys_of(&clients)?);
        }
        if let Some(clients) = trust {
            queue.tasks = queue.tasks.trust(self.client.keys_of(&clients)?);
        }
        Ok(queue)
    }

    fn allow_any_worker(&self) -> Self {
        Self {
            tasks: self.tasks.clone().allow_any_worker(),
            ..self.clone()
        }
    }

    fn with_needs(&self, cores: Option<usize>, memory: Option<u64>) -> Self {
        let mut queue = self.clone();
        if let Some(cores) = cores {
            queue.tasks = queue.tasks.cores(cores);
        }
        if let Some(bytes) = memory {
            queue.tasks = queue.tasks.memory(bytes);
        }
        queue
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

    /// Starts a worker. `calls_max` is the number of inputs after which a child is replaced. With
    /// `only_for`, the worker runs only the calls of that feed.
    #[expect(
        clippy::too_many_arguments,
        reason = "these are the keywords of the Python method"
    )]
    #[pyo3(signature = (slots, until_empty, idle_timeout, grace, claim_ttl, results_max, calls_max, files_from_anybody=false, only_for=None, memory=None))]
    fn work(
        &self,
        py: Python<'_>,
        slots: Option<usize>,
        until_empty: bool,
        idle_timeout: Option<Seconds>,
        grace: Option<Seconds>,
        claim_ttl: Option<ClaimTtl>,
        results_max: Option<u64>,
        calls_max: Option<usize>,
        files_from_anybody: bool,
        only_for: Option<&Feed>,
        memory: Option<u64>,
    ) -> PyResult<Worker> {
        events::follow_logger(py)?;
        let mut worker = match only_for {
            Some(feed) => feed.worker(&self.tasks).ok_or_else(|| {
                PyValueError::new_err("start the worker before you read the outcomes")
            })?,
            None => self.tasks.worker(),
        };
        if until_empty {
            worker = worker.until_empty();
        }
        if files_from_anybody {
            worker = worker.files_from_anybody();
        }
        if let Some(timeout) = idle_timeout {
            worker = worker.idle_timeout(timeout.0);
        }
        if let Some(grace) = grace {
            worker = worker.grace(grace.0);
        }
        if let Some(ttl) = claim_ttl {
            worker = worker.claim_ttl(ttl.0);
        }
        if let Some(results) = results_max {
            worker = worker.results_max(results);
        }
        if let Some(bytes) = memory {
            worker = worker.memory(bytes);
        }
        let Client { runtime, client } = self.client.clone();
        let slots = slots.unwrap_or_else(crate::processors).max(1);
        let calls_max = calls_max.unwrap_or(usize::MAX).max(1);
        Ok(Worker::start(runtime, client, worker, slots, calls_max))
    }

    /// Each item of the stream has an id, a task, its result or its errors, and its verdict.
    fn results(&self, follow: bool) -> Call {
        let show = |finished: Finished<Field, Field>| {
            let (id, task, verdict) = (
                finished.id,
                Value(finished.task),
                as_json(finished.verdict.as_ref()),
            );
            match finished.result {
                Ok(result) => (id, task, Some(Value(result)), None, verdict),
                Err(failed) => (id, task, None, Some(errors_of(failed)), verdict),
            }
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

    fn counts(&self) -> Call {
        call!(self, |queue| counts(queue.tasks.info().await?))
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

    fn clear(&self) -> Call {
        call!(self, |queue| queue.tasks.clear().await?)
    }

    fn task(&self, id: String) -> Handle {
        self.handle(self.tasks.task(id))
    }
}

impl Queue {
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

    /// Each item of the stream has the fields of `bts.LogPart`.
    fn logs(&self, follow: bool) -> Call {
        call!(self, |handle| {
            let client = handle.client;
            let runtime = client.runtime;
            let show = move |part: LogPart| {
                let text = String::from_utf8_lossy(&part.bytes).into_owned();
                (
                    client.name_of(part.worker),
                    part.attempt,
                    part.omitted,
                    text,
                )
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
pub(crate) fn verify(
    receipt: &[u8],
    attesters: Vec<String>,
    agree: Option<usize>,
    task: Value,
    output: Option<Value>,
    files: FileNames,
    scope: &str,
) -> Result<Vec<String>, Failure> {
    let key_of = |text: &String| {
        let invalid =
            || PyValueError::new_err(format!("{text:?} is not a public key in hexadecimal"));
        text.parse::<PublicKey>().map_err(|_| invalid())
    };
    let keys = attesters.iter().map(key_of).collect::<PyResult<Vec<_>>>()?;
    let files = files_of(files);
    let verify = |receipt: Receipt| match &output {
        Some(output) => receipt.verify_with_files(&keys, agree, &task.0, &output.0, &files),
        None => receipt.verify_returned(&keys, agree, &task.0, &files),
    };
    let verified = Receipt::from_json(receipt).and_then(verify);
    let scope =
        serde_json::from_str(scope).map_err(|error| PyValueError::new_err(error.to_string()))?;
    let verified = verified.and_then(|verified| verified.within(&scope));
    let verified = verified.map_err(|error| Failure::new("ReceiptError", error, Effect::None))?;
    let signers = attesters
        .into_iter()
        .zip(keys)
        .filter(|attester| verified.signers.contains(&attester.1));
    Ok(signers.map(|signer| signer.0).collect())
}

fn files_of((sent, returned, directory): FileNames) -> Files {
    let files = sent
        .iter()
        .fold(Files::default().within(directory), |files, path| {
            files.sending(path)
        });
    returned
        .iter()
        .fold(files, |files, path| files.returning(path))
}

fn sentences(pending_reasons: Vec<PendingReason>) -> Vec<String> {
    pending_reasons
        .iter()
        .map(PendingReason::to_string)
        .collect()
}

fn ended(result: Result<Field, Error>) -> Result<ResultOrErrors, Failure> {
    match result {
        Ok(result) => Ok((Some(Value(result)), None)),
        Err(Error::TaskFailed { failed, .. }) => Ok((None, Some(errors_of(failed)))),
        Err(error) => Err(error.into()),
    }
}

/// The name of a queue, and the numbers of its workers, its tasks in each state, its evicted
/// results, and the tasks of each job.
type Counts = (String, u64, Vec<u64>, u64, BTreeMap<String, Vec<u64>>);

pub(crate) fn counts(info: QueueInfo) -> Counts {
    let numbers = |tasks: StateCounts| Vec::from(TaskState::ALL.map(|state| tasks.count(state)));
    let jobs = info
        .jobs
        .into_iter()
        .map(|(name, tasks)| (name, numbers(tasks)));
    (
        info.name,
        info.workers,
        numbers(info.tasks),
        info.dropped,
        jobs.collect(),
    )
}

/// Returns the input of a task, and the fields of `bts.TaskInfo` as JSON.
fn describe(client: &Client, mut info: TaskInfo) -> (Option<Value>, String) {
    let input = info.input.take().map(Value);
    let fields = info.to_json(|key| client.name_of(key).into());
    (input, fields.to_string())
}
