//! Simulated clocks. Each machine has its own clock, whose start and speed may differ from those of
//! others.

use bts_core::time::Time;

/// The clock of one machine, computed from the virtual time of the simulation.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    offset_us: u64,
    /// How many microseconds the clock advances in 1000 microseconds of virtual time.
    rate: u64,
}

impl Clock {
    /// Creates a clock that shows `offset_us` at first, and advances by `rate` microseconds in 1000
    /// microseconds of virtual time.
    pub fn new(offset_us: u64, rate: u64) -> Self {
        assert!(rate > 0, "a clock that stands still");
        Self { offset_us, rate }
    }

    /// Returns what the clock shows at a virtual time.
    pub fn at(&self, world_us: u64) -> Time {
        let passed = u128::from(world_us) * u128::from(self.rate) / 1000;
        Time::from_micros(self.offset_us + passed as u64)
    }

    /// Returns the first virtual time at which the clock shows `local` or more, or `None` if that
    /// exceeds 64 bits.
    pub fn when(&self, local: Time) -> Option<u64> {
        let passed = u128::from(local.as_micros().saturating_sub(self.offset_us));
        u64::try_from((passed * 1000).div_ceil(u128::from(self.rate))).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_finds_the_earliest_moment_of_a_local_time() {
        for rate in [900, 999, 1000, 1001, 1100] {
            let clock = Clock::new(77, rate);
            for local in (0..20_000).step_by(7) {
                let local = Time::from_micros(local);
                let when = clock.when(local).expect("near");
                assert!(clock.at(when) >= local);
                assert!(
                    when == 0 || clock.at(when - 1) < local,
                    "rate {rate}, {local}"
                );
            }
        }
    }
}
