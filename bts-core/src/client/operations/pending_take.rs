//! The stages of one take request at its client: signed, sent, and settled.

use super::attempt::{Attempt, AttemptOutcome};
use crate::client::contents::UnverifiedContent;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::TakePayload;
use crate::crypto::sign::{Kind, SignedBytes};
use crate::ids::ReplicaId;
use crate::message::ReplyBody;

/// A take request that [`Step::begin_take`] has created.
#[derive(Debug)]
pub(in crate::client) enum PendingTake {
    /// The request waits to be signed.
    Signing(Box<TakePayload>),
    /// The request was sent to the replicas, so it may win.
    Sent(Box<Attempt>),
}

impl PendingTake {
    pub(super) fn new(payload: TakePayload) -> Self {
        Self::Signing(Box::new(payload))
    }

    /// Sends the signed take request to all replicas, and the content to those that are not among the `holders`.
    pub(super) fn send(
        &mut self,
        step: &mut Step<'_>,
        signed: SignedBytes,
        content: Option<UnverifiedContent>,
        holders: &[ReplicaId],
    ) {
        if let Self::Signing(payload) = self {
            let payload = TakePayload::clone(payload);
            let take = step
                .shared
                .verifier
                .assume_verified_own(Kind::Take, payload, signed);
            *self = Self::Sent(Box::new(Attempt::begin(step, content, take, holders)));
        }
    }

    /// Sends the same take request to the replicas of the next configuration. It may have won in the old one.
    pub(super) fn restart(&mut self, step: &mut Step<'_>) {
        if let Self::Sent(attempt) = self {
            attempt.restart(step);
        }
    }

    /// Returns the attempt, if the request was sent.
    pub(super) fn attempt(&self) -> Option<&Attempt> {
        match self {
            Self::Signing(_) => None,
            Self::Sent(attempt) => Some(attempt),
        }
    }

    /// Repeats the take request if it is due.
    pub(super) fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) {
        if let Self::Sent(attempt) = self {
            attempt.advance(step, wake);
        }
    }

    /// Counts a reply. Once the outcome is certain, settles the request and returns the outcome.
    pub(super) fn on_reply(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        body: ReplyBody,
    ) -> Option<AttemptOutcome> {
        let Self::Sent(attempt) = self else {
            return None;
        };
        let outcome = attempt.on_reply(step, from, body)?;
        attempt.close(step);
        step.end_take(attempt.take());
        if matches!(outcome, AttemptOutcome::Won { .. }) {
            step.shared.taken_entries.on_taken(&attempt.take().id);
        }
        Some(outcome)
    }

    /// Withdraws the take request if it was not sent yet. Returns true if it was sent: then it must finish in the background.
    pub(super) fn cancel(&self, step: &mut Step<'_>) -> bool {
        if let Self::Signing(payload) = self {
            step.end_take(payload);
        }
        matches!(self, Self::Sent(_))
    }
}
