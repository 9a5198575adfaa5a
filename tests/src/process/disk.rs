//! A small disk, which a replica fills soon.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A file system in memory. It is unmounted when the handle is dropped.
#[derive(Debug)]
pub(super) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Mounts a disk of this many MiB. Returns `None` if this process may not mount.
    pub(super) fn mount(at: &Path, mib: u32) -> Option<Self> {
        fs::create_dir_all(at).expect("a writable directory");
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "bts-test"])
            .arg(at)
            .output();
        let is_mounted = mounted.is_ok_and(|mounted| mounted.status.success());
        is_mounted.then(|| Self(at.to_owned()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmounts lazily, because the replica may still be ending.
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}
