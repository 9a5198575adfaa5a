//! Packs the files of a new task, and saves those of its result.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;

use bts_core::ids::PublicKey;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::files::{
    Pattern, Scanned, Unnamed, is_executable, is_saved, make_executable, metadata_of, names_of,
};
use super::queue::Queue;
use crate::error::Error;
use crate::large::source::Bytes;
use crate::large::transfer::{self, Unread};
use crate::large::{self, Upload};
use crate::mutex::lock;
use crate::tasks::record::parcel::{FileName, Manifest, Packed, Parcel};
use crate::tasks::record::{Form, Task};
use crate::tuple::Field;

/// Number of files of one task that the client transfers at the same time.
pub(crate) const FILES_AT_ONCE: usize = 8;

/// A file that has other bytes on this machine than in an older task.
#[derive(Debug)]
pub(crate) struct Changed {
    pub(crate) name: FileName,
    pub(crate) is_shared: bool,
}

impl Queue {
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

    /// Compares the files of an older task with those that this input would bring now. They need not be on this machine. A file of
    /// its own counts before a shared one.
    pub(crate) async fn changed_file(
        &self,
        older: &Task,
        input: &Field,
    ) -> Result<Option<Changed>, Error> {
        if self.files.sent.is_empty() {
            return Ok(None);
        }
        let stored = self.download(&older.input).await?;
        let stored = stored.and_then(|it| Parcel::open(older.terms.form, it));
        let Some(manifest) = stored.ok().and_then(|it| it.manifest) else {
            return Ok(None);
        };
        let mut changed = Vec::new();
        for pattern in &self.files.sent {
            let name = pattern.filled(input)?;
            // The result may have replaced the file.
            if manifest.returns.contains(&name) {
                continue;
            }
            let is_shared = pattern.is_fixed();
            let now = match Box::pin(self.scan(&name, is_shared)).await {
                Err(Error::File { .. }) => continue,
                scanned => scanned?.packed.sha256,
            };
            if manifest.files.get(&name).is_none_or(|it| it.sha256 != now) {
                changed.push(Changed { name, is_shared });
            }
        }
        Ok(changed.into_iter().min_by_key(|it| it.is_shared))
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

    /// Returns the files that this handle wants from a stored task. The inner error says why they are unknown. `signer` finds
    /// the client that vouches for the input.
    pub(crate) async fn wanted_files(
        &self,
        (form, input): (Form, &Field),
        signer: impl FnOnce() -> Option<PublicKey>,
    ) -> Result<Result<Vec<FileName>, String>, Error> {
        let patterns = &self.files.returned;
        if patterns.iter().all(Pattern::is_fixed) {
            return names_of(patterns, &false.into()).map(Ok);
        }
        // Not even a trusted worker may choose which file is written.
        if signer() != Some(self.me()) {
            let why = "another client has written its input, which therefore cannot replace {}: give the whole name";
            return Ok(Err(why.into()));
        }
        match self
            .download(input)
            .await?
            .and_then(|it| Parcel::open(form, it))
        {
            Ok(input) => names_of(patterns, &input.value).map(Ok),
            Err(why) => Ok(Err(why)),
        }
    }

    /// Saves these files of an output, and no others. Returns its value. The inner error says why a file cannot be read.
    pub(crate) async fn unpack(
        &self,
        output: Parcel,
        wanted: &[FileName],
    ) -> Result<Result<Field, String>, Error> {
        for name in wanted {
            let listed = output
                .manifest
                .as_ref()
                .and_then(|it| Some((it, it.files.get(name)?)));
            let Some((manifest, file)) = listed else {
                return Ok(Err(format!(
                    "it has not returned the file {name}: `bts tasks show` names those that it has"
                )));
            };
            let saved = match manifest.check_size(self.space.size_limit()) {
                Ok(()) => Box::pin(self.save(name, manifest, file)).await?,
                too_large => too_large,
            };
            if let Err(why) = saved {
                return Ok(Err(why));
            }
        }
        Ok(Ok(output.value))
    }

    /// Writes a file of a parcel into an empty local one, which has this path in error messages. The inner error says why the
    /// bytes cannot be used.
    pub(crate) async fn fetch(
        &self,
        (name, manifest, file): (&FileName, &Manifest, &Packed),
        to: (File, &Path),
    ) -> Result<Result<File, String>, Error> {
        match transfer::save(self.entries(), manifest.reference(file), to).await {
            Ok((local, sha256)) if sha256 == file.sha256 => Ok(Ok(local)),
            Ok(_) => Ok(Err(format!("the file {name} does not match its hash"))),
            Err(Unread::Absent) => Ok(Err(format!("the replicas lack the file {name}"))),
            Err(Unread::Failed(error)) => Err(error),
        }
    }

    async fn save(
        &self,
        name: &FileName,
        manifest: &Manifest,
        file: &Packed,
    ) -> Result<Result<(), String>, Error> {
        let client = &self.entries().shared;
        let path = self.files.directory.join(name.as_path());
        let packed = *file;
        let target = path.clone();
        let begin = move || match is_saved(&target, &packed) {
            true => Ok(None),
            false => Unnamed::beside(&target).map(Some),
        };
        let Some((local, unnamed)) = client
            .blocking(begin)
            .await?
            .map_err(Error::file("write", &path))?
        else {
            return Ok(Ok(()));
        };
        let local = match self.fetch((name, manifest, file), (local, &path)).await? {
            Ok(local) => local,
            Err(why) => return Ok(Err(why)),
        };
        let target = path.clone();
        let finish = move || {
            make_executable(&local, packed.is_executable)?;
            unnamed.finish(&local, &target)
        };
        client
            .blocking(finish)
            .await?
            .map(Ok)
            .map_err(Error::file("write", &path))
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
