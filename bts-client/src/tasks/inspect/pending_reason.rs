//! Pending reasons, as in Slurm: why tasks are not running.

use std::fmt;
use std::mem::discriminant;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt};

use super::counts;
use super::found::Found;
use super::info::unfinished_dependencies;
use crate::access::now_ms;
use crate::error::Error;
use crate::runtime::clock::uptime;
use crate::tasks::record::tuple::{Phase, Position, Stage};
use crate::tasks::record::{DECLINED, Resources, Status};
use crate::tasks::store::presence::{self, WorkerInfo};
use crate::tasks::store::{Queue, Stored};
use crate::tasks::work::ClaimScope;
use crate::tuple::Field;

/// Number of waiting tasks that are sampled to explain all waiting tasks.
const EXAMINED: usize = 64;
/// Maximum length of the dependency chain that a reader follows from a blocked task.
const CHAIN_MAX: usize = 8;

/// A pending reason: why a task is not running. `Display` gives one human-readable sentence. The
/// information comes from workers and submitters, and is not verified.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct PendingReason {
    /// The name of the queue.
    pub queue: String,
    /// The id of the task.
    pub task: String,
    /// Why the task is pending.
    pub cause: Cause,
}

/// The cause of a [`PendingReason`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// No worker serves the task.
    NoWorker {
        /// A [hint](crate::tasks::Tasks::hint) that the user may have meant another queue.
        hint: Option<String>,
    },
    /// The queue has workers, but no worker is both allowed by the task and trusts its submitter.
    NotServed {
        /// The name of the submitter.
        submitter: String,
        /// The names of the clients that may run the task. Empty if all clients may.
        workers: Vec<String>,
    },
    /// The task requires more cores or memory than any eligible worker has.
    TooLarge {
        /// The resource requirements of the task.
        needs: Resources,
        /// The capacity of the worker that comes closest.
        closest: Resources,
    },
    /// A worker declined the task, and no other worker has claimed the task yet.
    Declined {
        /// The name of the worker's client, if known. The name cannot be forged.
        client: Option<String>,
        /// The reason that the worker gave.
        reason: String,
    },
    /// The submitter's unread or retained results, and its retries, fill its share of the quota on every worker.
    QuotaFull {
        /// The name of the submitter.
        submitter: String,
    },
    /// The latest attempts of every worker failed, so the workers claim only one task at a time.
    WorkersFail,
    /// The task waits for other tasks.
    Dependencies {
        /// The ids of the dependencies that are not known to be done. Empty if there are dozens.
        tasks: Vec<String>,
    },
    /// The task waits for the end of its delay, or of the back-off after a failed attempt.
    Delay {
        /// The remaining time.
        left: Duration,
        /// The error of the latest attempt.
        error: Option<String>,
    },
}

/// Shows one sentence, without characters that could manipulate a terminal.
impl fmt::Display for PendingReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sentence = fmt::from_fn(|f| self.describe(f)).to_string();
        f.write_str(&crate::text::escape(&sentence))
    }
}

