//! Writes the batches of the supervisors to the simulated disks. A batch with records takes the
//! time of one sync, and others take no time.
//!
//! The states of the peers' write-ahead logs do not wait for their own batch. The disk stores them
//! when the current batch ends, or at once for a handshake, because simulated handshakes take no
//! time.

use bts_core::ids::{Lsn, ReplicaId};
use bts_core::peer_wals::WalVerdict;
use bts_core::replica::{DiskState, Input, Outputs, Record};
use bts_core::replicator;
use bts_core::supervisor::{DiskOp, Supervisor};
use bts_core::time::{Span, Time};

use crate::kit::node::Node;
use crate::sim::environment::events::Event;
use crate::sim::world::{ReplicaNode, World};

/// Minimum time between two writes of the positions of peers, apart from handshakes.
const SAVE_PEERS_INTERVAL: Span = Span::from_millis(100);

impl World {
    /// Lets the writes of a replica fail for this many microseconds, as on a full disk.
    pub fn fail_writes(&mut self, id: ReplicaId, span_us: u64) {
        let until_us = self.now_us() + span_us;
        if let Some(node) = self.replicas.get_mut(&id) {
            node.full_until_us = until_us;
        }
    }

    /// Begins the next operation of a replica's disk, unless one is running.
    pub(crate) fn start_batch(&mut self, id: ReplicaId) {
        let now = Time::from_micros(self.now_us());
        while let Some(disk_op) = self.node(id).next_disk_op(now) {
            let DiskOp::Write(batch) = disk_op else {
                self.probe_disk(id);
                continue;
            };
            if self.node(id).batch.insert(batch).records.is_empty() {
                self.node(id).end_batch();
            } else {
                let (least, most) = self.setup.sync_us;
                let at_us = self.now_us() + self.rng.between(least, most);
                self.plan(at_us, Event::Synced(id));
            }
        }
    }

    /// Ends the current batch of a replica.
    pub(crate) fn on_synced(&mut self, id: ReplicaId) {
        let now_us = self.now_us();
        let node = self.node(id);
        let position = node.disk.position();
        if node.batch.is_some() && now_us < node.full_until_us {
            self.on_write_failed(id);
        } else if node.batch.is_some() {
            node.end_batch();
            let synced = replicator::Input::Synced(node.disk.position());
            self.tell_replicator(id, synced);
            self.run_supervisor(id);
        } else if position > Lsn(0) {
            // The event was planned before a crash or a stop. The replica must tolerate a repeated
            // `Synced`.
            self.drive_replica(id, Input::Synced(position));
        }
    }

    /// Drops the unsynced records, rebuilds the replica from its disk, and disconnects its clients,
    /// as the server does. The connections to its peers stay.
    fn on_write_failed(&mut self, id: ReplicaId) {
        self.trace(|| format!("{id} cannot write"));
        self.observer.coverage.mark("failed write");
        let (now, run) = (Time::from_micros(self.now_us()), self.rng.number());
        let node = self.node(id);
        let (Some(batch), Some(supervisor)) = (node.batch.take(), &mut node.supervisor) else {
            return;
        };
        let lost = [&batch.records[..], &supervisor.next_batch().records].concat();
        node.disk.cut_power(Vec::new());
        supervisor.on_restored(now, node.disk.position(), "full".into());
        if node.correct {
            self.observer.on_lost(id, &lost);
        }
        for link in self.network.links() {
            if matches!(link, (Node::Client(_), to) if to == Node::Replica(id)) {
                self.reset(link);
            }
        }
        if let Some(out) = self.replay(id, run) {
            if self.node(id).wal_verdict() == WalVerdict::Accepted {
                self.start_replicator(id);
            }
            self.carry_out(id, out);
        }
        self.run_supervisor(id);
        self.plan_probe(id);
    }

    /// Tells the supervisor whether writes succeed again.
    fn probe_disk(&mut self, id: ReplicaId) {
        let now_us = self.now_us();
        let node = self.node(id);
        let disk = (now_us >= node.full_until_us).then_some(DiskState::Normal);
        if let Some(supervisor) = &mut node.supervisor {
            supervisor.on_disk_probed(Time::from_micros(now_us), disk);
        }
        self.plan_probe(id);
    }

    fn plan_probe(&mut self, id: ReplicaId) {
        let now = Time::from_micros(self.now_us());
        let supervisor = self.node(id).supervisor.as_ref();
        if let Some(at) = supervisor.and_then(Supervisor::deadline) {
            self.after(at.since(now).as_micros(), move |world| {
                if world.is_alive(Node::Replica(id)) {
                    world.run_supervisor(id);
                }
            });
        }
    }
}

impl ReplicaNode {
    /// Passes the outputs of the replica through its supervisor. Byzantine replicas have no
    /// supervisor, and store nothing.
    pub(crate) fn append(&mut self, now: Time, out: &mut Outputs) {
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
    pub(crate) fn on_handshake(&mut self) {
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
    pub(crate) fn take_unsynced(&mut self) -> Vec<(Lsn, Record)> {
        let mut records = Vec::new();
        while let (Some(batch), Some(supervisor)) = (self.batch.take(), &mut self.supervisor) {
            records.extend(batch.records);
            supervisor.on_synced(Time::ZERO, None, DiskState::Normal);
            if let Some(DiskOp::Write(next)) = self.next_disk_op(Time::ZERO) {
                self.batch = Some(next);
            }
        }
        records
    }

    fn next_disk_op(&mut self, now: Time) -> Option<DiskOp> {
        self.supervisor.as_mut()?.next_disk_op(now)
    }

    fn end_batch(&mut self) {
        if let (Some(batch), Some(supervisor)) = (self.batch.take(), &mut self.supervisor) {
            self.disk.store(batch);
            self.disk.store_peers(supervisor.next_batch().peers.clone());
            supervisor.on_synced(Time::ZERO, Some(self.disk.position()), DiskState::Normal);
        }
    }
}
