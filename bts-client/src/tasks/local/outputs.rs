//! Saves the outputs of a task by staging and renaming, without destroying files of the user. These
//! functions block.
//!
//! An *output* is a file or directory whose path the submitter chose. An output is staged in a
//! hidden directory next to that path, and then renamed into place. The output is thus replaced as
//! a whole, and a worker can choose names only inside the output. [`decide`] is the complete
//! overwrite policy.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bts_link::hex;
use bts_link::os::durable::{self, Visibility, directory_of};
use sha2::{Digest as _, Sha256};

use super::disk::{self, Confined, Denied, hash_of_file};
use super::output_index::{Digest, OutputIndex};
use crate::error::Error;
use crate::error::failed::{Failed, FailureReason};
use crate::runtime::scratch::{ScratchDirectory, remove_abandoned};
use crate::tasks::record::bundle::FILES_MAX;
use crate::tasks::record::manifest_entry::{EMPTY_DIRECTORY, ManifestEntry};
use crate::tasks::record::names::FileName;

/// The hidden staging directory next to the outputs, and the name prefix of its subdirectories.
const UNFINISHED: &str = ".bts-unfinished";
const SCRATCH_PREFIX: &str = "task-";
/// The placeholder hash for symbolic links, unreadable files and the like. No output contains any
/// of these.
const OTHER: Hash = [0xff; 32];

type Hash = [u8; 32];

/// What an output may overwrite.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Overwrite {
    /// Only an unmodified output that BTS saved under this name.
    #[default]
    Unchanged,
    /// Anything except a directory that BTS did not save.
    Changed,
}

/// Who owns an existing file or directory that equals the output, but is not in the output index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EqualFileOwner {
    /// The user, because the name may be mistyped. A worker that knows the contents must not be
    /// able to overwrite them with its next result.
    OfUser,
    /// BTS, because this client requested the name in its push. BTS saved the file on another host,
    /// or before the index entry was lost.
    Adopted,
}

/// The desired contents of a path.
#[derive(Debug)]
pub(crate) struct OutputTree {
    pub(crate) path: PathBuf,
    /// Keyed by the name within the output. The empty name is the output itself. An empty map means
    /// that the path must not exist.
    pub(crate) files: BTreeMap<PathBuf, Content>,
    /// What the inputs of the task deny to other users.
    pub(crate) denied: Denied,
}

#[derive(Debug)]
pub(crate) enum Content {
    Bytes(Vec<u8>),
    /// The file with this name in a bundle.
    Stored(FileName, ManifestEntry),
}

/// Why outputs were not saved.
#[derive(Debug)]
pub(crate) enum SaveError {
    Conflict(PathBuf, Conflict),
    /// An [`Error::File`].
    Disk(Error),
}

/// Why an existing file or directory must not be overwritten by an output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Conflict {
    #[error(
        "it was not saved by BTS, or was modified: move it away, or use the option `overwrite`"
    )]
    Changed,
    #[error(
        "it is a directory that BTS did not save: move it away, or give the output another name"
    )]
    ForeignDirectory,
    #[error("it is a symbolic link to a directory: name an output within it")]
    LinkToDirectory,
}

/// The hashes of the files and empty directories under a path, keyed by relative name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Tree(BTreeMap<PathBuf, Hash>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Keep,
    Replace,
}

/// A user's settings for saving outputs.
#[derive(Clone, Debug)]
pub(crate) struct Saver {
    /// The directory of the output index.
    pub(super) output_index: PathBuf,
    pub(super) overwrite: Overwrite,
    pub(super) equal: EqualFileOwner,
}

/// The staged outputs of one task, before they are renamed into place. Dropping this value deletes
/// the staged files.
#[derive(Debug)]
pub(crate) struct Staged {
    saver: Saver,
    /// The final path, the contents and the staging path of each output.
    outputs: Vec<(PathBuf, Tree, PathBuf)>,
    /// The staging path of each file, and what the file denies.
    private: Vec<(PathBuf, Denied)>,
    /// Keyed by the parent directory of the outputs.
    scratches: BTreeMap<PathBuf, (ScratchDirectory, Arc<Confined>)>,
}

