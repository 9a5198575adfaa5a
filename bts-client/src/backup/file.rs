//! The format of a backup: a first line, *blocks*, and the SHA-256 hash of everything before it.
//!
//! A block is a length of 8 bytes, little-endian, and that many bytes. The first block is the [`Header`]. A [`Record`] for each
//! entry follows, and then an end record. Each large value has its own block after the record of its entry. The entries of a
//! space are adjacent, and the values of a log are in order.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use bts_core::codec;
use bts_core::ids::{ClusterId, PublicKey};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tempfile::NamedTempFile;

use super::entry::{Entry, without_bytes};
use super::outcome::BackupError;
use crate::large::reference::bytes_of;
use crate::tuple::Field;

/// The first line. Its number changes with the format.
const FIRST_LINE: &[u8] = b"BTS backup 2\n";
const CHECKSUM_BYTES: u64 = 32;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) cluster: ClusterId,
    /// The client that made the backup.
    pub(super) creator: PublicKey,
    /// The names of the clients in the cluster file.
    pub(super) names: BTreeMap<String, PublicKey>,
    /// When the backup began, in milliseconds since 1970. This time gives each backup its own checksum.
    pub(super) began_ms: u64,
}

#[derive(Serialize, Deserialize)]
enum Record {
    Entry(Box<Entry>),
    End { is_complete: bool },
}

/// Writes a backup under a temporary name. Dropping the writer deletes the file.
pub(super) struct Writer {
    path: PathBuf,
    file: BufWriter<NamedTempFile>,
    hash: Sha256,
}

impl Writer {
    pub(super) fn create(path: &Path, header: &Header) -> Result<Self, BackupError> {
        if path.symlink_metadata().is_ok() {
            return Err(BackupError::Exists(path.into()));
        }
        // The file gets the mode 0600.
        let file = NamedTempFile::with_prefix_in(".bts-backup-", directory_of(path));
        let mut writer = Self {
            path: path.into(),
            file: BufWriter::new(file.map_err(failed(path))?),
            hash: Sha256::new(),
        };
        writer.bytes(FIRST_LINE)?;
        writer.block(&codec::encode(header))?;
        Ok(writer)
    }

    pub(super) fn add(&mut self, mut entry: Entry) -> Result<(), BackupError> {
        let mut values = Vec::new();
        for position in &entry.large {
            let field = &mut entry.tuple.0[*position];
            values.push(std::mem::replace(field, without_bytes(field)));
        }
        self.block(&codec::encode(&Record::Entry(Box::new(entry))))?;
        values.iter().try_for_each(|it| self.block(bytes_of(it)))
    }

    /// Makes the file durable, and then gives it its final name.
    pub(super) fn finish(mut self, is_complete: bool) -> Result<(), BackupError> {
        self.block(&codec::encode(&Record::End { is_complete }))?;
        self.bytes(&self.hash.clone().finalize())?;
        let publish = || {
            let file = self.file.into_inner()?;
            file.as_file().sync_all()?;
            file.persist_noclobber(&self.path)?;
            #[cfg(unix)]
            File::open(directory_of(&self.path))?.sync_all()?;
            Ok(())
        };
        publish().map_err(failed(&self.path))
    }

    fn block(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.bytes(&(bytes.len() as u64).to_le_bytes())?;
        self.bytes(bytes)
    }

    fn bytes(&mut self, bytes: &[u8]) -> Result<(), BackupError> {
        self.hash.update(bytes);
        self.file.write_all(bytes).map_err(failed(&self.path))
    }
}

/// Reads a backup after verifying its checksum.
pub(super) struct Reader {
    path: PathBuf,
    file: BufReader<File>,
    pub(super) checksum: [u8; 32],
    /// Whether the backup was made without problems. Valid only after `next` has returned `None`.
    pub(super) is_complete: bool,
}

impl Reader {
    /// Verifies the checksum of the whole file, and reads its header.
    pub(super) fn open(path: &Path) -> Result<(Self, Header), BackupError> {
        let mut reader = Self {
            path: path.into(),
            file: BufReader::new(File::open(path).map_err(failed(path))?),
            checksum: [0; 32],
            is_complete: false,
        };
        if reader.read_up_to(FIRST_LINE.len() as u64)? != FIRST_LINE {
            return Err(
                reader.damaged("it is not a backup, or another version of `bts` has written it")
            );
        }
        reader.checksum = reader.hash_contents().map_err(failed(path))?;
        if reader.read_up_to(CHECKSUM_BYTES)? != reader.checksum {
            return Err(reader.damaged("it is truncated or damaged: its checksum is wrong"));
        }
        reader.seek(FIRST_LINE.len() as u64)?;
        let header = reader.decode()?;
        Ok((reader, header))
    }

    /// Returns the next entry, or `None` at the end.
    pub(super) fn next(&mut self) -> Result<Option<Entry>, BackupError> {
        let mut entry = match self.decode()? {
            Record::Entry(entry) => *entry,
            Record::End { is_complete } => {
                self.is_complete = is_complete;
                return Ok(None);
            }
        };
        for position in &entry.large {
            match (entry.tuple.0.get_mut(*position), self.block()?) {
                (Some(Field::Bytes(bytes)), value) => *bytes = value,
                (Some(Field::Text(text)), value) => {
                    *text = String::from_utf8(value).map_err(|error| self.damaged(error))?;
                }
                _ => return Err(self.damaged("a large value has no field")),
            }
        }
        Ok(Some(entry))
    }

