//! The queues of a space, and the progress of one queue. The cost does not depend on the number of
//! tasks.

use std::time::SystemTime;

use bts_client::tasks::{QueueInfo, StateCounts, TaskFilter, TaskState, WorkerInfo};
use bts_client::views;
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::history::{self, JOBS_MAX, Sample, Subject};
use super::tasks::{path_of, summary};
use super::text::{shorten, shorten_lines};
use super::{Answer, Request, answer, unix_seconds};
use crate::tasks::json::with;

/// The page gets at most this many queues and workers.
const QUEUES_MAX: usize = 100;
const WORKERS_MAX: usize = 1000;
/// The number of tasks in each state that the timeline and the latest failures come from.
const RECENT: [(TaskState, usize); 4] = [
    (TaskState::Done, 200),
    (TaskState::Running, 200),
    (TaskState::Failed, 20),
    (TaskState::Scheduled, 20),
];

/// Answers with the numbers of all queues of a space.
pub(super) async fn all(request: Request) -> Answer {
    let queues = request.space()?.queues().await?;
    let shown = queues.iter().take(QUEUES_MAX);
    answer(json!({
        "queues": shown.map(|queue| counts(&request, queue)).collect::<Value>(),
        "more": queues.len().saturating_sub(QUEUES_MAX),
    }))
}

/// Answers with the numbers, the history, the workers and the latest tasks of one queue. The
/// history and the estimate are those of a job, if the request names one.
pub(super) async fn one(request: Request) -> Answer {
    let (space, queue) = (request.space()?, request.queue()?);
    let (info, workers) = tokio::try_join!(queue.info(), space.workers())?;
    let mut pending_reasons = Vec::new();
    if info.tasks.unfinished() > 0 {
        pending_reasons = queue.pending_reasons().await?;
    }
    let filled = RECENT.into_iter().filter(|part| info.count(part.0) > 0);
    let filters = filled.map(|(state, limit)| (TaskFilter::in_state(state), limit));
    let filters: Vec<_> = filters.collect();
    let pages = filters
        .iter()
        .map(|(of, limit)| queue.page(of, None, *limit));
    let pages = try_join_all(pages).await?;
    let recent = pages.iter().flat_map(|page| &page.items);
    let workers = workers.iter().filter(|worker| worker.queue == info.name);
    let pending_reasons = pending_reasons.iter().map(ToString::to_string);
    let mut shown = counts(&request, &info);
    let own = format!(
        "{}/",
        path_of(&request.site.client, request.site.client.public_key())
    );
    let job = request
        .given
        .job
        .strip_prefix(&own)
        .unwrap_or(&request.given.job);
    let (subject, tasks) = match job {
        "" => (Subject::Queue(info.name.clone()), info.tasks),
        _ => (
            Subject::Job(info.name.clone(), job.into()),
            info.jobs.get(job).copied().unwrap_or_default(),
        ),
    };
    let (history, ends_in) = progress(&request, subject, &tasks);
    shown["history"] = json!(history);
    shown["ends_in"] = ends_in.into();
    shown["job"] = json!(views::Job::of(job, &tasks));
    shown["own_prefix"] = own.into();
    let mut failed = recent
        .clone()
        .filter(|task| task.state == TaskState::Failed);
    shown["may_retry"] = failed.any(|task| queue.may_change(task)).into();
    shown["now"] = unix_seconds(SystemTime::now()).into();
    shown["pending_reasons"] = pending_reasons
        .map(|pending_reason| shorten_lines(&pending_reason))
        .collect();
    shown["worker_list"] = workers.take(WORKERS_MAX).map(worker).collect();
    shown["recent"] = recent
        .map(|task| summary(&request.site.client, task))
        .collect();
    answer(shown)
}

/// Retries all failed tasks of a queue.
pub(super) async fn retry_failed(request: Request) -> Answer {
    answer(request.queue()?.retry_failed().await?.into())
}

fn counts(request: &Request, queue: &QueueInfo) -> Value {
    let (_, estimate) = progress(request, Subject::Queue(queue.name.clone()), &queue.tasks);
    let described = json!({
        "label": shorten(&queue.name),
        "differed": queue.differed,
        "ends_in": estimate,
    });
    let mut view = views::Queue::from(queue);
    // Any client can invent any number of jobs.
    view.jobs.truncate(JOBS_MAX);
    with(described, view)
}

/// Returns the history of these tasks, and the seconds until they have finished.
fn progress(
    request: &Request,
    subject: Subject,
    tasks: &StateCounts,
) -> (Vec<Sample>, Option<f64>) {
    let series = history::record(
        &request.site.history,
        &request.given.space,
        subject,
        Sample::of(request.arrived, tasks),
    );
    // The rate of other tasks says nothing about a delay or a chain of dependencies.
    let are_ready = tasks.count(TaskState::Scheduled) + tasks.count(TaskState::Blocked) == 0;
    let estimate = series.seconds_left().filter(|_| are_ready);
    (series.samples, estimate)
}

fn worker(worker: &WorkerInfo) -> Value {
    json!({
        "name": shorten(&worker.name),
        "slots": worker.slots,
        "finished": worker.finished,
        "failed": worker.failed,
    })
}
