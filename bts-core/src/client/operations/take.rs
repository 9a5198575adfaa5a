//! `inp`, `in` and swaps. A take gets its versions from its demand. It tries
//! one version at a time until it wins, so that it loses at most one tuple if its client crashes.

use super::attempt::{AttemptOutcome, TakeAttempt};
use super::read::{ReadState, Reading};
use super::{Cancelled, Operation};
use crate::client::contents::UnverifiedContent;
use crate::client::demands::{DemandKey, Query, ReadyVersion};
use crate::client::op::{Op, Outcome, TakeCallback};
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::content::{Attributes, TakeRequest};
use crate::crypto::sign::SignedBytes;
use crate::ids::{ReplicaId, ReplicaSet, VersionId};
use crate::limits::CANDIDATES_PER_TAKE;
use crate::message::{FoundVersion, ReadMode, Reply};
use crate::state::State;
use crate::template::{Origin, Provenance, Template};
use crate::time::Time;

/// An `inp`, `in` or swap.
#[derive(Debug)]
pub(super) struct Take {
    with: TakeCallback,
    stage: Stage,
    /// The number of take requests of this operation that `f+1` replicas have refused.
    refusals: usize,
    /// Whether the operation was cancelled. It still finishes its current attempt.
    is_cancelled: bool,
}

#[derive(Debug)]
enum Stage {
    /// The take waits in the queue of its demand.
    Queued,
    /// The take request for this version waits to be signed.
    Signing(Box<(TakeRequest, ReadyVersion)>, Box<FoundVersion>),
    /// The take request was sent, so it may win. The client saw the version at this time.
    Taking(Box<TakeAttempt>, Box<FoundVersion>, Time),
    /// The callback declined this version. Before the operation returns the tuple, an `rdp` checks
    /// that the tuple is present.
    Declining(Box<Reading>, VersionId),
}

impl Take {
    pub(super) fn begin(
        step: &mut Step<'_>,
        query: Query,
        waits: bool,
        with: TakeCallback,
        invoked_at: Time,
    ) -> Self {
        let key = DemandKey {
            waits,
            is_swap: matches!(with, TakeCallback::Swap(_)),
            query,
        };
        let timeout = step.timeout();
        let demand = step.shared.demands.join(step.op_id, key, step.now);
        demand.on_invoked(invoked_at, step.now, timeout);
        demand.enqueue(step.op_id, step.now);
        Self {
            with,
            stage: Stage::Queued,
            refusals: 0,
            is_cancelled: false,
        }
    }

    /// Returns a version, if it is this take's turn, and its request fits into the window.
    fn next_version(&self, step: &mut Step<'_>) -> Option<ReadyVersion> {
        let demand = step.shared.demands.of(step.op_id)?;
        let has_turn = demand.first_take() == Some(step.op_id) && !demand.stock.is_empty();
        if !has_turn || !step.acquire_slot() {
            return None;
        }
        let timeout = step.timeout();
        let shared = &mut *step.shared;
        let demand = shared.demands.change(step.op_id);
        let (version, waited) = demand.serve(step.now, timeout, &shared.taken_versions)?;
        step.report_queued(waited);
        Some(version)
    }

    fn enqueue(&mut self, step: &mut Step<'_>) {
        self.stage = Stage::Queued;
        let demand = step.shared.demands.change(step.op_id);
        demand.enqueue(step.op_id, step.now);
    }

    /// Begins to take a version. Returns an outcome if the operation ends instead.
    fn try_take(&mut self, step: &mut Step<'_>, version: ReadyVersion) -> Option<Outcome> {
        let choice = version.found();
        let accepted = match &mut self.with {
            TakeCallback::Check(accepts) => accepts(&choice).then_some(None),
            TakeCallback::Swap(swap) => swap(&choice).map(Some),
        };
        let Some(replacement) = accepted else {
            self.decline(step, choice);
            return None;
        };
        match step.begin_take(choice.id.clone(), choice.hash, replacement) {
            Ok(take) => self.stage = Stage::Signing(Box::new((take, version)), Box::new(choice)),
            Err(malformed) => return Some(Outcome::Malformed(malformed.to_string())),
        }
        None
    }

