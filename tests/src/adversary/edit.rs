//! Changes the messages of a [liar](super::liar)'s correct core. Statuses, candidates and votes become wrong, or no longer fit
//! their signatures.

use bts_core::codec;
use bts_core::content::{Content, EntryPayload};
use bts_core::ids::{AbsenceCheckId, ContentHash, EntryId, TakeHash};
use bts_core::message::{Candidate, Disclosed, EntryStatus, PeerMessage, Reply, ReplyBody};
use bts_core::replica::Outgoing;

use super::counterfeit::{add_invented, miscertify};
use super::hand::Hand;
use super::keys::falsify_page;
use super::misbehaviour::{Misbehaviour, disfavours, withholds};
use super::votes::{equivocate, only_first};
use crate::kit::node::Message;

/// Returns what a misbehaviour makes of a message, or `None` if it drops the message.
pub fn edit(misbehaviour: &Misbehaviour, hand: &mut Hand, outgoing: Outgoing) -> Option<Outgoing> {
    match (misbehaviour, outgoing) {
        (Misbehaviour::Favour(salt), outgoing) => {
            (!disfavours(*salt, &hand.peers(), &outgoing)).then_some(outgoing)
        }
        (Misbehaviour::Withhold(salt), outgoing) => {
            (!withholds(*salt, &outgoing)).then_some(outgoing)
        }
        (Misbehaviour::Miscertify, outgoing) => Some(miscertify(hand, outgoing)),
        (Misbehaviour::Perjure, Outgoing::Peer(_, PeerMessage::Promise { .. })) => None,
        (Misbehaviour::Stall, Outgoing::Peer(_, PeerMessage::Propose(_))) => None,
        (Misbehaviour::Stall, Outgoing::Peer(to, PeerMessage::Votes(batch))) => {
            let votes = only_first(hand, &batch)?;
            Some(Outgoing::Peer(to, PeerMessage::Votes(votes)))
        }
        (Misbehaviour::Equivocate, Outgoing::Peer(to, PeerMessage::Votes(batch))) => {
            let votes = equivocate(hand, &batch)?;
            Some(Outgoing::Peer(to, PeerMessage::Votes(votes)))
        }
        (Misbehaviour::Hoard, Outgoing::Peer(_, PeerMessage::Decide(_))) => None,
        (Misbehaviour::Hoard, Outgoing::Peer(_, votes @ PeerMessage::Votes(_))) => {
            hand.adversaries.learn_from(hand.me, &votes);
            None
        }
        (misbehaviour, Outgoing::Client(to, reply)) => {
            Some(Outgoing::Client(to, edit_reply(misbehaviour, hand, reply)))
        }
        (Misbehaviour::Garble, Outgoing::Peer(to, message)) => {
            Some(Outgoing::Peer(to, garble_peer(hand, message)))
        }
        (_, outgoing) => Some(outgoing),
    }
}

fn edit_reply(misbehaviour: &Misbehaviour, hand: &mut Hand, mut reply: Reply) -> Reply {
    if *misbehaviour == Misbehaviour::Invent {
        add_invented(hand, &mut reply.body);
    }
    match (misbehaviour, &mut reply.body) {
        (Misbehaviour::FalseJournal, ReplyBody::Journal(page)) => falsify_page(hand, page),
        // The version serves as a stale answer later.
        (Misbehaviour::FalseVersion, ReplyBody::Current(_)) => {
            hand.adversaries.learn(&Message::Reply(reply.clone()))
        }
        _ => {}
    }
    if let ReplyBody::Found { candidates, check } = &mut reply.body {
        match misbehaviour {
            Misbehaviour::Empty => {
                candidates.clear();
                *check = Some(AbsenceCheckId(hand.rng.number()));
            }
            Misbehaviour::Full => {
                *check = None;
                candidates.extend(invent(hand));
            }
            Misbehaviour::FalseStatus => {
                candidates
                    .iter_mut()
                    .for_each(|c| falsify(hand, &c.id, &mut c.status));
            }
            Misbehaviour::Garble => candidates
                .iter_mut()
                .for_each(|c| garble_candidate(hand, c)),
            _ => {}
        }
    }
    if *misbehaviour == Misbehaviour::FalseStatus {
        match &mut reply.body {
            ReplyBody::Page { candidates, .. } => {
                let statuses = candidates.iter_mut().map(|c| (&c.id, &mut c.status));
                statuses.for_each(|(id, status)| falsify(hand, id, status));
            }
            // Claims that connected sessions are gone.
            ReplyBody::Sessions { present, gone } => gone.append(present),
            body @ ReplyBody::Removed { .. } => *body = ReplyBody::Won,
            _ => {}
        }
    }
    reply
}

