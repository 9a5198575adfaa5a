//! Writes the batches of the supervisors to the simulated disks. A batch with records takes the time of one sync, and others take
//! no time.
//!
//! The states of the peers' write-ahead logs do not wait for their own batch. The disk stores them when the current batch ends, or
//! at once for a handshake, because simulated handshakes take no time.

use bts_core::ids::{Lsn, ReplicaId};
use bts_core::replica::{DiskState, Input, Outputs, Record};
use bts_core::supervisor::{Job, WriteBatch};
use bts_core::time::{Span, Time};

use super::events::Event;
use super::world::{ReplicaNode, World};

/// Minimum time between two writes of the positions of peers.
const SAVE_PEERS_INTERVAL: Span = Span::from_millis(100);

impl World {
    /// Begins to write the next batch of a replica, unless one is being written.
    pub(super) fn start_batch(&mut self, id: ReplicaId) {
        while let Some(batch) = self.node(id).begin_batch() {
            if batch.records.is_empty() {
                self.node(id).end_batch();
            } else {
                let (least, most) = self.setup.sync_us;
                let at_us = self.now_us() + self.rng.between(least, most);
                self.plan(at_us, Event::Synced(id));
            }
        }
    }

    /// Ends the current batch of a replica.
    pub(super) fn on_synced(&mut self, id: ReplicaId) {
        let node = self.node(id);
        let position = node.disk.position();
        if node.batch.is_some() {
            node.end_batch();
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
        let running = self.batch.iter().flat_map(|batch| &batch.records);
        let unsynced = running.chain(&supervisor.next_batch().records);
        let last = unsynced.chain(&out.records).next_back();
        let last = last.map_or(self.disk.position(), |(lsn, _)| *lsn);
        self.disk.mark_obsolete(&out.obsolete, last);
        supervisor.append(out);
    }

    /// Stores what a handshake has changed in the states of the peers' write-ahead logs.
    pub(super) fn on_handshake(&mut self) {
        if let Some(supervisor) = &mut self.supervisor {
            let before = supervisor.next_batch().peers.clone();
            supervisor.on_handshake(());
            let after = supervisor.next_batch().peers.clone();
            if after != before {
                self.disk.store_peers(after);
            }
        }
    }

    /// Ends the current batch and the next one without storing them, and returns their records.
    pub(super) fn take_unsynced(&mut self) -> Vec<(Lsn, Record)> {
        let mut records = Vec::new();
        while let (Some(batch), Some(supervisor)) = (self.batch.take(), &mut self.supervisor) {
            records.extend(batch.records);
            supervisor.on_synced(Time::ZERO, None, DiskState::Normal);
            self.begin_batch();
        }
        records
    }

    fn begin_batch(&mut self) -> Option<&WriteBatch> {
        // The supervisor needs the time only while the disk is low or full, and simulated writes never report that.
        match self.supervisor.as_mut()?.next_job(Time::ZERO)? {
            Job::Write(batch) => Some(self.batch.insert(batch)),
            Job::ProbeDisk => unreachable!("no write fails"),
        }
    }

    fn end_batch(&mut self) {
        if let (Some(batch), Some(supervisor)) = (self.batch.take(), &mut self.supervisor) {
            self.disk.store(batch);
            self.disk.store_peers(supervisor.next_batch().peers.clone());
            supervisor.on_synced(Time::ZERO, Some(self.disk.position()), DiskState::Normal);
        }
    }
}
