//! Writes new tasks.

use bts_core::content::NewTuple;
use bts_core::ids::VersionId;
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Template};

use super::unique::{Candidate, Pushed, push_once};
use crate::access::now_ms;
use crate::error::Error;
use crate::large;
use crate::tasks::record::parcel::Parcel;
use crate::tasks::record::tuple::{
    DEPENDENCIES_BYTES_MAX, INPUT_BYTES_MAX, PROPOSAL, Position, Storage,
};
use crate::tasks::record::{Form, Task};
use crate::tasks::store::files::Scanned;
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

/// Works like [`write`], but outlasts long pauses. An owned task stays until its owner removes it, so a read shows whether the write
/// has happened.
pub(crate) async fn write_owned(
    queue: &Queue,
    task: &Task,
    files: &[Scanned],
) -> Result<VersionId, Error> {
    loop {
        match write(queue, task.clone(), files).await {
            Err(error) if is_temporary(&error) => {}
            written => return written,
        }
        let own = queue.with_id(&task.id);
        let own = own.with_origin(Origin::Creator(queue.me()));
        if let Some(found) = queue.entries().find(own, false).await? {
            return Ok(found.id);
        }
    }
}

/// Adds a task unless the queue has one with its id.
pub(crate) async fn push_unique(
    queue: &Queue,
    task: &Task,
    files: &[Scanned],
) -> Result<Pushed, Error> {
    Box::pin(push_once(queue.entries(), &Ordinary { queue, task, files })).await
}

/// Compares a stored task with one that this client wanted to push, and has not [packed](Queue::pack). The inner error says how they differ.
pub(crate) async fn check_same(
    queue: &Queue,
    older: &Task,
    new: &Task,
) -> Result<Result<(), String>, Error> {
    if let Err(why) = queue.check_task(older) {
        return Ok(Err(why));
    }
    if older.terms.is_line != new.terms.is_line {
        return Ok(Err("only one of the two inputs is a line".into()));
    }
    if (older.terms.form == Form::Files) != (queue.files.form() == Form::Files) {
        return Ok(Err("only one of the two tasks has files".into()));
    }
    let input = queue.download(&older.input).await?;
    match input.and_then(|it| Parcel::open(older.terms.form, it)) {
        Ok(input) if is_same_value(&input.value, &new.input) => {}
        Ok(_) => return Ok(Err("the task has another input".into())),
        Err(why) => return Ok(Err(format!("the task cannot be read ({why})"))),
    }
    // A job has its own rule for changed files.
    if new.terms.job_inputs.is_none()
        && let Some(changed) = queue.changed_file(older, &new.input).await?
    {
        return Ok(Err(format!(
            "the file {} has changed since its push",
            changed.name
        )));
    }
    Ok(Ok(()))
}

async fn write_as(
    queue: &Queue,
    mut task: Task,
    files: &[Scanned],
    content_of: fn(&Task, Storage<'_>) -> NewTuple,
) -> Result<VersionId, Error> {
    let access = &queue.entries().options.access;
    let input = queue.upload(&mut task.input, INPUT_BYTES_MAX, access);
    let mut uploads = Vec::from_iter(input.await?);
    uploads.extend(queue.upload_files(files, &access.read).await?);
    let dependencies = queue.upload(&mut task.dependencies, DEPENDENCIES_BYTES_MAX, access);
    uploads.extend(dependencies.await?);
    queue.sign_task(&mut task, access);
    let storage = Storage {
        access,
        submitter: queue.me(),
        size: 0,
        now: now_ms(),
    };
    large::write(queue.entries(), content_of(&task, storage), uploads).await
}

struct Ordinary<'a> {
    queue: &'a Queue,
    task: &'a Task,
    files: &'a [Scanned],
}

impl Candidate for Ordinary<'_> {
    type Proposal = Stored;

    fn proposals(&self) -> Template {
        let id = (Position::Id, self.task.id.as_str().into());
        self.queue.tasks([(Position::Kind, PROPOSAL.into()), id])
    }

    fn parse(&self, proposal: &FoundVersion) -> Option<Stored> {
        let stored = Stored::of(proposal).ok();
        stored.filter(|it| it.task.run_of().is_none())
    }

    async fn propose(&self) -> Result<VersionId, Error> {
        write_as(self.queue, self.task.clone(), self.files, Task::proposal).await
    }

    async fn holder(&self) -> Result<Option<FoundVersion>, Error> {
        let template = self.queue.with_id(&self.task.id);
        self.queue.entries().find(template, false).await
    }

    async fn accepted(&self, proposal: Stored) -> Result<NewTuple, Error> {
        let content = proposal.task.content(Storage {
            access: &proposal.access,
            submitter: proposal.submitter(),
            size: 0,
            now: now_ms(),
        });
        Ok(match proposal.author == Some(self.queue.me()) {
            true => content,
            false => content.anonymous(),
        })
    }
}
