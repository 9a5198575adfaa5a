//! A temporary directory next to the user's files. If a killed process leaves the directory behind,
//! the next process of the same host removes it.
//!
//! NFS keeps the lock of a directory on the host that took it. The name of a scratch directory
//! therefore contains its host and its process.

use std::fs::{self, File};
use std::io;
use std::path::Path;

use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::host;

/// A temporary directory that only its owner may read. The methods and the destructor perform
/// blocking I/O.
#[derive(Debug)]
pub(crate) struct ScratchDirectory {
    directory: TempDir,
    /// A file lock that marks the directory as in use. `None` if the system cannot lock
    /// directories.
    _lock: Option<File>,
}

impl ScratchDirectory {
    /// Creates a directory whose name begins with `prefix`, and removes abandoned directories with
    /// this prefix.
    pub(crate) fn create(parent: &Path, prefix: &str) -> io::Result<Self> {
        remove_abandoned(parent, prefix);
        let prefix = format!("{}{}-", with_host(prefix), host::process_id());
        loop {
            let directory = bts_link::os::private::temporary_dir(parent, &prefix)?;
            let opened = File::open(directory.path()).ok();
            let lock = opened.filter(|opened| opened.lock().is_ok());
            // Before the lock was taken, another process could have removed the directory as
            // abandoned.
            if directory.path().exists() {
                return Ok(Self {
                    directory,
                    _lock: lock,
                });
            }
        }
    }

    pub(crate) fn path(&self) -> &Path {
        self.directory.path()
    }
}

fn try_lock(directory: &Path) -> Option<File> {
    let opened = File::open(directory).ok()?;
    opened.try_lock().ok().map(|()| opened)
}

fn with_host(prefix: &str) -> String {
    let hash = Sha256::digest(host::name());
    format!("{prefix}{}-", bts_link::hex(&hash[..6]))
}

/// Returns whether another process has this id.
fn is_other_process(id: u32) -> bool {
    #[cfg(unix)]
    if let Some(pid) = rustix::process::Pid::from_raw(id.cast_signed().max(0)) {
        let exists = rustix::process::test_kill_process(pid) != Err(rustix::io::Errno::SRCH);
        return exists && id != host::process_id();
    }
    let _ = id;
    false
}

/// Removes this host's directories with this prefix, if their process has ended. The lock protects
/// the directories of this process, and of other PID namespaces.
pub(crate) fn remove_abandoned(parent: &Path, prefix: &str) {
    let prefix = with_host(prefix);
    let process_of = |name: &str| name.strip_prefix(&prefix)?.split_once('-')?.0.parse().ok();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        if (entry.file_name().to_str().and_then(process_of)).is_some_and(|id| !is_other_process(id))
            && entry.file_type().is_ok_and(|kind| kind.is_dir())
            && let Some(_lock) = try_lock(&path)
            && let Err(error) = fs::remove_dir_all(&path)
            && error.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(%error, "cannot remove {}, left behind by a killed process", path.display());
        }
    }
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn scratch_of_a_killed_process_is_removed_but_not_that_of_a_running_one() -> io::Result<()> {
        let parent = tempfile::tempdir()?;
        let new = || {
            let scratch = ScratchDirectory::create(parent.path(), ".part-")?;
            fs::write(scratch.path().join("data"), "").map(|()| scratch)
        };
        let running = new()?;
        let abandoned = new()?.directory.keep();
        let _next = new()?;
        assert!(running.path().exists() && !abandoned.exists());
        Ok(())
    }

    #[test]
    fn unlocked_scratch_of_another_host_or_mount_stays() -> io::Result<()> {
        let parent = tempfile::tempdir()?;
        let names = [".part-000000000000-0-a".into(), with_host(".part-") + "1-a"];
        for name in &names {
            fs::create_dir(parent.path().join(name))?;
        }
        remove_abandoned(parent.path(), ".part-");
        assert_eq!(fs::read_dir(parent.path())?.count(), names.len());
        Ok(())
    }
}
