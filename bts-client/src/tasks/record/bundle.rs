//! A *bundle* is a value together with the manifest of its files. The input and the output of a
//! task with [files](Form::Files) are bundles.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::codec;
use bts_core::ids::PublicKey;
use bts_link::{from_hex, hex};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::batch;
use super::fingerprint::Fingerprint;
use super::manifest_entry::{ManifestEntry, Pack};
use super::names::{FileName, FilePattern, Return};
use super::task::Form;
use crate::large::reference::{Reference, bytes_of};
use crate::tuple::Field;

/// Maximum number of input files of a task, and of returned files.
pub(crate) const FILES_MAX: usize = 1000;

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
            let mut items = batch::unpack(&field)?.into_iter();
            let value = items.next()?.ok()?;
            let mut manifest: Manifest = decode(items.next()?)?;
            let packs: Vec<Pack> = items.next().map_or(Some(Vec::new()), decode)?;
            for pack in packs {
                pack.add_to(&mut manifest.files)?;
            }
            (items.next().is_none() && manifest.is_well_formed()).then_some(Self {
                value,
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

impl Manifest {
    /// Returns the field that stores a bundle.
    pub(crate) fn with_value(&self, value: Field) -> Field {
        let mut unpacked = self.clone();
        unpacked.files.retain(|_, file| file.extent.is_none());
        let mut items = vec![value, Field::Bytes(codec::encode(&unpacked))];
        let packs = Pack::all_of(&self.files);
        if !packs.is_empty() {
            items.push(Field::Bytes(codec::encode(&packs)));
        }
        batch::pack(items.into_iter().map(Ok))
    }

    /// Returns the total size of the files.
    pub(crate) fn bytes(&self) -> u64 {
        let lengths = self.files.values().map(ManifestEntry::length);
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

fn decode<T: DeserializeOwned>(item: batch::Item) -> Option<T> {
    codec::decode_payload(bytes_of(&item.ok()?)).ok()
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
    use crate::golden;
    use crate::large::source::FileKey;
    use crate::tasks::record::manifest_entry::{Extent, PACK_BYTES_MAX};

    fn frozen(name: &str) -> Manifest {
        let field = Field::Bytes(golden::bytes(name));
        let bundle = Bundle::open(Form::Files, field.clone()).expect("a stored form");
        let manifest = bundle.manifest.expect("a manifest");
        assert_eq!(manifest.with_value(bundle.value), field);
        manifest
    }

    #[test]
    fn frozen_bundles_are_kept() {
        assert_eq!(frozen("task.bundle").bytes(), 5);
        let packed = frozen("task.packed-bundle").files;
        let ranges = packed.values().map(|file| file.extent.map(Extent::range));
        assert_eq!(Vec::from_iter(ranges), [None, Some(0..2), Some(2..5)]);
    }

    #[test]
    fn pack_must_consist_of_its_files() {
        let opens = |change: fn(&mut ManifestEntry)| {
            let mut manifest = frozen("task.packed-bundle");
            manifest.files.values_mut().skip(1).for_each(change);
            Bundle::open(Form::Files, manifest.with_value(7.into())).is_ok()
        };
        assert!(opens(|_| {}));
        assert!(!opens(|file| file.root.length = 4));
        assert!(!opens(|file| file.root.length = 6));
        assert!(!opens(|file| {
            file.root.length = PACK_BYTES_MAX + 1;
            let length = file.root.length as u32;
            file.extent = Some(Extent { offset: 0, length });
        }));
    }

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
