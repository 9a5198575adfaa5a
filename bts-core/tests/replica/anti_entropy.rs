//! Tests of anti-entropy. A replica gets all entries and decisions that it lacks from its peers, and nothing else. A peer
//! can neither keep it busy nor make it believe anything.

use bts_core::content::{Content, Decision};
use bts_core::counters;
use bts_core::hash::Digest;
use bts_core::ids::{ContentHash, ReplicaId, VersionId};
use bts_core::limits::RANGE_CONTENTS_MAX;
use bts_core::message::{
    FetchReply, FetchTarget, PeerMessage, RangeContents, RangeDigest, ReplyBody,
};
use bts_core::replica::{Input, Limits};
use bts_core::time::Span;
use bts_core::tuple::{Field, Tuple};

use crate::missed::comparing;
use crate::signed_messages::{Client, Target, task};
use crate::support::{Plan, World};

/// Time for a pass over a few entries with every peer.
pub(crate) const PASS_TIME: Span = Span::from_millis(5_000);

pub(crate) fn is_held(world: &mut World, client: &Client, at: u16, target: &Target) -> bool {
    let answer = world.ask(client, at, target.fetch());
    matches!(answer, Some(ReplyBody::FetchReply { .. }))
}

/// Returns how many messages `pick` selects, and their bytes.
pub(crate) fn traffic(world: &World, pick: impl Fn(&PeerMessage) -> bool) -> (usize, usize) {
    let picked = world.wire.iter().filter(|(_, _, message)| pick(message));
    picked.fold((0, 0), |(count, bytes), (_, _, message)| {
        (count + 1, bytes + bts_core::codec::encode(message).len())
    })
}

pub(crate) fn is_compare(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::RangeDigest(_) | PeerMessage::RangeContents(_)
    )
}

pub(crate) fn is_fetch_of_content(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Fetch(FetchTarget::Content(..)))
}

/// Returns the answer of a peer that lists everything it holds.
pub(crate) fn list_of_all(items: Vec<(VersionId, ContentHash)>) -> PeerMessage {
    PeerMessage::RangeContents(RangeContents {
        from: None,
        upto: None,
        items: Some(items),
    })
}

/// Returns `length` successive swaps of an entry, and the last tuple.
pub(crate) fn line(
    world: &World,
    client: &Client,
    target: &Target,
    length: u64,
) -> (Vec<Decision>, Target) {
    let mut target = target.clone();
    let mut decisions = Vec::new();
    for number in 1..=length {
        let take = client.take_and_replace(&target, number, task(number));
        let decision = world.decision(&take);
        target = world.replacement_of(&decision);
        decisions.push(decision);
    }
    (decisions, target)
}

pub(crate) fn counter(world: &mut World, client: &Client, at: u16, name: &str) -> Option<u64> {
    let report = world.report(client, at);
    let found = report.counters.iter().find(|(known, _)| known == name);
    found.map(|(_, count)| *count)
}

/// A replica has missed an `out`. It gets the entry although no client reads or takes it, and no replica reconnects.
#[test]
fn anti_entropy_r66_missed_entry_is_fetched() {
    let mut world = World::of_four();
    world.pass(PASS_TIME);
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0, 1, 2]);
    world.pass(PASS_TIME);
    assert!(is_held(&mut world, &client, 3, &target));
    let fetched = counter(&mut world, &client, 3, counters::FETCHED_BY_ANTI_ENTROPY);
    assert_eq!(fetched, Some(1));
}

/// Writes an entry at each of two replicas that are not connected, with these numbers, and then connects them.
fn met_after_writing_apart(numbers: [u64; 2]) -> (World, Client, Target, Target) {
    let mut world = World::with_real(&[0, 1]);
    world.isolate(0);
    let client = world.client(1);
    let one = world.out(&client, numbers[0], task(1), &[0]);
    let other = world.out(&client, numbers[1], task(2), &[1]);
    world.heal();
    world.pass(Span::from_millis(1000));
    (world, client, one, other)
}

#[test]
fn anti_entropy_r66_both_replicas_fetch_what_they_lack() {
    let (mut world, client, one, other) = met_after_writing_apart([1, 2]);
    assert!(is_held(&mut world, &client, 0, &other));
    assert!(is_held(&mut world, &client, 1, &one));
}

