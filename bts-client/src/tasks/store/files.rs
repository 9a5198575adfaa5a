//! The files of tasks on the submitter's disk: which ones it sends, and where it saves those that come back.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::SystemTime;

use sha2::{Digest, Sha256};
use tokio::sync::OnceCell;

use crate::error::Error;
use crate::large::source::{Bytes, FileKey, Source};
use crate::tasks::record::Form;
use crate::tasks::record::parcel::{FILES_MAX, FileName, Packed};
use crate::tuple::Field;

const PLACEHOLDER: &str = "{}";

/// The files that each task of a queue brings and returns. See [`Tasks::with_files`](crate::tasks::Tasks::with_files).
///
/// A name is a relative path without `..`. The task's input, which must then be text or an integer, replaces each `{}` in it.
#[derive(Clone, Debug, Default)]
pub struct Files {
    pub(super) directory: PathBuf,
    pub(super) sent: Vec<Pattern>,
    pub(super) returned: Vec<Pattern>,
    /// The files without a placeholder, which are read only once while they do not change.
    pub(super) shared: Arc<Mutex<BTreeMap<PathBuf, Cached>>>,
}

/// The parts of a name between its placeholders.
#[derive(Clone, Debug)]
pub(super) struct Pattern(pub(super) Vec<String>);

/// The length and the time of the last change of a file, and what a scan has found then.
pub(super) type Cached = ((u64, Option<SystemTime>), Arc<OnceCell<Scanned>>);

/// A file that is ready for its upload.
#[derive(Clone, Debug)]
pub(crate) struct Scanned {
    pub(crate) packed: Packed,
    pub(super) source: Arc<Source>,
}

impl Files {
    /// Sends this file with each task. One without `{}` travels only once, and each worker fetches it once.
    #[must_use]
    pub fn sending(mut self, name: &str) -> Self {
        self.sent.push(Pattern::new(name));
        self
    }

    /// Lets each task return this file. An attempt that does not create it fails. Reading the result saves the file, whole or not
    /// at all, in place of any older one.
    #[must_use]
    pub fn returning(mut self, name: &str) -> Self {
        self.returned.push(Pattern::new(name));
        self
    }

    /// Sets the directory on this machine in which the names begin. The default is the current one.
    #[must_use]
    pub fn within(mut self, directory: impl Into<PathBuf>) -> Self {
        self.directory = directory.into();
        self
    }

    pub(crate) fn form(&self) -> Form {
        match self.sent.is_empty() && self.returned.is_empty() {
            true => Form::Value,
            false => Form::Files,
        }
    }

    /// Returns the names with their placeholders: those that are sent, and those that are returned.
    pub(crate) fn patterns(&self) -> [Vec<String>; 2] {
        let show = |it: &Pattern| it.0.join(PLACEHOLDER);
        [&self.sent, &self.returned].map(|all| all.iter().map(show).collect())
    }

    /// Returns the hashes of the files of a task: those that are sent, and those that are returned. Blocks.
    pub(crate) fn hashes(&self, input: &Field) -> Result<[BTreeMap<FileName, [u8; 32]>; 2], Error> {
        let hashes = |patterns: &[Pattern]| {
            let hash = |name: FileName| {
                let path = self.directory.join(name.as_path());
                Ok((
                    name,
                    hash_of_file(&path).map_err(Error::file("read", &path))?,
                ))
            };
            let names = names_of(patterns, input)?;
            names.into_iter().map(hash).collect::<Result<_, Error>>()
        };
        Ok([hashes(&self.sent)?, hashes(&self.returned)?])
    }

    /// Fails if a name is not allowed, or a file is missing: of those that all tasks bring, and of those for these inputs. Blocks.
    pub(crate) fn check(&self, inputs: &[Field]) -> Result<(), Error> {
        for (patterns, must_exist) in [(&self.sent, true), (&self.returned, false)] {
            for pattern in patterns {
                let any = [false.into()];
                for input in if pattern.is_fixed() { &any } else { inputs } {
                    let path = self.directory.join(pattern.filled(input)?.as_path());
                    if must_exist {
                        metadata_of(&path)?;
                    }
                }
            }
        }
        Ok(())
    }
}

impl Pattern {
    fn new(name: &str) -> Self {
        Self(name.split(PLACEHOLDER).map(String::from).collect())
    }

    pub(super) fn is_fixed(&self) -> bool {
        self.0.len() == 1
    }

    pub(super) fn filled(&self, input: &Field) -> Result<FileName, Error> {
        let name = match input {
            _ if self.is_fixed() => Ok(self.0.concat()),
            Field::Text(text) => Ok(self.0.join(text)),
            Field::Int(number) => Ok(self.0.join(&number.to_string())),
            _ => Err("only UTF-8 text or an integer can replace {}".into()),
        };
        name.and_then(FileName::try_from)
            .map_err(Error::invalid("name of a file"))
    }
}

