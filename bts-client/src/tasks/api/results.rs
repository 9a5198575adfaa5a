//! Reads the results of all tasks of a queue.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Template};
use futures_util::future::try_join_all;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::handle::{bad_value, for_waiting};
use super::manage::{list_checked, without_superseded};
use super::settings::Tasks;
use crate::error::Error;
use crate::error::failed::Failed;
use crate::runtime::mutex::lock;
use crate::runtime::stream::ResultStream;
use crate::tasks::checked::{Checked, Verdict, entry, settle_all};
use crate::tasks::inspect::found::{Ended, Found, Target, or_failed};
use crate::tasks::inspect::reading::{Delivery, Earlier, Unread};
use crate::tasks::ordinary;
use crate::tasks::record::Task;
use crate::tasks::record::tuple::{Phase, Position};
use crate::tasks::save::directories;
use crate::tasks::store::validated::Skipped;
use crate::tasks::store::{CONCURRENT, Queue, polling};
use crate::value::from_field;

/// The minimum interval at which [`Tasks::follow`] polls checked tasks.
const SETTLE_EVERY: Duration = Duration::from_secs(1);

type Results = BoxStream<'static, Result<Found, Error>>;

/// A finished task.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Finished<T, R> {
    /// The id of the task.
    pub id: String,
    /// The value that was pushed.
    pub task: T,
    /// The result, or the failure.
    pub result: Result<R, Failed>,
    /// Which attesters agree, if this client pushed the task as a [checked](Tasks::checked) task.
    /// Otherwise the result is unchecked.
    pub verdict: Option<Verdict>,
}

impl<T, R> Tasks<T, R>
where
    T: DeserializeOwned + Send + 'static,
    R: DeserializeOwned + Send + 'static,
{
    /// Returns the finished tasks of this client key and of the [trusted](Self::trust) submitters,
    /// for each submitter roughly in completion order. The tasks stay in the queue, and those of this
    /// client key [count as read](Self::keep_results) once you ask for the next item. An unreadable
    /// result counts as a failure. The checked tasks of other clients are omitted.
    ///
    /// # Errors
    ///
    /// The stream fails like a [read](crate::Error#reads). It continues after [`Error::BadValue`],
    /// which means that the input of a task of this client key cannot be read. The stream skips an
    /// unreadable task of another client, with a warning.
    pub fn results(&self) -> ResultStream<Finished<T, R>> {
        let queue = &self.queue;
        let ordinary = self
            .finished_ordinary()
            .into_iter()
            .map(|template| queue.list(template));
        let ordinary = stream::iter(ordinary.collect::<Vec<_>>()).flatten();
        let checked = list_checked(queue, finished_checked(queue));
        let all = stream::select(without_superseded(queue, ordinary), checked);
        read_all(queue.clone(), all.boxed())
    }

    /// Returns the finished tasks like [`results`](Self::results), and then each task that finishes
    /// later. The stream skips only results that expire or are removed while it lags behind. A
    /// retried task appears again.
    ///
    /// # Errors
    ///
    /// The call and the stream fail like [`results`](Self::results). Both wait through outages,
    /// unless [`with_timeout`](crate::Space::with_timeout) has set a timeout.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn follow(&self) -> Result<ResultStream<Finished<T, R>>, Error> {
        let queue = for_waiting(&self.queue);
        let follow = |template| follow_ordinary(&queue, template);
        let ordinary = try_join_all(self.finished_ordinary().into_iter().map(follow));
        let (mut all, checked) = tokio::try_join!(ordinary, follow_checked(&queue))?;
        all.extend([checked, keep_settling(queue.clone())]);
        Ok(read_all(queue, stream::select_all(all).boxed()))
    }

    /// Returns a template for each submitter whose ordinary tasks the handle lists. Without this
    /// filter, an untrusted client could push one of this client's inputs, and forge the result.
    fn finished_ordinary(&self) -> Vec<Template> {
        if self.is_only_checked {
            return Vec::new();
        }
        let queue = &self.queue;
        let own = [queue.me()];
        let finished = queue.tasks([(Position::Phase, Phase::Finished.into())]);
        let submitters = queue.trusted.as_deref().unwrap_or(&own).iter();
        submitters
            .map(|key| finished.clone().with_origin(Origin::Creator(*key)))
            .collect()
    }
}

fn finished_checked(queue: &Queue) -> Template {
    entry::own(queue, [(Position::Phase, Phase::Finished.into())])
}

