//! A temporary directory for the snapshots of a backup, their merge, and its unfinished file. Only its owner may read it.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use bts_core::hash::FileId;
use bts_core::reconfiguration::{FileName, Files, Unreadable};
use tempfile::TempDir;

use super::error::{BackupError, failed};
use crate::mutex::lock;

/// The names of the directories begin so. A killed process leaves its directory behind, and the next backup removes it.
const PREFIX: &str = ".unfinished-backup-";

pub(super) struct Scratch {
    directory: TempDir,
    /// Shows that a process uses the directory. `None` if the system cannot lock directories.
    _lock: Option<File>,
    /// The error of the first write that has failed.
    failure: Mutex<Option<io::Error>>,
}

impl Scratch {
    pub(super) fn beside(path: &Path) -> Result<Self, BackupError> {
        remove_abandoned(directory_of(path));
        let mut builder = tempfile::Builder::new();
        builder.prefix(PREFIX);
        #[cfg(unix)]
        builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
        let directory = builder
            .tempdir_in(directory_of(path))
            .map_err(failed(path))?;
        Ok(Self {
            _lock: try_lock(directory.path()),
            directory,
            failure: Mutex::default(),
        })
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Fails if a write has failed.
    pub(super) fn check(&self) -> Result<(), BackupError> {
        let failure = lock(&self.failure).take();
        failure.map_or(Ok(()), |error| Err(failed(self.directory.path())(error)))
    }

    pub(super) fn read_stored(&self, file: FileId) -> Result<Vec<u8>, BackupError> {
        self.read(file).map_err(|it| self.lost(it))
    }

    pub(super) fn lost(&self, unreadable: Unreadable) -> BackupError {
        failed(self.directory.path())(io::Error::other(unreadable))
    }

    fn path(&self, file: FileId) -> PathBuf {
        let name = FileName::Records(file.hash).to_string();
        self.directory.path().join(name)
    }
}

impl Files for Scratch {
    fn has(&self, file: FileId) -> bool {
        fs::metadata(self.path(file)).is_ok_and(|it| it.len() == file.length)
    }

    fn read(&self, file: FileId) -> Result<Vec<u8>, Unreadable> {
        let bytes = fs::read(self.path(file)).ok();
        let intact = bytes.filter(|it| FileId::of(it) == file);
        intact.ok_or(Unreadable(file))
    }

    fn write(&self, file: FileId, bytes: &[u8]) {
        if !self.has(file)
            && let Err(error) = fs::write(self.path(file), bytes)
        {
            lock(&self.failure).get_or_insert(error);
        }
    }

    /// The files disappear with the directory.
    fn delete(&self, _: FileId) {}
}

fn try_lock(directory: &Path) -> Option<File> {
    let opened = File::open(directory).ok()?;
    opened.try_lock().ok().map(|()| opened)
}

/// A process locks its directory before it writes there. So a directory with files but without a lock is abandoned.
fn remove_abandoned(parent: &Path) {
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        let path = entry.path();
        if entry.file_name().to_string_lossy().starts_with(PREFIX)
            && fs::read_dir(&path).is_ok_and(|mut files| files.next().is_some())
            && let Some(_lock) = try_lock(&path)
            && let Err(error) = fs::remove_dir_all(&path)
        {
            tracing::warn!(%error, "cannot remove {}, which a killed backup has left", path.display());
        }
    }
}

pub(super) fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(all(test, unix))]
mod tests {
    use super::*;

    #[test]
    fn scratch_of_a_killed_backup_is_removed_but_not_that_of_a_running_one() {
        let parent = tempfile::tempdir().expect("a directory");
        let new = || {
            let scratch = Scratch::beside(&parent.path().join("monday.bts")).expect("created");
            scratch.write(FileId::of(b"data"), b"data");
            scratch
        };
        let running = new();
        let abandoned = new().directory.keep();
        let _next = new();
        assert!(running.directory().exists() && !abandoned.exists());
    }
}
