//! Rescues the cluster from copies of some disks, as if all hosts had just lost their power
//!
//!
//! * No disk of a correct replica counts as faulty or foreign.
//! * The result has each acknowledged entry that one of the disks holds, unless a take request or
//!   an expiry may have removed it.
//! * It has no entry whose decision one of the disks holds, unless it reports disputed entries.
//! * If it reports no doubts, the same holds for the disks that were not copied.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::ids::VersionId;
use bts_core::reconfiguration::{
    ClusterFile, Finding, RescuedState, SourcedDirectory, Trust, rescue,
};
use bts_core::replica::Record;
use bts_test_signing::archives::{MemoryDirectory, MemoryFiles};

use super::backups::take_in;
use crate::kit::rng::Rng;
use crate::sim::checks::change_check::entry_in;
use crate::sim::world::World;

impl World {
    pub(crate) fn check_rescue(&mut self) {
        // The check leaves the run as it is, so it has random numbers of its own.
        let mut rng = Rng::new(self.moment);
        let intact = self
            .replicas
            .iter()
            .filter(|(_, node)| node.correct && !node.lost);
        let per_mille = rng.one_of([400, 950]);
        let chosen = intact.filter(|_| rng.chance(per_mille));
        let disks: Vec<_> = chosen
            .map(|(id, _)| {
                (
                    id.to_string(),
                    self.open_for_rescue(&self.copy_data_dir(*id)),
                )
            })
            .collect();
        if let Err(why) = self.rescue_from(&disks) {
            self.violation(format!("a rescue from {} disks {why}", disks.len()));
        }
    }

    /// Returns the first cluster file, with the names of all processes.
    pub(crate) fn own_cluster_file(&self) -> ClusterFile {
        ClusterFile {
            configuration: Arc::clone(&self.first),
            replicas: self.replicas.keys().map(|id| self.info_of(*id)).collect(),
            transitions: Vec::new(),
            trust: Trust::Own,
        }
    }

    fn rescue_from(&mut self, disks: &[(String, MemoryDirectory)]) -> Result<(), String> {
        let files = MemoryFiles::default();
        let directories: Vec<_> = disks
            .iter()
            .map(|(name, directory)| SourcedDirectory {
                source: Some(name),
                directory,
            })
            .collect();
        let rescued = rescue(&self.own_cluster_file(), &directories, &files)
            .map_err(|why| format!("fails: {why}"))?;
        let is_wrong = |finding: &&Finding| {
            matches!(
                finding,
                Finding::Invalid(_)
                    | Finding::Unproven
                    | Finding::OtherSource
                    | Finding::OlderCopy
                    | Finding::RolledBack
            )
        };
        if let Some(finding) = rescued.findings.iter().find(is_wrong) {
            return Err(format!("finds that one is {finding}"));
        }
        if !rescued.dissenters.is_empty() {
            return Err("finds a dissent".into());
        }
        let store = self.configuration.initial_generation();
        let is_current = |state: &RescuedState| state.genesis.generation.first_recent == store;
        let Some(RescuedState {
            genesis, doubts, ..
        }) = rescued.state.ok().filter(is_current)
        else {
            return Ok(());
        };
        let saved = Arc::new(self.configuration.after_checkpoint(Some(genesis)));
        let records = files.initial_records(&saved);
        let present: BTreeSet<_> = records
            .iter()
            .filter_map(entry_in)
            .map(|(_, id)| id)
            .collect();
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
            .map(|(_, disk)| disk)
            .filter(|disk| disk.log.as_ref().is_some_and(|log| log.generation == store));
        let logged: Vec<_> = current.flat_map(|disk| disk.records.clone()).collect();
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