    /// Begins an `rdp` of the declined tuple. Replies to an `rdp` wait for the disk, so they prove
    /// that the tuple was present. The version may have come from the stock, or from replies that
    /// are only hints, because a power failure may still erase the entry.
    fn decline(&mut self, step: &mut Step<'_>, choice: FoundVersion) {
        step.lend(&choice.id);
        let scope = choice.state().scope();
        let entry = Origin::Entry(Box::new(choice.id.at(0)));
        let template = Template::from(choice.tuple).with_scope(scope);
        let space = choice.id.space().clone();
        let reading = Reading::begin(step, space, template.with_origin(entry), ReadMode::Rdp);
        self.stage = Stage::Declining(Box::new(reading), choice.id);
    }

    fn on_attempt_ended(&mut self, step: &mut Step<'_>, end: AttemptOutcome) -> Option<Outcome> {
        let stage = std::mem::replace(&mut self.stage, Stage::Queued);
        let Stage::Taking(attempt, choice, seen_at) = stage else {
            return None;
        };
        match end {
            AttemptOutcome::Won { at_once } => {
                return Some(self.on_won(step, &attempt, *choice, at_once));
            }
            AttemptOutcome::Lost => {
                let shared = &mut *step.shared;
                shared.taken_versions.on_lost(&choice.id);
                let demand = shared.demands.change(step.op_id);
                demand.on_lost(seen_at, step.now);
                if is_ranked(&choice) {
                    // Competitors probably want the other candidates too.
                    shared
                        .spreads
                        .widen(&demand.key.query, step.now, CANDIDATES_PER_TAKE);
                }
            }
            AttemptOutcome::Refused(refused) => {
                // The refusal may concern only this version, so the take tries the others of its
                // read.
                self.refusals += 1;
                let has_others = !step.shared.demands.change(step.op_id).stock.is_empty();
                if !has_others || self.refusals >= CANDIDATES_PER_TAKE {
                    return Some(Outcome::Refused(refused));
                }
            }
        }
        if self.is_cancelled {
            return Some(Outcome::Unknown);
        }
        self.enqueue(step);
        None
    }

    fn on_won(
        &mut self,
        step: &mut Step<'_>,
        attempt: &TakeAttempt,
        choice: FoundVersion,
        at_once: bool,
    ) -> Outcome {
        // If other clients competed for the version, this client leaves the replacement to them.
        // The replacement of a ranked version is not kept either, because it would overtake the
        // other matches.
        let keeps_replacement = at_once && !is_ranked(&choice);
        let replacement = own_replacement(step, attempt).filter(|_| keeps_replacement);
        let demand = step.shared.demands.change(step.op_id);
        demand.on_won(step.now);
        if let Some(replacement) = replacement {
            demand.on_replaced(replacement, step.now);
        }
        step.shared.spreads.on_won(&demand.key.query);
        let hash = attempt.replacement_hash();
        let outcome = match State::of(attempt.take().replacement_attributes()) {
            State::Claimed { .. } => Outcome::Claimed(choice, hash),
            _ if demand.key.is_swap => Outcome::Swapped(choice, hash),
            _ => Outcome::Taken(choice),
        };
        if self.is_cancelled {
            step.shared.background.extend(Op::put_back(outcome.clone()));
        }
        outcome
    }

    /// Continues the `rdp` of a declined tuple. Queues the take again if the tuple is gone.
    fn continue_declining(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        let Stage::Declining(reading, declined) = &mut self.stage else {
            return None;
        };
        let found = reading.candidates.first_present(step, wake);
        let outcome = match found {
            Some(found) => Some(Outcome::Declined(found)),
            None => match reading.advance(step, wake) {
                ReadState::Pending => return None,
                ReadState::Refused(refused) => Some(Outcome::Refused(refused)),
                ReadState::Absent => None,
            },
        };
        reading.close(step);
        step.shared.taken_versions.end_loan(declined);
        match &outcome {
            Some(Outcome::Declined(found)) => step.lend(&found.id),
            Some(_) => {}
            None => self.enqueue(step),
        }
        outcome
    }
}

