//! Shows queues and tasks, and lets operators cancel, retry and remove tasks.

use std::collections::BTreeMap;
use std::future::ready;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bts_core::ids::PublicKey;
use futures_util::{Stream, StreamExt, TryStreamExt};
use serde_json::{Value, json};

use super::Tasks;
use super::checked::Verdict;
use super::error::TaskError;
use super::presence;
use super::queue::{CONCURRENT, Queue, Stored};
use super::results::Handle;
use super::task::{self, CANCELLED, Phase, Position, Priority, Task, TaskState};
use crate::calls;
use crate::error::Error;
use crate::large::reference::is_reference;
use crate::space::Space;
use crate::stream::ResultStream;
use crate::text::json::field_value;
use crate::tuple::Field;

/// The numbers of a queue's tasks and workers. Faulty replicas cannot move them outside the numbers of correct replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct QueueInfo {
    /// The name of the queue.
    pub name: String,
    /// The number of its [workers](Space::workers).
    pub workers: u64,
    tasks: [u64; TaskState::ALL.len()],
}

/// What is known about a task. Its submitter and its workers have written this, with the times of their own clocks.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct TaskInfo {
    /// The id of the task.
    pub id: String,
    /// The state of the task.
    pub state: TaskState,
    /// The priority of the task.
    pub priority: Priority,
    /// The value that was pushed, unless it is large. For a batch of `map`, its first input. For [parts](Tasks::push_parts), the first one.
    pub input: Option<Field>,
    /// The number of inputs: 1, except for a batch of `map`.
    pub inputs: u32,
    /// The client that pushed the task.
    pub submitter: PublicKey,
    /// The attempts that have failed, succeeded, or are running.
    pub attempts: u32,
    /// How often a worker stopped responding while it had the task.
    pub lost_claims: u32,
    /// The name that the latest worker gave itself: `CLIENT@HOST:PID/NUMBER`.
    pub worker: Option<String>,
    /// The client that holds the claim of a running task, or delivered the result of a done one. Nobody can forge this.
    pub author: Option<PublicKey>,
    /// When the task was pushed or last retried.
    pub pushed: SystemTime,
    /// When a scheduled task will wait for a worker.
    pub due: Option<SystemTime>,
    /// How long the latest attempt took, or has taken so far.
    pub duration: Option<Duration>,
    /// The errors of the last ten attempts, the latest last.
    pub errors: Vec<String>,
    /// What the latest attempt has [reported](super::Job::report), or why a worker has declined the task.
    pub report: String,
    /// The first of the dependencies that had not finished at the last check.
    pub after: Vec<String>,
    /// The answers so far, if the task is [checked](Tasks::checked).
    pub verdict: Option<Verdict>,
    /// The owner, if this is one run of a checked task. Lists and counts show each run as a task, with the id of the checked one.
    pub owner: Option<PublicKey>,
}

impl TaskInfo {
    /// Returns a JSON object with the names of these fields, but `task` for the input. Times are seconds, and dates are Unix time.
    /// `client` describes a client.
    pub fn to_json(&self, client: impl Fn(PublicKey) -> Value) -> Value {
        let unix = |time: SystemTime| time.duration_since(UNIX_EPOCH).unwrap_or_default();
        json!({
            "id": self.id,
            "state": self.state,
            "priority": self.priority,
            "task": self.input.as_ref().map(field_value),
            "inputs": self.inputs,
            "submitter": client(self.submitter),
            "attempts": self.attempts,
            "lost_claims": self.lost_claims,
            "worker": self.worker,
            "author": self.author.map(&client),
            "pushed": unix(self.pushed).as_secs_f64(),
            "due": self.due.map(|it| unix(it).as_secs_f64()),
            "duration": self.duration.map(|it| it.as_secs_f64()),
            "errors": self.errors,
            "report": self.report,
            "after": self.after,
            "verdict": self.verdict,
            "owner": self.owner.map(&client),
        })
    }
}

