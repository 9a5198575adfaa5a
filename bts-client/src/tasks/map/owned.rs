//! A map whose tasks end with its process. It keeps only as many tasks in the queue as the workers need.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::VersionId;
use bts_core::message::FoundVersion;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, FuturesUnordered};
use futures_util::{FutureExt, Stream, StreamExt, TryStreamExt};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::batches::{Batches, CHUNK, Maker, Report};
use super::results::{Driver, Map, News, removed};
use crate::access::now_ms;
use crate::error::Error;
use crate::failed::Failed;
use crate::mutex::lock;
use crate::tasks::Tasks;
use crate::tasks::checked::{self, Checked, Tally};
use crate::tasks::found::{Change, Ended, Found, failure};
use crate::tasks::manage::remove_group;
use crate::tasks::record::tuple::{Phase, Position, Stage, group_field};
use crate::tasks::record::{FailureReason, Form, Group, InputId, Task};
use crate::tasks::store::files::Scanned;
use crate::tasks::store::{Queue, is_temporary, presence};
use crate::tasks::submit::unique::Pushed;
use crate::tasks::submit::{self, Owner};
use crate::tasks::work::Scope;
use crate::tuple::Field;
use crate::value::to_task_field;
use crate::watch::{Observed, Watch, WatchOptions};
use crate::{calls, host};

const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

type Owned = Tasks<Field, Field>;
type Inputs = BoxStream<'static, Vec<Result<Field, String>>>;

impl<T: Serialize, R> Tasks<T, R> {
    /// Runs a task for each input, and returns the results in the order of the inputs. It reads inputs only as fast as the workers
    /// need them, unless the tasks [return files](crate::tasks::Files::returning). Its tasks are [owned](Self::owned), and each is removed once `map` has its result.
    ///
    /// The call fails if the cluster does not answer. Later outages only delay the results, and so does a sleep of this process
    /// of up to an hour. For longer ones, use a [job](Self::map_job).
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let squares = space.tasks::<u64, u64>("squares");
    /// tokio::spawn(squares.worker().run(|number, _| async move { number * number }));
    /// let mut results = squares.map(1..=1000).await?;
    /// let mut sum = 0;
    /// while let Some(square) = results.next().await {
    ///     sum += square?;
    /// }
    /// assert_eq!(sum, 333_833_500);
    /// # Ok(()) }
    /// ```
    pub async fn map(
        &self,
        inputs: impl IntoIterator<Item: Borrow<T>, IntoIter: Send + 'static>,
    ) -> Result<Map<R>, Error> {
        self.map_stream(stream::iter(inputs)).await
    }

    /// Works like [`map`](Self::map), with inputs that arrive over time.
    pub async fn map_stream(
        &self,
        inputs: impl Stream<Item: Borrow<T>> + Send + 'static,
    ) -> Result<Map<R>, Error> {
        self.queue.check_name()?;
        let token = self.local_token.unwrap_or_else(host::random);
        let mapper =
            calls::run(Mapper::start(self.cast().with_local_workers(token), token)).await?;
        let is_checked = self.check.is_some();
        let fields = inputs.map(move |input| to_task_field::<T>(input.borrow(), is_checked));
        let inputs = fields.ready_chunks(CHUNK).boxed();
        Ok(Map::start(&self.queue, Scope::Owner(token), |driver| {
            mapper.drive(inputs, driver)
        }))
    }
}

struct Mapper {
    /// Has no timeout.
    tasks: Owned,
    token: u64,
    batches: Batches,
    /// One future for each task in the queue.
    running: FuturesUnordered<BoxFuture<'static, Result<(String, Report), Error>>>,
}

impl Maker for Owned {
    fn new_task(&self, input: Field) -> Task {
        Self::new_task(self, input)
    }

    fn now_and_random(&self) -> (u64, u64) {
        (now_ms(), host::random())
    }
}

impl Mapper {
    async fn start(tasks: Owned, token: u64) -> Result<Self, Error> {
        tasks.queue.check_files(&[]).await?;
        let workers = presence::template(Some(tasks.name()));
        let quota_bytes = tasks
            .queue
            .entries()
            .count(workers, Vec::new())
            .await?
            .quota_bytes;
        let mut tasks = tasks.owned().await?;
        tasks.queue = tasks.queue.without_timeout();
        let runs = tasks.check.as_ref().map_or(0, checked::Check::owner_count);
        Ok(Self {
            tasks,
            token,
            batches: Batches::new(InputId(host::random(), 0), runs, quota_bytes),
            running: FuturesUnordered::new(),
        })
    }

    async fn drive(mut self, inputs: Inputs, mut driver: Driver) -> Result<(), Error> {
        let ended = driver
            .stop
            .or(self.run(inputs, driver.outputs, &driver.news))
            .await;
        let _ = timeout(CLEAN_UP_TIMEOUT, self.clean_up()).await;
        ended
    }

