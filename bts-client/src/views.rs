//! The JSON views of tasks, queues, workers and outcomes, which the shell, HTTP, the console and
//! Python share. They are apart from the stored records, so that either can change alone.
//! The comments of their fields become the descriptions in `openapi.yaml`.

#![allow(missing_docs)]

use std::time::{SystemTime, UNIX_EPOCH};

use serde::Serialize;
use serde_json::{Value, json};

use crate::tasks::{
    Failed, FailureReason, Priority, QueueInfo, StateCounts, TaskInfo, TaskState, Verdict,
    WorkerInfo,
};
use crate::text::json::field_value;
use crate::{Client, PublicKey};

/// Derives the encoding and the schema of each view.
macro_rules! views {
    ($($view:item)*) => {$(
        #[derive(Debug, Serialize)]
        #[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
        $view
    )*};
}

views! {
    /// The client that signed the data, with its name in the cluster file and its public key.
    pub struct Author {
        name: Option<String>,
        key: String,
    }

    /// Times are Unix seconds, by the clocks of the submitter and the workers.
    #[cfg_attr(feature = "schema", schemars(rename = "Task"))]
    pub struct Task<C> {
        id: String,
        state: TaskState,
        reason: Option<FailureReason>,
        priority: Priority,
        job: Option<String>,
        /// The input, unless it is large.
        task: Option<Field>,
        /// More than 1 for a batch of `map`.
        inputs: u32,
        submitter: C,
        attempts: u32,
        /// How often a worker stopped responding.
        lost_claims: u32,
        /// The name that the latest worker gave itself. Nobody has verified it.
        worker: Option<String>,
        /// The client that has claimed, finished or cancelled the task.
        author: Option<C>,
        /// The only clients that may change the task.
        workers: Option<Vec<C>>,
        pushed: f64,
        due: Option<f64>,
        /// Seconds of the latest attempt.
        duration: Option<f64>,
        /// The errors of the last ten attempts, the latest last.
        errors: Vec<String>,
        report: String,
        /// The dependencies of a blocked task that are not known to be done, unless it has dozens.
        after: Vec<String>,
        verdict: Option<Verdict>,
    }

    /// The numbers of workers, and of tasks in each state.
    pub struct Queue {
        name: String,
        #[serde(flatten)]
        tasks: Counts,
        workers: u64,
        pub jobs: Vec<Job>,
    }

    /// The numbers of a job's tasks in each state.
    pub struct Job {
        /// The name of another submitter's job begins with `CLIENT/`.
        name: String,
        #[serde(flatten)]
        tasks: Counts,
    }

    struct Counts {
        blocked: u64,
        scheduled: u64,
        waiting: u64,
        running: u64,
        done: u64,
        failed: u64,
        cancelled: u64,
    }

    /// A worker, with its numbers of finished inputs and of failed attempts.
    pub struct Worker {
        queue: String,
        pub name: String,
        host: String,
        slots: usize,
        /// The bytes of memory that the worker's tasks may require, if there is a limit.
        memory: Option<u64>,
        finished: u64,
        failed: u64,
        /// Whether its last three attempts have failed.
        is_failing: bool,
        /// The submitters whose tasks the worker leaves waiting because its quota is full.
        full_for: Vec<String>,
        /// Present if the worker runs only the tasks of one map, job or executor.
        #[serde(skip_serializing_if = "Option::is_none")]
        group: Option<Value>,
    }

    /// A `result`, or the last `error` of a failed task.
    #[derive(Default)]
    pub struct Outcome {
        #[serde(skip_serializing_if = "Option::is_none")]
        error: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        reason: Option<FailureReason>,
        #[serde(skip_serializing_if = "Option::is_none")]
        result: Option<Field>,
        /// The partial output of a failed task.
        #[serde(skip_serializing_if = "Option::is_none")]
        output: Option<Field>,
        #[serde(skip_serializing_if = "Option::is_none")]
        verdict: Option<Verdict>,
    }
}

#[derive(Debug, Serialize)]
pub struct Field(Value);

impl From<&crate::Field> for Field {
    fn from(field: &crate::Field) -> Self {
        Self(field_value(field))
    }
}

