//! Acknowledgements: a submitter lists the results that it has read, and workers remove them later.
//!
//! An unread result has no timer. To start one, the reader would have to swap the task, which costs
//! a vote. Instead, one tuple lists up to 256 results. It names only entries that its author has
//! created, so no client can acknowledge the results of another.

use std::collections::HashSet;
use std::future::ready;
use std::pin::pin;

use bts_core::codec;
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::{PublicKey, Seq, Session, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::queue::{Applied, CONCURRENT, Queue};
use crate::access::{Access, now_ms};
use crate::error::Error;
use crate::large::reference::bytes_of;
use crate::space::Space;
use crate::tasks::record::tuple::{self, FIELDS, Position, VERSION, group_field, rounded_size};
use crate::tasks::record::{Event, Group, PLACES_PER_MS, Retention};
use crate::tuple::{Field, Tuple};

/// The first field of an acknowledgement. It has the fields of a task, so that a worker with the
/// same client key counts its size. Its rank is the time at which its results expire.
pub(crate) const READ: &str = "task read";
pub(crate) const RESULTS_MAX: usize = 256;
const RESULTS: Position = Position::Input;
const HOLDER: Position = Position::Output;
/// One eviction examines at most this many acknowledgements, because a submitter can write useless ones.
const EXAMINED_MAX: usize = 512;
/// Acknowledgements may use `1 / OWN_QUOTA_DIVISOR` of their author's quota. The author counts them
/// after this many writes on average, because a process may write only one.
const OWN_QUOTA_DIVISOR: u64 = 4;
pub(crate) const WRITES_PER_COUNT: u8 = 16;
/// Number of results that a worker removes concurrently.
const AT_ONCE: usize = CONCURRENT / 4;

/// One outcome of a task: the entry, and the place, which a retry changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Listed(Session, Seq, u64);

/// What the results of one acknowledgement have in common.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Common {
    /// The client key against whose quota the results count.
    pub(crate) holder: Option<PublicKey>,
    pub(crate) job: Option<Group>,
    pub(crate) access: Access,
}

/// The results that a worker evicts to free its quota.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Eviction {
    pub(crate) submitter: PublicKey,
    pub(crate) queue: String,
    pub(crate) results: u64,
}

impl Listed {
    pub(crate) fn new(entry: &VersionId, place: u64) -> Self {
        Self(entry.session(), entry.seq(), place)
    }

    pub(crate) fn entry(self, queue: &Queue, submitter: PublicKey) -> VersionId {
        VersionId::written(queue.entries().name.clone(), submitter, self.0, self.1)
    }

    pub(crate) fn place(self) -> u64 {
        self.2
    }
}

/// Returns the template for the acknowledgements of a queue.
pub(crate) fn template(queue: &Queue) -> Template {
    queue.work([(Position::Kind, READ.into())])
}

/// Acknowledges results of this client key.
pub(crate) async fn write(queue: &Queue, common: &Common, results: &[Listed]) -> Result<(), Error> {
    let results = codec::encode(&results);
    let bytes = results.len() as u64 + common.access.charged_bytes();
    let mut fields = vec![Field::from(false); FIELDS];
    for (position, field) in [
        (Position::Kind, READ.into()),
        (Position::Version, VERSION.into()),
        (Position::Queue, queue.name.as_str().into()),
        (Position::Group, group_field(common.job.as_ref())),
        (Position::Submitter, key_field(queue.me())),
        (Position::Size, rounded_size(bytes).into()),
        (RESULTS, Field::Bytes(results)),
        (HOLDER, common.holder.map_or(false.into(), key_field)),
    ] {
        fields[position as usize] = field;
    }
    let due_ms = now_ms().saturating_add(Retention::after_reading_ms(common.job.as_ref()));
    let attributes = Some(Attributes {
        read: common.access.read.clone(),
        take: common.access.take.clone(),
        rank: Some(tuple::rank(0, due_ms.saturating_mul(PLACES_PER_MS))),
        ..Attributes::default()
    });
    let tuple = Tuple(fields);
    let written = queue.entries().write(NewTuple { tuple, attributes });
    written.await.map(drop)
}

/// Returns the results that this client key has acknowledged in a queue.
pub(crate) async fn own(queue: &Queue) -> Result<HashSet<Listed>, Error> {
    let own = template(queue).with_origin(Origin::Author(queue.me()));
    let add = |mut all: HashSet<_>, found| {
        all.extend(results_in(&found));
        ready(Ok(all))
    };
    Box::pin(queue.entries().list(own).try_fold(HashSet::new(), add)).await
}

/// Removes the results of all queues whose time after their acknowledgement has elapsed.
pub(crate) async fn remove_expired(space: &Space) -> Result<(), Error> {
    let mut listed = pin!(space.entries.list(in_all_queues()));
    let is_due = |found: &FoundVersion| {
        let rank = found.attributes.as_ref().and_then(|all| all.rank);
        rank.is_none_or(|rank| rank.tier == 0 && rank.place / PLACES_PER_MS <= now_ms())
    };
    while let Some(found) = listed.try_next().await?.filter(is_due) {
        consume_all(space, found).await?;
    }
    Ok(())
}

