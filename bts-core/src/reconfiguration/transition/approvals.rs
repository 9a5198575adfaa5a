//! Collects the approvals of operators until they reach the threshold for a change. A
//! restart loses the approvals, and their senders resend them.

use std::collections::{BTreeMap, BTreeSet};

use crate::hash::Digest;
use crate::ids::PublicKey;
use crate::reconfiguration::change::{InvalidChange, SignedChange};
use crate::verified::Verifier;

/// The approvals for one configuration. Approvals survive checkpoints and aborted stops.
#[derive(Debug, Default)]
pub(in crate::reconfiguration) struct Approvals {
    /// The last change that each operator has approved, with only its own approval.
    of_operators: BTreeMap<PublicKey, SignedChange>,
    /// The hashes of all changes that have had enough approvals.
    known: BTreeSet<Digest>,
    /// The approved change that this replica proposes.
    pub(in crate::reconfiguration) approved: Option<SignedChange>,
    /// The last approved light change. A later full change does not displace it, because peers that
    /// got the changes in the other order wish only for the light change.
    pub(in crate::reconfiguration) light: Option<SignedChange>,
}

/// The result of a count.
pub(in crate::reconfiguration) enum Count {
    TooFew(usize),
    /// The change has enough approvals for the first time.
    New,
    Known,
}

impl Approvals {
    pub(in crate::reconfiguration) fn of(&self, operator: &PublicKey) -> Option<&SignedChange> {
        self.of_operators.get(operator)
    }

    /// Returns whether the change that this replica proposes needs a stop.
    pub(in crate::reconfiguration) fn has_full_change(&self) -> bool {
        self.approved.is_some() && self.approved != self.light
    }

    /// Adds what an operator or a replica has sent.
    pub(in crate::reconfiguration) fn count(
        &mut self,
        current: &Verifier,
        from: PublicKey,
        received: SignedChange,
    ) -> Result<Count, InvalidChange> {
        let policy = current.configuration().policy();
        if current.configuration().generation().is_last() {
            return Err(InvalidChange::LastGeneration);
        }
        let all = self.add_approvals(current, from, received)?;
        if all.approvals.len() < policy.approvals_needed() {
            return Ok(Count::TooFew(all.approvals.len()));
        }
        let is_new = self.known.insert(all.change.hash());
        // Otherwise a faulty replica could displace a change by replaying an earlier change that
        // cannot finish.
        if is_new || policy.operators.contains(&from) {
            if all.change.is_light(current.configuration()) {
                self.light = Some(all.clone());
            }
            self.approved = Some(all);
        }
        Ok(if is_new { Count::New } else { Count::Known })
    }

    /// Returns the change with all its known approvals.
    fn add_approvals(
        &mut self,
        current: &Verifier,
        from: PublicKey,
        received: SignedChange,
    ) -> Result<SignedChange, InvalidChange> {
        received.operators(current)?;
        // Stores only the sender's own approval. Otherwise a replayed approval could displace a
        // newer one.
        if let Some(own) = received
            .approvals
            .iter()
            .find(|approval| approval.signer == from)
        {
            let own = SignedChange {
                change: received.change.clone(),
                approvals: vec![own.clone()],
            };
            self.of_operators.insert(from, own);
        }
        let held = self.of_operators.values();
        let equal = held.filter(|held| held.change == received.change);
        let all = equal
            .flat_map(|held| &held.approvals)
            .chain(&received.approvals);
        let all: BTreeMap<_, _> = all
            .map(|approval| (approval.signer, approval.clone()))
            .collect();
        Ok(SignedChange {
            change: received.change,
            approvals: all.into_values().collect(),
        })
    }
}
