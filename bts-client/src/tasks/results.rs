//! Waits for tasks, and reads their results.

use std::collections::{HashSet, VecDeque};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::template::Template;
use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::Tasks;
use super::checked::Verdict;
use super::error::{Failed, TaskError};
use super::parts::Input;
use super::queue::{Queue, Stored, readable};
use super::task::{Phase, Position, Task, TaskState};
use crate::calls::{self, CallState};
use crate::config::Timeout;
use crate::error::Error;
use crate::stream::ResultStream;
use crate::tuple::Field;
use crate::value::from_field;
use crate::watch::{Observed, Watch, WatchOptions};

/// Shortest and longest time after which a waiting client checks that the task still exists.
pub(super) const RECHECKS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(16));
/// The least time that [`Handle::wait`] gives the replicas to answer.
const READ_TIME: Duration = Duration::from_secs(1);
/// [`Tasks::follow`] spends about this part of its time on looking at checked tasks.
const SETTLING_DIVISOR: u32 = 10;
/// Number of results that [`Tasks::follow`] remembers, to skip them if it has to list all results again.
const SEEN_MAX: usize = 200_000;

/// A task in a queue. Dropping the handle does not affect the task.
///
/// The handle of a [new](Self::is_new) task belongs to its push. If another push has taken over the id, the task counts as gone.
#[derive(Debug)]
pub struct Handle<R> {
    pub(super) queue: Queue,
    id: String,
    is_new: bool,
    /// False if this handle has pushed the task as an ordinary one.
    may_be_checked: bool,
    pub(super) parts: Option<Arc<Input>>,
    result: PhantomData<fn() -> R>,
}

/// A finished task.
#[derive(Clone, Debug, PartialEq)]
pub struct Finished<T, R> {
    /// The id of the task.
    pub id: String,
    /// The value that was pushed.
    pub task: T,
    /// The result, or why there is none.
    pub result: Result<R, Failed>,
    /// Who agrees, if this client has pushed the task as a [checked](Tasks::checked) one. Otherwise the result is unchecked.
    pub verdict: Option<Verdict>,
}

/// How a task has ended.
#[derive(Clone, Debug, PartialEq)]
pub struct Ended<R> {
    /// The result, or why there is none.
    pub result: Result<R, Failed>,
    /// Who agrees, if the task is [checked](Tasks::checked).
    pub verdict: Option<Verdict>,
}

impl<R> Handle<R> {
    pub(super) fn new(queue: &Queue, id: String, is_new: bool) -> Self {
        Self {
            queue: queue.clone(),
            id,
            is_new,
            may_be_checked: !is_new,
            parts: None,
            result: PhantomData,
        }
    }

    /// Returns the handle of a task that this client is about to push.
    pub(super) fn of_push(queue: &Queue, task: &Task) -> Self {
        let mut handle = Self::new(queue, task.id.clone(), true);
        handle.queue.only_push = Some(task.spec.nonce);
        handle.may_be_checked = task.is_checked();
        handle
    }

    /// Sets the timeout of this handle, like [`Tasks::with_timeout`].
    #[must_use]
    pub fn with_timeout(mut self, timeout: Duration) -> Self {
        self.queue.space = self.queue.space.with_timeout(timeout);
        self
    }

    /// Returns the id, with which any process can get [another handle](Tasks::task).
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns whether the push that returned this handle added the task. Otherwise a task with this id existed already.
    pub fn is_new(&self) -> bool {
        self.is_new
    }

    /// Waits until the task has finished, and returns its result. The result stays in the queue.
    ///
    /// Fails with [`TaskError::Failed`] if the task has failed, with [`TaskError::Gone`] if its result was dropped, and with
    /// [`TaskError::Unfinished`] after the time that [`with_timeout`](crate::Space::with_timeout) has set. Without that, it also
    /// waits through outages. For the checked task of another client, it fails with [`TaskError::NotSubmitter`].
    pub async fn wait(&self) -> Result<R, TaskError>
    where
        R: DeserializeOwned,
    {
        let (result, id) = (self.ended().await?.result, self.id.clone());
        result.map_err(|failed| TaskError::Failed { id, failed })
    }

