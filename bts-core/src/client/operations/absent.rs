//! Proof of absence in two rounds, which makes an empty read linearizable (R-4.2c). In round 1, `q`
//! replicas answer "empty". In round 2, each of these replicas confirms that nothing has matched
//! since. So nothing matched at the instant when the client sent round 2.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::client::replies::Answers;
use crate::client::step::Step;
use crate::client::timer::{Backoff, Wake};
use crate::ids::{AbsenceCheckId, ReplicaId, ReplicaSet, RequestId};
use crate::message::{ClientBody, Since};
use crate::time::{Span, Time};

/// Maximum number of retries of round 2 whose answers still count. The client ignores answers to
/// older retries.
const ROUNDS_MAX: usize = 4;

/// A proof of absence in progress.
#[derive(Debug)]
pub(super) struct Absence {
    rounds: Vec<Round2>,
    /// When the client may send round 2 again.
    retry: Backoff,
    /// How long the client waits for answers to round 2 before it continues with the candidates.
    timeout: Span,
}

#[derive(Debug)]
struct Round2 {
    nonce: u64,
    request: RequestId,
    at: Time,
    /// The replicas that had answered "empty" before, each with its absence check.
    asked: BTreeMap<ReplicaId, AbsenceCheckId>,
    /// The replicas that have answered "still empty".
    confirmed: ReplicaSet,
}

impl Absence {
    pub(super) fn new() -> Self {
        Self {
            rounds: Vec::new(),
            retry: Backoff::new(Span::from_millis(1)),
            timeout: Span::from_millis(1),
        }
    }

    /// Sends round 2 if `q` replicas have answered "empty". Returns whether the proof is complete.
    pub(super) fn advance(
        &mut self,
        step: &mut Step<'_>,
        answers: &Answers,
        wake: &mut Wake,
    ) -> bool {
        let enough = step.size().quorum();
        if self.is_proven(enough) {
            return true;
        }
        let empty = answers.iter();
        let empty = empty.filter_map(|(replica, answer)| Some((*replica, answer.empty?)));
        let empty: BTreeMap<_, _> = empty.collect();
        if empty.len() < enough || !self.has_new_check(&empty) {
            return false;
        }
        if self.retry.fires(step.now, step.timeout()) {
            self.send(step, empty);
        } else {
            wake.at(self.retry.due_at());
        }
        false
    }

    /// Returns when the last round 2 times out. Until then, the client does not fetch or write back
    /// candidates.
    pub(super) fn expected_until(&self) -> Option<Time> {
        self.rounds.last().map(|round| round.at + self.timeout)
    }

    /// Sets the timeouts, given how long a quorum needed for round 1.
    pub(super) fn set_timeouts(&mut self, straggler_wait: Span, round_trip: Span) {
        if self.rounds.is_empty() {
            self.retry = Backoff::new(straggler_wait);
        }
        self.timeout = Span::from_micros(round_trip.as_micros() + straggler_wait.as_micros());
    }

    pub(super) fn close(&mut self, step: &mut Step<'_>) {
        let sent = self.rounds.iter().map(|round| round.request);
        sent.for_each(|request| step.close(request));
    }

    /// Handles an answer to round 2. Returns whether the client must repeat round 1 with this
    /// replica.
    pub(super) fn on_empty_since(
        &mut self,
        from: ReplicaId,
        nonce: u64,
        check: AbsenceCheckId,
        since: Since,
    ) -> bool {
        let fits =
            |round: &&mut Round2| round.nonce == nonce && round.asked.get(&from) == Some(&check);
        let Some(round) = self.rounds.iter_mut().find(fits) else {
            return false;
        };
        if since == Since::Nothing {
            round.confirmed.insert(from);
        } else {
            round.asked.remove(&from);
        }
        since != Since::Nothing
    }

    fn is_proven(&self, enough: usize) -> bool {
        let mut rounds = self.rounds.iter();
        rounds.any(|round| round.confirmed.len() >= enough)
    }

    /// Returns whether a replica has begun an absence check that the latest round 2 did not ask
    /// about.
    fn has_new_check(&self, empty: &BTreeMap<ReplicaId, AbsenceCheckId>) -> bool {
        self.rounds.last().is_none_or(|last| {
            empty
                .iter()
                .any(|(replica, check)| last.asked.get(replica) != Some(check))
        })
    }

    fn send(&mut self, step: &mut Step<'_>, asked: BTreeMap<ReplicaId, AbsenceCheckId>) {
        let request = step.new_request_id();
        let nonce = request.0;
        let body = |(replica, check): (&ReplicaId, &AbsenceCheckId)| {
            let check = *check;
            (*replica, Arc::new(ClientBody::StillEmpty { check, nonce }))
        };
        step.ask_each(request, asked.iter().map(body));
        self.rounds.push(Round2 {
            nonce,
            request,
            at: step.now,
            asked,
            confirmed: ReplicaSet::default(),
        });
        if self.rounds.len() > ROUNDS_MAX {
            let oldest = self.rounds.remove(0);
            step.close(oldest.request);
        }
    }
}
