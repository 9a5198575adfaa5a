//! The timing of round 1 of a read. *Stragglers* are the replicas that have not answered by the
//! time a quorum has answered.

use super::thrifty::ThriftyQuorum;
use crate::client::optimizations::rtt::straggler_wait;
use crate::client::replies::Answers;
use crate::client::step::Step;
use crate::client::timer::{BACKOFF_MAX, Backoff, Wake};
use crate::ids::{ReplicaId, RequestId};
use crate::message::ReadMode;
use crate::time::{Span, Time};

/// Decides which replicas a read asks, how long it waits for them, and when it asks again.
#[derive(Debug)]
pub(crate) struct ReadTiming {
    began: Time,
    thrifty: ThriftyQuorum,
    /// `None` until a quorum has answered.
    stragglers: Option<Stragglers>,
}

#[derive(Debug)]
struct Stragglers {
    wait: Span,
    wait_until: Time,
    is_wait_over: bool,
    /// When to repeat round 1 if there is a candidate.
    retry: Backoff,
    /// When to repeat round 1 if there is no candidate.
    retry_if_none: Backoff,
}

impl ReadTiming {
    pub(crate) fn new(now: Time) -> Self {
        Self {
            began: now,
            thrifty: ThriftyQuorum::default(),
            stragglers: None,
        }
    }

    /// Returns when the client began round 1.
    pub(crate) fn began(&self) -> Time {
        self.began
    }

    /// Begins round 1. Returns the replicas to ask first.
    pub(crate) fn begin(&mut self, step: &mut Step<'_>, mode: ReadMode) -> Vec<ReplicaId> {
        self.began = step.now;
        self.thrifty = ThriftyQuorum::choose(step, mode);
        let all = step.everyone();
        all.filter(|to| self.thrifty.contains(*to)).collect()
    }

    /// Notes that the read has dropped all answers.
    pub(crate) fn start_over(&mut self, now: Time) {
        (self.began, self.stragglers) = (now, None);
    }

    /// Records an answer, which `answers` already contains. If the answer completes the first
    /// quorum, returns how long the client waits for stragglers, and how long the quorum took.
    pub(crate) fn on_answer(
        &mut self,
        step: &mut Step<'_>,
        from: ReplicaId,
        answers: &Answers,
    ) -> Option<(Span, Span)> {
        if self
            .stragglers
            .as_ref()
            .is_none_or(|stragglers| !stragglers.is_wait_over)
        {
            step.shared.rtt.on_time(from, self.began, step.now);
        }
        if self.stragglers.is_some() || answers.len() < step.size().quorum() {
            return None;
        }
        let took = step.now.since(self.began);
        let wait = straggler_wait(took);
        let wait_until = step.now + wait;
        self.stragglers = Some(Stragglers {
            wait,
            wait_until,
            is_wait_over: false,
            retry: Backoff::starting(wait_until + wait, wait),
            retry_if_none: Backoff::new(wait),
        });
        self.thrifty.on_answered(step);
        Some((wait, took))
    }

    /// Records a new match, and returns the deadline for further reports of this version, which is
    /// probably still in flight from its author to the other replicas. If the version is the only
    /// candidate, the client does not retry before this deadline.
    pub(crate) fn on_new_match(&mut self, step: &Step<'_>, is_first: bool) -> Time {
        let wait = self.stragglers.as_ref().map(|stragglers| stragglers.wait);
        let wait = wait.unwrap_or_else(|| straggler_wait(step.now.since(self.began)));
        let until = step.now + wait.max(step.timeout());
        if let Some(stragglers) = self.stragglers.as_mut().filter(|_| is_first) {
            stragglers.retry.postpone(until);
        }
        until
    }

    /// Asks the other replicas if the thrifty quorum has timed out, or reports a version that the
    /// client cannot return yet (R-4.2e).
    pub(crate) fn extend_quorum(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        answers: &Answers,
        wake: &mut Wake,
    ) {
        let Some(due_at) = self.thrifty.due_at() else {
            return;
        };
        let may_change = answers.values().any(|answer| answer.may_change);
        let falls_short = self.stragglers.is_some() && may_change;
        if !falls_short && step.now < due_at {
            return wake.at(due_at);
        }
        if self.stragglers.is_none() {
            for late in self.thrifty.missing(step, answers) {
                step.shared.rtt.on_late(late, self.began, step.now);
            }
        }
        let others = self.thrifty.extend(step);
        step.ask_also(request, &others);
        // The other replicas get as much time as the quorum had.
        if let Some(stragglers) = &mut self.stragglers {
            let took = step.now.since(self.began).min(BACKOFF_MAX);
            stragglers.wait_until = step.now + took + stragglers.wait;
        }
    }

    /// Returns whether the wait for stragglers is over. The wait lasts at least until
    /// `round_2_due`.
    pub(crate) fn is_wait_over(
        &mut self,
        step: &mut Step<'_>,
        answers: &Answers,
        round_2_due: Option<Time>,
        wake: &mut Wake,
    ) -> bool {
        let Some(stragglers) = &mut self.stragglers else {
            return false;
        };
        if let Some(due) = round_2_due.filter(|due| step.now < *due) {
            wake.at(due);
            return false;
        }
        if stragglers.is_wait_over {
            return true;
        }
        let missing = self.thrifty.missing(step, answers);
        let rtt = &mut step.shared.rtt;
        let are_late = step.now >= stragglers.wait_until;
        if are_late {
            missing
                .iter()
                .for_each(|r| rtt.on_late(*r, self.began, step.now));
        }
        stragglers.is_wait_over = are_late || missing.iter().all(|r| rtt.is_slow(*r, step.now));
        if !stragglers.is_wait_over {
            wake.at(stragglers.wait_until);
        }
        stragglers.is_wait_over
    }

    /// Retries round 1 with the replicas whose answers may change, with exponential backoff.
    /// Returns whether a retry was sent now.
    pub(crate) fn repeat(
        &mut self,
        step: &mut Step<'_>,
        request: RequestId,
        answers: &Answers,
        has_candidates: bool,
        wake: &mut Wake,
    ) -> bool {
        let Some(stragglers) = &mut self.stragglers else {
            return false;
        };
        let changing = answers.iter().filter(|(_, answer)| answer.may_change);
        let mut changing: Vec<_> = changing.map(|(replica, _)| *replica).collect();
        if changing.is_empty() {
            return false;
        }
        let due = if has_candidates {
            &mut stragglers.retry
        } else {
            &mut stragglers.retry_if_none
        };
        let is_due = due.fires(step.now, step.timeout());
        if is_due {
            let requests = &step.shared.requests;
            changing.retain(|replica| !requests.is_arriving(request, *replica, step.now));
            step.ask_again(request, changing);
        }
        wake.at(due.due_at());
        is_due
    }

    /// Resets the backoff to its minimum. Without candidates, the first retry waits for `pause`,
    /// because the next offer usually makes it needless.
    pub(crate) fn reset_backoff(&mut self, now: Time, pause: Span) {
        if let Some(stragglers) = &mut self.stragglers {
            stragglers.retry = Backoff::starting(now + stragglers.wait, stragglers.wait);
            stragglers.retry_if_none = Backoff::starting(now + pause, stragglers.wait);
        }
    }
}
