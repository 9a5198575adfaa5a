//! Whole data directories, which an operator can copy, swap and lose.

use std::collections::BTreeMap;

use bts_core::configuration::Configuration;
use bts_core::ids::{Incarnation, ReplicaId};
use bts_core::peer_wals::{Peers, WalHistory, WalView};
use bts_core::reconfiguration::{FileName, LogState, LogSummary, LogWriter};
use bts_test_signing::archives::{MemoryDirectory, MemoryFiles};

use super::host::{LogOrigin, decode};
use crate::sim::environment::disk::Disk;
use crate::sim::world::World;

/// A data directory that no process uses.
#[derive(Clone, Debug)]
pub(crate) struct DataDir {
    pub(crate) disk: Disk,
    pub(crate) origin: LogOrigin,
    pub(crate) files: BTreeMap<FileName, Vec<u8>>,
    pub(crate) archives: MemoryFiles,
    pub(crate) copied_at_ms: u64,
}

impl DataDir {
    pub(crate) fn empty(origin: LogOrigin, incarnation: Incarnation) -> Self {
        Self {
            disk: Disk::new(incarnation),
            origin,
            files: BTreeMap::new(),
            archives: MemoryFiles::default(),
            copied_at_ms: 0,
        }
    }
}

impl World {
    pub(crate) fn copy_data_dir(&self, id: ReplicaId) -> DataDir {
        let node = &self.replicas[&id];
        DataDir {
            disk: node.disk.copy(),
            origin: node.host.origin.clone(),
            files: node.host.files.clone(),
            archives: node.host.archives.clone(),
            copied_at_ms: self.now_us() / 1000,
        }
    }

    /// Stops a replica, and gives it this directory for its next start. Returns the earlier one.
    pub(crate) fn mount(&mut self, id: ReplicaId, dir: DataDir) -> DataDir {
        self.crash_replica(id);
        let earlier = self.copy_data_dir(id);
        let node = self.node(id);
        node.disk = dir.disk;
        node.host.origin = dir.origin;
        node.host.files = dir.files;
        node.host.archives = dir.archives;
        earlier
    }

    /// Returns a directory as a rescue reads it.
    pub(crate) fn open_for_rescue(&self, dir: &DataDir) -> MemoryDirectory {
        let transitions = dir.files.range(..FileName::Status);
        MemoryDirectory {
            transitions: transitions.map(|(_, bytes)| decode(bytes)).collect(),
            log: match self.log_state(&dir.origin, &dir.disk, dir.copied_at_ms) {
                LogState::Begun(log) => Some(*log),
                LogState::Missing | LogState::Prepared(_) => None,
            },
            is_damaged: false,
            dissents: dir.files.contains_key(&FileName::Dissent),
            records: dir.disk.records().collect(),
            archives: dir.archives.clone(),
        }
    }

    pub(crate) fn log_state(
        &self,
        origin: &LogOrigin,
        disk: &Disk,
        written_at_ms: u64,
    ) -> LogState {
        let (key, began) = match origin {
            LogOrigin::Missing => return LogState::Missing,
            LogOrigin::Prepared(purpose) => return LogState::Prepared(*purpose),
            LogOrigin::Begun(key, began) => (*key, began),
        };
        let writer = LogWriter {
            key,
            context: *began.signing_context(),
            terms: (began.number(), began.terms()),
            wal: self.history_by_place(began, disk),
            written_at_ms,
            is_accepted: disk.is_accepted(),
            peers: self.by_place(began, disk.peers()),
        };
        LogState::Begun(Box::new(LogSummary {
            generation: began.initial_generation(),
            writer: Some(writer),
        }))
    }

    /// Returns what a running replica knows about the logs. A Byzantine one pretends to have lost
    /// its own.
    pub(crate) fn wal_view(&self, id: ReplicaId) -> Option<WalView> {
        let node = &self.replicas[&id];
        let current = node.host.serves.as_ref()?;
        let generation = current.initial_generation();
        let Some(supervisor) = &node.supervisor else {
            return Some(WalView {
                generation,
                own: WalHistory::default(),
                peers: Peers::new(),
                lost: Vec::new(),
            });
        };
        let view = supervisor.wal_view(generation);
        Some(WalView {
            own: self.history_by_place(current, &node.disk),
            peers: self.by_place(current, &view.peers),
            lost: view
                .lost
                .iter()
                .filter_map(|peer| self.place_of(current, *peer))
                .collect(),
            ..view
        })
    }

    /// Returns the history of a log, with its witnesses named by their places.
    pub(crate) fn history_by_place(&self, within: &Configuration, disk: &Disk) -> WalHistory {
        let history = &disk.wal().history;
        let members = self.members(within).into_iter();
        WalHistory {
            witnessed: members.map(|id| history.end(id).witnessed).collect(),
            ..history.clone()
        }
    }

    /// Simulated supervisors name their peers by key numbers.
    fn by_place(&self, within: &Configuration, peers: &Peers) -> Peers {
        let known = peers.iter();
        known
            .filter_map(|(peer, wal)| Some((self.place_of(within, *peer)?, *wal)))
            .collect()
    }
}
