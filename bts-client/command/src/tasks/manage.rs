//! `bts tasks cancel`, `retry`, `rm` and `clear`.

use bts_client::Error;
use futures_util::{StreamExt, stream};
use serde_json::json;

use super::terminal::counted;
use super::{Queue, print_hint};
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Number of tasks that are changed at the same time.
const CONCURRENT: usize = 64;

#[derive(Clone, Copy)]
pub(super) enum Intervention {
    Cancel,
    Retry,
    Remove,
}

/// The effect of a change on one task.
enum Effect {
    Changed,
    /// The task is in the wrong state. The text explains why.
    Unchanged(String),
}

impl Intervention {
    /// Changes all eligible tasks, and reports the other tasks.
    pub(super) async fn apply(
        self,
        queue: &Queue,
        ids: &[String],
        output: &Output,
    ) -> Result<Exit, Failure> {
        let changes = stream::iter(ids).map(|id| self.apply_to(queue, id));
        let mut changes = changes.buffered(CONCURRENT);
        let (mut changed, mut is_any_gone) = (0, false);
        while let Some(change) = changes.next().await {
            match change {
                Ok(Effect::Changed) => changed += 1,
                Ok(Effect::Unchanged(why)) => output.message(&why),
                Err(gone @ Error::TaskGone { .. }) => {
                    output.message(&gone.to_string());
                    is_any_gone = true;
                }
                // Concurrent changes of other tasks may have taken effect.
                Err(error) if ids.len() > 1 => {
                    return Err(error.after_write().into());
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.print_count(changed, output)?;
        Ok(if is_any_gone {
            Exit::Usage
        } else {
            Exit::found(changed == ids.len() as u64)
        })
    }

    async fn apply_to(self, queue: &Queue, id: &str) -> Result<Effect, Error> {
        let task = queue.task(id);
        let (is_changed, why) = match self {
            Self::Cancel => (task.cancel().await?, "has finished already"),
            Self::Retry => (task.retry().await?, "has neither failed nor been cancelled"),
            Self::Remove => (task.remove().await?, "has not finished: cancel it first"),
        };
        if is_changed {
            return Ok(Effect::Changed);
        }
        let state = task.info().await?.state.name();
        Ok(Effect::Unchanged(format!("task {id} ({state}) {why}")))
    }

    fn print_count(self, number: u64, output: &Output) -> Result<(), Failure> {
        let verb = match self {
            Self::Cancel => "cancelled",
            Self::Retry => "retried",
            Self::Remove => "removed",
        };
        output.line(&if output.json {
            json!({ verb: number }).to_string()
        } else {
            format!("{} {verb}", counted(number, "task"))
        })
    }

    async fn report_all(
        self,
        queue: &Queue,
        number: u64,
        output: &Output,
    ) -> Result<Exit, Failure> {
        if number == 0 {
            print_hint(queue, output).await;
        }
        self.print_count(number, output).map(|()| Exit::Done)
    }
}

pub(super) async fn retry_all(queue: &Queue, output: &Output) -> Result<Exit, Failure> {
    let retried = queue.retry_failed().await?;
    Intervention::Retry.report_all(queue, retried, output).await
}

pub(super) async fn clear(queue: &Queue, all: bool, output: &Output) -> Result<Exit, Failure> {
    let removed = if all {
        queue.clear_all().await?
    } else {
        queue.clear().await?
    };
    if !all && let Ok(left @ 1..) = queue.info().await.map(|info| info.total()) {
        output.message(&format!(
            "the queue still has about {}; --all also removes those of other clients",
            counted(left, "task")
        ));
    }
    Intervention::Remove
        .report_all(queue, removed, output)
        .await
}

pub(super) async fn remove_job(queue: &Queue, job: &str, output: &Output) -> Result<Exit, Failure> {
    match queue.remove_job(job).await? {
        0 => {
            let name = queue.name();
            let message = format!(
                "queue {name:?} has no job {job:?}: `bts tasks ls` lists the jobs, and CLIENT/NAME names another client's job"
            );
            Err(Failure::new(Exit::Usage, message))
        }
        removed => {
            Intervention::Remove
                .report_all(queue, removed, output)
                .await
        }
    }
}
