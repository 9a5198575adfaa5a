//! Bundles and uploads the files of a new task.

use std::collections::BTreeMap;
use std::sync::Arc;

use bts_core::codec::encoded_len;
use bts_core::ids::VersionId;
use bts_link::os::budget::check_room;

use super::queue::{Queue, Stored};
use crate::access::Access;
use crate::error::{Error, Unusable};
use crate::large::reference::{self, is_reference};
use crate::large::source::Bytes;
use crate::large::{self, Upload, transfer};
use crate::space::SIZE_LIMIT;
use crate::tasks::local::code::Code;
use crate::tasks::local::disk::read_attributes;
use crate::tasks::local::files::{Files, bytes_of};
use crate::tasks::local::scan::{self, Group, Listing, Scanned, sources_of};
use crate::tasks::local::stamp::Stamp;
use crate::tasks::record::bundle::{Bundle, Manifest};
use crate::tasks::record::names::{FileName, Return};
use crate::tasks::record::{Form, Task};
use crate::tuple::Field;

/// Up to this size, attempting the upload is faster than querying the quota first.
const SMALL_BYTES: u64 = 256 << 10;

/// The direction of a file transfer, from this client's point of view.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Direction {
    Upload,
    Download,
}

impl Queue {
    /// Reads the input of the task in this entry.
    pub(crate) async fn input_of(
        &self,
        entry: &VersionId,
        form: Form,
        input: &Field,
    ) -> Result<Bundle, Unusable> {
        let field = self.download_submitted(entry, input).await?;
        let bundle = Bundle::open(form, field).map_err(Unusable::Defect)?;
        if let Some(manifest) = &bundle.manifest
            && manifest.author != *entry.origin()
        {
            let why = "its input files belong to another client";
            return Err(Unusable::Defect(why.into()));
        }
        Ok(bundle)
    }

    /// Downloads the output of a finished task.
    pub(crate) async fn download_outcome(&self, finished: &Stored) -> Result<Bundle, Unusable> {
        self.check_finisher(finished).map_err(Unusable::Defect)?;
        let field = self.download(&finished.task.output).await?;
        Bundle::open(finished.task.terms.form, field).map_err(Unusable::Defect)
    }

    /// Turns the input of a new task into a bundle, if this handle has files. Returns the files to
    /// upload with the task.
    pub(crate) async fn pack(
        &self,
        task: &mut Task,
        is_checked: bool,
    ) -> Result<Vec<Scanned>, Error> {
        // Writing copies the input, and so do the manifest and the encryption of a checked task.
        let copies =
            1 + usize::from(self.files.form() != Form::Value) + 2 * usize::from(is_checked);
        let room = check_room(reference::bytes_of(&task.input).len(), copies);
        room.map_err(|error| Error::invalid("task")(error.to_string()))?;
        if self.files.form() == Form::Value {
            return Ok(Vec::new());
        }
        let returns = self.files.returns(&task.input)?;
        let listing = self.list_files(&task.input).await?;
        self.check_listing(&listing).await?;
        let files = Box::pin(self.scan_all(listing, is_checked)).await?;
        let manifest = self.manifest_of(&files, returns);
        task.input = manifest.with_value(std::mem::replace(&mut task.input, false.into()));
        task.terms.form = Form::Files;
        Ok(files.into_values().collect())
    }

    /// Hashes the current input files of the task for this input.
    pub(crate) async fn scan_input_files(
        &self,
        input: &Field,
        is_checked: bool,
    ) -> Result<BTreeMap<FileName, Scanned>, Error> {
        let listing = self.list_files(input).await?;
        Box::pin(self.scan_all(listing, is_checked)).await
    }

    /// Fails with a defect if `bytes`, the total size of one task's files, exceeds the user's size
    /// limit or the quota.
    pub(crate) async fn check_size(&self, bytes: u64, way: Direction) -> Result<(), Unusable> {
        let chosen = self.space.chosen_size_limit;
        if let Some(limit) = chosen.filter(|limit| bytes > *limit) {
            return Err(Unusable::Defect(format!(
                "the files of the task have {bytes} bytes, but the size limit of this client is {limit}: raise the size limit"
            )));
        }
        let surely_allowed = match way {
            Direction::Upload => SMALL_BYTES,
            // A manifest can list one stored file many times. However, the quota may have been
            // larger when the files were written.
            Direction::Download => chosen.unwrap_or(SIZE_LIMIT),
        };
        if bytes <= surely_allowed {
            return Ok(());
        }
        match transfer::quota(self.entries()).await? {
            quota if bytes <= quota => Ok(()),
            quota => Err(Unusable::Defect(format!(
                "the files of the task have {bytes} bytes, but the quota of a client is {quota}: operators can raise `file_bytes_per_client`"
            ))),
        }
    }

