//! Tests of swaps. A swap ends when its take request has won, or when it has declined the
//! tuple and read it again.

use std::assert_matches;

use bts_core::client::{Outcome, TakeCallback};
use bts_core::content::{Attributes, NewTuple};
use bts_core::limits::FIELDS_MAX;
use bts_core::message::{ClientBody, ReadMode, ReplyBody};
use bts_core::tuple::Tuple;

use crate::harness::{Harness, any, tuple};
use crate::reports::{by_hash, content_of, found, found_entry};
use crate::steps::{swap_for, take};

/// A worker that swaps one tuple again and again begins with its take request. The replacement of
/// its last swap is the next entry.
#[test]
fn swap_r43c_takes_its_own_replacement_next() {
    let mut harness = Harness::of_four();
    let (_, entry, request) = harness.take_until_sent(true, swap_for(tuple(2)));
    harness.replies(0..4, request, &ReplyBody::Voted);
    assert_matches!(harness.outcome(), Outcome::Swapped(..));
    harness.take(true, swap_for(tuple(3)));
    let (request, take, sent) = harness.take_request();
    assert_eq!(take.id, entry.id.next());
    assert!(sent.iter().all(|take| take.content.is_none()));
    harness.replies(0..4, request, &ReplyBody::Voted);
    assert_matches!(harness.outcome(), Outcome::Swapped(found, _) if found.tuple == tuple(2));
}

/// If not all replicas voted for the swap, others want the entry too. They get their turn.
#[test]
fn swap_r43c_leaves_its_replacement_to_competing_clients() {
    let mut harness = Harness::of_four();
    let (_, _, request) = harness.take_until_sent(true, swap_for(tuple(2)));
    harness.replies(0..2, request, &ReplyBody::Won);
    assert_matches!(harness.outcome(), Outcome::Swapped(..));
    harness.take(true, None);
    harness.read_request();
}

/// If only others may take the replacement, the client looks for another entry next.
#[test]
fn swap_r43c_skips_its_replacement_without_the_right_to_take() {
    let mut harness = Harness::of_four();
    let for_others = Attributes {
        take: Some(Vec::new()),
        ..Attributes::default()
    };
    let replacement = NewTuple {
        tuple: tuple(2),
        attributes: Some(for_others),
    };
    let (_, _, request) = harness.take_until_sent(false, swap_for(replacement));
    harness.replies(0..4, request, &ReplyBody::Voted);
    assert_matches!(harness.outcome(), Outcome::Swapped(..));
    harness.take(false, None);
    harness.read_request();
}

/// The function of a swap needs the tuple, so the client asks for it if no replica has sent it.
#[test]
fn swap_requests_missing_content() {
    let mut harness = Harness::of_four();
    harness.take(true, swap_for(tuple(2)));
    let (request, _) = harness.read_request();
    let entry = harness.entry(1);
    harness.replies(0..3, request, &found(vec![by_hash(&entry)]));
    let sent = harness.sent();
    assert_eq!(sent.len(), 1, "one of those that report it is asked");
    assert_matches!(sent[0].body, ClientBody::Fetch { .. });
    harness.reply(sent[0].to, sent[0].request, content_of(&entry));
    let (request, _, _) = harness.take_request();
    harness.replies(0..4, request, &ReplyBody::Voted);
    assert_matches!(harness.outcome(), Outcome::Swapped(taken, _) if taken.id == entry.id);
}

/// If a swap declines the tuple, the client reads it again like `rdp`. The first replies were only
/// hints, and may be about an entry that is not durable.
#[test]
fn swap_declined_tuple_is_read_again() {
    let mut harness = Harness::of_four();
    harness.take(false, Some(Box::new(|_| None)));
    let entry = harness.entry(1);
    harness.answer_read(0..3, &entry);
    harness.assert_pending();
    let (request, read) = harness.read_request();
    assert_eq!(read.mode, ReadMode::Rdp);
    assert!(read.template.matches(&entry.tuple));
    for replica in 0..3 {
        harness.assert_pending();
        harness.reply(replica, request, found_entry(&entry));
    }
    assert_matches!(harness.outcome(), Outcome::Declined(found) if found.id == entry.id);
}

#[test]
fn take_declined_takes_nothing() {
    let mut harness = Harness::of_four();
    harness.invoke(take(any(), true, TakeCallback::Check(Box::new(|_| false))));
    let entry = harness.entry(1);
    for _ in 0..2 {
        harness.answer_read(0..3, &entry);
    }
    assert_matches!(harness.outcome(), Outcome::Declined(found) if found.id == entry.id);
    let takes = harness.takes();
    assert!(takes.is_empty(), "nothing is taken");
}

/// A tuple that no replica would accept is refused before anything is signed.
#[test]
fn swap_malformed_tuple_is_refused() {
    let mut harness = Harness::of_four();
    let long = Tuple(vec![1u64.into(); FIELDS_MAX + 1]);
    harness.take(false, swap_for(long));
    let entry = harness.entry(1);
    harness.answer_read(0..3, &entry);
    assert_matches!(harness.outcome(), Outcome::Malformed(_));
    assert!(harness.takes().is_empty());
}
