//! Tests of the order in which a client takes ranked versions.

use bts_core::message::ReplyBody;

use crate::harness::{Entry, Harness};
use crate::reports::{by_hash, content_of, found, in_full, removed};

/// Returns two entries. The second one has the lower id and the higher place.
fn two(harness: &Harness) -> [Entry; 2] {
    [harness.ranked(2, 10), harness.ranked(1, 11)]
}

#[test]
fn ranks_r47_content_that_arrives_first_does_not_overtake() {
    let (mut harness, read) = Harness::searching();
    let entries = two(&harness);
    harness.replies(0..3, read, &found(entries.iter().map(by_hash).collect()));
    let fetches = harness.fetches();
    for entry in entries.iter().rev() {
        assert!(harness.takes().is_empty());
        let (to, request, _) = fetches
            .iter()
            .find(|fetch| fetch.2.0 == entry.id)
            .expect("asked");
        harness.reply(*to, *request, content_of(entry));
    }
    assert_eq!(harness.take_request().1.id, entries[0].id);
}

/// Replica 0 hides the first version. The client waits for replica 3, but not forever.
#[test]
fn ranks_r47_one_replica_cannot_change_the_order() {
    for is_late in [false, true] {
        let (mut harness, read) = Harness::searching();
        let entries = two(&harness);
        let both = found(entries.iter().map(in_full).collect());
        harness.reply(0, read, found(vec![in_full(&entries[1])]));
        harness.replies(1..3, read, &both);
        assert!(harness.takes().is_empty());
        if is_late {
            harness.pass_ms(100)
        } else {
            harness.reply(3, read, both)
        }
        assert_eq!(
            harness.take_request().1.id,
            entries[usize::from(is_late)].id
        );
    }
}

#[test]
fn ranks_r47_spread_grows_with_losses_and_shrinks_with_time() {
    let mut harness = Harness::of_four();
    let handle = harness.take(false, None);
    for (seq, spread) in (0..).zip([1, 32, 256, 1024, 1024]) {
        let (request, read) = harness.read_request();
        assert_eq!(read.spread, spread);
        let entry = harness.ranked(seq, seq);
        harness.replies(0..3, request, &found(vec![in_full(&entry)]));
        let (request, ..) = harness.take_request();
        harness.replies(0..2, request, &removed(&entry));
    }
    harness.input(bts_core::client::Input::Cancel(handle));
    harness.pass_ms(10_000);
    harness.sent();
    harness.take(false, None);
    assert_eq!(harness.read_request().1.spread, 1);
}

/// Without the fourth replica, no take gets `F` votes. That is no sign of competition.
#[test]
fn ranks_r47_crashed_replica_leaves_the_order_exact() {
    let mut harness = Harness::of_four();
    let entry = harness.ranked(1, 1);
    harness.take(false, None);
    harness.answer_read(0..3, &entry);
    let (request, ..) = harness.take_request();
    harness.replies(0..2, request, &ReplyBody::Won);
    harness.assert_taken(&entry);
    harness.take(false, None);
    assert_eq!(harness.read_request().1.spread, 1);
}