fn is_ranked(found: &FoundVersion) -> bool {
    Attributes::rank_of(found.attributes.as_ref()).is_some()
}

/// Returns the replacement of a swap, if it matches, has no rank, and this client may take it. Each
/// replica holds the replacement as soon as it has applied the swap.
fn own_replacement(step: &Step<'_>, attempt: &TakeAttempt) -> Option<ReadyVersion> {
    let take = attempt.take();
    let replacement = take.replacement.as_ref()?;
    let attributes = replacement.attributes.as_ref();
    let (_, template) = &step.shared.demands.of(step.op_id)?.key.query;
    let (id, me) = (take.id.next(), step.shared.me.key);
    let policy = step.shared.options.configuration.policy();
    let is_usable = template.selects(
        &replacement.tuple,
        &Provenance::new(id.clone(), me, attributes),
    ) && Attributes::rank_of(attributes).is_none()
        && policy.may_take(&me, id.space(), attributes);
    is_usable.then(|| ReadyVersion {
        id,
        hash: attempt.replacement_hash(),
        content: UnverifiedContent::without_proof(me, replacement),
        partial_content: None,
        missing_at: ReplicaSet::default(),
        seen_at: step.now,
        is_offer: false,
    })
}

impl Operation for Take {
    fn on_signed(&mut self, step: &mut Step<'_>, signed: SignedBytes) {
        let (signing, choice) = match std::mem::replace(&mut self.stage, Stage::Queued) {
            Stage::Signing(signing, choice) => (signing, choice),
            other => return self.stage = other,
        };
        let (take, version) = *signing;
        let is_holder = |replica: &ReplicaId| !version.missing_at.contains(*replica);
        let holders: Vec<_> = step.everyone().filter(is_holder).collect();
        let attempt = TakeAttempt::begin(step, take, signed, Some(version.content), &holders);
        self.stage = Stage::Taking(Box::new(attempt), choice, version.seen_at);
    }

    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        match &mut self.stage {
            Stage::Taking(attempt, ..) if attempt.owns(reply.request) => {
                let end = attempt.on_reply(step, from, reply.body)?;
                return self.on_attempt_ended(step, end);
            }
            Stage::Declining(reading, _) => reading.on_reply(step, from, reply),
            Stage::Queued | Stage::Signing(..) | Stage::Taking(..) => {}
        }
        None
    }

    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        match &mut self.stage {
            Stage::Queued => {
                if let Some(outcome) = step.shared.demands.outcome_of(step.op_id) {
                    return Some(outcome);
                }
                let version = self.next_version(step)?;
                let outcome = self.try_take(step, version);
                outcome.or_else(|| self.continue_declining(step, wake))
            }
            Stage::Signing(..) => None,
            Stage::Taking(attempt, ..) => {
                attempt.advance(step, wake);
                None
            }
            Stage::Declining(..) => self.continue_declining(step, wake),
        }
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        match &mut self.stage {
            Stage::Queued | Stage::Signing(..) => {}
            Stage::Taking(attempt, ..) => attempt.restart(step),
            Stage::Declining(reading, _) => reading.restart(step),
        }
    }

    fn abandon_if_old(&mut self, step: &mut Step<'_>) -> bool {
        matches!(&self.stage, Stage::Taking(attempt, ..) if attempt.abandon_if_old(step))
    }

    fn undecided_take(&self) -> Option<&FoundVersion> {
        match (&self.with, &self.stage) {
            (TakeCallback::Check(_), Stage::Taking(_, choice, _)) => Some(choice),
            _ => None,
        }
    }

    fn cancel(&mut self, step: &mut Step<'_>) -> Cancelled {
        self.is_cancelled = true;
        match &mut self.stage {
            Stage::Queued => {}
            Stage::Signing(signing, _) => step.end_take(&signing.0),
            Stage::Taking(..) => return Cancelled::Detached(Outcome::Unknown),
            Stage::Declining(reading, declined) => {
                reading.close(step);
                step.shared.taken_versions.end_loan(declined);
            }
        }
        Cancelled::Ended(Outcome::Cancelled)
    }
}
