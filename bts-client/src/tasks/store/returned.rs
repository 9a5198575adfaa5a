//! Saves a returned file without destroying a file of the user.
//!
//! [`decide`] is the whole rule. To know its own files later, BTS keeps a *record* of the path and the hash of each file that it has
//! saved. The record is only ever a reason to replace a file. So if it is lost, or cannot be written, more files stay.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::path::{Path, PathBuf};

use bts_link::hex;
use sha2::{Digest, Sha256};
use tempfile::TempPath;

use super::disk::{self, hash_of_file};
use crate::host;
use crate::scratch::directory_of;
use crate::tasks::record::Fingerprint;
use crate::tasks::record::parcel::Packed;

/// Follows the name of a file that stays, in the name of the returned one.
const SUFFIX: &str = ".bts-new";
/// Each save checks this many other lines of the record, and drops those whose files are gone. So the record cannot outgrow the files.
const CHECKED_LINES: usize = 2;
#[cfg(target_os = "linux")]
const DESCRIPTORS: &str = "/proc/self/fd";

type Hash = [u8; 32];

/// The files that a returned one may replace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Overwrite {
    /// Those that BTS has saved, or has sent with the same task, and that are unchanged since.
    #[default]
    Own,
    Any,
}

/// Where a returned file is.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Saved {
    InPlace,
    /// A file of the user has its name, so it has this one.
    Beside(PathBuf),
}

/// A new file that gets its name when it is complete. These functions block.
#[derive(Debug)]
pub(super) struct Returned {
    /// The caller fills it.
    pub(super) file: File,
    sha256: Hash,
    path: PathBuf,
    /// `None` if the file has no name at all, so that not even a crash leaves anything behind.
    hidden: Option<TempPath>,
    record: PathBuf,
}

/// The files that the results of one handle have claimed so far, by their [destinations](destination).
#[derive(Debug, Default)]
pub(super) struct Arrivals(BTreeMap<PathBuf, Arrival>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    /// The input of its task.
    pub(super) input: Option<Fingerprint>,
    pub(super) sha256: Hash,
    /// Whether the reader has given its whole name, and so knows which tasks return it.
    pub(super) is_named: bool,
}

/// What has the name of a returned file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Occupant {
    Nothing,
    File(Hash),
    /// A symbolic link, a file that cannot be read, or the like.
    Other,
    Directory,
}

/// What to do with a new file or directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    /// The occupant has the same bytes.
    Nothing,
    Create,
    Replace,
    /// The occupant stays, and the new one needs another name.
    Yield,
}

/// The locked part of the record that has the line of one path. There are 256 parts, so that each is short.
#[derive(Debug)]
struct Record {
    file: File,
    /// Each path with its hash, in hexadecimal.
    lines: Vec<(String, String)>,
}

/// Decides what to do with a file that has the hash `new`. `is_own` says whether BTS has saved or sent a file with some hash.
fn decide(
    occupant: Occupant,
    new: Hash,
    overwrite: Overwrite,
    is_own: impl Fn(Hash) -> bool,
) -> Action {
    match (occupant, overwrite) {
        (Occupant::Nothing, _) => Action::Create,
        (Occupant::File(hash), _) if hash == new => Action::Nothing,
        (Occupant::File(hash), _) if is_own(hash) => Action::Replace,
        (Occupant::File(_) | Occupant::Other, Overwrite::Any) => Action::Replace,
        (Occupant::File(_) | Occupant::Other | Occupant::Directory, _) => Action::Yield,
    }
}

