//! Tests of garbage collection: what replicas forget, when, and how they answer afterwards.

use bts_core::content::Decision;
use bts_core::ids::ReplicaId;
use bts_core::message::{ClientBody, FetchTarget, PeerMessage, Refused, ReplyBody};
use bts_core::time::Span;

use crate::signed_messages::{Client, Target, applied, bare, forgotten, task};
use crate::support::{Plan, World};

pub(crate) const A_WHILE: Span = Span::from_millis(1_000);

/// The state of an entry, according to a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Said {
    Present,
    Decided,
    Forgotten,
    NotHeld,
}

/// Returns what a replica says of an entry, and whether it keeps the decision that removed it.
pub(crate) fn said(world: &mut World, client: &Client, at: u16, target: &Target) -> Said {
    match world.ask(client, at, target.fetch()) {
        Some(ReplyBody::FetchReply { .. }) => Said::Present,
        Some(ReplyBody::Removed { .. }) => {
            let mut kept = world.replica(at).kept();
            match kept.any(|(id, _)| id == target.id) {
                true => Said::Decided,
                false => Said::Forgotten,
            }
        }
        Some(ReplyBody::NotHeld { .. }) => Said::NotHeld,
        other => panic!("{other:?}"),
    }
}

/// Makes these replicas apply a decision, after its client has told them which of its take requests are settled.
fn decide(world: &mut World, client: &Client, at: &[u16], decision: &Decision) {
    for i in at {
        world.ask(client, *i, ClientBody::Inspect);
    }
    world.decide(at, decision);
}

pub(crate) fn take(
    world: &mut World,
    client: &Client,
    at: &[u16],
    target: &Target,
    number: u64,
) -> Decision {
    let decision = world.decision(&client.take(target, number));
    decide(world, client, at, &decision);
    decision
}

/// Takes an entry and puts another tuple in its place, at these replicas.
pub(crate) fn swap(
    world: &mut World,
    client: &Client,
    at: &[u16],
    target: &Target,
    number: u64,
) -> (Decision, Target) {
    let decision = world.decision(&client.take_and_replace(target, number, task(0)));
    decide(world, client, at, &decision);
    let replacement = world.replacement_of(&decision);
    (decision, replacement)
}

pub(crate) const ALL: [u16; 4] = [0, 1, 2, 3];

/// Makes two peers tell s0 that they have forgotten all versions of an entry.
fn others_forgot(world: &mut World, target: &Target) {
    for peer in [1, 2] {
        world.peer(peer, 0, forgotten(&target.id));
    }
}

/// Creates one real replica in a cluster of five, and returns three versions of an entry, of which the last is present.
fn line_at_one_of_five() -> (World, Client, [Target; 3]) {
    let mut world = World::new(Plan {
        n: 5,
        real: vec![0],
        ..Plan::default()
    });
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0]);
    let (_, second) = swap(&mut world, &client, &[0], &target, 0);
    let (_, third) = swap(&mut world, &client, &[0], &second, 1);
    (world, client, [target, second, third])
}

#[test]
fn forget_a5_decision_is_kept_until_the_winner_settles_it() {
    let (mut world, client, target) = World::with_entry(&ALL);
    take(&mut world, &client, &ALL, &target, 5);
    world.pass(A_WHILE);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Decided);
    world.settled.insert(client.at, 5);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Decided);
    world.pass(A_WHILE);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Decided);
    world.settled.insert(client.at, 6);
    for i in ALL {
        assert_eq!(said(&mut world, &client, i, &target), Said::Decided);
    }
    world.pass(A_WHILE);
    for i in ALL {
        assert_eq!(said(&mut world, &client, i, &target), Said::Forgotten);
    }
    let again = ClientBody::Out {
        entry: client.entry(1, task(1)),
    };
    assert_eq!(world.ask(&client, 0, again), Some(ReplyBody::Ack));
    assert_eq!(said(&mut world, &client, 0, &target), Said::Forgotten);
}

