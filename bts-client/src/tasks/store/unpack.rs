//! Downloads the files of a result into its [outputs](crate::tasks::local::outputs).

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bts_core::ids::VersionId;

use super::bundles::Direction;
use super::fetch::{Receiver, all_files};
use super::queue::Queue;
use crate::error::failed::{Failed, FailureReason};
use crate::error::{Error, Unusable};
use crate::large::reference::bytes_of;
use crate::tasks::local::disk::{Confined, Denied};
use crate::tasks::local::files::{Files, ResultDirectory, Saving};
use crate::tasks::local::outputs::{Content, OutputTree, SaveError};
use crate::tasks::record::Form;
use crate::tasks::record::bundle::{Bundle, Manifest};
use crate::tasks::record::manifest_entry::ManifestEntry;
use crate::tasks::record::names::{FileName, Need, Return};
use crate::text::json::field_value;
use crate::tuple::Field;
use crate::value::untyped;

/// The outputs that a reader saves.
#[derive(Debug, Default)]
pub(crate) struct Wanted {
    pub(crate) returns: Vec<Return>,
    denied: Denied,
}

impl Queue {
    pub(crate) fn with_files(&self, files: Files) -> Self {
        Self {
            files: Arc::new(files),
            ..self.clone()
        }
    }

    pub(crate) fn with_saving(&self, saving: Saving) -> Self {
        self.with_files(self.files.with_saving(saving))
    }

    /// Returns a queue that saves the outputs for this input, regardless of what the stored task
    /// requests. The caller must have validated the output names.
    pub(crate) fn for_input(&self, input: &Field) -> Result<Self, Error> {
        if !self.files.returns_any() {
            return Ok(self.clone());
        }
        Ok(self.with_saving(Saving::Exactly(self.files.returns(input)?)))
    }

    /// Returns the files that this handle wants from the task in this entry.
    pub(crate) async fn wanted_files(
        &self,
        entry: &VersionId,
        input: (Form, &Field),
    ) -> Result<Wanted, Unusable> {
        let (form, input) = input;
        let wants_any = match &self.files.saving {
            Saving::Exactly(wanted) => !wanted.is_empty(),
            Saving::Named => self.files.returns_any(),
            Saving::AsPushed => *entry.origin() == self.me() && form == Form::Files,
            Saving::Within(_) => form == Form::Files,
        };
        if !wants_any {
            return Ok(Wanted::default());
        }
        let pushed = self.input_of(entry, form, input).await?;
        let returns = self.wanted_patterns(entry, &pushed).await?;
        let mut denied = Denied::default();
        if !returns.is_empty() || matches!(self.files.saving, Saving::Within(_)) {
            denied = self.denied_by_inputs(pushed.manifest).await?;
        }
        Ok(Wanted { returns, denied })
    }

    /// A manifest has no permissions, so a file that this host no longer has counts as private.
    async fn denied_by_inputs(&self, brought: Option<Manifest>) -> Result<Denied, Unusable> {
        let check = move |files: &Files| {
            let denied = |(name, sent): (&FileName, &ManifestEntry)| {
                let local = files.path_of(name.as_path()).metadata();
                if local.is_ok_and(|local| sent.is_directory() || local.len() == sent.length()) {
                    Denied::at(&files.directory, name.as_path())
                } else {
                    Denied::ALL
                }
            };
            let all = brought.iter().flat_map(|list| &list.files);
            let is_archive = |name: &FileName| files.archives.iter().any(|it| it == name.as_path());
            let all = all.filter(|(name, _)| !is_archive(name)).map(denied);
            Ok(all.fold(Denied::default(), Denied::or))
        };
        Ok(self.on_disk(check).await?)
    }

    /// Returns the patterns that this handle wants from the task with this entry and input.
    pub(crate) async fn wanted_patterns(
        &self,
        entry: &VersionId,
        pushed: &Bundle,
    ) -> Result<Vec<Return>, Unusable> {
        let files = &self.files;
        let is_own = *entry.origin() == self.me();
        match &files.saving {
            Saving::Exactly(wanted) => return Ok(wanted.clone()),
            Saving::Named if !files.returns_any() => return Ok(Vec::new()),
            _ => {}
        }
        let Bundle { value, manifest } = pushed.clone();
        let wanted = files.wanted_of(&value, manifest.as_ref())?;
        if let Saving::Within(_) = files.saving {
            return Ok(wanted);
        }
        if !is_own && !files.has_fixed_returns() {
            // Not even a trusted client may choose which file is written.
            let why = "another client wrote its input, which therefore cannot replace {}: give the full name, or use the option `results`";
            return Err(Unusable::Defect(why.into()));
        }
        let check = move |files: &Files| {
            let brought = manifest.as_ref().filter(|_| is_own);
            files.overlaps()?.add_stored(&value, brought, &wanted)?;
            Ok(wanted)
        };
        Ok(self.on_disk(check).await?)
    }

