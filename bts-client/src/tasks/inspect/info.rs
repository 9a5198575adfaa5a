//! The user-facing description of one task.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bts_core::ids::PublicKey;

use super::found::Found;
use crate::access::now_ms;
use crate::large::reference::is_reference;
use crate::tasks::checked::{DISPUTED, Tally, Verdict};
use crate::tasks::record::bundle::Bundle;
use crate::tasks::record::parts::Layout;
use crate::tasks::record::{
    CANCELLED, FailureReason, Form, Group, PLACES_PER_MS, Priority, Status, Task, TaskState, Terms,
    batch,
};
use crate::tasks::store::latch::Dependencies;
use crate::tasks::store::presence::describe_worker;
use crate::tasks::store::{Queue, Stored};
use crate::tuple::Field;
use crate::value::untyped;

/// The details of a task, as written by its submitter and its workers. Times come from the clocks
/// of those clients.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TaskInfo {
    /// The [id](crate::tasks::Tasks::task) of the task. The id of another submitter's task begins
    /// with `CLIENT/`.
    pub id: String,
    /// The state of the task.
    pub state: TaskState,
    /// Why the task has no result, if it failed or was cancelled.
    pub reason: Option<FailureReason>,
    /// The priority of the task.
    pub priority: Priority,
    /// The name of the task's [job](crate::tasks::Tasks::map_job).
    pub job: Option<String>,
    /// The value that was pushed, unless it is large. For a batch of `map`, its first input.
    pub input: Option<Field>,
    /// The number of inputs: 1, except for a batch of `map`.
    pub inputs: u32,
    /// The input files, unless the input is large.
    pub files: Vec<PathBuf>,
    /// The names and patterns of the files to return, unless the input is large.
    pub returns: Vec<PathBuf>,
    /// The client that pushed the task. This field cannot be forged.
    pub submitter: PublicKey,
    /// The number of attempts that failed, succeeded, or are running.
    pub attempts: u32,
    /// How often a worker stopped responding while it held the task.
    pub lost_claims: u32,
    /// The self-reported name of the latest worker: `CLIENT@HOST:PID/NUMBER`. Not verified.
    pub worker: Option<String>,
    /// The client that claimed, finished or cancelled the task. This field cannot be forged. The
    /// author is unknown if another client wrote the latest version, unless the task has finished
    /// and [names its workers](crate::tasks::Tasks::with_workers).
    pub author: Option<PublicKey>,
    /// The only clients that may change the task, if it names its workers.
    pub workers: Option<Vec<PublicKey>>,
    /// When the task was pushed or last retried.
    pub pushed: SystemTime,
    /// When a scheduled task becomes available to workers.
    pub due: Option<SystemTime>,
    /// When the latest attempt began.
    pub started: Option<SystemTime>,
    /// When the task finished, or its latest attempt failed.
    pub ended: Option<SystemTime>,
    /// How long the latest attempt took, or has taken so far.
    pub duration: Option<Duration>,
    /// Whether a running task may still wait for a slot of its worker. The worker reports the start
    /// with its next renewal, which corrects `started` and `duration`.
    pub is_prefetched: bool,
    /// The errors of the last ten attempts, oldest first.
    pub errors: Vec<String>,
    /// What the latest attempt [reported](crate::tasks::Attempt::report), or why a worker declined
    /// the task.
    pub report: String,
    /// The dependencies of a blocked task that are not known to be done, unless it has dozens.
    pub after: Vec<String>,
    /// The answers so far, if the task is [checked](crate::tasks::Tasks::checked).
    pub verdict: Option<Verdict>,
}

impl TaskInfo {
    /// Describes the latest worker for display: by its self-reported name if that name begins with
    /// the name of the [author](Self::author), and otherwise by both names. `name_of` returns the
    /// name of a client.
    pub fn describe_worker(&self, name_of: impl Fn(PublicKey) -> String) -> Option<String> {
        let author = self.author.map(name_of);
        match &self.worker {
            Some(reported) => Some(describe_worker(author, reported)),
            None => author,
        }
    }
}

