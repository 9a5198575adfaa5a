//! Finds the signed parts of messages, so that tests can read or change them.

use std::hash::{DefaultHasher, Hash, Hasher};

use bts_core::consensus::certificate::VoteBatch;
use bts_core::content::{Content, Decision};
use bts_core::crypto::sign::SignedBytes;
use bts_core::message::{ClientBody, ClientRequest, FetchReply, PeerMessage, Reply, ReplyBody};

use super::node::Message;

/// A signed part of a message, or a part that consists of signed ones.
#[derive(Debug)]
pub enum Part<'a> {
    /// A signed entry.
    Entry(&'a mut SignedBytes),
    /// A signed take request.
    Take(&'a mut SignedBytes),
    /// A signed promise.
    Promise(&'a mut SignedBytes),
    /// Votes under one signature.
    Votes(&'a mut VoteBatch),
    /// A decision. Its take request is visited as a part of its own.
    Decision(&'a mut Decision),
}

/// Identifies signed bytes. The signature alone does not, because several messages may share it
///
pub type Mark = ([u8; 64], u64);

pub fn mark(signed: &SignedBytes) -> Mark {
    let mut hasher = DefaultHasher::new();
    signed.payload.hash(&mut hasher);
    (signed.signature.of_root, hasher.finish())
}

/// Calls `see` with each signed part of a copy of the message.
pub fn visit(message: &(impl HasParts + Clone), see: Visitor<'_>) {
    message.clone().visit_mut(see);
}

pub type Visitor<'a> = &'a mut dyn FnMut(Part<'_>);

/// A message, or a field of a message, that may contain signed parts.
pub trait HasParts {
    /// Calls `see` with each signed part. `see` may change the part.
    fn visit_mut(&mut self, see: Visitor<'_>);
}

impl HasParts for Message {
    fn visit_mut(&mut self, see: Visitor<'_>) {
        match self {
            Self::Request(request) => request.visit_mut(see),
            Self::Reply(reply) => reply.visit_mut(see),
            Self::Peer(message) => message.visit_mut(see),
        }
    }
}

impl HasParts for ClientRequest {
    fn visit_mut(&mut self, see: Visitor<'_>) {
        match &mut self.body {
            ClientBody::Out { entry } => see(Part::Entry(entry)),
            ClientBody::WriteBack { content, .. } => content.visit_mut(see),
            ClientBody::Take(request) => {
                see(Part::Take(&mut request.take));
                request
                    .content
                    .iter_mut()
                    .for_each(|content| content.visit_mut(see));
            }
            ClientBody::Read(_)
            | ClientBody::StillEmpty { .. }
            | ClientBody::Fetch { .. }
            | ClientBody::RemovalHint { .. }
            | ClientBody::Cancel { .. }
            | ClientBody::Inspect
            | ClientBody::Get { .. }
            | ClientBody::Watch(_)
            | ClientBody::List { .. }
            | ClientBody::ListIds { .. }
            | ClientBody::ListSummaries { .. }
            | ClientBody::Count(_)
            | ClientBody::Spaces { .. }
            | ClientBody::Settle => {}
        }
    }
}

impl HasParts for Reply {
    fn visit_mut(&mut self, see: Visitor<'_>) {
        self.body.visit_mut(see);
    }
}

impl HasParts for ReplyBody {
    fn visit_mut(&mut self, see: Visitor<'_>) {
        match self {
            Self::Found { candidates, .. } | Self::Page { candidates, .. } => {
                let contents = candidates
                    .iter_mut()
                    .flat_map(|candidate| &mut candidate.full);
                contents.for_each(|content| content.0.visit_mut(see));
            }
            Self::NewMatch(candidate) => candidate
                .full
                .iter_mut()
                .for_each(|content| content.0.visit_mut(see)),
            Self::FetchReply { content, .. } | Self::Current(Some((_, content))) => {
                content.0.visit_mut(see)
            }
            Self::Ack
            | Self::EmptySince { .. }
            | Self::Voted
            | Self::Won
            | Self::Current(None)
            | Self::Journal(_)
            | Self::NewEvents
            | Self::Counts(_)
            | Self::Spaces(_)
            | Self::Summaries { .. }
            | Self::Removed { .. }
            | Self::NotHeld { .. }
            | Self::Refused(_)
            | Self::Report(_) => {}
        }
    }
}

impl HasParts for PeerMessage {
    fn visit_mut(&mut self, see: Visitor<'_>) {
        match self {
            Self::Promise { promise, takes } => {
                see(Part::Promise(promise));
                takes.iter_mut().map(Part::Take).for_each(see);
            }
            Self::Propose(proposal) => {
                let promises = proposal.promises.iter_mut().map(Part::Promise);
                let takes = proposal.takes.iter_mut().map(Part::Take);
                promises.chain(takes).for_each(see);
            }
            Self::Votes(votes) => see(Part::Votes(votes)),
            Self::Decide(decision) => decision.visit_mut(see),
            Self::FetchReply(FetchReply::Content(_, content)) => content.visit_mut(see),
            Self::FetchReply(FetchReply::Take(take)) => see(Part::Take(take)),
            Self::Applied { .. }
            | Self::Fetch(_)
            | Self::NotHeld(_)
            | Self::Collected { .. }
            | Self::Resume { .. }
            | Self::Clock { .. }
            | Self::Expired(..)
            | Self::RangeDigest(_)
            | Self::RangeContents(_) => {}
        }
    }
}

impl HasParts for Content {
    fn visit_mut(&mut self, see: Visitor<'_>) {
        match self {
            Self::Signed(entry) => see(Part::Entry(entry)),
            Self::Replacement(decision) => decision.visit_mut(see),
        }
    }
}

impl HasParts for Decision {
    fn visit_mut(&mut self, see: Visitor<'_>) {
        see(Part::Decision(self));
        see(Part::Take(&mut self.take));
    }
}
