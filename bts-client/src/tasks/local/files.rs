//! The files of tasks on the submitter's disk: which files are uploaded, and which are downloaded.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::path::{Path, PathBuf};

use super::disk::{Searched, check_count, hash_of_file, metadata_of, select};
use super::outputs::{Content, EqualFileOwner, OutputTree, Overwrite, Saver};
use super::scan::Listing;
use super::shared_scans::SharedScans;
use crate::error::Error;
use crate::runtime::host;
use crate::tasks::record::names::{FileName, FilePattern, Need, Return};
use crate::tasks::record::{Form, TextTemplate};
use crate::tuple::Field;
use crate::value::untyped;

/// The subdirectory of the results directory that holds the failed tasks.
pub(crate) const FAILED: &str = "failed";

/// The input and output files of each task in a queue. See
/// [`Tasks::with_files`](crate::tasks::Tasks::with_files).
///
/// Each file name is a relative path without `..`. A name may contain [placeholders](TextTemplate)
/// such as `{}`, which are replaced by the task's input. The input must then be text or an integer.
/// Directories are transferred recursively. A task has at most 1,000 files in each direction. Files
/// keep their executable bits and modification times, unless the task is checked.
///
/// # Outputs
///
/// Each returned name is an *output*: a file or directory that belongs to one task, and is replaced
/// as a whole. An output must not [overlap](crate::tasks::Overlaps) another output, an input file
/// or the [program](crate::tasks::Tasks::program), so that a worker can change nothing else on this
/// machine.
///
/// An output overwrites only what BTS itself saved under the same name, and only if that is
/// unmodified. Otherwise the task fails with the reason
/// [`FileExists`](crate::tasks::FailureReason::FileExists). In a `map` or a job, the task fails
/// before it runs. BTS keeps an index of saved outputs in `~/.local/state/bts/saved`.
#[derive(Clone, Debug, Default)]
pub struct Files {
    pub(crate) directory: PathBuf,
    pub(crate) sent: Vec<TextTemplate>,
    /// The sent files whose permissions do not restrict those of the outputs.
    pub(crate) archives: Vec<PathBuf>,
    pub(super) returned: Vec<(TextTemplate, Need)>,
    pub(super) protected: Vec<PathBuf>,
    pub(crate) saving: Saving,
    overwrite: Overwrite,
    results: Option<PathBuf>,
    /// The files without a placeholder, which all tasks share.
    pub(crate) shared: SharedScans,
}

/// Which files of a result a reader saves.
#[derive(Clone, Debug, Default)]
pub(crate) enum Saving {
    /// The files that the reader names.
    #[default]
    Named,
    /// The files that the reader's client key requested in the push.
    AsPushed,
    /// Exactly these files, whose names the reader has already validated.
    Exactly(Vec<Return>),
    /// All files that the submitter requested, saved within this directory.
    Within(ResultDirectory),
}

/// The directory of one result.
#[derive(Clone, Debug)]
pub(crate) struct ResultDirectory {
    pub(crate) path: PathBuf,
    /// The files that describe the task.
    pub(crate) description: Vec<(&'static str, Vec<u8>)>,
}

impl Files {
    /// Sends this file or directory with each task. If the name has no placeholder, the file is
    /// uploaded only once, and each worker downloads the file once.
    #[must_use]
    pub fn sending(mut self, name: &str) -> Self {
        self.sent.push(TextTemplate::parse(name));
        self
    }

    /// Makes each task return this file or directory as an [output](Self#outputs). The parent
    /// directory exists when the task starts. An attempt fails if it does not create the output.
    /// Reading the result downloads and saves the output.
    ///
    /// The name may contain the wildcards `*`, `?` and `[...]` only if [`results`](Self::results)
    /// is set. In a task's input, these characters are literal. Wildcards do not match unmodified
    /// input files.
    #[must_use]
    pub fn returning(mut self, name: &str) -> Self {
        self.returned
            .push((TextTemplate::parse(name), Need::Required));
        self
    }

    /// Works like [`returning`](Self::returning), but the task need not create the output. Reading
    /// a result without the output deletes the previously saved output.
    #[must_use]
    pub fn returning_optional(mut self, name: &str) -> Self {
        self.returned
            .push((TextTemplate::parse(name), Need::Optional));
        self
    }