    pub(super) fn position(&mut self) -> Result<u64, BackupError> {
        self.file.stream_position().map_err(failed(&self.path))
    }

    pub(super) fn seek(&mut self, position: u64) -> Result<(), BackupError> {
        let sought = self.file.seek(SeekFrom::Start(position));
        sought.map(drop).map_err(failed(&self.path))
    }

    /// Hashes the file up to its checksum.
    fn hash_contents(&mut self) -> io::Result<[u8; 32]> {
        let length = self.file.get_ref().metadata()?.len();
        self.file.rewind()?;
        let mut contents = (&mut self.file).take(length.saturating_sub(CHECKSUM_BYTES));
        let mut hash = Sha256::new();
        loop {
            let part = contents.fill_buf()?;
            hash.update(part);
            match part.len() {
                0 => return Ok(hash.finalize().into()),
                length => contents.consume(length),
            }
        }
    }

    fn decode<T: DeserializeOwned>(&mut self) -> Result<T, BackupError> {
        codec::decode_peer(&self.block()?).map_err(|error| self.damaged(error))
    }

    fn block(&mut self) -> Result<Vec<u8>, BackupError> {
        let length = self.read_up_to(8)?.try_into().map(u64::from_le_bytes);
        let length = length.map_err(|_| self.damaged("it ends too early"))?;
        let block = self.read_up_to(length)?;
        match block.len() as u64 == length {
            true => Ok(block),
            false => Err(self.damaged("it ends too early")),
        }
    }

    /// Reads this many bytes, or the rest of the file if that is shorter.
    fn read_up_to(&mut self, length: u64) -> Result<Vec<u8>, BackupError> {
        let mut bytes = Vec::new();
        let read = (&mut self.file).take(length).read_to_end(&mut bytes);
        read.map(|_| bytes).map_err(failed(&self.path))
    }

    fn damaged(&self, reason: impl ToString) -> BackupError {
        BackupError::Damaged {
            path: self.path.clone(),
            reason: reason.to_string(),
        }
    }
}

pub(super) fn failed(path: &Path) -> impl Fn(io::Error) -> BackupError {
    move |source| BackupError::File {
        path: path.into(),
        source,
    }
}

fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use bts_core::ids::{Seq, Session, SpaceName, VersionId};

    use super::*;
    use crate::tuple::Tuple;

    const CREATOR: PublicKey = PublicKey([1; 32]);

    fn begin(path: &Path) -> Result<Writer, BackupError> {
        let header = Header {
            cluster: ClusterId([2; 32]),
            creator: CREATOR,
            names: [("ann".into(), CREATOR)].into(),
            began_ms: 3,
        };
        Writer::create(path, &header)
    }

    fn tuple() -> Tuple {
        Tuple(vec![7.into(), "large".into()])
    }

    fn write(path: &Path) -> Vec<u8> {
        let space = SpaceName::new("jobs").expect("a name");
        let id = VersionId::written(space, CREATOR, Session(1), Seq(1));
        let mut entry = Entry::new(&id, CREATOR, tuple().into());
        entry.large = vec![1];
        let mut writer = begin(path).expect("a new file");
        writer.add(entry).expect("free disk space");
        writer.finish(true).expect("free disk space");
        std::fs::read(path).expect("it was just written")
    }

    /// Old backups must stay readable. If this hash changes, the first line needs a new number.
    #[test]
    fn backup_file_keeps_its_format() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("backup");
        write(&path);
        let (mut reader, _) = Reader::open(&path).expect("it is intact");
        assert_eq!(bts_link::hex(&reader.checksum[..8]), "eb132038f110f49b");
        let mut next = || reader.next().expect("intact").map(|it| it.tuple);
        assert_eq!([next(), next()], [Some(tuple()), None]);
    }

    #[test]
    fn backup_file_with_any_byte_changed_or_cut_off_is_refused() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("backup");
        let intact = write(&path);
        for at in 0..intact.len() {
            let mut changed = intact.clone();
            changed[at] ^= 1;
            for bytes in [&changed, &intact[..at]] {
                std::fs::write(&path, bytes).expect("free disk space");
                let opened = Reader::open(&path);
                assert!(matches!(opened, Err(BackupError::Damaged { .. })), "{at}");
            }
        }
    }

    #[test]
    fn backup_file_appears_only_when_it_is_finished_and_replaces_nothing() {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("backup");
        let slower = begin(&path).expect("a new file");
        assert!(!path.exists());
        let first = write(&path);
        assert!(slower.finish(true).is_err());
        assert!(matches!(begin(&path), Err(BackupError::Exists(_))));
        assert_eq!(std::fs::read(&path).ok(), Some(first));
        assert_eq!(directory.path().read_dir().expect("a directory").count(), 1);
    }
}
