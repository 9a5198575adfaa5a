//! RTT estimation. The estimates determine the client's timeouts, and which replicas are too slow
//! to wait for.

use std::collections::BTreeMap;

use crate::client::requests::Asked;
use crate::ids::{ReplicaId, ReplicaSet};
use crate::slow_replicas::SlowReplicas;
use crate::time::{Estimate, Span, Time, WindowedMin};

/// Minimum and maximum time to wait for stragglers after a quorum has answered.
const STRAGGLER_WAIT_MIN: Span = Span::from_millis(1);
const STRAGGLER_WAIT_MAX: Span = Span::from_millis(250);
/// An RTT enters an estimate with at most this value, or twice the timeout of its request. The
/// estimates therefore follow a slow cluster within a few round trips, but not a single outage.
const SAMPLE_LIMIT_MIN: Span = Span::from_millis(2_000);
/// Upper bound on [`RttEstimates::timeout`].
const TIMEOUT_MAX: Span = Span::from_millis(30_000);
/// Time after which a minimum RTT expires, because the route may have changed.
const MIN_RTT_LIFETIME: Span = Span::from_millis(30_000);

/// The RTT estimates of all replicas, and the set of slow replicas.
#[derive(Debug, Default)]
pub(in crate::client) struct RttEstimates {
    quorum: usize,
    of_quorum: QuorumRtt,
    connected: ReplicaSet,
    /// The replicas whose replies to reads are often late.
    slow: SlowReplicas,
    replicas: BTreeMap<ReplicaId, ReplicaRtt>,
    /// Number of calls of [`Self::pick`] so far.
    picks: u16,
    /// Number of thrifty reads so far, which determines the quorum of the next thrifty read.
    thrifty_reads: usize,
}

/// The `q`-th smallest estimates, which `f` replicas cannot inflate. They are zero until a quorum
/// has answered.
#[derive(Debug, Default)]
struct QuorumRtt {
    timeout: Span,
    queueing: Span,
    min_rtt: Span,
}

/// The RTT estimate of a replica.
#[derive(Debug, Default)]
struct ReplicaRtt {
    rtt: Estimate,
    /// One estimate for requests that the replica answers immediately, and one for requests that
    /// may need a disk sync.
    kinds: [KindRtt; 2],
    /// The queueing delay at the replica: the mean RTT minus the minimum RTT.
    queueing: Span,
    min_rtt: Span,
}

/// The RTT estimate for one kind of request.
#[derive(Debug, Default)]
struct KindRtt {
    rtt: Estimate,
    min_rtt: WindowedMin,
}

/// Number of thrifty reads in a row that ask the same quorum, so that their requests can be
/// batched.
const READS_PER_TURN: usize = 256;

/// The replicas that a thrifty read leaves out at first. The set changes with each *turn* of
/// `READS_PER_TURN` reads.
#[derive(Debug, Default)]
pub(in crate::client) struct LeftOut {
    pub(in crate::client) replicas: Vec<ReplicaId>,
    pub(in crate::client) turn: usize,
}

impl RttEstimates {
    pub(in crate::client) fn new(quorum: usize) -> Self {
        Self {
            quorum,
            ..Self::default()
        }
    }

    /// Notes that a replica is connected. It no longer counts as slow.
    pub(in crate::client) fn on_connected(&mut self, replica: ReplicaId) {
        self.connected.insert(replica);
        self.slow.on_connected(replica);
    }

    pub(in crate::client) fn on_disconnected(&mut self, replica: ReplicaId) {
        self.connected.remove(replica);
    }

    /// Records a late answer to a read that began at `since`.
    pub(in crate::client) fn on_late(&mut self, replica: ReplicaId, since: Time, now: Time) {
        self.slow.on_late(replica, since, now);
    }

    pub(in crate::client) fn on_time(&mut self, replica: ReplicaId, since: Time, now: Time) {
        self.slow.on_time(replica, since, now);
    }