    /// Works like [`wait`](Self::wait), but also returns the verdict of a checked task, and a failed task is no error.
    pub async fn ended(&self) -> Result<Ended<R>, TaskError>
    where
        R: DeserializeOwned,
    {
        calls::run(self.wait_for_end()).await
    }

    async fn wait_for_end(&self) -> Result<Ended<R>, TaskError>
    where
        R: DeserializeOwned,
    {
        let id = self.id.clone();
        let mut queue = self.queue.for_waiting();
        let mut after = Duration::MAX;
        if let Timeout::Total(total) = queue.entries().timeout {
            // Even a short timeout leaves time for one read, so that a program can poll.
            queue.space.entries.timeout = Timeout::Total(total.max(READ_TIME));
            after = total;
        }
        let unfinished = |_| TaskError::Unfinished {
            id: id.clone(),
            after,
        };
        let found = match self.may_be_checked {
            true => queue.look_up(&id).await?,
            false => queue.find(&id).await?.filter(|it| queue.sees(it)),
        };
        found.iter().try_for_each(|it| queue.check_submitter(it))?;
        let finished = match found {
            Some(open) if !open.task.state.is_finished() => {
                let left = CallState::current().left_of(after);
                let patient = queue.without_timeout();
                let finished = tokio::time::timeout(left, patient.until_ended(&open.task));
                finished.await.map_err(unfinished)??
            }
            found => found,
        };
        let ended = match finished.filter(|it| queue.sees(it)) {
            Some(finished) => queue.end_of(finished).await?,
            None => None,
        };
        match ended {
            Some(ended) => Ok(ended),
            None => Err(queue.gone(&id).await),
        }
    }

    /// Removes the task if it has finished. Returns whether it did. Its id is then free again.
    pub async fn remove(&self) -> Result<bool, TaskError> {
        self.remove_if(TaskState::is_finished).await
    }

    /// Removes the task if its state qualifies, in one atomic step. Returns whether it did. A worker stops a running task when it
    /// next renews its claim.
    pub async fn remove_if(
        &self,
        qualifies: impl Fn(TaskState) -> bool,
    ) -> Result<bool, TaskError> {
        let removed = (self.queue).change(&self.id, qualifies, |_| None);
        Ok(calls::run(removed).await? == Some(true))
    }
}

impl<R> Clone for Handle<R> {
    fn clone(&self) -> Self {
        Self {
            parts: self.parts.clone(),
            may_be_checked: self.may_be_checked,
            ..Self::new(&self.queue, self.id.clone(), self.is_new)
        }
    }
}

impl<T, R> Tasks<T, R> {
    /// Returns a handle for the task with this id, without checking that it exists.
    pub fn task(&self, id: impl Into<String>) -> Handle<R> {
        Handle::new(&self.queue, id.into(), false)
    }
}

