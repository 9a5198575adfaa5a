//! Tests of recovery in one instance (R-5.1a to ), with four replicas of which some are faulty
//! or cut off.

use bts_core::consensus::certificate::VoteKind;
use bts_core::consensus::promise::PromisePayload;
use bts_core::ids::{Ballot, TakeHash};
use bts_core::message::{PeerMessage, ReplyBody};
use bts_core::replica::{DiskState, Input};
use bts_core::tuple::{Field, Tuple};
use bts_test_signing::statement;

use crate::signed_messages::{Target, promise_of, task};
use crate::support::{ALL, BALLOT_TIMEOUT, Plan, VOTE_IS_LATE, World};

/// Returns the take request that won, for each real replica that knows it.
fn winners(world: &World, target: &Target) -> Vec<Option<TakeHash>> {
    let decided = |i| world.decided(i, &target.id);
    let winners = world.real().into_iter().map(decided);
    winners
        .map(|decision| Some(world.hash(&decision?.take)))
        .collect()
}

/// Asserts that all real replicas have decided the same take request, and returns its hash.
fn assert_agreement(world: &World, target: &Target) -> TakeHash {
    let winners = winners(world, target);
    assert_eq!(winners, vec![winners[0]; winners.len()]);
    winners[0].expect("a decision")
}

/// Two clients take an entry at three replicas. The first of these votes for one take request, and
/// the others vote for the other take request, which is returned. The fourth replica is silent, so
/// neither take request gets `q` first votes.
fn split_votes(world: &mut World, target: &Target, at: &[u16]) -> TakeHash {
    let (one, two) = (world.client(11), world.client(12));
    let takes = [one.take(target, 1), two.take(target, 1)];
    world.send_take(&one, &at[..1], &takes[0]);
    world.send_take(&two, &at[1..], &takes[1]);
    world.hash(&takes[1])
}

/// if the first votes are split, the replicas still decide one take request, and tell both
/// clients the outcome.
#[test]
fn recover_split_votes_end_in_one_decision() {
    let (mut world, [one, two]) = World::with_clients(&ALL);
    let target = world.out(&one, 1, task(1), &ALL);
    let takes = [one.take(&target, 1), two.take(&target, 1)];
    world.send_take(&one, &[0, 1], &takes[0]);
    world.send_take(&two, &[2, 3], &takes[1]);
    // Then each client sends its take request to the other replicas, which have voted for the other
    // one.
    world.send_take(&one, &[2, 3], &takes[0]);
    world.send_take(&two, &[0, 1], &takes[1]);
    // This is shorter than the ballot timeout, so no timer is needed.
    world.pass_ms(100);
    let winner = assert_agreement(&world, &target);
    let lost = ReplyBody::Removed { id: target.id };
    for (client, take) in [(&one, &takes[0]), (&two, &takes[1])] {
        let outcome = if winner == world.hash(take) {
            &ReplyBody::Won
        } else {
            &lost
        };
        let replies = world.replies.iter();
        let replies = replies.filter(|(_, to, _, body)| *to == client.at && body == outcome);
        assert_eq!(replies.count(), 4, "all replicas tell {outcome:?}");
    }
}

#[test]
fn recover_client_crashed_after_one_vote() {
    let (mut world, [crashed, other]) = World::with_clients(&ALL);
    let target = world.out(&other, 1, task(1), &ALL);
    let take = crashed.take(&target, 1);
    world.ask_vote(&crashed, 0, &take);
    world.disconnect(&crashed);
    // Only s0 knows the take request. Its promise tells the others.
    world.pass(BALLOT_TIMEOUT.times(20));
    let won = Some(world.hash(&take));
    assert_eq!(winners(&world, &target), vec![won; 4]);
}

/// three of four replicas have voted for a take request. They decide it by commit votes when
/// the missing vote is late, without their client and without a higher ballot.
#[test]
fn recover_q_first_votes_are_decided_without_their_client() {
    let (mut world, [crashed, other]) = World::with_clients(&ALL);
    let target = world.out(&other, 1, task(1), &ALL);
    let take = crashed.take(&target, 1);
    world.send_take(&crashed, &[0, 1, 2], &take);
    world.disconnect(&crashed);
    world.pass(VOTE_IS_LATE.times(2));
    let won = world.hash(&take);
    assert_eq!(winners(&world, &target), vec![Some(won); 4]);
    assert_eq!(world.ballot(0, &target.id), Ballot(0));
}

