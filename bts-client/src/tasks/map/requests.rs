//! The I/O for one task of a map or a job. `tasks` has the terms of the map, and no timeout.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Instant;

use bts_core::codec;
use bts_core::ids::PublicKey;
use data_encoding::HEXLOWER;
use futures_util::TryStreamExt;
use sha2::{Digest, Sha256};

use super::results::{News, removed};
use super::submitter::{Destination, Queued, Removal, Report, Shortage};
use crate::error::Error;
use crate::failed::Failed;
use crate::large::reference::referenced_bytes;
use crate::tasks::api::settings::Tasks;
use crate::tasks::checked::{self, Tally};
use crate::tasks::inspect::found::{Ended, Found, Intervention, Target, failure, or_failed};
use crate::tasks::ordinary;
use crate::tasks::ordinary::parts::{Holdings, Part};
use crate::tasks::ordinary::unique::Pushed;
use crate::tasks::record::parcel::Parcel;
use crate::tasks::record::parts::Layout;
use crate::tasks::record::tuple::{Position, Stage};
use crate::tasks::record::{FailureReason, Form, Group, Task, TaskState, hash_of};
use crate::tasks::save::directories;
use crate::tasks::store::charges::{self, Stock};
use crate::tasks::store::files::{Files, Saving, Scanned};
use crate::tasks::store::presence::WorkerInfo;
use crate::tasks::store::{Queue, is_interrupted, is_temporary};
use crate::tasks::work::ClaimScope;
use crate::tuple::Field;

/// The id of a task of a job ends with this many bytes of a hash, in hexadecimal.
pub(super) const ID_HASH_BYTES: usize = 8;

/// Returns why the outputs for this destination could not be saved, as far as that is known before
/// its task runs.
pub(super) async fn obstacle(
    queue: &Queue,
    destination: Destination,
) -> Result<Option<Failed>, Error> {
    if !queue.files.has_outputs() {
        return Ok(None);
    }
    let mut obstacle = check_outputs(queue, destination.clone()).await?;
    // The ledger lacks the outputs of a directory that has moved. Reading their result adopts them.
    for older in destination.replaces.iter().rev() {
        if obstacle.is_some()
            && let Some(found) = older.target.find(queue, &older.id).await?
        {
            let saving = queue.with_saving(Saving::Again(queue.files.returns(&destination.input)?));
            let directory = destination.directory.as_deref();
            or_failed(Box::pin(directories::ended(&saving, &found, directory)).await)?;
            obstacle = check_outputs(queue, destination.clone()).await?;
        }
    }
    Ok(obstacle)
}

async fn check_outputs(queue: &Queue, destination: Destination) -> Result<Option<Failed>, Error> {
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

/// Adds a task, with these parts as its input if there are any. Also returns what an ephemeral task
/// needs until its removal.
pub(super) async fn push(
    tasks: &Tasks<Field, Field>,
    mut task: Task,
    parts: Option<Layout<Part>>,
) -> Result<(Queued, Holdings), Error> {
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
            let own = files.iter().filter(|file| !file.packed.is_shared);
            let bytes = own.map(|file| file.packed.root.charged_bytes()).sum();
            heartbeat.parts.room_for(queue, bytes).await?
        }
        (None, _) => Holdings::default(),
    };
    if let Some(Group::Job(name)) = &task.terms.group {
        task.id = format!("{name}:{}", hash_of_recipe(&task));
    }
    loop {
        match Box::pin(write(tasks, &task, &files)).await {
            Err(error) if is_interrupted(&error) => {}
            // Ephemeral tasks free their room as they end. Those of a job do not.
            Err(error) if tasks.heartbeat.is_some() && is_temporary(&error) => {}
            Err(error) => return Err(error),
            Ok(target) => {
                let id = task.id;
                return Ok((Queued { id, target }, holdings));
            }
        }
    }
}

/// Returns the failure of the inputs, if an error of [`push`] concerns only their task.
pub(super) fn failure_of_push(error: Error) -> Result<Failed, Error> {
    match error.reason() {
        reason @ (Error::File { .. } | Error::Invalid { .. } | Error::IdInUse { .. }) => {
            Ok(Failed::new(FailureReason::Invalid, reason.to_string()))
        }
        _ => Err(error),
    }
}