/// A file of a bundle that the caller must download.
#[derive(Clone, Debug)]
pub(crate) struct MissingFile {
    pub(crate) name: FileName,
    pub(crate) packed: ManifestEntry,
    /// A directory, and the name that the file gets within it.
    pub(crate) place: (Arc<Confined>, PathBuf),
    /// For error messages.
    pub(crate) path: PathBuf,
}

/// Decides whether `new` overwrites `present`. `saved` has the digests for their path from the
/// output index.
fn decide(
    present: &Tree,
    new: &Tree,
    saved: &[Digest],
    overwrite: Overwrite,
) -> Result<Action, Conflict> {
    let is_saved = |tree: &Tree| tree.digest().is_some_and(|digest| saved.contains(&digest));
    let was_directory = saved.iter().any(|old| matches!(old, Digest::Directory(_)));
    if present == new || (is_saved(new) && present.includes(new) && !is_saved(present)) {
        return Ok(Action::Keep);
    }
    let loses_nothing = present.is_vacant() || (was_directory && new.includes(present));
    match (present.digest(), overwrite) {
        _ if loses_nothing || is_saved(present) => Ok(Action::Replace),
        (Some(Digest::Directory(_)), _) if !was_directory => Err(Conflict::ForeignDirectory),
        (_, Overwrite::Changed) => Ok(Action::Replace),
        (_, Overwrite::Unchanged) => Err(Conflict::Changed),
    }
}

impl Saver {
    /// Fails unless any output would be allowed to overwrite the current contents of this path.
    pub(crate) fn check(&self, path: &Path) -> Result<(), SaveError> {
        if path.symlink_metadata().is_err() {
            return Ok(());
        }
        let output_index = OutputIndex::lock(&self.output_index, [path].into_iter());
        self.decide(&output_index, path, &Tree::default()).map(drop)
    }

    /// Saves outputs that have no [stored](Content::Stored) files.
    pub(crate) fn save(&self, outputs: Vec<OutputTree>) -> Result<(), SaveError> {
        let (staged, _) = self.stage(outputs)?;
        staged.commit()
    }

    /// Stages the outputs that are not already in place. Does not change the existing contents.
    pub(crate) fn stage(
        &self,
        outputs: Vec<OutputTree>,
    ) -> Result<(Staged, Vec<MissingFile>), SaveError> {
        let mut staged = Staged {
            saver: self.clone(),
            outputs: Vec::new(),
            private: Vec::new(),
            scratches: BTreeMap::new(),
        };
        let mut lacking = Vec::new();
        for output in outputs {
            let path = output.path.clone();
            let new = output.tree();
            let mut output_index =
                OutputIndex::lock(&self.output_index, [path.as_path()].into_iter());
            let (action, present) = self.decide(&output_index, &path, &new)?;
            let digests: Vec<_> = new.digest().into_iter().collect();
            if self.equal == EqualFileOwner::Adopted
                && present == new
                && output_index.get(&path) != digests
            {
                output_index.set(&path, digests);
                output_index.sync();
            }
            drop(output_index);
            let prepared = match action {
                Action::Keep => output.refresh(),
                Action::Replace => staged.add(output, new, &present, &mut lacking),
            };
            prepared.map_err(SaveError::writing(&path))?;
        }
        Ok((staged, lacking))
    }

    /// Also returns the current contents of the path.
    fn decide(
        &self,
        output_index: &OutputIndex,
        path: &Path,
        new: &Tree,
    ) -> Result<(Action, Tree), SaveError> {
        if path.is_symlink() && path.is_dir() {
            return Err(SaveError::Conflict(path.into(), Conflict::LinkToDirectory));
        }
        let present = Tree::read(path).map_err(SaveError::writing(path))?;
        match decide(&present, new, output_index.get(path), self.overwrite) {
            Ok(action) => Ok((action, present)),
            Err(conflict) => Err(SaveError::Conflict(path.into(), conflict)),
        }
    }
}

