//! The connection to one replica. The client reconnects with exponential backoff and jitter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{ClientId, PublicKey, ReplicaId, Session};
use bts_core::limits::CLIENT_FRAME_BYTES_MAX;
use bts_core::message::{Hello, HelloReply, HelloRole, PauseQuestion, Reply};
use bts_link::cluster::{Cluster, ReplicaInfo};
use bts_link::escape::printable;
use bts_link::{FrameReader, FrameWriter, LinkError, LinkLimits, LocalIdentity, ReplicaDialer};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::process::Process;
use super::replicas::ConnectionTable;
use crate::access::millis;
use crate::config::transitions::VerifiedTransition;
use crate::error::{LinkState, Pause};
use crate::runtime::clock::uptime;
use crate::runtime::host::{self, LinkEvent, SimulatedHost};

/// Maximum number of reply batches that wait for the driver, from all replicas together.
const EVENTS_MAX: usize = 64;
/// How long a replica may take to answer the Hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time between two polls of a paused replica.
const PAUSE_POLL_INTERVAL_MIN: Duration = Duration::from_millis(10);
/// The initial backoff before a reconnect.
const BACKOFF_MIN: Duration = Duration::from_millis(50);
/// The maximum backoff before a reconnect, without jitter. A connection that lasts longer than this
/// resets the backoff.
const BACKOFF_MAX: Duration = Duration::from_secs(5);
/// Replies are passed to the driver in batches of about this size.
const BATCH_BYTES: usize = 64 << 10;
/// Each reply counts as at least this many bytes of a batch, because small replies grow when they
/// are decoded.
const REPLY_BYTES_MIN: usize = 1 << 10;
/// The driver learns that a reply of at least this length is incomplete.
const LONG_REPLY_BYTES: usize = 2 << 10;
/// The time between two such reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(20);

/// An event for the driver.
#[derive(Debug)]
pub(crate) enum Event {
    /// The replica accepted the client. This writer sends requests to it.
    Connected(ReplicaId, Writer),
    /// Replies that arrived together.
    Replies(ReplicaId, Vec<Reply>),
    /// A long reply has begun to arrive, and is still incomplete.
    Receiving(ReplicaId),
    /// A replica reported a pause.
    Paused,
    /// The connection ended, or could not be made.
    Disconnected(ReplicaId),
    /// The replica with this name proved that the cluster has a newer configuration.
    Reconfigured(String, Box<VerifiedTransition>),
    /// The simulated network has followed a transition to this configuration.
    Followed(Box<Cluster>),
}

/// The sending side of a connection.
#[derive(Debug)]
pub(crate) enum Writer {
    /// A connection, with its version of the protocol.
    Quic(FrameWriter, u16),
    Simulated(Arc<dyn SimulatedHost>),
}

/// The connections to all replicas of one configuration. Dropping this value aborts their tasks.
pub(crate) struct Connections {
    /// `None` in the simulation.
    dialer: Option<Arc<ReplicaDialer>>,
    pub(crate) events: mpsc::Receiver<Event>,
    _tasks: JoinSet<()>,
}

impl Connections {
    /// Begins to connect to the replicas in the table. Must be called within the runtime of the
    /// driver.
    pub(crate) fn open(
        identity: &LocalIdentity,
        table: &Arc<ConnectionTable>,
        session: Session,
    ) -> Result<Self, LinkError> {
        let Some(host) = host::simulated() else {
            return Ok(Self::dial(bind(identity)?, table, session));
        };
        let key = PublicKey(identity.identity().key);
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let mut tasks = JoinSet::new();
        let passing = forward_simulated(host, ClientId { key, session }, Arc::clone(table), sender);
        tasks.spawn(host::inherit(passing));
        Ok(Self {
            dialer: None,
            events,
            _tasks: tasks,
        })
    }

    /// Connects to the replicas of the next configuration instead. The events of the old
    /// connections are dropped with their channel. After an error, nothing has changed.
    pub(crate) fn reopen(
        &mut self,
        identity: &LocalIdentity,
        table: &Arc<ConnectionTable>,
        session: Session,
        next: Cluster,
    ) -> Result<(), LinkError> {
        let dialer = self.dialer.as_ref().map(|_| bind(identity)).transpose()?;
        self.close("the configuration has ended");
        table.reconfigure(next);
        if let Some(dialer) = dialer {
            *self = Self::dial(dialer, table, session);
        }
        Ok(())
    }

    pub(crate) fn close(&self, reason: &str) {
        if let Some(dialer) = &self.dialer {
            dialer.close(reason);
        }
    }

    /// Waits until QUIC has drained the closed connections.
    pub(crate) async fn shutdown(&self, reason: &str) {
        if let Some(dialer) = &self.dialer {
            dialer.shutdown(reason).await;
        }
    }

