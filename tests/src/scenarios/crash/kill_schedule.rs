//! Determines when replicas are killed in one cycle, and which ones.

use std::time::Duration;

use crate::kit::rng::Rng;

/// Maximum number of operations that end before replicas are killed.
const OPERATIONS_MAX: u64 = 12;
/// Maximum time before replicas are killed, in milliseconds. It is short, so that some are killed
/// while they start.
const WAIT_MAX_MS: u64 = 120;
/// Maximum additional delay, in microseconds. It is about as long as an operation, so that a kill
/// can hit any step of one.
const DELAY_MAX_US: u64 = 8_000;
/// Maximum time for which replicas stay down, in milliseconds.
const DOWN_MAX_MS: u64 = 30;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Trigger {
    /// After this many further operations.
    Operations(u64),
    /// This long after the last cycle.
    Time(Duration),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct KillSchedule {
    /// The replicas are killed `delay` after this trigger.
    pub(super) when: Trigger,
    pub(super) delay: Duration,
    /// How long the replicas stay down.
    pub(super) down: Duration,
    /// The replicas that are killed at once, in the order in which they start again.
    pub(super) order: Vec<u16>,
    /// The time between two of these starts.
    pub(super) stagger: Duration,
}

impl KillSchedule {
    /// Draws the next cycle of a cluster with this many replicas.
    pub(super) fn draw(rng: &mut Rng, replicas: u16) -> Self {
        let when = if rng.chance(750) {
            Trigger::Operations(rng.between(1, OPERATIONS_MAX))
        } else {
            Trigger::Time(Duration::from_millis(rng.below(WAIT_MAX_MS)))
        };
        let mut order: Vec<u16> = (0..replicas).collect();
        rng.shuffle(&mut order);
        let killed = match rng.below(10) {
            0 => 1,
            1 => 2,
            _ => order.len(),
        };
        order.truncate(killed);
        let mut up_to = |per_mille, most| {
            if rng.chance(per_mille) {
                Duration::from_micros(rng.below(most))
            } else {
                Duration::ZERO
            }
        };
        Self {
            when,
            delay: up_to(1000, DELAY_MAX_US),
            down: up_to(300, DOWN_MAX_MS * 1000),
            stagger: up_to(300, DOWN_MAX_MS * 1000),
            order,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kill_schedule_is_deterministic_and_includes_all_kinds() {
        let draw = || {
            let mut rng = Rng::new(5);
            (0..200).map(move |_| KillSchedule::draw(&mut rng, 4))
        };
        assert!(draw().eq(draw()));
        for killed in [1, 2, 4] {
            assert!(draw().any(|kills| kills.order.len() == killed), "{killed}");
        }
        assert!(draw().any(|kills| matches!(kills.when, Trigger::Time(_))));
    }
}
