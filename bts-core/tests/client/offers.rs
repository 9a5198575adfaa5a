//! Tests that the blocked `in`s of one client share their offers.

use bts_core::client::Input;
use bts_core::ids::{ReplicaId, RequestId};
use bts_core::message::{ClientBody, ReplyBody};

use crate::harness::{Entry, Harness, payload_of};
use crate::reports::{by_hash, found, in_full};

/// Begins an `in` that finds nothing. Returns its read, and the replica that sends it contents.
fn block(harness: &mut Harness) -> (RequestId, ReplicaId) {
    harness.take(true, None);
    let (request, read) = harness.read_request();
    harness.replies(0..4, request, &found(Vec::new()));
    (request, read.full)
}

/// Lets replica `i` offer the entry to `to[i]`. Asserts that the client takes it, without waiting
/// for another reply.
fn offer(harness: &mut Harness, entry: &Entry, to: [(RequestId, ReplicaId); 4]) {
    for (replica, (request, full)) in (0..).zip(to) {
        let report = if full.0 == replica { in_full } else { by_hash };
        harness.reply(
            replica,
            request,
            ReplyBody::NewMatch(Box::new(report(entry))),
        );
    }
    let takes = harness.sent_of(|body| match body {
        ClientBody::Take(message) => Some(payload_of(&message.take).id),
        ClientBody::WriteBack { .. } => panic!("{body:?}"),
        _ => None,
    });
    let ids: Vec<_> = takes.iter().map(|(.., id)| id).collect();
    assert_eq!(ids, [&entry.id; 4]);
}

#[test]
fn offers_r44_to_different_ins_add_up() {
    for choice in 0..81 {
        let mut harness = Harness::of_four();
        let blocked = [(); 3].map(|()| block(&mut harness));
        let entry = harness.entry(1);
        offer(
            &mut harness,
            &entry,
            [1, 3, 9, 27].map(|digit| blocked[choice / digit % 3]),
        );
    }
}

#[test]
fn offers_r44_to_a_busy_or_ended_in_go_to_an_idle_one() {
    let mut harness = Harness::of_four();
    let [busy, ..] = [(); 3].map(|()| block(&mut harness));
    let entries = [1, 2, 3].map(|seq| harness.entry(seq));
    offer(&mut harness, &entries[0], [busy; 4]);
    offer(&mut harness, &entries[1], [busy; 4]);
    let handle = harness.take(true, None);
    let (request, read) = harness.read_request();
    harness.input(Input::Cancel(handle));
    offer(&mut harness, &entries[2], [(request, read.full); 4]);
}
