//! Tests of anti-entropy. A replica gets all entries and decisions that it lacks from its
//! peers, and nothing else. A faulty peer can neither keep it busy nor deceive it.

use bts_core::content::Content;
use bts_core::counters;
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::Digest;
use bts_core::ids::{ContentHash, ReplicaId, VersionId};
use bts_core::limits::RANGE_CONTENTS_MAX;
use bts_core::message::{
    FetchReply, FetchTarget, PeerMessage, RangeContents, RangeDigest, ReplyBody,
};
use bts_core::replica::Input;
use bts_core::time::Span;
use bts_core::tuple::{Field, Tuple};

use crate::catch_up::progress;
use crate::signed_messages::task;
use crate::support::World;

/// Time for a pass over a few entries with every peer.
pub(crate) const PASS_TIME: Span = Span::from_millis(5_000);

/// Returns how many messages `pick` selects, and their bytes.
fn traffic(world: &World, pick: impl Fn(&PeerMessage) -> bool) -> (usize, usize) {
    let picked = world.wire.iter().filter(|(_, _, message)| pick(message));
    picked.fold((0, 0), |(count, bytes), (_, _, message)| {
        (count + 1, bytes + bts_core::codec::encode(message).len())
    })
}

fn is_range_message(message: &PeerMessage) -> bool {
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

impl World {
    /// Lets a peer list these entries in a new pass, and send them whether the replica asks or not.
    pub(crate) fn send_copies(
        &mut self,
        from: u16,
        to: u16,
        entries: impl IntoIterator<Item = SignedBytes>,
    ) {
        let with_item = |entry: SignedBytes| {
            let target = self.target(entry.clone());
            ((target.id, target.hash), entry)
        };
        let entries: std::collections::BTreeMap<_, _> =
            entries.into_iter().map(with_item).collect();
        self.step(to, Input::PeerConnected(ReplicaId(from), 0));
        self.pass_ms(50);
        self.peer(from, to, list_of_all(entries.keys().cloned().collect()));
        for ((id, _), entry) in entries {
            let reply = FetchReply::Content(id, Content::Signed(entry));
            self.peer(from, to, PeerMessage::FetchReply(reply));
        }
    }
}

/// A replica has missed an `out`. It gets the entry although no client reads or takes it, and no
/// replica reconnects.
#[test]
fn anti_entropy_r66_missed_entry_is_fetched() {
    let mut world = World::of_four();
    world.pass(PASS_TIME);
    let client = world.client(1);
    let target = world.out(&client, 1, task(1), &[0, 1, 2]);
    world.pass(PASS_TIME);
    assert!(world.is_held(&client, 3, &target));
    let fetched = world.counter(&client, 3, counters::FETCHED_BY_ANTI_ENTROPY);
    assert_eq!(fetched, Some(1));
}

/// Two replicas store different contents during a partition. If the counters are equal, the
/// contents have one id.
#[test]
fn anti_entropy_r66_both_replicas_fetch_what_they_lack() {
    for other_seq in [2, 1] {
        let (mut world, client) = World::with_client(&[0, 1]);
        world.isolate(0);
        let one = world.out(&client, 1, task(1), &[0]);
        let other = world.out(&client, other_seq, task(2), &[1]);
        assert_eq!(one.id == other.id, other_seq == 1);
        world.heal();
        world.pass_ms(1000);
        for target in [&one, &other] {
            assert!(world.is_held(&client, 0, target));
            assert!(world.is_held(&client, 1, target));
        }
    }
}

/// A replica does not fetch an entry again that it has removed. A peer that still holds it learns
/// that it was removed.
#[test]
fn anti_entropy_r66_removed_entry_is_not_fetched_again() {
    let (mut world, client, target) = World::with_entry(&[0, 1]);
    world.isolate(0);
    let decision = world.decision(&client.take(&target, 1));
    world.peer(2, 1, PeerMessage::Decide(decision));
    world.heal();
    let before = world.wire.len();
    world.pass(PASS_TIME);
    assert!(world.is_removed(&client, 0, &target.id));
    assert!(!world.is_held(&client, 1, &target));
    let asked = world.wire[before..]
        .iter()
        .any(|m| is_fetch_of_content(&m.2));
    assert!(!asked, "a removed entry is not fetched");
}

#[test]
fn anti_entropy_c5_all_missed_swaps_are_fetched() {
    let (mut world, client) = World::with_client(&[0, 1]);
    world.isolate(0);
    let target = world.out(&client, 1, task(0), &[1]);
    let (decisions, left) = world.swap_chain(&client, &target, 3);
    for decision in &decisions {
        let message = PeerMessage::Decide(decision.clone());
        world.step(1, Input::Peer(ReplicaId(2), message));
    }
    world.deliver();
    world.heal();
    world.pass(PASS_TIME);
    assert!(world.is_held(&client, 0, &left));
    assert!(world.is_removed(&client, 0, &target.id));
}

#[test]
fn anti_entropy_r66_an_empty_replica_catches_up() {
    let (mut world, client) = World::with_client(&[0, 1]);
    world.isolate(0);
    let entries = if cfg!(debug_assertions) {
        3_000
    } else {
        10_000
    };
    let targets = world.out_tasks(&client, 0..entries, &[1]);
    world.wire.clear();
    world.heal();
    world.pass_ms(2_000);
    let missing = targets
        .iter()
        .filter(|t| !world.is_held(&client, 0, t))
        .count();
    assert_eq!(missing, 0);
    let compared = world.sent(is_range_message);
    let fetched = world.sent(is_fetch_of_content);
    let questions = world.sent(|m| matches!(m, PeerMessage::Fetch(FetchTarget::Decision(_))));
    assert_eq!(fetched as u64, entries, "each is fetched once");
    assert!(compared < 100 && questions < 400, "{compared} {questions}");
    assert!(progress(&mut world, &client, 0, 1).is_caught_up);
}

/// If two replicas differ in 10 of 5000 entries, they exchange a few lists, and only the contents
/// that are missing.
#[test]
fn anti_entropy_r66_only_differences_are_transferred() {
    let (mut world, client) = World::with_client(&[0, 1]);
    world.out_tasks(&client, 0..5_000, &[0, 1]);
    world.isolate(0);
    let missed: Vec<_> = (0..10)
        .map(|seq| world.out(&client, 100_000 + seq, task(seq), &[1]))
        .collect();
    world.wire.clear();
    world.heal();
    world.pass_ms(900);
    for target in &missed {
        assert!(world.is_held(&client, 0, target));
    }
    let (compared, bytes) = traffic(&world, is_range_message);
    assert!(
        compared <= 2 * 2 * 6 && bytes < 250_000,
        "{compared} {bytes}"
    );
    assert_eq!(world.sent(is_fetch_of_content), missed.len());
}

fn invented(id: &VersionId, count: u64) -> Vec<(VersionId, ContentHash)> {
    let lie = |version: u64| (id.at(version), ContentHash(Digest([9; 32])));
    (1..=count).map(lie).collect()
}

/// A faulty peer keeps listing entries that no replica can send. The replica asks for a limited
/// number of them, and then compares only one range with this peer every few seconds.
#[test]
fn anti_entropy_peer_that_lists_invented_entries_is_asked_rarely() {
    let (mut world, _, target) = World::with_entry(&[0]);
    let list = invented(&target.id, RANGE_CONTENTS_MAX as u64);
    let mut seen = 0;
    let mut false_lists = 0;
    for _ in 0..600 {
        world.pass_ms(100);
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
            false_lists += usize::from(matches!(answer, PeerMessage::RangeContents(_)));
            world.peer(1, 0, answer);
        }
    }
    let asked = world.sent(is_fetch_of_content);
    assert!(false_lists < 40, "{false_lists} lists in a minute");
    assert!(asked < 40 * 33, "{asked}");
}

