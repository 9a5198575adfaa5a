//! Tests of batching. Messages that are created together share one signature, and an
//! operation may end before its message is signed.

use std::collections::BTreeSet;

use bts_core::client::{Handle, Input, Outcome, TakeCallback};
use bts_core::ids::{ReplicaId, TakeNumber};
use bts_core::message::{Reply, ReplyBody};

use crate::harness::{Entry, Harness, any, tuple};
use crate::reports::{empty, found, found_entry, in_full};
use crate::steps::{out, read, take};

fn write(harness: &mut Harness, number: u64) {
    harness.input_in_batch(Input::Invoke(Handle(1000 + number), out(tuple(number))));
}

/// Begins a take that has chosen one of these entries, but has not signed its take request yet.
fn choosing(harness: &mut Harness, entries: &[Entry]) -> Handle {
    let take = harness.take(false, None);
    let (request, _) = harness.read_request();
    for from in (0..3).map(ReplicaId) {
        let body = found(entries.iter().map(in_full).collect());
        harness.input_in_batch(Input::Reply(from, Reply { request, body }));
    }
    assert!(harness.client.has_unsigned());
    take
}

#[test]
fn batch_r25_simultaneous_messages_share_a_signature() {
    let mut harness = Harness::of_four();
    (0..5).for_each(|number| write(&mut harness, number));
    assert!(harness.sent().is_empty(), "it is not signed yet");
    harness.sign();
    let sent = harness.outs();
    assert_eq!(sent.len(), 5 * 4);
    let signatures = sent.iter().map(|(_, _, entry)| entry.signature.of_root);
    assert_eq!(signatures.collect::<BTreeSet<_>>().len(), 1);
    for (to, request, entry) in sent {
        assert!(harness.keys.verifier.entry(entry).is_ok());
        harness.reply(to, request, ReplyBody::Ack);
    }
    assert_eq!(harness.done().len(), 5);
    harness.sign();
    assert!(harness.sent().is_empty(), "nothing is left to sign");
}

#[test]
fn batch_omits_operations_cancelled_before_signing() {
    let mut harness = Harness::of_four();
    write(&mut harness, 1);
    harness.input_in_batch(Input::Cancel(Handle(1001)));
    assert_eq!(harness.outcome(), Outcome::Unknown);
    harness.sign();
    assert!(harness.sent().is_empty());

    let entry = harness.entry(1);
    let take = choosing(&mut harness, &[entry]);
    harness.input_in_batch(Input::Cancel(take));
    assert_eq!(harness.outcome(), Outcome::Cancelled);
    harness.sign();
    assert_eq!(harness.takes().len(), 0);
    harness.rdp();
    assert_eq!(harness.settled_below(), TakeNumber(1), "number 0 is used");
}

/// Lets all replicas acknowledge the written tuples after this time.
fn acknowledge(harness: &mut Harness, after_ms: u64) {
    let sent = harness.outs();
    harness.pass_ms(after_ms);
    for (to, request, _) in sent {
        let body = ReplyBody::Ack;
        harness.input_in_batch(Input::Reply(ReplicaId(to), Reply { request, body }));
    }
}

/// Writes two tuples, which all replicas acknowledge after this time.
fn write_two(harness: &mut Harness, first: u64, after_ms: u64) {
    (first..first + 2).for_each(|number| write(harness, number));
    harness.sign();
    acknowledge(harness, after_ms);
    assert_eq!(harness.done().len(), 2);
}

#[test]
fn batch_is_delayed_only_while_replicas_are_busy() {
    let mut harness = Harness::of_four();
    (0..20).for_each(|round| write_two(&mut harness, 2 * round, 100));
    write(&mut harness, 100);
    assert_eq!(harness.client.batch_until(), None, "far, but not busy");
    harness.sign();

    let mut harness = Harness::of_four();
    write_two(&mut harness, 0, 1);
    (1..20).for_each(|round| write_two(&mut harness, 2 * round, 21));
    write(&mut harness, 100);
    let until = harness.client.batch_until().expect("a delayed batch");
    let waits_ms = until.since(harness.time()).as_micros() / 1000;
    assert!((5..=10).contains(&waits_ms), "{waits_ms} of 20 ms");
    write(&mut harness, 101);
    assert_eq!(harness.client.batch_until(), None, "the batch is complete");
}

/// Begins two reads, which are sent after `held_ms`. All replicas answer one millisecond later.
fn read_two(harness: &mut Harness, first: u64, held_ms: u64) {
    let entry = harness.entry(1);
    for number in first..first + 2 {
        harness.input_in_batch(Input::Invoke(Handle(5000 + number), read(any(), false)));
    }
    harness.pass_ms(held_ms);
    harness.sign();
    let sent = harness.reads();
    harness.pass_ms(1);
    for (to, request, _) in sent {
        let body = found_entry(&entry);
        harness.input_in_batch(Input::Reply(ReplicaId(to), Reply { request, body }));
    }
    assert_eq!(harness.done().len(), 2);
}

/// Replicas answer reads at once, and writes when they are stored. The longer time of writes does
/// not mean that they are busy.
#[test]
fn batch_is_not_delayed_because_writes_take_longer() {
    let mut harness = Harness::of_four();
    for round in 0..20 {
        write_two(&mut harness, 2 * round, 20);
        read_two(&mut harness, 2 * round, 0);
    }
    write(&mut harness, 100);
    assert_eq!(harness.client.batch_until(), None);
}

/// The time that requests waited in the client does not mean that replicas are busy.
#[test]
fn batch_delay_ignores_time_spent_in_the_client() {
    let mut harness = Harness::of_four();
    read_two(&mut harness, 0, 0);
    (1..20).for_each(|round| read_two(&mut harness, 2 * round, 20));
    write(&mut harness, 100);
    assert_eq!(harness.client.batch_until(), None);
}

/// Waiters may never send anything again. So the client does not delay a batch for them.
#[test]
fn batch_is_not_delayed_for_blocked_operations() {
    let mut harness = Harness::of_four();
    for number in 0..5 {
        harness.invoke(take(tuple(number).into(), true, TakeCallback::any()));
        let (request, _) = harness.read_request();
        harness.replies(0..3, request, &empty(1));
    }
    write_two(&mut harness, 0, 1);
    (1..20).for_each(|round| write_two(&mut harness, 2 * round, 21));
    // From now on, one operation is in progress at a time.
    for number in 100..104 {
        write(&mut harness, number);
        harness.sign();
        acknowledge(&mut harness, 21);
    }
    write(&mut harness, 200);
    assert_eq!(harness.client.batch_until(), None);
}
