//! Tests of the answers to readers: the two rounds of None, reservations, offers and pushes.

use bts_core::consensus::certificate::VoteKind;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{AbsenceCheckId, RequestId, VersionId};
use bts_core::limits::ABSENCE_CHECKS_PER_SESSION_MAX;
use bts_core::message::{Candidate, ClientBody, PeerMessage, ReadMode, ReplyBody, Since};
use bts_core::replica::{Input, Limits};
use bts_core::tuple::Tuple;

use crate::signed_messages::{Client, Target, any, bare, read, task};
use crate::support::{Plan, RESERVATION, World};

fn alone() -> (World, Client) {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    (world, client)
}

/// Sends round 1 of a read, and returns the candidates and the absence check.
fn found(
    world: &mut World,
    client: &Client,
    at: u16,
    body: ClientBody,
) -> (Vec<Candidate>, Option<AbsenceCheckId>) {
    match world.ask(client, at, body) {
        Some(ReplyBody::Found { candidates, check }) => (candidates, check),
        other => panic!("{other:?}"),
    }
}

fn named(world: &mut World, client: &Client, mode: ReadMode) -> Vec<(VersionId, bool)> {
    let (candidates, _) = found(world, client, 0, read(any("task"), mode));
    let pair = |c: Candidate| (c.id, c.status.is_reserved);
    candidates.into_iter().map(pair).collect()
}

/// Sends round 2 of a read.
fn since(world: &mut World, client: &Client, at: u16, check: AbsenceCheckId) -> Since {
    let body = ClientBody::StillEmpty { check, nonce: 7 };
    match world.ask(client, at, body) {
        Some(ReplyBody::EmptySince {
            nonce: 7, since, ..
        }) => since,
        other => panic!("{other:?}"),
    }
}

fn pushes(world: &World, client: &Client) -> usize {
    let push = |(_, to, _, body): &&(u16, _, _, ReplyBody)| {
        *to == client.at && matches!(body, ReplyBody::NewMatch(_))
    };
    world.replies.iter().filter(push).count()
}

#[test]
fn reads_b3_absence_check_breaks_by_insertion() {
    let (mut world, client) = alone();
    let (_, check) = found(&mut world, &client, 0, read(any("task"), ReadMode::Rdp));
    let check = check.expect("empty");
    assert_eq!(since(&mut world, &client, 0, check), Since::Nothing);
    let target = world.out(&client, 1, task(1), &[0]);
    let decision = world.decision(&client.take(&target, 1));
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_eq!(
        since(&mut world, &client, 0, check),
        Since::MaybeMatched,
        "empty again is not empty ever since"
    );
}

#[test]
fn reads_b3_absence_check_breaks_however_the_entry_arrives() {
    let (mut world, client) = alone();
    let target = world.out(&client, 1, task(1), &[0]);
    for (kind, way) in ["a", "b", "c", "d"].into_iter().zip(0..) {
        let (_, check) = found(&mut world, &client, 0, read(any(kind), ReadMode::Rdp));
        let tuple = Tuple(vec![kind.into(), 1u64.into()]);
        let entry = client.entry(10 + way, tuple.clone());
        match way {
            0 => {
                let back = world.target(entry).write_back();
                world.ask(&client, 0, back);
            }
            1 => world.peer(1, 0, PeerMessage::Relay { entry }),
            2 => {
                let other = world.target(entry);
                let mut request = bare(&client.take(&other, 50));
                request.content = Some(other.content.clone());
                world.ask(&client, 0, ClientBody::Take(request));
            }
            _ => {
                let swap = client.take_and_replace(&target, 51, tuple);
                let decision = world.decision(&swap);
                world.peer(1, 0, PeerMessage::Decide(decision));
            }
        }
        let check = check.expect("empty");
        assert_eq!(
            since(&mut world, &client, 0, check),
            Since::MaybeMatched,
            "{kind}"
        );
    }
}

#[test]
fn reads_b3_absence_check_belongs_to_one_connection() {
    let (mut world, client) = alone();
    let other = world.client(2);
    let (_, check) = found(&mut world, &client, 0, read(any("task"), ReadMode::Rdp));
    let check = check.expect("empty");
    assert_eq!(since(&mut world, &other, 0, check), Since::UnknownCheck);
    world.step(0, Input::ClientGone(client.at));
    world.step(0, Input::ClientConnected(client.at));
    assert_eq!(since(&mut world, &client, 0, check), Since::UnknownCheck);
}

