//! Measures CPU time, memory, disk space and latency.

use std::fs;
use std::path::Path;
use std::time::Duration;

use bts_bench::usage::{Memory, cpu_of, memory_of};

/// Returns the CPU time of all threads of a process so far. Linux reports it in hundredths of a
/// second.
pub(crate) fn cpu_time(pid: u32) -> Duration {
    cpu_of(pid).unwrap_or_default()
}

/// Returns the memory usage of a process, or zeros if the system does not report it.
pub(crate) fn memory(pid: u32) -> Memory {
    memory_of(pid).unwrap_or_default()
}

/// Returns the most memory that a process has used since the last call for it, or zero if the
/// system does not report it.
pub(crate) fn take_peak_kib(pid: u32) -> u64 {
    let peak_kib = memory(pid).peak_kib;
    // Resets the peak to the current size; see proc_pid_clear_refs(5).
    let _ = fs::write(format!("/proc/{pid}/clear_refs"), "5");
    peak_kib
}

/// Returns the size of all files in and below a directory.
pub(crate) fn disk_kib(directory: &Path) -> u64 {
    bytes_in(directory) / 1024
}

fn bytes_in(directory: &Path) -> u64 {
    let files = fs::read_dir(directory).into_iter().flatten().flatten();
    let bytes = |file: fs::DirEntry| match file.metadata() {
        Ok(metadata) if metadata.is_dir() => bytes_in(&file.path()),
        Ok(metadata) => metadata.len(),
        Err(_) => 0,
    };
    files.map(bytes).sum()
}

pub(crate) fn mib(kib: u64) -> f64 {
    kib as f64 / 1024.0
}

/// Describes the number of operations that took these times, and their quantiles.
pub(crate) fn latency(mut took: Vec<Duration>) -> String {
    took.sort_unstable();
    let count = took.len();
    let [p50, p99, p999, max] = [500, 990, 999, 1000].map(|per_mille| {
        let place = (count * per_mille / 1000).min(count.saturating_sub(1));
        took.get(place).copied().unwrap_or_default()
    });
    format!("{count} operations, p50 {p50:.1?}, p99 {p99:.1?}, p99.9 {p999:.1?}, max {max:.1?}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn usage_peak_that_has_passed_is_reported_once() {
        drop(std::hint::black_box(vec![1u8; 256 << 20]));
        let first = mib(take_peak_kib(std::process::id()));
        let second = mib(take_peak_kib(std::process::id()));
        assert!(first > second + 128.0, "{first} MiB, then {second} MiB");
    }

    #[test]
    fn usage_latency_reports_the_right_quantiles() {
        assert_eq!(
            latency((1..=1000).rev().map(Duration::from_millis).collect()),
            "1000 operations, p50 501.0ms, p99 991.0ms, p99.9 1.0s, max 1.0s"
        );
        assert!(latency(Vec::new()).ends_with("max 0.0ns"));
    }
}
