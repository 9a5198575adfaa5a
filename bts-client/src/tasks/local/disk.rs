//! Local file system access for tasks. These functions block.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use bts_link::os::durable::directory_of;
use cap_fs_ext::{
    DirExt, FollowSymlinks, OpenOptionsFollowExt, OpenOptionsMaybeDirExt, OpenOptionsSyncExt,
};
use cap_std::ambient_authority;
use cap_std::fs::{Dir, OpenOptions};
use sha2::{Digest, Sha256};
use walkdir::WalkDir;

use crate::error::Error;
use crate::large::source::Directory;
use crate::tasks::record::bundle::{FILES_MAX, Manifest};
use crate::tasks::record::manifest_entry::{EMPTY_DIRECTORY, ManifestEntry};
use crate::tasks::record::names::{FileName, FilePattern, Need, Return};

/// A capability-style handle of a directory in which another client chooses the names. Prevents
/// path traversal: no name escapes the directory, even if the directory is moved or replaced.
#[derive(Debug)]
pub(crate) struct Confined {
    opened: Dir,
}

/// A directory that [`select`] searches.
#[derive(Clone, Copy, Debug)]
pub(super) enum Searched<'a> {
    /// A directory of the user. The search follows the symbolic links that the user named
    /// explicitly.
    Local(&'a Path),
    /// The search follows no symbolic link.
    Confined(&'a Confined),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Directory,
    Link,
    Other,
}

impl Searched<'_> {
    fn list(self, directory: &str) -> io::Result<Vec<OsString>> {
        let directory = Path::new(".").join(directory);
        match self {
            Self::Local(root) => {
                let entries = fs::read_dir(root.join(directory))?;
                entries.map(|entry| Ok(entry?.file_name())).collect()
            }
            Self::Confined(root) => {
                let entries = root.opened.read_dir(directory)?;
                entries.map(|entry| Ok(entry?.file_name())).collect()
            }
        }
    }

    fn kind_of(self, name: &Path, is_named: bool) -> io::Result<Kind> {
        let of_local = |metadata: Metadata| (metadata.is_dir(), metadata.is_symlink());
        let (is_dir, is_link) = match self {
            Self::Local(root) if is_named => of_local(fs::metadata(root.join(name))?),
            Self::Local(root) => of_local(fs::symlink_metadata(root.join(name))?),
            Self::Confined(root) => {
                let metadata = root.opened.symlink_metadata(name)?;
                (metadata.is_dir(), metadata.is_symlink())
            }
        };
        Ok(match (is_dir, is_link) {
            (true, _) => Kind::Directory,
            (_, true) => Kind::Link,
            _ => Kind::Other,
        })
    }
}

/// Returns the files and empty directories that a pattern covers. A symbolic link that is not
/// followed counts as a file, so that opening the link can fail later. Fails if a name is invalid,
/// or if there are too many files.
pub(super) fn select(root: Searched<'_>, pattern: &FilePattern) -> io::Result<BTreeSet<FileName>> {
    let parts = pattern.parts();
    let named = pattern.base().components().count();
    let mut files = BTreeSet::new();
    let mut directories = vec![(String::new(), 0)];
    while let Some((directory, depth)) = directories.pop() {
        let part = parts.get(depth);
        let children: Vec<OsString> = match part.and_then(|part| part.literal()) {
            Some(literal) => vec![literal.into()],
            None => root.list(&directory)?,
        };
        if children.is_empty() && part.is_none() {
            files.insert(FileName::try_from(directory.clone()).map_err(io::Error::other)?);
        }
        for child in children {
            if part.is_some_and(|part| !part.matches(&child.to_string_lossy())) {
                continue;
            }
            let not_text = || io::Error::other(format!("the name {child:?} is not UTF-8"));
            let name = format!("{directory}/{}", child.to_str().ok_or_else(not_text)?);
            let name = name.trim_start_matches('/').to_owned();
            let name = FileName::try_from(name).map_err(io::Error::other)?;
            let kind = match root.kind_of(name.as_path(), depth < named) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                kind => kind?,
            };
            if kind == Kind::Directory {
                directories.push((name.as_str().into(), depth + 1));
            } else if depth + 1 >= parts.len() || (depth < named && kind == Kind::Link) {
                files.insert(name);
            }
        }
        check_count(files.len())?;
    }
    Ok(files)
}

pub(super) fn check_count(files: usize) -> io::Result<()> {
    if files > FILES_MAX {
        let why = format!("a task can have at most {FILES_MAX} files: use an archive");
        return Err(io::Error::other(why));
    }
    Ok(())
}

/// Returns a recursive directory iterator. The iterator limits its open files, because a task can
/// choose the depth of a tree.
pub(super) fn walk(root: &Path) -> WalkDir {
    WalkDir::new(root).max_open(10)
}

