//! The I/O for one task of a map or a job. The argument `tasks` has the settings of the map, and no
//! timeout.

use bts_core::message::FoundVersion;
use futures_util::TryStreamExt;

use super::results::{MapStatus, removed};
use super::submitter::{Destination, Queued, Report};
use crate::error::failed::Failed;
use crate::error::{Error, if_usable};
use crate::large::reference::referenced_bytes;
use crate::tasks::api::settings::Tasks;
use crate::tasks::checked::{self, Tally};
use crate::tasks::inspect::found::{Ended, Found, Intervention, Target, failure, or_failed};
use crate::tasks::local::files::Files;
use crate::tasks::local::scan::Scanned;
use crate::tasks::ordinary;
use crate::tasks::ordinary::parts::{Part, QuotaReservation};
use crate::tasks::ordinary::unique::Pushed;
use crate::tasks::record::bundle::{Bundle, changed_files};
use crate::tasks::record::parts::Layout;
use crate::tasks::record::tuple::Position;
use crate::tasks::record::{FailureReason, Group, Task, TaskState};
use crate::tasks::save::directories;
use crate::tasks::store::{Queue, Stored, charges, is_interrupted, is_temporary};
use crate::tuple::Field;

/// Returns the id of the task for this [input](crate::tasks::record::Recipe::input) of a job.
pub(super) fn id_in_job(name: &str, input: &str) -> String {
    format!("{name}:{input:.16}")
}

/// A preflight check before a task runs: returns why the outputs could not be saved at this
/// destination, if that is already known.
pub(super) async fn obstacle(
    queue: &Queue,
    destination: Destination,
) -> Result<Option<Failed>, Error> {
    if !queue.files.has_outputs() {
        return Ok(None);
    }
    let check = move |files: &Files| {
        let directories = destination
            .directory
            .and_then(|name| files.directories_of(&name));
        let names = match directories {
            Some([success, _]) => vec![success],
            None => files.output_names(&destination.input)?,
        };
        let saver = files.saver();
        let checked = names
            .iter()
            .try_for_each(|name| saver.check(&files.path_of(name)));
        Ok(checked.err().map(Failed::from))
    };
    queue.on_disk(check).await
}

/// Adds a task, with these parts as its input if there are any. Also returns the resources that an
/// ephemeral task needs until its removal.
pub(super) async fn push(
    tasks: &Tasks<Field, Field>,
    mut task: Task,
    parts: Option<Layout<Part>>,
) -> Result<(Queued, QuotaReservation), Error> {
    let queue = &tasks.queue;
    let files = queue.pack(&mut task, tasks.check.is_some()).await?;
    let holdings = match (&tasks.heartbeat, parts) {
        (Some(heartbeat), Some(parts)) => {
            let storing = heartbeat.parts.store(parts, queue, &heartbeat.entry);
            let (input, holdings) = Box::pin(storing).await?;
            task.input = input;
            holdings
        }
        (Some(heartbeat), None) => {
            let own = files.iter().filter_map(|file| file.packed.own_root());
            let bytes = own.map(|root| root.charged_bytes()).sum();
            heartbeat.parts.reserve_quota(queue, bytes).await?
        }
        (None, _) => QuotaReservation::default(),
    };
    if let (Some(Group::Job(name)), Some(recipe)) = (&task.terms.group, &task.terms.recipe) {
        task.id = id_in_job(name, &recipe.input);
    }
    loop {
        match Box::pin(write(tasks, &task, &files)).await {
            Err(error) if is_interrupted(&error) => {}
            // Retry, because ephemeral tasks free their quota as they end. The tasks of a job do
            // not.
            Err(error) if tasks.heartbeat.is_some() && is_temporary(&error) => {}
            Err(error) => return Err(error),
            Ok(target) => {
                let id = task.id;
                return Ok((Queued { id, target }, holdings));
            }
        }
    }
}

/// Converts an error of [`push`] to a failure of the inputs, if the error concerns only their task.
pub(super) fn failure_of_push(error: Error) -> Result<Failed, Error> {
    match error.reason() {
        reason @ (Error::File { .. } | Error::Invalid { .. } | Error::IdInUse { .. }) => {
            Ok(Failed::new(FailureReason::Invalid, reason.to_string()))
        }
        _ => Err(error),
    }
}

