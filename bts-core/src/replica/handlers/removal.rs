//! Removals of versions. The replica passes each decision to the kernel, and then tells all other components.
//!
//! A decision comes from the replica's own count of votes, or from a peer. A peer may also report that it has garbage-collected the
//! decision (R-4.5a). The replica needs `f+1` such reports, so that one comes from a correct peer.

use std::sync::Arc;

use crate::content::{DecidedTake, Decision};
use crate::counters;
use crate::ids::{ReplicaId, VersionId};
use crate::key;
use crate::message::{FetchTarget, PeerMessage};
use crate::replica::context::{Deferred, Need};
use crate::replica::kernel::DecisionOrder;
use crate::replica::timers::Timer;
use crate::replica::{Principal, Replica};
use crate::time::Span;

/// Delay for batching announcements of applied decisions. Peers need them only if they missed votes, which is rare.
const ANNOUNCE_AFTER: Span = Span::from_millis(20);
/// Batching delay for closing the instances of versions that the replica has removed without their decisions.
const CLOSE_STALE_AFTER: Span = Span::from_millis(100);

/// The result of an attempt to apply a decision.
#[derive(Debug, PartialEq, Eq)]
enum Applied {
    /// The decision is applied, or was before.
    Done,
    /// The decision about this earlier version of the entry must be applied first (R-4.5a).
    Lacks(VersionId),
}

impl Replica {
    /// Handles a decision that a peer has applied and logged.
    pub(in crate::replica) fn on_peer_decide(&mut self, from: ReplicaId, decision: Decision) {
        self.anti_entropy.note_answer(from);
        let by = Principal::Replica(from);
        match self.ctx.verifier.decision(decision) {
            Ok(decided) => {
                self.apply_or_defer(by, &decided);
                if from != self.ctx.options.id {
                    self.collector.on_peer_applied(
                        &mut self.ctx,
                        decided.id(),
                        decided.hash(),
                        from,
                    );
                }
            }
            Err(invalid) => self.ctx.report_invalid(by, invalid),
        }
    }

    /// Handles `Collected`: the peer no longer has the decisions about the versions from `id` to before `until`. It
    /// collected them, or never applied them because `f+1` of its peers had collected them (R-4.5a).
    pub(in crate::replica) fn on_collected(&mut self, from: ReplicaId, id: &VersionId, until: u64) {
        self.anti_entropy.note_answer(from);
        if self.ctx.state().kept(id).is_some() {
            self.ctx.kernel.note_collected_by(id, from);
            return self.collector.check(&mut self.ctx, id.clone());
        }
        if self.ctx.state().is_removed(id) {
            return;
        }
        let target = FetchTarget::Decision(id.clone());
        if self.ctx.state().is_known(id) {
            self.ctx.fetch(target.clone(), Principal::Replica(from));
        }
        // The limit on open fetches also limits the memory for peers' reports of collected decisions.
        if self.ctx.fetches.contains(&target) {
            self.ctx.kernel.note_collected_range(from, id, until);
        }
        let current = self.ctx.state().current(id);
        if !self.ctx.kernel.peers_collected_entry(id) {
            // A later decision may have waited for this report.
            self.ctx.deferred_for_version.wake(id);
        } else if *id == current {
            self.drop_entry(id);
        } else {
            // Some peers may still keep the decision about the current version, if its winner has not settled it.
            let earlier = FetchTarget::Decision(current);
            self.ctx.fetch(earlier, Principal::Replica(from));
        }
    }

    /// Applies a decision, or defers it until the decisions about earlier versions have arrived.
    pub(in crate::replica) fn apply_or_defer(&mut self, by: Principal, decided: &Arc<DecidedTake>) {
        let Applied::Lacks(earlier) = self.apply_decision(decided) else {
            return;
        };
        match by {
            Principal::Replica(peer) => {
                let decide = PeerMessage::Decide(decided.to_wire());
                self.ctx
                    .defer(&earlier, Need::Decision, Deferred::Peer(peer, decide));
            }
            // The caller defers the request that contains the decision.
            Principal::Client(_) => self.ctx.fetch(FetchTarget::Decision(earlier), by),
        }
    }