    /// Saves each result in a separate subdirectory of `directory`. That subdirectory is then the
    /// task's only [output](Self#outputs), so tasks may return any names, including the names of
    /// their input files. Disables batching in `map`.
    ///
    /// | path | contents |
    /// |---|---|
    /// | `NAME/stdout` | the result |
    /// | `NAME/stderr` | the [log](crate::tasks::Handle::logs) |
    /// | `NAME/files/` | the returned files |
    /// | `NAME/status.json` | the id, input, state, exit code, error, worker, duration in seconds, and attempts |
    /// | `failed/NAME/` | the same for a failure, with its [partial output](crate::tasks::Attempt::keep_output); deleted after a success |
    ///
    /// For a `map` or a job, `NAME` is the input, with `%2F` for `/`, and with the suffix `#2` for
    /// the second occurrence of an input. For other tasks, `NAME` is the id.
    #[must_use]
    pub fn results(mut self, directory: impl Into<PathBuf>) -> Self {
        self.results = Some(directory.into());
        self
    }

    /// Lets outputs also overwrite files of the user, and outputs that were modified after BTS
    /// saved them. A directory is overwritten only if BTS saved a directory under that name.
    #[must_use]
    pub fn overwriting(mut self) -> Self {
        self.overwrite = Overwrite::Changed;
        self
    }

    /// Forbids outputs that overlap this path, because the caller uses the path for something else.
    #[must_use]
    pub fn protecting(mut self, path: impl Into<PathBuf>) -> Self {
        self.protected.push(path.into());
        self
    }

    /// Sets the local base directory of all names. The default is the current directory.
    #[must_use]
    pub fn within(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = directory.into();
        self
    }

    /// Saves bytes, such as the receipt of a task, under the rules for an [output](Self#outputs).
    /// Blocks.
    ///
    /// # Errors
    ///
    /// [`Error::File`] if the bytes cannot be written, or if a file of the user exists at this
    /// path.
    pub fn save(&self, path: &Path, bytes: &[u8]) -> Result<(), Error> {
        let output = OutputTree {
            denied: Default::default(),
            path: self.directory.join(path),
            files: [(PathBuf::new(), Content::Bytes(bytes.into()))].into(),
        };
        Ok(self.saver().save(vec![output])?)
    }

    /// Returns these settings with additional literal names, without placeholders or wildcards.
    pub(crate) fn with_names(&self, sent: &[String], returned: &[(String, Need)]) -> Self {
        let mut files = self.clone();
        for name in sent {
            files.sent.push(TextTemplate::literal(name.as_str()));
        }
        for (name, need) in returned {
            let pattern = FilePattern::escape(name.as_bytes());
            files.returned.push((TextTemplate::literal(pattern), *need));
        }
        files
    }

    /// Returns settings with which a reader saves only these outputs.
    pub(crate) fn returning_only(&self, returned: &[(String, Need)]) -> Self {
        let mut files = self.clone();
        files.returned.clear();
        files.with_names(&[], returned)
    }

    pub(crate) fn saver(&self) -> Saver {
        Saver {
            output_index: host::state_dir().join("saved"),
            overwrite: self.overwrite,
            equal: match self.saving {
                Saving::Named | Saving::Exactly(_) => EqualFileOwner::OfUser,
                Saving::AsPushed | Saving::Within(_) => EqualFileOwner::Adopted,
            },
        }
    }

    pub(crate) fn form(&self) -> Form {
        if self.sent.is_empty() && self.returned.is_empty() {
            Form::Value
        } else {
            Form::Files
        }
    }

    /// Returns whether several inputs may be batched into one task.
    pub(crate) fn allows_batches(&self) -> bool {
        self.form() == Form::Value && self.results.is_none()
    }

    pub(crate) fn results_directory(&self) -> Option<&Path> {
        self.results.as_deref()
    }

    /// Returns the success and failure directories with this name, if a results directory is set.
    pub(crate) fn directories_of(&self, name: &str) -> Option<[PathBuf; 2]> {
        let results = self.results.as_ref()?;
        Some([results.join(name), results.join(FAILED).join(name)])
    }

    /// Returns the local path of a name.
    pub(crate) fn path_of(&self, name: &Path) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the settings that send only the files whose names have no placeholder.
    pub(crate) fn only_shared(&self) -> Self {
        let mut shared = self.clone();
        shared.sent.retain(TextTemplate::is_fixed);
        shared
    }

