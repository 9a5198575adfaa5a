//! Tests of the votes of one replica (R-3.1, R-4.3a). The test plays the other three.

use bts_core::configuration::Allow;
use bts_core::consensus::certificate::VoteKind;
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::Content;
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::ids::Ballot;
use bts_core::limits::UNSETTLED_TAKES_MAX;
use bts_core::message::{FetchReply, FetchTarget, PeerMessage, ReadMode, ReplyBody};
use bts_test_signing::open_policy;

use crate::queries::{VOTED, assert_refused};
use crate::signed_messages::{
    Target, any, jobs, key_of, promise_of, proposal, task, vote_request, vote_request_with,
};
use crate::support::World;

fn prepare_votes(world: &World) -> usize {
    world.votes_of(0, VoteKind::Prepare).len()
}

/// A2: two contents of one id share one instance. A replica that voted for a take request of
/// one does not vote for a take request of the other.
#[test]
fn votes_a2_two_contents_have_one_instance() {
    let (mut world, client) = World::with_client(&[0]);
    let one = world.out(&client, 1, task(1), &[0]);
    let other = world.out(&client, 1, task(2), &[0]);
    assert_eq!(one.id, other.id);
    assert!(
        world.has_evidence(Kind::Entry),
        "the replica reports its writer"
    );
    assert_eq!(world.ask_vote(&client, 0, &client.take(&one, 1)), VOTED);
    assert_eq!(world.ask_vote(&client, 0, &client.take(&other, 2)), None);
    world.receive_decision(&client.take(&one, 1));
    let (candidates, _) = world.find(&client, any("task"), ReadMode::Rdp);
    assert!(candidates.is_empty(), "removed with all its contents");
}

#[test]
fn votes_a2_content_must_be_held() {
    let (mut world, client) = World::with_client(&[0]);
    world.out(&client, 1, task(1), &[0]);
    let other = world.target(client.entry(1, task(2)));
    let answer = world.ask_vote(&client, 0, &client.take(&other, 1));
    let (id, hash) = (other.id.clone(), other.hash);
    assert_eq!(answer, Some(ReplyBody::NotHeld { id, hash }));
    let request = vote_request_with(client.take(&other, 1), &other.content);
    assert_eq!(world.ask(&client, 0, request), VOTED);
}

/// A3: a vote is for the hash of the whole take request, so take requests with different
/// replacements are different values.
#[test]
fn votes_a3_takes_with_different_replacements_are_different_values() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let one = client.take_and_replace(&target, 1, task(5));
    let other = client.take_and_replace(&target, 1, task(6));
    assert_eq!(world.ask_vote(&client, 0, &one), VOTED);
    assert_eq!(world.ask_vote(&client, 0, &other), None);
}

/// A replacement exists only by a decided take request. A client cannot write an entry with its id.
#[test]
fn votes_client_cannot_write_a_replacement() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let entry = client.key.entry(target.id.next(), task(2));
    assert_refused!(world.ask_out(&client, entry), Malformed(_));
}

#[test]
fn votes_take_of_another_signer_gets_no_vote() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let other = world.client(2);
    let take = other.take(&target, 1);
    assert_refused!(world.ask_vote(&client, 0, &take), Malformed(_));
}

/// A4: a free choice obeys the policy. A faulty proposer of ballot 1 proposes a take request of a
/// client that may not take from the space, or of a key that the cluster does not admit at all. The
/// faulty replica may have invented such a key.
#[test]
fn votes_a4_free_choice_obeys_the_policy() {
    let (mut closed_space, mut closed_cluster) = (open_policy(), open_policy());
    closed_space.spaces.entry(jobs()).or_default().take = Allow::Keys([key_of(1)].into());
    closed_cluster.clients = [key_of(1)].into();
    for policy in [closed_space, closed_cluster] {
        let mut world = World::with_policy(&[0], policy);
        let (writer, thief) = (world.client(1), world.client(2));
        let target = world.out_with_proposer(&writer, 1, &[0]);
        let theft = thief.take(&target, 1);
        assert_refused!(world.ask_vote(&thief, 0, &theft), Forbidden(_));
        world.propose(&theft);
        assert_eq!(prepare_votes(&world), 0);
        world.propose(&writer.take(&target, 1));
        assert_eq!(prepare_votes(&world), 1);
    }
}

