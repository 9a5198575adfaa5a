//! Tests of `rdp` that returns an entry (R-4.2, R-4.2a).

use bts_core::content::Content;
use bts_core::ids::{ReplicaId, Seq, Session, SpaceName, VersionId};
use bts_core::limits::CONTENTS_PER_STATUS_MAX;
use bts_core::message::Disclosed;
use bts_core::tuple::Tuple;

use crate::harness::{Entry, Harness, tuple};
use crate::reports::{by_hash, content_of, contested, empty, found, found_entry, in_full};

/// Returns another tuple with the signature of this entry.
fn altered(harness: &Harness, entry: &Entry) -> Content {
    let other = harness.entry_of(1, tuple(99));
    match (other.content, &entry.content) {
        (Content::Signed(mut other), Content::Signed(signed)) => {
            other.signature = signed.signature.clone();
            Content::Signed(other)
        }
        _ => unreachable!("entries are signed"),
    }
}

#[test]
fn read_q_reports_suffice() {
    let mut harness = Harness::of_four();
    harness.rdp();
    let (request, read) = harness.read_request();
    let entry = harness.entry(1);
    assert_eq!(read.candidates, 4);
    harness.reply(3, request, found_entry(&entry));
    harness.reply(3, request, found_entry(&entry));
    harness.reply(0, request, found(vec![by_hash(&entry)]));
    harness.assert_pending();
    harness.reply(1, request, found(vec![by_hash(&entry)]));
    harness.assert_found(&entry);
    assert!(harness.sent().is_empty(), "no further step");
}

#[test]
fn read_rotates_the_start_and_the_full_replica() {
    let mut harness = Harness::of_four();
    let mut reads = Vec::new();
    for _ in 0..4 {
        harness.rdp();
        reads.push(harness.read_request().1);
    }
    let mut full: Vec<_> = reads.iter().map(|read| read.full).collect();
    full.sort();
    full.dedup();
    assert_eq!(full.len(), 4, "the load of full answers is shared");
    let mut starts: Vec<_> = reads.iter().map(|read| read.start).collect();
    starts.dedup();
    assert_eq!(starts.len(), 4);
}

/// The content must have the hash that the quorum reports. Otherwise the replica that sends the
/// content could invent the tuple. The client asks another replica.
#[test]
fn read_d5_content_with_another_hash_is_refused() {
    let (mut harness, request) = Harness::reading();
    let entry = harness.entry(1);
    let mut lie = in_full(&entry);
    lie.full = Some(Disclosed(altered(&harness, &entry)));
    harness.reply(3, request, found(vec![lie]));
    harness.reply(0, request, found(vec![by_hash(&entry)]));
    harness.reply(1, request, found(vec![by_hash(&entry)]));
    harness.assert_pending();
    assert_eq!(harness.events.len(), 1);
    assert_eq!(harness.events[0].0, ReplicaId(3));
    let asked = harness.fetches();
    assert_eq!(asked.len(), 1, "first one replica that reports it");
    let one = asked[0].0;
    harness.pass_ms(25);
    let asked = harness.fetches();
    assert_eq!(asked.len(), 2, "then the others");
    let wanted = (entry.id.clone(), entry.hash);
    for (to, _, key) in &asked {
        assert!(*to != one && *key == wanted);
    }
    let mut lie = entry.clone();
    lie.content = altered(&harness, &entry);
    for (to, request, _) in asked {
        let held = if to == 3 { &lie } else { &entry };
        harness.reply(to, request, content_of(held));
    }
    harness.assert_found(&entry);
}

