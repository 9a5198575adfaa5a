//! Tests of limits and rights: which requests are refused, and when they are
//! accepted again.

use bts_core::ids::Ballot;
use bts_core::limits::{CONTENT_OVERHEAD_BYTES, OPEN_VOTE_BYTES, WAITER_OVERHEAD_BYTES};
use bts_core::message::{ReadMode, ReplyBody};
use bts_core::tuple::{Field, Tuple};

use crate::queries::{ACK, VOTED, assert_refused, is_limit};
use crate::signed_messages::{Client, any, read, task};
use crate::support::{BALLOT_TIMEOUT, World};

/// Slightly more than a small entry counts for its writer.
pub(crate) const ENTRY_BYTES: u64 = CONTENT_OVERHEAD_BYTES as u64 + 30;

fn limited() -> (World, Client) {
    let mut world = World::with_limits(&[0], |limits| {
        limits.open_votes_per_client = 2;
        limits.waiting_bytes_per_client = 3 * WAITER_OVERHEAD_BYTES;
        limits.stored_bytes_per_client = 5 * ENTRY_BYTES;
    });
    let client = world.client(1);
    (world, client)
}

#[test]
fn limits_open_votes_count_until_their_entries_are_taken() {
    let (mut world, client) = limited();
    let targets = world.out_tasks(&client, 1..=4, &[0]);
    let vote = |world: &mut World, i: usize| {
        let take = client.take(&targets[i], i as u64);
        world.ask_vote(&client, 0, &take)
    };
    for i in [0, 1] {
        assert_eq!(vote(&mut world, i), VOTED);
    }
    assert_refused!(vote(&mut world, 2), Limit(_));
    assert_eq!(vote(&mut world, 0), VOTED, "repeated");
    world.receive_decision(&client.take(&targets[0], 9));
    assert_eq!(vote(&mut world, 2), VOTED);
    assert_refused!(vote(&mut world, 3), Limit(_));
    world.receive_decision(&client.take(&targets[1], 1));
    assert_eq!(vote(&mut world, 3), VOTED);
}

/// A take request that gets no vote needs memory too, and a long one needs more.
#[test]
fn limits_r73_long_and_competing_take_requests_count_as_open_votes() {
    let (mut world, client) = limited();
    let rival = world.client(2);
    let targets = world.out_tasks(&client, 1..=2, &[0]);
    let first = client.take(&targets[0], 1);
    assert_eq!(world.ask_vote(&client, 0, &first), VOTED);
    let long = Tuple(vec![Field::Bytes(vec![0; OPEN_VOTE_BYTES])]);
    let competing = rival.take_and_replace(&targets[0], 1, long);
    assert_eq!(world.ask_vote(&rival, 0, &competing), None);
    let next = rival.take(&targets[1], 2);
    assert_refused!(world.ask_vote(&rival, 0, &next), Limit(_));
    world.receive_decision(&first);
    assert_eq!(world.ask_vote(&rival, 0, &next), VOTED);
}

/// A client that has reached its limit of open votes cannot start recoveries through faulty
/// replicas instead. The promises of each replica that name its take requests are limited too. They
/// stop counting when their instance ends.
#[test]
fn limits_recoveries_of_one_client_are_limited() {
    let (mut world, client) = limited();
    let targets = world.out_tasks(&client, 0..3, &[0]);
    let take = |i: usize| client.take(&targets[i], i as u64);
    let ballot = |world: &mut World, i: usize| {
        world.promises(&[2, 3], 0, 1, &take(i));
        world.ballot(0, &targets[i].id)
    };
    assert_eq!(ballot(&mut world, 0), Ballot(1), "it follows f + 1");
    assert_eq!(ballot(&mut world, 1), Ballot(1));
    assert_eq!(ballot(&mut world, 2), Ballot(0), "one too many");
    world.receive_decision(&take(0));
    assert_eq!(ballot(&mut world, 2), Ballot(1));
}

#[test]
fn limits_refused_take_opens_no_instance() {
    let (mut world, client) = limited();
    let targets = world.out_tasks(&client, 1..=3, &[0]);
    for target in &targets {
        world.ask_vote(&client, 0, &client.take(target, 1));
    }
    world.pass(BALLOT_TIMEOUT.times(2));
    assert_eq!(world.ballot(0, &targets[2].id), Ballot(0));
}

#[test]
fn limits_excess_blocked_operations_are_refused() {
    let (mut world, client) = limited();
    for _ in 0..2 {
        let answer = world.ask(&client, 0, read(any("task"), ReadMode::In));
        assert!(!is_limit(&answer), "{answer:?}");
    }
    let answer = world.ask(&client, 0, read(any("task"), ReadMode::Rd));
    assert!(is_limit(&answer), "no empty reply: {answer:?}");
}