    fn dial(dialer: Arc<ReplicaDialer>, table: &Arc<ConnectionTable>, session: Session) -> Self {
        let (sender, events) = mpsc::channel(EVENTS_MAX);
        let cluster = table.cluster();
        let mut tasks = JoinSet::new();
        for (replica, info) in cluster.replicas() {
            let connection = Connection {
                replica,
                info: info.clone(),
                hello: Hello {
                    cluster: cluster.id(),
                    configuration: cluster.configuration().id(),
                    role: HelloRole::Client { session },
                },
                dialer: Arc::clone(&dialer),
                table: Arc::clone(table),
                events: sender.clone(),
            };
            tasks.spawn(connection.run());
        }
        Self {
            dialer: Some(dialer),
            events,
            _tasks: tasks,
        }
    }
}

/// Binds the sockets of a client.
fn bind(identity: &LocalIdentity) -> Result<Arc<ReplicaDialer>, LinkError> {
    let limits = LinkLimits {
        frame_bytes_max: CLIENT_FRAME_BYTES_MAX,
        ..LinkLimits::default()
    };
    ReplicaDialer::bind(identity, limits).map(Arc::new)
}

/// Passes the events of a simulated network to the driver.
async fn forward_simulated(
    host: Arc<dyn SimulatedHost>,
    client: ClientId,
    table: Arc<ConnectionTable>,
    driver: mpsc::Sender<Event>,
) {
    let mut events = host.connect(client);
    while let Some(event) = events.recv().await {
        let event = match event {
            LinkEvent::Connected(replica) => {
                table.set_state(replica, LinkState::Connected);
                Event::Connected(replica, Writer::Simulated(Arc::clone(&host)))
            }
            LinkEvent::Disconnected(replica) => {
                table.set_state(replica, LinkState::Unreachable("connection lost".into()));
                Event::Disconnected(replica)
            }
            LinkEvent::Reply(replica, reply) => Event::Replies(replica, vec![*reply]),
            LinkEvent::Paused {
                replica,
                pause,
                attestation,
                asked_at,
            } => {
                table.on_paused(replica, pause, attestation, asked_at);
                Event::Paused
            }
            LinkEvent::Reconfigured(next) => Event::Followed(Box::new(next)),
        };
        if driver.send(event).await.is_err() {
            return;
        }
    }
}

/// The task that keeps one replica connected.
struct Connection {
    replica: ReplicaId,
    info: ReplicaInfo,
    hello: Hello,
    dialer: Arc<ReplicaDialer>,
    table: Arc<ConnectionTable>,
    events: mpsc::Sender<Event>,
}

impl Connection {
    /// Keeps the replica connected until the driver has ended.
    async fn run(self) {
        let mut pause = BACKOFF_MIN;
        loop {
            let state = match self.connect().await {
                Ok((reader, writer)) => {
                    let began = Instant::now();
                    let ended = self.serve(reader, writer).await;
                    if began.elapsed() > BACKOFF_MAX {
                        pause = BACKOFF_MIN;
                    }
                    match ended {
                        Some(why) => LinkState::Unreachable(format!("connection lost: {why}")),
                        None => return,
                    }
                }
                Err(state) => state,
            };
            if self.table.is_closing() {
                let _ = self.events.send(Event::Disconnected(self.replica)).await;
                return;
            }
            if self.table.set_state(self.replica, state.clone()) {
                tracing::info!(replica = %self.info.name, address = self.info.address, "{state}");
            }
            if self
                .events
                .send(Event::Disconnected(self.replica))
                .await
                .is_err()
            {
                return;
            }
            pause = self.back_off(pause).await;
        }
    }

    /// Waits for 0.5 to 1.5 times this backoff, or until another replica accepts the client.
    /// Returns the next backoff.
    async fn back_off(&self, pause: Duration) -> Duration {
        tokio::select! {
            () = sleep(pause.mul_f64(rand::random_range(0.5..1.5))) => (pause * 2).min(BACKOFF_MAX),
            () = self.table.any_reconnects() => BACKOFF_MIN,
        }
    }

    /// Connects, and waits until the replica has accepted the client.
    async fn connect(&self) -> Result<(FrameReader, Writer), LinkState> {
        let of = |error: LinkError| LinkState::of(&error);
        let handshakes = Process::current().handshakes_with(&self.info.address);
        let mut permit = Some(handshakes.acquire().await);
        let cluster = self.table.cluster();
        let peer = self.dialer.connect(&self.info, &cluster).await;
        let link = peer.map_err(of)?.link;
        let version = link.version;
        let (mut reader, writer, closer) = link.split();
        self.table.set_route(self.replica, closer.route());
        let mut frame = codec::encode(&self.hello);
        loop {
            let asked_at = uptime();
            writer
                .try_send(frame)
                .map_err(|error| LinkState::Unreachable(error.to_string()))?;
            let reply = self.hello_reply(&mut reader).await?;
            let HelloReply::Paused(pause, attestation) = reply else {
                self.check_hello_reply(reply).await?;
                return Ok((reader, Writer::Quic(writer, version)));
            };
            // The other clients of this process need attestations too.
            drop(permit.take());
            self.table
                .on_paused(self.replica, pause, attestation, asked_at);
            let _ = self.events.send(Event::Paused).await;
            // A faulty replica may reply at once.
            sleep((asked_at + PAUSE_POLL_INTERVAL_MIN).saturating_sub(uptime())).await;
            let wait_ms = millis(self.table.pause_poll_interval());
            frame = codec::encode(&PauseQuestion { wait_ms });
        }
    }

