//! Tests of entries that fewer than `q` replicas report as uncontested. The client writes them back
//! (R-4.2b), or drops them.

use bts_core::consensus::certificate::VoteKind;
use bts_core::content::NewTuple;
use bts_core::ids::{ReplicaId, RequestId};
use bts_core::message::{ClientBody, ReplyBody};

use crate::harness::{Entry, Harness, receivers, tuple};
use crate::reports::{
    by_hash, content_of, contested, empty, forbidden, found, found_entry, in_full, quota_full,
    removed,
};

/// Begins an `rdp`. s3 names the entry, s0 and s1 name nothing, and s2 is silent.
fn reported_by_one(harness: &mut Harness, entry: &Entry) -> RequestId {
    harness.rdp();
    let (request, _) = harness.read_request();
    harness.reply(3, request, found_entry(entry));
    harness.reply(0, request, empty(1));
    harness.reply(1, request, empty(1));
    harness.assert_pending();
    harness.pass_ms(25);
    request
}

/// Returns a replacement, and the same replacement with too few votes as its proof.
fn replacement_and_invalid_copy(harness: &Harness) -> (Entry, Entry) {
    let (old, replacement) = (harness.entry(1), || NewTuple::from(tuple(7)));
    let invalid = harness.replacement_proven_by(&old, replacement(), VoteKind::Commit, 0..2);
    (harness.replacement(&old, replacement()), invalid)
}

#[test]
fn writeback_r42b_entry_reported_by_fewer_than_q() {
    let mut harness = Harness::of_four();
    let entry = harness.entry(1);
    reported_by_one(&mut harness, &entry);
    let asked = harness.write_backs();
    assert_eq!(receivers(&asked), [0, 1, 2], "they lack it");
    harness.reply(0, asked[0].1, ReplyBody::Ack);
    harness.assert_pending();
    harness.reply(1, asked[0].1, ReplyBody::Ack);
    harness.assert_found(&entry);
}

/// A faulty replica names removed entries, one after the other. A read writes back one of them at a
/// time. Meanwhile it writes back the entry that a correct replica reports.
#[test]
fn writeback_of_invented_entries_does_not_delay_others() {
    let (mut harness, request) = Harness::reading();
    let (taken, entry) = ([1, 2, 3].map(|seq| harness.entry(seq)), harness.entry(4));
    harness.reply(3, request, found(taken.iter().map(in_full).collect()));
    harness.reply(0, request, found_entry(&entry));
    harness.reply(1, request, empty(1));
    harness.pass_ms(10);
    let asked = harness.write_backs();
    assert_eq!(receivers(&asked), [0, 1, 2, 1, 2, 3]);
    harness.replies(1..3, asked[3].1, &ReplyBody::Ack);
    harness.assert_found(&entry);
}

/// Replicas that have given a vote for a take request reply when that take request has lost.
#[test]
fn writeback_r42b_contested_entry_is_written_back() {
    let (mut harness, request) = Harness::reading();
    let entry = harness.entry(1);
    harness.replies(0..2, request, &found(vec![contested(&entry)]));
    harness.reply(2, request, found_entry(&entry));
    harness.pass_ms(25);
    let asked = harness.write_backs();
    assert_eq!(receivers(&asked), [0, 1, 3]);
    harness.reply(0, asked[0].1, ReplyBody::Ack);
    harness.assert_pending();
    harness.reply(1, asked[0].1, ReplyBody::Ack);
    harness.assert_found(&entry);
}

/// The writer has signed two contents for one id. `s2` stores the first one, which says nothing
/// about the second one.
#[test]
fn writeback_a2_ack_counts_for_the_content_that_was_sent() {
    let mut harness = Harness::of_four();
    let (one, other) = (harness.entry(1), harness.entry_of(1, tuple(50)));
    let request = reported_by_one(&mut harness, &one);
    let (_, first) = harness.write_backs()[0];
    harness.replies(0..2, request, &found_entry(&other));
    let (_, second) = harness.write_backs()[0];
    assert_ne!(first, second);
    harness.reply(2, first, ReplyBody::Ack);
    harness.assert_pending();
    harness.reply(2, second, ReplyBody::Ack);
    harness.assert_found(&other);
}

/// A replica reports an entry, and later says that it has nothing: it has lost the entry in a power
/// failure. The client writes the entry back to this replica too.
#[test]
fn writeback_reaches_replicas_that_lost_the_entry() {
    let (mut harness, request) = Harness::reading();
    let entry = harness.entry(1);
    harness.reply(3, request, found_entry(&entry));
    harness.reply(0, request, found(vec![by_hash(&entry)]));
    harness.reply(1, request, empty(1));
    harness.pass_ms(25);
    assert_eq!(receivers(&harness.write_backs()), [1, 2], "they lack it");
    harness.reply(0, request, empty(1));
    harness.pass_ms(100);
    let asked = harness.write_backs();
    assert_eq!(receivers(&asked), [0, 1, 2], "s0 lacks it now");
    harness.replies(0..2, asked[0].1, &ReplyBody::Ack);
    harness.assert_found(&entry);
}

