//! Notes which results a submitter's program has received, and
//! [acknowledges](crate::tasks::store::acknowledgements) them in the background: each second, and
//! when the client closes.

use std::collections::HashSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;

use super::found::{Ended, Found};
use super::pending_reason::is_share_full;
use crate::access::now_ms;
use crate::config::Timeout;
use crate::error::failed::Failed;
use crate::error::{Error, if_usable};
use crate::runtime::lru::SharedLru;
use crate::runtime::mutex::lock;
use crate::runtime::{calls, host};
use crate::tasks::checked::entry;
use crate::tasks::record::{Form, Retention, TaskState};
use crate::tasks::store::acknowledgements::{self, Common, Listed, RESULTS_MAX, WRITES_PER_COUNT};
use crate::tasks::store::{CONCURRENT, Queue, with_retry};
use crate::tuple::Field;

const BATCH_TIME: Duration = Duration::from_secs(1);
/// How often a write that waits for quota checks whether it blocks the workers.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// After this time, the results of a failed write stay until they are read again.
const WRITE_TIME: Duration = Duration::from_secs(600);

/// The acknowledgements that a client has not written yet.
#[derive(Debug)]
struct Unwritten {
    /// `None` while no background task writes them.
    batches: Mutex<Option<Vec<Batch>>>,
    noted: SharedLru<Listed, bool>,
}

/// A result that stays until it is acknowledged.
#[derive(Debug)]
pub(crate) struct Unread {
    queue: Queue,
    /// `None` for a checked task.
    common: Option<Common>,
    result: Listed,
    is_success: bool,
}

/// An outcome on its way to the user. It counts as read only once the delivery is confirmed.
#[doc(hidden)]
#[derive(Debug)]
#[must_use]
pub struct Delivery(Option<Unread>);

/// The earlier acknowledgements of a queue, for a reader that would otherwise repeat many of them.
#[derive(Debug, Default)]
pub(crate) struct Earlier(OnceCell<HashSet<Listed>>);

#[derive(Debug)]
struct Batch {
    queue: Queue,
    common: Option<Common>,
    results: Vec<Listed>,
}

impl Unwritten {
    fn of(queue: &Queue) -> &Self {
        let state = queue.entries().shared.of_tasks.get_or_init(|| {
            Box::new(Self {
                batches: Mutex::default(),
                noted: SharedLru::new(),
            })
        });
        state.downcast_ref().expect("only this function sets it")
    }
}

impl Unread {
    /// Returns `None` unless the task waits for this client key, and this handle saves all files
    /// that a success returns.
    pub(crate) async fn of(
        queue: &Queue,
        found: &Found,
        ended: &Ended<Field>,
    ) -> Result<Option<Self>, Error> {
        let (entry, terms, _) = found.as_pushed();
        let (awaits_reader, place, common) = match found {
            Found::Checked(tally) => {
                let task = &tally.entry.task;
                (task.awaits_reader(), task.roster.round.place, None)
            }
            Found::Ordinary(stored) => {
                let common = Common {
                    holder: stored.author,
                    job: terms.group.clone(),
                    access: stored.access.clone(),
                };
                let task = &stored.task;
                (task.awaits_reader(), task.history.place, Some(common))
            }
        };
        let is_read = awaits_reader
            && *entry.origin() == queue.me()
            && match &ended.result {
                Ok(_) => terms.form != Form::Files || Box::pin(saves_all(queue, found)).await?,
                Err(_) => true,
            };
        Ok(is_read.then(|| Self {
            queue: queue.clone(),
            common,
            result: Listed::new(entry, place),
            is_success: found.state() == TaskState::Done,
        }))
    }

    /// Returns the delivery of this outcome, unless this client has failed to decode or save a
    /// success.
    pub(crate) fn delivery<R>(unread: Option<Self>, outcome: &Result<R, Failed>) -> Delivery {
        Delivery(unread.filter(|unread| !unread.is_success || outcome.is_ok()))
    }

    fn acknowledge(self) {
        let shared = &self.queue.entries().shared;
        if shared.check_process().is_err() {
            return;
        }
        let unwritten = Unwritten::of(&self.queue);
        if unwritten.noted.get(&self.result) == Some(true) {
            return;
        }
        unwritten.noted.set(self.result, true);
        let mut guard = lock(&unwritten.batches);
        let is_first = guard.is_none();
        let batches = guard.get_or_insert_default();
        let is_open = |batch: &&mut Batch| {
            let (one, other) = (&batch.queue, &self.queue);
            (&one.name, &one.entries().name) == (&other.name, &other.entries().name)
                && batch.common == self.common
                && batch.results.len() < RESULTS_MAX
        };
        match batches.iter_mut().rev().find(is_open) {
            Some(batch) => batch.results.push(self.result),
            None => batches.push(Batch {
                queue: self.queue.clone(),
                common: self.common,
                results: vec![self.result],
            }),
        }
        drop(guard);
        if is_first {
            let _ = shared.spawn(write_all(self.queue.clone()));
        }
    }
}

