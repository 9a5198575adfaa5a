//! Measures CPU time, memory, disk space and latency.

use std::fs;
use std::path::Path;
use std::time::Duration;

use bts_bench::usage::{Memory, cpu_of, memory_of};

/// Returns the CPU time of all threads of a process so far. Linux reports it in hundredths of a second.
pub(crate) fn cpu_time(pid: u32) -> Duration {
    cpu_of(pid).unwrap_or_default()
}

/// Returns the memory usage of a process, or zeros if the system does not report it.
pub(crate) fn memory(pid: u32) -> Memory {
    memory_of(pid).unwrap_or_default()
}

/// Returns the size of all files in a directory.
pub(crate) fn disk_kib(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let files = files.filter_map(|file| file.metadata().ok());
    files.map(|file| file.len()).sum::<u64>() / 1024
}

pub(crate) fn mib(kib: u64) -> f64 {
    kib as f64 / 1024.0
}

/// Returns p50, p99.9 and the maximum.
pub(crate) fn latency(all: &mut [Duration]) -> [Duration; 3] {
    all.sort_unstable();
    [500, 999, 1000].map(|share| per_mille(all, share))
}

/// Returns the quantile of a sorted list. `share` is in thousandths.
pub(crate) fn per_mille(sorted: &[Duration], share: usize) -> Duration {
    let place = (sorted.len() * share / 1000).min(sorted.len().saturating_sub(1));
    sorted.get(place).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_latency_reports_the_right_quantiles() {
        let mut all: Vec<Duration> = (1..=1000).rev().map(Duration::from_millis).collect();
        let [p50, p999, max] = latency(&mut all).map(|took| took.as_millis());
        assert_eq!([p50, p999, max], [501, 1000, 1000]);
        assert_eq!(latency(&mut []), [Duration::ZERO; 3]);
    }
}
