//! The driver: the event loop that passes inputs to the sans-I/O replica, stores the replica's
//! records, and sends its messages.
//!
//! The [`Supervisor`] decides which inputs the replica handles, and which operations the store
//! runs. Sending never blocks: the driver disconnects a client that does not read its replies. If a
//! peer's queue is full, the driver drops messages, because the protocol retransmits them.

mod observing;
mod replies;
mod spans;
mod storing;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{ClientId, PublicKey, ReplicaId};
use bts_core::message::PeerMessage;
use bts_core::peer_wals::WalVerdict;
use bts_core::precheck::Prechecked;
use bts_core::replica::{Event, Input, Outgoing, Outputs, Principal, RemainingTtls, Unreplayable};
use bts_core::replicator;
use bts_core::supervisor::{Action, Supervisor};
use bts_core::time::{Span, Time};
use bts_link::SendError;
use bts_link::cluster::Cluster;
use tokio::time::{Instant, sleep_until};

use crate::event_log::EventKind;
use crate::files::Files;
use crate::handshake::WalPositions;
use crate::monitor::Monitor;
use crate::shared::{Arrival, Connection, ConnectionId, PositionsRequest, STOPPED, Shared};
use crate::state_machine::{MachineFactory, Start, StateMachine};
use crate::store::{DurableLog, StoreError};
use crate::writer::Writer;

use observing::Observations;
pub(crate) use storing::Opened;

/// A replica ignores a peer for this time after each forged message. Only a faulty peer sends
/// forgeries, and verifying that peer's other messages would cost more than they are worth.
const MUTE_FOR: Duration = Duration::from_secs(1);
/// After handling inputs for this long, the driver flushes the outputs before it handles more
/// inputs.
const HANDLING_TIME_MAX: Duration = Duration::from_millis(2);
/// Maximum pause after a tick. A tick is measured as longer only if the host has stalled.
const TICK_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Capacity, in messages, that the buffer of outgoing messages keeps after they are sent.
const SEND_BUFFER_CAPACITY: usize = 1024;
/// Maximum time to sleep, so that adding times cannot overflow.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// Drives a state machine, and owns its store.
pub(crate) struct Driver<M, F> {
    shared: Arc<Shared>,
    factory: MachineFactory<F>,
    machine: M,
    supervisor: Supervisor<PositionsRequest>,
    writer: Writer,
    log: Option<Arc<DurableLog>>,
    /// Time 0 of the state machine. Advanced by the duration of each suspension.
    started: Instant,
    suspended_at: Option<Instant>,
    /// The earliest time for the next tick.
    next_tick: Instant,
    /// The last value of [`Input::Behind`].
    behind: Span,
    /// Measures how long inputs take. Tests replace it.
    clock: Box<dyn Fn() -> Duration + Send>,
    out: Outputs,
    clients: BTreeMap<ClientId, Connection>,
    peers: BTreeMap<ReplicaId, Connection>,
    /// Bytes of replies that were queued since the queue limits were checked.
    queue_check: replies::QueueCheck,
    observed: Observations,
    /// `None` only in tests.
    pub(crate) files: Option<Arc<Files>>,
    /// The lease timers of the previous generation. The timers are paused until the replica serves,
    /// because clients cannot renew leases earlier.
    pub(crate) paused_ttls: RemainingTtls,
}