impl Staged {
    /// Renames all outputs into place. After a conflict, no output has changed. A crash may leave
    /// some outputs missing, but never a mix of old and new outputs.
    pub(crate) fn commit(self) -> Result<(), SaveError> {
        let paths = self.outputs.iter().map(|(path, ..)| path.as_path());
        let mut output_index = OutputIndex::lock(&self.saver.output_index, paths);
        let mut changes = Vec::new();
        // The user may have changed the files during the download.
        for (path, new, place) in &self.outputs {
            if let (Action::Replace, _) = self.saver.decide(&output_index, path, new)? {
                new.check_present(place).map_err(SaveError::writing(path))?;
                finish(place, path).map_err(SaveError::writing(path))?;
                changes.push((path, new, place));
            }
        }
        for (place, denied) in &self.private {
            denied.apply(place).map_err(SaveError::writing(place))?;
        }
        for (path, new, _) in &changes {
            let both = output_index.get(path).iter().cloned().chain(new.digest());
            output_index.set(path, both.collect());
        }
        // After a power failure, the index must list whichever output survived.
        output_index.sync();
        let mut removed = Vec::new();
        for (index, (path, _, place)) in changes.iter().enumerate() {
            // A rename replaces a file atomically, so that readers never find the file missing.
            let is_atomic = index == 0 && place.is_file() && path.is_file();
            if is_atomic || path.symlink_metadata().is_err() {
                continue;
            }
            let old = place.with_extension("old");
            make_removable(path);
            if let Err(error) = fs::rename(path, &old) {
                for (old, path) in removed {
                    let _ = fs::rename(old, path);
                }
                return Err(SaveError::writing(path)(error));
            }
            removed.push((old, path));
        }
        for (path, new, place) in &changes {
            if new.digest().is_some() {
                let renamed = fs::rename(place, path).and_then(|()| new.check_present(path));
                renamed.map_err(SaveError::writing(path))?;
            }
        }
        for parent in self.scratches.keys() {
            durable::sync(parent).map_err(SaveError::writing(parent))?;
        }
        for (path, new, _) in changes {
            output_index.set(path, new.digest().into_iter().collect());
        }
        Ok(())
    }

    /// Writes the files of an output that need no download, and adds the other files to `lacking`.
    fn add(
        &mut self,
        output: OutputTree,
        new: Tree,
        present: &Tree,
        lacking: &mut Vec<MissingFile>,
    ) -> io::Result<()> {
        let (scratch, directory) = match self.scratches.entry(directory_of(&output.path).into()) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(vacant) => {
                let scratch = create_scratch(vacant.key())?;
                let opened = Arc::new(Confined::open(scratch.path())?);
                vacant.insert((scratch, opened))
            }
        };
        let root = PathBuf::from(self.outputs.len().to_string());
        for (within, content) in output.files {
            let place = join(&root, &within);
            let older = join(&output.path, &within).symlink_metadata();
            let older = older.map_or(Denied::default(), |older| Denied::of(&older));
            let denied = content.denied().or(output.denied).or(older);
            self.private.push((scratch.path().join(&place), denied));
            match content {
                Content::Bytes(bytes) => {
                    let mut file = directory.create_file(&place)?;
                    file.write_all(&bytes)?;
                    file.sync_all()?;
                }
                Content::Stored(_, packed) if packed.is_directory() => {
                    directory.create_directory(&place)?;
                }
                Content::Stored(_, packed) if present.0.get(&within) == Some(&packed.sha256) => {
                    let mut file = directory.create_file(&place)?;
                    io::copy(&mut File::open(join(&output.path, &within))?, &mut file)?;
                    disk::write_attributes(&file, &packed)?;
                    file.sync_all()?;
                }
                Content::Stored(name, packed) => lacking.push(MissingFile {
                    path: name.as_path().into(),
                    name,
                    packed,
                    place: (Arc::clone(directory), place),
                }),
            }
        }
        self.outputs
            .push((output.path, new, scratch.path().join(root)));
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        for (parent, scratch) in std::mem::take(&mut self.scratches) {
            drop(scratch);
            let _ = fs::remove_dir(parent.join(UNFINISHED));
        }
    }
}

impl Content {
    fn denied(&self) -> Denied {
        match self {
            Self::Stored(_, packed) if packed.is_shared => Denied::ALL,
            _ => Denied::default(),
        }
    }
}

