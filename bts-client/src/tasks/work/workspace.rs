//! The directories in which tasks with files run.
//!
//! A directory is empty when the worker writes the submitter's files into it, and these are all regular files. So no name can lead
//! outside. Afterwards the task may have made symbolic links, for example from an archive, and the worker follows none of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fs::{self, File, Metadata};
use std::io::{self, Read, Seek};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::OnceCell;

use crate::error::Error;
use crate::host;
use crate::large::reference::Reference;
use crate::large::source::{Bytes, Directory};
use crate::mutex::lock;
use crate::tasks::record::names::{FileName, FilePattern};
use crate::tasks::record::parcel::{FILES_MAX, Manifest, Packed, check_size};
use crate::tasks::store::Queue;
use crate::tasks::store::disk::{
    Follow, check_count, create_parents, hash_of_opened, read_attributes, select, write_attributes,
};
use crate::tasks::store::files::Scanned;
use crate::tasks::store::parcels::FILES_AT_ONCE;

/// A worker keeps this many shared files, as far as they fit into this many times its size limit.
const CACHED_FILES_MAX: usize = 256;
const CACHED_LIMITS_MAX: u64 = 4;
/// A failed task keeps this many bytes of the files that it was to return.
const REMAINS_BYTES_MAX: u64 = 16 << 20;
/// Its input closes however the worker ends. The programs of the tasks may need a moment longer.
const GUARD: &str = r#"trap '' HUP INT QUIT TERM; read -r _
    for pause in 0 1 5; do sleep $pause; [ -e "$ROOT" ] || exit; chmod -R u+rwx "$ROOT"; rm -rf "$ROOT"; done"#;

/// A shared file with its hash, and its copy on this machine, which has no name.
type Cached = ((Reference, [u8; 32]), Arc<OnceCell<Arc<Mutex<File>>>>);

/// What the directories of one worker share.
#[derive(Debug, Default)]
pub(super) struct Workspaces {
    directories: TaskDirectories,
    /// The latest file is last.
    cached: Mutex<VecDeque<Cached>>,
}

/// Creates the directories of attempts. They disappear even if the process is killed.
#[derive(Clone, Debug, Default)]
pub struct TaskDirectories(Arc<Mutex<Option<Arc<Root>>>>);

/// The directory of one attempt. Dropping it removes the directory.
#[derive(Debug)]
pub struct TaskDirectory {
    path: PathBuf,
    root: Arc<Root>,
}

/// The directory that contains those of the tasks. Only the worker's user can enter it.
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
    /// The directory itself, whatever the task has done to its path.
    #[cfg(unix)]
    opened: File,
    pub(super) manifest: Manifest,
}

/// The files that a failed attempt has made.
#[derive(Debug, Default)]
pub(super) struct Remains {
    pub(super) files: BTreeMap<FileName, Scanned>,
    /// Those that exceed a limit, or are no regular files.
    pub(super) omitted: Vec<FileName>,
}

impl Remains {
    /// Returns a line that tells the user of the omitted files, if there are any.
    pub(super) fn remark(&self) -> Option<String> {
        let first = self.omitted.first()?;
        Some(format!(
            "[{} of its files omitted, such as {first}: a failed task keeps up to {} MiB of regular files]",
            self.omitted.len(),
            REMAINS_BYTES_MAX >> 20
        ))
    }
}