#[test]
fn reads_b3_oldest_absence_check_is_evicted() {
    let (mut world, client) = alone();
    let mut checks = Vec::new();
    for _ in 0..=ABSENCE_CHECKS_PER_SESSION_MAX {
        let (_, check) = found(&mut world, &client, 0, read(any("task"), ReadMode::Rdp));
        checks.push(check.expect("empty"));
    }
    assert_eq!(
        since(&mut world, &client, 0, checks[0]),
        Since::UnknownCheck
    );
    assert_eq!(since(&mut world, &client, 0, checks[1]), Since::Nothing);
}

/// an entry for which the replica has voted may be taken already, so it is not named. If nothing else matches, the
/// read is answered when the instance has ended, and the votes leave at once.
#[test]
fn reads_contested_entries_are_deferred() {
    let (mut world, client) = alone();
    let reader = world.client(2);
    let targets = [1, 2].map(|seq| world.out(&client, seq, task(seq), &[0]));
    let take = |world: &mut World, target: &Target| {
        let take = client.take(target, target.id.seq().0);
        world.ask(&client, 0, ClientBody::Take(bare(&take)));
        world.decision(&take)
    };
    let first = take(&mut world, &targets[0]);
    let seen = named(&mut world, &reader, ReadMode::Rdp);
    assert_eq!(seen, [(targets[1].id.clone(), false)]);
    assert_eq!(world.votes_of(0, VoteKind::First), [], "nobody waits");
    let second = take(&mut world, &targets[1]);
    let requests =
        [ReadMode::Rdp, ReadMode::Inp].map(|mode| deferred(&mut world, &reader, "task", mode));
    assert!(!world.votes_of(0, VoteKind::First).is_empty());
    world.decide(&[0], &first);
    for request in requests {
        assert_eq!(world.answer(0, &reader, request), None, "one is left");
    }
    world.decide(&[0], &second);
    for request in requests {
        let check = empty(&world, &reader, request);
        assert_eq!(since(&mut world, &reader, 0, check), Since::Nothing);
    }
}

/// R-4.2b: an acknowledgement of a write-back says that the replica has not voted. After a vote, the client is told when the
/// instance has ended.
#[test]
fn reads_write_back_of_a_contested_entry_is_deferred() {
    let (mut world, client) = alone();
    let target = world.out(&client, 1, task(1), &[0]);
    let answer = world.ask(&client, 0, target.write_back());
    assert_eq!(answer, Some(ReplyBody::Ack));
    let take = client.take(&target, 1);
    world.ask(&client, 0, ClientBody::Take(bare(&take)));
    let request = world.send(&client, 0, target.write_back());
    assert_eq!(world.answer(0, &client, request), None);
    let decision = world.decision(&take);
    world.decide(&[0], &decision);
    let removed = ReplyBody::Removed { id: target.id };
    assert_eq!(world.answer(0, &client, request), Some(removed));
}

/// Pages of a listing name contested entries too, and say so.
#[test]
fn reads_listing_names_contested_entries() {
    let (mut world, client) = alone();
    let targets = [1, 2].map(|seq| world.out(&client, seq, task(seq), &[0]));
    let take = client.take(&targets[0], 1);
    world.ask(&client, 0, ClientBody::Take(bare(&take)));
    let list = ClientBody::List {
        space: targets[0].id.space().clone(),
        template: any("task"),
        after: None,
    };
    let answer = world.ask(&client, 0, list);
    let Some(ReplyBody::Page { candidates, .. }) = answer else {
        panic!("{answer:?}");
    };
    assert_eq!(candidates.len(), 2);
    for candidate in candidates {
        let is_contested = candidate.id == targets[0].id;
        assert_eq!(candidate.status.is_contested, is_contested);
    }
}

fn swap_todo(world: &mut World, client: &Client, at: &[u16]) -> (Target, SignedBytes) {
    let target = world.out(client, 1, task(1), at);
    let done = Tuple(vec!["done".into(), 1u64.into()]);
    let swap = client.take_and_replace(&target, 1, done);
    (target, swap)
}

