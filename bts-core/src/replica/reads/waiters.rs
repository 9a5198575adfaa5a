//! Waiters: subscriptions of the `rd`s, `in`s and watches that wait for a match, with indexes to
//! find the waiters that match a new tuple. Unlike a
//! [deferred](crate::replica::context::Deferred) request, a waiter's request has already been
//! answered.
//!
//! The template shapes and the memory of each client key's waiters are limited, so that waiters
//! cannot make the `out`s of other clients expensive. Notifications use credit-based flow control:
//! after a limited number of versions, the replica waits until the client asks again.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use super::index::{Projections, TemplateIndex};
use crate::codec;
use crate::hash::{Domain, Hasher};
use crate::ids::{ClientId, PublicKey, RequestId, Session, SpaceName};
use crate::limits::{REPORTED_WAITERS_MAX, WAITING_SHAPES_PER_CLIENT_MAX};
use crate::message::{ReadMode, ReportedWaiter};
use crate::replica::quota::charge_of_template;
use crate::template::Template;

/// A status report lists at most this many waiters of one client key, so that one client key cannot
/// hide the others.
const REPORTED_PER_KEY_MAX: usize = REPORTED_WAITERS_MAX / 4;
/// A status report omits longer templates.
const REPORTED_TEMPLATE_BYTES_MAX: usize = 256;
/// Number of waiters among which [`Waiters::first_turn`] chooses.
const NEIGHBOURS: usize = 16;

/// Names a waiter: its client, and the request that registered it.
pub(super) type WaiterKey = (ClientId, RequestId);

/// The position of a waiter in the round-robin order of its client key, or in the wait queue of a
/// key.
pub(super) type Turn = (u64, WaiterKey);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum WaiterKind {
    Rd,
    In,
    Watch,
}

impl WaiterKind {
    pub(super) fn of(mode: ReadMode) -> Self {
        if mode.is_take() { Self::In } else { Self::Rd }
    }
}

/// A blocked `rd` or `in`, or a watch that has read the whole journal.
#[derive(Clone, Debug)]
pub(super) struct Waiter {
    pub(super) space: SpaceName,
    pub(super) template: Template,
    pub(super) kind: WaiterKind,
    /// The mode of its read. A watch has `Rd`.
    pub(super) mode: ReadMode,
    /// Whether this replica sends the waiter whole contents instead of hashes.
    pub(super) full: bool,
    /// Number of versions that the replica may still send to the waiter.
    pub(super) credit: u32,
    /// Number of consecutive entries of a writer that are offered to the waiter together.
    pub(super) run: u64,
    /// For a waiter in the wait queue of a key: when it began to wait, according to its client
    ///
    pub(super) queued_since: Option<u64>,
}

/// The waiters of one kind in one space, by client key.
type ByKey = BTreeMap<PublicKey, TemplateIndex<Turn>>;

#[derive(Debug, Default)]
pub(super) struct Waiters {
    all: BTreeMap<WaiterKey, Waiter>,
    /// For each space, the waiters of each kind.
    of_space: BTreeMap<SpaceName, [ByKey; 3]>,
}

impl Waiter {
    /// Returns the memory that is charged to its client key.
    pub(super) fn bytes(&self) -> usize {
        charge_of_template(&self.template)
    }

    fn turn(&self, key: WaiterKey) -> Turn {
        let position = self.queued_since.unwrap_or_else(|| {
            let hasher = Hasher::new(Domain::WaiterOrder).part(&key.0.key.0);
            let hasher = hasher.number(key.0.session.0).number(key.1.0);
            hasher.finish().head()
        });
        (position, key)
    }
}

impl Waiters {
    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn get(&self, key: &WaiterKey) -> Option<&Waiter> {
        self.all.get(key)
    }

    /// Lists some blocked `rd`s and `in`s in the spaces that `is_shown` accepts, for the client key
    /// `only`, or for all keys.
    pub(super) fn list(
        &self,
        only: Option<PublicKey>,
        is_shown: impl Fn(&SpaceName) -> bool,
    ) -> Vec<ReportedWaiter> {
        let at = |key, number| {
            (
                ClientId {
                    key,
                    session: Session(number),
                },
                RequestId(number),
            )
        };
        let [first, last] = [0, u8::MAX].map(|byte| only.unwrap_or(PublicKey([byte; 32])));
        let mut listed = BTreeMap::<PublicKey, usize>::new();
        self.all
            .range(at(first, 0)..=at(last, u64::MAX))
            .filter(|(_, waiter)| waiter.kind != WaiterKind::Watch && is_shown(&waiter.space))
            .filter(|((client, _), _)| {
                let count = listed.entry(client.key).or_default();
                *count += 1;
                *count <= REPORTED_PER_KEY_MAX
            })
            .take(REPORTED_WAITERS_MAX)
            .map(|((client, _), waiter)| ReportedWaiter {
                client: *client,
                space: waiter.space.clone(),
                is_take: waiter.kind == WaiterKind::In,
                template: (codec::encoded_len(&waiter.template) <= REPORTED_TEMPLATE_BYTES_MAX)
                    .then(|| waiter.template.clone()),
            })
            .collect()
    }