/// The replica ignores answers about another range than it asked for, answers that would make it
/// ask forever, and lists that are out of order.
#[test]
fn anti_entropy_unrequested_answers_are_ignored() {
    let (mut world, client, target) = World::with_entry(&[0]);
    world.pass_ms(100);
    let asked = world
        .wire
        .iter()
        .find_map(|(_, to, message)| match message {
            PeerMessage::RangeDigest(asked) if *to == 1 => Some(asked.clone()),
            _ => None,
        });
    let asked = asked.expect("a pass begins");
    assert_eq!((asked.from.as_ref(), asked.to.as_ref()), (None, None));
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
    assert_eq!(world.sent(is_fetch_of_content), 0);
    let ignored = world.counter(&client, 0, "anti-entropy: not what was asked");
    assert_eq!(ignored, Some(4));
}

/// The replica ignores a content that it has not requested from this peer, and does not store a
/// forged one.
#[test]
fn anti_entropy_r66_forged_or_unrequested_contents_are_ignored() {
    let (mut world, client) = World::with_client(&[0]);
    world.pass_ms(100);
    let target = world.target(client.entry(1, task(1)));
    let reply = |content| PeerMessage::FetchReply(FetchReply::Content(target.id.clone(), content));
    world.peer(1, 0, reply(target.content.clone()));
    assert!(!world.is_held(&client, 0, &target), "not asked for");
    world.peer(1, 0, list_of_all(vec![(target.id.clone(), target.hash)]));
    let Content::Signed(mut forged) = target.content.clone() else {
        panic!("a written entry");
    };
    *forged.payload.last_mut().expect("bytes") ^= 1;
    world.peer(1, 0, reply(Content::Signed(forged)));
    assert!(!world.is_held(&client, 0, &target), "forged");
    world.peer(1, 0, reply(target.content.clone()));
    assert!(world.is_held(&client, 0, &target));
}

