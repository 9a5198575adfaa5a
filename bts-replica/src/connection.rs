//! Serves an incoming connection, from its Hello (the first message) until it closes.
//!
//! Each connection decodes its own frames. An invalid frame closes the connection, and the event
//! log counts the error for the sender's public key.

use std::time::Duration;

use bts_core::codec::{self, DecodeError};
use bts_core::ids::{ClientId, PublicKey, ReplicaId};
use bts_core::limits::{CLIENT_FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX};
use bts_core::message::{Hello, HelloReply};
use bts_core::peer_wals::{ReportedWal, WalLoss};
use bts_link::{Authenticated, FrameReader, FrameWriter, Identity, Link, LinkError};
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};

use crate::event_log::EventKind;
use crate::handshake::{Admitted, HelloError, WalPositions};
use crate::inbox::{CHUNK_BYTES, Chunk, Lane, Sender};
use crate::precheck::Prechecker;
use crate::session_registry::{HandshakeGuard, SessionGuard};
use crate::shared::{Arrival, Connection, PositionsRequest, Shared};

/// Maximum length of a Hello. A replica's Hello grows with the number of runs in its log.
pub(crate) const HELLO_BYTES_MAX: usize = 2048;
/// How long a connection may take to send its Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time that a client waits for this replica to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(4);
/// Time that the other side has to read the last reply, before the replica closes the connection.
const LAST_REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// Timeout for receiving one frame. The check runs at this interval, so a slow frame closes the
/// connection after one to two minutes.
const FRAME_TIMEOUT: Duration = Duration::from_secs(60);
/// The replica reads no requests of a client while this fraction of its send queue is full.
const PAUSE_FRACTION: usize = 4;

/// The limit against which a connection counts until the running replica admits it.
#[derive(Debug)]
pub(crate) enum Waiting {
    Handshake {
        _guard: HandshakeGuard,
    },
    /// A client has waited for the end of a pause.
    Session {
        _guard: SessionGuard,
    },
}

/// Serves a connection that has sent this Hello, until the connection closes.
pub(crate) async fn serve(shared: &Shared, peer: Authenticated, hello: Hello, handshake: Waiting) {
    let Authenticated { identity, link } = peer;
    let generation = hello.configuration.generation;
    let admitted = shared.handshake.borrow().admit(&identity, &hello);
    match admitted {
        Ok(Admitted::Client(client)) => {
            serve_client(shared, client, generation, &identity, link, handshake).await;
        }
        Ok(Admitted::Replica(peer, reported)) => {
            serve_peer(shared, peer, reported, &identity, link, handshake).await;
        }
        Err(error) => refuse(shared, &identity, link, error.reply()).await,
    }
}

async fn serve_client(
    shared: &Shared,
    client: ClientId,
    generation: u64,
    identity: &Identity,
    link: Link,
    handshake: Waiting,
) {
    shared.registry.note_certificate(identity);
    let _guard = match shared.registry.begin_session(client) {
        Ok(guard) => guard,
        Err(too_many) => {
            let reply = HelloReply::Refused(too_many.to_string());
            return refuse(shared, identity, link, reply).await;
        }
    };
    drop(handshake);
    let ready = timeout(READY_TIMEOUT, shared.ready()).await;
    let not_ready = "this replica is not ready: too few peers have accepted it so far";
    if let Err(why) = ready.unwrap_or_else(|_| Err(not_ready.into())) {
        // The event log does not count this as a refusal, because the client retries and may then
        // be served.
        tracing::debug!("{identity} has to wait: {why}");
        return reply_and_close(link, &HelloReply::Refused(why.clone()), &why).await;
    }
    let (mut reader, writer, closer) = link.split();
    reader.set_frame_bytes_max(CLIENT_FRAME_BYTES_MAX);
    send_hello(
        &writer,
        &shared.handshake.borrow().ack(WalPositions::default()),
    );
    let lane = shared.inbox.lane(Sender::Client(client.key));
    let id = shared.connection_id();
    let connection = Connection {
        id,
        generation,
        name: identity.name.clone(),
        writer: writer.clone(),
        closer: closer.clone(),
    };
    lane.send_now(Arrival::ClientOpened(client, connection));
    let decode = |frame: &[u8]| {
        codec::decode_client(frame).map(|request| Arrival::Client(client, id, request, None))
    };
    let who = identity.to_string();
    let limits = &shared.settings.connections;
    let pause = Some((
        &writer,
        limits.send_queue_bytes_per_connection / PAUSE_FRACTION,
    ));
    tokio::select! {
        () = read(shared, &mut reader, &lane, (client.key, &who), pause, decode) => {}
        () = writer.stalled(limits.send_timeout) => {
            shared.close_unread(client.key, &identity.name, &writer, &closer);
        }
    }
    lane.send_now(Arrival::ClientClosed(client, id));
}