impl<T, R> Tasks<T, R>
where
    T: DeserializeOwned + Send + 'static,
    R: DeserializeOwned + Send + 'static,
{
    /// Returns the finished tasks, roughly in the order in which they finished. They stay in the queue. A task or result of another
    /// type causes [`Error::BadValue`], after which the stream continues. The checked tasks of other clients are omitted.
    pub fn results(&self) -> ResultStream<Finished<T, R>> {
        let queue = self.queue.clone();
        let listed = stream::once(async move {
            queue.settle_all().await?;
            let listings = queue
                .result_templates()
                .into_iter()
                .map(move |it| queue.list(it));
            Ok::<_, Error>(stream::iter(listings).flatten())
        });
        Self::decoded(
            self.queue.clone(),
            listed.try_flatten().map_ok(Reported::from),
        )
    }

    /// Returns the finished tasks like [`results`](Self::results), and then all that finish later. The stream skips only results
    /// that are dropped or removed while it lags behind. A task that is retried appears again.
    pub async fn follow(&self) -> Result<ResultStream<Finished<T, R>>, TaskError> {
        let queue = self.queue.for_waiting();
        let start = |template| Follower::start(queue.clone(), template);
        let followers = try_join_all(self.queue.result_templates().into_iter().map(start)).await?;
        let follow = |it: Follower| {
            stream::unfold(it, |mut it| async { Some((it.next().await, it)) }).boxed()
        };
        let followed = stream::select_all(followers.into_iter().map(follow));
        // Nobody else can end the checked tasks of this client. This stream yields only errors.
        let settling = stream::unfold(
            (queue.clone(), Duration::ZERO),
            |(queue, pause)| async move {
                tokio::time::sleep(pause).await;
                let (began, settled) = (Instant::now(), queue.settle_all().await);
                let pause = RECHECKS.0.max(SETTLING_DIVISOR * began.elapsed());
                Some((stream::iter(settled.err().map(Err)), (queue, pause)))
            },
        );
        Ok(Self::decoded(
            queue,
            stream::select(followed, settling.flatten()),
        ))
    }

    fn decoded(
        queue: Queue,
        tasks: impl Stream<Item = Result<Reported, Error>> + Send + 'static,
    ) -> ResultStream<Finished<T, R>> {
        ResultStream::new(tasks.try_filter_map(move |reported| {
            let queue = queue.clone();
            async move { queue.finished(reported).await }
        }))
    }
}

impl Queue {
    /// Returns a handle that waits through outages, unless the program has set a timeout.
    fn for_waiting(&self) -> Self {
        match self.entries().timeout {
            Timeout::ExceptWaiting(_) | Timeout::Never => self.without_timeout(),
            Timeout::Total(_) => self.clone(),
        }
    }

    /// Waits until an ordinary task, or a checked one of this client, has finished. Returns `None` if the task is gone.
    pub(super) async fn until_ended(&self, task: &Task) -> Result<Option<Stored>, Error> {
        let id = task.id.as_str();
        if task.is_checked() {
            return Box::pin(self.until_decided(id)).await;
        }
        let phase = task.last_phase().into();
        let template = self.template([(Position::Phase, phase), (Position::Id, id.into())]);
        let finished = async {
            let found = self.entries().find(template, true).await?;
            found.as_ref().map(readable).transpose()
        };
        let gone = async {
            let mut pause = RECHECKS.0;
            loop {
                tokio::time::sleep(pause).await;
                match self.find(id).await? {
                    Some(open) if !open.task.state.is_finished() => {}
                    found => return Ok(found),
                }
                pause = RECHECKS.1.min(2 * pause);
            }
        };
        tokio::select! {
            biased;
            finished = finished => finished,
            gone = gone => gone,
        }
    }

    /// Returns how a finished task has ended, or `None` if it was dropped before the client had read all pieces.
    async fn end_of<R: DeserializeOwned>(&self, stored: Stored) -> Result<Option<Ended<R>>, Error> {
        if !stored.task.is_checked() {
            return self.result_of(&stored.task).await;
        }
        let name = format!("task {}", stored.task.id);
        let Ended { result, verdict } = Box::pin(self.agreed_result(stored)).await?;
        let result = match result {
            Ok(field) => Ok(from_field(&field).map_err(|reason| Error::BadValue { name, reason })?),
            Err(failed) => Err(failed),
        };
        Ok(Some(Ended { result, verdict }))
    }

    /// Returns the templates for the finished tasks that this handle reports.
    fn result_templates(&self) -> Vec<Template> {
        let ordinary = (!self.is_only_checked).then_some(Phase::Finished);
        let phases = ordinary.into_iter().chain([Phase::Decided]);
        phases.map(|it| self.in_phase(it)).collect()
    }