/// The proposer of ballot 1 is silent. After the timeout of this ballot, the next proposer decides.
#[test]
fn recover_silent_proposer_costs_one_ballot() {
    for silent in 0..4 {
        let real: Vec<_> = (0..4).filter(|i| *i != silent).collect();
        let (mut world, client) = World::with_client(&real);
        let target = world.out_with_proposer(&client, silent, &real);
        let won = split_votes(&mut world, &target, &real);
        world.pass(BALLOT_TIMEOUT);
        assert_eq!(winners(&world, &target), vec![None; 3]);
        world.pass(BALLOT_TIMEOUT.times(4));
        assert_eq!(winners(&world, &target), vec![Some(won); 3]);
        assert_eq!(world.ballot(real[0], &target.id), Ballot(2));
    }
}

/// R-5.1a, B1: a replica follows others into a ballot only if `f+1` of them have reached it.
#[test]
fn recover_b1_replica_enters_a_ballot_after_f_plus_1_promises() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let take = client.take(&target, 1);
    world.promises(&[3], 0, u32::MAX, &take);
    assert_eq!(world.ballot(0, &target.id), Ballot(0));
    world.promises(&[2], 0, 5, &take);
    assert_eq!(world.ballot(0, &target.id), Ballot(5));
}

/// B1: a faulty replica that is always one ballot ahead cannot stop the proposer of ballot 1.
#[test]
fn recover_b1_faulty_replica_ahead_preempts_nobody() {
    let (mut world, client) = World::with_client(&[0, 1, 2]);
    let target = world.out_with_proposer(&client, 0, &[0, 1, 2]);
    let won = split_votes(&mut world, &target, &[0, 1, 2]);
    let take = client.take(&target, 1);
    for ballot in [2, 3, 4, 60, u32::MAX] {
        for to in [0, 1, 2] {
            world.promises(&[3], to, ballot, &take);
        }
    }
    world.pass(BALLOT_TIMEOUT);
    assert_eq!(winners(&world, &target), vec![Some(won); 3]);
    assert_eq!(world.ballot(0, &target.id), Ballot(1));
}

/// R-5.1a, D1: a take request reaches only a replica that is cut off for an hour. The replica stays
/// in ballot 1, so the others need not enter a higher ballot afterwards.
#[test]
fn recover_d1_replica_stays_in_ballot_1_during_a_partition() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    world.isolate(0);
    let take = client.take(&target, 1);
    world.send_take(&client, &[0], &take);
    world.pass_ms(3_600_000);
    assert_eq!(world.ballot(0, &target.id), Ballot(1));
    let before = world.wire.len();
    world.pass(BALLOT_TIMEOUT.times(10));
    let repeated = world.wire[before..].iter();
    let repeated = repeated.filter(|(_, _, m)| matches!(m, PeerMessage::Promise { .. }));
    assert!(repeated.count() >= 3, "it repeats its promise meanwhile");
    world.heal();
    world.pass(BALLOT_TIMEOUT.times(8));
    assert_agreement(&world, &target);
}

/// R-5.1d, D2: if a replica missed the decision, its peers answer its promise with the decision.
#[test]
fn recover_d2_missed_decision_is_answered() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    let take = client.take(&target, 1);
    world.decide_take(&[1], &take);
    world.promises(&[3], 1, 1, &take);
    let last = world.wire.iter().rfind(|m| (m.0, m.1) == (1, 3));
    let is_decision = matches!(last, Some((_, _, PeerMessage::Decide(_))));
    assert!(is_decision, "{last:?}");
}

/// R-5.1b, D2: replicas repeat their promises and votes. The proposer of ballot 1 misses all of
/// them at first.
#[test]
fn recover_d2_everything_is_repeated() {
    let (mut world, client) = World::with_client(&[0, 1, 2]);
    let target = world.out_with_proposer(&client, 0, &[0, 1, 2]);
    world.cut.extend([(1, 0), (2, 0)]);
    let won = split_votes(&mut world, &target, &[0, 1, 2]);
    world.pass(BALLOT_TIMEOUT.times(2));
    assert_eq!(world.ballot(0, &target.id), Ballot(1));
    world.cut.remove(&(1, 0));
    world.pass(BALLOT_TIMEOUT);
    world.cut.clear();
    world.pass(BALLOT_TIMEOUT.times(8));
    assert_eq!(winners(&world, &target), vec![Some(won); 3]);
}

