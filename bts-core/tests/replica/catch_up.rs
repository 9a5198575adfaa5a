//! Tests of a replica that was away. It gets everything that it missed, and operators can
//! watch its progress.

use bts_core::consensus::certificate::VoteKind;
use bts_core::hash::Digest;
use bts_core::ids::{Ballot, ReplicaId, TakeHash};
use bts_core::limits::RANGE_CONTENTS_MAX;
use bts_core::message::{
    AntiEntropyProgress, FetchReply, PeerMessage, RangeContents, ReadMode, ReplyBody,
};
use bts_core::replica::Input;
use bts_core::time::Span;
use bts_core::tuple::Tuple;

use crate::anti_entropy::{PASS_TIME, is_fetch_of_content, list_of_all};
use crate::queries::State;
use crate::signed_messages::{Client, Target, any, applied, collected, read, task};
use crate::support::{ALL, SECOND, World};

/// Returns the progress of anti-entropy with a peer, as the replica reports it to operators.
pub(crate) fn progress(
    world: &mut World,
    client: &Client,
    at: u16,
    peer: u16,
) -> AntiEntropyProgress {
    let mut of = world.report(client, at).anti_entropy.into_iter();
    let found = of.find(|progress| progress.peer == ReplicaId(peer));
    found.expect("the peer is connected")
}

#[test]
fn catch_up_r66_catching_up_is_reported() {
    let (mut world, client) = World::with_client(&[0, 1]);
    let old = world.out_tasks(&client, 0..40, &[0, 1]);
    world.pass(PASS_TIME);
    let before = progress(&mut world, &client, 0, 1);
    assert!(before.is_caught_up && before.complete_at_us.is_some());
    world.isolate(0);
    for (number, target) in (0..).zip(&old[..20]) {
        let decision = world.decision(&client.take(target, number));
        let decide = PeerMessage::Decide(decision);
        world.step(1, Input::Peer(ReplicaId(2), decide));
    }
    world.out_tasks(&client, 100..200, &[1]);
    world.pass_ms(20_000);
    // The answers of the peer are lost.
    world.cut = [(1, 0)].into();
    for (one, other) in [(0, 1), (1, 0)] {
        world.step(one, Input::PeerConnected(ReplicaId(other), u64::MAX));
    }
    world.pass_ms(100);
    let asking = progress(&mut world, &client, 0, 1);
    assert!(!asking.is_caught_up && asking.complete_at_us.is_none());
    assert_eq!((asking.passed, asking.fetched, asking.fetching), (0, 0, 0));
    let list = world.replica(1).present_contents().collect();
    world.peer(1, 0, list_of_all(list));
    let fetching = progress(&mut world, &client, 0, 1);
    assert!(!fetching.is_caught_up);
    assert_eq!((fetching.began_with, fetching.passed), (40, 40));
    assert_eq!((fetching.fetched, fetching.fetching), (0, 100));
    assert_eq!(fetching.maybe_removed, 20);
    world.cut.clear();
    world.pass(PASS_TIME);
    let done = progress(&mut world, &client, 0, 1);
    assert!(done.is_caught_up && done.complete_at_us > before.complete_at_us);
    assert_eq!((done.fetching, done.maybe_removed), (0, 0));
    assert_eq!(world.replica(0).present_contents().count(), 120);
    // There is no progress to report while the peer is disconnected.
    world.step(0, Input::PeerDisconnected(ReplicaId(1)));
    let progress = world.report(&client, 0).anti_entropy;
    assert!(progress.iter().all(|of| of.peer != ReplicaId(1)));
}

/// Returns whether this is an answer to a request for an entry or a decision.
fn is_answer(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::FetchReply(_) | PeerMessage::Decide(_) | PeerMessage::Collected { .. }
    )
}

/// The operations that ran while replica 0 was cut off. They took the entries in `old`, which
/// replica 0 holds. Of the new entries, only those in `left` are still present.
struct Outage {
    old: Vec<Target>,
    left: Vec<Target>,
}

