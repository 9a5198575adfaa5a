//! Tests of limits and rights: which requests are refused, and what gives room again.

use bts_core::ids::{Ballot, RequestId, Session, TakeNumber};
use bts_core::limits::{CONTENT_OVERHEAD_BYTES, WAITER_OVERHEAD_BYTES};
use bts_core::message::{ClientBody, ClientRequest, PeerMessage, ReadMode, Refused, ReplyBody};
use bts_core::replica::{Input, Limits};
use bts_core::tuple::{Field, Tuple};

use crate::anti_entropy::{counter, is_held};
use crate::promises::promised;
use crate::signed_messages::{Client, any, bare, promise_of, read, task};
use crate::support::{BALLOT_TIMEOUT, Plan, World};

/// Slightly more than a small entry counts for its writer.
pub(crate) const ENTRY_BYTES: u64 = CONTENT_OVERHEAD_BYTES as u64 + 30;

fn limited() -> (World, Client) {
    let mut world = World::new(Plan {
        real: vec![0],
        limits: Limits {
            open_votes_per_client: 2,
            waiting_bytes_per_client: 2 * (WAITER_OVERHEAD_BYTES + 100),
            stored_bytes_per_client: 5 * ENTRY_BYTES,
            ..Limits::default()
        },
        ..Plan::default()
    });
    let client = world.client(1);
    (world, client)
}

fn is_limit(answer: &Option<ReplyBody>) -> bool {
    matches!(answer, Some(ReplyBody::Refused(Refused::Limit(_))))
}

#[test]
fn limits_open_votes_until_their_entries_are_taken() {
    let (mut world, client) = limited();
    let targets: Vec<_> = (1..=4)
        .map(|i| world.out(&client, i, task(i), &[0]))
        .collect();
    let vote = |world: &mut World, i: usize| {
        let take = client.take(&targets[i], i as u64);
        world.ask(&client, 0, ClientBody::Take(bare(&take)))
    };
    for i in [0, 1] {
        assert!(matches!(vote(&mut world, i), Some(ReplyBody::Voted)));
    }
    assert!(is_limit(&vote(&mut world, 2)));
    assert!(
        matches!(vote(&mut world, 0), Some(ReplyBody::Voted)),
        "repeated"
    );
    let decision = world.decision(&client.take(&targets[0], 9));
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert!(matches!(vote(&mut world, 2), Some(ReplyBody::Voted)));
    assert!(is_limit(&vote(&mut world, 3)));
    let decision = world.decision(&client.take(&targets[1], 1));
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert!(matches!(vote(&mut world, 3), Some(ReplyBody::Voted)));
}

/// C6: a client that has reached its limit of open votes cannot start recoveries through faulty replicas instead. The promises of
/// each replica that name its take requests are limited too. The end of an instance gives room again.
#[test]
fn limits_c6_recoveries_of_one_client_are_limited() {
    let (mut world, client) = limited();
    let targets: Vec<_> = (0..3)
        .map(|seq| world.out(&client, seq, task(seq), &[0]))
        .collect();
    let take = |i: usize| client.take(&targets[i], i as u64);
    let promised = |world: &mut World, i: usize| {
        for peer in [2, 3] {
            let promise = promise_of(&targets[i].id, 1, &[world.hash(&take(i))]);
            let promise = world.keys.promise(peer, &promise);
            let takes = vec![take(i)];
            world.peer(peer, 0, PeerMessage::Promise { promise, takes });
        }
        world.ballot(0, &targets[i].id)
    };
    assert_eq!(promised(&mut world, 0), Ballot(1), "f+1 are followed");
    assert_eq!(promised(&mut world, 1), Ballot(1));
    assert_eq!(promised(&mut world, 2), Ballot(0), "one too many");
    let decision = world.decision(&take(0));
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_eq!(promised(&mut world, 2), Ballot(1));
}

#[test]
fn limits_refused_take_opens_no_instance() {
    let (mut world, client) = limited();
    let targets: Vec<_> = (1..=3)
        .map(|i| world.out(&client, i, task(i), &[0]))
        .collect();
    for target in &targets {
        world.ask(&client, 0, ClientBody::Take(bare(&client.take(target, 1))));
    }
    world.pass(BALLOT_TIMEOUT.times(2));
    assert_eq!(world.ballot(0, &targets[2].id), Ballot(0));
}

#[test]
fn limits_of_contents_is_refused() {
    let (mut world, client) = limited();
    (1..=5).for_each(|i| drop(world.out(&client, i, task(i), &[0])));
    let entry = client.entry(6, task(6));
    assert!(is_limit(&world.ask(
        &client,
        0,
        ClientBody::Out {
            entry: entry.clone()
        }
    )));
    let back = world.target(entry).write_back();
    let answer = world.ask(&client, 0, back);
    assert_eq!(answer, Some(ReplyBody::Ack), "B7, G8");
}

