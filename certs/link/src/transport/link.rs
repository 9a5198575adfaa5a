//! A link: frames over an authenticated QUIC connection.
//!
//! If the reader does not read, flow control applies backpressure to the peer. Outgoing frames wait
//! in a bounded queue. [`FrameWriter::try_send`] fails if the queue is full, so that a slow peer
//! never blocks the sender. All frames in the queue are written together. The caller decides
//! whether a peer may have a link, and interprets the frames.

use std::fmt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quinn::{Chunk, Connection, ReadError, RecvStream, SendStream, WriteError};

use crate::transport::error::{CLOSE_CODE, LinkError};
use crate::transport::frame::{FrameDecoder, FrameError};
use crate::transport::outbox::{FrameWriter, Receiver, outbox};
use crate::transport::route::Route;
use crate::transport::stall::stalled;
use crate::transport::tether::Tether;

/// Maximum number of bytes to read from QUIC at once.
const CHUNK_BYTES_MAX: usize = 64 << 10;
/// Time to send the rest of the queue after all writers were dropped.
const LINGER: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkLimits {
    /// Maximum length of a frame in bytes, in both directions.
    pub frame_bytes_max: usize,
    /// Maximum number of bytes in the queue. An empty queue always accepts one frame of the maximum
    /// length.
    pub queue_bytes_max: usize,
}

/// A link to an authenticated peer.
#[derive(Debug)]
pub struct Link {
    pub reader: FrameReader,
    pub writer: FrameWriter,
    /// Closes the link, and reports its end.
    pub closer: Closer,
    /// The highest version of the protocol that both sides support.
    pub version: u16,
}

/// Receives the frames of a peer in order. The link ends if the reader is dropped before the end of
/// the stream.
pub struct FrameReader {
    stream: RecvStream,
    decoder: FrameDecoder,
    /// Received data. The bytes from `chunk_read` on are not decoded yet.
    chunk: Option<Chunk>,
    chunk_read: usize,
    closer: Closer,
}

/// A handle to close a link, and to learn when and why it ended.
#[derive(Clone)]
pub struct Closer {
    pub(crate) connection: Connection,
    route: Route,
    reason: Arc<OnceLock<String>>,
    /// Set only for accepted connections.
    pub(crate) tether: Option<Arc<Tether>>,
}

impl Default for LinkLimits {
    /// Returns limits of 1 MiB for frames and 8 MiB for the queue.
    fn default() -> Self {
        Self {
            frame_bytes_max: 1 << 20,
            queue_bytes_max: 8 << 20,
        }
    }
}

impl Link {
    /// Creates a link on a stream after the greeting. Starts the task that writes.
    pub(crate) fn new(
        closer: Closer,
        send: SendStream,
        recv: RecvStream,
        limits: LinkLimits,
        version: u16,
    ) -> Self {
        let frame_bytes_max = limits.frame_bytes_max.min(u32::MAX as usize >> 1);
        let (writer, receiver) = outbox(frame_bytes_max, limits.queue_bytes_max);
        tokio::spawn(write_until_end(send, receiver, closer.clone()));
        let reader = FrameReader {
            stream: recv,
            decoder: FrameDecoder::new(frame_bytes_max),
            chunk: None,
            chunk_read: 0,
            closer: closer.clone(),
        };
        Self {
            reader,
            writer,
            closer,
            version,
        }
    }

    /// Splits the link into its parts, for use in different tasks.
    pub fn split(self) -> (FrameReader, FrameWriter, Closer) {
        (self.reader, self.writer, self.closer)
    }
}

