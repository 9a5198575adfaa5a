//! Downloads the files of a bundle into local directories, for workers and submitters.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::path::Path;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use bts_link::os::durable;
use futures_util::{StreamExt, stream};
use lru::LruCache;
use sha2::{Digest, Sha256};
use tokio::sync::{OnceCell, SetOnce};

use super::queue::Queue;
use crate::error::{Error, Unusable};
use crate::large::reference::Reference;
use crate::large::transfer::{self, DownloadError};
use crate::large::{FILES_AT_ONCE, read_whole};
use crate::runtime::mutex::lock;
use crate::tasks::local::disk::{Confined, write_attributes};
use crate::tasks::local::outputs::MissingFile;
use crate::tasks::record::bundle::Manifest;
use crate::tasks::record::manifest_entry::{ManifestEntry, PACK_BYTES_MAX};
use crate::tasks::record::names::FileName;

/// The capacity of a [`FileCache`]: this many stored files, and `CACHED_LIMITS_MAX` times the
/// worker's size limit, or times the size of the latest task's files if that is larger.
const CACHED_FILES_MAX: usize = 256;
const CACHED_LIMITS_MAX: u64 = 4;
/// Number of stored files, each at most as large as a pack, that are downloaded concurrently.
const SMALL_FILES_AT_ONCE: usize = 16;
/// This many files of a pack are written before the first of them is synced, so that they share one
/// commit of the file system's journal.
const SYNCED_TOGETHER: usize = 32;

/// A worker's LRU cache of shared files, keyed by reference and hash. The copies are anonymous
/// temporary files.
#[derive(Debug)]
pub(crate) struct FileCache(Mutex<LruCache<CacheKey, Arc<OnceCell<LocalCopy>>>>);

type CacheKey = (Reference, Option<[u8; 32]>);
type LocalCopy = Arc<Mutex<File>>;

/// Who downloads the files.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Receiver<'a> {
    /// Caches the shared files, and syncs nothing.
    Worker(&'a FileCache),
    /// Makes each file durable.
    User,
}

#[derive(Clone, Copy)]
struct Download<'a> {
    queue: &'a Queue,
    manifest: &'a Manifest,
    receiver: Receiver<'a>,
}

/// Returns all files of a manifest, for the directory that is opened at `path`.
pub(crate) fn all_files(
    manifest: &Manifest,
    directory: &Arc<Confined>,
    path: &Path,
) -> Vec<MissingFile> {
    let missing = |(name, packed): (&FileName, &ManifestEntry)| MissingFile {
        name: name.clone(),
        packed: *packed,
        place: (Arc::clone(directory), name.as_path().into()),
        path: path.join(name.as_path()),
    };
    manifest.files.iter().map(missing).collect()
}

impl Queue {
    /// Creates these files of a manifest.
    pub(crate) async fn fetch_all(
        &self,
        manifest: &Manifest,
        files: Vec<MissingFile>,
        receiver: Receiver<'_>,
    ) -> Result<(), Unusable> {
        let mut stored = Vec::new();
        let mut packs = BTreeMap::<_, Vec<_>>::new();
        for file in files {
            let ManifestEntry { root, key, .. } = file.packed;
            match file.packed.extent {
                Some(_) => packs.entry((root, key)).or_default().push(file),
                None => stored.push(vec![file]),
            }
        }
        stored.extend(packs.into_values());
        let is_small = |files: &Vec<MissingFile>| files[0].packed.root.length <= PACK_BYTES_MAX;
        let (small, large) = stored.into_iter().partition(is_small);
        let download = Download {
            queue: self,
            manifest,
            receiver,
        };
        // A progress callback follows one file at a time.
        let large_at_once = match self.entries().progress {
            Some(_) => 1,
            None => FILES_AT_ONCE,
        };
        for (stored, at_once) in [(small, SMALL_FILES_AT_ONCE), (large, large_at_once)] {
            Box::pin(each(stored, at_once, |files| download.stored_file(files))).await?;
        }
        Ok(())
    }
}