    async fn run(
        &mut self,
        inputs: Inputs,
        outputs: mpsc::Sender<Ended<Field>>,
        news: &Arc<News>,
    ) -> Result<(), Error> {
        let mut inputs = with_distinct_returns(&self.tasks.queue, inputs)
            .await?
            .fuse();
        let mut slots = self.slot_counts(news);
        let mut cuts = self.cuts();
        while !inputs.is_done() || !self.batches.has_passed_all() {
            self.send(news);
            let owner = Arc::clone(self.owner());
            tokio::select! {
                biased;
                () = owner.lost() => self.begin_again().await?,
                Ok(permit) = outputs.reserve(), if self.batches.has_next_output() => {
                    permit.send(self.batches.next_output().expect("the branch has checked it"));
                }
                chunk = inputs.next(), if self.batches.wants_inputs() && !inputs.is_done() => {
                    chunk.into_iter().flatten().for_each(|it| self.batches.on_input(it));
                }
                Some(ended) = self.running.next() => {
                    let (id, report) = ended?;
                    // A task that has ended with its owner is pushed again.
                    if !owner.is_lost() {
                        self.batches.on_ended(&self.tasks, &id, report);
                    }
                }
                Some(cut) = cuts.next() => self.batches.on_cut(&cut?),
                Some(counted) = slots.next() => counted?,
            }
        }
        Ok(())
    }

    /// Publishes the progress, and pushes tasks until the windows are full.
    fn send(&mut self, news: &Arc<News>) {
        news.raise_progress(self.batches.done, self.batches.failed);
        let slots = lock(&news.progress).slots.unwrap_or(0);
        while let Some(task) = self.batches.next_task(&self.tasks, slots) {
            let inputs = task.inputs();
            tracing::debug!(
                queue = task.queue,
                task = task.id,
                inputs,
                slots,
                "the map pushes a task, because its window has room"
            );
            let running = run_once(self.tasks.clone(), task, Arc::clone(news));
            self.running.push(running.boxed());
        }
    }

    /// Yields whenever it has counted the slots of the workers.
    fn slot_counts(&self, news: &Arc<News>) -> BoxStream<'static, Result<(), Error>> {
        let shared = Arc::new((self.tasks.queue.clone(), Arc::clone(news)));
        let scope = Scope::Owner(self.token);
        let count = move |(pause, mut same_since)| {
            let shared = Arc::clone(&shared);
            let scope = scope.clone();
            async move {
                let (queue, news) = &*shared;
                sleep(pause).await;
                let pause = news.count_slots(queue, &scope, &mut same_since).await?;
                Ok(Some(((), (pause, same_since))))
            }
        };
        stream::try_unfold((Duration::ZERO, Instant::now()), count).boxed()
    }

    /// Yields the batches that their workers have cut. Each renewal of such a batch is an event, so a missed one does no harm.
    fn cuts(&self) -> BoxStream<'static, Result<Task, Error>> {
        let queue = self.tasks.queue.clone();
        let group = (
            Position::Group,
            group_field(Some(&Group::Owner(self.token))),
        );
        let template = queue.work([(Position::Stage, Stage::Overrun.into()), group]);
        let start = async move {
            let watch = Watch::start(queue.entries(), template, WatchOptions::default());
            Ok::<_, Error>((watch.await?, queue))
        };
        let next = |(mut watch, queue): (Watch, Queue)| async move {
            loop {
                if let Observed::Event(event) = watch.next().await?
                    && event.id.creator() == Some(&queue.me())
                    && let Ok(task) = queue.verify_tuple(&event.id, &event.tuple)
                {
                    return Ok(Some((task, (watch, queue))));
                }
            }
        };
        let watch = stream::once(start).map(move |it| it.map(|it| stream::try_unfold(it, next)));
        watch.try_flatten().boxed()
    }

    fn owner(&self) -> &Arc<Owner> {
        self.tasks.owner.as_ref().expect("the tasks are owned")
    }

    /// Pushes all unfinished inputs again for a new owner, because the tasks have ended with the old one.
    async fn begin_again(&mut self) -> Result<(), Error> {
        tracing::debug!(
            queue = self.tasks.name(),
            "the map pushes its inputs again, because they have ended with their owner"
        );
        self.running.clear();
        self.batches.on_owner_lost();
        self.tasks = self.tasks.owned().await?;
        Ok(())
    }

    /// Removes the tasks. The replicas would do so too once the owner is gone, but only after the timers of the tasks.
    async fn clean_up(self) {
        drop(self.running);
        let parent = &self.tasks.terms.parent;
        let is_own = |found: &FoundVersion| {
            let ordinary = Task::parse(&found.tuple).map(|it| it.terms);
            let terms = ordinary.or_else(|_| Checked::parse(&found.tuple).map(|it| it.terms));
            terms.is_ok_and(|it| it.parent == *parent)
        };
        if self.batches.has_tasks() {
            let _ = remove_group(&self.tasks.queue, &Group::Owner(self.token), is_own).await;
        }
        if let Some(owner) = self.tasks.owner.and_then(Arc::into_inner) {
            owner.release().await;
        }
    }
}

