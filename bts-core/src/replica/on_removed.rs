//! The two ways in which a peer reports a removal. It sends the decision, or it says that it has forgotten the decision (R-6.3,
//! R-4.5a). In the second case, the replica needs `f+1` such claims, because one of them is then true.

use super::{Principal, Replica};
use crate::content::Decision;
use crate::ids::{EntryId, ReplicaId};
use crate::message::FetchTarget;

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

    /// Handles `Forgotten`: the peer no longer has the decisions about the versions from `id` to before `until`. It
    /// forgot them, or skipped them because `f+1` of its peers had forgotten them (R-4.5a).
    pub(super) fn on_forgotten(&mut self, from: ReplicaId, id: &EntryId, until: u64) {
        self.anti_entropy.note_answer(from);
        if self.ctx.state().kept(id).is_some() {
            self.ctx.kernel.note_forgotten_by(id, from);
            return self.collector.on_peer_applied(&mut self.ctx, id, from);
        }
        if self.ctx.state().is_removed(id) {
            return;
        }
        let key = FetchTarget::Decision(id.clone());
        if self.ctx.state().is_known(id) {
            self.ctx.fetch(key.clone(), Principal::Replica(from));
        }
        if let Some(claims) = self.ctx.fetches.claims_mut(&key) {
            claims.insert(from, until);
        }
        let current = self.ctx.state().current(id);
        match self.forgotten_from(id).filter(|it| it.has_ended()) {
            Some(forgotten) if *id == current => self.drop_entry(id, &forgotten),
            // Some peers may still keep the decision about the version that is present here, because its winner has not settled
            // it.
            Some(_) => self
                .ctx
                .fetch(FetchTarget::Decision(current), Principal::Replica(from)),
            // A later decision may have waited for this.
            None => self.ctx.deferred_for_entry.wake(id),
        }
    }
}