impl Outage {
    /// Cuts replica 0 off, and writes and takes entries at the others.
    fn run(world: &mut World, client: &Client, operations: u64) -> Self {
        let all = world.real();
        let old = world.out_tasks(client, 0..operations / 5, &all);
        world.isolate(0);
        let up = &all[1..];
        let new: Vec<_> = (0..operations / 2)
            .map(|seq| world.out(client, 1_000_000 + seq, task(seq), up))
            .collect();
        let (left, taken): (Vec<_>, Vec<_>) = (0..).zip(new).partition(|(at, _)| at % 10 == 0);
        let taken = old.iter().chain(taken.iter().map(|(_, target)| target));
        for (number, target) in (0..).zip(taken) {
            let decision = world.decision(&client.take(target, number));
            for i in up {
                let by = ReplicaId(if *i == 1 { 2 } else { 1 });
                let decide = PeerMessage::Decide(decision.clone());
                world.step(*i, Input::Peer(by, decide));
            }
            if number % 500 == 0 {
                world.pass_ms(20);
                world.wire.clear();
            }
        }
        world.deliver();
        world.pass_ms(20_000);
        world.wire.clear();
        let left = left.into_iter().map(|(_, target)| target).collect();
        Self { old, left }
    }

    /// Returns whether replica 0 has caught up: it holds as many entries as are left.
    fn is_caught_up(&self, world: &mut World) -> bool {
        world.replica(0).present_contents().count() == self.left.len()
    }

    /// Lets time pass until replica 0 has caught up.
    fn await_catch_up(&self, world: &mut World, client: &Client) {
        let began = world.now;
        while !self.is_caught_up(world) {
            world.pass_ms(100);
            assert!(
                world.now < began + PASS_TIME.times(100),
                "s0 does not catch up"
            );
        }
        for target in &self.left {
            assert!(world.is_held(client, 0, target), "{}", target.id);
        }
        for target in &self.old {
            assert!(world.is_removed(client, 0, &target.id), "{}", target.id);
        }
        let fetched = world.sent(is_fetch_of_content);
        assert_eq!(fetched, self.left.len(), "each is fetched once");
    }
}

/// Entries were written and taken while a replica was away, and the streams of decisions do not
/// mention them any more. Anti-entropy still brings the entries that are left, and removes those
/// that were taken.
#[test]
fn catch_up_r66_only_remaining_entries_are_fetched() {
    let (mut world, client) = World::with_client(&[0, 1]);
    let outage = Outage::run(
        &mut world,
        &client,
        if cfg!(debug_assertions) {
            3_000
        } else {
            10_000
        },
    );
    world.cut.clear();
    // From now on, the replica believes that it has received the whole stream of its peer.
    let (id, hash) = (outage.old[0].id.clone(), TakeHash(Digest([0; 32])));
    world.peer(1, 0, applied(0, vec![(u64::MAX / 2, id, hash)]));
    for (one, other) in [(0, 1), (1, 0)] {
        world.step(one, Input::PeerConnected(ReplicaId(other), u64::MAX));
    }
    outage.await_catch_up(&mut world, &client);
    let answers = world.sent(is_answer);
    assert!(
        answers <= outage.left.len() + 2 * outage.old.len(),
        "{answers}"
    );
}

/// The peers have garbage-collected the decisions that the replica missed, and say only that the
/// entries are removed.
///
/// To try more operations:
/// `BTS_OUTAGE=100000 cargo test --release -p bts-core --test replica catch_up_r66_collected`
#[test]
fn catch_up_r66_collected_decisions_do_not_prevent_catching_up() {
    let more = option_env!("BTS_OUTAGE");
    let operations = more.map_or(2_000, |more| more.parse().expect("a number"));
    let (mut world, client) = World::with_client(&ALL);
    world.settled.insert(client.at, u64::MAX);
    let outage = Outage::run(&mut world, &client, operations);
    for i in 1..4 {
        let collected = world.counter(&client, i, "decisions collected");
        assert!(collected.is_some_and(|count| count * 20 == operations * 13));
    }
    world.heal();
    outage.await_catch_up(&mut world, &client);
}