/// The client ignores an entry with an invalid signature if fewer than `q` replicas report it, and
/// blames the sender. The same holds for a replacement whose proof is `q` first votes, which do not
/// decide.
#[test]
fn writeback_forged_entry_is_not_relayed() {
    let signer = Harness::of_four();
    let entry = signer.entry(1);
    let unproven = signer.replacement_proven_by(&entry, tuple(2).into(), VoteKind::First, 0..3);
    for forged in [signer.forged(&entry), unproven] {
        let mut harness = Harness::of_four();
        reported_by_one(&mut harness, &forged);
        assert!(harness.write_backs().is_empty());
        assert_eq!(harness.events.len(), 1);
        assert_eq!(harness.events[0].0, ReplicaId(3));
        harness.pass_ms(100);
        assert_eq!(harness.events.len(), 1, "the entry is checked only once");
    }
}

/// One replica may lie. Replicas that still report the entry are told to ask their peers.
#[test]
fn writeback_e5_entry_is_dropped_if_f_plus_1_call_it_removed() {
    let mut harness = Harness::of_four();
    let entry = harness.entry(1);
    let read = reported_by_one(&mut harness, &entry);
    let (_, request) = harness.write_backs()[0];
    let hints = |harness: &mut Harness| {
        let sent = harness.sent_of(|body| match body {
            ClientBody::RemovalHint { id } => Some(id.clone()),
            _ => None,
        });
        sent.into_iter()
            .map(|(to, _, id)| (to, id))
            .collect::<Vec<_>>()
    };
    harness.replies([0, 0], request, &removed(&entry));
    assert_eq!(hints(&mut harness), []);
    harness.reply(1, request, removed(&entry));
    assert_eq!(hints(&mut harness), [(3, entry.id.clone())]);
    harness.reply(3, read, found_entry(&entry));
    assert_eq!(hints(&mut harness), [(3, entry.id.clone())]);
    harness.pass_ms(100);
    assert!(harness.write_backs().is_empty());
    harness.assert_pending();
}

#[test]
fn writeback_e6_entry_that_f_plus_1_refuse_is_dropped() {
    let mut harness = Harness::of_four();
    let entry = harness.entry(1);
    reported_by_one(&mut harness, &entry);
    let asked = harness.write_backs();
    harness.replies(0..2, asked[0].1, &forbidden());
    harness.pass_ms(3000);
    assert!(harness.write_backs().is_empty());
}

/// R-4.2f: a later read could miss the entry, so `rdp` must not return it.
#[test]
fn writeback_without_room_confirms_no_read() {
    let mut harness = Harness::of_four();
    let entry = harness.entry(1);
    reported_by_one(&mut harness, &entry);
    let asked = harness.write_backs();
    harness.replies(0..3, asked[0].1, &quota_full());
    harness.assert_pending();
}

#[test]
fn writeback_a7_replacement_travels_with_its_decision() {
    let mut harness = Harness::of_four();
    let replacement = harness.replacement(&harness.entry(1), tuple(2).into());
    reported_by_one(&mut harness, &replacement);
    let asked = harness.sent_of(|body| match body {
        ClientBody::WriteBack { id, content } => Some((id.clone(), content.clone())),
        _ => None,
    });
    let to: Vec<_> = asked.iter().map(|(to, _, _)| *to).collect();
    assert_eq!(to, [0, 1, 2]);
    assert_eq!(
        asked[0].2,
        (replacement.id.clone(), replacement.content.clone())
    );
    harness.replies(0..2, asked[0].1, &ReplyBody::Ack);
    harness.assert_found(&replacement);
}

/// A faulty replica sends a replacement with an invalid proof. The client blames only this replica.
/// Others report the same hash, because the hash does not cover the proof.
#[test]
fn writeback_only_the_sender_of_an_invalid_proof_is_blamed() {
    let (mut harness, request) = Harness::reading();
    let (replacement, invalid) = replacement_and_invalid_copy(&harness);
    harness.reply(3, request, found_entry(&invalid));
    harness.reply(0, request, found(vec![by_hash(&replacement)]));
    harness.reply(1, request, empty(1));
    harness.pass_ms(25);
    assert_eq!(harness.events.len(), 1, "{:?}", harness.events);
    assert_eq!(harness.events[0].0, ReplicaId(3));
    for _ in 0..3 {
        for (to, request, _) in harness.fetches() {
            let held = if to == 3 { &invalid } else { &replacement };
            harness.reply(to, request, content_of(held));
        }
        if !harness.write_backs().is_empty() {
            assert_eq!(harness.events.len(), 1, "{:?}", harness.events);
            return;
        }
        harness.pass_ms(50);
    }
    panic!("the replacement that s0 holds is not written back");
}

/// The only report of a replacement has an invalid proof. When correct replicas report the same
/// replacement, the client returns it.
#[test]
fn writeback_replacement_is_returned_after_an_invalid_proof() {
    let mut harness = Harness::of_four();
    let (replacement, invalid) = replacement_and_invalid_copy(&harness);
    let request = reported_by_one(&mut harness, &invalid);
    assert_eq!(harness.events.len(), 1, "{:?}", harness.events);
    harness.replies(0..3, request, &found_entry(&replacement));
    harness.assert_found(&replacement);
}
