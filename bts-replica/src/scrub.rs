//! The scrub: a thread that reads the write-ahead log, the initial state and the transitions of a
//! running replica again and again.
//!
//! A replica needs these only after a restart. So without the scrub, more than `f` disks could rot
//! unnoticed, until one power failure takes the cluster down. While the replicas run, their memory
//! is still right, and a repair writes it to the disks again.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::reconfiguration::History;
use crate::settings::Settings;
use crate::store::{DurableLog, StoreError};

/// A scrub reads this many bytes, and then pauses for this time. That makes at most 16 MiB a
/// second.
pub(crate) const STEP: (u64, Duration) = (1 << 20, Duration::from_millis(63));
const FIRST_PAUSE: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(24 * 3600);
/// The reconfigurer changes its files a moment before the history. So damage in them counts only if
/// it is still there after this time.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);

/// Ends the thread when it is dropped.
#[derive(Debug)]
pub(crate) struct Scrub {
    _running: mpsc::Sender<()>,
}

struct Scrubber<H> {
    log: Arc<DurableLog>,
    /// Returns the current configuration.
    history: H,
    running: mpsc::Receiver<()>,
}

/// Returns the pause after a pass that took this long.
pub(crate) fn pause_after(took: Duration, settings: &Settings) -> Duration {
    (took * 50).min(PAUSE_MAX).max(5 * settings.disk_check)
}

impl Scrub {
    pub(crate) fn start(
        log: Arc<DurableLog>,
        history: impl Fn() -> Arc<History> + Send + 'static,
    ) -> io::Result<Self> {
        let (_running, running) = mpsc::channel();
        let scrubber = Scrubber {
            log,
            history,
            running,
        };
        let thread = thread::Builder::new().name("bts-scrub".into());
        thread.spawn(move || scrubber.run())?;
        Ok(Self { _running })
    }
}

impl<H: Fn() -> Arc<History>> Scrubber<H> {
    fn run(&self) -> ControlFlow<()> {
        let mut pause = FIRST_PAUSE;
        loop {
            self.wait(pause)?;
            let began = Instant::now();
            let verified = self.verify();
            pause = pause_after(began.elapsed(), &(self.history)().settings);
            // After the replica has stopped, its files may be deleted.
            self.wait(Duration::ZERO)?;
            match verified {
                Err(error) if !error.is_damage() => {
                    tracing::warn!("cannot check the data directory: {error}")
                }
                _ => self.log.set_damage(verified.err().as_ref()),
            }
        }
    }

    fn verify(&self) -> Result<(), StoreError> {
        let mut unpaused = 0;
        let mut pace = |bytes: u64| {
            unpaused += bytes;
            let steps = unpaused / STEP.0;
            unpaused %= STEP.0;
            self.wait(STEP.1.saturating_mul(steps as u32))
        };
        self.log.verify(&mut pace)?;
        if (self.history)().verify_stored(&mut pace).is_ok() || self.wait(CONFIRM_AFTER).is_break()
        {
            return Ok(());
        }
        (self.history)().verify_stored(&mut pace)
    }

    /// Waits, unless the replica stops.
    fn wait(&self, time: Duration) -> ControlFlow<()> {
        match self.running.recv_timeout(time) {
            Err(RecvTimeoutError::Timeout) => ControlFlow::Continue(()),
            Ok(()) | Err(RecvTimeoutError::Disconnected) => ControlFlow::Break(()),
        }
    }
}