/// Waits for the end of a task, and saves the files for this input. Also returns its last version,
/// unless it is gone.
pub(super) async fn collect(
    tasks: &Tasks<Field, Field>,
    target: &Target,
    destination: &Destination,
    news: &News,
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
    let success = finished
        .as_ref()
        .filter(|found| found.state() == TaskState::Done);
    if let Some(success) = success.filter(|_| destination.declared.is_some())
        && !Box::pin(confirm(queue, success, destination)).await?
    {
        let why = "a file of --depends, or a directory above it, was touched during this run, so nobody knows which version the task has read: repeat the command, or accept the result with --keep-done; if the task itself writes there, such as Python into __pycache__, name only the files that it reads";
        let failed = Failed::new(FailureReason::Invalid, why.into());
        return Ok((Report::Whole(failure(failed)), None));
    }
    let command = tasks.command.as_ref().map(|command| command.latest());
    let directory = destination.directory.as_deref();
    let ended = match &finished {
        Some(finished) => news.read(queue, command, finished, directory).await?,
        None => None,
    };
    let (Some(finished), Some(ended)) = (finished, ended) else {
        if let Some(heartbeat) = &tasks.heartbeat {
            heartbeat.check(queue).await?;
        }
        return Ok((Report::Whole(failure(removed())), None));
    };
    // The submitter learns nothing about the time of other tasks, and so makes no batches of them.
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
                "a result of the job is lost: {failed}"
            );
            let result = Err(failed);
            Report::Lost(Ended { result, ..ended })
        }
        (_, result) => Report::Whole(Ended { result, ..ended }),
    };
    Ok((report, Some(finished)))
}