impl OutputTree {
    fn tree(&self) -> Tree {
        let hash_of = |content: &Content| match content {
            Content::Bytes(bytes) => Sha256::digest(bytes).into(),
            Content::Stored(_, packed) => packed.sha256,
        };
        let files = self.files.iter();
        let hashes = files.map(|(name, content)| (name.clone(), hash_of(content)));
        Tree(hashes.collect())
    }

    /// Updates the attributes of an output that already has the right contents, and deletes
    /// leftover staging files of killed processes.
    fn refresh(&self) -> io::Result<()> {
        let unfinished = directory_of(&self.path).join(UNFINISHED);
        remove_abandoned(&unfinished, SCRATCH_PREFIX);
        let _ = fs::remove_dir(unfinished);
        for (name, content) in &self.files {
            content
                .denied()
                .or(self.denied)
                .apply(&join(&self.path, name))?;
            if let Content::Stored(_, packed) = content {
                disk::update_attributes(&join(&self.path, name), packed)?;
            }
        }
        if self.files.is_empty() {
            return Ok(());
        }
        // The user or a killed process may have written these bytes without a sync.
        durable::sync_tree(&self.path, self.files.keys().map(PathBuf::as_path))
    }
}

impl Tree {
    /// Does not follow links. Stops early if there are more files than any output can have.
    fn read(root: &Path) -> io::Result<Self> {
        let mut tree = BTreeMap::new();
        match root.symlink_metadata() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Self(tree)),
            other => other?,
        };
        for entry in disk::walk(root).follow_root_links(false) {
            let entry = entry?;
            let name = entry.relative_path();
            if let Some(parent) = name.parent() {
                tree.remove(parent);
            }
            let hash = match entry.file_type() {
                _ if tree.len() > 2 * FILES_MAX => {
                    tree.insert(name.into(), OTHER);
                    break;
                }
                kind if kind.is_dir() => EMPTY_DIRECTORY,
                kind if kind.is_file() => hash_of_file(entry.path()).unwrap_or(OTHER),
                _ => OTHER,
            };
            tree.insert(name.into(), hash);
        }
        Ok(Self(tree))
    }

    /// Fails if another process has deleted one of the files. Their hashes were checked when they
    /// were written.
    fn check_present(&self, root: &Path) -> io::Result<()> {
        let mut paths = self.0.keys().map(|name| join(root, name));
        match paths.find(|path| path.symlink_metadata().is_err()) {
            Some(path) => Err(io::Error::other(format!(
                "{} was deleted during the download",
                path.display()
            ))),
            None => Ok(()),
        }
    }

    /// Returns `None` if the path does not exist.
    fn digest(&self) -> Option<Digest> {
        let (first, hash) = self.0.first_key_value()?;
        if first == Path::new("") && *hash != EMPTY_DIRECTORY {
            return Some(Digest::File(hex(hash)));
        }
        let mut digest = Sha256::new();
        for (name, hash) in &self.0 {
            for part in name {
                digest.update(part.as_encoded_bytes());
                digest.update(b"/");
            }
            digest.update([0]);
            digest.update(hash);
        }
        Some(Digest::Directory(hex(&digest.finalize())))
    }

    /// Returns whether the path does not exist, or is an empty directory.
    fn is_vacant(&self) -> bool {
        let is_empty_root =
            |(name, hash): (&PathBuf, &Hash)| name.is_empty() && *hash == EMPTY_DIRECTORY;
        self.0.iter().all(is_empty_root)
    }

    /// Returns whether this tree has all files and directories of `other`.
    fn includes(&self, other: &Self) -> bool {
        other.0.iter().all(|(name, hash)| {
            let next = self.0.range::<PathBuf, _>(name..).next();
            match next {
                Some((own_name, own_hash)) if own_name == name => {
                    own_hash == hash && *hash != OTHER
                }
                Some((own_name, _)) => *hash == EMPTY_DIRECTORY && own_name.starts_with(name),
                None => false,
            }
        })
    }
}

impl SaveError {
    pub(super) fn writing(path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Self::Disk(Error::file("write", path)(error))
    }
}