/// Only `s0` reports an entry, by its hash, and then does not send the content. When `s1` reports
/// the entry too, the client asks `s1`.
#[test]
fn read_content_is_requested_from_later_reporters() {
    let (mut harness, request) = Harness::reading();
    let entry = harness.entry(1);
    harness.reply(0, request, found(vec![by_hash(&entry)]));
    harness.reply(1, request, empty(1));
    harness.reply(2, request, empty(1));
    harness.pass_ms(100);
    let asked = harness.fetches();
    assert!(!asked.is_empty() && asked.iter().all(|(to, _, _)| *to == 0));
    harness.reply(1, request, found(vec![by_hash(&entry)]));
    harness.pass_ms(200);
    let asked = harness.fetches();
    let later = asked.into_iter().find(|(to, _, _)| *to == 1);
    assert!(later.is_some(), "s1 is not asked");
}

/// The client refuses the content of another entry, even if its hash is the reported one.
#[test]
fn read_content_of_another_entry_is_refused() {
    let (mut harness, request) = Harness::reading();
    let (entry, other) = (harness.entry(1), harness.entry(2));
    let mut lie = in_full(&entry);
    lie.hash = other.hash;
    lie.full = Some(Disclosed(other.content.clone()));
    lie.status.contents = vec![other.hash, entry.hash];
    harness.reply(3, request, found(vec![lie]));
    harness.reply(0, request, found(vec![by_hash(&entry)]));
    harness.reply(1, request, found(vec![by_hash(&entry)]));
    harness.assert_pending();
    assert_eq!(harness.events[0].0, ReplicaId(3));
}

/// A tuple that does not match is not returned, even if all report its entry.
#[test]
fn read_content_that_does_not_match_is_not_returned() {
    let (mut harness, request) = Harness::reading();
    let two_fields = Tuple(vec![1u64.into(), 2u64.into()]);
    let entry = harness.entry_of(1, two_fields);
    harness.replies(0..4, request, &found_entry(&entry));
    harness.assert_pending();
}

/// A replica that has given a vote cannot tell whether the entry is taken.
#[test]
fn read_c2_contested_report_does_not_count() {
    let (mut harness, request) = Harness::reading();
    let entry = harness.entry(1);
    harness.reply(0, request, found(vec![contested(&entry)]));
    harness.replies(1..3, request, &found_entry(&entry));
    harness.assert_pending();
    harness.reply(3, request, found_entry(&entry));
    harness.assert_found(&entry);
}

/// Three replicas hold contents of this id, but no content has a quorum.
#[test]
fn read_a2_contents_of_one_id_are_counted_separately() {
    let (mut harness, request) = Harness::reading();
    let one = harness.entry(1);
    let other = harness.entry_of(1, tuple(50));
    assert_eq!(one.id, other.id);
    harness.reply(0, request, found_entry(&one));
    harness.reply(1, request, found_entry(&one));
    harness.reply(2, request, found_entry(&other));
    harness.assert_pending();
    let mut both = in_full(&other);
    both.status.contents = vec![one.hash];
    harness.reply(3, request, found(vec![both]));
    harness.assert_found(&one);
}

#[test]
fn read_reply_with_entries_of_other_spaces_is_invalid() {
    let (mut harness, request) = Harness::reading();
    let space = SpaceName::new("other").expect("a good name");
    let mut foreign = by_hash(&harness.entry(1));
    foreign.id = VersionId::written(space, harness.me, Session(1), Seq(1));
    harness.reply(3, request, found(vec![foreign]));
    assert_eq!(harness.events.len(), 1);
}

/// An invalid reply does not count. So two valid replies are no quorum, and the client waits for a
/// third.
#[test]
fn read_invalid_reply_does_not_count() {
    let (mut harness, request) = Harness::reading();
    let entry = harness.entry(1);
    let mut invalid = in_full(&harness.entry(2));
    invalid.status.contents = vec![entry.hash; CONTENTS_PER_STATUS_MAX + 1];
    harness.reply(3, request, found(vec![invalid]));
    harness.reply(0, request, found_entry(&entry));
    harness.reply(1, request, empty(1));
    harness.pass_ms(50);
    assert!(harness.sent().is_empty());
    harness.reply(2, request, empty(1));
    harness.pass_ms(50);
    assert!(!harness.sent().is_empty());
}