impl Workspaces {
    /// Returns a fresh directory with these files. Fails with [`Error::File`] if they cannot be fetched or written.
    pub(super) async fn create(
        &self,
        queue: &Queue,
        manifest: Manifest,
        is_checked: bool,
    ) -> Result<Arc<Workspace>, Error> {
        manifest
            .check_size(queue.space.size_limit())
            .map_err(Error::file("accept", Path::new("the task")))?;
        let directories = self.directories.clone();
        let create = move || Workspace::create(&directories, manifest, is_checked).map(Arc::new);
        let created = queue.entries().shared.blocking(create).await?;
        let workspace =
            created.map_err(Error::file("create a directory in", &std::env::temp_dir()))?;
        let names = Vec::from_iter(workspace.manifest.files.keys().cloned());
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
            let fetching = queue.fetch((&name, manifest, &packed), (local, &path));
            let fetched = fetching.await;
            fetched.map_err(|unusable| unusable.into_error(Error::file("fetch", name.as_path())))
        };
        if packed.is_directory() {
            let directory = path.clone();
            let created = client.blocking(|| fs::create_dir_all(directory));
            return created.await?.map_err(failed);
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

    /// Returns the cell for a shared file, and drops the oldest cells that no longer fit.
    fn cell(
        &self,
        manifest: &Manifest,
        file: &Packed,
        size_limit: u64,
    ) -> Arc<OnceCell<Arc<Mutex<File>>>> {
        let key = (manifest.reference(file), file.sha256);
        let mut cached = lock(&self.cached);
        let known = cached
            .iter()
            .position(|entry| entry.0 == key)
            .and_then(|position| cached.remove(position));
        let cell = known.map(|entry| entry.1).unwrap_or_default();
        cached.push_back((key, Arc::clone(&cell)));
        let bytes = |all: &VecDeque<Cached>| {
            all.iter()
                .map(|entry| entry.0.0.root.length)
                .fold(0, u64::saturating_add)
        };
        while cached.len() > CACHED_FILES_MAX
            || bytes(&cached) > size_limit.saturating_mul(CACHED_LIMITS_MAX)
        {
            cached.pop_front();
        }
        cell
    }
}

impl Workspace {
    /// Returns the files that the task has brought.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        self.manifest
            .files
            .keys()
            .map(|name| name.as_path().into())
            .collect()
    }
}

impl Root {
    fn create() -> io::Result<Self> {
        let mut builder = tempfile::Builder::new();
        let mut guard = Command::new("/bin/sh");
        #[cfg(unix)]
        {
            builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
            std::os::unix::process::CommandExt::process_group(&mut guard, 0);
        }
        let path = builder.prefix("bts-worker-").tempdir()?.keep();
        guard.args(["-c", GUARD]).env("ROOT", &path);
        guard
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let guard = guard.spawn().ok();
        Ok(Self { path, guard })
    }
}

impl Drop for Root {
    fn drop(&mut self) {
        remove(&self.path);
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
        // Some systems delete old temporary directories.
        known.take_if(|known| !known.path.is_dir());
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
        // The program of a checked task must see nothing but the inputs in its receipt.
        if !is_checked {
            create_parents(&directory.path, &manifest);
        }
        Ok(Self {
            #[cfg(unix)]
            opened: File::open(&directory.path)?,
            directory,
            manifest,
        })
    }

    /// Creates a file of the manifest: as a copy of `cached`, or else empty.
    fn create_file(&self, name: &FileName, cached: Option<&Mutex<File>>) -> io::Result<File> {
        let path = self.directory.path.join(name.as_path());
        fs::create_dir_all(path.parent().unwrap_or(&self.directory.path))?;
        let mut file = File::create_new(path)?;
        if let Some(cached) = cached {
            let mut cached = lock(cached);
            cached.rewind()?;
            io::copy(&mut *cached, &mut file)?;
        }
        Ok(file)
    }

