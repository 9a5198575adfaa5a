//! Tests of the messages between replicas: streams of decisions, fetches and deferred
//! messages, the order of versions (R-4.5a), and what removes an entry.

use bts_core::ids::ReplicaId;
use bts_core::limits::{DEFERRED_PER_SENDER_MAX, FETCHES_PER_SENDER_MAX};
use bts_core::message::{ClientBody, FetchTarget, PeerMessage};
use bts_core::replica::Input;

use crate::queries::ACK;
use crate::signed_messages::{applied, collected, task, vote_request_with};
use crate::support::{ALL, BALLOT_TIMEOUT, World};

#[test]
fn peers_c5_decisions_are_applied_in_order_of_versions() {
    let (mut world, client) = World::with_client(&[0]);
    let target = world.out(&client, 1, task(0), &[0]);
    let decisions = world.swap_chain(&client, &target, 3).0;
    for decision in decisions.iter().rev() {
        world.peer(1, 0, PeerMessage::Decide(decision.clone()));
        let asked = |(_, to, m): &(u16, u16, PeerMessage)| {
            *to == 1 && matches!(m, PeerMessage::Fetch(FetchTarget::Decision(_)))
        };
        assert!(
            world.wire.iter().any(asked),
            "s0 asks for the earlier decision"
        );
    }
    for decision in &decisions {
        let id = world.verified(&decision.take).id.clone();
        assert!(world.is_removed(&client, 0, &id), "{id}");
    }
}

/// A malicious client with many sessions writes back every version of an entry to a replica that
/// has missed all swaps. Then the decision of the first swap arrives, and each decision allows the
/// next one. Applying them must not use more stack for each.
#[test]
fn peers_many_deferred_decisions_do_not_overflow_the_stack() {
    let (mut world, writer) = World::with_client(&[0]);
    let target = world.out(&writer, 1, task(0), &[0]);
    let decisions = world.swap_chain(&writer, &target, 1500).0;
    let (first, later) = decisions.split_first().expect("several swaps");
    for (session, part) in later.chunks(DEFERRED_PER_SENDER_MAX).enumerate() {
        let helper = world.client(10 + session as u8);
        for decision in part {
            let back = world.replacement_of(decision).write_back();
            world.send(&helper, 0, back);
        }
    }
    world.peer(1, 0, PeerMessage::Decide(first.clone()));
    let last = world.verified(&later[later.len() - 1].take);
    assert!(world.is_removed(&writer, 0, &last.id));
}

/// When a client disconnects, its deferred messages are dropped. Otherwise each new session would
/// use more memory.
#[test]
fn peers_deferred_messages_are_dropped_when_the_client_disconnects() {
    let (mut world, [client, other]) = World::with_clients(&[0]);
    let target = world.target(client.entry(1, task(0)));
    let decisions = world.swap_chain(&client, &target, 2).0;
    let back = world.replacement_of(&decisions[1]).write_back();
    world.send(&client, 0, back);
    world.step(0, Input::ClientDisconnected(client.at));
    world.peer(1, 0, PeerMessage::Decide(decisions[0].clone()));
    let replacement = world.replacement_of(&decisions[0]);
    assert!(world.is_held(&other, 0, &replacement), "it was not swapped");
}

/// R-4.2b: a client writes back what a swap put in place, to a replica that lacks an earlier swap.
/// `Ack` says that the replica holds the entry, so the replica first waits for the earlier
/// decision.
#[test]
fn peers_c5_write_back_is_acknowledged_after_the_earlier_swap() {
    let (mut world, client) = World::with_client(&[0]);
    let target = world.target(client.entry(1, task(0)));
    let decisions = world.swap_chain(&client, &target, 2).0;
    let replacement = world.replacement_of(&decisions[1]);
    let request = world.send(&client, 0, replacement.write_back());
    assert_eq!(world.answer(0, &client, request), None);
    world.peer(1, 0, PeerMessage::Decide(decisions[0].clone()));
    assert!(world.is_held(&client, 0, &replacement));
    assert_eq!(world.answer(0, &client, request), ACK);
}

