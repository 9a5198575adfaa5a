//! H11: faulty peers repeat a message, so that a correct replica floods the others. These
//! share their time among their peers, so its votes would wait behind the flood.

use bts_core::consensus::certificate::VoteKind;
use bts_core::ids::ReplicaId;
use bts_core::limits::{FETCHES_PER_SENDER_MAX, TAKES_PER_INSTANCE_MAX};
use bts_core::message::{ClientBody, FetchReply, FetchTarget, PeerMessage};
use bts_core::replica::Input;
use bts_core::tuple::{Field, Tuple};

use crate::signed_messages::{Client, Target, applied, collected, jobs, task};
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

/// The replica needs a content for its commit vote, and looks for it after each message of the
/// liar. The liar sends the content, which does not fit.
#[test]
fn reflection_h11_liar_sends_a_content_that_does_not_fit() {
    let (mut world, client, _) = with_entry(|plan| plan.limits.stored_bytes_per_client = 10_000);
    let long = Tuple(vec![Field::Bytes(vec![0; 30_000])]);
    let target = world.target(client.entry(2, long));
    let take = client.take(&target, 1);
    world.votes(&[1, 2, 3, 4, 5], 0, VoteKind::Prepare, 1, &take);
    let reply = FetchReply::Take(take.clone());
    world.peer(LIARS[0], 0, PeerMessage::FetchReply(reply));
    assert_not_reflected(&mut world, is_fetch, |world, _| {
        world.votes(&LIARS[..1], 0, VoteKind::Prepare, 1, &take);
        world.pass_ms(200);
        let reply = FetchReply::Content(target.id.clone(), target.content.clone());
        world.peer(LIARS[0], 0, PeerMessage::FetchReply(reply));
    });
    assert!(!world.is_held(&client, 0, &target));
}

/// The liar has as many fetches as it may have. It names the item of a client's fetch, so that the
/// client can open this fetch again.
#[test]
fn reflection_h11_liar_takes_over_the_fetch_of_a_client() {
    let (mut world, client, target) = with_entry(|_| {});
    let hash = world.hash(&client.take(&target, 1));
    for number in 0..FETCHES_PER_SENDER_MAX as u64 {
        let items = vec![(number + 1, client.id_in("invented", number), hash)];
        world.peer(LIARS[0], 0, applied(number, items));
    }
    let is_hinted = |message: &PeerMessage| match message {
        PeerMessage::Fetch(FetchTarget::Decision(id)) => *id.space() == jobs(),
        _ => false,
    };
    assert_not_reflected(&mut world, is_hinted, |world, _| {
        let id = target.id.clone();
        world.send(&client, 0, ClientBody::RemovalHint { id });
        world.peer(LIARS[0], 0, collected(&target.id));
        world.pass_ms(200);
    });
}

/// One take would end the fetches of all these versions and contents, and the liar could go on with
/// the next entry.
#[test]
fn reflection_h11_liar_invents_versions_and_contents_of_an_entry() {
    let (mut world, client, target) = with_entry(|_| {});
    let hash = world.hash(&client.take(&target, 1));
    assert_not_reflected(&mut world, is_fetch, |world, number| {
        let invented = target.id.at(number + 1);
        let items = vec![(number + 1, invented.clone(), hash)];
        world.peer(LIARS[0], 0, applied(number, items));
        world.peer(LIARS[0], 0, collected(&invented));
        let other = world.target(client.entry(1, task(1_000 + number)));
        world.promises(&LIARS[..1], 0, 1, &client.take(&other, number));
        world.pass_ms(200);
    });
}

/// A client has sent the replica as many take requests as it keeps, and the votes are for a worse
/// one. If the replica dropped that one on arrival, it would ask all peers for it without end.
#[test]
fn reflection_h11_fetched_take_request_is_kept() {
    for kind in [VoteKind::First, VoteKind::Commit] {
        let (mut world, client, target) = with_entry(|_| {});
        for number in 0..TAKES_PER_INSTANCE_MAX as u64 {
            world.ask_vote(&client, 0, &client.take(&target, number));
        }
        let longer = Tuple(vec![Field::Bytes(vec![0; 1_000])]);
        let take = client.take_and_replace(&target, 9, longer);
        world.votes(&[1, 2, 3, 4, 5], 0, kind, 0, &take);
        world.pass_ms(200);
        let reply = FetchReply::Take(take);
        world.peer(VICTIM, 0, PeerMessage::FetchReply(reply));
        world.wire.clear();
        world.pass_ms(200);
        assert_eq!(world.sent(is_fetch), 0, "{kind:?}");
    }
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