    /// Saves only the `wanted` files of an output. Returns the output's value, or the reason why
    /// the files cannot be saved on this machine.
    pub(crate) async fn unpack(
        &self,
        output: Bundle,
        wanted: &Wanted,
    ) -> Result<Result<Field, Failed>, Unusable> {
        let Bundle { value, manifest } = output;
        let covered = |wanted: &Return| {
            let files = manifest.iter().flat_map(|list| &list.files);
            let covered = files.filter(|(name, _)| wanted.pattern.covers(name));
            covered.map(|(name, file)| (name.clone(), *file)).collect()
        };
        let returned: Vec<(&Return, BTreeMap<_, _>)> = wanted
            .returns
            .iter()
            .map(|one| (one, covered(one)))
            .collect();
        let is_missing = |(wanted, files): &&(&Return, BTreeMap<_, _>)| {
            wanted.need == Need::Required && files.is_empty()
        };
        if let Some((Return { pattern, .. }, _)) = returned.iter().find(is_missing) {
            return Err(Unusable::Defect(format!(
                "it did not return the file {pattern}: `bts tasks show` lists the returned files"
            )));
        }
        let mut outputs: Vec<_> = match &self.files.saving {
            Saving::Within(directory) => {
                let files = returned.into_iter().flat_map(|(_, files)| files);
                vec![result_directory(directory, &value, files)]
            }
            _ => {
                let output = |(wanted, files)| self.named_output(wanted, files);
                returned.into_iter().map(output).collect()
            }
        };
        for output in &mut outputs {
            output.denied = wanted.denied;
        }
        if outputs.is_empty() {
            return Ok(Ok(value));
        }
        let mut failed = match Box::pin(self.save(manifest.as_ref(), outputs)).await {
            Ok(Ok(())) => return Ok(Ok(value)),
            Ok(Err(failed)) => failed,
            Err(Unusable::Failed(error @ Error::File { .. })) => SaveError::Disk(error).into(),
            Err(unusable) => return Err(unusable),
        };
        failed.output = Some(Box::new(value));
        Ok(Err(failed))
    }

    /// Writes all files of a bundle into a new directory, durably.
    pub(crate) async fn unpack_all(
        &self,
        manifest: &Manifest,
        directory: &Path,
    ) -> Result<(), Unusable> {
        self.check_size(manifest.bytes(), Direction::Download)
            .await?;
        let root = directory.to_owned();
        let open = move |_: &Files| Confined::open(&root).map_err(Error::file("write", &root));
        let opened = Arc::new(self.on_disk(open).await?);
        let files = all_files(manifest, &opened, directory);
        self.fetch_all(manifest, files, Receiver::User).await?;
        let root = directory.to_owned();
        let names: Vec<_> = manifest.files.keys().cloned().collect();
        let sync = move |_: &Files| {
            let synced =
                bts_link::os::durable::sync_tree(&root, names.iter().map(FileName::as_path));
            synced.map_err(Error::file("write", &root))
        };
        Ok(self.on_disk(sync).await?)
    }

    fn named_output(
        &self,
        wanted: &Return,
        files: BTreeMap<FileName, ManifestEntry>,
    ) -> OutputTree {
        let base = wanted.pattern.base();
        let within = |(name, packed): (FileName, ManifestEntry)| {
            let within = name.as_path().iter().skip(base.iter().count()).collect();
            (within, Content::Stored(name, packed))
        };
        OutputTree {
            path: self.files.path_of(&base),
            files: files.into_iter().map(within).collect(),
            denied: Denied::default(),
        }
    }

    async fn save(
        &self,
        manifest: Option<&Manifest>,
        outputs: Vec<OutputTree>,
    ) -> Result<Result<(), Failed>, Unusable> {
        let stage = |files: &Files| Ok(files.saver().stage(outputs));
        let (staged, lacking) = match self.on_disk(stage).await? {
            Ok(staged) => staged,
            Err(unsaved) => return Ok(Err(unsaved.into())),
        };
        let lengths = lacking.iter().map(|file| file.packed.length());
        let bytes = lengths.fold(0, u64::saturating_add);
        if let Err(unusable) = self.check_size(bytes, Direction::Download).await {
            let why = unusable.into_defect()?;
            return Ok(Err(Failed::new(FailureReason::NotSaved, why)));
        }
        if let Some(manifest) = manifest {
            self.fetch_all(manifest, lacking, Receiver::User).await?;
        }
        let committed = self.on_disk(|_| Ok(staged.commit())).await?;
        Ok(committed.map_err(Failed::from))
    }
}

impl Files {
    /// Returns the patterns that this reader wants from a stored task with this input and this
    /// manifest of input files.
    pub(crate) fn wanted_of(
        &self,
        input: &Field,
        brought: Option<&Manifest>,
    ) -> Result<Vec<Return>, Error> {
        match &self.saving {
            Saving::Named | Saving::Exactly(_) => self.returns(input),
            Saving::AsPushed | Saving::Within(_) => {
                Ok(brought.map(|list| list.returns.clone()).unwrap_or_default())
            }
        }
    }
}

fn result_directory(
    directory: &ResultDirectory,
    value: &Field,
    returned: impl Iterator<Item = (FileName, ManifestEntry)>,
) -> OutputTree {
    let mut files = BTreeMap::from([("stdout".into(), Content::Bytes(bytes_in(value)))]);
    for (name, bytes) in &directory.description {
        files.insert(name.into(), Content::Bytes(bytes.clone()));
    }
    for (name, packed) in returned {
        let within = Path::new("files").join(name.as_path());
        files.insert(within, Content::Stored(name, packed));
    }
    OutputTree {
        path: directory.path.clone(),
        files,
        denied: Denied::default(),
    }
}

/// Returns text or bytes unchanged, and anything else as JSON.
pub(crate) fn bytes_in(field: &Field) -> Vec<u8> {
    match &*untyped(field) {
        field @ (Field::Text(_) | Field::Bytes(_)) => bytes_of(field).into(),
        other => field_value(other).to_string().into(),
    }
}
