//! Commits of the driver, and what it does if the disk is full.

use std::time::Duration;

use bts_core::ids::{Lsn, ReplicaId};
use bts_core::peer_wals::{WalAcceptance, WalState};
use bts_core::replica::{Input, Options, Outputs, Room, Unreplayable};
use bts_core::time::Time;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Driver, WAITING_MAX};
use crate::handshake::WalPositions;
use crate::monitor::Phase;
use crate::shared::LOG_REJECTED;
use crate::state_machine::{Start, StateMachine};
use crate::store::{Commit, Store, StoreError};
use crate::writer::{Done, Writer};

/// Maximum number of bytes of records that wait for the store. Above it, the driver takes nothing from the inbox.
const WAITING_BYTES_MAX: usize = 4 << 20;
/// How often the driver checks for free space while the disk is full.
const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// How often the replica stores how far the write-ahead logs of its peers are durable.
const POSITIONS_INTERVAL: Duration = Duration::from_secs(1);

/// Restores the state machine from the log.
pub(crate) struct MachineFactory<S, F> {
    options: Options,
    make: F,
    start_writer: fn(S) -> std::io::Result<Writer<S>>,
}

/// A commit in progress.
#[derive(Debug)]
pub(super) struct PendingCommit {
    pub(super) began: Instant,
    has_peers: bool,
    has_acceptance: bool,
    requests: Vec<PositionsRequest>,
}

/// A new connection to or from a peer. It waits until the positions of all peers' logs are stored.
#[derive(Debug)]
pub(super) struct PositionsRequest {
    pub(super) peer: ReplicaId,
    pub(super) answer: oneshot::Sender<WalPositions>,
}

/// A period in which the store has too little room.
#[derive(Debug)]
pub(super) struct Shortage {
    since: Instant,
    /// When to check for free space again.
    pub(super) look_at: Instant,
    /// Whether nothing can be stored. Otherwise, only the reserve is left.
    is_total: bool,
}

impl<S: Store, F> MachineFactory<S, F> {
    /// `make` creates a machine from its log, and `start_writer` starts the writer of a store.
    pub(crate) fn new(
        options: Options,
        make: F,
        start_writer: fn(S) -> std::io::Result<Writer<S>>,
    ) -> Self {
        Self {
            options,
            make,
            start_writer,
        }
    }

