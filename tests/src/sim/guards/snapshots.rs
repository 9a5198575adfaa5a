//! The guards of `stop` in `changes.ivy`. A snapshot also reports votes like a promise.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::codec::Payload;
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::EntryPayload;
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::FileId;
use bts_core::ids::{TakeHash, VersionId};
use bts_core::reconfiguration::{Files, List, Manifest, Note};

use super::history::{decode, entries_in};
use super::view::{Checked, View, require};

pub(super) fn check(view: &View, manifest: FileId, files: &dyn Files) -> Checked {
    let manifest = Manifest::read(manifest, files).expect("the snapshot is stored");
    check_entries(view, &items(&manifest, List::Entries, files))?;
    if view
        .own
        .votes
        .keys()
        .any(|id| may_decide_at_restore(view, id))
    {
        // The history lacks such a decision, and all that follows from it.
        return Ok(());
    }
    check_decisions(view, &items(&manifest, List::Winners, files))?;
    check_notes(view, items(&manifest, List::Notes, files))
}

/// Returns whether the replica may decide about this version while it restores its state for the
/// snapshot. A single replica is a quorum, so its durable vote can suffice.
fn may_decide_at_restore(view: &View, id: &VersionId) -> bool {
    view.configuration.size().replicas() == 1 && view.own.backed(id, view.durable).next().is_some()
}

fn items<T: Payload>(manifest: &Manifest, list: List, files: &dyn Files) -> Vec<T> {
    let items: Result<_, _> = manifest.items(list, files).collect();
    items.expect("the snapshot is stored")
}

fn check_entries(view: &View, entries: &[SignedBytes]) -> Checked {
    let content_of = |signed: &SignedBytes| {
        let EntryPayload { id, .. } = decode(&signed.payload);
        (id, view.own.entry_hash(signed))
    };
    let mut listed: BTreeSet<_> = entries.iter().map(content_of).collect();
    listed.retain(|(id, _)| !may_decide_at_restore(view, id));
    let held = view.own.contents.iter().filter(|((id, hash), stored)| {
        !stored.is_replacement
            && view.own.held(id, *hash).contains(&view.durable)
            && !may_decide_at_restore(view, id)
    });
    require(
        "snapshot_has_entries",
        held.map(|(content, _)| content).eq(&listed),
    )
}

fn check_decisions(view: &View, winners: &[SignedBytes]) -> Checked {
    let mut listed: BTreeSet<_> = winners
        .iter()
        .map(|signed| view.own.take(signed).hash)
        .collect();
    for (at, take) in view.own.decisions.values() {
        if *at <= view.durable && !listed.remove(&take.hash) {
            let is_collected = view.check_collected(take, view.durable).is_ok();
            require("snapshot_has_decisions", is_collected)?;
        }
    }
    require("snapshot_has_decisions", listed.is_empty())
}

fn check_notes(view: &View, notes: Vec<Note>) -> Checked {
    let (mut first, mut prepared) = (BTreeMap::new(), BTreeMap::new());
    let mut removed = BTreeSet::new();
    for note in notes {
        let (votes, take) = match note {
            Note::FirstVote(take) => (&mut first, view.own.take(&take)),
            Note::Prepared(_, take) => (&mut prepared, view.own.take(&take)),
            Note::Removed(session, ranges) => {
                removed.extend(entries_in(&session, &ranges));
                continue;
            }
            Note::CertificatesFrom(_) | Note::Settled(..) => continue,
        };
        votes.insert(take.request.id, take.hash);
    }
    let tombstones = view
        .own
        .tombstones
        .iter()
        .filter(|(_, at)| **at <= view.durable);
    require(
        "snapshot_has_tombstones",
        tombstones.map(|(entry, _)| entry).eq(&removed),
    )?;
    require(
        "promise_reports_first_vote",
        first == open_votes(view, VoteKind::First),
    )?;
    require(
        "promise_reports_prepared",
        prepared == open_votes(view, VoteKind::Commit),
    )
}

/// Returns the latest durable vote of this kind in each undecided instance.
fn open_votes(view: &View, kind: VoteKind) -> BTreeMap<VersionId, TakeHash> {
    let undecided = view
        .own
        .votes
        .keys()
        .filter(|id| view.durable < view.own.removed_at(id));
    let latest = |id: &VersionId| {
        Some((
            id.clone(),
            view.own.latest_vote(id, kind, view.durable)?.hash,
        ))
    };
    undecided.filter_map(latest).collect()
}
