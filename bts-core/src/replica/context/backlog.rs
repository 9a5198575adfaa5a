//! Load-adaptive timeouts. The *backlog* is the estimated queueing delay at this replica and its
//! peers. Each timeout for a peer's message grows by the backlog, because otherwise load
//! would cause timeouts, whose retransmissions and recoveries would cause more load.

use crate::time::{Span, Time};

/// The time that a peer may need for each undecided take request. All requests queue up at the
/// slowest replica, even if that replica is only slightly slower.
const TIME_PER_TAKE: Span = Span::from_micros(500);
/// Limit on the time for all undecided take requests, because malicious clients can leave many
/// undecided.
const TIME_OF_TAKES_MAX: Span = Span::from_millis(1_000);
/// The measured queueing delay counts in full up to this limit. Beyond it, the delay counts only as
/// far as it has persisted while the replica ran, because its process may just have been suspended.
const BEHIND_AT_ONCE_MAX: Span = Span::from_millis(2_000);
const BEHIND_MAX: Span = Span::from_millis(30_000);
/// Number of queues that the messages of a ballot pass through in sequence. The queues of peers are
/// probably as long as this replica's.
pub(in crate::replica) const QUEUES_IN_A_ROW: u64 = 3;

#[derive(Debug, Default)]
pub(in crate::replica) struct Backlog {
    /// How long the messages of peers wait before this replica handles them.
    measured: Span,
    /// The part of `measured` that counts.
    behind: Span,
    /// The highest recent backlog. Decays by half of the elapsed time, because queues fill and
    /// drain in waves.
    peak: Span,
    now: Time,
    /// Number of take requests in pending instances.
    pub(in crate::replica) takes: u64,
}

impl Backlog {
    pub(in crate::replica) fn advance(&mut self, now: Time) {
        let ran = now.since(self.now).min(BEHIND_AT_ONCE_MAX);
        if self.measured > BEHIND_AT_ONCE_MAX {
            self.behind = self.measured.min(self.behind.plus(ran));
        }
        let faded = Span::from_micros(now.since(self.now).as_micros().div_ceil(2));
        (self.peak, self.now) = (self.peak.less(faded).max(self.current()), now);
    }

    pub(in crate::replica) fn set_behind(&mut self, behind: Span) {
        self.measured = behind.min(BEHIND_MAX);
        self.behind = self.measured.min(self.behind.max(BEHIND_AT_ONCE_MAX));
    }

    /// Returns how long the messages of peers wait here now.
    pub(in crate::replica) fn behind(&self) -> Span {
        self.behind
    }

    /// Returns the time that a peer may need for the undecided take requests before the last one.
    pub(in crate::replica) fn of_peers(&self) -> Span {
        let others = self.takes.saturating_sub(1);
        TIME_PER_TAKE.times(others).min(TIME_OF_TAKES_MAX)
    }

    /// Extends the deadline `due` of a message by the backlog.
    pub(in crate::replica) fn extend(&self, due: Time) -> Time {
        due + self.peak.max(self.current())
    }

    fn current(&self) -> Span {
        self.behind.times(QUEUES_IN_A_ROW).plus(self.of_peers())
    }
}