/// C3: a process settles only its own take requests, not those of other processes with its key.
#[test]
fn forget_c3_settling_affects_only_the_own_session() {
    let mut world = World::of_four();
    let client = world.client(1);
    let mut other = world.client(1);
    other.at.session = bts_core::ids::Session(77);
    for i in ALL {
        world.step(i, bts_core::replica::Input::ClientConnected(other.at));
    }
    let target = world.out(&client, 1, task(1), &ALL);
    take(&mut world, &client, &ALL, &target, 0);
    world.settled.insert(other.at, 100);
    assert_eq!(said(&mut world, &other, 0, &target), Said::Decided);
    world.pass(A_WHILE);
    assert_eq!(said(&mut world, &other, 0, &target), Said::Decided);
}

/// A6: a replica keeps a decision until `n - f` replicas have logged it.
#[test]
fn forget_a6_decision_is_kept_until_others_have_logged_it() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.settled.insert(client.at, 100);
    let target = world.out(&client, 1, task(1), &ALL);
    for cut in [2, 3] {
        world.isolate(cut);
    }
    take(&mut world, &client, &[0, 1], &target, 0);
    world.pass(A_WHILE);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Decided);
    world.heal();
    world.pass(Span::from_millis(60_000));
    for i in ALL {
        assert_eq!(said(&mut world, &client, i, &target), Said::Forgotten);
    }
}

/// A6: a replica keeps a decision while its replacement is present, because the decision is the proof of the replacement.
#[test]
fn forget_a6_decision_is_kept_while_its_replacement_is_present() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.settled.insert(client.at, 100);
    let target = world.out(&client, 1, task(1), &ALL);
    let (_, second) = swap(&mut world, &client, &ALL, &target, 0);
    world.pass(A_WHILE);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Decided);
    let (_, third) = swap(&mut world, &client, &ALL, &second, 1);
    world.pass(A_WHILE);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Forgotten);
    assert_eq!(said(&mut world, &client, 0, &second), Said::Decided);
    assert_eq!(said(&mut world, &client, 0, &third), Said::Present);
    take(&mut world, &client, &ALL, &third, 2);
    world.pass(A_WHILE);
    for target in [&target, &second, &third] {
        assert_eq!(said(&mut world, &client, 0, target), Said::Forgotten);
    }
}

/// E2: a replica has missed several swaps, and the others have forgotten the first. It still gets the tuple of the last one.
#[test]
fn forget_e2_versions_after_forgotten_ones_are_fetched() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.settled.insert(client.at, 100);
    let target = world.out(&client, 1, task(1), &ALL);
    world.isolate(2);
    let here = [0, 1, 3];
    let (_, second) = swap(&mut world, &client, &here, &target, 0);
    let (_, third) = swap(&mut world, &client, &here, &second, 1);
    world.pass(A_WHILE);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Forgotten);
    assert_eq!(said(&mut world, &client, 0, &second), Said::Decided);
    assert_eq!(said(&mut world, &client, 2, &target), Said::Present);
    world.heal();
    world.pass(Span::from_millis(60_000));
    assert_eq!(said(&mut world, &client, 2, &target), Said::Forgotten);
    assert_eq!(said(&mut world, &client, 2, &third), Said::Present);
    // From now on it treats the entry like the others.
    let (_, fourth) = swap(&mut world, &client, &ALL, &third, 2);
    world.pass(A_WHILE);
    for i in ALL {
        assert_eq!(said(&mut world, &client, i, &second), Said::Forgotten);
        assert_eq!(said(&mut world, &client, i, &third), Said::Decided);
        assert_eq!(said(&mut world, &client, i, &fourth), Said::Present);
    }
    take(&mut world, &client, &ALL, &fourth, 3);
    world.pass(A_WHILE);
    for i in ALL {
        assert_eq!(said(&mut world, &client, i, &fourth), Said::Forgotten);
    }
}

/// E2: a replacement does not stay if the replica had heard that it was taken before it applied the swap.
#[test]
fn forget_e2_replacement_that_was_taken_earlier_is_removed() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let swap = client.take_and_replace(&target, 0, task(2));
    let decision = world.decision(&swap);
    let replacement = world.replacement_of(&decision);
    let hash = world.hash(&client.take(&replacement, 1));
    let news = applied(0, vec![(1, replacement.id.clone(), hash)]);
    world.peer(1, 0, news);
    others_forgot(&mut world, &replacement);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Present);
    world.decide(&[0], &decision);
    others_forgot(&mut world, &replacement);
    assert_eq!(said(&mut world, &client, 0, &replacement), Said::Forgotten);
    assert_eq!(world.replica(0).live().count(), 0);
    world.restart(0);
    assert_eq!(world.replica(0).live().count(), 0);
}

