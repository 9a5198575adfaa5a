//! Tests of a full disk. While its headroom lasts, a replica handles everything that frees
//! disk space. With a full disk it answers reads, gives no votes or promises, and loses none that
//! it gave before.

use bts_core::consensus::certificate::VoteKind;
use bts_core::content::Content;
use bts_core::message::{
    ClientBody, FetchReply, FetchTarget, PeerMessage, ReadMode, Refused, ReplyBody,
};
use bts_core::replica::{DiskState, Input};
use bts_core::tuple::Tuple;

use crate::queries::{VOTED, assert_refused};
use crate::signed_messages::{Client, Target, task, vote_request};
use crate::support::{BALLOT_TIMEOUT, World};

/// Creates two real replicas with an entry. The disk of the first one is in this state.
fn with_disk(disk: fn(String) -> DiskState) -> (World, Client, Target) {
    let (mut world, client, target) = World::with_entry(&[0, 1]);
    world.step(0, Input::Disk(disk("the disk is full".into())));
    (world, client, target)
}

fn longer(number: u64) -> Tuple {
    Tuple(vec![
        "task".into(),
        number.into(),
        "longer than before".into(),
    ])
}

#[test]
fn low_disk_r33_allows_only_operations_that_do_not_grow() {
    let (mut world, client, target) = with_disk(DiskState::Low);
    let entry = || client.entry(2, task(2));
    let growing = client.take_and_replace(&target, 1, longer(1));
    for body in [
        ClientBody::Out { entry: entry() },
        world.target(entry()).write_back(),
        vote_request(&growing),
    ] {
        let answer = world.ask(&client, 0, body.clone());
        assert!(is_disk_full(&answer), "{body:?}: {answer:?}");
    }
    world.send_copies(2, 0, [entry()]);
    let absent = world.target(entry());
    assert!(!world.is_held(&client, 0, &absent));
    let same_size = client.take_and_replace(&target, 2, task(9));
    assert_eq!(world.ask_vote(&client, 0, &same_size), VOTED);
    world.decide_take(&[0], &same_size);
    assert!(world.is_removed(&client, 0, &target.id));
}

/// When disk space is freed, the replica accepts new entries, and at once fetches those that it
/// missed.
#[test]
fn low_disk_r33_catches_up_when_disk_space_is_freed() {
    let (mut world, client, _) = with_disk(DiskState::Low);
    world.pass_ms(5000);
    let missed = world.out(&client, 2, task(2), &[1]);
    world.pass_ms(5000);
    assert!(!world.is_held(&client, 0, &missed));
    world.step(0, Input::Disk(DiskState::Normal));
    world.pass_ms(400);
    let held: Vec<_> = world.replica(0).present_contents().collect();
    assert!(held.contains(&(missed.id.clone(), missed.hash)), "{held:?}");
    world.out(&client, 3, task(3), &[0]);
}

/// A faulty proposer of a ballot cannot use up the headroom by choosing a take request that stores
/// more than it removes.
#[test]
fn low_disk_r33_headroom_is_not_used_by_free_choices_of_a_recovery() {
    let votes = |disk: DiskState, replacement: Tuple| {
        let mut world = World::with_limits(&[0], |limits| limits.stored_bytes_per_client = 5000);
        let client = world.client(1);
        let target = world.out_with_proposer(&client, 1, &[0]);
        let take = client.take_and_replace(&target, 1, replacement);
        world.step(0, Input::Disk(disk));
        world.propose(&take);
        world.votes_of(0, VoteKind::Prepare).len()
    };
    let low = || DiskState::Low("full".into());
    assert_eq!(votes(DiskState::Normal, longer(1)), 1);
    assert_eq!(votes(low(), task(1)), 1);
    assert_eq!(votes(low(), longer(1)), 0);
    // This also holds if the client is over its own limit.
    let beyond_limit = Tuple(vec!["x".repeat(10_000).into()]);
    assert_eq!(votes(low(), beyond_limit), 0);
}

/// Two first votes keep every read from a quorum, so the recovery must not depend on which promises
/// reach the proposer first.
#[test]
fn low_disk_r33_votes_for_swap_with_many_first_votes() {
    for (voters, expected) in [(&[1][..], 0), (&[1, 2], 1)] {
        let (mut world, client) = World::with_client(&[0]);
        let target = world.out_with_proposer(&client, 1, &[0]);
        let take = client.take_and_replace(&target, 1, longer(1));
        world.step(0, Input::Disk(DiskState::Low("full".into())));
        world.votes(voters, 0, VoteKind::First, 0, &take);
        world.propose(&take);
        assert_eq!(world.votes_of(0, VoteKind::Prepare).len(), expected);
    }
}

