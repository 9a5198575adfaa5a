//! Stops a worker in two steps.

use tokio::sync::watch;

/// Stops a worker. The library handles no signals, so call [`stop`](Self::stop) for each Ctrl-C or SIGTERM.
#[derive(Clone, Debug)]
pub struct Stopper {
    mode: watch::Sender<Mode>,
}

/// A worker passes these modes in this order, but may skip some.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Mode {
    Working,
    /// It is no longer needed. It claims nothing, and its tasks may take as long as they need.
    Finishing,
    /// Its tasks may finish within the grace period.
    Stopping,
    /// It returns its tasks.
    Stopped,
}

impl Stopper {
    pub(super) fn new() -> Self {
        Self {
            mode: watch::Sender::new(Mode::Working),
        }
    }

    /// After the first call, the worker claims no more tasks, and lets the running ones finish. After the second call or the
    /// [grace period](super::Worker::grace), it stops them, and returns them to the queue without counting an attempt.
    /// A task that fails after the first call uses no attempt either, because it may have got the same signal as its worker.
    pub fn stop(&self) {
        self.mode.send_modify(|mode| {
            *mode = match mode {
                Mode::Working | Mode::Finishing => Mode::Stopping,
                Mode::Stopping | Mode::Stopped => Mode::Stopped,
            }
        });
    }

    /// Returns whether [`stop`](Self::stop) was called.
    pub fn is_stopping(&self) -> bool {
        *self.mode.borrow() >= Mode::Stopping
    }

    pub(super) fn advance_to(&self, wanted: Mode) {
        self.mode.send_modify(|mode| *mode = wanted.max(*mode));
    }

    pub(super) async fn reached(&self, wanted: Mode) {
        let _ = self.mode.subscribe().wait_for(|it| *it >= wanted).await;
    }
}