/// Returns any known entry as a candidate, even if it was removed.
pub(super) fn invent(hand: &mut Hand) -> Option<Candidate> {
    let knowledge = hand.adversaries.knowledge();
    let contents: Vec<_> = knowledge.contents.iter().collect();
    let (id, held) = hand.rng.pick(&contents)?;
    let (hash, content) = hand.rng.pick(held)?;
    Some(Candidate {
        id: (*id).clone(),
        hash: *hash,
        full: hand.rng.chance(700).then(|| Disclosed(content.clone())),
        status: EntryStatus {
            contents: vec![*hash],
            ..EntryStatus::default()
        },
    })
}

fn falsify(hand: &mut Hand, id: &EntryId, status: &mut EntryStatus) {
    match hand.rng.below(4) {
        0 => status.is_reserved = !status.is_reserved,
        1 => {
            let knowledge = hand.adversaries.knowledge();
            let known = knowledge.contents.get(id).into_iter().flatten();
            status.contents = known.map(|(hash, _)| *hash).collect();
        }
        _ => status.is_contested = !status.is_contested,
    }
}

fn garble_peer(hand: &mut Hand, mut message: PeerMessage) -> PeerMessage {
    match &mut message {
        PeerMessage::Votes(batch) => match batch.votes.first_mut() {
            Some((_, payload)) if hand.rng.chance(500) => flip(hand, payload),
            _ => flip(hand, &mut batch.signature),
        },
        PeerMessage::Decide(decision) => {
            if let Some((_, seal)) = decision.certificate.votes.first_mut() {
                flip(hand, &mut seal.signature);
            }
        }
        PeerMessage::Applied { items, .. } => {
            for (_, _, TakeHash(digest)) in items {
                flip(hand, &mut digest.0);
            }
        }
        PeerMessage::Relay { entry } => flip(hand, &mut entry.payload),
        PeerMessage::EndSession(end) => flip(hand, &mut end.payload),
        PeerMessage::Promise { promise, .. } => flip(hand, &mut promise.payload),
        PeerMessage::Propose(proposal) => {
            if let Some(promise) = proposal.promises.first_mut() {
                flip(hand, &mut promise.payload);
            }
        }
        PeerMessage::RangeDigest(question) => flip(hand, &mut question.digest.0),
        PeerMessage::RangeContents(answer) => {
            for (_, ContentHash(digest)) in answer.items.iter_mut().flatten() {
                flip(hand, &mut digest.0);
            }
        }
        PeerMessage::Fetch(_)
        | PeerMessage::FetchReply(_)
        | PeerMessage::NotHeld(_)
        | PeerMessage::Forgotten { .. }
        | PeerMessage::Resume { .. }
        | PeerMessage::Expired(..) => {}
    }
    message
}

/// Changes the tuple under a signature, or the hash.
fn garble_candidate(hand: &mut Hand, candidate: &mut Candidate) {
    match &mut candidate.full {
        Some(Disclosed(Content::Signed(signed))) => {
            if let Ok(mut entry) = codec::decode_payload::<EntryPayload>(&signed.payload) {
                if let Some(field) = entry.tuple.0.last_mut() {
                    *field = hand.rng.below(1000).into();
                }
                signed.payload = codec::encode(&entry);
            }
        }
        _ => flip(hand, &mut candidate.hash.0.0),
    }
}

fn flip(hand: &mut Hand, bytes: &mut [u8]) {
    let at = hand.rng.index(bytes.len());
    if let Some(byte) = bytes.get_mut(at) {
        *byte ^= 1 << hand.rng.below(8);
    }
}
