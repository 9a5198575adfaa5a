//! The lock file of a store's directory, and the clean-shutdown marker `closed`. A data directory
//! also has the file `version`, which gives the format of all other files.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};

use bts_core::codec::{self, DATA_VERSION};
use bts_core::format23;
use bts_core::reconfiguration::StartError;
use bts_link::data_dir::{VERSION, other_file, write_atomically};
use bts_link::os::durable::{self, Visibility};
use serde::{Deserialize, Serialize};

use super::StoreError;
use super::directory::read_uncached;
use super::format::{FrameHash, State};
use super::frame::digest;

pub(crate) const PROCESS_LOCK: &str = "process.lock";
const CLOSED: &str = "closed";

/// A directory that this process has locked.
#[derive(Debug)]
pub(crate) struct LockedDir {
    path: PathBuf,
    /// The system releases the lock when the process ends.
    lock: File,
}

/// What a usable data directory contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Contents {
    Nothing,
    Data,
}

/// The state of a write-ahead log when it was closed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Closed {
    pub(super) batches: u64,
    /// The hash of the last batch, which covers all earlier batches.
    pub(super) hash: FrameHash,
}

impl Closed {
    pub(super) fn of(state: &State) -> Self {
        Self {
            batches: state.batches,
            hash: state.hash,
        }
    }

    /// Returns the state in which the log in a directory was closed, or `None` if it was not
    /// closed.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, StoreError> {
        let path = dir.join(CLOSED);
        let bytes = match fs::read(&path) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(io_error(&path, "read")(error)),
        };
        match Self::decode(&bytes) {
            Some(closed) => Ok(Some(closed)),
            None => {
                let what = "the file was modified after the replica wrote it".into();
                Err(StoreError::Damaged { path, what })
            }
        }
    }

    /// Fails if the log in a directory has changed since it was closed.
    pub(super) fn check(
        closed: Option<&Self>,
        state: &State,
        dir: &Path,
    ) -> Result<(), StoreError> {
        if closed.is_none_or(|closed| *closed == Self::of(state)) {
            return Ok(());
        }
        Err(StoreError::Damaged {
            path: dir.join(state.tail.file.to_string()),
            what: "the log changed after the replica stopped: it is an older copy, or was edited"
                .into(),
        })
    }

    /// Encodes the state, preceded by a checksum that reveals accidental changes.
    fn encode(&self) -> Vec<u8> {
        let body = codec::encode(self);
        [&digest(&[b"closed", &body]), &*body].concat()
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let (hash, body) = bytes.split_first_chunk::<16>()?;
        let is_intact = *hash == digest(&[b"closed", body]);
        is_intact.then(|| codec::decode_peer(body).ok()).flatten()
    }
}

/// Unlocks explicitly. Closing the file is not enough, because a child process that another thread
/// is spawning has a copy of the file descriptor, which would keep the lock.
impl Drop for LockedDir {
    fn drop(&mut self) {
        let _ = self.lock.unlock();
    }
}

impl LockedDir {
    /// Creates the directory if necessary, and locks it.
    pub(super) fn create_and_lock(path: &Path) -> Result<Self, StoreError> {
        let created = durable::create_dir_all(path, Visibility::Secret);
        created.map_err(io_error(path, "create the directory"))?;
        Self::lock(path)
    }

    /// Locks a data directory against other replicas, and restricts its permissions to this user.
    /// This lock is separate from the lock of a store, because a replica has no open store during a
    /// configuration change. Modifies the directory only if it is a data directory of this version.
    pub(crate) fn for_process(path: &Path) -> Result<Self, StoreError> {
        let exists = path.try_exists().map_err(io_error(path, "read"))?;
        if !exists || check_version(path)? == Contents::Nothing {
            return Err(StoreError::unfit(path, StartError::NoData));
        }
        bts_link::os::private::restrict(path).map_err(io_error(path, "use"))?;
        Self::lock_file(path, path.join(PROCESS_LOCK))
    }

    /// Takes a shared lock, which keeps replicas out of a data directory while the result exists.
    /// Writes nothing. A copy of a directory may have no lock file.
    pub(crate) fn for_reading(path: &Path) -> Result<Option<File>, StoreError> {
        let name = path.join(PROCESS_LOCK);
        let Ok(mut lock) = File::open(&name) else {
            return Ok(None);
        };
        let tried = lock.try_lock_shared();
        check_locked(tried, &mut lock, name).map(|()| Some(lock))
    }

    /// Probes the disk: rewrites and syncs the lock file of [`Self::for_process`]. This takes as
    /// long as one disk write.
    pub(crate) fn probe(path: &Path) -> io::Result<()> {
        let mut lock = File::options().write(true).open(path.join(PROCESS_LOCK))?;
        write!(lock, "{}", std::process::id())?;
        lock.sync_data()
    }

