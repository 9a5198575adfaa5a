//! Decisions (R-2.3, R-4.5a): a decided Take removes one version of an entry. A swap also inserts the next one, in the same
//! logged step. Decisions about an entry are applied in the order of its versions.

use std::sync::Arc;

use super::deferred::Deferred;
use super::ranges::WriterSession;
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
const TELL_AFTER: Span = Span::from_millis(20);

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

    /// Applies a decision, or keeps it until those about earlier versions have arrived.
    pub(super) fn decide_or_wait(&mut self, by: Principal, decided: &Arc<DecidedTake>) {
        let Applied::Lacks(earlier) = self.apply_decision(decided) else {
            return;
        };
        match by {
            Principal::Replica(peer) => {
                let decide = PeerMessage::Decide(decided.to_wire());
                self.defer_until(earlier, Deferred::Peer(peer, decide));
            }
            // The caller keeps the request that contains the decision.
            Principal::Client(_) => self.ctx.want(FetchKey::Decision(earlier), by),
        }
    }

    /// Applies a decision: removes the version, and inserts the replacement of a swap in the same logged step. Before
    /// that, the decisions about all earlier versions must be applied, or forgotten by `f+1` peers (R-4.5a).
    pub(super) fn apply_decision(&mut self, decided: &Arc<DecidedTake>) -> Applied {
        let id = decided.id();
        if let Some(known) = self.ctx.store.decision(id) {
            assert_eq!(
                known.hash(),
                decided.hash(),
                "two decisions for {id}: over f replicas are faulty"
            );
            return Applied::Done;
        }
        if self.ctx.store.is_removed(id) {
            return Applied::Done;
        }
        let current = self.ctx.store.current(id);
        if !self.are_forgotten(&current, id) {
            return Applied::Lacks(current);
        }
        self.readers.announce_removal(&self.ctx, &current);
        self.ctx.log(Change::Decided(Arc::clone(decided)));
        self.ctx.count(counters::DECIDED);
        self.applied(decided);
        self.ctx.effects.arm(Timer::Tell, self.ctx.now + TELL_AFTER);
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
            self.ctx.deferred.wake(&next);
            self.instances.advance(&mut self.ctx, &next);
        }
        Applied::Done
    }

    /// Closes the instance of a version that is gone. Ends its offers and fetches, and wakes the messages that waited for it.
    pub(super) fn end_instance(&mut self, id: &EntryId) {
        self.readers.end_offers(id);
        self.ctx.expiries.remove(id);
        self.instances.close(&mut self.ctx, id);
        self.ctx.close_fetch(&FetchKey::Decision(id.clone()));
        self.ctx.deferred.wake(id);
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

    /// Handles `Forgotten`: the peer no longer has the decisions about the versions from `id` to before `until`. It
    /// forgot them, or skipped them because `f+1` of its peers had forgotten them (R-4.5a).
    pub(super) fn on_forgotten(&mut self, from: ReplicaId, id: &EntryId, until: u64) {
        self.anti_entropy.note_answer(from);
        if let Some(kept) = self.ctx.store.kept_mut(id) {
            kept.forgot.insert(from);
            return self.collector.on_peer_applied(&mut self.ctx, id, from);
        }
        if self.ctx.store.is_removed(id) {
            return;
        }
        let key = FetchKey::Decision(id.clone());
        if self.ctx.store.is_known(id) {
            self.ctx.want(key.clone(), Principal::Replica(from));
        }
        self.ctx.fetches.claim(&key, from, until);
        let current = self.ctx.store.current(id);
        match self.forgotten_until(id) {
            u64::MAX if *id == current => self.drop_entry(id),
            // Some peers may still keep the decision about the version that is present here, because its winner has not settled
            // it.
            u64::MAX => self
                .ctx
                .want(FetchKey::Decision(current), Principal::Replica(from)),
            // A later decision may have waited for this.
            _ => self.ctx.deferred.wake(id),
        }
    }

    /// Returns `until` if `f+1` peers have forgotten the decisions about all versions from `id` to before `until`, otherwise 0.
    fn forgotten_until(&self, id: &EntryId) -> u64 {
        let key = FetchKey::Decision(id.clone());
        let until = self
            .ctx
            .fetches
            .forgotten_by(&key, self.ctx.size.weak_quorum());
        until.unwrap_or(0)
    }

    /// Returns whether `f+1` peers have forgotten the decisions about all versions from `first` to before `next`.
    pub(super) fn are_forgotten(&self, first: &EntryId, next: &EntryId) -> bool {
        first == next || self.forgotten_until(first) >= next.version()
    }

    /// Removes an entry without its decision. `f+1` peers have forgotten the decision, and one of them is correct.
    fn drop_entry(&mut self, id: &EntryId) {
        let (session, seq) = WriterSession::of(id);
        self.readers.announce_removal(&self.ctx, id);
        self.ctx.log(Change::Forgot(session, vec![(seq.0, seq.0)]));
        self.ctx.count("skipped");
        self.skip_versions(id, u64::MAX);
    }

    /// Skips the versions from `present` to before `until`: this replica never applies the decisions about them.
    pub(super) fn skip_versions(&mut self, present: &EntryId, until: u64) {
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
        self.ctx.store.drop_leftovers();
        let gone = self
            .instances
            .ids()
            .filter(|id| self.ctx.store.is_removed(id));
        let gone: Vec<_> = gone.cloned().collect();
        gone.iter().for_each(|id| self.end_instance(id));
    }
}
