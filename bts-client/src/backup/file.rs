//! The backup file format: a line that names the format, followed by parts. Each part consists of
//! its hash (32 bytes), its length (8 bytes, big-endian) and its bytes. The first part is the
//! header. The large values follow, each with its name in place of a hash, and then the manifest
//! and the chunks of an initial state. The part of a lost value that the operator has omitted is
//! empty. A rescue from too few directories adds the part [`INCOMPLETE_MARKER`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use bts_core::codec;
use bts_core::file::{Block, Chain, FileRef, LINK_BYTES};
use bts_core::format23::current_version;
use bts_core::hash::{Digest, FileId};
use bts_core::reconfiguration::{Files, Manifest, Unreadable};
use bts_link::cluster::Cluster;
use bts_link::os::durable::{Existing, NewFile, Visibility};
use bts_link::toml_file::TomlFile;

use super::error::{BackupError, failed};
use super::lost::{LostFile, describe, stored_files};
use super::scratch::Scratch;

/// When the backup was made, in milliseconds since 1970, and the cluster file whose genesis names
/// the state.
type Header = (u64, String);

/// The prefix of the first line of a backup, in all versions. The version number follows.
const TITLE: &str = "BTS backup ";
const FIRST_LINE_BYTES_MAX: u64 = 32;
const INCOMPLETE_MARKER: &[u8] = b"may lack writes";

/// What a backup does if files are lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IfLost {
    /// Fail with [`BackupError::FilesLost`].
    #[default]
    Fail,
    /// Save everything else. After a restore, the tuples that refer to the lost files are
    /// unreadable.
    Omit,
}

/// A backup that was written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Saved {
    /// The size of the backup file.
    pub bytes: u64,
    /// The files that are missing from the backup, because of [`IfLost::Omit`].
    pub omitted: Vec<LostFile>,
}

/// Writes a backup atomically: the file gets its final name when it is complete. Only the owner may
/// read the file.
pub(super) struct Writer {
    new: NewFile,
    path: PathBuf,
}

impl Writer {
    pub(super) fn create(path: &Path, scratch: &Scratch) -> Result<Self, BackupError> {
        if path.exists() {
            return Err(BackupError::Exists(path.into()));
        }
        let new = NewFile::create_in(scratch.directory(), Visibility::Secret);
        let mut new = new.map_err(failed(path))?;
        writeln!(new.file(), "{TITLE}{}", current_version()).map_err(failed(path))?;
        let path = path.into();
        Ok(Self { new, path })
    }

    /// Writes the header for a state in `scratch`. Returns the large values that the caller must
    /// add.
    pub(super) fn begin(
        &mut self,
        made_at_ms: u64,
        saved: &Cluster,
        scratch: &Scratch,
    ) -> Result<Vec<FileRef>, BackupError> {
        let header = codec::encode::<Header>(&(made_at_ms, saved.to_toml()));
        self.add(FileId::of(&header), &header)?;
        let files = stored_files(saved, scratch).map_err(|unreadable| scratch.lost(unreadable))?;
        Ok(files.into_keys().collect())
    }

    pub(super) fn mark_incomplete(&mut self) -> Result<(), BackupError> {
        self.add(FileId::of(INCOMPLETE_MARKER), INCOMPLETE_MARKER)
    }

    fn add(&mut self, part: FileId, bytes: &[u8]) -> Result<(), BackupError> {
        let all = [&part.hash.0[..], &part.length.to_be_bytes(), bytes];
        let written = all
            .into_iter()
            .try_for_each(|piece| self.new.file().write_all(piece));
        written.map_err(failed(&self.path))
    }

    /// Begins the part of a large value. Returns the offset of the part.
    pub(super) fn begin_value(&mut self, file: &FileRef) -> Result<u64, BackupError> {
        let start = self
            .new
            .file()
            .stream_position()
            .map_err(failed(&self.path))?;
        self.add(part_of(file), &[]).map(|()| start)
    }

    pub(super) fn add_block(&mut self, block: &Block) -> Result<(), BackupError> {
        let mut all = [&block.next.0[..], &block.bytes].into_iter();
        all.try_for_each(|piece| self.new.file().write_all(piece))
            .map_err(failed(&self.path))
    }