/// A faulty replica announced a decision before it was made, and so a correct replica has asked for
/// it in vain. The correct replica asks again as soon as others announce the decision.
#[test]
fn peers_e5_early_announcement_does_not_delay_the_decision() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    let take = client.take(&target, 1);
    let early = applied(0, vec![(1, target.id.clone(), world.hash(&take))]);
    world.peer(3, 2, early);
    world.pass_ms(60_000);
    world.decide_take(&[0, 1], &take);
    world.pass_ms(200);
    assert!(world.is_removed(&client, 2, &target.id));
}

/// E5: three replicas hold an entry, and the decision reaches only two of them. The third one
/// learns of it from their streams.
#[test]
fn peers_e5_missed_decision_is_found_through_the_stream() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    world.decide_take(&[0, 1], &client.take(&target, 1));
    assert!(!world.is_removed(&client, 2, &target.id));
    world.pass(BALLOT_TIMEOUT);
    assert!(world.is_removed(&client, 2, &target.id));
}

#[test]
fn peers_e5_stream_continues_after_a_reconnect() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    world.isolate(2);
    world.decide_take(&[0, 1], &client.take(&target, 1));
    // By now the others have stopped repeating what they announced.
    world.pass_ms(600_000);
    assert!(!world.is_removed(&client, 2, &target.id));
    world.heal();
    world.pass(BALLOT_TIMEOUT);
    assert!(world.is_removed(&client, 2, &target.id));
}

/// E5: s2 hears of a decision, but its requests for it are lost for an hour. The peers do not
/// announce the decision again, so s2 must keep asking. This also holds if a client has mentioned
/// the decision first, for which alone s2 would soon stop asking.
#[test]
fn peers_e5_announced_decision_is_requested_until_it_arrives() {
    for is_hinted in [false, true] {
        let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
        // The announcements arrive, but all requests of s2 are lost.
        world.cut.extend([(2, 0), (2, 1), (2, 3)]);
        if is_hinted {
            let id = target.id.clone();
            world.ask(&client, 2, ClientBody::RemovalHint { id });
        }
        world.decide_take(&[0, 1], &client.take(&target, 1));
        world.pass_ms(3_600_000);
        assert!(!world.is_removed(&client, 2, &target.id));
        world.cut.clear();
        world.pass_ms(60_000);
        assert!(world.is_removed(&client, 2, &target.id));
    }
}

#[test]
fn peers_e5_dropped_message_makes_a_replica_ask() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    world.cut.extend([(0, 2), (1, 2)]);
    world.decide_take(&[0, 1], &client.take(&target, 1));
    world.pass_ms(60_000);
    assert!(!world.is_removed(&client, 2, &target.id));
    world.cut.clear();
    let id = target.id.clone();
    world.ask(&client, 2, ClientBody::RemovalHint { id });
    assert!(world.is_removed(&client, 2, &target.id));
}

/// A8: peers remember how far the log of a replica is durable. So a replica tells them after each
/// change of its log, not only after decisions.
#[test]
fn peers_a8_learn_the_durable_position_of_a_log() {
    let (mut world, client) = World::with_client(&[0]);
    world.pass_ms(10_000);
    world.out(&client, 1, task(1), &[0]);
    let before = world.wire.len();
    world.pass_ms(600);
    // The supervisor adds the position to these messages.
    let receiver = |(_, to, message): &(u16, u16, PeerMessage)| {
        matches!(message, PeerMessage::Applied { .. }).then_some(*to)
    };
    let receivers: Vec<_> = world.wire[before..].iter().filter_map(receiver).collect();
    assert_eq!(receivers, [1, 2, 3]);
}

#[test]
fn peers_e5_gap_in_a_stream_is_asked_for() {
    let mut world = World::with_real(&[0]);
    world.peer(1, 0, applied(5, Vec::new()));
    assert_eq!(
        world.wire.last(),
        Some(&(0, 1, PeerMessage::Resume { next: 0 }))
    );
}