    pub(crate) fn manifest_of(
        &self,
        files: &BTreeMap<FileName, Scanned>,
        returns: Vec<Return>,
    ) -> Manifest {
        let files = files.iter().map(|(name, file)| (name.clone(), file.packed));
        Manifest {
            author: self.me(),
            files: files.collect(),
            returns,
        }
    }

    /// Uploads the files of a task, and each field that exceeds its size limit. An uploaded field
    /// is replaced by a reference. The call holds no quota while it waits for quota.
    pub(crate) async fn upload<const N: usize>(
        &self,
        files: &[Scanned],
        fields: [(&mut Field, usize); N],
        access: &Access,
    ) -> Result<Vec<Upload>, Error> {
        let entries = self.entries();
        let mut sources: Vec<_> = sources_of(files).cloned().collect();
        let file_count = sources.len();
        for (field, bytes_max) in fields {
            if encoded_len(field) > bytes_max || is_reference(field) {
                sources.push(large::move_to_file(entries, field, None)?);
            }
        }
        let mut uploads = large::upload(entries, sources, access.read.clone()).await?;
        uploads[..file_count]
            .iter_mut()
            .for_each(Upload::expire_with_parent);
        Ok(uploads)
    }

    /// Fails if a task for one of these inputs could not be pushed, because a file is missing or
    /// too large. Without inputs, checks only the shared input files.
    pub(crate) async fn check_files(&self, inputs: Vec<Field>) -> Result<(), Error> {
        if self.files.sent.is_empty() {
            return Ok(());
        }
        let largest = self.on_disk(move |files| files.list_largest(&inputs));
        self.check_listing(&largest.await?).await
    }

    /// Returns the values of [`Recipe::program`](crate::tasks::record::Recipe::program) that this
    /// code has now, for tasks of this form.
    pub(crate) async fn programs_of(&self, code: &Code, form: Form) -> Result<Vec<u64>, Error> {
        if !code.has_files() {
            return Ok(crate::runtime::mutex::lock(&code.functions).clone());
        }
        let code = code.clone();
        let hash = move |_: &Files| Ok(code.hash_of_files(form).into_iter().collect());
        self.on_disk(hash).await
    }

    /// Runs a blocking function.
    pub(crate) async fn on_disk<V: Send + 'static>(
        &self,
        function: impl FnOnce(&Files) -> Result<V, Error> + Send + 'static,
    ) -> Result<V, Error> {
        let files = Arc::clone(&self.files);
        let client = &self.entries().shared;
        client.blocking(move || function(&files)).await?
    }

    async fn list_files(&self, input: &Field) -> Result<Listing, Error> {
        if self.files.sent.is_empty() {
            return Ok(Listing::new());
        }
        let paths = self.files.shared_paths()?;
        let listing = self.on_disk(Files::list_shared);
        let shared = self.files.shared.get_or_list(paths, listing).await?;
        let input = input.clone();
        self.on_disk(move |files| files.list_besides(shared, &input))
            .await
    }

    /// Checks the total size of the files. The error names the largest file.
    async fn check_listing(&self, listing: &Listing) -> Result<(), Error> {
        let Some((largest, _)) = listing.iter().max_by_key(|(_, file)| file.0.len()) else {
            return Ok(());
        };
        let path = self.files.path_of(largest.as_path());
        let checked = self.check_size(bytes_of(listing), Direction::Upload).await;
        checked.map_err(|unusable| unusable.into_error(Error::file("send", &path)))
    }

    /// The files of a checked task have no modification times or executable bits, because a receipt
    /// does not cover these attributes.
    async fn scan_all(
        &self,
        listing: Listing,
        is_checked: bool,
    ) -> Result<BTreeMap<FileName, Scanned>, Error> {
        let mut files = BTreeMap::new();
        for is_shared in [true, false] {
            let of_kind = listing.iter().filter(|(_, file)| file.1 == is_shared);
            let of_kind = of_kind.map(|(name, (metadata, _))| (name.clone(), metadata.clone()));
            for group in scan::group(of_kind, true) {
                let group = Arc::new(group);
                let scanned = self.scan(&group, is_shared).await?;
                for ((name, metadata), mut file) in group.iter().zip(scanned) {
                    file.packed.is_shared = is_shared;
                    if !is_checked {
                        read_attributes(&mut file.packed, metadata);
                    }
                    files.insert(name.clone(), file);
                }
            }
        }
        Ok(files)
    }

    async fn scan(&self, group: &Arc<Group>, is_shared: bool) -> Result<Vec<Scanned>, Error> {
        let own = Arc::clone(group);
        let scanning = self.on_disk(move |files| {
            scan::scan(
                &own,
                |name| Bytes::Path(files.path_of(name.as_path())),
                None,
            )
        });
        if !is_shared {
            return scanning.await;
        }
        let files = &self.files;
        let paths = group.iter().map(|(name, _)| files.path_of(name.as_path()));
        let stamps = group.iter().map(|(_, metadata)| Stamp::of(metadata));
        (files.shared)
            .get_or_scan(paths.collect(), stamps.collect(), scanning)
            .await
    }
}
