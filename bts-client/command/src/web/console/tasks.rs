//! Pages of the tasks of a queue, and all that the page shows of one task.

use std::time::SystemTime;

use axum::http::StatusCode;
use bts_client::tasks::{Handle, LogPart, TaskFilter, TaskInfo, TaskState, Verdict, Vote};
use bts_client::{Client, Error, Field, PublicKey};
use futures_util::TryStreamExt;
use serde_json::{Value, json};

use super::text::{escape_log, shorten, shorten_lines};
use super::values::attachment;
use super::{Answer, PAGE_ITEMS, Refusal, Request, answer, unix_seconds};
use crate::authors::short_name;
use crate::tasks::show::hashes;
use crate::value;

/// The page gets at most this many dependencies of a task.
const DEPENDENCIES_MAX: usize = 200;
/// No index covers the names of tasks, so a search by name scans. One request reads this many pages
/// of this many tasks at most.
pub(super) const SCAN_PAGES_MAX: usize = 20;
pub(super) const SCAN_PAGE_ITEMS: usize = 250;

/// Answers with one page of the tasks that the filters select.
pub(super) async fn page(request: Request) -> Answer {
    let (client, given) = (&request.site.client, &request.given);
    let chosen = |text: &str| Some(text.trim().to_owned()).filter(|text| !text.is_empty());
    let submitter = |name: String| {
        let unknown = || Refusal::bad_request(format!("the cluster has no client named {name:?}"));
        client.public_key_of(&name).ok_or_else(unknown)
    };
    let mut filter = TaskFilter::in_state(TaskState::named(&given.state));
    // An id or a job may begin with `CLIENT/`.
    let mut named = chosen(&given.submitter);
    let mut without_client = |text: &str| match text.split_once('/') {
        Some((client, rest)) => {
            named = chosen(client);
            chosen(rest)
        }
        None => chosen(text),
    };
    filter.job = without_client(&given.job);
    filter.id_prefix = without_client(&given.search);
    filter.submitter = named.map(submitter).transpose()?;
    let queue = request.queue()?;
    let name = given.name.trim().to_lowercase();
    let (pages, limit) = match name.as_str() {
        "" => (1, PAGE_ITEMS),
        _ => (SCAN_PAGES_MAX, SCAN_PAGE_ITEMS),
    };
    let has_name =
        |task: &&TaskInfo| name.is_empty() || name_of(task).to_lowercase().contains(&name);
    if filter.state.is_none() {
        let (tasks, next) = request
            .site
            .walks
            .page(&request, &filter, &|task| has_name(&task))
            .await?;
        let tasks = tasks.iter().map(|task| summary(client, task));
        return answer(json!({ "tasks": tasks.collect::<Value>(), "next": next }));
    }
    let mut tasks = Vec::new();
    let mut next = request.cursor()?;
    for _ in 0..pages {
        let page = queue.page(&filter, next, limit).await?;
        let matches = page.items.iter().filter(has_name);
        tasks.extend(matches.map(|task| summary(client, task)));
        next = page.next;
        if next.is_none() || tasks.len() >= PAGE_ITEMS {
            break;
        }
    }
    answer(json!({ "tasks": tasks, "next": next.map(|next| next.to_string()) }))
}

/// Answers with the details and the logs of one task.
pub(super) async fn one(request: Request) -> Answer {
    let (client, handle) = (&request.site.client, request.task()?);
    let task = handle.info().await?;
    let (logs, dependencies) = tokio::try_join!(logs(client, &handle), handle.dependencies())?;
    let mut pending_reasons = Vec::new();
    if !task.state.is_finished() {
        pending_reasons = handle.pending_reasons().await?;
    }
    let dependency = |id: &String| {
        let (submitter, id_alone) = match id.rsplit_once('/') {
            Some((submitter, id)) => (submitter.into(), id),
            None => (path_of(client, client.public_key()), id.as_str()),
        };
        let is_unfinished = task.after.contains(id);
        json!({ "submitter": submitter, "id": id_alone, "is_unfinished": is_unfinished })
    };
    let names = |keys: &Vec<PublicKey>| -> Value {
        keys.iter().map(|key| short_name(client, *key)).collect()
    };
    let returns = task.returns.iter().map(|name| name.to_string_lossy());
    let pending_reasons = pending_reasons.iter().map(ToString::to_string);
    let mut shown = summary(client, &task);
    shown["priority"] = json!(task.priority);
    shown["reason"] = json!(task.reason);
    shown["workers"] = task.workers.as_ref().map(names).into();
    shown["errors"] = task.errors.iter().map(|text| shorten_lines(text)).collect();
    shown["returns"] = returns.map(|name| shorten(&name)).collect();
    shown["pending_reasons"] = pending_reasons
        .map(|pending_reason| shorten_lines(&pending_reason))
        .collect();
    shown["logs"] = logs;
    shown["may_change"] = request.queue()?.may_change(&task).into();
    shown["more_dependencies"] = dependencies.len().saturating_sub(DEPENDENCIES_MAX).into();
    let dependencies = dependencies.iter().take(DEPENDENCIES_MAX);
    shown["dependencies"] = dependencies.map(dependency).collect();
    if let Some(verdict) = &task.verdict {
        shown["verdict"]["has_receipt"] = verdict.receipt.is_some().into();
        shown["verdict"]["deadline"] = verdict.deadline.into();
        for (index, vote) in verdict.votes.iter().enumerate() {
            let lines = hashes(vote, &verdict.votes).into_iter();
            let lines = lines.chain(vote.error.clone());
            let lines: Vec<_> = lines.map(|line| shorten_lines(&line)).collect();
            shown["verdict"]["votes"][index]["detail"] = lines.join("\n").into();
        }
    }
    answer(shown)
}