/// Fails if two tasks would return the same file. To know that, it must read all inputs, unless the tasks return no files.
async fn with_distinct_returns(queue: &Queue, inputs: Inputs) -> Result<Inputs, Error> {
    if !queue.files.has_returns() {
        return Ok(inputs);
    }
    let chunks: Vec<_> = inputs.collect().await;
    let all = Vec::from_iter(chunks.iter().flatten().flatten().cloned());
    queue.check_destinations(&all).await?;
    Ok(stream::iter(chunks).boxed())
}

/// Pushes a task, waits for it, and removes it. Returns its id with its end.
async fn run_once(tasks: Owned, task: Task, news: Arc<News>) -> Result<(String, Report), Error> {
    let id = task.id.clone();
    match run_to_end(tasks, task, &news).await {
        Err(Unfinished::Unsendable(why)) => {
            let failed = Failed::new(FailureReason::Invalid, why);
            Ok((id, Report::Whole(failure(failed))))
        }
        Err(Unfinished::Failed(error)) => Err(error),
        Ok(report) => Ok((id, report)),
    }
}

/// Why a task has no report.
enum Unfinished {
    /// Its files cannot be sent, for this reason.
    Unsendable(String),
    Failed(Error),
}

impl Unfinished {
    fn of_push(error: Error) -> Self {
        match error.reason() {
            reason @ (Error::File { .. } | Error::Invalid { .. }) => {
                Self::Unsendable(reason.to_string())
            }
            _ => Self::Failed(error),
        }
    }
}

impl From<Error> for Unfinished {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

async fn run_to_end(tasks: Owned, mut task: Task, news: &News) -> Result<Report, Unfinished> {
    let queue = &tasks
        .queue
        .for_input(&task.input)
        .map_err(Unfinished::of_push)?;
    let owner = tasks.owner.as_ref().expect("the tasks are owned");
    let files = queue.pack(&mut task, tasks.check.is_some()).await;
    let files = files.map_err(Unfinished::of_push)?;
    let own = files.iter().filter(|it| !it.packed.is_shared);
    let bytes = own.map(|it| it.packed.root.charged_bytes()).sum();
    let _room = owner.parts.room_for(queue, bytes).await?;
    let finished = match &tasks.check {
        Some(check) => {
            let entry = Box::pin(push_checked(&tasks, check, &task, &files)).await;
            let entry = entry.map_err(Unfinished::of_push)?;
            Box::pin(Tally::until_decided(queue, &entry))
                .await?
                .map(Found::from)
        }
        None => {
            let entry = submit::write_owned(queue, &task, &files).await;
            let entry = entry.map_err(Unfinished::of_push)?;
            let ended = submit::until_ended(queue, &entry, Phase::Owned).await?;
            ended.map(Found::from)
        }
    };
    let ended = match &finished {
        Some(finished) => news.read(queue, tasks.command, finished).await?,
        None => None,
    };
    let (Some(finished), Some(ended)) = (finished, ended) else {
        owner.check(queue).await?;
        return Ok(Report::Whole(failure(removed())));
    };
    let report = match (&finished, ended.result) {
        // The map learns nothing about the time of a task with files, and so makes no batches of them.
        (Found::Ordinary(stored), Ok(output)) if task.terms.form != Form::Files => {
            Report::Done(Box::new(Task {
                output,
                ..stored.task.clone()
            }))
        }
        (_, result) => Report::Whole(Ended { result, ..ended }),
    };
    match finished.change(queue, |_| true, Change::Remove).await {
        // A task that is not removed here ends with its owner. Another client may have protected it.
        Err(Error::Refused { .. } | Error::Forgotten) | Ok(_) => Ok(report),
        Err(error) => Err(error.into()),
    }
}

async fn push_checked(
    tasks: &Owned,
    check: &checked::Check,
    task: &Task,
    files: &[Scanned],
) -> Result<VersionId, Error> {
    loop {
        match checked::push(&tasks.queue, check, task, files).await {
            Ok(Pushed::New(entry)) => return Ok(entry),
            Ok(Pushed::Existing(older)) => return Ok(older.version),
            Err(error) if is_temporary(&error) => {}
            Err(error) => return Err(error),
        }
    }
}
