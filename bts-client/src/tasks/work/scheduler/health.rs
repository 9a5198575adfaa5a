//! Circuit breaker: backs off after three consecutive failures, so that a broken host does not
//! exhaust every task's retries. The worker pauses before each claim only if another, healthy
//! worker could run the failed task. Because the tasks themselves may be at fault, the worker
//! meanwhile serves the submitters whose tasks have not failed.

use std::collections::BTreeSet;
use std::time::Duration;

use bts_core::ids::PublicKey;

use super::events::Time;
use crate::work::doubled;

/// The number of consecutive failed attempts that trips the circuit breaker.
const FAILURE_THRESHOLD: u32 = 3;
/// The initial pause. It doubles up to a limit, which is higher if other workers have finished
/// tasks meanwhile.
const PAUSE_MS: u64 = 250;
const PAUSE_MAX_MS: u64 = 5_000;
const PROVEN_PAUSE_MAX_MS: u64 = 60_000;
/// How often a paused worker checks whether the pause is still justified.
const CHECK_EVERY: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct CircuitBreaker {
    /// The attempts that have failed since the last success.
    failures: u32,
    /// The submitters of these attempts.
    submitters: BTreeSet<PublicKey>,
    /// How many inputs the other workers had finished at this worker's first check.
    finished_by_others: Option<u64>,
    /// When the pause before the next search began.
    pausing_since: Option<Time>,
    /// When the worker next searches, or checks the other workers again.
    pausing_until: Time,
    /// Whether `pausing_until` is final, so that no further check is needed.
    has_asked: bool,
}

impl CircuitBreaker {
    pub(super) fn is_failing(&self) -> bool {
        self.failures >= FAILURE_THRESHOLD
    }

    /// Returns whether the worker must check the health of the other workers before it searches.
    pub(super) fn must_ask(&self, now: Time) -> bool {
        self.is_failing() && !self.has_asked && self.pause_left(now).is_zero()
    }

    pub(super) fn pause_left(&self, now: Time) -> Duration {
        self.pausing_until.saturating_sub(now)
    }

    /// Returns whether the worker currently leaves this submitter's tasks to other workers.
    pub(super) fn avoids(&self, now: Time, submitter: &PublicKey) -> bool {
        now < self.pausing_until && self.submitters.contains(submitter)
    }

    pub(super) fn note_success(&mut self) {
        *self = Self::default();
    }

    pub(super) fn note_failure(&mut self, submitter: Option<PublicKey>) {
        self.submitters.extend(submitter);
        self.failures = self.failures.saturating_add(1);
    }

    pub(super) fn note_search(&mut self) {
        self.pausing_since = None;
        self.has_asked = false;
    }

    pub(super) fn on_workers(&mut self, now: Time, finished_by_others: Option<u64>) {
        if !self.is_failing() {
            return;
        }
        let since = *self.pausing_since.get_or_insert(now);
        let pause = finished_by_others.map_or(Duration::ZERO, |finished| self.pause(finished));
        let left = pause.saturating_sub(now - since);
        self.has_asked = left <= CHECK_EVERY;
        self.pausing_until = now + left.min(CHECK_EVERY);
    }

    fn pause(&mut self, finished_by_others: u64) -> Duration {
        let at_first = *self.finished_by_others.get_or_insert(finished_by_others);
        let max_ms = if finished_by_others > at_first {
            PROVEN_PAUSE_MAX_MS
        } else {
            PAUSE_MAX_MS
        };
        let doublings = self.failures.saturating_sub(FAILURE_THRESHOLD);
        Duration::from_millis(doubled(PAUSE_MS, doublings, max_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failing_worker_pauses_long_only_if_others_succeed() {
        let mut health = CircuitBreaker {
            failures: 99,
            ..CircuitBreaker::default()
        };
        let pauses = [7, 7, 8].map(|finished| health.pause(finished).as_secs());
        assert_eq!(pauses, [5, 5, 60]);
    }
}
