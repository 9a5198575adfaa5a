//! Packs the files of a new task, and saves those of its result.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bts_core::ids::{PublicKey, VersionId};
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};

use super::disk::{is_executable, make_executable, metadata_of};
use super::files::{Pattern, Scanned, names_of};
use super::queue::{Queue, Stored};
use super::returned::{Returned, Saved, is_saved, why_beside};
use crate::error::Error;
use crate::failed::{Failed, FailureReason};
use crate::large::source::Bytes;
use crate::large::transfer::{self, Unread};
use crate::large::{self, Upload};
use crate::mutex::lock;
use crate::tasks::record::parcel::{FileName, Manifest, Packed, Parcel};
use crate::tasks::record::{Form, Task};
use crate::tuple::Field;

/// Number of files of one task that the client transfers at the same time.
pub(crate) const FILES_AT_ONCE: usize = 8;

/// The files to save, each with the hash of the file that this client key has sent under its name with the same task.
pub(crate) type Wanted = Vec<(FileName, Option<[u8; 32]>)>;

/// The value of an output whose files are saved.
#[derive(Debug)]
pub(crate) struct Unpacked {
    value: Field,
    /// A message for each file that had to be saved beside one of the user.
    conflicts: Vec<String>,
}

impl Unpacked {
    pub(crate) fn into_result(self) -> Result<Field, Failed> {
        if self.conflicts.is_empty() {
            return Ok(self.value);
        }
        Err(Failed {
            output: Some(Box::new(self.value)),
            ..Failed::new(FailureReason::FileExists, self.conflicts.join("\n"))
        })
    }
}

impl Queue {
    /// Reads the input of the task in this entry. The inner error says why that is impossible.
    pub(crate) async fn input_of(
        &self,
        entry: &VersionId,
        (form, input): (Form, &Field),
    ) -> Result<Result<Parcel, String>, Error> {
        let field = self.download_submitted(entry, input).await?;
        let parcel = field.and_then(|field| Parcel::open(form, field));
        Ok(parcel.and_then(|parcel| match &parcel.manifest {
            Some(manifest) if manifest.author != *entry.origin() => {
                Err("it brings the files of another client".into())
            }
            _ => Ok(parcel),
        }))
    }

    /// Turns the input of a new task into a parcel, if this handle has files. Returns the files to upload with it. A receipt does
    /// not say which files are executable, so those of a checked task never are.
    pub(crate) async fn pack(
        &self,
        task: &mut Task,
        is_checked: bool,
    ) -> Result<Vec<Scanned>, Error> {
        let mut scanned = BTreeMap::new();
        if self.files.form() == Form::Value {
            return Ok(Vec::new());
        }
        let returns = names_of(&self.files.returned, &task.input)?;
        let names = names_of(&self.files.sent, &task.input)?;
        for (pattern, name) in self.files.sent.iter().zip(names) {
            let mut file = Box::pin(self.scan(&name, pattern.is_fixed())).await?;
            file.packed.is_executable &= !is_checked;
            scanned.insert(name, file);
        }
        let manifest = self.manifest_of(&scanned, returns);
        task.input = manifest.with_value(std::mem::replace(&mut task.input, false.into()));
        task.terms.form = Form::Files;
        Ok(scanned.into_values().collect())
    }

    pub(crate) fn manifest_of(
        &self,
        files: &BTreeMap<FileName, Scanned>,
        returns: Vec<FileName>,
    ) -> Manifest {
        Manifest {
            author: self.me(),
            files: files
                .iter()
                .map(|(name, it)| (name.clone(), it.packed))
                .collect(),
            returns,
        }
    }

    /// Stores files that these clients may read. The files go together with their parent.
    pub(crate) async fn upload_files(
        &self,
        files: &[Scanned],
        readers: &Option<Vec<PublicKey>>,
    ) -> Result<Vec<Upload>, Error> {
        let mut sources = Vec::from_iter(files.iter().map(|it| Arc::clone(&it.source)));
        sources.retain(|it| it.root().length > 0);
        let upload = |source| async move {
            let upload = large::upload_source(self.entries(), &source, readers.clone());
            upload.await.map(Upload::ending_with_parent)
        };
        let uploads = stream::iter(sources)
            .map(upload)
            .buffer_unordered(FILES_AT_ONCE);
        Box::pin(uploads.try_collect()).await
    }

