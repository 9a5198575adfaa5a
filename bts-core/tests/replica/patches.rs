//! Tests of patches: an expiry that writes a replacement, and replacements that faulty
//! replicas forge.

use bts_core::codec;
use bts_core::consensus::certificate::VoteKind;
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Attributes, NewTuple, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::expiry::{Expiry, Patch};
use bts_core::ids::{Lsn, PublicKey};
use bts_core::limits::OPEN_VOTE_BYTES;
use bts_core::message::{
    ClientBody, Cursor, PeerMessage, ReadMode, ReplyBody, Since, WatchRequest,
};
use bts_core::rank::Rank;
use bts_core::replica::{DiskState, Input, Record};
use bts_core::state::State;
use bts_core::tuple::Tuple;

use crate::expiry::{expiry_of, say_expired};
use crate::initial_state::next_configuration;
use crate::merge::{merge_logs, with_faulty};
use crate::queries::{ACK, is_limit};
use crate::signed_messages::{
    Client, Target, after, any, jobs, list, patched_at, promise_of, proposal, read, set_field, task,
};
use crate::support::{ALL, SECOND, World};

/// Returns a task that becomes `("late", 1)` at `expiry`. That tuple is removed at `then`.
fn patched_task(expiry: Expiry, then: Option<Expiry>) -> NewTuple {
    let patch = Patch {
        expiry: then,
        ..set_field(0, "late")
    };
    let attributes = patched_at(expiry, patch);
    let tuple = task(1);
    NewTuple { tuple, attributes }
}

fn entry(client: &Client, seq: u64, new: NewTuple) -> SignedBytes {
    client.entry_with(seq, new.tuple, new.attributes)
}

/// Writes an entry to all real replicas.
fn write(world: &mut World, client: &Client, new: NewTuple) -> Target {
    world.out_entry(client, entry(client, 7, new), &world.real())
}

/// Returns the replacement of a version, if replica 0 has applied the decision.
fn successor(world: &World, target: &Target) -> Option<Target> {
    Some(world.replacement_of(&world.decided(0, &target.id)?))
}

/// Returns requests that differ from the true expiry request in one respect each.
fn forgeries(world: &World, target: &Target) -> Vec<SignedBytes> {
    fn attributes(take: &mut TakeRequest) -> &mut Attributes {
        let new = take.replacement.as_mut().expect("a swap");
        new.attributes.get_or_insert_default()
    }
    let edits: [fn(&mut TakeRequest); 8] = [
        |take| take.client = PublicKey([9; 32]),
        |take| take.replacement = None,
        |take| take.replacement.as_mut().expect("a swap").tuple = task(666),
        |take| attributes(take).read = Some(Vec::new()),
        |take| attributes(take).take = Some(Vec::new()),
        |take| attributes(take).expiry = Some(after(0, None)),
        |take| attributes(take).state = State::Anonymous { deliveries: 0 },
        |take| attributes(take).rank = Some(Rank { tier: 0, place: 0 }),
    ];
    let forge = |edit: fn(&mut TakeRequest)| {
        let mut take = (*world.verified(&expiry_of(world, target))).clone();
        edit(&mut take);
        SignedBytes::unsigned(codec::encode(&take))
    };
    edits.map(forge).into()
}

