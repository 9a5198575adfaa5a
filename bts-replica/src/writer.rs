//! Runs jobs on the store. A store that blocks gets its own thread.

use std::sync::mpsc as jobs;
use std::thread;

use bts_core::ids::Lsn;
use bts_core::replica::DiskState;
use bts_core::supervisor::Job;
use tokio::sync::mpsc;

use crate::store::{Store, StoreError, Usage};

/// Passes jobs to a store, and receives their results.
pub(crate) struct Writer {
    worker: StoreLocation,
    results: mpsc::UnboundedReceiver<Done>,
}

/// Where the store runs.
enum StoreLocation {
    /// On the caller's thread. The store is `None` after it has failed.
    Inline(Option<Box<dyn Store>>, Results),
    Thread(jobs::Sender<Job>),
}

type Results = mpsc::UnboundedSender<Done>;

/// The result of a job.
pub(crate) enum Done {
    /// The batch is durable. Contains the number of the last record in the write-ahead log, and the state of the disk.
    Synced(Option<Lsn>, DiskState, Usage),
    /// The result of [`Job::ProbeDisk`].
    Probed(Result<DiskState, StoreError>),
    /// A write or the background work failed. Returns the store, so that the driver can replay it after a full disk.
    Failed(Box<dyn Store>, StoreError),
    /// The thread has ended, and returns the store.
    Ended(Box<dyn Store>),
}

impl Writer {
    pub(crate) fn start(store: Box<dyn Store>) -> Result<Self, StoreError> {
        let (sender, results) = mpsc::unbounded_channel();
        let worker = if store.blocks() {
            let (worker, jobs) = jobs::channel();
            let thread = thread::Builder::new().name("bts-store".into());
            let spawned = thread.spawn(move || work(store, &jobs, &sender));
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

    pub(crate) fn begin(&mut self, job: Job) {
        match &mut self.worker {
            StoreLocation::Inline(store, results) => {
                *store = store.take().and_then(|store| run_job(store, job, results));
            }
            // Sending fails only if the thread has failed or panicked, which `done` reports.
            StoreLocation::Thread(jobs) => drop(jobs.send(job)),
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

    /// Waits for the current job, and returns the store.
    pub(crate) async fn end(mut self) -> Option<Box<dyn Store>> {
        match self.worker {
            StoreLocation::Inline(store, _) => return store,
            StoreLocation::Thread(jobs) => drop(jobs),
        }
        loop {
            if let Done::Ended(store) | Done::Failed(store, _) = self.results.recv().await? {
                return Some(store);
            }
        }
    }
}

/// Runs the jobs, and the store's background work between them.
fn work(mut store: Box<dyn Store>, jobs: &jobs::Receiver<Job>, results: &Results) {
    let mut next = jobs.recv().ok();
    while let Some(job) = next {
        store = match run_job(store, job, results) {
            Some(store) => store,
            None => return,
        };
        next = loop {
            match (store.maintain(), jobs.try_recv()) {
                (Err(error), _) => return drop(results.send(Done::Failed(store, error))),
                (Ok(_), Ok(job)) => break Some(job),
                (Ok(false), Err(_)) => break jobs.recv().ok(),
                (Ok(true), Err(jobs::TryRecvError::Disconnected)) => break None,
                (Ok(true), Err(jobs::TryRecvError::Empty)) => {}
            }
        };
    }
    drop(results.send(Done::Ended(store)));
}

/// Runs a job, and sends its result. Returns the store, unless it was sent with [`Done::Failed`].
fn run_job(mut store: Box<dyn Store>, job: Job, results: &Results) -> Option<Box<dyn Store>> {
    let result = match job {
        Job::Write(batch) => store
            .write(batch)
            .and_then(|last| Ok(Done::Synced(last, store.disk_state()?, store.usage()))),
        Job::ProbeDisk => Ok(Done::Probed(store.probe_disk())),
    };
    let (done, store) = match result {
        Ok(done) => (done, Some(store)),
        Err(error) => (Done::Failed(store, error), None),
    };
    drop(results.send(done));
    store
}
