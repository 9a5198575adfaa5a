//! Tests of the votes of one replica (R-3.1, R-4.3a). The test plays the other three.

use bts_core::configuration::{Allow, Policy};
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::Content;
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::ids::Ballot;
use bts_core::limits::UNSETTLED_TAKES_MAX;
use bts_core::message::{
    ClientBody, FetchReply, FetchTarget, PeerMessage, ReadMode, Refused, ReplyBody, TakeMessage,
};
use bts_core::replica::Event;
use bts_core::time::Span;
use bts_test_signing::statement;

use crate::anti_entropy::is_held;
use crate::signed_messages::{
    Client, Target, any, bare, promise_of, proposal, read, task, with_proposer,
};
use crate::support::{Plan, VOTE_IS_LATE, World};

fn alone() -> (World, Client) {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    (world, client)
}

/// Asks for a first vote. There is no answer if the replica has voted for another take request, until the instance ends.
fn ask_vote(world: &mut World, client: &Client, take: &SignedBytes) -> Option<ReplyBody> {
    world.ask(client, 0, ClientBody::Take(bare(take)))
}

fn prepared(world: &World) -> usize {
    world.votes_of(0, VoteKind::Prepare).len()
}

/// A2: two contents of one id share one instance. A replica that voted for a take request of one does not vote for a take
/// request of the other.
#[test]
fn votes_a2_two_contents_have_one_instance() {
    let (mut world, client) = alone();
    let one = world.out(&client, 1, task(1), &[0]);
    let other = world.out(&client, 1, task(2), &[0]);
    assert_eq!(one.id, other.id);
    let reported =
        |(_, e): &(u16, Event)| matches!(e, Event::Equivocation(e) if e.kind == Kind::Entry);
    assert!(
        world.events.iter().any(reported),
        "the replica reports its writer"
    );
    let answer = ask_vote(&mut world, &client, &client.take(&one, 1));
    assert_eq!(answer, Some(ReplyBody::Voted));
    let answer = ask_vote(&mut world, &client, &client.take(&other, 2));
    assert_eq!(answer, None);
    let decision = world.decision(&client.take(&one, 1));
    world.peer(1, 0, PeerMessage::Decide(decision));
    let answer = world.ask(&client, 0, read(any("task"), ReadMode::Rdp));
    let Some(ReplyBody::Found { candidates, .. }) = answer else {
        panic!("{answer:?}")
    };
    assert!(candidates.is_empty(), "removed with all its contents");
}

#[test]
fn votes_a2_content_must_be_held() {
    let (mut world, client) = alone();
    world.out(&client, 1, task(1), &[0]);
    let other = world.target(client.entry(1, task(2)));
    let answer = ask_vote(&mut world, &client, &client.take(&other, 1));
    let (id, hash) = (other.id.clone(), other.hash);
    assert_eq!(answer, Some(ReplyBody::NotHeld { id, hash }));
    let request = TakeMessage {
        content: Some(other.content.clone()),
        ..bare(&client.take(&other, 1))
    };
    let answer = world.ask(&client, 0, ClientBody::Take(request));
    assert_eq!(answer, Some(ReplyBody::Voted));
}

/// A3: a vote is for the hash of the whole take request, so take requests with different replacements are different values.
#[test]
fn votes_a3_takes_with_different_replacements_are_different_values() {
    let (mut world, client) = alone();
    let target = world.out(&client, 1, task(1), &[0]);
    let one = client.take_and_replace(&target, 1, task(5));
    let other = client.take_and_replace(&target, 1, task(6));
    let answer = ask_vote(&mut world, &client, &one);
    assert_eq!(answer, Some(ReplyBody::Voted));
    assert_eq!(ask_vote(&mut world, &client, &other), None);
}

/// A3: a replacement exists only by a decided take request. A client cannot write an entry with its id.
#[test]
fn votes_a3_client_cannot_write_a_replacement() {
    let (mut world, client) = alone();
    let target = world.out(&client, 1, task(1), &[0]);
    let entry = client.key.entry(target.id.next(), task(2));
    let answer = world.ask(&client, 0, ClientBody::Out { entry });
    assert!(matches!(
        answer,
        Some(ReplyBody::Refused(Refused::Malformed(_)))
    ));
}

