//! Tests of restarts. A replica must remember everything that it has sent, and may lose the rest. The test plays the
//! other replicas.

use bts_core::consensus::certificate::VoteKind;
use bts_core::ids::{Ballot, Lsn, ReplicaId};
use bts_core::message::{ClientBody, PeerMessage, ReadMode, ReplyBody, Since};
use bts_core::replica::{BadRecord, Input, Outputs, Record, Replica};
use bts_core::time::Span;
use bts_core::tuple::Tuple;
use bts_test_signing::statement;

use crate::forget::{A_WHILE, ALL, swap};
use crate::random_history::said as statement_of;
use crate::signed_messages::{Client, any, bare, proposal, read, task, with_proposer};
use crate::support::{BALLOT_TIMEOUT, VOTE_IS_LATE, World};

fn alone() -> (World, Client, Client) {
    let mut world = World::with_real(&[0]);
    let (one, other) = (world.client(1), world.client(2));
    (world, one, other)
}

/// A11: a replica that voted for a take request before a restart gives no first vote to another one afterwards.
#[test]
fn restart_a11_first_vote_is_kept() {
    let (mut world, one, other) = alone();
    let target = world.out(&one, 1, task(1), &[0]);
    let (mine, theirs) = (one.take(&target, 1), other.take(&target, 1));
    world.ask(&one, 0, ClientBody::Take(bare(&mine)));
    world.restart_with(0, &[&one, &other]);
    let answer = world.ask(&other, 0, ClientBody::Take(bare(&theirs)));
    assert_eq!(answer, None, "it gets no vote");
    let again = world.ask(&one, 0, ClientBody::Take(bare(&mine)));
    assert!(matches!(again, Some(ReplyBody::Voted)), "{again:?}");
}

/// A vote that was not durable has not left the replica, so it may be lost.
#[test]
fn restart_vote_that_was_not_durable_may_be_lost() {
    let (mut world, one, other) = alone();
    let target = world.out(&one, 1, task(1), &[0]);
    world.slow.insert(0);
    let answer = world.ask(&one, 0, ClientBody::Take(bare(&one.take(&target, 1))));
    assert_eq!(answer, None, "it is not synced");
    world.slow.clear();
    world.restart_with(0, &[&one, &other]);
    let answer = world.ask(&other, 0, ClientBody::Take(bare(&other.take(&target, 1))));
    assert!(matches!(answer, Some(ReplyBody::Voted)), "{answer:?}");
}

/// A10: a replica gives a prepare vote and restarts. Then the faulty proposer proposes another take request in the same ballot.
/// The replica repeats its vote, and gives no other.
#[test]
fn restart_a10_prepare_vote_is_kept() {
    let (mut world, one, other) = alone();
    let target = with_proposer(&mut world, &one, 1, &[0]);
    let takes = [one.take(&target, 1), other.take(&target, 1)];
    let first = proposal(&world, &target.id, 1, &takes[0], &[1, 2, 3]);
    world.peer(1, 0, PeerMessage::Propose(first.clone()));
    let voted = world.votes_of(0, VoteKind::Prepare);
    assert_eq!(voted.len(), 1);
    world.restart(0);
    let second = proposal(&world, &target.id, 1, &takes[1], &[1, 2, 3]);
    world.peer(1, 0, PeerMessage::Propose(second));
    world.peer(1, 0, PeerMessage::Propose(first));
    let voted_again = world.votes_of(0, VoteKind::Prepare).split_off(1);
    assert_eq!(voted_again, voted, "the vote that was given is repeated");
}

