//! Tests of cancelling. An operation without effect ends, and one that may have had an effect is
//! finished in the background.

use bts_core::client::{Input, Outcome};
use bts_core::codec;
use bts_core::content::EntryPayload;
use bts_core::ids::RequestId;
use bts_core::message::ReplyBody;

use crate::harness::{Harness, tuple};
use crate::reports::{empty, found_entry, removed};
use crate::steps::swap_for;

#[test]
fn cancel_read_and_unsent_take_have_no_effect() {
    let mut harness = Harness::of_four();
    let read = harness.rdp();
    harness.input(Input::Cancel(read));
    assert_eq!(harness.outcome(), Outcome::Cancelled);
    let take = harness.take(true, None);
    harness.sent();
    let request = RequestId(2);
    harness.input(Input::Cancel(take));
    assert_eq!(harness.outcome(), Outcome::Cancelled);
    assert_eq!(harness.cancels(), [request; 4]);
    assert!(harness.client.is_idle() && harness.client.deadline().is_none());
    harness.reply(0, request, found_entry(&harness.entry(1)));
    harness.input(Input::Cancel(take));
    harness.assert_pending();
}

#[test]
fn cancel_out_may_have_had_an_effect() {
    let mut harness = Harness::of_four();
    let handle = harness.out(tuple(1));
    harness.input(Input::Cancel(handle));
    assert_eq!(harness.outcome(), Outcome::Unknown);
}

/// If a cancelled `in` wins, its tuple is written again, so that it is not lost.
#[test]
fn cancel_in_that_wins_puts_the_tuple_back() {
    let mut harness = Harness::of_four();
    let (handle, entry, request) = harness.take_until_sent(true, None);
    harness.input(Input::Cancel(handle));
    assert_eq!(harness.outcome(), Outcome::Unknown);
    assert!(!harness.client.is_idle(), "the take request is still open");
    assert!(harness.outs().is_empty(), "nothing is won yet");
    harness.replies(0..4, request, &ReplyBody::Voted);
    let back = harness.outs();
    assert_eq!(back.len(), 4);
    let written: EntryPayload = codec::decode_payload(&back[0].2.payload).expect("an entry");
    assert_eq!(written.tuple, entry.tuple);
    assert_ne!(written.id, entry.id);
    let attributes = written.attributes.as_ref();
    assert!(
        attributes.is_some_and(|attributes| attributes.state.is_anonymous()),
        "R-4.3b"
    );
    assert!(!harness.client.is_idle());
    harness.replies(0..3, back[0].1, &ReplyBody::Ack);
    assert!(harness.client.is_idle());
    harness.assert_pending();
}

/// If another client wins, the cancelled `in` ends, and does not take another entry.
#[test]
fn cancel_in_that_loses_takes_nothing_else() {
    let mut harness = Harness::of_four();
    let (handle, entry, request) = harness.take_until_sent(true, None);
    harness.input(Input::Cancel(handle));
    harness.replies(0..2, request, &removed(&entry));
    assert!(harness.client.is_idle());
    assert!(harness.outs().is_empty());
    assert_eq!(harness.outcome(), Outcome::Unknown, "only one outcome");
}

/// If a cancelled swap wins, it has taken effect. Nothing is written again.
#[test]
fn cancel_swap_that_wins_takes_effect() {
    let mut harness = Harness::of_four();
    let (handle, _, request) = harness.take_until_sent(true, swap_for(tuple(2)));
    harness.input(Input::Cancel(handle));
    assert_eq!(harness.outcome(), Outcome::Unknown);
    harness.replies(0..4, request, &ReplyBody::Voted);
    assert!(harness.client.is_idle());
    assert!(harness.outs().is_empty());
}

/// The client repeats the take request of a cancelled operation until it knows the outcome, however
/// long this takes.
#[test]
fn cancel_sent_take_is_repeated_until_it_ends() {
    let mut harness = Harness::of_four();
    let (handle, _, _) = harness.take_until_sent(true, None);
    harness.input(Input::Cancel(handle));
    harness.sent();
    harness.pass_ms(60_000);
    assert!(!harness.client.is_idle());
    assert!(!harness.sent().is_empty());
}

#[test]
fn cancel_during_round_2_leaves_no_timer() {
    let mut harness = Harness::of_four();
    let handle = harness.rdp();
    let (request, _) = harness.read_request();
    harness.replies(0..3, request, &empty(1));
    harness.input(Input::Cancel(handle));
    assert_eq!(harness.outcome(), Outcome::Cancelled);
    assert!(harness.client.deadline().is_none());
}
