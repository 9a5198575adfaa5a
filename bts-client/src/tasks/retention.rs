//! Drops the oldest results when there are too many, so that results which nobody reads never fill a quota.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bts_core::client::{Counts, TakeCallback};
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::Mutex;

use super::queue::{CONCURRENT, Queue};
use super::task::{self, Phase, Position};
use crate::entries::TakeOutcome;
use crate::error::Error;
use crate::tuple::Field;

/// The results of all queues of a space may use this part of one client key's quota.
const QUOTA_DIVISOR: u64 = 3;
/// A worker counts again when it has added this part of a limit, or [`ADDED_MAX`] results.
const CHECK_DIVISOR: u64 = 16;
const ADDED_MAX: u64 = 256;
/// A worker drops this part of the excess before it counts again, because other workers may be dropping results too.
const EXCESS_DIVISOR: u64 = 3;
/// A worker stops after it has found a small excess this often, because other workers may keep adding results.
const SMALL_ROUNDS_MAX: u32 = 3;

/// The results that a worker has added since it last counted.
#[derive(Debug, Default)]
pub(super) struct Retention {
    results: AtomicU64,
    bytes: AtomicU64,
    /// The limit on bytes, or 0 before the first count.
    bytes_max: AtomicU64,
    dropping: Mutex<()>,
}

impl Retention {
    /// Notes a new result. Now and then, drops old ones. Callers wait for each other, so a worker cannot outrun its dropping.
    pub(super) async fn add(
        &self,
        queue: &Queue,
        size: u64,
        results_max: u64,
    ) -> Result<(), Error> {
        let results = self.results.fetch_add(1, Ordering::Relaxed) + 1;
        let bytes = self.bytes.fetch_add(size, Ordering::Relaxed) + size;
        if results < ADDED_MAX.min(results_max / CHECK_DIVISOR)
            && bytes < self.bytes_max.load(Ordering::Relaxed) / CHECK_DIVISOR
        {
            return Ok(());
        }
        self.results.store(0, Ordering::Relaxed);
        self.bytes.store(0, Ordering::Relaxed);
        let _turn = self.dropping.lock().await;
        let mut small_rounds = 0;
        loop {
            let finished = task::template([(Position::Phase, Phase::Finished.into())]);
            let by = vec![Position::Queue as u8, Position::Size as u8];
            let counts = queue.entries().count(finished, by).await?;
            (self.bytes_max).store(counts.quota_bytes / QUOTA_DIVISOR, Ordering::Relaxed);
            let Some((name, excess)) = excess(&counts, &queue.name, results_max) else {
                return Ok(());
            };
            // Workers that drop results at the same time would compete for the versions of a listing. Takes avoid each other.
            let oldest = Queue::new(&queue.space, name).in_phase(Phase::Finished);
            let take = |_| {
                queue
                    .entries()
                    .take(oldest.clone(), false, TakeCallback::any())
            };
            let takes = stream::iter(0..excess.div_ceil(EXCESS_DIVISOR).min(ADDED_MAX)).map(take);
            let taken: Vec<_> = takes.buffer_unordered(CONCURRENT / 4).try_collect().await?;
            // What later deliveries add is their turn. Results that this client may not take must not keep it busy.
            let is_absent = |it: &_| matches!(it, TakeOutcome::Absent);
            small_rounds += u32::from(excess < EXCESS_DIVISOR.max(results / EXCESS_DIVISOR));
            // A count may not show the latest takes yet, so another round would drop too many of this queue's results.
            let rounds_max = if name == queue.name {
                1
            } else {
                SMALL_ROUNDS_MAX
            };
            if small_rounds >= rounds_max || taken.iter().any(is_absent) {
                return Ok(());
            }
        }
    }
}

/// Returns a queue that has too many results, and how many. If the space exceeds its bytes, this is the queue that uses most.
fn excess<'a>(counts: &'a Counts, own: &'a str, results_max: u64) -> Option<(&'a str, u64)> {
    let mut queues = BTreeMap::<&str, (u128, u128)>::new();
    for (fields, count) in &counts.groups {
        if let [Field::Text(name), Field::Int(size)] = fields.as_slice() {
            let size = u64::try_from(*size).unwrap_or(0).min(1 << 50);
            let (bytes, results) = queues.entry(name).or_default();
            *bytes += u128::from(size) * u128::from(*count);
            *results += u128::from(*count);
        }
    }
    // The worker's only result stays. It does not count, or a huge one would displace all others.
    let is_spared = |name: &str, results: u128| name == own && results == 1;
    let counted = queues
        .iter()
        .filter(|(name, (_, results))| !is_spared(name, *results));
    let total: u128 = counted.clone().map(|(_, (bytes, _))| bytes).sum();
    let bytes_over = total.saturating_sub((counts.quota_bytes / QUOTA_DIVISOR).into());
    let largest = counted.max_by_key(|(_, (bytes, _))| bytes);
    let by_bytes = largest.map(|(name, (bytes, results))| {
        let over = bytes_over.div_ceil((bytes / results.max(&1)).max(1));
        (
            *name,
            over.min(results.saturating_sub((*name == own).into())),
        )
    });
    let results = queues.get(own).map_or(0, |(_, results)| *results);
    let by_number = (own, results.saturating_sub(results_max.into()));
    let (name, over) = by_bytes
        .into_iter()
        .chain([by_number])
        .max_by_key(|it| it.1)?;
    (over > 0).then(|| (name, u64::try_from(over).unwrap_or(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_result_of_another_queue_is_dropped_too() {
        let one = |name: &str, size: u64| (vec![name.into(), size.into()], 1);
        let counts = |groups| Counts {
            groups,
            quota_bytes: 900,
        };
        let both = |old| counts(vec![one("new", 800), one("old", old)]);
        assert_eq!(excess(&both(200), "new", 9), None);
        assert_eq!(excess(&both(400), "new", 9), Some(("old", 1)));
    }
}
