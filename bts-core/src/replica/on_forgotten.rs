//! Removal without a decision (R-6.3, R-4.5a). A replica that missed a decision cannot fetch it once its peers have forgotten it.
//! It removes the entry when `f+1` peers say that they have forgotten the decision, because one of them is correct.

use super::ranges::WriterSession;
use super::record::Change;
use super::timers::Timer;
use super::{Principal, Replica};
use crate::ids::{EntryId, ReplicaId};
use crate::message::FetchKey;
use crate::time::Span;

/// Instances of skipped versions are closed together after this time.
const DROP_SKIPPED_AFTER: Span = Span::from_millis(100);

impl Replica {
    /// Handles `Forgotten`: the peer no longer has the decisions about the versions from `id` to before `until`. It
    /// forgot them, or skipped them because `f+1` of its peers had forgotten them (R-4.5a).
    pub(super) fn on_forgotten(&mut self, from: ReplicaId, id: &EntryId, until: u64) {
        self.anti_entropy.note_answer(from);
        if self.ctx.state.kept(id).is_some() {
            self.ctx.state.note_forgotten_by(id, from);
            return self.collector.on_peer_applied(&mut self.ctx, id, from);
        }
        if self.ctx.state.is_removed(id) {
            return;
        }
        let key = FetchKey::Decision(id.clone());
        if self.ctx.state.is_known(id) {
            self.ctx.fetch(key.clone(), Principal::Replica(from));
        }
        if let Some(claims) = self.ctx.fetches.claims_mut(&key) {
            claims.insert(from, until);
        }
        let current = self.ctx.state.current(id);
        match self.forgotten_until(id) {
            u64::MAX if *id == current => self.drop_entry(id),
            // Some peers may still keep the decision about the version that is present here, because its winner has not settled
            // it.
            u64::MAX => self
                .ctx
                .fetch(FetchKey::Decision(current), Principal::Replica(from)),
            // A later decision may have waited for this.
            _ => self.ctx.deferred_for_entry.wake(id),
        }
    }

    /// Returns `until` if `f+1` peers have forgotten the decisions about all versions from `id` to before `until`, otherwise 0.
    fn forgotten_until(&self, id: &EntryId) -> u64 {
        let key = FetchKey::Decision(id.clone());
        let claims = self.ctx.fetches.claims(&key).into_iter().flatten();
        let mut claimed: Vec<u64> = claims.map(|(_, until)| *until).collect();
        claimed.sort_unstable_by(|one, other| other.cmp(one));
        let enough = self.ctx.size.weak_quorum();
        claimed.get(enough - 1).copied().unwrap_or(0)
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
        self.ctx.state.drop_leftovers();
        let gone = self
            .instances
            .ids()
            .filter(|id| self.ctx.state.is_removed(id));
        let gone: Vec<_> = gone.cloned().collect();
        gone.iter().for_each(|id| self.end_instance(id));
    }
}
