//! Compare-and-swap: replaces or removes one known version of an entry, with a single take request.
//! All writes of keys use this operation.

use super::attempt::{AttemptOutcome, TakeAttempt};
use super::{Cancelled, Operation};
use crate::client::contents::UnverifiedContent;
use crate::client::op::Outcome;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::{Content, NewTuple, TakeRequest};
use crate::crypto::sign::SignedBytes;
use crate::ids::{ContentHash, ReplicaId, VersionId};
use crate::message::Reply;

#[derive(Debug)]
pub(super) struct CompareAndSwap {
    stage: Stage,
    /// The content of a partial version (held by fewer than `q` replicas). Replicas fetch all other
    /// contents from their peers.
    partial_content: Option<Box<Content>>,
}

#[derive(Debug)]
enum Stage {
    /// No take request exists yet. The operation stays here while another operation of this client
    /// tries to take the same version.
    Waiting(VersionId, ContentHash, Option<Box<NewTuple>>),
    /// The take request waits to be signed.
    Signing(Box<TakeRequest>),
    /// The take request was sent, so it may win.
    Taking(Box<TakeAttempt>),
}

impl CompareAndSwap {
    pub(super) fn new(
        id: VersionId,
        hash: ContentHash,
        replacement: Option<NewTuple>,
        partial_content: Option<Box<Content>>,
    ) -> Self {
        Self {
            stage: Stage::Waiting(id, hash, replacement.map(Box::new)),
            partial_content,
        }
    }
}

impl Operation for CompareAndSwap {
    fn on_signed(&mut self, step: &mut Step<'_>, signed: SignedBytes) {
        if let Stage::Signing(take) = &mut self.stage {
            let context = step.shared.options.configuration.signing_context();
            let content = self.partial_content.take().and_then(|content| {
                UnverifiedContent::new(context, &take.id, ReplicaId::default(), *content)
            });
            let content = content.map(|(_, content)| content);
            let attempt = TakeAttempt::begin(step, TakeRequest::clone(take), signed, content, &[]);
            self.stage = Stage::Taking(Box::new(attempt));
        }
    }

    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        let Stage::Taking(attempt) = &mut self.stage else {
            return None;
        };
        Some(match attempt.on_reply(step, from, reply.body)? {
            AttemptOutcome::Won { .. } => Outcome::Replaced(attempt.replacement_hash()),
            AttemptOutcome::Lost => Outcome::None,
            AttemptOutcome::Refused(refused) => Outcome::Refused(refused),
        })
    }

    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        match &mut self.stage {
            Stage::Waiting(id, hash, replacement) => {
                if step.shared.taken_versions.is_removed(id) {
                    return Some(Outcome::None);
                }
                if step.shared.taken_versions.leave_to_other(id, step.op_id) {
                    return None;
                }
                match step.begin_take(id.clone(), *hash, replacement.take().map(|new| *new)) {
                    Ok(take) => self.stage = Stage::Signing(Box::new(take)),
                    Err(malformed) => return Some(Outcome::Malformed(malformed.to_string())),
                }
            }
            Stage::Signing(_) => {}
            Stage::Taking(attempt) => attempt.advance(step, wake),
        }
        None
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        if let Stage::Taking(attempt) = &mut self.stage {
            attempt.restart(step);
        }
    }

    fn abandon_if_old(&mut self, step: &mut Step<'_>) -> bool {
        matches!(&self.stage, Stage::Taking(attempt) if attempt.abandon_if_old(step))
    }

    fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled {
        match &mut self.stage {
            Stage::Waiting(..) => {}
            Stage::Signing(take) => step.end_take(take),
            Stage::Taking(_) => return Cancelled::Detached(Outcome::Unknown),
        }
        Cancelled::Ended(Outcome::Cancelled)
    }
}
