//! `bts tasks ls`: lists the queues, shows one queue, or lists its tasks in one state.

use bts_client::Error;
use bts_client::tasks::{QueueInfo, StateCounts, TaskInfo, TaskState, WorkerInfo};
use bts_client::views;
use bts_client::{Client, Space};
use futures_util::{StreamExt, TryStreamExt};
use serde_json::{Value, json};

use super::json;
use super::terminal;
use super::{Queue, print_dissents, print_hint, show};
use crate::authors::short_name;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::output::table::table;

/// Number of running tasks, and of failed tasks, that the overview of a queue shows. Also the
/// number of queues for which `ls` shows pending reasons.
const SHOWN: usize = 10;

pub(super) async fn queues(space: &Space, output: &Output) -> Result<Exit, Failure> {
    let queues = space.queues().await?;
    if output.json {
        output.lines(queues.iter().map(|queue| counts_as_json(queue).to_string()))?;
    } else if queues.is_empty() {
        let name = space.name();
        output.message(&format!("the space {name} has no tasks and no workers"));
    } else {
        output.lines(counts(&queues))?;
    }
    for queue in &queues {
        print_dissents(queue, output);
    }
    for queue in queues
        .iter()
        .filter(|queue| queue.tasks.unfinished() > 0)
        .take(SHOWN)
    {
        print_pending_reasons(&space.tasks(&queue.name), output).await?;
    }
    Ok(Exit::Done)
}

pub(super) async fn queue(
    client: &Client,
    space: &Space,
    queue: &Queue,
    output: &Output,
) -> Result<Exit, Failure> {
    let first = |state| {
        queue
            .list(state)
            .take(SHOWN)
            .err_into::<Error>()
            .try_collect::<Vec<_>>()
    };
    let (info, mut workers, running, failed) = tokio::try_join!(
        queue.info(),
        space.workers(),
        first(TaskState::Running),
        first(TaskState::Failed),
    )?;
    workers.retain(|worker| worker.queue == info.name);
    if info.tasks.unfinished() == 0 {
        print_hint(queue, output).await;
    }
    if output.json {
        let all = |tasks: &[TaskInfo]| {
            tasks
                .iter()
                .map(|task| json::task(client, task))
                .collect::<Vec<_>>()
        };
        let workers: Vec<_> = workers.iter().map(views::Worker::from).collect();
        let mut object = counts_as_json(&info);
        object["details"] =
            json!({ "workers": workers, "running": all(&running), "failed": all(&failed) });
        output.line(&object.to_string())?;
        print_pending_reasons(queue, output).await?;
        return Ok(Exit::Done);
    }
    let mut lines = counts(std::slice::from_ref(&info));
    let header = ["WORKER", "SLOTS", "DONE", "FAILED"];
    lines.extend(section(&header, workers.iter().map(worker_row)));
    for (state, tasks, header) in [
        (
            TaskState::Running,
            running,
            &["RUNNING", "TASK", "FOR", "WORKER", "REPORT"][..],
        ),
        (TaskState::Failed, failed, &["FAILED", "TASK", "ERROR"]),
    ] {
        lines.extend(section(
            header,
            tasks.iter().map(|task| task_row(client, task)),
        ));
        let (more, state) = (info.count(state).saturating_sub(SHOWN as u64), state.name());
        if more > 0 && tasks.len() == SHOWN {
            lines.push(format!("and {more} more; --state {state} lists all"));
        }
    }
    output.lines(lines)?;
    print_dissents(&info, output);
    print_pending_reasons(queue, output).await?;
    Ok(Exit::Done)
}

pub(super) async fn tasks(
    client: &Client,
    queue: &Queue,
    state: TaskState,
    output: &Output,
) -> Result<Exit, Failure> {
    if queue.info().await?.total() == 0 {
        print_hint(queue, output).await;
    }
    let line = |task: TaskInfo| {
        if output.json {
            json!(json::task(client, &task)).to_string()
        } else {
            task_row(client, &task).join("  ").trim_end().into()
        }
    };
    output.stream(queue.list(state), line).await
}

/// Returns the table of queues, followed by the table of their jobs.
fn counts(queues: &[QueueInfo]) -> Vec<String> {
    let states = TaskState::ALL.map(|state| state.name().to_uppercase());
    let states = states.each_ref().map(String::as_str);
    let numbers = |tasks: &StateCounts| TaskState::ALL.map(|state| tasks.count(state).to_string());
    let mut queue_rows = Vec::new();
    let mut job_rows = Vec::new();
    for queue in queues {
        let name = [queue.name.clone()];
        queue_rows.push(
            [
                &name[..],
                &numbers(&queue.tasks),
                &[queue.workers.to_string()],
            ]
            .concat(),
        );
        for (job, tasks) in &queue.jobs {
            job_rows.push([std::slice::from_ref(job), &name, &numbers(tasks)].concat());
        }
    }
    let mut lines = table(
        &[&["QUEUE"][..], &states, &["WORKERS"]].concat(),
        queue_rows,
    );
    lines.extend(section(
        &[&["JOB", "QUEUE"][..], &states].concat(),
        job_rows.into_iter(),
    ));
    lines
}

async fn print_pending_reasons(queue: &Queue, output: &Output) -> Result<(), Error> {
    for pending_reason in queue.pending_reasons().await? {
        output.message(&pending_reason.to_string());
    }
    Ok(())
}

fn counts_as_json(queue: &QueueInfo) -> Value {
    let mut object = json::with(json!({ "queue": queue.name }), views::Queue::from(queue));
    object.as_object_mut().map(|all| all.shift_remove("name"));
    object
}

/// Formats a table below an empty line, if it has rows.
fn section(header: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Vec<String> {
    match table(header, rows) {
        lines if lines.len() > 1 => [vec![String::new()], lines].concat(),
        _ => Vec::new(),
    }
}

fn worker_row(worker: &WorkerInfo) -> Vec<String> {
    let numbers =
        [worker.slots as u64, worker.finished, worker.failed].map(|count| count.to_string());
    [worker.name.clone()].into_iter().chain(numbers).collect()
}

fn task_row(client: &Client, task: &TaskInfo) -> Vec<String> {
    let mut row = vec![task.id.clone(), show::input(task, terminal::task)];
    if let Some(verdict) = &task.verdict {
        let error = task
            .errors
            .last()
            .map(|error| terminal::last_line(error) + ": ");
        row.push(format!("{}{verdict}", error.unwrap_or_default()));
        return row;
    }
    if matches!(task.state, TaskState::Running | TaskState::Done) {
        row.push(terminal::duration(task.duration.unwrap_or_default()));
        let worker = task.describe_worker(|key| short_name(client, key));
        row.push(worker.unwrap_or_default());
    }
    row.push(match (task.state, task.errors.last()) {
        (TaskState::Failed | TaskState::Scheduled, Some(error)) => terminal::last_line(error),
        _ => terminal::last_line(&task.report),
    });
    row
}