#[test]
fn anti_entropy_digests_are_answered_at_a_bounded_rate() {
    let mut world = World::with_real(&[0]);
    let question = RangeDigest {
        from: None,
        to: None,
        digest: Digest([0; 32]),
    };
    for _ in 0..1000 {
        world.peer(1, 0, PeerMessage::RangeDigest(question.clone()));
    }
    let answers = |world: &World| world.sent(|m| matches!(m, PeerMessage::RangeContents(_)));
    assert!(answers(&world) < 100, "{}", answers(&world));
    world.peer(2, 0, PeerMessage::RangeDigest(question));
    let to_other = |m: &&(u16, u16, PeerMessage)| m.1 == 2 && is_range_message(&m.2);
    let answers = world.wire.iter().filter(to_other);
    assert_eq!(answers.count(), 1, "each peer has its own limit");
}

/// If a peer lists nothing, the replica asks whether a few of its entries were removed, not about
/// all of them.
#[test]
fn anti_entropy_r66_peer_without_entries_is_asked_about_few() {
    let (mut world, client) = World::with_client(&[0]);
    world.out_tasks(&client, 0..500, &[0]);
    world.pass_ms(100);
    world.peer(1, 0, list_of_all(Vec::new()));
    world.pass_ms(5_000);
    let asks_for_decision =
        |m: &PeerMessage| matches!(m, PeerMessage::Fetch(FetchTarget::Decision(_)));
    assert!((1..50).contains(&world.sent(asks_for_decision)));
}

/// A replica holds entries that were taken without its knowledge. It asks a peer that does not list
/// them, applies the decisions, and at once asks about more entries.
#[test]
fn anti_entropy_r66_missed_decisions_are_fetched() {
    let (mut world, client) = World::with_client(&[0]);
    let targets = world.out_tasks(&client, 0..200, &[0]);
    world.pass_ms(100);
    world.peer(1, 0, list_of_all(Vec::new()));
    let mut seen = world.wire.len();
    for _ in 0..20 {
        world.pass_ms(100);
        let new: Vec<_> = world.wire[seen..].to_vec();
        seen = world.wire.len();
        for (_, to, message) in new {
            let PeerMessage::Fetch(FetchTarget::Decision(id)) = message else {
                continue;
            };
            let number = targets.iter().position(|target| target.id == id);
            let number = number
                .filter(|_| to == 1)
                .expect("a request to s1 about a held entry");
            world.receive_decision(&client.take(&targets[number], number as u64));
        }
    }
    for target in &targets {
        assert!(world.is_removed(&client, 0, &target.id), "{}", target.id);
    }
}

/// Entries that exceed their writer's quota do not stop a replica from fetching entries of other
/// writers.
#[test]
fn anti_entropy_h5_entries_of_a_full_quota_do_not_block_others() {
    let mut world = World::with_limits(&[0, 1], |limits| limits.stored_bytes_per_client = 300_000);
    world.isolate(0);
    let mut clients = [world.client(1), world.client(2)];
    clients.sort_by_key(|client| client.at.key);
    let [malicious, correct] = &clients;
    let mut seq = 10_000;
    for tuple in [Tuple(vec![Field::Bytes(vec![7; 60_000])]), task(0)] {
        loop {
            seq += 1;
            let answer = world.write_back(malicious, malicious.entry(seq, tuple.clone()));
            if matches!(answer, Some(ReplyBody::Refused(_))) {
                break;
            }
        }
    }
    world.out_tasks(malicious, 0..200, &[1]);
    let target = world.out(correct, 1, task(1), &[1]);
    world.heal();
    world.pass_ms(60_000);
    assert!(world.is_held(correct, 0, &target));
}
