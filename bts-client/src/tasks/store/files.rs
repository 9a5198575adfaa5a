//! The files of tasks on the submitter's disk: which ones it sends, and which ones come back.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

use super::disk::{hash_of_file, metadata_of};
use super::returned::{Overwrite, Returned, Saved, destination, why_beside};
use crate::error::Error;
use crate::large::source::{Bytes, FileKey, Source};
use crate::tasks::record::Form;
use crate::tasks::record::parcel::{FILES_MAX, FileName, Packed};
use crate::text::show_tuple;
use crate::tuple::{Field, Tuple};

const PLACEHOLDER: &str = "{}";

/// The files that each task of a queue brings and returns. See [`Tasks::with_files`](crate::tasks::Tasks::with_files).
///
/// A name is a relative path without `..`. The task's input, which must then be text or an integer, replaces each `{}` in it.
#[derive(Clone, Debug, Default)]
pub struct Files {
    pub(super) directory: PathBuf,
    pub(super) sent: Vec<Pattern>,
    pub(super) returned: Vec<Pattern>,
    pub(super) overwrite: Overwrite,
    /// The files without a placeholder, which are read only once while they do not change.
    pub(super) shared: Arc<Mutex<BTreeMap<PathBuf, Cached>>>,
}

/// The parts of a name between its placeholders.
#[derive(Clone, Debug)]
pub(super) struct Pattern(pub(super) Vec<String>);

/// The length and the time of the last change of a file, and what a scan has found then.
pub(super) type Cached = ((u64, Option<SystemTime>), Arc<OnceCell<Scanned>>);

/// A file that is ready for its upload.
#[derive(Clone, Debug)]
pub(crate) struct Scanned {
    pub(crate) packed: Packed,
    pub(super) source: Arc<Source>,
}

impl Files {
    /// Sends this file with each task. One without `{}` travels only once, and each worker fetches it once.
    #[must_use]
    pub fn sending(mut self, name: &str) -> Self {
        self.sent.push(Pattern::new(name));
        self
    }

    /// Lets each task return this file. An attempt that does not create it fails. Reading the result saves the file, whole or not
    /// at all. A push or a `map` fails before its first task if two of its tasks would return the same file.
    ///
    /// The file replaces only one that BTS has saved or that this task has brought, and that is unchanged since. Any other file
    /// stays. The returned one is then saved as `NAME.bts-new`, and the result is a failure with the reason
    /// [`FileExists`](crate::tasks::FailureReason::FileExists). BTS notes what it has saved in `~/.local/state/bts/saved`.
    #[must_use]
    pub fn returning(mut self, name: &str) -> Self {
        self.returned.push(Pattern::new(name));
        self
    }

    /// Lets returned files replace any file.
    #[must_use]
    pub fn overwriting(mut self) -> Self {
        self.overwrite = Overwrite::Any;
        self
    }

    /// Sets the directory on this machine in which the names begin. The default is the current one.
    #[must_use]
    pub fn within(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = directory.into();
        self
    }

    /// Returns whether tasks return any file.
    pub fn has_returns(&self) -> bool {
        !self.returned.is_empty()
    }

    /// Fails with [`Error::Invalid`] if the tasks for two of these inputs would return the same file, or one within the other. Call
    /// this if several calls push the tasks, or read their results. Blocks.
    pub fn check_destinations(&self, inputs: &[Field]) -> Result<(), Error> {
        let mut all = Vec::new();
        for (index, input) in inputs.iter().enumerate() {
            // Only this task fails if a name is not allowed.
            for name in names_of(&self.returned, input).unwrap_or_default() {
                all.push((
                    destination(&self.directory.join(name.as_path())),
                    index,
                    name,
                ));
            }
        }
        all.sort();
        all.dedup_by(|one, next| (&one.0, one.1) == (&next.0, next.1));
        let Some([(_, one, name), (_, other, _)]) = all
            .windows(2)
            .find(|pair| pair[1].0.starts_with(&pair[0].0))
        else {
            return Ok(());
        };
        let [one, other] =
            [one, other].map(|index| show_tuple(&Tuple(vec![inputs[*index].clone()])));
        Err(Error::invalid("name of a file")(format!(
            "the tasks {one:.200} and {other:.200} would both return {name}: put {{}} into the name, and give each input once"
        )))
    }

