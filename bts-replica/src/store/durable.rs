//! The durable part of a running replica's write-ahead log, which another thread reads again to
//! find damage.

use std::ops::ControlFlow;
use std::sync::{Mutex, MutexGuard, PoisonError};

use super::StoreError;
use super::format::{FrameHash, SegmentId, State};
use super::frame::{FILE_HEADER_BYTES, Salt, header};
use super::segments::WalDir;

/// What the store shares with the scrub and the monitor.
#[derive(Debug)]
pub(crate) struct DurableLog {
    wal_dir: WalDir,
    salt: Salt,
    extents: Mutex<Vec<Extent>>,
    damage: Mutex<Option<String>>,
}

/// The durable frames of one file. They never change while the log lists the file.
#[derive(Clone, Copy, Debug)]
struct Extent {
    file: SegmentId,
    end: u64,
    /// The hash of the last frame.
    hash: FrameHash,
}

/// Is called after each part that was read, with its length in bytes. It may wait, or end the
/// reading.
pub(crate) type Pace<'a> = &'a mut dyn FnMut(u64) -> ControlFlow<()>;

impl DurableLog {
    pub(super) fn new(wal_dir: WalDir, salt: Salt, state: &State) -> Self {
        let log = Self {
            wal_dir,
            salt,
            extents: Mutex::default(),
            damage: Mutex::default(),
        };
        log.follow(state);
        log
    }

    /// Notes the state after a batch. The store must call this before it deletes or reuses a file.
    pub(super) fn follow(&self, state: &State) {
        let complete = state.complete_files.iter().map(|complete| Extent {
            file: complete.file,
            end: complete.end,
            hash: complete.hash,
        });
        let tail = Extent {
            file: state.tail.file,
            end: state.tail.end,
            hash: state.hash,
        };
        let has_batch = tail.end > FILE_HEADER_BYTES as u64;
        let mut extents = lock(&self.extents);
        extents.clear();
        extents.extend(complete.chain(has_batch.then_some(tail)));
    }

    /// Reads all durable frames from the disk, past the page cache. Returns early without an error
    /// if `pace` says so.
    pub(crate) fn verify(&self, pace: Pace<'_>) -> Result<(), StoreError> {
        let extents = lock(&self.extents).clone();
        let is_listed = |file| lock(&self.extents).iter().any(|extent| extent.file == file);
        for extent in extents {
            match self.verify_file(extent, pace) {
                Ok(ControlFlow::Break(())) => break,
                // A compaction may have replaced the file meanwhile.
                Err(error) if is_listed(extent.file) => return Err(error),
                Ok(ControlFlow::Continue(())) | Err(_) => {}
            }
        }
        Ok(())
    }

    /// Returns whether a restart, or a peer that needs the initial state, would meet damage in the
    /// data directory.
    pub(crate) fn is_damaged(&self) -> bool {
        lock(&self.damage).is_some()
    }

    /// Notes the damage that was found last, or that a whole pass has found none.
    pub(crate) fn set_damage(&self, found: Option<&StoreError>) {
        let found = found.map(StoreError::without_advice);
        let known = std::mem::replace(&mut *lock(&self.damage), found.clone());
        match found {
            _ if found == known => {}
            Some(damage) => tracing::error!("the data directory is damaged: {damage}"),
            None => tracing::info!("the data directory has no damage any more"),
        }
    }

    fn verify_file(&self, extent: Extent, pace: Pace<'_>) -> Result<ControlFlow<()>, StoreError> {
        let Extent { file, end, hash } = extent;
        let unreadable = self.wal_dir.error(file, "read");
        let mut reader = self.wal_dir.reader(file, self.salt)?;
        reader.evict();
        if reader.header().map_err(unreadable.clone())? != Some(header(&self.salt)) {
            return Err(self.wal_dir.damaged(file, "its header is damaged"));
        }
        while reader.at() < end {
            let at = reader.at();
            let frame = reader.read().map_err(unreadable.clone())?;
            let Some(frame) = frame.filter(|frame| frame.end < end || frame.hash == hash) else {
                return Err(self
                    .wal_dir
                    .damaged(file, format!("the batch at byte {at} is damaged")));
            };
            if pace(frame.end - at).is_break() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(ControlFlow::Continue(()))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
