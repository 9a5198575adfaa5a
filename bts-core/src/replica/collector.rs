//! Schedules garbage collection: asks the kernel in batches which decisions can be forgotten, and asks peers about
//! decisions that the replica has kept for a long time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::collections::id_map::{HashedId, IdMap};
use super::context::Context;
use super::kernel::WaitsFor;
use super::timers::Timer;
use crate::counters;
use crate::ids::{ClientRef, ReplicaId, TakeNumber, VersionId};
use crate::message::{FetchTarget, PeerMessage};
use crate::time::{Span, Time};

/// Delay for checking decisions in batches.
const FORGET_AFTER: Span = Span::from_millis(100);
/// Maximum number of decisions that are checked at once.
const FORGET_BATCH_MAX: usize = 4096;
/// The replica asks its peers about a decision that it has kept for this long. The time doubles with each request.
const ASK_AFTER: Span = Span::from_millis(5_000);
/// The longest time between two requests about one decision.
const ASK_AFTER_MAX: Span = Span::from_millis(600_000);
/// Maximum number of decisions about which peers are asked at once.
const ASK_BATCH_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Collector {
    /// Decisions whose state has changed since the last check.
    changed: BTreeSet<HashedId>,
    /// The settled watermark that the client of each session reported.
    watermarks: BTreeMap<ClientRef, TakeNumber>,
    /// Decisions that wait for peers or for the winner: when to ask peers next, and the current interval between requests.
    asked: IdMap<(Time, Span)>,
    due: BTreeSet<(Time, HashedId)>,
}

impl Collector {
    /// Raises a client's watermark: its take requests with numbers less than `below` are settled.
    pub(super) fn on_settled(&mut self, ctx: &mut Context, client: ClientRef, below: TakeNumber) {
        let known = self.watermarks.entry(client).or_default();
        if below <= *known {
            return;
        }
        // Decisions below the previous watermark were checked when they were applied.
        let before = std::mem::replace(known, below);
        self.check_won(ctx, &client, before..below);
    }

    /// Checks the decisions that a client won by take requests with these numbers.
    pub(super) fn check_won(
        &mut self,
        ctx: &mut Context,
        client: &ClientRef,
        numbers: Range<TakeNumber>,
    ) {
        let won: Vec<_> = ctx.state().won_between(client, numbers).cloned().collect();
        won.into_iter().for_each(|id| self.check(ctx, id));
    }

    /// Returns the settled watermark that a client has reported.
    pub(super) fn settled_by(&self, client: &ClientRef) -> TakeNumber {
        let watermark = self.watermarks.get(client);
        watermark.copied().unwrap_or_default()
    }

    fn has_won_below(&self, ctx: &Context, client: &ClientRef, below: TakeNumber) -> bool {
        let all = TakeNumber(0)..below;
        ctx.state().won_between(client, all).next().is_some()
    }

    /// Drops a disconnected client's settled watermark, unless the replica keeps a decision that the client won.
    pub(super) fn forget_session(&mut self, ctx: &Context, client: &ClientRef) {
        if !ctx.state().has_won(client) {
            self.watermarks.remove(client);
        }
    }

    /// Checks a decision after `FORGET_AFTER`, together with others.
    pub(super) fn check_soon(&mut self, ctx: &mut Context, id: VersionId) {
        self.changed.insert(id.into());
        ctx.effects.arm(Timer::Forget, ctx.now + FORGET_AFTER);
    }

    /// Checks a decision after its state or its replacement has changed.
    pub(super) fn check(&mut self, ctx: &mut Context, id: VersionId) {
        match self.waits_for(ctx, &id) {
            Some(WaitsFor::Nothing(_) | WaitsFor::Disk) => self.check_soon(ctx, id),
            Some(WaitsFor::Peers) => {
                let id = HashedId::from(id);
                if !self.changed.contains(&id) {
                    self.ask_later(ctx, id);
                }
            }
            Some(WaitsFor::Replacement) | None => {}
        }
    }

