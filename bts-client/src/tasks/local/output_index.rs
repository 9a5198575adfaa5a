//! The output index: maps the path of each output that BTS saved for this user to its digest.
//!
//! An index entry can only permit overwriting an output. If the index is lost or cannot be written,
//! BTS therefore overwrites fewer files, never more.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;

use bts_link::os::durable::{self, Visibility};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use super::disk::resolved;

/// Incremental garbage collection: each write checks this many other lines, and deletes the lines
/// whose outputs no longer exist, so that the index cannot outgrow the outputs.
const CHECKED_LINES: usize = 2;

/// The hash of an output, in hexadecimal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Digest {
    File(String),
    Directory(String),
}

/// The locked index entries of some outputs. No other thread or process of the user can save these
/// outputs until this value is dropped. The methods block.
#[derive(Debug, Default)]
pub(super) struct OutputIndex {
    /// The index has 256 shards, so that each shard is small.
    parts: BTreeMap<u8, Shard>,
}

#[derive(Debug)]
struct Shard {
    file: File,
    /// An output has two digests while it is being replaced.
    lines: Vec<(String, Vec<Digest>)>,
}

impl OutputIndex {
    /// Locks the entries for these paths in the index that is stored in `directory`.
    pub(super) fn lock<'a>(directory: &Path, paths: impl Iterator<Item = &'a Path>) -> Self {
        // All callers lock in the same order, which prevents deadlocks.
        let numbers: BTreeSet<u8> = paths.map(|path| part_of(&key_of(path))).collect();
        let lock = |number| Ok((number, Shard::lock(directory, number)?));
        let parts: io::Result<_> = numbers.into_iter().map(lock).collect();
        let parts = parts.inspect_err(warn).unwrap_or_default();
        Self { parts }
    }

    /// Returns the digests of the outputs that BTS saved at this path.
    pub(super) fn get(&self, path: &Path) -> &[Digest] {
        let key = key_of(path);
        let part = self.parts.get(&part_of(&key));
        let line = part.and_then(|part| part.lines.iter().find(|line| line.0 == key));
        line.map_or(&[], |line| &line.1)
    }

    pub(super) fn set(&mut self, path: &Path, digests: Vec<Digest>) {
        let key = key_of(path);
        if let Some(part) = self.parts.get_mut(&part_of(&key)) {
            part.lines.retain(|line| line.0 != key);
            if !digests.is_empty() {
                part.lines.push((key, digests));
            }
            let _ = part.write().inspect_err(warn);
        }
    }

    /// Makes the entries durable. A shard is rewritten in place, because its file is also its lock.
    pub(super) fn sync(&self) {
        for part in self.parts.values() {
            let _ = part.file.sync_data().inspect_err(warn);
        }
    }
}

impl Shard {
    fn lock(directory: &Path, number: u8) -> io::Result<Self> {
        durable::create_dir_all(directory, Visibility::Secret)?;
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let path = directory.join(bts_link::hex(&[number]));
        let is_new = !path.exists();
        let mut file = options.open(path)?;
        if is_new {
            durable::sync(directory)?;
        }
        // Some network file systems have no locks. A race there can lose an entry, so that BTS refuses
        // to overwrite this output.
        let _ = file.lock();
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let lines = bytes.split(|byte| *byte == b'\n');
        let lines = lines.filter_map(|line| serde_json::from_slice(line).ok());
        let mut part = Self {
            file,
            lines: lines.collect(),
        };
        part.check_oldest();
        Ok(part)
    }

    fn check_oldest(&mut self) {
        let count = CHECKED_LINES.min(self.lines.len());
        let mut oldest: Vec<_> = self.lines.drain(..count).collect();
        oldest.retain(|(key, _)| Path::new(key).try_exists().unwrap_or(true));
        self.lines.extend(oldest);
    }

    fn write(&mut self) -> io::Result<()> {
        let mut bytes = Vec::new();
        for line in &self.lines {
            serde_json::to_writer(&mut bytes, line)?;
            bytes.push(b'\n');
        }
        self.file.rewind()?;
        self.file.write_all(&bytes)?;
        self.file.set_len(bytes.len() as u64)
    }
}

fn key_of(path: &Path) -> String {
    resolved(path).to_string_lossy().into_owned()
}

fn part_of(key: &str) -> u8 {
    Sha256::digest(key)[0]
}

fn warn(error: &io::Error) {
    static WARNED: std::sync::Once = std::sync::Once::new();
    WARNED.call_once(|| {
        let directory = crate::runtime::host::state_dir();
        tracing::warn!(%error, "cannot update the output index in {directory:?}, so later runs will treat the saved outputs as your own files");
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn index_forgets_deleted_outputs() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let present = directory.path().to_string_lossy().into_owned();
        let gone = (0..50).map(|number| format!("{present}/gone-{number}"));
        for key in [present.clone()].into_iter().chain(gone) {
            let mut part = Shard::lock(directory.path(), 0)?;
            part.lines.push((key, Vec::new()));
            part.write()?;
        }
        let part = Shard::lock(directory.path(), 0)?;
        assert_eq!(part.lines, [(present, Vec::new())]);
        Ok(())
    }
}
