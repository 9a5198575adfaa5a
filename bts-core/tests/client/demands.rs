//! Tests that the takes of one client for one template share a demand (R-4.3c).

use std::assert_matches;

use bts_core::client::{Handle, Input, Op, Outcome, TakeCallback};
use bts_core::message::{ClientBody, ReadMode, ReplyBody, Since};

use crate::harness::{Harness, any, payload_of, tuple};
use crate::reports::{empty, found, in_full};
use crate::steps::{swap_for, take};

/// Invokes these operations in one batch.
fn invoke_all(harness: &mut Harness, ops: impl IntoIterator<Item = Op>) {
    for (number, op) in (1000..).zip(ops) {
        harness.input_in_batch(Input::Invoke(Handle(number), op));
    }
    harness.sign();
}

#[test]
fn demand_r43c_one_read_and_few_signatures_serve_many_takes() {
    let mut harness = Harness::of_four();
    invoke_all(
        &mut harness,
        [(); 20].map(|()| take(any(), false, TakeCallback::any())),
    );
    let (request, read) = harness.read_request();
    assert_eq!((read.mode, read.candidates), (ReadMode::ReserveNow, 20));
    let entries = (0..20).map(|seq| in_full(&harness.entry(seq))).collect();
    harness.replies(0..4, request, &found(entries));
    let mut takes = harness.takes();
    takes.retain(|(to, ..)| *to == 0);
    let signed =
        takes.chunk_by(|one, next| one.2.take.signature.of_root == next.2.take.signature.of_root);
    assert!(signed.count() <= 2);
    let mut ids: Vec<_> = takes
        .iter()
        .map(|(.., sent)| payload_of(&sent.take).id)
        .collect();
    ids.sort();
    ids.dedup();
    assert_eq!(ids.len(), 20);
}

#[test]
fn demand_r43c_blocked_takes_share_one_waiter() {
    let mut harness = Harness::of_four();
    harness.take(true, None);
    let (waiter, _) = harness.read_request();
    harness.replies(0..4, waiter, &found(Vec::new()));
    for _ in 0..100 {
        harness.take(true, None);
    }
    assert!(harness.sent().is_empty());
    for seq in 0..3 {
        let entry = harness.entry(seq);
        harness.replies(
            0..4,
            waiter,
            &ReplyBody::NewMatch(Box::new(in_full(&entry))),
        );
        let (request, take, _) = harness.take_request();
        assert_eq!(take.id, entry.id);
        harness.replies(0..4, request, &ReplyBody::Voted);
        harness.assert_taken(&entry);
    }
}

/// Another client may have finished an `out` between the first read and the second `inp`.
#[test]
fn demand_r43c_absence_check_ends_only_earlier_takes() {
    let (mut harness, request) = Harness::searching();
    harness.take(false, None);
    harness.replies(0..4, request, &empty(1));
    let round_2 = harness.sent_of(|body| match *body {
        ClientBody::StillEmpty { check, nonce } => Some((check, nonce)),
        _ => None,
    });
    for (replica, request, (check, nonce)) in round_2 {
        let since = Since::Nothing;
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
    assert_eq!(harness.outcome(), Outcome::None);
    let entry = harness.entry(1);
    harness.answer_read(0..4, &entry);
    assert_eq!(harness.take_request().1.id, entry.id);
}

#[test]
fn demand_r43c_swaps_of_one_tuple_take_turns_without_reads() {
    let mut harness = Harness::of_four();
    let (_, _, mut request) = harness.take_until_sent(true, swap_for(tuple(2)));
    for _ in 0..20 {
        harness.take(true, swap_for(tuple(2)));
    }
    let mut reads = 0;
    for _ in 0..20 {
        harness.replies(0..4, request, &ReplyBody::Voted);
        assert_matches!(harness.outcome(), Outcome::Swapped(..));
        let sent = harness.sent().into_iter().filter(|sent| sent.to == 0);
        for sent in sent {
            match sent.body {
                ClientBody::Take(_) => request = sent.request,
                ClientBody::Read(_) => reads += 1,
                _ => {}
            }
        }
    }
    assert!(reads <= 2, "{reads}");
}
