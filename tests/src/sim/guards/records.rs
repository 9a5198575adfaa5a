//! The guards of the actions that change the durable state of a replica.

use std::sync::Arc;

use bts_core::codec;
use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{EntryPayload, NewTuple, TakeRequest};
use bts_core::file::{FILE_BYTES_MAX, Root, StorageCertificate};
use bts_core::hash::Digest;
use bts_core::ids::{Ballot, Lsn, PublicKey, TakeHash, VersionId};
use bts_core::replica::Record;
use bts_core::tuple::Field;
use bts_core::verified::Verifier;

use super::history::{NEVER, Take, decode, entries_in};
use super::view::{Checked, View, prepared_in, require};

/// Checks a record that the history does not have yet.
pub(super) fn check(view: &View, record: &Record) -> Checked {
    match record {
        Record::Entry(signed, _) => store(view, &signed.signer, &decode(&signed.payload)),
        Record::FirstVote(take) => first_vote(view, &decode(&take.payload)),
        Record::Promise(promise, _) => send_promise(view, &decode(&promise.payload)),
        Record::PrepareVote(id, ballot, hash) => prepare_vote(view, id, *ballot, *hash),
        Record::CommitVote(certificate, take) => {
            let (statement, _): (Statement, u64) = decode(&certificate.payload);
            commit_vote(view, statement.ballot, &view.own.take(take))
        }
        Record::Decided(decision) => apply_decision(view, &view.own.take(&decision.take)),
        Record::Collected(session, ranges) => entries_in(session, ranges)
            .filter(|entry| !view.own.tombstones.contains_key(entry))
            .try_for_each(|entry| add_tombstone(view, &entry)),
        Record::Settled(..) | Record::Expired(..) => Ok(()),
    }
}

/// Checks a record that the replica no longer needs. This is the only trace of the collection of a
/// swap.
pub(super) fn check_obsolete(view: &View, lsn: Lsn) -> Checked {
    let mut decisions = view.own.decisions.values();
    match decisions.find(|(at, _)| *at == lsn) {
        Some((_, take)) => view.check_collected(take, view.own.last),
        None => Ok(()),
    }
}

fn store(view: &View, creator: &PublicKey, entry: &EntryPayload) -> Checked {
    let (id, configuration) = (&entry.id, view.configuration);
    let is_allowed = configuration.policy().may_insert(creator, id.space())
        && !configuration.generation().is_old_tuple(id)
        && !id.is_key();
    require("stored_entry_is_allowed", is_allowed)?;
    require(
        "stored_entry_is_not_removed",
        view.own.removed_at(id) == NEVER,
    )
}

fn first_vote(view: &View, take: &TakeRequest) -> Checked {
    vote(view, take)?;
    let mut earlier = view.own.votes_in(&take.id, VoteKind::First);
    require("one_first_vote", earlier.next().is_none())?;
    let ballot = view.own.ballot_in(&take.id);
    require("first_vote_before_promises", ballot == Ballot::ZERO)?;
    swap_anchor(view, take)
}

fn vote(view: &View, take: &TakeRequest) -> Checked {
    let held = view.own.held(&take.id, take.content);
    require("voter_holds_content", held.contains(&view.own.last))
}

fn send_promise(view: &View, promise: &PromisePayload) -> Checked {
    let latest = |kind| view.own.latest_vote(&promise.id, kind, view.own.last);
    let first = latest(VoteKind::First).map(|vote| vote.hash);
    require("promise_reports_first_vote", promise.first == first)?;
    let committed = latest(VoteKind::Commit).map(|vote| vote.ballot);
    require(
        "promise_reports_prepared",
        committed <= prepared_in(promise),
    )
}

fn prepare_vote(view: &View, id: &VersionId, ballot: Ballot, hash: TakeHash) -> Checked {
    let mut earlier = view.own.votes_in(id, VoteKind::Prepare);
    let is_only = earlier.all(|vote| vote.ballot != ballot || vote.hash == hash);
    require("one_prepare_vote", is_only)?;
    require("proposal_is_justified", view.is_justified(id, ballot, hash))
}

fn commit_vote(view: &View, ballot: Ballot, take: &Take) -> Checked {
    let id = &take.request.id;
    vote(view, &take.request)?;
    let is_prepared = view.is_prepared(id, ballot, take.hash);
    require("commit_vote_has_certificate", is_prepared)?;
    require(
        "commit_vote_enters_ballot",
        view.own.ballot_in(id) >= ballot,
    )?;
    require(
        "commit_vote_keeps_promises",
        view.own.ballot_in(id) <= ballot,
    )
}

fn apply_decision(view: &View, take: &Take) -> Checked {
    let id = &take.request.id;
    require("applied_decision_is_valid", view.is_decided(id, take.hash))?;
    require("applied_decision_is_new", view.own.removed_at(id) == NEVER)?;
    let skipped = view.own.current(id).version()..id.version();
    let may_skip = skipped.is_empty() || view.peers_have_collected(id, skipped);
    require("skipped_decisions_are_collected", may_skip)
}

/// Checks the collection of the last decision about an entry, or else `remove_without_decision`.
fn add_tombstone(view: &View, entry: &VersionId) -> Checked {
    let current = view.own.current(entry);
    if let Some((_, last)) = view.own.decisions.get(&current) {
        return view.check_collected(last, view.own.last);
    }
    let is_collected = view.peers_have_collected(entry, current.version()..u64::MAX);
    require("peers_have_collected_entry", is_collected)
}

/// Checks `swap` of `files.ivy`.
fn swap_anchor(view: &View, take: &TakeRequest) -> Checked {
    let written = take.replacement.as_ref().filter(|_| !take.is_expiry());
    let Some((root, certificate)) = written.and_then(|new| anchor_in(&take.id, take.client, new))
    else {
        return Ok(());
    };
    let replaced = view.own.contents.get(&(take.id.clone(), take.content));
    let replaced = replaced.and_then(|old| anchor_in(&take.id, old.author, &old.new));
    require(
        "anchor_replaces_anchor",
        replaced.is_some_and(|(old, _)| old == root),
    )?;
    if certificate.is_empty() {
        return Ok(());
    }

    let StorageCertificate(mut signatures) = codec::decode_payload(certificate).unwrap_or_default();
    let verifier = Verifier::new(Arc::clone(&view.own.first));
    signatures.retain(|signer, signature| signature.is_valid(&verifier, *signer, &take.id, root));
    require(
        "certificate_has_signatures",
        signatures.len() >= view.sizes().quorum,
    )
}

/// Returns the root and the certificate of a content that is an anchor.
fn anchor_in<'a>(id: &VersionId, author: PublicKey, new: &'a NewTuple) -> Option<(Root, &'a [u8])> {
    let [
        Field::Text(kind),
        Field::Bytes(hash),
        Field::Int(length),
        Field::Bytes(certificate),
    ] = new.tuple.fields()
    else {
        return None;
    };
    let root = Root {
        hash: Digest(hash.as_slice().try_into().ok()?),
        length: u64::try_from(*length).ok()?,
    };
    let is_anchor = kind == "file"
        && id.space().holds_files()
        && id.creator() == Some(&author)
        && (1..=FILE_BYTES_MAX).contains(&root.length);
    is_anchor.then_some((root, certificate))
}