    /// Locks an existing directory.
    pub(super) fn lock(path: &Path) -> Result<Self, StoreError> {
        Self::lock_file(path, path.join("lock"))
    }

    fn lock_file(path: &Path, name: PathBuf) -> Result<Self, StoreError> {
        let mut options = File::options();
        let options = options.read(true).write(true).create(true).truncate(false);
        let mut lock = options
            .open(&name)
            .map_err(io_error(&name, "open the lock"))?;
        let tried = lock.try_lock();
        check_locked(tried, &mut lock, name)?;
        // Tells other processes which process has the lock. The lock works even if this fails.
        let _ = lock.rewind().and_then(|()| lock.set_len(0));
        let _ = write!(lock, "{}", std::process::id());
        Ok(Self {
            path: path.to_owned(),
            lock,
        })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Writes the clean-shutdown marker. `None` deletes the marker, before the log is used again.
    pub(super) fn set_closed(&self, closed: Option<&Closed>) -> Result<(), StoreError> {
        let path = self.path.join(CLOSED);
        let done = match closed {
            Some(closed) => write_atomically(&path, &closed.encode()),
            None => durable::remove_file(&path),
        };
        done.map_err(io_error(&path, "write the state of the write-ahead log"))
    }
}

/// Converts the result of an attempt to lock the file with this path.
fn check_locked(
    tried: Result<(), TryLockError>,
    lock: &mut File,
    path: PathBuf,
) -> Result<(), StoreError> {
    match tried {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => {
            let mut by = String::new();
            let _ = lock.read_to_string(&mut by);
            if by.is_empty() {
                by = "(unknown)".into();
            }
            Err(StoreError::Busy { path, by })
        }
        Err(TryLockError::Error(source)) => Err(io_error(&path, "lock")(source)),
    }
}

/// Returns whether a replica has used a directory, whose version is now missing or damaged.
pub(crate) fn has_lost_version(dir: &Path) -> bool {
    let text = fs::read_to_string(dir.join(VERSION)).unwrap_or_default();
    text.trim().parse::<u16>().is_err() && dir.join(PROCESS_LOCK).exists()
}

/// Fails if a data directory has data of another version, or is not empty before its first use.
/// Does not modify the directory.
pub(crate) fn check_version(dir: &Path) -> Result<Contents, StoreError> {
    let file = dir.join(VERSION);
    let unknown = |what: &str| {
        format!(
            "{what} `{VERSION}`, but this program reads version {DATA_VERSION}. Nothing was changed. Use the release of BTS that wrote it"
        )
    };
    let found = match read_uncached(&file) {
        Ok(text) => match String::from_utf8_lossy(&text).trim().parse::<u16>() {
            Ok(version) if version == format23::current_version() => return Ok(Contents::Data),
            Ok(other) => format23::refusal(other),
            Err(_) => unknown("no number in its file"),
        },
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(io_error(&file, "read")(error));
        }
        // The version file is durable before the first lock file is created.
        Err(_) if dir.join(PROCESS_LOCK).exists() => unknown("data without a file"),
        Err(_) => return check_is_unused(dir).map(|()| Contents::Nothing),
    };
    let path = dir.to_owned();
    Err(StoreError::Version { path, found })
}

/// Fails if a directory contains foreign files.
fn check_is_unused(dir: &Path) -> Result<(), StoreError> {
    let path = dir.to_owned();
    match other_file(dir).map_err(io_error(dir, "read"))? {
        Some(name) => Err(StoreError::NotADataDir { path, name }),
        None => Ok(()),
    }
}

/// Returns a function that converts an I/O error of a file.
pub(crate) fn io_error(
    path: &Path,
    doing: &'static str,
) -> impl FnOnce(io::Error) -> StoreError + use<> {
    let path = path.to_owned();
    move |source| {
        if super::error::is_full(&source) {
            return StoreError::Full { path, source };
        }
        StoreError::Io {
            path,
            doing,
            source,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_ends_although_a_child_has_a_copy_of_its_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let locked = LockedDir::lock(directory.path()).expect("it is free");
        let _of_child = locked.lock.try_clone().expect("a descriptor");
        drop(locked);
        LockedDir::lock(directory.path()).expect("it is free again");
    }

    #[cfg(unix)]
    #[test]
    fn existing_data_directory_becomes_private() -> io::Result<()> {
        use std::os::unix::fs::{MetadataExt, PermissionsExt};

        let directory = tempfile::tempdir()?;
        fs::set_permissions(directory.path(), fs::Permissions::from_mode(0o755))?;
        let first_start = bts_core::reconfiguration::Preparation::FirstStart;
        bts_link::data_dir::prepare(directory.path(), first_start)?;
        LockedDir::for_process(directory.path()).expect("it is free");
        assert_eq!(fs::metadata(directory.path())?.mode() & 0o777, 0o700);
        Ok(())
    }
}
