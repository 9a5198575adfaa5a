//! The two ways to remove a version: by its decision, or because `f+1` peers have forgotten that decision.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Kernel;
use super::observer::Observer;
use super::outbox::Outgoing;
use super::record::Mutation;
use crate::content::DecidedTake;
use crate::ids::{ClientRef, ReplicaId, RequestId, TakeHash, VersionId};
use crate::message::{Reply, ReplyBody};
use crate::quorum::reached_by;
use crate::replica::ranges::CreatorSession;

/// For each peer, the version below which it claims to have forgotten the decisions.
pub(crate) type ForgottenClaims = BTreeMap<ReplicaId, u64>;

/// Proof that `f+1` peers have forgotten the decisions about the versions in `from..until`. One of these peers is
/// correct, so the decisions exist, and their winners know of them.
pub(crate) struct ForgottenByWeakQuorum {
    from: VersionId,
    until: u64,
}

impl ForgottenByWeakQuorum {
    /// Returns whether the decision that ended the entry is among the forgotten ones.
    pub(crate) fn is_fully_removed(&self) -> bool {
        self.until == u64::MAX
    }

    fn covers(&self, from: &VersionId, until: u64) -> bool {
        self.from == *from && self.until >= until
    }
}

/// The place of a decision in the order of its entry's versions (R-4.5a).
pub(crate) enum DecisionOrder {
    /// The version is already removed.
    Past,
    Next(NextDecision),
    /// The decision about the current version must be applied first.
    Early,
}

/// A decision that may be applied now. Each earlier version is removed here, or `f+1` peers have forgotten its decision.
pub(crate) struct NextDecision(Arc<DecidedTake>);

impl Kernel {
    /// Counts the claims about the version `from`. Returns `None` if there are fewer than `f+1`.
    pub(crate) fn count_forgotten(
        &self,
        from: &VersionId,
        claims: &ForgottenClaims,
    ) -> Option<ForgottenByWeakQuorum> {
        let size = self.configuration().size();
        let until = reached_by(size.weak_quorum(), claims.values().copied())?;
        let from = from.clone();
        Some(ForgottenByWeakQuorum { from, until })
    }

    /// Classifies a decision as already applied, next, or too early. `forgotten` can bridge the gap between the current version and
    /// that of the decision.
    pub(crate) fn order_of(
        &self,
        decided: &Arc<DecidedTake>,
        forgotten: Option<&ForgottenByWeakQuorum>,
    ) -> DecisionOrder {
        let id = decided.id();
        if let Some(known) = self.state.decision(id) {
            assert_eq!(
                known.hash(),
                decided.hash(),
                "two decisions for {id}: over f replicas are faulty"
            );
            return DecisionOrder::Past;
        }
        if self.state.is_removed(id) {
            return DecisionOrder::Past;
        }
        let current = self.state.current(id);
        let is_bridged = forgotten.is_some_and(|it| it.covers(&current, id.version()));
        match current == *id || is_bridged {
            true => DecisionOrder::Next(NextDecision(Arc::clone(decided))),
            false => DecisionOrder::Early,
        }
    }

    /// Removes the current version of an entry, and inserts the replacement of a swap in the same logged step.
    pub(crate) fn decide(
        &mut self,
        NextDecision(decided): NextDecision,
        observer: &mut dyn Observer,
    ) {
        let id = decided.id();
        assert!(!self.state.is_removed(id), "{id} is removed only once");
        self.agreed_expiries.remove(&self.state.current(id));
        self.log_observed(&Mutation::Decided(decided), observer);
    }

    /// Removes an entry without a decision. The proof must cover all versions from the current one on.
    pub(crate) fn skip(&mut self, forgotten: &ForgottenByWeakQuorum, observer: &mut dyn Observer) {
        let current = self.state.current(&forgotten.from);
        assert!(
            forgotten.covers(&current, u64::MAX),
            "{current} may be needed"
        );
        self.agreed_expiries.remove(&current);
        let (session, seq) = CreatorSession::of(&current);
        self.log_observed(&Mutation::Forgot(session, vec![(seq.0, seq.0)]), observer);
    }

    /// Tells a client whether its take request has won. The version must already be removed.
    pub(crate) fn reply_outcome(
        &mut self,
        to: ClientRef,
        request: RequestId,
        id: &VersionId,
        hash: TakeHash,
    ) {
        let body = match self.state.decision(id) {
            Some(decided) if decided.hash() == hash => ReplyBody::Won,
            _ => ReplyBody::Removed { id: id.clone() },
        };
        self.outbox
            .send(Outgoing::Client(to, Reply { request, body }));
    }

    /// Drops the votes and promises about versions that were skipped. This is not logged, because a restart drops them too.
    pub(crate) fn drop_leftovers(&mut self) {
        self.state.drop_leftovers();
    }
}
