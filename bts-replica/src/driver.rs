//! The driver: a loop that passes inputs to the replica, stores its records, and sends its messages.
//!
//! While a commit is under way, the replica continues to handle inputs, and their records form the next commit. Sending never
//! waits: the driver disconnects a client that does not read its answers, and drops messages if a peer has no room for them,
//! because the protocol repeats these.

mod answers;
mod observing;
mod spans;
mod storing;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{ClientRef, Lsn, PublicKey, ReplicaId};
use bts_core::message::PeerMessage;
use bts_core::peer_wals::WalState;
use bts_core::replica::{Event, Input, Outgoing, Outputs, Principal, Unreplayable};
use bts_core::time::Time;
use bts_link::SendError;
use tokio::time::{Instant, sleep_until};

use crate::event_log::EventKind;
use crate::monitor::Monitor;
use crate::shared::{Arrival, Connection, ConnectionId, LOG_REJECTED, Shared};
use crate::state_machine::{Start, StateMachine};
use crate::store::{Commit, Store, StoreError};
use crate::writer::Writer;

use observing::Observations;
pub(crate) use storing::MachineFactory;
use storing::{PendingCommit, PositionsRequest, Shortage};

/// Maximum time for handling inputs before their outputs are sent.
const BATCH_TIME: Duration = Duration::from_millis(2);
/// Maximum number of records that wait for the store. Above it, the driver takes nothing from the inbox.
const WAITING_MAX: usize = 16_384;
/// The buffer for outgoing messages keeps at most this capacity.
const KEPT_MAX: usize = 1024;
/// Maximum time to sleep, so that adding times cannot overflow.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// Drives a state machine, and owns its store.
pub(crate) struct Driver<M, S, F> {
    shared: Arc<Shared>,
    factory: MachineFactory<S, F>,
    machine: M,
    writer: Writer<S>,
    started: Instant,
    /// Measures how long inputs take. Tests replace it.
    clock: Box<dyn Fn() -> Duration + Send>,
    out: Outputs,
    /// The next commit. `pending` describes the one in progress.
    next_commit: Commit,
    pending: Option<PendingCommit>,
    /// Peers that wait for the next commit.
    positions_requests: Vec<PositionsRequest>,
    /// The last durable record.
    position: Lsn,
    shortage: Option<Shortage>,
    clients: BTreeMap<ClientRef, Connection>,
    /// Each connection to a peer, with the number at which our stream of decisions continues.
    peers: BTreeMap<ReplicaId, (Connection, u64)>,
    /// Bytes of answers that were queued since the queue limits were checked.
    unchecked_bytes: usize,
    positions_noted: Instant,
    observed: Observations,
}