/// After a restart, a replica does not know which peers have logged a decision, and they may have forgotten it. So it asks them.
#[test]
fn forget_asks_peers_after_a_restart() {
    let (mut world, client, target) = World::with_entry(&ALL);
    take(&mut world, &client, &ALL, &target, 0);
    world.isolate(2);
    world.settled.insert(client.at, 1);
    for i in [0, 1, 3] {
        said(&mut world, &client, i, &target);
    }
    world.pass(A_WHILE);
    assert_eq!(said(&mut world, &client, 0, &target), Said::Forgotten);
    world.restart_with(2, &[&client]);
    world.settled.clear();
    assert_eq!(said(&mut world, &client, 2, &target), Said::Decided);
    world.heal();
    world.pass(Span::from_millis(20_000));
    assert_eq!(said(&mut world, &client, 2, &target), Said::Forgotten);
}

/// After a restart, the replacement of a kept decision is taken. No peer mentions this decision any more, so the replica must ask
/// whether it is still needed.
#[test]
fn forget_asks_peers_after_a_restart_if_the_replacement_is_gone() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.settled.insert(client.at, 100);
    let target = world.out(&client, 1, task(1), &ALL);
    let (_, replacement) = swap(&mut world, &client, &ALL, &target, 0);
    world.isolate(2);
    take(&mut world, &client, &[0, 1, 3], &replacement, 1);
    world.pass(A_WHILE);
    world.restart_with(2, &[&client]);
    world.heal();
    world.pass(Span::from_millis(30_000));
    assert_eq!(said(&mut world, &client, 2, &target), Said::Forgotten);
}

/// A forgotten entry stays removed after a restart, even if its content or its decision arrives again.
#[test]
fn forget_removed_entry_stays_removed_after_a_restart() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.settled.insert(client.at, 100);
    let targets: Vec<_> = (0..20)
        .map(|seq| world.out(&client, seq, task(seq), &ALL))
        .collect();
    let mut decisions = Vec::new();
    for (number, target) in (0..).zip(&targets) {
        decisions.push(take(&mut world, &client, &ALL, target, number));
        world.pass(Span::from_millis(150));
    }
    world.pass(A_WHILE);
    world.prune(0, || true);
    let left = world.log_of(0).len();
    assert!(
        left <= 20,
        "{left} records are left of {} entries",
        targets.len()
    );
    world.restart_with(0, &[&client]);
    for (target, decision) in targets.iter().zip(&decisions) {
        world.ask(&client, 0, target.write_back());
        world.decide(&[0], decision);
        assert_eq!(said(&mut world, &client, 0, target), Said::Forgotten);
    }
}

/// An entry that is swapped again and again does not use ever more memory and log, if its takers settle. One crashed taker
/// changes nothing.
#[test]
fn forget_repeated_swaps_use_bounded_memory_and_log() {
    let mut world = World::of_four();
    let (client, crashed) = (world.client(1), world.client(2));
    let mut head = world.out(&client, 1, task(1), &ALL);
    let mut sizes = Vec::new();
    for number in 0..60 {
        let who = if number == 7 { &crashed } else { &client };
        world.settled.insert(client.at, number);
        (_, head) = swap(&mut world, who, &ALL, &head, number);
        world.pass(Span::from_millis(200));
        world.prune(0, || true);
        sizes.push(world.log_of(0).len());
    }
    let (early, late) = (sizes[20], sizes[59]);
    assert!(late <= early + 2, "the log grows: {sizes:?}");
}

/// A replica forgets a decision if `f + 1` others have, even if it knows of fewer than `n - f` that logged it, and the winner has
/// settled nothing here.
#[test]
fn forget_r67_decision_that_f_plus_1_peers_forgot_is_forgotten() {
    let (mut world, client, line) = line_at_one_of_five();
    take(&mut world, &client, &[0], &line[2], 2);
    for target in &line {
        world.pass(A_WHILE);
        assert_eq!(said(&mut world, &client, 0, target), Said::Decided);
        others_forgot(&mut world, target);
        world.pass(A_WHILE);
        assert_eq!(said(&mut world, &client, 0, target), Said::Forgotten);
    }
}

