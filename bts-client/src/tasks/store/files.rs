//! The files of tasks on the submitter's disk: which ones it sends, and which ones come back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

use super::disk::{Follow, check_count, hash_of_file, metadata_of, select};
use super::returned::{Arrivals, Overwrite, Returned, Saved, destination, why_beside};
use crate::error::Error;
use crate::large::source::{Bytes, FileKey, Source};
use crate::mutex::lock;
use crate::tasks::record::names::{FileName, FilePattern};
use crate::tasks::record::parcel::{EMPTY_DIRECTORY, Packed};
use crate::tasks::record::{Fingerprint, Form, TextTemplate};
use crate::text::show_tuple;
use crate::tuple::{Field, Tuple};
use crate::value::untyped;

/// The files that each task of a queue brings and returns. See [`Tasks::with_files`](crate::tasks::Tasks::with_files).
///
/// A name is a relative path without `..`. The task's input, which must then be text or an integer, replaces its
/// [placeholders](TextTemplate), such as `{}`. A directory travels with all that it contains. A task has at most 1,000 files in each
/// direction. They keep their executable bits and their modification times, unless the task is checked.
#[derive(Clone, Debug, Default)]
pub struct Files {
    pub(super) directory: PathBuf,
    pub(super) sent: Vec<TextTemplate>,
    pub(super) returned: Vec<TextTemplate>,
    pub(super) saving: Saving,
    pub(crate) overwrite: Overwrite,
    results: Option<PathBuf>,
    /// The files without a placeholder, which are read only once while they do not change.
    pub(super) shared: Arc<Mutex<BTreeMap<PathBuf, Cached>>>,
    pub(super) arrivals: Arc<Mutex<Arrivals>>,
}

/// Which files of a result a reader saves.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Saving {
    /// Those that it names.
    #[default]
    Named,
    /// Those that its own client key has asked for in the push.
    AsPushed,
    /// All, also of a failure, because the directory is new and has nothing else.
    All,
}

/// The length and the time of the last change of a file, and what a scan has found then.
pub(super) type Cached = ((u64, u64), Arc<OnceCell<Scanned>>);

/// What the names of the files to send stand for.
#[derive(Debug, Default)]
pub(super) struct Listing {
    /// Each with whether all tasks bring it.
    pub(super) files: BTreeMap<FileName, (Metadata, bool)>,
    /// The names that do not exist on this host.
    pub(super) missing: Vec<FileName>,
}

/// What a task will write, as far as that is known before it runs.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Footprint {
    Path(PathBuf),
    /// The matches of wildcards, which are the same for equal inputs.
    Matches(Fingerprint),
}

/// A file that is ready for its upload.
#[derive(Clone, Debug)]
pub(crate) struct Scanned {
    pub(crate) packed: Packed,
    pub(super) source: Arc<Source>,
}

impl Files {
    /// Sends this file or directory with each task. One without a placeholder travels only once, and each worker fetches it once.
    #[must_use]
    pub fn sending(mut self, name: &str) -> Self {
        self.sent.push(TextTemplate::parse(name));
        self
    }

    /// Lets each task return this file or directory. The name may have the wildcards `*`, `?` and `[...]`, but those in an input stand
    /// for themselves. A wildcard matches no file that the task has brought and not touched. The directory that is to contain it
    /// exists when the task begins. An attempt fails unless it creates at least one such file. Reading the result saves each file,
    /// whole or not at all.
    ///
    /// A push or a `map` fails before its first task if two of its tasks would return the same name. If wildcards let two tasks return
    /// different files under one name, the later result fails like one that meets a file of the user.
    ///
    /// A file replaces only one that BTS has saved or that this task has brought, and that is unchanged since. Any other file
    /// stays. The returned one is then saved as `NAME.bts-new`, and the result is a failure with the reason
    /// [`FileExists`](crate::tasks::FailureReason::FileExists). BTS notes what it has saved in `~/.local/state/bts/saved`.
    #[must_use]
    pub fn returning(mut self, name: &str) -> Self {
        self.returned.push(TextTemplate::parse(name));
        self
    }

    /// Saves each result in a directory of its own below this one. Then tasks may return equal names, and `map` makes no batches.
    ///
    /// | path | contents |
    /// |---|---|
    /// | `NAME/stdout` | the result |
    /// | `NAME/stderr` | the [log](crate::tasks::Handle::logs) |
    /// | `NAME/files/` | the returned files |
    /// | `NAME/status.json` | the id, input, state, exit code, error, worker, duration in seconds, and attempts |
    /// | `failed/NAME/` | the same for a failure, with [what it has left](crate::tasks::Attempt::keep_output); a success removes it |
    ///
    /// `NAME` is the input of a `map` or a job, with `%2F` for `/`, and with `#2` for its second occurrence. For other tasks it is the id.
    /// A directory appears whole. It replaces an older one unless the user has added or changed a file there. The new one is then
    /// saved as `NAME#new`, and the result is a failure with the reason [`FileExists`](crate::tasks::FailureReason::FileExists).
    #[must_use]
    pub fn results(mut self, directory: impl Into<PathBuf>) -> Self {
        self.results = Some(directory.into());
        self
    }

