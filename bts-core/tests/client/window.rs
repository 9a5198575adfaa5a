//! Tests of the client's window.

use std::assert_matches;

use bts_core::client::{Op, Outcome};
use bts_core::content::NewTuple;
use bts_core::expiry::Expiry;
use bts_core::key;
use bts_core::message::{ClientBody, ReplyBody, Since};
use bts_core::time::Span;

use crate::harness::{Harness, space, tuple};
use crate::reports::{empty, found, found_entry};
use crate::steps::read;

/// Returns a client whose window is full of `rdp`s.
fn with_full_window() -> Harness {
    let mut harness = Harness::of_four();
    for _ in 0..1000 {
        harness.rdp();
    }
    harness
}

#[test]
fn window_r74_queued_time_counts_only_while_earlier_operations_finish() {
    let mut harness = with_full_window();
    let last = harness.rdp();
    let reads = harness.reads();
    assert!(reads.len() <= 4 * 512, "{}", reads.len());
    harness.pass_ms(100);
    assert_eq!(harness.client.queued_time(last), Span::default());
    harness.replies(0..3, reads[0].1, &found_entry(&harness.entry(1)));
    assert_matches!(harness.outcome(), Outcome::Found(_));
    assert_eq!(harness.client.queued_time(last), Span::from_millis(100));
    assert!(!harness.reads().is_empty(), "the next operation begins");
}

#[test]
fn window_r73_shrinks_if_f_plus_1_replicas_evict_an_absence_check() {
    for (evicting, is_halved) in [(1, false), (2, true)] {
        let (mut harness, request) = Harness::reading();
        harness.replies(0..4, request, &empty(1));
        let round_2 = harness.sent_of(|body| match *body {
            ClientBody::StillEmpty { check, nonce } => Some((check, nonce)),
            _ => None,
        });
        for (replica, request, (check, nonce)) in round_2.into_iter().take(evicting) {
            let since = Since::UnknownCheck;
            harness.reply(
                replica,
                request,
                ReplyBody::EmptySince {
                    nonce,
                    check,
                    since,
                },
            );
        }
        for _ in 0..300 {
            harness.rdp();
        }
        assert_eq!(harness.reads().len() < 4 * 200, is_halved);
    }
}

#[test]
fn window_r74_retransmissions_need_slots() {
    let mut harness = with_full_window();
    harness.sent();
    harness.pass_ms(1500);
    assert!(harness.sent().is_empty());
}

#[test]
fn window_r74_blocked_reads_hold_no_slot() {
    let mut harness = Harness::of_four();
    for number in 0..1000 {
        harness.invoke(read(tuple(number).into(), true));
        let (request, _) = harness.read_request();
        // The faulty replica 3 does not answer.
        harness.replies(0..3, request, &found(Vec::new()));
    }
    harness.out(tuple(1));
    let (_, request, _) = harness.outs()[0].clone();
    harness.replies(0..3, request, &ReplyBody::Ack);
    assert_matches!(harness.outcome(), Outcome::Written(..));
}

/// Writes a key. With a TTL, the write looks like a renewal.
fn write_key(harness: &mut Harness, name: &str, ttl_ms: Option<u64>) {
    let mut new = NewTuple::from(key::tuple(name, Some(true.into())));
    new.attributes.get_or_insert_default().expiry = ttl_ms.map(|ttl_ms| Expiry {
        ttl_ms,
        written_at_ms: 0,
        parent: None,
    });
    harness.invoke(Op::CompareAndSwap {
        id: key::id(&space(), name, 0),
        hash: key::UNWRITTEN,
        replacement: Some(new),
        partial_content: None,
    });
}

#[test]
fn window_r74_renewal_bypasses_the_queue() {
    let mut harness = with_full_window();
    harness.sent();
    write_key(&mut harness, "lease", Some(1000));
    harness.take_request();
}

#[test]
fn window_r74_renewals_hold_no_slot() {
    let mut harness = Harness::of_four();
    for number in 0..300 {
        write_key(&mut harness, &format!("lease {number}"), Some(1000));
    }
    harness.sent();
    harness.rdp();
    harness.read_request();
}

#[test]
fn window_r74_compare_and_swap_overtakes_new_operations() {
    let mut harness = with_full_window();
    let reads = harness.reads();
    write_key(&mut harness, "key", None);
    assert!(harness.sent().is_empty());
    harness.replies(0..3, reads[0].1, &found_entry(&harness.entry(1)));
    harness.take_request();
}
