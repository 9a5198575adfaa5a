//! Forged entries and certificates. The entries are in the name of other creators. The certificates
//! contain real votes that are too few, duplicated, or for something else.

use bts_core::codec;
use bts_core::consensus::certificate::{QuorumCertificate, VoteKind};
use bts_core::content::{Content, Decision, EntryPayload};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Seq, VersionId};
use bts_core::message::{
    Candidate, ClientBody, FetchReply, FetchTarget, PeerMessage, RangeContents, ReplyBody,
};
use bts_core::replica::{Input, Outgoing};

use super::forge;
use super::liar_context::{LiarContext, answer};
use crate::kit::messages::uncontested;
use crate::kit::parts::{HasParts, Part};

/// Offers a forged entry to each client that reads. Lists one in anti-entropy, and sends one to
/// each peer that fetches a content.
pub(super) fn spread_invented(context: &mut LiarContext, input: &Input) -> Vec<Outgoing> {
    let lie = match input {
        Input::Client(client, request) if matches!(request.body, ClientBody::Read(_)) => {
            let body = invented_candidate(context)
                .map(|candidate| ReplyBody::NewMatch(Box::new(candidate)));
            body.map(|body| answer(*client, request, body))
        }
        Input::Peer(peer, PeerMessage::RangeDigest(range)) => {
            invented_candidate(context).map(|candidate| {
                let list = RangeContents {
                    from: range.from.clone(),
                    upto: range.to.clone(),
                    items: Some(vec![(candidate.id, candidate.hash)]),
                };
                Outgoing::Peer(*peer, PeerMessage::RangeContents(list))
            })
        }
        Input::Peer(peer, PeerMessage::Fetch(FetchTarget::Content(id, _))) => {
            invent(context).map(|(_, entry)| {
                let reply = FetchReply::Content(id.clone(), Content::Signed(entry));
                Outgoing::Peer(*peer, PeerMessage::FetchReply(reply))
            })
        }
        _ => None,
    };
    lie.into_iter().collect()
}

/// Adds a forged entry as the first candidate.
pub(super) fn add_invented(context: &mut LiarContext, reply: &mut ReplyBody) {
    if let ReplyBody::Found {
        candidates, check, ..
    } = reply
        && let Some(invented) = invented_candidate(context)
    {
        *check = None;
        candidates.insert(0, invented);
    }
}

/// Claims that every take request has won. As proof, the liar repeats its own vote until it has a
/// fast quorum.
pub(super) fn decide_alone(context: &mut LiarContext, input: &Input) -> Vec<Outgoing> {
    let Input::Client(client, request) = input else {
        return Vec::new();
    };
    let ClientBody::Take(take) = &request.body else {
        return Vec::new();
    };
    let configuration = context.adversaries.configuration();
    let Some(statement) = forge::first_statement(configuration, &take.take) else {
        return Vec::new();
    };
    let own = context.forge.vote(VoteKind::First, &statement);
    let count = configuration.size().fast_quorum();
    let decision = Decision {
        certificate: forge::certificate(&vec![own; count]).expect("a quorum has votes"),
        take: take.take.clone(),
    };
    let mut sent = context.to_peers(&PeerMessage::Decide(decision));
    sent.push(answer(*client, request, ReplyBody::Won));
    sent
}

/// Corrupts the certificates in a message, or replaces their take requests.
pub(super) fn falsify_certificates(context: &mut LiarContext, mut outgoing: Outgoing) -> Outgoing {
    let other = {
        let knowledge = context.adversaries.knowledge();
        context
            .rng
            .pick(&knowledge.certificates)
            .map(|(certificate, _)| certificate.clone())
    };
    let take = context
        .adversaries
        .some_take(&mut context.rng, None)
        .map(|(_, take)| take);
    let how = context.rng.below(4);
    let mut falsify = |part: Part<'_>| match (part, &take) {
        (Part::Decision(decision), _) => corrupt(&mut decision.certificate, how, other.as_ref()),
        (Part::Take(signed), Some(other)) if how == 0 => *signed = other.clone(),
        _ => {}
    };
    match &mut outgoing {
        Outgoing::Client(_, reply) => reply.visit_mut(&mut falsify),
        Outgoing::Peer(_, message) => message.visit_mut(&mut falsify),
    }
    outgoing
}

fn corrupt(certificate: &mut QuorumCertificate, how: u64, other: Option<&QuorumCertificate>) {
    match (how, other) {
        (0, _) => {}
        (1, Some(other)) if other != certificate => *certificate = other.clone(),
        (2, _) => certificate.votes.truncate(2),
        _ => {
            let twice = certificate.votes.first().cloned();
            certificate.votes.pop();
            certificate.votes.extend(twice);
        }
    }
}

/// Forges an entry: a copy of a known one, with a random counter of the same creator.
fn invent(context: &mut LiarContext) -> Option<(VersionId, SignedBytes)> {
    let model = {
        let knowledge = context.adversaries.knowledge();
        let ids: Vec<_> = knowledge.contents.values().flatten().collect();
        context.rng.pick(&ids).map(|(_, content)| content.clone())?
    };
    let Content::Signed(model) = model else {
        return None;
    };
    let model: EntryPayload = codec::decode_payload(&model.payload).ok()?;
    let seq = Seq(context.rng.between(1, 200));
    let (space, session) = (model.id.space().clone(), model.id.session());
    let id = VersionId::written(space, *model.id.origin(), session, seq);
    let payload = EntryPayload {
        id: id.clone(),
        ..model.clone()
    };
    Some((id, context.forge.entry_of(*model.id.origin(), &payload)))
}

fn invented_candidate(context: &mut LiarContext) -> Option<Candidate> {
    let (id, entry) = invent(context)?;
    let hash = forge::content_hash(context.adversaries.configuration(), &entry);
    Some(uncontested(id, hash, Some(Content::Signed(entry))))
}
