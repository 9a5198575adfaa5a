//! The directory of files. All functions block.
//!
//! A file has its [name](FileRef::name) in hexadecimal, with the suffix `.part` until it is whole and durable. It consists of its
//! blocks, each after the hash that it carries.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use bts_core::file::{Block, Chain, FileRef, LINK_BYTES, Root, VerifiedBlock, stored_offset};
use bts_core::hash::Digest;

use super::index::Held;
use crate::store::{StoreError, io_error, sync_dir};

/// The name of the directory within the data directory.
pub(super) const DIRECTORY: &str = "files";
const PART_SUFFIX: &str = ".part";
/// Says for which replicas this one has copied all inherited files.
const MARKER: &str = "copied";
/// A part is synced after this many blocks, so that the sync of the write-ahead log never waits for much data.
const SYNC_BLOCKS: u64 = 128;

#[derive(Debug)]
pub(super) struct Disk(pub(super) PathBuf);

/// What a listing shows of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Listed {
    pub(super) is_whole: bool,
    pub(super) bytes: u64,
}

/// The result of reading a block.
pub(super) enum Found {
    Block(Block),
    Nothing,
    /// The replica had the whole file, but the block does not match its hash.
    Damage,
}

impl Disk {
    /// Finds out how much of a file is there. A part counts up to its first wrong block.
    pub(super) fn examine(&self, file: &FileRef) -> io::Result<Held> {
        let name = file.name();
        if let Ok(whole) = fs::metadata(self.whole(&name)) {
            if whole.len() == file.root.stored_bytes() {
                // The process may have crashed just after the rename.
                sync_dir(&self.0)?;
                return Ok(Held::Whole);
            }
            self.demote(&name)?;
        }
        let mut chain = Chain::new(file.root);
        let Some(mut part) = if_found(File::open(self.part(&name)))? else {
            return Ok(Held::Part(chain));
        };
        while next_block(&mut part, file.root, &mut chain).is_some() {}
        let part = self.open_part(&name)?;
        part.set_len(stored_offset(chain.index()).min(file.root.stored_bytes()))?;
        self.finish_if_complete(&name, &part, chain)
    }

    /// Writes a block. `chain` has just accepted it.
    pub(super) fn append(
        &self,
        name: &Digest,
        block: VerifiedBlock,
        chain: Chain,
    ) -> io::Result<Held> {
        let mut part = self.open_part(name)?;
        if part.metadata()?.len() < block.stored_offset() {
            return Err(io::Error::other("a part of the file has disappeared"));
        }
        part.seek(SeekFrom::Start(block.stored_offset()))?;
        let block = block.into_block();
        part.write_all(&block.next.0)?;
        part.write_all(&block.bytes)?;
        if chain.index().is_multiple_of(SYNC_BLOCKS) {
            part.sync_data()?;
        }
        self.finish_if_complete(name, &part, chain)
    }

    /// Reads a block of a whole file or of a part, and checks it against the hash that the previous block carries.
    pub(super) fn read(&self, file: &FileRef, index: u64) -> io::Result<Found> {
        let name = file.name();
        let (mut opened, otherwise) = match if_found(File::open(self.whole(&name)))? {
            Some(whole) => (whole, Found::Damage),
            None => match if_found(File::open(self.part(&name)))? {
                Some(part) => (part, Found::Nothing),
                None => return Ok(Found::Nothing),
            },
        };
        let mut link = file.root.hash;
        if let Some(previous) = index.checked_sub(1) {
            opened.seek(SeekFrom::Start(stored_offset(previous)))?;
            if opened.read_exact(&mut link.0).is_err() {
                return Ok(otherwise);
            }
            opened.seek(SeekFrom::Start(stored_offset(index)))?;
        }
        let mut chain = Chain::at(file.root, index, link);
        let block = next_block(&mut opened, file.root, &mut chain);
        Ok(block.map_or(otherwise, |it| Found::Block(it.into_block())))
    }

