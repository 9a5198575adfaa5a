//! Replaces or removes one known version of an entry, with a single take request. All writes of keys use this operation.

use super::attempt::AttemptOutcome;
use super::pending_take::PendingTake;
use super::{Cancelled, Operation};
use crate::client::op::Outcome;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::NewTuple;
use crate::crypto::sign::SignedBytes;
use crate::ids::{ContentHash, ReplicaId, VersionId};
use crate::message::Reply;

#[derive(Debug)]
pub(super) enum CompareAndSwap {
    /// The operation waits while another operation of this client tries to take the same version.
    Waiting(VersionId, ContentHash, Option<NewTuple>),
    Taking(PendingTake),
}

impl Operation for CompareAndSwap {
    fn on_signed(&mut self, step: &mut Step<'_>, signed: SignedBytes) {
        if let Self::Taking(take) = self {
            // Replicas that lack the version fetch it from their peers.
            take.send(step, signed, None, &[]);
        }
    }

    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        let Self::Taking(take) = self else {
            return None;
        };
        Some(match take.on_reply(step, from, reply.body)? {
            AttemptOutcome::Won { .. } => Outcome::Replaced(ContentHash(take.attempt()?.hash().0)),
            AttemptOutcome::Lost => Outcome::None,
            AttemptOutcome::Refused(refused) => Outcome::Refused(refused),
        })
    }

    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        match self {
            Self::Waiting(id, hash, replacement) => {
                if step.shared.taken_entries.has_taken(id) {
                    return Some(Outcome::None);
                }
                if step.shared.taken_entries.leave_to_other(id, step.op_id) {
                    return None;
                }
                match step.begin_take(id.clone(), *hash, replacement.take()) {
                    Ok(payload) => *self = Self::Taking(PendingTake::new(payload)),
                    Err(malformed) => return Some(Outcome::Malformed(malformed.to_string())),
                }
            }
            Self::Taking(take) => take.advance(step, wake),
        }
        None
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        if let Self::Taking(take) = self {
            take.restart(step);
        }
    }

    fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled {
        let was_sent = match self {
            Self::Waiting(..) => false,
            Self::Taking(take) => take.cancel(step),
        };
        Cancelled::of_take(was_sent)
    }
}
