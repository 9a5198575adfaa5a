//! Prints messages on a thread of its own, so that a reader of stderr who has stopped reading
//! cannot stop a worker or a lease.

use std::io;
use std::sync::mpsc::{self, SyncSender};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use indicatif::ProgressBar;

use crate::exit::{Exit, Failure};

/// Further messages are dropped while this many wait.
const WAITING_MAX: usize = 4096;
/// How long the last messages may take.
pub(crate) const FLUSH_TIME: Duration = Duration::from_secs(3);

type Print = Box<dyn FnOnce() -> io::Result<()> + Send>;

static QUEUE: Mutex<Option<SyncSender<Print>>> = Mutex::new(None);

/// While this exists, no message of the process blocks.
pub(crate) struct Printer(());

impl Printer {
    /// The messages appear above this line of progress.
    pub(crate) fn start(bar: ProgressBar) -> Result<Self, Failure> {
        let (sender, prints) = mpsc::sync_channel::<Print>(WAITING_MAX);
        let spawned = std::thread::Builder::new().spawn(move || {
            for print in prints {
                // Nothing can be done if stderr is closed.
                let _ = above(&bar, print);
            }
        });
        spawned.map_err(|error| Failure::new(Exit::Failed, error))?;
        *queue() = Some(sender);
        Ok(Self(()))
    }

    /// Prints in the background if there is a printer, and otherwise at once.
    pub(crate) fn submit(
        print: impl FnOnce() -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let Some(sender) = queue().clone() else {
            return print();
        };
        let _ = sender.try_send(Box::new(print));
        Ok(())
    }
}

impl Drop for Printer {
    fn drop(&mut self) {
        let (mark, is_reached) = mpsc::channel();
        let _ = Self::submit(move || mark.send(()).map_err(io::Error::other));
        // Otherwise the reader is still away, and later messages must not wait for it either.
        if is_reached.recv_timeout(FLUSH_TIME).is_ok() {
            *queue() = None;
        }
    }
}

/// Runs a function that prints, and keeps the line of progress below the printed lines.
pub(crate) fn above<V>(bar: &ProgressBar, print: impl FnOnce() -> V) -> V {
    if bar.is_hidden() {
        // Other threads must be able to update the bar while a full pipe blocks this one.
        print()
    } else {
        bar.suspend(print)
    }
}

fn queue() -> MutexGuard<'static, Option<SyncSender<Print>>> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}
