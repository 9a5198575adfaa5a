//! Offers of versions to waiters, staggered to avoid a thundering herd. The replica sends a
//! new version to all blocked `rd`s that match. Blocked `in`s compete for the version, so the
//! replica first offers it to only one `in`. While nobody takes the version, the replica offers it
//! to 1, 2, 4, 8 and then 16 further `in`s at a time. Penalized client keys come last.
//!
//! The waiters for a key form a FIFO *wait queue* instead: the oldest waiter gets the offer
//!

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Readers;
use super::index::Projections;
use super::notifications::Notification;
use super::waiters::{Turn, WaiterKind};
use crate::codec;
use crate::content::{HeldContent, NewTuple, TakeRequest};
use crate::hash::{Domain, Hasher};
use crate::ids::{ClientId, PublicKey, VersionId};
use crate::limits::CONTENTS_PER_STATUS_MAX;
use crate::replica::context::Context;
use crate::replica::timers::{Timer, Timers};
use crate::template::Provenance;
use crate::time::{Estimate, Time};

/// Maximum number of `in`s that are offered a version at once.
const OFFERS_AT_ONCE: usize = 16;
/// The work that one tick spends on the offers of one author, counted in queued versions. The last
/// version may exceed the limit.
const WORK_AT_ONCE: usize = 256;
/// The work of offering one content.
const WORK_OF_CONTENT: usize = 15;
/// If clients answer slowly, the time between two offers of a version grows to at most this many
/// times the reservation time.
const OFFER_STRETCH_MAX: u64 = 10;
/// The time between two offers of a version also doubles with each round, at most this many times.
const OFFER_DOUBLINGS_MAX: u32 = 3;

#[derive(Debug, Default)]
pub(super) struct Offers {
    rounds: u32,
    /// The client that was offered the version first, and when.
    first: Option<(ClientId, Time)>,
    made: BTreeMap<PublicKey, Made>,
    /// Whether a content arrived since the last offer. The replica then offers the version to all
    /// waiters again, because some may match only the new content.
    has_new_content: bool,
    next_at: Time,
}

/// The offers of one version to the waiters of one client key.
#[derive(Clone, Copy, Debug, Default)]
struct Made {
    count: usize,
    /// The turn of the first waiter.
    start: u64,
    last: Option<Turn>,
}

impl Readers {
    /// Notifies the waiters that match a new content. Examines only this content, because a creator
    /// could otherwise cause much work by signing many contents for one id. If the version is being
    /// offered, the next offers include this content.
    pub(in crate::replica) fn on_present(&mut self, ctx: &mut Context, content: &HeldContent) {
        self.notify_all(ctx, WaiterKind::Rd, content);
        self.notify_all(ctx, WaiterKind::Watch, content);
        match self.offers.get_mut(&content.id) {
            Some(offers) => offers.has_new_content = true,
            None => self.offer_next(ctx, &content.id, std::slice::from_ref(content)),
        }
    }

    /// Queues a notification for each waiter of this kind that matches, may read the content, and
    /// has credit left.
    pub(super) fn notify_all(&mut self, ctx: &Context, kind: WaiterKind, content: &HeldContent) {
        let (space, configuration) = (content.id.space(), &ctx.options.configuration);
        if self.waiters.keys(space, kind).next().is_none() {
            return;
        }
        let attributes = content.attributes.as_ref();
        let sees = |key: &PublicKey| configuration.policy().may_read(key, space, attributes);
        let mut tuple = Projections::of(&content.tuple, content.provenance());
        let named = Arc::new((content.id.clone(), content.hash));
        for waiter in self.waiters.matching(space, kind, &mut tuple, sees) {
            self.waiters.spend_credit(&waiter);
            self.notifications.add(waiter, Arc::clone(&named));
        }
    }

    /// Schedules an offer of the version to further `in`s for this time, unless one is already
    /// scheduled.
    pub(in crate::replica) fn offer_at(&mut self, ctx: &mut Context, id: &VersionId, at: Time) {
        let new = || Offers {
            next_at: at,
            ..Offers::default()
        };
        let at = self.offers.get_or_insert_with(id, new).next_at;
        self.schedule_offer(ctx, id, at);
    }

