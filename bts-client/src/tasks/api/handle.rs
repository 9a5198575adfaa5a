//! The handle of one task.

use std::marker::PhantomData;
use std::path::Path;
use std::sync::{Mutex, Weak};
use std::time::Duration;

use bts_core::ids::{ContentHash, PublicKey, VersionId};
use serde::de::DeserializeOwned;

use crate::access::now_ms;
use crate::config::Timeout;
use crate::error::failed::{Failed, FailureReason};
use crate::error::{Error, if_usable};
use crate::runtime::calls::{self, CallState};
use crate::runtime::mutex::lock;
use crate::runtime::stream::ResultStream;
use crate::tasks::checked::Tally;
use crate::tasks::inspect::found::{Ended, Found, Intervention, Target};
use crate::tasks::inspect::info::TaskInfo;
use crate::tasks::inspect::logs::{self, LogPart};
use crate::tasks::inspect::payload::{self, Payload};
use crate::tasks::inspect::pending_reason::{self, Cause, PendingReason};
use crate::tasks::inspect::reading::{Delivery, Unread};
use crate::tasks::ordinary::{self, Heartbeat};
use crate::tasks::record::names::Need;
use crate::tasks::record::tuple::Phase;
use crate::tasks::record::{Form, TaskState};
use crate::tasks::save::answers::{self, SavedAnswer};
use crate::tasks::save::directories;
use crate::tasks::save::fetched::{self, Fetched};
use crate::tasks::store::Queue;
use crate::tuple::Field;
use crate::value::{from_field, untyped};

/// The minimum timeout for the reads of [`Handle::wait`].
const READ_TIME: Duration = Duration::from_secs(1);
/// After this time, a wait checks whether any worker is large enough for the task.
const SIZE_CHECK_AFTER: Duration = Duration::from_secs(2);
/// The minimum interval between two warnings that no worker is large enough.
const SIZE_WARNING_MS: u64 = 60_000;

/// A handle to a task in a queue. Dropping the handle does not affect the task.
///
/// The handle that a push returns is bound to that one task. The task counts as gone if another
/// push has reused the id, or if a client has changed the fields that the submitter signed.
#[derive(Debug)]
pub struct Handle<R> {
    queue: Queue,
    id: String,
    pub(crate) target: Target,
    /// The final phase of the task, if the push that returned this handle added the task.
    pub(crate) pushed: Option<Phase>,
    /// Whether the push stated resource requirements (cores or memory).
    pub(crate) has_needs: bool,
    pub(crate) heartbeat: Weak<Heartbeat>,
    /// The version that the last wait saw, cached so that a removal needs no read.
    finished: Mutex<Option<Removable>>,
    result: PhantomData<fn() -> R>,
}

/// A version of a finished task for which no other task waits.
#[derive(Debug)]
struct Removable {
    version: VersionId,
    hash: ContentHash,
    state: TaskState,
}

impl<R> Handle<R> {
    pub(crate) fn new(queue: &Queue, id: String, target: Target) -> Self {
        Self {
            queue: queue.clone(),
            id,
            target,
            pushed: None,
            has_needs: false,
            heartbeat: Weak::new(),
            finished: Mutex::default(),
            result: PhantomData,
        }
    }