impl Download<'_> {
    /// Creates files that belong to one stored file.
    async fn stored_file(self, mut files: Vec<MissingFile>) -> Result<(), Unusable> {
        match files[0].packed.extent {
            Some(_) => self.pack(files).await,
            None => self.single(files.remove(0)).await,
        }
    }

    async fn single(self, file: MissingFile) -> Result<(), Unusable> {
        let (directory, name) = file.place.clone();
        if file.packed.is_directory() {
            return self
                .write(&file, move || directory.create_directory(&name))
                .await;
        }
        let cached = self.cached(&file).await?;
        let is_cached = cached.is_some();
        let create = move || {
            let mut local = directory.create_file(&name)?;
            if let Some(cached) = cached {
                let mut cached = lock(&cached);
                cached.rewind()?;
                io::copy(&mut *cached, &mut local)?;
            }
            Ok(local)
        };
        let mut local = self.write(&file, create).await?;
        if !is_cached {
            local = self.save(&file, local).await?;
        }
        let (packed, is_durable) = (file.packed, self.is_durable());
        let finish = move || {
            write_attributes(&local, &packed)?;
            if is_durable { local.sync_all() } else { Ok(()) }
        };
        self.write(&file, finish).await
    }

    async fn pack(self, files: Vec<MissingFile>) -> Result<(), Unusable> {
        let first = &files[0];
        let pack = match self.cached(first).await? {
            Some(cached) => {
                let read = move || {
                    let (mut cached, mut pack) = (lock(&cached), Vec::new());
                    cached.rewind()?;
                    cached.read_to_end(&mut pack).map(|_| pack)
                };
                self.write(first, read).await?
            }
            None => {
                let reference = self.manifest.reference(&first.packed);
                let read = read_whole(self.queue.entries(), reference, drop).await;
                read.map_err(|error| unusable(error, first))?
            }
        };
        let is_durable = self.is_durable();
        let unpack = move || {
            let mut groups = files.chunks(SYNCED_TOGETHER);
            groups.try_for_each(|group| create_from_pack(&pack, group, is_durable))
        };
        self.queue.entries().shared.blocking(unpack).await?
    }

    /// Returns the worker's copy of the stored file that holds a shared file.
    async fn cached(self, file: &MissingFile) -> Result<Option<LocalCopy>, Unusable> {
        let Receiver::Worker(cache) = self.receiver else {
            return Ok(None);
        };
        if !file.packed.is_shared {
            return Ok(None);
        }
        let limit = self.queue.space.size_limit().max(self.manifest.bytes());
        let reference = self.manifest.reference(&file.packed);
        let cell = cache.cell((reference, hash_of_stored(&file.packed)), limit);
        let fill = || async {
            let local = tempfile::tempfile().map_err(Error::file("write", &file.path))?;
            Ok::<_, Unusable>(Arc::new(Mutex::new(self.save(file, local).await?)))
        };
        Ok(Some(Arc::clone(cell.get_or_try_init(fill).await?)))
    }

    /// Downloads the stored file that holds `file` into an empty local file.
    async fn save(self, file: &MissingFile, local: File) -> Result<File, Unusable> {
        let (entries, expected) = (self.queue.entries(), hash_of_stored(&file.packed));
        let reference = self.manifest.reference(&file.packed);
        let hash = expected.map(|_| Sha256::new());
        let saved = transfer::save(entries, reference, local, &file.path, hash).await;
        let (local, hash) = saved.map_err(|error| unusable(error, file))?;
        if hash.map(|hash| hash.finalize().into()) != expected {
            return Err(mismatch(file));
        }
        Ok(local)
    }

    /// Runs blocking I/O for a file.
    async fn write<T: Send + 'static>(
        self,
        file: &MissingFile,
        write: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> Result<T, Unusable> {
        let written = self.queue.entries().shared.blocking(write).await?;
        Ok(written.map_err(Error::file("write", &file.path))?)
    }

    fn is_durable(self) -> bool {
        matches!(self.receiver, Receiver::User)
    }
}

impl Default for FileCache {
    fn default() -> Self {
        Self(Mutex::new(LruCache::unbounded()))
    }
}

impl FileCache {
    /// Returns the cell for a stored file, and evicts the least recently used cells that no longer
    /// fit.
    fn cell(&self, key: CacheKey, size_limit: u64) -> Arc<OnceCell<LocalCopy>> {
        let mut cached = lock(&self.0);
        let cell = Arc::clone(cached.get_or_insert(key, Arc::default));
        loop {
            let lengths = cached
                .iter()
                .map(|((reference, _), _)| reference.root.length);
            let bytes = lengths.fold(0, u64::saturating_add);
            if cached.len() <= CACHED_FILES_MAX
                && bytes <= size_limit.saturating_mul(CACHED_LIMITS_MAX)
            {
                return cell;
            }
            cached.pop_lru();
        }
    }
}

/// Runs `step` for the items concurrently. After an error, begins no further step, but lets the
/// running ones end, so that none creates a file while the caller cleans up.
async fn each<T, F: Future<Output = Result<(), Unusable>>>(
    items: Vec<T>,
    at_once: usize,
    step: impl FnMut(T) -> F,
) -> Result<(), Unusable> {
    let has_failed = SetOnce::new();
    let items = stream::iter(items).take_until(has_failed.wait());
    let mut ended = pin!(items.map(step).buffer_unordered(at_once));
    let mut all = Ok(());
    while let Some(one) = ended.next().await {
        all = all.and(one.inspect_err(|_| drop(has_failed.set(()))));
    }
    all
}

/// Returns `None` for a pack, whose files are verified one by one.
fn hash_of_stored(packed: &ManifestEntry) -> Option<[u8; 32]> {
    packed.extent.is_none().then_some(packed.sha256)
}

/// Blocks.
fn create_from_pack(pack: &[u8], files: &[MissingFile], is_durable: bool) -> Result<(), Unusable> {
    let create = |file: &MissingFile| -> Result<File, Unusable> {
        let bytes = (file.packed.extent).and_then(|extent| pack.get(extent.range()));
        let bytes = bytes.filter(|bytes| Sha256::digest(bytes)[..] == file.packed.sha256);
        let bytes = bytes.ok_or_else(|| mismatch(file))?;
        let (directory, name) = &file.place;
        let written = directory.create_file(name).and_then(|mut local| {
            local.write_all(bytes)?;
            write_attributes(&local, &file.packed).map(|()| local)
        });
        Ok(written.map_err(Error::file("write", &file.path))?)
    };
    let created: Vec<_> = files.iter().map(create).collect::<Result<_, _>>()?;
    if is_durable {
        created.iter().for_each(durable::begin_sync);
        for (local, file) in created.iter().zip(files) {
            local.sync_all().map_err(Error::file("write", &file.path))?;
        }
    }
    Ok(())
}

fn mismatch(file: &MissingFile) -> Unusable {
    Unusable::Defect(format!("the file {} does not match its hash", file.name))
}

fn unusable(error: DownloadError, file: &MissingFile) -> Unusable {
    match error {
        DownloadError::Absent => {
            Unusable::Defect(format!("the replicas do not have the file {}", file.name))
        }
        DownloadError::Failed(error) => Unusable::Failed(error),
    }
}
