//! The false votes of a [liar](super::liar): votes for everything, for Takes that do not exist, different ones for each replica,
//! and late ones.

use bts_core::codec;
use bts_core::consensus::certificate::{CertificateKind, Statement, VoteBatch, VoteKind};
use bts_core::content::Decision;
use bts_core::hash::Digest;
use bts_core::ids::{Ballot, ClientRef, EntryId, Seq, TakeHash};
use bts_core::message::{ClientBody, ClientRequest, PeerMessage, ReplyBody};
use bts_core::replica::Outgoing;

use super::forge;
use super::hand::{Hand, answer};

/// Votes for entries that nobody wrote, in one batch.
const UNKNOWN: usize = 40;

type Votes = Vec<(VoteKind, Statement)>;

/// Votes for every Take that a client sends.
pub(super) fn agree_with_client(
    hand: &mut Hand,
    to: ClientRef,
    request: &ClientRequest,
) -> Vec<Outgoing> {
    let ClientBody::Take(take) = &request.body else {
        return Vec::new();
    };
    let said = forge::first_statement(hand.adversaries.configuration(), &take.take);
    let votes = said.into_iter().map(|said| (VoteKind::First, said));
    let mut sent = vote(hand, votes.collect());
    sent.push(answer(to, request, ReplyBody::Voted));
    sent
}

/// Votes for every proposal. Repeats each vote of a peer, and adds a commit vote for the same Take.
pub(super) fn agree_with_peer(hand: &mut Hand, message: &PeerMessage) -> Vec<Outgoing> {
    let votes = match message {
        PeerMessage::Propose(proposal) => {
            let said = Statement {
                id: proposal.id.clone(),
                ballot: proposal.ballot,
                hash: proposal.hash,
            };
            vec![(VoteKind::Prepare, said)]
        }
        PeerMessage::Votes(batch) => {
            let votes = votes_in(batch).into_iter();
            let votes =
                votes.flat_map(|(kind, said)| [(kind, said.clone()), (VoteKind::Commit, said)]);
            votes.collect()
        }
        _ => Vec::new(),
    };
    vote(hand, votes)
}

/// Sends these votes to all peers, except those that the liar has given before. Otherwise two liars that agree with each other
/// would never stop.
fn vote(hand: &mut Hand, mut votes: Votes) -> Vec<Outgoing> {
    votes.sort();
    votes.dedup();
    {
        let knowledge = hand.adversaries.knowledge();
        votes.retain(|(kind, said)| {
            let given = knowledge.votes.get(said);
            !given.is_some_and(|given| given.contains_key(&(hand.me, *kind)))
        });
    }
    if votes.is_empty() {
        return Vec::new();
    }
    let message = PeerMessage::Votes(hand.forge.votes(votes));
    hand.adversaries.learn_from(hand.me, &message);
    hand.to_peers(&message)
}

/// Changes the Takes in about half of the votes. Each call changes others, so each replica receives different votes.
pub(super) fn equivocate(hand: &mut Hand, batch: &VoteBatch) -> Option<VoteBatch> {
    let mut votes = votes_in(batch);
    for (_, said) in &mut votes {
        if hand.rng.chance(500) {
            said.hash = any_take(hand, &said.id);
        }
    }
    (!votes.is_empty()).then(|| hand.forge.votes(votes))
}

/// Returns a known Take of the entry, or one that does not exist.
fn any_take(hand: &mut Hand, id: &EntryId) -> TakeHash {
    let known = hand.adversaries.some_take(&mut hand.rng, Some(id));
    let known = known.filter(|_| hand.rng.chance(700));
    known.map_or_else(|| TakeHash(Digest(hand.rng.bytes())), |(hash, _)| hash)
}

/// Returns only the first votes of a batch.
pub(super) fn only_first(hand: &Hand, batch: &VoteBatch) -> Option<VoteBatch> {
    let mut votes = votes_in(batch);
    votes.retain(|(kind, _)| *kind == VoteKind::First);
    (!votes.is_empty()).then(|| hand.forge.votes(votes))
}

/// Votes in the instances of many entries that nobody wrote.
pub(super) fn vote_for_unknown(hand: &mut Hand) -> Option<PeerMessage> {
    let like = {
        let knowledge = hand.adversaries.knowledge();
        let ids: Vec<_> = knowledge.contents.keys().collect();
        (*hand.rng.pick(&ids)?).clone()
    };
    let votes = (0..UNKNOWN).map(|_| {
        let seq = Seq(hand.rng.number());
        let said = Statement {
            id: EntryId::written(like.space().clone(), *like.writer(), like.session(), seq),
            ballot: Ballot::ZERO,
            hash: TakeHash(Digest(hand.rng.bytes())),
        };
        (VoteKind::First, said)
    });
    let votes = votes.collect();
    Some(PeerMessage::Votes(hand.forge.votes(votes)))
}

/// Sends one replica what the liar has withheld. That is a decision, if the known votes and those of the faulty replicas suffice,
/// and otherwise a vote.
pub(super) fn show_late(hand: &mut Hand) -> Option<Outgoing> {
    let to = hand.some_peer().filter(|_| hand.rng.chance(200))?;
    let knowledge = hand.adversaries.knowledge();
    let statements: Vec<_> = knowledge.votes.iter().collect();
    let (said, votes) = hand.rng.pick(&statements)?;
    let kinds = [VoteKind::First, VoteKind::Prepare, VoteKind::Commit];
    let kinds = kinds.map(|kind| said.well_formed(kind).is_ok().then_some(kind));
    let kind = (*hand.rng.pick(&kinds)?)?;
    let genuine = votes.values().filter(|vote| vote.kind == kind).cloned();
    let own = knowledge.replicas.iter().map(|own| own.vote(kind, said));
    let mut all: Vec<_> = genuine.chain(own).collect();
    all.sort_by_key(|vote| vote.replica);
    all.dedup_by_key(|vote| vote.replica);
    let certificate = forge::certificate(&all)?;
    let message = match certificate.meaning(hand.adversaries.configuration().size()) {
        CertificateKind::Decision => {
            let (take, _) = knowledge.takes.get(&said.hash)?.clone();
            PeerMessage::Decide(Decision { certificate, take })
        }
        CertificateKind::Prepared => {
            let vote = (kind, (*said).clone());
            PeerMessage::Votes(hand.forge.votes(vec![vote]))
        }
    };
    Some(Outgoing::Peer(to, message))
}

/// Returns the votes of a batch that can be decoded.
fn votes_in(batch: &VoteBatch) -> Votes {
    let votes = batch.votes.iter();
    let votes = votes.filter_map(|(kind, payload)| {
        let said = codec::decode_payload::<Statement>(payload).ok()?;
        Some((*kind, said))
    });
    votes.collect()
}
