//! Reads the results of all tasks of a queue.

use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::ids::VersionId;
use bts_core::template::Template;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt, TryStreamExt};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::handle::{bad_value, for_waiting};
use super::manage::list_checked;
use super::settings::Tasks;
use crate::error::Error;
use crate::failed::Failed;
use crate::mutex::lock;
use crate::stream::ResultStream;
use crate::tasks::checked::entry::Entry;
use crate::tasks::checked::{Checked, Verdict, entry, settle_all};
use crate::tasks::inspect::found::{Ended, Found, Target, ended_ordinary, or_failed};
use crate::tasks::ordinary::{self, Reported};
use crate::tasks::record::Task;
use crate::tasks::record::tuple::{Phase, Position};
use crate::tasks::save::directories;
use crate::tasks::store::Queue;
use crate::tasks::store::junk::Skipped;
use crate::tuple::Field;
use crate::value::from_field;

/// [`Tasks::follow`] looks at checked tasks at most this often, and spends about this part of its
/// time on that.
const SETTLE_EVERY: Duration = Duration::from_secs(1);
const SETTLING_DIVISOR: u32 = 10;

type Results = BoxStream<'static, Result<Listed, Error>>;

/// A finished task, from a listing or a watch.
enum Listed {
    Ordinary(VersionId, Box<Task>),
    Checked(Found),
}

/// A finished task.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Finished<T, R> {
    /// The id of the task.
    pub id: String,
    /// The value that was pushed.
    pub task: T,
    /// The result, or why there is none.
    pub result: Result<R, Failed>,
    /// Who agrees, if this client has pushed the task as a [checked](Tasks::checked) one. Otherwise
    /// the result is unchecked.
    pub verdict: Option<Verdict>,
}

impl<T, R> Tasks<T, R>
where
    T: DeserializeOwned + Send + 'static,
    R: DeserializeOwned + Send + 'static,
{
    /// Returns the finished tasks, roughly in the order in which they finished. They stay in the
    /// queue. A result that cannot be read counts as a failure. The checked tasks of other clients
    /// are omitted. [`QueueInfo::dropped`](crate::tasks::QueueInfo::dropped) says whether workers
    /// have dropped any.
    ///
    /// # Errors
    ///
    /// The stream fails like a [read](crate::Error#reads). It continues after [`Error::BadValue`],
    /// which means that the input of a task of this client key cannot be read. The stream skips
    /// such a task of another client, with a warning.
    pub fn results(&self) -> ResultStream<Finished<T, R>> {
        let queue = &self.queue;
        let mut all = list_checked(queue, finished_checked(queue))
            .map_ok(Listed::Checked)
            .boxed();
        if !self.is_only_checked {
            let ordinary = queue
                .list(finished_ordinary(queue))
                .map_ok(|stored| Listed::Ordinary(stored.version, Box::new(stored.task)));
            all = ordinary.chain(all).boxed();
        }
        read_all(queue.clone(), all)
    }

    /// Returns the finished tasks like [`results`](Self::results), and then all that finish later.
    /// The stream skips only results that are dropped or removed while it lags behind. A task that
    /// is retried appears again.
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
        let ordinary = async {
            if self.is_only_checked {
                Ok(stream::empty().boxed())
            } else {
                follow_ordinary(&queue).await
            }
        };
        let (ordinary, checked) = tokio::try_join!(ordinary, follow_checked(&queue))?;
        let all = stream::select_all([ordinary, checked, keep_settling(queue.clone())]);
        Ok(read_all(queue, all.boxed()))
    }
}

fn finished_ordinary(queue: &Queue) -> Template {
    queue.tasks([(Position::Phase, Phase::Finished.into())])
}

fn finished_checked(queue: &Queue) -> Template {
    entry::own(queue, [(Position::Phase, Phase::Finished.into())])
}

async fn follow_ordinary(queue: &Queue) -> Result<Results, Error> {
    let round_of = |reported: &Reported| Some(Task::parse(&reported.tuple).ok()?.history.place);
    let reports =
        ordinary::follow(queue.entries().clone(), finished_ordinary(queue), round_of).await?;
    let queue = queue.clone();
    let parse = move |reported: Reported| {
        let verified = queue.verify_tuple(&reported.version, &reported.tuple);
        let task = Skipped::new(queue.entries()).sift(reported.signer, verified);
        ready(Ok(task.map(|task| {
            Listed::Ordinary(reported.version, Box::new(task))
        })))
    };
    Ok(reports.try_filter_map(parse).boxed())
}

async fn follow_checked(queue: &Queue) -> Result<Results, Error> {
    let round_of =
        |reported: &Reported| Some(Checked::parse(&reported.tuple).ok()?.roster.round.place);
    let reports =
        ordinary::follow(queue.entries().clone(), finished_checked(queue), round_of).await?;
    let queue = queue.clone();
    let read = move |reported: Reported| {
        let queue = queue.clone();
        async move { Target::Checked(reported.version).find(&queue, "").await }
    };
    Ok(reports.try_filter_map(read).map_ok(Listed::Checked).boxed())
}

/// Nobody else can end the checked tasks of this client. The stream yields only errors.
fn keep_settling(queue: Queue) -> Results {
    let settle = |(queue, pause): (Queue, Duration)| async move {
        queue.sleep(pause).await;
        let began = Instant::now();
        let error = settle_all(&queue).await.err();
        let pause = SETTLE_EVERY.max(SETTLING_DIVISOR * began.elapsed());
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
    ResultStream::new(tasks.try_filter_map(move |listed| {
        let queue = queue.clone();
        let skipped = Arc::clone(&skipped);
        async move { read(&queue, listed, &skipped).await }
    }))
}

/// Returns `None` if the task is gone, or this handle must not or cannot use it.
async fn read<T: DeserializeOwned, R: DeserializeOwned>(
    queue: &Queue,
    listed: Listed,
    skipped: &Mutex<Skipped>,
) -> Result<Option<Finished<T, R>>, Error> {
    let (id, input, entry, target) = match &listed {
        Listed::Ordinary(version, task) if queue.check_task(version).is_ok() => {
            let target = Target::Ordinary(version.clone());
            (&task.id, (task.terms.form, &task.input), version, target)
        }
        Listed::Checked(found @ Found::Checked(tally))
            if tally.is_own && found.state().is_finished() =>
        {
            let Entry { task, version, .. } = &tally.entry;
            (
                &task.id,
                (task.terms.form, &task.input),
                version,
                found.target(),
            )
        }
        _ => return Ok(None),
    };
    let id = &queue.qualify(*entry.origin(), id);
    let (form, input) = input;
    let input = match queue.input_of(entry, form, input).await {
        Ok(parcel) => Ok(parcel.value),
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
    let ended = match queue.files.results_directory() {
        None => listed.ended(queue).await,
        // A watch reports too little to describe the task.
        Some(_) => match target.find(queue, id).await? {
            Some(found) if found.state().is_finished() => directories::collect(queue, &found, None)
                .await
                .map(|(ended, _)| ended),
            _ => Ok(None),
        },
    };
    let Some(Ended { result, verdict }) = or_failed(ended)? else {
        return Ok(None);
    };
    Ok(Some(Finished {
        id: id.clone(),
        task,
        result: result.and_then(|field| from_field(&field).map_err(Failed::unreadable)),
        verdict,
    }))
}

impl Listed {
    async fn ended(&self, queue: &Queue) -> Result<Option<Ended<Field>>, Error> {
        match self {
            Self::Checked(found) => found.ended(queue).await,
            Self::Ordinary(entry, task) => ended_ordinary(queue, entry, task).await,
        }
    }
}