    /// Sets the timeout of this handle, like
    /// [`Tasks::with_timeout`](crate::tasks::Tasks::with_timeout).
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.queue.space = self.queue.space.with_timeout(timeout);
        self
    }

    /// Returns the id, with which any process of this client key can get [another
    /// handle](crate::tasks::Tasks::task).
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns whether the push that returned this handle added the task. Otherwise a task with
    /// this id already existed.
    pub fn is_new(&self) -> bool {
        self.pushed.is_some()
    }

    /// Waits until the task has finished, and returns its result. The result stays in the queue.
    ///
    /// # Errors
    ///
    /// - [`Error::TaskFailed`] if the task failed or was cancelled, or if its files were not saved.
    ///   A handle saves only the files that its [queue](crate::tasks::Tasks::with_files) or its
    ///   [push](crate::tasks::Push::returning) names.
    /// - [`Error::TaskGone`] if the task was removed, or its result has expired after it was read.
    /// - [`Error::Unfinished`] after the time that [`with_timeout`](crate::Space::with_timeout) has
    ///   set. The task stays in the queue. Without that timeout, the call also waits through
    ///   outages.
    /// - [`Error::BadValue`] if the result is not an `R`.
    /// - [`Error::NotSubmitter`] for the checked task of another client.
    /// - The errors of a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the task as it is, and may leave some of its files on this host.
    pub async fn wait(&self) -> Result<R, Error>
    where
        R: DeserializeOwned,
    {
        let result = self.ended().await?.result;
        let id = self.id.clone();
        result.map_err(|failed| Error::TaskFailed { id, failed })
    }

    /// Works like [`wait`](Self::wait), but also returns the verdict of a checked task, and does
    /// not treat a failed task as an error.
    ///
    /// # Errors
    ///
    /// Fails like [`wait`](Self::wait), but never with [`Error::TaskFailed`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the task as it is, and may leave some of its files on this host.
    pub async fn ended(&self) -> Result<Ended<R>, Error>
    where
        R: DeserializeOwned,
    {
        let (ended, delivery) = self.ended_unread().await?;
        delivery.confirm();
        Ok(ended)
    }

    /// Works like [`ended`](Self::ended), for a caller that may fail to pass the outcome on.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future loses nothing.
    #[doc(hidden)]
    pub async fn ended_unread(&self) -> Result<(Ended<R>, Delivery), Error>
    where
        R: DeserializeOwned,
    {
        let (ended, unread) = calls::run(self.wait_for_end()).await?;
        let ended = decoded(&self.id, ended)?;
        let delivery = Unread::delivery(unread, &ended.result);
        Ok((ended, delivery))
    }

    /// Removes the task if it has finished, which frees its id. Returns whether the task was
    /// removed.
    ///
    /// # Errors
    ///
    /// Fails like [`remove_if`](Self::remove_if).
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn remove(&self) -> Result<bool, Error> {
        self.remove_if(TaskState::is_finished).await
    }

    /// Atomically removes the task if `qualifies` accepts its state. Returns whether the task was
    /// removed. A worker stops a running task at the next renewal of its claim.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes), or with [`Error::NotSubmitter`] for the checked
    /// task of another client. A missing task is not an error.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn remove_if(&self, qualifies: impl Fn(TaskState) -> bool) -> Result<bool, Error> {
        calls::run(async {
            let seen = lock(&self.finished).take();
            if let Some(seen) = seen.filter(|seen| qualifies(seen.state)) {
                let entries = self.queue.entries();
                if entries
                    .compare_and_swap(&seen.version, seen.hash, None)
                    .await?
                    .is_some()
                {
                    return Ok(true);
                }
            }
            Ok(self.change(qualifies, Intervention::Remove).await? == Some(true))
        })
        .await
    }

    /// Waits until the task has finished or is gone, without reading its result.
    pub(crate) async fn until_finished(&self) -> Result<Option<Found>, Error> {
        if !self.has_needs {
            return self.find_finished().await;
        }
        tokio::select! {
            biased;
            found = Box::pin(self.find_finished()) => found,
            never = Box::pin(self.warn_if_too_large()) => never,
        }
    }

    async fn wait_for_end(&self) -> Result<(Ended<Field>, Option<Unread>), Error> {
        let found = self.until_finished().await?;
        let (queue, _) = self.for_reading();
        let mut ended = None;
        if let Some(finished) = &found {
            (ended, _) = directories::collect(&queue, finished, None).await?;
        }
        if let Some((finished, ended)) = found.as_ref().zip(ended.as_mut())
            && finished.as_pushed().1.form == Form::Files
            && !queue.files.has_outputs()
        {
            Box::pin(fail_if_unsaved(&queue, finished, ended)).await?;
        }
        if ended.is_none()
            && let Some(heartbeat) = self.heartbeat.upgrade()
        {
            heartbeat.check(&queue).await?;
        }
        let (found, ended) = self.or_gone(found.zip(ended)).await?;
        let unread = Unread::of(&queue, &found, &ended).await?;
        Ok((ended, unread))
    }

    /// Returns the queue to read from during a wait, and the timeout of the wait.
    fn for_reading(&self) -> (Queue, Duration) {
        let mut queue = for_waiting(&self.queue);
        let Timeout::Total(total) = queue.entries().timeout else {
            return (queue, Duration::MAX);
        };
        // Even a short timeout leaves time for one read, so that a program can poll.
        queue.space.entries.timeout = Timeout::Total(total.max(READ_TIME));
        (queue, total)
    }

    async fn find_finished(&self) -> Result<Option<Found>, Error> {
        let (queue, after) = self.for_reading();
        let mut found = match (&self.target, self.pushed) {
            // Most new tasks are unfinished, so a first read would only cost a round trip.
            (Target::Ordinary(entry), Some(phase)) if after == Duration::MAX => {
                let ended = ordinary::until_ended(&queue, entry, phase).await?;
                ended.map(Found::from)
            }
            (target, _) => target.find(&queue, &self.id).await?,
        };
        found.iter().try_for_each(|found| found.check_own(&queue))?;
        if let Some(open) = found.take_if(|found| !found.state().is_finished()) {
            let left = CallState::current().left_of(after);
            let patient = queue.without_timeout();
            found = tokio::select! {
                biased;
                ended = open.until_ended(&patient) => ended?,
                () = queue.sleep(left), if after < Duration::MAX => return Err(Error::Unfinished { id: self.id.clone(), after }),
            };
        }
        if let Some(Found::Ordinary(stored)) = &found {
            *lock(&self.finished) = (!stored.task.owes_notice()).then(|| Removable {
                version: stored.version.clone(),
                hash: stored.hash,
                state: stored.task.state(),
            });
        }
        Ok(found)
    }

    async fn warn_if_too_large(&self) -> ! {
        self.queue.sleep(SIZE_CHECK_AFTER).await;
        for pending_reason in self.pending_reasons().await.unwrap_or_default() {
            let period = now_ms() / SIZE_WARNING_MS;
            if matches!(pending_reason.cause, Cause::TooLarge { .. })
                && self.queue.entries().should_warn("too large", period)
            {
                tracing::warn!("{pending_reason}");
            }
        }
        std::future::pending().await
    }

    async fn change(
        &self,
        qualifies: impl Fn(TaskState) -> bool,
        intervention: Intervention,
    ) -> Result<Option<bool>, Error> {
        match self.target.find(&self.queue, &self.id).await? {
            Some(found) => found.change(&self.queue, qualifies, intervention).await,
            None => Ok(None),
        }
    }

    /// Reads the task. Fails with [`Error::TaskGone`] if the queue has no such task.
    async fn find(&self) -> Result<Found, Error> {
        let found = self.target.find(&self.queue, &self.id).await?;
        self.or_gone(found).await
    }

    async fn or_gone<V>(&self, value: Option<V>) -> Result<V, Error> {
        match value {
            Some(value) => Ok(value),
            None => Err(self.target.gone(&self.queue, &self.id).await),
        }
    }
}