impl QueueInfo {
    /// Returns the number of tasks in a state.
    pub fn count(&self, state: TaskState) -> u64 {
        self.tasks[state as usize]
    }

    /// Returns the number of tasks in all states.
    pub fn total(&self) -> u64 {
        self.tasks.iter().sum()
    }
}

impl Space {
    /// Returns the queues that have tasks or workers, sorted by name. The time does not depend on the number of tasks.
    pub async fn queues(&self) -> Result<Vec<QueueInfo>, TaskError> {
        let by = vec![Position::Queue as u8, Position::State as u8];
        let (tasks, workers) = tokio::try_join!(
            self.entries.count(task::template([]), by),
            self.entries.count(presence::template(None), vec![1]),
        )?;
        let mut queues = BTreeMap::<_, QueueInfo>::new();
        for (fields, count) in tasks.groups.iter().chain(&workers.groups) {
            match fields.as_slice() {
                [Field::Text(name)] => queues.entry(name).or_default().workers = *count,
                [Field::Text(name), Field::Text(state)] => {
                    if let Some(state) = TaskState::named(state) {
                        queues.entry(name).or_default().tasks[state as usize] = *count;
                    }
                }
                _ => {}
            }
        }
        let named = |(name, info): (&String, QueueInfo)| QueueInfo {
            name: name.clone(),
            ..info
        };
        Ok(queues.into_iter().map(named).collect())
    }
}

impl<T, R> Tasks<T, R> {
    /// Returns the numbers of this queue's tasks and workers.
    pub async fn info(&self) -> Result<QueueInfo, TaskError> {
        let (name, all) = (self.name().to_owned(), self.queue.space.queues().await?);
        let found = all.into_iter().find(|it| it.name == name);
        Ok(found.unwrap_or(QueueInfo {
            name,
            ..QueueInfo::default()
        }))
    }

    /// Returns a question such as `did you mean "hashes"?`, if this queue has no tasks or no workers, and a queue with a similar
    /// name has them. Returns `None` if the replicas do not answer.
    pub async fn hint(&self) -> Option<String> {
        self.queue.hint().await
    }

    /// Lists the tasks in a state: waiting and scheduled ones in the order in which they will run, and finished ones from the
    /// oldest. The client reads a few hundred at a time, while the program reads the stream.
    pub fn list(&self, state: TaskState) -> ResultStream<TaskInfo> {
        self.described(self.queue.list(self.queue.in_state(state)))
    }

    /// Lists up to `limit` [checked](Self::checked) tasks that have ended, and as many that have not.
    pub fn first_checked(&self, limit: usize) -> ResultStream<TaskInfo> {
        let first = |phase| self.queue.list(self.queue.in_phase(phase)).take(limit);
        let listed = first(Phase::Decided).chain(first(Phase::Undecided));
        self.described(listed)
    }

    fn described(
        &self,
        listed: impl Stream<Item = Result<Stored, Error>> + Send + 'static,
    ) -> ResultStream<TaskInfo> {
        let queue = self.queue.clone();
        ResultStream::new(listed.try_filter_map(move |stored| {
            let queue = queue.clone();
            async move {
                match queue.describe(stored, false).await {
                    Err(Error::Unreadable { .. }) => Ok(None),
                    described => described,
                }
            }
        }))
    }

    /// [Retries](Handle::retry) all failed tasks, and returns their number.
    pub async fn retry_failed(&self) -> Result<u64, TaskError> {
        calls::run(async {
            let queue = &self.queue;
            // A listing could otherwise meet the same task again, after it has failed once more.
            let failed = queue.list(queue.in_state(TaskState::Failed));
            let is_foreign = |it: &Stored| it.task.is_checked() && !queue.has_submitted(it);
            let failed =
                failed.try_filter(|it| ready(it.task.run_of().is_none() && !is_foreign(it)));
            let ids: Vec<_> = failed.map_ok(|it| it.task.id).try_collect().await?;
            let retry = |id: String| async move {
                match queue.retry(&id).await {
                    // Another client's checked task has the same id.
                    Err(TaskError::NotSubmitter { .. }) => Ok(None),
                    retried => retried,
                }
            };
            let retries = futures_util::stream::iter(ids).map(retry);
            let count = |sum, changed| ready(Ok(sum + u64::from(changed == Some(true))));
            retries
                .buffer_unordered(CONCURRENT)
                .inspect_ok(|_| calls::note_progress())
                .try_fold(0, count)
                .await
        })
        .await
    }

