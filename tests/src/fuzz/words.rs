//! Parts of the messages of malicious replicas and clients. The bytes determine them. Most parts are known or validly signed, and
//! some are invalid.

use bts_core::client::Op;
use bts_core::consensus::certificate::{Certificate, Statement, VoteBatch, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, Decision, TakePayload};
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::Digest;
use bts_core::ids::{
    Ballot, ContentHash, EntryId, ReplicaId, Session, SpaceName, TakeHash, TakeNumber,
};
use bts_core::key;
use bts_core::message::{Candidate, Disclosed, EntryStatus, FetchKey, FetchReply, TakeRequest};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{FieldType, Tuple};

use super::Draw;
use crate::adversary::Adversaries;
use crate::adversary::forge::{self, ClientForge, ReplicaForge};
use crate::sim::cluster::{out, read, swap, take, template, tuple};

/// A malicious process whose messages are determined by bytes.
#[derive(Debug)]
pub(super) struct Speaker<'s, 'b> {
    pub(super) draw: &'s mut Draw<'b>,
    /// The knowledge of the malicious processes.
    pub(super) adversaries: &'s Adversaries,
    /// Replicas whose keys can sign.
    pub(super) replicas: &'s [ReplicaForge],
    /// Clients whose keys can sign.
    pub(super) clients: &'s [ClientForge],
}

impl Speaker<'_, '_> {
    /// Returns the space that all processes here use, or another one.
    pub(super) fn space(&mut self) -> SpaceName {
        let name = if self.draw.once_in(8) { "t" } else { "s" };
        SpaceName::new(name).expect("a good name")
    }

    pub(super) fn tuple(&mut self) -> Tuple {
        tuple(["a 1", "a 2", "b 1", "", "a 1 x"][self.draw.below(5)])
    }

    /// Returns a template that matches some of these tuples.
    pub(super) fn template(&mut self) -> Template {
        match self.draw.below(6) {
            0 => template("* *"),
            1 => template("a *"),
            2 => template("* uint"),
            3 => Template(vec![Pattern::Typed(FieldType::Bytes)]),
            4 => Template(Vec::new()),
            _ => self.tuple().into(),
        }
    }

    /// Returns an operation for a correct client. Listings, watches and operations on keys occur only if `of_any_kind` is true.
    pub(super) fn operation(&mut self, of_any_kind: bool) -> Op {
        match self.draw.below(if of_any_kind { 10 } else { 6 }) {
            0 => out(self.tuple()),
            1 => read(self.template(), false),
            2 => read(self.template(), true),
            3 => take(self.template(), false),
            4 => take(self.template(), true),
            5 => swap(self.template(), false, self.tuple()),
            7.. => self.key_operation(),
            _ => Op::List {
                space: self.space(),
                template: self.template(),
            },
        }
    }

    pub(super) fn session(&mut self) -> Session {
        Session(self.draw.below(4) as u64)
    }

    /// Returns the end of a session. It may be signed by another key.
    pub(super) fn end(&mut self) -> SignedBytes {
        let session = self.session();
        let Some(forge) = self.draw.pick(self.clients) else {
            return self.take();
        };
        let key = self.draw.pick(self.clients).unwrap_or(forge).public();
        forge.end(key, session)
    }

    /// Returns a replica, which may not exist.
    pub(super) fn replica(&mut self) -> ReplicaId {
        ReplicaId(self.draw.below(5) as u16)
    }

    /// Returns a ballot, usually a low one.
    pub(super) fn ballot(&mut self) -> Ballot {
        Ballot([0, 1, 2, 3, 4, 5, 100, u32::MAX][self.draw.below(8)])
    }

    /// Returns the id of a known entry, of a replacement, of a key, or of an entry that does not exist.
    pub(super) fn id(&mut self) -> EntryId {
        let space = self.space();
        let seq = self.draw.below(4) as u64;
        let fresh = self
            .draw
            .pick(self.clients)
            .map(|forge| forge.id(&space, seq));
        let fresh = fresh.expect("somebody can sign");
        let knowledge = self.adversaries.knowledge();
        let known: Vec<_> = knowledge.contents.keys().collect();
        let id = match self.draw.once_in(4) {
            false => self.draw.pick(&known).map_or(fresh, |id| (*id).clone()),
            true => fresh,
        };
        match self.draw.below(8) {
            4 => self.key_id(),
            5 => id.next(),
            6 => id.at(self.draw.below(4) as u64),
            7 => id.at(0),
            _ => id,
        }
    }

