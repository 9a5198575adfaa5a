//! Tests of a full disk. While the reserve is left, a replica handles everything that frees space. With a full disk it
//! answers reads, gives no votes or promises, and loses none that it gave before.

use bts_core::consensus::certificate::VoteKind;
use bts_core::message::{
    ClientBody, FetchReply, FetchTarget, PeerMessage, ReadMode, Refused, ReplyBody,
};
use bts_core::replica::{DiskState, Input, Limits};
use bts_core::time::Span;
use bts_core::tuple::Tuple;
use bts_test_signing::statement;

use crate::anti_entropy::is_held;
use crate::signed_messages::{Client, Target, any, bare, proposal, read, task, with_proposer};
use crate::support::{BALLOT_TIMEOUT, Plan, World};

/// Creates two real replicas with an entry. The disk of the first one is in this state.
fn with_disk(disk: fn(String) -> DiskState) -> (World, Client, Target) {
    let (mut world, client, target) = World::with_entry(&[0, 1]);
    world.step(0, Input::Disk(disk("the disk is full".into())));
    (world, client, target)
}

fn frozen() -> (World, Client, Target) {
    with_disk(DiskState::Full)
}

fn longer(number: u64) -> Tuple {
    Tuple(vec![
        "task".into(),
        number.into(),
        "longer than before".into(),
    ])
}

#[test]
fn reserve_r33_allows_only_operations_that_do_not_grow() {
    let (mut world, client, target) = with_disk(DiskState::Low);
    let entry = || client.entry(2, task(2));
    let growing = client.take_and_replace(&target, 1, longer(1));
    for body in [
        ClientBody::Out { entry: entry() },
        world.target(entry()).write_back(),
        ClientBody::Take(bare(&growing)),
    ] {
        let answer = world.ask(&client, 0, body.clone());
        assert!(is_disk_full(&answer), "{body:?}: {answer:?}");
    }
    world.peer(2, 0, PeerMessage::Relay { entry: entry() });
    let absent = world.target(entry());
    assert!(!is_held(&mut world, &client, 0, &absent));
    let same_size = client.take_and_replace(&target, 2, task(9));
    let answer = world.ask(&client, 0, ClientBody::Take(bare(&same_size)));
    assert!(matches!(answer, Some(ReplyBody::Voted)), "{answer:?}");
    let decision = world.decision(&same_size);
    world.decide(&[0], &decision);
    assert!(world.is_removed(&client, 0, &target.id));
}

/// When space is freed, the replica accepts new entries, and at once fetches those that it missed.
#[test]
fn reserve_r33_catches_up_when_space_is_freed() {
    let (mut world, client, _) = with_disk(DiskState::Low);
    world.pass(Span::from_millis(5000));
    let missed = world.out(&client, 2, task(2), &[1]);
    world.pass(Span::from_millis(5000));
    assert!(!is_held(&mut world, &client, 0, &missed));
    world.step(0, Input::Disk(DiskState::Normal));
    world.pass(Span::from_millis(400));
    let held: Vec<_> = world.replica(0).live().collect();
    assert!(held.contains(&(missed.id.clone(), missed.hash)), "{held:?}");
    world.out(&client, 3, task(3), &[0]);
}

/// A faulty proposer of a ballot cannot use up the reserve by choosing a take request that stores more than it removes.
#[test]
fn reserve_r33_is_not_used_by_free_choices_of_a_recovery() {
    let votes = |disk: DiskState, replacement: Tuple| {
        let limits = Limits {
            stored_bytes_per_client: 5000,
            ..Limits::default()
        };
        let real = vec![0];
        let mut world = World::new(Plan {
            real,
            limits,
            ..Plan::default()
        });
        let client = world.client(1);
        let target = with_proposer(&mut world, &client, 1, &[0]);
        let take = client.take_and_replace(&target, 1, replacement);
        world.step(0, Input::Disk(disk));
        let proposal = proposal(&world, &target.id, 1, &take, &[1, 2, 3]);
        world.peer(1, 0, PeerMessage::Propose(proposal));
        world.votes_of(0, VoteKind::Prepare).len()
    };
    let reserve = || DiskState::Low("full".into());
    assert_eq!(votes(DiskState::Normal, longer(1)), 1);
    assert_eq!(votes(reserve(), task(1)), 1);
    assert_eq!(votes(reserve(), longer(1)), 0);
    // This also holds if the client is over its own limit.
    let beyond_limit = Tuple(vec!["x".repeat(10_000).into()]);
    assert_eq!(votes(reserve(), beyond_limit), 0);
}