impl From<SaveError> for Error {
    fn from(unsaved: SaveError) -> Self {
        match unsaved {
            SaveError::Conflict(path, conflict) => Self::file("replace", &path)(conflict),
            SaveError::Disk(error) => error,
        }
    }
}

impl From<SaveError> for Failed {
    fn from(unsaved: SaveError) -> Self {
        let reason = match unsaved {
            SaveError::Conflict(..) => FailureReason::FileExists,
            SaveError::Disk(_) => FailureReason::NotSaved,
        };
        Self::new(reason, Error::from(unsaved).to_string())
    }
}

/// [`Path::join`] would append a slash for the empty name.
fn join(root: &Path, name: &Path) -> PathBuf {
    root.components().chain(name.components()).collect()
}

fn create_scratch(parent: &Path) -> io::Result<ScratchDirectory> {
    let unfinished = parent.join(UNFINISHED);
    loop {
        durable::create_dir_all(parent, Visibility::Public)?;
        // Another task removes this directory whenever the directory is empty.
        match fs::create_dir(&unfinished) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ if unfinished.is_symlink() => return Err(ErrorKind::NotADirectory.into()),
            _ => {}
        }
        match ScratchDirectory::create(&unfinished, SCRATCH_PREFIX) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            created => return created,
        }
    }
}

/// Makes a new output durable, and copies the permissions of the old output at `path`, which the
/// user may have restricted.
fn finish(new: &Path, path: &Path) -> io::Result<()> {
    let Ok(metadata) = new.metadata() else {
        return Ok(());
    };
    #[cfg(unix)]
    if let Ok(older) = path.symlink_metadata()
        && older.file_type() == metadata.file_type()
    {
        use std::os::unix::fs::PermissionsExt;
        let opened = File::open(new)?;
        let mode = older.permissions().mode();
        if metadata.is_dir() {
            opened.set_permissions(fs::Permissions::from_mode(mode | 0o700))?;
        } else {
            opened.set_permissions(fs::Permissions::from_mode(mode & 0o666))?;
            disk::set_executable(&opened, disk::is_executable(&metadata))?;
            opened.sync_all()?;
        }
    }
    let _ = (path, metadata);
    for entry in disk::walk(new) {
        let entry = entry?;
        if entry.file_type().is_dir() {
            durable::sync(entry.path())?;
        }
    }
    Ok(())
}

