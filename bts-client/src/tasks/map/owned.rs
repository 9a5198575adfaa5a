//! A map whose tasks end with its process. It keeps only as many tasks in the queue as the workers need.

use std::borrow::Borrow;
use std::sync::Arc;
use std::time::Duration;

use bts_core::message::FoundVersion;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::time::timeout;

use super::driver::{Driver, Inputs, Observations};
use super::results::{Map, Port};
use super::submitter::{CHUNK, Event, Input, Lifetime};
use crate::error::Error;
use crate::failed::Failed;
use crate::tasks::Tasks;
use crate::tasks::checked::{self, Checked};
use crate::tasks::manage::remove_group;
use crate::tasks::record::tuple::{Position, Stage, group_field};
use crate::tasks::record::{FailureReason, Group, InputId, Task};
use crate::tasks::store::{Queue, presence};
use crate::tasks::work::Scope;
use crate::tuple::Field;
use crate::value::to_task_field;
use crate::watch::{Observed, Watch, WatchOptions};
use crate::{calls, host};

const CLEAN_UP_TIMEOUT: Duration = Duration::from_secs(5);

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
        let driver = calls::run(start(self.cast().with_local_workers(token))).await?;
        let is_checked = self.check.is_some();
        let invalid = |why| Failed::new(FailureReason::Invalid, format!("invalid task: {why}"));
        let fields = inputs.map(move |input| to_task_field::<T>(input.borrow(), is_checked));
        let inputs = fields.map_ok(Input::from).map_err(invalid);
        let inputs = StreamExt::ready_chunks(inputs, CHUNK).boxed();
        let news = Arc::clone(&driver.news);
        let drive = |port| drive(driver, token, inputs, port);
        Ok(Map::start(&self.queue, Scope::Owner(token), news, drive))
    }
}

async fn start(tasks: Tasks<Field, Field>) -> Result<Driver, Error> {
    tasks.queue.check_files(&[]).await?;
    let workers = presence::template(Some(tasks.name()));
    let counted = tasks.queue.entries().count(workers, Vec::new()).await?;
    let lifetime = Lifetime::Owned {
        first_input: InputId(host::random(), 0),
        quota_bytes: counted.quota_bytes,
        runs: tasks.check.as_ref().map_or(0, checked::Check::owner_count),
    };
    Ok(Driver::new(tasks.owned().await?, lifetime))
}

async fn drive(
    mut driver: Driver,
    token: u64,
    inputs: Inputs,
    mut port: Port,
) -> Result<(), Error> {
    let running = async {
        let queue = driver.tasks.queue.clone();
        let inputs = with_distinct_returns(&queue, inputs).await?;
        let slots = driver.slot_counts(Scope::Owner(token));
        let observations = stream::select(cuts(queue, token), slots).boxed();
        driver.run(inputs, observations, port.outputs).await
    };
    let ended = port.stop.or(running).await;
    let _ = timeout(CLEAN_UP_TIMEOUT, clean_up(driver, token)).await;
    ended
}

/// Fails if two tasks would return the same file. To know that, it must read all inputs, unless the tasks return no files.
async fn with_distinct_returns(queue: &Queue, inputs: Inputs) -> Result<Inputs, Error> {
    if !queue.files.has_returns() {
        return Ok(inputs);
    }
    let chunks: Vec<_> = inputs.collect().await;
    let valid = chunks.iter().flatten().flatten();
    let values = Vec::from_iter(valid.map(|input| input.value.clone()));
    queue.check_destinations(&values).await?;
    Ok(stream::iter(chunks).boxed())
}

/// Yields the batches that their workers have cut. Each renewal of such a batch is an event, so a missed one does no harm.
fn cuts(queue: Queue, token: u64) -> Observations {
    let group = (Position::Group, group_field(Some(&Group::Owner(token))));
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
                let kept = task.inputs() as usize;
                return Ok(Some((Event::Cut(task.id, kept), (watch, queue))));
            }
        }
    };
    let watch = stream::once(start).map_ok(move |started| stream::try_unfold(started, next));
    watch.try_flatten().boxed()
}

/// Removes the tasks. The replicas would do so too once the owner is gone, but only after the timers of the tasks.
async fn clean_up(driver: Driver, token: u64) {
    let has_tasks = driver.submitter.has_tasks();
    let tasks = driver.into_tasks();
    let is_own = |found: &FoundVersion| {
        let ordinary = Task::parse(&found.tuple).map(|task| task.terms);
        let terms = ordinary.or_else(|_| Checked::parse(&found.tuple).map(|task| task.terms));
        terms.is_ok_and(|terms| terms.parent == tasks.terms.parent)
    };
    if has_tasks {
        let _ = remove_group(&tasks.queue, &Group::Owner(token), is_own).await;
    }
    if let Some(owner) = tasks.owner.and_then(Arc::into_inner) {
        owner.release().await;
    }
}