async fn serve_peer(
    shared: &Shared,
    peer: ReplicaId,
    reported: ReportedWal,
    identity: &Identity,
    link: Link,
    handshake: Waiting,
) {
    let lane = shared.inbox.lane(Sender::Replica(peer));
    let Some(checked) = check_wal(&lane, peer, reported).await else {
        return;
    };
    if let Err(loss) = checked {
        return refuse(shared, identity, link, HelloError::from(loss).reply()).await;
    }
    let Some(positions) = wal_positions(&lane, peer).await else {
        return;
    };
    drop(handshake);
    let (mut reader, writer, closer) = link.split();
    reader.set_frame_bytes_max(PEER_FRAME_BYTES_MAX);
    closer.widen();
    shared.registry.replace_peer(peer, closer);
    send_hello(&writer, &shared.handshake.borrow().ack(positions));
    if let Some(is_up) = shared.is_up.get(&peer) {
        is_up.notify_one();
    }
    let decode =
        |frame: &[u8]| codec::decode_peer(frame).map(|message| Arrival::Peer(peer, message, None));
    let who = format!("peer {}", identity.name);
    read(
        shared,
        &mut reader,
        &lane,
        (PublicKey(identity.key), &who),
        None,
        decode,
    )
    .await;
}

/// Asks the driver whether a peer still has its whole write-ahead log. Returns `None` if the
/// replica stops.
pub(crate) async fn check_wal(
    lane: &Lane<Arrival>,
    peer: ReplicaId,
    reported: ReportedWal,
) -> Option<Result<(), WalLoss>> {
    let (answer, answered) = oneshot::channel();
    lane.send_now(Arrival::WalReported(peer, reported, answer));
    answered.await.ok()
}

/// Returns the positions for a Hello, once this replica has persisted the known positions of its
/// peers' write-ahead logs. Returns `None` if the replica stops, or if the disk is too full for
/// that write.
pub(crate) async fn wal_positions(lane: &Lane<Arrival>, peer: ReplicaId) -> Option<WalPositions> {
    let (answer, answered) = oneshot::channel();
    lane.send_now(Arrival::PositionsRequest(PositionsRequest { peer, answer }));
    answered.await.ok()
}

/// Passes messages to the driver until the connection ends. An invalid message ends the connection.
/// `pause` applies back pressure: reading waits while the given send queue holds more bytes.
async fn read(
    shared: &Shared,
    reader: &mut FrameReader,
    lane: &Lane<Arrival>,
    (key, who): (PublicKey, &str),
    pause: Option<(&FrameWriter, usize)>,
    decode: impl Fn(&[u8]) -> Result<Arrival, DecodeError>,
) {
    let close_as_faulty = |reader: &FrameReader, why: &str| {
        shared.record_sent_reason(EventKind::BrokeProtocol, key, &who, why);
        reader.close(why);
    };
    let mut checks = interval_at(Instant::now() + FRAME_TIMEOUT, FRAME_TIMEOUT);
    // If this task was delayed, the next check must not follow at once.
    checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (mut chunk, mut frame_timer) = (Chunk::new(), FrameTimer::default());
    let mut long_frame = None;
    let mut prechecker = Prechecker::new(shared);
    loop {
        let decoded = decode_arrived(reader, &decode, &mut chunk);
        frame_timer.on_frames(chunk.len());
        if chunk.len() > 0 {
            // The driver also gets the messages that preceded an invalid one.
            prechecker.send(lane, &mut chunk).await;
            long_frame = None;
            if let Some((replies, queued_bytes_max)) = pause {
                replies.drained_to(queued_bytes_max).await;
            }
        }
        match decoded {
            Ok(Decoded::FullChunk) => continue,
            Ok(Decoded::AllFrames) => {}
            Err(ReadError::Link(error)) => return shared.on_ended(key, who, &error),
            Err(ReadError::Message(error)) => {
                return close_as_faulty(reader, &format!("you sent an invalid message: {error}"));
            }
        }
        // Reserves memory for a long frame before the frame arrives. This bounds the memory that
        // all connections of one public key use for incomplete frames.
        let long = reader.begun_bytes().filter(|bytes| *bytes > CHUNK_BYTES);
        if let (None, Some(bytes)) = (&long_frame, long) {
            long_frame = tokio::select! {
                permit = lane.acquire_long_frame(bytes) => Some(permit),
                error = reader.closed() => return shared.on_ended(key, who, &error),
            };
        }
        tokio::select! {
            biased;
            more = reader.more() => match more {
                Ok(true) => {}
                Ok(false) => return,
                Err(error) => return shared.on_ended(key, who, &error),
            },
            _ = checks.tick() => if frame_timer.check(reader.is_within_frame()) {
                return close_as_faulty(reader, "you did not complete a message in time");
            },
        }
    }
}