impl PendingReason {
    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { queue, task, cause } = self;
        let one_line = |text: &str| text.trim().replace('\n', " ");
        match cause {
            Cause::NoWorker { hint } => {
                let advice = hint.as_deref().unwrap_or("its tasks wait until one starts");
                write!(f, "queue {queue:?} has no worker; {advice}")
            }
            Cause::NotServed { submitter, workers } => {
                write!(
                    f,
                    "queue {queue:?} has no worker for task {task}: start one that trusts {submitter}"
                )?;
                match &workers[..] {
                    [] => Ok(()),
                    _ => write!(f, ", with the key of {}", workers.join(" or ")),
                }
            }
            Cause::TooLarge { needs, closest } => write!(
                f,
                "queue {queue:?}: no worker is large enough for a task that needs {needs}; the closest has {closest}: start a larger worker, or ask for less"
            ),
            Cause::Declined { client, reason } => {
                let of_client = client.as_ref().map(|name| format!(" of {name}"));
                write!(
                    f,
                    "a worker{} declined task {task}: {}",
                    of_client.unwrap_or_default(),
                    one_line(reason)
                )
            }
            Cause::QuotaFull { submitter } => write!(
                f,
                "queue {queue:?}: the tasks of {submitter} wait, because unread or kept results and retries fill its quota share on all workers: read the results with its key, remove them, push with `--keep-results 0`, or raise the quota"
            ),
            Cause::WorkersFail => write!(
                f,
                "queue {queue:?}: the latest attempts of all workers failed, so they take one task at a time"
            ),
            Cause::Dependencies { tasks } => match &tasks[..] {
                [] => write!(f, "task {task} waits for other tasks"),
                [only] => write!(f, "task {task} waits for task {only}"),
                [others @ .., last] => write!(
                    f,
                    "task {task} waits for task {last}, and for up to {} more",
                    others.len()
                ),
            },
            Cause::Delay { left, error } => {
                write!(f, "task {task} is due in {} s", left.as_secs_f64().ceil())?;
                let last_line = error
                    .as_ref()
                    .and_then(|error| error.trim().lines().next_back());
                last_line.map_or(Ok(()), |line| write!(f, ", after a failed attempt: {line}"))
            }
        }
    }
}

pub(crate) async fn of_task(queue: &Queue, found: Found) -> Result<Vec<PendingReason>, Error> {
    let tasks = match found {
        _ if found.state().is_finished() => return Ok(Vec::new()),
        Found::Ordinary(stored) => vec![*stored],
        Found::Checked(tally) => tally.all_runs(queue).await?,
    };
    explain(queue, &tasks).await
}

pub(crate) async fn of_scope(
    queue: &Queue,
    scope: &ClaimScope,
) -> Result<Vec<PendingReason>, Error> {
    let first = |count, position, field: Field| scope.list(queue, position, field).take(count);
    let mut tasks: Vec<_> = first(EXAMINED, Position::Stage, Stage::Claimable.into())
        .try_collect()
        .await?;
    if tasks.is_empty() {
        // Running tasks are listed first, and have no pending reason.
        tasks = first(1, Position::Phase, Phase::Open.into())
            .try_collect()
            .await?;
    }
    explain(queue, &tasks).await
}

/// Returns whether a worker leaves this client's tasks waiting for lack of quota.
pub(crate) async fn is_share_full(queue: &Queue) -> Result<bool, Error> {
    let me = queue.name_of(queue.me());
    let workers = presence::list(&queue.space, Some(&queue.name)).await?;
    let is_full = |worker: &WorkerInfo| worker.full_for.contains(&me);
    Ok(workers.iter().any(is_full))
}

/// Tells a program that only pushes why its tasks wait. Checks once a minute in each space.
pub(crate) async fn warn_if_share_is_full(queue: &Queue) {
    if !queue
        .entries()
        .should_warn("full share", uptime().as_secs() / 60)
    {
        return;
    }
    // Any client can make the list of workers long.
    let is_full = tokio::select! {
        biased;
        is_full = Box::pin(is_share_full(queue)) => is_full.unwrap_or(false),
        () = queue.sleep(Duration::from_secs(1)) => false,
    };
    if is_full {
        let submitter = queue.name_of(queue.me());
        let reason = PendingReason {
            queue: queue.name.clone(),
            task: String::new(),
            cause: Cause::QuotaFull { submitter },
        };
        tracing::warn!("{reason}");
    }
}

