//! Waits for tasks, and reads their results.

use std::collections::{HashSet, VecDeque};
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::VersionId;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;

use super::Tasks;
use super::error::{Failed, TaskError};
use super::parts::Input;
use super::queue::{Queue, Stored, readable};
use super::task::{Phase, Position, Task, TaskState};
use crate::config::Timeout;
use crate::error::Error;
use crate::stream::ResultStream;
use crate::tuple::Field;
use crate::value::from_field;
use crate::watch::{Observed, Watch, WatchOptions};

/// Shortest and longest time after which a waiting client checks that the task still exists.
const RECHECKS: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(16));
/// The least time that [`Handle::wait`] gives the replicas to answer.
const READ_TIME: Duration = Duration::from_secs(5);
/// Number of results that [`Tasks::follow`] remembers, to skip them if it has to list all results again.
const SEEN_MAX: usize = 200_000;

/// A task in a queue. Dropping the handle does not affect the task.
#[derive(Debug)]
pub struct Handle<R> {
    pub(super) queue: Queue,
    id: String,
    is_new: bool,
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
}

impl<R> Handle<R> {
    pub(super) fn new(queue: &Queue, id: String, is_new: bool) -> Self {
        Self {
            queue: queue.clone(),
            id,
            is_new,
            parts: None,
            result: PhantomData,
        }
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
    /// [`TaskError::Unfinished`] after the time that [`with_timeout`](crate::Space::with_timeout) has set.
    pub async fn wait(&self) -> Result<R, TaskError>
    where
        R: DeserializeOwned,
    {
        let (id, mut queue) = (self.id.clone(), self.queue.clone());
        let mut after = Duration::MAX;
        if let Timeout::Total(total) = queue.entries().timeout {
            // Even a short timeout leaves time for one read.
            queue.space.entries.timeout = Timeout::ExceptWaiting(total.max(READ_TIME));
            after = total;
        }
        let finished = match queue.find(&id).await? {
            Some(open) if !open.task.state.is_finished() => {
                let finished = queue.until_finished(&id, open.task.last_phase());
                let (finished, id) = (tokio::time::timeout(after, finished).await, id.clone());
                finished.map_err(|_| TaskError::Unfinished { id, after })??
            }
            found => found,
        };
        let result = match finished {
            Some(finished) => queue.result_of(&finished.task).await?,
            None => None,
        };
        match result {
            Some(result) => result.map_err(|failed| TaskError::Failed { id, failed }),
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
        Ok(removed.await? == Some(true))
    }
}

impl<R> Clone for Handle<R> {
    fn clone(&self) -> Self {
        Self {
            parts: self.parts.clone(),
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
    /// type causes [`Error::BadValue`], after which the stream continues.
    pub fn results(&self) -> ResultStream<Finished<T, R>> {
        let listed = self.queue.list(self.queue.in_phase(Phase::Finished));
        self.decoded(listed.map_ok(|stored| stored.task))
    }

    /// Returns the finished tasks like [`results`](Self::results), and then all that finish later. The stream skips only results
    /// that are dropped or removed while it lags behind. A task that is retried appears again.
    pub async fn follow(&self) -> Result<ResultStream<Finished<T, R>>, TaskError> {
        let (queue, template) = (self.queue.clone(), self.queue.in_phase(Phase::Finished));
        let follower = Follower {
            watch: Watch::start(queue.entries(), template.clone(), WatchOptions::default()).await?,
            listing: Some(queue.list(template).boxed()),
            queue,
            seen: HashSet::new(),
            seen_order: VecDeque::new(),
        };
        Ok(self.decoded(stream::unfold(follower, |mut it| async {
            Some((it.next().await, it))
        })))
    }

    fn decoded(
        &self,
        tasks: impl Stream<Item = Result<Task, Error>> + Send + 'static,
    ) -> ResultStream<Finished<T, R>> {
        let queue = self.queue.clone();
        ResultStream::new(tasks.try_filter_map(move |stored| {
            let queue = queue.clone();
            async move {
                if queue.check_task(&stored).is_err() {
                    return Ok(None);
                }
                let task = queue.value_of(&stored, &stored.input).await?;
                let (result, id) = (queue.result_of(&stored).await?, stored.id);
                Ok(task
                    .zip(result)
                    .map(|(task, result)| Finished { id, task, result }))
            }
        }))
    }
}

impl Queue {
    /// Waits until a task has entered its last phase. Returns `None` if the task is gone.
    pub(super) async fn until_finished(
        &self,
        id: &str,
        phase: Phase,
    ) -> Result<Option<Stored>, Error> {
        let template = self.template([(Position::Phase, phase.into()), (Position::Id, id.into())]);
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

    /// Returns the result of a finished task, or `None` if the task was dropped before the client had read all pieces.
    pub(super) async fn result_of<R: DeserializeOwned>(
        &self,
        task: &Task,
    ) -> Result<Option<Result<R, Failed>>, Error> {
        if task.state != TaskState::Done {
            return Ok(Some(Err(task.failure())));
        }
        match self.check_result(task) {
            Ok(()) => Ok(self.value_of(task, &task.output).await?.map(Ok)),
            Err(why) => Ok(Some(Err(Failed { errors: vec![why] }))),
        }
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

/// Combines a watch of results with listings, which fill the gaps of the watch.
struct Follower {
    queue: Queue,
    watch: Watch,
    listing: Option<BoxStream<'static, Result<Stored, Error>>>,
    seen: HashSet<VersionId>,
    seen_order: VecDeque<VersionId>,
}

impl Follower {
    async fn next(&mut self) -> Result<Task, Error> {
        loop {
            let Some((version, task)) = self.next_reported().await? else {
                continue;
            };
            if self.seen.insert(version.clone()) {
                self.seen_order.push_back(version);
                if self.seen_order.len() > SEEN_MAX {
                    self.seen_order.pop_front().map(|it| self.seen.remove(&it));
                }
                return Ok(task);
            }
        }
    }

    async fn next_reported(&mut self) -> Result<Option<(VersionId, Task)>, Error> {
        if let Some(listing) = &mut self.listing {
            if let Some(stored) = listing.try_next().await? {
                return Ok(Some((stored.version, stored.task)));
            }
            self.listing = None;
        }
        Ok(match self.watch.next().await? {
            Observed::Event(event) => Task::parse(&event.tuple).map(|task| (event.id, task)),
            Observed::Missed => {
                let template = self.queue.in_phase(Phase::Finished);
                self.listing = Some(self.queue.list(template).boxed());
                None
            }
        })
    }
}
