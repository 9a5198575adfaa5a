//! H11: faulty peers repeat a message, so that a correct replica floods the others. These
//! share their time among their peers, so its votes would wait behind the flood.

use bts_core::ids::ReplicaId;
use bts_core::message::{FetchReply, PeerMessage};
use bts_core::replica::Input;
use bts_core::tuple::{Field, Tuple};

use crate::signed_messages::{Client, Target, applied, collected, task};
use crate::support::{Plan, World};

/// The faulty peers of replica 0.
const LIARS: [u16; 2] = [5, 6];
/// A correct peer that never answers.
const VICTIM: u16 = 1;
/// Number of repetitions of an attack, five in each second.
const REPETITIONS: u64 = 100;

/// Creates a cluster of seven, in which replica 0 is real, and holds an entry.
fn with_entry(change: impl FnOnce(&mut Plan)) -> (World, Client, Target) {
    let mut plan = Plan {
        n: 7,
        faults: 2,
        real: vec![0],
        ..Plan::default()
    };
    change(&mut plan);
    let mut world = World::new(plan);
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0]);
    (world, client, target)
}

/// Repeats an attack, and asserts that the victim gets far fewer of these messages than that.
#[track_caller]
fn assert_not_reflected(
    world: &mut World,
    is_counted: fn(&PeerMessage) -> bool,
    mut attack: impl FnMut(&mut World, u64),
) {
    world.wire.clear();
    for number in 0..REPETITIONS {
        attack(world, number);
    }
    let to_victim = world.wire.iter().filter(|(_, to, _)| *to == VICTIM);
    let count = to_victim
        .filter(|(.., message)| is_counted(message))
        .count() as u64;
    assert!((1..REPETITIONS / 3).contains(&count), "{count} messages");
}

fn is_fetch(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Fetch(_))
}

#[test]
fn reflection_h11_liars_say_again_that_an_entry_is_collected() {
    let (mut world, _, target) = with_entry(|_| {});
    assert_not_reflected(&mut world, is_fetch, |world, _| {
        for liar in LIARS {
            world.peer(liar, 0, collected(&target.id));
        }
        world.pass_ms(200);
    });
}

#[test]
fn reflection_h11_liars_announce_a_decision_again() {
    let (mut world, client, target) = with_entry(|_| {});
    let hash = world.hash(&client.take(&target, 1));
    assert_not_reflected(&mut world, is_fetch, |world, number| {
        for liar in LIARS {
            let items = vec![(number + 1, target.id.clone(), hash)];
            world.peer(liar, 0, applied(number, items));
        }
        world.pass_ms(200);
    });
}

/// The liar names a content in a promise. It waits until the replica has asked all its peers, and
/// then sends the content, which does not fit.
#[test]
fn reflection_h11_liar_names_a_content_that_does_not_fit() {
    let (mut world, client, _) = with_entry(|plan| plan.limits.stored_bytes_per_client = 10_000);
    let long = Tuple(vec![Field::Bytes(vec![0; 30_000])]);
    let target = world.target(client.entry(2, long));
    let take = client.take(&target, 1);
    assert_not_reflected(&mut world, is_fetch, |world, _| {
        world.promises(&LIARS[..1], 0, 1, &take);
        world.pass_ms(200);
        let reply = FetchReply::Content(target.id.clone(), target.content.clone());
        world.peer(LIARS[0], 0, PeerMessage::FetchReply(reply));
    });
    assert!(!world.is_held(&client, 0, &target));
}

#[test]
fn reflection_h11_liar_connects_again() {
    let (mut world, client, target) = with_entry(|_| {});
    world.ask_vote(&client, 0, &client.take(&target, 1));
    let is_votes = |message: &PeerMessage| matches!(message, PeerMessage::Votes(_));
    assert_not_reflected(&mut world, is_votes, |world, _| {
        world.step(0, Input::PeerConnected(ReplicaId(LIARS[0]), 0));
        world.pass_ms(200);
    });
    let to_liar = world.wire.iter().filter(|(_, to, _)| *to == LIARS[0]);
    let repeated = to_liar.filter(|(.., message)| is_votes(message)).count() as u64;
    assert!(repeated >= REPETITIONS, "each connection gets the vote");
}
