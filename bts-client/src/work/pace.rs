//! Adaptive prefetching: how many tasks a worker claims *ahead*, beyond one for each free slot.
//!
//! While tasks are *short*, the worker prefetches as many as its slots have recently run in two
//! round trips (one to search, one to claim), or in [`BATCH_TIME`] if that is longer. Each short
//! task increases the prefetch window by at most one, so the window doubles with each batch, as in
//! TCP slow start.

use std::collections::VecDeque;
use std::time::Duration;

use bts_core::limits::RESERVED_AT_ONCE_MAX;

/// A reading of a monotonic clock.
type Time = Duration;

/// The time to get new tasks, in round trips.
const LEAD_ROUND_TRIPS: u32 = 2;
/// A task is short if it takes less than this time, or less than the time to get new tasks.
const SHORT_MIN: Duration = Duration::from_millis(50);
/// Claims and results of short tasks are sent in batches that cover this time. Without batching,
/// each costs the replicas several times as much.
pub(crate) const BATCH_TIME: Duration = Duration::from_millis(200);
/// A claim waits for a slot for this time, or for the time to get new tasks if that is longer.
const PATIENCE_MIN: Duration = Duration::from_millis(500);
/// The measurements are stale once no short task has finished for this multiple of that wait.
const STALE_FACTOR: u32 = 2;
/// The cap on round-trip samples. A slower claim met an outage, which predicts nothing.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct PrefetchWindow {
    slots: u32,
    /// The durations of the latest short tasks, the oldest first.
    short_tasks: VecDeque<Duration>,
    /// When the latest short task finished, or when a later pause of the worker ends.
    fresh_at: Time,
    round_trip: Duration,
}

impl PrefetchWindow {
    pub(crate) fn new(slots: usize) -> Self {
        Self {
            slots: slots.try_into().unwrap_or(u32::MAX),
            ..Self::default()
        }
    }

    pub(crate) fn ahead(&self, now: Time) -> usize {
        if now < self.stale_at() {
            self.short_tasks.len()
        } else {
            0
        }
    }

    /// Returns when the measurements of short tasks become stale.
    pub(crate) fn stale_at(&self) -> Time {
        self.fresh_at + STALE_FACTOR * self.patience()
    }

    /// Returns how long a claim waits for a slot.
    pub(crate) fn patience(&self) -> Duration {
        PATIENCE_MIN.max(LEAD_ROUND_TRIPS * self.round_trip)
    }

    /// Returns whether the latest tasks were short, however long ago that was.
    pub(crate) fn has_short_tasks(&self) -> bool {
        !self.short_tasks.is_empty()
    }

    pub(crate) fn note_round_trip(&mut self, round_trip: Duration) {
        self.round_trip = round_trip.min(ROUND_TRIP_MAX);
    }

    /// Keeps the measurements fresh during a pause, because a pause says nothing about the tasks.
    pub(crate) fn note_pause(&mut self, now: Time, pause: Duration) {
        if self.ahead(now) > 0 {
            self.fresh_at = self.fresh_at.max(now + pause);
        }
    }

    /// Notes that a task has succeeded after this time in its slot.
    pub(crate) fn note_success(&mut self, now: Time, took: Duration) {
        let lead = SHORT_MIN.max(LEAD_ROUND_TRIPS * self.round_trip);
        if took >= lead || self.ahead(now) == 0 {
            self.reset();
        }
        if took >= lead {
            return;
        }
        self.short_tasks.push_back(took);
        while self.short_tasks.len() > RESERVED_AT_ONCE_MAX
            || self.short_tasks.iter().sum::<Duration>() > lead.max(BATCH_TIME) * self.slots
        {
            self.short_tasks.pop_front();
        }
        self.fresh_at = self.fresh_at.max(now);
    }

    pub(crate) fn reset(&mut self) {
        self.short_tasks.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn only_recent_short_tasks_are_claimed_ahead() {
        let mut pace = PrefetchWindow::new(2);
        let mut after = |now: u32, tasks: usize, took: u32| {
            (0..tasks).for_each(|_| pace.note_success(now * MS, took * MS));
            pace.ahead(now * MS)
        };
        assert_eq!(after(0, 3, 1), 3);
        assert_eq!(after(0, 100, 1), 64);
        assert_eq!(after(0, 100, 10), 40, "two slots need these for 200 ms");
        assert_eq!(after(0, 1, 50), 0, "the task was long");
        assert_eq!(after(0, 3, 1), 3);
        assert_eq!(after(1000, 0, 1), 0, "nothing has finished lately");
        assert_eq!(after(1000, 1, 1), 1);
    }
}
