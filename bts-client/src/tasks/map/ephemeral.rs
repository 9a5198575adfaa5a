//! An ephemeral map, whose tasks expire when its process ends. Flow control keeps only as many
//! tasks in the queue as the workers need.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use bts_core::message::FoundVersion;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::time::timeout;

use super::driver::{Driver, Inputs, Observations};
use super::feed::{Feed, invalid};
use super::results::{Map, MapStatus, Port};
use super::submitter::{CHUNK, Event, Input, Lifetime, Order};
use crate::entries::watch::{Observed, Watch, WatchOptions};
use crate::error::Error;
use crate::runtime::calls;
use crate::runtime::host;
use crate::tasks::api::manage::remove_group;
use crate::tasks::api::settings::Tasks;
use crate::tasks::checked::{self, Checked};
use crate::tasks::record::tuple::{Position, Stage, group_field};
use crate::tasks::record::{Group, InputId, Recipe, Task};
use crate::tasks::store::{Queue, Stored, presence, reported_version};
use crate::tasks::work::ClaimScope;
use crate::tuple::Field;
use crate::value::to_field;

const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

impl<T: Serialize, R> Tasks<T, R> {
    /// A distributed parallel map: runs a task for each input, and returns the results in the order
    /// of the inputs. `map` reads inputs only as fast as the workers need them. The tasks are
    /// [ephemeral](Self::ephemeral), and each is removed once `map` has its result. An input fails
    /// before it runs if one of its [files](Self::with_files) is missing, or if its file names
    /// overlap those of an earlier input.
    ///
    /// Once the call has returned, outages only delay the results, and so does suspending this
    /// process for up to an hour. To suspend it for longer, use a [job](Self::map_job).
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
    ///
    /// # Errors
    ///
    /// Fails like [`ephemeral`](Self::ephemeral), or with [`Error::Invalid`] if the name of the
    /// queue is invalid. No task has been pushed then. [`Map`] reports all later errors.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves no task in the queue.
    pub fn map(
        &self,
        inputs: impl IntoIterator<Item: Borrow<T>, IntoIter: Send + 'static>,
    ) -> impl Future<Output = Result<Map<R>, Error>> + Send {
        self.map_stream(stream::iter(inputs))
    }

    /// Works like [`map`](Self::map), with inputs that arrive over time.
    ///
    /// # Errors
    ///
    /// Fails like [`map`](Self::map).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves no task in the queue.
    pub fn map_stream(
        &self,
        inputs: impl Stream<Item: Borrow<T>> + Send + 'static,
    ) -> impl Future<Output = Result<Map<R>, Error>> + Send {
        let is_checked = self.check.is_some();
        let fields = inputs.map(move |input| to_field::<T>(input.borrow(), is_checked));
        let inputs = fields.map_ok(Input::from).map_err(invalid);
        let inputs = StreamExt::ready_chunks(inputs, CHUNK).boxed();
        // The compiler cannot see that a future is `Send` if it holds a closure over references.
        self.map_inputs(inputs)
    }

    async fn map_inputs(&self, inputs: Inputs) -> Result<Map<R>, Error> {
        self.check_settings()?;
        let token = host::random();
        let starting = start(self.cast(), token, Order::OfInputs, Arc::default());
        let driver = calls::run(starting).await?;
        let news = Arc::clone(&driver.news);
        let drive = |port| drive(driver, token, inputs, port);
        Map::start(&self.queue, ClaimScope::Heartbeat(token), news, drive)
    }

    /// Begins a [`map`](Self::map) that gets its inputs from a [`Feed`], and returns the outcomes
    /// in completion order. [`Map::index`] identifies the input of each outcome. Use this to build
    /// an executor, or a server that runs a task for each request.
    ///
    /// The call does not wait for the cluster.
    ///
    /// ```
    /// use bts_client::tasks::Batching;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let squares = space.tasks::<u64, u64>("squares");
    /// let (feed, mut results) = squares.map_unordered()?;
    /// let first = feed.send(3, Batching::Alone);
    /// let second = feed.send(4, Batching::Alone);
    /// assert!(feed.withdraw(first).await, "there is no worker yet");
    /// assert!(results.next().await.is_some_and(|cancelled| cancelled.is_err()));
    ///
    /// tokio::spawn(squares.worker().run(|number, _| async move { number * number }));
    /// assert_eq!(results.next().await.transpose()?, Some(16));
    /// assert_eq!(results.index(), second);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] if the name of the queue is invalid. [`Map`] reports all later errors.
    pub fn map_unordered(&self) -> Result<(Feed<T>, Map<R>), Error> {
        self.check_settings()?;
        let token = host::random();
        let news = Arc::<MapStatus>::default();
        let mut tasks = self.cast();
        tasks.queue = tasks.queue.without_timeout();
        let starting = start(tasks, token, Order::OfEnding, Arc::clone(&news));
        let (feed, intake) = Feed::new(self);
        let drive = move |port: Port| async move {
            let Some(mut driver) = port.stop.or(starting).await? else {
                return Ok(());
            };
            driver.intake = Some(intake);
            drive(driver, token, stream::pending().boxed(), port).await
        };
        let map = Map::start(&self.queue, ClaimScope::Heartbeat(token), news, drive)?;
        Ok((feed, map))
    }
}

