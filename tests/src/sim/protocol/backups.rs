//! Merges the snapshots of a backup like an operator. Faulty replicas write theirs late,
//! from what has happened since.
//!
//! * The snapshots of all correct replicas suffice.
//! * The backup has each entry that was acknowledged before it began, unless an earlier take
//!   request or expiry has removed it.
//! * It has no entry, take request or expiry from after it.
//! * It is one instant: a correct replica has voted for each winner before its snapshot, and no
//!   child has expired before its parent was removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::{Configuration, Genesis};
use bts_core::content::TakeRequest;
use bts_core::generation::Generation;
use bts_core::hash::FileId;
use bts_core::ids::{Lsn, ReplicaId, TakeHash, VersionId};
use bts_core::reconfiguration::{BackupMerge, BackupProgress, sign_snapshot};
use bts_core::replica::Record;
use bts_test_signing::archives::MemoryFiles;
use bts_test_signing::forge::take_hash_of;
use bts_test_signing::signer;

use crate::kit::rng::Rng;
use crate::sim::checks::change_check::entry_in;
use crate::sim::process::change_state::Backup;
use crate::sim::world::World;

impl World {
    pub(crate) fn begin_backup(&mut self) {
        let sent = self
            .observer
            .sent_entries()
            .iter()
            .map(|entry| entry.id.clone());
        self.changes.backup = Some(Backup {
            next: Arc::clone(&self.configuration),
            acknowledged: sent.filter(|id| self.is_acknowledged(id)).collect(),
            snapshots: BTreeMap::new(),
            files: MemoryFiles::default(),
            ended_at: self.moment,
        });
    }

    /// Notes the votes and decisions that a correct replica logs in this configuration.
    pub(crate) fn note_votes(
        &mut self,
        id: ReplicaId,
        own: &Configuration,
        records: &[(Lsn, Record)],
    ) {
        let generation = own.generation().number;
        for (_, record) in records {
            let hash = match record {
                Record::FirstVote(take) => take_hash_of(own, take),
                Record::PrepareVote(_, _, hash) => *hash,
                Record::Decided(decision) => {
                    let voted_in = self
                        .changes
                        .voted_in
                        .get(&take_hash_of(own, &decision.take));
                    if voted_in > Some(&generation) {
                        self.changes.misled = Some(id);
                    }
                    continue;
                }
                _ => continue,
            };
            let earliest = self.changes.voted_in.entry(hash).or_insert(generation);
            *earliest = generation.min(*earliest);
        }
    }

    /// Copies the snapshot of a correct replica.
    pub(crate) fn on_saved(&mut self, id: ReplicaId, snapshot: Option<FileId>) {
        let host = &self.replicas[&id].host;
        if let (Some(backup), Some(snapshot)) = (&mut self.changes.backup, snapshot)
            && host.is_serving(&backup.next)
        {
            let stored = host.archives.0.borrow().clone();
            backup.files.0.borrow_mut().extend(stored);
            backup.snapshots.insert(id, snapshot);
            backup.ended_at = self.moment;
        }
    }

    pub(crate) fn check_backup(&mut self, rng: &mut Rng) {
        let Some(mut backup) = self.changes.backup.take() else {
            return;
        };
        let members = self.members(&backup.next);
        let is_liar = |id: &ReplicaId| self.replicas[id].host.liar.is_some();
        let (liars, correct): (Vec<_>, Vec<_>) = members.into_iter().partition(is_liar);
        let has_all = correct.iter().all(|id| backup.snapshots.contains_key(id));
        for liar in liars {
            let late = self.late_snapshot(&backup, liar, rng);
            backup.snapshots.insert(liar, late);
        }
        let checked = match self.merge_backup(&backup, rng) {
            Some(genesis) => self.check_merged(&backup, genesis),
            None if has_all => Err("cannot be merged".into()),
            None => Ok(()),
        };
        if let Err(why) = checked {
            let generation = backup.next.generation().number;
            self.violation(format!("the backup before generation {generation} {why}"));
        } else if let Some(id) = self.changes.misled {
            self.violation(format!("{id} has applied a decision of a later generation"));
        }
    }

    /// Returns a snapshot of the present state. A careful liar leaves out what names a later
    /// generation.
    fn late_snapshot(&self, backup: &Backup, liar: ReplicaId, rng: &mut Rng) -> FileId {
        let logs = self.logs_of(backup.next.initial_generation());
        let mut log = rng.pick(&logs).cloned().unwrap_or_default();
        if rng.chance(700) {
            let next = backup.next.generation().number;
            log.retain(|record| generation_of(record).is_none_or(|generation| generation < next));
        }
        let options = self.setup.replica_options(&backup.next, liar.0);
        backup.files.snapshot_of_log(options, &log)
    }

