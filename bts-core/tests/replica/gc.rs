//! Tests of garbage collection: what replicas collect, when, and how they
//! answer afterwards.

use bts_core::ids::ReplicaId;
use bts_core::message::{FetchTarget, PeerMessage};
use bts_core::replica::{Input, RemainingTtls};

use crate::queries::{ACK, State, VOTED, assert_refused};
use crate::signed_messages::{Client, Target, applied, collected, task};
use crate::support::{ALL, Plan, SECOND, World};

/// Creates one real replica in a cluster of five, and returns three versions of an entry, of which
/// the last is present.
fn three_versions_in_a_cluster_of_five() -> (World, Client, [Target; 3]) {
    let mut world = World::new(Plan {
        n: 5,
        real: vec![0],
        ..Plan::default()
    });
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0]);
    let (_, second) = world.swap(&client, &[0], &target, 0);
    let (_, third) = world.swap(&client, &[0], &second, 1);
    (world, client, [target, second, third])
}

#[test]
fn gc_a5_decision_is_kept_until_the_winner_settles_it() {
    let (mut world, client, target) = World::with_entry(&ALL);
    world.take(&client, &ALL, &target, 5);
    world.pass(SECOND);
    world.assert_state(&client, &[0], &target, State::Decided);
    world.settled.insert(client.at, 5);
    world.assert_state(&client, &[0], &target, State::Decided);
    world.pass(SECOND);
    world.assert_state(&client, &[0], &target, State::Decided);
    world.settled.insert(client.at, 6);
    world.assert_state(&client, &ALL, &target, State::Decided);
    world.pass(SECOND);
    world.assert_state(&client, &ALL, &target, State::Collected);
    assert_eq!(world.ask_out(&client, client.entry(1, task(1))), ACK);
    world.assert_state(&client, &[0], &target, State::Collected);
}

/// C3: a process settles only its own take requests, not those of other processes with its key.
#[test]
fn gc_c3_settling_affects_only_the_own_session() {
    let (mut world, client) = World::with_client(&ALL);
    let other = world.session(1, 77);
    let target = world.out(&client, 1, task(1), &ALL);
    world.take(&client, &ALL, &target, 0);
    world.settled.insert(other.at, 100);
    world.assert_state(&other, &[0], &target, State::Decided);
    world.pass(SECOND);
    world.assert_state(&other, &[0], &target, State::Decided);
}

/// an excluded client can neither settle its take requests, nor ask for their outcomes.
#[test]
fn gc_r97_decision_of_an_excluded_winner_is_collected() {
    let (mut world, [writer, winner]) = World::with_clients(&ALL);
    let target = world.out(&writer, 1, task(1), &ALL);
    world.take(&winner, &ALL, &target, 0);
    world.pass(SECOND);
    world.assert_state(&writer, &ALL, &target, State::Decided);
    world.exclude(&winner);
    let writer = world.client(1);
    world.pass_ms(60_000);
    world.assert_state(&writer, &ALL, &target, State::Collected);
}

/// A6: a replica keeps a decision until `n - f` replicas have logged it.
#[test]
fn gc_a6_decision_is_kept_until_others_have_logged_it() {
    let (mut world, client, target) = World::with_entry_of_settled_client();
    for cut in [2, 3] {
        world.isolate(cut);
    }
    world.take(&client, &[0, 1], &target, 0);
    world.pass(SECOND);
    world.assert_state(&client, &[0], &target, State::Decided);
    world.heal();
    world.pass_ms(60_000);
    world.assert_state(&client, &ALL, &target, State::Collected);
}

/// A6: a replica keeps a decision while its replacement is present, because the decision is the
/// proof of the replacement.
#[test]
fn gc_a6_decision_is_kept_while_its_replacement_is_present() {
    let (mut world, client, target) = World::with_entry_of_settled_client();
    let (_, second) = world.swap(&client, &ALL, &target, 0);
    world.pass(SECOND);
    world.assert_state(&client, &[0], &target, State::Decided);
    let (_, third) = world.swap(&client, &ALL, &second, 1);
    world.pass(SECOND);
    world.assert_state(&client, &[0], &target, State::Collected);
    world.assert_state(&client, &[0], &second, State::Decided);
    world.assert_state(&client, &[0], &third, State::Present);
    world.take(&client, &ALL, &third, 2);
    world.pass(SECOND);
    for target in [&target, &second, &third] {
        world.assert_state(&client, &[0], target, State::Collected);
    }
}

