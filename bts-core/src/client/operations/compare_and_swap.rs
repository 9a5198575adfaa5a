//! Replaces or removes one known version of an entry, with a single take request. All writes of
//! keys use this operation.

use super::attempt::{AttemptOutcome, TakeAttempt};
use super::{Cancelled, Operation};
use crate::client::op::Outcome;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::{NewTuple, TakeRequest};
use crate::crypto::sign::SignedBytes;
use crate::ids::{ContentHash, ReplicaId, VersionId};
use crate::message::Reply;

#[derive(Debug)]
pub(super) enum CompareAndSwap {
    /// No take request exists yet. The operation stays here while another operation of this client
    /// tries to take the same version.
    Waiting(VersionId, ContentHash, Option<Box<NewTuple>>),
    /// The take request waits to be signed.
    Signing(Box<TakeRequest>),
    /// The take request was sent, so it may win.
    Taking(Box<TakeAttempt>),
}

impl Operation for CompareAndSwap {
    fn on_signed(&mut self, step: &mut Step<'_>, signed: SignedBytes) {
        if let Self::Signing(take) = self {
            // Replicas that lack the version fetch it from their peers.
            let attempt = TakeAttempt::begin(step, TakeRequest::clone(take), signed, None, &[]);
            *self = Self::Taking(Box::new(attempt));
        }
    }

    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        let Self::Taking(attempt) = self else {
            return None;
        };
        Some(match attempt.on_reply(step, from, reply.body)? {
            AttemptOutcome::Won { .. } => Outcome::Replaced(attempt.replacement_hash()),
            AttemptOutcome::Lost => Outcome::None,
            AttemptOutcome::Refused(refused) => Outcome::Refused(refused),
        })
    }

    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        match self {
            Self::Waiting(id, hash, replacement) => {
                if step.shared.taken_versions.has_taken(id) {
                    return Some(Outcome::None);
                }
                if step.shared.taken_versions.leave_to_other(id, step.op_id) {
                    return None;
                }
                match step.begin_take(id.clone(), *hash, replacement.take().map(|new| *new)) {
                    Ok(take) => *self = Self::Signing(Box::new(take)),
                    Err(malformed) => return Some(Outcome::Malformed(malformed.to_string())),
                }
            }
            Self::Signing(_) => {}
            Self::Taking(attempt) => attempt.advance(step, wake),
        }
        None
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        if let Self::Taking(attempt) = self {
            attempt.restart(step);
        }
    }

    fn abandon_if_old(&mut self, step: &mut Step<'_>) -> bool {
        matches!(self, Self::Taking(attempt) if attempt.abandon_if_old(step))
    }

    fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled {
        match self {
            Self::Waiting(..) => {}
            Self::Signing(take) => step.end_take(take),
            Self::Taking(_) => return Cancelled::Detached(Outcome::Unknown),
        }
        Cancelled::Ended(Outcome::Cancelled)
    }
}