/// Detects a slow sender: a frame is incomplete at two consecutive checks, and no frame was
/// completed in between.
#[derive(Debug, Default)]
struct FrameTimer {
    was_unfinished: bool,
}

impl FrameTimer {
    fn on_frames(&mut self, frames: usize) {
        self.was_unfinished &= frames == 0;
    }

    /// Returns whether the unfinished frame has taken too long.
    fn check(&mut self, is_unfinished: bool) -> bool {
        std::mem::replace(&mut self.was_unfinished, is_unfinished) && is_unfinished
    }
}

/// Why decoding has stopped.
enum Decoded {
    AllFrames,
    FullChunk,
}

/// Why a connection cannot be read any further.
enum ReadError {
    Link(LinkError),
    Message(DecodeError),
}

/// Decodes the frames that have arrived, until the chunk is full.
fn decode_arrived(
    reader: &mut FrameReader,
    decode: impl Fn(&[u8]) -> Result<Arrival, DecodeError>,
    chunk: &mut Chunk<Arrival>,
) -> Result<Decoded, ReadError> {
    while !chunk.is_full() {
        match reader.arrived().map_err(ReadError::Link)? {
            Some(frame) => chunk.add(decode(frame).map_err(ReadError::Message)?, frame.len()),
            None => return Ok(Decoded::AllFrames),
        }
    }
    Ok(Decoded::FullChunk)
}

/// The reason why a connection has no Hello.
pub(crate) enum NoHello {
    /// The connection ended first, which is no fault of the other side.
    ConnectionEnded,
    /// The other side violated the protocol. The replica sends this reason to the other side.
    BrokeProtocol(String),
}

pub(crate) async fn read_hello(reader: &mut FrameReader) -> Result<Hello, NoHello> {
    let broke = |why: String| Err(NoHello::BrokeProtocol(why));
    match timeout(HELLO_TIMEOUT, reader.next()).await {
        Ok(Ok(Some(frame))) => codec::decode_client(&frame)
            .or_else(|error| broke(format!("your first message is not a valid Hello: {error}"))),
        Ok(Err(LinkError::Frame(error))) => broke(format!("you sent no Hello: {error}")),
        Ok(Ok(None) | Err(_)) => Err(NoHello::ConnectionEnded),
        Err(_) => broke("you sent no Hello in time".into()),
    }
}

/// Sends a Hello or its reply. This fails only if the connection has ended. Reading from the
/// connection then returns the reason.
pub(crate) fn send_hello(writer: &FrameWriter, message: &impl Serialize) {
    let _ = writer.try_send(codec::encode(message));
}

/// Logs a refusal, tells the other side the reason, and closes the connection.
async fn refuse(shared: &Shared, identity: &Identity, link: Link, reply: HelloReply) {
    let key = PublicKey(identity.key);
    let why = match &reply {
        HelloReply::Refused(why) | HelloReply::WalRejected(why) => why.clone(),
        HelloReply::Ack { .. }
        | HelloReply::Ended(_)
        | HelloReply::Changing
        | HelloReply::Paused(..) => String::new(),
    };
    shared.record_sent_reason(EventKind::ConnectionRefused, key, identity, &why);
    reply_and_close(link, &reply, &why).await;
}

/// Sends the last reply, gives the other side a moment to read it, and closes the connection.
pub(crate) async fn reply_and_close(link: Link, reply: &HelloReply, why: &str) {
    let (_reader, writer, closer) = link.split();
    send_hello(&writer, reply);
    drop(writer);
    let _ = timeout(LAST_REPLY_TIMEOUT, closer.closed()).await;
    closer.close(why);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_frame_timer_ends_with_a_frame_unfinished_at_two_checks() {
        let mut timer = FrameTimer::default();
        assert!(!timer.check(true), "it may have begun just now");
        timer.on_frames(0);
        assert!(timer.check(true));
    }

    #[test]
    fn connection_frame_timer_restarts_with_every_frame() {
        let mut timer = FrameTimer::default();
        for _ in 0..3 {
            assert!(!timer.check(true));
            timer.on_frames(1);
        }
        assert!(!timer.check(false));
        assert!(!timer.check(true), "nothing was open at the last check");
    }
}
