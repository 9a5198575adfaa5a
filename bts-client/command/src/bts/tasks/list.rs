//! `bts tasks ls`: counts and lists the tasks of a queue.

use std::time::SystemTime;

use bts_client::tasks::{TaskInfo, TaskState};

use super::Queue;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::value;

/// Maximum length of a task, a worker, a progress report or an error in the table, in characters.
const WIDTH: usize = 60;

pub(super) async fn run(queue: &Queue, output: &Output) -> Result<Exit, Failure> {
    let tasks = queue.list().await?;
    match output.json {
        true => {
            for task in &tasks {
                output.line(&as_json(task))?;
            }
        }
        false => output.lines(as_text(&tasks, SystemTime::now()))?,
    }
    Ok(Exit::Done)
}

/// Formats the number of tasks in each state, and a line for each task that runs or has failed.
fn as_text(tasks: &[TaskInfo], now: SystemTime) -> Vec<String> {
    let count = |name: &str| tasks.iter().filter(|task| state(task) == name).count();
    let counts = STATES.map(|name| format!("{} {name}", count(name)));
    let mut lines =
        vec![counts.join(", ") + "; tasks whose results were read are no longer in the queue"];
    for task in tasks {
        let details = match &task.state {
            TaskState::Running {
                worker,
                since,
                heartbeat,
                progress,
            } => {
                let ago = |time| now.duration_since(time).unwrap_or_default().as_secs();
                let progress = match progress.as_str() {
                    "" => String::new(),
                    text => format!(": {}", shortened(text)),
                };
                format!(
                    "{}, {} s, last heartbeat {} s ago{progress}",
                    shortened(worker),
                    ago(*since),
                    ago(*heartbeat)
                )
            }
            TaskState::Failed => match task.errors.last() {
                Some(error) => shortened(error),
                None => "unknown error".into(),
            },
            _ => continue,
        };
        let shown = shortened(&value::show(&task.task));
        lines.push(format!("{:8} {}  {shown}  {details}", state(task), task.id));
    }
    lines
}

const STATES: [&str; 5] = ["blocked", "waiting", "running", "finished", "failed"];

fn state(task: &TaskInfo) -> &'static str {
    STATES[match task.state {
        TaskState::Blocked { .. } => 0,
        TaskState::Waiting => 1,
        TaskState::Running { .. } => 2,
        TaskState::Finished => 3,
        TaskState::Failed => 4,
    }]
}

/// Shortens a text, and puts it on one line.
fn shortened(text: &str) -> String {
    let text = text.replace('\n', " ");
    match text.chars().count() > WIDTH {
        true => text.chars().take(WIDTH - 3).chain("...".chars()).collect(),
        false => text,
    }
}

fn as_json(task: &TaskInfo) -> String {
    let text = |text: &str| value::json(&text.into());
    let unix = |time: &SystemTime| {
        let time = time.duration_since(SystemTime::UNIX_EPOCH);
        time.unwrap_or_default().as_secs().to_string()
    };
    let mut fields = vec![
        ("id", text(&task.id)),
        ("task", value::json(&task.task)),
        ("state", text(state(task))),
    ];
    match &task.state {
        TaskState::Blocked { by } => fields.push(("by", text(by))),
        TaskState::Running {
            worker,
            since,
            heartbeat,
            progress,
        } => fields.extend([
            ("worker", text(worker)),
            ("since", unix(since)),
            ("heartbeat", unix(heartbeat)),
            ("progress", text(progress)),
        ]),
        _ => {}
    }
    if !task.errors.is_empty() {
        let errors: Vec<String> = task.errors.iter().map(|error| text(error)).collect();
        fields.push(("errors", format!("[{}]", errors.join(","))));
    }
    value::json_object(&fields)
}
