//! The queues and workers of a space, and the first tasks of one queue. The cost does not depend on
//! the number of tasks.

use std::time::{Duration, SystemTime};

use bts_client::Error;
use bts_client::tasks::{QueueInfo, TaskInfo, TaskState, Verdict, Vote, WorkerInfo};
use bts_client::{Client, Field, Space};
use futures_util::future::try_join_all;
use futures_util::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

use super::text::{shorten, shorten_lines};
use crate::authors::short_name;
use crate::tasks::json::with_counts;
use crate::value;

pub(super) const TIMEOUT: Duration = Duration::from_secs(10);
/// The page gets at most this many queues, workers, failed tasks, and tasks in each other state.
const QUEUES_MAX: usize = 100;
const WORKERS_MAX: usize = 1000;
const FAILED_MAX: usize = 50;
const TASKS_MAX: usize = 6;

/// Returns the answer to `/queues`. If the space lacks the queue `wanted`, lists the tasks of the
/// queue with the most tasks.
pub(super) async fn read(client: &Client, space: &Space, wanted: &str) -> Result<Value, Error> {
    let space = space.with_timeout(TIMEOUT);
    let (queues, workers) = tokio::try_join!(space.queues(), space.workers())?;
    let shown = &queues[..queues.len().min(QUEUES_MAX)];
    let selected = shown
        .iter()
        .max_by_key(|queue| (queue.name == wanted, queue.total()));
    let (mut listings, mut checked) = (Vec::new(), Vec::new());
    let mut holdups = Vec::new();
    if let Some(queue) = selected {
        let tasks = space.tasks::<Field, Field>(&queue.name);
        checked = tasks.first_checked(TASKS_MAX).try_collect().await?;
        if queue.tasks.unfinished() > 0 {
            holdups = tasks.holdups().await?;
        }
        for state in TaskState::ALL
            .into_iter()
            .filter(|state| queue.count(*state) > 0)
        {
            let listing = tasks.list(state).take(listed_max(state));
            listings.push(listing.try_collect::<Vec<_>>());
        }
    }
    let tasks = try_join_all(listings).await?.concat();
    let show_queue = |queue: &QueueInfo| match selected {
        Some(open) if open.name == queue.name => agreeing_with(&tasks, show_queue(queue)),
        _ => show_queue(queue),
    };
    let show_worker = |worker: &WorkerInfo| {
        let queue = shown.iter().position(|queue| queue.name == worker.queue)?;
        Some(json!({
            "queue": queue,
            "name": shorten(&worker.name),
            "host": shorten(&worker.host),
            "slots": worker.slots,
            "finished": worker.finished,
            "failed": worker.failed,
        }))
    };
    Ok(json!({
        "queues": shown.iter().map(show_queue).collect::<Value>(),
        "more_queues": queues.len() - shown.len(),
        "workers": workers.iter().filter_map(show_worker).take(WORKERS_MAX).collect::<Value>(),
        "checked": checked.iter().map(|task| show_task(client, task)).collect::<Value>(),
        "holdups": holdups.iter().map(|holdup| shorten_lines(&holdup.to_string())).collect::<Value>(),
        "selected": selected.map(|queue| &queue.name),
        "tasks": tasks.iter().map(|task| show_task(client, task)).collect::<Value>(),
    }))
}

/// Retries a failed task, or without an id all failed tasks of the queue.
pub(super) async fn retry(space: &Space, queue: &str, id: Option<String>) -> Result<(), Error> {
    let tasks = space.with_timeout(TIMEOUT).tasks::<Field, Field>(queue);
    match id {
        Some(id) => tasks.task(id).retry().await.map(drop),
        None => tasks.retry_failed().await.map(drop),
    }
}

fn show_queue(queue: &QueueInfo) -> Value {
    let label = shorten(&queue.name);
    let mut shown = with_counts(
        json!({ "name": queue.name, "label": label, "differed": queue.differed }),
        queue,
    );
    // Any client can invent any number of jobs.
    shown["jobs"].take();
    shown
}

fn listed_max(state: TaskState) -> usize {
    match state {
        TaskState::Failed => FAILED_MAX,
        _ => TASKS_MAX,
    }
}

/// Corrects the counts of a queue by its lists, which were read a moment later.
fn agreeing_with(tasks: &[TaskInfo], mut queue: Value) -> Value {
    for state in TaskState::ALL {
        let listed = tasks.iter().filter(|task| task.state == state).count();
        let counted = queue[state.name()].as_u64().unwrap_or(0);
        if listed < listed_max(state) || counted < listed as u64 {
            queue[state.name()] = listed.into();
        }
    }
    queue
}

pub(super) fn show_task(client: &Client, task: &TaskInfo) -> Value {
    let left = |due: SystemTime| due.duration_since(SystemTime::now()).unwrap_or_default();
    json!({
        "id": task.id,
        "name": shorten(&name_of(task)),
        "inputs": task.inputs,
        "state": task.state,
        "attempts": task.attempts,
        "lost_claims": task.lost_claims,
        "worker": task.describe_worker(|key| short_name(client, key)).as_deref().map(shorten),
        "author": task.author.map(|key| short_name(client, key)),
        "duration": task.duration.map(|duration| duration.as_secs_f64()),
        "due_in": task.due.map(|due| left(due).as_secs_f64()),
        "error": task.errors.last().map(|error| shorten_lines(error)),
        "report": shorten_lines(&task.report),
        "verdict": task.verdict.as_ref().map(|verdict| show_verdict(client, verdict)),
    })
}

fn show_verdict(client: &Client, verdict: &Verdict) -> Value {
    let vote = |vote: &Vote| {
        let (name, detail) = (
            short_name(client, vote.key),
            vote.sha256.as_ref().or(vote.error.as_ref()),
        );
        json!({ "name": shorten(&name), "stance": vote.stance, "detail": detail.map(|detail| shorten_lines(detail)) })
    };
    let votes = verdict.votes.iter().map(vote).collect::<Value>();
    json!({ "agree": verdict.agree, "is_disputed": verdict.is_disputed, "votes": votes })
}

/// Returns the input as people would write it, or else the id.
fn name_of(task: &TaskInfo) -> String {
    let text = match &task.input {
        Some(Field::Text(text)) => text.clone(),
        Some(field @ Field::Bytes(bytes)) => {
            str::from_utf8(bytes).map_or_else(|_| value::show(field), String::from)
        }
        Some(field) => value::show(field),
        None => String::new(),
    };
    match text.trim_end() {
        "" => format!("task {}", task.id),
        text => text.into(),
    }
}
