//! Stops a worker in two steps.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::Instant;

/// A task that fails this soon after the first stop may have got the same signal as its worker.
const SIGNAL_TIME: Duration = Duration::from_secs(2);

/// Stops a worker. The library handles no signals, so call [`stop`](Self::stop) for each Ctrl-C or SIGTERM.
#[derive(Clone, Debug)]
pub struct Stopper(watch::Sender<u8>, Arc<OnceLock<Instant>>);

impl Stopper {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(0), Arc::default())
    }

    /// After the first call, the worker claims no more tasks, and lets the running ones finish. After the second call or the
    /// [grace period](super::Worker::grace), it stops them, and returns them to the queue without counting an attempt.
    pub fn stop(&self) {
        self.1.get_or_init(Instant::now);
        self.0.send_modify(|calls| *calls = calls.saturating_add(1));
    }

    /// Returns whether [`stop`](Self::stop) was called.
    pub fn is_stopping(&self) -> bool {
        *self.0.borrow() > 0
    }

    /// Returns whether the signal that has stopped the worker may be why a task has just failed.
    pub(super) fn excuses_failure(&self) -> bool {
        self.1.get().is_some_and(|at| at.elapsed() < SIGNAL_TIME)
    }

    /// Ends the grace period.
    pub(super) fn stop_now(&self) {
        self.0.send_replace(2);
    }

    pub(super) async fn called(&self, times: u8) {
        let _ = self.0.subscribe().wait_for(|calls| *calls >= times).await;
    }
}