    /// Offers a version whose holder has given it up to the next `in`.
    pub(super) fn offer_now(&mut self, ctx: &mut Context, id: &VersionId) {
        if ctx.state().is_contested(id) {
            return;
        }
        let offers = self.offers.get_or_insert_with(id, Offers::default);
        offers.next_at = ctx.now;
        offers.rounds = offers.rounds.saturating_sub(1);
        self.schedule_offer(ctx, id, ctx.now);
    }

    /// Queues the next offer of a version behind the other offers of the same author.
    fn schedule_offer(&mut self, ctx: &mut Context, id: &VersionId, at: Time) {
        if let Some(author) = ctx.state().author(id) {
            let queue = self.offer_queues.entry(author).or_default();
            queue.arm(id.clone().into(), at);
            ctx.effects.arm(Timer::Offers(author), at);
        }
    }

    /// Makes some of the due offers of an author's versions to the next `in`s.
    pub(in crate::replica) fn on_offer_timer(&mut self, ctx: &mut Context, author: PublicKey) {
        let mut work = 0;
        while work < WORK_AT_ONCE
            && let Some(queue) = self.offer_queues.get_mut(&author)
            && let Some(due) = queue.pop_due(ctx.now)
        {
            work += 1;
            match self.offers.get(due.id()) {
                Some(offers) if offers.next_at > ctx.now => queue.arm(due, offers.next_at),
                Some(_) => {
                    let contents = self.first_contents_of(ctx, due.id());
                    work += WORK_OF_CONTENT * contents.len();
                    self.offer_next(ctx, due.id(), &contents);
                }
                None => {}
            }
        }
        match self.offer_queues.get(&author).and_then(Timers::next) {
            Some((at, _)) => ctx.effects.arm(Timer::Offers(author), at.max(ctx.now)),
            None => drop(self.offer_queues.remove(&author)),
        }
    }

    /// Offers a version to the next `in`s. Client keys are served round-robin, in an order that all
    /// replicas share, so that a quorum offers the version to the same client. The waiters of a
    /// client key are served round-robin too, so that a stuck waiter cannot get all offers. The
    /// offers end when every waiter has had its turn, or when the version becomes contested.
    fn offer_next(&mut self, ctx: &mut Context, id: &VersionId, contents: &[HeldContent]) {
        let mut offers = self.offers.remove(id).unwrap_or_default();
        if ctx.state().is_contested(id) {
            return;
        }
        if std::mem::take(&mut offers.has_new_content) {
            offers.made.clear();
        }
        if !self.has_takers(id) {
            return;
        }
        let mut tuples: Vec<_> = contents
            .iter()
            .map(|content| {
                (
                    content,
                    Projections::of(&content.tuple, content.provenance()),
                )
            })
            .collect();
        let keys = self
            .waiters
            .takers(id.space(), tuples.iter_mut().map(|tuple| &mut tuple.1));
        let of_writer = hash_of_writer(id);
        let mut order = BTreeMap::new();
        for (key, run) in keys {
            let hash = hash_for_turns(of_writer, id.seq().0 / run, &key);
            let rank = self.rank(ctx, id, &mut tuples, (&key, hash), offers.made.get(&key));
            order.extend(rank.map(|rank| ((rank, key), hash)));
        }
        let mut left = (1 << offers.rounds.saturating_sub(1).min(16)).min(OFFERS_AT_ONCE);
        let mut round_end = None;
        while left > 0
            && let Some(((_, key), hash)) = order.pop_first()
        {
            let made = offers.made.get(&key).copied();
            let mut made = made.unwrap_or_else(|| self.no_offers(id, &mut tuples, &key, hash));
            let Some((turn, named)) = self.next_offer(ctx, id, &mut tuples, &key, made) else {
                continue;
            };
            let until =
                *round_end.get_or_insert_with(|| self.next_round_at(ctx, &key, offers.rounds));
            // In a wait queue, the later offers are open to all who get them.
            if offers.made.is_empty() || !id.is_key() {
                self.reservations.reserve(id, turn.1, ctx.now, until, false);
            }
            offers.first.get_or_insert((turn.1.0, ctx.now));
            made.count += 1;
            made.last = Some(turn);
            offers.made.insert(key, made);
            self.notifications.add(turn.1, named);
            let rank = self.rank(ctx, id, &mut tuples, (&key, hash), Some(&made));
            order.extend(rank.map(|rank| ((rank, key), hash)));
            self.waiters.spend_credit(&turn.1);
            left -= 1;
        }
        if let Some(until) = round_end {
            offers.rounds += 1;
            offers.next_at = until;
            self.schedule_offer(ctx, id, until);
            self.offers.insert(id.clone(), offers);
        }
    }