impl Arrivals {
    /// Returns false if the file must not get this name, because the task of another input has returned other bytes under it.
    pub(super) fn admit(&mut self, destination: PathBuf, new: Arrival) -> bool {
        let known = self.0.entry(destination).or_insert(new);
        if known.input == new.input || (known.is_named && new.is_named) {
            *known = new;
        }
        known.sha256 == new.sha256
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the files that BTS has saved and no result has claimed, in the directories in which workers have chosen names. Blocks.
    pub(super) fn leftovers(&self) -> Vec<PathBuf> {
        let chosen = self.0.iter().filter(|(_, arrival)| !arrival.is_named);
        let directories = BTreeSet::from_iter(chosen.map(|(path, _)| directory_of(path)));
        let entries = directories.into_iter().flat_map(fs::read_dir).flatten();
        let is_recorded = |path: &PathBuf| {
            let key = resolved(path).to_string_lossy().into_owned();
            let record = Record::lock(&host::state_dir().join("saved"), &key);
            record.is_ok_and(|record| record.lines.iter().any(|(known, _)| *known == key))
        };
        let paths = entries.flatten().map(|entry| entry.path());
        let unclaimed = paths.filter(|path| !self.0.contains_key(&destination(path)));
        unclaimed.filter(is_recorded).collect()
    }
}

impl Returned {
    /// Creates an empty file that is to get this path, and bytes with this hash.
    pub(super) fn begin(path: &Path, sha256: Hash) -> io::Result<Self> {
        let directory = directory_of(path);
        fs::create_dir_all(directory)?;
        let (file, hidden) = match anonymous_in(directory) {
            Some(file) => (file, None),
            None => {
                hidden_in(directory, File::create_new).map(|(file, name)| (file, Some(name)))?
            }
        };
        Ok(Self {
            file,
            sha256,
            path: path.into(),
            hidden,
            record: host::state_dir().join("saved"),
        })
    }

    /// Gives the file its name, or one beside it. `sent` is the hash of the file that its task has brought under this name.
    pub(super) fn finish(self, sent: Option<Hash>, overwrite: Overwrite) -> io::Result<Saved> {
        self.inherit_permissions()?;
        self.file.sync_all()?;
        let path = self.path.clone();
        let sha256 = self.sha256;
        let key = resolved(&path).to_string_lossy().into_owned();
        // The lock also keeps other processes of this user from saving the same file at the same time.
        let record = Record::lock(&self.record, &key)
            .inspect_err(warn_of_record)
            .ok();
        let is_recorded = |hash| record.iter().any(|record| record.has(&key, hash));
        let is_own = |hash| sent == Some(hash) || is_recorded(hash);
        match decide(occupant_of(&path)?, sha256, overwrite, is_own) {
            Action::Nothing => return Ok(Saved::InPlace),
            Action::Yield => return self.finish_beside().map(Saved::Beside),
            Action::Create => self.create(&path)?,
            Action::Replace => self.into_hidden()?.persist(&path)?,
        }
        if let Some(Err(error)) = record.map(|record| record.set(key, sha256)) {
            warn_of_record(&error);
        }
        Ok(Saved::InPlace)
    }

    /// Gives the file its name in a new directory.
    pub(super) fn finish_new(self) -> io::Result<()> {
        self.file.sync_all()?;
        let path = self.path.clone();
        self.create(&path)
    }

    /// The user may have hidden the older file from others.
    fn inherit_permissions(&self) -> io::Result<()> {
        #[cfg(unix)]
        if let Some(older) = fs::metadata(&self.path).ok().filter(fs::Metadata::is_file) {
            use std::os::unix::fs::PermissionsExt;
            let is_executable = disk::is_executable(&self.file.metadata()?);
            let mode = older.permissions().mode() & 0o666;
            self.file
                .set_permissions(fs::Permissions::from_mode(mode))?;
            disk::set_executable(&self.file, is_executable)?;
        }
        Ok(())
    }

    /// Gives the file a name beside its own. Replaces nothing, because the user may not have looked at an earlier such file yet.
    pub(super) fn finish_beside(self) -> io::Result<PathBuf> {
        self.file.sync_all()?;
        let mut number = 1u64;
        loop {
            let mut name = OsString::from(&self.path);
            name.push(SUFFIX);
            if number > 1 {
                name.push(format!("-{number}"));
            }
            let path = PathBuf::from(name);
            match decide(occupant_of(&path)?, self.sha256, Overwrite::Own, |_| false) {
                Action::Nothing => return Ok(path),
                Action::Create => return self.create(&path).map(|()| path),
                Action::Replace | Action::Yield => number += 1,
            }
        }
    }