/// Makes all directories of a tree writable, because the user may have made them read-only.
fn make_removable(tree: &Path) {
    #[cfg(unix)]
    for entry in disk::walk(tree)
        .follow_root_links(false)
        .into_iter()
        .flatten()
    {
        use std::os::unix::fs::PermissionsExt;

        use walkdir::os::unix::MetadataExt;
        if let Some(directory) = entry.metadata().ok().filter(walkdir::Metadata::is_dir) {
            let mode = directory.mode() | 0o700;
            let _ = fs::set_permissions(entry.path(), fs::Permissions::from_mode(mode));
        }
    }
    let _ = tree;
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;

    use super::*;

    /// Files of one byte, by their names within an output.
    type Files = BTreeMap<&'static str, u8>;

    /// What happens to one output.
    #[derive(Clone, Debug)]
    enum Event {
        UserWrites(Files),
        IndexIsLost,
        TaskReturns(Files, Overwrite),
    }

    fn any_files() -> impl Strategy<Value = Files> {
        let name = prop_oneof![Just("a"), Just("b/c"), Just("b/d")];
        prop_oneof![
            btree_map(Just(""), 0..3u8, 1),
            btree_map(name, 0..2u8, 0..3)
        ]
    }

    fn any_event() -> impl Strategy<Value = Event> {
        let overwrite = prop_oneof![3 => Just(Overwrite::Unchanged), 1 => Just(Overwrite::Changed)];
        prop_oneof![
            3 => any_files().prop_map(Event::UserWrites),
            1 => Just(Event::IndexIsLost),
            6 => (any_files(), overwrite).prop_map(|(files, overwrite)| Event::TaskReturns(files, overwrite)),
        ]
    }

    fn output(path: &Path, files: &Files) -> OutputTree {
        let content = |(name, byte): (&&str, &u8)| (name.into(), Content::Bytes(vec![*byte]));
        OutputTree {
            denied: Denied::default(),
            path: path.into(),
            files: files.iter().map(content).collect(),
        }
    }

    fn is_directory(files: &Files) -> bool {
        files.keys().any(|name| !name.is_empty())
    }

    fn includes(all: &Files, some: &Files) -> bool {
        some.iter().all(|(name, byte)| all.get(name) == Some(byte))
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(96))]

        #[test]
        fn output_is_replaced_whole_and_destroys_nothing_of_the_user(events in vec(any_event(), 1..12)) {
            let directory = tempfile::tempdir()?;
            let parent = directory.path().join("parent");
            let path = parent.join("out");
            let output_index = directory.path().join("index");
            let mut present = Files::new();
            let mut saved = Files::new();
            for event in events {
                match event {
                    Event::UserWrites(files) => {
                        let _ = fs::remove_dir_all(&parent);
                        for (name, byte) in &files {
                            let file = join(&path, name.as_ref());
                            fs::create_dir_all(directory_of(&file))?;
                            fs::write(file, [*byte])?;
                        }
                        // The index forgets an output that it finds missing.
                        if files.is_empty() {
                            let _ = fs::remove_dir_all(&output_index);
                            saved.clear();
                        }
                        present = files;
                    }
                    Event::IndexIsLost => {
                        let _ = fs::remove_dir_all(&output_index);
                        saved.clear();
                    }
                    Event::TaskReturns(new, overwrite) => {
                        let saver = Saver { output_index: output_index.clone(), overwrite, equal: EqualFileOwner::OfUser };
                        let was_predicted = saver.check(&path).is_ok();
                        let is_saved = saver.save(vec![output(&path, &new)]).is_ok();
                        let is_free = present.is_empty() || present == saved;
                        let may_overwrite = overwrite == Overwrite::Changed && (!is_directory(&present) || is_directory(&saved));
                        let has_only_additions = !new.is_empty() && new == saved && includes(&present, &new);
                        let is_kept = present == new || has_only_additions;
                        let loses_nothing = is_directory(&saved) && includes(&new, &present);
                        prop_assert_eq!(was_predicted, is_free || may_overwrite);
                        prop_assert_eq!(is_saved, was_predicted || is_kept || loses_nothing);
                        if is_saved && !is_kept {
                            present = new.clone();
                            saved = new;
                        }
                    }
                }
                prop_assert_eq!(Tree::read(&path)?, output(&path, &present).tree());
                prop_assert!(!parent.join(UNFINISHED).exists());
            }
        }
    }

    #[test]
    fn output_with_a_deleted_file_is_not_saved() -> Result<(), Error> {
        let directory = tempfile::tempdir().expect("disk space");
        let path = directory.path().join("out");
        let saver = Saver {
            output_index: directory.path().join("index"),
            overwrite: Overwrite::Unchanged,
            equal: EqualFileOwner::OfUser,
        };
        let (staged, _) = saver.stage(vec![output(&path, &[("a", 1), ("b/c", 2)].into())])?;
        fs::remove_file(staged.outputs[0].2.join("b/c")).expect("it was staged");
        assert_matches!(staged.commit(), Err(SaveError::Disk(_)));
        assert!(!path.exists());
        Ok(())
    }

    #[test]
    fn conflict_of_one_output_leaves_the_others_as_they_were() -> Result<(), Error> {
        let directory = tempfile::tempdir().expect("disk space");
        let paths = ["a", "b"].map(|name| directory.path().join(name));
        let saver = Saver {
            output_index: directory.path().join("index"),
            overwrite: Overwrite::Unchanged,
            equal: EqualFileOwner::OfUser,
        };
        let both = |byte| {
            paths
                .each_ref()
                .map(|path| output(path, &[("", byte)].into()))
        };
        saver.save(both(1).into())?;
        let (staged, _) = saver.stage(both(2).into())?;
        fs::write(&paths[1], [7]).expect("disk space");
        assert_matches!(staged.commit(), Err(SaveError::Conflict(..)));
        assert_eq!(
            paths.map(|path| fs::read(path).ok()),
            [Some(vec![1]), Some(vec![7])]
        );
        Ok(())
    }
}