    pub(super) fn hash(&mut self, id: &EntryId) -> ContentHash {
        let knowledge = self.adversaries.knowledge();
        let known = knowledge.contents.get(id).into_iter().flatten();
        let known: Vec<_> = known.map(|(hash, _)| *hash).collect();
        let invented = match key::is_unwritten(id) {
            true => key::UNWRITTEN,
            false => ContentHash(Digest([3; 32])),
        };
        self.draw.pick(&known).copied().unwrap_or(invented)
    }

    /// Returns a newly signed entry, which may be altered.
    pub(super) fn entry(&mut self) -> SignedBytes {
        let id = self.id();
        let tuple = self.tuple();
        let forge = self.draw.pick(self.clients).expect("somebody can sign");
        let mut entry = forge.entry(id, tuple);
        if self.draw.once_in(8) {
            self.alter(&mut entry);
        }
        entry
    }

    /// Returns a Take: a known one, a newly signed one or an expiry. New ones may be altered.
    pub(super) fn take(&mut self) -> SignedBytes {
        if self.draw.once_in(2)
            && let Some(take) = self.known_take()
        {
            return take;
        }
        let id = self.id();
        let content = self.hash(&id);
        let forge = self.draw.pick(self.clients).expect("somebody can sign");
        let payload = TakePayload {
            client: forge.public(),
            session: forge.session(),
            number: TakeNumber(self.draw.below(5) as u64),
            replacement: self.replacement(&id, forge.public()),
            id,
            content,
        };
        let mut take = match self.draw.once_in(8) {
            false => forge.sign_take(&payload),
            true => Self::expiry_of(payload),
        };
        if self.draw.once_in(16) {
            self.alter(&mut take);
        }
        take
    }

    fn known_take(&mut self) -> Option<SignedBytes> {
        let knowledge = self.adversaries.knowledge();
        let known: Vec<_> = knowledge.takes.values().map(|(signed, _)| signed).collect();
        self.draw.pick(&known).map(|take| (*take).clone())
    }

    fn alter(&mut self, signed: &mut SignedBytes) {
        let place = self.draw.below(signed.payload.len());
        if let Some(byte) = signed.payload.get_mut(place) {
            *byte ^= self.draw.byte() | 1;
        }
    }

    /// Returns the hash of a known Take, or an invented one.
    pub(super) fn take_hash(&mut self) -> TakeHash {
        let knowledge = self.adversaries.knowledge();
        let known: Vec<_> = knowledge.takes.keys().copied().collect();
        let invented = TakeHash(Digest([4; 32]));
        self.draw.pick(&known).copied().unwrap_or(invented)
    }

    fn statement(&mut self) -> Statement {
        let configuration = self.adversaries.configuration();
        match self.draw.below(4) {
            0 => Statement {
                id: self.id(),
                ballot: self.ballot(),
                hash: self.take_hash(),
            },
            1 => {
                let take = self.take();
                let said = forge::first_statement(configuration, &take);
                said.unwrap_or_else(|| self.statement())
            }
            _ => {
                let known = self.known_statement();
                let mut said = known.unwrap_or_else(|| Statement {
                    id: self.id(),
                    ballot: self.ballot(),
                    hash: self.take_hash(),
                });
                if self.draw.once_in(4) {
                    said.ballot = self.ballot();
                }
                said
            }
        }
    }

    fn known_statement(&mut self) -> Option<Statement> {
        let knowledge = self.adversaries.knowledge();
        let known: Vec<_> = knowledge.votes.keys().collect();
        self.draw.pick(&known).map(|said| (*said).clone())
    }

    fn vote_kind(&mut self) -> VoteKind {
        [VoteKind::First, VoteKind::Prepare, VoteKind::Commit][self.draw.below(3)]
    }

    /// Returns votes of a malicious replica. Some are altered, or have the signature of other votes.
    pub(super) fn votes(&mut self) -> VoteBatch {
        let count = 1 + self.draw.below(4);
        let votes: Vec<_> = (0..count)
            .map(|_| (self.vote_kind(), self.statement()))
            .collect();
        let forge = self.draw.pick(self.replicas).expect("somebody can vote");
        let mut batch = forge.votes(votes);
        match self.draw.below(16) {
            14 => batch.signature[self.draw.below(64)] ^= self.draw.byte() | 1,
            15 => drop(batch.votes.pop()),
            _ => {}
        }
        batch
    }