    /// Hashes the files that the task must return. Those of a checked task get keys. The error says why the attempt has failed.
    pub(super) fn collect(
        self: &Arc<Self>,
        size_limit: u64,
        is_checked: bool,
    ) -> Result<BTreeMap<FileName, Scanned>, String> {
        let mut names = BTreeSet::new();
        for pattern in &self.manifest.returns {
            let failed = |error| format!("the task cannot return {pattern}: {error}");
            let selected = self.select(pattern).map_err(failed)?;
            if selected.is_empty() {
                return Err(format!("the task has not created the file {pattern}"));
            }
            names.extend(selected);
            check_count(names.len()).map_err(failed)?;
        }
        let mut files = BTreeMap::new();
        let mut bytes = 0u64;
        for name in names {
            let (_, metadata) = self.open_regular(&name).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => format!("the task has not created the file {name}"),
                _ => format!(
                    "the task cannot return {name}, which must be a regular file, not behind a symbolic link: {error}"
                ),
            })?;
            if metadata.is_dir() {
                files.insert(name, Scanned::empty_directory());
                continue;
            }
            bytes = bytes.saturating_add(metadata.len());
            check_size(bytes, size_limit)?;
            let source = Bytes::Within(Arc::<Self>::clone(self), name.as_path().into());
            let scanned = Scanned::of(source, is_checked.then(host::random));
            let mut scanned = scanned.map_err(|error| error.to_string())?;
            if !is_checked {
                read_attributes(&mut scanned.packed, &metadata);
            }
            files.insert(name, scanned);
        }
        Ok(files)
    }

    /// Returns those files to return that a failed attempt has made, as far as they fit. It copies them, because a program that was
    /// stopped may still write.
    pub(super) fn remains(&self, size_limit: u64) -> Remains {
        let patterns = self.manifest.returns.iter();
        let names = patterns.flat_map(|pattern| self.select(pattern).unwrap_or_default());
        let mut bytes_left = REMAINS_BYTES_MAX.min(size_limit);
        let mut copy = |name: &FileName| {
            let opened = self.open_regular(name).ok();
            let (file, metadata) = opened.filter(|(_, metadata)| metadata.is_file())?;
            bytes_left = bytes_left.checked_sub(metadata.len())?;
            let mut bytes = Vec::new();
            file.take(metadata.len()).read_to_end(&mut bytes).ok()?;
            let mut scanned = Scanned::of(Bytes::Memory(bytes), None).ok()?;
            read_attributes(&mut scanned.packed, &metadata);
            Some(scanned)
        };
        let mut remains = Remains::default();
        for name in BTreeSet::from_iter(names) {
            let has_room = remains.files.len() < FILES_MAX;
            if has_room && let Some(file) = copy(&name) {
                remains.files.insert(name, file);
            } else if !self.directory.path.join(name.as_path()).is_dir() {
                remains.omitted.push(name);
            }
        }
        remains
    }

    fn select(&self, pattern: &FilePattern) -> io::Result<BTreeSet<FileName>> {
        let mut names = select(&self.directory.path, pattern, Follow::None)?;
        names.retain(|name| !pattern.has_wildcard() || !self.is_untouched(name));
        Ok(names)
    }

    /// Returns whether the task has brought a file, and has left it as it was.
    fn is_untouched(&self, name: &FileName) -> bool {
        let (Some(brought), Ok((file, metadata))) =
            (self.manifest.files.get(name), self.open_regular(name))
        else {
            return false;
        };
        let mut present = *brought;
        if brought.modified_ns.is_some() {
            read_attributes(&mut present, &metadata);
        }
        present == *brought && hash_of_opened(file).is_ok_and(|hash| hash == brought.sha256)
    }

    fn open_regular(&self, name: &FileName) -> io::Result<(File, Metadata)> {
        let file = self.open(name.as_path())?;
        let metadata = file.metadata()?;
        if !metadata.is_file() && !metadata.is_dir() {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        Ok((file, metadata))
    }
}

impl Directory for Workspace {
    /// Follows no symbolic link, and does not wait for the writer of a pipe.
    #[cfg(unix)]
    fn open(&self, name: &Path) -> io::Result<File> {
        use rustix::fs::{Mode, OFlags, openat};
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let mut opened = self.opened.try_clone()?;
        for part in name {
            opened = openat(&opened, part, flags, Mode::empty())?.into();
        }
        Ok(opened)
    }

    #[cfg(not(unix))]
    fn open(&self, name: &Path) -> io::Result<File> {
        let path = self.directory.path.join(name);
        if path
            .canonicalize()?
            .starts_with(self.directory.path.canonicalize()?)
        {
            File::open(path)
        } else {
            Err(io::ErrorKind::PermissionDenied.into())
        }
    }
}

impl Drop for TaskDirectory {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        let root = Arc::clone(&self.root);
        // If no thread can be started, the directory goes with the root.
        let _ = std::thread::Builder::new().spawn(move || {
            remove(&path);
            drop(root);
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

/// A task may leave directories that even their owner cannot change, or nest them so deeply that [`fs::remove_dir_all`] would overflow
/// the stack of the worker.
#[cfg(unix)]
fn remove_tree(path: &Path) -> io::Result<()> {
    let script = r#"rm -rf "$0" || { chmod -R u+rwx "$0"; rm -rf "$0"; }"#;
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]).arg(path);
    let status = command
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .status()?;
    let failure = || io::Error::other(format!("rm has ended with {status}"));
    status.success().then_some(()).ok_or_else(failure)
}

#[cfg(not(unix))]
fn remove_tree(path: &Path) -> io::Result<()> {
    fs::remove_dir_all(path)
}
