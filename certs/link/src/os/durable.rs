//! Crash-safe file system operations: when a function returns, its effect survives a power failure.
//!
//! All crates write their files through [`NewFile`], which implements atomic replacement: write a
//! temporary file, sync it, rename it, and sync the directory. All functions block.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use tempfile::NamedTempFile;

use crate::os::private;

/// The treatment of files that already exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Keep the file, and fail.
    Keep,
    Replace,
}

/// Who may read a new file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// Only its owner.
    Secret,
    /// All users, unless the umask excludes them.
    Public,
}

/// A temporary file that gets its final name when it is complete. Dropping it deletes the file.
#[derive(Debug)]
pub struct NewFile(NamedTempFile);

impl NewFile {
    /// Creates the file under a unique hidden name. `dir` must be on the file system of the final
    /// path.
    pub fn create_in(dir: &Path, visibility: Visibility) -> io::Result<Self> {
        let mut options = options_for(visibility);
        options.create_new(true);
        let created = tempfile::Builder::new().make_in(dir, |path| options.open(path));
        created.map(Self)
    }

    /// Creates the file under a fixed name, which no other writer may use. Overwrites a leftover
    /// file from a crash, so that leftover files do not accumulate.
    pub fn create_at(temporary: &Path, visibility: Visibility) -> io::Result<Self> {
        let mut options = options_for(visibility);
        options.create(true).truncate(true);
        let name = temporary.file_name().ok_or(ErrorKind::InvalidInput)?;
        let mut builder = tempfile::Builder::new();
        builder.prefix(name).rand_bytes(0);
        let created = builder.make_in(directory_of(temporary), |path| options.open(path));
        created.map(Self)
    }

    pub fn file(&mut self) -> &mut File {
        self.0.as_file_mut()
    }

    /// Gives the file its final name. After a crash, `path` has either its old or its new contents.
    /// If `path` is a symbolic link, the link itself is replaced.
    pub fn commit(self, path: &Path, existing: Existing) -> io::Result<()> {
        self.0.as_file().sync_all()?;
        match existing {
            Existing::Keep => self.0.persist_noclobber(path)?,
            Existing::Replace => self.0.persist(path)?,
        };
        sync(directory_of(path))
    }
}

/// Writes a whole file atomically. See [`NewFile::commit`].
pub fn write(
    path: &Path,
    bytes: &[u8],
    visibility: Visibility,
    existing: Existing,
) -> io::Result<()> {
    let mut new = NewFile::create_in(directory_of(path), visibility)?;
    new.file().write_all(bytes)?;
    new.commit(path, existing)
}

/// Appends to a file, and creates the file if it is missing. This is not atomic.
pub fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = File::options().create(true).append(true).open(path)?;
    file.write_all(bytes)?;
    sync_opened(&file)?;
    sync(directory_of(path))
}

/// Renames a file or directory within its parent. The contents must already be durable.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)?;
    sync(directory_of(to))
}

/// Deletes a file, unless it is missing.
pub fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        // An earlier process may have deleted the file without a sync.
        _ => sync(directory_of(path)),
    }
}

/// Creates a directory and its missing ancestors, unless it exists. Fails if another user
/// [controls its path](private::check_path).
pub fn create_dir_all(dir: &Path, visibility: Visibility) -> io::Result<()> {
    let is_missing = |path: &&Path| *path != Path::new("") && !path.is_dir();
    let missing: Vec<_> = dir.ancestors().take_while(is_missing).collect();
    let mut builder = fs::DirBuilder::new();
    if visibility == Visibility::Secret {
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    }
    private::check_path(missing.last().map_or(dir, |first| directory_of(first)))?;
    builder.recursive(true).create(dir)?;
    // Checks again, because another user may have created the directory first.
    private::check_path(dir)?;
    missing.into_iter().map(directory_of).try_for_each(sync)
}

/// Syncs the contents of a regular file, or the entries of a directory. Windows can sync neither
/// through a path, so BTS relies on the file system there.
pub fn sync(path: &Path) -> io::Result<()> {
    #[cfg(unix)]
    match File::open(path) {
        // A user may be allowed to write into a directory, but not to open it.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => rustix::fs::sync(),
        opened => sync_opened(&opened?)?,
    }
    let _ = path;
    Ok(())
}

