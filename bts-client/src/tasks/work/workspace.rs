//! The temporary working directories of tasks with files.
//!
//! The worker accesses the files only through [`Confined`], because the submitter chooses the file
//! names, and the task may create symbolic links, for example from an archive.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use bts_link::os::private;
use futures_util::{StreamExt, TryStreamExt, stream};
use lru::LruCache;
use tokio::sync::OnceCell;

use crate::error::{Error, Unusable};
use crate::large::FILES_AT_ONCE;
use crate::large::reference::Reference;
use crate::large::source::{Bytes, Directory};
use crate::runtime::host;
use crate::runtime::mutex::lock;
use crate::tasks::local::disk::{Confined, Denied, read_attributes, write_attributes};
use crate::tasks::local::files::{Scanned, total_length};
use crate::tasks::record::bundle::{FILES_MAX, Manifest, ManifestEntry};
use crate::tasks::record::names::FileName;
use crate::tasks::store::Queue;
use crate::tasks::store::bundles::Direction;

/// The capacity of the cache of shared files: this many files, and `CACHED_LIMITS_MAX` times the
/// worker's size limit, or times the size of the latest task's files if that is larger.
const CACHED_FILES_MAX: usize = 256;
const CACHED_LIMITS_MAX: u64 = 4;
/// A failed task keeps at most this many bytes of its output files.
const PARTIAL_OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// A watchdog script that deletes `$ROOT` when its standard input closes, however the worker ends.
/// The script retries, because the programs of the tasks may run a moment longer.
const GUARD: &str = r#"trap '' HUP INT QUIT TERM; read -r _
    for pause in 0 1 5; do sleep $pause; [ -O "$ROOT" -a ! -L "$ROOT" ] || exit; chmod -R u+rwx "$ROOT"; rm -rf "$ROOT"; done"#;

/// An LRU cache of shared files on this machine, keyed by reference and hash. The copies are
/// anonymous temporary files.
type FileCache = LruCache<(Reference, [u8; 32]), Arc<OnceCell<Arc<Mutex<File>>>>>;

/// The state that the working directories of one worker share.
#[derive(Debug)]
pub(super) struct Workspaces {
    directories: TaskDirectories,
    cached: Mutex<FileCache>,
}

/// Creates the directories of attempts. The directories are deleted even if the process is killed.
#[derive(Clone, Debug, Default)]
pub struct TaskDirectories(Arc<Mutex<Option<Arc<Root>>>>);

/// The directory of one attempt. Dropping it removes the directory.
#[derive(Debug)]
pub struct TaskDirectory {
    path: PathBuf,
    root: Arc<Root>,
}

/// The parent of the task directories. Only the worker's user can enter it.
#[derive(Debug)]
struct Root {
    path: PathBuf,
    /// Removes the directory if the worker dies. `None` on a system without a shell.
    guard: Option<Child>,
}

/// The directory of an attempt with the files of its task.
#[derive(Debug)]
pub(super) struct Workspace {
    pub(super) directory: TaskDirectory,
    opened: Confined,
    pub(super) manifest: Manifest,
}

/// The partial output of a failed attempt: the output files that it left.
#[derive(Debug, Default)]
pub(super) struct PartialOutput {
    pub(super) files: BTreeMap<FileName, Scanned>,
    /// The files that exceed a limit, or are not regular files.
    pub(super) omitted: Vec<FileName>,
}

impl PartialOutput {
    /// Returns a line that tells the user of the omitted files, if there are any.
    pub(super) fn remark(&self) -> Option<String> {
        let first = self.omitted.first()?;
        Some(format!(
            "[{} of its files omitted, such as {first}: a failed task keeps up to {} MiB of regular files]",
            self.omitted.len(),
            PARTIAL_OUTPUT_BYTES_MAX >> 20
        ))
    }
}

impl Default for Workspaces {
    fn default() -> Self {
        Self {
            directories: TaskDirectories::default(),
            cached: Mutex::new(LruCache::unbounded()),
        }
    }
}

impl Workspaces {
    /// Returns a fresh directory with these files. Fails with [`Error::File`] if they cannot be
    /// fetched or written.
    pub(super) async fn create(
        &self,
        queue: &Queue,
        manifest: Manifest,
        is_checked: bool,
    ) -> Result<Arc<Workspace>, Error> {
        let checked = queue
            .check_size(manifest.bytes(), Direction::Download)
            .await;
        checked.map_err(|unusable| {
            unusable.into_error(Error::file("accept", Path::new("the task")))
        })?;
        let directories = self.directories.clone();
        let create = move || Workspace::create(&directories, manifest, is_checked).map(Arc::new);
        let created = queue.entries().shared.blocking(create).await?;
        let workspace =
            created.map_err(Error::file("create a directory in", &std::env::temp_dir()))?;
        let names: Vec<_> = workspace.manifest.files.keys().cloned().collect();
        let add = |name| self.add(queue, &workspace, name);
        stream::iter(names)
            .map(Ok)
            .try_for_each_concurrent(FILES_AT_ONCE, add)
            .await?;
        Ok(workspace)
    }

