//! Keeps a worker within its quota. It counts the tasks of which its client key is the author, so no other client can mislead it.
//! It drops the oldest results that nobody has asked to keep, and leaves the tasks of a submitter whose room is full.

mod usage;

use std::sync::Mutex;
use std::time::Duration;

use bts_core::client::TakeCallback;
use bts_core::ids::PublicKey;
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use futures_util::{StreamExt, TryStreamExt, stream};
use rand::seq::SliceRandom;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use crate::entries::TakeOutcome;
use crate::error::Error;
use crate::host;
use crate::mutex::lock;
use crate::tasks::record::tuple::{self, Position, Stage, VERSION};
use crate::tasks::store::{CONCURRENT, Queue, Stored, drops, junk, patiently};
use crate::tuple::Field;
use usage::{Admitted, COUNTED_BY, Usage, key_in};

/// A worker counts again when it has added this part of its quota or of the number of results, or [`ADDED_MAX`] tasks.
const QUOTA_DIVISOR: u64 = 48;
const RESULTS_DIVISOR: u64 = 16;
const ADDED_MAX: u64 = 256;
/// About the most that a task and its result use of a quota, without large values.
const TASK_BYTES_MAX: u64 = 40 << 10;
/// A worker drops this part of the excess before it counts again, because other workers may be dropping results too.
const EXCESS_DIVISOR: u64 = 3;
/// A worker stops after it has found a small excess this often, because other workers may keep adding results.
const SMALL_ROUNDS_MAX: u32 = 3;
/// How often a worker that lacks room looks for tasks, and for new room.
pub(super) const POLL_EVERY: Duration = Duration::from_secs(1);
/// A full quota may hold up the report of a drop, which must not hold up the drop.
const REPORT_TIME: Duration = Duration::from_secs(5);
/// Number of submitters among which a worker that lacks room chooses at once.
const SUBMITTERS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct Room {
    results_max: u64,
    /// `None` before the first count.
    usage: watch::Sender<Option<Usage>>,
    added: Mutex<Added>,
    counting: tokio::sync::Mutex<Option<Poll>>,
}

/// What the worker has written since it last counted.
#[derive(Debug, Default)]
struct Added {
    tasks: u64,
    bytes: u64,
}

/// The submitters that seemed to have claimable tasks at some time.
#[derive(Debug)]
struct Poll {
    at: Instant,
    submitters: Vec<PublicKey>,
}

impl Room {
    pub(super) fn new(results_max: u64) -> Self {
        Self {
            results_max,
            usage: watch::Sender::new(None),
            added: Mutex::default(),
            counting: tokio::sync::Mutex::default(),
        }
    }

    /// Returns whether some submitter would lack room once this many claims have delivered their results.
    pub(super) async fn is_limited(&self, queue: &Queue, claims: u64) -> Result<bool, Error> {
        if self.usage.borrow().is_none() {
            let _counting = self.counting.lock().await;
            if self.usage.borrow().is_none() {
                self.count(queue).await?;
            }
        }
        Ok(self.usage.borrow().iter().any(|it| it.is_limited(claims)))
    }

    /// Returns the parts of the claimable tasks for which there is room, besides the results of this many claims.
    pub(super) async fn sources(
        &self,
        queue: &Queue,
        claimable: &Template,
        claims: u64,
    ) -> Result<Vec<Template>, Error> {
        let submitters = self.poll(queue, claimable).await?;
        let usage = self.usage.borrow().clone().unwrap_or_default();
        let source = |submitter: &PublicKey| match usage.admitted(submitter, claims) {
            Admitted::All => Some(claimable.clone().with_origin(Origin::Creator(*submitter))),
            Admitted::Own => {
                let mut own = claimable.clone().with_origin(Origin::Author(queue.me()));
                let field = Field::Bytes(submitter.0.into());
                own.patterns[Position::Submitter as usize] = Pattern::Exact(field);
                Some(own)
            }
            Admitted::Nothing => None,
        };
        let mut sources = Vec::from_iter(submitters.iter().filter_map(source));
        sources.shuffle(&mut host::rng());
        sources.truncate(SUBMITTERS_MAX);
        Ok(sources)
    }

    /// Waits until some submitter lacks room.
    pub(super) async fn limited(&self) {
        let is_limited = |usage: &Option<Usage>| usage.as_ref().is_some_and(|it| it.is_limited(0));
        let _ = self.usage.subscribe().wait_for(is_limited).await;
    }

    /// Returns how many tasks of any size the worker may claim ahead. They use no more than it may add between two counts.
    pub(super) fn ahead_max(&self) -> u64 {
        self.quota() / QUOTA_DIVISOR / TASK_BYTES_MAX
    }

