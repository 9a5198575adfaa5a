//! The temporary working directories of tasks with files.
//!
//! The worker accesses the files only through [`Confined`], because the submitter chooses the file
//! names, and the task may create symbolic links, for example from an archive.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use bts_link::os::private;

use crate::error::{Error, Unusable};
use crate::large::source::{Bytes, Directory};
use crate::runtime::host;
use crate::runtime::mutex::lock;
use crate::tasks::local::disk::{Confined, Denied, read_attributes};
use crate::tasks::local::files::total_length;
use crate::tasks::local::scan::{self, Scanned};
use crate::tasks::record::bundle::{FILES_MAX, Manifest};
use crate::tasks::record::names::FileName;
use crate::tasks::store::Queue;
use crate::tasks::store::bundles::Direction;
use crate::tasks::store::fetch::{FileCache, Receiver, all_files};

/// A failed task keeps at most this many bytes of its output files.
const PARTIAL_OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// A watchdog script that deletes `$ROOT` when its standard input closes, however the worker ends.
/// The script retries, because the programs of the tasks may run a moment longer.
const GUARD: &str = r#"trap '' HUP INT QUIT TERM; read -r _
    for pause in 0 1 5; do sleep $pause; [ -O "$ROOT" -a ! -L "$ROOT" ] || exit; chmod -R u+rwx "$ROOT"; rm -rf "$ROOT"; done"#;

/// The state that the working directories of one worker share.
#[derive(Debug, Default)]
pub(super) struct Workspaces {
    directories: TaskDirectories,
    cache: FileCache,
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
    opened: Arc<Confined>,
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
        let manifest = &workspace.manifest;
        let files = all_files(manifest, &workspace.opened, workspace.directory.path());
        let fetching = queue.fetch_all(manifest, files, Receiver::Worker(&self.cache));
        fetching.await.map_err(|unusable| {
            unusable.into_error(Error::file("fetch", Path::new("the files of the task")))
        })?;
        Ok(workspace)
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

    /// Hashes the files that the task returns. [`Unusable::Defect`] says why the attempt
    /// failed.
    pub(super) async fn collect(
        self: Arc<Self>,
        queue: &Queue,
        is_checked: bool,
        may_pack: bool,
    ) -> Result<BTreeMap<FileName, Scanned>, Unusable> {
        let client = &queue.entries().shared;
        let workspace = Arc::clone(&self);
        let select = move || workspace.opened.returned(&workspace.manifest);
        let files = client.blocking(select).await?.map_err(Unusable::Defect)?;
        let bytes = total_length(files.values());
        queue.check_size(bytes, Direction::Upload).await?;
        let scan = move || {
            let bytes_of =
                |name: &FileName| Bytes::Within(Arc::<Self>::clone(&self), name.as_path().into());
            let mut scanned = scan_all(files, bytes_of, is_checked, may_pack)?;
            for (name, file) in &mut scanned {
                let denied = Denied::at(self.directory.path(), name.as_path());
                file.packed.is_shared = denied == Denied::ALL;
            }
            Ok::<_, Error>(scanned)
        };
        let scanned = client.blocking(scan).await?;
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
        let opened = Arc::new(Confined::open(&directory.path)?);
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

    /// Returns the output files that a failed attempt has created, up to the limits. Copies the
    /// files, because a stopped program may still be writing them.
    pub(super) fn partial_output(
        &self,
        size_limit: u64,
        may_pack: bool,
    ) -> Result<PartialOutput, Error> {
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
            (bytes.len() as u64 == metadata.len()).then_some((metadata, bytes))
        };
        let (mut files, mut copies, mut omitted) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for name in names.collect::<BTreeSet<_>>() {
            if files.len() < FILES_MAX
                && let Some((metadata, bytes)) = copy(&name)
            {
                files.insert(name.clone(), metadata);
                copies.insert(name, bytes);
            } else if !self
                .opened
                .open_regular(&name)
                .is_ok_and(|(_, metadata)| metadata.is_dir())
            {
                omitted.push(name);
            }
        }
        let bytes_of = |name: &FileName| Bytes::Memory(copies.remove(name).unwrap_or_default());
        let files = scan_all(files, bytes_of, false, may_pack)?;
        Ok(PartialOutput { files, omitted })
    }
}

/// Hashes returned files. Those of a checked task get encryption keys instead of attributes. Blocks.
fn scan_all(
    files: BTreeMap<FileName, fs::Metadata>,
    mut bytes_of: impl FnMut(&FileName) -> Bytes,
    is_checked: bool,
    may_pack: bool,
) -> Result<BTreeMap<FileName, Scanned>, Error> {
    let mut all = BTreeMap::new();
    for group in scan::group(files, may_pack) {
        let scanned = scan::scan(&group, &mut bytes_of, is_checked.then(host::random))?;
        for ((name, metadata), mut file) in group.into_iter().zip(scanned) {
            if !is_checked {
                read_attributes(&mut file.packed, &metadata);
            }
            all.insert(name, file);
        }
    }
    Ok(all)
}

/// An upload keeps the workspace, and thus its directory, alive.
impl Directory for Workspace {
    fn open(&self, name: &Path) -> io::Result<File> {
        Directory::open(&*self.opened, name)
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
