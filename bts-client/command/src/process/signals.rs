//! The signals that request a graceful shutdown.

use std::time::Duration;
#[cfg(unix)]
use std::{future::poll_fn, task::Poll};

use bts_client::Stopper;
#[cfg(unix)]
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::output::Output;

/// A listener for termination signals. Once the listener exists, these signals no longer kill the
/// process.
pub(crate) struct Signals {
    /// Empty if the operating system has refused the handlers.
    #[cfg(unix)]
    handlers: Vec<Signal>,
}

impl Signals {
    /// Listens for Ctrl-C and SIGTERM.
    pub(crate) fn listen() -> Self {
        Self {
            #[cfg(unix)]
            handlers: [SignalKind::interrupt(), SignalKind::terminate()]
                .into_iter()
                .filter_map(|kind| signal(kind).ok())
                .collect(),
        }
    }

    /// Also listens for the other signals with which batch systems end an allocation, unless the
    /// process ignores them, as under `nohup`.
    #[cfg_attr(not(unix), expect(unused_mut))]
    pub(crate) fn listen_as_worker() -> Self {
        let mut signals = Self::listen();
        #[cfg(unix)]
        {
            use rustix::process::Signal as Number;
            for number in [Number::HUP, Number::USR1, Number::USR2, Number::XCPU] {
                if !is_ignored(number) {
                    let kind = SignalKind::from_raw(number.as_raw());
                    signals.handlers.extend(signal(kind).ok());
                }
            }
        }
        signals
    }

    /// Passes each signal to a worker, and tells the user what happens to the running `items`, which
    /// come from this `source`.
    pub(crate) async fn stop_worker(
        &mut self,
        stopper: Stopper,
        grace: Duration,
        (items, source): (&str, &str),
        output: &Output,
    ) -> ! {
        loop {
            self.next().await;
            let is_first = !stopper.is_stopping();
            stopper.stop();
            output.message(&if is_first {
                format!(
                    "stopping: running {items} may finish within {} s; another Ctrl-C or SIGTERM returns them to the {source}",
                    grace.as_secs_f64()
                )
            } else {
                format!("stopping now: running {items} return to the {source}")
            });
        }
    }

    /// Waits for the next signal.
    pub(crate) async fn next(&mut self) {
        #[cfg(unix)]
        if !self.handlers.is_empty() {
            let receiving = poll_fn(|context| {
                let mut handlers = self.handlers.iter_mut();
                if handlers.any(|handler| handler.poll_recv(context).is_ready()) {
                    return Poll::Ready(());
                }
                Poll::Pending
            });
            return receiving.await;
        }
        let _ = tokio::signal::ctrl_c().await;
    }
}

/// Handles SIGCHLD, because the kernel discards the exit codes of children if the parent of `bts` has
/// ignored this signal. Call this within a runtime.
pub(crate) fn keep_exit_codes() {
    #[cfg(unix)]
    drop(signal(SignalKind::child()));
}

/// Returns true if this process ignores the signal, or cannot tell.
#[cfg(unix)]
pub(super) fn is_ignored(signal: rustix::process::Signal) -> bool {
    ignored_signals().is_none_or(|ignored| ignored & (1 << (signal.as_raw() - 1)) != 0)
}

/// Returns the mask of the signals that this process ignores. Only Linux exposes the mask without
/// unsafe code.
#[cfg(unix)]
fn ignored_signals() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))?;
    u64::from_str_radix(mask.trim(), 16).ok()
}
