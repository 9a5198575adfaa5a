//! Waits for one task, reads its result, and changes it.

use bts_core::ids::VersionId;
use bts_core::template::Origin;
use tokio::time::Instant;

use crate::config::Timeout;
use crate::entries::awaited::Polled;
use crate::error::failed::Failed;
use crate::error::{Error, Unusable, if_usable};
use crate::tasks::record::names::{Need, Return};
use crate::tasks::record::tuple::{self, Phase, Position};
use crate::tasks::record::{Event, FailureReason, Status, TaskState};
use crate::tasks::store::{Applied, Queue, Stored, recheck_after};
use crate::tuple::Field;

/// Waits until the task in this entry has finished, and thus reached this phase. Returns `None` if
/// the task was removed.
pub(crate) async fn until_ended(
    queue: &Queue,
    entry: &VersionId,
    phase: Phase,
) -> Result<Option<Stored>, Error> {
    let entries = queue.entries();
    entries.shared.check_process()?;
    let direct = entries.shared.awaited.direct();
    if direct.is_none() && entries.timeout == Timeout::Never {
        return Box::pin(until_watched(queue, entry, phase)).await;
    }
    let gone = async {
        let began = Instant::now();
        loop {
            queue.sleep(recheck_after(began.elapsed())).await;
            match queue.current(entry).await? {
                Some(open) if !open.task.is_finished() => {}
                found => return Ok(found),
            }
        }
    };
    tokio::select! {
        biased;
        finished = queue.until_in(entry, phase) => finished,
        gone = gone => gone,
    }
}

/// Works like [`until_ended`], with one watch for all tasks of the submitter in this queue.
async fn until_watched(
    queue: &Queue,
    entry: &VersionId,
    phase: Phase,
) -> Result<Option<Stored>, Error> {
    let fields = [
        (Position::Queue, queue.name.as_str().into()),
        (Position::Phase, phase.into()),
    ];
    let ended = tuple::template(fields).with_origin(Origin::Creator(*entry.origin()));
    let read = || async {
        Ok(match queue.current(entry).await? {
            Some(open) if !open.task.is_finished() => Polled::Pending,
            Some(finished) => Polled::Ready(finished),
            None => Polled::Removed,
        })
    };
    queue.entries().await_entry(ended, entry, read).await
}

/// Returns the result of a finished task, or `None` if the result was discarded, or was deleted
/// before the client had read its file.
pub(crate) async fn result_of(
    queue: &Queue,
    stored: &Stored,
) -> Result<Option<Result<Field, Failed>>, Error> {
    let entry = &stored.version;
    let task = &stored.task;
    if let Err(why) = queue.check_finisher(stored) {
        return Ok(Some(Err(Failed::new(FailureReason::Invalid, why))));
    }
    if let Some(reason) = task.failure_reason() {
        let mut failed = Failed::with_errors(reason, task.history.errors.clone());
        if task.output != false.into() {
            let left = Box::pin(queue.download_outcome(stored));
            let value = if_usable(left.await)?.map(|left| left.value);
            failed.output = value.filter(|value| *value != false.into()).map(Box::new);
        }
        return Ok(Some(Err(failed)));
    }
    if task.status != Status::Done {
        return Ok(None);
    }
    let reason = match output_of(queue, stored).await {
        Ok(result) => return Ok(Some(result)),
        Err(unusable) => unusable.into_defect()?,
    };
    if queue.current(entry).await?.is_none() {
        return Ok(None);
    }
    Err(Error::BadValue {
        name: format!("task {}", task.id),
        reason,
    })
}

/// Reads the output of a task that is done, and saves its files.
async fn output_of(queue: &Queue, stored: &Stored) -> Result<Result<Field, Failed>, Unusable> {
    let task = &stored.task;
    let output = queue.download_outcome(stored).await;
    if let Err(Unusable::Failed(error)) = output {
        return Err(Unusable::Failed(error));
    }
    let wanted = queue.wanted_files(&stored.version, (task.terms.form, &task.input));
    match (output, wanted.await) {
        (Ok(output), Ok(wanted)) => queue.unpack(output, &wanted).await,
        // A failure of the call takes precedence over a defect of the output.
        (_, Err(Unusable::Failed(error))) => Err(Unusable::Failed(error)),
        (Err(unusable), _) | (_, Err(unusable)) => Err(unusable),
    }
}

/// Saves the named outputs that exist in the partial output of a failed task. Returns the names of
/// the saved outputs.
pub(crate) async fn save_partial_output(
    queue: &Queue,
    failed: &Stored,
    names: Vec<(String, Need)>,
) -> Result<Vec<String>, Error> {
    let task = &failed.task;
    let left = queue.download_outcome(failed).await;
    let Some(left) = if_usable(left)?.filter(|left| left.manifest.is_some()) else {
        return Ok(Vec::new());
    };
    let is_left = |wanted: &Return| {
        let mut files = left.manifest.iter().flat_map(|list| list.files.keys());
        files.any(|file| wanted.pattern.covers(file))
    };
    let mut present = Vec::new();
    for name in names {
        let alone = queue.files.returning_only(std::slice::from_ref(&name));
        if alone.returns(&false.into())?.iter().any(is_left) {
            present.push(name);
        }
    }
    let queue = queue.with_files(queue.files.returning_only(&present));
    let saving = async {
        let input = (task.terms.form, &task.input);
        let wanted = queue.wanted_files(&failed.version, input).await?;
        queue.unpack(left, &wanted).await
    };
    let saved = saving.await;
    let saved = saved.map_err(|unusable| unusable.into_error(Error::invalid("task")))?;
    let id = task.id.clone();
    saved.map_err(|failed| Error::TaskFailed { id, failed })?;
    Ok(present.into_iter().map(|(name, _)| name).collect())
}

/// Applies an event to a task whose state passes `qualifies`. Returns whether the event was
/// applied, or `None` if the task was removed.
pub(crate) async fn change(
    queue: &Queue,
    mut stored: Stored,
    qualifies: impl Fn(TaskState) -> bool,
    event: &Event,
) -> Result<Option<bool>, Error> {
    while qualifies(stored.task.state()) {
        // The dependants must be notified of a success before the task is removed.
        let applied = match (event, queue.announce(&mut stored).await?) {
            (Event::Remove, applied @ (Applied::Removed | Applied::Stale)) => applied,
            _ => queue.apply(&mut stored, event).await?,
        };
        match applied {
            Applied::Impossible => break,
            Applied::Removed => return Ok(Some(true)),
            Applied::Replaced => {
                queue.announce(&mut stored).await?;
                if let Event::Retry(_) = event {
                    queue.update_latches(stored).await?;
                }
                return Ok(Some(true));
            }
            Applied::Stale => {}
        }
        match queue.current(&stored.version).await? {
            Some(later) => stored = later,
            None => return Ok(None),
        }
    }
    Ok(Some(false))
}
