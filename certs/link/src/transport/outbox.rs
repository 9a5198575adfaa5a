//! The send queue of a link, bounded in bytes.
//!
//! Senders append their frames to one buffer. The writing task swaps out the whole buffer at once
//! (double buffering), so that it is woken only once for many frames. Swapped-out bytes count as
//! queued until QUIC has accepted them.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;

use crate::transport::frame::{HEADER_BYTES, append};

/// Capacity that an empty buffer keeps.
const KEEP_BYTES: usize = 16 << 10;

/// Why a frame was not queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SendError {
    #[error("the peer reads too slowly, and its queue is full")]
    Full,
    #[error("the connection has ended")]
    Ended,
    /// The frame is empty, or longer than the link permits.
    #[error("a frame of {0} bytes cannot be sent on this connection")]
    Length(usize),
}

/// Sends frames to a peer. When the last clone is dropped, the link sends the queued frames and
/// finishes the stream. If that takes more than five seconds, the link is closed.
#[derive(Clone)]
pub struct FrameWriter {
    sender: Arc<Sender>,
}

/// Shared by all clones of a writer, and dropped with the last clone.
struct Sender {
    outbox: Arc<Outbox>,
}

/// The end of the queue from which frames are written. When it is dropped, senders get
/// [`SendError::Ended`].
pub(crate) struct Receiver {
    outbox: Arc<Outbox>,
}

struct Outbox {
    state: Mutex<State>,
    frame_bytes_max: usize,
    bytes_max: usize,
    /// Notifies the writing task of new frames, and of the end of all writers.
    filled: Notify,
    /// Notifies senders when bytes leave the queue, and at the end of the link.
    drained: Notify,
    /// Notifies the writing task when all writers are dropped.
    no_sender: Notify,
}

#[derive(Default)]
struct State {
    waiting: Vec<u8>,
    /// Bytes that were taken from the queue, but not written yet.
    taken: usize,
    /// Bytes that were written, but whose buffer is still in use.
    written: usize,
    /// All bytes that were ever written.
    written_total: u64,
    has_no_sender: bool,
    has_no_receiver: bool,
}

/// Creates a queue, and returns both ends. An empty queue always accepts one frame of the maximum
/// length.
pub(crate) fn outbox(frame_bytes_max: usize, bytes_max: usize) -> (FrameWriter, Receiver) {
    let outbox = Arc::new(Outbox {
        state: Mutex::default(),
        frame_bytes_max,
        bytes_max: bytes_max.max(frame_bytes_max.saturating_add(HEADER_BYTES)),
        filled: Notify::new(),
        drained: Notify::new(),
        no_sender: Notify::new(),
    });
    let sender = Arc::new(Sender {
        outbox: outbox.clone(),
    });
    (FrameWriter { sender }, Receiver { outbox })
}

impl FrameWriter {
    /// Queues a frame, or fails at once.
    pub fn try_send(&self, frame: impl AsRef<[u8]>) -> Result<(), SendError> {
        self.try_send_with(|buffer| buffer.extend_from_slice(frame.as_ref()))
    }

    /// Queues a frame that `write` appends to the buffer, which saves a copy. `write` must not
    /// change the existing bytes of the buffer. Even if the result is an error, `write` may have
    /// been called.
    pub fn try_send_with(&self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        self.sender.outbox.push(write)
    }

    /// Waits until the frame fits into the queue, and queues it. Cancel-safe: if the future is
    /// dropped, the frame is queued completely or not at all.
    pub async fn send(&self, frame: impl AsRef<[u8]>) -> Result<(), SendError> {
        // Yields so that a busy sender cannot starve other tasks on the same thread.
        tokio::task::coop::consume_budget().await;
        loop {
            // Registered before the attempt, so that no notification is missed.
            let mut drained = std::pin::pin!(self.sender.outbox.drained.notified());
            drained.as_mut().enable();
            match self.try_send(frame.as_ref()) {
                Err(SendError::Full) => drained.await,
                sent => return sent,
            }
        }
    }

    /// Waits until at most this many bytes wait to be written, or the link has ended.
    pub async fn drained_to(&self, bytes: usize) {
        let outbox = &self.sender.outbox;
        loop {
            let mut drained = std::pin::pin!(outbox.drained.notified());
            drained.as_mut().enable();
            let is_drained = |state: &State| state.bytes() <= bytes || state.has_no_receiver;
            if is_drained(&outbox.lock()) {
                return;
            }
            drained.await;
        }
    }