    /// Checks the files of this handle like [`Files::check`](super::files::Files::check).
    pub(crate) async fn check_files(&self, inputs: &[Field]) -> Result<(), Error> {
        if self.files.form() == Form::Value {
            return Ok(());
        }
        let files = Arc::clone(&self.files);
        let inputs = inputs.to_vec();
        self.entries()
            .shared
            .blocking(move || files.check(&inputs))
            .await?
    }

    /// Checks the returned files of this handle like [`Files::check_destinations`](super::files::Files::check_destinations).
    pub(crate) async fn check_destinations(&self, inputs: &[Field]) -> Result<(), Error> {
        if !self.files.has_returns() {
            return Ok(());
        }
        let files = Arc::clone(&self.files);
        let inputs = inputs.to_vec();
        let check = move || files.check_destinations(&inputs);
        self.entries().shared.blocking(check).await?
    }

    /// Returns the files that a task for this input would bring, with `None` for those that this host lacks, and the names that it
    /// would return.
    pub(crate) async fn local_files(
        &self,
        input: &Field,
        is_checked: bool,
    ) -> Result<(BTreeMap<FileName, Option<Packed>>, BTreeSet<FileName>), Error> {
        let mut sent = BTreeMap::new();
        for pattern in &self.files.sent {
            let name = pattern.filled(input)?;
            let mut packed = match Box::pin(self.scan(&name, pattern.is_fixed())).await {
                Err(Error::File { .. }) => None,
                scanned => Some(scanned?.packed),
            };
            if let Some(packed) = &mut packed {
                packed.is_executable &= !is_checked;
            }
            sent.insert(name, packed);
        }
        let returns = names_of(&self.files.returned, input)?;
        Ok((sent, returns.into_iter().collect()))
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
        let Some(manifest) = stored.await?.ok().and_then(|parcel| parcel.manifest) else {
            return Ok(None);
        };
        let (sent, _) = self.local_files(input, false).await?;
        let has_changed = |(name, local): &(FileName, Option<Packed>)| {
            let hash = manifest.files.get(name).map(|file| file.sha256);
            // The result may have replaced the file.
            !manifest.returns.contains(name) && local.is_some_and(|file| Some(file.sha256) != hash)
        };
        Ok(sent.into_iter().find(has_changed).map(|(name, _)| name))
    }

    /// Returns a queue that saves the files of the task with this input, whatever the stored task says.
    pub(crate) fn for_input(&self, input: &Field) -> Result<Self, Error> {
        let mut queue = self.clone();
        if self.files.form() == Form::Files {
            let fixed = |name: FileName| Pattern(vec![name.as_path().display().to_string()]);
            let names = names_of(&self.files.returned, input)?;
            Arc::make_mut(&mut queue.files).returned = names.into_iter().map(fixed).collect();
        }
        Ok(queue)
    }

    /// Returns the files that this handle wants from the task in this entry. The inner error says why they are unknown.
    pub(crate) async fn wanted_files(
        &self,
        entry: &VersionId,
        input: (Form, &Field),
    ) -> Result<Result<Wanted, String>, Error> {
        let patterns = &self.files.returned;
        let mut value = false.into();
        let mut sent = BTreeMap::new();
        if !patterns.is_empty() && *entry.origin() == self.me() {
            let parcel = match self.input_of(entry, input).await? {
                Ok(parcel) => parcel,
                Err(why) => return Ok(Err(why)),
            };
            value = parcel.value;
            sent.extend(
                parcel
                    .manifest
                    .into_iter()
                    .flat_map(|manifest| manifest.files),
            );
        } else if !patterns.iter().all(Pattern::is_fixed) {
            // Not even a trusted client may choose which file is written.
            let why = "another client has written its input, which therefore cannot replace {}: give the whole name";
            return Ok(Err(why.into()));
        }
        let with_hash = |name: FileName| {
            let hash = sent.get(&name).map(|file| file.sha256);
            (name, hash)
        };
        Ok(Ok(names_of(patterns, &value)?
            .into_iter()
            .map(with_hash)
            .collect()))
    }