    pub(crate) fn with_saving(&self, saving: Saving) -> Self {
        Self {
            saving,
            ..self.clone()
        }
    }

    /// Returns the settings for a reader that does not know the inputs. If the reader names no
    /// files, it saves the files that its pushes requested.
    pub(crate) fn for_collecting(&self, is_own: bool) -> Result<Self, Error> {
        if self.returned.is_empty() {
            return Ok(self.with_saving(Saving::AsPushed));
        }
        if !is_own && self.results.is_none() && !self.has_fixed_returns() {
            let why = "the inputs of another client cannot replace {}: use the option `results`";
            return Err(Error::invalid("file name")(why.into()));
        }
        Ok(self.clone())
    }

    pub(crate) fn returns_any(&self) -> bool {
        !self.returned.is_empty()
    }

    /// Returns whether tasks write any output on this machine.
    pub(crate) fn has_outputs(&self) -> bool {
        self.returns_any() || self.results.is_some()
    }

    /// Returns whether tasks have input files.
    pub(crate) fn has_inputs(&self) -> bool {
        !self.sent.is_empty()
    }

    /// Returns whether a reader that requests `wanted` saves all files that a task `returns`.
    pub(crate) fn saves_all(&self, wanted: &[Return], returns: &[Return]) -> bool {
        let is_wanted = |one: &Return| wanted.iter().any(|other| other.pattern == one.pattern);
        self.results.is_some() || returns.iter().all(is_wanted)
    }

    pub(crate) fn has_fixed_returns(&self) -> bool {
        self.returned.iter().all(|(name, _)| name.is_fixed())
    }

    /// Returns the patterns that the task for this input must return, sorted.
    pub(crate) fn returns(&self, input: &Field) -> Result<Vec<Return>, Error> {
        let invalid = Error::invalid("number of files");
        check_count(self.returned.len()).map_err(|why| invalid(why.to_string()))?;
        let mut returns = Vec::new();
        for (name, need) in &self.returned {
            returns.push(Return {
                pattern: filled(name, input, FilePattern::escape)?,
                need: *need,
            });
        }
        returns.sort();
        returns.dedup_by(|next, kept| next.pattern == kept.pattern);
        Ok(returns)
    }

    /// Returns the names of the outputs for this input, or no names if a results directory is set.
    pub(crate) fn output_names(&self, input: &Field) -> Result<Vec<PathBuf>, Error> {
        let returns = self.returns(input)?;
        let outputs = returns.iter().filter(|_| self.results.is_none());
        let names: Result<_, _> = outputs.map(Return::path).collect();
        names.map_err(Error::invalid("file name"))
    }

    /// Fails if an output name has a wildcard, regardless of the input.
    pub(super) fn check_patterns(&self) -> Result<(), Error> {
        for (name, need) in self.returned.iter().filter(|_| self.results.is_none()) {
            if let Ok(pattern) = filled(name, &"{}".into(), FilePattern::escape) {
                let need = *need;
                let path = Return { pattern, need }.path();
                path.map_err(Error::invalid("file name"))?;
            }
        }
        Ok(())
    }

    /// Returns the names of the input files for this input, from the templates that pass
    /// `qualifies`.
    pub(super) fn inputs(
        &self,
        input: &Field,
        qualifies: fn(&TextTemplate) -> bool,
    ) -> Result<Vec<PathBuf>, Error> {
        let templates = self.sent.iter().filter(|name| qualifies(name));
        let path_of = |template| Ok(name_of(template, input)?.as_path().into());
        templates.map(path_of).collect()
    }

    /// Returns the hashes of a task's input files and of its returned files. Blocks.
    pub(crate) fn hashes(&self, input: &Field) -> Result<[BTreeMap<FileName, [u8; 32]>; 2], Error> {
        let hash = |name: FileName| {
            let path = self.directory.join(name.as_path());
            let hash = hash_of_file(&path).map_err(Error::file("read", &path))?;
            Ok::<_, Error>((name, hash))
        };
        let sent = self
            .list_besides(self.list_shared()?, input)?
            .into_keys()
            .map(hash);
        let sent: BTreeMap<_, _> = sent.collect::<Result<_, _>>()?;
        let mut returned = BTreeMap::new();
        for Return { pattern, need } in self.returns(input)? {
            for name in self.select(&pattern, need)? {
                if !pattern.has_wildcard() || !sent.contains_key(&name) {
                    returned.extend([hash(name)?]);
                }
            }
        }
        Ok([sent, returned])
    }

