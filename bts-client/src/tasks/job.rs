//! The handle through which a running task talks to its worker.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

use super::stopper::Stopper;
use super::task::Task;
use crate::mutex::lock;

/// A batch should end after this time, so that other workers can share its remaining inputs.
const BATCH_TIME: Duration = Duration::from_secs(1);

/// One attempt of a task, as the function that runs it sees it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Job(Arc<State>);

#[derive(Debug)]
struct State {
    id: String,
    attempt: u32,
    is_line: bool,
    is_checked: bool,
    claimed: Instant,
    report: Mutex<String>,
    is_stopped: watch::Sender<bool>,
    worker: Stopper,
}

impl Job {
    pub(super) fn new(task: &Task, worker: Stopper) -> Self {
        Self(Arc::new(State {
            id: task.run_of().unwrap_or(&task.id).into(),
            attempt: task.notes.failures.saturating_add(1),
            is_line: task.spec.is_line,
            is_checked: task.run_of().is_some(),
            claimed: Instant::now(),
            report: Mutex::default(),
            is_stopped: watch::Sender::new(false),
            worker,
        }))
    }

    /// Returns the id of the task. It is the same in every attempt, so it can make side effects idempotent. The inputs of a batch
    /// of `map` share an id, and get another one when they are tried again.
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Returns the number of this attempt, beginning with 1.
    pub fn attempt(&self) -> u32 {
        self.0.attempt
    }

    /// Returns whether the inputs were pushed as [lines](super::Tasks::lines).
    pub fn is_line(&self) -> bool {
        self.0.is_line
    }

    /// Returns whether the task is [checked](super::Tasks::checked). Its result must then depend only on its input.
    pub fn is_checked(&self) -> bool {
        self.0.is_checked
    }

    /// Sets a text for people, such as the progress or the end of a log. While the task runs, they see its last line, with a delay
    /// of a few seconds. Afterwards they see 2,000 bytes.
    pub fn report(&self, text: impl Into<String>) {
        *lock(&self.0.report) = text.into();
    }

    /// Returns whether the attempt is over: the task was cancelled, reached its time limit or was given to another worker, or the
    /// worker is stopping. The worker ignores any outcome from then on.
    pub fn is_stopped(&self) -> bool {
        *self.0.is_stopped.borrow()
    }

    /// Waits until [`is_stopped`](Self::is_stopped).
    pub async fn stopped(&self) {
        let _ = self.0.is_stopped.subscribe().wait_for(|it| *it).await;
    }

    /// Returns whether a function that runs a batch should return the outcomes that it has, instead of beginning the next input.
    pub fn should_yield(&self) -> bool {
        self.is_stopped() || self.0.worker.is_stopping() || self.0.claimed.elapsed() > BATCH_TIME
    }

    /// Ends the attempt. Returns false if it had ended before.
    pub(super) fn stop(&self) -> bool {
        !self.0.is_stopped.send_replace(true)
    }

    pub(super) fn reported(&self) -> String {
        lock(&self.0.report).clone()
    }
}