pub(super) async fn retry(request: Request) -> Answer {
    if !request.task()?.retry().await? {
        let why = "Only a failed or cancelled task can be retried.";
        return Err(Refusal(StatusCode::CONFLICT, why.into()));
    }
    answer(Value::Null)
}

pub(super) async fn cancel(request: Request) -> Answer {
    if !request.task()?.cancel().await? {
        let why = "The task has already finished.";
        return Err(Refusal(StatusCode::CONFLICT, why.into()));
    }
    answer(Value::Null)
}

pub(super) async fn receipt(request: Request) -> Answer {
    let task = request.task()?.info().await?;
    let receipt = task.verdict.and_then(|verdict| verdict.receipt);
    let receipt = receipt.ok_or_else(|| Refusal::not_found("The task has no receipt."))?;
    Ok(attachment("receipt.json", receipt.to_json()))
}

/// Returns what lists and the timeline show of a task. Times are Unix time in seconds.
pub(super) fn summary(client: &Client, task: &TaskInfo) -> Value {
    let id = task.id.rsplit('/').next();
    let worker = task.describe_worker(|key| short_name(client, key));
    let has_begun = !task.is_prefetched;
    let age = |time: SystemTime| unix_seconds(SystemTime::now()) - unix_seconds(time);
    json!({
        "id": id,
        "submitter": path_of(client, task.submitter),
        "name": shorten(&name_of(task)),
        "inputs": task.inputs,
        "job": task.job,
        "state": task.state,
        "attempts": task.attempts,
        "lost_claims": task.lost_claims,
        "worker": worker.as_deref().map(shorten),
        "author": task.author.map(|key| short_name(client, key)),
        "pushed": unix_seconds(task.pushed),
        "started": task.started.filter(|_| has_begun).map(unix_seconds),
        "ended": task.ended.map(unix_seconds),
        "duration": task.duration.filter(|_| has_begun).map(|duration| duration.as_secs_f64()),
        "due_in": task.due.map(|due| (-age(due)).max(0.0)),
        "error": task.errors.last().map(|error| shorten_lines(error)),
        "report": shorten_lines(&task.report),
        "verdict": task.verdict.as_ref().map(|verdict| show_verdict(client, verdict)),
    })
}

/// Returns the text that names a client in the path of a task. Each console can resolve the text.
pub(super) fn path_of(client: &Client, key: PublicKey) -> String {
    client.name_of(key).unwrap_or_else(|| key.to_string())
}

fn show_verdict(client: &Client, verdict: &Verdict) -> Value {
    let vote = |vote: &Vote| {
        let name = shorten(&short_name(client, vote.key));
        json!({ "name": name, "stance": vote.stance })
    };
    let votes = verdict.votes.iter().map(vote).collect::<Value>();
    json!({ "agree": verdict.agree, "is_disputed": verdict.is_disputed, "votes": votes })
}

/// Returns the input as people would write it, or its label if it is a JSON object with one. Returns
/// the id for a large or binary input.
fn name_of(task: &TaskInfo) -> String {
    let text = match &task.input {
        Some(Field::Text(text)) => text.clone(),
        Some(Field::Bytes(bytes)) => str::from_utf8(bytes).unwrap_or_default().into(),
        Some(field) => value::show(field),
        None => String::new(),
    };
    let object = serde_json::from_str::<Value>(&text).unwrap_or_default();
    match object["label"].as_str().unwrap_or(&text).trim_end() {
        "" => format!("task {}", task.id),
        text => text.into(),
    }
}

/// Returns one text for each worker and attempt, or null if only the submitter may read the logs.
async fn logs(client: &Client, handle: &Handle<Field>) -> Result<Value, Error> {
    let parts: Vec<_> = match handle.logs(false).await {
        Err(Error::NotSubmitter { .. }) => return Ok(Value::Null),
        parts => parts?.try_collect().await?,
    };
    let show = |parts: &[LogPart]| {
        let mut bytes = Vec::new();
        for part in parts {
            if part.omitted > 0 {
                bytes.extend(format!("\n[... {} bytes omitted ...]\n", part.omitted).bytes());
            }
            bytes.extend(&part.bytes);
        }
        json!({
            "worker": shorten(&short_name(client, parts[0].worker)),
            "attempt": parts[0].attempt,
            "text": escape_log(&String::from_utf8_lossy(&bytes)),
        })
    };
    let attempts =
        parts.chunk_by(|one, next| (one.worker, one.attempt) == (next.worker, next.attempt));
    Ok(attempts.map(show).collect())
}