pub(super) fn names_of(patterns: &[Pattern], input: &Field) -> Result<Vec<FileName>, Error> {
    if patterns.len() > FILES_MAX {
        let reason = format!("a task can have at most {FILES_MAX}: send an archive");
        return Err(Error::invalid("number of files")(reason));
    }
    patterns.iter().map(|it| it.filled(input)).collect()
}

impl Scanned {
    /// Hashes a file. With a key, the replicas get only ciphertext. Blocks.
    pub(crate) fn of(
        bytes: Bytes,
        key: Option<FileKey>,
        is_executable: bool,
    ) -> Result<Self, Error> {
        let mut hash = Sha256::new();
        let source = Source::scan(bytes, key, |it| hash.update(it))?;
        let packed = Packed {
            sha256: hash.finalize().into(),
            root: source.root(),
            key,
            is_executable,
            is_shared: false,
        };
        Ok(Self { packed, source })
    }
}

/// A new file that gets its name when it is complete.
pub(super) enum Unnamed {
    /// Not even a crash leaves anything behind.
    #[cfg(target_os = "linux")]
    Anonymous,
    Hidden(tempfile::TempPath),
}

impl Unnamed {
    pub(super) fn beside(path: &Path) -> io::Result<(File, Self)> {
        let directory = directory_of(path);
        fs::create_dir_all(directory)?;
        #[cfg(target_os = "linux")]
        {
            use rustix::fs::{Mode, OFlags};
            let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
            if Path::new(DESCRIPTORS).exists()
                && let Ok(file) = rustix::fs::open(directory, flags, Mode::from(0o666))
            {
                return Ok((file.into(), Self::Anonymous));
            }
        }
        let (file, hidden) = hidden_in(directory, File::create_new)?;
        Ok((file, Self::Hidden(hidden)))
    }

    /// Replaces a symbolic link with this name, instead of following it.
    pub(super) fn finish(self, file: &File, path: &Path) -> io::Result<()> {
        file.sync_all()?;
        let hidden = match self {
            #[cfg(target_os = "linux")]
            Self::Anonymous => {
                use rustix::fs::{AtFlags, CWD, linkat};
                use std::os::fd::AsRawFd;
                let own = format!("{DESCRIPTORS}/{}", file.as_raw_fd());
                let link = |to: PathBuf| Ok(linkat(CWD, &own, CWD, to, AtFlags::SYMLINK_FOLLOW)?);
                if link(path.into()).is_ok() {
                    return Ok(());
                }
                hidden_in(directory_of(path), link)?.1
            }
            Self::Hidden(hidden) => hidden,
        };
        Ok(hidden.persist(path)?)
    }
}

#[cfg(target_os = "linux")]
const DESCRIPTORS: &str = "/proc/self/fd";

fn hidden_in<T>(
    directory: &Path,
    create: impl Fn(PathBuf) -> io::Result<T>,
) -> io::Result<(T, tempfile::TempPath)> {
    let made = tempfile::Builder::new()
        .prefix(".bts-")
        .make_in(directory, |it| create(it.into()));
    made.map(tempfile::NamedTempFile::into_parts)
}

fn directory_of(path: &Path) -> &Path {
    path.parent()
        .filter(|it| *it != Path::new(""))
        .unwrap_or(Path::new("."))
}

/// Fails unless this is a regular file. Blocks.
pub(super) fn metadata_of(path: &Path) -> Result<Metadata, Error> {
    match fs::metadata(path).map_err(Error::file("read", path))? {
        metadata if metadata.is_file() => Ok(metadata),
        _ => Err(Error::file("send", path)(
            "it is no regular file: name each file, or send an archive",
        )),
    }
}

/// Returns whether an earlier call has saved this file.
pub(super) fn is_saved(path: &Path, file: &Packed) -> bool {
    let is_alike = |it: Metadata| it.is_file() && it.len() == file.root.length;
    fs::symlink_metadata(path).is_ok_and(is_alike)
        && hash_of_file(path).is_ok_and(|it| it == file.sha256)
}

fn hash_of_file(path: &Path) -> io::Result<[u8; 32]> {
    let mut reader = io::BufReader::with_capacity(64 << 10, File::open(path)?);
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

pub(crate) fn is_executable(metadata: &Metadata) -> bool {
    #[cfg(unix)]
    return std::os::unix::fs::MetadataExt::mode(metadata) & 0o100 != 0;
    #[cfg(not(unix))]
    return {
        let _ = metadata;
        false
    };
}

/// Lets those execute a new file who may read it, if that is `wanted`.
pub(crate) fn make_executable(file: &File, wanted: bool) -> io::Result<()> {
    #[cfg(unix)]
    if wanted {
        use std::os::unix::fs::PermissionsExt;
        let mode = file.metadata()?.permissions().mode();
        file.set_permissions(fs::Permissions::from_mode(mode | (mode & 0o444) >> 2))?;
    }
    let _ = (file, wanted);
    Ok(())
}