/// Begins a read that the replica defers.
fn deferred(world: &mut World, client: &Client, kind: &str, mode: ReadMode) -> RequestId {
    let request = world.send(client, 0, read(any(kind), mode));
    world.pump();
    assert_eq!(world.answer(0, client, request), None);
    request
}

/// Returns the absence check of a read that was answered once, with "empty".
fn empty(world: &World, client: &Client, request: RequestId) -> AbsenceCheckId {
    let answers = world.replies.iter();
    let answers = answers.filter(|(_, to, number, _)| (*to, *number) == (client.at, request));
    let answers: Vec<_> = answers.map(|(_, _, _, body)| body).collect();
    match answers[..] {
        [
            ReplyBody::Found {
                candidates,
                check: Some(check),
            },
        ] if candidates.is_empty() => *check,
        _ => panic!("{answers:?}"),
    }
}

/// A1, C4: a replica that has voted for a swap does not say "empty" for what the swap would put in place. Other replicas may
/// have applied the swap already.
#[test]
fn reads_c4_undecided_swap_delays_empty() {
    for swap_wins in [true, false] {
        let (mut world, client) = alone();
        let (target, swap) = swap_todo(&mut world, &client, &[0]);
        let (_, check) = found(&mut world, &client, 0, read(any("done"), ReadMode::Rdp));
        let check = check.expect("empty");
        world.ask(&client, 0, ClientBody::Take(bare(&swap)));
        let request = deferred(&mut world, &client, "done", ReadMode::Rdp);
        assert_eq!(since(&mut world, &client, 0, check), Since::MaybeMatched);
        let (others, check) = found(&mut world, &client, 0, read(any("other"), ReadMode::Rdp));
        assert!(
            others.is_empty() && check.is_some(),
            "the replacement is no match"
        );
        let (nothing_yet, check) = found(&mut world, &client, 0, read(any("done"), ReadMode::Rd));
        assert!(
            nothing_yet.is_empty() && check.is_none(),
            "a blocked read proves nothing, and waits for nothing"
        );
        let decision = match swap_wins {
            true => world.decision(&swap),
            false => world.decision(&client.take(&target, 2)),
        };
        world.decide(&[0], &decision);
        match (swap_wins, world.answer(0, &client, request)) {
            (true, Some(ReplyBody::Found { candidates, .. })) => assert_eq!(candidates.len(), 1),
            (true, other) => panic!("{other:?}"),
            (false, _) => drop(empty(&world, &client, request)),
        }
    }
}

/// B6: a replica names reserved entries last, but does not leave them out.
#[test]
fn reads_b6_reserved_entries_are_listed_last() {
    let (mut world, client) = alone();
    let other = world.client(2);
    for seq in [1, 2] {
        world.out(&client, seq, task(seq), &[0]);
    }
    let first = named(&mut world, &client, ReadMode::Inp);
    assert_eq!(
        first
            .iter()
            .map(|(_, reserved)| *reserved)
            .collect::<Vec<_>>(),
        [false, false]
    );
    let seen = named(&mut world, &other, ReadMode::Inp);
    assert_eq!(seen[1], (first[0].0.clone(), true), "last, with a word why");
    assert!(!seen[0].1);
    let third = world.client(3);
    let seen = named(&mut world, &third, ReadMode::Inp);
    assert!(seen.len() == 2 && seen.iter().all(|(_, reserved)| *reserved));
    world.pass(RESERVATION);
    assert!(
        named(&mut world, &third, ReadMode::Inp)
            .iter()
            .all(|(_, reserved)| !reserved)
    );
}

#[test]
fn reads_reservation_is_not_renewed_while_others_ask() {
    let (mut world, client) = alone();
    let other = world.client(2);
    world.out(&client, 1, task(1), &[0]);
    named(&mut world, &client, ReadMode::Inp);
    assert!(named(&mut world, &other, ReadMode::Inp)[0].1);
    world.pass(RESERVATION);
    named(&mut world, &client, ReadMode::Inp);
    assert!(
        !named(&mut world, &other, ReadMode::Inp)[0].1,
        "it is the other's turn"
    );
    assert!(named(&mut world, &client, ReadMode::Inp)[0].1);
}

