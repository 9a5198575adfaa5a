//! Proposals of higher ballots: a replica checks a proposal by applying to the promises that come with it.

use std::collections::BTreeMap;

use super::certificate::Statement;
use super::choose::{Choice, choose};
use super::promise::{PromiseFault, ValidPromise};
use super::value::Value;
use crate::crypto::sign::SignedBytes;
use crate::ids::{Ballot, TakeHash, VersionId};
use crate::invalid::InvalidMessage;
use crate::verified::Verifier;

/// The reason why a replica does not vote for a proposal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unjustified {
    /// The proposer is at fault.
    Forged(InvalidMessage),
    /// A promise names no value that this replica knows and that the policy allows.
    NothingAllowed,
    /// The proposer and this replica know different values. Both may be correct.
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

impl From<InvalidMessage> for Unjustified {
    fn from(invalid: InvalidMessage) -> Self {
        Self::Forged(invalid)
    }
}

/// Checks that the promises permit the proposed value. Also returns the choice that they leave to the proposer. `values` came with
/// the proposal. Only these count, so that the replica sees the same values as the proposer.
pub fn justify<V: Value>(
    verifier: &Verifier,
    proposed: Statement,
    promises: &[SignedBytes],
    values: &BTreeMap<TakeHash, V>,
    allows: impl Fn(&V) -> bool,
) -> Result<(JustifiedProposal, Choice<V>), Unjustified> {
    let choice = choice_of(
        verifier,
        (&proposed.id, proposed.ballot),
        promises,
        values,
        allows,
    )?;
    match &choice {
        _ if choice.permits(proposed.hash) => Ok((JustifiedProposal(proposed), choice)),
        Choice::Forced(_) => Err(InvalidMessage::NotPermitted.into()),
        Choice::Free(_) => Err(Unjustified::OtherValues),
    }
}

/// Verifies the promises in a proposal for this ballot of an instance. Returns the choice that they leave to the proposer.
pub fn choice_of<V: Value>(
    verifier: &Verifier,
    instance: (&VersionId, Ballot),
    promises: &[SignedBytes],
    values: &BTreeMap<TakeHash, V>,
    allows: impl Fn(&V) -> bool,
) -> Result<Choice<V>, Unjustified> {
    let size = verifier.configuration().size();
    if promises.len() != size.all_but_f() {
        return Err(InvalidMessage::WrongPromises.into());
    }
    let mut valid = Vec::new();
    for signed in promises {
        let signed = verifier.signed_promise(signed.clone())?;
        let payload = &signed.promise;
        if (&payload.id, payload.ballot) != instance {
            return Err(InvalidMessage::WrongInstance.into());
        }
        let known = |hash: &TakeHash| values.get(hash).cloned();
        match ValidPromise::new(verifier, signed, known, &allows) {
            Ok(promise) => valid.push(promise),
            Err(PromiseFault::BadCertificate(invalid)) => return Err(invalid.into()),
            Err(PromiseFault::FirstUnknown(_)) => return Err(InvalidMessage::TakeMissing.into()),
            Err(PromiseFault::NoAllowedValue) => return Err(Unjustified::NothingAllowed),
        }
    }
    choose(size, &valid).map_err(|_| InvalidMessage::WrongPromises.into())
}
