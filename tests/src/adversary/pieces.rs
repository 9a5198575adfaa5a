//! Finds the certificates and Takes in a message of a replica, so that they can be changed in place.

use bts_core::consensus::certificate::Certificate;
use bts_core::content::{Content, Decision};
use bts_core::crypto::sign::SignedBytes;
use bts_core::message::{Candidate, Disclosed, FetchReply, PeerMessage, Proposal, ReplyBody};
use bts_core::replica::Outgoing;

/// A part of a message that can be changed.
#[derive(Debug)]
pub(super) enum Piece<'a> {
    Certificate(&'a mut Certificate),
    Take(&'a mut SignedBytes),
}

type Change<'c> = &'c mut dyn FnMut(Piece<'_>);

/// Calls `change` with each piece of a message.
pub(super) fn visit(outgoing: &mut Outgoing, change: Change<'_>) {
    match outgoing {
        Outgoing::Client(_, reply) => in_reply(&mut reply.body, change),
        Outgoing::Peer(_, message) => in_peer(message, change),
    }
}

fn in_reply(body: &mut ReplyBody, change: Change<'_>) {
    match body {
        ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. } => {
            candidates
                .iter_mut()
                .for_each(|one| in_candidate(one, change));
        }
        ReplyBody::Push(candidate) => in_candidate(candidate, change),
        ReplyBody::FetchReply { content, .. } | ReplyBody::Current(Some((_, content))) => {
            in_content(&mut content.0, change)
        }
        _ => {}
    }
}

fn in_peer(message: &mut PeerMessage, change: Change<'_>) {
    match message {
        PeerMessage::Promise { takes, .. } | PeerMessage::Propose(Proposal { takes, .. }) => {
            takes.iter_mut().for_each(|take| change(Piece::Take(take)));
        }
        PeerMessage::Decide(decision) => in_decision(decision, change),
        PeerMessage::FetchReply(given) => in_given(given, change),
        _ => {}
    }
}

fn in_candidate(candidate: &mut Candidate, change: Change<'_>) {
    if let Some(Disclosed(content)) = &mut candidate.full {
        in_content(content, change);
    }
}

fn in_content(content: &mut Content, change: Change<'_>) {
    match content {
        Content::Signed(_) => {}
        Content::Replacement(decision) => in_decision(decision, change),
    }
}

fn in_decision(decision: &mut Decision, change: Change<'_>) {
    change(Piece::Certificate(&mut decision.certificate));
    change(Piece::Take(&mut decision.take));
}

fn in_given(given: &mut FetchReply, change: Change<'_>) {
    match given {
        FetchReply::Content(_, content) => in_content(content, change),
        FetchReply::Take(take) => change(Piece::Take(take)),
    }
}