/// A faulty peer lists the same entries as a correct one, but does not send them. The replica soon
/// gets all of them from the correct peer.
#[test]
fn catch_up_peer_that_sends_no_contents_delays_little() {
    let (mut world, client) = World::with_client(&[0, 1]);
    world.isolate(0);
    let entries = 3_000;
    world.out_tasks(&client, 0..entries, &[1]);
    world.wire.clear();
    world.step(0, Input::PeerConnected(ReplicaId(2), 0));
    let (began, mut seen) = (world.now, 0);
    while world.replica(0).present_contents().count() < entries as usize {
        world.pass_ms(10);
        assert!(world.now < began + PASS_TIME, "s0 does not catch up");
        // The faulty peer connects first.
        if world.cut.contains(&(1, 0)) && world.now > began + Span::from_millis(200) {
            world.heal();
        }
        let new: Vec<_> = world.wire[seen..].to_vec();
        seen = world.wire.len();
        for (from, to, message) in new {
            let (0, 2, PeerMessage::RangeDigest(asked)) = (from, to, message) else {
                continue;
            };
            let all = world.replica(1).present_contents();
            let after = all.filter(|(id, _)| asked.from.as_ref().is_none_or(|from| id > from));
            let items: Vec<_> = after.take(RANGE_CONTENTS_MAX).collect();
            let is_cut = items.len() == RANGE_CONTENTS_MAX;
            let last = items.last().map(|(id, _)| id.clone());
            let answer = RangeContents {
                from: asked.from,
                upto: last.filter(|_| is_cut),
                items: Some(items),
            };
            world.peer(2, 0, PeerMessage::RangeContents(answer));
        }
    }
    let asked = world.wire.iter().filter(|m| is_fetch_of_content(&m.2));
    let [of_one, of_faulty] = [1, 2].map(|peer| asked.clone().filter(|m| m.1 == peer).count());
    assert_eq!(of_one as u64, entries);
    assert!((1..1_000).contains(&of_faulty), "{of_faulty}");
}

/// A5: a faulty replica announces a decision about a version that does not exist. The others answer
/// that this version is collected. A late replica must not conclude that the whole entry is,
/// because the winner of the real version does not know yet that it won.
#[test]
fn catch_up_a5_invented_version_does_not_remove_the_entry() {
    let (mut world, client, target) = World::with_entry(&[0, 1, 2]);
    world.isolate(2);
    let decision = world.take(&client, &[0, 1], &target, 5);
    world.heal();
    let hash = world.hash(&decision.take);
    world.peer(3, 2, applied(0, vec![(1, target.id.at(7), hash)]));
    world.pass(SECOND);
    world.assert_state(&client, &[0, 1, 2], &target, State::Decided);
}

/// A5: the others have collected the decision that ended an entry, but they keep an earlier swap,
/// whose winner does not know that it won. A late replica must get this swap, or it would tell the
/// winner that it lost.
#[test]
fn catch_up_a5_swap_before_a_collected_take_is_fetched() {
    let (mut world, [writer, winner, last]) = World::with_clients(&[0, 1, 2]);
    let target = world.out(&writer, 1, task(1), &[0, 1, 2]);
    world.isolate(2);
    let (swapped, replacement) = world.swap(&winner, &[0, 1], &target, 0);
    world.settled.insert(last.at, 100);
    let taken = world.take(&last, &[0, 1], &replacement, 0);
    for i in [0, 1] {
        for decision in [&swapped, &taken] {
            world.peer(3, i, PeerMessage::Decide(decision.clone()));
        }
    }
    world.pass(SECOND);
    world.assert_state(&last, &[0], &replacement, State::Collected);
    let hash = world.hash(&taken.take);
    world.peer(3, 2, applied(0, vec![(1, replacement.id, hash)]));
    world.heal();
    world.pass_ms(60_000);
    world.assert_state(&winner, &[0, 1, 2], &target, State::Decided);
}