    /// Forgets the decisions that nobody needs, and asks peers about old ones.
    pub(super) fn on_timer(&mut self, ctx: &mut Context) {
        let mut collectable = Vec::new();
        let mut sessions = BTreeSet::new();
        for _ in 0..FORGET_BATCH_MAX {
            let Some(id) = self.changed.pop_first() else {
                break;
            };
            let Some(kept) = ctx.state().kept(id.id()) else {
                continue;
            };
            sessions.insert(kept.decided.take().taker());
            match self.waits_for(ctx, id.id()) {
                Some(WaitsFor::Nothing(decision)) => {
                    ctx.count(counters::FORGOTTEN);
                    self.ask_no_more(id.id());
                    collectable.push(decision);
                }
                Some(WaitsFor::Disk) => self.check_soon(ctx, id.into()),
                Some(WaitsFor::Peers) => self.ask_later(ctx, id),
                Some(WaitsFor::Replacement) | None => {}
            }
        }
        ctx.kernel.collect(collectable, &mut ctx.derived);
        self.log_settled(ctx, &sessions);
        self.ask_due(ctx);
        let next = self.due.first().map(|(at, _)| *at);
        let more = (!self.changed.is_empty()).then(|| ctx.now + FORGET_AFTER);
        if let Some(at) = next.into_iter().chain(more).min() {
            ctx.effects.arm(Timer::Forget, at);
        }
    }

    /// Notes that a peer has logged a decision.
    pub(super) fn on_peer_applied(&mut self, ctx: &mut Context, id: &VersionId, from: ReplicaId) {
        ctx.kernel.note_applied_by(id, [from]);
        self.check(ctx, id.clone());
    }

    fn waits_for(&self, ctx: &Context, id: &VersionId) -> Option<WaitsFor> {
        ctx.kernel.waits_for(id, |winner| self.settled_by(winner))
    }

    /// Logs the settled watermark of each session that won a kept decision. Its client may never reconnect.
    fn log_settled(&mut self, ctx: &mut Context, sessions: &BTreeSet<ClientRef>) {
        for session in sessions {
            let settled = self.settled_by(session);
            let is_news = settled > ctx.state().settled(session);
            if is_news && self.has_won_below(ctx, session, settled) {
                ctx.kernel.settle(*session, settled);
            }
            if !ctx.sessions.connected().contains(session) {
                self.forget_session(ctx, session);
            }
        }
        ctx.kernel.drop_unused_watermarks();
    }

    fn ask_later(&mut self, ctx: &mut Context, id: HashedId) {
        if !self.asked.contains_key(id.id()) {
            self.ask_at(ctx, id, ASK_AFTER);
        }
    }

    fn ask_at(&mut self, ctx: &mut Context, id: HashedId, after: Span) {
        let at = ctx.now + after;
        self.due.insert((at, id.clone()));
        self.asked.insert(id.into(), (at, after));
        ctx.effects.arm(Timer::Forget, at);
    }

    fn ask_no_more(&mut self, id: &VersionId) {
        if let Some((at, _)) = self.asked.remove(id) {
            self.due.remove(&(at, id.clone().into()));
        }
    }

    /// Asks peers about old decisions. A peer answers that it has applied the decision, or that it has forgotten it.
    fn ask_due(&mut self, ctx: &mut Context) {
        for _ in 0..ASK_BATCH_MAX {
            let due = self.due.first().filter(|(at, _)| *at <= ctx.now);
            let Some((_, id)) = due.cloned() else {
                return;
            };
            let after = self.asked.get(id.id()).map_or(ASK_AFTER, |(_, a)| *a);
            self.ask_no_more(id.id());
            let Some(kept) = ctx.state().kept(id.id()) else {
                continue;
            };
            if !matches!(self.waits_for(ctx, id.id()), Some(WaitsFor::Peers)) {
                self.check_soon(ctx, id.into());
                continue;
            }
            let known = kept.forgot;
            for peer in ctx.connected.iter() {
                if !known.contains(peer) {
                    let request = PeerMessage::Fetch(FetchTarget::Decision(id.id().clone()));
                    ctx.send_peer(peer, request);
                }
            }
            ctx.count(counters::ASKED_TO_FORGET);
            self.ask_at(ctx, id, after.doubled(1).min(ASK_AFTER_MAX));
        }
    }
}
