//! Proposals of higher ballots: a replica that checks one applies the rule for owners to the owner's promises.

use std::collections::BTreeMap;

use super::certificate::Statement;
use super::choose::{Choice, choose};
use super::promise::{PromiseFault, ValidPromise};
use super::value::Value;
use crate::crypto::sign::SignedBytes;
use crate::forgery::Forgery;
use crate::ids::TakeHash;
use crate::verified::Verifier;

/// The reason why a replica does not vote for a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unjustified {
    /// The owner is at fault.
    Forged(Forgery),
    /// The policy allows none of the values that a promise names, as far as this replica knows them.
    NothingAllowed,
    /// The owner knows other values than this replica. Neither need be at fault.
    OtherValues,
}

/// A proposal that its promises justify, so that a replica may give it a prepare vote. Only [`justify`] makes one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JustifiedProposal(Statement);

impl JustifiedProposal {
    pub fn statement(&self) -> &Statement {
        &self.0
    }
}

impl From<Forgery> for Unjustified {
    fn from(forgery: Forgery) -> Self {
        Self::Forged(forgery)
    }
}

/// Checks that the promises permit the proposed value. Also returns the choice that they leave to the owner. `values` came with the
/// proposal. No others count, so that the replica judges by the same values as the owner.
pub fn justify<V: Value>(
    verifier: &Verifier,
    proposed: Statement,
    promises: &[SignedBytes],
    values: &BTreeMap<TakeHash, V>,
    allows: impl Fn(&V) -> bool,
) -> Result<(JustifiedProposal, Choice<V>), Unjustified> {
    let size = verifier.configuration().size();
    if promises.len() != size.promise_quorum() {
        return Err(Forgery::WrongPromises.into());
    }
    let mut valid = Vec::new();
    for signed in promises {
        let signed = verifier.signed_promise(signed.clone())?;
        let payload = &signed.promise;
        if (&payload.id, payload.ballot) != (&proposed.id, proposed.ballot) {
            return Err(Forgery::WrongInstance.into());
        }
        let known = |hash: &TakeHash| values.get(hash).cloned();
        match ValidPromise::new(verifier, signed, known, &allows) {
            Ok(promise) => valid.push(promise),
            Err(PromiseFault::BadCertificate(forgery)) => return Err(forgery.into()),
            Err(PromiseFault::FirstUnknown(_)) => return Err(Forgery::TakeMissing.into()),
            Err(PromiseFault::NoAllowedValue) => return Err(Unjustified::NothingAllowed),
        }
    }
    let choice = choose(size, &valid).map_err(|_| Forgery::WrongPromises)?;
    match &choice {
        _ if choice.permits(proposed.hash) => Ok((JustifiedProposal(proposed), choice)),
        Choice::Forced(_) => Err(Forgery::NotPermitted.into()),
        Choice::Free(_) => Err(Unjustified::OtherValues),
    }
}
