//! A simulated disk: the durable state of a replica. After a restart, any of the obsolete records
//! may be deleted.

use std::collections::BTreeSet;

use bts_core::ids::{Incarnation, Lsn, ReplicaId, RunId};
use bts_core::peer_wals::{KnownWal, Peers, ReportedWal, WalHistory};
use bts_core::quorum::ClusterSize;
use bts_core::replica::{Input, Record};
use bts_core::supervisor::{Supervisor, WriteBatch};

use crate::kit::rng::Rng;

/// The write-ahead log (WAL) of a replica, and the states of its peers' WALs.
#[derive(Clone, Debug)]
pub struct Disk {
    wal: ReportedWal,
    is_accepted: bool,
    peers: Peers,
    records: Vec<(Lsn, Record)>,
    /// Pairs of record numbers. The second record is obsolete, and may be deleted when the first
    /// one is durable.
    obsolete: Vec<(Lsn, Lsn)>,
}

impl Disk {
    /// Creates an empty disk.
    pub fn new(incarnation: Incarnation) -> Self {
        Self {
            wal: ReportedWal {
                history: WalHistory::new(incarnation),
                run: RunId(0),
            },
            is_accepted: false,
            peers: Peers::new(),
            records: Vec::new(),
            obsolete: Vec::new(),
        }
    }

    /// Creates an empty disk whose WAL the peers have already accepted.
    pub fn settled(incarnation: Incarnation, peers: Peers) -> Self {
        Self {
            is_accepted: true,
            peers,
            ..Self::new(incarnation)
        }
    }

    pub fn incarnation(&self) -> Incarnation {
        self.wal.history.incarnation
    }

    pub fn wal(&self) -> &ReportedWal {
        &self.wal
    }

    /// Opens the log, as a replica does when it starts.
    pub(crate) fn begin_run(&mut self, run: RunId) {
        self.wal.run = run;
    }

    /// Returns whether enough peers have accepted the WAL.
    pub fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    /// Returns the supervisor of a replica that starts with this disk.
    pub(crate) fn supervisor(&self, size: ClusterSize, me: ReplicaId) -> Supervisor<()> {
        Supervisor::new(
            size,
            me,
            self.peers.clone(),
            self.is_accepted,
            self.wal.clone(),
        )
    }

    /// Returns the supervisor of a replica that all known peers have already accepted.
    pub(crate) fn settled_supervisor(&self, size: ClusterSize, me: ReplicaId) -> Supervisor<()> {
        let mut supervisor = self.supervisor(size, me);
        for peer in self.peers.keys() {
            supervisor.on_input(Input::PeerConnected(*peer, 0));
            supervisor.on_input(Input::PeerDisconnected(*peer));
        }
        while supervisor.next_action().is_some() {}
        supervisor
    }

    /// Returns the stored states of the peers' WALs.
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Returns the number of the last record.
    pub fn position(&self) -> Lsn {
        self.records.last().map_or(Lsn(0), |(lsn, _)| *lsn)
    }

    pub fn durable(&self) -> &[(Lsn, Record)] {
        &self.records
    }

    /// Returns the records without their numbers.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        self.records.iter().map(|(_, record)| record.clone())
    }

    /// Returns a copy, as a backup program would make it.
    pub fn copy(&self) -> Self {
        let mut copy = self.clone();
        copy.cut_power(Vec::new());
        copy
    }

    /// Stores a batch, but ignores its list of obsolete records: see [`Self::mark_obsolete`].
    pub fn store(&mut self, batch: WriteBatch) {
        self.append(batch.records);
        let last = self.position();
        self.wal
            .history
            .extend(self.wal.run, last, &batch.witnesses);
        self.store_peers(batch.peers);
        self.is_accepted |= batch.accepted;
    }

    pub fn append(&mut self, records: Vec<(Lsn, Record)>) {
        for (lsn, record) in records {
            assert!(self.position() < lsn, "{lsn} after {}", self.position());
            self.records.push((lsn, record));
            self.wal.history.extend(self.wal.run, lsn, &[]);
        }
    }

    /// Stores the states of the peers' WALs, unless newer ones are stored.
    pub fn store_peers(&mut self, peers: Option<Peers>) {
        for (peer, known) in peers.into_iter().flatten() {
            let before = self.peers.get(&peer);
            if before.is_none_or(|before| before.position <= known.position) {
                self.peers.insert(peer, known);
            }
        }
    }

    /// Allows [`Self::clean`] to delete these records once the record `after` is durable. That
    /// record need not end a batch, because a part of a batch may survive a power failure.
    pub fn mark_obsolete(&mut self, obsolete: &[Lsn], after: Lsn) {
        let pairs = obsolete.iter().map(|obsolete| (after, *obsolete));
        self.obsolete.extend(pairs);
    }

    /// Clears the stored positions up to which the WALs of the peers were durable.
    pub fn clear_positions(&mut self) {
        for known in self.peers.values_mut() {
            *known = KnownWal {
                incarnation: known.incarnation,
                ..KnownWal::default()
            };
        }
    }

    /// Simulates a power failure. Of the unsynced records, only `surviving` reach the disk.
    pub fn cut_power(&mut self, surviving: Vec<(Lsn, Record)>) {
        self.append(surviving);
        let last = self.position();
        self.obsolete.retain(|(after, _)| *after <= last);
    }

    /// Deletes a random subset of the obsolete records, and returns how many it deleted. The last
    /// record stays, because record numbers must rise.
    pub fn clean(&mut self, rng: &mut Rng) -> usize {
        let last = self.position();
        let mut kept: BTreeSet<_> = self.records.iter().map(|(lsn, _)| *lsn).collect();
        let before = kept.len();
        let share = rng.below(1001);
        self.obsolete.retain(|(_, obsolete)| {
            let is_deleted = *obsolete != last && rng.chance(share);
            !(is_deleted && kept.remove(obsolete))
        });
        self.records.retain(|(lsn, _)| kept.contains(lsn));
        before - kept.len()
    }
}