#[test]
fn limits_of_waiters_is_refused() {
    let (mut world, client) = limited();
    for _ in 0..2 {
        let answer = world.ask(&client, 0, read(any("task"), ReadMode::In));
        assert!(!is_limit(&answer), "{answer:?}");
    }
    let answer = world.ask(&client, 0, read(any("task"), ReadMode::Rd));
    assert!(is_limit(&answer), "refused, never empty: {answer:?}");
}

/// If a writer signs too many contents for one id, its `out` is refused. But replicas store what a reader writes back. Otherwise
/// each replica could hold other contents, and clients could return neither the entry nor None.
#[test]
fn limits_a2_excess_contents_are_refused_from_the_writer_but_not_from_readers() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    let entry = |number| client.entry(1, task(number));
    for number in 0..bts_core::limits::CONTENTS_PER_ID_MAX as u64 {
        let entry = entry(number);
        assert_eq!(
            world.ask(&client, 0, ClientBody::Out { entry }),
            Some(ReplyBody::Ack)
        );
    }
    let answer = world.ask(&client, 0, ClientBody::Out { entry: entry(90) });
    assert!(
        matches!(answer, Some(ReplyBody::Refused(Refused::Limit(_)))),
        "{answer:?}"
    );
    let target = world.target(entry(90));
    let answer = world.ask(&client, 0, target.write_back());
    assert_eq!(answer, Some(ReplyBody::Ack));
    assert!(is_held(&mut world, &client, 0, &target));
}

/// B5: the writer has reached its limit here, but another replica stored this entry before. A reader can write it back. Otherwise
/// the reader could return neither the entry nor None.
#[test]
fn limits_b5_write_back_is_not_refused() {
    let (mut world, writer) = limited();
    for i in 1..=5 {
        world.out(&writer, i, task(i), &[0]);
    }
    let elsewhere = writer.entry(6, task(6));
    let out = ClientBody::Out {
        entry: elsewhere.clone(),
    };
    assert!(is_limit(&world.ask(&writer, 0, out)));
    let reader = world.client(2);
    let back = world.target(elsewhere.clone()).write_back();
    let answer = world.ask(&reader, 0, back);
    assert_eq!(answer, Some(ReplyBody::Ack));
    let target = world.target(elsewhere);
    assert!(is_held(&mut world, &reader, 0, &target));
}

/// C3: a process that settles its take requests does not settle those of other processes with its key.
#[test]
fn limits_c3_sessions_of_one_key_settle_separately() {
    let (mut world, one) = limited();
    let mut other = world.client(1);
    other.at.session = Session(99);
    world.step(0, Input::ClientConnected(other.at));
    let target = world.out(&one, 1, task(1), &[0]);
    let message = ClientRequest {
        request: RequestId(1 << 40),
        settled_below: TakeNumber(1_000_000),
        body: ClientBody::Inspect,
    };
    world.step(0, Input::Client(other.at, message));
    let take = one.take(&target, 3);
    let answer = world.ask(&one, 0, ClientBody::Take(bare(&take)));
    assert!(matches!(answer, Some(ReplyBody::Voted)), "{answer:?}");
    let decision = world.decision(&take);
    world.peer(1, 0, PeerMessage::Decide(decision));
    let answer = world.ask(&one, 0, ClientBody::Take(bare(&take)));
    assert_eq!(answer, Some(ReplyBody::Won));
    let answer = world.ask(&other, 0, ClientBody::Take(bare(&take)));
    assert!(
        !matches!(answer, Some(ReplyBody::Voted)),
        "a Take of another session gets no vote here: {answer:?}"
    );
}

/// A faulty peer sends promises with long take requests of a malicious client. They count up to a limit of bytes, and the end of an
/// instance gives room again.
#[test]
fn limits_h9_bytes_of_takes_in_promises() {
    let mut world = World::new(Plan {
        real: vec![0],
        limits: Limits {
            promised_bytes_per_replica: 1500,
            ..Limits::default()
        },
        ..Plan::default()
    });
    let client = world.client(1);
    let long: Tuple = [Field::Bytes(vec![7; 1000])].into_iter().collect();
    let targets = [1, 2].map(|seq| world.out(&client, seq, task(seq), &[0]));
    let takes = [0, 1].map(|i| client.take_and_replace(&targets[i], i as u64, long.clone()));
    let promise = |world: &mut World, i: usize| {
        let said = promise_of(&targets[i].id, 1, &[world.hash(&takes[i])]);
        let message = promised(world, 3, &said, &[&takes[i]]);
        world.peer(3, 0, message);
        counter(world, &client, 0, "promise over the limit").unwrap_or(0)
    };
    assert_eq!(promise(&mut world, 0), 0);
    assert_eq!(promise(&mut world, 1), 1);
    let decision = world.decision(&takes[0]);
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_eq!(promise(&mut world, 1), 1, "there is room again");
}