#[test]
fn votes_a3_take_of_another_signer_gets_no_vote() {
    let (mut world, client) = alone();
    let other = world.client(2);
    let target = world.out(&client, 1, task(1), &[0]);
    let take = other.take(&target, 1);
    let answer = ask_vote(&mut world, &client, &take);
    assert!(
        matches!(answer, Some(ReplyBody::Refused(Refused::Malformed(_)))),
        "{answer:?}"
    );
}

/// A cluster where only `writer` may take from the space: the space admits no other client, or the cluster does not.
fn closed_space(of_cluster: bool) -> (World, Client, Client) {
    let writer = World::with_real(&[0]).client(1).at.key;
    let writer = Allow::Keys([writer].into());
    let mut policy = Policy::default();
    if of_cluster {
        policy.clients = writer;
    } else {
        let name = bts_core::ids::SpaceName::new("jobs").expect("a good name");
        policy.spaces.entry(name).or_default().take = writer;
    }
    let mut world = World::new(Plan {
        real: vec![0],
        policy,
        ..Plan::default()
    });
    let (writer, thief) = (world.client(1), world.client(2));
    (world, writer, thief)
}

/// A4: in a free choice the policy counts. A faulty proposer of ballot 1 proposes a take request of a client without the right to
/// take, with promises that name this take request.
#[test]
fn votes_a4_free_choice_obeys_the_policy() {
    check_theft(closed_space(false));
}

/// A4: the same with a key that no client of the cluster has. The faulty replica may have invented it.
#[test]
fn votes_a4_invented_key_has_no_rights() {
    check_theft(closed_space(true));
}

fn check_theft((mut world, writer, thief): (World, Client, Client)) {
    let target = with_proposer(&mut world, &writer, 1, &[0]);
    let theft = thief.take(&target, 1);
    let answer = ask_vote(&mut world, &thief, &theft);
    assert!(
        matches!(answer, Some(ReplyBody::Refused(Refused::Forbidden(_)))),
        "{answer:?}"
    );
    let stolen = proposal(&world, &target.id, 1, &theft, &[1, 2, 3]);
    world.peer(1, 0, PeerMessage::Propose(stolen));
    assert_eq!(prepared(&world), 0);
    let bought = writer.take(&target, 1);
    let good = proposal(&world, &target.id, 1, &bought, &[1, 2, 3]);
    world.peer(1, 0, PeerMessage::Propose(good));
    assert_eq!(prepared(&world), 1);
}

/// A4: a replica gives a prepare vote only if it holds the entry. Otherwise an id could be used up before its writer uses it.
#[test]
fn votes_a4_content_must_be_held_to_prepare() {
    let (mut world, client) = alone();
    let target = with_proposer(&mut world, &client, 1, &[]);
    let take = client.take(&target, 1);
    let good = proposal(&world, &target.id, 1, &take, &[1, 2, 3]);
    world.peer(1, 0, PeerMessage::Propose(good));
    assert_eq!(prepared(&world), 0);
    let Content::Signed(entry) = target.content else {
        panic!("a written entry")
    };
    world.ask(&client, 0, ClientBody::Out { entry });
    assert_eq!(
        prepared(&world),
        1,
        "what waited for the content is handled"
    );
}

#[test]
fn votes_a7_replacement_is_stored_only_with_its_decision() {
    let (mut world, client) = alone();
    let target = world.out(&client, 1, task(1), &[0]);
    let swap = client.take_and_replace(&target, 1, task(2));
    let replacement = world.replacement_of(&world.decision(&swap));
    let request = TakeMessage {
        content: Some(replacement.content.clone()),
        ..bare(&client.take(&replacement, 2))
    };
    world.ask(&client, 0, ClientBody::Take(request));
    assert!(is_held(&mut world, &client, 0, &replacement));
    assert!(world.is_removed(&client, 0, &target.id));
}