#[test]
fn patch_r810_replaces_an_entry_and_a_replacement_in_the_name_of_the_author() {
    for is_swapped in [false, true] {
        let (mut world, creator) = World::with_client(&ALL);
        let (swapper, new) = (world.client(2), patched_task(after(500, None), None));
        let (author, target) = if is_swapped {
            let first = world.out(&creator, 1, task(0), &ALL);
            let swap = swapper.take_or_swap(&first, 1, Some(new.clone()));
            let decision = world.decide_take(&ALL, &swap);
            (&swapper, world.replacement_of(&decision))
        } else {
            (&creator, write(&mut world, &creator, new.clone()))
        };
        world.pass_ms(499);
        assert!(successor(&world, &target).is_none());
        world.pass(SECOND.times(3));
        let late = successor(&world, &target).expect("an expiry");
        let held = world.keys.verifier.content(late.content.clone(), &late.id);
        let held = held.expect("the unsigned request and its votes are a proof");
        assert_eq!(held.author(), author.at.key);
        assert_eq!(held.tuple, Tuple(vec!["late".into(), 1.into()]));
        assert_eq!(held.attributes, new.patched().expect("a patch").attributes);

        world.restart_with(0, &[&creator, &swapper]);
        world.heal();
        assert!(ALL.iter().all(|i| world.is_held(&creator, *i, &late)));
        let swap = creator.take_and_replace(&late, 2, task(2));
        world.submit(&creator, &swap, &ALL);
        world.pass(SECOND);
        assert_eq!(
            world.decided(0, &late.id).map(|decided| decided.take),
            Some(swap)
        );
    }
}

#[test]
fn patch_r810_replacement_expires_and_leaves_nothing() {
    let (mut world, client) = World::with_client(&ALL);
    let new = patched_task(after(500, None), Some(after(5_000, None)));
    let target = write(&mut world, &client, new);
    world.pass(SECOND.times(5));
    let late = successor(&world, &target).expect("an expiry");
    assert!(world.is_held(&client, 0, &late));
    world.pass(SECOND.times(5));
    let report = world.report(&client, 0);
    assert_eq!((report.entries, report.kept_decisions), (0, 0));
}

/// the parent of the content is version 0 of an entry, and the parent of the replacement is
/// version 1.
#[test]
fn patch_r810_waits_for_parents() {
    let (mut world, client, parent) = World::with_entry_of_settled_client();
    let [first, second] = [0, 1].map(|version| after(0, Some(&parent.id.at(version))));
    let target = write(&mut world, &client, patched_task(first, Some(second)));
    world.pass(SECOND);
    assert!(successor(&world, &target).is_none());
    let (_, parent) = world.swap(&client, &ALL, &parent, 1);
    world.pass(SECOND);
    let late = successor(&world, &target).expect("an expiry");
    assert!(world.is_held(&client, 0, &late));
    world.swap(&client, &ALL, &parent, 2);
    world.pass(SECOND);
    assert!(world.is_removed(&client, 0, &late.id));
}

/// the parent was taken or swapped before the child is stored, and the replicas may have
/// collected that decision.
#[test]
fn patch_r810_applies_if_the_parent_was_removed_before() {
    for (swaps, is_taken, is_collected) in [
        (0, true, false),
        (0, true, true),
        (1, false, false),
        (2, false, true),
        (1, true, true),
    ] {
        let (mut world, client, parent) = World::with_entry_of_settled_client();
        let mut current = parent.clone();
        for number in 0..swaps {
            current = world.swap(&client, &ALL, &current, number).1;
        }
        if is_taken {
            world.take(&client, &ALL, &current, swaps);
        }
        if is_collected {
            world.pass(SECOND.times(3));
        }
        let is_kept = world.replica(0).kept().any(|(id, _)| id == parent.id);
        assert_eq!(is_kept, !is_collected);
        let new = patched_task(after(0, Some(&parent.id)), None);
        let target = write(&mut world, &client, new);
        world.pass(SECOND);
        assert!(successor(&world, &target).is_some());
    }
}

