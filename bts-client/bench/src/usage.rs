//! CPU time and memory of processes, known on Linux only.

use std::fs;
use std::time::Duration;

/// The unit of CPU times in `/proc`.
const TICK: Duration = Duration::from_millis(10);

/// The memory usage of a process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Memory {
    pub resident_kib: u64,
    /// The highest value of `resident_kib` so far.
    pub peak_kib: u64,
}

/// Returns the memory usage of a process.
pub fn memory_of(pid: u32) -> Option<Memory> {
    of_status(&fs::read_to_string(format!("/proc/{pid}/status")).ok()?)
}

/// Returns the CPU time of a process, including threads that have ended.
pub fn cpu_of(pid: u32) -> Option<Duration> {
    of_stat(&fs::read_to_string(format!("/proc/{pid}/stat")).ok()?)
}

pub(crate) fn cpu_of_all(pids: &[u32]) -> Option<Duration> {
    let all: Option<Vec<Duration>> = pids.iter().map(|pid| cpu_of(*pid)).collect();
    all.filter(|all| !all.is_empty())
        .map(|all| all.into_iter().sum())
}

pub(crate) fn cpu_of_this() -> Option<Duration> {
    cpu_of(std::process::id())
}

/// Returns the resident memory of all these processes together, in bytes.
pub(crate) fn memory_of_all(pids: &[u32]) -> Option<u64> {
    let of_process = |pid: &u32| memory_of(*pid)?.resident_kib.checked_mul(1024);
    let all: Option<Vec<u64>> = pids.iter().map(of_process).collect();
    all.filter(|all| !all.is_empty())
        .map(|all| all.into_iter().sum())
}

fn of_status(status: &str) -> Option<Memory> {
    let kib = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        line.split_whitespace().next()?.parse().ok()
    };
    Some(Memory {
        resident_kib: kib("VmRSS:")?,
        peak_kib: kib("VmHWM:").unwrap_or_default(),
    })
}

fn of_stat(stat: &str) -> Option<Duration> {
    // The name of the program may contain spaces and parentheses.
    let (_, after_name) = stat.rsplit_once(')')?;
    let mut fields = after_name.split_whitespace().skip(11);
    let mut ticks = || fields.next()?.parse::<u32>().ok();
    let (user, system) = (ticks()?, ticks()?);
    Some(TICK * user.checked_add(system)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_parses_fields_after_the_program_name() {
        let stat = "17 (a) b) S 1 17 17 0 -1 4194304 1 2 3 4 120 30 7 8 20 0 1 0 5 6";
        assert_eq!(of_stat(stat), Some(Duration::from_millis(1500)));
        assert_eq!(of_stat("17 (a"), None);
        let memory = of_status("VmHWM:\t 20 kB\nVmRSS:\t   12 kB\n").expect("a status");
        assert_eq!((memory.resident_kib, memory.peak_kib), (12, 20));
        assert_eq!(of_status("Name:\ta\n"), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn usage_of_a_missing_process_is_unknown() {
        assert!(cpu_of_this().is_some());
        assert_eq!(cpu_of_all(&[]), None);
        assert_eq!(cpu_of_all(&[std::process::id(), u32::MAX]), None);
    }
}
