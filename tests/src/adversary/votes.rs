//! The false votes of a [liar](super::liar): votes for everything, for take requests that do not
//! exist, different ones for each replica, and late ones.

use bts_core::consensus::certificate::{CertificateKind, Statement, VoteBatch, VoteKind};
use bts_core::content::Decision;
use bts_core::hash::Digest;
use bts_core::ids::{Ballot, ClientId, Seq, TakeHash, VersionId};
use bts_core::message::{ClientBody, ClientRequest, PeerMessage, ReplyBody};
use bts_core::replica::Outgoing;

use super::forge;
use super::liar_context::{LiarContext, answer};

/// Number of votes in a batch for entries that nobody wrote.
const UNKNOWN: usize = 40;

type Votes = Vec<(VoteKind, Statement)>;

/// Votes for every take request that a client sends.
pub(super) fn agree_with_client(
    context: &mut LiarContext,
    to: ClientId,
    request: &ClientRequest,
) -> Vec<Outgoing> {
    let ClientBody::Take(take) = &request.body else {
        return Vec::new();
    };
    let statement = forge::first_statement(context.adversaries.configuration(), &take.take);
    let votes = statement
        .into_iter()
        .map(|statement| (VoteKind::First, statement));
    let mut sent = vote(context, votes.collect());
    sent.push(answer(to, request, ReplyBody::Voted));
    sent
}

/// Votes for every proposal. Repeats each vote of a peer, and adds a commit vote for the same take
/// request.
pub(super) fn agree_with_peer(context: &mut LiarContext, message: &PeerMessage) -> Vec<Outgoing> {
    let votes = match message {
        PeerMessage::Propose(proposal) => {
            let statement = Statement {
                id: proposal.id.clone(),
                ballot: proposal.ballot,
                hash: proposal.hash,
            };
            vec![(VoteKind::Prepare, statement)]
        }
        PeerMessage::Votes(batch) => {
            let votes = votes_in(batch).into_iter();
            let votes = votes.flat_map(|(kind, statement)| {
                [(kind, statement.clone()), (VoteKind::Commit, statement)]
            });
            votes.collect()
        }
        _ => Vec::new(),
    };
    vote(context, votes)
}

/// Sends these votes to all peers, except those that the liar has given before. Otherwise two liars
/// that agree with each other would never stop.
fn vote(context: &mut LiarContext, mut votes: Votes) -> Vec<Outgoing> {
    votes.sort();
    votes.dedup();
    {
        let knowledge = context.adversaries.knowledge();
        votes.retain(|(kind, statement)| {
            let cast = knowledge.votes.get(statement);
            !cast.is_some_and(|cast| cast.contains_key(&(context.me, *kind)))
        });
    }
    if votes.is_empty() {
        return Vec::new();
    }
    let message = PeerMessage::Votes(context.forge.votes(votes));
    context.adversaries.learn_from(context.me, &message);
    context.to_peers(&message)
}

/// Changes the take requests in about half of the votes. Each call chooses anew, so replicas
/// receive different votes.
pub(super) fn equivocate(context: &mut LiarContext, batch: &VoteBatch) -> Option<VoteBatch> {
    let mut votes = votes_in(batch);
    for (_, statement) in &mut votes {
        if context.rng.chance(500) {
            statement.hash = any_take(context, &statement.id);
        }
    }
    (!votes.is_empty()).then(|| context.forge.votes(votes))
}

/// Returns the hash of a known take request for the version, or a random hash.
fn any_take(context: &mut LiarContext, id: &VersionId) -> TakeHash {
    let known = context.adversaries.some_take(&mut context.rng, Some(id));
    let known = known.filter(|_| context.rng.chance(700));
    known.map_or_else(|| TakeHash(Digest(context.rng.bytes())), |(hash, _)| hash)
}

/// Returns only the first votes of a batch.
pub(super) fn only_first(context: &LiarContext, batch: &VoteBatch) -> Option<VoteBatch> {
    let mut votes = votes_in(batch);
    votes.retain(|(kind, _)| *kind == VoteKind::First);
    (!votes.is_empty()).then(|| context.forge.votes(votes))
}

/// Votes in the instances of many entries that nobody wrote.
pub(super) fn vote_for_unknown(context: &mut LiarContext) -> Option<PeerMessage> {
    let like = {
        let knowledge = context.adversaries.knowledge();
        let ids: Vec<_> = knowledge.contents.keys().collect();
        (*context.rng.pick(&ids)?).clone()
    };
    let votes = (0..UNKNOWN).map(|_| {
        let seq = Seq(context.rng.number());
        let statement = Statement {
            id: VersionId::written(like.space().clone(), *like.origin(), like.session(), seq),
            ballot: Ballot::ZERO,
            hash: TakeHash(Digest(context.rng.bytes())),
        };
        (VoteKind::First, statement)
    });
    let votes = votes.collect();
    Some(PeerMessage::Votes(context.forge.votes(votes)))
}

/// Sometimes sends one peer a late message about a random known statement. The message is a
/// decision if the known votes and those of the faulty replicas suffice, and otherwise a vote.
pub(super) fn show_late(context: &mut LiarContext) -> Option<Outgoing> {
    let to = context.some_peer().filter(|_| context.rng.chance(200))?;
    let knowledge = context.adversaries.knowledge();
    let statements: Vec<_> = knowledge.votes.iter().collect();
    let (statement, votes) = context.rng.pick(&statements)?;
    let kinds = [VoteKind::First, VoteKind::Prepare, VoteKind::Commit];
    let kinds = kinds.map(|kind| statement.well_formed(kind).is_ok().then_some(kind));
    let kind = (*context.rng.pick(&kinds)?)?;
    let genuine = votes.values().filter(|vote| vote.kind == kind).cloned();
    let own = knowledge
        .replicas
        .iter()
        .map(|own| own.vote(kind, statement));
    let mut all: Vec<_> = genuine.chain(own).collect();
    all.sort_by_key(|vote| vote.replica);
    all.dedup_by_key(|vote| vote.replica);
    let certificate = forge::certificate(&all)?;
    let message = match certificate.meaning(context.adversaries.configuration().size()) {
        CertificateKind::Decision => {
            let (take, _) = knowledge.takes.get(&statement.hash)?.clone();
            PeerMessage::Decide(Decision { certificate, take })
        }
        CertificateKind::Prepared => {
            let vote = (kind, (*statement).clone());
            PeerMessage::Votes(context.forge.votes(vec![vote]))
        }
    };
    Some(Outgoing::Peer(to, message))
}

/// Returns the votes of a batch that can be decoded.
pub(crate) fn votes_in(batch: &VoteBatch) -> Votes {
    let votes = batch.votes.iter();
    let votes = votes.filter_map(|(kind, payload)| {
        let statement = Statement::from_payload(payload).ok()?;
        Some((*kind, statement))
    });
    votes.collect()
}