/// The promise of a faulty replica contains a valid prepared certificate, but the replica keeps its
/// take request secret. The proposer uses the promises of the others.
#[test]
fn recover_prepared_certificate_without_its_take_is_ignored() {
    let (mut world, [client, hidden]) = World::with_clients(&[1, 2, 3]);
    let target = world.out_with_proposer(&client, 1, &[1, 2, 3]);
    let take = client.take(&target, 1);
    let secret = hidden.take(&target, 1);
    let stmt = statement(&target.id, 0, world.hash(&secret));
    let promise = PromisePayload {
        prepared: Some(world.keys.certificate(VoteKind::First, &stmt, [0, 2, 3])),
        ..promise_of(&target.id, 1, &[world.hash(&take)])
    };
    let message = world.promise_message(0, &promise, &take);
    let won = split_votes(&mut world, &target, &[1, 2, 3]);
    world.peer(0, 1, message);
    world.pass(BALLOT_TIMEOUT);
    assert_eq!(winners(&world, &target), vec![Some(won); 3]);
    assert_eq!(world.ballot(1, &target.id), Ballot(1));
}

/// B2: three clients crash while they take, and another one wants the entry too. Each take request
/// has one first vote, so that a recovery may choose. The client that still waits gets the entry.
#[test]
fn recover_b2_connected_client_is_preferred() {
    for seq in 1..9 {
        let (mut world, other) = World::with_client(&ALL);
        let target = world.out(&other, seq, task(1), &ALL);
        for i in 0..3 {
            let crashed = world.client(2 + i as u8);
            world.send_take(&crashed, &[i], &crashed.take(&target, 0));
            world.disconnect(&crashed);
        }
        let wanted = other.take(&target, 0);
        world.send_take(&other, &ALL, &wanted);
        world.pass(BALLOT_TIMEOUT.times(20));
        let won = Some(world.hash(&wanted));
        assert_eq!(winners(&world, &target), vec![won; 4], "{seq}");
    }
}

/// B2: the disks are full. A connected client wants to put more than it takes, and the take request
/// of a disconnected client frees disk space. The second one wins, because replicas would refuse
/// the first in every ballot.
#[test]
fn recover_b2_take_that_frees_space_is_preferred_on_full_disks() {
    for seq in 1..9 {
        let (mut world, [disconnected, greedy]) = World::with_clients(&ALL);
        let target = world.out(&greedy, seq, task(1), &ALL);
        let fits = disconnected.take(&target, 0);
        let long = Tuple(vec![Field::Bytes(vec![7; 60_000])]);
        let grows = greedy.take_and_replace(&target, 0, long);
        world.ask_vote(&disconnected, 0, &fits);
        world.ask_vote(&greedy, 1, &grows);
        for i in 0..4 {
            world.step(i, Input::ClientDisconnected(disconnected.at));
            world.step(i, Input::Disk(DiskState::Low("full".to_owned())));
        }
        world.pass(BALLOT_TIMEOUT.times(100));
        let won = Some(world.hash(&fits));
        assert_eq!(winners(&world, &target), vec![won; 4], "{seq}");
    }
}

/// A single replica is its own quorum. When it has decided a swap, it handles the deferred decision
/// about the replacement.
#[test]
fn recover_single_replica_handles_deferred_decisions() {
    let mut world = World::new(Plan {
        n: 1,
        faults: 0,
        real: vec![0],
        ..Plan::default()
    });
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0]);
    let swap = client.take_and_replace(&target, 1, task(2));
    let replacement = world.replacement_of(&world.decision(&swap));
    world.decide_take(&[0], &client.take(&replacement, 2));
    assert!(!world.is_removed(&client, 0, &target.id));
    world.send_take(&client, &[0], &swap);
    world.pass_ms(10);
    assert!(world.is_removed(&client, 0, &replacement.id));
}
