//! The *keeper*, which stores the large values of clients as files. It runs beside the state machine for the whole
//! life of the process, and learns only the anchors from it. No vote depends on a file.

mod disk;
mod index;
mod repair;
mod serve;

use std::io::{self, ErrorKind};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bts_core::file::{Anchor, Block, FileRef, FileRefusal};
use bts_core::hash::{Digest, FileId};
use bts_core::ids::VersionId;
use tempfile::TempDir;
use tokio::sync::{Notify, Semaphore, watch};

use crate::host::Host;
use crate::reconfiguration::History;
use crate::session_registry::SessionRegistry;
pub use disk::restore_file;
use disk::{Disk, Found};
use index::{Held, Index, Supplier};
pub use serve::lie_about_files;

/// Number of accesses to the disk that run at the same time.
const ACCESSES_AT_ONCE: usize = 16;
/// Number of connections that get large windows of flow control.
const WIDE_CONNECTIONS_MAX: usize = 24;
/// How long a pin lasts.
const PIN_TIME: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Keeper {
    disk: Disk,
    state: Mutex<State>,
    /// All changes of a file on the disk happen under the lock that its name chooses.
    locks: [Mutex<()>; 64],
    accesses: Semaphore,
    /// Wakes the tasks that fetch files, and that compare the disk with the anchors.
    fetch_now: Notify,
    audit_now: Notify,
    host: watch::Receiver<Host>,
    connections: SessionRegistry,
    wide_connections: Arc<Semaphore>,
    /// Holds the files of a replica that stores nothing else.
    _scratch: Option<TempDir>,
}

#[derive(Debug)]
struct State {
    phase: Phase,
    history: Arc<History>,
    index: Index,
    /// The marker on the disk.
    marker: Option<String>,
    /// Whether the anchors are those of the current replicas, and not of previous ones.
    has_current_anchors: bool,
    /// The number of the latest pin, and its end.
    pin: (u64, Instant),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The keeper does not know the anchors, so it deletes nothing. It only serves other replicas.
    Waiting,
    /// It has not compared the anchors with the disk yet.
    Starting,
    Serving,
    /// See [`StateMachine::lies_about_files`](crate::StateMachine::lies_about_files).
    Lying,
}

impl Keeper {
    pub(crate) fn new(history: Arc<History>, host: watch::Receiver<Host>) -> Arc<Self> {
        let data_dir = history.dir().map(|it| it.0);
        let scratch = data_dir
            .is_none()
            .then(|| TempDir::with_prefix("bts-replica-"));
        let scratch = scratch.and_then(Result::ok);
        let parent = data_dir.or_else(|| Some(scratch.as_ref()?.path().into()));
        // Without a directory, each access fails, and the replica refuses files.
        let disk = Disk(
            parent
                .unwrap_or("/nonexistent".into())
                .join(disk::DIRECTORY),
        );
        Arc::new(Self {
            connections: SessionRegistry::new(history.settings.connections),
            state: Mutex::new(State {
                phase: Phase::Waiting,
                history,
                index: Index::default(),
                marker: disk.marker(),
                has_current_anchors: false,
                pin: (0, Instant::now()),
            }),
            disk,
            locks: std::array::from_fn(|_| Mutex::default()),
            accesses: Semaphore::new(ACCESSES_AT_ONCE),
            fetch_now: Notify::new(),
            audit_now: Notify::new(),
            host,
            wide_connections: Arc::new(Semaphore::new(WIDE_CONNECTIONS_MAX)),
            _scratch: scratch,
        })
    }

    /// Moves on to another configuration. A replica that was removed keeps its files for its successors.
    pub(crate) fn follow(&self, history: Arc<History>) {
        let mut state = self.state();
        let keys = |it: &History| it.settings.cluster.configuration().keys().to_vec();
        state.has_current_anchors &= keys(&history) == keys(&state.history);
        state.history = history;
    }

    /// Replaces the anchors of an entry.
    pub(crate) fn set(&self, anchors: Vec<Anchor>, entry: VersionId) {
        self.state().index.set(anchors, entry, Instant::now());
        self.fetch_now.notify_one();
    }

    /// Replaces all anchors.
    pub(crate) fn set_all(&self, all: impl Iterator<Item = (Vec<Anchor>, VersionId)>) {
        let mut state = self.state();
        let inherits = !state.has_copied();
        state.index.set_all(all, inherits, Instant::now());
        state.has_current_anchors = true;
        if state.phase == Phase::Waiting {
            state.phase = Phase::Starting;
        }
        self.audit_now.notify_one();
        self.fetch_now.notify_one();
    }

