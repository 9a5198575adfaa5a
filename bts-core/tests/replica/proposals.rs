//! A replica judges a proposal only by the take requests that the proposal contains. Other take requests that the replica
//! knows do not change the result.

use bts_core::consensus::ballot;
use bts_core::consensus::certificate::VoteKind;
use bts_core::consensus::choose::order;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ReplicaId};
use bts_core::message::{ClientBody, FetchReply, FetchTarget, PeerMessage, Proposal};

use crate::anti_entropy::counter;
use crate::signed_messages::{Client, Target, bare, promise_of, task, with_proposer};
use crate::support::World;

/// Returns whether replica 0 has given a prepare vote.
fn voted(world: &World) -> bool {
    !world.votes_of(0, VoteKind::Prepare).is_empty()
}

/// Returns a proposal with promises of replicas 1 to 3. The promises name the take requests in `named`, and the proposal contains
/// those in `carried`.
fn proposal(
    world: &World,
    target: &Target,
    ballot: u32,
    named: &[&SignedBytes],
    carried: &[&SignedBytes],
) -> Proposal {
    let ops: Vec<_> = named.iter().map(|take| world.hash(take)).collect();
    let one = &ops[..1];
    let promise = |by, takes| {
        world
            .keys
            .promise(by, &promise_of(&target.id, ballot, takes))
    };
    Proposal {
        id: target.id.clone(),
        ballot: Ballot(ballot),
        hash: ops[0],
        promises: vec![promise(1, one), promise(2, one), promise(3, &ops)],
        takes: carried.iter().map(|take| (*take).clone()).collect(),
    }
}

/// The promise of a faulty replica names the first take request in order. A faulty client gave this take request to one voter
/// only. The proposer cannot know it, and proposes the next one.
#[test]
fn proposal_d3_take_that_only_the_voter_knows_is_ignored() {
    let mut world = World::with_real(&[0]);
    let clients: Vec<Client> = (1..3).map(|seed| world.client(seed)).collect();
    let target = world.out(&clients[0], 1, task(1), &[0]);
    let mut takes: Vec<_> = clients
        .iter()
        .map(|client| (client, client.take(&target, 1)))
        .collect();
    takes.sort_by_key(|(client, take)| order(&target.id, &client.at.key, world.hash(take)));
    let [(client, least), (_, next)] = takes.as_slice() else {
        unreachable!("two clients");
    };
    world.ask(client, 0, ClientBody::Take(bare(least)));

    let size = world.keys.configuration.size();
    let proposer = |ballot| ballot::proposer(size, &target.id, Ballot(ballot));
    let ballot = (1..3)
        .find(|ballot| proposer(*ballot) != ReplicaId(0))
        .expect("two proposers");
    let proposal = proposal(&world, &target, ballot, &[next, least], &[next]);
    world.peer(proposer(ballot).0, 0, PeerMessage::Propose(proposal));
    assert!(voted(&world), "{:?}", world.events);
    assert_eq!(world.events, [], "nobody is blamed");
}

/// (A2) A faulty writer signed two contents. The proposer proposes a take request of the content that a voter lacks. The voter
/// asks the proposer for the content, and then votes.
#[test]
fn proposal_a2_voter_requests_missing_content() {
    let mut world = World::with_real(&[0]);
    let (writer, other) = (world.client(1), world.client(2));
    let held = with_proposer(&mut world, &writer, 1, &[0]);
    let seq = (1000..2000).find(|seq| world.target(writer.entry(*seq, task(*seq))).id == held.id);
    let lacked = world.target(writer.entry(seq.expect("written above"), task(0)));
    let (wanted, rival) = (other.take(&lacked, 1), other.take(&held, 2));
    let mut proposal = proposal(&world, &held, 1, &[&rival, &wanted], &[&rival, &wanted]);
    proposal.hash = world.hash(&wanted);
    world.peer(1, 0, PeerMessage::Propose(proposal));
    assert!(!voted(&world));
    assert_eq!(world.events, [], "nobody is blamed");
    let key = FetchTarget::Content(lacked.id.clone(), lacked.hash);
    let asked = (0, 1, PeerMessage::Fetch(key));
    assert!(world.wire.contains(&asked), "{:?}", world.wire);

    let given = FetchReply::Content(lacked.id.clone(), lacked.content);
    world.peer(1, 0, PeerMessage::FetchReply(given));
    assert!(voted(&world), "{:?}", world.wire);
}

/// (A2) A replica requests the missing contents of all take requests in a promise, even if the promise is valid because of
/// another take request. Otherwise a proposer could not propose the take request that all others allow.
#[test]
fn promise_a2_proposer_requests_missing_content() {
    let mut world = World::with_real(&[0]);
    let (writer, other) = (world.client(1), world.client(2));
    let held = world.out(&writer, 1, task(1), &[0]);
    let lacked = world.target(writer.entry(1, task(2)));
    let takes = vec![other.take(&held, 1), other.take(&lacked, 2)];
    let ops: Vec<_> = takes.iter().map(|take| world.hash(take)).collect();
    let promise = world.keys.promise(2, &promise_of(&held.id, 1, &ops));
    world.peer(2, 0, PeerMessage::Promise { promise, takes });
    let key = FetchTarget::Content(lacked.id, lacked.hash);
    assert!(
        world.wire.contains(&(0, 2, PeerMessage::Fetch(key))),
        "{:?}",
        world.wire
    );
}

/// A malicious writer sends another content of the entry while promises arrive. A replica must not refuse its own choice because
/// of this.
#[test]
fn proposal_d3_late_content_does_not_invalidate_the_choice() {
    let mut world = World::with_real(&[0]);
    let client = world.client(1);
    let size = world.keys.configuration.size();
    let is_proposer = |seq: &u64| {
        let id = world.target(client.entry(*seq, task(1))).id;
        ballot::proposer(size, &id, Ballot(1)) == ReplicaId(0)
    };
    let seq = (1..)
        .find(is_proposer)
        .expect("replica 0 is the proposer for some entry");
    let held = world.out(&client, seq, task(1), &[0]);
    let late = world.target(client.entry(seq, task(2)));
    let known = client.take(&held, 1);
    let hidden = (2..)
        .map(|number| client.take(&late, number))
        .find(|take| world.hash(take) < world.hash(&known))
        .expect("half of them are less");
    let promise = |world: &World, by, first: Option<&SignedBytes>, takes: Vec<SignedBytes>| {
        let ops: Vec<_> = takes.iter().map(|take| world.hash(take)).collect();
        let mut payload = promise_of(&held.id, 1, &ops);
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
    let refused = counter(&mut world, &client, 0, "free choice differs");
    assert_eq!(refused, None);
}