impl<R> Handle<R> {
    /// Returns what is known about the task.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or with [`Error::TaskGone`] if the queue has no
    /// such task.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn info(&self) -> Result<TaskInfo, Error> {
        calls::run(async {
            let mut found = self.find().await?;
            if let Found::Checked(tally) = &mut found {
                Box::pin(tally.read_lists(&self.queue)).await?;
            }
            Ok(found.info(&self.queue))
        })
        .await
    }

    /// Returns the pending reasons of the task, which say why it does not run. The list is empty if
    /// the task is running, has finished, or only waits for a free slot.
    ///
    /// # Errors
    ///
    /// Fails like [`info`](Self::info).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn pending_reasons(&self) -> Result<Vec<PendingReason>, Error> {
        calls::run(async { pending_reason::of_task(&self.queue, self.find().await?).await }).await
    }

    /// Returns the whole input, with the list of its files. Saves no files.
    ///
    /// # Errors
    ///
    /// Fails like [`info`](Self::info), or with [`Error::BadValue`] if the input is unreadable or
    /// exceeds the [size limit](crate::Space::with_size_limit).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn input(&self) -> Result<Payload, Error> {
        calls::run(async {
            let found = self.find().await?;
            let input = Box::pin(payload::input(&self.queue, &found)).await;
            input.map_err(|unusable| unusable.into_error(|why| bad_value(&self.id, why)))
        })
        .await
    }

    /// Returns the result with the list of its files, or the partial output of a failed task.
    /// Returns `None` if the task has neither. Unlike [`wait`](Self::wait), the call does not wait,
    /// and saves no files.
    ///
    /// # Errors
    ///
    /// Fails like [`input`](Self::input), or with [`Error::NotSubmitter`] for the checked task of
    /// another client.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn output(&self) -> Result<Option<Payload>, Error> {
        calls::run(async {
            let found = self.find().await?;
            let output = Box::pin(payload::output(&self.queue, &found)).await;
            output.map_err(|unusable| unusable.into_error(|why| bad_value(&self.id, why)))
        })
        .await
    }

    /// Returns the ids of all tasks that this task [waits for](crate::tasks::Push::after), including
    /// the finished ones.
    ///
    /// # Errors
    ///
    /// Fails like [`info`](Self::info).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn dependencies(&self) -> Result<Vec<String>, Error> {
        calls::run(async {
            let Found::Ordinary(stored) = self.find().await? else {
                return Ok(Vec::new());
            };
            let all = self.queue.dependencies_of(&stored).await?;
            let all = all.into_iter().flat_map(|all| all.list);
            Ok(all
                .map(|one| self.queue.qualify(one.submitter, &one.id))
                .collect())
        })
        .await
    }

    /// Returns the [log](crate::tasks::Attempt::log) of the latest attempt: up to the first 32 KiB
    /// and the last 96 KiB. With `follow`, the stream continues until the task has finished, with a
    /// lag of a few seconds.
    ///
    /// # Errors
    ///
    /// Fails like [`info`](Self::info), or with [`Error::NotSubmitter`] for the checked task of
    /// another client. The stream fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn logs(&self, follow: bool) -> Result<ResultStream<LogPart>, Error> {
        calls::run(async {
            let found = self.find().await?;
            found.check_own(&self.queue)?;
            let queue = if follow {
                for_waiting(&self.queue)
            } else {
                self.queue.clone()
            };
            logs::read(queue, found, follow).await
        })
        .await
    }

    /// Returns the input of the task, so that you can run the task by hand. If the task has
    /// [files](crate::tasks::Tasks::with_files), the call creates a directory below `parent` as a
    /// worker would, and does not delete it.
    ///
    /// # Errors
    ///
    /// Fails like [`info`](Self::info), or with [`Error::File`] if the files cannot be written.
    /// Fails with [`Error::Invalid`] for a batch of `map`, and for the task of another client,
    /// unless [`trust`](crate::tasks::Tasks::trust) names that client.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the task as it is, and may leave some of its files on this host.
    pub async fn fetch(&self, parent: impl AsRef<Path>) -> Result<Fetched, Error> {
        calls::run(async {
            let found = self.find().await?;
            fetched::fetch(&self.queue, &found, parent.as_ref()).await
        })
        .await
    }

    /// Saves selected files from the [partial output](crate::tasks::Attempt::keep_output) of a
    /// failed task's last attempt, such as log files. Each name is an
    /// [output](crate::tasks::Files#outputs), as for a [push](crate::tasks::Push::returning).
    /// Returns the names that were saved. The list is empty for a task that has not failed, and for
    /// a checked task.
    ///
    /// # Errors
    ///
    /// Fails like [`info`](Self::info), with [`Error::Invalid`] if a name is not allowed or
    /// overlaps another one, or with [`Error::TaskFailed`] if the files cannot be saved.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the task as it is, and may leave some of its files on this host.
    pub async fn save_partial_output(
        &self,
        names: impl IntoIterator<Item: Into<String>>,
    ) -> Result<Vec<String>, Error> {
        let optional = |name: _| (Into::into(name), Need::Optional);
        let names: Vec<_> = names.into_iter().map(optional).collect();
        calls::run(async {
            match self.find().await? {
                Found::Ordinary(stored) if stored.task.failure_reason().is_some() => {
                    Box::pin(ordinary::save_partial_output(&self.queue, &stored, names)).await
                }
                _ => Ok(Vec::new()),
            }
        })
        .await
    }

    /// Cancels the task, unless it has finished. Returns whether the task was cancelled. A worker
    /// stops a running task at the next renewal of its claim.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes), with [`Error::TaskGone`] if the queue has no such
    /// task, or with [`Error::NotSubmitter`] for the checked task of another client.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn cancel(&self) -> Result<bool, Error> {
        calls::run(async {
            let changed = self
                .change(|state| !state.is_finished(), Intervention::Cancel)
                .await?;
            self.or_gone(changed).await
        })
        .await
    }

    /// Requeues a failed or cancelled task, and resets its attempts. Returns whether the task was
    /// requeued. All attesters run a checked task again, with a new deadline. The delay and the
    /// dependencies of the push still apply.
    ///
    /// # Errors
    ///
    /// Fails like [`cancel`](Self::cancel).
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn retry(&self) -> Result<bool, Error> {
        calls::run(async {
            let has_no_result = |state| matches!(state, TaskState::Failed | TaskState::Cancelled);
            let changed = self.change(has_no_result, Intervention::Retry).await?;
            self.or_gone(changed).await
        })
        .await
    }

    /// Returns one attester's result for a [checked](crate::tasks::Tasks::checked) task, so that
    /// you can compare results that differ.
    ///
    /// # Errors
    ///
    /// Fails like [`info`](Self::info), with [`Error::Invalid`] if there is no such answer, or with
    /// [`Error::NotSubmitter`] for the checked task of another client.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the task as it is, and may leave some of its files on this host.
    pub async fn output_of(&self, attester: PublicKey) -> Result<Field, Error> {
        calls::run(async {
            let tally = self.own_tally().await?;
            let output = tally.output_of(&self.queue, attester).await;
            let name = self.queue.name_of(attester);
            let invalid = |why: String| {
                Error::invalid("attester")(format!("cannot read the result of {name}: {why}"))
            };
            let output = output.map_err(|unusable| unusable.into_error(invalid))?;
            Ok(untyped(&output.value).into_owned())
        })
        .await
    }

    /// Saves the output, the log and the files of each attester of a
    /// [checked](crate::tasks::Tasks::checked) task, for comparison with tools such as `diff -r`.
    /// Each attester gets a subdirectory of `directory`, which must be new or empty.
    ///
    /// # Errors
    ///
    /// Fails like [`output_of`](Self::output_of), or with [`Error::File`] if the directory cannot
    /// be used. An unreadable answer is not an error: see [`SavedAnswer::error`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the task as it is, and may leave some of its files on this host.
    pub async fn save_answers(
        &self,
        directory: impl AsRef<Path>,
    ) -> Result<Vec<SavedAnswer>, Error> {
        calls::run(async {
            let tally = self.own_tally().await?;
            Box::pin(answers::save(&self.queue, tally, directory.as_ref())).await
        })
        .await
    }

    async fn own_tally(&self) -> Result<Tally, Error> {
        let found = self.find().await?;
        found.check_own(&self.queue)?;
        match found {
            Found::Checked(tally) => Ok(*tally),
            Found::Ordinary(_) => Err(Error::invalid("task")(format!(
                "{} is not a checked task, so it has no attesters",
                self.id
            ))),
        }
    }
}