impl<M: StateMachine, F> Driver<M, F>
where
    F: FnMut(Start<'_>) -> Result<M, Unreplayable>,
{
    /// Restores the state machine from the store, and starts a driver for it.
    pub(crate) fn start(
        shared: Arc<Shared>,
        opened: Opened,
        mut factory: MachineFactory<F>,
        monitor: Monitor,
    ) -> Result<Self, StoreError> {
        let (mut store, mut out) = (opened.store, Outputs::default());
        let (machine, _) = factory.make(&mut *store, Time::ZERO, &mut out)?;
        let started = Instant::now();
        let (size, id) = (shared.configuration().size(), shared.id);
        let mut supervisor =
            Supervisor::new(size, id, opened.peers, opened.is_accepted, opened.wal);
        supervisor.on_disk_measured(Time::ZERO, store.disk_state()?);
        Ok(Self {
            observed: Observations::new(monitor, store.usage()),
            writer: Writer::start(store)?,
            factory,
            machine,
            supervisor,
            log: opened.log,
            started,
            suspended_at: None,
            next_tick: started,
            behind: Span::default(),
            clock: Box::new(move || started.elapsed()),
            out,
            clients: BTreeMap::new(),
            peers: BTreeMap::new(),
            queue_check: replies::QueueCheck::default(),
            paused_ttls: RemainingTtls::default(),
            files: None,
            shared,
        })
    }

    /// Runs until the store fails for a reason other than a full disk. Cancel-safe.
    pub(crate) async fn run(&mut self) -> Result<!, StoreError> {
        let inbox = self.shared.inbox.clone();
        // The supervisor and a restored machine have outputs before any input arrives.
        self.execute_actions();
        self.flush_outputs()?;
        loop {
            let wake_at = self.wake_at().min(self.publish());
            let handled = tokio::select! {
                () = inbox.arrival(), if !self.supervisor.is_backlogged() => {
                    self.on_arrivals();
                    Ok(())
                }
                done = self.writer.done() => self.on_done(done),
                Ok(()) = self.observed.host.changed() => {
                    self.on_host_measured();
                    Ok(())
                }
                () = sleep_until(wake_at) => {
                    self.on_tick();
                    Ok(())
                }
            };
            handled.and_then(|()| self.flush_outputs())?;
            // The connections may share this thread, so a busy driver must let them run. If the
            // inbox is empty, the loop waits anyway, and yielding would only cost an additional
            // poll of the network.
            if !inbox.is_empty() {
                tokio::task::yield_now().await;
            }
        }
    }

    /// Switches to the next configuration after a light transition. At this point, the
    /// state machine has the final state of the previous generation. No later message is sent on a
    /// connection of that generation.
    pub(crate) fn continue_in(&mut self, next: &Cluster) {
        self.disconnect_clients(STOPPED);
        self.disconnect_peers();
        self.factory.options.configuration = Arc::clone(next.configuration());
        self.handle(Input::Reconfigured(Arc::clone(next.configuration())));
        let handshake = &self.shared.handshake;
        handshake.send_modify(|handshake| handshake.cluster = next.clone());
    }

    pub(crate) fn machine(&self) -> &M {
        &self.machine
    }

    /// Runs the timers and the background work of the state machine. The next tick is delayed by
    /// the duration of this tick, so that at least half of the time remains for the inbox.
    fn on_tick(&mut self) {
        self.report_backlog();
        let began = (self.clock)();
        self.handle(Input::Tick);
        let took = (self.clock)().saturating_sub(began);
        self.observed.busy += took;
        self.next_tick = Instant::now() + took.min(TICK_PAUSE_MAX);
    }

    /// Handles items from the inbox until `HANDLING_TIME_MAX` has passed, and charges the time of
    /// each input to its sender.
    fn on_arrivals(&mut self) {
        self.shared.threads.on_waiting(self.shared.inbox.len());
        self.report_backlog();
        let began = (self.clock)();
        let mut now = began;
        while now.saturating_sub(began) < HANDLING_TIME_MAX
            && let Some((sender, arrival)) = self.shared.inbox.pop()
        {
            self.on_arrival(arrival);
            let before = std::mem::replace(&mut now, (self.clock)());
            let took = now.saturating_sub(before);
            self.shared.inbox.charge(sender, took);
        }
        self.observed.busy += now.saturating_sub(began);
    }

    /// Tells the state machine the queueing delay of the messages of `f+1` peers, in whole
    /// milliseconds.
    fn report_backlog(&mut self) {
        let peers = self.shared.configuration().size().weak_quorum();
        let millis = self.shared.inbox.waiting_time(peers).as_millis();
        let behind = Span::from_millis(u64::try_from(millis).unwrap_or(u64::MAX));
        if std::mem::replace(&mut self.behind, behind) != behind {
            self.handle(Input::Behind(behind));
        }
    }

    fn on_arrival(&mut self, arrival: Arrival) {
        match arrival {
            Arrival::ClientOpened(_, connection) | Arrival::PeerOpened(_, connection, _)
                if connection.generation != self.shared.handshake.borrow().generation() =>
            {
                connection.closer.close(STOPPED);
            }
            Arrival::ClientOpened(client, connection) => self.on_client_opened(client, connection),
            Arrival::Client(client, id, request, prechecked) => {
                if is_current(&self.clients, &client, id) {
                    self.observed.on_request(client, &request);
                    self.handle_prechecked(prechecked, Input::Client(client, request));
                }
            }
            Arrival::ClientClosed(client, id) => {
                if is_current(&self.clients, &client, id) {
                    self.drop_client(&client);
                }
            }
            Arrival::PeerOpened(peer, connection, stream_next) => {
                self.on_peer_opened(peer, connection, stream_next);
            }
            Arrival::PeerClosed(peer, id) => {
                if is_current(&self.peers, &peer, id) {
                    self.drop_peer(peer);
                }
            }
            Arrival::Peer(
                peer,
                PeerMessage::Clock {
                    now_ms,
                    your_lead_ms,
                },
                _,
            ) => self.observed.on_clock(peer, now_ms, your_lead_ms),
            Arrival::Peer(peer, ..) if self.shared.is_muted(peer) => {}
            Arrival::Peer(peer, message, prechecked) => {
                self.handle_prechecked(prechecked, Input::Peer(peer, message));
            }
            Arrival::WalReported(peer, reported, answer) => {
                let checked = self.supervisor.check_peer(peer, &reported);
                self.publish_wals();
                // The connection may have ended.
                let _ = answer.send(checked);
            }
            Arrival::PositionsRequest(request) => self.supervisor.on_handshake(request),
            Arrival::WalRejected(peer) => self.supervisor.on_rejected(peer),
        }
        self.execute_actions();
    }

    /// Replaces the connection of a session by a newer connection. This cancels the old
    /// connection's absence checks and waiters.
    fn on_client_opened(&mut self, client: ClientId, connection: Connection) {
        if let Some(old) = self.drop_client(&client) {
            old.closer.close("your session opened a newer connection");
        }
        // The peers may have rejected the write-ahead log since the client was admitted.
        if !self.is_participating() {
            return connection.closer.close(&self.shared.wal_rejected());
        }
        self.log_client(EventKind::Connected, &client, &connection);
        self.clients.insert(client, connection);
        self.handle(Input::ClientConnected(client));
    }

    fn drop_client(&mut self, client: &ClientId) -> Option<Connection> {
        let connection = self.clients.remove(client)?;
        self.log_client(EventKind::Disconnected, client, &connection);
        self.handle(Input::ClientDisconnected(*client));
        Some(connection)
    }

    fn disconnect_clients(&mut self, why: &str) {
        for client in self.clients.keys().copied().collect::<Vec<_>>() {
            if let Some(connection) = self.drop_client(&client) {
                connection.closer.close(why);
            }
        }
    }

    fn disconnect_peers(&mut self) {
        for peer in self.peers.keys().copied().collect::<Vec<_>>() {
            if let Some(connection) = self.drop_peer(peer) {
                connection.closer.close(STOPPED);
            }
        }
    }

    fn on_peer_opened(&mut self, peer: ReplicaId, connection: Connection, stream_next: u64) {
        if let Some(old) = self.drop_peer(peer) {
            old.closer.close("you opened a newer connection");
        }
        self.peers.insert(peer, connection);
        self.log_peer(EventKind::Connected, peer);
        self.handle(Input::PeerConnected(peer, stream_next));
    }

    fn drop_peer(&mut self, peer: ReplicaId) -> Option<Connection> {
        let connection = self.peers.remove(&peer)?;
        self.log_peer(EventKind::Disconnected, peer);
        self.handle(Input::PeerDisconnected(peer));
        Some(connection)
    }

    fn log_client(&self, kind: EventKind, client: &ClientId, connection: &Connection) {
        let name = format!("client {}", connection.name);
        let session = format!("session {}", client.session);
        self.shared
            .event_log
            .record(kind, client.key, &name, &session);
    }

    fn log_peer(&self, kind: EventKind, peer: ReplicaId) {
        let size = self.shared.configuration().size();
        let (n, quorum) = (size.replicas(), size.quorum());
        let connected = self.peers.len() + 1;
        let state = if connected >= quorum {
            "a quorum"
        } else {
            "no quorum"
        };
        let why = format!(
            "{connected} of {n} replicas are connected, including this one: {state} (q = {quorum})"
        );
        let (key, name) = self.name(Principal::Replica(peer));
        self.shared.event_log.record(kind, key, &name, &why);
    }

    /// Returns whether the replica participates in the protocol, which requires that the peers
    /// accept its write-ahead log.
    fn is_participating(&self) -> bool {
        self.supervisor.wal_verdict() == WalVerdict::Accepted
    }

    /// Passes an input to the state machine. The supervisor withholds inputs until the peers accept
    /// the write-ahead log, because a replica that has lost records could vote twice.
    fn handle(&mut self, input: Input) {
        self.supervisor.on_input(input);
        self.execute_actions();
    }

    fn handle_prechecked(&mut self, prechecked: Option<Prechecked>, message: Input) {
        if let Some(prechecked) = prechecked {
            self.supervisor.on_input(Input::Prechecked(prechecked));
        }
        self.handle(message);
    }

    fn execute_actions(&mut self) {
        while let Some(action) = self.supervisor.next_action() {
            match action {
                Action::Deliver(input) => {
                    if let Input::Disk(disk) = &input {
                        self.observed.on_disk_state(disk);
                    }
                    self.machine.handle(self.now(), input, &mut self.out);
                }
                Action::Answer(PositionsRequest { peer, answer }, wal) => {
                    let stream_next = self.machine.stream_next(peer);
                    // The connection may have ended.
                    let _ = answer.send(WalPositions { stream_next, wal });
                }
                Action::Serve => {
                    tracing::info!(
                        "enough peers accepted the write-ahead log: this replica now votes and serves clients"
                    );
                    self.shared.wal_verdict.send_replace(WalVerdict::Accepted);
                    self.start_replicator();
                    self.begin_serving();
                }
                Action::Refuse => {
                    tracing::error!(
                        "THIS REPLICA HAS LOST RECORDS: {} peers report that its write-ahead log is missing or rolled back. It \
                         may have lost votes, so it no longer votes or serves clients. See `Repairing disks` in \
                         docs/recovering.md",
                        self.shared.configuration().size().weak_quorum()
                    );
                    self.shared.wal_verdict.send_replace(WalVerdict::Rejected);
                    self.observed
                        .monitor
                        .pauses
                        .send_modify(|pauses| pauses.end(0));
                    self.disconnect_clients(&self.shared.wal_rejected());
                }
            }
        }
    }

    /// Ends the pause, and only then starts the grace period of leases, because the grace period
    /// must outlast all attestations.
    fn begin_serving(&mut self) {
        let generation = self.shared.configuration().initial_generation();
        let log_bytes = self.observed.usage.bytes;
        self.observed.monitor.pauses.send_modify(|pauses| {
            pauses.on_serving(generation);
            pauses.end(log_bytes);
        });
        let ttls = std::mem::take(&mut self.paused_ttls);
        self.supervisor.on_input(Input::Serve(ttls));
    }

    /// Starts to write a batch if the store is idle, and sends messages. Repeats this until no
    /// outputs are left, because disconnecting a slow client causes new outputs.
    fn flush_outputs(&mut self) -> Result<(), StoreError> {
        loop {
            self.start_disk_op();
            while let Some(done) = self.writer.try_done() {
                self.on_done(Some(done))?;
                self.start_disk_op();
            }
            if self.out.send.is_empty() && self.out.events.is_empty() {
                return Ok(());
            }
            let mut send = std::mem::take(&mut self.out.send);
            let events = std::mem::take(&mut self.out.events);
            for outgoing in send.drain(..) {
                match outgoing {
                    Outgoing::Client(client, reply) => self.send_to_client(client, reply),
                    Outgoing::Peer(peer, message) => self.send_to_peer(peer, &message),
                }
            }
            // Disconnecting a slow client may have caused further messages.
            send.shrink_to(SEND_BUFFER_CAPACITY);
            send.append(&mut self.out.send);
            self.out.send = send;
            for event in events {
                self.on_event(event);
            }
        }
    }

    fn send_to_peer(&self, peer: ReplicaId, message: &PeerMessage) {
        let Some(connection) = self.peers.get(&peer) else {
            return;
        };
        let write = |bytes: &mut Vec<u8>| codec::encode_into(message, bytes);
        match connection.writer.try_send_with(write) {
            Ok(()) | Err(SendError::Ended) => {}
            Err(SendError::Full) => {
                let (key, name) = self.name(Principal::Replica(peer));
                let why = "its send queue is full; dropped messages are retransmitted later";
                self.shared
                    .event_log
                    .record(EventKind::TooSlow, key, &name, &why);
            }
            Err(error) => tracing::error!(
                "cannot send a message to peer {}: {error}",
                self.shared.name_of(peer)
            ),
        }
    }

    fn on_event(&mut self, event: Event) {
        let event_log = &self.shared.event_log;
        match event {
            Event::Forged { by, what } => {
                let (key, who) = self.name(by);
                event_log.record(EventKind::Forged, key, &who, &what);
                if let Principal::Replica(peer) = by {
                    self.shared.mute(peer, Instant::now() + MUTE_FOR);
                }
            }
            Event::AnchorChanged(entry, timeliness) => {
                if let Some(replica) = self.machine.replica() {
                    let anchors = replica.anchors_in(&entry);
                    self.tell_replicator(replicator::Input::Changed(anchors, timeliness));
                }
            }
            Event::Refused { by, why } => {
                let (key, who) = self.name(by);
                event_log.record(EventKind::RequestRefused, key, &who, &why);
            }
            Event::Equivocation(evidence) => {
                let key = evidence.accused();
                let (who, why) = match self.shared.configuration().replica_of(&key) {
                    Some(replica) => (
                        format!("replica {}", self.shared.name_of(replica)),
                        "it signed two conflicting statements: `bts cluster evidence` saves the proof",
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

    /// Passes all anchors of a newly restored state machine to the file replicator.
    fn start_replicator(&self) {
        if self.machine.lies_about_files() {
            self.files.iter().for_each(|files| files.begin_lying());
        } else if let Some(replica) = self.machine.replica() {
            let configuration = &self.factory.options.configuration;
            self.tell_replicator(replicator::Input::started(configuration, replica));
        }
    }

    fn tell_replicator(&self, input: replicator::Input) {
        if let Some(files) = &self.files {
            files.handle(input);
        }
    }

    fn name(&self, principal: Principal) -> (PublicKey, String) {
        match principal {
            Principal::Client(client) => {
                let connection = self.clients.get(&client);
                let name = connection.map_or("(disconnected)", |connection| &connection.name);
                (client.key, format!("client {name} ({client})"))
            }
            Principal::Replica(replica) => (
                self.key_of(replica),
                format!("peer {}", self.shared.name_of(replica)),
            ),
        }
    }

    fn key_of(&self, replica: ReplicaId) -> PublicKey {
        let key = self.shared.configuration().key_of(replica);
        key.unwrap_or(PublicKey([0; 32]))
    }

    fn now(&self) -> Time {
        let now = self.suspended_at.unwrap_or_else(Instant::now);
        let micros = (now - self.started).as_micros();
        Time::from_micros(u64::try_from(micros).unwrap_or(u64::MAX))
    }

    fn wake_at(&self) -> Instant {
        let machine = self.machine.deadline().filter(|_| self.is_participating());
        let deadlines = [machine.map(|(at, _why)| at), self.supervisor.deadline()];
        let instant = |at: Time| {
            self.started
                .checked_add(Duration::from_micros(at.as_micros()))
        };
        let instants = deadlines.into_iter().flatten().filter_map(instant);
        let due = instants.fold(Instant::now() + SLEEP_MAX, Instant::min);
        due.max(self.next_tick)
    }
}

fn is_current<K: Ord>(
    connections: &BTreeMap<K, Connection>,
    peer: &K,
    connection: ConnectionId,
) -> bool {
    connections
        .get(peer)
        .is_some_and(|current| current.id == connection)
}

#[cfg(test)]
pub(crate) mod tests;
