//! Flat combining (Hendler et al., SPAA 2010): queues the writes of one client to one counter or
//! log, so that the writes do not contend. A single task, the *combiner*, executes the writes in
//! batches. The combiner has no timeout: each caller stops waiting at its own deadline.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use bts_core::ids::VersionId;
use tokio::sync::{mpsc, oneshot};

use crate::access::WriteOptions;
use crate::error::{Error, Forked};
use crate::runtime::calls::CallState;
use crate::runtime::mutex::lock;

/// The queues of all running combiners, by the key that they write. A write has a value `V`, and a
/// result `R`.
#[derive(Debug)]
pub(crate) struct Queues<V, R>(Arc<Mutex<Senders<V, R>>>);

type Senders<V, R> = BTreeMap<VersionId, Vec<Combiner<V, R>>>;

/// The callers' end of a queue.
#[derive(Debug)]
struct Combiner<V, R> {
    /// Only writes with equal options are combined.
    options: WriteOptions,
    sender: mpsc::UnboundedSender<Write<V, R>>,
    work: CallState,
}

#[derive(Debug)]
pub(crate) struct Write<V, R> {
    pub(crate) value: V,
    call: CallState,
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
    /// Queues a write of the current call, and returns the result of the write. If no combiner
    /// runs, calls `start`, which must start a combiner with the given state. `time_out` gets the
    /// state of the combiner, and returns when the call has timed out.
    pub(crate) async fn write<F: Future<Output = Error>>(
        &self,
        id: VersionId,
        options: WriteOptions,
        value: V,
        start: impl FnOnce(CallState, Queue<V, R>) -> Result<(), Forked>,
        time_out: impl FnOnce(CallState) -> F,
    ) -> Result<R, Error> {
        let (answer, answered) = oneshot::channel();
        let call = CallState::current();
        let (work, queue) = self.add(
            id,
            options,
            Write {
                value,
                call,
                answer,
            },
        );
        if let Some(queue) = queue {
            start(work.clone(), queue)?;
        }
        tokio::select! {
            biased;
            answer = answered => answer.unwrap_or(Err(Error::Closed.after_write())),
            error = time_out(work) => Err(error),
        }
    }

    /// Returns the state of the combiner, and also the queue if the combiner is new.
    fn add(
        &self,
        id: VersionId,
        options: WriteOptions,
        write: Write<V, R>,
    ) -> (CallState, Option<Queue<V, R>>) {
        let mut all = lock(&self.0);
        let of_key = all.entry(id.clone()).or_default();
        let running = of_key
            .iter()
            .find(|combiner| combiner.options == options && !combiner.sender.is_closed());
        if let Some(running) = running {
            // If the combiner has just been dropped, the write is dropped too, and its caller gets
            // an error.
            let _ = running.sender.send(write);
            return (running.work.clone(), None);
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        let work = CallState::begin();
        of_key.push(Combiner {
            options,
            sender,
            work: work.clone(),
        });
        let queue = Queue {
            all: Self(Arc::clone(&self.0)),
            id,
            receiver,
            writes: VecDeque::from([write]),
        };
        (work, Some(queue))
    }
}

impl<V, R> Write<V, R> {
    /// Counts an attempt as an effect of the call. Returns false if the call has ended, in which
    /// case nothing may be sent.
    ///
    /// A call closes its channel before it reads its effect, so that the call either sees this
    /// attempt or prevents it.
    pub(crate) fn begin_attempt(&self) -> bool {
        self.call.count_write();
        !self.answer.is_closed()
    }

    /// Records that the attempt wrote nothing.
    pub(crate) fn discount_attempt(&self) {
        self.call.discount_write();
    }

    pub(crate) fn answer(self, result: Result<R, Error>) {
        if result.is_ok() {
            CallState::current().note_served();
        }
        // The caller may have stopped waiting.
        let _ = self.answer.send(result);
    }
}

impl<V, R> Queue<V, R> {
    /// Adds the new writes to `writes`, and drops the writes whose callers no longer wait.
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
        of_key.retain(|combiner| !combiner.sender.is_closed());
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