/// The writer has signed two contents with one id. Each replica gets the content that it lacks.
#[test]
fn anti_entropy_r66_several_contents_of_one_id_are_compared() {
    let (mut world, client, one, other) = met_after_writing_apart([1, 1]);
    assert_eq!(one.id, other.id);
    for target in [&one, &other] {
        assert!(is_held(&mut world, &client, 0, target));
        assert!(is_held(&mut world, &client, 1, target));
    }
}

/// A replica does not fetch an entry again that it has removed. A peer that still holds it learns that it was removed.
#[test]
fn anti_entropy_r66_removed_entry_is_not_fetched_again() {
    let (mut world, client, target) = World::with_entry(&[0, 1]);
    world.isolate(0);
    let decision = world.decision(&client.take(&target, 1));
    world.step(1, Input::Peer(ReplicaId(2), PeerMessage::Decide(decision)));
    world.pump();
    world.heal();
    let before = world.wire.len();
    world.pass(PASS_TIME);
    assert!(world.is_removed(&client, 0, &target.id));
    assert!(!is_held(&mut world, &client, 1, &target));
    let asked = world.wire[before..]
        .iter()
        .any(|m| is_fetch_of_content(&m.2));
    assert!(!asked, "a removed entry is not fetched");
}

#[test]
fn anti_entropy_c5_all_missed_swaps_are_fetched() {
    let mut world = World::with_real(&[0, 1]);
    world.isolate(0);
    let client = world.client(1);
    let target = world.out(&client, 1, task(0), &[1]);
    let (decisions, left) = line(&world, &client, &target, 3);
    for decision in &decisions {
        let message = PeerMessage::Decide(decision.clone());
        world.step(1, Input::Peer(ReplicaId(2), message));
    }
    world.pump();
    world.heal();
    world.pass(PASS_TIME);
    assert!(is_held(&mut world, &client, 0, &left));
    assert!(world.is_removed(&client, 0, &target.id));
}

#[test]
fn anti_entropy_r66_an_empty_replica_catches_up() {
    let mut world = World::with_real(&[0, 1]);
    world.isolate(0);
    let client = world.client(1);
    let entries = 10_000;
    let targets: Vec<_> = (0..entries)
        .map(|seq| world.out(&client, seq, task(seq), &[1]))
        .collect();
    world.wire.clear();
    world.heal();
    world.pass(Span::from_millis(2_000));
    let missing = targets
        .iter()
        .filter(|t| !is_held(&mut world, &client, 0, t))
        .count();
    assert_eq!(missing, 0);
    let (compared, bytes) = traffic(&world, is_compare);
    let (fetched, _) = traffic(&world, is_fetch_of_content);
    let (_, given) = traffic(&world, |m| matches!(m, PeerMessage::FetchReply(_)));
    let (questions, _) = traffic(&world, |m| {
        matches!(m, PeerMessage::Fetch(FetchTarget::Decision(_)))
    });
    println!(
        "{entries} entries: {compared} messages of {bytes} bytes to compare, {fetched} fetches, \
         {given} bytes given, {questions} questions"
    );
    assert_eq!(fetched as u64, entries, "each is fetched once");
    assert!(compared < 100 && questions < 400, "{compared} {questions}");
    assert!(comparing(&mut world, &client, 0, 1).is_caught_up);
}

/// If two replicas differ in 10 of 5000 entries, they exchange a few lists, and only the contents that are missing.
#[test]
fn anti_entropy_r66_only_differences_are_transferred() {
    let mut world = World::with_real(&[0, 1]);
    let client = world.client(1);
    for seq in 0..5_000 {
        world.out(&client, seq, task(seq), &[0, 1]);
    }
    world.isolate(0);
    let missed: Vec<_> = (0..10)
        .map(|seq| world.out(&client, 100_000 + seq, task(seq), &[1]))
        .collect();
    world.wire.clear();
    world.heal();
    world.pass(Span::from_millis(900));
    for target in &missed {
        assert!(is_held(&mut world, &client, 0, target));
    }
    let (compared, bytes) = traffic(&world, is_compare);
    println!("5000 entries, 10 missed: {compared} messages of {bytes} bytes");
    assert!(
        compared <= 2 * 2 * 6 && bytes < 250_000,
        "{compared} {bytes}"
    );
    assert_eq!(traffic(&world, is_fetch_of_content).0, missed.len());
}

