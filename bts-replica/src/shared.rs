//! State that the tasks of one replica share.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use bts_core::configuration::Configuration;
use bts_core::ids::{ClientId, PublicKey, ReplicaId};
use bts_core::message::{ClientRequest, PeerMessage, PeerRefusal};
use bts_core::peer_wals::{ReportedWal, WalLoss, WalVerdict};
use bts_core::precheck::Prechecked;
use bts_core::verified::VerifiedRoots;
use bts_link::cluster::Cluster;
use bts_link::{Closer, FrameWriter, LinkError};
use tokio::sync::{Notify, oneshot, watch};
use tokio_util::sync::CancellationToken;

use crate::event_log::{EventKind, EventLog};
use crate::handshake::{Handshake, WalPositions};
use crate::inbox::Inbox;
use crate::session_registry::SessionRegistry;
use crate::settings::Settings;
use crate::threads::{Threads, TimeSlice};

/// An event on a connection, for the driver.
#[derive(Debug)]
pub(crate) enum Arrival {
    /// A client was admitted.
    ClientOpened(ClientId, Connection),
    /// A client sent a request on this connection.
    Client(ClientId, ConnectionId, ClientRequest, Option<Prechecked>),
    /// This connection of a client ended.
    ClientClosed(ClientId, ConnectionId),
    /// A peer admitted this replica, and accepted its write-ahead log. The `u64` is the number of
    /// the next decision that the peer expects.
    PeerOpened(ReplicaId, Connection, u64),
    /// This connection to a peer ended.
    PeerClosed(ReplicaId, ConnectionId),
    /// A peer sent a message, on the connection that the peer has dialed.
    Peer(ReplicaId, PeerMessage, Option<Prechecked>),
    /// A peer reported the state of its write-ahead log in a handshake. The driver checks that no
    /// records are missing.
    WalReported(ReplicaId, ReportedWal, oneshot::Sender<Result<(), WalLoss>>),
    /// A handshake needs the positions for its Hello.
    PositionsRequest(PositionsRequest),
    /// This peer rejected the write-ahead log of this replica, because records are missing.
    WalRejected(ReplicaId),
}

/// A request for the positions in a Hello to a peer. The driver answers once it has persisted the
/// known positions of the peers' write-ahead logs.
#[derive(Debug)]
pub(crate) struct PositionsRequest {
    pub(crate) peer: ReplicaId,
    pub(crate) answer: oneshot::Sender<WalPositions>,
}

/// Distinguishes a connection from earlier ones of the same client or peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId(u64);

/// The sending side of a connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    /// The generation that both sides named in their handshake.
    pub(crate) generation: u64,
    /// The name of the other side in the cluster file.
    pub(crate) name: String,
    pub(crate) writer: FrameWriter,
    pub(crate) closer: Closer,
}

/// The settings, queues and signals that the driver and all connections use.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The settings at startup. After a light change, only [`Shared::cluster`] has the current
    /// policy and addresses.
    pub(crate) settings: Settings,
    pub(crate) id: ReplicaId,
    pub(crate) started: Instant,
    /// Cancelled when the replica stops, which closes all its connections.
    pub(crate) stop: CancellationToken,
    /// Only the driver changes this, when a generation ends without a stop.
    pub(crate) handshake: watch::Sender<Handshake>,
    pub(crate) inbox: Inbox<Arrival>,
    pub(crate) threads: Threads,
    /// The time budget for prechecks.
    pub(crate) slice: TimeSlice,
    /// The cache of verified signatures, shared by the driver and all prechecks.
    pub(crate) roots: VerifiedRoots,
    pub(crate) event_log: EventLog,
    pub(crate) registry: SessionRegistry,
    /// For each peer: notified when the peer connects to this replica, because dialing it should
    /// then succeed.
    pub(crate) is_up: BTreeMap<ReplicaId, Notify>,
    /// Whether the peers accept the write-ahead log of this replica. Only the driver changes this.
    pub(crate) wal_verdict: watch::Sender<WalVerdict>,
    /// For each peer that sent a forgery: the time until which the replica ignores the peer.
    muted: Mutex<BTreeMap<ReplicaId, tokio::time::Instant>>,
    /// For each peer: the refusal that the last dial received, if any.
    refusals: Mutex<BTreeMap<ReplicaId, PeerRefusal>>,
    connections: AtomicU64,
}

/// The close reason that a replica sends on its connections when it stops.
pub(crate) const STOPPED: &str = "this replica is shutting down, or changing its configuration";

/// Returns the reason with which a replica refuses clients after the peers rejected its write-ahead
/// log.
pub(crate) fn wal_rejected(name: &str) -> String {
    format!(
        "this replica has lost records: `bts cluster repair {name}` gives it a new copy of the data"
    )
}

