//! Tests of contents in transit: a replica without room votes for the take of a tuple that
//! it lacks, and stores nothing else beyond its limits.

use bts_core::consensus::certificate::VoteKind;
use bts_core::content::Content;
use bts_core::limits::{SUPPLIED_ENTRIES_MAX, TRANSIT_BYTES_PER_CLIENT_MAX, WINDOW_OF_TAKES};
use bts_core::message::{FetchReply, PeerMessage};
use bts_core::replica::{DiskState, Input};
use bts_core::tuple::{Field, Tuple};

use crate::queries::{State, assert_refused};
use crate::signed_messages::{
    Client, Target, access, after, patched_at, promise_of, set_field, task, vote_request,
    vote_request_with,
};
use crate::support::{ALL, BALLOT_TIMEOUT, SECOND, World};

const LONG: usize = 60_000;

fn set_low(world: &mut World, at: u16) {
    world.step(at, Input::Disk(DiskState::Low("full".into())));
}

fn set_no_quota(world: &mut World, at: u16) {
    let capacity = Input::Capacity {
        quota_bytes: 0,
        store_bytes: u64::MAX,
    };
    world.step(at, capacity);
}

/// Creates one real replica with a low disk.
fn low_replica() -> (World, Client) {
    let (mut world, client) = World::with_client(&[0]);
    set_low(&mut world, 0);
    (world, client)
}

/// Lets a peer answer a fetch of replica 0.
fn send_content(world: &mut World, Target { id, content, .. }: &Target) {
    let reply = FetchReply::Content(id.clone(), Content::clone(content));
    world.peer(1, 0, PeerMessage::FetchReply(reply));
}

/// If the client crashes after it has reached only the holder, the recovery must end too.
#[test]
fn transit_lets_replicas_without_room_decide() {
    for fill in [set_low, set_no_quota] {
        for reached in [&ALL[..], &[0]] {
            let (mut world, client) = World::with_client(&ALL);
            (1..4).for_each(|at| fill(&mut world, at));
            let target = world.out(&client, 1, task(1), &[0]);
            world.pass(SECOND.times(30));
            world.assert_state(&client, &[1, 2, 3], &target, State::NotHeld);
            world.send_take(&client, reached, &client.take(&target, 0));
            world.pass(BALLOT_TIMEOUT.times(8));
            world.assert_state(&client, &ALL, &target, State::Decided);
        }
    }
}

/// No replica that answers holds the entry. Neither its expiry nor a swap may leave anything.
#[test]
fn transit_accepts_content_from_the_taker() {
    let (mut world, client) = World::with_client(&[0, 1, 2]);
    (0..3).for_each(|at| set_low(&mut world, at));
    let attributes = patched_at(after(1, None), set_field(0, "late"));
    let target = world.target(client.entry_with(1, task(1), attributes));
    for at in world.real() {
        let swap = client.take_and_replace(&target, 9, task(2));
        let body = vote_request_with(swap, &target.content);
        assert_refused!(world.ask(&client, at, body), DiskFull(_));
    }
    assert_eq!(world.logged, [0; 4]);
    for at in world.real() {
        let take = client.take(&target, at.into());
        world.send(&client, at, vote_request_with(take, &target.content));
    }
    world.pass(SECOND.times(30));
    for at in world.real() {
        assert!(world.is_removed(&client, at, &target.id));
        assert_eq!(world.replica(at).present_contents().count(), 0);
    }
}

/// If a client could use the whole limit, the replicas would refuse each other's contents.
#[test]
fn transit_of_different_contents_from_the_taker_ends() {
    let (mut world, client) = World::with_client(&ALL);
    ALL.into_iter().for_each(|at| set_low(&mut world, at));
    for (number, at) in (0..160).zip(ALL.into_iter().cycle()) {
        let long = Tuple(vec![Field::Bytes(vec![7; LONG])]);
        let target = world.target(client.entry(number, long));
        let take = client.take(&target, number);
        world.send(&client, at, vote_request_with(take, &target.content));
    }
    let stored = world.replica(0).present_contents().count();
    assert_eq!(stored, TRANSIT_BYTES_PER_CLIENT_MAX / 2 / LONG);
    world.pass(SECOND.times(30));
    for at in ALL {
        assert_eq!(world.replica(at).present_contents().count(), 0);
    }
}

/// A checkpoint keeps the contents in transit, and charges them to their creators.
#[test]
fn transit_from_the_taker_needs_a_creator_within_limits() {
    let (mut world, client, _) = World::with_entry(&[0]);
    set_no_quota(&mut world, 0);
    let target = world.target(client.entry(2, task(2)));
    let body = vote_request_with(client.take(&target, 0), &target.content);
    assert_refused!(world.ask(&client, 0, body), Limit(_));
    send_content(&mut world, &target);
    assert!(world.is_held(&client, 0, &target));
}

