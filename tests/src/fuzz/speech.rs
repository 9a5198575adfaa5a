//! Messages of malicious replicas and clients, of every kind. The bytes determine them.

use bts_core::codec;
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, TakePayload};
use bts_core::hash::Digest;
use bts_core::ids::{AbsenceCheckId, ContentHash, EntryId, Lsn, RequestId, TakeNumber};
use bts_core::message::{
    ClientBody, ClientRequest, Disclosed, PeerMessage, Proposal, RangeContents, RangeDigest,
    ReadMode, ReadRequest, Refused, Reply, ReplyBody, Since,
};

use super::words::Speaker;

impl Speaker<'_, '_> {
    /// Returns a request. Its numbers are small, so that several requests use the same ones.
    pub(super) fn request(&mut self) -> ClientRequest {
        ClientRequest {
            request: RequestId(self.draw.below(8) as u64),
            settled_below: TakeNumber(self.draw.below(4) as u64),
            body: self.request_body(),
        }
    }

    fn request_body(&mut self) -> ClientBody {
        match self.draw.below(18) {
            0 => ClientBody::Out {
                entry: self.entry(),
            },
            1 => ClientBody::Read(self.read()),
            2 => self.still_empty(),
            3 => {
                let (id, content) = (self.id(), self.content());
                ClientBody::WriteBack { id, content }
            }
            4..=6 => ClientBody::Take(self.take_request()),
            7 => {
                let (id, hash) = self.item();
                ClientBody::Fetch { id, hash }
            }
            8 => ClientBody::Dropped { id: self.id() },
            9 => ClientBody::Cancel {
                waiter: RequestId(self.draw.below(8) as u64),
            },
            10 => ClientBody::Inspect,
            11 => ClientBody::List {
                space: self.space(),
                template: self.template(),
                after: self.draw.once_in(2).then(|| Digest([self.draw.byte(); 32])),
            },
            12 => ClientBody::EndSession(self.end()),
            13 => ClientBody::Sessions,
            14 => self.write_back_of_replacement(),
            15 => ClientBody::Get {
                id: match self.draw.once_in(4) {
                    false => self.key_id(),
                    true => self.id(),
                },
            },
            16 => ClientBody::Watch(self.watch()),
            _ => ClientBody::Out { entry: self.take() },
        }
    }

    /// Returns the write-back of a replacement. Its decision may be invalid.
    fn write_back_of_replacement(&mut self) -> ClientBody {
        let decision = self.decision();
        let take = codec::decode_payload::<TakePayload>(&decision.take.payload);
        ClientBody::WriteBack {
            id: take.map_or_else(|_| self.id(), |take| take.id.next()),
            content: Content::Replacement(Box::new(decision)),
        }
    }

    fn read(&mut self) -> ReadRequest {
        let modes = [ReadMode::Rdp, ReadMode::Inp, ReadMode::Rd, ReadMode::In];
        ReadRequest {
            space: self.space(),
            template: self.template(),
            mode: modes[self.draw.below(4)],
            start: u64::from(self.draw.byte()) << 56,
            candidates: self.draw.byte(),
            full: self.replica(),
        }
    }

    fn still_empty(&mut self) -> ClientBody {
        ClientBody::StillEmpty {
            check: AbsenceCheckId(self.draw.below(8) as u64),
            nonce: u64::from(self.draw.byte()),
        }
    }

    /// Returns a reply to this request. It may not match the request.
    pub(super) fn reply(&mut self, asked: &ClientRequest) -> Reply {
        let request = match self.draw.once_in(16) {
            false => asked.request,
            true => RequestId(self.draw.below(16) as u64),
        };
        let body = match self.draw.once_in(2) {
            false => self.fitting(&asked.body),
            true => self.reply_body(),
        };
        Reply { request, body }
    }

    /// Returns a reply of the type that a correct replica would send.
    fn fitting(&mut self, asked: &ClientBody) -> ReplyBody {
        match asked {
            ClientBody::Out { .. } | ClientBody::EndSession(_) => ReplyBody::Ack,
            ClientBody::Sessions => self.sessions(),
            ClientBody::Read(_) => self.found(),
            ClientBody::StillEmpty { check, nonce } => ReplyBody::EmptySince {
                nonce: *nonce,
                check: *check,
                since: self.since(),
            },
            ClientBody::Take(_) => match self.draw.once_in(3) {
                false => ReplyBody::Voted,
                true => ReplyBody::Won,
            },
            ClientBody::List { .. } => self.page(),
            ClientBody::Fetch { id, hash } => match self.draw.once_in(3) {
                false => ReplyBody::FetchReply {
                    id: id.clone(),
                    content: Disclosed(self.full(id)),
                },
                true => ReplyBody::NotHeld {
                    id: id.clone(),
                    hash: *hash,
                },
            },
            ClientBody::WriteBack { id, .. } => match self.draw.once_in(3) {
                false => ReplyBody::Ack,
                true => ReplyBody::Removed { id: id.clone() },
            },
            ClientBody::Inspect => ReplyBody::Report(Box::default()),
            ClientBody::Get { id } => self.current(id),
            ClientBody::Watch(watch) => self.journal(watch.cursor),
            _ => self.reply_body(),
        }
    }

