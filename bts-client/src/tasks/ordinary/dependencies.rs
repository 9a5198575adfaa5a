//! Task dependencies: makes new tasks wait for other tasks, by means of
//! [latches](crate::tasks::store::latch).

use futures_util::{StreamExt, TryStreamExt, stream};

use crate::error::Error;
use crate::runtime::calls;
use crate::tasks::record::{Event, Status, Task, TaskState};
use crate::tasks::store::latch::{Awaited, Dependencies, Progress};
use crate::tasks::store::{Applied, CONCURRENT, Queue, Stored};
use crate::tuple::Field;

/// Limits the list of dependencies, so that workers can decode it.
const DEPENDENCIES_MAX: usize = 40_000;

/// The dependencies of the tasks of one push.
#[derive(Debug)]
pub(crate) enum Prerequisites {
    None,
    /// The encoded list, its length, and the status in which the tasks begin.
    Some(Field, usize, Status),
}

/// The status of a dependency just after it was marked as awaited.
enum Marked {
    Done,
    Unfinished(Awaited),
    Failed(Awaited),
}

impl Prerequisites {
    pub(crate) fn apply(&self, task: &mut Task) {
        if let Self::Some(list, length, status) = self {
            task.dependencies = list.clone();
            task.history.dependencies_left = *length;
            task.status = status.clone();
        }
    }
}

/// Marks these tasks as awaited. `are_shared` says whether more than one task will wait for them.
pub(crate) async fn await_all(
    queue: &Queue,
    tasks: Vec<Stored>,
    are_shared: bool,
) -> Result<Prerequisites, Error> {
    // Validate everything before the first write.
    if tasks.len() > DEPENDENCIES_MAX {
        let reason = format!("a task can wait for at most {DEPENDENCIES_MAX} others");
        return Err(Error::invalid("dependency")(reason));
    }
    for stored in &tasks {
        check(queue, stored)?;
    }
    let marking = stream::iter(tasks).map(|stored| mark(queue, stored));
    let marked: Vec<_> = marking
        .buffered(CONCURRENT)
        .inspect_ok(calls::progress_every(CONCURRENT))
        .try_collect()
        .await?;
    let mut list = Vec::new();
    let mut failed = Vec::new();
    for dependency in marked {
        match dependency {
            Marked::Done => {}
            Marked::Unfinished(awaited) => list.push(awaited),
            Marked::Failed(awaited) => failed.push(awaited),
        }
    }
    // Workers check the last dependency first.
    let status = match (failed.is_empty(), list.last()) {
        (false, _) => Status::Waiting,
        (true, Some(last)) => Status::Blocked(last.latch.clone()),
        (true, None) => return Ok(Prerequisites::None),
    };
    list.extend(failed);
    let all = Dependencies { list, are_shared };
    Ok(Prerequisites::Some(all.to_field(), all.list.len(), status))
}

/// Fails if this client cannot trust the outcome of a task, or cannot mark the task as awaited.
fn check(queue: &Queue, stored: &Stored) -> Result<(), Error> {
    let checked = match stored.task.state() {
        _ if queue.access().take.is_some() && stored.access.take.is_none() => {
            Err("any client can finish it, so a task with named workers cannot wait for it: name its workers too".into())
        }
        TaskState::Done => queue.check_finisher(stored),
        _ if !queue.may_take(stored) => {
            Err("its access list does not let this client mark it as awaited".into())
        }
        _ => Ok(()),
    };
    checked.map_err(|why| unusable(&stored.task.id, &why))
}

async fn mark(queue: &Queue, mut stored: Stored) -> Result<Marked, Error> {
    if stored.task.state() == TaskState::Done {
        return Ok(Marked::Done);
    }
    let awaited = queue.write_latch(&stored).await?;
    // The client that finishes the task must see the latch, so a swap or a read must find the task
    // unfinished after this write.
    let mut is_fresh = false;
    loop {
        match queue.apply(&mut stored, &Event::Await).await? {
            Applied::Replaced => break,
            Applied::Impossible if is_fresh => break,
            Applied::Impossible | Applied::Stale | Applied::Removed => {}
        }
        match queue.current(&stored.version).await? {
            Some(later) => stored = later,
            None => return when_gone(queue, &awaited).await,
        }
        is_fresh = true;
    }
    Ok(match stored.task.state() {
        TaskState::Done => {
            check(queue, &stored)?;
            queue.remove_latch(&awaited).await?;
            Marked::Done
        }
        TaskState::Failed | TaskState::Cancelled => {
            queue.update_latches(stored).await?;
            Marked::Failed(awaited)
        }
        _ => Marked::Unfinished(awaited),
    })
}

/// Handles a dependency that was removed during the push. Its latch may prove that it succeeded.
async fn when_gone(queue: &Queue, awaited: &Awaited) -> Result<Marked, Error> {
    let progress = queue.progress_of(awaited).await?;
    queue.remove_latch(awaited).await?;
    match progress {
        Progress::Done => Ok(Marked::Done),
        _ => Err(Error::TaskGone {
            id: queue.qualify(awaited.submitter, &awaited.id),
            queue: queue.name.clone(),
            hint: None,
        }),
    }
}

fn unusable(id: &str, why: &str) -> Error {
    Error::invalid("dependency")(format!("{id}: {why}"))
}