    /// Saves these files of an output, and no others. The inner error says why a file cannot be read.
    pub(crate) async fn unpack(
        &self,
        output: Parcel,
        wanted: &Wanted,
    ) -> Result<Result<Unpacked, String>, Error> {
        let mut conflicts = Vec::new();
        for (name, sent) in wanted {
            let listed = output
                .manifest
                .as_ref()
                .and_then(|it| Some((it, it.files.get(name)?)));
            let Some((manifest, file)) = listed else {
                return Ok(Err(format!(
                    "it has not returned the file {name}: `bts tasks show` names those that it has"
                )));
            };
            if let Err(why) = manifest.check_size(self.space.size_limit()) {
                return Ok(Err(why));
            }
            match Box::pin(self.save((name, manifest, file), *sent)).await? {
                Ok(Saved::InPlace) => {}
                Ok(Saved::Beside(other)) => {
                    conflicts.push(format!("cannot replace {name}: {}", why_beside(&other)));
                }
                Err(why) => return Ok(Err(why)),
            }
        }
        let value = output.value;
        Ok(Ok(Unpacked { value, conflicts }))
    }

    /// Writes a file of a parcel into an empty local one, which has this path in error messages. The inner error says why the
    /// bytes cannot be used.
    pub(crate) async fn fetch(
        &self,
        (name, manifest, file): (&FileName, &Manifest, &Packed),
        to: (File, &Path),
    ) -> Result<Result<File, String>, Error> {
        let reference = manifest.reference(file);
        match transfer::save(self.entries(), reference, to, Some(Sha256::new())).await {
            Ok((local, Some(hash))) if hash.clone().finalize()[..] == file.sha256 => Ok(Ok(local)),
            Ok(_) => Ok(Err(format!("the file {name} does not match its hash"))),
            Err(Unread::Absent) => Ok(Err(format!("the replicas lack the file {name}"))),
            Err(Unread::Failed(error)) => Err(error),
        }
    }

    async fn save(
        &self,
        (name, manifest, file): (&FileName, &Manifest, &Packed),
        sent: Option<[u8; 32]>,
    ) -> Result<Result<Saved, String>, Error> {
        let client = &self.entries().shared;
        let path = self.files.directory.join(name.as_path());
        let failed = Error::file("write", &path);
        let packed = *file;
        let target = path.clone();
        let begin = move || {
            let is_needed = !is_saved(&target, &packed);
            is_needed
                .then(|| Returned::begin(&target, packed.sha256))
                .transpose()
        };
        let Some(mut new) = client.blocking(begin).await?.map_err(&failed)? else {
            return Ok(Ok(Saved::InPlace));
        };
        new.file = match self
            .fetch((name, manifest, file), (new.file, &path))
            .await?
        {
            Ok(filled) => filled,
            Err(why) => return Ok(Err(why)),
        };
        let overwrite = self.files.overwrite;
        let finish = move || {
            make_executable(&new.file, packed.is_executable)?;
            new.finish(sent, overwrite)
        };
        client.blocking(finish).await?.map(Ok).map_err(failed)
    }

    async fn scan(&self, name: &FileName, is_shared: bool) -> Result<Scanned, Error> {
        let client = &self.entries().shared;
        let path = self.files.directory.join(name.as_path());
        let looked_at = path.clone();
        let metadata = client.blocking(move || metadata_of(&looked_at)).await??;
        let stamp = (metadata.len(), metadata.modified().ok());
        let mut cell = Arc::default();
        if is_shared {
            let mut shared = lock(&self.files.shared);
            shared.retain(|known, (then, _)| *known != path || *then == stamp);
            cell = Arc::clone(&shared.entry(path.clone()).or_insert((stamp, cell)).1);
        }
        let scan = || async {
            let bytes = Bytes::Path(path.clone());
            client.blocking(|| Scanned::of(bytes, None, false)).await?
        };
        let mut scanned: Scanned = cell.get_or_try_init(scan).await?.clone();
        scanned.packed.is_shared = is_shared;
        scanned.packed.is_executable = is_executable(&metadata);
        Ok(scanned)
    }
}
