//! Timeouts of operations, and of callers that wait for a quorum.

use std::time::Duration;

use bts_core::client::{Handle, Input};
use bts_core::ids::PublicKey;
use bts_core::time::{Span, Time};
use tokio::time::Instant;

use super::operation::{Completion, TimeoutInfo};
use super::{Driver, QuorumWaiter};
use crate::config::Timeout;
use crate::error::Effect;
use crate::error::{Error, Stage};

/// The driver wakes at least this often, so that a longer gap shows that the process was suspended.
const WAKE_INTERVAL: Duration = Duration::from_secs(1);

impl Driver {
    pub(super) fn on_timer(&mut self) {
        let now = self.now();
        if self.machine.deadline().is_some_and(|(at, _)| at <= now) {
            self.input(Input::Tick);
        }
        while let Some(&(at, handle)) = self.deadlines.first().filter(|(at, _)| *at <= now) {
            self.deadlines.remove(&(at, handle));
            if !self.extend_deadline(handle) {
                self.end_now(handle);
            }
        }
        self.answer_quorum_waiters();
    }

    /// Records when the client lost its connections to a quorum.
    pub(super) fn track_quorum(&mut self) {
        if self.has_quorum() {
            self.no_quorum_since = None;
            self.has_logged_pause = false;
        } else {
            self.no_quorum_since = self.no_quorum_since.or(Some(self.now()));
            self.table.mark_stale();
        }
    }

    /// Logs why the client waits, and extends the deadlines of `connect` callers during a pause.
    pub(super) fn on_paused(&mut self) {
        let Some(pause) = self.table.pause() else {
            return;
        };
        let now = self.now();
        for waiter in &mut self.quorum_waiters {
            waiter.deadline = waiter.deadline_max.min(now + span(waiter.within));
        }
        let is_waiting =
            !self.quorum_waiters.is_empty() || self.calls.len() > self.inspections.len();
        if is_waiting && !std::mem::replace(&mut self.has_logged_pause, true) {
            let cause = pause.cause.name();
            tracing::warn!("waiting for the cluster, which is paused for a {cause}");
        }
    }

    pub(super) fn has_quorum(&self) -> bool {
        self.writers.len() >= self.size.quorum()
    }

    /// Extends the deadline of an operation whose call has made progress, or that only waits for a
    /// match. A wait for a match ends if no quorum has answered the operation, or if no quorum was
    /// connected for the whole timeout. A take may wait for its decision. Returns false if the
    /// operation has timed out.
    fn extend_deadline(&mut self, handle: Handle) -> bool {
        self.update_queued(handle);
        let is_answered = self.machine.answered(handle).len() >= self.size.quorum();
        let now = self.now();
        let Some(waiting) = self.calls.get_mut(&handle) else {
            return false;
        };
        let awaits_decision = self.machine.undecided_take(handle).is_some_and(|found| {
            let (cluster, me) = (
                self.table.cluster(),
                PublicKey(self.identity.identity().key),
            );
            let policy = cluster.configuration().policy();
            (waiting.timeout).awaits_decision(policy.may_insert(&me, found.id.space()))
        });
        let until = match waiting.timeout {
            // If the take loses, the timeout applies again.
            _ if awaits_decision => now + span(WAKE_INTERVAL),
            Timeout::Total(total) => now + span(waiting.call.left_of(total)),
            Timeout::ExceptPauses(total) => now + span(waiting.call.left_except_queued(total)),
            Timeout::ExceptWaiting(timeout) if is_answered => {
                self.no_quorum_since.unwrap_or(now) + span(timeout)
            }
            Timeout::ExceptWaiting(timeout) => waiting.began + span(timeout),
            Timeout::Never => return false,
        };
        let until = until.max(now + span(self.table.left_after_pause(waiting.timeout)));
        let may_wait = until > now;
        if may_wait {
            waiting.deadline = Some(until);
            self.deadlines.insert((until, handle));
        }
        may_wait
    }

    /// Excludes the time that an operation has been queued so far from its default timeout.
    pub(super) fn update_queued(&mut self, handle: Handle) {
        let waited = self.machine.queued_time(handle);
        self.outputs.queued.push((handle, waited));
        self.count_queued();
    }

    /// Excludes the reported times in local queues from the default timeouts.
    pub(super) fn count_queued(&mut self) {
        for (handle, waited) in self.outputs.queued.drain(..) {
            if let Some(waiting) = self.calls.get_mut(&handle) {
                waiting.began = waiting.began + waited;
                let waited = Duration::from_micros(waited.as_micros());
                waiting.call.add_queued(waited);
            }
        }
    }