/// A replica that was away removes versions without their decisions, which the others have
/// collected. It also collects the proof of the version that it held, because such proofs count for
/// the client that swaps.
#[test]
fn catch_up_r67_proof_of_a_version_removed_without_decision_is_collected() {
    let (mut world, client) = World::with_client(&ALL);
    let mut last = world.out(&client, 1, task(0), &ALL);
    for number in 0..9 {
        world.settled.insert(client.at, number + 1);
        let at = if number % 3 == 0 {
            &ALL[..]
        } else {
            &[0, 1, 3]
        };
        if at.len() < ALL.len() {
            world.isolate(2);
        }
        (_, last) = world.swap(&client, at, &last, number);
        world.pass(SECOND);
        if number % 3 == 2 {
            world.heal();
            world.pass_ms(600_000);
            assert_eq!(world.replica(2).kept().count(), 1);
        }
    }
}

/// Peers announce decisions that they then collect, so the replica never applies them. These
/// announcements must not use up the limited memory for them. Otherwise the replica would miss a
/// later swap, and a read would wait forever.
#[test]
fn catch_up_r42d_announcements_of_collected_decisions_free_their_memory() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let done = Tuple(vec!["done".into(), 1_u64.into()]);
    let decision = world.decision(&client.take_and_replace(&target, 0, done));
    let hash = world.hash(&decision.take);
    let (mut next, per_part) = (1, 512);
    for part in 0..129 {
        let seqs = 1_000 + part * per_part..1_000 + (part + 1) * per_part;
        let ids: Vec<_> = seqs.map(|seq| client.id_in("jobs", seq)).collect();
        for peer in [1, 2] {
            let items = (next..)
                .zip(&ids)
                .map(|(number, id)| (number, id.clone(), hash));
            world.peer(peer, 0, applied(next - 1, items.collect()));
        }
        for peer in [1, 2] {
            for id in &ids {
                world.peer(peer, 0, collected(id));
            }
        }
        next += per_part;
        world.wire.clear();
    }
    for peer in [1, 2] {
        let items = vec![(next, target.id.clone(), hash)];
        world.peer(peer, 0, applied(next - 1, items));
    }
    world.decide(&[0], &decision);
    let answer = world.ask(&client, 0, read(any("task"), ReadMode::Rdp));
    let is_answered = matches!(answer, Some(ReplyBody::Found { .. }));
    assert!(is_answered, "{answer:?}");
}

/// A replica that is behind receives split first votes and a prepared certificate for version 1 of
/// an entry. Then it removes this version without its decision, which others have collected. A take
/// request of version 1 that arrives late must not make it log anything about that version: the
/// replica could not restart from such a log.
#[test]
fn catch_up_r45_version_removed_without_decision_is_not_voted_on() {
    let (mut world, client, first) = World::with_entry(&[0]);
    let decision = world.decision(&client.take_and_replace(&first, 0, task(2)));
    let second = world.replacement_of(&decision);
    let takes = [3, 4, 5].map(|number| client.take_and_replace(&second, number, task(number)));
    let decision = world.decision(&takes[0]);
    let third = world.replacement_of(&decision);
    for (by, take) in (1..).zip(&takes) {
        world.votes(&[by], 0, VoteKind::First, 0, take);
    }
    world.votes(&[1, 2, 3], 0, VoteKind::Prepare, 1, &takes[0]);
    world.pass_ms(60);
    for by in [1, 2] {
        let id = first.id.clone();
        world.peer(by, 0, PeerMessage::Collected { id, until: 2 });
    }
    world.receive_decision(&client.take(&third, 9));
    assert!(
        world.is_removed(&client, 0, &second.id),
        "removed without its decision"
    );
    let late = FetchReply::Take(takes[0].clone());
    world.peer(3, 0, PeerMessage::FetchReply(late));
    assert_eq!(world.ballot(0, &second.id), Ballot::ZERO);
    world.restart(0);
}