#[cfg(feature = "schema")]
impl schemars::JsonSchema for Field {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Field".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let bytes = json!({ "type": "string", "pattern": "^([0-9a-fA-F]{2})*$" });
        schemars::json_schema!({
            "description": "Text, an integer (17), a float (17.0), a boolean, bytes in hexadecimal, or the float inf, -inf or nan.",
            "anyOf": [
                { "type": ["string", "number", "boolean"] },
                object_with("bytes", bytes),
                object_with("float", json!({ "type": "string" })),
            ],
        })
    }
}

/// Returns the schema of an object with exactly this member.
pub fn object_with(name: &str, schema: Value) -> Value {
    json!({ "type": "object", "additionalProperties": false, "required": [name], "properties": { name: schema } })
}

impl Author {
    pub fn of(client: &Client, key: PublicKey) -> Self {
        Self {
            name: client.name_of(key),
            key: key.to_string(),
        }
    }
}

impl<C> Task<C> {
    /// `client` describes a client.
    pub fn of(task: &TaskInfo, client: impl Fn(PublicKey) -> C) -> Self {
        let unix = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
        let workers = task.workers.as_ref();
        Self {
            id: task.id.clone(),
            state: task.state,
            reason: task.reason,
            priority: task.priority,
            job: task.job.clone(),
            task: task.input.as_ref().map(Field::from),
            inputs: task.inputs,
            submitter: client(task.submitter),
            attempts: task.attempts,
            lost_claims: task.lost_claims,
            worker: task.worker.clone(),
            author: task.author.map(&client),
            workers: workers.map(|all| all.iter().copied().map(&client).collect()),
            pushed: unix(task.pushed).as_secs_f64(),
            due: task.due.map(|due| unix(due).as_secs_f64()),
            duration: task.duration.map(|duration| duration.as_secs_f64()),
            errors: task.errors.clone(),
            report: task.report.clone(),
            after: task.after.clone(),
            verdict: task.verdict.clone(),
        }
    }
}

impl TaskInfo {
    /// Returns a JSON object whose keys are the field names, except that `input` becomes `task`,
    /// and that the files, `started` and `ended` are omitted. Durations are seconds, and timestamps
    /// are Unix time. `client` describes a client.
    pub fn to_json(&self, client: impl Fn(PublicKey) -> Value) -> Value {
        json!(Task::of(self, client))
    }
}

impl From<&QueueInfo> for Queue {
    fn from(queue: &QueueInfo) -> Self {
        let job = |(name, tasks): (&String, _)| Job::of(name, tasks);
        Self {
            name: queue.name.clone(),
            tasks: (&queue.tasks).into(),
            workers: queue.workers,
            jobs: queue.jobs.iter().map(job).collect(),
        }
    }
}

impl Job {
    pub fn of(name: &str, tasks: &StateCounts) -> Self {
        Self {
            name: name.into(),
            tasks: tasks.into(),
        }
    }
}

impl From<&StateCounts> for Counts {
    fn from(tasks: &StateCounts) -> Self {
        Self {
            blocked: tasks.count(TaskState::Blocked),
            scheduled: tasks.count(TaskState::Scheduled),
            waiting: tasks.count(TaskState::Waiting),
            running: tasks.count(TaskState::Running),
            done: tasks.count(TaskState::Done),
            failed: tasks.count(TaskState::Failed),
            cancelled: tasks.count(TaskState::Cancelled),
        }
    }
}

impl From<&WorkerInfo> for Worker {
    fn from(worker: &WorkerInfo) -> Self {
        Self {
            queue: worker.queue.clone(),
            name: worker.name.clone(),
            host: worker.host.clone(),
            slots: worker.slots,
            memory: worker.memory,
            finished: worker.finished,
            failed: worker.failed,
            is_failing: worker.is_failing,
            full_for: worker.full_for.clone(),
            group: worker.group.as_ref().map(|group| json!(group)),
        }
    }
}

impl Outcome {
    pub fn of(result: &Result<crate::Field, Failed>, verdict: Option<&Verdict>) -> Self {
        let mut outcome = Self {
            verdict: verdict.cloned(),
            ..Self::default()
        };
        match result {
            Ok(result) => outcome.result = Some(result.into()),
            Err(failed) => {
                outcome.error = Some(failed.to_string());
                outcome.reason = Some(failed.reason);
                let output = failed.output.as_deref().map(Field::from);
                match failed.reason {
                    FailureReason::FileExists => outcome.result = output,
                    _ => outcome.output = output,
                }
            }
        }
        outcome
    }
}