    /// Turns a damaged file into a part.
    pub(super) fn demote(&self, name: &Digest) -> io::Result<()> {
        if_found(fs::rename(self.whole(name), self.part(name))).map(drop)
    }

    pub(super) fn delete(&self, name: &Digest) -> io::Result<()> {
        if_found(fs::remove_file(self.whole(name)))?;
        if_found(fs::remove_file(self.part(name))).map(drop)
    }

    pub(super) fn list(&self) -> io::Result<BTreeMap<Digest, Listed>> {
        let mut all = BTreeMap::new();
        for entry in if_found(fs::read_dir(&self.0))?.into_iter().flatten() {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let stem = name.strip_suffix(PART_SUFFIX);
            if let Some(hash) = bts_link::from_hex(stem.unwrap_or(&name))
                && let Ok(metadata) = entry.metadata()
            {
                let listed = Listed {
                    is_whole: stem.is_none(),
                    bytes: metadata.len(),
                };
                all.insert(Digest(hash), listed);
            }
        }
        Ok(all)
    }

    pub(super) fn marker(&self) -> Option<String> {
        fs::read_to_string(self.0.join(MARKER)).ok()
    }

    pub(super) fn set_marker(&self, text: &str) -> io::Result<()> {
        self.create()?;
        let mut marker = File::create(self.0.join(MARKER))?;
        marker.write_all(text.as_bytes())?;
        marker.sync_all()?;
        sync_dir(&self.0)
    }

    fn finish_if_complete(&self, name: &Digest, part: &File, chain: Chain) -> io::Result<Held> {
        if !chain.is_complete() {
            return Ok(Held::Part(chain));
        }
        part.sync_data()?;
        fs::rename(self.part(name), self.whole(name))?;
        sync_dir(&self.0)?;
        Ok(Held::Whole)
    }

    fn open_part(&self, name: &Digest) -> io::Result<File> {
        let mut options = File::options();
        options.write(true).create(true).truncate(false);
        match if_found(options.open(self.part(name)))? {
            Some(part) => Ok(part),
            None => self.create().and_then(|()| options.open(self.part(name))),
        }
    }

    fn create(&self) -> io::Result<()> {
        let mut builder = fs::DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        match builder.create(&self.0) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
            created => created.and_then(|()| self.0.parent().map_or(Ok(()), sync_dir)),
        }
    }

    fn whole(&self, name: &Digest) -> PathBuf {
        self.0.join(bts_link::hex(&name.0))
    }

    fn part(&self, name: &Digest) -> PathBuf {
        self.0.join(bts_link::hex(&name.0) + PART_SUFFIX)
    }
}

/// Adds a file to a data directory that no replica uses. `stored` has the bytes that a replica stores. Fails with [`StoreError::Other`] if they are wrong.
pub fn restore_file(
    data_dir: &Path,
    file: &FileRef,
    mut stored: impl Read,
) -> Result<(), StoreError> {
    let disk = Disk(data_dir.join(DIRECTORY));
    let name = file.name();
    let mut chain = Chain::new(file.root);
    while !chain.is_complete() {
        let damaged = || StoreError::Other("the backup is truncated or damaged".into());
        let block = next_block(&mut stored, file.root, &mut chain).ok_or_else(damaged)?;
        let appended = disk.append(&name, block, chain);
        appended.map_err(io_error(&disk.part(&name), "write"))?;
    }
    Ok(())
}

/// Reads the next block of a chain. Returns `None` if the bytes are unreadable or wrong.
fn next_block(stored: &mut impl Read, root: Root, chain: &mut Chain) -> Option<VerifiedBlock> {
    let mut block = Block {
        next: Digest([0; LINK_BYTES]),
        bytes: vec![0; root.block_bytes(chain.index())],
    };
    stored.read_exact(&mut block.next.0).ok()?;
    stored.read_exact(&mut block.bytes).ok()?;
    chain.accept(block)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