    /// Fails if the name exists.
    fn create(self, path: &Path) -> io::Result<()> {
        match self.hidden {
            Some(hidden) => Ok(hidden.persist_noclobber(path)?),
            None => link(&self.file, path),
        }
    }

    fn into_hidden(self) -> io::Result<TempPath> {
        match self.hidden {
            Some(hidden) => Ok(hidden),
            None => Ok(hidden_in(directory_of(&self.path), |name| link(&self.file, &name))?.1),
        }
    }
}

impl Record {
    fn lock(directory: &Path, path: &str) -> io::Result<Self> {
        let mut builder = fs::DirBuilder::new();
        #[cfg(unix)]
        std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
        builder.recursive(true).create(directory)?;
        let part = directory.join(hex(&Sha256::digest(path)[..1]));
        let mut options = File::options();
        options.read(true).write(true).create(true).truncate(false);
        let mut file = options.open(part)?;
        file.lock()?;
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        let lines = bytes.split(|byte| *byte == b'\n');
        let lines = lines
            .filter_map(|line| serde_json::from_slice(line).ok())
            .collect();
        Ok(Self { file, lines })
    }

    fn has(&self, path: &str, sha256: Hash) -> bool {
        self.lines.contains(&(path.into(), hex(&sha256)))
    }

    fn set(mut self, path: String, sha256: Hash) -> io::Result<()> {
        self.lines.retain(|(known, _)| *known != path);
        let mut oldest = Vec::from_iter(self.lines.drain(..CHECKED_LINES.min(self.lines.len())));
        oldest.retain(|(known, _)| Path::new(known).try_exists().unwrap_or(true));
        self.lines.extend(oldest);
        self.lines.push((path, hex(&sha256)));
        let mut bytes = Vec::new();
        for line in &self.lines {
            serde_json::to_writer(&mut bytes, line)?;
            bytes.push(b'\n');
        }
        self.file.rewind()?;
        self.file.write_all(&bytes)?;
        self.file.set_len(bytes.len() as u64)
    }
}

/// Completes the sentence "cannot replace FILE:".
pub(super) fn why_beside(other: &Path) -> String {
    format!(
        "BTS has not written it, or it has changed since; the new file is {other:?}, and --overwrite allows replacing"
    )
}

/// Returns whether a file has these bytes already. Blocks.
pub(super) fn is_saved(path: &Path, file: &Packed) -> bool {
    let has_length = |metadata: fs::Metadata| metadata.len() == file.root.length;
    fs::symlink_metadata(path).is_ok_and(has_length)
        && occupant_of(path).is_ok_and(|occupant| occupant == Occupant::File(file.sha256))
}

/// Returns the same path for all names of one destination, also if it does not exist yet. Blocks.
pub(super) fn destination(path: &Path) -> PathBuf {
    let resolved = resolved(path);
    if cfg!(any(target_os = "macos", windows)) {
        // Their file systems usually ignore case.
        return resolved.to_string_lossy().to_lowercase().into();
    }
    resolved
}

/// Returns an absolute path in which no directory is a symbolic link.
fn resolved(path: &Path) -> PathBuf {
    let Some(name) = path.file_name() else {
        return path.into();
    };
    let directory = directory_of(path);
    let directory = directory
        .canonicalize()
        .unwrap_or_else(|_| resolved(directory));
    directory.join(name)
}

fn occupant_of(path: &Path) -> io::Result<Occupant> {
    match fs::symlink_metadata(path) {
        Ok(metadata) if metadata.is_file() => {
            Ok(hash_of_file(path).map_or(Occupant::Other, Occupant::File))
        }
        Ok(metadata) if metadata.is_dir() => Ok(Occupant::Directory),
        Ok(_) => Ok(Occupant::Other),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Occupant::Nothing),
        Err(error) => Err(error),
    }
}

fn warn_of_record(error: &io::Error) {
    static WARNED: std::sync::Once = std::sync::Once::new();
    WARNED.call_once(|| {
        let directory = host::state_dir();
        tracing::warn!(%error, "cannot note the saved files in {directory:?}, so replacing them will need --overwrite");
    });
}

