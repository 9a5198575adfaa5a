//! Detects *slow* replicas: those whose votes or replies are often late. Clients and other replicas do not wait for them.
//! Safety does not depend on this.

use std::collections::BTreeMap;

use crate::ids::ReplicaId;
use crate::time::{Span, Time};

/// A late message adds this to the score, and a punctual one subtracts 1. So a replica becomes slow if more than one message
/// in six is late.
const LATE_MESSAGE: u32 = 5;
/// The score at which a replica is slow. Three late messages in a row reach it.
const SLOW_SCORE: u32 = 3 * LATE_MESSAGE;
/// How long a replica then counts as slow. The score stays, so one late message can then make it slow again.
const SLOW_TIME: Span = Span::from_millis(1_000);

/// Scores each replica by how often its messages are late.
#[derive(Debug, Default)]
pub(crate) struct SlowReplicas {
    scores: BTreeMap<ReplicaId, u32>,
    slow_until: BTreeMap<ReplicaId, Time>,
}

impl SlowReplicas {
    /// Notes that a message of `replica` arrived in time.
    pub(crate) fn on_time(&mut self, replica: ReplicaId) {
        if let Some(score) = self.scores.get_mut(&replica) {
            *score = score.saturating_sub(1);
        }
    }

    /// Notes that a message of `replica` is late.
    pub(crate) fn on_late(&mut self, replica: ReplicaId, now: Time) {
        let score = self.scores.entry(replica).or_default();
        *score = (*score + LATE_MESSAGE).min(SLOW_SCORE);
        if *score == SLOW_SCORE {
            self.slow_until.insert(replica, now + SLOW_TIME);
        }
    }

    /// Resets the score of a replica that has reconnected.
    pub(crate) fn on_connected(&mut self, replica: ReplicaId) {
        self.scores.remove(&replica);
        self.slow_until.remove(&replica);
    }

    pub(crate) fn is_slow(&self, replica: ReplicaId, now: Time) -> bool {
        let until = self.slow_until.get(&replica);
        until.is_some_and(|until| *until > now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: ReplicaId = ReplicaId(3);

    fn is_slow_after(votes: impl IntoIterator<Item = bool>) -> bool {
        let mut all = SlowReplicas::default();
        for in_time in votes {
            match in_time {
                true => all.on_time(PEER),
                false => all.on_late(PEER, Time::ZERO),
            }
        }
        all.is_slow(PEER, Time::ZERO)
    }

    #[test]
    fn slow_replicas_counts_more_than_one_late_vote_in_six() {
        assert!(!is_slow_after([false; 2]));
        assert!(is_slow_after([false; 3]));
        assert!(!is_slow_after((0..600).map(|vote| vote % 6 != 0)));
        assert!(is_slow_after((0..600).map(|vote| vote % 5 != 0)));
    }

    #[test]
    fn slow_replicas_gives_another_chance() {
        let mut all = SlowReplicas::default();
        (0..3).for_each(|_| all.on_late(PEER, Time::ZERO));
        let later = Time::ZERO + SLOW_TIME;
        assert!(!all.is_slow(PEER, later));
        all.on_late(PEER, later);
        assert!(all.is_slow(PEER, later), "one late vote is enough now");
    }
}
