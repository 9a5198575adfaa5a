//! A value together with the list of its files: the input or the output of a task with [files](Form::Files).
//!
//! Submitters and workers do not trust each other's names. So the only way to get a [`FileName`] is to pass its check.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Component, Path};

use bts_core::codec;
use bts_core::file::Root;
use bts_core::ids::PublicKey;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::batch;
use super::fingerprint::Fingerprint;
use super::task::Form;
use crate::large::reference::{Reference, bytes_of};
use crate::large::source::FileKey;
use crate::tuple::Field;

/// Maximum number of files that a task brings, and that it returns.
pub(crate) const FILES_MAX: usize = 1000;
const NAME_BYTES_MAX: usize = 1024;

/// A relative path that cannot leave its directory. Its parts are separated by `/`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct FileName(String);

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Parcel {
    pub(crate) value: Field,
    /// `None` unless the task has files.
    pub(crate) manifest: Option<Manifest>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The client that has uploaded the files.
    pub(crate) author: PublicKey,
    pub(crate) files: BTreeMap<FileName, Packed>,
    /// The files that the task must return. An output has none.
    pub(crate) returns: Vec<FileName>,
}

/// One file of a parcel.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Packed {
    /// The hash of its bytes, which their receiver must check.
    pub(crate) sha256: [u8; 32],
    pub(crate) root: Root,
    /// Encrypts a file that an owner returns for a checked task.
    pub(crate) key: Option<FileKey>,
    pub(crate) is_executable: bool,
    /// Whether other tasks bring it too, so that a worker should keep it.
    pub(crate) is_shared: bool,
}

impl TryFrom<String> for FileName {
    type Error = String;

    /// Drops `.` and empty parts. The error says why the name is not allowed.
    fn try_from(name: String) -> Result<Self, String> {
        let parts = Vec::from_iter(name.split('/').filter(|it| !matches!(*it, "" | ".")));
        let is_plain = |part: &&str| {
            let mut components = Path::new(part).components();
            matches!(
                (components.next(), components.next()),
                (Some(Component::Normal(_)), None)
            )
        };
        let why = if name.len() > NAME_BYTES_MAX {
            "is too long"
        } else if name.contains(char::is_control) {
            "has a control character"
        } else if name.starts_with('/') || !parts.iter().all(is_plain) {
            "must be a relative path without `..`: start from a directory that contains all files"
        } else if parts.is_empty() {
            "names no file"
        } else {
            return Ok(Self(parts.join("/")));
        };
        Err(format!("{name:.200?} {why}"))
    }
}

impl FileName {
    pub(crate) fn as_path(&self) -> &Path {
        Path::new(&self.0)
    }
}

impl fmt::Display for FileName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

impl Parcel {
    /// Reads the input or the output of a task of this form. The error says why that is impossible.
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
            let is_short = manifest.files.len().max(manifest.returns.len()) <= FILES_MAX;
            is_short.then_some(Self {
                value: value.ok()?,
                manifest: Some(manifest),
            })
        };
        parse().ok_or("its list of files is malformed, or has a forbidden name".into())
    }

    pub(crate) fn fingerprint(&self) -> Fingerprint {
        let files = self.manifest.iter().flat_map(|it| &it.files);
        Fingerprint {
            files: hash_of_list(files.map(|(name, it)| (name, it.sha256))),
            ..Fingerprint::of(&self.value)
        }
    }
}

impl Packed {
    /// Returns all that a program can see of the file.
    pub(crate) fn version(&self) -> ([u8; 32], bool) {
        (self.sha256, self.is_executable)
    }
}

impl Manifest {
    /// Returns the field that stores a parcel.
    pub(crate) fn with_value(&self, value: Field) -> Field {
        batch::pack([Ok(value), Ok(Field::Bytes(codec::encode(self)))])
    }

    /// Returns why a reader with this size limit must not write the files to its disk.
    pub(crate) fn check_size(&self, limit: u64) -> Result<(), String> {
        let lengths = self.files.values().map(|it| it.root.length);
        check_size(lengths.fold(0, u64::saturating_add), limit)
    }

    pub(crate) fn reference(&self, file: &Packed) -> Reference {
        Reference {
            author: self.author,
            root: file.root,
            key: file.key,
        }
    }
}

pub(crate) fn check_size(bytes: u64, limit: u64) -> Result<(), String> {
    match bytes <= limit {
        true => Ok(()),
        false => Err(format!(
            "its files have {bytes} bytes, but the size limit of this client is {limit}: raise --size-limit"
        )),
    }
}

/// Returns the hash of the lines that `sha256sum` prints for these files, unless there are none. They must be sorted by name.
pub(crate) fn hash_of_list<'a>(
    files: impl Iterator<Item = (&'a FileName, [u8; 32])>,
) -> Option<[u8; 32]> {
    let lines = files.map(|(name, hash)| format!("{}  {}\n", bts_link::hex(&hash), name.0));
    let list = String::from_iter(lines);
    (!list.is_empty()).then(|| Sha256::digest(list).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_cannot_leave_its_directory() {
        let name = |text: &str| FileName::try_from(text.to_owned()).map(|it| it.0);
        assert_eq!(name("./a//b/./c.x").as_deref(), Ok("a/b/c.x"));
        assert_eq!(name("..a/b..").as_deref(), Ok("..a/b.."));
        for bad in [
            "",
            ".",
            "/",
            "/etc/passwd",
            "..",
            "a/../../b",
            "a/..",
            "a\nb",
            "a\0",
        ] {
            assert!(name(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn parcel_with_a_forbidden_name_is_malformed() {
        for (name, is_allowed) in [("a/b", true), ("../b", false), ("/b", false)] {
            let manifest = Manifest {
                author: PublicKey([1; 32]),
                files: BTreeMap::new(),
                returns: vec![FileName(name.into())],
            };
            let opened = Parcel::open(Form::Files, manifest.with_value(7.into()));
            assert_eq!(
                opened.ok().and_then(|it| it.manifest),
                is_allowed.then_some(manifest)
            );
        }
    }
}
