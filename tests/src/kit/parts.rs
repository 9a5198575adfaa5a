//! Finds the signed parts of messages, for the observer and the adversaries.

use std::hash::{DefaultHasher, Hash, Hasher};

use bts_core::consensus::certificate::VoteBatch;
use bts_core::content::{Content, Decision};
use bts_core::crypto::sign::SignedBytes;
use bts_core::message::{
    Candidate, ClientBody, Disclosed, FetchReply, PeerMessage, Proposal, ReplyBody, TakeRequest,
};

use super::node::Message;

/// A signed part of a message, or a part that consists of signed ones.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    /// A signed entry.
    Entry(&'a SignedBytes),
    /// A signed Take.
    Take(&'a SignedBytes),
    /// A signed promise.
    Promise(&'a SignedBytes),
    /// The signed end of a session.
    End(&'a SignedBytes),
    /// Votes under one signature.
    Votes(&'a VoteBatch),
    /// A decision. Its Take is visited as a part of its own.
    Decision(&'a Decision),
}

/// Identifies signed bytes. The signature alone does not, because several messages may share it.
pub type Mark = ([u8; 64], u64);

pub fn mark(signed: &SignedBytes) -> Mark {
    let mut hasher = DefaultHasher::new();
    signed.payload.hash(&mut hasher);
    (signed.seal.signature, hasher.finish())
}

/// Calls `see` with each signed part of a message.
pub fn visit<'a>(message: &'a Message, see: &mut dyn FnMut(Part<'a>)) {
    match message {
        Message::Request(request) => of_request(&request.body, see),
        Message::Reply(reply) => of_reply(&reply.body, see),
        Message::Peer(message) => of_peer(message, see),
    }
}

pub type See<'s, 'a> = &'s mut dyn FnMut(Part<'a>);

fn of_request<'a>(body: &'a ClientBody, see: See<'_, 'a>) {
    match body {
        ClientBody::Out { entry } => see(Part::Entry(entry)),
        ClientBody::WriteBack { content, .. } => of_content(content, see),
        ClientBody::Take(take) => of_take(take, see),
        ClientBody::EndSession(end) => see(Part::End(end)),
        ClientBody::Read(_)
        | ClientBody::StillEmpty { .. }
        | ClientBody::Fetch { .. }
        | ClientBody::Dropped { .. }
        | ClientBody::Cancel { .. }
        | ClientBody::Inspect
        | ClientBody::Get { .. }
        | ClientBody::Watch(_)
        | ClientBody::List { .. }
        | ClientBody::Sessions => {}
    }
}

/// Passes each signed part of a reply to `see`.
pub fn of_reply<'a>(body: &'a ReplyBody, see: See<'_, 'a>) {
    match body {
        ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. } => {
            candidates.iter().for_each(|c| of_candidate(c, see));
        }
        ReplyBody::Push(candidate) => of_candidate(candidate, see),
        ReplyBody::FetchReply { content, .. } | ReplyBody::Current(Some((_, content))) => {
            of_content(&content.0, see)
        }
        ReplyBody::Ack
        | ReplyBody::EmptySince { .. }
        | ReplyBody::Voted
        | ReplyBody::Won
        | ReplyBody::Current(None)
        | ReplyBody::Journal(_)
        | ReplyBody::Changed
        | ReplyBody::Removed { .. }
        | ReplyBody::NotHeld { .. }
        | ReplyBody::Refused(_)
        | ReplyBody::Report(_)
        | ReplyBody::Sessions { .. } => {}
    }
}

fn of_peer<'a>(message: &'a PeerMessage, see: See<'_, 'a>) {
    match message {
        PeerMessage::Promise { promise, takes } => {
            see(Part::Promise(promise));
            takes.iter().for_each(|take| see(Part::Take(take)));
        }
        PeerMessage::Propose(proposal) => of_proposal(proposal, see),
        PeerMessage::Votes(votes) => see(Part::Votes(votes)),
        PeerMessage::Decide(decision) => of_decision(decision, see),
        PeerMessage::Relay { entry } => see(Part::Entry(entry)),
        PeerMessage::EndSession(end) => see(Part::End(end)),
        PeerMessage::FetchReply(given) => of_given(given, see),
        PeerMessage::Applied { .. }
        | PeerMessage::Fetch(_)
        | PeerMessage::NotHeld(_)
        | PeerMessage::Forgotten { .. }
        | PeerMessage::Resume { .. }
        | PeerMessage::Expired(..)
        | PeerMessage::RangeDigest(_)
        | PeerMessage::RangeContents(_) => {}
    }
}

fn of_take<'a>(take: &'a TakeRequest, see: See<'_, 'a>) {
    see(Part::Take(&take.take));
    if let Some(content) = &take.content {
        of_content(content, see);
    }
}

fn of_proposal<'a>(proposal: &'a Proposal, see: See<'_, 'a>) {
    proposal
        .promises
        .iter()
        .for_each(|promise| see(Part::Promise(promise)));
    proposal.takes.iter().for_each(|take| see(Part::Take(take)));
}

fn of_decision<'a>(decision: &'a Decision, see: See<'_, 'a>) {
    see(Part::Decision(decision));
    see(Part::Take(&decision.take));
}

fn of_given<'a>(given: &'a FetchReply, see: See<'_, 'a>) {
    match given {
        FetchReply::Content(_, content) => of_content(content, see),
        FetchReply::Take(take) => see(Part::Take(take)),
    }
}

fn of_content<'a>(content: &'a Content, see: See<'_, 'a>) {
    match content {
        Content::Signed(entry) => see(Part::Entry(entry)),
        Content::Replacement(decision) => of_decision(decision, see),
    }
}

fn of_candidate<'a>(candidate: &'a Candidate, see: See<'_, 'a>) {
    if let Some(Disclosed(content)) = &candidate.full {
        of_content(content, see);
    }
}
