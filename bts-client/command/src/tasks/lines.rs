//! Reads tasks from the standard input.

use std::io::{self, BufRead, BufReader, IsTerminal, Read, stdin};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use bts_client::Field;
use futures_util::stream::{self, BoxStream, StreamExt};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};

use super::field;
use crate::exit::{Exit, Failure};
use crate::output::Output;

/// Size of the read-ahead buffer, which lets `map` learn the number of lines early. Each line
/// counts with an overhead of `LINE_BYTES`.
const AHEAD_BYTES: usize = 64 << 20;
const LINE_BYTES: usize = 64;
/// The pipe capacity on Linux, so that one read drains a pipe.
const READ_BYTES: usize = 64 << 10;

/// How far the input has been read.
#[derive(Default)]
pub(super) struct InputProgress {
    lines: AtomicU64,
    ended: OnceLock<io::Result<()>>,
}

/// Splits the input into tasks.
struct Splitter<R> {
    input: BufReader<R>,
    /// Whether tasks end with NUL, and are passed unchanged.
    null: bool,
    size_limit: u64,
    number: u64,
}

/// Returns the lines that are not blank, which end with NUL if `null` is set. After the last one, call
/// [`InputProgress::check`].
///
/// Lines that arrive together are yielded together, so that a caller can validate all of them
/// before it pushes the first.
pub(super) fn read(
    null: bool,
    size_limit: u64,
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
        let mut splitter = Splitter::new(stdin(), null, size_limit);
        let ended = loop {
            let lines = match splitter.arrived() {
                Ok(lines) if !lines.is_empty() => lines,
                ended => break ended.map(drop),
            };
            let bytes: usize = lines.iter().map(|line| line.len() + LINE_BYTES).sum();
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

impl<R: Read> Splitter<R> {
    fn new(input: R, null: bool, size_limit: u64) -> Self {
        Self {
            input: BufReader::with_capacity(READ_BYTES, input),
            null,
            size_limit,
            number: 0,
        }
    }

    /// Waits for a task, and returns it with all further buffered tasks. Returns no tasks at the end
    /// of the input.
    fn arrived(&mut self) -> io::Result<Vec<Vec<u8>>> {
        let separator = if self.null { 0 } else { b'\n' };
        let mut lines = Vec::new();
        while lines.is_empty() || self.input.buffer().contains(&separator) {
            let bounded = (&mut self.input).take(self.size_limit.saturating_add(1));
            let Some(line) = bounded.split(separator).next().transpose()? else {
                break;
            };
            self.number += 1;
            lines.extend(self.task_in(line).map_err(io::Error::other)?);
        }
        Ok(lines)
    }

    fn task_in(&self, line: Vec<u8>) -> Result<Option<Vec<u8>>, String> {
        let Self {
            number, size_limit, ..
        } = *self;
        if line.len() as u64 > size_limit {
            return Err(format!(
                "line {number} exceeds the size limit of {size_limit} bytes"
            ));
        }
        if self.null {
            return Ok(Some(line).filter(|line| !line.is_empty()));
        }
        let text = bts_link::text::decode_line(number, &line)
            .map_err(|error| format!("{error}. With --null, tasks may contain any other bytes"))?;
        Ok(text.map(Vec::from))
    }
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
        let message = format!("cannot read the standard input: {error}");
        Err(Failure::new(Exit::Usage, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_one_read_stay_together_and_wait_for_no_other() {
        let reads = b"a\n\nb\nc".chain(&b"d\n\n"[..]).chain(&b"\n"[..]);
        let mut input = Splitter::new(reads.chain(&b"e"[..]), false, 2);
        for expected in ["a b", "cd", "e", ""] {
            let lines = input.arrived().unwrap();
            assert_eq!(lines.join(&b' '), expected.as_bytes());
        }
    }

    #[test]
    fn endless_line_is_refused_at_the_size_limit() {
        let error = Splitter::new(io::repeat(b'a'), false, 9).arrived();
        assert!(error.is_err_and(|error| error.to_string().starts_with("line 1 exceeds")));
    }
}