    /// Returns a certificate: a known one, or one from all votes that are known or can be signed.
    pub(super) fn certificate(&mut self) -> Certificate {
        if self.draw.once_in(4) {
            let knowledge = self.adversaries.knowledge();
            if let Some((known, _)) = self.draw.pick(&knowledge.certificates) {
                return known.clone();
            }
        }
        let said = self.statement();
        let kind = self.vote_kind();
        let mut votes: Vec<_> = self
            .replicas
            .iter()
            .map(|forge| forge.vote(kind, &said))
            .collect();
        {
            let knowledge = self.adversaries.knowledge();
            let known = knowledge.votes.get(&said).into_iter().flatten();
            let of_kind = known.filter(|((_, of), _)| *of == kind);
            votes.extend(of_kind.map(|(_, vote)| vote.clone()));
        }
        if !self.draw.once_in(8) {
            votes.sort_by_key(|vote| vote.replica);
            votes.dedup_by_key(|vote| vote.replica);
        }
        forge::certificate(&votes).expect("there is a vote at least")
    }

    /// Returns a decision: a known one, or a certificate with a Take that it may not name.
    pub(super) fn decision(&mut self) -> Decision {
        if self.draw.once_in(4) {
            let knowledge = self.adversaries.knowledge();
            if let Some(known) = self.draw.pick(&knowledge.decisions) {
                return known.clone();
            }
        }
        Decision {
            certificate: self.certificate(),
            take: self.take(),
        }
    }

    pub(super) fn content(&mut self) -> Content {
        match self.draw.below(3) {
            0 => Content::Replacement(Box::new(self.decision())),
            _ => Content::Signed(self.entry()),
        }
    }

    /// Returns a request for a vote, which may contain the content.
    pub(super) fn take_request(&mut self) -> TakeRequest {
        TakeRequest {
            take: self.take(),
            content: self.draw.once_in(2).then(|| self.content()),
        }
    }

    pub(super) fn promise(&mut self) -> SignedBytes {
        let payload = PromisePayload {
            id: self.id(),
            ballot: self.ballot(),
            first: self.draw.once_in(2).then(|| self.take_hash()),
            prepared: self.draw.once_in(3).then(|| self.certificate()),
            takes: (0..self.draw.below(3)).map(|_| self.take_hash()).collect(),
        };
        let forge = self.draw.pick(self.replicas).expect("somebody can promise");
        forge.promise(&payload)
    }

    /// Returns the known promises for one ballot, and possibly a new one.
    pub(super) fn promises(&mut self) -> Vec<SignedBytes> {
        let knowledge = self.adversaries.knowledge();
        let known: Vec<_> = knowledge.promises.values().collect();
        let of_ballot = self.draw.pick(&known).map(|known| known.values().cloned());
        let mut promises: Vec<_> = of_ballot.into_iter().flatten().collect();
        drop(knowledge);
        promises.extend(self.draw.once_in(2).then(|| self.promise()));
        promises
    }

    pub(super) fn takes(&mut self) -> Vec<SignedBytes> {
        (0..self.draw.below(4)).map(|_| self.take()).collect()
    }

    /// Returns a key that a replica can request.
    pub(super) fn fetch_key(&mut self) -> FetchKey {
        let id = self.id();
        match self.draw.below(3) {
            0 => FetchKey::Content(id.clone(), self.hash(&id)),
            1 => FetchKey::Take(id, self.take_hash()),
            _ => FetchKey::Decision(id),
        }
    }

    /// Returns an answer to such a request.
    pub(super) fn given(&mut self) -> FetchReply {
        match self.draw.once_in(2) {
            true => FetchReply::Content(self.id(), self.content()),
            false => FetchReply::Take(self.take()),
        }
    }

    pub(super) fn status(&mut self, id: &EntryId) -> EntryStatus {
        EntryStatus {
            contents: (0..self.draw.below(3)).map(|_| self.hash(id)).collect(),
            is_contested: self.draw.once_in(3),
            is_reserved: self.draw.once_in(3),
        }
    }

    /// Returns an entry as replies contain it.
    pub(super) fn candidate(&mut self) -> Candidate {
        let id = self.id();
        Candidate {
            hash: self.hash(&id),
            full: (!self.draw.once_in(3)).then(|| Disclosed(self.full(&id))),
            status: self.status(&id),
            id,
        }
    }

    pub(super) fn full(&mut self, id: &EntryId) -> Content {
        let knowledge = self.adversaries.knowledge();
        let known: Vec<_> = knowledge.contents.get(id).into_iter().flatten().collect();
        let known = self.draw.pick(&known).map(|(_, content)| content.clone());
        drop(knowledge);
        known.unwrap_or_else(|| self.content())
    }
}