    /// Returns the input files of the largest task for these inputs. Fails if a shared or per-task
    /// input file is missing. Blocks.
    pub(crate) fn list_largest(&self, inputs: &[Field]) -> Result<Listing, Error> {
        let shared = self.list_shared()?;
        let mut largest = shared.clone();
        for input in inputs {
            let listing = self.list_besides(shared.clone(), input)?;
            largest = std::cmp::max_by_key(largest, listing, bytes_of);
        }
        Ok(largest)
    }

    /// Returns the paths that all tasks send.
    pub(crate) fn shared_paths(&self) -> Result<Vec<PathBuf>, Error> {
        let names = self.inputs(&false.into(), TextTemplate::is_fixed)?;
        Ok(names.iter().map(|name| self.path_of(name)).collect())
    }

    /// Lists the input files that all tasks share. Blocks.
    pub(crate) fn list_shared(&self) -> Result<Listing, Error> {
        let mut shared = Listing::new();
        for template in self.sent.iter().filter(|name| name.is_fixed()) {
            self.add_to_listing(&mut shared, template, &false.into())?;
        }
        Ok(shared)
    }

    /// Adds the other input files of the task for this input to the shared ones. Blocks.
    pub(crate) fn list_besides(
        &self,
        mut shared: Listing,
        input: &Field,
    ) -> Result<Listing, Error> {
        for template in self.sent.iter().filter(|name| !name.is_fixed()) {
            self.add_to_listing(&mut shared, template, input)?;
        }
        Ok(shared)
    }

    fn add_to_listing(
        &self,
        listing: &mut Listing,
        template: &TextTemplate,
        input: &Field,
    ) -> Result<(), Error> {
        let name = name_of(template, input)?;
        let path = self.directory.join(name.as_path());
        for file in self.select(&name.into(), Need::Required)? {
            let metadata = metadata_of(&self.directory.join(file.as_path()))?;
            listing
                .entry(file)
                .or_insert((metadata, template.is_fixed()));
        }
        check_count(listing.len()).map_err(Error::file("send", &path))
    }

    /// Returns the local files that a pattern covers. Blocks.
    fn select(&self, pattern: &FilePattern, need: Need) -> Result<BTreeSet<FileName>, Error> {
        let root = Path::new(".").join(&self.directory);
        let path = self.directory.join(pattern.base());
        let files = select(Searched::Local(&root), pattern).map_err(Error::file("read", &path))?;
        if files.is_empty() && need == Need::Required {
            let base = root.join(pattern.base());
            base.metadata().map_err(Error::file("read", &path))?;
            return Err(Error::file("use", &path)(format!(
                "no file matches {pattern}"
            )));
        }
        Ok(files)
    }
}

/// Returns the total size of these files.
pub(crate) fn bytes_of(listing: &Listing) -> u64 {
    total_length(listing.values().map(|(metadata, _)| metadata))
}

/// Returns the total size of the regular files in `files`.
pub(crate) fn total_length<'a>(files: impl Iterator<Item = &'a Metadata>) -> u64 {
    let lengths = files.filter(|file| file.is_file()).map(Metadata::len);
    lengths.fold(0, u64::saturating_add)
}

fn name_of(template: &TextTemplate, input: &Field) -> Result<FileName, Error> {
    filled(template, input, <[u8]>::to_vec)
}

fn filled<N: TryFrom<String, Error = String>>(
    template: &TextTemplate,
    input: &Field,
    escape: fn(&[u8]) -> Vec<u8>,
) -> Result<N, Error> {
    let mut text = String::new();
    if !template.is_fixed() {
        text = text_of(input).map_err(Error::invalid("file name"))?;
    }
    let name = template.fill_escaped(text.as_bytes(), escape);
    let name = String::from_utf8_lossy(&name).into_owned();
    N::try_from(name).map_err(Error::invalid("file name"))
}

fn text_of(input: &Field) -> Result<String, String> {
    match &*untyped(input) {
        Field::Text(text) => Ok(text.clone()),
        Field::Int(number) => Ok(number.to_string()),
        _ => Err("only UTF-8 text or an integer can replace {}".into()),
    }
}