#[test]
fn reads_reservation_ends_with_its_client() {
    let (mut world, client) = alone();
    let other = world.client(2);
    world.out(&client, 1, task(1), &[0]);
    named(&mut world, &client, ReadMode::Inp);
    world.step(0, Input::ClientGone(client.at));
    assert!(!named(&mut world, &other, ReadMode::Inp)[0].1);
}

/// B4: a replica offers an entry to one `in` first, and then to 1, 2, 4 and more others, as long as nobody takes it.
#[test]
fn reads_b4_number_of_offers_doubles() {
    let (mut world, writer) = alone();
    let waiters: Vec<_> = (10..30).map(|seed| world.client(seed)).collect();
    for waiter in &waiters {
        world.send(waiter, 0, read(any("task"), ReadMode::In));
    }
    world.out(&writer, 1, task(1), &[0]);
    let told = |world: &World| waiters.iter().map(|w| pushes(world, w)).sum::<usize>();
    for expected in [1, 2, 4, 8, 16, 20, 20] {
        assert_eq!(told(&world), expected);
        world.pass(RESERVATION);
    }
}

/// D4: each client key gets one offer at a time, and the blocked operations of a key take turns.
#[test]
fn reads_d4_operations_of_one_key_get_offers_in_turn() {
    let (mut world, writer) = alone();
    let (crowd, single) = (world.client(10), world.client(11));
    for _ in 0..8 {
        world.send(&crowd, 0, read(any("task"), ReadMode::In));
    }
    world.send(&single, 0, read(any("task"), ReadMode::In));
    world.out(&writer, 1, task(1), &[0]);
    world.pass(RESERVATION);
    assert_eq!((pushes(&world, &crowd), pushes(&world, &single)), (1, 1));
    world.pass(RESERVATION.times(5));
    assert_eq!(pushes(&world, &crowd), 8, "all of them in the end");
}

/// B4: an `in` that arrived while the entry was reserved gets an offer when the reservation ends.
#[test]
fn reads_b4_end_of_a_reservation_causes_an_offer() {
    let (mut world, client) = alone();
    let waiter = world.client(2);
    world.out(&client, 1, task(1), &[0]);
    named(&mut world, &client, ReadMode::Inp);
    world.send(&waiter, 0, read(any("task"), ReadMode::In));
    assert_eq!(pushes(&world, &waiter), 0);
    world.pass(RESERVATION);
    assert_eq!(pushes(&world, &waiter), 1);
}

#[test]
fn reads_b4_replacement_is_offered_to_blocked_operations() {
    let (mut world, client) = alone();
    let (_, swap) = swap_todo(&mut world, &client, &[0]);
    let waiter = world.client(2);
    world.send(&waiter, 0, read(any("done"), ReadMode::In));
    let decision = world.decision(&swap);
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_eq!(pushes(&world, &waiter), 1);
}

#[test]
fn reads_cancelled_operation_gets_no_pushes() {
    let (mut world, client) = alone();
    let (gone, cancelled) = (world.client(2), world.client(3));
    world.send(&gone, 0, read(any("task"), ReadMode::Rd));
    let waiter = world.send(&cancelled, 0, read(any("task"), ReadMode::Rd));
    world.step(0, Input::ClientGone(gone.at));
    world.send(&cancelled, 0, ClientBody::Cancel { waiter });
    world.out(&client, 1, task(1), &[0]);
    assert_eq!((pushes(&world, &gone), pushes(&world, &cancelled)), (0, 0));
}

/// A worker waits for a task while others take all tasks but one. The replica names the free task, although it looks at few
/// entries. Nobody would tell the worker later.
#[test]
fn reads_h8_contested_entries_do_not_hide_free_ones() {
    for free in 0..6 {
        let mut world = World::new(Plan {
            real: vec![0],
            limits: Limits {
                scanned_entries: 2,
                ..Limits::default()
            },
            ..Plan::default()
        });
        let (others, worker) = (world.client(1), world.client(2));
        let tasks: Vec<_> = (0..6)
            .map(|seq| world.out(&others, seq, task(seq), &[0]))
            .collect();
        for (number, target) in (0..).zip(&tasks).filter(|(number, _)| *number != free) {
            let take = others.take(target, number);
            world.ask(&others, 0, ClientBody::Take(bare(&take)));
        }
        let named = named(&mut world, &worker, ReadMode::In);
        assert_eq!(named, [(tasks[free as usize].id.clone(), false)]);
    }
}
