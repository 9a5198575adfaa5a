//! Changes the messages of a [liar](super::liar)'s correct core. Statuses, candidates and votes
//! become wrong, or no longer fit their signatures.

use bts_core::ids::{AbsenceCheckId, ContentHash, TakeHash, VersionId};
use bts_core::message::{CountPage, PeerMessage, Reply, ReplyBody, VersionStatus};
use bts_core::replica::Outgoing;
use bts_core::tuple::Tuple;

use super::counterfeit::{add_invented, falsify_certificates};
use super::false_candidates::{garble_candidate, invent};
use super::false_listings::falsify_listing;
use super::keys::falsify_page;
use super::liar_context::LiarContext;
use super::misbehavior::{Misbehavior, hides_votes, withholds};
use super::votes::{equivocate, only_first};
use crate::kit::node::Message;

/// Applies a misbehavior to a message. Returns `None` if the misbehavior drops the message.
pub fn edit(
    misbehavior: &Misbehavior,
    context: &mut LiarContext,
    outgoing: Outgoing,
) -> Option<Outgoing> {
    match (misbehavior, outgoing) {
        (Misbehavior::HideVotes(salt), outgoing) => {
            (!hides_votes(*salt, &context.peers(), &outgoing)).then_some(outgoing)
        }
        (Misbehavior::Withhold(salt), outgoing) => {
            (!withholds(*salt, &outgoing)).then_some(outgoing)
        }
        (Misbehavior::FalseCertificate, outgoing) => Some(falsify_certificates(context, outgoing)),
        (Misbehavior::FalsePromise, Outgoing::Peer(_, PeerMessage::Promise { .. })) => None,
        (Misbehavior::Stall, Outgoing::Peer(_, PeerMessage::Propose(_))) => None,
        (Misbehavior::Stall, Outgoing::Peer(to, PeerMessage::Votes(batch))) => {
            let votes = only_first(context, &batch)?;
            Some(Outgoing::Peer(to, PeerMessage::Votes(votes)))
        }
        (Misbehavior::Equivocate, Outgoing::Peer(to, PeerMessage::Votes(batch))) => {
            let votes = equivocate(context, &batch)?;
            Some(Outgoing::Peer(to, PeerMessage::Votes(votes)))
        }
        (Misbehavior::LateVotes, Outgoing::Peer(_, PeerMessage::Decide(_))) => None,
        (Misbehavior::LateVotes, Outgoing::Peer(_, votes @ PeerMessage::Votes(_))) => {
            context.adversaries.learn_from(context.me, &votes);
            None
        }
        (misbehavior, Outgoing::Client(to, reply)) => Some(Outgoing::Client(
            to,
            edit_reply(misbehavior, context, reply),
        )),
        (Misbehavior::Garble, Outgoing::Peer(to, message)) => {
            Some(Outgoing::Peer(to, garble_peer(context, message)))
        }
        (_, outgoing) => Some(outgoing),
    }
}

fn edit_reply(misbehavior: &Misbehavior, context: &mut LiarContext, mut reply: Reply) -> Reply {
    if *misbehavior == Misbehavior::Invent {
        add_invented(context, &mut reply.body);
    }
    match (misbehavior, &mut reply.body) {
        (Misbehavior::FalseJournal, ReplyBody::Journal(page)) => falsify_page(context, page),
        (_, ReplyBody::Counts(page)) => falsify_counts(context, page),
        (_, page @ (ReplyBody::Page { .. } | ReplyBody::Summaries { .. })) => {
            falsify_listing(context, page);
        }
        // Remembers the version, to send it later when it is stale.
        (Misbehavior::FalseVersion, ReplyBody::Current(_)) => {
            context.adversaries.learn(&Message::Reply(reply.clone()))
        }
        _ => {}
    }
    if let ReplyBody::Found { candidates, check } = &mut reply.body {
        match misbehavior {
            Misbehavior::NeverMatch => {
                candidates.clear();
                *check = Some(AbsenceCheckId(context.rng.number()));
            }
            Misbehavior::AlwaysMatch => {
                *check = None;
                candidates.extend(invent(context));
            }
            Misbehavior::FalseStatus => {
                candidates
                    .iter_mut()
                    .for_each(|c| falsify(context, &c.id, &mut c.status));
            }
            Misbehavior::Garble => candidates
                .iter_mut()
                .for_each(|c| garble_candidate(context, c)),
            _ => {}
        }
    }
    if *misbehavior == Misbehavior::FalseStatus {
        match &mut reply.body {
            ReplyBody::Page { candidates, .. } => {
                let statuses = candidates.iter_mut().map(|c| (&c.id, &mut c.status));
                statuses.for_each(|(id, status)| falsify(context, id, status));
            }
            ReplyBody::Summaries { summaries, .. } => {
                let statuses = summaries.iter_mut().map(|s| (&s.id, &mut s.status));
                statuses.for_each(|(id, status)| falsify(context, id, status));
            }
            ReplyBody::FetchReply { id, .. } => reply.body = ReplyBody::Removed { id: id.clone() },
            body @ ReplyBody::Removed { .. } => *body = ReplyBody::Won,
            _ => {}
        }
    }
    reply
}

fn falsify(context: &mut LiarContext, id: &VersionId, status: &mut VersionStatus) {
    match context.rng.below(4) {
        0 => status.is_reserved = !status.is_reserved,
        1 => {
            let knowledge = context.adversaries.knowledge();
            let known = knowledge.contents.get(id).into_iter().flatten();
            status.contents = known.map(|(hash, _)| *hash).collect();
        }
        _ => status.is_contested = !status.is_contested,
    }
}

/// Hides groups, inflates them, invents one, or never ends.
fn falsify_counts(context: &mut LiarContext, page: &mut CountPage) {
    page.quota_bytes = context.rng.one_of([0, u64::MAX]);
    match context.rng.below(4) {
        0 => page.groups.clear(),
        1 => page.groups.iter_mut().for_each(|group| group.1 = u64::MAX),
        2 => page.groups.push((Tuple(vec!["invented".into()]), 1)),
        _ => page.next = Some(context.rng.number()),
    }
}

fn garble_peer(context: &mut LiarContext, mut message: PeerMessage) -> PeerMessage {
    match &mut message {
        PeerMessage::Votes(batch) => match batch.votes.first_mut() {
            Some((_, payload)) if context.rng.chance(500) => context.rng.flip(payload),
            _ => context.rng.flip(&mut batch.signature),
        },
        PeerMessage::Decide(decision) => {
            if let Some((_, signature)) = decision.certificate.votes.first_mut() {
                context.rng.flip(&mut signature.of_root);
            }
        }
        PeerMessage::Applied { items, .. } => {
            for (_, _, TakeHash(digest)) in items {
                context.rng.flip(&mut digest.0);
            }
        }
        PeerMessage::Promise { promise, .. } => context.rng.flip(&mut promise.payload),
        PeerMessage::Propose(proposal) => {
            if let Some(promise) = proposal.promises.first_mut() {
                context.rng.flip(&mut promise.payload);
            }
        }
        PeerMessage::RangeDigest(question) => context.rng.flip(&mut question.digest.0),
        PeerMessage::RangeContents(answer) => {
            for (_, ContentHash(digest)) in answer.items.iter_mut().flatten() {
                context.rng.flip(&mut digest.0);
            }
        }
        PeerMessage::Fetch(_)
        | PeerMessage::FetchReply(_)
        | PeerMessage::NotHeld(_)
        | PeerMessage::Collected { .. }
        | PeerMessage::Resume { .. }
        | PeerMessage::Clock { .. }
        | PeerMessage::Expired(..) => {}
    }
    message
}