/// Starts the writeback of a file that will soon be synced, without waiting. Linux otherwise
/// allocates the blocks of each file in a journal commit of its own.
pub fn begin_sync(file: &File) {
    #[cfg(target_os = "linux")]
    let _ = rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed);
    let _ = file;
}

/// Makes `root` durable, and the files and directories that have these names relative to it.
pub fn sync_tree<'a>(root: &Path, names: impl Iterator<Item = &'a Path>) -> io::Result<()> {
    let mut names: BTreeSet<_> = names.flat_map(Path::ancestors).collect();
    names.remove(Path::new(""));
    for name in names {
        sync(&root.join(name))?;
    }
    sync(root)?;
    sync(directory_of(root))
}

/// Returns the directory that contains a file.
pub fn directory_of(path: &Path) -> &Path {
    let parent = path.parent().filter(|parent| *parent != Path::new(""));
    parent.unwrap_or(Path::new("."))
}

/// Succeeds for objects that do not support a sync: pipes, and directories of some network file
/// systems.
fn sync_opened(file: &File) -> io::Result<()> {
    let is_unsupported = |kind| matches!(kind, ErrorKind::InvalidInput | ErrorKind::Unsupported);
    match file.sync_all() {
        Err(error) if is_unsupported(error.kind()) => Ok(()),
        synced => synced,
    }
}

fn options_for(visibility: Visibility) -> OpenOptions {
    let mut options = File::options();
    options.write(true);
    let mode = match visibility {
        Visibility::Secret => 0o600,
        Visibility::Public => 0o644,
    };
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    let _ = mode;
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn existing_file_is_kept_on_request() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let path = dir.path().join("alice.key");
        fs::write(&path, "precious")?;
        let error = write(&path, b"new", Visibility::Secret, Existing::Keep).err();
        assert_eq!(
            error.map(|error| error.kind()),
            Some(ErrorKind::AlreadyExists)
        );
        assert_eq!(fs::read(&path)?, b"precious");
        assert_eq!(fs::read_dir(dir.path())?.count(), 1);
        Ok(())
    }

    #[test]
    fn leftover_of_a_crash_is_overwritten() -> io::Result<()> {
        let dir = tempfile::tempdir()?;
        let temporary = dir.path().join("version.new");
        fs::write(&temporary, "leftover")?;
        let mut new = NewFile::create_at(&temporary, Visibility::Public)?;
        new.file().write_all(b"1")?;
        new.commit(&dir.path().join("version"), Existing::Replace)?;
        assert_eq!(fs::read(dir.path().join("version"))?, b"1");
        assert!(!temporary.exists());
        Ok(())
    }

    #[cfg(unix)]
    #[test]
    fn name_of_a_stranger_in_a_shared_directory_is_refused() -> io::Result<()> {
        use std::fs::Permissions;
        use std::os::unix::fs::{PermissionsExt, lchown, symlink};

        let shared = tempfile::tempdir()?;
        let path = |name| shared.path().join(name);
        fs::create_dir(path("taken"))?;
        fs::create_dir(path("own"))?;
        symlink("own", path("trap"))?;
        symlink("trap", path("link"))?;
        // Only root can give a file away.
        if lchown(path("taken"), Some(65534), None).is_err() {
            return Ok(());
        }
        lchown(path("trap"), Some(65534), None)?;
        let create = |name| create_dir_all(&path(name), Visibility::Secret);
        create("taken/service")?;
        fs::set_permissions(shared.path(), Permissions::from_mode(0o2775))?;
        assert!(create_dir_all(&path("taken/results"), Visibility::Public).is_err());
        for name in ["taken", "taken/below", "trap", "trap/", "link/below"] {
            let error = create(name).expect_err(name);
            assert_eq!(error.kind(), ErrorKind::PermissionDenied, "{name}");
        }
        assert!(!path("own/below").exists());
        create("own/below")
    }
}