    async fn hello_reply(&self, reader: &mut FrameReader) -> Result<HelloReply, LinkState> {
        let answer = timeout(HELLO_TIMEOUT, reader.next())
            .await
            .map_err(|_| LinkState::Unreachable("connection accepted, but no answer".into()))?
            .map_err(|error| LinkState::of(&error))?
            .ok_or_else(|| LinkState::Unreachable("connection closed without an answer".into()))?;
        codec::decode_client(&answer)
            .map_err(|error| LinkState::NotTrusted(format!("invalid answer: {error}")))
    }

    async fn check_hello_reply(&self, reply: HelloReply) -> Result<(), LinkState> {
        let untrusted = |what: String| Err(LinkState::NotTrusted(what));
        match reply {
            HelloReply::Ack { replica, .. } if replica == self.replica => Ok(()),
            HelloReply::Ack { replica, .. } => {
                let cluster = self.table.cluster();
                untrusted(format!(
                    "the server claims to be {}",
                    cluster.name_at(replica)
                ))
            }
            HelloReply::Refused(reason) | HelloReply::WalRejected(reason) => {
                Err(LinkState::RefusesUs(printable(&reason)))
            }
            HelloReply::Paused(pause, _) => Err(LinkState::Paused(Pause(pause))),
            HelloReply::Changing => Err(LinkState::Unreachable(
                "the replica waits for a change of the configuration".into(),
            )),
            HelloReply::Ended(transition) => match self.next_cluster(&transition) {
                Ok(next) => {
                    let event = Event::Reconfigured(self.info.name.clone(), Box::new(next));
                    let _ = self.events.send(event).await;
                    Err(LinkState::Connecting)
                }
                Err(error) => untrusted(format!(
                    "invalid transition: {error}. If this happens with all replicas, this client \
                     missed configuration changes, and needs the current cluster file"
                )),
            },
        }
    }

    /// Verifies an encoded transition, and returns the configuration after it.
    fn next_cluster(&self, transition: &[u8]) -> Result<VerifiedTransition, String> {
        let transition = codec::decode_client(transition).map_err(|error| error.to_string())?;
        let next = self.table.cluster().after(&transition);
        let next = next.map_err(|error| error.to_string())?;
        Ok(VerifiedTransition { transition, next })
    }

    /// Passes all replies to the driver. Returns why the connection ended, or `None` if the driver
    /// has ended.
    async fn serve(&self, mut reader: FrameReader, writer: Writer) -> Option<String> {
        tracing::info!(replica = %self.info.name, address = self.info.address, "connected");
        self.table.set_state(self.replica, LinkState::Connected);
        let connected = Event::Connected(self.replica, writer);
        self.events.send(connected).await.ok()?;
        let mut report_at = Instant::now();
        loop {
            let mut replies = Vec::new();
            let arrived = decode_arrived(&mut reader, &mut replies, &self.table.received_bytes);
            if !replies.is_empty() {
                let replies = Event::Replies(self.replica, replies);
                self.events.send(replies).await.ok()?;
            }
            match arrived {
                Ok(Decoded::Partly) => continue,
                Ok(Decoded::All) => {}
                Err(why) => return Some(why),
            }
            let more = if reader.begun_bytes() >= Some(LONG_REPLY_BYTES) {
                if Instant::now() >= report_at {
                    report_at = Instant::now() + PROGRESS_INTERVAL;
                    let receiving = Event::Receiving(self.replica);
                    self.events.send(receiving).await.ok()?;
                }
                // The reply also counts as arriving while QUIC repeats lost packets.
                let more = timeout(PROGRESS_INTERVAL, reader.more()).await;
                more.unwrap_or(Ok(true))
            } else {
                reader.more().await
            };
            match more {
                Ok(true) => {}
                Ok(false) => return Some("the replica closed it".into()),
                Err(error) => return Some(error.to_string()),
            }
        }
    }
}

/// Whether the batch has all replies that had arrived.
enum Decoded {
    All,
    Partly,
}

/// Decodes replies that have arrived, up to the size of a batch. Returns an error if the connection
/// cannot be used any more.
fn decode_arrived(
    reader: &mut FrameReader,
    replies: &mut Vec<Reply>,
    received_bytes: &AtomicU64,
) -> Result<Decoded, String> {
    let mut bytes = 0;
    while bytes < BATCH_BYTES {
        let Some(frame) = reader.arrived().map_err(|error| error.to_string())? else {
            return Ok(Decoded::All);
        };
        received_bytes.fetch_add(frame.len() as u64, Ordering::Relaxed);
        bytes += frame.len().max(REPLY_BYTES_MIN);
        let reply = codec::decode_client(frame);
        replies
            .push(reply.map_err(|error| format!("the replica sent an invalid message: {error}"))?);
    }
    Ok(Decoded::Partly)
}
