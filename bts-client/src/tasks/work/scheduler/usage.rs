//! Admission control: shares the quota of a worker's client key among submitters, without I/O.
//!
//! Kept results and unfinished tasks cannot be evicted, so each submitter's share for them is
//! limited to three times the free quota. One submitter can thus use about two thirds of the quota,
//! and some quota is always left for the next submitter. This is the dynamic threshold of Choudhury
//! and Hahne, "Dynamic queue length thresholds for shared-memory packet switches", 1998. Empty
//! results may use a fraction of the free quota. Acknowledged results count as kept, but the worker
//! evicts them once a share exceeds the free quota.

use std::collections::BTreeMap;

use bts_core::client::Counts;
use bts_core::ids::PublicKey;

use crate::tasks::record::tuple::{Phase, Position, Stage};
use crate::tasks::store::acknowledgements::Eviction;
use crate::tuple::Field;

/// The fields by which the count of a client key's tasks is grouped.
pub(crate) const COUNTED_BY: [Position; 5] = [
    Position::Queue,
    Position::Phase,
    Position::Stage,
    Position::Submitter,
    Position::Size,
];
/// `1 / MARGIN_DIVISOR` of the quota is headroom for everything that is not counted.
const MARGIN_DIVISOR: u64 = 8;
const SHARE_FACTOR: u64 = 3;
/// Evictable results may use this many eighths of the free quota.
const EVICTABLE_EIGHTHS: u64 = 3;

/// The bytes that count against a client key's quota in a space.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Usage {
    pub(crate) quota: u64,
    submitters: BTreeMap<PublicKey, Share>,
    droppable: BTreeMap<String, ResultTotals>,
    /// The kept results that an acknowledgement can release, by submitter and queue.
    until_read: BTreeMap<(PublicKey, String), ResultTotals>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct Share {
    kept: u64,
    /// The size of the largest kept result, as an estimate for the result of a running task.
    largest: u64,
    /// Tasks that run, or that wait for a retry or a dependency.
    unfinished: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
struct ResultTotals {
    number: u64,
    bytes: u64,
}

/// Which tasks of a submitter a worker claims.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admitted {
    All,
    /// Only the tasks that already count against the quota of the worker's client key.
    Own,
    Nothing,
}

impl Usage {
    pub(crate) fn of(counts: &Counts) -> Self {
        let mut usage = Self {
            quota: counts.quota_bytes,
            ..Self::default()
        };
        for (fields, number) in &counts.groups {
            if let [
                Field::Text(queue),
                phase,
                stage,
                submitter,
                Field::Int(size),
            ] = &fields[..]
                && let Some(submitter) = key_in(submitter)
            {
                let size = u64::try_from(*size).unwrap_or(0);
                let bytes = size.saturating_mul(*number).min(1 << 50);
                if *stage == Stage::Droppable.into() {
                    let results = usage.droppable.entry(queue.clone()).or_default();
                    results.add(*number, bytes);
                } else if *phase == Phase::Open.into() {
                    let share = usage.submitters.entry(submitter).or_default();
                    share.unfinished = share.unfinished.saturating_add(bytes);
                } else {
                    let share = usage.submitters.entry(submitter).or_default();
                    share.kept = share.kept.saturating_add(bytes);
                    share.largest = share.largest.max(size);
                    if *stage == Stage::UntilRead.into() {
                        let results = usage.until_read.entry((submitter, queue.clone()));
                        results.or_default().add(*number, bytes);
                    }
                }
            }
        }
        usage
    }

    /// Returns which tasks of a submitter fit into the quota, allowing for the results of this many
    /// claims.
    pub(crate) fn admitted(&self, submitter: &PublicKey, claims: u64) -> Admitted {
        let share = self.submitters.get(submitter).copied().unwrap_or_default();
        share.admitted(self.free(), claims)
    }

    /// Returns the submitters whose share of the quota is full, allowing for the results of this
    /// many claims.
    pub(crate) fn full_for(&self, claims: u64) -> impl Iterator<Item = PublicKey> {
        let free = self.free();
        let is_full =
            move |share: &Share| share.total() > 0 && share.admitted(free, claims) != Admitted::All;
        let full = self
            .submitters
            .iter()
            .filter(move |submitter| is_full(submitter.1));
        full.map(|submitter| *submitter.0)
    }

    pub(crate) fn is_limited(&self, claims: u64) -> bool {
        self.full_for(claims).next().is_some()
    }

