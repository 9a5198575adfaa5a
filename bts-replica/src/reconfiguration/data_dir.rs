//! The data directory of a replica.
//!
//! | path | content |
//! |---|---|
//! | (the directory itself) | the store of generation 0 |
//! | `generation-N` | the store of generation N. Its name ends in `.new` until it is complete |
//! | `changes` | the transitions, and the files of the last reconfiguration |

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use bts_core::codec;
use bts_core::hash::{Digest, FileId};
use bts_core::ids::Lsn;
use bts_core::reconfiguration::{
    FileName, FileOp, PART_BYTES, Stored, decode_records, encode_records,
};
use bts_core::supervisor::WriteBatch;

use crate::store::{DiskStore, Store, StoreError, StoreIdentity, delete_files, io_error, sync_dir};

/// An initial state is written to the store in batches of about this many bytes.
const BATCH_BYTES: usize = 1 << 20;
const STORE_PREFIX: &str = "generation-";

#[derive(Clone, Debug)]
pub(crate) struct DataDir(pub(crate) PathBuf);

impl DataDir {
    /// Returns the directory of a generation's store.
    pub(crate) fn store(&self, number: u64) -> PathBuf {
        match number {
            0 => self.0.clone(),
            _ => self.0.join(format!("{STORE_PREFIX}{number}")),
        }
    }

    /// Returns the newest generation that has a store, or 0.
    pub(crate) fn newest_store(&self) -> Result<u64, StoreError> {
        let numbers = numbers_in(&self.0, STORE_PREFIX)?;
        Ok(numbers.last().copied().unwrap_or(0))
    }

    /// Reads the state from which the reconfigurer starts.
    pub(crate) fn stored(&self) -> Result<Stored, StoreError> {
        let numbers = numbers_in(&self.changes(), "transition-")?;
        let transitions = numbers.into_iter().map(FileName::Transition);
        let has_status = self.path(FileName::Status).exists();
        Ok(Stored {
            transitions: transitions
                .map(|name| self.read(name))
                .collect::<Result<_, _>>()?,
            status: has_status
                .then(|| self.read(FileName::Status))
                .transpose()?,
            newest_store: self.newest_store()?,
        })
    }

