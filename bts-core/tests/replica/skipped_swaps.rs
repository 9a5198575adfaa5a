//! Tests of a replica that votes for a swap, and then removes the version without its decision
//! (R-4.2d, R-6.3).

use bts_core::consensus::certificate::VoteKind;
use bts_core::content::NewTuple;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ContentHash, VersionId};
use bts_core::key;
use bts_core::message::{ClientBody, PeerMessage, ReadMode, ReadRequest, ReplyBody, Since};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::Tuple;

use crate::expiry::{expiry_of, say_expired};
use crate::keys::unwritten;
use crate::signed_messages::{Client, Target, after, any, list, patched_at, read, set_field, task};
use crate::support::{SECOND, World};

/// The ways in which a replica supports a swap whose replacement is `("done", 1)`.
#[derive(Clone, Copy, Debug)]
enum Vote {
    First,
    Commit,
    /// A first vote for the expiry of a content with a patch.
    Expiry,
}

/// The ways in which a replica removes a version without its decision.
#[derive(Clone, Copy, Debug)]
enum Skip {
    WholeEntry,
    ToLaterTake,
    ToLaterSwap,
}

const SKIPS: [Skip; 3] = [Skip::WholeEntry, Skip::ToLaterTake, Skip::ToLaterSwap];

fn done() -> Tuple {
    Tuple(vec!["done".into(), 1u64.into()])
}

/// Writes a task, and lets replica 0 vote for a swap of it. Returns the task and the swap.
fn vote(world: &mut World, client: &Client, vote: Vote) -> (Target, SignedBytes) {
    let attributes = match vote {
        Vote::First | Vote::Commit => None,
        Vote::Expiry => patched_at(after(0, None), set_field(0, "done")),
    };
    let target = world.out_entry(client, client.entry_with(1, task(1), attributes), &[0]);
    let swap = match vote {
        Vote::First | Vote::Commit => client.take_and_replace(&target, 1, done()),
        Vote::Expiry => expiry_of(world, &target),
    };
    match vote {
        Vote::First => drop(world.ask_vote(client, 0, &swap)),
        Vote::Commit => {
            world.ask_vote(client, 0, &client.take(&target, 2));
            world.ask_vote(client, 0, &swap);
            world.votes(&[1, 2, 3], 0, VoteKind::Prepare, 1, &swap);
        }
        Vote::Expiry => say_expired(world, &[1, 2], 0, &target),
    }
    (target, swap)
}

/// Lets the swap win elsewhere, and another request take its replacement. Replica 0 learns only of
/// the second event.
fn skip(world: &mut World, client: &Client, swap: &SignedBytes, skip: Skip) {
    let id = world.verified(swap).id.clone();
    let replacement = world.replacement_of(&world.decision(swap));
    let later = match skip {
        Skip::WholeEntry => return world.receive_collected(&id),
        Skip::ToLaterTake => client.take(&replacement, 3),
        Skip::ToLaterSwap => client.take_and_replace(&replacement, 3, task(3)),
    };
    skip_to(world, &id, &later);
}

fn skip_to(world: &mut World, current: &VersionId, later: &SignedBytes) {
    let until = world.verified(later).id.version();
    for peer in [1, 2] {
        let id = current.clone();
        world.peer(peer, 0, PeerMessage::Collected { id, until });
    }
    world.receive_decision(later);
}

/// The replacement may have existed when the client sent round 2. It was taken before a later check
/// began.
#[test]
fn skipped_swaps_r42d_break_only_earlier_absence_checks() {
    for kind in [Vote::First, Vote::Commit, Vote::Expiry] {
        for way in SKIPS {
            let (mut world, client) = World::with_client(&[0]);
            let earlier = world.absence_check(&client, "done");
            let (target, swap) = vote(&mut world, &client, kind);
            skip(&mut world, &client, &swap, way);
            assert!(world.is_removed(&client, 0, &target.id));
            let later = world.absence_check(&client, "done");
            let answers = [earlier, later].map(|check| world.since(&client, check));
            let expected = [Since::MaybeMatched, Since::Nothing];
            assert_eq!(answers, expected, "{kind:?}, {way:?}");
        }
    }
}