    /// Adds all blocks of a value, as another backup [stores](Backup::stored) them.
    pub(super) fn add_stored(&mut self, mut blocks: impl Read) -> Result<(), BackupError> {
        let copied = io::copy(&mut blocks, self.new.file());
        copied.map(drop).map_err(failed(&self.path))
    }

    /// Replaces the last part, which begins at `start`, by a marker that the backup omits this
    /// value.
    pub(super) fn omit_value(&mut self, file: &FileRef, start: u64) -> Result<(), BackupError> {
        let cut = self.new.file().set_len(start);
        let moved = cut.and_then(|()| self.new.file().seek(SeekFrom::Start(start)));
        moved.map_err(failed(&self.path))?;
        self.add(omission_of(file), &[])
    }

    /// Adds the state, and makes the file durable under its name. The state comes last, so that a
    /// restore notices a truncated backup.
    pub(super) fn finish(
        mut self,
        saved: &Cluster,
        scratch: &Scratch,
        lost: &BTreeSet<FileRef>,
        if_lost: IfLost,
    ) -> Result<Saved, BackupError> {
        let omitted = describe(saved, scratch, |file| lost.contains(file));
        let omitted = omitted.map_err(|unreadable| scratch.lost(unreadable))?;
        if if_lost == IfLost::Fail && !omitted.is_empty() {
            return Err(BackupError::FilesLost(omitted));
        }
        if let Some(genesis) = saved.configuration().genesis() {
            let manifest = scratch.read_stored(genesis.state)?;
            self.add(genesis.state, &manifest)?;
            for chunk in Manifest::parse(&manifest).all() {
                self.add(chunk, &scratch.read_stored(chunk)?)?;
            }
        }
        let bytes = self
            .new
            .file()
            .stream_position()
            .map_err(failed(&self.path))?;
        let committed = self.new.commit(&self.path, Existing::Keep);
        committed.map_err(failed(&self.path))?;
        Ok(Saved { bytes, omitted })
    }
}

/// A backup that [`save`](super::save) has written.
#[doc(hidden)]
#[derive(Debug)]
pub struct Backup {
    /// 0 if the time is unknown.
    pub(super) made_at_ms: u64,
    pub(super) cluster: Cluster,
    file: File,
    offsets: BTreeMap<FileId, u64>,
}