/// E2: a replica has missed several swaps, and the others have collected the first. It still gets
/// the tuple of the last one.
#[test]
fn gc_e2_versions_after_collected_ones_are_fetched() {
    let (mut world, client, target) = World::with_entry_of_settled_client();
    world.isolate(2);
    let connected = [0, 1, 3];
    let (_, second) = world.swap(&client, &connected, &target, 0);
    let (_, third) = world.swap(&client, &connected, &second, 1);
    world.pass(SECOND);
    world.assert_state(&client, &[0], &target, State::Collected);
    world.assert_state(&client, &[0], &second, State::Decided);
    world.assert_state(&client, &[2], &target, State::Present);
    world.heal();
    world.pass_ms(60_000);
    world.assert_state(&client, &[2], &target, State::Collected);
    world.assert_state(&client, &[2], &third, State::Present);
    // From now on, s2 treats the entry as its peers do.
    let (_, fourth) = world.swap(&client, &ALL, &third, 2);
    world.pass(SECOND);
    world.assert_state(&client, &ALL, &second, State::Collected);
    world.assert_state(&client, &ALL, &third, State::Decided);
    world.assert_state(&client, &ALL, &fourth, State::Present);
    world.take(&client, &ALL, &fourth, 3);
    world.pass(SECOND);
    world.assert_state(&client, &ALL, &fourth, State::Collected);
}

/// E2: a replacement does not stay if the replica had heard that it was taken before it applied the
/// swap.
#[test]
fn gc_e2_replacement_that_was_taken_earlier_is_removed() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let swap = client.take_and_replace(&target, 0, task(2));
    let decision = world.decision(&swap);
    let replacement = world.replacement_of(&decision);
    let hash = world.hash(&client.take(&replacement, 1));
    let announcement = applied(0, vec![(1, replacement.id.clone(), hash)]);
    world.peer(1, 0, announcement);
    world.receive_collected(&replacement.id);
    world.assert_state(&client, &[0], &target, State::Present);
    world.decide(&[0], &decision);
    world.receive_collected(&replacement.id);
    world.assert_state(&client, &[0], &replacement, State::Collected);
    assert_eq!(world.replica(0).present_contents().count(), 0);
    world.restart(0);
    assert_eq!(world.replica(0).present_contents().count(), 0);
}

/// After a restart, a replica does not know which peers have logged a decision, and they may have
/// collected it. So it asks them.
#[test]
fn gc_asks_peers_after_a_restart() {
    let (mut world, client, target) = World::with_entry(&ALL);
    world.take(&client, &ALL, &target, 0);
    world.isolate(2);
    world.settled.insert(client.at, 1);
    for i in [0, 1, 3] {
        world.state(&client, i, &target);
    }
    world.pass(SECOND);
    world.assert_state(&client, &[0], &target, State::Collected);
    world.restart_with(2, &[&client]);
    world.settled.clear();
    world.assert_state(&client, &[2], &target, State::Decided);
    world.heal();
    world.pass_ms(20_000);
    world.assert_state(&client, &[2], &target, State::Collected);
}

/// After a restart, the replacement of a kept decision is taken. No peer mentions this decision any
/// more, so the replica must ask whether it is still needed.
#[test]
fn gc_asks_peers_after_a_restart_if_the_replacement_is_removed() {
    let (mut world, client, target) = World::with_entry_of_settled_client();
    let (_, replacement) = world.swap(&client, &ALL, &target, 0);
    world.isolate(2);
    world.take(&client, &[0, 1, 3], &replacement, 1);
    world.pass(SECOND);
    world.restart_with(2, &[&client]);
    world.heal();
    world.pass_ms(30_000);
    world.assert_state(&client, &[2], &target, State::Collected);
}

/// An entry with a tombstone stays removed after a restart, even if its content or its decision
/// arrives again.
#[test]
fn gc_removed_entry_stays_removed_after_a_restart() {
    let (mut world, client) = World::with_client(&ALL);
    world.settled.insert(client.at, 100);
    let targets = world.out_tasks(&client, 0..20, &ALL);
    let mut decisions = Vec::new();
    for (number, target) in (0..).zip(&targets) {
        decisions.push(world.take(&client, &ALL, target, number));
        world.pass_ms(150);
    }
    world.pass(SECOND);
    world.prune(0, || true);
    let left = world.log_of(0).len();
    assert!(left <= 20, "{left} records are left of 20 entries");
    world.restart_with(0, &[&client]);
    for (target, decision) in targets.iter().zip(&decisions) {
        world.ask(&client, 0, target.write_back());
        world.decide(&[0], decision);
        world.assert_state(&client, &[0], target, State::Collected);
    }
}

/// An entry that is swapped again and again uses a bounded amount of memory and log, if its takers
/// settle. One crashed taker changes nothing.
#[test]
fn gc_repeated_swaps_use_bounded_memory_and_log() {
    let (mut world, [client, crashed]) = World::with_clients(&ALL);
    let mut head = world.out(&client, 1, task(1), &ALL);
    let mut sizes = Vec::new();
    for number in 0..60 {
        let who = if number == 7 { &crashed } else { &client };
        world.settled.insert(client.at, number);
        (_, head) = world.swap(who, &ALL, &head, number);
        world.pass_ms(200);
        world.prune(0, || true);
        sizes.push(world.log_of(0).len());
    }
    let (early, late) = (sizes[20], sizes[59]);
    assert!(late <= early + 2, "the log grows: {sizes:?}");
}

/// A replica collects a decision if `f + 1` others have, even if it knows of fewer than `n - f`
/// that logged it, and the winner has settled nothing here.
#[test]
fn gc_r67_decision_that_f_plus_1_peers_collected_is_collected() {
    let (mut world, client, versions) = three_versions_in_a_cluster_of_five();
    world.take(&client, &[0], &versions[2], 2);
    for target in &versions {
        world.pass(SECOND);
        world.assert_state(&client, &[0], target, State::Decided);
        world.receive_collected(&target.id);
        world.pass(SECOND);
        world.assert_state(&client, &[0], target, State::Collected);
    }
}

