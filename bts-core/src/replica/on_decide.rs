//! Decisions (R-2.3, R-4.5a): a decided Take removes one version of an entry. A swap also inserts the next one, in the same
//! logged step. Decisions about an entry are applied in the order of its versions.

use std::sync::Arc;

use super::deferred::Deferred;
use super::record::Change;
use super::timers::Timer;
use super::{Principal, Replica};
use crate::content::{DecidedTake, Decision};
use crate::counters;
use crate::ids::{EntryId, ReplicaId};
use crate::key;
use crate::message::{FetchKey, PeerMessage};
use crate::time::Span;

/// Delay for batching announcements of applied decisions. Peers need them only if they missed votes, which is rare.
const ANNOUNCE_AFTER: Span = Span::from_millis(20);

/// The result of an attempt to apply a decision.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Applied {
    /// The decision is applied, or was before.
    Done,
    /// The decision about this earlier version of the entry must be applied first (R-4.5a).
    Lacks(EntryId),
}

impl Replica {
    /// Handles a decision that a peer has applied and logged.
    pub(super) fn on_peer_decide(&mut self, from: ReplicaId, decision: Decision) {
        self.anti_entropy.note_answer(from);
        let by = Principal::Replica(from);
        match self.ctx.verifier.decision(decision) {
            Ok(decided) => {
                self.decide_or_wait(by, &decided);
                if from != self.ctx.options.id {
                    self.collector
                        .on_peer_applied(&mut self.ctx, decided.id(), from);
                }
            }
            Err(invalid) => self.ctx.report_invalid(by, invalid),
        }
    }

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
            Principal::Client(_) => self.ctx.fetch(FetchKey::Decision(earlier), by),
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
        self.readers.announce_removal(&self.ctx, &current);
        self.ctx.log(Change::Decided(Arc::clone(decided)));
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
        self.ctx.agreed_expiries.remove(id);
        self.instances.close(&mut self.ctx, id);
        self.ctx.close_fetch(&FetchKey::Decision(id.clone()));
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
}