impl Backup {
    /// Opens a backup, and reads its header. Corruption in other parts is detected during the
    /// restore.
    ///
    /// # Errors
    ///
    /// [`BackupError::File`] if the file cannot be read, [`BackupError::NotABackup`] if it is
    /// truncated or has no valid header, and [`BackupError::OtherVersion`] if it has another data
    /// version.
    pub fn open(path: &Path) -> Result<Self, BackupError> {
        let file = File::open(path).map_err(failed(path))?;
        let invalid = || BackupError::NotABackup(path.into());
        let version = read_version(&file).map_err(failed(path))?;
        let version = version.ok_or_else(invalid)?;
        if version != current_version() {
            let path = path.into();
            return Err(BackupError::OtherVersion { path, version });
        }
        let parts = match list_parts(&file) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Err(invalid()),
            parts => parts.map_err(failed(path))?,
        };
        let header = parts
            .first()
            .and_then(|(part, at)| read_part(&file, *part, *at));
        let header = header.and_then(|bytes| codec::decode_peer::<Header>(&bytes).ok());
        let (made_at_ms, cluster) = header.ok_or_else(invalid)?;
        Ok(Self {
            made_at_ms,
            cluster: Cluster::parse(&TomlFile::given("backup", cluster)).map_err(|_| invalid())?,
            file,
            offsets: parts.into_iter().collect(),
        })
    }

    /// Returns the bytes of a large value, as a replica stores them.
    pub(super) fn stored(&self, value: &FileRef) -> Result<impl Read, Unreadable> {
        let part = part_of(value);
        let offset = self.offsets.get(&part).ok_or(Unreadable(part))?;
        let mut file = &self.file;
        // If the seek fails, the wrong bytes are detected later.
        let _ = file.seek(SeekFrom::Start(*offset));
        Ok(file.take(part.length))
    }

    /// Reads a large value, and checks its hashes.
    pub(super) fn verify_value(&self, value: &FileRef) -> Result<(), Unreadable> {
        let mut stored = self.stored(value)?;
        let mut chain = Chain::new(value.root);
        while !chain.is_complete() {
            let mut next = Digest([0; LINK_BYTES]);
            let mut bytes = vec![0; value.root.block_bytes(chain.index())];
            let read = stored
                .read_exact(&mut next.0)
                .and_then(|()| stored.read_exact(&mut bytes));
            let block = read.ok().and_then(|()| chain.accept(Block { next, bytes }));
            block.ok_or(Unreadable(part_of(value)))?;
        }
        Ok(())
    }

    /// Returns when the backup was made, by the clock of the operator's computer. For a rescue,
    /// returns the time up to which the backup is complete, or `None` if the directories proved no
    /// such time.
    pub fn made_at(&self) -> Option<SystemTime> {
        let made_at = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(self.made_at_ms));
        made_at.filter(|_| self.made_at_ms > 0)
    }

    /// Returns whether the backup was rescued from too few directories.
    pub fn may_miss_writes(&self) -> bool {
        self.has(FileId::of(INCOMPLETE_MARKER))
    }

    /// Returns whether the operator has made the backup without this value.
    pub(super) fn omits(&self, value: &FileRef) -> bool {
        self.has(omission_of(value))
    }

    /// Returns the cluster of which this is a backup.
    pub fn cluster(&self) -> &Cluster {
        &self.cluster
    }
}

impl Files for Backup {
    fn has(&self, part: FileId) -> bool {
        self.offsets.contains_key(&part)
    }

    fn read(&self, part: FileId) -> Result<Vec<u8>, Unreadable> {
        let bytes = self
            .offsets
            .get(&part)
            .and_then(|at| read_part(&self.file, part, *at));
        bytes.ok_or(Unreadable(part))
    }

    /// A backup never changes.
    fn write(&self, _: FileId, _: &[u8]) {}

    fn delete(&self, _: FileId) {}
}

fn part_of(value: &FileRef) -> FileId {
    FileId {
        hash: value.name(),
        length: value.root.stored_bytes(),
    }
}

fn omission_of(value: &FileRef) -> FileId {
    FileId {
        length: 0,
        ..part_of(value)
    }
}

/// Reads the first line, and returns the version that it names. Returns `None` if the file is not a
/// backup.
fn read_version(mut file: &File) -> io::Result<Option<u16>> {
    let mut line = Vec::new();
    BufReader::new(file.take(FIRST_LINE_BYTES_MAX)).read_until(b'\n', &mut line)?;
    file.seek(SeekFrom::Start(line.len() as u64))?;
    let line = String::from_utf8_lossy(&line);
    let number = line
        .strip_prefix(TITLE)
        .and_then(|rest| rest.strip_suffix('\n'));
    Ok(number.and_then(|number| number.parse().ok()))
}

/// Returns each part from the current position on, with the offset of its bytes.
fn list_parts(mut file: &File) -> io::Result<Vec<(FileId, u64)>> {
    let (end, mut parts) = (file.metadata()?.len(), Vec::new());
    while file.stream_position()? < end {
        let (mut hash, mut length) = (Digest([0; 32]), [0; 8]);
        file.read_exact(&mut hash.0)?;
        file.read_exact(&mut length)?;
        let (at, length) = (file.stream_position()?, u64::from_be_bytes(length));
        if length > end.saturating_sub(at) {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        file.seek(SeekFrom::Start(at + length))?;
        parts.push((FileId { hash, length }, at));
    }
    Ok(parts)
}

fn read_part(mut file: &File, part: FileId, offset: u64) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    file.seek(SeekFrom::Start(offset)).ok()?;
    file.take(part.length).read_to_end(&mut bytes).ok()?;
    (FileId::of(&bytes) == part).then_some(bytes)
}