    /// Waits until the queue has not moved for at least `timeout`, because the peer does not read.
    pub async fn stalled(&self, timeout: Duration) {
        let mut earlier = None;
        loop {
            tokio::time::sleep(timeout).await;
            let state = self.sender.outbox.lock();
            let position = (state.bytes() > 0).then_some(state.written_total);
            if position.is_some() && position == earlier {
                return;
            }
            earlier = position;
        }
    }

    /// Returns the number of bytes in the queue, including the headers of frames. A buffer counts
    /// in full until all of it is written, because only then is its memory freed.
    pub fn queued_bytes(&self) -> usize {
        let state = self.sender.outbox.lock();
        state.bytes() + state.written
    }
}

impl Receiver {
    /// Waits for frames, and swaps them with `buffer`. Returns false if there are no more frames
    /// and no writers.
    pub(crate) async fn take(&self, buffer: &mut Vec<u8>) -> bool {
        loop {
            if let Some(taken) = self.outbox.take(buffer) {
                return taken;
            }
            self.outbox.filled.notified().await;
        }
    }

    /// Reports that QUIC has accepted `bytes` of the taken bytes.
    pub(crate) fn wrote(&self, bytes: usize) {
        let mut state = self.outbox.lock();
        state.taken = state.taken.saturating_sub(bytes);
        state.written += bytes;
        state.written_total += bytes as u64;
        drop(state);
        self.outbox.drained.notify_waiters();
    }

    /// Waits until the last writer is dropped.
    pub(crate) async fn until_no_sender(&self) {
        while !self.outbox.lock().has_no_sender {
            self.outbox.no_sender.notified().await;
        }
    }
}

impl Outbox {
    fn push(&self, write: impl FnOnce(&mut Vec<u8>)) -> Result<(), SendError> {
        let mut state = self.lock();
        if state.has_no_receiver {
            return Err(SendError::Ended);
        }
        let (before, free) = (state.waiting.len(), self.bytes_max - state.bytes());
        if free <= HEADER_BYTES {
            return Err(SendError::Full);
        }
        let length = append(&mut state.waiting, write);
        let error = if length == 0 || length > self.frame_bytes_max {
            SendError::Length(length)
        } else if length + HEADER_BYTES > free {
            SendError::Full
        } else {
            if before == 0 {
                self.filled.notify_one();
            }
            return Ok(());
        };
        state.waiting.truncate(before);
        Err(error)
    }

    /// Like [`Receiver::take`], but returns `None` instead of waiting.
    fn take(&self, buffer: &mut Vec<u8>) -> Option<bool> {
        buffer.clear();
        buffer.shrink_to(KEEP_BYTES);
        let mut state = self.lock();
        state.written = 0;
        if state.waiting.is_empty() {
            return state.has_no_sender.then_some(false);
        }
        std::mem::swap(&mut state.waiting, buffer);
        state.taken = buffer.len();
        Some(true)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn bytes(&self) -> usize {
        self.waiting.len() + self.taken
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.outbox.lock().has_no_sender = true;
        self.outbox.filled.notify_one();
        self.outbox.no_sender.notify_one();
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let mut state = self.outbox.lock();
        state.has_no_receiver = true;
        (state.waiting, state.taken, state.written) = (Vec::new(), 0, 0);
        drop(state);
        self.outbox.drained.notify_waiters();
    }
}

impl fmt::Debug for FrameWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FrameWriter")
            .field("queued_bytes", &self.queued_bytes())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outbox_counts_a_buffer_until_it_is_freed() {
        let (writer, receiver) = outbox(1 << 20, 1 << 20);
        writer.try_send(vec![0; 1 << 20]).expect("it fits");
        let mut buffer = Vec::new();
        assert_eq!(receiver.outbox.take(&mut buffer), Some(true));
        receiver.wrote(buffer.len() - 1);
        assert_eq!(writer.queued_bytes(), buffer.len());
        receiver.wrote(1);
        assert_eq!(receiver.outbox.take(&mut buffer), None);
        assert_eq!(writer.queued_bytes(), 0);
        assert!(buffer.capacity() <= KEEP_BYTES);
    }
}