    /// Returns whether the task for this input would return the file at this path. Blocks.
    pub fn would_return(&self, input: &Field, path: &Path) -> bool {
        let resolve = |path: &Path| destination(&self.directory.join(path));
        let names = names_of(&self.returned, input).unwrap_or_default();
        names
            .iter()
            .any(|name| resolve(name.as_path()) == resolve(path))
    }

    /// Saves bytes like a [returned](Self::returning) file, such as the receipt of a task. Fails with [`Error::File`] if that is
    /// impossible, or if they had to be saved beside another file. Blocks.
    pub fn save(&self, path: &Path, bytes: &[u8]) -> Result<(), Error> {
        let path = self.directory.join(path);
        let save = || {
            let mut new = Returned::begin(&path, Sha256::digest(bytes).into())?;
            new.file.write_all(bytes)?;
            new.finish(None, self.overwrite)
        };
        match save().map_err(Error::file("write", &path))? {
            Saved::InPlace => Ok(()),
            Saved::Beside(other) => Err(Error::file("replace", &path)(why_beside(&other))),
        }
    }

    pub(crate) fn form(&self) -> Form {
        match self.sent.is_empty() && self.returned.is_empty() {
            true => Form::Value,
            false => Form::Files,
        }
    }

    /// Returns the hashes of the files of a task: those that are sent, and those that are returned. Blocks.
    pub(crate) fn hashes(&self, input: &Field) -> Result<[BTreeMap<FileName, [u8; 32]>; 2], Error> {
        let hashes = |patterns: &[Pattern]| {
            let hash = |name: FileName| {
                let path = self.directory.join(name.as_path());
                Ok((
                    name,
                    hash_of_file(&path).map_err(Error::file("read", &path))?,
                ))
            };
            let names = names_of(patterns, input)?;
            names.into_iter().map(hash).collect::<Result<_, Error>>()
        };
        Ok([hashes(&self.sent)?, hashes(&self.returned)?])
    }

    /// Fails if a name is not allowed, or a file is missing: of those that all tasks bring, and of those for these inputs. Blocks.
    pub(crate) fn check(&self, inputs: &[Field]) -> Result<(), Error> {
        for (patterns, must_exist) in [(&self.sent, true), (&self.returned, false)] {
            for pattern in patterns {
                let any = [false.into()];
                for input in if pattern.is_fixed() { &any } else { inputs } {
                    let path = self.directory.join(pattern.filled(input)?.as_path());
                    if must_exist {
                        metadata_of(&path)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl Pattern {
    fn new(name: &str) -> Self {
        Self(name.split(PLACEHOLDER).map(String::from).collect())
    }

    pub(super) fn is_fixed(&self) -> bool {
        self.0.len() == 1
    }

    pub(super) fn filled(&self, input: &Field) -> Result<FileName, Error> {
        let name = match input {
            _ if self.is_fixed() => Ok(self.0.concat()),
            Field::Text(text) => Ok(self.0.join(text)),
            Field::Int(number) => Ok(self.0.join(&number.to_string())),
            _ => Err("only UTF-8 text or an integer can replace {}".into()),
        };
        name.and_then(FileName::try_from)
            .map_err(Error::invalid("name of a file"))
    }
}

pub(super) fn names_of(patterns: &[Pattern], input: &Field) -> Result<Vec<FileName>, Error> {
    if patterns.len() > FILES_MAX {
        let reason = format!("a task can have at most {FILES_MAX}: send an archive");
        return Err(Error::invalid("number of files")(reason));
    }
    patterns.iter().map(|it| it.filled(input)).collect()
}

impl Scanned {
    /// Hashes a file. With a key, the replicas get only ciphertext. Blocks.
    pub(crate) fn of(
        bytes: Bytes,
        key: Option<FileKey>,
        is_executable: bool,
    ) -> Result<Self, Error> {
        let mut hash = Sha256::new();
        let source = Source::scan(bytes, key, |it| hash.update(it))?;
        let packed = Packed {
            sha256: hash.finalize().into(),
            root: source.root(),
            key,
            is_executable,
            is_shared: false,
        };
        Ok(Self { packed, source })
    }
}