    fn reply_body(&mut self) -> ReplyBody {
        let (id, hash) = self.item();
        match self.draw.below(16) {
            0 => ReplyBody::Ack,
            1 => self.found(),
            2 => ReplyBody::EmptySince {
                nonce: u64::from(self.draw.byte()),
                check: AbsenceCheckId(self.draw.below(8) as u64),
                since: self.since(),
            },
            3 => ReplyBody::Voted,
            4 => ReplyBody::Won,
            5 => ReplyBody::Push(Box::new(self.candidate())),
            6 => ReplyBody::Removed { id },
            7 => ReplyBody::FetchReply {
                content: Disclosed(self.full(&id)),
                id,
            },
            8 => ReplyBody::NotHeld { id, hash },
            9 => ReplyBody::Refused(self.refused()),
            10 => ReplyBody::Report(Box::default()),
            11 => self.sessions(),
            12 => self.current(&id),
            13 => {
                let from = self.draw.once_in(2).then(|| self.cursor());
                self.journal(from)
            }
            14 => ReplyBody::Changed,
            _ => self.page(),
        }
    }

    fn sessions(&mut self) -> ReplyBody {
        let count = self.draw.below(4);
        let mut some = || (0..count).map(|_| self.session()).collect();
        ReplyBody::Sessions {
            present: some(),
            gone: some(),
        }
    }

    fn found(&mut self) -> ReplyBody {
        ReplyBody::Found {
            candidates: (0..self.draw.below(4)).map(|_| self.candidate()).collect(),
            check: (!self.draw.once_in(3)).then(|| AbsenceCheckId(self.draw.below(8) as u64)),
        }
    }

    fn page(&mut self) -> ReplyBody {
        ReplyBody::Page {
            candidates: (0..self.draw.below(4)).map(|_| self.candidate()).collect(),
            next: self.draw.once_in(2).then(|| Digest([self.draw.byte(); 32])),
        }
    }

    fn since(&mut self) -> Since {
        [Since::Nothing, Since::MaybeMatched, Since::UnknownCheck][self.draw.below(3)]
    }

    fn refused(&mut self) -> Refused {
        match self.draw.below(8) {
            0 => Refused::Limit("full".into()),
            1 => Refused::Forbidden("no".into()),
            2 => Refused::IllFormed("what".into()),
            3 => Refused::SessionEnded,
            4 => Refused::Starting,
            5 => Refused::NoRoom("full".into()),
            6 => Refused::TooManySessions,
            _ => Refused::Forged("liar".into()),
        }
    }

    /// Returns a message from one replica to another.
    pub(super) fn peer(&mut self) -> PeerMessage {
        match self.draw.below(17) {
            0 => PeerMessage::Promise {
                promise: self.promise(),
                takes: self.takes(),
            },
            1 => PeerMessage::Propose(self.proposal()),
            2..=4 => PeerMessage::Votes(self.votes()),
            5 => PeerMessage::Decide(self.decision()),
            6 => PeerMessage::Applied {
                after: self.draw.below(4) as u64,
                items: (1..=self.draw.below(4) as u64)
                    .map(|number| (number, self.id(), self.take_hash()))
                    .collect(),
                durable: Lsn(self.draw.below(4) as u64),
            },
            7 => PeerMessage::Relay {
                entry: self.entry(),
            },
            8 => PeerMessage::Fetch(self.fetch_key()),
            9 => PeerMessage::FetchReply(self.given()),
            10 => PeerMessage::NotHeld(self.fetch_key()),
            11 => PeerMessage::Forgotten {
                id: self.id(),
                until: match self.draw.once_in(2) {
                    true => u64::MAX,
                    false => self.draw.below(4) as u64,
                },
            },
            12 => PeerMessage::RangeDigest(RangeDigest {
                from: self.draw.once_in(2).then(|| self.id()),
                to: self.draw.once_in(2).then(|| self.id()),
                count: self.draw.below(4) as u64,
                digest: Digest([self.draw.byte(); 32]),
            }),
            13 => PeerMessage::RangeContents(RangeContents {
                from: self.draw.once_in(2).then(|| self.id()),
                upto: self.draw.once_in(2).then(|| self.id()),
                items: self.draw.once_in(2).then(|| self.items()),
            }),
            14 => PeerMessage::EndSession(self.end()),
            15 => {
                let (id, hash) = self.item();
                PeerMessage::Expired(id, hash)
            }
            _ => PeerMessage::Resume {
                next: u64::from(self.draw.byte()),
            },
        }
    }

    /// Returns the entries that a replica claims to hold, in order.
    fn items(&mut self) -> Vec<(EntryId, ContentHash)> {
        let count = self.draw.below(4);
        let mut items: Vec<_> = (0..count).map(|_| self.item()).collect();
        items.sort();
        items
    }

    fn item(&mut self) -> (EntryId, ContentHash) {
        let id = self.id();
        let hash = self.hash(&id);
        (id, hash)
    }

    fn proposal(&mut self) -> Proposal {
        let promises = self.promises();
        let said = promises
            .first()
            .and_then(|promise| codec::decode_payload::<PromisePayload>(&promise.payload).ok());
        let (id, ballot) = match said {
            Some(said) => (said.id, said.ballot),
            None => (self.id(), self.ballot()),
        };
        Proposal {
            id,
            ballot,
            hash: self.take_hash(),
            promises,
            takes: self.takes(),
        }
    }
}
