//! The pauses of a replica for changes and checkpoints: the current one, the last one, and an estimate of the next.

use std::time::{Duration, Instant};

use bts_core::message::{Pause, PauseCause};

/// The part of a pause that does not depend on the size of the store.
const FIXED: Duration = Duration::from_millis(500);
/// The assumed speed of a pause, until the replica has measured one.
const BYTES_PER_SECOND: f64 = 20e6;
/// The pause of a smaller store says little about the speed.
const MEASURED_BYTES_MIN: u64 = 16 << 20;

#[derive(Clone, Debug, Default)]
pub(crate) struct Pauses {
    current: Option<(PauseCause, Instant)>,
    pub(crate) last: Option<Pause>,
    /// The length of the log after the last pause.
    last_bytes: u64,
    /// The number and the duration of all pauses that have ended.
    pub(crate) count: u64,
    pub(crate) total: Duration,
}

impl Pauses {
    /// Begins a pause, or updates the cause of the current one.
    pub(crate) fn begin(&mut self, cause: PauseCause) {
        let began = self.current.map_or_else(Instant::now, |(_, began)| began);
        self.current = Some((cause, began));
    }

    /// Ends the current pause, if there is one. The log now has this length.
    pub(crate) fn end(&mut self, log_bytes: u64) {
        let Some(ended) = self.current() else {
            return;
        };
        tracing::info!("this replica has paused {ended}");
        self.current = None;
        self.last = Some(ended);
        self.last_bytes = log_bytes;
        self.count += 1;
        self.total += Duration::from_millis(ended.duration_ms);
    }

    pub(crate) fn current(&self) -> Option<Pause> {
        let (cause, began) = self.current?;
        let duration_ms = began.elapsed().as_millis() as u64;
        Some(Pause { cause, duration_ms })
    }

    /// Estimates the next pause for a log of this length.
    pub(crate) fn expected(&self, log_bytes: u64) -> Duration {
        let measured = self.last.filter(|_| self.last_bytes >= MEASURED_BYTES_MIN);
        let seconds_per_byte = measured.map_or(1.0 / BYTES_PER_SECOND, |last| {
            let variable = Duration::from_millis(last.duration_ms).saturating_sub(FIXED);
            variable.as_secs_f64() / self.last_bytes as f64
        });
        FIXED + Duration::from_secs_f64(seconds_per_byte * log_bytes as f64)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_estimate_follows_the_last_large_one() {
        let after = |last_bytes| Pauses {
            last: Some(Pause {
                cause: PauseCause::Checkpoint,
                duration_ms: 8_500,
            }),
            last_bytes,
            ..Pauses::default()
        };
        assert_eq!(after(64 << 20).expected(128 << 20).as_secs(), 16);
        assert_eq!(after(1 << 20).expected(128 << 20).as_secs(), 7);
    }
}