async fn follow_ordinary(queue: &Queue, template: Template) -> Result<Results, Error> {
    let round_of = |found: &FoundVersion| Some(Task::parse(&found.tuple).ok()?.history.place);
    let reports = ordinary::follow(queue.entries().clone(), template, round_of).await?;
    let reader = queue.clone();
    let read = move |reported: FoundVersion| {
        let queue = reader.clone();
        async move { queue.verify_reported(&reported).await }
    };
    let stored = reports.map_ok(read).try_buffered(CONCURRENT);
    let stored = stored.try_filter_map(|stored| ready(Ok(stored)));
    Ok(without_superseded(queue, stored))
}

async fn follow_checked(queue: &Queue) -> Result<Results, Error> {
    let round_of =
        |found: &FoundVersion| Some(Checked::parse(&found.tuple).ok()?.roster.round.place);
    let reports =
        ordinary::follow(queue.entries().clone(), finished_checked(queue), round_of).await?;
    let queue = queue.clone();
    let read = move |reported: FoundVersion| {
        let queue = queue.clone();
        async move { Target::Checked(reported.id).find(&queue, "").await }
    };
    Ok(reports.try_filter_map(read).boxed())
}

/// Polls this client's checked tasks, because no other client can finish them. The stream yields
/// only errors.
fn keep_settling(queue: Queue) -> Results {
    let settle = |(queue, pause): (Queue, Duration)| async move {
        queue.sleep(pause).await;
        let began = Instant::now();
        let error = settle_all(&queue).await.err();
        let pause = polling::pause_after(began.elapsed(), SETTLE_EVERY);
        Some((stream::iter(error.map(Err)), (queue, pause)))
    };
    stream::unfold((queue, Duration::ZERO), settle)
        .flatten()
        .boxed()
}

fn read_all<T, R>(queue: Queue, tasks: Results) -> ResultStream<Finished<T, R>>
where
    T: DeserializeOwned + Send + 'static,
    R: DeserializeOwned + Send + 'static,
{
    let skipped = Arc::new(Mutex::new(Skipped::new(queue.entries())));
    let earlier = Arc::<Earlier>::default();
    let all = tasks.try_filter_map(move |listed| {
        let queue = queue.clone();
        let skipped = Arc::clone(&skipped);
        let earlier = Arc::clone(&earlier);
        async move { read(&queue, listed, &skipped, &earlier).await }
    });
    // A program that asks for the next result has dealt with the previous one.
    let then_confirm = |(finished, delivery): (_, Delivery)| {
        let confirming = stream::once(async { delivery.confirm() }).filter_map(|()| ready(None));
        stream::once(ready(Ok(finished))).chain(confirming)
    };
    ResultStream::new(all.map_ok(then_confirm).try_flatten())
}

/// Returns `None` if the task is gone, or this handle must not or cannot use it.
async fn read<T: DeserializeOwned, R: DeserializeOwned>(
    queue: &Queue,
    listed: Found,
    skipped: &Mutex<Skipped>,
    earlier: &Earlier,
) -> Result<Option<(Finished<T, R>, Delivery)>, Error> {
    if !listed.state().is_finished() || listed.check_own(queue).is_err() {
        return Ok(None);
    }
    let (entry, terms, input) = listed.as_pushed();
    let target = listed.target();
    let id = &queue.qualify(*entry.origin(), listed.id());
    let input = match queue.input_of(entry, terms.form, input).await {
        Ok(bundle) => Ok(bundle.value),
        Err(unusable) => Err(unusable.into_defect()?),
    };
    if input.is_err() && target.find(queue, id).await?.is_none() {
        return Ok(None);
    }
    let task = match input.and_then(|value| from_field(&value)) {
        Ok(task) => task,
        Err(why) if *entry.origin() == queue.me() => return Err(bad_value(id, why)),
        Err(why) => {
            lock(skipped).add(*entry.origin(), format!("cannot read task {id}: {why}"));
            return Ok(None);
        }
    };
    let collected = directories::collect(queue, &listed, None).await;
    let Some(ended) = or_failed(collected.map(|(ended, _)| ended))? else {
        return Ok(None);
    };
    let unread = earlier.unread(queue, &listed, &ended).await?;
    let Ended { result, verdict } = ended;
    let result = result.and_then(|field| from_field(&field).map_err(Failed::unreadable));
    let delivery = Unread::delivery(unread, &result);
    let id = id.clone();
    Ok(Some((
        Finished {
            id,
            task,
            result,
            verdict,
        },
        delivery,
    )))
}