/// Removes the oldest acknowledged results that this client key holds, except those of jobs.
/// Returns false if there were too few.
pub(crate) async fn evict(space: &Space, eviction: &Eviction) -> Result<bool, Error> {
    let queue = Queue::new(space, &eviction.queue);
    let mut held = without_jobs(template(&queue)).with_origin(Origin::Author(eviction.submitter));
    held.patterns[HOLDER as usize] = Pattern::Exact(key_field(queue.me()));
    let mut listed = pin!(queue.entries().list(held).take(EXAMINED_MAX));
    let mut left = eviction.results;
    while left > 0
        && let Some(found) = listed.try_next().await?
    {
        left -= consume(&queue, found, left).await?;
    }
    Ok(left == 0)
}

/// Evicts the oldest results of this client key, except those of jobs, if its acknowledgements use
/// too much of its own quota. A reader of many workers can otherwise run out of quota before any of
/// them does.
pub(crate) async fn evict_own(space: &Space) -> Result<(), Error> {
    let entries = &space.entries;
    let own = in_all_queues().with_origin(Origin::Author(entries.shared.public_key()));
    let own = without_jobs(own);
    let counts = entries
        .count(own.clone(), vec![Position::Size as u8])
        .await?;
    let bytes = counts.groups.iter().map(|(size, number)| match size[..] {
        [Field::Int(size)] => u64::try_from(size).unwrap_or(0).saturating_mul(*number),
        _ => 0,
    });
    if bytes.fold(0, u64::saturating_add) <= counts.quota_bytes / OWN_QUOTA_DIVISOR {
        return Ok(());
    }
    let oldest = entries.list(own).take(2 * usize::from(WRITES_PER_COUNT));
    let evict = |found| consume_all(space, found);
    Box::pin(oldest.try_for_each_concurrent(AT_ONCE, evict)).await
}

/// Removes one outcome, if it waits to be read. Returns `None` if it is gone, and otherwise whether
/// this call has removed it.
pub(crate) async fn remove(
    queue: &Queue,
    submitter: PublicKey,
    result: Listed,
) -> Result<Option<bool>, Error> {
    let current = queue.current(&result.entry(queue, submitter)).await?;
    let Some(mut stored) = current.filter(|stored| {
        let task = &stored.task;
        task.awaits_reader() && task.history.place == result.place() && queue.may_take(stored)
    }) else {
        return Ok(None);
    };
    // The dependants must be notified of an outcome before the task is removed.
    queue.announce(&mut stored).await?;
    let applied = queue.apply(&mut stored, &Event::Remove).await?;
    Ok(Some(applied == Applied::Removed))
}

async fn consume_all(space: &Space, found: FoundVersion) -> Result<(), Error> {
    if let Field::Text(name) = &found.tuple.0[Position::Queue as usize] {
        consume(&Queue::new(space, name), found, u64::MAX).await?;
    }
    Ok(())
}

/// Removes up to `limit` results of an acknowledgement, and then the acknowledgement if no result
/// is left. The returned number includes results that a concurrent worker has removed.
async fn consume(queue: &Queue, found: FoundVersion, limit: u64) -> Result<u64, Error> {
    let entries = queue.entries();
    let Some(submitter) = found.author().filter(|_| entries.may_take(&found)) else {
        return Ok(0);
    };
    let all = results_in(&found);
    let (mut rest, mut present, mut is_done) = (&all[..], 0, true);
    while present < limit && !rest.is_empty() {
        let wanted = usize::try_from(limit - present).unwrap_or(usize::MAX);
        let (next, later) = rest.split_at(wanted.min(rest.len()));
        let removals = stream::iter(next.to_vec()).map(|result| remove(queue, submitter, result));
        let outcomes: Vec<_> = removals.buffer_unordered(AT_ONCE).try_collect().await?;
        present += outcomes.iter().flatten().count() as u64;
        is_done &= !outcomes.contains(&Some(false));
        rest = later;
    }
    if is_done && rest.is_empty() {
        entries.remove_listed(found).await?;
    }
    Ok(present)
}

fn in_all_queues() -> Template {
    tuple::template([
        (Position::Kind, READ.into()),
        (Position::Version, VERSION.into()),
    ])
}

fn without_jobs(mut template: Template) -> Template {
    template.patterns[Position::Group as usize] = Pattern::Exact(group_field(None));
    template
}

fn results_in(found: &FoundVersion) -> Vec<Listed> {
    let results = codec::decode_payload(bytes_of(&found.tuple.0[RESULTS as usize]));
    let is_bounded = |results: &Vec<_>| results.len() <= RESULTS_MAX;
    results.ok().filter(is_bounded).unwrap_or_default()
}

fn key_field(key: PublicKey) -> Field {
    Field::Bytes(key.0.into())
}
