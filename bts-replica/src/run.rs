//! Starts a replica from its settings, runs it, and stops it.

use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bts_core::ids::Incarnation;
use bts_core::peer_logs::Peers;
use bts_core::replica::{Options, Unreplayable};
use bts_core::time::Span;
use bts_core::verified::VerifiedRoots;
use bts_link::Listener;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::driver::{Driver, MachineFactory};
use crate::endpoint::{Again, accept, listen};
use crate::peers::keep_connected;
use crate::run_error::RunError;
use crate::settings::{Durability, STORE_BYTES_MIN, Settings};
use crate::shared::Shared;
use crate::state_machine::{Start, StateMachine};
use crate::store::{DiskStore, MemoryStore, StateAtOpen, Store};
use crate::writer::Writer;
use crate::{home, reconfiguration};

/// Maximum time for closing all connections.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// The default for `stored_bytes_per_client` is the space of the store divided by this.
const CLIENT_FRACTION: u64 = 4;
/// The default for `store_bytes` is at most the host's memory divided by this, because all stored data is also in memory.
const MEMORY_FRACTION: u64 = 3;

/// Runs a replica until `shutdown` completes. Then it closes the store and, within a second, all connections.
///
/// If an operator replaces a member of the cluster, the replica continues in the next configuration. `make` creates the machine
/// from its write-ahead log, and is called again whenever the store was opened again. Pass [`crate::replica`], or another machine
/// for tests. Call this function within a tokio runtime, preferably one with a single thread.
pub async fn run<M: StateMachine>(
    mut settings: Settings,
    mut make: impl FnMut(Start<'_>) -> Result<M, Unreplayable>,
    shutdown: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let (mut shutdown, mut again) = (pin!(shutdown), Again::No);
    loop {
        let one = (settings.clone(), again);
        let end = run_in_configuration(one, &mut make, &mut shutdown).await?;
        again = Again::Yes;
        let Durability::Sync(home) = &settings.durability else {
            return Ok(());
        };
        if end == End::Shutdown {
            return Ok(());
        }
        let home = home.clone();
        match reconfiguration::serve(settings.clone(), &home, &mut shutdown).await? {
            Some(next) => settings = settings.in_configuration(next)?,
            None => return Ok(()),
        }
    }
}

/// Why a replica stopped without an error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    /// It was told to stop.
    Shutdown,
    /// Its configuration has ended.
    Configuration,
}