    /// Returns whether the limit on template shapes lets a client key also wait with this template.
    /// The limit applies to each space and each kind of waiter separately.
    pub(super) fn allows_shape(
        &self,
        key: &PublicKey,
        space: &SpaceName,
        template: &Template,
        kind: WaiterKind,
    ) -> bool {
        let of_space = self.of_space.get(space);
        let index = of_space.and_then(|kinds| kinds[kind as usize].get(key));
        index.is_none_or(|index| {
            index.has_shape(template) || index.shapes() < WAITING_SHAPES_PER_CLIENT_MAX
        })
    }

    /// Registers a waiter, also for a reissued read.
    pub(super) fn insert(&mut self, key: WaiterKey, waiter: Waiter) {
        self.remove(&key);
        let of_space = self.of_space.entry(waiter.space.clone()).or_default();
        let of_kind = &mut of_space[waiter.kind as usize];
        let index = of_kind.entry(key.0.key).or_default();
        index.insert(&waiter.template, waiter.turn(key));
        self.all.insert(key, waiter);
    }

    pub(super) fn remove(&mut self, key: &WaiterKey) -> Option<Waiter> {
        let waiter = self.all.remove(key)?;
        self.unlist(key, &waiter);
        Some(waiter)
    }

    pub(super) fn remove_session(&mut self, client: ClientId) -> Vec<(WaiterKey, Waiter)> {
        let range = (client, RequestId(0))..=(client, RequestId(u64::MAX));
        let keys: Vec<_> = self.all.range(range).map(|(key, _)| *key).collect();
        let removed = keys.into_iter();
        let removed = removed.filter_map(|key| Some((key, self.remove(&key)?)));
        removed.collect()
    }

    /// Uses one credit. Without credit, a waiter is not notified until its client repeats the
    /// request. The waiter's shape still counts against the limit, so that no other waiter takes
    /// its place meanwhile.
    pub(super) fn spend_credit(&mut self, key: &WaiterKey) {
        let Some(waiter) = self.all.get_mut(key) else {
            return;
        };
        waiter.credit = waiter.credit.saturating_sub(1);
        if waiter.credit == 0
            && let Some(of_space) = self.of_space.get_mut(&waiter.space)
            && let Some(index) = of_space[waiter.kind as usize].get_mut(&key.0.key)
        {
            index.suspend(&waiter.template, &waiter.turn(*key));
        }
    }

    /// Returns the matching waiters of this kind whose clients may see the version.
    pub(super) fn matching(
        &self,
        space: &SpaceName,
        kind: WaiterKind,
        tuple: &mut Projections<'_>,
        sees: impl Fn(&PublicKey) -> bool,
    ) -> Vec<WaiterKey> {
        let of_space = self.of_space.get(space).into_iter();
        let of_kind = of_space.flat_map(|kinds| &kinds[kind as usize]);
        let mut found = Vec::new();
        for (_, index) in of_kind.filter(|(key, _)| sees(key)) {
            let groups = index.matching(tuple);
            found.extend(groups.into_iter().flatten().map(|(_, waiter)| *waiter));
        }
        found
    }

    /// Returns whether [`matching`](Self::matching) would return a waiter.
    pub(super) fn has_match(
        &self,
        space: &SpaceName,
        kind: WaiterKind,
        tuple: &mut Projections<'_>,
        sees: impl Fn(&PublicKey) -> bool,
    ) -> bool {
        let of_space = self.of_space.get(space).into_iter();
        let mut of_kind = of_space.flat_map(|kinds| &kinds[kind as usize]);
        of_kind.any(|(key, index)| sees(key) && !index.matching(tuple).is_empty())
    }

    /// Returns the client keys with waiters of this kind in a space that have credit.
    pub(super) fn keys(
        &self,
        space: &SpaceName,
        kind: WaiterKind,
    ) -> impl Iterator<Item = &PublicKey> {
        let of_space = self.of_space.get(space).into_iter();
        let of_kind = of_space.flat_map(move |kinds| &kinds[kind as usize]);
        of_kind.filter_map(|(key, index)| index.has_active().then_some(key))
    }