    async fn add(
        &self,
        queue: &Queue,
        workspace: &Arc<Workspace>,
        name: FileName,
    ) -> Result<(), Error> {
        let client = &queue.entries().shared;
        let manifest = &workspace.manifest;
        let packed = manifest.files[&name];
        let path = workspace.directory.path.join(name.as_path());
        let failed = Error::file("write", &path);
        let fetch = async |local| {
            let fetching = queue.fetch((&name, manifest, &packed), local, &path);
            let fetched = fetching.await;
            fetched.map_err(|unusable| unusable.into_error(Error::file("fetch", name.as_path())))
        };
        if packed.is_directory() {
            let (workspace, name) = (Arc::clone(workspace), name.clone());
            let create = move || workspace.opened.create_directory(name.as_path());
            return client.blocking(create).await?.map_err(failed);
        }
        let mut cached = None;
        if packed.is_shared {
            let cell = self.cell(manifest, &packed, queue.space.size_limit());
            let fill = || async {
                let local = tempfile::tempfile().map_err(&failed)?;
                Ok::<_, Error>(Arc::new(Mutex::new(fetch(local).await?)))
            };
            cached = Some(Arc::clone(cell.get_or_try_init(fill).await?));
        }
        let creating = (Arc::clone(workspace), name.clone());
        let create = move || creating.0.create_file(&creating.1, cached.as_deref());
        let mut local = client.blocking(create).await?.map_err(&failed)?;
        if !packed.is_shared {
            local = fetch(local).await?;
        }
        let finish = move || write_attributes(&local, &packed);
        client.blocking(finish).await?.map_err(&failed)
    }

    /// Returns the cell for a shared file, and evicts the least recently used cells that no longer
    /// fit.
    fn cell(
        &self,
        manifest: &Manifest,
        file: &ManifestEntry,
        size_limit: u64,
    ) -> Arc<OnceCell<Arc<Mutex<File>>>> {
        let key = (manifest.reference(file), file.sha256);
        let mut cached = lock(&self.cached);
        let cell = Arc::clone(cached.get_or_insert(key, Arc::default));
        let bytes = |all: &FileCache| {
            all.iter()
                .map(|((reference, _), _)| reference.root.length)
                .fold(0, u64::saturating_add)
        };
        let limit = size_limit.max(manifest.bytes());
        while cached.len() > CACHED_FILES_MAX
            || bytes(&cached) > limit.saturating_mul(CACHED_LIMITS_MAX)
        {
            cached.pop_lru();
        }
        cell
    }
}

impl Workspace {
    /// Returns the task's input files.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        self.manifest
            .files
            .keys()
            .map(|name| name.as_path().into())
            .collect()
    }

    /// Hashes the files that the task returns. The files of a checked task get encryption keys.
    /// [`Unusable::Defect`] says why the attempt failed.
    pub(super) async fn collect(
        self: Arc<Self>,
        queue: &Queue,
        is_checked: bool,
    ) -> Result<BTreeMap<FileName, Scanned>, Unusable> {
        let client = &queue.entries().shared;
        let workspace = Arc::clone(&self);
        let select = move || workspace.opened.returned(&workspace.manifest);
        let files = client.blocking(select).await?.map_err(Unusable::Defect)?;
        let bytes = total_length(files.values());
        queue.check_size(bytes, Direction::Upload).await?;
        let scan = move |(name, metadata): (FileName, fs::Metadata)| {
            if metadata.is_dir() {
                return Ok((name, Scanned::empty_directory()));
            }
            let source = Bytes::Within(Arc::<Self>::clone(&self), name.as_path().into());
            let mut scanned = Scanned::of(source, is_checked.then(host::random))?;
            scanned.packed.is_shared =
                Denied::at(self.directory.path(), name.as_path()) == Denied::ALL;
            if !is_checked {
                read_attributes(&mut scanned.packed, &metadata);
            }
            Ok((name, scanned))
        };
        let scanned = client.blocking(move || files.into_iter().map(scan).collect());
        let scanned: Result<_, Error> = scanned.await?;
        scanned.map_err(|error| Unusable::Defect(error.to_string()))
    }
}

impl Root {
    fn create() -> io::Result<Self> {
        let mut guard = Command::new("/bin/sh");
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut guard, 0);
        let path = private::temporary_dir(&std::env::temp_dir(), "bts-worker-")?.keep();
        guard.args(["-c", GUARD]).env("ROOT", &path);
        guard
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let guard = guard.spawn().ok();
        Ok(Self { path, guard })
    }

    /// Some systems delete old temporary directories. Another user can then create the same path.
    fn exists(&self) -> bool {
        private::is_own_dir(&self.path)
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        if self.exists() {
            remove(&self.path);
        }
        if let Some(mut guard) = self.guard.take() {
            let _ = std::thread::Builder::new().spawn(move || guard.wait());
        }
    }
}