impl Delivery {
    pub fn confirm(self) {
        self.0.into_iter().for_each(Unread::acknowledge);
    }
}

impl Earlier {
    /// Works like [`Unread::of`], but omits a result that is already acknowledged.
    pub(crate) async fn unread(
        &self,
        queue: &Queue,
        found: &Found,
        ended: &Ended<Field>,
    ) -> Result<Option<Unread>, Error> {
        let Some(unread) = Unread::of(queue, found, ended).await? else {
            return Ok(None);
        };
        let known = self.0.get_or_try_init(|| acknowledgements::own(queue));
        Ok((!known.await?.contains(&unread.result)).then_some(unread))
    }
}

/// Returns whether this handle saves all files that a task returns.
async fn saves_all(queue: &Queue, found: &Found) -> Result<bool, Error> {
    if queue.files.results_directory().is_some() {
        return Ok(true);
    }
    let (entry, terms, input) = found.as_pushed();
    let check = async {
        let pushed = queue.input_of(entry, terms.form, input).await?;
        let wanted = queue.wanted_patterns(entry, &pushed).await?;
        let returns = pushed.manifest.map(|list| list.returns);
        Ok(queue.files.saves_all(&wanted, &returns.unwrap_or_default()))
    };
    Ok(if_usable(check.await)?.unwrap_or(false))
}

fn write_all(queue: Queue) -> impl Future<Output = ()> + Send {
    let shutdown = queue.entries().shared.shutdown.guard();
    async move {
        let unwritten = Unwritten::of(&queue);
        loop {
            tokio::select! {
                biased;
                () = shutdown.requested() => {}
                () = queue.sleep(BATCH_TIME) => {}
            }
            let batches = lock(&unwritten.batches).replace(Vec::new());
            let writes = stream::iter(batches.unwrap_or_default());
            let write = |mut batch: Batch| async move {
                batch.queue.space.entries.timeout = Timeout::Total(WRITE_TIME);
                if let Err(error) = calls::run(Box::pin(batch.write())).await {
                    for result in batch.results {
                        unwritten.noted.set(result, false);
                    }
                    let queue = &batch.queue.name;
                    tracing::warn!(queue, "results stay until they are read again: {error}");
                }
            };
            writes.for_each_concurrent(CONCURRENT / 4, write).await;
            if lock(&unwritten.batches)
                .take_if(|new| new.is_empty())
                .is_some()
            {
                return;
            }
        }
    }
}

impl Batch {
    async fn write(&self) -> Result<(), Error> {
        let Self { queue, results, .. } = self;
        let each = stream::iter(results.clone()).map(Ok);
        let Some(common) = &self.common else {
            let start = |result| start_timer(queue, result);
            return each.try_for_each_concurrent(CONCURRENT / 4, start).await;
        };
        // A backlog can fill the submitter's quota while the workers wait for this write. They
        // would evict the results at once, so the reader removes them instead.
        let blocking = async {
            loop {
                queue.sleep(CHECK_EVERY).await;
                if is_share_full(queue).await? {
                    return Ok::<_, Error>(());
                }
            }
        };
        tokio::select! {
            biased;
            written = with_retry(|| acknowledgements::write(queue, common, results)) => {
                written?;
                if host::random::<u8>().is_multiple_of(WRITES_PER_COUNT) {
                    // A later count repeats this work.
                    let _ = acknowledgements::evict_own(&queue.space).await;
                }
                return Ok(());
            }
            blocking = blocking, if common.job.is_none() => blocking?,
        }
        let remove = |result| async move {
            let removing = acknowledgements::remove(queue, queue.me(), result);
            removing.await.map(drop)
        };
        each.try_for_each_concurrent(CONCURRENT, remove).await
    }
}

/// Only its submitter may take a checked task, so no worker could remove it.
async fn start_timer(queue: &Queue, result: Listed) -> Result<(), Error> {
    while let Some(mut read) = entry::current(queue, &result.entry(queue, queue.me())).await?
        && read.task.awaits_reader()
        && read.task.roster.round.place == result.place()
    {
        let mut next = read.task.clone();
        let kept_ms = Retention::after_reading_ms(next.terms.group.as_ref());
        next.roster.round.kept_until = Some(now_ms().saturating_add(kept_ms));
        if read.replace(queue, Some(next)).await? {
            break;
        }
    }
    Ok(())
}
