//! Memory usage and memory limits of this process.

use std::fs::read_to_string;
use std::path::Path;

/// Works like [`host_memory`], but includes resource limits. Some batch systems state the memory of
/// a job only there.
pub fn process_limit() -> Option<u64> {
    #[cfg(target_os = "linux")]
    {
        use rustix::process::{Resource, getrlimit};
        let limits = [Resource::Rss, Resource::As].map(|resource| getrlimit(resource).current);
        limits.into_iter().chain([host_memory()]).flatten().min()
    }
    #[cfg(not(target_os = "linux"))]
    None
}

/// Returns the resident memory of this process, in bytes.
pub fn resident_memory() -> Option<u64> {
    bytes_in("/proc/self/status", "VmRSS:")
}

/// Returns the resident memory that the kernel cannot reclaim, in bytes.
pub(super) fn anonymous_memory() -> Option<u64> {
    bytes_in("/proc/self/status", "RssAnon:")
}

/// Returns the host's memory in bytes, or the cgroup limit of a container or service if that is
/// lower.
pub fn host_memory() -> Option<u64> {
    let host = bytes_in("/proc/meminfo", "MemTotal:")?;
    let groups = read_to_string("/proc/self/cgroup").unwrap_or_default();
    let limit = group_limit(Path::new("/sys/fs/cgroup"), &groups);
    Some(host.min(limit.unwrap_or(u64::MAX)))
}

/// Reads a line such as "MemTotal:       24589940 kB".
fn bytes_in(file: &str, label: &str) -> Option<u64> {
    let text = read_to_string(file).ok()?;
    let (_, rest) = text.split_once(label)?;
    let kib: u64 = rest.split_whitespace().next()?.parse().ok()?;
    Some(kib * 1024)
}

/// Returns the lowest limit of these control groups and their ancestors, in version 1 or 2. Each
/// line of `groups` has the form `ID:CONTROLLERS:PATH`.
fn group_limit(root: &Path, groups: &str) -> Option<u64> {
    let paths = groups.lines().filter_map(|line| line.splitn(3, ':').nth(2));
    let ancestors = paths.flat_map(|path| Path::new(path.trim_start_matches('/')).ancestors());
    let files = ancestors.flat_map(|group| {
        [
            root.join(group).join("memory.max"),
            root.join("memory")
                .join(group)
                .join("memory.limit_in_bytes"),
        ]
    });
    // Without a limit, a file says "max", or is missing.
    files
        .filter_map(|file| read_to_string(file).ok()?.trim().parse().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use std::{fs, io};

    use super::*;

    #[test]
    fn memory_limit_is_the_lowest_of_a_group_and_its_ancestors() -> io::Result<()> {
        let root = tempfile::tempdir()?;
        let root = root.path();
        fs::create_dir_all(root.join("slice/service"))?;
        fs::create_dir_all(root.join("memory"))?;
        fs::write(root.join("slice/service/memory.max"), "max\n")?;
        fs::write(root.join("slice/memory.max"), "500\n")?;
        assert_eq!(group_limit(root, "0::/slice/service\n"), Some(500));
        fs::write(root.join("memory/memory.limit_in_bytes"), "700\n")?;
        assert_eq!(group_limit(root, "4:memory:/docker/a\n"), Some(700));
        Ok(())
    }
}