/// A replica gives a prepare vote only if it holds the entry. Otherwise an id could be used up
/// before its writer uses it.
#[test]
fn votes_content_must_be_held_to_prepare() {
    let (mut world, client) = World::with_client(&[0]);
    let target = world.out_with_proposer(&client, 1, &[]);
    let take = client.take(&target, 1);
    world.propose(&take);
    assert_eq!(prepare_votes(&world), 0);
    let Content::Signed(entry) = target.content else {
        panic!("a written entry")
    };
    world.ask_out(&client, entry);
    assert_eq!(prepare_votes(&world), 1, "the proposal was deferred");
}

#[test]
fn votes_a7_replacement_is_stored_only_with_its_decision() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let swap = client.take_and_replace(&target, 1, task(2));
    let replacement = world.replacement_of(&world.decision(&swap));
    let request = vote_request_with(client.take(&replacement, 2), &replacement.content);
    world.ask(&client, 0, request);
    assert!(world.is_held(&client, 0, &replacement));
    assert!(world.is_removed(&client, 0, &target.id));
}

#[test]
fn votes_a11_first_vote_after_a_promise_is_refused() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let other = world.client(2);
    world.promises(&[1, 2], 0, 1, &client.take(&target, 1));
    assert_eq!(world.ballot(0, &target.id), Ballot(1));
    assert_eq!(world.ask_vote(&other, 0, &other.take(&target, 1)), None);
    world.pass_ms(10);
    assert_eq!(world.votes_of(0, VoteKind::First), []);
}

/// A10: a replica gives one prepare vote per ballot, even if a faulty proposer proposes two take
/// requests.
#[test]
fn votes_a10_second_prepare_vote_of_a_ballot_is_refused() {
    let (mut world, client, target) = World::with_proposer(1);
    let other = world.client(2);
    let takes = [client.take(&target, 1), other.take(&target, 1)];
    for take in &takes {
        world.propose(take);
        assert_eq!(prepare_votes(&world), 1);
    }
}

/// A11: a proposal must contain exactly `P` promises, and must be for the take request that they
/// force.
#[test]
fn votes_a11_choice_is_checked() {
    let (mut world, client, target) = World::with_proposer(1);
    let other = world.client(2);
    let (mine, theirs) = (client.take(&target, 1), other.take(&target, 1));
    let hash = world.hash(&mine);
    // Two of three gave their first vote to `mine`.
    let mut forced = proposal(&world, &target.id, 1, &theirs, &[3]);
    forced.takes.push(mine);
    for by in [1, 2] {
        let promise = PromisePayload {
            first: Some(hash),
            ..promise_of(&target.id, 1, &[hash])
        };
        forced.promises.push(world.keys.promise(by, &promise));
    }
    world.peer(1, 0, PeerMessage::Propose(forced.clone()));
    assert_eq!(
        prepare_votes(&world),
        0,
        "another value than the forced one"
    );
    let mut few = forced.clone();
    few.hash = hash;
    few.promises.pop();
    world.peer(1, 0, PeerMessage::Propose(few));
    let mut twice = forced.clone();
    twice.hash = hash;
    twice.promises[0] = twice.promises[1].clone();
    world.peer(1, 0, PeerMessage::Propose(twice));
    assert_eq!(prepare_votes(&world), 0);
    forced.hash = hash;
    world.peer(2, 0, PeerMessage::Propose(forced.clone()));
    assert_eq!(
        prepare_votes(&world),
        0,
        "not from the proposer of the ballot"
    );
    world.peer(1, 0, PeerMessage::Propose(forced));
    assert_eq!(prepare_votes(&world), 1);
}