    /// Removes all tasks that this client may take, whatever their state, and returns their number. Workers stop the running ones.
    pub async fn clear(&self) -> Result<u64, TaskError> {
        calls::run(async {
            let (entries, all) = (self.queue.entries(), self.queue.template([]));
            let mut removed = 0;
            // A listing can miss a task that is being swapped.
            while self.queue.may_take_any(all.clone()).await? {
                let own = entries
                    .list(all.clone())
                    .try_filter(|it| ready(entries.may_take(it)));
                let removals = own.map(|found| async move {
                    let found = found?;
                    entries.compare_and_swap(&found.id, found.hash, None).await
                });
                let count =
                    |sum, won: Option<_>| ready(Ok::<_, Error>(sum + u64::from(won.is_some())));
                removed += removals
                    .buffer_unordered(2 * CONCURRENT)
                    .inspect_ok(|_| calls::note_progress())
                    .try_fold(0, count)
                    .await?;
            }
            Ok(removed)
        })
        .await
    }
}

/// These methods fail with [`TaskError::Gone`] if the queue has no such task.
impl<R> Handle<R> {
    /// Returns what is known about the task.
    pub async fn info(&self) -> Result<TaskInfo, TaskError> {
        calls::run(async {
            let info = match self.queue.look_up(self.id()).await? {
                Some(found) => self.queue.describe(found, true).await?,
                None => None,
            };
            self.or_gone(info).await
        })
        .await
    }

    /// Makes the task fail, unless it has finished. Returns whether it did. A worker stops a running task when it next renews its
    /// claim.
    pub async fn cancel(&self) -> Result<bool, TaskError> {
        calls::run(async {
            let cancelled = |task: Task| Some(task.abandoned(CANCELLED));
            let changed = (self.queue).change(self.id(), |state| !state.is_finished(), cancelled);
            let changed = changed.await?;
            self.queue.wake_behind(self.id(), None).await?;
            self.or_gone(changed).await
        })
        .await
    }

    /// Returns the task to the queue with all its attempts, if it has failed. Returns whether it did. All owners run a checked
    /// task again, with a new deadline. The delay of the push still applies.
    pub async fn retry(&self) -> Result<bool, TaskError> {
        calls::run(async {
            let changed = self.queue.retry(self.id()).await?;
            self.or_gone(changed).await
        })
        .await
    }

    /// Returns what one owner has delivered for a [checked](Tasks::checked) task, so that you can compare differing results. Fails
    /// with [`TaskError::Invalid`] if there is no such answer.
    pub async fn output_of(&self, owner: PublicKey) -> Result<Field, TaskError> {
        calls::run(async {
            let found = self.queue.look_up(self.id()).await?;
            let found = self.or_gone(found).await?;
            self.queue.check_submitter(&found)?;
            let output = match found.task.is_checked() {
                true => self.queue.output_of(found, owner).await?,
                false => Err("the task is not checked".into()),
            };
            let (what, name) = ("owner", self.queue.name_of(owner));
            output.map_err(|why| TaskError::Invalid {
                what,
                reason: format!("cannot read the result of {name}: {why}"),
            })
        })
        .await
    }

    async fn or_gone<V>(&self, value: Option<V>) -> Result<V, TaskError> {
        match value {
            Some(value) => Ok(value),
            None => Err(self.queue.gone(self.id()).await),
        }
    }
}