/// A faulty peer announces many decisions that do not exist. They must not displace the
/// announcements of other peers. If a peer has reached its limit, the replica asks this peer to
/// repeat the rest later.
#[test]
fn peers_e5_false_announcements_do_not_displace_true_ones() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    let hash = world.hash(&client.take(&target, 1));
    let invented = |seq: u64| (seq, world.target(client.entry(100 + seq, task(0))).id, hash);
    let items: Vec<_> = (1..=FETCHES_PER_SENDER_MAX as u64 + 100)
        .map(invented)
        .collect();
    for (index, part) in (0..).zip(items.chunks(512)) {
        world.peer(3, 2, applied(index * 512, part.to_vec()));
    }
    let next = world.replica(2).stream_next(ReplicaId(3));
    assert_eq!(next, FETCHES_PER_SENDER_MAX as u64 + 1, "up to the limit");
    world.decide_take(&[0, 1], &client.take(&target, 1));
    world.pass(BALLOT_TIMEOUT);
    assert!(world.is_removed(&client, 2, &target.id));
}

/// s2 has missed more decisions than it may request at once.
#[test]
fn peers_e5_many_missed_decisions_are_all_fetched() {
    let (mut world, client) = World::with_client(&[0, 2]);
    world.isolate(2);
    let count = FETCHES_PER_SENDER_MAX as u64 + 300;
    let mut last = None;
    for seq in 0..count {
        let target = world.target(client.entry(seq, task(seq)));
        world.decide_take(&[0], &client.take(&target, seq));
        last = Some(target.id);
    }
    world.heal();
    world.pass_ms(20_000);
    assert!(world.is_removed(&client, 2, &last.expect("some")));
    let next = world.replica(2).stream_next(ReplicaId(0));
    assert!(next > count, "all of them: {next}");
}

/// A step must stay short, however many fetches are open.
#[test]
fn peers_open_fetches_are_repeated_to_a_new_peer_in_several_steps() {
    let (mut world, client) = World::with_client(&[0]);
    let count = 200;
    for seq in 0..count {
        let target = world.target(client.entry(seq, task(seq)));
        world.promises(&[2], 0, 1, &client.take(&target, seq));
    }
    let fetched = |world: &World| {
        let to_new = world.wire.iter().filter(|(_, to, _)| *to == 1);
        let fetches = to_new.filter(|sent| matches!(sent.2, PeerMessage::Fetch(_)));
        fetches.count() as u64
    };
    world.wire.clear();
    world.step(0, Input::PeerConnected(ReplicaId(1), 0));
    assert!((1..count / 2).contains(&fetched(&world)));
    world.pass_ms(1);
    assert!(fetched(&world) >= count);
}

/// E5: each peer announces as many decisions as it may, all about versions that the replica has not
/// reached. The replica must still be able to ask about the versions before.
#[test]
fn peers_e5_later_versions_leave_room_to_fetch_the_current_ones() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let hash = world.hash(&client.take(&target, 1));
    let id_of = |peer: u16, number: u64| client.id_in("jobs", u64::from(peer) * 10_000 + number);
    for peer in 1..4 {
        for number in 1..=FETCHES_PER_SENDER_MAX as u64 {
            let items = vec![(number, id_of(peer, number).at(1), hash)];
            world.peer(peer, 0, applied(number - 1, items));
        }
    }
    // Meanwhile the entries have ended, and the peers have collected all their decisions.
    for _ in 0..10 {
        world.pass_ms(100);
        for (_, peer, message) in std::mem::take(&mut world.wire) {
            if let PeerMessage::Fetch(FetchTarget::Decision(id)) = message {
                world.peer(peer, 0, collected(&id));
            }
        }
    }
    for peer in 1..4 {
        assert!(world.is_removed(&client, 0, &id_of(peer, 1)), "s{peer}");
    }
}

/// E5: the replica has long asked only one peer about version 1. When it reaches this version, it
/// asks the others soon, because it may need `f+1` answers.
#[test]
fn peers_e5_version_that_becomes_current_is_asked_of_all() {
    let (mut world, client, first) = World::with_entry(&[0]);
    let swap = world.decision(&client.take_and_replace(&first, 0, task(2)));
    let second = world.replacement_of(&swap);
    let hash = world.hash(&client.take(&second, 1));
    world.peer(1, 0, applied(0, vec![(1, second.id.clone(), hash)]));
    world.pass_ms(60_000);
    world.wire.clear();
    world.decide(&[0], &swap);
    world.pass_ms(200);
    let fetch = PeerMessage::Fetch(FetchTarget::Decision(second.id));
    assert!(world.wire.contains(&(0, 2, fetch)));
}

