//! One demand (R-4.3c): the queue of its takes, and how many versions its supplies request. If the
//! client takes in a loop, the demand also prefetches versions for the next takes.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::DemandKey;
use super::stock::{ReadyVersion, Stock};
use crate::client::requests::OperationId;
use crate::client::taken_versions::TakenVersions;
use crate::limits::{CANDIDATES_MAX, REPLY_BYTES_MAX, RESERVED_AT_ONCE_MAX};
use crate::time::{Span, Time};

/// Minimum time for which a reserved version stays in the stock. Its reservation lasts longer. A
/// client whose takes follow each other within this time takes in a loop.
const FRESH_FOR: Span = Span::from_millis(40);
/// Minimum time for which a version stays in the stock if no other client seems to compete.
const FRESH_FOR_ALONE: Span = Span::from_millis(500);
/// How long a demand expects competitors after their last sign.
const CONTENDED_FOR: Span = Span::from_millis(5_000);
/// Maximum number of concurrent reads of one demand, besides its waiter.
const READS_MAX: usize = 4;
/// The initial number of prefetched versions.
const PREFETCH_INITIAL: usize = 4;
/// Maximum number of its own replacements that a client swaps in a row. It then reads, so that a
/// client that waits for the same tuple gets a turn.
const CHAIN_MAX: u32 = 64;

#[derive(Debug)]
pub(in crate::client) struct Demand {
    pub(in crate::client) key: Arc<DemandKey>,
    pub(in crate::client) stock: Stock,
    pub(in crate::client) matches: Matches,
    /// The takes that need a version, the oldest first, each with the start of its unreported wait.
    queue: BTreeMap<OperationId, Time>,
    /// The supplies that do not wait, each with the number of versions that it has requested.
    reads: BTreeMap<OperationId, usize>,
    waiter: Option<OperationId>,
    /// When a take last got a version.
    served_at: Option<Time>,
    won_at: Option<Time>,
    is_looping: bool,
    /// How long the latest take waited for the window.
    lag: Span,
    contended_until: Time,
    /// How many versions the demand prefetches: doubles with each win, or grows by one in each
    /// round if other clients compete. Halves with each loss.
    prefetch: usize,
    wins: usize,
    /// The number of unfinished takes, and its maximum since the client has been taking in a loop.
    takes: usize,
    takes_max: usize,
    chain: u32,
    /// The length of the latest tuple.
    tuple_bytes: usize,
}

/// What a demand knows about the matches that it has not seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Matches {
    Unknown,
    /// The last read found as many versions as it requested.
    Plenty,
    Scarce,
}

/// The purpose of a supply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::client) enum Role {
    /// Reads the present matches once.
    Read,
    /// Waits at the replicas, and receives their offers.
    Waiter,
}

impl Demand {
    pub(super) fn new(key: Arc<DemandKey>) -> Self {
        Self {
            key,
            stock: Stock::default(),
            matches: Matches::Unknown,
            queue: BTreeMap::new(),
            reads: BTreeMap::new(),
            waiter: None,
            served_at: None,
            won_at: None,
            is_looping: false,
            lag: Span::default(),
            contended_until: Time::ZERO,
            prefetch: PREFETCH_INITIAL,
            wins: 0,
            takes: 0,
            takes_max: 0,
            chain: 0,
            tuple_bytes: 0,
        }
    }

    /// Notes a new take. In all methods, `timeout` is the time within which a quorum usually
    /// answers.
    pub(in crate::client) fn on_invoked(&mut self, invoked_at: Time, now: Time, timeout: Span) {
        let is_recent = |won_at: Time| invoked_at.since(won_at) <= FRESH_FOR.max(timeout);
        self.is_looping = self.won_at.is_some_and(is_recent);
        self.lag = now.since(invoked_at);
        self.takes += 1;
        self.takes_max = if self.is_looping {
            self.takes_max.max(self.takes)
        } else {
            1
        };
        let is_idle = self.queue.is_empty() && self.reads.is_empty() && self.waiter.is_none();
        if is_idle && !self.is_looping {
            self.matches = Matches::Unknown;
        }
    }

    /// Queues a take. After a failed attempt, the take returns to its old place.
    pub(in crate::client) fn enqueue(&mut self, take: OperationId, now: Time) {
        self.queue.insert(take, now);
    }

    /// Returns the take that gets the next version.
    pub(in crate::client) fn first_take(&self) -> Option<OperationId> {
        self.queue.keys().next().copied()
    }