    /// Lets returned files and the directories of results replace those of the user.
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

    /// Returns whether the files that tasks return share one directory, so that their names must differ.
    pub fn may_collide(&self) -> bool {
        !self.returned.is_empty() && self.results.is_none()
    }

    /// Checks that no two tasks for these inputs return the same file, or one within the other. Call this if several calls push the
    /// tasks, or read their results. Blocks.
    ///
    /// # Errors
    ///
    /// [`Error::Invalid`] names two inputs whose files collide.
    pub fn check_destinations(&self, inputs: &[Field]) -> Result<(), Error> {
        if !self.may_collide() {
            return Ok(());
        }
        let mut all = Vec::new();
        for (index, input) in inputs.iter().enumerate() {
            // Only this task fails if a name is not allowed.
            for pattern in self.returns(input).unwrap_or_default() {
                let footprint = if pattern.has_wildcard() {
                    Footprint::Matches(Fingerprint::of(input))
                } else {
                    Footprint::Path(destination(&self.directory.join(pattern.base())))
                };
                all.push((footprint, index, pattern));
            }
        }
        all.sort();
        all.dedup_by(|next, kept| next.1 == kept.1 && kept.0.contains(&next.0));
        let collides = |pair: &&[(Footprint, _, _)]| pair[0].0.contains(&pair[1].0);
        let Some([(_, one, name), (_, other, _)]) = all.windows(2).find(collides) else {
            return Ok(());
        };
        let [one, other] = [one, other]
            .map(|index| show_tuple(&Tuple(vec![untyped(&inputs[*index]).into_owned()])));
        Err(Error::invalid("name of a file")(format!(
            "the tasks {one:.200} and {other:.200} would both return {name}: put {{}} into the name and give each input once, or use --results"
        )))
    }

    /// Returns whether the task for this input would return the file at this path. Blocks.
    pub fn would_return(&self, input: &Field, path: &Path) -> bool {
        let resolve = |path: &Path| destination(&self.directory.join(path));
        let name = FileName::try_from(path.to_string_lossy().into_owned());
        let returns = |pattern: &FilePattern| {
            let is_named = !pattern.has_wildcard() && resolve(&pattern.base()) == resolve(path);
            is_named || name.as_ref().is_ok_and(|name| pattern.covers(name))
        };
        self.may_collide() && self.returns(input).unwrap_or_default().iter().any(returns)
    }