#[test]
fn limits_r73_on_waiters_affect_only_reads_that_wait() {
    let mut world = World::with_limits(&[0], |limits| {
        limits.waiting_bytes_per_client = 100 * WAITER_OVERHEAD_BYTES;
    });
    let (client, sibling) = (world.client(1), world.session(1, 99));
    world.out(&client, 1, task(1), &[0]);
    let block = |world: &mut World, client| world.ask(client, 0, read(any("no"), ReadMode::Rd));
    let refusal = (0..100).map(|_| block(&mut world, &client)).find(is_limit);
    assert!(format!("{refusal:?}").contains("waiting_bytes_per_client"));
    assert_eq!(world.find_tasks(&client, ReadMode::In).len(), 1);
    assert!(!is_limit(&block(&mut world, &sibling)), "another session");
    while !is_limit(&block(&mut world, &sibling)) {}
    world.absence_check(&client, "no");
}

/// If a writer signs too many contents for one id, its `out` is refused. But replicas store what a
/// reader writes back. Otherwise each replica could hold other contents, and clients could return
/// neither the entry nor None.
#[test]
fn limits_a2_excess_contents_are_refused_from_the_writer_but_not_from_readers() {
    let (mut world, client) = World::with_client(&[0]);
    let entry = |number| client.entry(1, task(number));
    for number in 0..bts_core::limits::CONTENTS_PER_ID_MAX as u64 {
        assert_eq!(world.ask_out(&client, entry(number)), ACK);
    }
    assert_refused!(world.ask_out(&client, entry(90)), Limit(_));
    let target = world.target(entry(90));
    assert_eq!(world.ask(&client, 0, target.write_back()), ACK);
    assert!(world.is_held(&client, 0, &target));
}

/// B5: the writer has reached its limit here, but another replica stored this entry before. A
/// reader can write it back. Otherwise the reader could return neither the entry nor None. The
/// reader may be the writer itself (B7, G8).
#[test]
fn limits_b5_write_back_is_not_refused() {
    for reader in [1, 2] {
        let (mut world, writer) = limited();
        world.out_tasks(&writer, 1..=5, &[0]);
        let elsewhere = writer.entry(6, task(6));
        assert_refused!(world.ask_out(&writer, elsewhere.clone()), Limit(_));
        let reader = world.client(reader);
        assert_eq!(world.write_back(&reader, elsewhere.clone()), ACK);
        let target = world.target(elsewhere);
        assert!(world.is_held(&reader, 0, &target));
    }
}

/// C3: a process that settles its take requests does not settle those of other processes with its
/// key.
#[test]
fn limits_c3_sessions_of_one_key_settle_separately() {
    let (mut world, one) = limited();
    let other = world.session(1, 99);
    let target = world.out(&one, 1, task(1), &[0]);
    world.settled.insert(other.at, 1_000_000);
    world.send_settled(&other, &[0]);
    let take = one.take(&target, 3);
    assert_eq!(world.ask_vote(&one, 0, &take), VOTED);
    world.receive_decision(&take);
    assert_eq!(world.ask_vote(&one, 0, &take), Some(ReplyBody::Won));
    let answer = world.ask_vote(&other, 0, &take);
    assert_ne!(answer, VOTED, "the take request is of another session");
}

/// A faulty peer sends promises with long take requests of a malicious client. The bytes of these
/// take requests count against a limit until their instance ends.
#[test]
fn limits_h9_bytes_of_takes_in_promises_are_limited() {
    let mut world = World::with_limits(&[0], |limits| limits.promised_bytes_per_replica = 1500);
    let client = world.client(1);
    let long: Tuple = [Field::Bytes(vec![7; 1000])].into_iter().collect();
    let targets = [1, 2].map(|seq| world.out(&client, seq, task(seq), &[0]));
    let takes = [0, 1].map(|i| client.take_and_replace(&targets[i], i as u64, long.clone()));
    let promise = |world: &mut World, i: usize| {
        world.promises(&[3], 0, 1, &takes[i]);
        world
            .counter(&client, 0, "promise over the limit")
            .unwrap_or(0)
    };
    assert_eq!(promise(&mut world, 0), 0);
    assert_eq!(promise(&mut world, 1), 1);
    world.receive_decision(&takes[0]);
    assert_eq!(promise(&mut world, 1), 1, "no further promise is refused");
}
