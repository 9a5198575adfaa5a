//! Runs the store, on a separate thread if it uses a disk.

use std::sync::mpsc as jobs;
use std::thread;

use bts_core::ids::Lsn;
use bts_core::replica::Room;
use bts_core::supervisor::Job;
use tokio::sync::mpsc;

use crate::store::{Store, StoreError, Usage};

/// Passes jobs to a store, and receives their results.
pub(crate) struct Writer<S> {
    worker: Worker<S>,
    done: mpsc::UnboundedReceiver<Done<S>>,
}

/// Where the store runs.
enum Worker<S> {
    Here(S, mpsc::UnboundedSender<Done<S>>),
    Thread(jobs::Sender<Job>),
}

/// The result of a job.
pub(crate) enum Done<S> {
    /// The commit is durable. Contains the last record of the write-ahead log, and the room on the disk.
    Committed(Option<Lsn>, Room, Usage),
    /// A commit or the background work failed. Returns the store, so that the driver can replay it.
    Failed(S, StoreError),
    /// The room on the disk, after it was full.
    Room(Result<Room, StoreError>),
    /// There are no more jobs. The store is returned.
    Ended(S),
}

impl<S: Store> Writer<S> {
    /// Runs a store that has no disk, and so neither waits nor fails.
    pub(crate) fn memory(store: S) -> std::io::Result<Self> {
        let (sender, done) = mpsc::unbounded_channel();
        Ok(Self {
            worker: Worker::Here(store, sender),
            done,
        })
    }

    /// Runs a store on its own thread.
    pub(crate) fn thread(store: S) -> std::io::Result<Self> {
        let (sender, done) = mpsc::unbounded_channel();
        let (worker, jobs) = jobs::channel();
        thread::Builder::new()
            .name("bts-store".into())
            .spawn(move || work(store, &jobs, &sender))?;
        Ok(Self {
            worker: Worker::Thread(worker),
            done,
        })
    }

    pub(crate) fn begin(&mut self, job: Job) {
        match &mut self.worker {
            Worker::Here(store, done) => {
                let result = do_job(store, job);
                // A store without a disk does not fail.
                let _ = done.send(result.unwrap_or_else(|error| Done::Room(Err(error))));
            }
            // Sending fails only if the thread panicked. Then `done` returns `None`.
            Worker::Thread(jobs) => drop(jobs.send(job)),
        }
    }

    /// Returns the next result, if there is one.
    pub(crate) fn try_done(&mut self) -> Option<Done<S>> {
        self.done.try_recv().ok()
    }

    /// Waits for the next result. Returns `None` if the store panicked. Cancel-safe.
    pub(crate) async fn done(&mut self) -> Option<Done<S>> {
        self.done.recv().await
    }

    /// Waits for the current job, and returns the store.
    pub(crate) async fn end(self) -> Option<S> {
        let Self {
            worker, mut done, ..
        } = self;
        match worker {
            Worker::Here(store, _) => return Some(store),
            Worker::Thread(jobs) => drop(jobs),
        }
        while let Some(done) = done.recv().await {
            match done {
                Done::Ended(store) | Done::Failed(store, _) => return Some(store),
                Done::Committed(..) | Done::Room(_) => {}
            }
        }
        None
    }
}

fn work<S: Store>(mut store: S, jobs: &jobs::Receiver<Job>, done: &mpsc::UnboundedSender<Done<S>>) {
    let mut next = jobs.recv().ok();
    while let Some(job) = next {
        match do_job(&mut store, job) {
            Ok(result) => drop(done.send(result)),
            Err(error) => return drop(done.send(Done::Failed(store, error))),
        }
        next = loop {
            match (store.maintain(), jobs.try_recv()) {
                (Err(error), _) => return drop(done.send(Done::Failed(store, error))),
                (Ok(_), Ok(job)) => break Some(job),
                (Ok(false), Err(_)) => break jobs.recv().ok(),
                (Ok(true), Err(jobs::TryRecvError::Disconnected)) => break None,
                (Ok(true), Err(jobs::TryRecvError::Empty)) => {}
            }
        };
    }
    drop(done.send(Done::Ended(store)));
}

fn do_job<S: Store>(store: &mut S, job: Job) -> Result<Done<S>, StoreError> {
    Ok(match job {
        Job::Commit(commit) => {
            let last = store.commit(commit)?;
            Done::Committed(last, store.room()?, store.usage())
        }
        Job::FindRoom => Done::Room(store.find_room()),
    })
}