impl Confined {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            opened: Dir::open_ambient_dir(path, ambient_authority())?,
        })
    }

    /// Creates an empty file and its parent directories. Fails if the name exists.
    pub(crate) fn create_file(&self, name: &Path) -> io::Result<File> {
        self.create_directory(directory_of(name))?;
        let mut options = OpenOptions::new();
        options.write(true).create_new(true);
        Ok(self.opened.open_with(name, &options)?.into_std())
    }

    pub(crate) fn create_directory(&self, name: &Path) -> io::Result<()> {
        if name == Path::new(".") {
            return Ok(());
        }
        self.opened.create_dir_all(name)
    }

    /// Creates the parent directories of a task's returned files. Ignores errors, because the task
    /// will report why it cannot write.
    pub(crate) fn create_parents(&self, manifest: &Manifest) {
        for wanted in &manifest.returns {
            let parent = wanted.pattern.parent();
            let is_in_the_way = |(name, file): (&FileName, &ManifestEntry)| {
                !file.is_directory() && parent.starts_with(name.as_path())
            };
            if !manifest.files.iter().any(is_in_the_way) {
                let _ = self.create_directory(&parent);
            }
        }
    }

    /// Returns the files in this directory that the manifest asks to return. The error says why the
    /// attempt failed.
    pub(crate) fn returned(
        &self,
        manifest: &Manifest,
    ) -> Result<BTreeMap<FileName, Metadata>, String> {
        let mut names = BTreeSet::new();
        for Return { pattern, need } in &manifest.returns {
            let failed = |error| format!("the task cannot return {pattern}: {error}");
            let selected = self.select(manifest, pattern).map_err(failed)?;
            if selected.is_empty() && *need == Need::Required {
                return Err(format!("the task did not create the file {pattern}"));
            }
            names.extend(selected);
            check_count(names.len()).map_err(failed)?;
        }
        let describe = |name: FileName| match self.open_regular(&name) {
            Ok((_, metadata)) => Ok((name, metadata)),
            Err(error) if error.kind() == ErrorKind::NotFound => {
                Err(format!("the task did not create the file {name}"))
            }
            Err(error) => Err(format!(
                "the task cannot return {name}, which must be a regular file, not behind a symbolic link: {error}"
            )),
        };
        names.into_iter().map(describe).collect()
    }

    /// Returns the names that a pattern covers. Wildcards skip unmodified input files.
    pub(crate) fn select(
        &self,
        manifest: &Manifest,
        pattern: &FilePattern,
    ) -> io::Result<BTreeSet<FileName>> {
        let mut names = select(Searched::Confined(self), pattern)?;
        names.retain(|name| !pattern.has_wildcard() || !self.is_untouched(manifest, name));
        Ok(names)
    }

    /// Opens a regular file or a directory. Fails for any other file type.
    pub(crate) fn open_regular(&self, name: &FileName) -> io::Result<(File, Metadata)> {
        let file = Directory::open(self, name.as_path())?;
        let metadata = file.metadata()?;
        if !metadata.is_file() && !metadata.is_dir() {
            return Err(ErrorKind::InvalidInput.into());
        }
        Ok((file, metadata))
    }

    fn is_untouched(&self, manifest: &Manifest, name: &FileName) -> bool {
        let (Some(brought), Ok((file, metadata))) =
            (manifest.files.get(name), self.open_regular(name))
        else {
            return false;
        };
        let mut present = *brought;
        if brought.modified_ns.is_some() {
            read_attributes(&mut present, &metadata);
        }
        present == *brought && hash_of_opened(file).is_ok_and(|hash| hash == brought.sha256)
    }
}

impl Directory for Confined {
    /// Does not follow symbolic links, and does not block on a named pipe.
    fn open(&self, name: &Path) -> io::Result<File> {
        let mut parts = name.iter();
        let last = parts.next_back().ok_or(ErrorKind::InvalidInput)?;
        let mut directory = self.opened.try_clone()?;
        for part in parts {
            directory = directory.open_dir_nofollow(part)?;
        }
        let mut options = OpenOptions::new();
        options.read(true).maybe_dir(true).nonblock(true);
        options.follow(FollowSymlinks::No);
        Ok(directory.open_with(last, &options)?.into_std())
    }
}

/// Returns an absolute path in which no directory is a symbolic link. The path need not exist.
pub(super) fn resolved(path: &Path) -> PathBuf {
    let Some(name) = path.file_name() else {
        return path.canonicalize().unwrap_or(path.into());
    };
    let directory = directory_of(path);
    let canonical = directory.canonicalize();
    canonical.unwrap_or_else(|_| resolved(directory)).join(name)
}

/// Fails unless the path is a regular file, a link to a regular file, or a directory.
pub(super) fn metadata_of(path: &Path) -> Result<Metadata, Error> {
    match fs::metadata(path).map_err(Error::file("read", path))? {
        metadata if metadata.is_file() || (metadata.is_dir() && !path.is_symlink()) => Ok(metadata),
        _ => Err(Error::file("send", path)(
            "not a regular file; a link to a directory must be named explicitly, and not be empty",
        )),
    }
}

pub(crate) fn hash_of_file(path: &Path) -> io::Result<[u8; 32]> {
    hash_of_opened(File::open(path)?)
}