impl<M: StateMachine, S: Store, F> Driver<M, S, F>
where
    F: FnMut(Start<'_>) -> Result<M, Unreplayable>,
{
    /// Restores the machine from the store, and starts a driver for it.
    pub(crate) fn start(
        shared: Arc<Shared>,
        mut store: S,
        mut factory: MachineFactory<S, F>,
        monitor: Monitor,
    ) -> Result<Self, StoreError> {
        let mut out = Outputs::default();
        let (machine, position) = factory.make(&mut store, Time::ZERO, &mut out)?;
        let started = Instant::now();
        // A cluster of one replica has no peers that could accept the write-ahead log.
        let next_commit = Commit {
            accepted: shared.acceptance.borrow().must_store(),
            ..Commit::default()
        };
        Ok(Self {
            observed: Observations::new(monitor, store.usage()),
            writer: factory.start_writer(store)?,
            factory,
            machine,
            started,
            clock: Box::new(move || started.elapsed()),
            out,
            next_commit,
            pending: None,
            positions_requests: Vec::new(),
            position,
            shortage: None,
            clients: BTreeMap::new(),
            peers: BTreeMap::new(),
            unchecked_bytes: 0,
            positions_noted: Instant::now(),
            shared,
        })
    }

    /// Runs until the store fails. Cancel-safe.
    pub(crate) async fn run(&mut self) -> Result<Infallible, StoreError> {
        let inbox = self.shared.inbox.clone();
        // A restored machine has messages to send before any input arrives.
        self.finish_batch()?;
        loop {
            let wake_at = self.wake_at();
            let wake_at = self.publish().map_or(wake_at, |next| next.min(wake_at));
            let takes_more = self.takes_more();
            let handled = tokio::select! {
                () = inbox.arrival(), if takes_more => {
                    self.on_arrivals();
                    Ok(())
                }
                done = self.writer.done() => self.on_done(done),
                () = sleep_until(wake_at) => {
                    self.on_time();
                    Ok(())
                }
            };
            handled.and_then(|()| self.finish_batch())?;
            // The connections share this thread, so a busy driver must let them run. If the inbox is empty, the loop waits
            // anyway, and yielding would only cost an additional poll of the network.
            if !inbox.is_empty() {
                tokio::task::yield_now().await;
            }
        }
    }

    fn on_time(&mut self) {
        match &self.shortage {
            Some(shortage) if shortage.look_at <= Instant::now() => self.find_room(),
            Some(_) | None => self.handle(Input::Tick),
        }
    }

    /// Handles what has arrived, and charges the time of each input to its sender.
    fn on_arrivals(&mut self) {
        let began = (self.clock)();
        let mut now = began;
        while now.saturating_sub(began) < BATCH_TIME
            && let Some((sender, arrival)) = self.shared.inbox.pop()
        {
            self.on_arrival(arrival);
            let before = std::mem::replace(&mut now, (self.clock)());
            self.shared.inbox.charge(sender, now.saturating_sub(before));
        }
        self.observed.busy += now.saturating_sub(began);
    }

    fn on_arrival(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::ClientOpened(client, connection) => self.on_client_opened(client, connection),
            Arrival::Client(client, on, request) => {
                if is_current(&self.clients, &client, on) {
                    self.observed.on_request(client, &request);
                    self.handle(Input::Client(client, request));
                }
            }
            Arrival::ClientClosed(client, on) => {
                if is_current(&self.clients, &client, on) {
                    self.drop_client(&client);
                }
            }
            Arrival::PeerOpened(peer, connection, stream_next) => {
                self.on_peer_opened(peer, connection, stream_next);
            }
            Arrival::PeerClosed(peer, on) => {
                let current = self.peers.get(&peer);
                if current.is_some_and(|(connection, _)| connection.id == on) {
                    self.drop_peer(peer);
                }
            }
            Arrival::Peer(peer, message) => {
                if let PeerMessage::Applied { durable, .. } = &message {
                    self.shared.handshake.on_position(peer, *durable);
                }
                self.handle(Input::Peer(peer, message));
            }
            Arrival::PositionsRequest(peer, answer) => {
                self.on_positions_request(PositionsRequest { peer, answer })
            }
            Arrival::WalAccepted(peer) => self.update_acceptance(|log| log.on_accepted(peer)),
            Arrival::WalRejected(peer) => self.update_acceptance(|log| log.on_rejected(peer)),
        }
    }

    /// Replaces the connection of a session by a newer one. The old connection's absence checks and blocked operations end.
    fn on_client_opened(&mut self, client: ClientRef, connection: Connection) {
        if let Some(old) = self.drop_client(&client) {
            old.closer
                .close("your session has opened a newer connection");
        }
        // The peers may have rejected the log since the client was admitted.
        if !self.takes_part() {
            return connection.closer.close(LOG_REJECTED);
        }
        self.note_client(EventKind::Connected, &client, &connection);
        self.clients.insert(client, connection);
        self.handle(Input::ClientConnected(client));
    }

    fn drop_client(&mut self, client: &ClientRef) -> Option<Connection> {
        let connection = self.clients.remove(client)?;
        self.note_client(EventKind::Left, client, &connection);
        self.handle(Input::ClientGone(*client));
        Some(connection)
    }

    fn on_peer_opened(&mut self, peer: ReplicaId, connection: Connection, stream_next: u64) {
        if let Some(old) = self.drop_peer(peer) {
            old.closer.close("you have opened a newer connection");
        }
        self.peers.insert(peer, (connection, stream_next));
        self.note_peer(EventKind::Connected, peer);
        self.handle(Input::PeerConnected(peer, stream_next));
    }

    fn drop_peer(&mut self, peer: ReplicaId) -> Option<Connection> {
        let (connection, _) = self.peers.remove(&peer)?;
        self.note_peer(EventKind::Left, peer);
        self.handle(Input::PeerGone(peer));
        Some(connection)
    }

    fn note_client(&self, kind: EventKind, client: &ClientRef, connection: &Connection) {
        let name = format!("client {}", connection.name);
        let session = format!("session {}", client.session);
        self.shared
            .event_log
            .record(kind, client.key, &name, &session);
    }

    fn note_peer(&self, kind: EventKind, peer: ReplicaId) {
        let size = self.shared.configuration().size();
        let (n, quorum) = (size.replicas(), size.quorum());
        let connected = self.peers.len() + 1;
        let state = match connected >= quorum {
            true => "a quorum",
            false => "no quorum",
        };
        let why = format!(
            "{connected} of {n} replicas are connected, including this one: {state} (q = {quorum})"
        );
        let event_log = &self.shared.event_log;
        event_log.record(kind, self.key_of(peer), &format!("peer {peer}"), &why);
    }

    /// Returns whether the replica takes part: its peers accept its write-ahead log.
    fn takes_part(&self) -> bool {
        self.shared.log_state() == WalState::Accepted
    }

    /// Passes an input to the machine, unless the replica may have lost records (A8).
    fn handle(&mut self, input: Input) {
        if self.shared.log_state().admits(&input) {
            self.machine.handle(self.now(), input, &mut self.out);
        }
    }

    /// Starts a commit if the store is idle, and sends messages. Repeats this until no outputs are left, because disconnecting a
    /// slow client causes new outputs.
    fn finish_batch(&mut self) -> Result<(), StoreError> {
        loop {
            self.collect();
            self.commit();
            while let Some(done) = self.writer.try_done() {
                self.on_done(Some(done))?;
                self.collect();
                self.commit();
            }
            if self.out.send.is_empty() && self.out.events.is_empty() {
                return Ok(());
            }
            let mut send = std::mem::take(&mut self.out.send);
            let events = std::mem::take(&mut self.out.events);
            let may_send = self.shared.log_state().may_send();
            for outgoing in send.drain(..).filter(|_| may_send) {
                match outgoing {
                    Outgoing::Client(client, reply) => self.send_to_client(client, reply),
                    Outgoing::Peer(peer, message) => self.send_to_peer(peer, &message),
                }
            }
            // Disconnecting a slow client may have caused further messages.
            send.shrink_to(KEPT_MAX);
            send.append(&mut self.out.send);
            self.out.send = send;
            for event in events {
                self.on_event(event);
            }
        }
    }

    fn send_to_peer(&self, peer: ReplicaId, message: &PeerMessage) {
        let Some((connection, _)) = self.peers.get(&peer) else {
            return;
        };
        let write = |bytes: &mut Vec<u8>| codec::encode_into(message, bytes);
        match connection.writer.try_send_with(write) {
            Ok(()) | Err(SendError::Ended) => {}
            Err(SendError::Full) => {
                let name = format!("peer {peer}");
                let why = "its queue is full; dropped messages are repeated later";
                let key = self.key_of(peer);
                self.shared
                    .event_log
                    .record(EventKind::TooSlow, key, &name, &why);
            }
            Err(error) => tracing::error!("cannot send a message to peer {peer}: {error}"),
        }
    }

    fn on_event(&self, event: Event) {
        let event_log = &self.shared.event_log;
        match event {
            Event::Forged { by, what } => {
                let (key, who) = self.name(by);
                event_log.record(EventKind::Forged, key, &who, &what);
            }
            Event::Refused { by, why } => {
                let (key, who) = self.name(by);
                event_log.record(EventKind::RequestRefused, key, &who, &why);
            }
            Event::Equivocation(evidence) => {
                let key = evidence.accused();
                let (who, why) = match self.shared.configuration().replica_of(&key) {
                    Some(replica) => (
                        format!("replica {replica}"),
                        "it signed two conflicting statements: `bts evidence` saves them",
                    ),
                    None => (
                        format!("client ({key})"),
                        "it signed two different tuples under one id",
                    ),
                };
                event_log.record(EventKind::Contradicted, key, &who, &why);
            }
        }
    }

    fn name(&self, principal: Principal) -> (PublicKey, String) {
        match principal {
            Principal::Client(client) => {
                let connection = self.clients.get(&client);
                let name = connection.map_or("(gone)", |connection| &connection.name);
                (client.key, format!("client {name} ({client})"))
            }
            Principal::Replica(replica) => (self.key_of(replica), format!("peer {replica}")),
        }
    }

    fn key_of(&self, replica: ReplicaId) -> PublicKey {
        let key = self.shared.configuration().key_of(replica);
        key.unwrap_or(PublicKey([0; 32]))
    }

    fn now(&self) -> Time {
        let micros = self.started.elapsed().as_micros();
        Time::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    fn wake_at(&self) -> Instant {
        let latest = match &self.shortage {
            Some(shortage) => shortage.look_at,
            None => Instant::now() + SLEEP_MAX,
        };
        let deadline = self.machine.deadline().filter(|_| self.takes_part());
        deadline.map_or(latest, |(deadline, _why)| {
            let after = Duration::from_micros(deadline.as_micros());
            self.started
                .checked_add(after)
                .unwrap_or(latest)
                .min(latest)
        })
    }
}

fn is_current<K: Ord>(
    connections: &BTreeMap<K, Connection>,
    whose: &K,
    connection: ConnectionId,
) -> bool {
    connections
        .get(whose)
        .is_some_and(|current| current.id == connection)
}

#[cfg(test)]
pub(crate) mod tests;
