//! Hashes local files for their upload, and joins the small ones into
//! [packs](crate::tasks::record::manifest_entry). These functions block.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::sync::Arc;

use bts_core::file::BLOCK_BYTES;
use sha2::{Digest, Sha256};

use crate::error::Error;
use crate::large::source::{Bytes, FileKey, Part, Source};
use crate::tasks::record::manifest_entry::{
    EMPTY_DIRECTORY, Extent, ManifestEntry, PACK_BYTES_MAX,
};
use crate::tasks::record::names::FileName;

/// Fewer small files are stored alone, which every release can read.
const PACKED_FILES_MIN: usize = 4;

/// The files to upload, each with whether all tasks share the file.
pub(crate) type Listing = BTreeMap<FileName, (Metadata, bool)>;
/// The files that one stored file will hold.
pub(crate) type Group = Vec<(FileName, Metadata)>;

/// A file that is hashed and ready for upload.
#[derive(Clone, Debug)]
pub(crate) struct Scanned {
    pub(crate) packed: ManifestEntry,
    /// All files of a pack have the same source.
    pub(crate) source: Arc<Source>,
}

/// Divides files among stored files. Without `may_pack`, each file is stored alone.
pub(crate) fn group(
    files: impl IntoIterator<Item = (FileName, Metadata)>,
    may_pack: bool,
) -> Vec<Group> {
    let is_small = |(_, metadata): &(FileName, Metadata)| {
        may_pack && metadata.is_file() && (1..BLOCK_BYTES as u64).contains(&metadata.len())
    };
    let (mut small, mut alone): (Group, Group) = files.into_iter().partition(is_small);
    if small.len() < PACKED_FILES_MIN {
        alone.append(&mut small);
    }
    let mut groups: Vec<Group> = alone.into_iter().map(|file| vec![file]).collect();
    let mut free_bytes = 0;
    for file in small {
        if file.1.len() > free_bytes {
            groups.push(Vec::new());
            free_bytes = PACK_BYTES_MAX;
        }
        free_bytes -= file.1.len();
        groups.last_mut().expect("a pack was begun").push(file);
    }
    groups
}

/// Hashes the files of a group, and returns them in the same order. With a key, the replicas receive
/// only ciphertext.
pub(crate) fn scan(
    group: &Group,
    mut bytes_of: impl FnMut(&FileName) -> Bytes,
    key: Option<FileKey>,
) -> Result<Vec<Scanned>, Error> {
    match &group[..] {
        [(_, metadata)] if metadata.is_dir() => {
            let mut empty = Scanned::of(Bytes::Memory(Vec::new()), None)?;
            empty.packed.sha256 = EMPTY_DIRECTORY;
            return Ok(vec![empty]);
        }
        [(name, _)] => return Ok(vec![Scanned::of(bytes_of(name), key)?]),
        _ => {}
    }
    let mut extents = Vec::new();
    let mut parts = Vec::new();
    let mut offset = 0;
    for (name, metadata) in group {
        let length = metadata.len() as u32;
        let extent = Extent { offset, length };
        offset += length;
        extents.push(extent);
        parts.push(Part {
            bytes: bytes_of(name),
            name: name.as_path().into(),
            range: extent.range(),
        });
    }
    // The hashes of the files and of the pack must come from the same read.
    let mut pack = Vec::with_capacity(offset as usize);
    let source = Source::scan(Bytes::Joined(parts), key, |block| pack.extend(block))?;
    let member = |extent: Extent| {
        let sha256 = Sha256::digest(&pack[extent.range()]).into();
        Scanned::new(Arc::clone(&source), sha256, Some(extent))
    };
    Ok(extents.into_iter().map(member).collect())
}

/// Returns what must be uploaded for these files.
pub(crate) fn sources_of(files: &[Scanned]) -> impl Iterator<Item = &Arc<Source>> {
    let first = files.iter().filter(|file| file.packed.begins_stored_file());
    first.map(|file| &file.source)
}

impl Scanned {
    /// Hashes a file that is stored alone.
    pub(crate) fn of(bytes: Bytes, key: Option<FileKey>) -> Result<Self, Error> {
        let mut hash = Sha256::new();
        let source = Source::scan(bytes, key, |block| hash.update(block))?;
        Ok(Self::new(source, hash.finalize().into(), None))
    }

    fn new(source: Arc<Source>, sha256: [u8; 32], extent: Option<Extent>) -> Self {
        let packed = ManifestEntry {
            sha256,
            root: source.root(),
            key: source.key,
            is_executable: false,
            modified_ns: None,
            is_shared: false,
            extent,
        };
        Self { packed, source }
    }
}
