//! The graceful shutdown of a client: it tells its background work to end, and waits for that.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

/// The client's end. Dropping it tells the work to end, without waiting.
#[derive(Debug, Default)]
pub(crate) struct Shutdown {
    /// Cloning the token itself takes a lock, which may stay locked for ever in a forked process.
    requested: Arc<CancellationToken>,
    work: TaskTracker,
}

/// The end that background work holds. A closing client waits until it is dropped.
#[derive(Debug)]
pub(crate) struct ShutdownGuard {
    requested: Arc<CancellationToken>,
    _work: TaskTrackerToken,
}

impl Shutdown {
    pub(crate) fn guard(&self) -> ShutdownGuard {
        ShutdownGuard {
            requested: Arc::clone(&self.requested),
            _work: self.work.token(),
        }
    }

    /// Tells the work to end, and waits until all guards are dropped.
    pub(crate) async fn run(&self) {
        self.requested.cancel();
        self.work.close();
        self.work.wait().await;
    }
}

impl Drop for Shutdown {
    fn drop(&mut self) {
        self.requested.cancel();
    }
}

impl ShutdownGuard {
    /// Waits until the client closes. Cancel-safe.
    pub(crate) async fn requested(&self) {
        self.requested.cancelled().await;
    }
}