impl<R> Clone for Handle<R> {
    fn clone(&self) -> Self {
        Self {
            queue: self.queue.clone(),
            id: self.id.clone(),
            target: self.target.clone(),
            heartbeat: self.heartbeat.clone(),
            finished: Mutex::default(),
            ..*self
        }
    }
}

/// Turns a success into a failure if the task returns files, because the reader has named no files
/// to save.
async fn fail_if_unsaved(
    queue: &Queue,
    finished: &Found,
    ended: &mut Ended<Field>,
) -> Result<(), Error> {
    let Ok(value) = &ended.result else {
        return Ok(());
    };
    let (entry, terms, input) = finished.as_pushed();
    let input = if_usable(queue.input_of(entry, terms.form, input).await)?;
    let returns = input.and_then(|input| Some(input.manifest?.returns));
    let why = match returns.as_deref() {
        Some([]) => return Ok(()),
        Some([first, ..]) => format!(
            "the task succeeded, but returns files such as {}: to save them, use the option `results`, or name the files",
            first.pattern
        ),
        None => "the task succeeded, but its list of files cannot be read".into(),
    };
    let mut failed = Failed::new(FailureReason::NotSaved, why);
    failed.output = Some(Box::new(value.clone()));
    ended.result = Err(failed);
    Ok(())
}

/// Returns a queue that waits through outages, unless the program has set a timeout.
pub(crate) fn for_waiting(queue: &Queue) -> Queue {
    let mut waiting = queue.clone();
    waiting.space.entries = queue.entries().through_outages();
    waiting
}

/// Deserializes the result of the task with this id.
pub(crate) fn decoded<R: DeserializeOwned>(
    id: &str,
    ended: Ended<Field>,
) -> Result<Ended<R>, Error> {
    let result = match ended.result {
        Ok(field) => Ok(from_field(&field).map_err(|why| bad_value(id, why))?),
        Err(failed) => Err(failed),
    };
    let verdict = ended.verdict;
    Ok(Ended { result, verdict })
}

pub(crate) fn bad_value(id: &str, reason: String) -> Error {
    let name = format!("task {id}");
    Error::BadValue { name, reason }
}
