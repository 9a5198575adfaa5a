//! The resident memory of this process, known on Linux only.

use std::time::{Duration, Instant};

/// How long a measurement is reused. Any client can request a status report, so creating one must be cheap.
const AGE_MAX: Duration = Duration::from_secs(1);

/// The last measurement, and its time.
#[derive(Debug, Default)]
pub(crate) struct ResidentMemory(Option<(Instant, Option<u64>)>);

impl ResidentMemory {
    /// Returns a recent measurement.
    pub(crate) fn bytes(&mut self) -> Option<u64> {
        self.0.take_if(|(at, _)| at.elapsed() > AGE_MAX);
        self.0.get_or_insert_with(|| (Instant::now(), measure())).1
    }
}

/// Returns the current resident memory in bytes.
pub(crate) fn measure() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    // "VmRSS:      12288 kB"
    let (_, rest) = status.split_once("VmRSS:")?;
    let kib: u64 = rest.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}