/// A faulty voter and proposer must not store more than a correct replica had room for.
#[test]
fn low_disk_r33_votes_for_no_more_than_others_had_room_for() {
    let longest = || Tuple(vec!["x".repeat(1000).into()]);
    for (voted, proposed, expected) in [
        (task(2), longer(1), 0),
        (longer(2), longest(), 0),
        (longer(2), longer(1), 1),
        (longest(), longer(1), 1),
    ] {
        let (mut world, client) = World::with_client(&[0]);
        let target = world.out_with_proposer(&client, 1, &[0]);
        world.ask_vote(&client, 0, &client.take_and_replace(&target, 1, voted));
        // The replica counts its own vote when it sends it.
        world.pass_ms(10);
        world.step(0, Input::Disk(DiskState::Low("full".into())));
        let take = client.take_and_replace(&target, 2, proposed);
        world.votes(&[1], 0, VoteKind::First, 0, &take);
        world.propose(&take);
        assert_eq!(world.votes_of(0, VoteKind::Prepare).len(), expected);
    }
}

/// A malicious client sends one replica a take request that stores more than it removes. The first
/// replica has a full disk and refuses this take request in every ballot, and another one is
/// silent. A worker must still be able to take the entry.
#[test]
fn low_disk_r33_refused_take_does_not_block_others() {
    let (mut world, [malicious, worker]) = World::with_clients(&[0, 1, 2]);
    let targets = world.out_tasks(&worker, 1..=8, &[0, 1, 2]);
    world.step(0, Input::Disk(DiskState::Low("full".into())));
    for (number, target) in (1..).zip(&targets) {
        let growing = malicious.take_and_replace(target, number, longer(number));
        world.ask_vote(&malicious, 1, &growing);
    }
    world.pass(BALLOT_TIMEOUT.times(2));
    for (number, target) in (1..).zip(&targets) {
        for _ in 0..4 {
            if world.is_removed(&worker, 1, &target.id) {
                break;
            }
            let take = worker.take(target, number);
            for at in 0..3 {
                world.send(&worker, at, vote_request(&take));
            }
            world.pass(BALLOT_TIMEOUT.times(300));
        }
        assert!(world.is_removed(&worker, 1, &target.id), "{number}");
    }
}

fn is_disk_full(answer: &Option<ReplyBody>) -> bool {
    matches!(answer, Some(ReplyBody::Refused(Refused::DiskFull(why))) if why == "the disk is full")
}

#[test]
fn full_disk_replica_answers_requests_that_log_nothing() {
    let (mut world, client, target) = with_disk(DiskState::Full);
    for mode in [ReadMode::Rdp, ReadMode::Inp, ReadMode::Rd] {
        assert_eq!(world.find_tasks(&client, mode).len(), 1, "{mode:?}");
    }
    assert!(world.is_held(&client, 0, &target));
    let key = FetchTarget::Content(target.id, target.hash);
    world.peer(1, 0, PeerMessage::Fetch(key));
    let is_content = |(from, to, message): &(u16, u16, PeerMessage)| {
        (*from, *to) == (0, 1)
            && matches!(message, PeerMessage::FetchReply(FetchReply::Content(..)))
    };
    assert!(world.wire.iter().any(is_content), "peers can still fetch");
    assert_eq!(world.report(&client, 0).entries, 1);
}

/// R-4.2f: clients count a temporary refusal as a witness of the content.
#[test]
fn full_disk_refuses_forged_write_backs_permanently() {
    for disk in [DiskState::Low, DiskState::Full] {
        let (mut world, client, _) = with_disk(disk);
        let mut forged = client.entry(2, task(2));
        let id = world.target(forged.clone()).id;
        forged.signature = client.entry(3, task(3)).signature;
        let content = Content::Signed(forged);
        let answer = world.ask(&client, 0, ClientBody::WriteBack { id, content });
        assert_refused!(answer, Forged(_));
    }
}

#[test]
fn full_disk_replica_promises_and_logs_nothing() {
    let (mut world, client, target) = with_disk(DiskState::Full);
    let logged = world.logged[0];
    let take = client.take(&target, 1);
    let decision = world.decision(&take);
    let entry = || client.entry(2, task(2));
    for body in [
        ClientBody::Out { entry: entry() },
        world.target(entry()).write_back(),
        vote_request(&take),
    ] {
        let answer = world.ask(&client, 0, body.clone());
        assert!(is_disk_full(&answer), "{body:?}: {answer:?}");
    }
    let entry = entry();
    world.send_copies(2, 0, [entry]);
    world.peer(2, 0, PeerMessage::Decide(decision));
    world.votes(&[1, 2, 3], 0, VoteKind::Commit, 1, &take);
    world.pass(BALLOT_TIMEOUT);
    world.pass(BALLOT_TIMEOUT);
    assert_eq!(world.logged[0], logged);
    assert_eq!(world.replica(0).deadline(), None, "nothing is due");
}

/// When disk space is freed, the timers of pending instances run, and refused requests succeed when
/// they are repeated.
#[test]
fn full_disk_replica_continues_when_disk_space_is_freed() {
    let (mut world, client, target) = with_disk(DiskState::Full);
    let take = client.take(&target, 1);
    assert!(is_disk_full(&world.ask_vote(&client, 0, &take)));
    world.step(0, Input::Disk(DiskState::Normal));
    assert_eq!(world.ask_vote(&client, 0, &take), VOTED);
    assert!(world.replica(0).deadline().is_some());
    world.step(0, Input::Disk(DiskState::Full("again".into())));
    assert_eq!(world.replica(0).deadline(), None);
    world.step(0, Input::Disk(DiskState::Normal));
    assert!(world.replica(0).deadline().is_some());
}
