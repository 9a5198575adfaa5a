//! Checks whether a claimed task may run now, and downloads its input.

use std::sync::Arc;

use bts_core::file::Root;
use futures_util::{StreamExt, stream};

use crate::access::now_ms;
use crate::error::{Error, Unusable};
use crate::large::reference::Reference;
use crate::tasks::record::bundle::{Bundle, Inventory, Manifest};
use crate::tasks::record::manifest_entry::ManifestEntry;
use crate::tasks::record::{Event, FailureReason, Fingerprint, Form, Group, Parent, Task, batch};
use crate::tasks::store::Stored;
use crate::tasks::store::latch::Progress;
use crate::tasks::work::context::{ClaimScope, Context, Wanted};
use crate::tasks::work::parts::PendingInput;
use crate::tasks::work::workspace::Workspace;
use crate::tuple::Field;

/// Number of dependencies that a worker reads concurrently.
const DEPENDENCIES_AT_ONCE: usize = 32;

/// A task that may run.
#[derive(Debug)]
pub(super) struct Ready {
    pub(super) inputs: Vec<PendingInput>,
    /// The input files that count against the quota of the worker's client key, because this key
    /// submitted the task.
    pub(super) own_files: Vec<Root>,
    pub(super) record_context: RecordContext,
}

/// What the worker needs to record the outcome of an attempt.
#[derive(Debug)]
pub(super) struct RecordContext {
    /// The inventory of the input, which the run of a checked task signs with its result.
    pub(super) input: Option<Inventory>,
    pub(super) workspace: Option<Arc<Workspace>>,
}

/// Why a task does not run now.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// This worker cannot run the task, for this reason.
    Declined(String),
    /// The claim must end with this event.
    Event(Box<Event>),
    Failed(Error),
}

impl From<Event> for Obstacle {
    fn from(event: Event) -> Self {
        Self::Event(Box::new(event))
    }
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        match error {
            // The error may be specific to this worker's disk.
            Error::File { .. } => Self::Declined(error.to_string()),
            _ => Self::Failed(error),
        }
    }
}

impl From<Unusable> for Obstacle {
    fn from(unusable: Unusable) -> Self {
        match unusable {
            Unusable::Defect(why) => Self::Declined(why),
            Unusable::Failed(error) => Self::from(error),
        }
    }
}

pub(super) async fn prepare(worker: &Context, claimed: &Stored) -> Result<Ready, Obstacle> {
    let queue = worker.queue();
    let task = &claimed.task;
    check_origin(worker, claimed).await?;
    check_files(worker, claimed).map_err(Obstacle::Declined)?;
    check_code(worker, task).await?;
    if task.has_dependencies() {
        Box::pin(check_dependencies(worker, claimed)).await?;
    }
    // Check the delay again, because the timer of a blocked task ignores the delay. A worker that
    // trusts only some submitters always checks, because another client could have ended the timer
    // early.
    let was_blocked = task.has_dependencies() || task.run_of().is_some();
    let is_early = task
        .terms
        .not_before
        .is_some_and(|not_before| not_before > now_ms());
    if is_early && (was_blocked || queue.trusted.is_some()) {
        return Err(Obstacle::from(Event::Postpone));
    }
    let input = queue.input_of(&claimed.version, task.terms.form, &task.input);
    let input = input.await?;
    if !is_in_scope(worker, claimed, &input) {
        return Err(Obstacle::Declined(
            "the task is not an input of this worker's job".into(),
        ));
    }
    let inventory = task.run_of().map(|_| input.inventory());
    let workspace = match input.manifest {
        Some(manifest) => Some(Box::pin(workspace_for(worker, claimed, manifest)).await?),
        None => None,
    };
    let mut own_files = Vec::new();
    // Ignore the files of a job: they are all uploaded in advance, so leaving its tasks waiting
    // would free no quota.
    let is_of_job = matches!(task.terms.group, Some(Group::Job(_)));
    if claimed.submitter() == queue.me() && task.run_of().is_none() && !is_of_job {
        let large = Reference::parse(&task.input);
        let brought = workspace
            .iter()
            .flat_map(|workspace| workspace.manifest.files.values());
        own_files.extend(large.map(|reference| reference.root));
        own_files.extend(brought.filter_map(ManifestEntry::own_root));
    }
    Ok(Ready {
        inputs: inputs_of(worker, claimed, input.value).await?,
        own_files,
        record_context: RecordContext {
            input: inventory,
            workspace,
        },
    })
}

fn check_files(worker: &Context, claimed: &Stored) -> Result<(), String> {
    let queue = worker.queue();
    let submitter = claimed.submitter();
    let is_allowed = queue.accepts_files_of(submitter) || worker.settings.files_from_anybody;
    if is_allowed || claimed.task.terms.form != Form::Files {
        return Ok(());
    }
    Err(format!(
        "the task has files, which could run in place of the worker's own code: start the worker with `--trust {}`, or with `--files-from-anybody`",
        queue.name_of(submitter)
    ))
}

