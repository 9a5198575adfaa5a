//! FIFO queues for the calls of one client that use the same key, so that they do not compete at
//! the replicas.
//!
//! A queue is only a hint. If a call keeps its turn for long, the next call proceeds too, because
//! the program may not be polling the first one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::ids::VersionId;
use tokio::sync::oneshot;

use super::Shared;
use crate::config::Timeout;
use crate::error::Error;
use crate::runtime::calls::CallState;
use crate::runtime::mutex::lock;

/// A call that keeps its turn for this time, or up to twice this time, lets the next call proceed.
const PATIENCE: Duration = Duration::from_secs(1);

/// The queue of each key that a call is using.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalQueues(Arc<Mutex<Queues>>);

#[derive(Debug, Default)]
struct Queues {
    by_key: BTreeMap<VersionId, Queue>,
    /// The number of the latest turn of all queues.
    turns: u64,
}

#[derive(Debug)]
struct Queue {
    /// The number of the current turn.
    turn: u64,
    waiting: VecDeque<oneshot::Sender<Turn>>,
    /// Counts the time in which calls have finished.
    work: CallState,
    has_watchdog: bool,
}

/// The right to use a key. Dropping this value passes the turn on.
#[derive(Debug)]
pub(crate) struct Turn {
    queues: LocalQueues,
    id: VersionId,
    /// `None` if no other call waits for the end of this turn.
    number: Option<u64>,
    work: CallState,
}

impl Shared {
    /// Waits until the earlier calls of this client have finished with a key.
    pub(crate) async fn turn_for(&self, id: VersionId, timeout: Timeout) -> Result<Turn, Error> {
        self.check_process()?;
        let (sender, receiver) = oneshot::channel();
        let (work, needs_watchdog) = self.local_queues.join(&id, sender);
        if needs_watchdog {
            self.spawn(self.local_queues.clone().watch(id))?;
        }
        tokio::select! {
            biased;
            turn = receiver => turn.map_err(|_| Error::Closed),
            error = self.time_out(timeout, &work) => Err(error),
        }
    }
}

impl LocalQueues {
    /// Adds a call to the queue of a key. Returns the state of the queue's work, and whether the
    /// caller must start the watchdog.
    fn join(&self, id: &VersionId, call: oneshot::Sender<Turn>) -> (CallState, bool) {
        let mut queues = lock(&self.0);
        if let Some(queue) = queues.by_key.get_mut(id) {
            queue.waiting.push_back(call);
            let had_watchdog = std::mem::replace(&mut queue.has_watchdog, true);
            return (queue.work.clone(), !had_watchdog);
        }
        let work = CallState::begin();
        let queue = Queue {
            turn: 0,
            waiting: VecDeque::from([call]),
            work: work.clone(),
            has_watchdog: false,
        };
        queues.by_key.insert(id.clone(), queue);
        self.pass_on(&mut queues, id, 0);
        (work, false)
    }

    /// Gives the next call its turn, unless the turn with this number has ended already.
    fn pass_on(&self, queues: &mut Queues, id: &VersionId, ended: u64) {
        let Some(queue) = queues
            .by_key
            .get_mut(id)
            .filter(|queue| queue.turn == ended)
        else {
            return;
        };
        queues.turns += 1;
        queue.turn = queues.turns;
        while let Some(call) = queue.waiting.pop_front() {
            let turn = Turn {
                queues: self.clone(),
                id: id.clone(),
                number: Some(queue.turn),
                work: queue.work.clone(),
            };
            match call.send(turn) {
                Ok(()) => return,
                Err(mut unwanted) => unwanted.number = None,
            }
        }
        queues.by_key.remove(id);
    }

    /// Ends each turn that lasts too long, until no call waits.
    async fn watch(self, id: VersionId) {
        let mut earlier = None;
        loop {
            tokio::time::sleep(PATIENCE).await;
            let mut queues = lock(&self.0);
            let Some(queue) = queues.by_key.get_mut(&id) else {
                return;
            };
            if queue.waiting.is_empty() {
                queue.has_watchdog = false;
                return;
            }
            let turn = queue.turn;
            if earlier.replace(turn) == Some(turn) {
                self.pass_on(&mut queues, &id, turn);
            }
        }
    }
}

impl Turn {
    /// Ends the turn of a call that has succeeded, so that its time does not count against the
    /// default timeouts of the waiting calls.
    pub(crate) fn finish(self) {
        self.work.note_served();
    }

    /// Ends the turn, and lets all waiting calls proceed at once.
    pub(crate) fn admit_all(self) {
        let queue = lock(&self.queues.0).by_key.remove(&self.id);
        for call in queue.into_iter().flat_map(|queue| queue.waiting) {
            let _ = call.send(Turn {
                queues: self.queues.clone(),
                id: self.id.clone(),
                number: None,
                work: self.work.clone(),
            });
        }
    }
}

impl Drop for Turn {
    fn drop(&mut self) {
        if let Some(number) = self.number {
            self.queues
                .pass_on(&mut lock(&self.queues.0), &self.id, number);
        }
    }
}
