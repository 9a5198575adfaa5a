//! A replica judges a proposal only by the take requests that the proposal contains. Other
//! take requests that the replica knows do not change the result.

use bts_core::consensus::ballot;
use bts_core::consensus::certificate::VoteKind;
use bts_core::consensus::choose::order;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ReplicaId};
use bts_core::message::{FetchReply, FetchTarget, PeerMessage, Proposal};

use crate::signed_messages::{Target, promise_of, task};
use crate::support::World;

/// Returns whether replica 0 has given a prepare vote.
fn voted(world: &World) -> bool {
    !world.votes_of(0, VoteKind::Prepare).is_empty()
}

/// Returns a proposal with promises of replicas 1 to 3. The promises name the take requests in
/// `named`, and the proposal contains those in `carried`.
fn proposal_naming(
    world: &World,
    target: &Target,
    ballot: u32,
    named: &[&SignedBytes],
    carried: &[&SignedBytes],
) -> Proposal {
    let hashes: Vec<_> = named.iter().map(|take| world.hash(take)).collect();
    let one = &hashes[..1];
    let payload = |takes| promise_of(&target.id, ballot, takes);
    let promise = |by, takes| world.keys.promise(by, &payload(takes));
    Proposal {
        id: target.id.clone(),
        ballot: Ballot(ballot),
        hash: hashes[0],
        promises: vec![promise(1, one), promise(2, one), promise(3, &hashes)],
        takes: carried.iter().map(|take| (*take).clone()).collect(),
    }
}

/// The promise of a faulty replica names the take request that comes first in the order of the free
/// choice. A faulty client gave this take request to one voter only. The proposer cannot know it,
/// and proposes the next one.
#[test]
fn proposal_d3_take_that_only_the_voter_knows_is_ignored() {
    let (mut world, clients) = World::with_clients::<2>(&[0]);
    let target = world.out(&clients[0], 1, task(1), &[0]);
    let mut takes: Vec<_> = clients
        .iter()
        .map(|client| (client, client.take(&target, 1)))
        .collect();
    takes.sort_by_key(|(client, take)| order(&target.id, &client.at.key, world.hash(take)));
    let [(client, least), (_, next)] = takes.as_slice() else {
        unreachable!("two clients");
    };
    world.ask_vote(client, 0, least);

    let size = world.keys.configuration.size();
    let proposer = |ballot| ballot::proposer(size, &target.id, Ballot(ballot));
    let ballot = (1..3)
        .find(|ballot| proposer(*ballot) != ReplicaId(0))
        .expect("two proposers");
    let proposal = proposal_naming(&world, &target, ballot, &[next, least], &[next]);
    world.peer(proposer(ballot).0, 0, PeerMessage::Propose(proposal));
    assert!(voted(&world), "{:?}", world.events);
    assert_eq!(world.events, [], "nobody is blamed");
}

/// (A2) A faulty writer signed two contents. The proposer proposes a take request of the content
/// that a voter lacks. The voter asks the proposer for the content, and then votes.
#[test]
fn proposal_a2_voter_requests_missing_content() {
    let (mut world, writer, held) = World::with_proposer(1);
    let other = world.client(2);
    let missing = world.target(writer.entry(held.id.seq().0, task(0)));
    let (wanted, other_take) = (other.take(&missing, 1), other.take(&held, 2));
    let mut proposal = proposal_naming(
        &world,
        &held,
        1,
        &[&other_take, &wanted],
        &[&other_take, &wanted],
    );
    proposal.hash = world.hash(&wanted);
    world.peer(1, 0, PeerMessage::Propose(proposal));
    assert!(!voted(&world));
    assert_eq!(world.events, [], "nobody is blamed");
    let key = FetchTarget::Content(missing.id.clone(), missing.hash);
    let asked = (0, 1, PeerMessage::Fetch(key));
    assert!(world.wire.contains(&asked), "{:?}", world.wire);

    let reply = FetchReply::Content(missing.id.clone(), missing.content);
    world.peer(1, 0, PeerMessage::FetchReply(reply));
    assert!(voted(&world), "{:?}", world.wire);
}

/// (A2) A replica requests the missing contents of all take requests in a promise, even if the
/// promise is valid because of another take request. Otherwise a proposer could not propose the
/// take request that all others allow.
#[test]
fn promise_a2_proposer_requests_missing_content() {
    let (mut world, [writer, other]) = World::with_clients(&[0]);
    let held = world.out(&writer, 1, task(1), &[0]);
    let missing = world.target(writer.entry(1, task(2)));
    let takes = vec![other.take(&held, 1), other.take(&missing, 2)];
    let hashes: Vec<_> = takes.iter().map(|take| world.hash(take)).collect();
    let promise = world.keys.promise(2, &promise_of(&held.id, 1, &hashes));
    world.peer(2, 0, PeerMessage::Promise { promise, takes });
    let key = FetchTarget::Content(missing.id, missing.hash);
    let asked = (0, 2, PeerMessage::Fetch(key));
    assert!(world.wire.contains(&asked), "{:?}", world.wire);
}

/// A malicious writer sends another content of the entry while promises arrive. A replica must not
/// refuse its own choice because of this.
#[test]
fn proposal_d3_late_content_does_not_invalidate_the_choice() {
    let (mut world, client, held) = World::with_proposer(0);
    let seq = held.id.seq().0;
    let late = world.target(client.entry(seq, task(2)));
    let known = client.take(&held, 1);
    let hidden = (2..)
        .map(|number| client.take(&late, number))
        .find(|take| world.hash(take) < world.hash(&known))
        .expect("a take request with a smaller hash");
    let promise = |world: &World, by, first: Option<&SignedBytes>, takes: Vec<SignedBytes>| {
        let hashes: Vec<_> = takes.iter().map(|take| world.hash(take)).collect();
        let mut payload = promise_of(&held.id, 1, &hashes);
        payload.first = first.map(|take| world.hash(take));
        PeerMessage::Promise {
            promise: world.keys.promise(by, &payload),
            takes,
        }
    };
    let both = vec![hidden.clone(), known.clone()];
    let lie = promise(&world, 3, Some(&hidden), both);
    world.peer(3, 0, lie);
    world.out(&client, seq, task(2), &[0]);
    let correct = promise(&world, 1, None, vec![known]);
    world.peer(1, 0, correct);
    let refused = world.counter(&client, 0, "free choice differs");
    assert_eq!(refused, None);
}