/// The first version of a key has no content, so the journal has no removal for it.
#[test]
fn skipped_swaps_r42d_first_write_of_a_key_breaks_absence_checks() {
    let (mut world, client) = World::with_client(&[0]);
    let first = unwritten(0);
    let fields = key::tuple("k", Some(1u64.into())).0;
    let template = Template::new(fields.into_iter().map(Pattern::Exact).collect());
    let ClientBody::Read(request) = read(template, ReadMode::Rdp) else {
        unreachable!("a read");
    };
    let space = first.0.space().clone();
    let answer = world.ask(
        &client,
        0,
        ClientBody::Read(ReadRequest { space, ..request }),
    );
    let Some(ReplyBody::Found {
        check: Some(check), ..
    }) = answer
    else {
        panic!("{answer:?}");
    };
    let second = world.submit(&client, &client.put(&first, 1, None), &[0]);
    let later = client.put(&second, 2, None);
    skip_to(&mut world, &first.0, &later);
    assert_eq!(world.since(&client, check), Since::MaybeMatched);
    let third = (
        second.0.next(),
        ContentHash(world.verified(&later).hash().0),
    );
    assert_eq!(world.get(&client, 0, &first), Some(third));
}

#[test]
fn skipped_swaps_r42d_outlast_the_journal_of_their_space() {
    for way in SKIPS {
        let mut world = World::with_limits(&[0], |limits| limits.journal_removals = 0);
        let client = world.client(1);
        let check = world.absence_check(&client, "done");
        let (_, swap) = vote(&mut world, &client, Vote::First);
        skip(&mut world, &client, &swap, way);
        assert_eq!(world.since(&client, check), Since::MaybeMatched, "{way:?}");
    }
}

/// A replica that catches up must not keep readers from returning None.
#[test]
fn skipped_swaps_without_a_vote_break_no_absence_check() {
    for way in SKIPS {
        let (mut world, client, target) = World::with_entry(&[0]);
        let check = world.absence_check(&client, "done");
        let swap = client.take_and_replace(&target, 1, done());
        skip(&mut world, &client, &swap, way);
        world.ask_vote(&client, 0, &swap);
        world.pass(SECOND);
        assert_eq!(world.votes_of(0, VoteKind::First), [], "{way:?}");
        assert_eq!(world.since(&client, check), Since::Nothing, "{way:?}");
    }
}

#[test]
fn skipped_swaps_do_not_include_one_that_is_known_to_have_lost() {
    let (mut world, client) = World::with_client(&[0]);
    let check = world.absence_check(&client, "done");
    let (target, _) = vote(&mut world, &client, Vote::First);
    let winner = client.take_or_swap(&target, 2, Some(NewTuple::from(task(2))));
    world.receive_decision(&winner);
    assert_eq!(world.since(&client, check), Since::Nothing);
}

/// a read and a listing that wait for the swap find the later version of the entry.
#[test]
fn skipped_swaps_end_the_wait_of_reads_and_listings() {
    let (mut world, client) = World::with_client(&[0]);
    let (target, swap) = vote(&mut world, &client, Vote::First);
    let requests = [read(any("done"), ReadMode::Rdp), list(any("done"), None)];
    let requests = requests.map(|body| world.send(&client, 0, body));
    let replacement = world.replacement_of(&world.decision(&swap));
    let later = client.take_and_replace(&replacement, 3, done());
    skip_to(&mut world, &target.id, &later);
    for request in requests {
        match world.answer(0, &client, request) {
            Some(ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. }) => {
                assert_eq!(candidates[0].id, target.id.at(2));
            }
            other => panic!("{other:?}"),
        }
    }
}
