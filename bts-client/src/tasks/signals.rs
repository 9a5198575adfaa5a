//! Ctrl-C and SIGTERM, on which a worker returns its tasks to the queue.
//!
//! A signal handler permanently replaces the default action, which is to end the process. So this module exits the process if a
//! signal arrives while no worker is running.

use std::sync::Once;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The exit code that shells show after Ctrl-C.
const INTERRUPTED: i32 = 130;

/// Number of workers that handle the signals.
static LISTENERS: AtomicUsize = AtomicUsize::new(0);
static GUARD: Once = Once::new();

/// The registration of a worker that handles the signals. It lasts until it is dropped.
#[derive(Debug)]
pub(super) struct SignalListener(());

impl SignalListener {
    pub(super) fn begin() -> Self {
        LISTENERS.fetch_add(1, Ordering::Relaxed);
        GUARD.call_once(|| {
            // If the thread cannot start, signals are ignored while no worker is running.
            let _ = std::thread::Builder::new()
                .name("bts-signals".into())
                .spawn(exit_on_unhandled_signal);
        });
        Self(())
    }

    pub(super) async fn interrupted(&self) {
        signal().await;
    }
}

impl Drop for SignalListener {
    fn drop(&mut self) {
        LISTENERS.fetch_sub(1, Ordering::Relaxed);
    }
}

fn exit_on_unhandled_signal() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    if let Ok(runtime) = runtime.enable_all().build() {
        runtime.block_on(async {
            loop {
                signal().await;
                if LISTENERS.load(Ordering::Relaxed) == 0 {
                    std::process::exit(INTERRUPTED);
                }
            }
        });
    }
}

async fn signal() {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        if let Ok(mut terminated) = signal(SignalKind::terminate()) {
            tokio::select! {
                _ = terminated.recv() => {}
                _ = tokio::signal::ctrl_c() => {}
            }
            return;
        }
    }
    let _ = tokio::signal::ctrl_c().await;
}