    /// Executes a file operation, and makes it durable.
    pub(super) fn apply(&self, operation: &FileOp) -> Result<(), StoreError> {
        match operation {
            FileOp::Write(name, bytes) => {
                let written = self.write(*name, bytes);
                written.map_err(io_error(&self.path(*name), "write"))
            }
            FileOp::Delete(name) => match fs::remove_file(self.path(*name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                deleted => deleted.map_err(io_error(&self.path(*name), "delete")),
            },
            FileOp::KeepOnly(hash) => {
                let kept = FileName::Records(*hash).to_string();
                let names = names_in(&self.changes())?.into_iter();
                for name in names.filter(|name| name.starts_with("records-") && *name != kept) {
                    let path = self.changes().join(name);
                    fs::remove_file(&path).map_err(io_error(&path, "delete"))?;
                }
                Ok(())
            }
        }
    }

    /// Returns a part of a snapshot or of an initial state, or no bytes if the file cannot be read.
    pub(super) fn part(&self, file: Digest, offset: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        let read = File::open(self.path(FileName::Records(file))).and_then(|mut file| {
            file.seek(SeekFrom::Start(offset))?;
            file.take(PART_BYTES).read_to_end(&mut bytes)
        });
        read.map(|_| bytes).unwrap_or_default()
    }

    /// Encodes all records of a closed store as a snapshot.
    pub(super) fn snapshot(
        &self,
        number: u64,
        owner: &StoreIdentity,
    ) -> Result<Vec<u8>, StoreError> {
        let (mut store, _) = DiskStore::open(&self.store(number), owner)?;
        let mut file = Vec::new();
        store.replay(&mut |log| file = encode_records(log.map(|(_, record)| record)))?;
        store.close()?;
        Ok(file)
    }

    /// Creates the store of a configuration from its initial state, and deletes the older stores.
    pub(super) fn create_store(
        &self,
        number: u64,
        owner: &StoreIdentity,
        state: &[u8],
    ) -> Result<(), StoreError> {
        let (dir, new) = (self.store(number), self.store(number).with_extension("new"));
        if !dir.exists() {
            remove_dir(&new)?;
            fill(&new, owner, state)?;
            fs::rename(new, &dir).map_err(io_error(&dir, "create"))?;
        }
        sync_dir(&self.0).map_err(io_error(&dir, "create"))?;
        for older in numbers_in(&self.0, STORE_PREFIX)? {
            if older < number {
                remove_dir(&self.store(older))?;
            }
        }
        delete_files(&self.0).map_err(io_error(&self.0, "delete the first store"))
    }

    fn write(&self, name: FileName, bytes: &[u8]) -> io::Result<()> {
        if !self.changes().exists() {
            fs::create_dir_all(self.changes())?;
            sync_dir(&self.0)?;
        }
        let new = self.changes().join("unfinished");
        let mut file = File::create(&new)?;
        file.write_all(bytes)?;
        // Snapshots and initial states need no checksum at the end, because their file names contain their hash.
        if !matches!(name, FileName::Records(_)) {
            file.write_all(&FileId::of(bytes).hash.0)?;
        }
        file.sync_all()?;
        fs::rename(new, self.path(name))?;
        sync_dir(&self.changes())
    }

    fn read<T: codec::Payload>(&self, name: FileName) -> Result<T, StoreError> {
        let path = self.path(name);
        let bytes = fs::read(&path).map_err(io_error(&path, "read"))?;
        let intact = bytes
            .split_last_chunk()
            .filter(|(body, hash)| FileId::of(body).hash.0 == **hash);
        let value = intact.and_then(|(body, _)| codec::decode_peer(body).ok());
        let what = "it was changed after the replica had written it".into();
        value.ok_or(StoreError::Damaged { path, what })
    }

    fn path(&self, name: FileName) -> PathBuf {
        self.changes().join(name.to_string())
    }

    fn changes(&self) -> PathBuf {
        self.0.join("changes")
    }
}

/// Creates a store with these records.
fn fill(dir: &Path, owner: &StoreIdentity, state: &[u8]) -> Result<(), StoreError> {
    let (mut store, _) = DiskStore::open(dir, owner)?;
    store.replay(&mut |log| log.for_each(drop))?;
    let mut batch = WriteBatch::default();
    for (lsn, record) in (1..).map(Lsn).zip(decode_records(state)) {
        let (record, bytes) = record.map_err(|error| StoreError::Other(error.to_string()))?;
        batch.records.push((lsn, record));
        batch.bytes += bytes.len();
        if batch.bytes >= BATCH_BYTES {
            store.write(std::mem::take(&mut batch))?;
        }
    }
    store.write(batch)?;
    store.close()
}

fn remove_dir(dir: &Path) -> Result<(), StoreError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(io_error(dir, "delete")(error))
        }
        _ => Ok(()),
    }
}

/// Returns the numbers that follow `prefix` in the names in a directory, in ascending order.
fn numbers_in(dir: &Path, prefix: &str) -> Result<Vec<u64>, StoreError> {
    let number = |name: &String| name.strip_prefix(prefix)?.parse().ok();
    let mut numbers: Vec<u64> = names_in(dir)?.iter().filter_map(number).collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the names in a directory. There are none if it does not exist.
fn names_in(dir: &Path) -> Result<Vec<String>, StoreError> {
    if !dir.is_dir() {
        return Ok(Vec::new());
    }
    let name = |entry: io::Result<fs::DirEntry>| Ok(entry?.file_name().to_string_lossy().into());
    let names = fs::read_dir(dir).and_then(|entries| entries.map(name).collect());
    names.map_err(io_error(dir, "read"))
}
