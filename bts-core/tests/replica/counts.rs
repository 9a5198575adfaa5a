//! Tests of counts. The tests of the index compare many more of them with a scan.

use bts_core::codec;
use bts_core::limits::{CLIENT_FRAME_BYTES_MAX, REPLY_BYTES_MAX};
use bts_core::message::{ClientBody, CountPage, CountRequest, ReplyBody};
use bts_core::tuple::{Field, Tuple};

use crate::queries::assert_refused;
use crate::signed_messages::{any, jobs, key_of, readable_by, task};
use crate::support::World;

fn count(by: &[u8], from: u64) -> ClientBody {
    let (space, template, by) = (jobs(), any("task"), by.to_vec());
    ClientBody::Count(CountRequest {
        space,
        template,
        by,
        from,
    })
}

#[track_caller]
fn page(answer: Option<ReplyBody>) -> CountPage {
    match answer {
        Some(ReplyBody::Counts(page)) => page,
        other => panic!("{other:?}"),
    }
}

#[test]
fn counts_r48_wait_for_their_index_and_then_follow_the_writes() {
    let mut world = World::with_limits(&[0], |limits| limits.index_chunk = 4);
    let client = world.client(1);
    world.out_tasks(&client, 0..20, &[0]);
    let request = world.send(&client, 0, count(&[], 0));
    assert_eq!(world.answer(0, &client, request), None);
    world.pass_ms(100);
    let first = page(world.answer(0, &client, request));
    assert_eq!(first.groups, [(Tuple(Vec::new()), 20)]);
    assert_eq!(
        first.quota_bytes,
        world.options_of(0).limits.stored_bytes_per_client
    );
    world.out(&client, 20, task(20), &[0]);
    assert_eq!(page(world.ask(&client, 0, count(&[], 0))).groups[0].1, 21);
}

#[test]
fn counts_r48_of_long_values_come_in_pages() {
    let (mut world, client) = World::with_client(&[0]);
    for seq in 0..40 {
        let long = Field::Bytes(vec![seq; 60_000]);
        world.out(&client, seq.into(), Tuple(vec!["task".into(), long]), &[0]);
    }
    let (mut groups, mut from) = (0, Some(0));
    while let Some(hash) = from {
        let request = world.send(&client, 0, count(&[1], hash));
        world.pass_ms(100);
        let page = page(world.answer(0, &client, request));
        assert!(codec::encoded_len(&page) < REPLY_BYTES_MAX.midpoint(CLIENT_FRAME_BYTES_MAX));
        (groups, from) = (groups + page.groups.len(), page.next);
    }
    assert_eq!(groups, 40);
}

/// The client may know that its swap has won before this replica does.
#[test]
fn counts_r48_wait_for_a_swap_of_their_client() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let swap = client.take_and_replace(&target, 1, Tuple(vec!["done".into()]));
    world.ask_vote(&client, 0, &swap);
    let request = world.send(&client, 0, count(&[1], 0));
    assert_eq!(world.answer(0, &client, request), None);
    world.decide_take(&[0], &swap);
    assert_eq!(page(world.answer(0, &client, request)).groups, []);
}

#[test]
fn counts_r48_need_the_right_to_read_and_valid_positions() {
    let mut world = World::with_policy(&[0], readable_by(&[key_of(1)]));
    let (reader, other) = (world.client(1), world.client(2));
    assert_refused!(world.ask(&other, 0, count(&[1], 0)), Forbidden(_));
    for by in [&[0][..], &[2], &[1, 1]] {
        assert_refused!(world.ask(&reader, 0, count(by, 0)), Malformed(_));
    }
}
