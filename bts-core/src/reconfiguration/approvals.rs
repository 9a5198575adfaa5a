//! Collects the approvals of operators and the wishes of replicas, until they suffice to stop. A restart loses
//! them, and their senders repeat them.

use std::collections::BTreeMap;

use super::change::{Cause, InvalidChange, SignedChange};
use crate::crypto::sign::SignedBytes;
use crate::hash::Digest;
use crate::ids::{PublicKey, ReplicaId};
use crate::verified::Verifier;

#[derive(Debug, Default)]
pub(super) struct Approvals {
    /// The last approval of each operator, with the hash of its change. It outlasts renewals.
    of_operators: BTreeMap<PublicKey, (Digest, SignedBytes)>,
    /// The wishes in the current generation.
    wishes: BTreeMap<ReplicaId, SignedBytes>,
    /// Whether an operator has asked for a renewal of the current generation.
    pub(super) is_renewal_requested: bool,
}

/// The result of a count.
pub(super) enum Count {
    TooFew(usize),
    Enough(Box<Cause>),
}

impl Approvals {
    pub(super) fn on_next_generation(&mut self) {
        self.wishes.clear();
        self.is_renewal_requested = false;
    }

    /// Adds what an operator or a replica has sent.
    pub(super) fn count(
        &mut self,
        current: &Verifier,
        from: PublicKey,
        received: Cause,
    ) -> Result<Count, InvalidChange> {
        let configuration = current.configuration();
        let policy = configuration.policy();
        if !policy.operators.contains(&from) && configuration.replica_of(&from).is_none() {
            return Err(InvalidChange::NotAnOperator(from));
        }
        if configuration.generation().is_last() {
            return Err(InvalidChange::LastGeneration);
        }
        let (cause, given, needed) = match received {
            Cause::Change(received) => {
                let all = self.add_approvals(current, from, received)?;
                let given = all.approvals.len();
                (Cause::Change(all), given, policy.approvals_needed())
            }
            Cause::Renewal(wishes) => {
                for wish in wishes {
                    self.wishes.insert(current.renewal(wish.clone())?, wish);
                }
                let all = Cause::Renewal(self.wishes.values().cloned().collect());
                (all, self.wishes.len(), configuration.size().all_but_f())
            }
        };
        Ok(match given >= needed {
            true => Count::Enough(Box::new(cause)),
            false => Count::TooFew(given),
        })
    }

    /// Returns the change with all its known approvals.
    fn add_approvals(
        &mut self,
        current: &Verifier,
        from: PublicKey,
        received: SignedChange,
    ) -> Result<SignedChange, InvalidChange> {
        received.operators(current)?;
        let (hash, held) = (received.change.hash(), &mut self.of_operators);
        // Stores only the sender's own approval. Otherwise a replayed approval could displace a newer one.
        if let Some(own) = received.approvals.iter().find(|it| it.signer == from) {
            held.insert(from, (hash, own.clone()));
        }
        let equal = held.values().filter(|(other, _)| *other == hash);
        let all = equal
            .map(|(_, approval)| approval)
            .chain(&received.approvals);
        let all: BTreeMap<_, _> = all.map(|it| (it.signer, it.clone())).collect();
        Ok(SignedChange {
            change: received.change,
            approvals: all.into_values().collect(),
        })
    }
}
