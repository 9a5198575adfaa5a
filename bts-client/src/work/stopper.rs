//! Graceful shutdown of a worker, in two steps.

use tokio::sync::watch;

/// A handle for the graceful shutdown of a worker. The library handles no signals, so call
/// [`stop`](Self::stop) for each Ctrl-C or SIGTERM.
#[derive(Clone, Debug)]
pub struct Stopper {
    calls: watch::Sender<u8>,
}

impl Stopper {
    pub(crate) fn new() -> Self {
        let calls = watch::Sender::new(0);
        Self { calls }
    }

    /// After the first call, the worker claims no more tasks or tuples, and lets the running ones
    /// finish. After the second call or the [grace period](crate::Worker::grace), the worker stops
    /// them, and puts them back.
    ///
    /// A batch system that ends an allocation signals a worker and its programs in any order, and
    /// soon kills them. From the first call on, therefore, neither a failure (even just before the
    /// call) nor the death of the worker counts against a task. Only an exceeded time limit still
    /// counts.
    pub fn stop(&self) {
        self.calls
            .send_modify(|calls| *calls = calls.saturating_add(1));
    }

    /// Returns whether [`stop`](Self::stop) was called.
    pub fn is_stopping(&self) -> bool {
        *self.calls.borrow() > 0
    }

    /// Waits until there have been more than this many calls.
    pub(crate) async fn more_than(&self, seen: u8) {
        let _ = self.calls.subscribe().wait_for(|calls| *calls > seen).await;
    }
}