    /// Returns the client keys that have a blocked `in` for one of these tuples, each with the
    /// `run` of its first such `in`.
    pub(super) fn takers<'a, 'b: 'a>(
        &self,
        space: &SpaceName,
        tuples: impl Iterator<Item = &'a mut Projections<'b>>,
    ) -> BTreeMap<PublicKey, u64> {
        let of_space = self.of_space.get(space).into_iter();
        let all = of_space.flat_map(|kinds| &kinds[WaiterKind::In as usize]);
        let mut keys = BTreeMap::new();
        for tuple in tuples {
            keys.extend(all.clone().filter_map(|(key, index)| {
                let (_, first) = index.matching(tuple).first()?.first()?;
                Some((*key, self.all.get(first)?.run))
            }));
        }
        keys
    }

    /// Returns the turn at which the offers of a version to the blocked `in`s of a client key
    /// begin. The version's `hash` selects some neighbouring waiters, and one of these by
    /// rendezvous hashing, because the gaps between turns differ too much for equal shares.
    pub(super) fn first_turn(
        &self,
        key: &PublicKey,
        space: &SpaceName,
        tuple: &mut Projections<'_>,
        hash: u64,
    ) -> u64 {
        let takers = self.of_space.get(space);
        let takers = takers.and_then(|kinds| kinds[WaiterKind::In as usize].get(key));
        let groups = takers.map_or_else(Vec::new, |takers| takers.matching(tuple));
        let neighbours = groups.into_iter().flat_map(|group| {
            let first = next(group, hash, None);
            let turns = std::iter::successors(first, move |last| next(group, hash, Some(*last)));
            turns.take(NEIGHBOURS).map(|(position, _)| position)
        });
        // Both numbers are hashes already, so one multiplication mixes them well enough.
        let weight = |position: &u64| (position ^ hash).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        neighbours.max_by_key(weight).unwrap_or(hash)
    }

    /// Returns the blocked `in` of a client key whose turn comes after `last`. The turns begin at
    /// `start` and wrap around once.
    pub(super) fn next_taker(
        &self,
        key: &PublicKey,
        space: &SpaceName,
        tuple: &mut Projections<'_>,
        start: u64,
        last: Option<Turn>,
    ) -> Option<Turn> {
        let takers = &self.of_space.get(space)?[WaiterKind::In as usize];
        let groups = takers.get(key)?.matching(tuple);
        let next = groups
            .into_iter()
            .filter_map(|group| next(group, start, last));
        next.min_by_key(|turn| (turn.0 < start, *turn))
    }

    fn unlist(&mut self, key: &WaiterKey, waiter: &Waiter) {
        let Some(of_space) = self.of_space.get_mut(&waiter.space) else {
            return;
        };
        let of_kind = &mut of_space[waiter.kind as usize];
        if let Some(index) = of_kind.get_mut(&key.0.key) {
            index.remove(&waiter.template, &waiter.turn(*key));
            if index.is_empty() {
                of_kind.remove(&key.0.key);
            }
        }
        if of_space.iter().all(BTreeMap::is_empty) {
            self.of_space.remove(&waiter.space);
        }
    }
}

/// Returns the next turn after `last`, in a round that begins at `start`.
fn next(group: &BTreeSet<Turn>, start: u64, last: Option<Turn>) -> Option<Turn> {
    let nobody = ClientId {
        key: PublicKey([0; 32]),
        session: Session(0),
    };
    let start = (start, (nobody, RequestId(0)));
    let from = last.map_or(Included(start), Excluded);
    let has_wrapped = last.is_some_and(|last| last < start);
    let found = if has_wrapped {
        group.range((from, Excluded(start))).next()
    } else {
        let ahead = group.range((from, Unbounded)).next();
        ahead.or_else(|| group.range(..start).next())
    };
    found.copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiters_each_has_one_turn_wherever_the_round_starts() {
        let waiter = |turn: u64| {
            let session = Session(turn);
            let key = PublicKey([7; 32]);
            (turn * 10, (ClientId { key, session }, RequestId(turn)))
        };
        let group: BTreeSet<_> = (1..=5).map(waiter).collect();
        for start in [0, 10, 25, 50, 51, u64::MAX] {
            let mut last = None;
            let mut turns = Vec::new();
            while let Some(turn) = next(&group, start, last) {
                turns.push(turn.0);
                last = Some(turn);
                assert!(turns.len() <= 5, "the round does not end: {turns:?}");
            }
            let from = turns.iter().filter(|turn| **turn >= start);
            let expected: Vec<_> = from.chain(turns.iter().filter(|t| **t < start)).collect();
            assert_eq!(turns.iter().collect::<Vec<_>>(), expected);
            assert_eq!(turns.len(), 5);
        }
    }
}