/// Checks that the worker runs the code that the task's map demands.
async fn check_code(worker: &Context, task: &Task) -> Result<(), Obstacle> {
    let (code, Some(wanted)) = (&worker.setup.code, &task.terms.recipe) else {
        return Ok(());
    };
    let decline = |what| {
        Err(Obstacle::Declined(format!(
            "the map has {what}: start the worker with the same, or give both the same label with --command (Rust and Python: `command`)"
        )))
    };
    if wanted.command.is_some() && wanted.command != code.command {
        return decline("another command");
    }
    if let Some(program) = &wanted.program {
        let own = Box::pin(worker.queue().programs_of(code, task.terms.form));
        if !own.await?.contains(program) {
            return decline("another version of the program, or of a file in its arguments");
        }
    }
    Ok(())
}

/// The local worker of a job runs only the inputs of that job.
fn is_in_scope(worker: &Context, claimed: &Stored, input: &Bundle) -> bool {
    let ClaimScope::Job(job) = &worker.setup.scope else {
        return true;
    };
    let terms = &claimed.task.terms;
    let is_alike = terms.form == job.form && terms.is_line == job.are_lines;
    let belongs = claimed.submitter() == job.submitter;
    belongs && is_alike && job.inputs.contains(&Fingerprint::of(&input.value))
}

async fn workspace_for(
    worker: &Context,
    claimed: &Stored,
    manifest: Manifest,
) -> Result<Arc<Workspace>, Obstacle> {
    // A receipt must show everything that the submitter chose.
    let has_attributes = |file: &ManifestEntry| file.is_executable || file.modified_ns.is_some();
    let has_hidden_choice = manifest.files.values().any(has_attributes)
        || (manifest.files.is_empty() && manifest.returns.is_empty());
    let is_checked = claimed.task.run_of().is_some();
    if is_checked && has_hidden_choice {
        return Err(Obstacle::Declined("the list of files is malformed".into()));
    }
    Ok(worker
        .workspaces
        .create(worker.queue(), manifest, is_checked)
        .await?)
}

/// Returns whether the task's parent (a heartbeat or a checked task) still wants the task to run.
pub(super) async fn is_wanted(worker: &Context, claimed: &Stored) -> Result<bool, Error> {
    let queue = worker.queue();
    match &claimed.task.terms.parent {
        None => Ok(true),
        Some(Parent::Heartbeat(entry)) => queue.has_heartbeat(entry).await,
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
    match wanted {
        Wanted::Yes if queue.trusted.is_none() => {}
        Wanted::Yes => queue
            .check_submitter(claimed.submitter())
            .map_err(Obstacle::Declined)?,
        Wanted::No => return Err(Obstacle::from(Event::Remove)),
        Wanted::NotHere(why) => return Err(Obstacle::Declined(why)),
    }
    // Any client could have prevented the task from expiring with its heartbeat.
    if let Some(Parent::Heartbeat(entry)) = &task.terms.parent
        && queue.trusted.is_some()
        && !worker.has_seen_heartbeat(entry).await?
    {
        return Err(Obstacle::from(Event::Remove));
    }
    Ok(())
}

/// Checks the dependencies in reverse order, because the last dependency usually finishes last.
async fn check_dependencies(worker: &Context, claimed: &Stored) -> Result<(), Obstacle> {
    let task = &claimed.task;
    let queue = worker.queue();
    let verifies = queue.trusted.is_some();
    if task.history.dependencies_left == 0 && !verifies {
        return Ok(());
    }
    let failed = |error| Obstacle::from(Event::Abort(FailureReason::Dependency, error));
    let Some(all) = queue.dependencies_of(claimed).await? else {
        return Err(failed("its dependencies cannot be read".into()));
    };
    let left = task.history.dependencies_left.min(all.list.len());
    // Any client can change the history, so a worker with trusted submitters also verifies the
    // dependencies that the history marks as done.
    let others = if verifies { left..all.list.len() } else { 0..0 };
    let order: Vec<_> = (0..left).rev().chain(others.rev()).collect();
    let read = |index: usize| {
        let reading = queue.progress_of(&all.list[index]);
        async move { (index, reading.await) }
    };
    let mut reads = stream::iter(order).map(read).buffered(DEPENDENCIES_AT_ONCE);
    while let Some((index, progress)) = reads.next().await {
        match progress? {
            Progress::Done => {}
            Progress::Unfinished(latch) => {
                return Err(Obstacle::from(Event::Block(index + 1, latch)));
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

async fn inputs_of(
    worker: &Context,
    claimed: &Stored,
    input: Field,
) -> Result<Vec<PendingInput>, Obstacle> {
    let task = &claimed.task;
    let mut inputs = match task.terms.form {
        Form::Value | Form::Files => return Ok(vec![PendingInput::Whole(input)]),
        // A run must execute exactly the stored input, because it signs the result for that input.
        _ if task.run_of().is_some() => Vec::new(),
        Form::Batch(_) => {
            let items = batch::unpack(&input).unwrap_or_default().into_iter();
            items
                .map_while(Result::ok)
                .map(PendingInput::Whole)
                .collect()
        }
        Form::Parts(_) => {
            let reading = worker.parts.read(worker.queue(), &claimed.version, &input);
            Box::pin(reading).await?
        }
    };
    inputs.truncate(task.inputs() as usize);
    if inputs.is_empty() {
        return Err(Obstacle::Declined("the inputs are malformed".into()));
    }
    Ok(inputs)
}
