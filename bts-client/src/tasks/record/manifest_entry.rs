//! The entries of a manifest, and their packs.
//!
//! A *pack* is one stored file that holds several small files of a bundle, back to back. Each stored
//! file needs an anchor and the signatures of a quorum, which cost far more than a few kilobytes.
//!
//! A bundle lists its packs in a third item, so a worker that knows no packs declines the task.

use std::collections::BTreeMap;
use std::ops::Range;

use bts_core::file::Root;
use serde::{Deserialize, Serialize};

use super::names::FileName;
use crate::large::source::FileKey;

/// A reader keeps a whole pack in memory.
pub(crate) const PACK_BYTES_MAX: u64 = 4 << 20;
/// A sentinel hash that no contents have. An empty directory is transferred as a file with this
/// hash, so that receipts cover empty directories too.
pub(crate) const EMPTY_DIRECTORY: [u8; 32] = [0; 32];

/// The manifest entry for one file of a bundle.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ManifestEntry {
    /// The hash of the contents, which the receiver must verify.
    pub(crate) sha256: [u8; 32],
    /// The stored file, which may be a pack.
    pub(crate) root: Root,
    /// Encrypts a stored file that an attester returns for a checked task.
    pub(crate) key: Option<FileKey>,
    pub(crate) is_executable: bool,
    /// The modification time, in Unix nanoseconds. `None` for the files of a checked task.
    pub(crate) modified_ns: Option<u64>,
    /// Whether other tasks use the same input file, so that a worker should cache it. In an output,
    /// whether only its owner could read the file.
    pub(crate) is_shared: bool,
    /// Where the file is in its pack. `None` if it is stored alone.
    #[serde(skip)]
    pub(crate) extent: Option<Extent>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Extent {
    pub(crate) offset: u32,
    pub(crate) length: u32,
}

/// The stored form of the entries of one pack.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Pack {
    root: Root,
    key: Option<FileKey>,
    files: Vec<(FileName, Member)>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Member {
    sha256: [u8; 32],
    extent: Extent,
    is_executable: bool,
    modified_ns: Option<u64>,
    is_shared: bool,
}

impl ManifestEntry {
    pub(crate) fn is_directory(&self) -> bool {
        self.sha256 == EMPTY_DIRECTORY
    }

    pub(crate) fn length(&self) -> u64 {
        (self.extent).map_or(self.root.length, |extent| extent.length.into())
    }

    /// Holds for one entry of each stored file that is not empty.
    pub(crate) fn begins_stored_file(&self) -> bool {
        self.root.length > 0 && self.extent.is_none_or(|extent| extent.offset == 0)
    }

    /// Returns the stored file that an input file begins, unless other tasks share it.
    pub(crate) fn own_root(&self) -> Option<Root> {
        (!self.is_shared && self.begins_stored_file()).then_some(self.root)
    }

    /// Returns the values that a resumed job compares, which exclude the modification time.
    pub(crate) fn version(&self) -> ([u8; 32], bool) {
        (self.sha256, self.is_executable)
    }
}

impl Extent {
    pub(crate) fn range(self) -> Range<usize> {
        self.offset as usize..(self.offset as usize).saturating_add(self.length as usize)
    }
}

impl Pack {
    /// Returns the packs that these files are in.
    pub(super) fn all_of(files: &BTreeMap<FileName, ManifestEntry>) -> Vec<Self> {
        let mut packs = BTreeMap::new();
        for (name, file) in files {
            let Some(extent) = file.extent else {
                continue;
            };
            let ManifestEntry { root, key, .. } = *file;
            let pack = packs.entry((root, key)).or_insert(Self {
                root,
                key,
                files: Vec::new(),
            });
            let member = Member {
                sha256: file.sha256,
                extent,
                is_executable: file.is_executable,
                modified_ns: file.modified_ns,
                is_shared: file.is_shared,
            };
            pack.files.push((name.clone(), member));
        }
        packs.into_values().collect()
    }

    /// Adds the files of this pack. Returns `None` if a name is taken, or if the pack is malformed.
    pub(super) fn add_to(self, files: &mut BTreeMap<FileName, ManifestEntry>) -> Option<()> {
        let mut listed_bytes = 0;
        for (name, member) in self.files {
            let file = ManifestEntry {
                sha256: member.sha256,
                root: self.root,
                key: self.key,
                is_executable: member.is_executable,
                modified_ns: member.modified_ns,
                is_shared: member.is_shared,
                extent: Some(member.extent),
            };
            listed_bytes += file.length();
            let is_inside = member.extent.range().end as u64 <= self.root.length;
            if !is_inside || file.is_directory() || files.insert(name, file).is_some() {
                return None;
            }
        }
        // The size limits count the files, so they must also bound the download.
        (self.root.length <= PACK_BYTES_MAX.min(listed_bytes)).then_some(())
    }
}