#[test]
fn forget_claims_of_one_peer_remove_nothing() {
    let mut world = World::of_four();
    let client = world.client(1);
    let targets: Vec<_> = (0..10)
        .map(|seq| world.out(&client, seq, task(seq), &ALL))
        .collect();
    for target in &targets {
        for _ in 0..3 {
            world.peer(3, 0, forgotten(&target.id));
        }
    }
    world.pass(Span::from_millis(60_000));
    for target in &targets {
        assert_eq!(said(&mut world, &client, 0, target), Said::Present);
    }
}

/// The limit on unsettled take requests counts their numbers, so a session may not use one number for two entries.
#[test]
fn forget_h6_take_number_cannot_be_reused() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    let targets = [1, 2].map(|seq| world.out(&client, seq, task(seq), &[0]));
    let take = client.take(&targets[0], 7);
    let decision = world.decision(&take);
    world.decide(&[0], &decision);
    let vote = |world: &mut World, number| {
        let take = client.take(&targets[1], number);
        world.ask(&client, 0, ClientBody::Take(bare(&take)))
    };
    let answer = vote(&mut world, 7);
    let is_refused = matches!(answer, Some(ReplyBody::Refused(Refused::Malformed(_))));
    assert!(is_refused, "{answer:?}");
    assert!(matches!(vote(&mut world, 8), Some(ReplyBody::Voted)));
}

/// Replicas ask their peers whether they still need a decision. The answer does not contain the decision, which can be long.
#[test]
fn forget_h6_peer_that_has_the_decision_is_not_sent_it_again() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    take(&mut world, &client, &[0, 1, 2], &target, 1);
    world.pass(A_WHILE);
    world.wire.clear();
    world.pass(Span::from_millis(60_000));
    let count = |is: fn(&PeerMessage) -> bool| {
        let of_kind = world.wire.iter().filter(|(_, _, message)| is(message));
        of_kind.count()
    };
    let asks = |message: &_| matches!(message, PeerMessage::Fetch(FetchTarget::Decision(_)));
    assert!(count(asks) > 0);
    let tells = |message: &_| {
        matches!(
            message,
            PeerMessage::Decide(_) | PeerMessage::Forgotten { .. }
        )
    };
    assert_eq!(count(tells), 0);
}

/// A faulty replica announces decisions about invented versions of a forgotten entry. The others answer that these versions are
/// forgotten. The replica must not log each of them.
#[test]
fn forget_h6_invented_versions_leave_no_records() {
    let mut world = World::of_four();
    let client = world.client(1);
    world.settled.insert(client.at, 100);
    let target = world.out(&client, 1, task(1), &ALL);
    world.isolate(2);
    let decision = take(&mut world, &client, &[0, 1, 3], &target, 0);
    world.pass(A_WHILE);
    world.heal();
    world.pass(Span::from_millis(60_000));
    assert_eq!(said(&mut world, &client, 2, &target), Said::Forgotten);
    let before = world.log_of(2).len();
    let hash = world.hash(&decision.take);
    let next = world.replica(2).stream_next(ReplicaId(3)).max(1);
    let invented = |number| (next + number, target.id.at(100 + number), hash);
    let news = applied(next - 1, (0..500).map(invented).collect());
    world.peer(3, 2, news);
    world.pass(A_WHILE);
    assert_eq!(world.log_of(2).len(), before);
}

/// The stream does not repeat a decision that was forgotten, and that a restart has brought back.
#[test]
fn forget_r67_kept_decision_is_sent_to_a_peer_that_lacks_it() {
    let (mut world, client, target) = World::with_entry(&[1]);
    swap(&mut world, &client, &[1], &target, 1);
    let sent = |world: &World| world.sent(|message| matches!(message, PeerMessage::Decide(_)));
    let before = sent(&world);
    world.peer(3, 1, PeerMessage::NotHeld(FetchTarget::Decision(target.id)));
    assert_eq!(sent(&world), before + 1);
}