impl FrameReader {
    /// Waits for the next frame. Returns `None` when the peer has finished the stream. If the peer
    /// violates the framing, the link is closed. Cancel-safe: no byte is lost if the future is
    /// dropped.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, LinkError> {
        loop {
            if let Some(frame) = self.arrived()? {
                return Ok(Some(frame.to_vec()));
            }
            if !self.more().await? {
                return Ok(None);
            }
        }
    }

    /// Returns the next complete frame that has arrived, without waiting. If it returns `None`,
    /// call [`FrameReader::more`]. With these two functions, a caller can handle frames in batches.
    pub fn arrived(&mut self) -> Result<Option<&[u8]>, LinkError> {
        let arrived = self.chunk.as_ref().map_or(&[][..], |chunk| &chunk.bytes);
        let mut rest = arrived.get(self.chunk_read..).unwrap_or_default();
        let decoded = self.decoder.decode(&mut rest);
        self.chunk_read = arrived.len() - rest.len();
        decoded.map_err(|error| broken(&self.closer, error))
    }

    /// Waits for more data. Call it only after [`FrameReader::arrived`] has returned `None`.
    /// Returns false when the peer has finished the stream. Cancel-safe.
    pub async fn more(&mut self) -> Result<bool, LinkError> {
        // The old chunk must be dropped before the wait. Otherwise it would be decoded again if the
        // wait is cancelled.
        (self.chunk, self.chunk_read) = (None, 0);
        let read = self.stream.read_chunk(CHUNK_BYTES_MAX, true).await;
        self.chunk = read.map_err(|error| self.failed(error))?;
        match (&self.chunk, self.decoder.finish()) {
            (Some(_), _) => Ok(true),
            (None, Ok(())) => Ok(false),
            (None, Err(error)) => Err(broken(&self.closer, error)),
        }
    }

    /// Changes the maximum length of frames that the peer may send. Longer frames end the link. Set
    /// a low limit until the peer is admitted.
    pub fn set_frame_bytes_max(&mut self, bytes: usize) {
        self.decoder.set_frame_bytes_max(bytes);
    }

    /// Returns whether a frame has begun to arrive and is incomplete. A malicious peer can occupy
    /// memory by never completing a frame.
    pub fn is_within_frame(&self) -> bool {
        self.decoder.is_within_frame()
    }

    /// Returns the length of the incomplete frame, if it is known.
    pub fn begun_bytes(&self) -> Option<usize> {
        self.decoder.begun_bytes()
    }

    /// Waits for the end of the link, and returns the reason.
    pub async fn closed(&self) -> LinkError {
        self.closer.closed().await
    }

    /// Closes the link, like [`Closer::close`].
    pub fn close(&self, reason: &str) {
        self.closer.close(reason);
    }

    fn failed(&self, error: ReadError) -> LinkError {
        match error {
            ReadError::ConnectionLost(error) => self.closer.why(error),
            other => {
                self.closer.close("you reset the stream");
                LinkError::Transport(other.to_string())
            }
        }
    }
}

impl Closer {
    pub(crate) fn new(connection: Connection, route: Route) -> Self {
        Self {
            connection,
            route,
            reason: Arc::new(OnceLock::new()),
            tether: None,
        }
    }

    /// Returns the route of the link. A listener cannot distinguish a proxy or a forwarded port
    /// from plain TCP.
    pub fn route(&self) -> Route {
        self.route
    }

    /// Closes the link immediately, and drops the frames in the queue. The peer receives the
    /// reason, which should be a short sentence addressed to the peer. Does nothing if the link has
    /// already ended.
    pub fn close(&self, reason: &str) {
        if self.connection.close_reason().is_none() {
            self.reason.get_or_init(|| reason.into());
            self.connection.close(CLOSE_CODE, reason.as_bytes());
        }
    }

    /// Increases the flow-control windows of the connection, in both directions. Accepted links
    /// begin with small windows, because each member can open many links.
    pub fn widen(&self) {
        let receive = quinn::VarInt::from_u32(crate::transport::tls::RECEIVE_WINDOW_BYTES);
        self.connection.set_receive_window(receive);
        self.connection
            .set_send_window(crate::transport::tls::SEND_WINDOW_BYTES);
    }

    /// Waits for the end of the link, and returns the reason.
    pub async fn closed(&self) -> LinkError {
        let error = self.connection.closed().await;
        self.why(error)
    }

    /// Returns why the link ended, or `None` if it is open.
    pub fn ended(&self) -> Option<LinkError> {
        self.connection.close_reason().map(|error| self.why(error))
    }

    pub(crate) fn why(&self, error: quinn::ConnectionError) -> LinkError {
        match self.reason.get() {
            Some(reason) => LinkError::of(error, Some(reason)),
            None => self.route.error(error),
        }
    }
}

impl fmt::Debug for FrameReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameReader")
            .field("closer", &self.closer)
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for Closer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Closer")
            .field("remote_address", &self.connection.remote_address())
            .finish_non_exhaustive()
    }
}

fn broken(closer: &Closer, error: FrameError) -> LinkError {
    closer.close(&format!("you sent an invalid frame: {error}"));
    error.into()
}

/// Writes the frames in the queue, until all writers are dropped or the link ends. Then drops the
/// queue, so that senders notice the end. When all writers are dropped, the peer has five seconds
/// to read the rest before the link is closed. A stalled link, whose frames do not get through, is
/// closed too.
async fn write_until_end(stream: SendStream, queue: Receiver, closer: Closer) {
    let abandoned = async {
        queue.until_no_sender().await;
        tokio::time::sleep(LINGER).await;
    };
    tokio::select! {
        biased;
        written = write_all(stream, &queue) => if written.is_err() {
            closer.close("you stopped reading");
        },
        _ended = closer.connection.closed() => {}
        () = stalled(&closer.connection) => closer.close("the network between us drops large packets"),
        () = abandoned => closer.close("you did not read the last messages in time"),
    }
}

async fn write_all(mut stream: SendStream, queue: &Receiver) -> Result<(), WriteError> {
    let mut buffer = Vec::new();
    while queue.take(&mut buffer).await {
        let mut rest = buffer.as_slice();
        while !rest.is_empty() {
            let written = stream.write(rest).await?;
            rest = rest.get(written..).unwrap_or_default();
            queue.wrote(written);
        }
    }
    // The connection may be dropped only after the peer has acknowledged everything.
    if stream.finish().is_ok() {
        let _ = stream.stopped().await;
    }
    Ok(())
}