    /// Returns the quota for tuples in bytes, or 0 before the first count.
    pub(super) fn quota(&self) -> u64 {
        self.usage.borrow().as_ref().map_or(0, |it| it.quota)
    }

    pub(super) fn full_for(&self) -> Vec<PublicKey> {
        self.usage
            .borrow()
            .iter()
            .flat_map(|it| it.full_for(0))
            .collect()
    }

    /// Notes the version with which a claim has ended. Returns whether it is time to [make room](Self::make_room).
    pub(super) fn note(&self, written: &Stored) -> bool {
        let size = written.task.size(written.extra_bytes);
        let mut added = lock(&self.added);
        added.tasks += 1;
        added.bytes += size;
        let is_due = added.bytes >= self.quota() / QUOTA_DIVISOR
            || added.tasks >= ADDED_MAX.min(self.results_max / RESULTS_DIVISOR);
        if is_due {
            added.tasks = 0;
            added.bytes = 0;
        }
        is_due
    }

    /// Counts, and drops the oldest results if there are too many. Callers wait for each other, so a worker cannot outrun this.
    pub(super) async fn make_room(&self, queue: &Queue) -> Result<(), Error> {
        let _counting = self.counting.lock().await;
        let small =
            EXCESS_DIVISOR.max(ADDED_MAX.min(self.results_max / RESULTS_DIVISOR) / EXCESS_DIVISOR);
        let mut small_rounds = 0;
        loop {
            let usage = self.count(queue).await?;
            let Some((name, excess)) = usage.excess(&queue.name, self.results_max) else {
                return Ok(());
            };
            let results = excess.div_ceil(EXCESS_DIVISOR).min(ADDED_MAX);
            let has_more = drop_oldest(&Queue::new(&queue.space, name), results).await?;
            small_rounds += u32::from(excess < small);
            // A count may not show the latest takes yet, so another round would drop too many of this queue's results.
            let rounds_max = if name == queue.name {
                1
            } else {
                SMALL_ROUNDS_MAX
            };
            if small_rounds >= rounds_max || !has_more {
                return Ok(());
            }
        }
    }

    /// Counts again, unless it has just done so. Returns the submitters that have claimable tasks.
    async fn poll(&self, queue: &Queue, claimable: &Template) -> Result<Vec<PublicKey>, Error> {
        let mut latest = self.counting.lock().await;
        if let Some(poll) = latest.as_ref().filter(|it| it.at.elapsed() < POLL_EVERY) {
            return Ok(poll.submitters.clone());
        }
        let at = Instant::now();
        let by_submitter = [Position::Submitter as u8];
        let verify = |found: &FoundVersion| queue.verify(found).map(drop);
        let waiting = junk::count(queue.entries(), (claimable.clone(), &by_submitter), verify);
        let (waiting, _) = tokio::try_join!(waiting, self.count(queue))?;
        let keys = waiting
            .iter()
            .filter_map(|(values, _)| key_in(values.first()?));
        let submitters = Vec::from_iter(keys.filter(|it| queue.admits(*it)));
        Ok(latest.insert(Poll { at, submitters }).submitters.clone())
    }

    async fn count(&self, queue: &Queue) -> Result<Usage, Error> {
        let all = tuple::template([(Position::Version, VERSION.into())]);
        let own = all.with_origin(Origin::Author(queue.me()));
        let by = COUNTED_BY.map(|it| it as u8).into();
        let usage = Usage::of(&queue.entries().count(own, by).await?);
        let known = self.full_for();
        for submitter in usage.full_for(0).filter(|it| !known.contains(it)) {
            tracing::warn!(
                submitter = queue.name_of(submitter),
                "the results and retries of a submitter fill its part of this worker's quota, so its tasks wait"
            );
        }
        self.usage.send_replace(Some(usage.clone()));
        Ok(usage)
    }
}

/// Reports and drops this many results. Returns false if there were fewer.
async fn drop_oldest(queue: &Queue, results: u64) -> Result<bool, Error> {
    let report = || timeout(REPORT_TIME, patiently(|| drops::report(queue, results)));
    let reported = report().await;
    let droppable = queue.work([(Position::Stage, Stage::Droppable.into())]);
    let own = droppable.with_origin(Origin::Author(queue.me()));
    // Workers that drop results at the same time would compete for the versions of a listing. Takes avoid each other.
    let take = |_| {
        queue
            .entries()
            .take(own.clone(), false, TakeCallback::any())
    };
    let takes = stream::iter(0..results).map(take);
    let taken: Vec<_> = takes.buffer_unordered(CONCURRENT / 4).try_collect().await?;
    match reported {
        Ok(reported) => reported?,
        Err(_) => report().await.unwrap_or(Ok(()))?,
    }
    Ok(!taken.iter().any(|it| matches!(it, TakeOutcome::Absent)))
}