fn invented(id: &VersionId, count: u64) -> Vec<(VersionId, ContentHash)> {
    let lie = |version: u64| (id.at(version), ContentHash(Digest([9; 32])));
    (1..=count).map(lie).collect()
}

/// A faulty peer keeps listing entries that no replica can give. The replica asks for a limited number of them, and then compares
/// only one range with this peer every few seconds.
#[test]
fn anti_entropy_c6_peer_that_lists_invented_entries_is_asked_rarely() {
    let (mut world, _, target) = World::with_entry(&[0]);
    let list = invented(&target.id, RANGE_CONTENTS_MAX as u64);
    let mut seen = 0;
    let mut lies = 0;
    for _ in 0..600 {
        world.pass(Span::from_millis(100));
        let new: Vec<_> = world.wire[seen..].to_vec();
        seen = world.wire.len();
        for (_, to, message) in new {
            let answer = match message {
                PeerMessage::RangeDigest(asked) if to == 1 => {
                    PeerMessage::RangeContents(RangeContents {
                        from: asked.from,
                        upto: asked.to,
                        items: Some(list.clone()),
                    })
                }
                PeerMessage::Fetch(key) if to == 1 => PeerMessage::NotHeld(key),
                _ => continue,
            };
            lies += usize::from(matches!(answer, PeerMessage::RangeContents(_)));
            world.peer(1, 0, answer);
        }
    }
    let (asked, _) = traffic(&world, is_fetch_of_content);
    assert!(lies < 40, "a range every three seconds: {lies}");
    assert!(asked < 40 * 33, "{asked}");
}

/// The replica ignores answers about another range than it asked for, answers that would make it ask forever, and lists that are
/// out of order.
#[test]
fn anti_entropy_c6_unrequested_answers_are_ignored() {
    let (mut world, client, target) = World::with_entry(&[0]);
    world.pass(Span::from_millis(100));
    let asked = world
        .wire
        .iter()
        .find_map(|(_, to, message)| match message {
            PeerMessage::RangeDigest(asked) if *to == 1 => Some(asked.clone()),
            _ => None,
        });
    let asked = asked.expect("a pass begins");
    assert_eq!(
        (asked.from.as_ref(), asked.to.as_ref(), asked.count),
        (None, None, 1)
    );
    let list = invented(&target.id, 3);
    let backwards: Vec<_> = list.iter().rev().cloned().collect();
    let last = list.last().map(|(id, _)| id.clone());
    let answers = [
        (Some(target.id), None, Some(list.clone())),
        (None, last.clone(), Some(list)),
        (None, last, None),
        (None, None, Some(backwards)),
    ];
    for (from, upto, items) in answers {
        let answer = RangeContents { from, upto, items };
        world.peer(1, 0, PeerMessage::RangeContents(answer));
    }
    assert_eq!(traffic(&world, is_fetch_of_content).0, 0);
    let ignored = counter(&mut world, &client, 0, "anti-entropy: not what was asked");
    assert_eq!(ignored, Some(4));
}

/// The replica ignores a content that it has not requested from this peer, and does not store a forged one.
#[test]
fn anti_entropy_r66_forged_or_unrequested_contents_are_ignored() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    world.pass(Span::from_millis(100));
    let target = world.target(client.entry(1, task(1)));
    let given = |content| PeerMessage::FetchReply(FetchReply::Content(target.id.clone(), content));
    world.peer(1, 0, given(target.content.clone()));
    assert!(!is_held(&mut world, &client, 0, &target), "not asked for");
    world.peer(1, 0, list_of_all(vec![(target.id.clone(), target.hash)]));
    let Content::Signed(mut forged) = target.content.clone() else {
        panic!("a written entry");
    };
    *forged.payload.last_mut().expect("bytes") ^= 1;
    world.peer(1, 0, given(Content::Signed(forged)));
    assert!(!is_held(&mut world, &client, 0, &target), "forged");
    world.peer(1, 0, given(target.content.clone()));
    assert!(is_held(&mut world, &client, 0, &target));
}