async fn run_in_configuration<M: StateMachine>(
    (mut settings, again): (Settings, Again),
    make: impl FnMut(Start<'_>) -> Result<M, Unreplayable>,
    shutdown: impl Future<Output = ()>,
) -> Result<End, RunError> {
    if let Some(bytes) = settings.storage.stored_bytes_per_client {
        settings.limits.stored_bytes_per_client = bytes;
    }
    match settings.durability.clone() {
        Durability::Memory => {
            let store = Opened {
                store: MemoryStore::default(),
                incarnation: Incarnation(rand::random()),
                peers: Peers::new(),
                is_accepted: false,
            };
            run_with((settings, again), store, Writer::memory, make, shutdown).await
        }
        Durability::Sync(home) => {
            let dir = dir_of(&settings, &home)?;
            let (mut store, found) = DiskStore::open(&dir, &settings.store_identity())?;
            introduce_store(&dir, &store, &found);
            let default = || Some((host_memory()? / MEMORY_FRACTION).max(STORE_BYTES_MIN));
            let space = store.limit_space(settings.storage.store_bytes.or_else(default))?;
            if settings.storage.stored_bytes_per_client.is_none() {
                settings.limits.stored_bytes_per_client = space / CLIENT_FRACTION;
            }
            let store = Opened {
                incarnation: store.incarnation(),
                peers: store.peers().clone(),
                is_accepted: store.is_accepted(),
                store,
            };
            run_with((settings, again), store, Writer::thread, make, shutdown).await
        }
    }
}

/// Returns the memory of the host, or the limit of the container if that is less. Returns `None` on systems other than Linux.
fn host_memory() -> Option<u64> {
    let host = std::fs::read_to_string("/proc/meminfo").ok()?;
    // "MemTotal:       24589940 kB"
    let kib: u64 = host.split_whitespace().nth(1)?.parse().ok()?;
    // Without a limit the file says "max", or is not there.
    let container = std::fs::read_to_string("/sys/fs/cgroup/memory.max").ok();
    let container = container.and_then(|limit| limit.trim().parse().ok());
    Some((kib * 1024).min(container.unwrap_or(u64::MAX)))
}

/// Returns the directory of the store. The store of a later configuration must exist, because an operator has sent its initial
/// state. Only the replicas that the cluster file names as empty create it themselves.
fn dir_of(settings: &Settings, home: &Path) -> Result<PathBuf, RunError> {
    let number = settings.cluster.configuration().number();
    let dir = home::store_dir(home, number);
    let genesis = settings.cluster.genesis();
    let begins_empty = genesis.is_none_or(|genesis| genesis.empty.contains(&settings.id));
    match begins_empty || dir.exists() {
        true => Ok(dir),
        false => Err(RunError::NotBegun { dir, number }),
    }
}

/// A store, and what it remembers about the replica.
struct Opened<S> {
    store: S,
    incarnation: Incarnation,
    peers: Peers,
    is_accepted: bool,
}

async fn run_with<M: StateMachine, S: Store>(
    (settings, again): (Settings, Again),
    opened: Opened<S>,
    start_writer: fn(S) -> io::Result<Writer<S>>,
    make: impl FnMut(Start<'_>) -> Result<M, Unreplayable>,
    shutdown: impl Future<Output = ()>,
) -> Result<End, RunError> {
    let Opened {
        store,
        incarnation,
        peers,
        is_accepted,
    } = opened;
    let shared = Arc::new(Shared::new(settings, incarnation, peers, is_accepted));
    let listener = listen(&shared.settings, again).await?;
    introduce(&shared, &listener, incarnation);
    let factory = MachineFactory::new(options(&shared.settings, incarnation), make, start_writer);
    let mut driver = Driver::start(shared.clone(), store, factory)?;
    let (stop, stopped) = watch::channel(None);
    let mut tasks = JoinSet::new();
    tasks.spawn(accept(shared.clone(), listener, stopped.clone()));
    for peer in shared.is_up.keys() {
        tasks.spawn(keep_connected(shared.clone(), *peer, stopped.clone()));
    }
    let result = tokio::select! {
        () = shutdown => Ok(End::Shutdown),
        ended = driver.run() => ended.map(|()| End::Configuration),
    };
    tracing::info!("stopping");
    let closed = match result {
        Ok(end) => driver.close().await.map(|()| end),
        Err(error) => Err(error),
    };
    let goodbye = match &closed {
        Ok(End::Configuration) => "this configuration of the cluster has ended",
        Ok(End::Shutdown) | Err(_) => "this replica is stopping",
    };
    stop.send_replace(Some(goodbye.into()));
    let goodbyes = async { while tasks.join_next().await.is_some() {} };
    let _ = timeout(SHUTDOWN_TIMEOUT, goodbyes).await;
    Ok(closed?)
}

/// Runs a replica in this process until SIGTERM or SIGINT. Creates the tokio runtime for it.
pub fn serve<M: StateMachine>(
    settings: Settings,
    make: impl FnMut(Start<'_>) -> Result<M, Unreplayable>,
) -> Result<(), RunError> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(RunError::Process)?
        .block_on(async {
            let signal = signal().map_err(RunError::Process)?;
            run(settings, make, signal).await
        })
}

pub(crate) fn options(settings: &Settings, incarnation: Incarnation) -> Options {
    Options {
        id: settings.id,
        configuration: settings.cluster.configuration().clone(),
        key: settings.identity.signing_key().clone(),
        incarnation,
        run: rand::random(),
        started_at: Span::from_millis(
            SystemTime::UNIX_EPOCH
                .elapsed()
                .unwrap_or_default()
                .as_secs()
                * 1000,
        ),
        ballot_timeout: settings.ballot_timeout,
        reservation: settings.reservation,
        limits: settings.limits.clone(),
        roots: VerifiedRoots::default(),
    }
}

/// Logs which replica this is, and warns if it stores nothing.
fn introduce(shared: &Shared, listener: &Listener, incarnation: Incarnation) {
    let Settings {
        id,
        cluster,
        identity,
        listen,
        ..
    } = &shared.settings;
    let size = cluster.configuration().size();
    let address = listener.local_addr().unwrap_or(*listen);
    tracing::info!(
        "this is replica {id} of cluster {}, with the certificate of {}: n = {}, f = {}, q = {}, F = {}; listening on \
         {address}",
        cluster.id(),
        identity.identity(),
        size.replicas(),
        size.faults(),
        size.quorum(),
        size.fast_quorum(),
    );
    if shared.settings.durability == Durability::Memory {
        tracing::warn!(
            "durability = memory: NOTHING IS STORED. If this replica stops, its data and votes are lost, and \
             its peers refuse it after a restart (incarnation {incarnation})"
        );
    }
}

/// Logs the state in which the store was found.
fn introduce_store(dir: &Path, store: &DiskStore, found: &StateAtOpen) {
    let (path, incarnation) = (dir.display(), store.incarnation());
    match found {
        StateAtOpen::Created => tracing::info!(
            "{path}: created a new write-ahead log (incarnation {incarnation}). The replica waits until enough peers accept it"
        ),
        StateAtOpen::Clean => tracing::info!(
            "{path}: opened the write-ahead log (incarnation {incarnation}), which was closed cleanly"
        ),
        StateAtOpen::Unclean => tracing::warn!(
            "{path}: opened the write-ahead log (incarnation {incarnation}), which was not closed cleanly: the process or the \
             host stopped suddenly. No acknowledged data is lost"
        ),
    }
}

/// Returns a future that completes at the first SIGTERM or SIGINT.
#[cfg(unix)]
fn signal() -> io::Result<impl Future<Output = ()>> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    })
}

/// Returns a future that completes at the first Ctrl-C.
#[cfg(not(unix))]
fn signal() -> io::Result<impl Future<Output = ()>> {
    Ok(async {
        let _ = tokio::signal::ctrl_c().await;
    })
}