    /// Returns a queue that has too many evictable results, and the excess number. If the results
    /// exceed the byte limit, returns the queue that uses the most bytes.
    pub(crate) fn excess<'a>(&'a self, own: &'a str, results_max: u64) -> Option<(&'a str, u64)> {
        // If the worker's queue has only one result, that result stays. It is not counted, because
        // a huge result would otherwise displace all others.
        let is_counted =
            |(name, results): &(&String, &ResultTotals)| *name != own || results.number > 1;
        let counted = self.droppable.iter().filter(is_counted);
        let total = counted
            .clone()
            .map(|queue| queue.1.bytes)
            .fold(0, u64::saturating_add);
        let bytes_over = total.saturating_sub(self.free() / 8 * EVICTABLE_EIGHTHS);
        let by_bytes = counted
            .max_by_key(|queue| queue.1.bytes)
            .map(|(name, results)| {
                let mean = results.bytes / results.number.max(1);
                let over = bytes_over.div_ceil(mean.max(1));
                (
                    name.as_str(),
                    over.min(results.number - u64::from(name == own)),
                )
            });
        let own_number = self.droppable.get(own).map_or(0, |results| results.number);
        let by_number = (own, own_number.saturating_sub(results_max));
        let largest = by_bytes
            .into_iter()
            .chain([by_number])
            .max_by_key(|excess| excess.1);
        largest.filter(|excess| excess.1 > 0)
    }

    /// Returns how many acknowledged results to evict, at most `limit` of each kind: those that make
    /// a share exceed the free quota, or the worker's queue exceed `results_max`.
    pub(crate) fn excess_of_read(&self, own: &str, results_max: u64, limit: u64) -> Vec<Eviction> {
        let in_own_queue = self.until_read.iter().filter(|(key, _)| key.1 == own);
        let own_number = in_own_queue
            .map(|(_, results)| results)
            .chain(self.droppable.get(own));
        let own_number = own_number
            .map(|results| results.number)
            .fold(0, u64::saturating_add);
        let eviction = |((submitter, queue), results): (&(PublicKey, String), &ResultTotals)| {
            let share = self.submitters[submitter];
            // Each evicted byte also adds to the free quota.
            let bytes_over = share.total().saturating_sub(self.free()) / 2;
            let mut over = bytes_over.div_ceil((results.bytes / results.number.max(1)).max(1));
            if queue == own {
                over = over.max(own_number.saturating_sub(results_max));
            }
            Eviction {
                submitter: *submitter,
                queue: queue.clone(),
                results: over.min(results.number).min(limit),
            }
        };
        let all = self.until_read.iter().map(eviction);
        all.filter(|eviction| eviction.results > 0).collect()
    }

    fn free(&self) -> u64 {
        let shares = self.submitters.values().map(Share::total);
        let usable = self.quota - self.quota / MARGIN_DIVISOR;
        usable.saturating_sub(shares.fold(0, u64::saturating_add))
    }
}

impl ResultTotals {
    fn add(&mut self, number: u64, bytes: u64) {
        self.number = self.number.saturating_add(number);
        self.bytes = self.bytes.saturating_add(bytes);
    }
}

impl Share {
    fn total(&self) -> u64 {
        self.kept.saturating_add(self.unfinished)
    }

    fn admitted(&self, free: u64, claims: u64) -> Admitted {
        let expected = self.largest.saturating_mul(claims);
        let share = free.saturating_sub(expected).saturating_mul(SHARE_FACTOR);
        if self.total().saturating_add(expected) < share {
            Admitted::All
        } else if self.kept.saturating_add(expected) <= share {
            // Only running these tasks frees their quota.
            Admitted::Own
        } else {
            Admitted::Nothing
        }
    }
}

/// Reads the value of [`Position::Submitter`].
pub(crate) fn key_in(field: &Field) -> Option<PublicKey> {
    match field {
        Field::Bytes(bytes) => bytes.as_slice().try_into().ok().map(PublicKey),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALICE: PublicKey = PublicKey([1; 32]);
    const BOB: PublicKey = PublicKey([2; 32]);

    /// Returns the usage of a quota of 800 bytes by single tasks of alice.
    fn usage(tasks: &[(&str, Phase, Stage, u64)]) -> Usage {
        let group = |&(queue, phase, stage, size): &(&str, Phase, Stage, u64)| {
            let alice = Field::Bytes(ALICE.0.into());
            let fields = vec![queue.into(), phase.into(), stage.into(), alice, size.into()];
            (fields, 1)
        };
        Usage::of(&Counts {
            groups: tasks.iter().map(group).collect(),
            quota_bytes: 800,
        })
    }

    #[test]
    fn results_of_one_submitter_leave_quota_for_another() {
        let kept = |size| usage(&[("q", Phase::Finished, Stage::Held, size)]);
        assert_eq!(kept(520).admitted(&ALICE, 0), Admitted::All);
        assert_eq!(kept(530).admitted(&ALICE, 0), Admitted::Nothing);
        assert_eq!(kept(530).admitted(&BOB, 0), Admitted::All);
        assert_eq!(kept(200).admitted(&ALICE, 2), Admitted::Nothing);
        assert_eq!(kept(200).admitted(&BOB, 2), Admitted::All);
    }

    #[test]
    fn retries_that_fill_the_quota_still_run() {
        let usage = usage(&[("q", Phase::Open, Stage::Held, 900)]);
        assert_eq!(usage.admitted(&ALICE, 0), Admitted::Own);
    }

    #[test]
    fn only_result_of_another_queue_is_dropped_too() {
        let one = |queue, size| (queue, Phase::Finished, Stage::Droppable, size);
        let both = |old| usage(&[one("new", 800), one("old", old)]);
        assert_eq!(both(200).excess("new", 9), None);
        assert_eq!(both(400).excess("new", 9), Some(("old", 1)));
    }
}
