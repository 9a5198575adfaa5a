//! Queues the writes of one client to one counter or log, so that they do not compete. A single task, the *combiner*, executes
//! them, several at a time (flat combining, Hendler et al., SPAA 2010).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use bts_core::ids::VersionId;
use tokio::sync::{mpsc, oneshot};

use crate::access::WriteOptions;
use crate::config::Timeout;
use crate::error::{Error, Forked};
use crate::mutex::lock;

/// Only writes with equal settings are combined.
pub(crate) type Settings = (WriteOptions, Timeout);

/// The queues of all combiners that run, by the key that they write. A write has a value `V`, and a result `R`.
#[derive(Debug)]
pub(crate) struct Queues<V, R>(Arc<Mutex<Senders<V, R>>>);

type Senders<V, R> = BTreeMap<VersionId, Vec<(Settings, mpsc::UnboundedSender<Write<V, R>>)>>;

#[derive(Debug)]
pub(crate) struct Write<V, R> {
    pub(crate) value: V,
    answer: oneshot::Sender<Result<R, Error>>,
}

/// The combiner's end of a queue.
#[derive(Debug)]
pub(crate) struct Queue<V, R> {
    all: Queues<V, R>,
    id: VersionId,
    receiver: mpsc::UnboundedReceiver<Write<V, R>>,
    /// The writes that the combiner has received and not answered, the oldest first.
    pub(crate) writes: VecDeque<Write<V, R>>,
}

impl<V, R> Default for Queues<V, R> {
    fn default() -> Self {
        Self(Arc::default())
    }
}

impl<V, R> Queues<V, R> {
    /// Queues a write, and returns its result. If no combiner runs, calls `start`, which must start one.
    pub(crate) async fn write(
        &self,
        (id, settings): (VersionId, Settings),
        value: V,
        start: impl FnOnce(Queue<V, R>) -> Result<(), Forked>,
    ) -> Result<R, Error> {
        let (answer, answered) = oneshot::channel();
        if let Some(queue) = self.add(id, settings, Write { value, answer }) {
            start(queue)?;
        }
        answered.await.unwrap_or(Err(Error::Closed.after_write()))
    }

    /// Returns the queue if it is new.
    fn add(&self, id: VersionId, settings: Settings, write: Write<V, R>) -> Option<Queue<V, R>> {
        let mut all = lock(&self.0);
        let of_key = all.entry(id.clone()).or_default();
        let running = of_key
            .iter()
            .find(|it| it.0 == settings && !it.1.is_closed());
        if let Some((_, sender)) = running {
            // If the combiner has just been dropped, so is the write, and its caller gets an error.
            let _ = sender.send(write);
            return None;
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        of_key.push((settings, sender));
        Some(Queue {
            all: Self(Arc::clone(&self.0)),
            id,
            receiver,
            writes: VecDeque::from([write]),
        })
    }
}

impl<V, R> Write<V, R> {
    pub(crate) fn answer(self, result: Result<R, Error>) {
        // The caller may have stopped waiting.
        let _ = self.answer.send(result);
    }
}

impl<V, R> Queue<V, R> {
    /// Adds the new writes to `writes`, and drops those whose callers no longer wait.
    pub(crate) fn receive(&mut self) {
        let new = std::iter::from_fn(|| self.receiver.try_recv().ok());
        self.writes.extend(new);
        self.writes.retain(|write| !write.answer.is_closed());
    }

    /// Receives the new writes. If there is none to execute, closes the queue, and returns false.
    pub(crate) fn continues(&mut self) -> bool {
        let all = Arc::clone(&self.all.0);
        let mut all = lock(&all);
        self.receive();
        if !self.writes.is_empty() {
            return true;
        }
        self.receiver.close();
        let of_key = all.entry(self.id.clone()).or_default();
        of_key.retain(|(_, sender)| !sender.is_closed());
        if of_key.is_empty() {
            all.remove(&self.id);
        }
        false
    }

    /// Answers all received writes with an error.
    pub(crate) fn fail(&mut self, error: &Error) {
        for write in self.writes.drain(..) {
            write.answer(Err(error.clone()));
        }
    }
}
