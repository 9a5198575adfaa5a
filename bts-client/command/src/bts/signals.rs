//! Ctrl-C and SIGTERM.

#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};

/// Receives each Ctrl-C and SIGTERM from its creation on. These signals then no longer end the process.
pub(crate) struct Signals {
    /// `None` if the operating system has refused the handlers.
    #[cfg(unix)]
    both: Option<(Signal, Signal)>,
}

impl Signals {
    pub(crate) fn listen() -> Self {
        Self {
            #[cfg(unix)]
            both: (signal(SignalKind::interrupt()).ok()).zip(signal(SignalKind::terminate()).ok()),
        }
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        #[cfg(unix)]
        if let Some((interrupts, terminations)) = &mut self.both {
            tokio::select! {
                _ = interrupts.recv() => return,
                _ = terminations.recv() => return,
            }
        }
        let _ = tokio::signal::ctrl_c().await;
    }
}
