//! The random adversary. It creates well-formed messages of all kinds, with any content that faulty nodes can sign. Most ids,
//! hashes, votes and certificates come from real messages and are combined at random. Some are new, or belong to another ballot,
//! space or cluster.

mod parts;

use bts_core::content::Content;
use bts_core::hash::Digest;
use bts_core::ids::{AbsenceCheckId, Lsn, RequestId};
use bts_core::message::{ClientBody, Disclosed, PeerMessage, RangeDigest, ReplyBody, Since};

use super::knowledge::Adversaries;
use crate::kit::rng::Rng;

/// Creates random messages.
#[derive(Debug)]
pub(super) struct RandomMessages<'a> {
    pub(super) adversaries: &'a Adversaries,
    pub(super) rng: &'a mut Rng,
}

impl RandomMessages<'_> {
    /// Returns a random message from a replica to a peer.
    pub(super) fn peer_message(&mut self) -> Option<PeerMessage> {
        let id = self.id()?;
        Some(match self.rng.below(15) {
            0 | 1 => PeerMessage::Promise {
                promise: self.promise(&id)?,
                takes: self.takes(&id),
            },
            2 | 3 => PeerMessage::Propose(self.proposal(id)?),
            4..=6 => PeerMessage::Votes(self.votes(&id)?),
            7 => PeerMessage::Decide(self.decision(&id)?),
            8 => PeerMessage::Applied {
                after: self.rng.below(50),
                items: {
                    let number = self.rng.below(50);
                    let take = self.take(&id).map(|(hash, _)| (number, id, hash));
                    take.into_iter().collect()
                },
                durable: Lsn(self.rng.below(50)),
            },
            9 => PeerMessage::Relay {
                entry: self.entry()?,
            },
            10 => PeerMessage::Fetch(self.fetch_key(id)),
            11 => PeerMessage::FetchReply(self.given(id)?),
            12 => match self.rng.chance(500) {
                true => PeerMessage::NotHeld(self.fetch_key(id)),
                false => PeerMessage::Resume {
                    next: self.rng.below(50),
                },
            },
            13 => match self.rng.chance(300) {
                true => PeerMessage::RangeDigest(RangeDigest {
                    from: self.rng.chance(300).then(|| id.clone()),
                    to: self.rng.chance(300).then_some(id),
                    count: self.rng.below(3),
                    digest: Digest(self.rng.bytes()),
                }),
                false => PeerMessage::RangeContents(self.compared(id)),
            },
            _ => PeerMessage::Forgotten {
                until: match self.rng.chance(500) {
                    true => u64::MAX,
                    false => id.version() + self.rng.below(4),
                },
                id,
            },
        })
    }

    /// Returns a random reply to a client.
    pub(super) fn reply(&mut self) -> Option<ReplyBody> {
        let id = self.id()?;
        Some(match self.rng.below(12) {
            0 => ReplyBody::Ack,
            1 | 2 => ReplyBody::Found {
                candidates: self.candidates(),
                check: self
                    .rng
                    .chance(500)
                    .then(|| AbsenceCheckId(self.rng.below(20))),
            },
            3 | 4 => ReplyBody::EmptySince {
                nonce: self.rng.below(50),
                check: AbsenceCheckId(self.rng.below(20)),
                since: *self
                    .rng
                    .pick(&[Since::Nothing, Since::MaybeMatched])
                    .expect("two"),
            },
            5 => ReplyBody::Voted,
            6 => ReplyBody::Won,
            7 => ReplyBody::Push(Box::new(self.candidate()?)),
            8 => ReplyBody::Removed { id },
            9 => ReplyBody::FetchReply {
                content: Disclosed(self.content(&id)?.1),
                id,
            },
            10 => ReplyBody::NotHeld {
                hash: self.content(&id)?.0,
                id,
            },
            _ => ReplyBody::Refused(self.refusal()),
        })
    }

    /// Returns a random request of a client.
    pub(super) fn request(&mut self) -> Option<ClientBody> {
        let id = self.id()?;
        Some(match self.rng.below(10) {
            0 => ClientBody::Out {
                entry: self.entry()?,
            },
            1 => ClientBody::WriteBack {
                content: self.content(&id)?.1,
                id,
            },
            // A replacement whose proof may be invalid.
            2 => ClientBody::WriteBack {
                content: Content::Replacement(Box::new(self.decision(&id)?)),
                id: id.next(),
            },
            3 => ClientBody::Read(self.read()),
            4 | 5 => ClientBody::Take(self.take_request(&id)?),
            6 => ClientBody::Fetch {
                hash: self.content(&id)?.0,
                id,
            },
            7 => ClientBody::Dropped { id },
            8 => ClientBody::StillEmpty {
                check: AbsenceCheckId(self.rng.below(20)),
                nonce: self.rng.below(50),
            },
            _ => ClientBody::Cancel {
                waiter: RequestId(self.rng.below(50)),
            },
        })
    }
}