    pub(crate) fn begin_lying(&self) {
        self.state().phase = Phase::Lying;
    }

    /// Returns whether the replica has yet to find some of its inherited files.
    pub(crate) fn is_copying(&self) -> bool {
        self.state().index.has_uncopied()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self, name: &Digest) -> MutexGuard<'_, ()> {
        let lock = &self.locks[usize::from(name.0[0]) % self.locks.len()];
        lock.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs a function that may wait for the disk on another thread.
    async fn on_disk<T: Send + 'static>(
        self: &Arc<Self>,
        access: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> T {
        let _turn = self.accesses.acquire().await;
        let keeper = Arc::clone(self);
        match tokio::task::spawn_blocking(move || access(&keeper)).await {
            Ok(done) => done,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns how much of a file the replica holds. Blocks.
    fn held(&self, file: &FileRef) -> Result<Held, FileRefusal> {
        let _lock = self.lock(&file.name());
        self.examined(file)
    }

    /// Stores a block if it is the next one, and returns how much of the file the replica then holds. Blocks.
    fn store(
        &self,
        file: &FileRef,
        block: Option<(u64, Block)>,
        from: Supplier,
    ) -> Result<Held, FileRefusal> {
        let name = file.name();
        let _lock = self.lock(&name);
        let Held::Part(mut chain) = self.examined(file)? else {
            return Ok(Held::Whole);
        };
        self.state().index.charge(&name, from)?;
        let Some((_, block)) = block.filter(|it| it.0 == chain.index()) else {
            return Ok(Held::Part(chain));
        };
        let block = chain.accept(block).ok_or(FileRefusal::WrongBlock)?;
        self.note(&name, self.disk.append(&name, block, chain))
    }

    /// The caller holds the file's lock.
    fn examined(&self, file: &FileRef) -> Result<Held, FileRefusal> {
        let name = file.name();
        let known = self.state().index.get(&name).map(|it| it.held);
        match known.ok_or(FileRefusal::NotYet)? {
            Held::Unknown => self.note(&name, self.disk.examine(file)),
            held => Ok(held),
        }
    }

    /// Records the result of an access to a file. The caller holds the file's lock.
    fn note(&self, name: &Digest, held: io::Result<Held>) -> Result<Held, FileRefusal> {
        let known = held.as_ref().map_or(Held::Unknown, |it| *it);
        self.state().index.set_held(name, known, Instant::now());
        held.map_err(|error| match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded => FileRefusal::DiskFull,
            _ => {
                tracing::error!("cannot store the file {name}: {error}");
                FileRefusal::DiskFailed
            }
        })
    }

    /// Reads a block, and begins the repair if the file is damaged or gone. Blocks.
    fn read(&self, file: &FileRef, index: u64) -> Result<Option<Block>, FileRefusal> {
        let name = file.name();
        let is_whole = || self.state().index.get(&name).map(|it| it.held) == Some(Held::Whole);
        let read = || self.disk.read(file, index).or(Err(FileRefusal::DiskFailed));
        match read()? {
            Found::Block(block) => return Ok(Some(block)),
            Found::Nothing if !is_whole() => return Ok(None),
            Found::Nothing | Found::Damage => {}
        }
        // The file may have been completed or repaired meanwhile.
        let _lock = self.lock(&name);
        match read()? {
            Found::Block(block) => return Ok(Some(block)),
            Found::Nothing if !is_whole() => return Ok(None),
            Found::Nothing | Found::Damage => {}
        }
        self.on_damaged(&name);
        Ok(None)
    }

    /// The caller holds the file's lock.
    fn on_damaged(&self, name: &Digest) {
        tracing::error!("the file {name} is damaged or gone: the replica fetches it again");
        let _ = self.note(name, self.disk.demote(name).map(|()| Held::Unknown));
        self.fetch_now.notify_one();
    }
}

impl State {
    /// Returns whether the replica has found all files that the current replicas have inherited.
    fn has_copied(&self) -> bool {
        let marked = self.marker.as_ref().and_then(|it| it.split_once(' '));
        let Some((replicas, Ok(number))) = marked.map(|it| (it.0, it.1.parse::<u64>())) else {
            return false;
        };
        let mut previous = self.history.previous.iter();
        replicas == self.replicas() && previous.all(|it| it.configuration().number() < number)
    }

    /// Returns the marker that says so.
    fn new_marker(&self) -> String {
        let number = self.history.settings.cluster.configuration().number();
        format!("{} {number}", self.replicas())
    }

    fn replicas(&self) -> String {
        let keys = self.history.settings.cluster.configuration().keys();
        bts_link::hex(&FileId::of(&bts_core::codec::encode(&keys)).hash.0)
    }
}
