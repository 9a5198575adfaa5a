//! Copies what a child process prints to the worker's own output, and to the log of the attempt
//! that runs.
//!
//! The worker reads the pipe, because a child that crashes could not pass on its last words.

use std::io::{self, ErrorKind, PipeReader};
use std::pin::Pin;
use std::sync::Arc;

use bts_client::tasks::Attempt;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::unix::pipe::Receiver;
use tokio::sync::Mutex;
use tokio_util::task::AbortOnDropHandle;

const CHUNK_BYTES: usize = 16 << 10;

/// One pipe of a child. Dropping this closes the pipe.
pub(crate) struct Capture {
    pipe: Arc<Pipe>,
    _following: AbortOnDropHandle<io::Result<()>>,
}

struct Pipe {
    reader: Receiver,
    /// Locked during each read, so that the bytes stay in order.
    sink: Mutex<Sink>,
}

struct Sink {
    output: Pin<Box<dyn AsyncWrite + Send>>,
    attempt: Option<Attempt>,
}

impl Capture {
    pub(crate) fn start(
        reader: PipeReader,
        output: impl AsyncWrite + Send + 'static,
    ) -> io::Result<Self> {
        let pipe = Arc::new(Pipe {
            reader: Receiver::from_owned_fd(reader.into())?,
            sink: Mutex::new(Sink {
                output: Box::pin(output),
                attempt: None,
            }),
        });
        let following = tokio::spawn(Arc::clone(&pipe).follow());
        Ok(Self {
            pipe,
            _following: AbortOnDropHandle::new(following),
        })
    }

    /// Passes on what the child has printed so far. What it prints afterwards belongs to this
    /// attempt.
    pub(crate) async fn log_to(&self, attempt: Option<&Attempt>) {
        let reader = &self.pipe.reader;
        let mut sink = self.pipe.sink.lock().await;
        let unread = rustix::io::ioctl_fionread(reader).unwrap_or(0);
        if unread > 0 {
            let mut bytes = vec![0; unread as usize];
            // `try_read` would return nothing until the runtime has noticed the bytes.
            let length = rustix::io::read(reader, &mut bytes[..]).unwrap_or(0);
            sink.write(&bytes[..length]).await;
        }
        sink.attempt = attempt.cloned();
    }
}

impl Pipe {
    async fn follow(self: Arc<Self>) -> io::Result<()> {
        let mut bytes = vec![0; CHUNK_BYTES];
        loop {
            self.reader.readable().await?;
            let mut sink = self.sink.lock().await;
            match self.reader.try_read(&mut bytes) {
                Ok(0) => return Ok(()),
                Ok(length) => sink.write(&bytes[..length]).await,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}

impl Sink {
    async fn write(&mut self, bytes: &[u8]) {
        if let Some(attempt) = &self.attempt {
            attempt.log(bytes);
        }
        // A task does not fail because nobody reads the worker's output.
        let _ = self.output.write_all(bytes).await;
        let _ = self.output.flush().await;
    }
}
