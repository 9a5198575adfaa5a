//! Packs the files of a new task.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::sync::Arc;

use bts_core::ids::{PublicKey, VersionId};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::disk::{modified_ns, read_attributes};
use super::files::{Files, Scanned};
use super::queue::{Queue, Stored};
use crate::error::{Error, Unusable, if_usable};
use crate::large::source::Bytes;
use crate::large::{self, Upload};
use crate::tasks::record::names::{FileName, FilePattern};
use crate::tasks::record::parcel::{Manifest, Parcel};
use crate::tasks::record::{Form, Task};
use crate::tuple::Field;

/// Number of files of one task that the client transfers at the same time.
pub(crate) const FILES_AT_ONCE: usize = 8;

/// The files that the task for an input would bring today.
#[derive(Debug, Default)]
pub(crate) struct Sendable {
    pub(crate) files: BTreeMap<FileName, Scanned>,
    /// The names that do not exist on this host.
    pub(crate) missing: Vec<FileName>,
}

impl Queue {
    /// Reads the input of the task in this entry.
    pub(crate) async fn input_of(
        &self,
        entry: &VersionId,
        (form, input): (Form, &Field),
    ) -> Result<Parcel, Unusable> {
        let field = self.download_submitted(entry, input).await?;
        let parcel = Parcel::open(form, field).map_err(Unusable::Defect)?;
        if let Some(manifest) = &parcel.manifest
            && manifest.author != *entry.origin()
        {
            let why = "it brings the files of another client";
            return Err(Unusable::Defect(why.into()));
        }
        Ok(parcel)
    }

    /// Reads the output of a task that has this form.
    pub(crate) async fn download_output(
        &self,
        form: Form,
        output: &Field,
    ) -> Result<Parcel, Unusable> {
        let field = self.download(output).await?;
        Parcel::open(form, field).map_err(Unusable::Defect)
    }

    /// Turns the input of a new task into a parcel, if this handle has files. Returns the files to upload with it.
    pub(crate) async fn pack(
        &self,
        task: &mut Task,
        is_checked: bool,
    ) -> Result<Vec<Scanned>, Error> {
        if self.files.form() == Form::Value {
            return Ok(Vec::new());
        }
        let returns = self.files.returns(&task.input)?;
        let Sendable { files, missing } = Box::pin(self.sendable(&task.input, is_checked)).await?;
        if let Some(name) = missing.first() {
            let path = self.files.directory.join(name.as_path());
            return Err(Error::file("read", &path)("there is no such file"));
        }
        let manifest = self.manifest_of(&files, returns);
        task.input = manifest.with_value(std::mem::replace(&mut task.input, false.into()));
        task.terms.form = Form::Files;
        Ok(files.into_values().collect())
    }

    /// Hashes the files for an input. A receipt names no times and no executable bits, so the files of a checked task have none.
    pub(crate) async fn sendable(
        &self,
        input: &Field,
        is_checked: bool,
    ) -> Result<Sendable, Error> {
        let mut sendable = Sendable::default();
        if self.files.sent.is_empty() {
            return Ok(sendable);
        }
        let input = input.clone();
        let listing = self.on_disk(move |files| files.list(&input)).await?;
        sendable.missing = listing.missing;
        for (name, (metadata, is_shared)) in listing.files {
            let mut file = self.scan(&name, &metadata, is_shared).await?;
            if !is_checked {
                read_attributes(&mut file.packed, &metadata);
            }
            sendable.files.insert(name, file);
        }
        Ok(sendable)
    }

    pub(crate) fn manifest_of(
        &self,
        files: &BTreeMap<FileName, Scanned>,
        returns: Vec<FilePattern>,
    ) -> Manifest {
        let files = files.iter().map(|(name, file)| (name.clone(), file.packed));
        Manifest {
            author: self.me(),
            files: files.collect(),
            returns,
        }
    }

    /// Stores files that these clients may read. The files go together with their parent.
    pub(crate) async fn upload_files(
        &self,
        files: &[Scanned],
        readers: &Option<Vec<PublicKey>>,
    ) -> Result<Vec<Upload>, Error> {
        let mut sources = Vec::from_iter(files.iter().map(|file| Arc::clone(&file.source)));
        sources.retain(|source| source.root().length > 0);
        let upload = |source| async move {
            let upload = large::upload_source(self.entries(), &source, readers.clone());
            upload.await.map(Upload::ending_with_parent)
        };
        let uploads = stream::iter(sources)
            .map(upload)
            .buffer_unordered(FILES_AT_ONCE);
        Box::pin(uploads.try_collect()).await
    }

    /// Checks the files of this handle like [`Files::check`].
    pub(crate) async fn check_files(&self, inputs: &[Field]) -> Result<(), Error> {
        if self.files.form() == Form::Value {
            return Ok(());
        }
        let inputs = inputs.to_vec();
        self.on_disk(move |files| files.check(&inputs)).await
    }

    /// Checks the returned files of this handle like [`Files::check_destinations`].
    pub(crate) async fn check_destinations(&self, inputs: &[Field]) -> Result<(), Error> {
        if !self.files.may_collide() {
            return Ok(());
        }
        let inputs = inputs.to_vec();
        self.on_disk(move |files| files.check_destinations(&inputs))
            .await
    }

    /// Returns a file that has other bytes on this host than in an older task with this input. The files need not be on this host.
    pub(crate) async fn changed_file(
        &self,
        older: &Stored,
        input: &Field,
    ) -> Result<Option<FileName>, Error> {
        if self.files.sent.is_empty() {
            return Ok(None);
        }
        let task = &older.task;
        let stored = self.input_of(&older.version, (task.terms.form, &task.input));
        let stored = if_usable(stored.await)?;
        let Some(manifest) = stored.and_then(|parcel| parcel.manifest) else {
            return Ok(None);
        };
        let has_changed = |(name, local): &(FileName, Scanned)| {
            let hash = manifest.files.get(name).map(|file| file.sha256);
            // The result may have replaced the file.
            !manifest.may_return(name) && hash != Some(local.packed.sha256)
        };
        let mut local = Box::pin(self.sendable(input, false))
            .await?
            .files
            .into_iter();
        Ok(local.find(has_changed).map(|(name, _)| name))
    }

    /// Runs a function that blocks.
    pub(crate) async fn on_disk<V: Send + 'static>(
        &self,
        function: impl FnOnce(&Files) -> Result<V, Error> + Send + 'static,
    ) -> Result<V, Error> {
        let files = Arc::clone(&self.files);
        let client = &self.entries().shared;
        client.blocking(move || function(&files)).await?
    }

    async fn scan(
        &self,
        name: &FileName,
        metadata: &Metadata,
        is_shared: bool,
    ) -> Result<Scanned, Error> {
        if metadata.is_dir() {
            return Ok(Scanned::empty_directory());
        }
        let path = self.files.directory.join(name.as_path());
        let cell = if is_shared {
            let stamp = (metadata.len(), modified_ns(metadata));
            self.files.shared_scan(&path, stamp)
        } else {
            Arc::default()
        };
        let scan = || self.on_disk(|_| Scanned::of(Bytes::Path(path), None));
        let mut scanned = cell.get_or_try_init(scan).await?.clone();
        scanned.packed.is_shared = is_shared;
        Ok(scanned)
    }
}