impl Queue {
    /// Returns whether the task had failed, or `None` if there is no such task.
    async fn retry(&self, id: &str) -> Result<Option<bool>, TaskError> {
        while let Some(mut stored) = self.look_up(id).await? {
            self.check_submitter(&stored)?;
            let mut next = stored.task.clone().retried();
            if stored.task.state != TaskState::Failed {
                return Ok(Some(false));
            } else if self.has_submitted(&stored) {
                next = Box::pin(self.with_runs(&stored, next)).await?;
            }
            if self.replace(&mut stored, Some(next)).await? {
                return Ok(Some(true));
            }
        }
        Ok(None)
    }

    /// Returns `None` if the task is gone. A listing must not be thorough, because each of many forged tasks could name many runs.
    async fn describe(&self, stored: Stored, is_thorough: bool) -> Result<Option<TaskInfo>, Error> {
        if !stored.task.is_checked() {
            return Ok(Some(describe(stored)));
        }
        let tally = match self.has_submitted(&stored) {
            true => Box::pin(self.settle(stored)).await?,
            false => Some(Box::pin(self.tally(stored, is_thorough)).await?),
        };
        Ok(tally.map(|tally| TaskInfo {
            verdict: Some(self.verdict(&tally)),
            submitter: tally.stored.signer,
            attempts: 0,
            author: None,
            ..describe(tally.stored)
        }))
    }

    pub(super) async fn gone(&self, id: &str) -> TaskError {
        let ignored = self
            .is_only_checked
            .then(|| "only checked tasks count here".into());
        let (id, queue, hint) = (id.into(), self.name.clone(), self.hint().await.or(ignored));
        TaskError::Gone { id, queue, hint }
    }

    async fn hint(&self) -> Option<String> {
        let all = self.space.queues().await.ok()?;
        let own = all.iter().find(|it| it.name == self.name);
        let (tasks, workers) = own.map_or((0, 0), |it| (it.total(), it.workers));
        let has_more =
            |it: &&QueueInfo| (tasks == 0 && it.total() > 0) || (workers == 0 && it.workers > 0);
        let distance = |it: &QueueInfo| {
            strsim::osa_distance(&it.name.to_lowercase(), &self.name.to_lowercase())
        };
        let similar = all.iter().filter(has_more).min_by_key(|it| distance(it))?;
        let is_near = distance(similar) <= (self.name.len() / 3).min(3);
        is_near.then(|| format!("did you mean {:?}?", similar.name))
    }
}

fn describe(stored: Stored) -> TaskInfo {
    let (pushed, task) = (stored.task.pushed_ms(), stored.task);
    let time = |ms: u64| UNIX_EPOCH + Duration::from_millis(ms.min(1 << 46));
    let id = task.run_of().unwrap_or(&task.id).to_owned();
    let takers = stored.access.take.filter(|_| task.run_of().is_some());
    let is_checking = task.has_dependencies();
    let state = if is_checking {
        TaskState::Blocked
    } else {
        task.state
    };
    let (notes, is_running) = (task.notes, state == TaskState::Running);
    let is_active = is_running || state == TaskState::Done;
    let ended = notes.ended.or(is_running.then(crate::access::now_ms));
    let duration =
        |(started, ended): (u64, u64)| Duration::from_millis(ended.saturating_sub(started));
    let input = Some(task.input).filter(|it| !is_reference(it));
    TaskInfo {
        id,
        state,
        priority: task.spec.priority,
        input: match task.spec.batch.is_some() || task.spec.has_parts {
            true => input.and_then(|it| super::batch::unpack(&it)?.into_iter().next()?.ok()),
            false => input,
        },
        inputs: task.spec.batch.unwrap_or(1),
        submitter: *stored.version.origin(),
        attempts: notes.failures.saturating_add(is_active.into()),
        lost_claims: task.lost,
        worker: Some(notes.worker).filter(|it| !it.is_empty() && !is_checking),
        author: stored.author.filter(|_| is_active),
        pushed: time(pushed),
        due: notes
            .due
            .filter(|_| state == TaskState::Scheduled)
            .map(time),
        duration: notes.started.zip(ended).map(duration),
        errors: notes.errors,
        report: notes.report,
        after: notes.window,
        verdict: None,
        owner: takers.and_then(|it| it.first().copied()),
    }
}
