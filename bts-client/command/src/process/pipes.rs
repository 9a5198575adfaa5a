//! The pipes of a program, which its children may keep open after it has exited.

use std::io::{self, ErrorKind, IsTerminal};
use std::path::Path;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, Take};
use tokio::process::ChildStdin;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tokio_util::task::task_tracker::TaskTrackerToken;

use super::tree::ProcessTree;
use crate::output::for_terminal;
use crate::output::pipe::{self, Readable};

/// Size of one read from a pipe. Longer stderr lines are forwarded in parts.
const CHUNK_BYTES: usize = 16 << 10;
/// How long the children of a program that has exited may continue to write.
const DRAIN_TIME: Duration = Duration::from_secs(3);
/// The error if a child outlives the program. The child may not have finished writing stdout or a
/// file.
pub(crate) const OUTLIVED: &str = "children of the program were still running 3 seconds after its end, so its outputs may be incomplete: let it `wait` for them or kill them; a daemon needs `setsid`, and an output outside the task's directory";

/// State shared between a program's pipes and the code that waits for the program.
#[derive(Default)]
pub(crate) struct Pipes {
    pub(crate) exited: CancellationToken,
    /// Each pipe holds a token until it ends.
    open: TaskTracker,
}

impl Pipes {
    /// Waits up to `DRAIN_TIME` until all pipes have closed and all children have exited, because a
    /// filter such as `tee` may outlive the program. Returns false on timeout. If the task has a
    /// `directory`, also waits for descendants without a pipe, which may still write an output
    /// there.
    pub(crate) async fn drain(&self, tree: &mut ProcessTree, directory: Option<&Path>) -> bool {
        self.open.close();
        let ended = async {
            self.open.wait().await;
            tree.until_childless().await;
            if let Some(directory) = directory {
                tree.until_strays_end(directory).await;
            }
        };
        tokio::time::timeout(DRAIN_TIME, ended).await.is_ok()
    }
}

/// Reads a pipe of a program. Once the program has exited, reads only the bytes that are in the
/// pipe, because a daemon that the program has started may keep the pipe open forever.
pub(crate) struct Reader<P> {
    pipe: Take<P>,
    exited: CancellationToken,
    /// `None` once this reader has noticed the exit.
    open: Option<TaskTrackerToken>,
}

impl<P: AsyncRead + Readable + Unpin> Reader<P> {
    pub(crate) fn new(pipe: P, pipes: &Pipes) -> Self {
        Self {
            pipe: pipe.take(u64::MAX),
            exited: pipes.exited.clone(),
            open: Some(pipes.open.token()),
        }
    }

    /// Appends some bytes. Returns false at the end.
    pub(crate) async fn read(&mut self, bytes: &mut Vec<u8>) -> io::Result<bool> {
        bytes.reserve(CHUNK_BYTES);
        if self.open.is_some() {
            tokio::select! {
                biased;
                () = self.exited.cancelled() => {}
                read = self.pipe.read_buf(bytes) => return Ok(read? > 0),
            }
            self.pipe.set_limit(pipe::unread(self.pipe.get_ref())?);
            self.open = None;
        }
        Ok(self.pipe.read_buf(bytes).await? > 0)
    }
}

pub(crate) async fn write(input: Option<ChildStdin>, task: &[u8], pipes: &Pipes) -> io::Result<()> {
    let Some(mut input) = input else {
        return Ok(());
    };
    let _open = pipes.open.token();
    // The program need not read its task.
    tokio::select! {
        written = input.write_all(task) => match written {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(()),
            written => written,
        },
        () = pipes.exited.cancelled() => Ok(()),
    }
}

/// Forwards a program's output, and returns its length. `to` and `stream` must refer to the same
/// stream. A terminal gets whole lines, with control sequences escaped.
pub(crate) async fn copy(
    from: Option<Reader<impl AsyncRead + Readable + Unpin>>,
    mut to: impl AsyncWrite + Unpin,
    stream: impl IsTerminal,
) -> io::Result<u64> {
    let Some(mut from) = from else {
        return Ok(0);
    };
    let mut length = 0;
    let mut unprinted = Vec::new();
    let mut has_more = true;
    while has_more {
        has_more = from.read(&mut unprinted).await?;
        let printable = if stream.is_terminal() {
            let lines = take_lines(&mut unprinted, has_more);
            for_terminal(&with_line_feeds(&lines)).into_bytes()
        } else {
            std::mem::take(&mut unprinted)
        };
        to.write_all(&printable).await?;
        to.flush().await?;
        length += printable.len() as u64;
    }
    Ok(length)
}

/// Removes and returns the complete lines of a pipe's buffer, or else a partial line that is too
/// long or is the last line.
pub(crate) fn take_lines(bytes: &mut Vec<u8>, has_more: bool) -> Vec<u8> {
    let end = bytes.iter().rposition(|byte| matches!(byte, b'\n' | b'\r'));
    let length = match end {
        Some(end) if has_more => end + 1,
        None if has_more && bytes.len() < CHUNK_BYTES => 0,
        _ => bytes.len(),
    };
    bytes.drain(..length).collect()
}

/// Converts carriage returns to line feeds, so that each update of a progress line becomes a
/// separate line.
pub(crate) fn with_line_feeds(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    text.replace("\r\n", "\n").replace('\r', "\n")
}