async fn start(
    tasks: Tasks<Field, Field>,
    token: u64,
    order: Order,
    news: Arc<MapStatus>,
) -> Result<Driver, Error> {
    let mut overlaps = None;
    if tasks.queue.files.has_outputs() {
        let files = tasks.files_with_program();
        overlaps = Some(tasks.queue.on_disk(move |_| files.overlaps()).await?);
    }
    tasks.queue.check_files(Vec::new()).await?;
    let workers = presence::template(Some(tasks.name()));
    let counted = tasks.queue.entries().count(workers, Vec::new()).await?;
    let lifetime = Lifetime::Ephemeral {
        first_input: InputId(host::random(), 0),
        quota_bytes: counted.quota_bytes,
        runs: tasks
            .check
            .as_ref()
            .map_or(0, checked::Check::attester_count),
    };
    let demanded = tasks.demanded_code().await?;
    let mut ephemeral = tasks.ephemeral_with(token).await?;
    ephemeral.terms.recipe = (demanded != Recipe::default()).then_some(demanded);
    let mut driver = Driver::new(ephemeral, lifetime, order, news);
    driver.overlaps = overlaps;
    Ok(driver)
}

async fn drive(mut driver: Driver, token: u64, inputs: Inputs, port: Port) -> Result<(), Error> {
    let running = async {
        let queue = driver.tasks.queue.clone();
        let slots = driver.observe_workers(ClaimScope::Heartbeat(token));
        let observations = stream::select(cuts(queue, token), slots).boxed();
        driver.run(inputs, observations, port.outputs).await
    };
    let ended = port.stop.or(running).await;
    let _ = timeout(CLEAN_UP_TIMEOUT, clean_up(driver, token)).await;
    ended.map(drop)
}

/// Yields the batches that their workers have cut short. A missed event does no harm, because each
/// renewal of a cut batch is a new event.
fn cuts(queue: Queue, token: u64) -> Observations {
    let group = (Position::Group, group_field(Some(&Group::Heartbeat(token))));
    let template = queue.work([(Position::Stage, Stage::Overrun.into()), group]);
    let start = async move {
        let watch = Watch::start(queue.entries(), template, WatchOptions::default());
        Ok::<_, Error>((watch.await?, queue))
    };
    let next = |(mut watch, queue): (Watch, Queue)| async move {
        loop {
            if let Observed::Event(event) = watch.next().await?
                && event.id.creator() == Some(&queue.me())
                && let Some(Stored { task, .. }) =
                    queue.verify_reported(&reported_version(event)).await?
            {
                let kept = task.inputs() as usize;
                return Ok(Some((Event::Cut(task.id, kept), (watch, queue))));
            }
        }
    };
    let watch = stream::once(start).map_ok(move |started| stream::try_unfold(started, next));
    watch.try_flatten().boxed()
}

/// Removes the tasks eagerly. The replicas would also remove them once the heartbeat is gone, but
/// only after the timers of the tasks expire.
async fn clean_up(driver: Driver, token: u64) {
    let has_tasks = driver.submitter.has_tasks();
    let tasks = driver.into_tasks();
    let is_own = |found: &FoundVersion| {
        let ordinary = Task::parse(&found.tuple).map(|task| task.terms);
        let terms = ordinary.or_else(|_| Checked::parse(&found.tuple).map(|task| task.terms));
        terms.is_ok_and(|terms| terms.parent == tasks.terms.parent)
    };
    if has_tasks {
        let _ = remove_group(&tasks.queue, &Group::Heartbeat(token), is_own).await;
    }
    if let Some(heartbeat) = tasks.heartbeat.and_then(Arc::into_inner) {
        heartbeat.release().await;
    }
}
