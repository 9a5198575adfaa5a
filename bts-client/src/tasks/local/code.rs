//! Identifies the code that runs a task, so that a map gets no results of other code.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use sha2::{Digest, Sha256};

use super::disk::hash_of_file;
use super::stamp::{CachedStat, Stamp};
use crate::runtime::mutex::lock;
use crate::tasks::record::{Form, short_hash};

/// The code that the workers of a queue handle run, and that its maps demand.
#[derive(Clone, Debug, Default)]
pub(crate) struct Code {
    /// The hash of the command.
    pub(crate) command: Option<u64>,
    pub(crate) program: Option<HashedFile>,
    /// The files that the command's arguments name.
    pub(crate) arguments: Vec<HashedFile>,
    /// The hashes of functions, for code that has no files. They may change while a worker runs.
    pub(crate) functions: Arc<Mutex<Vec<u64>>>,
}

/// A local file, with the hash from its latest reading.
#[derive(Clone, Debug)]
pub(crate) struct HashedFile {
    pub(crate) path: PathBuf,
    latest: Arc<Mutex<Option<Reading>>>,
}

type Reading = (CachedStat, [u8; 32]);

impl Code {
    pub(crate) fn has_files(&self) -> bool {
        self.program.is_some() || !self.arguments.is_empty()
    }

    /// Returns the hash of the files as they are now, unless none of them can be read. Blocks.
    pub(crate) fn hash_of_files(&self, form: Form) -> Option<u64> {
        // A task with files runs in a directory of its own, where a relative path names an upload
        // or an output.
        let is_local = |file: &&HashedFile| form != Form::Files || file.path.is_absolute();
        let arguments = self.arguments.iter().filter(is_local);
        let hashes = self.program.iter().chain(arguments);
        // Stored jobs have the plain hash of a lone program.
        let chain = |all: [u8; 32], next: [u8; 32]| Sha256::digest([all, next].concat()).into();
        let all = hashes.filter_map(HashedFile::hash).reduce(chain);
        all.map(short_hash)
    }
}

impl HashedFile {
    pub(crate) fn new(path: PathBuf) -> Self {
        let latest = Arc::default();
        Self { path, latest }
    }

    fn hash(&self) -> Option<[u8; 32]> {
        let since = Instant::now();
        let stamp = stamp_of(&self.path)?;
        let mut latest = lock(&self.latest);
        if let Some((_, hash)) = latest.filter(|(seen, _)| seen.is_current(&stamp, since)) {
            return Some(hash);
        }
        let seen = CachedStat::new(stamp, Instant::now(), latest.as_ref().map(|(seen, _)| seen));
        let hash = hash_of_file(&self.path).ok()?;
        *latest = Some((seen, hash));
        Some(hash)
    }
}

fn stamp_of(path: &Path) -> Option<Stamp> {
    let metadata = path.metadata().ok()?;
    metadata.is_file().then(|| Stamp::of(&metadata))
}
