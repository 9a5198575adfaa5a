//! Unites logs that are too few for . The union has each write and each decision that one of the logs proves. In doubt
//! it keeps an entry, because a task that runs twice does less harm than one that is lost.

use std::collections::{BTreeMap, BTreeSet};

use crate::consensus::choose::ReportedVotes;
use crate::hash::Digest;
use crate::ids::{TakeHash, VersionId};
use crate::quorum::ClusterSize;
use crate::reconfiguration::archive::{ArchiveWriter, List, Manifest};
use crate::reconfiguration::files::{Files, Unreadable};
use crate::reconfiguration::held_entries::HeldEntries;
use crate::reconfiguration::merge::MergedState;
use crate::reconfiguration::merge_error::MergeError;
use crate::reconfiguration::saved::SavedState;
use crate::reconfiguration::snapshot::Snapshot;
use crate::tombstones::RemovedRanges;
use crate::verified::Verifier;

/// Why a rescued state may lack the last writes, and may have tuples that were taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Doubts {
    /// The number of whole logs. With at most `f`, a faulty replica among them could also have hidden older data.
    pub whole: usize,
    /// The size of the cluster that has written the logs.
    pub size: ClusterSize,
    /// The entries that are kept although a log reports, without a proof, that they were removed.
    pub disputed: u64,
    /// The entries that are left out because nothing shows that their creators had the right to write them.
    pub unauthorized: u64,
    /// Whether the cluster may have gone on after a change or a checkpoint, with data that no usable directory has.
    pub may_lack_a_change: bool,
}

/// Returns the union of snapshots, and counts its doubtful entries. `initial` is the state with which their logs began.
pub(super) fn unite(
    verifier: &Verifier,
    snapshots: &[Snapshot],
    initial: Option<&SavedState>,
    doubts: &mut Doubts,
    files: &dyn Files,
) -> Result<MergedState, MergeError> {
    let weak_quorum = doubts.size.weak_quorum();
    let reports = Vec::from_iter(snapshots.iter().map(|snapshot| &snapshot.removed));
    // A tombstone has no signature. So it needs `f+1` logs, or as many as are whole.
    let mut removed = RemovedRanges::in_at_least(doubts.whole.clamp(1, weak_quorum), &reports);
    for (session, ranges) in initial.iter().flat_map(|state| &state.decisions.removed) {
        for (first, last) in ranges {
            removed.insert_range(session, *first, *last);
        }
    }
    let is_disputed = |id: &VersionId| reports.iter().any(|report| report.contains(id));
    let mut merged = find_winners(snapshots, &removed, weak_quorum);
    merged.swapped = merged.replacements().collect();
    doubts.disputed = merged.swapped.iter().filter(|id| is_disputed(id)).count() as u64;

    let policy = verifier.configuration().policy();
    let inherited = initial.map(|state| forbidden_entries(state, files));
    let inherited = inherited.transpose()?.unwrap_or_default();
    let mut held = HeldEntries::new(verifier, &Vec::from_iter(snapshots), files);
    let mut written = ArchiveWriter::after(Manifest::default(), files);
    while let Some((item, holders)) = held.next()? {
        let id = item.id();
        if merged.last_take(id).is_some() || removed.contains(id) {
            continue;
        }
        let is_allowed = || {
            let entry = held.decode(&item);
            entry.is_some_and(|entry| {
                policy.allows_entry(&entry) || inherited.contains(&entry.leaf())
            })
        };
        if holders >= weak_quorum || is_allowed() {
            doubts.disputed += u64::from(is_disputed(id));
            written.copy_entry(item.bytes(), item.source());
        } else {
            doubts.unauthorized += 1;
        }
    }
    merged.written = written.into_manifest();
    merged.removed = removed.into_ranges().collect();
    Ok(merged)
}

/// Returns a state with the decisions about the entries that are not removed, and with the take requests that have probably won.
fn find_winners(
    snapshots: &[Snapshot],
    removed: &RemovedRanges,
    weak_quorum: usize,
) -> MergedState {
    let mut merged = MergedState::default();
    let decided = snapshots.iter().flat_map(|snapshot| &snapshot.decided);
    for take in decided.filter(|take| !removed.contains(&take.id)) {
        merged
            .decided
            .entry(take.id.clone())
            .or_insert_with(|| take.clone());
    }
    let open = BTreeSet::from_iter(snapshots.iter().flat_map(Snapshot::instances));
    for id in open {
        let is_over = merged.last_take(id).is_some_and(|last| last.id >= *id);
        let votes = Vec::from_iter(snapshots.iter().map(|snapshot| snapshot.reported_votes(id)));
        if !is_over
            && !removed.contains(id)
            && let Some(hash) = probable_winner(&votes, weak_quorum)
            && let Some(take) = snapshots
                .iter()
                .find_map(|snapshot| snapshot.take(id, hash))
        {
            merged.recovered.insert(id.clone(), take.clone());
        }
    }
    merged
}

/// Returns the take request with the highest prepared certificate, or else one with `f+1` first votes. In both cases a correct
/// replica has checked the rights of its client.
fn probable_winner(votes: &[ReportedVotes], weak_quorum: usize) -> Option<TakeHash> {
    if let Some((_, hash)) = votes.iter().filter_map(|votes| votes.prepared).max() {
        return Some(hash);
    }
    let mut counts = BTreeMap::<TakeHash, usize>::new();
    for hash in votes.iter().filter_map(|votes| votes.first) {
        *counts.entry(hash).or_default() += 1;
    }
    let (hash, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    (count >= weak_quorum).then_some(hash)
}

/// Returns the hashes of the entries in an initial state that the policy no longer allows, such as those of excluded clients.
fn forbidden_entries(
    state: &SavedState,
    files: &dyn Files,
) -> Result<BTreeSet<Digest>, Unreadable> {
    let policy = state.trusting.configuration().policy();
    let mut forbidden = BTreeSet::new();
    for signed in state.manifest.items(List::Entries, files) {
        let entry = state.trusting.entry(signed?).ok();
        let entry = entry.filter(|entry| !policy.allows_entry(entry));
        forbidden.extend(entry.map(|entry| entry.leaf()));
    }
    Ok(forbidden)
}
