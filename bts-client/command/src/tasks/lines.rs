//! Reads tasks from the standard input.

use std::io::{self, IsTerminal, Read, stdin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bts_client::Field;
use bts_link::os::budget::check_room;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use super::field;
use crate::exit::{Exit, Failure};
use crate::input::Lines;
use crate::output::Output;

/// Size of the read-ahead buffer, which lets `map` learn the number of lines early. Each line
/// counts with an overhead of `LINE_BYTES`.
const AHEAD_BYTES: usize = 64 << 20;
const LINE_BYTES: usize = 64;

/// How far the input has been read.
#[derive(Default)]
pub(super) struct InputProgress {
    lines: AtomicU64,
    ended: OnceLock<io::Result<()>>,
}

/// Returns the lines that are not blank, which end with NUL if `null` is set. After the last one, call
/// [`InputProgress::check`].
///
/// Lines that arrive together are yielded together, so that a caller can validate all of them
/// before it pushes the first. A line is refused unless memory is free for `copies` of it.
pub(super) fn read(
    null: bool,
    size_limit: u64,
    copies: usize,
    output: &Output,
) -> (BoxStream<'static, Field>, Arc<InputProgress>) {
    if stdin().is_terminal() {
        output.message("type a task on each line; Ctrl-D ends the input");
    }
    let (sender, mut receiver) = mpsc::unbounded_channel();
    let (reading, room) = (
        Arc::<InputProgress>::default(),
        Arc::new(Semaphore::new(AHEAD_BYTES)),
    );
    let (shared, runtime) = (Arc::clone(&reading), Handle::current());
    std::thread::spawn(move || {
        let mut input = Lines::new(stdin(), null, size_limit);
        let ended = loop {
            let lines = match arrived(&mut input) {
                Ok(lines) if !lines.is_empty() => lines,
                ended => break ended.map(drop),
            };
            let bytes: usize = lines.iter().map(|line| line.len() + LINE_BYTES).sum();
            if let Err(error) = check_room(bytes, copies) {
                break Err(error);
            }
            let permit = Arc::clone(&room).acquire_many_owned(bytes.min(AHEAD_BYTES) as u32);
            let permit = runtime.block_on(permit);
            let count = lines.len() as u64;
            shared.lines.fetch_add(count, Ordering::Relaxed);
            if sender.send((lines, permit)).is_err() {
                return;
            }
        };
        let _ = shared.ended.set(ended);
    });
    let groups = stream::poll_fn(move |context| receiver.poll_recv(context));
    let lines = groups.flat_map(|(lines, _permit)| stream::iter(lines));
    (lines.map(field).boxed(), reading)
}

/// Waits for a line that is not blank, and returns it with all further buffered lines. Returns no
/// lines at the end of the input.
fn arrived(input: &mut Lines<impl Read>) -> io::Result<Vec<Vec<u8>>> {
    let mut lines = Vec::new();
    while (lines.is_empty() || input.has_arrived())
        && let Some(line) = input.next_line()?
    {
        lines.extend(Some(line).filter(|line| !line.is_empty()));
    }
    Ok(lines)
}

impl InputProgress {
    /// Returns the state of an input that ended after this many lines.
    pub(super) fn ended_after(lines: u64) -> Self {
        Self {
            lines: lines.into(),
            ended: Ok(()).into(),
        }
    }

    /// Returns the number of lines so far, and whether the input has ended.
    pub(super) fn count(&self) -> (u64, bool) {
        let has_ended = self.ended.get().is_some();
        (self.lines.load(Ordering::Relaxed), has_ended)
    }

    /// Fails if an error has ended the input.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let Some(Err(error)) = self.ended.get() else {
            return Ok(());
        };
        let advice = match error.kind() {
            io::ErrorKind::InvalidData => ". With --null, tasks may contain any other bytes",
            _ => "",
        };
        let message = format!("cannot read the standard input: {error}{advice}");
        Err(Failure::new(Exit::Usage, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_one_read_stay_together_and_wait_for_no_other() {
        let reads = b"a\n\nb\nc".chain(&b"d\n\n"[..]).chain(&b"\n"[..]);
        let mut input = Lines::new(reads.chain(&b"e"[..]), false, 2);
        for expected in ["a b", "cd", "e", ""] {
            let lines = arrived(&mut input).unwrap();
            assert_eq!(lines.join(&b' '), expected.as_bytes());
        }
    }
}
