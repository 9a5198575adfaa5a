//! Decides whether a claimed task runs now, and reads its input.

use futures_util::{StreamExt, stream};

use super::context::{Context, Scope, Wanted};
use crate::access::now_ms;
use crate::error::Error;
use crate::large::reference::Reference;
use crate::tasks::record::{Event, FailureReason, Fingerprint, Form, Parent, Task, batch};
use crate::tasks::store::Stored;
use crate::tasks::store::signal::Progress;
use crate::tuple::Field;

/// Number of dependencies that a worker reads at the same time.
const DEPENDENCIES_AT_ONCE: usize = 32;
/// The error of a task that a local worker has claimed, and that is not its own.
const IMITATED: &str = "another client has forged or changed the task";

/// A task that may run.
#[derive(Debug)]
pub(super) struct Ready {
    pub(super) inputs: Vec<Field>,
    /// That of the input, if the task is a run.
    pub(super) fingerprint: Option<Fingerprint>,
    /// The bytes of the input that the worker's client key pays for, because it has submitted the task.
    pub(super) pieces_bytes: u64,
}

/// Why a task does not run now.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// This worker cannot run it, for this reason.
    Declined(String),
    /// This event is to end the claim.
    Event(Event),
    Failed(Error),
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

pub(super) async fn prepare(worker: &Context, claimed: &Stored) -> Result<Ready, Obstacle> {
    let queue = worker.queue();
    let task = &claimed.task;
    check_origin(worker, claimed).await?;
    if task.has_dependencies() {
        Box::pin(check_dependencies(worker, task)).await?;
    }
    // The timer of a blocked task ignores its delay, and any client could have ended a timer.
    let was_blocked = task.has_dependencies() || task.run_of().is_some();
    let is_early = task.terms.not_before.is_some_and(|it| it > now_ms());
    if is_early && (was_blocked || queue.trusted.is_some()) {
        return Err(Obstacle::Event(Event::Postpone));
    }
    let input = match queue.download(&task.input).await? {
        Ok(parts) if task.terms.form == Form::Parts => {
            Box::pin(worker.parts.join(queue, &parts)).await?
        }
        input => input,
    };
    let input = input.map_err(Obstacle::Declined)?;
    if let Scope::Job {
        inputs, are_lines, ..
    } = &worker.setup.scope
    {
        let is_plain = task.terms.form == Form::Value && task.terms.is_line == *are_lines;
        if !is_plain || !inputs.contains(&Fingerprint::of(&input)) {
            // A failed run would count as this owner's answer.
            return Err(match task.run_of() {
                Some(_) => Obstacle::Declined("it is no input of this worker's job".into()),
                None => imitated(),
            });
        }
    }
    let is_own = |it: &Reference| it.author == queue.me() && claimed.submitter() == it.author;
    let own_reference = Reference::parse(&task.input).filter(is_own);
    Ok(Ready {
        fingerprint: task.run_of().map(|_| Fingerprint::of(&input)),
        pieces_bytes: own_reference
            .filter(|_| task.run_of().is_none())
            .map_or(0, |it| it.size),
        inputs: inputs_of(task, input).map_err(Obstacle::Declined)?,
    })
}

/// Returns whether the entry with which a task ends still wants it to run.
pub(super) async fn is_wanted(worker: &Context, claimed: &Stored) -> Result<bool, Error> {
    let queue = worker.queue();
    match &claimed.task.terms.parent {
        None => Ok(true),
        Some(Parent::Owner(entry)) => queue.has_owner(entry).await,
        Some(Parent::Task(..)) => {
            Ok(worker.setup.runs.is_wanted(queue, claimed).await? != Wanted::No)
        }
    }
}

/// Checks that the worker serves the submitter, and that the submitter still wants the task.
async fn check_origin(worker: &Context, claimed: &Stored) -> Result<(), Obstacle> {
    let queue = worker.queue();
    let task = &claimed.task;
    let wanted = match task.run_of() {
        Some(_) => worker.setup.runs.is_wanted(queue, claimed).await?,
        None => Wanted::Yes,
    };
    let checked = match wanted {
        Wanted::Yes => queue.check_claimed(claimed),
        Wanted::No => return Err(Obstacle::Event(Event::Remove)),
        Wanted::NotHere(why) => return Err(Obstacle::Declined(why)),
    };
    match worker.setup.scope.group() {
        None => checked.map_err(Obstacle::Declined)?,
        group if checked.is_err() || task.terms.group != group => return Err(imitated()),
        Some(_) => {}
    }
    // Any client could have kept a copy of a signed task.
    if let Some(Parent::Owner(entry)) = &task.terms.parent
        && queue.trusted.is_some()
        && !worker.has_seen_owner(entry).await?
    {
        return Err(Obstacle::Event(Event::Remove));
    }
    Ok(())
}

/// Goes through the list from its end, because the last dependency usually finishes last.
async fn check_dependencies(worker: &Context, task: &Task) -> Result<(), Obstacle> {
    let mut queue = worker.queue().clone();
    let verifies = queue.trusted.is_some();
    if task.history.dependencies_left == 0 && !verifies {
        return Ok(());
    }
    let failed = |error| Obstacle::Event(Event::Abort(FailureReason::Dependency, error));
    let Some(all) = queue.dependencies_of(task).await? else {
        return Err(failed("its dependencies cannot be read".into()));
    };
    queue.trusted = all.trusted.as_deref().filter(|_| verifies).map(Into::into);
    let left = task.history.dependencies_left.min(all.list.len());
    // Any client can change the history, so a worker that verifies signatures looks at the other dependencies too.
    let others = if verifies { left..all.list.len() } else { 0..0 };
    let order = Vec::from_iter((0..left).rev().chain(others.rev()));
    let read = |index: usize| {
        let reading = queue.progress_of(&all.list[index]);
        async move { (index, reading.await) }
    };
    let mut reads = stream::iter(order).map(read).buffered(DEPENDENCIES_AT_ONCE);
    while let Some((index, progress)) = reads.next().await {
        match progress? {
            Progress::Done => {}
            Progress::Unfinished(signal) => {
                return Err(Obstacle::Event(Event::Block(index + 1, signal)));
            }
            Progress::Failed(how) => {
                return Err(failed(format!(
                    "its dependency {} {how}",
                    all.list[index].id
                )));
            }
        }
    }
    Ok(())
}

fn inputs_of(task: &Task, input: Field) -> Result<Vec<Field>, String> {
    if !task.is_batch() {
        return Ok(vec![input]);
    }
    let items = batch::unpack(&input).unwrap_or_default().into_iter();
    let inputs = Vec::from_iter(items.map_while(Result::ok).take(task.inputs() as usize));
    match inputs.is_empty() {
        true => Err("the batch is malformed".into()),
        false => Ok(inputs),
    }
}

fn imitated() -> Obstacle {
    Obstacle::Event(Event::Abort(FailureReason::Invalid, IMITATED.into()))
}
