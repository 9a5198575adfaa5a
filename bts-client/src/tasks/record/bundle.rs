//! A *bundle* is a value together with the manifest of its files. The input and the output of a
//! task with [files](Form::Files) are bundles.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::codec;
use bts_core::file::Root;
use bts_core::ids::PublicKey;
use bts_link::{from_hex, hex};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::batch;
use super::fingerprint::Fingerprint;
use super::names::{FileName, FilePattern, Return};
use super::task::Form;
use crate::large::reference::{Reference, bytes_of};
use crate::large::source::FileKey;
use crate::tuple::Field;

/// Maximum number of input files of a task, and of returned files.
pub(crate) const FILES_MAX: usize = 1000;
/// A sentinel hash that no contents have. An empty directory is transferred as a file with this
/// hash, so that receipts cover empty directories too.
pub(crate) const EMPTY_DIRECTORY: [u8; 32] = [0; 32];

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Bundle {
    pub(crate) value: Field,
    /// `None` unless the task has files.
    pub(crate) manifest: Option<Manifest>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The client that uploaded the files.
    pub(crate) author: PublicKey,
    pub(crate) files: BTreeMap<FileName, ManifestEntry>,
    /// The patterns that the task must return. Empty for an output.
    pub(crate) returns: Vec<Return>,
}

/// The SHA-256 hash of each file of a bundle.
pub(crate) type FileList = BTreeMap<FileName, [u8; 32]>;

/// The part of an input or output that attesters sign.
#[derive(Clone, Debug)]
pub(crate) struct Inventory {
    pub(crate) fingerprint: Fingerprint,
    pub(crate) files: FileList,
    /// The patterns that the task must return. Empty for an output.
    pub(crate) returns: Vec<FilePattern>,
}

/// The manifest entry for one file of a bundle.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ManifestEntry {
    /// The hash of the contents, which the receiver must verify.
    pub(crate) sha256: [u8; 32],
    pub(crate) root: Root,
    /// Encrypts a file that an attester returns for a checked task.
    pub(crate) key: Option<FileKey>,
    pub(crate) is_executable: bool,
    /// The modification time, in Unix nanoseconds. `None` for the files of a checked task.
    pub(crate) modified_ns: Option<u64>,
    /// Whether other tasks use the same input file, so that a worker should cache it. In an output,
    /// whether only its owner could read the file.
    pub(crate) is_shared: bool,
}

impl Bundle {
    /// Parses the input or the output of a task of this form. The error says why parsing failed.
    pub(crate) fn open(form: Form, field: Field) -> Result<Self, String> {
        if form != Form::Files {
            return Ok(Self {
                value: field,
                manifest: None,
            });
        }
        let parse = || {
            let [value, manifest] = <[_; 2]>::try_from(batch::unpack(&field)?).ok()?;
            let manifest: Manifest = codec::decode_payload(bytes_of(&manifest.ok()?)).ok()?;
            manifest.is_well_formed().then_some(Self {
                value: value.ok()?,
                manifest: Some(manifest),
            })
        };
        parse().ok_or("its list of files is malformed, or has a forbidden name".into())
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        self.inventory().fingerprint
    }

    pub(crate) fn inventory(&self) -> Inventory {
        let packed = self.manifest.iter().flat_map(|manifest| &manifest.files);
        let files = packed
            .map(|(name, file)| (name.clone(), file.sha256))
            .collect();
        let fingerprint = Fingerprint {
            files: hash_of_list(&files),
            ..Fingerprint::of(&self.value)
        };
        let returns = self.manifest.iter().flat_map(|manifest| &manifest.returns);
        Inventory {
            fingerprint,
            files,
            returns: returns.map(|wanted| wanted.pattern.clone()).collect(),
        }
    }
}

impl ManifestEntry {
    pub(crate) fn is_directory(&self) -> bool {
        self.sha256 == EMPTY_DIRECTORY
    }

    /// Returns the values that a resumed job compares, which exclude the modification time.
    pub(crate) fn version(&self) -> ([u8; 32], bool) {
        (self.sha256, self.is_executable)
    }
}

impl Manifest {
    /// Returns the field that stores a bundle.
    pub(crate) fn with_value(&self, value: Field) -> Field {
        batch::pack([Ok(value), Ok(Field::Bytes(codec::encode(self)))])
    }

    /// Returns the total size of the files.
    pub(crate) fn bytes(&self) -> u64 {
        let lengths = self.files.values().map(|file| file.root.length);
        lengths.fold(0, u64::saturating_add)
    }

    fn is_well_formed(&self) -> bool {
        let mut directories = self.files.keys().flat_map(FileName::directories);
        self.files.len().max(self.returns.len()) <= FILES_MAX
            && directories.all(|directory| !self.files.contains_key(&directory))
    }

    pub(crate) fn reference(&self, file: &ManifestEntry) -> Reference {
        Reference {
            author: self.author,
            root: file.root,
            key: file.key,
        }
    }
}

/// Returns the lines that `sha256sum` prints for these files, without its escapes.
pub(crate) fn lines_of_list(files: &FileList) -> String {
    let line = |(name, hash): (&FileName, &[u8; 32])| format!("{}  {}\n", hex(hash), name.as_str());
    files.iter().map(line).collect()
}

/// Reverses [`lines_of_list`].
pub(crate) fn parse_list(lines: &[u8]) -> Option<FileList> {
    let parse = |line: &str| {
        let (hash, name) = line.split_once("  ")?;
        Some((name.to_owned().try_into().ok()?, from_hex(hash)?))
    };
    let files: FileList = str::from_utf8(lines)
        .ok()?
        .lines()
        .map(parse)
        .collect::<Option<_>>()?;
    (files.len() <= FILES_MAX).then_some(files)
}

/// Returns the hash of the [lines](lines_of_list) for these files, or `None` without files.
pub(crate) fn hash_of_list(files: &FileList) -> Option<[u8; 32]> {
    (!files.is_empty()).then(|| Sha256::digest(lines_of_list(files)).into())
}

/// Describes how the input files and returned names of two tasks differ. Ignores modification
/// times.
pub(crate) fn changed_files(then: Option<&Manifest>, now: Option<&Manifest>) -> Vec<String> {
    let version = |list: Option<&Manifest>, name| list?.files.get(name).map(ManifestEntry::version);
    let lists = then.into_iter().chain(now);
    let names: BTreeSet<_> = lists.flat_map(|list| list.files.keys()).collect();
    let mut changed: Vec<_> = names
        .into_iter()
        .filter(|name| version(then, *name) != version(now, *name))
        .map(|name| format!("the file {name}"))
        .collect();
    let [then, now] = [then, now].map(|list| list.map_or(&[][..], |list| &list.returns));
    changed.extend((then != now).then(|| "the names of the returned files".into()));
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bundle_with_a_forbidden_name_is_malformed() {
        let root = bts_core::file::ChainBuilder::default().finish().root();
        let file = ([0u8; 32], root, None::<FileKey>, false, None::<u64>, false);
        let cases = [
            ("a/b a/c", true),
            ("../b", false),
            ("/b", false),
            ("a a/b", false),
        ];
        for (names, is_allowed) in cases {
            let files: BTreeMap<_, _> = names.split(' ').map(|name| (name, file)).collect();
            let manifest = codec::encode(&(PublicKey([1; 32]), files, vec![("out/*", 0u32)]));
            let field = batch::pack([Ok(7.into()), Ok(Field::Bytes(manifest))]);
            assert_eq!(
                Bundle::open(Form::Files, field).is_ok(),
                is_allowed,
                "{names}"
            );
        }
    }
}