/// Each take leaves a decision and a tombstone range, although the replica never had room.
#[test]
fn transit_from_takers_is_limited_until_room_returns() {
    let (mut world, client) = low_replica();
    let is_stored = |world: &mut World, number: u64| {
        let target = world.target(client.entry(2 * number, task(1)));
        let take = client.take(&target, number);
        world.send(&client, 0, vote_request_with(take.clone(), &target.content));
        let is_held = world.is_held(&client, 0, &target);
        if is_held {
            world.receive_decision(&take);
        }
        is_held
    };
    let limit = SUPPLIED_ENTRIES_MAX as u64;
    assert!((0..limit).all(|number| is_stored(&mut world, number)));
    assert!(!is_stored(&mut world, limit));
    world.step(0, Input::Disk(DiskState::Normal));
    world.out(&client, 1, task(1), &[0]);
    set_low(&mut world, 0);
    assert!(is_stored(&mut world, limit + 1));
}

#[test]
fn transit_needs_an_allowed_waiting_take() {
    let (mut world, client) = low_replica();
    let gone = world.client(2);
    let protected = client.entry_with(1, task(1), access(None, Some(&[])));
    let [protected, swapped, abandoned] = [
        protected,
        client.entry(2, task(2)),
        client.entry(3, task(3)),
    ]
    .map(|entry| world.target(entry));
    world.send_take(&client, &[0], &client.take(&protected, 0));
    world.send_take(
        &client,
        &[0],
        &client.take_and_replace(&swapped, 1, task(0)),
    );
    world.send_take(&gone, &[0], &gone.take(&abandoned, 0));
    world.disconnect(&gone);
    for target in [protected, swapped, abandoned] {
        send_content(&mut world, &target);
    }
    assert_eq!(world.replica(0).present_contents().count(), 0);
}

/// Otherwise the replacement would stay, although the replica never had room for it.
#[test]
fn transit_content_cannot_be_swapped() {
    let (mut world, client) = low_replica();
    let target = world.target(client.entry(1, task(1)));
    world.send_take(&client, &[0], &client.take(&target, 0));
    send_content(&mut world, &target);
    assert!(world.is_held(&client, 0, &target));
    let same_size = client.take_and_replace(&target, 1, task(2));
    assert_refused!(world.ask(&client, 0, vote_request(&same_size)), DiskFull(_));
}

/// A faulty peer supplies contents, and no instance is decided.
#[test]
fn transit_is_limited_for_each_client_key() {
    let (mut world, client) = low_replica();
    let other = world.client(2);
    let is_stored = |world: &mut World, taker: &Client, number: u64| {
        let long = Tuple(vec![Field::Bytes(vec![7; LONG])]);
        let target = world.target(client.entry(number, long));
        world.send_take(taker, &[0], &taker.take(&target, number));
        send_content(world, &target);
        world.is_held(taker, 0, &target).then_some(target)
    };
    let stored = (0..100).map_while(|number| is_stored(&mut world, &client, number));
    let stored: Vec<_> = stored.collect();
    assert_eq!(stored.len(), TRANSIT_BYTES_PER_CLIENT_MAX / LONG);
    assert!(is_stored(&mut world, &other, 100).is_some());
    world.receive_decision(&client.take(&stored[0], 0));
    assert!(is_stored(&mut world, &client, 101).is_some());
}

/// The replica examines the senders in the order of their keys, so both orders are tried.
#[test]
fn transit_requests_cannot_be_displaced_by_other_senders() {
    for seeds in [[1, 2], [2, 1]] {
        let (mut world, _) = low_replica();
        let [owner, attacker] = seeds.map(|seed| world.session(seed, 9));
        let entry = owner.entry_with(1, task(1), access(None, Some(&[owner.at.key])));
        let target = world.target(entry);
        world.send_take(&owner, &[0], &owner.take(&target, 0));
        for number in 0..100 {
            world.send_take(&attacker, &[0], &attacker.take(&target, number));
        }
        send_content(&mut world, &target);
        assert!(world.is_held(&owner, 0, &target));
    }
}

#[test]
fn transit_limit_and_swap_ban_survive_restarts() {
    let (mut world, client) = low_replica();
    let long = |byte| Tuple(vec![Field::Bytes(vec![byte; LONG])]);
    let targets = (0..40).map(|number| world.target(client.entry(number, long(7))));
    let targets: Vec<_> = targets.collect();
    for _ in 0..2 {
        for (number, target) in (0..).zip(&targets) {
            world.send_take(&client, &[0], &client.take(target, number));
            send_content(&mut world, target);
        }
        let stored = world.replica(0).present_contents().count();
        assert_eq!(stored, TRANSIT_BYTES_PER_CLIENT_MAX / LONG);
        world.restart_with(0, &[&client]);
        set_low(&mut world, 0);
    }
    let same_size = client.take_and_replace(&targets[0], 40, long(8));
    assert_refused!(world.ask(&client, 0, vote_request(&same_size)), DiskFull(_));
}

