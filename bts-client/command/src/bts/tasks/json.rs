//! Tasks, queues and results as JSON, for the shell, HTTP and the console.

use std::time::{SystemTime, UNIX_EPOCH};

use bts_client::tasks::{Failed, QueueInfo, TaskInfo, TaskState, Verdict};
use bts_client::text::json::field_value;
use bts_client::{Client, Field};
use serde_json::{Value, json};

use crate::authors;

/// The shell has whole Unix seconds, and calls the duration `seconds`.
#[derive(Clone, Copy)]
pub(crate) enum Reader {
    Shell,
    Http,
}

pub(crate) fn task(client: &Client, task: &TaskInfo, reader: Reader) -> Value {
    let unix = |time: SystemTime| {
        let time = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        match reader {
            Reader::Shell => json!(time.as_secs()),
            Reader::Http => json!(time.as_secs_f64()),
        }
    };
    let duration = match reader {
        Reader::Shell => "seconds",
        Reader::Http => "duration",
    };
    json!({
        "id": task.id,
        "state": task.state,
        "priority": task.priority,
        "task": task.input.as_ref().map(field_value),
        "inputs": task.inputs,
        "submitter": authors::json(client, task.submitter),
        "attempts": task.attempts,
        "lost_claims": task.lost_claims,
        "worker": task.worker,
        "author": task.author.map(|key| authors::json(client, key)),
        "pushed": unix(task.pushed),
        "due": task.due.map(unix),
        duration: task.duration.map(|it| it.as_secs_f64()),
        "errors": task.errors,
        "report": task.report,
        "after": task.after,
        "verdict": task.verdict,
        "owner": task.owner.map(|key| authors::json(client, key)),
    })
}

/// Adds the number of tasks in each state to an object.
pub(crate) fn with_counts(mut object: Value, queue: &QueueInfo) -> Value {
    for state in TaskState::ALL {
        object[state.name()] = queue.count(state).into();
    }
    object
}

/// Adds the result or the error of a task to an object, and the verdict of a checked task.
pub(crate) fn with_result(
    mut object: Value,
    result: &Result<Field, Failed>,
    verdict: Option<&Verdict>,
) -> Value {
    match result {
        Ok(result) => object["result"] = field_value(result),
        Err(failed) => object["error"] = failed.to_string().into(),
    }
    if let Some(verdict) = verdict {
        object["verdict"] = json!(verdict);
    }
    object
}