#[test]
fn anti_entropy_c6_questions_are_answered_at_a_bounded_rate() {
    let mut world = World::with_real(&[0]);
    let question = RangeDigest {
        from: None,
        to: None,
        count: 7,
        digest: Digest([0; 32]),
    };
    for _ in 0..1000 {
        world.peer(1, 0, PeerMessage::RangeDigest(question.clone()));
    }
    let answers = |world: &World| traffic(world, |m| matches!(m, PeerMessage::RangeContents(_))).0;
    assert!(answers(&world) < 100, "{}", answers(&world));
    world.peer(2, 0, PeerMessage::RangeDigest(question));
    let to_other = |m: &&(u16, u16, PeerMessage)| m.1 == 2 && is_compare(&m.2);
    assert_eq!(
        world.wire.iter().filter(to_other).count(),
        1,
        "another peer"
    );
}

/// If a peer lists nothing, the replica asks whether a few of its entries were removed, not about all of them.
#[test]
fn anti_entropy_r66_peer_without_entries_is_asked_about_few() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    for seq in 0..500 {
        world.out(&client, seq, task(seq), &[0]);
    }
    world.pass(Span::from_millis(100));
    world.peer(1, 0, list_of_all(Vec::new()));
    world.pass(Span::from_millis(5_000));
    let is_doubt = |m: &PeerMessage| matches!(m, PeerMessage::Fetch(FetchTarget::Decision(_)));
    assert!((1..50).contains(&traffic(&world, is_doubt).0));
}

/// A replica holds entries that were taken without its knowledge. It asks a peer that does not list them, applies the decisions,
/// and at once asks about more entries.
#[test]
fn anti_entropy_r66_missed_decisions_are_fetched() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    let targets: Vec<_> = (0..200)
        .map(|seq| world.out(&client, seq, task(seq), &[0]))
        .collect();
    world.pass(Span::from_millis(100));
    world.peer(1, 0, list_of_all(Vec::new()));
    let mut seen = world.wire.len();
    for _ in 0..20 {
        world.pass(Span::from_millis(100));
        let new: Vec<_> = world.wire[seen..].to_vec();
        seen = world.wire.len();
        for (_, to, message) in new {
            let PeerMessage::Fetch(FetchTarget::Decision(id)) = message else {
                continue;
            };
            let number = targets.iter().position(|target| target.id == id);
            let number = number
                .filter(|_| to == 1)
                .expect("ours, asked of that peer");
            let decision = world.decision(&client.take(&targets[number], number as u64));
            world.peer(1, 0, PeerMessage::Decide(decision));
        }
    }
    for target in &targets {
        assert!(world.is_removed(&client, 0, &target.id), "{}", target.id);
    }
}

/// Entries for which their writer's quota has no room do not stop a replica from fetching entries of other writers.
#[test]
fn anti_entropy_h5_entries_of_a_full_quota_do_not_block_others() {
    let limits = Limits {
        stored_bytes_per_client: 300_000,
        ..Limits::default()
    };
    let mut world = World::new(Plan {
        real: vec![0, 1],
        limits,
        ..Plan::default()
    });
    world.isolate(0);
    let mut clients = [world.client(1), world.client(2)];
    clients.sort_by_key(|client| client.at.key);
    let [malicious, correct] = &clients;
    let mut seq = 10_000;
    for tuple in [Tuple(vec![Field::Bytes(vec![7; 60_000])]), task(0)] {
        loop {
            seq += 1;
            let target = world.target(malicious.entry(seq, tuple.clone()));
            let answer = world.ask(malicious, 0, target.write_back());
            if matches!(answer, Some(ReplyBody::Refused(_))) {
                break;
            }
        }
    }
    for seq in 0..200 {
        world.out(malicious, seq, task(seq), &[1]);
    }
    let target = world.out(correct, 1, task(1), &[1]);
    world.heal();
    world.pass(Span::from_millis(60_000));
    assert!(is_held(&mut world, correct, 0, &target));
}