    /// Restarts the timeouts of the operations that wait for a match, so that the replicas of a new
    /// configuration have time to answer.
    pub(super) fn restart_timeouts(&mut self) {
        let now = self.now();
        for (handle, waiting) in &mut self.calls {
            if let (Timeout::ExceptWaiting(timeout), Some(old)) =
                (waiting.timeout, waiting.deadline)
            {
                let new = now + span(timeout);
                waiting.deadline = Some(new);
                self.deadlines.remove(&(old, *handle));
                self.deadlines.insert((new, *handle));
            }
        }
    }

    /// Ends an operation at once. The caller gets the result if there is one, and otherwise a
    /// timeout.
    pub(super) fn end_now(&mut self, handle: Handle) {
        let waiting = self.calls.get(&handle);
        let after = waiting.and_then(|waiting| waiting.timeout.duration());
        let mut overdue = self.overdue(Some(handle), after.unwrap_or_default());
        let effect = match self.cancel(handle) {
            Some(Completion::Closed(effect)) => effect,
            Some(ended) => return self.answer(handle, ended),
            None => Effect::Possible,
        };
        if effect == Effect::Possible {
            overdue.stage = Stage::Other;
        }
        self.answer(handle, Completion::TimedOut(overdue, effect));
    }

    /// Describes the running step, if any, of a call that has used up its timeout `after`.
    pub(super) fn overdue(&self, step: Option<Handle>, after: Duration) -> TimeoutInfo {
        let mut answered = step
            .map(|step| self.machine.answered(step))
            .unwrap_or_default();
        answered.retain(|replica, _| self.writers.contains_key(replica));
        // Missing answers do not show a lost quorum if earlier steps left the replicas little time.
        let waiting = step.and_then(|step| self.calls.get(&step));
        let had_time =
            waiting.is_some_and(|waiting| self.now().since(waiting.began) >= span(after / 2));
        let is_unanswered = had_time && answered.len() < self.size.quorum();
        let is_unrefused = answered.values().flatten().count() < self.size.weak_quorum();
        let is_unmatched = answered.len() >= self.size.quorum()
            && is_unrefused
            && waiting.is_some_and(|waiting| waiting.awaits_tuple);
        let stage = match step {
            Some(step) if self.machine.is_queued(step) => Stage::Queued,
            _ if is_unmatched => Stage::Unmatched,
            _ => Stage::Other,
        };
        TimeoutInfo {
            stage,
            after,
            answered,
            is_quorum_missing: is_unanswered || !self.has_quorum(),
        }
    }

    /// Ends inspections that all connected replicas have answered.
    pub(super) fn end_inspections(&mut self) {
        if self.inspections.is_empty() || !self.table.has_tried_all() {
            return;
        }
        for handle in self.inspections.clone() {
            let answered = self.machine.answered(handle);
            if self
                .writers
                .keys()
                .all(|replica| answered.contains_key(replica))
            {
                self.end_now(handle);
            }
        }
    }

    /// Answers the callers that wait for a quorum. Their wait ends when a quorum is connected, when
    /// too many replicas refuse the client, or after the timeout.
    pub(super) fn answer_quorum_waiters(&mut self) {
        if self.quorum_waiters.is_empty() {
            return;
        }
        let (now, size) = (self.now(), self.size);
        let connected = self.has_quorum();
        let accepting = size
            .replicas()
            .saturating_sub(self.table.persistent_refusals());
        let refused = accepting < size.quorum();
        let (finished, waiting) = std::mem::take(&mut self.quorum_waiters)
            .into_iter()
            .partition(|waiter| connected || refused || waiter.deadline <= now);
        self.quorum_waiters = waiting;
        let finished: Vec<QuorumWaiter> = finished;
        for waiter in finished {
            let answers = || self.table.answers(self.writers.keys().copied().collect());
            let result = match (connected, refused) {
                (true, _) => Ok(()),
                (false, true) => Err(Error::NotAdmitted(answers())),
                (false, false) => Err(Error::NoQuorum {
                    answers: answers(),
                    effect: Effect::None,
                }),
            };
            let _ = waiter.answer.send(result);
        }
    }

    /// Returns when the driver has to act next.
    pub(super) fn next_wakeup(&self) -> Instant {
        let due = self.machine.deadline().map(|(at, _)| at).into_iter();
        let due = due.chain(self.machine.batch_until());
        let due = due.chain(self.deadlines.first().map(|(at, _)| *at));
        let due = due.chain(self.quorum_waiters.iter().map(|waiter| waiter.deadline));
        let due = due.chain(self.closing.iter().map(|(at, _)| *at));
        let now = self.now();
        let wait_us = due.map(|at| at.since(now).as_micros()).min();
        Instant::now() + Duration::from_micros(wait_us.unwrap_or(u64::MAX)).min(WAKE_INTERVAL)
    }

    pub(super) fn deadline_after(&self, duration: Duration) -> Time {
        self.now() + span(duration)
    }
}

fn span(duration: Duration) -> Span {
    Span::from_micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}