/// A11: a replica accepts no prepared certificate of a ballot below the one that it has promised,
/// and no certificate that would replace a higher one.
#[test]
fn votes_a11_prepared_certificate_below_the_promise_is_refused() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let take = client.take(&target, 1);
    world.promises(&[1, 2], 0, 3, &take);
    world.votes(&[1, 2, 3], 0, VoteKind::Prepare, 2, &take);
    assert_eq!(world.votes_of(0, VoteKind::Commit), []);
    let high = world.votes(&[1, 2, 3], 0, VoteKind::Prepare, 4, &take);
    world.votes(&[1, 2, 3], 0, VoteKind::First, 0, &take);
    world.pass_ms(250);
    assert_eq!(world.votes_of(0, VoteKind::Commit), [high]);
}

/// a replica that lacks the take request that votes name, and the content that the take
/// request names, asks its peers for both. Then it gives a commit vote.
#[test]
fn votes_r54_commit_vote_waits_for_the_take_and_its_content() {
    let (mut world, client) = World::with_client(&[0]);
    let target = world.target(client.entry(1, task(1)));
    let take = client.take(&target, 1);
    let stmt = world.votes(&[1, 2, 3], 0, VoteKind::Prepare, 1, &take);
    let asked = |world: &World, key| world.wire.contains(&(0, 2, PeerMessage::Fetch(key)));
    world.pass_ms(50);
    let missing_take = FetchTarget::Take(target.id.clone(), stmt.hash);
    assert!(asked(&world, missing_take));
    world.peer(2, 0, PeerMessage::FetchReply(FetchReply::Take(take)));
    let content = FetchTarget::Content(target.id.clone(), target.hash);
    assert!(asked(&world, content));
    assert_eq!(world.votes_of(0, VoteKind::Commit), []);
    let reply = FetchReply::Content(target.id.clone(), target.content);
    world.peer(2, 0, PeerMessage::FetchReply(reply));
    assert_eq!(world.votes_of(0, VoteKind::Commit), [stmt]);
}

/// R-4.3b: a replica that counts `F` equal first votes applies the decision, and tells the clients
/// that lost. The winner learns the outcome from the votes.
#[test]
fn votes_r43_f_first_votes_decide() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let competitor = world.client(2);
    let (take, other) = (client.take(&target, 1), competitor.take(&target, 1));
    let won = world.send(&client, 0, vote_request(&take));
    let lost = world.send(&competitor, 0, vote_request(&other));
    world.votes(&[1, 2], 0, VoteKind::First, 0, &take);
    assert!(!world.is_removed(&client, 0, &target.id));
    world.votes(&[3], 0, VoteKind::First, 0, &take);
    assert_eq!(world.answer(0, &client, won), VOTED);
    let removed = ReplyBody::Removed { id: target.id };
    assert_eq!(world.answer(0, &competitor, lost), Some(removed));
}

/// A faulty replica votes, but does not tell the client so. The client has fewer than `F` replies,
/// and asks again. Then the replica tells it that it won, as soon as the votes decide.
#[test]
fn votes_r43_winner_is_told_when_it_repeats_its_take() {
    for asks_again in [false, true] {
        let (mut world, client, target) = World::with_entry(&[0]);
        let take = client.take(&target, 1);
        let request = world.send(&client, 0, vote_request(&take));
        if asks_again {
            world.send_as(&client, 0, request, vote_request(&take));
        }
        world.votes(&[1, 2, 3], 0, VoteKind::First, 0, &take);
        let last = if asks_again {
            ReplyBody::Won
        } else {
            ReplyBody::Voted
        };
        assert_eq!(world.answer(0, &client, request), Some(last));
    }
}