#[test]
fn votes_a11_first_vote_after_a_promise_is_refused() {
    let (mut world, client) = alone();
    let other = world.client(2);
    let target = world.out(&client, 1, task(1), &[0]);
    enter(&mut world, &target, 1, &client.take(&target, 1));
    assert_eq!(world.ballot(0, &target.id), Ballot(1));
    let answer = ask_vote(&mut world, &other, &other.take(&target, 1));
    assert_eq!(answer, None);
    world.pass(Span::from_millis(10));
    assert_eq!(world.votes_of(0, VoteKind::First), []);
}

/// Makes replica 0 follow two others into a ballot.
fn enter(world: &mut World, target: &Target, ballot: u32, take: &SignedBytes) {
    for peer in [1, 2] {
        let promise = promise_of(&target.id, ballot, &[world.hash(take)]);
        let promise = world.keys.promise(peer, &promise);
        let takes = vec![take.clone()];
        world.peer(peer, 0, PeerMessage::Promise { promise, takes });
    }
}

/// A10: a replica gives one prepare vote per ballot, even if a faulty proposer proposes two take requests.
#[test]
fn votes_a10_second_prepare_vote_of_a_ballot_is_refused() {
    let (mut world, client) = alone();
    let other = world.client(2);
    let target = with_proposer(&mut world, &client, 1, &[0]);
    let takes = [client.take(&target, 1), other.take(&target, 1)];
    for (take, votes) in takes.iter().zip([1, 1]) {
        let proposed = proposal(&world, &target.id, 1, take, &[1, 2, 3]);
        world.peer(1, 0, PeerMessage::Propose(proposed));
        assert_eq!(prepared(&world), votes);
    }
}

/// A11: a proposal must contain exactly `P` promises, and must be for the take request that they force.
#[test]
fn votes_a11_choice_is_checked() {
    let (mut world, client) = alone();
    let other = world.client(2);
    let target = with_proposer(&mut world, &client, 1, &[0]);
    let (mine, theirs) = (client.take(&target, 1), other.take(&target, 1));
    let hash = world.hash(&mine);
    // Two of three gave their first vote to `mine`.
    let mut forced = proposal(&world, &target.id, 1, &theirs, &[3]);
    forced.takes.push(mine);
    for by in [1, 2] {
        let promise = bts_core::consensus::promise::PromisePayload {
            first: Some(hash),
            ..promise_of(&target.id, 1, &[hash])
        };
        forced.promises.push(world.keys.promise(by, &promise));
    }
    world.peer(1, 0, PeerMessage::Propose(forced.clone()));
    assert_eq!(prepared(&world), 0, "another value than the forced one");
    let mut few = forced.clone();
    few.hash = hash;
    few.promises.pop();
    world.peer(1, 0, PeerMessage::Propose(few));
    let mut twice = forced.clone();
    twice.hash = hash;
    twice.promises[0] = twice.promises[1].clone();
    world.peer(1, 0, PeerMessage::Propose(twice));
    assert_eq!(prepared(&world), 0);
    forced.hash = hash;
    world.peer(2, 0, PeerMessage::Propose(forced.clone()));
    assert_eq!(prepared(&world), 0, "not from the proposer of the ballot");
    world.peer(1, 0, PeerMessage::Propose(forced));
    assert_eq!(prepared(&world), 1);
}

/// A11: a replica accepts no prepared certificate of a ballot below the one that it has promised, and no certificate that would
/// replace a higher one.
#[test]
fn votes_a11_prepared_certificate_below_the_promise_is_refused() {
    let (mut world, client) = alone();
    let target = world.out(&client, 1, task(1), &[0]);
    let take = client.take(&target, 1);
    enter(&mut world, &target, 3, &take);
    let said = |ballot| statement(&target.id, ballot, world.hash(&take));
    let [first, low, high] = [0, 2, 4].map(said);
    world.votes(&[1, 2, 3], 0, VoteKind::Prepare, &low);
    assert_eq!(world.votes_of(0, VoteKind::Commit), []);
    world.votes(&[1, 2, 3], 0, VoteKind::Prepare, &high);
    world.votes(&[1, 2, 3], 0, VoteKind::First, &first);
    world.pass(Span::from_millis(250));
    assert_eq!(world.votes_of(0, VoteKind::Commit), [high]);
}

