//! A file system on a loop device, whose power a test can cut. It needs root, `mkfs.ext4` and
//! xfsprogs. The tests of the command also include this file.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

/// The image is sparse, so this costs little.
const BYTES: u64 = 2 << 30;

/// The type of a [`LoopDisk`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileSystem {
    Ext4,
    Xfs,
}

/// A mounted file system. It is unmounted when the handle is dropped.
#[derive(Debug)]
pub(crate) struct LoopDisk {
    mount_point: PathBuf,
    file_system: FileSystem,
    /// Contains the image.
    directory: TempDir,
}

impl LoopDisk {
    /// Mounts a new file system.
    pub(crate) fn mount(at: &Path, file_system: FileSystem) -> io::Result<Self> {
        fs::create_dir_all(at)?;
        let disk = Self {
            mount_point: at.to_owned(),
            file_system,
            directory: tempfile::tempdir()?,
        };
        File::create(disk.image())?.set_len(BYTES)?;
        let program = match file_system {
            FileSystem::Ext4 => "mkfs.ext4",
            FileSystem::Xfs => "mkfs.xfs",
        };
        run(Command::new(program).arg("-q").arg(disk.image()))?;
        disk.mount_image()?;
        Ok(disk)
    }

    /// Shuts the file system down without a flush of its journal. All further I/O fails, and all
    /// that was not synced is lost. Torn sectors and the cache of a drive are not simulated.
    pub(crate) fn cut_power(&self) -> io::Result<()> {
        let mut shutdown = Command::new("xfs_io");
        run(shutdown
            .args(["-x", "-c", "shutdown"])
            .arg(&self.mount_point))
    }

    /// Mounts the file system again after [`cut_power`](Self::cut_power).
    pub(crate) fn restore_power(&self) -> io::Result<()> {
        self.unmount()?;
        // The mount namespace of another test may keep the dead file system alive, and `mount`
        // would reuse it. A copy of the image gets a new loop device.
        let copy = self.directory.path().join("copy");
        run(Command::new("cp")
            .arg("--sparse=always")
            .arg(self.image())
            .arg(&copy))?;
        fs::rename(copy, self.image())?;
        self.mount_image()
    }

    fn mount_image(&self) -> io::Result<()> {
        let options = match self.file_system {
            // Periodic commits of the journal would hide a missing sync.
            FileSystem::Ext4 => "loop,noinit_itable,commit=600",
            FileSystem::Xfs => "loop,nouuid",
        };
        let mut mount = Command::new("mount");
        run(mount
            .args(["-o", options])
            .arg(self.image())
            .arg(&self.mount_point))
    }

    /// Unmounts lazily, because a process may still be ending.
    fn unmount(&self) -> io::Result<()> {
        run(Command::new("umount").arg("-l").arg(&self.mount_point))
    }

    fn image(&self) -> PathBuf {
        self.directory.path().join("image")
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = self.unmount();
    }
}

fn run(command: &mut Command) -> io::Result<()> {
    let why = match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).into_owned(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("{command:?}: {why}")))
}