/// `q` equal first votes cause a commit vote at once if `F` cannot be reached, because this
/// replica voted for another take request. Otherwise the commit vote follows when the missing vote
/// is late.
#[test]
fn votes_r54_q_first_votes_cause_a_commit_vote_if_f_cannot_be_reached() {
    for has_competitor in [true, false] {
        let (mut world, client, target) = World::with_entry(&[0]);
        let competitor = world.client(2);
        let take = client.take(&target, 1);
        let voters: &[u16] = if has_competitor { &[1, 2, 3] } else { &[1, 2] };
        if has_competitor {
            world.ask_vote(&competitor, 0, &competitor.take(&target, 1));
        }
        world.ask_vote(&client, 0, &take);
        let stmt = world.votes(voters, 0, VoteKind::First, 0, &take);
        let at_once = world.votes_of(0, VoteKind::Commit).len();
        assert_eq!(at_once, usize::from(has_competitor));
        world.pass_ms(25);
        assert_eq!(world.votes_of(0, VoteKind::Commit), [stmt]);
        assert_eq!(world.ballot(0, &target.id), Ballot(0));
    }
}

/// First votes wait up to 5 ms for others, and share a signature with them.
#[test]
fn votes_first_votes_are_sent_together() {
    let (mut world, client) = World::with_client(&[0]);
    for seq in 1..=3 {
        let target = world.out(&client, seq, task(seq), &[0]);
        world.ask_vote(&client, 0, &client.take(&target, seq));
    }
    assert_eq!(world.votes_of(0, VoteKind::First), []);
    world.pass_ms(5);
    let batches = world
        .wire
        .iter()
        .filter_map(|(_, to, message)| match message {
            PeerMessage::Votes(batch) if *to == 1 => Some(batch.votes.len()),
            _ => None,
        });
    assert_eq!(batches.collect::<Vec<_>>(), [3]);
}

#[test]
fn votes_contradicting_votes_are_evidence() {
    let (mut world, client, target) = World::with_entry(&[0]);
    for number in [1, 2] {
        let take = client.take(&target, number);
        world.votes(&[3], 0, VoteKind::First, 0, &take);
    }
    assert!(world.has_evidence(Kind::First), "{:?}", world.events);
}

/// The take request of a replacement waits until the replica has applied the swap. Then its number
/// is checked against what the client had settled when it sent the take request.
#[test]
fn votes_take_of_a_replacement_waits_for_the_swap() {
    let (mut world, client) = World::with_client(&[0]);
    let settled = UNSETTLED_TAKES_MAX + 10;
    world.settled.insert(client.at, settled);
    let target = world.out(&client, 1, task(1), &[0]);
    let decision = world.decision(&client.take_and_replace(&target, settled, task(2)));
    let replacement = world.replacement_of(&decision);
    let request = vote_request(&client.take(&replacement, settled + 1));
    let request = world.send(&client, 0, request);
    assert_eq!(world.answer(0, &client, request), None);
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_eq!(world.answer(0, &client, request), VOTED);
}

/// A malicious client cannot fill the memory with contents that nobody signed.
#[test]
fn votes_take_with_a_forged_content_is_refused() {
    let (mut world, client, target) = World::with_entry(&[0]);
    let later = Target {
        id: target.id.at(7),
        ..target
    };
    let take = client.take(&later, 1);
    let forged = SignedBytes {
        payload: vec![7; 1_000_000],
        ..take.clone()
    };
    let answer = world.ask(
        &client,
        0,
        vote_request_with(take, &Content::Signed(forged)),
    );
    assert_refused!(answer, Forged(_));
}

/// A first vote leaves after 5 ms, also if the timer of earlier votes was set before.
#[test]
fn votes_r43_first_vote_does_not_wait_for_a_late_timer() {
    let (mut world, client) = World::with_client(&[0]);
    let targets = [1, 2].map(|seq| world.out(&client, seq, task(seq), &[0]));
    world.pass_ms(10_000);
    let takes = [1, 2].map(|number| client.take(&targets[number as usize - 1], number));
    world.ask_vote(&client, 0, &takes[0]);
    world.pass_ms(1);
    // The client repeats its request, so the vote leaves at once.
    world.ask_vote(&client, 0, &takes[0]);
    assert_eq!(world.votes_of(0, VoteKind::First).len(), 1);
    world.pass_ms(1);
    world.ask_vote(&client, 0, &takes[1]);
    world.pass_ms(5);
    assert_eq!(world.votes_of(0, VoteKind::First).len(), 2);
}
