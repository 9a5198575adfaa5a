//! Stops a worker in two steps.

use tokio::sync::watch;

/// Stops a worker. The library handles no signals, so call [`stop`](Self::stop) for each Ctrl-C or SIGTERM.
#[derive(Clone, Debug)]
pub struct Stopper(watch::Sender<u8>);

impl Stopper {
    pub(super) fn new() -> Self {
        Self(watch::Sender::new(0))
    }

    /// After the first call, the worker claims no more tasks, and lets the running ones finish. After the second call or the
    /// [grace period](Worker::grace), it stops them, and returns them to the queue without counting an attempt.
    pub fn stop(&self) {
        self.0.send_modify(|calls| *calls = calls.saturating_add(1));
    }

    /// Returns whether [`stop`](Self::stop) was called.
    pub fn is_stopping(&self) -> bool {
        *self.0.borrow() > 0
    }

    /// Ends the grace period.
    pub(super) fn stop_now(&self) {
        self.0.send_replace(2);
    }

    pub(super) async fn called(&self, times: u8) {
        let _ = self.0.subscribe().wait_for(|calls| *calls >= times).await;
    }
}