#[cfg(target_os = "linux")]
fn anonymous_in(directory: &Path) -> Option<File> {
    use rustix::fs::{Mode, OFlags};
    let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
    let file = rustix::fs::open(directory, flags, Mode::from(0o666)).ok()?;
    Path::new(DESCRIPTORS).exists().then(|| file.into())
}

/// Gives an anonymous file a name that does not exist.
#[cfg(target_os = "linux")]
fn link(file: &File, path: &Path) -> io::Result<()> {
    use rustix::fs::{AtFlags, CWD, linkat};
    use std::os::fd::AsRawFd;
    let own = format!("{DESCRIPTORS}/{}", file.as_raw_fd());
    Ok(linkat(CWD, &own, CWD, path, AtFlags::SYMLINK_FOLLOW)?)
}

#[cfg(not(target_os = "linux"))]
fn anonymous_in(_: &Path) -> Option<File> {
    None
}

#[cfg(not(target_os = "linux"))]
fn link(_: &File, _: &Path) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

fn hidden_in<T>(
    directory: &Path,
    create: impl Fn(PathBuf) -> io::Result<T>,
) -> io::Result<(T, TempPath)> {
    let made = tempfile::Builder::new()
        .prefix(".bts-")
        .make_in(directory, |name| create(name.into()));
    made.map(tempfile::NamedTempFile::into_parts)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// What happens to one file, which has one byte.
    #[derive(Clone, Copy, Debug)]
    enum Event {
        UserWrites(u8),
        UserRemoves,
        RecordIsLost,
        Returns(u8),
    }

    fn any_event() -> impl Strategy<Value = Event> {
        prop_oneof![
            2 => (0..4u8).prop_map(Event::UserWrites),
            1 => Just(Event::UserRemoves),
            1 => Just(Event::RecordIsLost),
            5 => (0..4u8).prop_map(Event::Returns),
        ]
    }

    fn save(path: &Path, byte: u8, record: &Path) -> io::Result<Saved> {
        let mut new = Returned::begin(path, Sha256::digest([byte]).into())?;
        new.record = record.into();
        new.file.write_all(&[byte])?;
        new.finish(None, Overwrite::Own)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn returned_file_is_always_saved_and_replaces_only_its_like(events in vec(any_event(), 1..12)) {
            let directory = tempfile::tempdir()?;
            let path = directory.path().join("out");
            let record = directory.path().join("record");
            let mut recorded = None;
            for event in events {
                let before = fs::read(&path).ok().map(|bytes| bytes[0]);
                match event {
                    Event::UserWrites(byte) => fs::write(&path, [byte])?,
                    Event::UserRemoves => drop(fs::remove_file(&path)),
                    Event::RecordIsLost => {
                        let _ = fs::remove_dir_all(&record);
                        recorded = None;
                    }
                    Event::Returns(byte) => {
                        let is_of_user = before.is_some() && before != recorded && before != Some(byte);
                        match save(&path, byte, &record)? {
                            Saved::InPlace => {
                                prop_assert!(!is_of_user && fs::read(&path)? == [byte]);
                                recorded = if before == Some(byte) { recorded } else { Some(byte) };
                            }
                            Saved::Beside(other) => {
                                prop_assert!(is_of_user && fs::read(other)? == [byte]);
                                prop_assert_eq!(Some(fs::read(&path)?[0]), before);
                            }
                        }
                    }
                }
            }
        }
    }

    #[test]
    fn record_forgets_the_files_that_are_gone() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let lock = || Record::lock(directory.path(), "one part");
        let present = directory.path().to_string_lossy().into_owned();
        lock()?.set(present.clone(), [1; 32])?;
        for number in 0..50 {
            lock()?.set(format!("{present}/gone-{number}"), [2; 32])?;
        }
        let record = lock()?;
        assert!(record.has(&present, [1; 32]) && record.lines.len() <= 1 + CHECKED_LINES);
        Ok(())
    }
}
