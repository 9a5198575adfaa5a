//! Runs disk operations on the store. A store that blocks gets its own thread.

use std::sync::mpsc as blocking;
use std::thread;

use bts_core::ids::Lsn;
use bts_core::replica::DiskState;
use bts_core::supervisor::DiskOp;
use tokio::sync::mpsc;

use crate::store::{Store, StoreError, Usage};

/// Passes disk operations to a store, and receives their results.
pub(crate) struct Writer {
    worker: StoreLocation,
    results: mpsc::UnboundedReceiver<Done>,
}

/// Where the store runs.
enum StoreLocation {
    /// On the caller's thread. The store is `None` after it has failed.
    Inline(Option<Box<dyn Store>>, Results),
    Thread(blocking::Sender<DiskOp>),
}

type Results = mpsc::UnboundedSender<Done>;

/// The result of a disk operation.
pub(crate) enum Done {
    /// The batch is durable. Contains the number of the last record in the write-ahead log, and the
    /// state of the disk.
    Synced(Option<Lsn>, DiskState, Usage),
    /// The result of [`DiskOp::ProbeDisk`].
    Probed(Result<DiskState, StoreError>),
    /// A write or the background work failed. Returns the store, so that the driver can replay it
    /// after a full disk.
    Failed(Box<dyn Store>, StoreError),
    /// The thread has ended, and returns the store.
    Ended(Box<dyn Store>),
}

impl Writer {
    pub(crate) fn start(store: Box<dyn Store>) -> Result<Self, StoreError> {
        let (sender, results) = mpsc::unbounded_channel();
        let worker = if store.blocks() {
            let (worker, disk_ops) = blocking::channel();
            let thread = thread::Builder::new().name("bts-store".into());
            let spawned = thread.spawn(move || work(store, &disk_ops, &sender));
            spawned.map_err(|error| {
                StoreError::Other(format!(
                    "cannot start the thread that writes the write-ahead log: {error}"
                ))
            })?;
            StoreLocation::Thread(worker)
        } else {
            StoreLocation::Inline(Some(store), sender)
        };
        Ok(Self { worker, results })
    }

    pub(crate) fn begin(&mut self, disk_op: DiskOp) {
        match &mut self.worker {
            StoreLocation::Inline(store, results) => {
                *store = store
                    .take()
                    .and_then(|store| run_disk_op(store, disk_op, results));
            }
            // Sending fails only if the thread has failed or panicked, which `done` reports.
            StoreLocation::Thread(disk_ops) => drop(disk_ops.send(disk_op)),
        }
    }

    /// Returns the next result, if there is one.
    pub(crate) fn try_done(&mut self) -> Option<Done> {
        self.results.try_recv().ok()
    }

    /// Waits for the next result. Returns `None` if the store panicked. Cancel-safe.
    pub(crate) async fn done(&mut self) -> Option<Done> {
        self.results.recv().await
    }

    /// Waits for the current disk operation, and returns the store.
    pub(crate) async fn end(mut self) -> Option<Box<dyn Store>> {
        match self.worker {
            StoreLocation::Inline(store, _) => return store,
            StoreLocation::Thread(disk_ops) => drop(disk_ops),
        }
        loop {
            if let Done::Ended(store) | Done::Failed(store, _) = self.results.recv().await? {
                return Some(store);
            }
        }
    }
}

/// Runs the disk operations, and the store's background work between them.
fn work(mut store: Box<dyn Store>, disk_ops: &blocking::Receiver<DiskOp>, results: &Results) {
    let mut next = disk_ops.recv().ok();
    while let Some(disk_op) = next {
        store = match run_disk_op(store, disk_op, results) {
            Some(store) => store,
            None => return,
        };
        next = loop {
            match (store.maintain(), disk_ops.try_recv()) {
                (Err(error), _) => return drop(results.send(Done::Failed(store, error))),
                (Ok(_), Ok(disk_op)) => break Some(disk_op),
                (Ok(false), Err(_)) => break disk_ops.recv().ok(),
                (Ok(true), Err(blocking::TryRecvError::Disconnected)) => break None,
                (Ok(true), Err(blocking::TryRecvError::Empty)) => {}
            }
        };
    }
    drop(results.send(Done::Ended(store)));
}

/// Runs a disk operation, and sends its result. Returns the store, unless it was sent with
/// [`Done::Failed`].
fn run_disk_op(
    mut store: Box<dyn Store>,
    disk_op: DiskOp,
    results: &Results,
) -> Option<Box<dyn Store>> {
    let result = match disk_op {
        DiskOp::Write(batch) => store
            .write(batch)
            .and_then(|last| Ok(Done::Synced(last, store.disk_state()?, store.usage()))),
        DiskOp::ProbeDisk => Ok(Done::Probed(store.probe_disk())),
    };
    let (done, store) = match result {
        Ok(done) => (done, Some(store)),
        Err(error) => (Done::Failed(store, error), None),
    };
    drop(results.send(done));
    store
}
