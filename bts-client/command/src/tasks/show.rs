//! `bts tasks show`: prints what is known about one task.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bts_client::Client;
use bts_client::tasks::{Priority, TaskInfo, TaskState, Verdict, Vote};

use super::Queue;
use super::json;
use super::terminal::{counted, duration, indented};
use crate::authors::short_name;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::value;

/// The width of the column of names.
const NAMES_WIDTH: usize = 13;
/// Number of dependencies that the text names.
const AFTER_MAX: usize = 5;
/// Number of files that the text names for each attester.
const FILES_MAX: usize = 20;

pub(super) async fn run(
    client: &Client,
    queue: &Queue,
    id: &str,
    output: &Output,
) -> Result<Exit, Failure> {
    let task = queue.task(id).info().await?;
    if output.json {
        output.line(&serde_json::json!(json::task(client, &task)).to_string())?;
        return Ok(Exit::Done);
    }
    let mut rows = rows(client, &task, SystemTime::now());
    for (name, files) in [("returns", &task.returns), ("files", &task.files)] {
        let names: Vec<_> = files.iter().map(|file| file.to_string_lossy()).collect();
        if !names.is_empty() {
            rows.insert(2, (name, names.join("\n")));
        }
    }
    for (name, text) in rows {
        let text = format!("{name:NAMES_WIDTH$}{}", indented(&text, NAMES_WIDTH));
        output.lines(text.split('\n'))?;
    }
    Ok(Exit::Done)
}

/// Formats the input of a task with `show`, and adds the number of further inputs of a batch.
pub(crate) fn input(task: &TaskInfo, show: fn(&bts_client::Field) -> String) -> String {
    let first = task.input.as_ref().map_or("(a large value)".into(), show);
    match task.inputs {
        0 | 1 => first,
        inputs => format!("{first} and {} more", inputs - 1),
    }
}

fn rows(client: &Client, task: &TaskInfo, now: SystemTime) -> Vec<(&'static str, String)> {
    let between = |from, to: SystemTime| duration(to.duration_since(from).unwrap_or_default());
    let age = between(task.pushed, now);
    let submitter = short_name(client, task.submitter);
    let pushed = format!("{age} ago by {submitter}");
    if let Some(verdict) = &task.verdict {
        return checked_rows(task, verdict, pushed, now);
    }
    let priority = match task.priority {
        Priority::Low => Some("low"),
        Priority::Normal => None,
        Priority::High => Some("high"),
    };
    let more = if task.after.len() > AFTER_MAX {
        " ..."
    } else {
        ""
    };
    let after = task.after[..task.after.len().min(AFTER_MAX)].join(" ") + more;
    let lost = counted(task.lost_claims.into(), "time");
    let lost =
        (task.lost_claims > 0).then(|| format!("{lost}, by workers that stopped responding"));
    let reason = task.reason.filter(|_| task.state == TaskState::Failed);
    let name = |key| short_name(client, key);
    let names = |keys: &Vec<_>| {
        keys.iter()
            .copied()
            .map(name)
            .collect::<Vec<_>>()
            .join(", ")
    };
    let rows = [
        ("id", Some(task.id.clone())),
        ("task", Some(input(task, value::show))),
        ("state", Some(task.state.name().into())),
        (
            "reason",
            reason.map(|reason| reason.name().replace('_', " ")),
        ),
        ("job", task.job.clone()),
        ("priority", priority.map(String::from)),
        ("pushed", Some(pushed)),
        (
            "due",
            task.due.map(|due| format!("in {}", between(now, due))),
        ),
        ("after", Some(after)),
        ("attempts", Some(task.attempts.to_string())),
        ("lost", lost),
        ("workers", task.workers.as_ref().map(names)),
        ("worker", task.describe_worker(name)),
        ("signed by", task.author.map(name)),
        ("duration", task.duration.map(duration)),
    ];
    let errors = task
        .errors
        .iter()
        .map(|error| ("error", Some(error.clone())));
    let all = rows.into_iter().chain(errors);
    all.chain([("report", Some(task.report.clone()))])
        .filter_map(|(name, text)| Some((name, text.filter(|text| !text.is_empty())?)))
        .collect()
}

fn checked_rows(
    task: &TaskInfo,
    verdict: &Verdict,
    pushed: String,
    now: SystemTime,
) -> Vec<(&'static str, String)> {
    let deadline = UNIX_EPOCH + Duration::from_secs(verdict.deadline.min(u32::MAX.into()));
    let state = match (task.state, deadline.duration_since(now)) {
        _ if verdict.is_disputed => "failed: disputed".into(),
        (state, _) if state.is_finished() => state.name().into(),
        (state, Ok(left)) => format!("{}, with the deadline in {}", state.name(), duration(left)),
        (_, Err(_)) => "past its deadline; its submitter has not evaluated the answers yet".into(),
    };
    let mut rows = vec![
        ("id", task.id.clone()),
        ("task", input(task, value::show)),
        ("state", state),
        ("pushed", pushed),
        (
            "must agree",
            format!("{} of {}", verdict.agree, verdict.votes.len()),
        ),
    ];
    let width = verdict
        .votes
        .iter()
        .map(|vote| vote.name.len())
        .max()
        .unwrap_or(0);
    for vote in &verdict.votes {
        let state = vote.state.and_then(|state| match state {
            TaskState::Running => None,
            TaskState::Waiting => Some("waits for a worker of this attester"),
            _ => Some("starts later"),
        });
        let mut details = hashes(vote, &verdict.votes);
        details.extend(
            state
                .map(String::from)
                .into_iter()
                .chain(vote.error.clone()),
        );
        let text = format!(
            "{:width$}  {}",
            vote.name,
            indented(&details.join("\n"), width + 2)
        );
        rows.push((vote.stance.name(), text.trim_end().into()));
    }
    rows
}

/// Returns `sha256sum`-style lines for an attester's output and files. If attesters disagree, lists
/// only the parts that differ.
pub(crate) fn hashes<'a>(vote: &'a Vote, all: &'a [Vote]) -> Vec<String> {
    let Some(own) = parts_of(vote) else {
        return Vec::new();
    };
    let answers: Vec<_> = all.iter().filter_map(parts_of).collect();
    let differences = |other: &BTreeMap<&'a str, &'a str>| -> BTreeSet<_> {
        let names = own.keys().chain(other.keys()).copied();
        names
            .filter(|name| other.get(name) != own.get(name))
            .collect()
    };
    // The limit applies to each other answer separately, so that one answer cannot crowd out the
    // differences from the remaining answers.
    let mut shares: Vec<_> = answers.iter().map(differences).collect();
    if shares.iter().all(BTreeSet::is_empty) {
        shares = vec![own.keys().copied().collect()];
    }
    let names: BTreeSet<_> = shares
        .iter()
        .flat_map(|share| share.iter().take(FILES_MAX))
        .collect();
    let omitted = shares.iter().flatten().collect::<BTreeSet<_>>().len() - names.len();
    let line = |name: &&&str| format!("{:64}  {name}", own.get(**name).unwrap_or(&"(missing)"));
    let mut lines: Vec<_> = names.iter().map(line).collect();
    if omitted > 0 {
        lines.push(format!("and {omitted} more, which --json prints"));
    }
    lines
}

/// Returns the hashes of the output and of each file, if the attester has delivered.
fn parts_of(vote: &Vote) -> Option<BTreeMap<&str, &str>> {
    let output = ("/dev/stdout", vote.sha256.as_deref()?);
    let files = vote
        .files
        .iter()
        .map(|(name, hash)| (name.as_str(), hash.as_str()));
    Some(files.chain([output]).collect())
}