/// Waits for the end of a task, and saves the files for this input. Also returns the task's last
/// version, unless the task is gone.
pub(super) async fn collect(
    tasks: &Tasks<Field, Field>,
    target: &Target,
    destination: &Destination,
    news: &MapStatus,
) -> Result<(Report, Option<Found>), Error> {
    let queue = &tasks.queue.for_input(&destination.input)?;
    let finished = match target {
        Target::Ordinary(entry) => {
            let ended = ordinary::until_ended(queue, entry, tasks.terms.last_phase());
            ended.await?.map(Found::from)
        }
        Target::Checked(entry) => {
            let decided = Box::pin(Tally::until_decided(queue, entry));
            decided.await?.map(Found::from)
        }
        Target::Any | Target::AnyChecked => unreachable!("a submitter knows its entries"),
    };
    let mut is_saved = false;
    let mut ended = None;
    if let Some(finished) = &finished {
        let directory = destination.directory.as_deref();
        let collected = directories::collect(queue, finished, directory).await;
        is_saved = matches!(collected, Ok((_, true)));
        ended = or_failed(collected.map(|(ended, _)| ended))?;
    }
    let (Some(finished), Some(ended)) = (finished, ended) else {
        if let Some(heartbeat) = &tasks.heartbeat {
            heartbeat.check(queue).await?;
        }
        return Ok((Report::Whole(failure(removed())), None));
    };
    news.note_unread(queue, &finished, &ended).await?;
    // Only tasks that may be batched report their duration, so the submitter batches no others.
    let may_share = tasks.heartbeat.is_some() && queue.files.allows_batches();
    let report = match (&finished, ended.result) {
        (Found::Ordinary(stored), Ok(output)) if may_share => Report::Done(Box::new(Task {
            output,
            ..stored.task.clone()
        })),
        (_, Err(failed))
            if tasks.heartbeat.is_none()
                && Box::pin(is_lost(queue, &finished, &failed)).await? =>
        {
            tracing::warn!(
                task = finished.id(),
                "a result of the job is lost, or its files were saved elsewhere: {failed}"
            );
            // The success must stay unless a new task can replace it.
            match queue.check_files(vec![destination.input.clone()]).await {
                Err(error) => Report::Whole(failure(failure_of_push(error)?)),
                Ok(()) => match obstacle(queue, destination.clone()).await? {
                    Some(failed) => Report::Whole(failure(failed)),
                    None => Report::Lost(Ended {
                        result: Err(failed),
                        ..ended
                    }),
                },
            }
        }
        (_, result) if is_saved => Report::Saved(Ended { result, ..ended }),
        (_, result) => Report::Whole(Ended { result, ..ended }),
    };
    Ok((report, Some(finished)))
}

/// Returns whether a task has succeeded, but this failure shows that no reader can get its result.
async fn is_lost(queue: &Queue, finished: &Found, failed: &Failed) -> Result<bool, Error> {
    if finished.state() != TaskState::Done || failed.reason != FailureReason::Invalid {
        return Ok(false);
    }
    let deliveries = match finished {
        Found::Ordinary(stored) => vec![(**stored).clone()],
        Found::Checked(tally) => tally.all_runs(queue).await?,
    };
    let limit = queue.space.size_limit();
    let mut outputs = deliveries.into_iter().map(|stored| [stored.task.output]);
    Ok(outputs.all(|output| referenced_bytes(&output) <= limit))
}