    /// Reads a task that a listing or a watch has reported. Returns `None` if it is gone, or this handle must not use it.
    async fn finished<T: DeserializeOwned, R: DeserializeOwned>(
        &self,
        Reported {
            version,
            author,
            task,
        }: Reported,
    ) -> Result<Option<Finished<T, R>>, Error> {
        let ended = match task.is_checked() {
            true if author == Some(self.me()) => match self.find_own_checked(&task.id).await? {
                Some(own) if own.version.at(0) == version.at(0) && own.task.state.is_finished() => {
                    self.end_of(own).await?
                }
                _ => None,
            },
            false if self.check_task(&task).is_ok() => self.result_of(&task).await?,
            _ => return Ok(None),
        };
        let input = self.value_of(&task, &task.input).await?;
        Ok(input.zip(ended).map(|(input, ended)| Finished {
            id: task.id,
            task: input,
            result: ended.result,
            verdict: ended.verdict,
        }))
    }

    async fn result_of<R: DeserializeOwned>(&self, task: &Task) -> Result<Option<Ended<R>>, Error> {
        let result = match self.check_result(task) {
            _ if task.state != TaskState::Done => Some(Err(task.failure())),
            Ok(()) => self.value_of(task, &task.output).await?.map(Ok),
            Err(why) => Some(Err(Failed::new(why))),
        };
        Ok(result.map(|result| Ended {
            result,
            verdict: None,
        }))
    }

    async fn value_of<V: DeserializeOwned>(
        &self,
        task: &Task,
        field: &Field,
    ) -> Result<Option<V>, Error> {
        let value = self.download(field).await?;
        if value.is_err() && self.find(&task.id).await?.is_none() {
            return Ok(None);
        }
        let name = format!("task {}", task.id);
        let value = value.and_then(|it| from_field(&it));
        value
            .map(Some)
            .map_err(|reason| Error::BadValue { name, reason })
    }
}

/// A version of a finished task, from a listing or a watch.
struct Reported {
    version: VersionId,
    author: Option<PublicKey>,
    task: Task,
}

impl From<Stored> for Reported {
    fn from(stored: Stored) -> Self {
        let (version, author, task) = (stored.version, stored.author, stored.task);
        Self {
            version,
            author,
            task,
        }
    }
}

/// Combines a watch of results with listings, which fill the gaps of the watch.
struct Follower {
    queue: Queue,
    template: Template,
    watch: Watch,
    listing: Option<BoxStream<'static, Result<Stored, Error>>>,
    seen: HashSet<VersionId>,
    seen_order: VecDeque<VersionId>,
}

impl Follower {
    async fn start(queue: Queue, template: Template) -> Result<Self, Error> {
        Ok(Self {
            watch: Watch::start(queue.entries(), template.clone(), WatchOptions::default()).await?,
            listing: Some(queue.list(template.clone()).boxed()),
            queue,
            template,
            seen: HashSet::new(),
            seen_order: VecDeque::new(),
        })
    }

    async fn next(&mut self) -> Result<Reported, Error> {
        loop {
            let Some(reported) = self.next_reported().await? else {
                continue;
            };
            // A late answer to a checked task makes a new version, but only a retry makes a new result.
            let version = match reported.task.is_checked() {
                true => reported.version.at(reported.task.spec.place),
                false => reported.version.clone(),
            };
            if self.seen.insert(version.clone()) {
                self.seen_order.push_back(version);
                if self.seen_order.len() > SEEN_MAX {
                    self.seen_order.pop_front().map(|it| self.seen.remove(&it));
                }
                return Ok(reported);
            }
        }
    }

    async fn next_reported(&mut self) -> Result<Option<Reported>, Error> {
        if let Some(listing) = &mut self.listing {
            if let Some(stored) = listing.try_next().await? {
                return Ok(Some(stored.into()));
            }
            self.listing = None;
        }
        Ok(match self.watch.next().await? {
            Observed::Event(event) => Task::parse(&event.tuple).map(|task| Reported {
                author: event.author(),
                version: event.id,
                task,
            }),
            Observed::Missed => {
                self.listing = Some(self.queue.list(self.template.clone()).boxed());
                None
            }
        })
    }
}
