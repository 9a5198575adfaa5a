//! Rescues the cluster from copies of some disks, as if all hosts had just lost their power.
//!
//! * No disk of a correct replica counts as faulty or foreign.
//! * The result has each acknowledged entry that one of the disks holds, unless a take request or an expiry may have removed it.
//! * It has no entry whose decision one of the disks holds, unless it reports disputed entries.
//! * If it reports no doubts, the same holds for the disks that were not copied.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::ids::VersionId;
use bts_core::peer_wals::KnownWal;
use bts_core::reconfiguration::{
    DataDirectory, FileName, Finding, LogSummary, LogWriter, RescuedState, rescue,
};
use bts_core::replica::Record;
use bts_test_signing::archives::{MemoryDirectory, MemoryFiles};

use super::backups::take_in;
use super::change_check::entry_in;
use super::host::decode;
use super::world::{ReplicaNode, World};
use crate::kit::rng::Rng;

impl World {
    pub(super) fn check_rescue(&mut self) {
        // The check leaves the run as it is, so it has random numbers of its own.
        let mut rng = Rng::new(self.moment);
        let intact = self
            .replicas
            .values()
            .filter(|node| node.correct && !node.lost);
        let per_mille = rng.one_of([400, 950]);
        let chosen = intact.filter(|_| rng.chance(per_mille));
        let disks = Vec::from_iter(chosen.map(copy_of));
        if let Err(why) = self.rescue_from(&disks) {
            self.violation(format!("a rescue from {} disks {why}", disks.len()));
        }
    }

    fn rescue_from(&mut self, disks: &[MemoryDirectory]) -> Result<(), String> {
        let files = MemoryFiles::default();
        let directories = Vec::from_iter(disks.iter().map(|disk| disk as &dyn DataDirectory));
        let rescued =
            rescue(&self.first, &directories, &files).map_err(|why| format!("fails: {why}"))?;
        let is_wrong =
            |finding: &&Finding| matches!(finding, Finding::Invalid(_) | Finding::Unproven);
        if let Some(finding) = rescued.findings.iter().find(is_wrong) {
            return Err(format!("finds that one is {finding}"));
        }
        let store = self.configuration.initial_generation();
        let is_current = |state: &RescuedState| state.genesis.generation.first_recent == store;
        let Some(RescuedState {
            genesis, doubts, ..
        }) = rescued.state.filter(is_current)
        else {
            return Ok(());
        };
        let saved = Arc::new(self.configuration.after_checkpoint(Some(genesis)));
        let records = files.initial_records(&saved);
        let present = BTreeSet::from_iter(records.iter().filter_map(entry_in).map(|(_, id)| id));
        let Some(doubts) = doubts else {
            self.observer.coverage.mark("rescued from enough disks");
            let logged = self.logs_of(store).concat();
            return self
                .check_kept(&logged, &present)
                .and(check_taken(&logged, &present));
        };
        self.observer.coverage.mark("rescued from too few disks");
        let current = disks
            .iter()
            .filter(|disk| disk.log.as_ref().is_some_and(|log| log.generation == store));
        let logged = Vec::from_iter(current.flat_map(|disk| disk.records.clone()));
        if doubts.disputed == 0 {
            check_taken(&logged, &present)?;
        }
        self.check_kept(&logged, &present)
    }

    fn check_kept(&self, logged: &[Record], present: &BTreeSet<VersionId>) -> Result<(), String> {
        let may_be_taken = |id: &VersionId| {
            self.observer
                .takes()
                .any(|(_, seen)| seen.payload.id == *id)
        };
        let mut entries = logged.iter().filter_map(entry_in).map(|(_, id)| id);
        let lost = entries
            .find(|id| !present.contains(id) && self.is_acknowledged(id) && !may_be_taken(id));
        lost.map_or(Ok(()), |id| Err(format!("loses {id}")))
    }
}

fn check_taken(logged: &[Record], present: &BTreeSet<VersionId>) -> Result<(), String> {
    let decisions = logged
        .iter()
        .filter(|record| matches!(record, Record::Decided(_)));
    let revived = decisions
        .filter_map(take_in)
        .find(|take| present.contains(&take.id));
    revived.map_or(Ok(()), |take| Err(format!("revives {}", take.id)))
}

fn copy_of(node: &ReplicaNode) -> MemoryDirectory {
    let ReplicaNode { disk, host, .. } = node;
    let configuration = host.reconfigurer.configuration();
    let is_member = configuration.replica_of(&host.key).is_some();
    let writer = LogWriter {
        key: host.key,
        context: *configuration.signing_context(),
        wal: KnownWal {
            incarnation: disk.incarnation(),
            position: disk.position(),
        },
        is_accepted: disk.is_accepted(),
        peers: disk.peers().clone(),
    };
    let is_current = is_member && configuration.initial_generation() == host.newest_store;
    let log = LogSummary {
        generation: host.newest_store,
        // The simulated disk does not remember an earlier configuration.
        writer: is_current.then_some(writer),
        is_intact: true,
    };
    let transitions = host.files.range(..FileName::Status);
    MemoryDirectory {
        transitions: transitions.map(|(_, bytes)| decode(bytes)).collect(),
        log: (is_current || !disk.durable().is_empty()).then_some(log),
        records: disk.records().collect(),
        archives: host.archives.clone(),
    }
}
