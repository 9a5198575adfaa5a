//! Removes versions, and tells all components of the replica. The handlers of messages call this file.
//!
//! Decisions (R-2.3, R-4.5a): a decided Take removes one version of an entry. A swap also inserts the next one, in the same
//! logged step. Decisions about an entry are applied in the order of its versions.

use std::sync::Arc;

use super::deferred::Deferred;
use super::ranges::WriterSession;
use super::record::Mutation;
use super::timers::Timer;
use super::{Principal, Replica};
use crate::content::{DecidedTake, HeldContent};
use crate::counters;
use crate::ids::EntryId;
use crate::key;
use crate::message::{FetchTarget, PeerMessage};
use crate::quorum::reached_by;
use crate::time::Span;

/// Delay for batching announcements of applied decisions. Peers need them only if they missed votes, which is rare.
const ANNOUNCE_AFTER: Span = Span::from_millis(20);
/// Instances of skipped versions are closed together after this time.
const DROP_SKIPPED_AFTER: Span = Span::from_millis(100);

/// The result of an attempt to apply a decision.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Applied {
    /// The decision is applied, or was before.
    Done,
    /// The decision about this earlier version of the entry must be applied first (R-4.5a).
    Lacks(EntryId),
}

impl Replica {
    /// Applies a decision, or defers it until those about earlier versions have arrived.
    pub(super) fn decide_or_wait(&mut self, by: Principal, decided: &Arc<DecidedTake>) {
        let Applied::Lacks(earlier) = self.apply_decision(decided) else {
            return;
        };
        match by {
            Principal::Replica(peer) => {
                let decide = PeerMessage::Decide(decided.to_wire());
                self.defer_until(earlier, Deferred::Peer(peer, decide));
            }
            // The caller defers the request that contains the decision.
            Principal::Client(_) => self.ctx.fetch(FetchTarget::Decision(earlier), by),
        }
    }

    /// Applies a decision: removes the version, and inserts the replacement of a swap in the same logged step. Before
    /// that, the decisions about all earlier versions must be applied, or forgotten by `f+1` peers (R-4.5a).
    pub(super) fn apply_decision(&mut self, decided: &Arc<DecidedTake>) -> Applied {
        let id = decided.id();
        if let Some(known) = self.ctx.state.decision(id) {
            assert_eq!(
                known.hash(),
                decided.hash(),
                "two decisions for {id}: over f replicas are faulty"
            );
            return Applied::Done;
        }
        if self.ctx.state.is_removed(id) {
            return Applied::Done;
        }
        let current = self.ctx.state.current(id);
        if !self.are_forgotten(&current, id) {
            return Applied::Lacks(current);
        }
        self.instances
            .find_rival_votes(&mut self.ctx, decided.certificate());
        self.readers.announce_removal(&self.ctx, &current);
        self.ctx.log(Mutation::Decided(Arc::clone(decided)));
        self.ctx.count(counters::DECIDED);
        self.applied(decided);
        self.ctx
            .effects
            .arm(Timer::Announce, self.ctx.now + ANNOUNCE_AFTER);
        self.readers
            .on_taken(id, decided.take().client, self.ctx.now);
        self.instances.note_decision_time(&self.ctx, decided);
        if current != *id {
            self.skip_versions(&current, id.version());
        }
        self.end_instance(id);
        if let Some(replacement) = decided.replacement() {
            self.on_present(&replacement);
        }
        if let Some(next) = key::neighbor_in_log(id, 1) {
            // The next index of the log exists from now on.
            self.ctx.deferred_for_entry.wake(&next);
            self.instances.advance(&mut self.ctx, &next);
        }
        Applied::Done
    }

    /// Closes the instance of a version that is gone. Ends its offers and fetches, and wakes the messages that waited for it.
    pub(super) fn end_instance(&mut self, id: &EntryId) {
        self.readers.end_offers(id);
        self.expiries.remove(id);
        self.start_timers_of_orphans(id);
        self.ctx.agreed_expiries.remove(id);
        self.instances.close(&mut self.ctx, id);
        self.ctx.close_fetch(&FetchTarget::Decision(id.clone()));
        self.ctx.deferred_for_entry.wake(id);
    }

    /// Tells the stream and the garbage collector of a decision that was applied, now or before a restart.
    pub(super) fn applied(&mut self, decided: &Arc<DecidedTake>) {
        self.streams.add(&mut self.ctx, decided);
        self.collector
            .check_soon(&mut self.ctx, decided.id().clone());
        if let Some(previous) = decided.id().previous() {
            self.collector.check(&mut self.ctx, previous);
        }
    }

    /// Notifies the replica's components that an `out` or a swap has stored a content.
    pub(super) fn on_present(&mut self, content: &HeldContent) {
        self.readers.announce(&mut self.ctx, content);
        self.track_expiry(content);
        self.ctx.deferred_for_entry.wake(&content.id);
    }

    /// Defers a message until an earlier version of its entry is gone here too, and fetches the decision about that version.
    pub(super) fn defer_until(&mut self, earlier: EntryId, message: Deferred) {
        let by = message.sender();
        self.ctx.deferred_for_entry.keep(&earlier, message);
        self.ctx.fetch(FetchTarget::Decision(earlier), by);
    }

    /// Returns `until` if `f+1` peers have forgotten the decisions about all versions from `id` to before `until`, otherwise 0.
    pub(super) fn forgotten_until(&self, id: &EntryId) -> u64 {
        let key = FetchTarget::Decision(id.clone());
        let claims = self.ctx.fetches.claims(&key).into_iter().flatten();
        let claimed = claims.map(|(_, until)| *until);
        reached_by(self.ctx.size.weak_quorum(), claimed).unwrap_or(0)
    }

    /// Returns whether `f+1` peers have forgotten the decisions about all versions from `first` to before `next`.
    fn are_forgotten(&self, first: &EntryId, next: &EntryId) -> bool {
        first == next || self.forgotten_until(first) >= next.version()
    }

    /// Removes an entry without its decision. `f+1` peers have forgotten the decision, and one of them is correct.
    pub(super) fn drop_entry(&mut self, id: &EntryId) {
        let (session, seq) = WriterSession::of(id);
        self.readers.announce_removal(&self.ctx, id);
        self.ctx
            .log(Mutation::Forgot(session, vec![(seq.0, seq.0)]));
        self.ctx.count("skipped");
        self.skip_versions(id, u64::MAX);
    }

    /// Skips the versions from `present` to before `until`: this replica never applies the decisions about them.
    fn skip_versions(&mut self, present: &EntryId, until: u64) {
        self.end_instance(present);
        self.streams.expect_no_more(present, until);
        let soon = self.ctx.now + DROP_SKIPPED_AFTER;
        self.ctx.effects.arm(Timer::Skipped, soon);
        // The decision about the previous version is no longer needed as the proof of this one.
        if let Some(previous) = present.previous() {
            self.collector.check(&mut self.ctx, previous);
        }
    }

    /// Closes the instances of versions that can never become present any more.
    pub(super) fn drop_skipped_instances(&mut self) {
        self.ctx.state.drop_leftovers();
        let gone = self
            .instances
            .ids()
            .filter(|id| self.ctx.state.is_removed(id));
        let gone: Vec<_> = gone.cloned().collect();
        gone.iter().for_each(|id| self.end_instance(id));
    }
}
