//! Tests of what a session leaves behind: no decisions after its last watermark, and
//! charged ones after a crash.

use bts_core::limits::SESSIONS_PER_CLIENT_MAX;
use bts_core::message::ClientBody;

use crate::initial_state::next_configuration;
use crate::merge::merge_logs;
use crate::queries::{ACK, State, VOTED};
use crate::signed_messages::{Client, task};
use crate::support::{ALL, SECOND, World};

/// Sends a last watermark that settles the take requests 0 to 9 to these replicas, and disconnects
/// from all.
fn close(world: &mut World, client: &Client, at: &[u16]) {
    world.settled.insert(client.at, 10);
    for i in at {
        assert_eq!(world.ask(client, *i, ClientBody::Settle), ACK);
    }
    world.disconnect(client);
}

fn kept(world: &mut World) -> [usize; 4] {
    ALL.map(|i| world.replica(i).kept().count())
}

/// Asserts that the replicas keep no decision, and soon nothing else about the sessions of this
/// client key.
fn assert_nothing_is_left(world: &mut World, client: &Client) {
    assert_eq!(kept(world), [0; 4]);
    world.pass_ms(120_000);
    for i in ALL {
        assert_eq!(world.replica(i).charges(client.at.key).sessions, 0);
    }
}

/// A client can know that it has won, and close, before the replicas have applied the decision.
#[test]
fn sessions_r64_short_session_leaves_no_decision() {
    for is_late in [false, true] {
        let (mut world, client, target) = World::with_entry(&ALL);
        let take = client.take(&target, 0);
        if !is_late {
            world.decide_take(&ALL, &take);
        }
        close(&mut world, &client, &ALL);
        world.pass(SECOND);
        world.decide_take(&ALL, &take);
        world.pass(SECOND);
        assert_nothing_is_left(&mut world, &client);
    }
}

#[test]
fn sessions_r64_last_watermark_waits_for_an_undecided_instance() {
    let (mut world, client, target) = World::with_entry(&ALL);
    world.isolate_all();
    let take = client.take(&target, 0);
    for i in ALL {
        assert_eq!(world.ask_vote(&client, i, &take), VOTED);
    }
    close(&mut world, &client, &ALL);
    world.pass_ms(200_000);
    world.heal();
    world.pass_ms(60_000);
    let other = world.client(2);
    world.assert_state(&other, &ALL, &target, State::Collected);
    assert_nothing_is_left(&mut world, &client);
}

#[test]
fn sessions_r67_replicas_that_miss_the_last_watermark_follow_their_peers() {
    let (mut world, client, target) = World::with_entry(&ALL);
    world.decide_take(&ALL, &client.take(&target, 0));
    close(&mut world, &client, &[0, 1]);
    world.pass(SECOND);
    assert_eq!(kept(&mut world), [0, 0, 1, 1]);
    world.pass_ms(60_000);
    assert_nothing_is_left(&mut world, &client);
}

/// The decision of a swap stays while its replacement is present, so the watermark must survive
/// restarts and changes.
#[test]
fn sessions_r64_last_watermark_of_a_kept_decision_is_durable() {
    let (mut world, client, target) = World::with_entry(&ALL);
    let swap = world.decide_take(&ALL, &client.take_and_replace(&target, 0, task(2)));
    world.pass(SECOND);
    close(&mut world, &client, &ALL);
    ALL.into_iter().for_each(|i| world.restart_with(i, &[]));
    let replacement = world.replacement_of(&swap);
    let mut world = next_configuration(&world, &merge_logs(&world, &[]), &[]);
    let other = world.client(2);
    world.decide_take(&ALL, &other.take(&replacement, 0));
    close(&mut world, &other, &ALL);
    world.pass_ms(60_000);
    assert_nothing_is_left(&mut world, &client);
}

/// The client may only be cut off, and still ask for the outcome (A5).
#[test]
fn sessions_f4_decisions_of_a_crashed_session_stay_and_are_charged() {
    let (mut world, _, target) = World::with_entry(&ALL);
    let (crashed, successor) = (world.client(2), world.session(2, 9));
    world.decide_take(&ALL, &crashed.take(&target, 0));
    world.disconnect(&crashed);
    close(&mut world, &successor, &ALL);
    world.pass_ms(200_000);
    assert_eq!(kept(&mut world), [1; 4]);
    assert!(world.replica(0).charges(crashed.at.key).stored_bytes > 0);
}

#[test]
fn sessions_r73_closed_sessions_of_a_key_are_bounded() {
    let (mut world, client) = World::with_client(&[0]);
    for session in 0..SESSIONS_PER_CLIENT_MAX as u64 + 10 {
        let sibling = world.session(1, 100 + session);
        close(&mut world, &sibling, &[0]);
    }
    world.disconnect(&client);
    let charges = world.replica(0).charges(client.at.key);
    assert_eq!(charges.sessions, SESSIONS_PER_CLIENT_MAX);
}

/// A replica keeps the decision of a swap while its replacement is present. If the replica only
/// hears that the others have collected the replacement, it must check this decision again.
/// Otherwise it would keep the decision forever.
#[test]
fn sessions_r67_decision_is_collected_with_its_replacement() {
    let (mut world, client, target) = World::with_entry(&ALL);
    let swap = world.decide_take(&ALL, &client.take_and_replace(&target, 1, task(2)));
    let replacement = world.replacement_of(&swap);
    let take = world.decision(&client.take(&replacement, 2));
    close(&mut world, &client, &ALL);
    world.pass(SECOND);
    world.isolate(3);
    world.decide(&[0, 1, 2], &take);
    world.pass(SECOND);
    assert_eq!(kept(&mut world), [0, 0, 0, 1]);
    world.heal();
    world.pass_ms(60_000);
    assert_eq!(kept(&mut world), [0; 4]);
}