impl Found {
    pub(crate) fn info(self, queue: &Queue) -> TaskInfo {
        let (_, terms, input) = self.as_pushed();
        let manifest = Bundle::open(terms.form, input.clone())
            .ok()
            .and_then(|bundle| bundle.manifest);
        let mut info = match self {
            Self::Ordinary(stored) => of_ordinary(queue, *stored),
            Self::Checked(tally) => of_checked(queue, &tally),
        };
        info.id = queue.qualify(info.submitter, &info.id);
        info.input = info.input.map(|input| untyped(&input).into_owned());
        if let Some(manifest) = manifest {
            info.files = manifest
                .files
                .keys()
                .map(|name| name.as_path().into())
                .collect();
            let returns = manifest.returns.iter();
            info.returns = returns
                .map(|wanted| wanted.pattern.as_str().into())
                .collect();
        }
        info
    }
}

fn of_ordinary(queue: &Queue, stored: Stored) -> TaskInfo {
    let task = &stored.task;
    let history = &task.history;
    let state = task.state();
    let is_active = matches!(state, TaskState::Running | TaskState::Done);
    let ended = history.ended.or((state == TaskState::Running).then(now_ms));
    let duration_ms = history
        .started
        .zip(ended)
        .map(|(from, to)| to.saturating_sub(from));
    TaskInfo {
        state,
        reason: task.failure_reason(),
        input: first_input(task.terms.form, &task.input),
        inputs: task.inputs(),
        attempts: history.failures.saturating_add(is_active.into()),
        lost_claims: task.lost_claims(),
        worker: Some(history.worker.clone()).filter(|worker| !worker.is_empty()),
        author: stored
            .worker()
            .filter(|_| state.is_finished() || !history.worker.is_empty()),
        workers: stored.access.take.clone(),
        due: history
            .due
            .filter(|_| state == TaskState::Scheduled)
            .map(time),
        started: history.started.map(time),
        ended: history.ended.map(time),
        duration: duration_ms.map(Duration::from_millis),
        is_prefetched: matches!(task.status, Status::Running(claim) if !claim.counts),
        errors: history.errors.clone(),
        report: history.report.clone(),
        after: unfinished_dependencies(queue, task),
        ..new(&task.id, &task.terms, stored.submitter(), history.place)
    }
}

fn of_checked(queue: &Queue, tally: &Tally) -> TaskInfo {
    let task = &tally.entry.task;
    let reason = task.failure_reason();
    let error = reason.map(|reason| match reason {
        FailureReason::Cancelled => CANCELLED,
        _ => DISPUTED,
    });
    TaskInfo {
        state: task.state(),
        reason,
        input: first_input(task.terms.form, &task.input),
        errors: error.into_iter().map(String::from).collect(),
        verdict: Some(tally.verdict(queue)),
        ..new(
            &task.id,
            &task.terms,
            tally.entry.submitter(),
            task.roster.round.place,
        )
    }
}

/// Returns the details of a task that was just pushed.
fn new(id: &str, terms: &Terms, submitter: PublicKey, place: u64) -> TaskInfo {
    TaskInfo {
        id: id.into(),
        state: TaskState::Waiting,
        reason: None,
        priority: terms.priority,
        job: match &terms.group {
            Some(Group::Job(name)) => Some(name.clone()),
            _ => None,
        },
        input: None,
        inputs: 1,
        files: Vec::new(),
        returns: Vec::new(),
        submitter,
        attempts: 0,
        lost_claims: 0,
        worker: None,
        author: None,
        workers: None,
        pushed: time(place / PLACES_PER_MS),
        due: None,
        started: None,
        ended: None,
        duration: None,
        is_prefetched: false,
        errors: Vec::new(),
        report: String::new(),
        after: Vec::new(),
        verdict: None,
    }
}

fn first_input(form: Form, input: &Field) -> Option<Field> {
    match form {
        _ if is_reference(input) => None,
        Form::Value => Some(input.clone()),
        Form::Batch(_) | Form::Files => batch::unpack(input)?.into_iter().next()?.ok(),
        Form::Parts(_) => Layout::unpack(input)?.parts.into_iter().next(),
    }
}

pub(crate) fn unfinished_dependencies(queue: &Queue, task: &Task) -> Vec<String> {
    let list = Dependencies::parse(&task.dependencies).map(|dependencies| dependencies.list);
    let list = list
        .filter(|_| task.state() == TaskState::Blocked)
        .unwrap_or_default();
    let left = list.into_iter().take(task.history.dependencies_left);
    left.map(|dependency| queue.qualify(dependency.submitter, &dependency.id))
        .collect()
}

fn time(unix_ms: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(unix_ms.min(1 << 46))
}