    /// Applies a decision if it is the next one of its entry (R-4.5a), and tells all components.
    fn apply_decision(&mut self, decided: &Arc<DecidedTake>) -> Applied {
        let id = decided.id();
        let current = self.ctx.state().current(id);
        let next = match self.ctx.kernel.order_of(decided) {
            DecisionOrder::Past => return Applied::Done,
            DecisionOrder::Early => return Applied::Lacks(current),
            DecisionOrder::Next(next) => next,
        };
        self.instances
            .find_conflicting_votes(&mut self.ctx, decided.certificate());
        self.readers.on_removing(&self.ctx, &current);
        self.ctx.kernel.decide(next, &mut self.ctx.derived);
        self.ctx.count(counters::DECIDED);
        self.publish(decided);
        self.ctx
            .effects
            .arm(Timer::Announce, self.ctx.now + ANNOUNCE_AFTER);
        self.readers
            .on_taken(id, decided.take().client, self.ctx.now);
        self.instances.note_decision_time(&self.ctx, decided);
        if current != *id {
            self.after_removal_without_decision(&current, id.version());
        }
        self.end_instance(id);
        if let Some(replacement) = decided.replacement() {
            self.on_present(&replacement);
        }
        if let Some(next) = key::neighbor_in_log(id, 1) {
            // The entry belongs to a client's append-only log, whose next index can be written from now on.
            self.ctx.deferred_for_version.wake(&next);
            self.instances.advance(&mut self.ctx, &next);
        }
        Applied::Done
    }

    /// Closes the instance of a version that is removed. Ends its offers and fetches, and wakes the messages that waited for it.
    pub(in crate::replica) fn end_instance(&mut self, id: &VersionId) {
        self.readers.end_offers(id);
        self.expiries.on_removed(&mut self.ctx, id);
        self.instances.close(&mut self.ctx, id);
        self.ctx.close_fetch(&FetchTarget::Decision(id.clone()));
        self.ctx.deferred_for_version.wake(id);
    }

    /// Passes a decision that was just applied to the stream and to the garbage collector.
    fn publish(&mut self, decided: &Arc<DecidedTake>) {
        self.streams.add(&mut self.ctx, decided);
        self.collector
            .check_soon(&mut self.ctx, decided.id().clone());
        if let Some(previous) = decided.id().previous() {
            self.collector.check(&mut self.ctx, previous);
        }
    }

    /// Removes an entry without its decision. `id` is its current version.
    fn drop_entry(&mut self, id: &VersionId) {
        self.readers.on_removing(&self.ctx, id);
        self.ctx
            .kernel
            .remove_without_decision(id, &mut self.ctx.derived);
        self.ctx.count(counters::REMOVED_WITHOUT_DECISION);
        self.after_removal_without_decision(id, u64::MAX);
    }

    /// Cleans up after the replica has removed the versions from `first` to before `until` without their decisions.
    fn after_removal_without_decision(&mut self, first: &VersionId, until: u64) {
        self.end_instance(first);
        self.streams.on_removed_without_decision(first, until);
        let soon = self.ctx.now + CLOSE_STALE_AFTER;
        self.ctx.effects.arm(Timer::StaleInstances, soon);
        // The decision about the previous version is no longer needed as the proof of this one.
        if let Some(previous) = first.previous() {
            self.collector.check(&mut self.ctx, previous);
        }
    }

    /// Closes the instances of versions that can never become present any more.
    pub(in crate::replica) fn close_stale_instances(&mut self) {
        self.ctx.kernel.drop_stale_votes();
        let stale = self
            .instances
            .ids()
            .filter(|id| self.ctx.state().is_removed(id));
        let stale: Vec<_> = stale.cloned().collect();
        stale.iter().for_each(|id| self.end_instance(id));
    }
}
