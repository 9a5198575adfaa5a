//! Replaces or removes one known version of an entry, with a single Take. All writes of keys use this operation.

use super::attempt::{Attempt, AttemptOutcome};
use crate::client::op::Outcome;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::{NewTuple, TakePayload};
use crate::crypto::sign::{Kind, SignedBytes};
use crate::ids::{ContentHash, EntryId, ReplicaId};
use crate::message::ReplyBody;

#[derive(Debug)]
pub(in crate::client) enum CompareAndSwap {
    /// The operation waits while another one of this client tries to take the same version.
    Waiting(EntryId, ContentHash, Option<NewTuple>),
    /// The Take waits to be signed.
    Signing(TakePayload),
    /// The Take was sent to the replicas.
    Engaged(Box<Attempt>),
}

impl CompareAndSwap {
    pub(super) fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        match self {
            Self::Waiting(id, hash, replacement) => {
                if step.shared.taken_entries.has_taken(id) {
                    return Some(Outcome::None);
                }
                if step.shared.taken_entries.leave_to_other(id, step.key) {
                    return None;
                }
                match step.begin_take(id.clone(), *hash, replacement.take()) {
                    Ok(payload) => *self = Self::Signing(payload),
                    Err(malformed) => return Some(Outcome::Malformed(malformed.to_string())),
                }
            }
            Self::Signing(_) => {}
            Self::Engaged(attempt) => attempt.advance(step, wake),
        }
        None
    }

    pub(super) fn on_signed(&mut self, step: &mut Step<'_>, signed: SignedBytes) {
        if let Self::Signing(payload) = self {
            let take = step
                .shared
                .verifier
                .own(Kind::Take, payload.clone(), signed);
            // Replicas that lack the version fetch it from their peers.
            *self = Self::Engaged(Box::new(Attempt::begin(step, None, take, &[])));
        }
    }

    pub(super) fn on_reply(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        body: ReplyBody,
    ) -> Option<Outcome> {
        let Self::Engaged(attempt) = self else {
            return None;
        };
        let end = attempt.on_reply(step, from, body)?;
        step.end_take(attempt.take());
        Some(match end {
            AttemptOutcome::Won { .. } => {
                step.shared.taken_entries.on_taken(&attempt.take().id);
                Outcome::Replaced(ContentHash(attempt.hash().0))
            }
            AttemptOutcome::Lost => Outcome::None,
            AttemptOutcome::Refused(refused) => Outcome::Refused(refused),
        })
    }

    /// Cancels the operation. A Take that may already have won finishes in the background. Returns whether there is one.
    pub(super) fn cancel(&mut self, step: &mut Step<'_>) -> bool {
        if let Self::Signing(payload) = self {
            step.end_take(payload);
        }
        matches!(self, Self::Engaged(_))
    }
}
