//! The random adversary. It creates messages of many kinds, with any content that faulty nodes can
//! sign. Most ids, hashes, votes and certificates come from real messages and are combined at
//! random. Some are new, or belong to another ballot, space or cluster.
//!
//! The simulator and the fuzz targets share this generator. The fuzz targets use its *wide mode*,
//! which creates more kinds of messages and more extreme values. The code for that mode draws no
//! random numbers in the simulator, so it does not change the run of a seed.

mod parts;
#[cfg(test)]
mod tests;
mod wide;

use bts_core::content::Content;
use bts_core::hash::Digest;
use bts_core::ids::{AbsenceCheckId, RequestId};
use bts_core::message::{ClientBody, Disclosed, PeerMessage, RangeDigest, ReplyBody};

use super::knowledge::Adversaries;
use crate::kit::rng::Rng;

/// Creates random messages. A method returns `None` if the adversaries know too little for the
/// message that it has chosen.
#[derive(Debug)]
pub(crate) struct RandomMessages<'a> {
    adversaries: &'a Adversaries,
    pub(crate) rng: &'a mut Rng,
    is_wide: bool,
}

impl<'a> RandomMessages<'a> {
    /// Creates the generator for the simulator.
    pub(super) fn new(adversaries: &'a Adversaries, rng: &'a mut Rng) -> Self {
        Self {
            adversaries,
            rng,
            is_wide: false,
        }
    }

    /// Creates the generator for the fuzz targets. It never returns `None` if the adversaries have
    /// the private keys of a replica and a client.
    pub(crate) fn wide(adversaries: &'a Adversaries, rng: &'a mut Rng) -> Self {
        Self {
            adversaries,
            rng,
            is_wide: true,
        }
    }

    /// Returns a random message from a replica to a peer.
    pub(crate) fn peer_message(&mut self) -> Option<PeerMessage> {
        let id = self.id()?;
        Some(match self.kind(15, 17) {
            0 | 1 => PeerMessage::Promise {
                promise: self.promise(&id)?,
                takes: self.takes(&id),
            },
            2 | 3 => PeerMessage::Propose(self.proposal(id)?),
            4..=6 => PeerMessage::Votes(self.votes(&id)?),
            7 => PeerMessage::Decide(self.decision(&id)?),
            8 => PeerMessage::Applied {
                after: self.number(50),
                items: self.one_or_several(|random| {
                    let (number, id) = (random.number(50), random.related(&id));
                    random.take(&id).map(|(hash, _)| (number, id, hash))
                }),
                durable: Default::default(),
            },
            10 => PeerMessage::Fetch(self.fetch_key(id)),
            9 | 11 => PeerMessage::FetchReply(self.fetch_reply(id)?),
            12 => {
                if self.rng.chance(500) {
                    PeerMessage::NotHeld(self.fetch_key(id))
                } else {
                    PeerMessage::Resume {
                        next: self.number(50),
                    }
                }
            }
            13 => {
                if self.rng.chance(300) {
                    PeerMessage::RangeDigest(RangeDigest {
                        from: self.rng.chance(300).then(|| id.clone()),
                        to: self.rng.chance(300).then(|| self.related(&id)),
                        digest: Digest(self.rng.bytes()),
                    })
                } else {
                    PeerMessage::RangeContents(self.range_contents(id))
                }
            }
            14 => PeerMessage::Collected {
                until: if !self.rng.chance(500) {
                    id.version().saturating_add(self.rng.below(4))
                } else if self.wide_once_in(2) {
                    self.number(4)
                } else {
                    u64::MAX
                },
                id,
            },
            15 => PeerMessage::Clock {
                now_ms: self.number(4),
                your_lead_ms: 0,
            },
            _ => PeerMessage::Expired(id.clone(), self.hash(&id)?),
        })
    }

    /// Returns a random reply to a client.
    pub(crate) fn reply(&mut self) -> Option<ReplyBody> {
        let id = self.id()?;
        Some(match self.kind(12, 20) {
            0 => ReplyBody::Ack,
            1 | 2 => self.found(),
            3 | 4 => ReplyBody::EmptySince {
                nonce: self.number(50),
                check: AbsenceCheckId(self.number(20)),
                since: self.since(),
            },
            5 => ReplyBody::Voted,
            6 => ReplyBody::Won,
            7 => ReplyBody::NewMatch(Box::new(self.candidate()?)),
            8 => ReplyBody::Removed { id },
            9 => ReplyBody::FetchReply {
                content: Disclosed(self.content(&id)?.1),
                id,
            },
            10 => ReplyBody::NotHeld {
                hash: self.hash(&id)?,
                id,
            },
            11 => ReplyBody::Refused(self.refusal()),
            12 => ReplyBody::Report(Box::default()),
            13 => self.page(),
            14 => self.current(&id),
            15 => {
                let from = self.rng.once_in(2).then(|| self.cursor());
                self.journal(from)
            }
            16 => ReplyBody::NewEvents,
            17 => self.spaces(),
            19 => self.summaries(),
            _ => self.counts(),
        })
    }

    /// Returns a random request of a client.
    pub(crate) fn request(&mut self) -> Option<ClientBody> {
        let id = self.id()?;
        Some(match self.kind(10, 19) {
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
                hash: self.hash(&id)?,
                id,
            },
            7 => ClientBody::RemovalHint { id },
            8 => ClientBody::StillEmpty {
                check: AbsenceCheckId(self.number(20)),
                nonce: self.number(50),
            },
            9 => ClientBody::Cancel {
                waiter: RequestId(self.number(50)),
            },
            10 => ClientBody::Inspect,
            11 if self.rng.once_in(2) => ClientBody::ListIds {
                space: self.space(),
                template: self.template(),
                after: self.page_position(),
            },
            11 => ClientBody::List {
                space: self.space(),
                template: self.template(),
                after: self.page_position(),
            },
            12 => ClientBody::Settle,
            13 => ClientBody::Get { id },
            14 => ClientBody::Get { id: self.key_id() },
            15 => ClientBody::Watch(self.watch()),
            16 => ClientBody::Spaces {
                after: self.rng.once_in(2).then(|| self.space()),
            },
            18 => ClientBody::ListSummaries {
                space: self.space(),
                template: self.template(),
                after: self.page_position(),
                outline_fields: self.rng.once_in(2).then(|| self.rng.byte()),
            },
            _ => ClientBody::Count(self.count()),
        })
    }
}