    /// Returns the state of the offers to a client key that has had none. A wait queue begins at
    /// its head.
    fn no_offers(
        &self,
        id: &VersionId,
        tuples: &mut [(&HeldContent, Projections<'_>)],
        key: &PublicKey,
        hash: u64,
    ) -> Made {
        let tuple = tuples.first_mut().filter(|_| !id.is_key());
        let first_turn = |(_, tuple): &mut _| self.waiters.first_turn(key, id.space(), tuple, hash);
        Made {
            count: 0,
            start: tuple.map_or(0, first_turn),
            last: None,
        }
    }

    /// Ranks the next waiter of a client key. Responsive client keys come first, then keys with
    /// fewer offers of this version, then keys with the lower `hash`. In a wait queue, only the
    /// time of arrival counts.
    fn rank(
        &self,
        ctx: &Context,
        id: &VersionId,
        tuples: &mut [(&HeldContent, Projections<'_>)],
        (key, hash): (&PublicKey, u64),
        made: Option<&Made>,
    ) -> Option<(bool, usize, u64)> {
        if id.is_key() {
            let made = made.copied().unwrap_or_default();
            let (turn, _) = self.next_offer(ctx, id, tuples, key, made)?;
            return Some((false, 0, turn.0));
        }
        let is_penalized = self.reservations.is_penalized(key, id, ctx.now);
        Some((is_penalized, made.map_or(0, |made| made.count), hash))
    }

    /// Returns whether clients may be in the wait queue for the next version of this entry.
    fn has_wait_queue(&self, id: &VersionId) -> bool {
        id.is_key() && self.has_takers(id)
    }

    /// Returns whether an `in` waits in the space of this version.
    fn has_takers(&self, id: &VersionId) -> bool {
        let mut keys = self.waiters.keys(id.space(), WaiterKind::In);
        keys.next().is_some()
    }

    /// Returns when the replica offers a version to more clients, after this many earlier rounds.
    /// The interval grows if the client key that has the offer answers slowly, as on a busy or
    /// distant host, where more offers would only add contention and load.
    pub(super) fn next_round_at(&self, ctx: &Context, key: &PublicKey, rounds: u32) -> Time {
        let configured = ctx.options.reservation;
        let answer_time = self.answer_times.get(key).map(Estimate::bound);
        let needed = answer_time.unwrap_or_default().times(2);
        let interval = configured.max(needed.min(configured.times(OFFER_STRETCH_MAX)));
        ctx.backlog
            .extend(ctx.now + interval.doubled(rounds.min(OFFER_DOUBLINGS_MAX)))
    }

    /// Handles a first vote for the take request of a client. Measures the client's response time,
    /// if the client got the first offer of the version, or has reserved it (R-4.3d). The vote
    /// skips the batching delay if the decision would notify a waiter.
    pub(in crate::replica) fn on_first_vote(
        &mut self,
        ctx: &mut Context,
        take: &TakeRequest,
        by: ClientId,
    ) {
        let id = &take.id;
        let first = self.offers.get(id).and_then(|offers| offers.first);
        let offered_at = first
            .filter(|(client, _)| *client == by)
            .map(|first| first.1);
        if let Some(since) = offered_at.or_else(|| self.reservations.timed_since(id, by)) {
            let answer_time = self.answer_times.entry(by.key).or_default();
            answer_time.note(ctx.now.since(since));
        }
        if self.has_wait_queue(id) || self.is_awaited(ctx, take) {
            ctx.mark_urgent(id);
        }
    }

    /// Returns whether a waiter matches the replacement of a take request, or a watch matches the
    /// content that the request removes.
    fn is_awaited(&self, ctx: &Context, take: &TakeRequest) -> bool {
        let id = &take.id;
        let policy = ctx.options.configuration.policy();
        let has_waiter = |kinds: &[WaiterKind], of: VersionId, author, content: &NewTuple| {
            let from = Provenance::new(of, author, content.attributes.as_ref());
            let mut tuple = Projections::of(&content.tuple, from);
            // The timing of votes must not tell a client what a hidden tuple contains.
            let sees = |key: &_| policy.may_read(key, id.space(), content.attributes.as_ref());
            let mut kinds = kinds.iter();
            kinds.any(|kind| self.waiters.has_match(id.space(), *kind, &mut tuple, sees))
        };
        let all_kinds = [WaiterKind::Rd, WaiterKind::In, WaiterKind::Watch];
        let mut replacement = take.replacement.iter();
        if replacement.any(|new| has_waiter(&all_kinds, id.next(), take.client, new)) {
            return true;
        }
        let mut watchers = self.waiters.keys(id.space(), WaiterKind::Watch);
        let taken = watchers
            .next()
            .and_then(|_| ctx.state().find(id, &take.content));
        taken.is_some_and(|old| {
            has_waiter(&[WaiterKind::Watch], id.clone(), old.author(), &old.body())
        })
    }

    /// Ends the offers and the reservation of a version.
    pub(in crate::replica) fn end_offers(&mut self, id: &VersionId) {
        self.offers.remove(id);
        self.reservations.end(id);
    }

    /// Returns the next waiter of a client key, and the content that it may take.
    fn next_offer(
        &self,
        ctx: &Context,
        id: &VersionId,
        tuples: &mut [(&HeldContent, Projections<'_>)],
        key: &PublicKey,
        Made { start, last, .. }: Made,
    ) -> Option<(Turn, Notification)> {
        let policy = ctx.options.configuration.policy();
        let next = tuples.iter_mut().filter_map(|(content, tuple)| {
            let may_take = policy.may_take(key, id.space(), content.attributes.as_ref());
            let next = || self.waiters.next_taker(key, id.space(), tuple, start, last);
            let turn = may_take.then(next).flatten()?;
            Some((turn, content.hash))
        });
        let (turn, hash) = next.min_by_key(|(turn, _)| (turn.0 < start, *turn))?;
        Some((turn, Arc::new((id.clone(), hash))))
    }

    /// Returns the contents of a version, at most `CONTENTS_PER_STATUS_MAX`. Only faulty creators
    /// sign more than one.
    fn first_contents_of(&self, ctx: &Context, id: &VersionId) -> Vec<HeldContent> {
        let contents = ctx.state().contents(id);
        contents.take(CONTENTS_PER_STATUS_MAX).collect()
    }
}

/// Hashes the parts of an id that the consecutive entries of a writer have in common.
fn hash_of_writer(id: &VersionId) -> u64 {
    let common = codec::encode(&(id.origin(), id.session(), id.version()));
    Hasher::new(Domain::WaiterOrder)
        .part(&common)
        .finish()
        .head()
}

/// Returns the hash that orders the client keys and their waiters for the offers of a run of
/// entries. It uses the finalizer of SplitMix64, because a replica computes it for each waiting
/// key.
fn hash_for_turns(of_writer: u64, run: u64, key: &PublicKey) -> u64 {
    let words = key.0.as_chunks().0.iter().copied().map(u64::from_le_bytes);
    std::iter::once(run)
        .chain(words)
        .fold(of_writer, |hash, word| {
            let mixed = hash ^ word;
            let mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            mixed ^ (mixed >> 31)
        })
}
