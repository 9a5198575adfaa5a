//! Tests of waiters: `rd` and `in`.

use std::assert_matches;

use bts_core::client::{Input, Outcome};
use bts_core::ids::{ReplicaId, RequestId};
use bts_core::message::{Candidate, ClientBody, ReadMode, ReplyBody};

use crate::harness::{Harness, Sent, any, is_read};
use crate::reports::{by_hash, contested, found, in_full, quota_full, removed};
use crate::steps::read;

/// Begins a blocked `rd` that finds nothing.
fn blocked_rd(harness: &mut Harness) -> RequestId {
    harness.invoke(read(any(), true));
    let (request, read) = harness.read_request();
    assert_eq!(read.mode, ReadMode::Rd);
    harness.replies(0..4, request, &found(Vec::new()));
    request
}

fn push(harness: &mut Harness, from: u16, request: RequestId, candidate: Candidate) {
    harness.reply(from, request, ReplyBody::NewMatch(Box::new(candidate)));
}

#[test]
fn wait_r44_does_not_poll() {
    let mut harness = Harness::of_four();
    blocked_rd(&mut harness);
    assert!(harness.client.deadline().is_none());
    harness.pass_ms(60_000);
    assert!(harness.sent().is_empty());
}

#[test]
fn wait_r44_ends_after_pushes_of_q_replicas() {
    let mut harness = Harness::of_four();
    let request = blocked_rd(&mut harness);
    let entry = harness.entry(1);
    push(&mut harness, 0, request, in_full(&entry));
    push(&mut harness, 1, request, by_hash(&entry));
    harness.assert_pending();
    push(&mut harness, 2, request, by_hash(&entry));
    harness.assert_found(&entry);
    assert_eq!(harness.cancels(), [request; 4], "the read is cancelled");
}

/// A notification does not count if its replica has given a vote for a take request of the entry.
#[test]
fn wait_contested_push_does_not_count() {
    let mut harness = Harness::of_four();
    let request = blocked_rd(&mut harness);
    let entry = harness.entry(1);
    push(&mut harness, 0, request, contested(&entry));
    push(&mut harness, 1, request, by_hash(&entry));
    push(&mut harness, 2, request, by_hash(&entry));
    harness.assert_pending();
    push(&mut harness, 3, request, by_hash(&entry));
    assert_matches!(harness.outcome(), Outcome::Found(_));
}

/// If only few replicas report an entry in time, the client writes it back to the others.
#[test]
fn wait_entry_pushed_by_few_is_written_back() {
    let mut harness = Harness::of_four();
    let request = blocked_rd(&mut harness);
    let entry = harness.entry(1);
    push(&mut harness, 2, request, in_full(&entry));
    assert!(harness.sent().is_empty(), "others may yet push it");
    harness.pass_ms(25);
    let asked = harness.write_backs();
    assert_eq!(asked.len(), 3);
    harness.replies(0..2, asked[0].1, &ReplyBody::Ack);
    assert_matches!(harness.outcome(), Outcome::Found(_));
}

/// If replicas answer late, the writer also reaches them late. So the client waits longer for their
/// notifications.
#[test]
fn wait_write_back_is_delayed_if_replicas_are_slow() {
    let mut harness = Harness::of_four();
    harness.raise_rtt_estimate();
    let request = blocked_rd(&mut harness);
    let entry = harness.entry(1);
    push(&mut harness, 2, request, in_full(&entry));
    harness.pass_ms(250);
    assert_eq!(harness.write_backs().len(), 0);
    harness.pass_ms(1_000);
    assert_eq!(harness.write_backs().len(), 3);
}

/// A replica drops waiters when the connection ends. So the client repeats the request on a new
/// connection, even if it was answered before.
#[test]
fn wait_request_is_repeated_on_a_new_connection() {
    let mut harness = Harness::of_four();
    let request = blocked_rd(&mut harness);
    harness.input(Input::Disconnected(ReplicaId(1)));
    harness.input(Input::Connected(ReplicaId(1)));
    let sent = harness.sent();
    assert_eq!(sent.len(), 1);
    assert_eq!((sent[0].to, sent[0].request), (1, request));
    assert!(is_read(&sent[0].body, ReadMode::Rd));
}

#[test]
fn wait_request_refused_by_a_limit_is_repeated() {
    let mut harness = Harness::of_four();
    harness.invoke(read(any(), true));
    let (request, _) = harness.read_request();
    harness.replies(0..4, request, &quota_full());
    harness.assert_pending();
    harness.pass_ms(600);
    assert_eq!(harness.sent().len(), 4);
}

#[test]
fn wait_r44_pushes_to_an_in_start_its_take() {
    let mut harness = Harness::of_four();
    harness.take(true, None);
    let (request, read) = harness.read_request();
    assert_eq!(read.mode, ReadMode::In);
    harness.replies(0..4, request, &found(Vec::new()));
    let entry = harness.entry(1);
    push(&mut harness, 0, request, in_full(&entry));
    push(&mut harness, 3, request, by_hash(&entry));
    assert!(harness.sent().is_empty());
    push(&mut harness, 1, request, by_hash(&entry));
    let sent = harness.sent();
    assert_matches!(sent[0].body, ClientBody::Take(_));
    let is_cancel = |sent: &&Sent| sent.body == ClientBody::Cancel { waiter: request };
    assert_eq!(sent.iter().filter(is_cancel).count(), 4);
    harness.replies(0..4, sent[0].request, &ReplyBody::Voted);
    harness.assert_taken(&entry);
}

/// If all entries that the replicas named are removed, the client asks again. The replicas may hold
/// more matches than they named.
#[test]
fn wait_request_is_repeated_if_all_candidates_are_removed() {
    let mut harness = Harness::of_four();
    harness.take(true, None);
    let entry = harness.entry(1);
    harness.answer_read(0..3, &entry);
    let (take, _, _) = harness.take_request();
    harness.replies(1..3, take, &removed(&entry));
    harness.pass_ms(5);
    let again = harness.sent_where(|body| is_read(body, ReadMode::In));
    assert!(again.len() >= 3, "the read is repeated at once");
}