/// A1, R-4.2d: readers that find nothing wait for the decision, and then all readers see the
/// replacement.
#[test]
fn patch_r810_a1_readers_see_the_replacement_like_that_of_a_swap() {
    let (mut world, client) = World::with_client(&[0]);
    let target = write(&mut world, &client, patched_task(after(0, None), None));
    let waiters = [(2, ReadMode::Rd), (3, ReadMode::In)].map(|(seed, mode)| {
        let waiter = world.client(seed);
        world.ask(&waiter, 0, read(any("late"), mode));
        waiter
    });
    let check = world.absence_check(&client, "late");
    say_expired(&mut world, &[1, 2], 0, &target);
    assert_eq!(world.since(&client, check), Since::MaybeMatched);
    let requests = [read(any("late"), ReadMode::Rdp), list(any("late"), None)];
    let requests = requests.map(|body| world.send(&client, 0, body));
    assert_eq!(
        requests.map(|request| world.answer(0, &client, request)),
        [None, None]
    );

    world.decide_take(&[0], &expiry_of(&world, &target));
    world.pass_ms(10);
    for request in requests {
        let Some(ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. }) =
            world.answer(0, &client, request)
        else {
            panic!("no answer");
        };
        assert_eq!(candidates[0].id, target.id.next());
    }
    assert_eq!(
        waiters.each_ref().map(|waiter| world.pushes(waiter)),
        [1, 1]
    );
    let watch = ClientBody::Watch(WatchRequest {
        space: jobs(),
        template: any("late"),
        with_taken: true,
        cursor: Some(Cursor::at(Lsn(0))),
    });
    let Some(ReplyBody::Journal(page)) = world.ask(&client, 0, watch) else {
        panic!("no page");
    };
    let events = page
        .events
        .iter()
        .map(|event| (event.id.clone(), event.author()));
    let written = (target.id.next(), Some(client.at.key));
    assert_eq!(events.collect::<Vec<_>>(), [written]);
}

/// Offers replica 0 a request in every way: from a client, and in the votes, promises and proposals
/// of all peers.
fn offer(world: &mut World, client: &Client, target: &Target, take: &SignedBytes) {
    world.submit(client, take, &[0]);
    let hash = world.votes(&[3], 0, VoteKind::First, 0, take).hash;
    // The test plays the proposer of at least one of these ballots.
    for (ballot, by) in [1, 2].into_iter().flat_map(|b| [(b, 1), (b, 2), (b, 3)]) {
        let promise = PromisePayload {
            first: (by == 3).then_some(hash),
            ..promise_of(&target.id, ballot, &[hash])
        };
        world.peer(by, 0, world.promise_message(by, &promise, take));
        let proposal = proposal(world, &target.id, ballot, take, &[1, 2, 3]);
        world.peer(by, 0, PeerMessage::Propose(proposal));
    }
}

/// A14: tries each request before the replica agrees (so that it defers the messages), after that,
/// and after a restart. Only the true request gets a prepare vote, and no other one enters the log.
#[test]
fn patch_r810_a14_forged_replacement_gets_no_vote_in_any_ballot() {
    let start = || {
        let (mut world, client) = World::with_client(&[0]);
        let new = patched_task(after(u64::MAX, None), None);
        let target = write(&mut world, &client, new);
        (world, client, target)
    };
    let (world, _, target) = start();
    let expiry = expiry_of(&world, &target);
    for take in forgeries(&world, &target).iter().chain([&expiry]) {
        for moment in ["before", "after", "restart"] {
            let (mut world, client, target) = start();
            if moment == "before" {
                offer(&mut world, &client, &target, take);
            }
            say_expired(&mut world, &[1, 2], 0, &target);
            if moment == "restart" {
                world.restart_with(0, &[&client]);
            }
            if moment != "before" {
                offer(&mut world, &client, &target, take);
            }
            world.pass(SECOND.times(3));
            let prepared = world.votes_of(0, VoteKind::Prepare);
            assert_eq!(prepared.is_empty(), *take != expiry, "{moment}");
            for record in world.records(0) {
                match record {
                    Record::FirstVote(take) => assert_eq!(take, expiry),
                    Record::Promise(_, takes) => assert!(takes.iter().all(|take| *take == expiry)),
                    _ => {}
                }
            }
        }
    }
}

/// A14, R-9.2: a faulty snapshot claims a vote for a forged request. The true request wins if
/// correct replicas have voted for it.
#[test]
fn patch_r810_a14_forged_replacement_wins_no_merge() {
    for voters in 0..=3 {
        let (mut world, client) = World::with_client(&ALL);
        let new = patched_task(after(u64::MAX, None), None);
        let target = write(&mut world, &client, new);
        world.isolate_all();
        for i in 1..=voters {
            let peers: Vec<_> = ALL.into_iter().filter(|peer| *peer != i).collect();
            say_expired(&mut world, &peers, i, &target);
        }
        let expected = (voters >= 2).then(|| expiry_of(&world, &target));
        for forged in forgeries(&world, &target) {
            let mut lie = world.records(0);
            lie.push(Record::FirstVote(forged));
            for lost in [&[][..], &[3]] {
                let state = with_faulty(&world, lost, 0, &lie).expect("one is faulty");
                let winner = state.last_take(&target.id).map(|take| take.signed());
                assert_eq!(winner, expected.as_ref());
            }
        }
    }
}

