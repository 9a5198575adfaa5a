//! Runs the commits of the supervisors on the simulated disks. A commit with records takes the time of one sync, and others take
//! no time.
//!
//! The states of the peers' write-ahead logs do not wait for their own commit. The disk stores them when the running commit ends,
//! or at once for a handshake, because simulated handshakes take no time.

use bts_core::ids::{Lsn, ReplicaId};
use bts_core::replica::{Input, Outputs, Record, Room};
use bts_core::supervisor::{Commit, Job};
use bts_core::time::{Span, Time};

use super::events::Event;
use super::world::{ReplicaNode, World};

/// Minimum time between two writes of the positions of peers.
const SAVE_PEERS_INTERVAL: Span = Span::from_millis(100);

impl World {
    /// Begins the next commit of a replica, unless one is running.
    pub(super) fn start_commit(&mut self, id: ReplicaId) {
        while let Some(commit) = self.node(id).begin_commit() {
            if commit.records.is_empty() {
                self.node(id).end_commit();
            } else {
                let (least, most) = self.setup.sync_us;
                let at_us = self.now_us() + self.rng.between(least, most);
                self.plan(at_us, Event::Synced(id));
            }
        }
        self.node(id).store_acceptance_first();
    }

    /// Ends the running commit of a replica.
    pub(super) fn on_synced(&mut self, id: ReplicaId) {
        let node = self.node(id);
        let position = node.disk.position();
        if node.commit.is_some() {
            node.end_commit();
            self.run_supervisor(id);
        } else if position > Lsn(0) {
            // The event was planned before a crash or a stop. The replica must tolerate a repeated `Synced`.
            self.drive_replica(id, Input::Synced(position));
        }
    }
}

impl ReplicaNode {
    /// Passes the outputs of the replica through its supervisor. Faulty replicas have none, and store nothing.
    pub(super) fn append(&mut self, now: Time, out: &mut Outputs) {
        let Some(supervisor) = &mut self.supervisor else {
            return assert!(out.records.is_empty(), "records without a supervisor");
        };
        if !out.records.is_empty() {
            supervisor.save_peers(now, SAVE_PEERS_INTERVAL);
        }
        let running = self.commit.iter().flat_map(|commit| &commit.records);
        let unsynced = running.chain(&supervisor.next_commit().records);
        let last = unsynced.chain(&out.records).next_back();
        let last = last.map_or(self.disk.position(), |(lsn, _)| *lsn);
        self.disk.mark_obsolete(&out.obsolete, last);
        supervisor.append(out);
    }

    /// Stores what a handshake has changed in the states of the peers' write-ahead logs.
    pub(super) fn on_handshake(&mut self) {
        if let Some(supervisor) = &mut self.supervisor {
            let before = supervisor.next_commit().peers.clone();
            supervisor.on_handshake(());
            let after = supervisor.next_commit().peers.clone();
            if after != before {
                self.disk.store_peers(after);
            }
        }
    }

    /// Ends the running commit and the next one without storing them, and returns their records.
    pub(super) fn take_unsynced(&mut self) -> Vec<(Lsn, Record)> {
        let mut records = Vec::new();
        while let (Some(commit), Some(supervisor)) = (self.commit.take(), &mut self.supervisor) {
            records.extend(commit.records);
            supervisor.on_committed(Time::ZERO, None, Room::Enough);
            self.begin_commit();
        }
        records
    }

    /// Stores the acceptance of the write-ahead log at once, ahead of the running commit. Old seeds depend on this, although a
    /// real disk does not do it. The supervisor runs one job at a time, so it gets the unsynced records again.
    fn store_acceptance_first(&mut self) {
        let running = self.commit.as_mut().filter(|_| !self.disk.is_accepted());
        let (Some(running), Some(supervisor)) = (running, &mut self.supervisor) else {
            return;
        };
        let (mut first, mut again) = (Commit::default(), Outputs::default());
        let mut waiting = Outputs::default();
        (first.accepted, again.records) = (running.accepted, running.records.clone());
        supervisor.on_committed(Time::ZERO, None, Room::Enough);
        if let Some(Job::Commit(next)) = supervisor.next_job(Time::ZERO) {
            first.accepted |= next.accepted;
            running.peers = next.peers.or(running.peers.take());
            waiting.records = next.records;
            supervisor.on_committed(Time::ZERO, None, Room::Enough);
        }
        self.disk.store(first);
        supervisor.append(&mut again);
        supervisor.next_job(Time::ZERO);
        supervisor.append(&mut waiting);
    }

    fn begin_commit(&mut self) -> Option<&Commit> {
        // The supervisor needs the time only while the disk lacks room, and these disks never report that.
        match self.supervisor.as_mut()?.next_job(Time::ZERO)? {
            Job::Commit(commit) => Some(self.commit.insert(commit)),
            Job::FindRoom => unreachable!("no commit fails"),
        }
    }

    fn end_commit(&mut self) {
        if let (Some(commit), Some(supervisor)) = (self.commit.take(), &mut self.supervisor) {
            self.disk.store(commit);
            self.disk
                .store_peers(supervisor.next_commit().peers.clone());
            supervisor.on_committed(Time::ZERO, Some(self.disk.position()), Room::Enough);
        }
    }
}