/// A malicious client sends one replica a take request that stores more than it removes. The first replica has a full disk and
/// refuses this take request in every ballot, and another one is silent. A worker must still be able to take the entry.
#[test]
fn reserve_r33_refused_take_does_not_block_others() {
    let mut world = World::with_real(&[0, 1, 2]);
    let (malicious, worker) = (world.client(1), world.client(2));
    let targets: Vec<_> = (1..=8)
        .map(|seq| world.out(&worker, seq, task(seq), &[0, 1, 2]))
        .collect();
    world.step(0, Input::Disk(DiskState::Low("full".into())));
    for (number, target) in (1..).zip(&targets) {
        let growing = malicious.take_and_replace(target, number, longer(number));
        world.ask(&malicious, 1, ClientBody::Take(bare(&growing)));
    }
    world.pass(BALLOT_TIMEOUT.times(2));
    for (number, target) in (1..).zip(&targets) {
        for _ in 0..4 {
            if world.is_removed(&worker, 1, &target.id) {
                break;
            }
            let take = bare(&worker.take(target, number));
            for at in 0..3 {
                world.send(&worker, at, ClientBody::Take(take.clone()));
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
fn frozen_replica_answers_requests_that_log_nothing() {
    let (mut world, client, target) = frozen();
    for mode in [ReadMode::Rdp, ReadMode::Inp, ReadMode::Rd] {
        let answer = world.ask(&client, 0, read(any("task"), mode));
        let Some(ReplyBody::Found { candidates, .. }) = answer else {
            panic!("{answer:?}");
        };
        assert_eq!(candidates.len(), 1, "{mode:?}");
    }
    assert!(is_held(&mut world, &client, 0, &target));
    let key = FetchTarget::Content(target.id, target.hash);
    world.peer(1, 0, PeerMessage::Fetch(key));
    let given = |(from, to, message): &(u16, u16, PeerMessage)| {
        (*from, *to) == (0, 1)
            && matches!(message, PeerMessage::FetchReply(FetchReply::Content(..)))
    };
    assert!(world.wire.iter().any(given), "peers may have what it holds");
    let report = world.report(&client, 0);
    assert_eq!(report.trouble.as_deref(), Some("the disk is full"));
}

#[test]
fn frozen_replica_promises_and_logs_nothing() {
    let (mut world, client, target) = frozen();
    let logged = world.logged[0];
    let take = client.take(&target, 1);
    let decision = world.decision(&take);
    let entry = || client.entry(2, task(2));
    for body in [
        ClientBody::Out { entry: entry() },
        world.target(entry()).write_back(),
        ClientBody::Take(bare(&take)),
    ] {
        let answer = world.ask(&client, 0, body.clone());
        assert!(is_disk_full(&answer), "{body:?}: {answer:?}");
    }
    let entry = entry();
    world.peer(2, 0, PeerMessage::Relay { entry });
    world.peer(2, 0, PeerMessage::Decide(decision));
    let said = statement(&target.id, 1, world.hash(&take));
    world.votes(&[1, 2, 3], 0, VoteKind::Commit, &said);
    world.pass(BALLOT_TIMEOUT);
    world.pass(BALLOT_TIMEOUT);
    assert_eq!(world.logged[0], logged);
    assert_eq!(world.replica(0).deadline(), None, "nothing is due");
}

/// When space is freed, the timers of pending instances run, and refused requests succeed when they are repeated.
#[test]
fn frozen_replica_continues_when_space_is_freed() {
    let (mut world, client, target) = frozen();
    let take = client.take(&target, 1);
    assert!(is_disk_full(&world.ask(
        &client,
        0,
        ClientBody::Take(bare(&take))
    )));
    world.step(0, Input::Disk(DiskState::Normal));
    let answer = world.ask(&client, 0, ClientBody::Take(bare(&take)));
    assert!(matches!(answer, Some(ReplyBody::Voted)), "{answer:?}");
    assert!(world.replica(0).deadline().is_some());
    world.step(0, Input::Disk(DiskState::Full("again".into())));
    assert_eq!(world.replica(0).deadline(), None);
    world.step(0, Input::Disk(DiskState::Normal));
    assert!(world.replica(0).deadline().is_some());
}