/// [Confirms](crate::tasks::record::Declared) a new result. If its declared files were touched,
/// invalidates it and returns false.
async fn confirm(queue: &Queue, success: &Found, destination: &Destination) -> Result<bool, Error> {
    let (input, now) = (destination.input.clone(), Instant::now());
    let declared = queue.on_disk(move |files| Ok(files.hash_of_declared(&input, now)));
    let after = declared.await?.ok().flatten();
    let readings = destination.declared.as_ref().zip(after);
    let is_done = |state| state == TaskState::Done;
    if !readings.is_some_and(|(before, after)| after.is_untouched_since(before)) {
        let success = success.clone();
        success
            .change(queue, is_done, Intervention::Invalidate)
            .await?;
        return Ok(false);
    }
    if let Found::Ordinary(_) = success {
        match success
            .clone()
            .change(queue, is_done, Intervention::Reuse)
            .await
        {
            // The next run confirms it.
            Err(Error::Refused { .. } | Error::Forgotten) | Ok(_) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(true)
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

/// Returns those of the workers that serve a job for which its tasks wait, because they lack room.
pub(super) async fn shortage(
    queue: &Queue,
    scope: &ClaimScope,
    serving: &[WorkerInfo],
) -> Result<Option<Shortage>, Error> {
    let name = queue.name_of(queue.me());
    let is_full = |worker: &WorkerInfo| worker.full_for.contains(&name);
    let mut has_waiting = false;
    if serving.iter().any(is_full) {
        let waiting = scope.list(queue, Position::Stage, Stage::Claimable);
        has_waiting = Box::pin(waiting.try_any(|_| ready(true))).await?;
    }
    let is_stuck = |worker: &WorkerInfo| worker.details.stuck_for.contains(&hash_of(queue.me().0));
    let lacks_room = |worker: &&WorkerInfo| (has_waiting && is_full(worker)) || is_stuck(worker);
    let short: Vec<_> = serving.iter().filter(lacks_room).collect();
    Ok((!short.is_empty()).then(|| Shortage {
        workers: short.iter().filter_map(|worker| worker.client).collect(),
        is_total: short.len() == serving.len(),
    }))
}

/// Removes what these workers store for some results of a job, and says so. Returns the number of
/// results that had any.
pub(super) async fn release(
    tasks: &Tasks<Field, Field>,
    workers: BTreeSet<PublicKey>,
    stock: Stock,
    ids: BTreeSet<String>,
) -> Result<u64, Error> {
    let Some(Group::Job(job)) = &tasks.terms.group else {
        unreachable!("only a job makes room");
    };
    let mut results = 0;
    for worker in workers {
        match charges::release(&tasks.queue, job, worker, stock, &ids).await {
            Ok(released) => results += released,
            // The next look shows what is left to do.
            Err(Error::Refused { .. } | Error::Forgotten) => {}
            Err(error) => return Err(error),
        }
    }
    match stock {
        _ if results == 0 => {}
        Stock::Outputs => tracing::warn!(
            "a worker lacks room, so job {job} has released the files of {results} results that are saved here; other hosts cannot collect these any more"
        ),
        Stock::Result => tracing::warn!(
            "no worker has room, so job {job} has removed {results} results that were out of date or collected; a later run repeats their inputs. A larger quota avoids this"
        ),
    }
    Ok(results)
}

/// Removes a task. Knowing its last version saves a read.
pub(super) async fn remove(
    queue: &Queue,
    task: &Queued,
    known: Option<Found>,
    removal: Removal,
) -> Result<(), Error> {
    let found = match known {
        Some(found) => Some(found),
        None => task.target.find(queue, &task.id).await?,
    };
    let Some(found) = found else {
        return Ok(());
    };
    let qualifies = |state| match removal {
        Removal::Always => true,
        Removal::UnlessDone => state != TaskState::Done,
        Removal::IfFailed => state == TaskState::Failed,
    };
    match found.change(queue, qualifies, Intervention::Remove).await {
        // A task that is not removed here ends with its heartbeat, or in the next run. Another
        // client may have protected it.
        Err(Error::Refused { .. } | Error::Forgotten) | Ok(_) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Removes a task unless a worker has it, or has had it. Returns whether it did.
pub(super) async fn withdraw(queue: &Queue, task: &Queued) -> Result<bool, Error> {
    let Some(found) = task.target.find(queue, &task.id).await? else {
        return Ok(false);
    };
    match found.change(queue, is_waiting, Intervention::Remove).await {
        Ok(is_removed) => Ok(is_removed == Some(true)),
        // Another client may have protected it.
        Err(Error::Refused { .. }) => Ok(false),
        Err(Error::Forgotten) => Ok(task.target.find(queue, &task.id).await?.is_none()),
        Err(error) => Err(error),
    }
}

/// Lets the time for which a result stays begin anew.
pub(super) async fn renew(queue: &Queue, task: &Queued) -> Result<(), Error> {
    if let Some(found) = task.target.find(queue, &task.id).await? {
        let is_done = |state| state == TaskState::Done;
        found.change(queue, is_done, Intervention::Reuse).await?;
    }
    Ok(())
}

/// Returns false if a task is known to wait for a worker.
pub(super) async fn has_begun(queue: &Queue, task: &Queued) -> bool {
    let found = task.target.find(queue, &task.id).await;
    !matches!(found, Ok(Some(found)) if is_waiting(found.state()))
}

fn is_waiting(state: TaskState) -> bool {
    state < TaskState::Running
}

/// A task that has the id already is an earlier push of the same one.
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
        Pushed::Existing(older) if older.task.terms.recipe == task.terms.recipe => {
            Ok(Target::Ordinary(older.version))
        }
        Pushed::Existing(_) => {
            let reason = format!("{} is in use for another task: remove it", task.id);
            Err(Error::invalid("id")(reason))
        }
    }
}

/// Covers the files as they were packed, so the id is right even if one has just changed.
fn hash_of_recipe(packed: &Task) -> String {
    let manifest = match packed.terms.form {
        Form::Files => Parcel::open(Form::Files, packed.input.clone()).ok(),
        _ => None,
    };
    let files = manifest.and_then(|parcel| parcel.manifest).map(|list| {
        let sent = list.files.into_iter();
        let sent: Vec<_> = sent.map(|(name, file)| (name, file.version())).collect();
        (sent, list.returns)
    });
    let recipe = packed.terms.recipe.as_ref();
    let recipe = recipe.map(|recipe| {
        (
            &recipe.input,
            recipe.command,
            &recipe.declared,
            recipe.round,
        )
    });
    HEXLOWER.encode(&Sha256::digest(codec::encode(&(recipe, files)))[..ID_HASH_BYTES])
}