    /// Returns whether takes wait although the stock is empty.
    pub(in crate::client) fn is_starved(&self) -> bool {
        !self.queue.is_empty() && self.stock.is_empty()
    }

    /// Hands the first take a version. Also returns the unreported time for which the take has
    /// waited. Returns `None` if all versions are stale.
    pub(in crate::client) fn serve(
        &mut self,
        now: Time,
        timeout: Span,
        taken: &TakenVersions,
    ) -> Option<(ReadyVersion, Span)> {
        let fresh_for = self.fresh_for(now, timeout);
        let is_stale = |version: &ReadyVersion| now.since(version.seen_at) > fresh_for;
        if self.stock.first().is_some_and(is_stale) {
            self.drop_stock(is_stale);
        }
        let mut versions = std::iter::from_fn(|| self.stock.pop());
        let version = versions.find(|version| taken.is_available(&version.id))?;
        let (_, since) = self.queue.pop_first()?;
        self.served_at = Some(now);
        Some((version, now.since(since)))
    }

    /// Notes that a take has won.
    pub(in crate::client) fn on_won(&mut self, now: Time) {
        self.won_at = Some(now);
        self.wins += 1;
        if !self.is_looping {
            return;
        }
        if !self.is_contended(now) {
            self.prefetch *= 2;
        } else if self.wins >= self.prefetch {
            self.prefetch += 1;
            self.wins = 0;
        }
        self.prefetch = self.prefetch.min(CANDIDATES_MAX);
    }

    /// Keeps the replacement of this client's own swap for the next take.
    pub(in crate::client) fn on_replaced(&mut self, replacement: ReadyVersion, now: Time) {
        self.chain += 1;
        if self.chain <= CHAIN_MAX && !self.is_contended(now) {
            self.stock.add(replacement);
        } else {
            self.chain = 0;
        }
    }

    /// Notes that another client has taken a version that this client saw at `seen_at`. Drops the
    /// versions that are no newer.
    pub(in crate::client) fn on_lost(&mut self, seen_at: Time, now: Time) {
        self.on_competitor(now);
        self.prefetch = (self.prefetch / 2).max(1);
        self.wins = 0;
        self.drop_stock(|version| version.seen_at <= seen_at);
    }

    pub(in crate::client) fn on_competitor(&mut self, now: Time) {
        self.contended_until = now + CONTENDED_FOR;
    }

    pub(in crate::client) fn is_contended(&self, now: Time) -> bool {
        now < self.contended_until
    }

    /// Adds versions that a supply has found.
    pub(in crate::client) fn deliver(&mut self, supply: OperationId, versions: Vec<ReadyVersion>) {
        if let Some(expected) = self.reads.get_mut(&supply) {
            *expected = expected.saturating_sub(versions.len());
        }
        for version in versions {
            self.tuple_bytes = self.stock.add(version);
        }
    }

    /// Returns how many versions a new read requests, and expects them from now on. `window` is the
    /// size of the client's window.
    pub(in crate::client) fn begin_read(&mut self, supply: OperationId, window: usize) -> usize {
        self.reads.insert(supply, 0);
        let fitting = REPLY_BYTES_MAX / self.tuple_bytes.max(1);
        let count = self.missing(window).min(RESERVED_AT_ONCE_MAX).min(fitting);
        self.reads.insert(supply, count);
        count
    }

    /// Returns whether a read must reserve all versions that it finds (R-4.3d). A lone take needs
    /// only one version, and a client without competitors needs no reservations to prefetch.
    pub(in crate::client) fn must_reserve(&self, count: usize, now: Time) -> bool {
        count > 1 && (self.queue.len() > 1 || self.is_contended(now) || count > CANDIDATES_MAX)
    }

    /// Returns how many versions a waiter requests, given the number for a lone take. This tells
    /// the replicas how many consecutive offers the demand can use.
    pub(in crate::client) fn count_of_waiter(&self, of_one: usize) -> usize {
        (of_one * self.takes_max).min(CANDIDATES_MAX)
    }

    /// Returns whether the stock could use further offers.
    pub(in crate::client) fn wants_offers(&self) -> bool {
        let ahead = if self.is_looping { self.prefetch } else { 0 };
        self.stock.len() < self.queue.len() + ahead
    }

    /// Returns whether the demand has a use for supplies.
    pub(in crate::client) fn is_active(&self, now: Time, timeout: Span) -> bool {
        !self.queue.is_empty() || self.lingers_until(timeout).is_some_and(|until| now < until)
    }