fn hash_of_opened(file: File) -> io::Result<[u8; 32]> {
    if file.metadata()?.is_dir() {
        return Ok(EMPTY_DIRECTORY);
    }
    let mut reader = io::BufReader::with_capacity(64 << 10, file);
    let mut hash = Sha256::new();
    loop {
        let bytes = io::BufRead::fill_buf(&mut reader)?;
        if bytes.is_empty() {
            return Ok(hash.finalize().into());
        }
        hash.update(bytes);
        let length = bytes.len();
        io::BufRead::consume(&mut reader, length);
    }
}

/// Records the executable bit and the modification time of a local file.
pub(crate) fn read_attributes(packed: &mut ManifestEntry, metadata: &Metadata) {
    if metadata.is_file() {
        packed.is_executable = is_executable(metadata);
        packed.modified_ns = Some(modified_ns(metadata));
    }
}

/// Sets the executable bit and the modification time of a new file. Call this after the last write.
pub(crate) fn write_attributes(file: &File, packed: &ManifestEntry) -> io::Result<()> {
    set_executable(file, packed.is_executable)?;
    packed
        .modified_ns
        .map_or(Ok(()), |time| set_modified(file, time))
}

/// Works like [`write_attributes`] for a file that already had the right contents. Never decreases
/// the modification time, because `make` would then rebuild the file.
pub(super) fn update_attributes(path: &Path, packed: &ManifestEntry) -> io::Result<()> {
    let Some(time) = packed.modified_ns else {
        return Ok(());
    };
    let file = File::open(path)?;
    set_executable(&file, packed.is_executable)?;
    if time > modified_ns(&file.metadata()?) {
        set_modified(&file, time)?;
    }
    Ok(())
}

pub(super) fn is_executable(metadata: &Metadata) -> bool {
    #[cfg(unix)]
    return std::os::unix::fs::MetadataExt::mode(metadata) & 0o100 != 0;
    #[cfg(not(unix))]
    return {
        let _ = metadata;
        false
    };
}

/// The permissions that a copy of a file must not have, so that it has no further readers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Denied(u32);

impl Denied {
    pub(crate) const ALL: Self = Self(0o077);

    /// Considers the file `name` and its directories within `root`. An absent file may be private.
    pub(crate) fn at(root: &Path, name: &Path) -> Self {
        let parts = name.ancestors().filter(|part| !part.is_empty());
        let denied = parts.map(|part| {
            root.join(part)
                .metadata()
                .map_or(Self::ALL, |it| Self::of(&it))
        });
        denied.fold(Self::default(), Self::or)
    }

    pub(crate) fn of(metadata: &Metadata) -> Self {
        #[cfg(unix)]
        let mode = std::os::unix::fs::MetadataExt::mode(metadata);
        #[cfg(not(unix))]
        let mode = 0o777;
        let needed = if metadata.is_dir() { 0o111 } else { 0o444 };
        let classes = [0o070, 0o007].into_iter();
        Self(classes.filter(|class| mode & needed & class == 0).sum())
    }

    pub(crate) fn or(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Removes these permissions from a file or directory.
    pub(crate) fn apply(self, path: &Path) -> io::Result<()> {
        #[cfg(unix)]
        if self != Self::default() {
            use std::os::unix::fs::PermissionsExt;
            let file = File::open(path)?;
            let mode = file.metadata()?.permissions().mode();
            if mode & self.0 != 0 {
                file.set_permissions(fs::Permissions::from_mode(mode & !self.0))?;
                file.sync_all()?;
            }
        }
        let _ = path;
        Ok(())
    }
}

/// Sets the execute permission wherever the read permission is set, or clears all execute bits.
pub(super) fn set_executable(file: &File, wanted: bool) -> io::Result<()> {
    #[cfg(unix)]
    if wanted != is_executable(&file.metadata()?) {
        use std::os::unix::fs::PermissionsExt;
        let mode = file.metadata()?.permissions().mode() & !0o111;
        let execute = if wanted { (mode & 0o444) >> 2 } else { 0 };
        file.set_permissions(fs::Permissions::from_mode(mode | execute))?;
    }
    let _ = (file, wanted);
    Ok(())
}

/// Times before 1970 count as 0.
pub(super) fn modified_ns(metadata: &Metadata) -> u64 {
    let modified = metadata.modified().unwrap_or(UNIX_EPOCH);
    let since = modified.duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_nanos().try_into().unwrap_or(u64::MAX)
}

fn set_modified(file: &File, unix_ns: u64) -> io::Result<()> {
    file.set_modified(UNIX_EPOCH + Duration::from_nanos(unix_ns))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn a_walk_of_a_deep_tree_keeps_few_files_open() {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path().canonicalize().unwrap();
        fs::create_dir_all(root.join("d/".repeat(100))).unwrap();

        let mut entries = walk(&root).into_iter();
        assert_eq!(entries.nth(100).unwrap().unwrap().depth(), 100);

        let descriptors = fs::read_dir("/proc/self/fd").unwrap().flatten();
        let targets = descriptors.filter_map(|descriptor| fs::read_link(descriptor.path()).ok());
        let open = targets.filter(|target| target.starts_with(&root)).count();
        assert!(open <= 10, "{open} directories are open");
    }
}
