//! Tests of expiry: when replicas agree that a content has expired, and how they remove it
//!

use bts_core::configuration::Allow;
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::{Attributes, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::VersionId;
use bts_core::message::{FetchReply, PeerMessage};
use bts_core::replica::{Input, Record, RemainingTtls};
use bts_core::{codec, key};

use crate::initial_state::next_configuration;
use crate::keys::unwritten;
use crate::limits::ENTRY_BYTES;
use crate::merge::merge_logs;
use crate::queries::{VOTED, assert_refused};
use crate::signed_messages::{
    Client, Target, after, lease_of, patched_at, proposal, removed_at, set_field, task,
    vote_request,
};
use crate::support::{ALL, Plan, SECOND, World};

fn ttl(ttl_ms: u64) -> Option<Attributes> {
    removed_at(after(ttl_ms, None))
}

/// Creates these real replicas, and an entry with this TTL.
fn expiring(real: &[u16], ttl_ms: u64) -> (World, Client, Target) {
    let (mut world, client) = World::with_client(real);
    let target = world.target(client.entry_with(1, task(1), ttl(ttl_ms)));
    for i in real {
        world.ask(&client, *i, target.write_back());
    }
    (world, client, target)
}

pub(crate) fn say_expired(world: &mut World, by: &[u16], to: u16, target: &Target) {
    for i in by {
        world.peer(*i, to, PeerMessage::Expired(target.id.clone(), target.hash));
    }
    world.pass_ms(10);
}

pub(crate) fn expiry_of(world: &World, target: &Target) -> SignedBytes {
    let verifier = &world.keys.verifier;
    let content = verifier.content(target.content.clone(), &target.id);
    let take = verifier.expiry_take(&content.expect("a valid content"));
    take.signed().clone()
}

/// Returns how often the only real replica has told its three peers that a content has expired, and
/// its number of first votes.
fn announced_and_voted(world: &World) -> (usize, usize) {
    let expired = world.sent(|message| matches!(message, PeerMessage::Expired(..)));
    (expired / 3, world.votes_of(0, VoteKind::First).len())
}

#[test]
fn expiry_r84_own_clock_announces_and_a_quorum_agrees() {
    let (mut world, _, target) = expiring(&[0], 500);
    world.pass_ms(499);
    assert_eq!(announced_and_voted(&world), (0, 0));
    world.pass_ms(1001);
    say_expired(&mut world, &[1, 1], 0, &target);
    assert_eq!(announced_and_voted(&world), (2, 0));
    say_expired(&mut world, &[2], 0, &target);
    assert_eq!(announced_and_voted(&world), (2, 1));
}

#[test]
fn expiry_r84_replica_joins_f_plus_1_peers() {
    let (mut world, _, target) = expiring(&[0], u64::MAX);
    say_expired(&mut world, &[3, 3], 0, &target);
    assert_eq!(announced_and_voted(&world), (0, 0));
    say_expired(&mut world, &[2], 0, &target);
    assert_eq!(announced_and_voted(&world), (1, 1));
}

#[test]
fn expiry_r84_restart_begins_the_ttl_again_unless_it_had_elapsed() {
    let (mut world, _, target) = expiring(&[0], 500);
    world.pass_ms(400);
    world.restart(0);
    world.pass_ms(499);
    assert_eq!(announced_and_voted(&world), (0, 0));
    world.pass_ms(1);
    assert_eq!(announced_and_voted(&world), (1, 0));
    world.restart(0);
    world.pass_ms(1);
    assert_eq!(announced_and_voted(&world), (2, 0));
    say_expired(&mut world, &[1, 2], 0, &target);
    world.restart(0);
    world.pass_ms(1);
    assert_eq!(announced_and_voted(&world), (3, 2));
}

/// Returns a replica that has just begun to serve again, and has a lease of 20 seconds with 19
/// left.
fn resumed_with_lease() -> (World, Target) {
    let (mut world, client) = World::with_client(&[0]);
    let attributes = lease_of(client.at.key, 20_000);
    let target = world.target(client.entry_with(1, task(1), attributes));
    world.ask(&client, 0, target.write_back());
    world.pass(SECOND);
    world.step(0, Input::Serve(RemainingTtls::default()));
    (world, target)
}

#[test]
fn expiry_r820_echo_for_a_lease_waits_for_the_end_of_the_grace() {
    let (mut world, target) = resumed_with_lease();
    say_expired(&mut world, &[2, 3], 0, &target);
    world.pass_ms(14_980);
    assert_eq!(announced_and_voted(&world), (0, 0));
    world.pass_ms(20);
    assert_eq!(announced_and_voted(&world), (1, 1));
}

#[test]
fn expiry_r820_replica_in_its_grace_votes_after_a_quorum_of_others() {
    let (mut world, target) = resumed_with_lease();
    say_expired(&mut world, &[1, 2, 3], 0, &target);
    assert_eq!(announced_and_voted(&world), (0, 1));
}

/// Writes an entry to replica 0 that expires 500 ms after its parent is removed.
fn write_child(world: &mut World, client: &Client, parent: VersionId) {
    let attributes = removed_at(after(500, Some(&parent)));
    let id = client.id_in("pieces", 9);
    world.write_back(client, client.key.entry_with(id, task(9), attributes));
}

fn expires_after_500_ms(world: &mut World) -> bool {
    world.pass_ms(499);
    assert_eq!(announced_and_voted(world).0, 0);
    world.pass_ms(1);
    announced_and_voted(world).0 > 0
}

#[test]
fn expiry_r88_ttl_begins_when_the_version_of_the_parent_is_removed() {
    for last in [0, 1, u64::MAX] {
        let (mut world, client, parent) = World::with_entry(&[0]);
        write_child(&mut world, &client, parent.id.at(last));
        assert!(!expires_after_500_ms(&mut world));
        world.restart(0);
        assert!(!expires_after_500_ms(&mut world));
        let swap = world.decide_take(&[0], &client.take_and_replace(&parent, 1, task(2)));
        assert_eq!(expires_after_500_ms(&mut world), last == 0);
        if last > 0 {
            world.decide_take(&[0], &client.take(&world.replacement_of(&swap), 2));
            assert!(expires_after_500_ms(&mut world));
        }
    }
}

/// Any client can name the entry of another one as a parent. The removal of this entry must not
/// start all timers at once.
#[test]
fn expiry_r73_many_children_start_in_batches() {
    let (mut world, client, parent) = World::with_entry(&[0]);
    let attributes = removed_at(after(0, Some(&parent.id)));
    let authors = [2, 3, 4, 5, 6, 7, 8, 9].map(|seed| world.client(seed));
    for (seq, author) in (0..256).zip(authors.iter().cycle()) {
        let entry = author.entry_with(seq, task(seq), attributes.clone());
        world.ask_out(author, entry);
    }
    world.decide_take(&[0], &client.take(&parent, 1));
    let announced = |world: &World| {
        let records = world.records(0).into_iter();
        records
            .filter(|record| matches!(record, Record::Expired(..)))
            .count()
    };
    world.pass_ms(1);
    assert_eq!(announced(&world), 64);
    world.pass_ms(100);
    assert_eq!(announced(&world), 256);
}

/// A replica announces only a window of expiries while its peers are silent, and a smaller one
/// after each second. It follows a peer to other contents, but not without limit.
#[test]
fn expiry_r74_announcements_wait_for_the_window() {
    let (mut world, client) = World::with_client(&[0]);
    let write = |seq| world.out_entry(&client, client.entry_with(seq, task(seq), ttl(100)), &[0]);
    let targets: Vec<_> = (0..200).map(write).collect();
    let announced = |world: &World| announced_and_voted(world).0;
    for (ms, expected) in [(1_000, 32), (1_000, 40), (1_000, 48)] {
        world.pass_ms(ms);
        assert_eq!(announced(&world), expected);
    }
    for target in &targets[100..] {
        world.peer(1, 0, PeerMessage::Expired(target.id.clone(), target.hash));
    }
    assert_eq!(announced(&world), 56);
}

#[test]
fn expiry_r88_child_of_a_removed_parent_expires_also_after_a_restart() {
    for restarts in [false, true] {
        let (mut world, client, parent) = World::with_entry(&[0]);
        world.decide_take(&[0], &client.take(&parent, 1));
        write_child(&mut world, &client, parent.id.at(u64::MAX));
        if restarts {
            world.restart(0);
        }
        assert!(expires_after_500_ms(&mut world));
    }
}

#[test]
fn expiry_r85_writer_that_may_not_take_cannot_retract_its_tuple() {
    let mut plan = Plan::default();
    plan.policy.others.take = Allow::Keys([].into());
    let mut world = World::new(plan);
    let client = world.client(1);
    let id = world.out(&client, 1, task(1), &ALL).id;
    let second = world.target(client.key.entry_with(id.clone(), task(1), ttl(0)));
    for i in ALL {
        assert_refused!(world.ask(&client, i, second.write_back()), Forbidden(_));
    }
    world.pass(SECOND);
    assert!(!world.is_removed(&client, 0, &id));
}

#[test]
fn expiry_r85_removes_a_tuple_and_is_settled_at_once() {
    let (mut world, client, target) = expiring(&[0, 1, 2], 500);
    world.pass(SECOND.times(4));
    assert!(world.is_removed(&client, 0, &target.id));
    assert_eq!(world.report(&client, 0).kept_decisions, 0);
}

#[test]
fn expiry_r85_take_gets_no_vote_before_the_replica_agrees() {
    let (mut world, client, target) = expiring(&[0], u64::MAX);
    let expiry = world.verified(&expiry_of(&world, &target));
    let of_other_author = SignedBytes::unsigned(codec::encode(&TakeRequest {
        client: world.client(2).at.key,
        ..(*expiry).clone()
    }));
    world.submit(&client, expiry.signed(), &[0]);
    for take in [&of_other_author, expiry.signed()] {
        // The test plays the proposer of at least one of these ballots.
        for (ballot, by) in [1, 2].into_iter().flat_map(|b| [(b, 1), (b, 2), (b, 3)]) {
            let proposal = proposal(&world, &target.id, ballot, take, &[1, 2, 3]);
            let (promise, takes) = (proposal.promises[by - 1].clone(), vec![take.clone()]);
            world.peer(by as u16, 0, PeerMessage::Promise { promise, takes });
            world.peer(by as u16, 0, PeerMessage::Propose(proposal));
        }
    }
    world.pass(SECOND.times(3));
    assert_eq!(world.log_of(0).len(), 1, "only the entry");
    say_expired(&mut world, &[1, 2], 0, &target);
    let votes = world.votes_of(0, VoteKind::Prepare);
    assert!(!votes.is_empty() && votes.iter().all(|vote| vote.hash == expiry.hash()));
}

/// A restart treats a logged expiry request as agreed. So a promise does not name one that the
/// replica knows only from votes.
#[test]
fn expiry_r85_promise_names_no_unagreed_request() {
    // Hashes rank the take requests of disconnected clients, so the expiry request comes first for
    // some of these numbers.
    for number in 0..8 {
        let (mut world, client, target) = expiring(&[0], u64::MAX);
        let expiry = world.verified(&expiry_of(&world, &target));
        world.disconnect(&client);
        world.votes(&[1, 2, 3], 0, VoteKind::Prepare, 1, expiry.signed());
        world.pass(SECOND.times(3));
        let fetched = FetchReply::Take(expiry.signed().clone());
        world.peer(1, 0, PeerMessage::FetchReply(fetched));
        let take = client.take(&target, number);
        world.promises(&[1, 2], 0, 1, &take);
        let named = world.log_of(0).iter().find_map(|(_, record)| match record {
            Record::Promise(_, takes) => Some(takes.clone()),
            _ => None,
        });
        assert_eq!(named, Some(vec![take]));
    }
}

/// an entry with a patch is replaced instead.
#[test]
fn expiry_r85_entry_is_either_renewed_or_removed() {
    let patched = patched_at(after(500, None), set_field(0, "late"));
    for (attributes, has_patch) in [(ttl(500), false), (patched, true)] {
        for voters in 0..=4 {
            let (mut world, client) = World::with_client(&ALL);
            let entry = client.entry_with(1, task(1), attributes.clone());
            let target = world.out_entry(&client, entry, &ALL);
            world.pass_ms(499);
            let renewal = client.take_and_replace(&target, 1, task(1));
            world.submit(&client, &renewal, &ALL[..voters]);
            world.pass(SECOND.times(5));
            let winners = ALL.map(|i| world.decided(i, &target.id).expect("a decision").take);
            assert!(winners.iter().all(|take| *take == winners[0]));
            let is_renewed = winners[0] == renewal;
            assert!(is_renewed || winners[0] == expiry_of(&world, &target));
            assert!(voters == 2 || is_renewed == (voters > 2));
            let entries = world.report(&client, 0).entries;
            assert_eq!(entries, u64::from(is_renewed || has_patch));
        }
    }
}

/// otherwise a client could fill the replicas with deleted keys.
#[test]
fn expiry_r85_deleted_key_still_counts_for_its_author() {
    let quota = 5 * ENTRY_BYTES / 2;
    let mut world = World::with_limits(&ALL, |limits| limits.stored_bytes_per_client = quota);
    let (author, other) = (world.client(1), world.client(2));
    let written = world.submit(&author, &author.put(&unwritten(0), 1, ttl(500)), &ALL);
    world.settled.insert(author.at, 2);
    world.send_settled(&author, &ALL);
    world.pass(SECOND.times(3));
    let expiry = world.decided(0, &written.0).expect("an expiry").take;
    let expiry = world.verified(&expiry);
    assert_eq!(expiry.replacement, Some(key::tuple("k", None).into()));

    world.prune(0, || true);
    world.restart_with(0, &[&author, &other]);
    world.heal();
    let more = vote_request(&author.put(&unwritten(1), 2, None));
    for i in [0, 1] {
        assert_refused!(world.ask(&author, i, more.clone()), Limit(_));
    }
    let deleted = world.get(&other, 0, &written).expect("a version");
    world.submit(&other, &other.put(&deleted, 1, None), &ALL);
    world.pass(SECOND.times(3));
    assert_eq!(world.ask(&author, 0, more), VOTED);
}

/// one key expires before the merge, and the other one after it.
#[test]
fn expiry_r84_continues_in_the_next_configuration() {
    let (mut world, client) = World::with_client(&ALL);
    for (i, ttl_ms) in [(0, 500), (1, 2_000)] {
        world.submit(&client, &client.put(&unwritten(i), i, ttl(ttl_ms)), &ALL);
    }
    world.pass(SECOND);
    let state = merge_logs(&world, &[3]);
    let mut world = next_configuration(&world, &state, &[3]);
    let client = world.client(1);
    for (at, expected) in [(0, [2, 1]), (3, [2, 2])] {
        let keys = [0, 1].map(|i| world.get(&client, at, &unwritten(i)));
        assert_eq!(
            keys.map(|key| key.expect("a version").0.version()),
            expected
        );
        world.pass(SECOND.times(5));
    }
}