/// Deletes the cluster's copies of a task's returned files, if the task is still in the state in
/// which the files were saved. The files of an attester that did not agree stay.
pub(super) async fn release(queue: &Queue, task: &Queued, state: TaskState) -> Result<(), Error> {
    // List first, so that the listing contains no charge of a later attempt.
    let listed = charges::list(queue, (Position::Id, task.id.as_str().into()));
    let listed: Vec<_> = listed.try_collect().await?;
    let found = task.target.find(queue, &task.id).await?;
    let saved = match found.filter(|found| found.state() == state) {
        Some(Found::Ordinary(stored)) => vec![stored.version],
        Some(Found::Checked(tally)) => tally.agreeing_runs(),
        None => Vec::new(),
    };
    let is_saved =
        |charge: &FoundVersion| saved.iter().any(|entry| charges::belongs_to(charge, entry));
    for charge in listed.into_iter().filter(is_saved) {
        let entries = queue.entries();
        match entries
            .compare_and_swap(&charge.id, charge.hash, None)
            .await
        {
            // The job lists its charges again later.
            Err(Error::Refused { .. } | Error::Forgotten) | Ok(_) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Removes a task. Knowing its last version saves a read.
pub(super) async fn remove(
    queue: &Queue,
    task: &Queued,
    known: Option<Found>,
) -> Result<(), Error> {
    let found = match known {
        Some(found) => Some(found),
        None => task.target.find(queue, &task.id).await?,
    };
    let Some(found) = found else {
        return Ok(());
    };
    match found.change(queue, |_| true, Intervention::Remove).await {
        // A task that is not removed here expires with its heartbeat, or is removed in the next
        // run. Another client may have protected the task.
        Err(Error::Refused { .. } | Error::Forgotten) | Ok(_) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes a task unless a worker holds or has held a claim on it. Returns whether it was removed.
pub(super) async fn withdraw(queue: &Queue, task: &Queued) -> Result<bool, Error> {
    let Some(found) = task.target.find(queue, &task.id).await? else {
        return Ok(false);
    };
    match found.change(queue, is_waiting, Intervention::Remove).await {
        Ok(is_removed) => Ok(is_removed == Some(true)),
        // Another client may have protected the task.
        Err(Error::Refused { .. }) => Ok(false),
        Err(Error::Forgotten) => Ok(task.target.find(queue, &task.id).await?.is_none()),
        Err(error) => Err(error),
    }
}

/// Returns false if a task is known to wait for a worker.
pub(super) async fn has_begun(queue: &Queue, task: &Queued) -> bool {
    let found = task.target.find(queue, &task.id).await;
    !matches!(found, Ok(Some(found)) if is_waiting(found.state()))
}

fn is_waiting(state: TaskState) -> bool {
    state < TaskState::Running
}

/// Writes a task idempotently: an existing task with the same id is an earlier push of this task.
async fn write(
    tasks: &Tasks<Field, Field>,
    task: &Task,
    files: &[Scanned],
) -> Result<Target, Error> {
    let queue = &tasks.queue;
    if let Some(check) = &tasks.check {
        return Ok(match checked::push(queue, check, task, files).await? {
            Pushed::New(entry) => Target::Checked(entry),
            Pushed::Existing(older) => Target::Checked(older.version),
        });
    }
    if tasks.heartbeat.is_some() {
        return Ok(Target::Ordinary(
            ordinary::write_ephemeral(queue, task, files).await?,
        ));
    }
    match ordinary::push_unique(queue, task, files).await? {
        Pushed::New(entry) => Ok(Target::Ordinary(entry)),
        Pushed::Existing(older) if is_same(queue, &older, task).await? => {
            Ok(Target::Ordinary(older.version))
        }
        Pushed::Existing(_) => {
            let reason = format!(
                "{} is in use for a task with another command, other files or other workers: resume the job again",
                task.id
            );
            Err(Error::invalid("id")(reason))
        }
    }
}

/// Returns whether a stored task of a job has the same recipe, files and access lists as `packed`.
async fn is_same(queue: &Queue, stored: &Stored, packed: &Task) -> Result<bool, Error> {
    let task = &stored.task;
    let then = queue.input_of(&stored.version, task.terms.form, &task.input);
    let then = if_usable(Box::pin(then).await)?;
    let now = Bundle::open(packed.terms.form, packed.input.clone()).ok();
    let has_same_files = then.zip(now).is_some_and(|(then, now)| {
        changed_files(then.manifest.as_ref(), now.manifest.as_ref()).is_empty()
    });
    let has_same_lists = stored.access.serves_for(&queue.access());
    Ok(has_same_files && has_same_lists && task.terms.recipe == packed.terms.recipe)
}