impl Shared {
    /// Closes the connection of a client that does not read its replies.
    pub(crate) fn close_unread(
        &self,
        key: PublicKey,
        name: &str,
        writer: &FrameWriter,
        closer: &Closer,
    ) {
        let why = format!("{} bytes of replies were not read", writer.queued_bytes());
        closer.close(&why);
        let name = format!("client {name}");
        self.event_log.record(EventKind::TooSlow, key, &name, &why);
    }

    pub(crate) fn new(settings: Settings) -> Self {
        let configuration = settings.cluster.configuration();
        let id = settings
            .id()
            .expect("only a replica of the configuration runs");
        let peers = configuration.replicas().filter(|peer| *peer != id);
        Self {
            id,
            started: Instant::now(),
            stop: CancellationToken::new(),
            handshake: watch::Sender::new(Handshake::new(settings.cluster.clone(), id)),
            inbox: Inbox::new(),
            threads: Threads::default(),
            slice: TimeSlice::default(),
            muted: Mutex::default(),
            refusals: Mutex::default(),
            roots: VerifiedRoots::default(),
            event_log: EventLog::new(),
            registry: SessionRegistry::new(settings.connections),
            is_up: peers.map(|id| (id, Notify::new())).collect(),
            wal_verdict: watch::Sender::new(WalVerdict::Pending),
            connections: AtomicU64::new(0),
            settings,
        }
    }

    pub(crate) fn configuration(&self) -> &Configuration {
        self.settings.cluster.configuration()
    }

    /// Records the outcome of the last dial of a peer.
    pub(crate) fn set_refusal(&self, peer: ReplicaId, refusal: Option<PeerRefusal>) {
        let mut refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        match refusal {
            Some(refusal) => refusals.insert(peer, refusal),
            None => refusals.remove(&peer),
        };
    }

    pub(crate) fn refusals(&self) -> Vec<PeerRefusal> {
        let refusals = self.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        refusals.values().cloned().collect()
    }

    pub(crate) fn cluster(&self) -> Cluster {
        self.handshake.borrow().cluster.clone()
    }

    pub(crate) fn name_of(&self, replica: ReplicaId) -> String {
        self.handshake.borrow().cluster.name_at(replica).into()
    }

    pub(crate) fn wal_rejected(&self) -> String {
        wal_rejected(&self.name_of(self.id))
    }

    pub(crate) fn mute(&self, peer: ReplicaId, until: tokio::time::Instant) {
        let mut muted = self.muted.lock().unwrap_or_else(PoisonError::into_inner);
        muted.insert(peer, until);
    }

    pub(crate) fn is_muted(&self, peer: ReplicaId) -> bool {
        let muted = self.muted.lock().unwrap_or_else(PoisonError::into_inner);
        muted
            .get(&peer)
            .is_some_and(|until| tokio::time::Instant::now() < *until)
    }

    /// Returns a number for a new connection.
    pub(crate) fn connection_id(&self) -> ConnectionId {
        ConnectionId(self.connections.fetch_add(1, Ordering::Relaxed))
    }

    /// Waits until the replica serves clients. Returns an error if it never will.
    pub(crate) async fn ready(&self) -> Result<(), String> {
        let mut state = self.wal_verdict.subscribe();
        let known = state.wait_for(|state| *state != WalVerdict::Pending);
        // This fails only if the replica has ended.
        match known.await.map(|state| *state) {
            Ok(WalVerdict::Accepted) => Ok(()),
            Ok(WalVerdict::Rejected) => Err(self.wal_rejected()),
            Ok(WalVerdict::Pending) | Err(_) => Err("this replica is shutting down".into()),
        }
    }

    /// Waits until the replica stops.
    pub(crate) async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    /// Waits until the replica stops, or continues in a later generation than this one.
    pub(crate) async fn ended(&self, generation: u64) {
        let mut handshake = self.handshake.subscribe();
        tokio::select! {
            () = self.stopped() => {}
            _ = handshake.wait_for(|handshake| handshake.generation() > generation) => {}
        }
    }

    /// Logs an event whose reason was also sent to the other side.
    pub(crate) fn record_sent_reason(
        &self,
        kind: EventKind,
        key: PublicKey,
        who: &dyn Display,
        why: &str,
    ) {
        let why = format_args!("it was told: {why}");
        self.event_log.record(kind, key, who, &why);
    }

    /// Logs the end of a connection. If an invalid frame was the cause, the event log also counts
    /// the error.
    pub(crate) fn on_ended(&self, key: PublicKey, who: &str, error: &LinkError) {
        match error {
            LinkError::Frame(why) => {
                self.event_log
                    .record(EventKind::BrokeProtocol, key, &who, why)
            }
            other => tracing::debug!("connection of {who} ended: {other}"),
        }
    }
}