/// Such a take opens no instance, so the content would stay after its client has left.
#[test]
fn transit_waits_for_the_window_of_takes() {
    let (mut world, client) = World::with_client(&[0]);
    let window = WINDOW_OF_TAKES as u64;
    let stored = (0..window).map(|number| world.out(&client, number, task(0), &[0]));
    let stored: Vec<_> = stored.collect();
    for (number, target) in (0..).zip(&stored) {
        world.send_take(&client, &[0], &client.take(target, number));
    }
    set_low(&mut world, 0);
    let target = world.target(client.entry(window, task(1)));
    let is_stored = |world: &mut World| {
        world.send_take(&client, &[0], &client.take(&target, window));
        send_content(world, &target);
        world.is_held(&client, 0, &target)
    };
    assert!(!is_stored(&mut world));
    world.receive_decision(&client.take(&stored[0], 0));
    assert!(is_stored(&mut world));
}

/// Only the faulty replica 1 has the entry. The replacement of its expiry would stay for good.
#[test]
fn transit_content_is_not_patched_by_its_expiry() {
    for fill in [set_low, set_no_quota] {
        let (mut world, client) = World::with_client(&[0, 2, 3]);
        let attributes = patched_at(after(1, None), set_field(0, "late"));
        let target = world.target(client.entry_with(1, task(1), attributes));
        let content = FetchReply::Content(target.id.clone(), Content::clone(&target.content));
        for at in world.real() {
            fill(&mut world, at);
            world.promises(&[1], at, 1, &client.take(&target, 0));
            world.peer(1, at, PeerMessage::FetchReply(content.clone()));
        }
        world.pass(SECOND.times(30));
        for at in world.real() {
            assert_eq!(world.replica(at).present_contents().count(), 0);
        }
    }
}

/// Quotas do not apply in a recovery, so a faulty proposer could store any number of tuples.
#[test]
fn transit_content_is_not_replaced_by_free_choices() {
    for (replacement, expected) in [(None, 1), (Some(task(2)), 0)] {
        let (mut world, client) = World::with_client(&[0]);
        set_no_quota(&mut world, 0);
        let target = world.out_with_proposer(&client, 1, &[]);
        world.send_take(&client, &[0], &client.take(&target, 0));
        send_content(&mut world, &target);
        world.propose(&match replacement {
            Some(tuple) => client.take_and_replace(&target, 1, tuple),
            None => client.take(&target, 1),
        });
        assert_eq!(world.votes_of(0, VoteKind::Prepare).len(), expected);
    }
}

/// The promise reports a first vote for an unknown request, so it opens no instance by itself.
#[test]
fn transit_after_invalid_promise_survives_restarts() {
    let (mut world, client) = low_replica();
    for number in 0..80 {
        if number == 40 {
            world.restart_with(0, &[&client]);
            set_low(&mut world, 0);
        }
        let long = Tuple(vec![Field::Bytes(vec![7; LONG])]);
        let target = world.target(client.entry(number, long));
        let take = client.take(&target, number);
        let mut promise = promise_of(&target.id, 1, &[world.hash(&take)]);
        promise.first = Some(world.hash(&client.take(&target, 999)));
        world.peer(1, 0, world.promise_message(1, &promise, &take));
        send_content(&mut world, &target);
    }
    let stored = world.replica(0).present_contents().count();
    assert_eq!(stored, TRANSIT_BYTES_PER_CLIENT_MAX / LONG);
}

/// Replica 3 is down. Replica 0 holds the tuples, and must not propose its swap in every turn.
#[test]
fn transit_take_beats_the_swap_of_one_holder() {
    let (mut world, clients) = World::with_clients::<3>(&[0, 1, 2]);
    (1..3).for_each(|at| set_low(&mut world, at));
    let targets = world.out_tasks(&clients[0], 1..=32, &[0]);
    for (number, target) in (0..).zip(&targets) {
        let swap = clients[0].take_and_replace(target, number, task(0));
        world.send_take(&clients[0], &[0], &swap);
        for (at, taker) in (1..).zip(&clients[1..]) {
            world.send_take(taker, &[at], &taker.take(target, number));
        }
    }
    world.pass(BALLOT_TIMEOUT.times(300));
    for at in world.real() {
        assert_eq!(world.replica(at).present_contents().count(), 0);
    }
}