/// the patch applies before the merge, or after it.
#[test]
fn patch_r810_continues_in_the_next_configuration() {
    for ttl_ms in [500, 2_000] {
        let (mut world, client) = World::with_client(&ALL);
        let target = write(&mut world, &client, patched_task(after(ttl_ms, None), None));
        world.pass(SECOND);
        let mut world = next_configuration(&world, &merge_logs(&world, &[3]), &[3]);
        let client = world.client(1);
        world.pass(SECOND.times(8));
        let late = successor(&world, &target).expect("an expiry");
        assert!(ALL.iter().all(|i| world.is_held(&client, *i, &late)));
    }
}

/// Returns a small tuple that grows at its expiry.
fn growing(ttl_ms: u64) -> NewTuple {
    let attributes = patched_at(after(ttl_ms, None), set_field(1, vec![0; 4000]));
    let tuple = task(1);
    NewTuple { tuple, attributes }
}

/// the content has paid for its replacement.
#[test]
fn patch_r810_applies_despite_full_quotas_and_low_disks() {
    let mut world = World::with_limits(&ALL, |limits| limits.stored_bytes_per_client = 6_000);
    let client = world.client(1);
    let target = write(&mut world, &client, growing(500));
    assert!(is_limit(&world.ask_out(&client, client.entry(1, task(1)))));
    for i in ALL {
        world.step(i, Input::Disk(DiskState::Low("low".into())));
    }
    world.pass(SECOND);
    let late = successor(&world, &target).expect("an expiry");
    assert!(ALL.iter().all(|i| world.is_held(&client, *i, &late)));
}

/// each expiry moves a copy from the copy quota to the full quota of its creator, which
/// would make room for the next copy.
#[test]
fn patch_r810_expiries_cannot_overdraw_a_quota_without_limit() {
    let mut world = World::with_limits(&ALL, |limits| limits.stored_bytes_per_client = 12_000);
    let (client, taker) = (world.client(1), world.client(2));
    let mut stored = Vec::new();
    for seq in 0..10 {
        let target = world.target(entry(&client, seq, growing(0)));
        match world.ask(&client, 0, target.write_back()) {
            ACK => {
                for i in 1..4 {
                    world.ask(&client, i, target.write_back());
                }
                stored.push(target);
            }
            refusal => assert!(is_limit(&refusal)),
        }
        world.pass(SECOND);
    }
    assert_eq!(stored.len(), 3);
    assert_eq!(world.write_back(&client, client.entry(20, task(1))), ACK);

    for (number, target) in (0..).zip(&stored) {
        let late = successor(&world, target).expect("an expiry");
        world.take(&taker, &ALL, &late, number);
    }
    world.pass(SECOND.times(3));
    assert_eq!(world.ask_out(&client, entry(&client, 21, growing(0))), ACK);
}

/// an undecided expiry request holds its replacement in memory.
#[test]
fn patch_r810_long_tuples_expire_in_smaller_batches() {
    let (mut world, client) = World::with_client(&[0]);
    let mut new = patched_task(after(500, None), None);
    new.tuple.0[1] = vec![0; 15 * OPEN_VOTE_BYTES].into();
    for seq in 0..10 {
        world.ask_out(&client, entry(&client, seq, new.clone()));
    }
    for (ms, announced) in [(500, 2), (1_000, 3)] {
        world.pass_ms(ms);
        let sent = world.sent(|message| matches!(message, PeerMessage::Expired(..)));
        assert_eq!(sent, 3 * announced);
    }
}