    /// Saves bytes like a [returned](Self::returning) file, such as the receipt of a task. Blocks.
    ///
    /// # Errors
    ///
    /// [`Error::File`] if the bytes cannot be written, or if they had to be saved beside another file.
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
        if self.sent.is_empty() && self.returned.is_empty() {
            Form::Value
        } else {
            Form::Files
        }
    }

    /// Returns whether inputs may share a task.
    pub(crate) fn allows_batches(&self) -> bool {
        self.form() == Form::Value && self.results.is_none()
    }

    pub(crate) fn results_directory(&self) -> Option<PathBuf> {
        Some(self.directory.join(self.results.as_ref()?))
    }

    /// Returns settings that save all files of a task in a new directory.
    pub(crate) fn all_in(directory: PathBuf) -> Self {
        Self {
            directory,
            saving: Saving::All,
            ..Self::default()
        }
    }

    /// Returns the same settings, without the names that earlier results have claimed.
    pub(crate) fn for_new_run(&self) -> Self {
        Self {
            arrivals: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns the settings for a reader that knows no inputs. Unless it names files, it saves those that its pushes have asked for.
    pub(crate) fn for_collecting(&self, is_own: bool) -> Result<Self, Error> {
        if !is_own && self.may_collide() && !self.has_fixed_returns() {
            let why = "the inputs of another client cannot replace {}: use --results";
            return Err(Error::invalid("name of a file")(why.into()));
        }
        let mut files = self.clone();
        if self.returned.is_empty() {
            files.saving = Saving::AsPushed;
        }
        Ok(files)
    }

    pub(crate) fn returns_any(&self) -> bool {
        !self.returned.is_empty()
    }

    pub(super) fn has_fixed_returns(&self) -> bool {
        self.returned.iter().all(TextTemplate::is_fixed)
    }

    /// Returns what the task for this input must return.
    pub(crate) fn returns(&self, input: &Field) -> Result<Vec<FilePattern>, Error> {
        let invalid = Error::invalid("number of files");
        check_count(self.returned.len()).map_err(|why| invalid(why.to_string()))?;
        let pattern_of = |name| filled(name, input, FilePattern::escape);
        self.returned.iter().map(pattern_of).collect()
    }

    /// Returns the hashes of the files of a task: those that are sent, and those that are returned. Blocks.
    pub(crate) fn hashes(&self, input: &Field) -> Result<[BTreeMap<FileName, [u8; 32]>; 2], Error> {
        let sent = self.sent.iter().map(|name| name_of(name, input));
        let sent = sent.map(|name| Ok(name?.into()));
        let hashes = |patterns: Vec<FilePattern>, brought: &BTreeMap<FileName, _>| {
            let mut hashes = BTreeMap::new();
            for pattern in patterns {
                let mut names = self.select(&pattern)?;
                names.retain(|name| !pattern.has_wildcard() || !brought.contains_key(name));
                for name in names {
                    let path = self.directory.join(name.as_path());
                    let hash = hash_of_file(&path).map_err(Error::file("read", &path))?;
                    hashes.insert(name, hash);
                }
            }
            Ok::<_, Error>(hashes)
        };
        let sent = hashes(sent.collect::<Result<_, Error>>()?, &BTreeMap::new())?;
        let returned = hashes(self.returns(input)?, &sent)?;
        Ok([sent, returned])
    }

    /// Fails if a name is not allowed, or a file is missing: of those that all tasks bring, and of those for these inputs. Blocks.
    pub(crate) fn check(&self, inputs: &[Field]) -> Result<(), Error> {
        let any = [false.into()];
        let inputs_for = |name: &TextTemplate| if name.is_fixed() { &any } else { inputs };
        for name in &self.sent {
            for input in inputs_for(name) {
                for file in self.select(&name_of(name, input)?.into())? {
                    metadata_of(&self.directory.join(file.as_path()))?;
                }
            }
        }
        for name in &self.returned {
            for input in inputs_for(name) {
                filled::<FilePattern>(name, input, FilePattern::escape)?;
            }
        }
        Ok(())
    }

    /// Finds the files that the task for this input brings. Blocks.
    pub(super) fn list(&self, input: &Field) -> Result<Listing, Error> {
        let mut listing = Listing::default();
        for template in &self.sent {
            let name = name_of(template, input)?;
            let path = self.directory.join(name.as_path());
            if path.try_exists().is_ok_and(|exists| !exists) {
                listing.missing.push(name);
                continue;
            }
            for file in self.select(&name.into())? {
                let metadata = metadata_of(&self.directory.join(file.as_path()))?;
                listing.files.insert(file, (metadata, template.is_fixed()));
            }
            check_count(listing.files.len()).map_err(Error::file("send", &path))?;
        }
        Ok(listing)
    }

    /// Returns the cell for the scan of a file that all tasks bring.
    pub(super) fn shared_scan(&self, path: &Path, stamp: (u64, u64)) -> Arc<OnceCell<Scanned>> {
        let mut shared = lock(&self.shared);
        let (known, cell) = shared.entry(path.into()).or_default();
        if *known != stamp {
            (*known, *cell) = (stamp, Arc::default());
        }
        Arc::clone(cell)
    }

    /// Returns the local files that a pattern covers. Fails if there is none. Blocks.
    fn select(&self, pattern: &FilePattern) -> Result<BTreeSet<FileName>, Error> {
        let root = Path::new(".").join(&self.directory);
        let path = self.directory.join(pattern.base());
        let files = select(&root, pattern, Follow::Named).map_err(Error::file("read", &path))?;
        if files.is_empty() {
            let base = root.join(pattern.base());
            base.metadata().map_err(Error::file("read", &path))?;
            return Err(Error::file("use", &path)(format!(
                "no file matches {pattern}"
            )));
        }
        Ok(files)
    }
}

impl Footprint {
    fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Path(outer), Self::Path(inner)) => inner.starts_with(outer),
            _ => self == other,
        }
    }
}

fn name_of(template: &TextTemplate, input: &Field) -> Result<FileName, Error> {
    filled(template, input, <[u8]>::to_vec)
}

fn filled<N: TryFrom<String, Error = String>>(
    template: &TextTemplate,
    input: &Field,
    escape: fn(&[u8]) -> Vec<u8>,
) -> Result<N, Error> {
    let input = if template.is_fixed() {
        Ok(String::new())
    } else {
        text_of(input)
    };
    let name = input.map(|input| template.fill_escaped(input.as_bytes(), escape));
    let name = name.and_then(|name| N::try_from(String::from_utf8_lossy(&name).into_owned()));
    name.map_err(Error::invalid("name of a file"))
}

fn text_of(input: &Field) -> Result<String, String> {
    match &*untyped(input) {
        Field::Text(text) => Ok(text.clone()),
        Field::Int(number) => Ok(number.to_string()),
        _ => Err("only UTF-8 text or an integer can replace {}".into()),
    }
}

impl Scanned {
    pub(crate) fn empty_directory() -> Self {
        let mut empty = Self::of(Bytes::Memory(Vec::new()), None).expect("memory can be read");
        empty.packed.sha256 = EMPTY_DIRECTORY;
        empty
    }

    /// Hashes a file. With a key, the replicas get only ciphertext. Blocks.
    pub(crate) fn of(bytes: Bytes, key: Option<FileKey>) -> Result<Self, Error> {
        let mut hash = Sha256::new();
        let source = Source::scan(bytes, key, |block| hash.update(block))?;
        let packed = Packed {
            sha256: hash.finalize().into(),
            root: source.root(),
            key,
            is_executable: false,
            modified_ns: None,
            is_shared: false,
        };
        Ok(Self { packed, source })
    }
}
