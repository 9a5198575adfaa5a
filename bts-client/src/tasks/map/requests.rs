//! The requests that `map` runs in the background.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};

use super::{Ended, WINDOW};
use crate::error::Error;
use crate::tasks::presence;
use crate::tasks::queue::Queue;
use crate::tasks::task::{Position, Task, TaskState};

/// How often `map` counts the slots of the workers.
const COUNT_SLOTS_EVERY: Duration = Duration::from_secs(2);

/// Pushes a task, waits for it, and removes it. Notes a worker with another command in `unexpected`.
pub(super) async fn run_once(
    queue: Queue,
    task: Task,
    unexpected: Arc<OnceLock<String>>,
) -> Result<Ended, Error> {
    match task.is_checked() {
        true => drop(Box::pin(queue.push_once(task.clone())).await?),
        false => drop(queue.write(task.clone(), false).await?),
    }
    let (id, is_checked) = (task.id.clone(), task.is_checked());
    let ended = queue.until_ended(&task).await?;
    let Some(mut finished) = ended.filter(|it| it.task.spec.nonce == task.spec.nonce) else {
        return Ok((id, None, None));
    };
    if unexpected.get().is_none()
        && let Some(worker) = unexpected_worker(&queue, &finished.task).await?
    {
        unexpected.get_or_init(|| worker);
    }
    let (mut task, mut verdict) = (finished.task.clone(), None);
    let unreadable = |why| format!("cannot read the result: {why}");
    let output = match queue.check_result(&task) {
        _ if is_checked => {
            let ended = Box::pin(queue.agreed_result(finished.clone())).await?;
            verdict = ended.verdict;
            ended.result.map_err(|failed| failed.to_string())
        }
        _ if task.state != TaskState::Done => Ok(false.into()),
        Ok(()) => queue.download(&task.output).await?.map_err(unreadable),
        Err(why) => Err(unreadable(why)),
    };
    match output {
        Ok(output) => task.output = output,
        Err(why) => task = task.abandoned(&why),
    }
    match queue.replace(&mut finished, None).await {
        // Another client has protected the task. It is not this client's to remove then.
        Ok(_) | Err(Error::Refused { .. }) => Ok((id, Some(task), verdict)),
        Err(error) => Err(error),
    }
}

/// Returns the slots of the queue's workers and the quota of the client, again and again.
pub(super) fn slots_of(queue: Queue) -> BoxStream<'static, Result<(usize, u64), Error>> {
    let counts = stream::try_unfold(Duration::ZERO, move |pause| {
        let queue = queue.clone();
        async move {
            tokio::time::sleep(pause).await;
            let (workers, counts) = tokio::try_join!(
                presence::list(&queue.space, Some(&queue.name)),
                queue
                    .entries()
                    .count(presence::template(Some(&queue.name)), Vec::new()),
            )?;
            let serving = workers.iter().filter(|it| it.serves(queue.local_token));
            let slots = serving.map(|it| it.slots.min(WINDOW.1)).sum();
            Ok(Some(((slots, counts.quota_bytes), COUNT_SLOTS_EVERY)))
        }
    });
    counts.boxed()
}

/// Returns a worker that has finished this task, or one of its runs, with another command than the expected one.
async fn unexpected_worker(queue: &Queue, task: &Task) -> Result<Option<String>, Error> {
    if queue.command.is_none() {
        return Ok(None);
    }
    let worker_of = |task: &Task| {
        let has_run = task.state == TaskState::Done || task.notes.failures > 0;
        (has_run && task.notes.command != queue.command).then(|| task.notes.worker.clone())
    };
    if !task.is_checked() {
        return Ok(worker_of(task));
    }
    let runs = queue.template([(Position::After, Task::run_marker(&task.id))]);
    let mut runs = queue.list(runs).boxed();
    while let Some(run) = runs.try_next().await? {
        if let Some(worker) = worker_of(&run.task) {
            return Ok(Some(worker));
        }
    }
    Ok(None)
}
