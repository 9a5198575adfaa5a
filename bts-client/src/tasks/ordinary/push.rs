//! Writes new tasks.

use bts_core::content::NewTuple;
use bts_core::ids::VersionId;
use bts_core::message::FoundVersion;

use super::unique::{Candidate, Pushed, push_once};
use crate::access::now_ms;
use crate::error::{Error, Unusable};
use crate::large;
use crate::tasks::local::scan::Scanned;
use crate::tasks::record::bundle::changed_files;
use crate::tasks::record::tuple::{
    DEPENDENCIES_BYTES_MAX, FIELDS, INPUT_BYTES_MAX, PROPOSAL, Storage, with_proposed_access,
};
use crate::tasks::record::{Form, Task};
use crate::tasks::store::{Queue, Stored, is_temporary};
use crate::value::is_same_value;

/// Adds a task that has a new id, and returns a version of its entry.
pub(crate) async fn write(
    queue: &Queue,
    task: Task,
    files: &[Scanned],
) -> Result<VersionId, Error> {
    write_as(queue, task, files, Task::content).await
}

/// Works like [`write`], but retries after long pauses. An ephemeral task is kept until its
/// submitter removes it, so a read shows whether the write took effect.
pub(crate) async fn write_ephemeral(
    queue: &Queue,
    task: &Task,
    files: &[Scanned],
) -> Result<VersionId, Error> {
    loop {
        match write(queue, task.clone(), files).await {
            Err(error) if is_temporary(&error) => {}
            written => return written,
        }
        if let Some(written) = queue.find(queue.me(), &task.id).await? {
            return Ok(written.version);
        }
    }
}

/// Adds a task, unless this client key already has a task with the same id.
pub(crate) async fn push_unique(
    queue: &Queue,
    task: &Task,
    files: &[Scanned],
) -> Result<Pushed<Stored>, Error> {
    let new = Ordinary { queue, task, files };
    Box::pin(push_once(queue, &task.id, &new)).await
}

/// Whether a stored task is the one that this client wanted to push.
#[derive(Debug)]
pub(crate) enum Comparison {
    Same,
    /// The text says how the tasks differ.
    Different(String),
}

/// Compares a stored task with the task that this client wanted to push, which must not be
/// [packed](Queue::pack) yet.
pub(crate) async fn compare(
    queue: &Queue,
    stored: &Stored,
    new: &Task,
) -> Result<Comparison, Error> {
    let different = |why: &str| Ok(Comparison::Different(why.into()));
    let older = &stored.task;
    if !stored.access.serves_for(&queue.access()) {
        return different("the task has other workers or readers");
    }
    if older.terms.is_line != new.terms.is_line {
        return different("only one of the two inputs is a line");
    }
    if (older.terms.form == Form::Files) != (queue.files.form() == Form::Files) {
        return different("only one of the two tasks has files");
    }
    let input = queue.input_of(&stored.version, older.terms.form, &older.input);
    let then = match input.await {
        Ok(input) if is_same_value(&input.value, &new.input) => input.manifest,
        Ok(_) => return different("the task has another input"),
        Err(Unusable::Defect(why)) => {
            return different(&format!("the task cannot be read ({why})"));
        }
        Err(Unusable::Failed(error)) => return Err(error),
    };
    if then.is_some() {
        let files = queue.scan_input_files(&new.input, false).await?;
        let now = queue.manifest_of(&files, queue.files.returns(&new.input)?);
        if let Some(changed) = changed_files(then.as_ref(), Some(&now)).first() {
            return different(&format!("{changed} changed after the push"));
        }
    }
    Ok(Comparison::Same)
}

async fn write_as(
    queue: &Queue,
    mut task: Task,
    files: &[Scanned],
    content_of: fn(&Task, Storage<'_>) -> NewTuple,
) -> Result<VersionId, Error> {
    let access = queue.access();
    let fields = [
        (&mut task.input, INPUT_BYTES_MAX),
        (&mut task.dependencies, DEPENDENCIES_BYTES_MAX),
    ];
    let uploads = queue.upload(files, fields, &access).await?;
    let draft = queue.draft(task, access, content_of);
    large::write_task(queue.entries(), draft, uploads).await
}

struct Ordinary<'a> {
    queue: &'a Queue,
    task: &'a Task,
    files: &'a [Scanned],
}

impl Candidate for Ordinary<'_> {
    type Task = Stored;

    fn parse(&self, found: &FoundVersion) -> Option<Stored> {
        let verified = match found.tuple.0.first()? {
            kind if *kind == PROPOSAL.into() => self.queue.verify(&with_proposed_access(found)?),
            _ => self.queue.verify(found),
        };
        let stored = verified.ok()?;
        let is_own = stored.submitter() == self.queue.me();
        (is_own && stored.task.run_of().is_none()).then_some(stored)
    }

    async fn propose(&self) -> Result<VersionId, Error> {
        let Self { queue, task, files } = *self;
        let proposal = write_as(queue, task.clone(), files, Task::proposal).await?;
        let group = task.terms.group.as_ref();
        queue
            .bind(&task.id, &proposal, &queue.access(), group, FIELDS)
            .await?;
        Ok(proposal)
    }

    async fn accepted(&self, proposal: Stored) -> Result<NewTuple, Error> {
        Ok(proposal.task.content(Storage {
            access: &proposal.access,
            submitter: proposal.submitter(),
            size: 0,
            now: now_ms(),
        }))
    }
}
