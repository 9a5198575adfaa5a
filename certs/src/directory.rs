//! The files of a deployment: `ca.crt`, `ca.key`, and `<name>.crt`, `<name>.key` of each replica and client.
//!
//! Private keys are created with mode 0600, and new directories with 0700. Existing private keys and certificates are replaced
//! only with [`Existing::Replace`], each of them atomically.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bts_link::toml_file::FileError;
use bts_link::{Identity, LoadError, LocalIdentity};

use crate::authority::{Authority, IssueError, Issued, Validity};
use crate::subject::{Subject, SubjectError};

pub(crate) const AUTHORITY: &str = "ca";

/// The treatment of files that already exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    /// Keep the file. The call fails before it writes anything.
    Keep,
    Replace,
}

/// Why files could not be written or read.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DirectoryError {
    #[error("{} exists already; it was not touched", .0.display())]
    Exists(PathBuf),
    #[error("cannot read {}: {source}", file.display())]
    Read { file: PathBuf, source: io::Error },
    #[error("cannot write {}: {source}", file.display())]
    Write { file: PathBuf, source: io::Error },
    #[error("the name {0} is given twice")]
    Twice(String),
    #[error(transparent)]
    Subject(#[from] SubjectError),
    #[error("{addresses} addresses for {replicas} replicas: give one for each")]
    Addresses { replicas: usize, addresses: usize },
    #[error(transparent)]
    Cluster(#[from] FileError),
    #[error(transparent)]
    Issue(#[from] IssueError),
    #[error(transparent)]
    Load(#[from] LoadError),
}

/// Loads the authority in a directory.
pub fn open_authority(dir: &Path) -> Result<Authority, DirectoryError> {
    let certificate = read(certificate_path(dir, AUTHORITY))?;
    let key = read(key_path(dir, AUTHORITY))?;
    Ok(Authority::from_pem(&certificate, &key)?)
}

/// Issues the identity of a replica or client: `<name>.crt` and `<name>.key`.
pub fn add_identity(
    dir: &Path,
    authority: &Authority,
    subject: &Subject,
    validity: Validity,
    existing: Existing,
) -> Result<Identity, DirectoryError> {
    let issued = authority.issue(subject, validity)?;
    let identity = issued.local(authority)?.identity().clone();
    write_files(dir, &identity_files(dir, &subject.name, issued), existing)?;
    Ok(identity)
}

/// Loads the identity of a replica or client, with its private key.
pub fn load_identity(dir: &Path, name: &str) -> Result<LocalIdentity, LoadError> {
    LocalIdentity::load(
        &certificate_path(dir, name),
        &key_path(dir, name),
        &certificate_path(dir, AUTHORITY),
    )
}

/// Returns the path of the certificate of a replica or client, or of the authority if `name` is `ca`.
pub fn certificate_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.crt"))
}

/// Returns the path of the private key of a replica or client, or of the authority if `name` is `ca`.
pub fn key_path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.key"))
}

/// Whether a file is readable only by its owner.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Visibility {
    Secret,
    Public,
}

pub(crate) fn identity_files(
    dir: &Path,
    name: &str,
    issued: Issued,
) -> [(PathBuf, String, Visibility); 2] {
    [
        (key_path(dir, name), issued.key_pem, Visibility::Secret),
        (
            certificate_path(dir, name),
            issued.certificate_pem,
            Visibility::Public,
        ),
    ]
}

pub(crate) fn read(file: PathBuf) -> Result<String, DirectoryError> {
    fs::read_to_string(&file).map_err(|source| DirectoryError::Read { file, source })
}

pub(crate) fn write_files(
    dir: &Path,
    files: &[(PathBuf, String, Visibility)],
    existing: Existing,
) -> Result<(), DirectoryError> {
    // Fails before it writes anything. `write_new` checks this again for each file.
    for (path, ..) in files {
        if existing == Existing::Keep && path.symlink_metadata().is_ok() {
            return Err(DirectoryError::Exists(path.clone()));
        }
    }
    create_dir(dir)?;
    for (path, text, kind) in files {
        let written = match existing {
            Existing::Keep => write_new(path, text, *kind),
            Existing::Replace => replace(path, text, *kind),
        };
        written.map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => DirectoryError::Exists(path.clone()),
            _ => DirectoryError::Write {
                file: path.clone(),
                source,
            },
        })?;
    }
    Ok(())
}

fn create_dir(dir: &Path) -> Result<(), DirectoryError> {
    let mut builder = fs::DirBuilder::new();
    builder.recursive(true);
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.create(dir).map_err(|source| DirectoryError::Write {
        file: dir.into(),
        source,
    })
}

fn write_new(path: &Path, text: &str, kind: Visibility) -> io::Result<()> {
    let mut file = create_new(path, kind)?;
    let written = file
        .write_all(text.as_bytes())
        .and_then(|()| file.sync_all());
    if written.is_err() {
        let _ = fs::remove_file(path);
    }
    written
}

fn replace(path: &Path, text: &str, kind: Visibility) -> io::Result<()> {
    let mut beside = path.as_os_str().to_owned();
    beside.push(format!(".{:08x}.tmp", rand::random::<u32>()));
    let beside = PathBuf::from(beside);
    write_new(&beside, text, kind)?;
    fs::rename(&beside, path).inspect_err(|_| {
        let _ = fs::remove_file(&beside);
    })
}

/// Creates a file. Fails if the path exists, even as a symbolic link.
fn create_new(path: &Path, kind: Visibility) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    {
        let mode = if kind == Visibility::Secret {
            0o600
        } else {
            0o644
        };
        std::os::unix::fs::OpenOptionsExt::mode(&mut options, mode);
    }
    #[cfg(not(unix))]
    let _ = kind;
    options.open(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_file_that_appears_after_the_check_is_not_overwritten() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("ca.key");
        fs::write(&path, "precious").expect("written");
        let error = write_new(&path, "new", Visibility::Secret).expect_err("it exists");
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read(&path).expect("it is still there"), b"precious");
    }
}
