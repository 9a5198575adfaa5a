//! Tests of reserving several versions with one read (R-4.3d).

use bts_core::client::{Handle, Input, Op, Outcome, Wanted};
use bts_core::ids::{ReplicaId, RequestId};
use bts_core::message::{ClientBody, Reply, ReplyBody};

use crate::harness::{Entry, Harness, any, space};
use crate::reports::{by_hash, found, in_full};

fn reserve(count: usize) -> Op {
    Op::Reserve(Wanted {
        space: space(),
        template: any(),
        wait: true,
        count,
        has_lost: false,
    })
}

fn entries(harness: &Harness, count: u64) -> Vec<Entry> {
    (0..count).map(|seq| harness.ranked(seq, seq)).collect()
}

fn answer(harness: &mut Harness, from: u16, request: RequestId, entries: &[Entry]) {
    harness.reply(from, request, found(entries.iter().map(in_full).collect()));
}

/// Returns the counters of the reserved entries, and whether the read was contended.
fn reserved(harness: &mut Harness) -> (Vec<u64>, bool) {
    let Outcome::Reserved(reserved) = harness.outcome() else {
        panic!("it is a reservation");
    };
    let counters = reserved.found.iter().map(|entry| entry.id.seq().0);
    (counters.collect(), reserved.was_contended)
}

#[test]
fn reserve_r43d_waits_for_the_contents_instead_of_fetching_each() {
    let mut harness = Harness::of_four();
    let all = entries(&harness, 40);
    harness.invoke(reserve(40));
    let (request, _) = harness.read_request();
    for from in 0..3 {
        harness.reply(from, request, found(all.iter().map(by_hash).collect()));
    }
    assert!(harness.fetches().is_empty());
    answer(&mut harness, 3, request, &all);
    assert_eq!(reserved(&mut harness), ((0..40).collect::<Vec<_>>(), false));
}

#[test]
fn reserve_r43d_read_follows_the_take_requests_of_its_batch() {
    let mut harness = Harness::of_four();
    let Entry { id, hash, .. } = harness.entry(1);
    let replacement = None;
    let swap = Op::CompareAndSwap {
        id,
        hash,
        replacement,
        partial_content: None,
    };
    harness.input_in_batch(Input::Invoke(Handle(1000), swap));
    harness.input_in_batch(Input::Invoke(Handle(1001), reserve(2)));
    harness.sign();
    let sent = harness.sent_of(|body| Some(matches!(body, ClientBody::Read(_))));
    let are_reads: Vec<_> = sent.iter().map(|sent| sent.2).collect();
    assert_eq!(are_reads, [[false; 4], [true; 4]].concat());
}

#[test]
fn reserve_r43d_returns_the_offers_that_arrive_together() {
    let mut harness = Harness::of_four();
    let all = entries(&harness, 3);
    harness.invoke(reserve(8));
    let (request, _) = harness.read_request();
    (0..4).for_each(|from| answer(&mut harness, from, request, &[]));
    for from in (0..3).map(ReplicaId) {
        for entry in &all {
            let body = ReplyBody::NewMatch(Box::new(in_full(entry)));
            harness.input_in_batch(Input::Reply(from, Reply { request, body }));
        }
    }
    harness.sign();
    assert_eq!(reserved(&mut harness), (vec![0, 1, 2], false));
}

#[test]
fn reserve_r43d_asks_again_with_a_wider_spread_if_replicas_disagree() {
    let mut harness = Harness::of_four();
    let all = entries(&harness, 6);
    harness.invoke(reserve(2));
    let (request, first) = harness.read_request();
    for (from, listed) in [(0, 0..2), (1, 0..2), (2, 2..4), (3, 2..4)] {
        answer(&mut harness, from, request, &all[listed]);
    }
    let (request, second) = harness.read_request();
    assert_eq!((first.spread, second.spread), (1, 32));
    (0..3).for_each(|from| answer(&mut harness, from, request, &all[4..]));
    assert_eq!(reserved(&mut harness), (vec![4, 5], true));
}

#[test]
fn reserve_r43d_one_liar_causes_no_further_reads() {
    let mut harness = Harness::of_four();
    let all = entries(&harness, 2);
    harness.invoke(reserve(1));
    let (request, _) = harness.read_request();
    answer(&mut harness, 0, request, &all[..1]);
    answer(&mut harness, 1, request, &all[1..]);
    (2..4).for_each(|from| answer(&mut harness, from, request, &[]));
    assert!(harness.reads().is_empty());
}

#[test]
fn reserve_r43d_asks_a_replica_again_that_makes_no_more_offers() {
    let mut harness = Harness::of_four();
    harness.invoke(reserve(1));
    let (request, _) = harness.read_request();
    (0..4).for_each(|from| answer(&mut harness, from, request, &[]));
    harness.reply(2, request, ReplyBody::NewEvents);
    assert_eq!(
        harness
            .reads()
            .iter()
            .map(|read| read.0)
            .collect::<Vec<_>>(),
        [2]
    );
}
