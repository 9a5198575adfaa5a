//! The pause between two polls, for reads whose cost depends on the contents of a queue.

use std::time::Duration;

/// A pause lasts this multiple of the last poll's duration, so that slow polls are rare.
const PAUSE_FACTOR: u32 = 10;
/// A poll also lasts as long as an outage, which says nothing about the cost of the next poll.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Returns the pause after a poll of the duration `took`. The pause is at least `min`.
pub(crate) fn pause_after(took: Duration, min: Duration) -> Duration {
    took.saturating_mul(PAUSE_FACTOR).min(PAUSE_MAX).max(min)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pause_grows_with_the_cost_of_a_poll_but_not_with_an_outage() {
        let min = Duration::from_secs(1);
        assert_eq!(pause_after(Duration::from_millis(5), min), min);
        assert_eq!(pause_after(min, min), 10 * min);
        assert_eq!(pause_after(Duration::from_hours(1), min), PAUSE_MAX);
    }
}