/// A step must stay short, however many instances are pending.
#[test]
fn peers_pending_instances_are_repeated_to_a_new_peer_in_several_steps() {
    let (mut world, client) = World::with_client(&[0]);
    let count = 200;
    for seq in 0..count {
        let target = world.out(&client, seq, task(seq), &[0]);
        world.promises(&[2, 3], 0, 1, &client.take(&target, seq));
    }
    let promised = |world: &World| {
        let to_new = world.wire.iter().filter(|(_, to, _)| *to == 1);
        let promises = to_new.filter(|sent| matches!(sent.2, PeerMessage::Promise { .. }));
        promises.count() as u64
    };
    world.wire.clear();
    world.step(0, Input::PeerConnected(ReplicaId(1), 0));
    assert!((1..count / 2).contains(&promised(&world)));
    world.pass_ms(1);
    assert_eq!(promised(&world), count);
}

/// A peer sends more promises than the replica may keep while their content is missing. The replica
/// still fetches the content.
#[test]
fn peers_content_is_fetched_for_more_promises_than_are_kept() {
    let (mut world, client) = World::with_client(&[0, 1]);
    let target = world.out(&client, 1, task(1), &[1]);
    world.cut.insert((1, 0));
    let take = client.take(&target, 1);
    // Each promise is for another ballot, so that it is no repetition.
    for ballot in 1..=2 * DEFERRED_PER_SENDER_MAX as u32 {
        world.promises(&[2], 0, ballot, &take);
    }
    world.cut.clear();
    world.pass(BALLOT_TIMEOUT);
    assert!(world.is_held(&client, 0, &target));
}

/// C1: if peers have garbage-collected only earlier versions, nothing is removed without the
/// decision about a later one. If `f + 1` peers say that the whole entry is collected, the replica
/// removes it.
#[test]
fn peers_c1_entry_is_removed_only_by_its_decision_or_f_plus_1_peers() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let mut stays_after_claim = |peer, until| {
        let id = target.id.clone();
        world.peer(peer, 0, PeerMessage::Collected { id, until });
        !world.is_removed(&client, 0, &target.id)
    };
    for peer in [1, 2, 3] {
        assert!(stays_after_claim(peer, 7));
    }
    assert!(stays_after_claim(3, u64::MAX));
    assert!(stays_after_claim(3, u64::MAX), "a repeated claim");
    assert!(!stays_after_claim(1, u64::MAX), "f + 1 have collected it");
    assert_eq!(
        world.replica(0).kept().count(),
        0,
        "it never had the decision itself"
    );
}

/// R-4.2b, E8: an entry that was written back to one replica reaches all others.
#[test]
fn peers_e8_write_back_reaches_all() {
    let (mut world, client) = World::with_client(&ALL);
    let target = world.target(client.entry(1, task(1)));
    world.ask(&client, 0, target.write_back());
    world.pass(crate::anti_entropy::PASS_TIME);
    for i in 0..4 {
        assert!(world.is_held(&client, i, &target), "s{i}");
    }
}

/// The proof of a replacement arrives at a replica that lacks the swap before it. The replica keeps
/// the proof until it has applied that swap.
#[test]
fn peers_c5_proof_of_a_replacement_waits_for_the_previous_swap() {
    let (mut world, client) = World::with_client(&[0]);
    let target = world.target(client.entry(1, task(0)));
    let decisions = world.swap_chain(&client, &target, 2).0;
    let replacement = world.replacement_of(&decisions[1]);
    let request = vote_request_with(client.take(&replacement, 3), &replacement.content);
    world.ask(&client, 0, request);
    world.peer(1, 0, PeerMessage::Decide(decisions[0].clone()));
    assert!(world.is_held(&client, 0, &replacement));
}