    /// Lets the snapshots arrive in a random order, until they suffice.
    pub(crate) fn merge_backup(&self, backup: &Backup, rng: &mut Rng) -> Option<Genesis> {
        let mut merge = BackupMerge::new(&backup.next);
        let mut snapshots: Vec<_> = backup.snapshots.iter().collect();
        rng.shuffle(&mut snapshots);
        snapshots.into_iter().find_map(|(id, snapshot)| {
            let signer = signer(&backup.next.for_backup(), self.setup.replica_key(id.0));
            merge.announce(&sign_snapshot(&signer, *snapshot, None));
            match merge.merge(&backup.files) {
                Ok(BackupProgress::Complete(genesis)) => Some(genesis),
                Ok(BackupProgress::Incomplete) | Err(_) => None,
            }
        })
    }

    fn check_merged(&mut self, backup: &Backup, genesis: Genesis) -> Result<(), String> {
        self.observer.coverage.mark("backup merged");
        let next = backup.next.generation().number;
        let saved = Arc::new(backup.next.after_checkpoint(Some(genesis)));
        let records = backup.files.initial_records(&saved);
        if records
            .iter()
            .any(|record| generation_of(record) >= Some(next))
        {
            return Err("has a later entry or take request".into());
        }
        let kept: Vec<_> = records.iter().filter_map(take_in).collect();
        let is_late = |take: &TakeRequest| take.is_expiry() && kept.contains(take);
        let mut seen = self.observer.takes().map(|(_, seen)| seen);
        if let Some(late) = seen.find(|take| take.since > backup.ended_at && is_late(&take.payload))
        {
            return Err(format!("has the later expiry of {}", late.payload.id));
        }
        let present: BTreeSet<_> = records
            .iter()
            .filter_map(entry_in)
            .map(|entry| entry.1)
            .collect();
        self.check_parents(&kept, &present)?;
        let is_later = |hash: &TakeHash| self.changes.voted_in.get(hash) >= Some(&next);
        let mut later = self
            .observer
            .takes()
            .filter(|(hash, _)| is_later(hash))
            .map(|(_, seen)| &seen.payload);
        if let Some(take) = later.find(|take| kept.contains(take)) {
            let kind = if take.is_expiry() { "expiry" } else { "take" };
            return Err(format!(
                "has the {kind} of {}, whose votes came later",
                take.id
            ));
        }
        let may_be_taken = |id: &VersionId| {
            let mut takes = self.observer.takes();
            takes.any(|(hash, seen)| {
                seen.payload.id == *id && seen.payload.generation < next && !is_later(hash)
            })
        };
        let mut missing = backup
            .acknowledged
            .iter()
            .filter(|id| !present.contains(id));
        let lost = missing.find(|id| !may_be_taken(id));
        lost.map_or(Ok(()), |id| Err(format!("loses {id}")))
    }

    /// Checks that the parent of each expired content is removed. Otherwise a tuple could lack its
    /// file.
    fn check_parents(
        &self,
        kept: &[TakeRequest],
        present: &BTreeSet<VersionId>,
    ) -> Result<(), String> {
        let parent_of = |take: &TakeRequest| {
            let attributes = self
                .contents
                .stored
                .get(&take.content)?
                .new
                .attributes
                .as_ref()?;
            attributes.expiry.as_ref()?.parent.as_deref()
        };
        let remains = |parent: &&VersionId| {
            let taken = kept.iter().map(|take| &take.id);
            let last = taken
                .filter(|id| id.is_key() && id.at(0) == parent.at(0))
                .max();
            present.contains(&parent.at(0)) || last.is_some_and(|last| last < *parent)
        };
        let expiries = kept.iter().filter(|take| take.is_expiry());
        let parent = expiries.filter_map(parent_of).find(remains);
        parent.map_or(Ok(()), |id| Err(format!("has {id} without its child")))
    }
}

/// Returns the generation that the entry or the take request in a record names.
fn generation_of(record: &Record) -> Option<u64> {
    let of_entry = entry_in(record).map(|(_, id)| Generation::of(id.seq()));
    of_entry.or_else(|| Some(take_in(record)?.generation))
}

pub(crate) fn take_in(record: &Record) -> Option<TakeRequest> {
    let signed = match record {
        Record::FirstVote(take) | Record::CommitVote(_, take) => take,
        Record::Decided(decision) => &decision.take,
        _ => return None,
    };
    codec::decode_payload(&signed.payload).ok()
}
