//! Reads tasks from the standard input.

use std::io::{BufRead, IsTerminal, stdin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bts_client::Field;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use super::field;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// The memory for lines that are read ahead, so that `map` soon knows their number. Each line
/// counts with `LINE_BYTES` more.
const AHEAD_BYTES: usize = 64 << 20;
const LINE_BYTES: usize = 64;

/// How far the input has been read.
#[derive(Default)]
pub(super) struct Reading {
    lines: AtomicU64,
    ended: OnceLock<std::io::Result<()>>,
}

/// Returns the non-empty lines, which end with NUL if `null` is set. After the last one, call
/// [`Reading::check`].
pub(super) fn read(null: bool, output: &Output) -> (BoxStream<'static, Field>, Arc<Reading>) {
    if stdin().is_terminal() {
        output.message("type a task on each line; Ctrl-D ends the input");
    }
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let (reading, room) = (
        Arc::<Reading>::default(),
        Arc::new(Semaphore::new(AHEAD_BYTES)),
    );
    let (shared, runtime) = (Arc::clone(&reading), Handle::current());
    std::thread::spawn(move || {
        let lines = stdin().lock().split(if null { 0 } else { b'\n' });
        for line in lines.filter(|line| !line.as_ref().is_ok_and(Vec::is_empty)) {
            let line = match line {
                Ok(line) => line,
                Err(error) => return drop(shared.ended.set(Err(error))),
            };
            let bytes = (line.len() + LINE_BYTES).min(AHEAD_BYTES) as u32;
            let permit = runtime.block_on(Arc::clone(&room).acquire_many_owned(bytes));
            shared.lines.fetch_add(1, Ordering::Relaxed);
            if sender.send((field(line), permit)).is_err() {
                return;
            }
        }
        let _ = shared.ended.set(Ok(()));
    });
    let lines = stream::poll_fn(move |context| receiver.poll_recv(context));
    (lines.map(|(line, _permit)| line).boxed(), reading)
}

impl Reading {
    /// Returns the state after this many lines, which were all.
    pub(super) fn ended_after(lines: u64) -> Self {
        Self {
            lines: lines.into(),
            ended: Ok(()).into(),
        }
    }

    /// Returns the number of lines so far, and whether these are all.
    pub(super) fn count(&self) -> (u64, bool) {
        let has_ended = self.ended.get().is_some();
        (self.lines.load(Ordering::Relaxed), has_ended)
    }

    /// Fails if an error has ended the input.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let Some(Err(error)) = self.ended.get() else {
            return Ok(());
        };
        let message = format!("cannot read the standard input: {error}");
        Err(Failure::new(Exit::Usage, message))
    }
}