impl TaskDirectories {
    /// Creates an empty directory. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if the directory for temporary files cannot be written.
    pub fn create(&self) -> io::Result<TaskDirectory> {
        let mut known = lock(&self.0);
        known.take_if(|known| !known.exists());
        let root = match &*known {
            Some(root) => Arc::clone(root),
            None => Arc::clone(known.insert(Arc::new(Root::create()?))),
        };
        let name = format!("{:016x}", host::random::<u64>());
        let path = root.path.join(name);
        fs::create_dir(&path)?;
        Ok(TaskDirectory { path, root })
    }
}

impl TaskDirectory {
    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// These functions block.
impl Workspace {
    fn create(
        directories: &TaskDirectories,
        manifest: Manifest,
        is_checked: bool,
    ) -> io::Result<Self> {
        let directory = directories.create()?;
        let opened = Confined::open(&directory.path)?;
        // The program of a checked task must see nothing but the inputs in its receipt.
        if !is_checked {
            opened.create_parents(&manifest);
        }
        Ok(Self {
            opened,
            directory,
            manifest,
        })
    }

    /// Creates a file of the manifest: as a copy of `cached`, or else empty.
    fn create_file(&self, name: &FileName, cached: Option<&Mutex<File>>) -> io::Result<File> {
        let mut file = self.opened.create_file(name.as_path())?;
        if let Some(cached) = cached {
            let mut cached = lock(cached);
            cached.rewind()?;
            io::copy(&mut *cached, &mut file)?;
        }
        Ok(file)
    }

    /// Returns the output files that a failed attempt has created, up to the limits. Copies the
    /// files, because a stopped program may still be writing them.
    pub(super) fn partial_output(&self, size_limit: u64) -> PartialOutput {
        let patterns = self.manifest.returns.iter().map(|wanted| &wanted.pattern);
        let selected = patterns.flat_map(|pattern| self.opened.select(&self.manifest, pattern));
        let names = selected.flatten();
        let mut bytes_left = PARTIAL_OUTPUT_BYTES_MAX.min(size_limit);
        let mut copy = |name: &FileName| {
            let opened = self.opened.open_regular(name).ok();
            let (file, metadata) = opened.filter(|(_, metadata)| metadata.is_file())?;
            bytes_left = bytes_left.checked_sub(metadata.len())?;
            let mut bytes = Vec::new();
            file.take(metadata.len()).read_to_end(&mut bytes).ok()?;
            let mut scanned = Scanned::of(Bytes::Memory(bytes), None).ok()?;
            read_attributes(&mut scanned.packed, &metadata);
            Some(scanned)
        };
        let mut partial_output = PartialOutput::default();
        for name in names.collect::<BTreeSet<_>>() {
            let has_room = partial_output.files.len() < FILES_MAX;
            if has_room && let Some(file) = copy(&name) {
                partial_output.files.insert(name, file);
            } else if !self
                .opened
                .open_regular(&name)
                .is_ok_and(|(_, metadata)| metadata.is_dir())
            {
                partial_output.omitted.push(name);
            }
        }
        partial_output
    }
}

/// An upload keeps the workspace, and thus its directory, alive.
impl Directory for Workspace {
    fn open(&self, name: &Path) -> io::Result<File> {
        Directory::open(&self.opened, name)
    }
}

impl Drop for TaskDirectory {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        let root = Arc::clone(&self.root);
        // If no thread can be started, the directory is deleted with the root.
        let _ = std::thread::Builder::new().spawn(move || {
            if root.exists() {
                remove(&path);
            }
        });
    }
}

fn remove(path: &Path) {
    if path
        .symlink_metadata()
        .is_ok_and(|metadata| metadata.is_dir())
    {
        let entries = fs::read_dir(path).into_iter().flatten();
        entries
            .map_while(Result::ok)
            .for_each(|entry| drop(fs::remove_file(entry.path())));
    }
    if let Err(error) = fs::remove_dir(path).or_else(|_| remove_tree(path)) {
        tracing::warn!(%error, "cannot remove the directory {} of a task", path.display());
    }
}

/// Uses `rm`, because a task may leave directories that even their owner cannot change, or nest
/// them so deeply that [`fs::remove_dir_all`] would overflow the stack of the worker.
#[cfg(unix)]
fn remove_tree(path: &Path) -> io::Result<()> {
    let script = r#"rm -rf "$0" || { chmod -R u+rwx "$0"; rm -rf "$0"; }"#;
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]).arg(path);
    let status = command
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .status()?;
    let failure = || io::Error::other(format!("rm failed with {status}"));
    status.success().then_some(()).ok_or_else(failure)
}

#[cfg(not(unix))]
fn remove_tree(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path)
}
