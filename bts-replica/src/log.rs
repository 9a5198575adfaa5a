//! The diagnostic output of the process. It drops lines if nobody reads them, because a full pipe
//! would otherwise stop the replica.

use std::io::{self, IsTerminal, Write};
use std::sync::{OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

/// Further lines are dropped while this many wait.
const WAITING_LINES_MAX: usize = 1024;
/// How long the last lines may take.
const FLUSH_TIME: Duration = Duration::from_secs(2);

static WRITER: OnceLock<NonBlocking> = OnceLock::new();

/// Dropping this writes the lines that still wait, unless that takes too long.
#[derive(Debug)]
#[must_use = "dropping it ends the output"]
pub struct Log(Option<WorkerGuard>);

/// Sends diagnostic output to standard error. `RUST_LOG` sets the level, which is `info` by
/// default. Call this only once.
pub fn log_to_stderr() -> Log {
    let builder = NonBlockingBuilder::default().thread_name("bts-log");
    let builder = builder.buffered_lines_limit(WAITING_LINES_MAX);
    let (writer, guard) = builder.finish(io::stderr());
    let writer = WRITER.get_or_init(|| writer).clone();
    let set = std::env::var("RUST_LOG").ok();
    let set = set.and_then(|set| set.parse().ok());
    let filter = set.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO));
    let format = tracing_subscriber::fmt::layer().with_writer(writer);
    tracing_subscriber::registry()
        .with(format.with_ansi(io::stderr().is_terminal()))
        .with(filter)
        .init();
    Log(Some(guard))
}

/// Writes a line to standard error, after the diagnostic output if there is any.
pub(crate) fn print(line: &str) {
    let line = format!("{line}\n");
    // Nothing can be done if standard error is closed.
    let _ = match WRITER.get() {
        Some(writer) => writer.clone().write_all(line.as_bytes()),
        None => io::stderr().write_all(line.as_bytes()),
    };
}

pub(crate) fn dropped_lines() -> u64 {
    let dropped = |writer: &NonBlocking| writer.error_counter().dropped_lines();
    WRITER.get().map_or(0, dropped) as u64
}

impl Drop for Log {
    /// A guard that cannot flush says so on standard output, which may be the same full pipe.
    fn drop(&mut self) {
        let guard = self.0.take();
        let (flushing, flushed) = mpsc::channel::<()>();
        let _ = thread::Builder::new().spawn(move || drop((guard, flushing)));
        let _ = flushed.recv_timeout(FLUSH_TIME);
    }
}