/// a replica that lacks the take request that votes name, and the content that the take request names, asks its peers for
/// both. Then it gives a commit vote.
#[test]
fn votes_r54_commit_vote_waits_for_the_take_and_its_content() {
    let (mut world, client) = alone();
    let target = world.target(client.entry(1, task(1)));
    let take = client.take(&target, 1);
    let said = statement(&target.id, 1, world.hash(&take));
    world.votes(&[1, 2, 3], 0, VoteKind::Prepare, &said);
    let asked = |world: &World, key| world.wire.contains(&(0, 2, PeerMessage::Fetch(key)));
    world.pass(Span::from_millis(50));
    assert!(asked(
        &world,
        FetchTarget::Take(target.id.clone(), said.hash)
    ));
    world.peer(2, 0, PeerMessage::FetchReply(FetchReply::Take(take)));
    let content = FetchTarget::Content(target.id.clone(), target.hash);
    assert!(asked(&world, content));
    assert_eq!(world.votes_of(0, VoteKind::Commit), []);
    let given = FetchReply::Content(target.id.clone(), target.content);
    world.peer(2, 0, PeerMessage::FetchReply(given));
    assert_eq!(world.votes_of(0, VoteKind::Commit), [said]);
}

/// R-4.3b: a replica that counts `F` equal first votes applies the decision, and tells the clients that lost. The winner knows
/// from the voters.
#[test]
fn votes_r43_f_first_votes_decide() {
    let (mut world, client) = alone();
    let rival = world.client(2);
    let target = world.out(&client, 1, task(1), &[0]);
    let (take, other) = (client.take(&target, 1), rival.take(&target, 1));
    let won = world.send(&client, 0, ClientBody::Take(bare(&take)));
    let lost = world.send(&rival, 0, ClientBody::Take(bare(&other)));
    let said = statement(&target.id, 0, world.hash(&take));
    world.votes(&[1, 2], 0, VoteKind::First, &said);
    assert!(!world.is_removed(&client, 0, &target.id));
    world.votes(&[3], 0, VoteKind::First, &said);
    assert_eq!(world.answer(0, &client, won), Some(ReplyBody::Voted));
    let removed = ReplyBody::Removed { id: target.id };
    assert_eq!(world.answer(0, &rival, lost), Some(removed));
}

/// A faulty replica votes, but does not tell the client so. The client has fewer than `F` replies, and asks again. Then the
/// replica tells it that it won, as soon as the votes decide.
#[test]
fn votes_r43_winner_is_told_when_it_repeats_its_take() {
    for asks_again in [false, true] {
        let (mut world, client) = alone();
        let target = world.out(&client, 1, task(1), &[0]);
        let take = client.take(&target, 1);
        let request = world.send(&client, 0, ClientBody::Take(bare(&take)));
        if asks_again {
            world.send_as(&client, 0, request, ClientBody::Take(bare(&take)));
        }
        let said = statement(&target.id, 0, world.hash(&take));
        world.votes(&[1, 2, 3], 0, VoteKind::First, &said);
        let last = match asks_again {
            true => ReplyBody::Won,
            false => ReplyBody::Voted,
        };
        assert_eq!(world.answer(0, &client, request), Some(last));
    }
}

/// `q` equal first votes cause a commit vote at once if `F` cannot be reached, because this replica voted for another
/// take request. Otherwise the commit vote follows when the missing vote is late.
#[test]
fn votes_r54_q_first_votes_cause_a_commit_vote_if_f_cannot_be_reached() {
    for has_rival in [true, false] {
        let (mut world, client) = alone();
        let rival = world.client(2);
        let target = world.out(&client, 1, task(1), &[0]);
        let take = client.take(&target, 1);
        let said = statement(&target.id, 0, world.hash(&take));
        let voters: &[u16] = match has_rival {
            true => &[1, 2, 3],
            false => &[1, 2],
        };
        if has_rival {
            ask_vote(&mut world, &rival, &rival.take(&target, 1));
        }
        ask_vote(&mut world, &client, &take);
        world.votes(voters, 0, VoteKind::First, &said);
        let at_once = world.votes_of(0, VoteKind::Commit).len();
        assert_eq!(at_once, usize::from(has_rival));
        world.pass(VOTE_IS_LATE);
        assert_eq!(world.votes_of(0, VoteKind::Commit), [said]);
        assert_eq!(world.ballot(0, &target.id), Ballot(0));
    }
}