    pub(in crate::client) fn on_answer(&mut self, replica: ReplicaId, asked: Asked, now: Time) {
        let rtt = now.since(asked.at);
        let estimate = self.replicas.entry(replica).or_default();
        let limit = SAMPLE_LIMIT_MIN.max(asked.timeout.times(2));
        estimate.rtt.note(rtt.min(limit));
        // A longer RTT does not indicate queueing: the replica was disconnected, or had to prepare
        // the answer.
        if rtt < limit {
            let [at_once, with_sync] = &mut estimate.kinds;
            let kind = if asked.may_sync { with_sync } else { at_once };
            kind.rtt.note(rtt);
            kind.min_rtt.note(rtt, now, MIN_RTT_LIFETIME);
            estimate.queueing = kind.rtt.mean().less(kind.min_rtt.get());
            estimate.min_rtt = kind.min_rtt.get();
        }
        let all = |value: fn(&ReplicaRtt) -> Span| {
            let mut all: Vec<_> = self.replicas.values().map(value).collect();
            all.sort_unstable();
            all.get(self.quorum - 1).copied().unwrap_or_default()
        };
        self.of_quorum = QuorumRtt {
            timeout: all(|estimate| estimate.rtt.bound()).min(TIMEOUT_MAX),
            queueing: all(|estimate| estimate.queueing),
            min_rtt: all(|estimate| estimate.min_rtt),
        };
    }

    /// Returns the time within which a quorum usually answers. An earlier retransmission would only
    /// add load.
    pub(in crate::client) fn timeout(&self) -> Span {
        self.of_quorum.timeout
    }

    /// Returns how long a request waits in the queues until a quorum has answered.
    pub(in crate::client) fn queueing(&self) -> Span {
        self.of_quorum.queueing
    }

    /// Returns how long a quorum takes to answer without queueing.
    pub(in crate::client) fn min_rtt(&self) -> Span {
        self.of_quorum.min_rtt
    }

    pub(in crate::client) fn connected(&self) -> ReplicaSet {
        self.connected
    }

    /// Returns whether a replica is slow or disconnected.
    pub(in crate::client) fn is_slow(&self, replica: ReplicaId, now: Time) -> bool {
        !self.connected.contains(replica) || self.slow.is_slow(replica, now)
    }

    /// Chooses the replicas that a thrifty read leaves out if `quorum` answers suffice: all slow or
    /// disconnected replicas, and fast replicas in rotation. Leaves out no replica if fewer than
    /// `quorum` replicas are fast.
    pub(in crate::client) fn leave_out(
        &mut self,
        all: Vec<ReplicaId>,
        quorum: usize,
        now: Time,
    ) -> LeftOut {
        let (mut fast, mut replicas): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|replica| !self.is_slow(*replica, now));
        let Some(surplus) = fast.len().checked_sub(quorum) else {
            return LeftOut::default();
        };
        let turn = self.thrifty_reads / READS_PER_TURN;
        self.thrifty_reads = self.thrifty_reads.wrapping_add(1);
        let first = turn.checked_rem(fast.len()).unwrap_or_default();
        fast.rotate_left(first);
        replicas.extend(fast.drain(..surplus));
        LeftOut { replicas, turn }
    }

    /// Makes the next thrifty read ask another quorum, because the quorum of this turn did not
    /// suffice.
    pub(in crate::client) fn end_turn(&mut self, turn: usize) {
        if self.thrifty_reads / READS_PER_TURN == turn {
            self.thrifty_reads = (turn + 1).saturating_mul(READS_PER_TURN);
        }
    }

    /// Returns one of these replicas, round robin. Skips slow and disconnected replicas, unless
    /// there are no others.
    pub(in crate::client) fn pick(
        &mut self,
        among: impl IntoIterator<Item = ReplicaId>,
        now: Time,
    ) -> Option<ReplicaId> {
        let all: Vec<_> = among.into_iter().collect();
        let fast = all.iter().filter(|replica| !self.is_slow(**replica, now));
        let fast: Vec<_> = fast.copied().collect();
        let choice = if fast.is_empty() { all } else { fast };
        self.picks = self.picks.wrapping_add(1);
        let index = usize::from(self.picks).checked_rem(choice.len())?;
        choice.get(index).copied()
    }
}

/// Returns how long to wait for stragglers after a quorum has answered within the time `rtt`.
pub(in crate::client) fn straggler_wait(rtt: Span) -> Span {
    Span::from_micros(rtt.as_micros() / 2).clamp(STRAGGLER_WAIT_MIN, STRAGGLER_WAIT_MAX)
}