#[test]
fn gc_claims_of_one_peer_remove_nothing() {
    let (mut world, client) = World::with_client(&ALL);
    let targets = world.out_tasks(&client, 0..10, &ALL);
    for target in &targets {
        for _ in 0..3 {
            world.peer(3, 0, collected(&target.id));
        }
    }
    world.pass_ms(60_000);
    for target in &targets {
        world.assert_state(&client, &[0], target, State::Present);
    }
}

/// The limit on unsettled take requests counts their numbers, so a session may not use one number
/// for two entries.
#[test]
fn gc_h6_take_number_cannot_be_reused() {
    let (mut world, client) = World::with_client(&[0]);
    let targets = [1, 2].map(|seq| world.out(&client, seq, task(seq), &[0]));
    let take = client.take(&targets[0], 7);
    world.decide_take(&[0], &take);
    let vote = |world: &mut World, number| {
        let take = client.take(&targets[1], number);
        world.ask_vote(&client, 0, &take)
    };
    assert_refused!(vote(&mut world, 7), Malformed(_));
    assert_eq!(vote(&mut world, 8), VOTED);
}

/// Replicas ask their peers whether they still need a decision. The answer does not contain the
/// decision, which can be long.
#[test]
fn gc_peer_that_has_the_decision_is_not_sent_it_again() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    world.take(&client, &[0, 1, 2], &target, 1);
    world.pass(SECOND);
    world.wire.clear();
    world.pass_ms(60_000);
    let asks = |message: &_| matches!(message, PeerMessage::Fetch(FetchTarget::Decision(_)));
    assert!(world.sent(asks) > 0);
    let tells = |message: &_| {
        matches!(
            message,
            PeerMessage::Decide(_) | PeerMessage::Collected { .. }
        )
    };
    assert_eq!(world.sent(tells), 0);
}

/// A faulty replica announces decisions about invented versions of a collected entry. The others
/// answer that these versions are collected. The replica must not log each of them.
#[test]
fn gc_invented_versions_leave_no_records() {
    let (mut world, client, target) = World::with_entry_of_settled_client();
    world.isolate(2);
    let decision = world.take(&client, &[0, 1, 3], &target, 0);
    world.pass(SECOND);
    world.heal();
    world.pass_ms(60_000);
    world.assert_state(&client, &[2], &target, State::Collected);
    let before = world.log_of(2).len();
    let hash = world.hash(&decision.take);
    let next = world.replica(2).stream_next(ReplicaId(3)).max(1);
    let invented = |number| (next + number, target.id.at(100 + number), hash);
    let announcement = applied(next - 1, (0..500).map(invented).collect());
    world.peer(3, 2, announcement);
    world.pass(SECOND);
    assert_eq!(world.log_of(2).len(), before);
}

/// A replica sends a kept decision to a peer that reports that it lacks the decision. The stream
/// alone does not suffice, because it does not repeat a collected decision that a restart has
/// brought back.
#[test]
fn gc_r67_kept_decision_is_sent_to_a_peer_that_lacks_it() {
    let (mut world, client, target) = World::with_entry(&[1]);
    world.swap(&client, &[1], &target, 1);
    let sent = |world: &World| world.sent(|message| matches!(message, PeerMessage::Decide(_)));
    let before = sent(&world);
    world.peer(3, 1, PeerMessage::NotHeld(FetchTarget::Decision(target.id)));
    assert_eq!(sent(&world), before + 1);
}

/// A restart brings back collected swaps. With them, the replica's snapshot would differ from those
/// of its peers in every chunk.
#[test]
fn gc_r91_replica_catches_up_until_it_has_collected_replayed_decisions() {
    for outage in [0..0, 30..120] {
        catch_up_with(outage);
    }
}

/// The peers do not answer during these tenths of a second.
fn catch_up_with(outage: std::ops::Range<u32>) {
    let (mut world, client, mut version) = World::with_entry_of_settled_client();
    for number in 0..20 {
        version = world.swap(&client, &ALL, &version, number).1;
    }
    world.pass(SECOND.times(10));
    assert!(!world.replica(0).is_catching_up());
    let kept = world.replica(0).summary().kept_decisions;
    world.restart(0);
    world.step(0, Input::Serve(RemainingTtls::default()));
    for peer in 1..4 {
        world.step(0, Input::PeerConnected(ReplicaId(peer), 0));
    }
    assert!(world.replica(0).summary().kept_decisions > kept + 10);
    for tenth in 0..80 + outage.end {
        if outage.contains(&tenth) {
            world.isolate(0);
        } else if tenth > 0 && tenth == outage.end {
            world.heal();
        }
        world.pass_ms(100);
        let replica = world.replica(0);
        assert!(replica.is_catching_up() || replica.summary().kept_decisions == kept);
    }
    assert!(!world.replica(0).is_catching_up());
}