/// A11: a replica that entered ballot 1 before a restart gives no first vote afterwards. It repeats its promise unchanged.
#[test]
fn restart_promise_is_kept_and_repeated() {
    let (mut world, one, other) = alone();
    let target = world.out(&one, 1, task(1), &[0]);
    world.send(&one, 0, ClientBody::Take(bare(&one.take(&target, 1))));
    world.pass(BALLOT_TIMEOUT);
    let promises = |world: &World| {
        let promise = |m: &PeerMessage| match m {
            PeerMessage::Promise { promise, .. } => Some(promise.clone()),
            _ => None,
        };
        let all = world.wire.iter().filter_map(|(_, _, m)| promise(m));
        all.collect::<Vec<_>>()
    };
    let before = promises(&world);
    assert!(!before.is_empty(), "it entered ballot 1");
    world.wire.clear();
    world.restart_with(0, &[&one, &other]);
    world.step(0, Input::PeerConnected(ReplicaId(2), 0));
    assert_eq!(promises(&world), before[..1], "to the one who connected");
    world.pass(BALLOT_TIMEOUT.doubled(2));
    assert!(
        promises(&world).len() > 3,
        "to all, once per ballot timeout"
    );
    assert!(promises(&world).iter().all(|promise| *promise == before[0]));
    let answer = world.ask(&other, 0, ClientBody::Take(bare(&other.take(&target, 1))));
    assert_eq!(answer, None, "it gets no vote");
}

/// After a restart, the timers of pending instances run again, even if nobody sends the take request again.
#[test]
fn restart_timers_of_pending_instances_continue() {
    let (mut world, one, _) = alone();
    let target = world.out(&one, 1, task(1), &[0]);
    world.ask(&one, 0, ClientBody::Take(bare(&one.take(&target, 1))));
    world.restart_with(0, &[&one]);
    world.pass(BALLOT_TIMEOUT.doubled(1));
    assert_eq!(world.ballot(0, &target.id), Ballot(1));
}

/// A prepared certificate is kept: a replica repeats its commit vote after a restart, and reports the certificate in its next
/// promise.
#[test]
fn restart_prepared_certificate_is_kept() {
    let (mut world, one, _) = alone();
    let target = world.out(&one, 1, task(1), &[0]);
    let take = one.take(&target, 1);
    world.ask(&one, 0, ClientBody::Take(bare(&take)));
    let said = statement(&target.id, 0, world.hash(&take));
    world.votes(&[1, 2], 0, VoteKind::First, &said);
    world.pass(VOTE_IS_LATE);
    assert_eq!(
        world.votes_of(0, VoteKind::Commit),
        std::slice::from_ref(&said)
    );
    world.wire.clear();
    world.restart_with(0, &[&one]);
    assert_eq!(
        world.votes_of(0, VoteKind::Commit),
        std::slice::from_ref(&said)
    );
    world.pass(BALLOT_TIMEOUT.times(2));
    let prepared = world.first_promise().prepared.clone();
    assert_eq!(prepared.map(|prepared| statement_of(&prepared)), Some(said));
}

/// After a restart, a swap is still applied as a whole.
#[test]
fn restart_decision_is_kept() {
    let (mut world, one, _) = alone();
    let target = world.out(&one, 1, task(1), &[0]);
    let done = Tuple(vec!["done".into(), 1_u64.into()]);
    let decision = world.decision(&one.take_and_replace(&target, 1, done));
    world.peer(1, 0, PeerMessage::Decide(decision));
    world.restart_with(0, &[&one]);
    assert!(world.is_removed(&one, 0, &target.id));
    for (kind, present) in [("task", 0), ("done", 1)] {
        let answer = world.ask(&one, 0, read(any(kind), ReadMode::Rdp));
        let Some(ReplyBody::Found { candidates, .. }) = answer else {
            panic!("{answer:?}");
        };
        assert_eq!(candidates.len(), present, "{kind}");
    }
}