/// First votes wait up to 5 ms for others, and share a signature with them.
#[test]
fn votes_first_votes_are_sent_together() {
    let (mut world, client) = alone();
    for seq in 1..=3 {
        let target = world.out(&client, seq, task(seq), &[0]);
        ask_vote(&mut world, &client, &client.take(&target, seq));
    }
    assert_eq!(world.votes_of(0, VoteKind::First), []);
    world.pass(Span::from_millis(5));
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
    let (mut world, client) = alone();
    let target = world.out(&client, 1, task(1), &[0]);
    for number in [1, 2] {
        let take = client.take(&target, number);
        let said = statement(&target.id, 0, world.hash(&take));
        world.votes(&[3], 0, VoteKind::First, &said);
    }
    let is_proof = |(_, event): &(u16, Event)| matches!(event, Event::Equivocation(proof) if proof.kind == Kind::First);
    assert!(world.events.iter().any(is_proof), "{:?}", world.events);
}

/// The take request of a replacement waits until the replica has applied the swap. Then its number must fit what the client had
/// settled when it sent the take request.
#[test]
fn votes_take_of_a_replacement_waits_for_the_swap() {
    let (mut world, client) = alone();
    let settled = UNSETTLED_TAKES_MAX + 10;
    world.settled.insert(client.at, settled);
    let target = world.out(&client, 1, task(1), &[0]);
    let decision = world.decision(&client.take_and_replace(&target, settled, task(2)));
    let replacement = world.replacement_of(&decision);
    let request = bare(&client.take(&replacement, settled + 1));
    let request = world.send(&client, 0, ClientBody::Take(request));
    assert_eq!(world.answer(0, &client, request), None);
    world.peer(1, 0, PeerMessage::Decide(decision));
    assert_eq!(world.answer(0, &client, request), Some(ReplyBody::Voted));
}

/// A malicious client cannot fill the memory with contents that nobody signed.
#[test]
fn votes_take_with_a_forged_content_is_refused() {
    let (mut world, client) = alone();
    let target = world.out(&client, 1, task(1), &[0]);
    let later = Target {
        id: target.id.at(7),
        ..target
    };
    let take = client.take(&later, 1);
    let forged = SignedBytes {
        payload: vec![7; 1_000_000],
        ..take.clone()
    };
    let content = Some(Content::Signed(forged));
    let answer = world.ask(&client, 0, ClientBody::Take(TakeMessage { take, content }));
    let is_refused = matches!(answer, Some(ReplyBody::Refused(Refused::Forged(_))));
    assert!(is_refused, "{answer:?}");
}

/// A first vote leaves after 5 ms, also if the timer of earlier votes was set before.
#[test]
fn votes_r43_first_vote_does_not_wait_for_a_late_timer() {
    let (mut world, client) = alone();
    let targets = [1, 2].map(|seq| world.out(&client, seq, task(seq), &[0]));
    world.pass(Span::from_millis(10_000));
    let takes = [1, 2].map(|number| client.take(&targets[number as usize - 1], number));
    ask_vote(&mut world, &client, &takes[0]);
    world.pass(Span::from_millis(1));
    // The client repeats its request, so the vote leaves at once.
    ask_vote(&mut world, &client, &takes[0]);
    assert_eq!(world.votes_of(0, VoteKind::First).len(), 1);
    world.pass(Span::from_millis(1));
    ask_vote(&mut world, &client, &takes[1]);
    world.pass(Span::from_millis(5));
    assert_eq!(world.votes_of(0, VoteKind::First).len(), 2);
}