/// Returns the first pending reason for each kind of cause.
async fn explain(queue: &Queue, tasks: &[Stored]) -> Result<Vec<PendingReason>, Error> {
    if tasks.is_empty() {
        return Ok(Vec::new());
    }
    let workers = presence::list(&queue.space, Some(&queue.name)).await?;
    let mut pending_reasons = Vec::<PendingReason>::new();
    for stored in tasks.iter().chain(&end_of_chain(queue, &tasks[0]).await?) {
        let is_new = |cause: &Cause| {
            pending_reasons
                .iter()
                .all(|known| discriminant(&known.cause) != discriminant(cause))
        };
        let Some(mut cause) = cause_of(queue, stored, &workers).filter(is_new) else {
            continue;
        };
        if let Cause::NoWorker { hint } = &mut cause {
            *hint = Box::pin(counts::hint(queue)).await;
        }
        pending_reasons.push(PendingReason {
            queue: queue.name.clone(),
            task: queue.qualify(
                stored.submitter(),
                stored.task.run_of().unwrap_or(&stored.task.id),
            ),
            cause,
        });
    }
    Ok(pending_reasons)
}

/// Follows the dependencies of a blocked task, and returns the task at the end of the chain.
async fn end_of_chain(queue: &Queue, blocked: &Stored) -> Result<Option<Stored>, Error> {
    let mut last: Option<Stored> = None;
    for _ in 0..CHAIN_MAX {
        let dependant = last.as_ref().unwrap_or(blocked);
        let Some(id) = unfinished_dependencies(queue, &dependant.task).pop() else {
            break;
        };
        let (submitter, id) = queue.resolve("id", &id)?;
        let Some(dependency) = queue.find(submitter, id).await? else {
            break;
        };
        last = Some(dependency);
    }
    Ok(last)
}

fn cause_of(queue: &Queue, stored: &Stored, workers: &[WorkerInfo]) -> Option<Cause> {
    let task = &stored.task;
    let history = &task.history;
    let submitter = queue.name_of(stored.submitter());
    let in_group = |worker: &&WorkerInfo| worker.serves(task.terms.group.as_ref());
    let has_workers = workers.iter().any(|worker| in_group(&worker));
    let serving: Vec<_> = workers
        .iter()
        .filter(|worker| in_group(worker) && worker.may_take(stored))
        .collect();
    let too_large = too_large(stored, &serving);
    let is_stuck =
        |worker: &WorkerInfo| worker.name == history.worker && worker.details.waits_for_quota;
    Some(match task.status {
        Status::Blocked(_) => Cause::Dependencies {
            tasks: unfinished_dependencies(queue, task),
        },
        Status::Scheduled => Cause::Delay {
            left: Duration::from_millis(history.due.unwrap_or(0).saturating_sub(now_ms())),
            error: history.errors.last().cloned(),
        },
        Status::Running(_) if serving.iter().any(|worker| is_stuck(worker)) => {
            Cause::QuotaFull { submitter }
        }
        Status::Running(_)
        | Status::Done
        | Status::Discarded
        | Status::Failed(_)
        | Status::Cancelled => return None,
        _ if !has_workers => Cause::NoWorker { hint: None },
        _ if serving.is_empty() => {
            let named = stored.access.take.iter().flatten();
            let workers = named.map(|key| queue.name_of(*key)).collect();
            Cause::NotServed { submitter, workers }
        }
        _ if too_large.is_some() => return too_large,
        Status::Declined(_) => Cause::Declined {
            client: stored.worker().map(|key| queue.name_of(key)),
            reason: history.report.trim_start_matches(DECLINED).into(),
        },
        _ if serving
            .iter()
            .all(|worker| worker.full_for.contains(&submitter)) =>
        {
            Cause::QuotaFull { submitter }
        }
        _ if serving.iter().all(|worker| worker.is_failing) => Cause::WorkersFail,
        Status::Waiting | Status::Expired(_) => return None,
    })
}

fn too_large(stored: &Stored, serving: &[&WorkerInfo]) -> Option<Cause> {
    let needs = stored.task.needs();
    let closest = serving
        .iter()
        .map(|worker| worker.total())
        .max_by_key(|total| {
            let cores = total.cores.min(needs.cores);
            (needs.fits_into(*total), cores, total.memory)
        })?;
    (!needs.fits_into(closest)).then_some(Cause::TooLarge { needs, closest })
}