    /// Restores the machine from the store. Returns it with the number of its last record.
    pub(super) fn make<M>(
        &mut self,
        store: &mut S,
        now: Time,
        out: &mut Outputs,
    ) -> Result<(M, Lsn), StoreError>
    where
        F: FnMut(Start<'_>) -> Result<M, Unreplayable>,
    {
        let Self { options, make, .. } = self;
        // Absence checks are lost in a restart. The new run number distinguishes those of different runs (B3).
        options.run = rand::random();
        let (mut made, mut last) = (None, Lsn(0));
        let began = Instant::now();
        let count = store.replay(&mut |log| {
            let mut log = log.inspect(|(lsn, _)| last = *lsn);
            made = Some(make(Start {
                options: options.clone(),
                now,
                log: &mut log,
                out: &mut *out,
            }));
        })?;
        if count > 0 {
            tracing::info!(
                "replayed {count} records of the write-ahead log in {:.1?}",
                began.elapsed()
            );
        }
        match made {
            Some(Ok(machine)) => Ok((machine, last)),
            Some(Err(why)) => Err(store.unreplayable(why)),
            None => unreachable!("a store that is replayed calls back"),
        }
    }

    pub(super) fn start_writer(&self, store: S) -> Result<Writer<S>, StoreError> {
        (self.start_writer)(store).map_err(|error| {
            StoreError::Other(format!(
                "cannot start the thread that writes the write-ahead log: {error}"
            ))
        })
    }
}

impl<M: StateMachine, S: Store, F> Driver<M, S, F>
where
    F: FnMut(Start<'_>) -> Result<M, Unreplayable>,
{
    /// Adds the machine's records to the next commit.
    pub(super) fn collect(&mut self) {
        self.next_commit.add(&mut self.out.records);
        self.next_commit.obsolete.append(&mut self.out.obsolete);
    }

    /// Begins a commit, if there is something to commit and nothing under way.
    pub(super) fn commit(&mut self) {
        if self.has_stopped_storing() {
            return;
        }
        self.note_positions();
        if self.writer.is_busy() || self.next_commit.is_idle() {
            return;
        }
        let commit = std::mem::take(&mut self.next_commit);
        self.pending = Some(PendingCommit {
            began: Instant::now(),
            has_peers: commit.peers.is_some(),
            has_acceptance: commit.accepted,
            requests: std::mem::take(&mut self.positions_requests),
        });
        self.writer.commit(commit);
    }

    /// Returns whether nothing can be stored at present.
    pub(super) fn has_stopped_storing(&self) -> bool {
        let shortage = self.shortage.as_ref();
        shortage.is_some_and(|shortage| shortage.is_total)
    }

    /// Returns whether the driver may take more from the inbox. New entries may use some of the disk's reserve before the replica
    /// begins to refuse them. This limit also bounds that amount.
    pub(super) fn takes_more(&self) -> bool {
        self.next_commit.records.len() < WAITING_MAX && self.next_commit.bytes < WAITING_BYTES_MAX
    }

    /// Stores how far the logs of the peers are durable. So this replica recognizes an older copy of a peer's log even after its
    /// own restart (A8). No timer is needed, because anti-entropy wakes the driver more often.
    fn note_positions(&mut self) {
        if self.positions_noted.elapsed() < POSITIONS_INTERVAL {
            return;
        }
        self.positions_noted = Instant::now();
        if let Some(peers) = self.shared.handshake.take_peer_changes() {
            self.next_commit.peers = Some(peers);
        }
    }

    pub(super) fn on_done(&mut self, done: Option<Done<S>>) -> Result<(), StoreError> {
        match done {
            Some(Done::Committed(last, room, usage)) => {
                self.observed.usage = usage;
                self.on_committed(last);
                self.on_room(room);
            }
            Some(Done::Failed(store, error @ StoreError::Full { .. })) => {
                return self.stop_storing(store, &error);
            }
            Some(Done::Failed(_, error)) => return Err(error),
            Some(Done::Room(Ok(room))) => self.resume_storing(room),
            Some(Done::Room(Err(error))) => {
                tracing::debug!("the disk is still full: {error}");
                self.look_later();
            }
            Some(Done::Ended(_)) | None => {
                let what = "the thread that writes the write-ahead log has panicked";
                return Err(StoreError::Other(what.into()));
            }
        }
        Ok(())
    }

    fn on_committed(&mut self, last: Option<Lsn>) {
        if let Some(last) = last.filter(|last| *last > self.position) {
            self.position = last;
            self.handle(Input::Synced(last));
        }
        let Some(pending) = self.pending.take() else {
            return;
        };
        self.observed.monitor.on_commit(pending.began.elapsed());
        if pending.has_acceptance {
            tracing::info!(
                "enough peers have accepted the new write-ahead log: this replica starts to vote and to serve clients"
            );
            self.update_acceptance(WalAcceptance::on_stored);
        }
        for request in pending.requests {
            self.answer(request);
        }
    }

    /// Answers a new connection once the positions of all peers' logs are stored, because the peer relies on that.
    pub(super) fn on_positions_request(&mut self, request: PositionsRequest) {
        if let Some(peers) = self.shared.handshake.take_peer_changes() {
            self.next_commit.peers = Some(peers);
        }
        if self.next_commit.peers.is_some() {
            if self.has_stopped_storing() {
                // Nothing can be stored at present. Dropping the request ends the connection, and the side that dialed tries
                // again.
                return;
            }
            return self.positions_requests.push(request);
        }
        match &mut self.pending {
            Some(pending) if pending.has_peers => pending.requests.push(request),
            Some(_) | None => self.answer(request),
        }
    }

    fn answer(&self, request: PositionsRequest) {
        let positions = WalPositions {
            stream_next: self.machine.stream_next(request.peer),
            position: self.position,
        };
        // The connection may have ended.
        let _ = request.answer.send(positions);
    }

    /// Changes whether the peers accept the log (A8). When enough peers accept it, the replica begins to take part. If `f+1`
    /// peers reject it, the replica serves nobody any more.
    pub(super) fn update_acceptance(&mut self, update: impl FnOnce(&mut WalAcceptance)) {
        let before = self.shared.log_state();
        self.shared.acceptance.send_modify(update);
        self.next_commit.accepted |= self.shared.acceptance.borrow().must_store();
        match self.shared.log_state() {
            now if now == before => {}
            WalState::Pending => {}
            WalState::Accepted => self.announce_peers(),
            WalState::Rejected => self.end_service(),
        }
    }

    fn end_service(&mut self) {
        tracing::error!(
            "THIS REPLICA HAS LOST RECORDS: {} peers say that its write-ahead log is missing or an older copy. It may have \
             lost votes, so it no longer votes or serves clients. See `When a replica has lost \
             records` in docs/operations.md",
            self.shared.configuration().size().weak_quorum()
        );
        self.next_commit.accepted = false;
        self.disconnect_clients(LOG_REJECTED);
    }

    fn disconnect_clients(&mut self, why: &str) {
        for client in self.clients.keys().copied().collect::<Vec<_>>() {
            if let Some(connection) = self.drop_client(&client) {
                connection.closer.close(why);
            }
        }
    }

    /// Tells the machine which peers are connected.
    fn announce_peers(&mut self) {
        let peers = self.peers.iter();
        let peers: Vec<_> = peers.map(|(peer, (_, next))| (*peer, *next)).collect();
        for (peer, next) in peers {
            self.handle(Input::PeerConnected(peer, next));
        }
    }

    /// Reacts to a full disk. Restores the machine from the durable records, since the others are lost. It then only
    /// answers reads.
    fn stop_storing(&mut self, mut store: S, error: &StoreError) -> Result<(), StoreError> {
        tracing::error!(
            "{error}. Until there is room, this replica stores nothing: it does not vote, and only answers reads"
        );
        let cluster = &self.shared.settings.cluster;
        self.observed.monitor.enter(cluster, Phase::Replaying);
        self.next_commit = Commit::default();
        self.pending = None;
        self.positions_requests.clear();
        self.shared.handshake.on_store_failed();
        self.out = Outputs::default();
        let (now, mut out) = (self.now(), Outputs::default());
        let (machine, position) = self.factory.make(&mut store, now, &mut out)?;
        (self.machine, self.position, self.out) = (machine, position, out);
        self.writer = self.factory.start_writer(store)?;
        self.begin_shortage(true);
        self.handle(Input::Room(Room::Nothing(error.to_string())));
        // The blocked operations and watches are lost, and clients repeat these only on a new connection.
        self.disconnect_clients("the disk of this replica is full: connect again");
        self.announce_peers();
        Ok(())
    }

    fn begin_shortage(&mut self, is_total: bool) {
        let now = Instant::now();
        let since = self.shortage.as_ref().map_or(now, |before| before.since);
        self.shortage = Some(Shortage {
            since,
            look_at: now + LOOK_INTERVAL,
            is_total,
        });
    }

    fn look_later(&mut self) {
        if let Some(shortage) = &mut self.shortage {
            shortage.look_at = Instant::now() + LOOK_INTERVAL;
        }
    }

    /// Checks for free space. If the store still accepts commits, the next commit does this, and also frees space.
    pub(super) fn find_room(&mut self) {
        self.look_later();
        if !self.has_stopped_storing() {
            self.next_commit.frees_space = true;
        } else if !self.writer.is_busy() {
            self.writer.find_room();
        }
    }

    /// Continues after a time in which nothing could be stored.
    fn resume_storing(&mut self, room: Room) {
        self.begin_shortage(false);
        match room {
            Room::Enough => self.on_room(room),
            Room::Reserve(_) | Room::Nothing(_) => self.handle(Input::Room(room)),
        }
        // The failed commit may have stored that enough peers accept the log.
        self.next_commit.accepted |= self.shared.acceptance.borrow().must_store();
    }

    /// Notes how much room the store has.
    fn on_room(&mut self, room: Room) {
        match (&room, &self.shortage) {
            (Room::Enough, Some(shortage)) => {
                let after = shortage.since.elapsed();
                tracing::warn!("the disk has room again, after {after:.1?}");
                self.shortage = None;
            }
            (Room::Reserve(why) | Room::Nothing(why), None) => {
                tracing::error!("{why}. Until there is room, this replica refuses new tuples");
                self.begin_shortage(false);
            }
            (Room::Enough, None) | (Room::Reserve(_) | Room::Nothing(_), Some(_)) => return,
        }
        self.handle(Input::Room(room));
    }

    /// Commits the remaining records, and closes the store.
    pub(crate) async fn close(mut self) -> Result<(), StoreError> {
        loop {
            self.collect();
            self.commit();
            if !self.writer.is_busy() {
                break;
            }
            let done = self.writer.done().await;
            self.on_done(done)?;
        }
        match self.writer.end().await {
            Some(store) => store.close(),
            None => Ok(()),
        }
    }
}