/// After a restart, templates match the same entries as before, in all spaces and by all writers.
#[test]
fn restart_templates_match_the_same_entries() {
    let (mut world, one, other) = alone();
    let targets: Vec<_> = (1..=6)
        .map(|seq| {
            let writer = if seq % 2 == 0 { &one } else { &other };
            world.out(writer, seq, task(seq), &[0])
        })
        .collect();
    for (place, target) in targets.iter().enumerate().take(2) {
        let take = one.take(target, 1 + place as u64);
        let decision = world.decision(&take);
        world.peer(1, 0, PeerMessage::Decide(decision));
    }
    let list = |world: &mut World, after_restart: bool| {
        if after_restart {
            world.restart_with(0, &[&one, &other]);
        }
        let template = any("task");
        let space = targets[0].id.space().clone();
        let body = ClientBody::List {
            space,
            template,
            after: None,
        };
        world.ask(&one, 0, body).expect("an answer")
    };
    let before = list(&mut world, false);
    let ReplyBody::Page {
        candidates: entries,
        ..
    } = &before
    else {
        panic!("{before:?}");
    };
    assert_eq!(entries.len(), 4);
    assert_eq!(list(&mut world, true), before);
    // Later changes are found as well.
    world.out(&one, 8, task(8), &[0]);
    let decision = world.decision(&one.take(&targets[2], 3));
    world.peer(1, 0, PeerMessage::Decide(decision));
    let ReplyBody::Page {
        candidates: entries,
        ..
    } = list(&mut world, false)
    else {
        panic!("a listing");
    };
    assert_eq!(entries.len(), 4);
}

/// B3 (iv): the absence checks of a replica end when it restarts. A new absence check does not answer for an old one.
#[test]
fn restart_b3_iv_absence_checks_end() {
    let (mut world, one, _) = alone();
    let check = |world: &mut World, kind| match world.ask(&one, 0, read(any(kind), ReadMode::Rdp)) {
        Some(ReplyBody::Found { check, .. }) => check.expect("it is empty"),
        other => panic!("{other:?}"),
    };
    let old = check(&mut world, "task");
    world.out(&one, 1, task(1), &[0]);
    world.restart_with(0, &[&one]);
    check(&mut world, "other");
    let body = ClientBody::StillEmpty {
        check: old,
        nonce: 7,
    };
    let answer = world.ask(&one, 0, body);
    let Some(ReplyBody::EmptySince { since, .. }) = answer else {
        panic!("{answer:?}");
    };
    assert_eq!(since, Since::UnknownCheck);
}

/// If the records of a log contradict each other, the replica returns an error instead of panicking.
#[test]
fn restart_contradicting_log_is_refused() {
    let (mut world, one, other) = alone();
    let target = world.out(&one, 1, task(1), &[0]);
    let votes = [&one, &other].map(|client| Record::FirstVote(client.take(&target, 1)));
    let entry = Record::Entry(one.entry(1, task(1)), None);
    let recover = |records: Vec<Record>| {
        let log = (1..).map(Lsn).zip(records);
        let options = world.options_of(0);
        Replica::restore(options, world.now, log, &mut Outputs::default())
    };
    recover(vec![entry.clone(), votes[0].clone()]).expect("this is possible");
    let refused = recover(vec![entry, votes[0].clone(), votes[1].clone()]);
    let refused = refused.expect_err("two first votes");
    assert_eq!(refused.lsn, Lsn(3));
    assert!(
        matches!(refused.why, BadRecord::Contradicts(_)),
        "{refused}"
    );
}

/// H6: after a restart, a replica asks about swaps that its log still contains and the others have forgotten. The peers answer
/// with the next decision that they keep, unless the replica has it.
#[test]
fn restart_h6_decisions_of_the_log_are_not_sent_again() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.settled.insert(client.at, 100);
    let mut last = world.out(&client, 1, task(1), &ALL);
    for number in 0..5 {
        (_, last) = swap(&mut world, &client, &ALL, &last, number);
        world.pass(A_WHILE);
    }
    world.restart_with(2, &[&client]);
    assert!(world.replica(2).kept().count() > 1);
    world.heal();
    world.wire.clear();
    world.pass(Span::from_millis(60_000));
    assert_eq!(world.replica(2).kept().count(), 1);
    assert_eq!(world.sent(|m| matches!(m, PeerMessage::Decide(_))), 0);
}