    /// Returns until when the supplies stay open, if no take is queued.
    pub(in crate::client) fn lingers_until(&self, timeout: Span) -> Option<Time> {
        let active_at = self.served_at.max(self.won_at);
        let active_at = active_at.filter(|_| self.is_looping && self.queue.is_empty())?;
        Some(active_at + FRESH_FOR.max(timeout.times(2)))
    }

    pub(in crate::client) fn served_at(&self) -> Option<Time> {
        self.served_at
    }

    /// Returns the supplies on which the queued takes depend.
    pub(in crate::client) fn supplies(&self) -> impl Iterator<Item = OperationId> {
        self.reads.keys().copied().chain(self.waiter)
    }

    pub(in crate::client) fn is_queued(&self, take: OperationId) -> bool {
        self.queue.contains_key(&take)
    }

    pub(super) fn queued_time(&mut self, take: OperationId) -> Span {
        let Some((since, served_at)) = self.queue.get_mut(&take).zip(self.served_at) else {
            return Span::default();
        };
        let waited = served_at.since(*since);
        *since = served_at.max(*since);
        waited
    }

    /// Removes the takes that began before this operation from the queue, and returns them.
    pub(super) fn dequeue_before(&mut self, before: OperationId) -> Vec<OperationId> {
        let later = self.queue.split_off(&before);
        let earlier = std::mem::replace(&mut self.queue, later);
        earlier.into_keys().collect()
    }

    /// Forgets a take or a supply that has ended.
    pub(super) fn remove(&mut self, op: OperationId) {
        self.queue.remove(&op);
        let is_read = self.reads.remove(&op).is_some();
        if self.waiter.take_if(|waiter| *waiter == op).is_none() {
            self.takes -= usize::from(!is_read);
        } else {
            // Replicas pass the unused offers on to other clients.
            self.stock.drop_where(|version| version.is_offer);
        }
    }

    pub(super) fn restart(&mut self) {
        self.stock = Stock::default();
        self.matches = Matches::Unknown;
    }

    /// Returns the operations that must react to a change: the first take if it can be served, and
    /// otherwise the supplies.
    pub(super) fn to_wake(&self) -> Vec<OperationId> {
        match self.first_take().filter(|_| !self.stock.is_empty()) {
            Some(take) => vec![take],
            None => self.supplies().collect(),
        }
    }

    /// Returns the role of a further supply, if the demand needs one. The supply must begin as the
    /// operation `supply`.
    pub(super) fn add_supply(&mut self, supply: OperationId, window: usize) -> Option<Role> {
        let needs_waiter = self.key.waits && self.matches != Matches::Plenty && self.is_starved();
        if needs_waiter && self.waiter.is_none() {
            self.waiter = Some(supply);
            return Some(Role::Waiter);
        }
        let reads_max = match self.matches {
            Matches::Plenty => READS_MAX,
            Matches::Unknown => 1,
            Matches::Scarce => usize::from(!self.key.waits),
        };
        // A new read determines its count when it is sent.
        let is_unsent = |count: &usize| *count == usize::MAX;
        let may_read = self.reads.len() < reads_max && !self.reads.values().any(is_unsent);
        (may_read && self.missing(window) > 0).then(|| {
            self.reads.insert(supply, usize::MAX);
            Role::Read
        })
    }

    /// Returns how many versions the demand should request now. It waits until three quarters of
    /// the prefetched versions are used, so that few reads serve many takes.
    fn missing(&self, window: usize) -> usize {
        let prefetches = self.is_looping && self.matches == Matches::Plenty;
        let ahead = if prefetches { self.prefetch } else { 0 };
        let is_waiter_new = self.waiter.is_some() && self.matches == Matches::Unknown;
        let expected: usize = self.reads.values().sum();
        let available = self.stock.len() + expected + usize::from(is_waiter_new);
        let takes = self.queue.len().min(window);
        if available > takes + ahead / 4 {
            return 0;
        }
        takes + ahead - available
    }

    /// Returns how long a version stays in the stock.
    fn fresh_for(&self, now: Time, timeout: Span) -> Span {
        if self.is_contended(now) {
            return FRESH_FOR.max(timeout.times(4));
        }
        let to_use_up = timeout.times(self.prefetch as u64);
        FRESH_FOR_ALONE.max(to_use_up).plus(self.lag)
    }

    /// Drops versions that may still be present, so that only a new read can find them again.
    fn drop_stock(&mut self, is_dropped: impl Fn(&ReadyVersion) -> bool) {
        self.stock.drop_where(is_dropped);
        if self.matches == Matches::Scarce {
            self.matches = Matches::Unknown;
        }
    }
}
