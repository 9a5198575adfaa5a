//! The clock, the pauses and the next tick of one machine.

use bts_core::time::Time;

use super::clock::Clock;

/// A machine that requests more ticks than this at one instant is stuck. A replica splits long work
/// into many ticks, and these take no virtual time.
const TICKS_AT_ONCE_MAX: u32 = 1000;

/// The clock, the pauses and the next tick of one machine. Values that end in `_us` are virtual
/// time, and [`Time`] is what the machine's clock shows.
#[derive(Debug)]
pub(crate) struct Timing {
    clock: Clock,
    armed_us: Option<u64>,
    stopped_until_us: u64,
    last_tick_us: u64,
    ticks_at_once: u32,
}

/// The treatment of a tick that was planned for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tick {
    /// Pass it to the machine.
    Due,
    /// Drop it, because the machine wants its next tick at another time.
    Stale,
    /// Report the machine, which requests ticks without end.
    Stuck,
}

impl Timing {
    pub(crate) fn new(clock: Clock) -> Self {
        Self {
            clock,
            armed_us: None,
            stopped_until_us: 0,
            last_tick_us: 0,
            ticks_at_once: 0,
        }
    }

    /// Returns what the clock of the machine shows.
    pub(crate) fn local(&self, now_us: u64) -> Time {
        self.clock.at(now_us)
    }

    /// Resets the timing of a machine that restarts. Returns what its clock shows.
    pub(crate) fn restart(&mut self, now_us: u64) -> Time {
        *self = Self::new(self.clock);
        self.local(now_us)
    }

    pub(crate) fn stop_until(&mut self, until_us: u64) {
        // A short pause does not end a longer one that began before.
        self.stopped_until_us = self.stopped_until_us.max(until_us);
    }

    /// Returns when the pause of the machine ends, if it is paused.
    pub(crate) fn postponed(&self, now_us: u64) -> Option<u64> {
        (self.stopped_until_us > now_us).then_some(self.stopped_until_us)
    }

    /// Moves a tick that is due now to the end of the pause.
    pub(crate) fn postpone_tick(&mut self, now_us: u64, until_us: u64) {
        if self.armed_us == Some(now_us) {
            self.armed_us = Some(until_us);
        }
    }

    /// Sets when the machine wants its next tick. Returns when to plan the tick, unless that is
    /// planned already.
    pub(crate) fn arm(&mut self, now_us: u64, deadline: Option<Time>) -> Option<u64> {
        let wanted = deadline
            .and_then(|at| self.clock.when(at))
            .map(|at| at.max(now_us));
        let is_new = wanted != self.armed_us;
        self.armed_us = wanted;
        wanted.filter(|_| is_new)
    }

    /// Decides what to do with a tick that was planned for now.
    pub(crate) fn tick(&mut self, now_us: u64) -> Tick {
        if self.armed_us != Some(now_us) {
            return Tick::Stale;
        }
        self.armed_us = None;
        let again = self.last_tick_us == now_us;
        self.ticks_at_once = if again { self.ticks_at_once + 1 } else { 0 };
        self.last_tick_us = now_us;
        if self.ticks_at_once > TICKS_AT_ONCE_MAX {
            Tick::Stuck
        } else {
            Tick::Due
        }
    }
}
