//! A simulated disk. Appended records become durable when a sync ends. Each sync covers the records that were appended before it
//! began. After a restart, any of the obsolete records may be gone.
//!
//! After a power failure, any prefix of the unsynced records may survive. That includes all states of the real store, in which
//! either all or nothing of the commit under way survives, and nothing after it (`bts-replica/src/store/tests/crash.rs`).

use std::collections::BTreeSet;

use bts_core::ids::{Incarnation, Lsn};
use bts_core::peer_wals::Peers;
use bts_core::quorum::ClusterSize;
use bts_core::replica::{Input, Record, Room};
use bts_core::supervisor::{Job, Supervisor};
use bts_core::time::Time;

use crate::kit::rng::Rng;

/// The log of a replica, and what it stores about itself and its peers.
#[derive(Clone, Debug)]
pub struct Disk {
    incarnation: Incarnation,
    is_accepted: bool,
    peers: Peers,
    /// The states of the peers' logs that the next sync makes durable.
    noted: Option<Peers>,
    appended: Vec<(Lsn, Record)>,
    durable: usize,
    syncing: Option<usize>,
    /// Pairs of records. The second one is obsolete, and may be deleted when the first one is durable.
    obsolete: Vec<(Lsn, Lsn)>,
}

impl Disk {
    /// Creates an empty disk.
    pub fn new(incarnation: Incarnation) -> Self {
        Self {
            incarnation,
            is_accepted: false,
            peers: Peers::new(),
            noted: None,
            appended: Vec::new(),
            durable: 0,
            syncing: None,
            obsolete: Vec::new(),
        }
    }

    /// Creates the disk of a replica that knows these peers, and that enough of them remember.
    pub fn settled(incarnation: Incarnation, peers: Peers) -> Self {
        Self {
            is_accepted: true,
            peers,
            ..Self::new(incarnation)
        }
    }

    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// Returns whether enough peers have accepted the log.
    pub fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    /// Returns the supervisor of a replica that starts with this disk.
    pub(super) fn supervisor(&self, size: ClusterSize) -> Supervisor<()> {
        Supervisor::new(size, self.peers.clone(), self.is_accepted, self.position())
    }

    /// Returns the supervisor of a replica that all known peers have already accepted.
    pub(super) fn settled_supervisor(&self, size: ClusterSize) -> Supervisor<()> {
        let mut supervisor = self.supervisor(size);
        for peer in self.peers.keys() {
            supervisor.on_input(Input::PeerConnected(*peer, 0));
            supervisor.on_input(Input::PeerGone(*peer));
        }
        while supervisor.next_action().is_some() {}
        supervisor
    }

    /// Completes the commits of a supervisor at once. They contain no records, because the simulator passes those to
    /// [`Self::append`]. `store_peers` is [`Self::remember`] or [`Self::note`].
    pub(super) fn commit(
        &mut self,
        supervisor: &mut Supervisor<()>,
        store_peers: fn(&mut Self, Peers),
    ) {
        while let Some(Job::Commit(commit)) = supervisor.next_job(Time::ZERO) {
            self.is_accepted |= commit.accepted;
            if let Some(peers) = commit.peers {
                store_peers(self, peers);
            }
            supervisor.on_committed(Time::ZERO, None, Room::Enough);
        }
    }

    /// Returns what is stored about the peers.
    pub fn peers(&self) -> &Peers {
        &self.peers
    }

    /// Stores at once what is known about the peers.
    pub fn remember(&mut self, peers: Peers) {
        for (peer, known) in peers {
            let known_before = self.peers.get(&peer);
            if known_before.is_none_or(|before| before.position <= known.position) {
                self.peers.insert(peer, known);
            }
        }
    }

    /// Stores with the next sync what is known about the peers.
    pub fn note(&mut self, peers: Peers) {
        self.noted = Some(peers);
    }

    /// Forgets how far the logs of the peers were durable.
    pub fn forget_positions(&mut self) {
        self.noted = None;
        self.peers
            .values_mut()
            .for_each(|known| known.position = Lsn(0));
    }

    /// Returns the number of the last durable record.
    pub fn position(&self) -> Lsn {
        let last = self.durable().last();
        last.map_or(Lsn(0), |(lsn, _)| *lsn)
    }

    /// Returns a copy, which has only the durable records.
    pub fn copy(&self) -> Self {
        let mut copy = self.clone();
        copy.lose_unsynced(0);
        copy
    }

    /// Appends records, and notes which ones are obsolete. Returns whether a sync has begun.
    pub fn append(&mut self, records: Vec<(Lsn, Record)>, obsolete: Vec<Lsn>) -> bool {
        for (lsn, _) in &records {
            let last = self.appended.last().map(|(last, _)| *last);
            assert!(last.is_none_or(|last| last < *lsn), "{lsn} after {last:?}");
        }
        self.appended.extend(records);
        let last = self.last();
        let obsolete = obsolete.into_iter().map(|obsolete| (last, obsolete));
        self.obsolete.extend(obsolete);
        self.start_sync()
    }

    /// Ends a sync. Returns the last durable record, and whether the next sync has begun.
    pub fn synced(&mut self) -> (Option<Lsn>, bool) {
        if let Some(noted) = self.syncing.and_then(|_| self.noted.take()) {
            self.remember(noted);
        }
        self.durable = self.syncing.take().unwrap_or(self.durable);
        let last = self
            .durable
            .checked_sub(1)
            .map(|last| self.appended[last].0);
        (last, self.start_sync())
    }

    /// Simulates a power failure: only the first `kept` unsynced records survive.
    pub fn lose_unsynced(&mut self, kept: usize) {
        self.appended
            .truncate(self.durable.saturating_add(kept).min(self.appended.len()));
        self.durable = self.appended.len();
        (self.syncing, self.noted) = (None, None);
        let last = self.last();
        self.obsolete.retain(|(after, _)| *after <= last);
    }

    /// Deletes some of the obsolete records, and returns how many. The last record stays, because record numbers must rise.
    pub fn clean(&mut self, rng: &mut Rng) -> usize {
        assert_eq!(self.durable, self.appended.len(), "after a loss of power");
        let last = self.last();
        let mut there: BTreeSet<_> = self.appended.iter().map(|(lsn, _)| *lsn).collect();
        let before = there.len();
        let share = rng.below(1001);
        self.obsolete.retain(|(_, obsolete)| {
            let goes = *obsolete != last && rng.chance(share);
            !(goes && there.remove(obsolete))
        });
        self.appended.retain(|(lsn, _)| there.contains(lsn));
        self.durable = self.appended.len();
        before - there.len()
    }

    fn last(&self) -> Lsn {
        self.appended.last().map_or(Lsn(0), |(last, _)| *last)
    }

    /// Returns the number of unsynced records.
    pub fn unsynced(&self) -> usize {
        self.appended.len() - self.durable
    }

    pub fn unsynced_records(&self) -> &[(Lsn, Record)] {
        &self.appended[self.durable..]
    }

    pub fn durable(&self) -> &[(Lsn, Record)] {
        &self.appended[..self.durable]
    }

    /// Returns the durable records without their numbers.
    pub fn records(&self) -> impl Iterator<Item = Record> {
        self.durable().iter().map(|(_, record)| record.clone())
    }

    fn start_sync(&mut self) -> bool {
        let starts = self.syncing.is_none() && self.durable < self.appended.len();
        if starts {
            self.syncing = Some(self.appended.len());
        }
        starts
    }
}
