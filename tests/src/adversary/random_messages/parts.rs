//! The parts of random messages. Most are known parts that are combined at random. Others are new,
//! and signed by faulty nodes.

use bts_core::consensus::certificate::{QuorumCertificate, Statement, VoteBatch, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, Decision, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::Digest;
use bts_core::ids::{
    AbsenceCheckId, Ballot, ContentHash, ReplicaId, SpaceName, TakeHash, VersionId,
};
use bts_core::key;
use bts_core::message::{
    Candidate, Disclosed, FetchReply, FetchTarget, Proposal, RangeContents, ReadRequest, Refused,
    ReplyBody, Since, TakeMessage, VersionStatus,
};
use bts_core::tuple::Tuple;

use super::super::forge::{self, ClientForge};
use super::RandomMessages;
use crate::adversary::READ_MODES;
use crate::kit::constants::{shared, trusted};
use crate::kit::tuples;

impl RandomMessages<'_> {
    pub(crate) fn id(&mut self) -> Option<VersionId> {
        if self.is_wide {
            self.any_id()
        } else {
            self.known_id()
        }
    }

    pub(super) fn known_id(&mut self) -> Option<VersionId> {
        let knowledge = self.adversaries.knowledge();
        let ids: Vec<_> = knowledge.contents.keys().collect();
        let id = (*self.rng.pick(&ids)?).clone();
        Some(if self.rng.chance(100) {
            id.at(id.version().saturating_add(self.rng.below(3)))
        } else {
            id
        })
    }

    pub(crate) fn ballot(&mut self) -> Ballot {
        if self.rng.chance(950) {
            Ballot(self.number(5) as u32)
        } else {
            Ballot(self.rng.number() as u32)
        }
    }

    /// Returns a take request for this version, one for any version, or a new one by a malicious
    /// client.
    pub(crate) fn take(&mut self, id: &VersionId) -> Option<(TakeHash, SignedBytes)> {
        let take = match self.rng.below(6) {
            0 => self.adversaries.some_take(self.rng, None),
            1 | 2 if !self.is_wide => self.new_take(id),
            1 | 2 => None,
            _ => self.adversaries.some_take(self.rng, Some(id)),
        };
        match take {
            None if self.is_wide => self.any_take(id),
            take => take,
        }
    }

    pub(crate) fn take_hash(&mut self, id: &VersionId) -> Option<TakeHash> {
        self.take(id).map(|(hash, _)| hash)
    }

    fn new_take(&mut self, id: &VersionId) -> Option<(TakeHash, SignedBytes)> {
        let hash = self.hash(id)?;
        let client = self.client()?;
        let is_swap = self.rng.chance(600);
        let replacement = is_swap.then(|| NewTuple::from(self.tuple()));
        let number = self.rng.below(1000);
        let take = client.take(number, id.clone(), hash, replacement);
        Some((
            forge::take_hash_of(self.adversaries.configuration(), &take),
            take,
        ))
    }

    pub(crate) fn takes(&mut self, id: &VersionId) -> Vec<SignedBytes> {
        let count = self.kind(3, 4);
        let takes = (0..count).filter_map(|_| self.take(id));
        takes.map(|(_, take)| take).collect()
    }

    /// Returns the private key and the session of a malicious client.
    pub(crate) fn client(&mut self) -> Option<ClientForge> {
        self.rng
            .pick(&self.adversaries.knowledge().clients)
            .cloned()
    }

    /// Returns the hash of a known content. The wide mode invents a hash if there is none.
    pub(crate) fn hash(&mut self, id: &VersionId) -> Option<ContentHash> {
        let invented = if id.is_key() && id.version() == 0 {
            key::UNWRITTEN
        } else {
            ContentHash(Digest([3; 32]))
        };
        let known = self.known_content(id).map(|(hash, _)| hash);
        known.or(self.is_wide.then_some(invented))
    }

    pub(super) fn content(&mut self, id: &VersionId) -> Option<(ContentHash, Content)> {
        let known = self.known_content(id);
        if self.is_invented(&known, 4) {
            self.any_content(id)
        } else {
            known
        }
    }

    fn known_content(&mut self, id: &VersionId) -> Option<(ContentHash, Content)> {
        let knowledge = self.adversaries.knowledge();
        let other = self.rng.chance(50);
        let of_id = knowledge
            .contents
            .iter()
            .filter(|(held, _)| other || *held == id);
        let all: Vec<_> = of_id.flat_map(|(_, contents)| contents).collect();
        self.rng.pick(&all).map(|content| (*content).clone())
    }

    /// Returns a known entry, or a new one by a malicious client, even in a space where it may not
    /// insert.
    pub(crate) fn entry(&mut self) -> Option<SignedBytes> {
        if self.is_wide {
            let id = self.id()?;
            return self.any_entry(&id);
        }
        if let (Some(client), true) = (self.client(), self.rng.chance(500)) {
            let space = self.space_or(800, shared(), trusted());
            let id = client.id(&space, 1000 + self.rng.below(50));
            let tuple = self.tuple();
            return Some(client.entry(id, tuple));
        }
        let id = self.id()?;
        match self.content(&id)? {
            (_, Content::Signed(entry)) => Some(entry),
            (_, Content::Replacement(_)) => None,
        }
    }

    pub(crate) fn tuple(&mut self) -> Tuple {
        if self.is_wide {
            return self.common_tuple();
        }
        let number = 8_000_000 + self.rng.below(1_000_000);
        let key = format!("k{}", self.rng.below(3)).into();
        tuples::tuple(key, number, self.adversaries.fields())
    }

    /// Returns a statement to vote for: a known one, or a new one.
    fn statement(&mut self, id: &VersionId) -> Option<Statement> {
        let knowledge = self.adversaries.knowledge();
        let known: Vec<_> = knowledge
            .votes
            .keys()
            .filter(|statement| statement.id == *id)
            .collect();
        let known = self.rng.pick(&known).map(|statement| (*statement).clone());
        drop(knowledge);
        if let (Some(statement), true) = (known, self.rng.chance(700)) {
            return Some(statement);
        }
        Some(Statement {
            id: id.clone(),
            ballot: self.ballot(),
            hash: self.take_hash(id)?,
        })
    }

    /// Returns votes signed by a faulty replica. Some are signed for another cluster. Some are for
    /// other versions, or of a kind that does not fit the ballot. Some have the signature of other
    /// votes.
    pub(super) fn votes(&mut self, id: &VersionId) -> Option<VoteBatch> {
        let count = 1 + self.rng.below(4);
        let votes = (0..count).filter_map(|_| {
            let other = self.rng.chance(200).then(|| self.id()).flatten();
            let statement = self.statement(other.as_ref().unwrap_or(id))?;
            Some((self.vote_kind(), statement))
        });
        let votes: Vec<_> = votes.collect();
        let own = self
            .rng
            .pick(&self.adversaries.knowledge().replicas)
            .cloned()?;
        if votes.is_empty() {
            return None;
        }
        let mut batch = if self.rng.chance(900) {
            own.votes(votes)
        } else {
            own.for_other_cluster().votes(votes)
        };
        if self.wide_once_in(16) {
            batch.votes.pop();
        } else if self.wide_once_in(16) {
            self.alter(&mut batch.signature);
        }
        let other = self.statement(id).filter(|_| self.rng.chance(50));
        let other = other.map(|statement| own.vote(VoteKind::Commit, &statement));
        Some(VoteBatch {
            signature: other.map_or(batch.signature, |other| other.signature.of_root),
            ..batch
        })
    }

    fn vote_kind(&mut self) -> VoteKind {
        let kinds = [VoteKind::First, VoteKind::Prepare, VoteKind::Commit];
        self.rng.one_of(kinds)
    }

    /// Returns a certificate of real votes and those of faulty replicas. In some, votes are
    /// missing, votes for another version are added, or the statement is replaced.
    pub(crate) fn certificate(&mut self, id: &VersionId) -> Option<QuorumCertificate> {
        let kind = self.vote_kind();
        let id = &self.related(id);
        let mut certificate = self.collected(kind, id)?;
        match self.rng.below(6) {
            0 => {
                let kept = self.rng.index(certificate.votes.len());
                certificate.votes.truncate(kept);
            }
            1 => {
                let other = self.id()?;
                let other = self.collected(kind, &other)?;
                certificate.votes.extend(other.votes);
            }
            2 => certificate.payload = self.statement(id)?.to_payload(0),
            _ => {}
        }
        Some(certificate)
    }

    fn collected(&mut self, kind: VoteKind, id: &VersionId) -> Option<QuorumCertificate> {
        let knowledge = self.adversaries.knowledge();
        let of_id = |certificate: &&(QuorumCertificate, Statement)| certificate.1.id == *id;
        let known: Vec<_> = knowledge.certificates.iter().filter(of_id).collect();
        let known = self
            .rng
            .pick(&known)
            .map(|(certificate, _)| certificate.clone());
        let voted = knowledge
            .votes
            .keys()
            .filter(|statement| statement.id == *id);
        let mut voted: Vec<_> = voted.cloned().collect();
        drop(knowledge);
        self.rng.shuffle(&mut voted);
        if let (Some(known), true) = (known, self.rng.chance(500)) {
            return Some(known);
        }
        let statement = if self.is_invented(&voted.first(), 2) {
            self.statement(id)?
        } else {
            voted.first()?.clone()
        };
        let knowledge = self.adversaries.knowledge();
        let seen = knowledge.votes.get(&statement).into_iter().flatten();
        let of_kind = seen.map(|(_, vote)| vote).filter(|vote| vote.kind == kind);
        let own = knowledge
            .replicas
            .iter()
            .map(|own| own.vote(kind, &statement));
        let mut votes: Vec<_> = of_kind.cloned().chain(own).collect();
        if !self.wide_once_in(8) {
            votes.sort_by_key(|vote| vote.replica);
            votes.dedup_by_key(|vote| vote.replica);
        }
        forge::certificate(&votes)
    }

    fn maybe_certificate(&mut self, id: &VersionId) -> Option<QuorumCertificate> {
        let some = self.rng.chance(300);
        some.then(|| self.certificate(id)).flatten()
    }

    pub(crate) fn promise(&mut self, id: &VersionId) -> Option<SignedBytes> {
        let knowledge = self.adversaries.knowledge();
        let seen = knowledge
            .promises
            .values()
            .flat_map(|promises| promises.values());
        let seen: Vec<_> = seen.collect();
        let seen = self.rng.pick(&seen).map(|promise| (*promise).clone());
        let own = self.rng.pick(&knowledge.replicas).cloned();
        drop(knowledge);
        if self.rng.chance(300) && !self.is_invented(&seen, 8) {
            return seen;
        }
        let payload = PromisePayload {
            id: id.clone(),
            ballot: self.ballot(),
            first: self.take_hash(id).filter(|_| !self.wide_once_in(2)),
            prepared: self.maybe_certificate(id),
            takes: self.one_or_several(|random| random.take_hash(id)),
        };
        own.map(|own| own.promise(&payload))
    }

    /// Returns a proposal in a random ballot, even if another replica is its proposer, with random
    /// promises.
    pub(super) fn proposal(&mut self, id: VersionId) -> Option<Proposal> {
        let knowledge = self.adversaries.knowledge();
        let of_id: Vec<_> = knowledge
            .promises
            .iter()
            .filter(|((of, _), _)| *of == id)
            .collect();
        let (known, mut promises) = match self.rng.pick(&of_id) {
            Some(((_, ballot), promises)) => (Some(*ballot), promises.values().cloned().collect()),
            None => (None, Vec::new()),
        };
        drop(knowledge);
        promises.extend(self.promise(&id));
        self.rng.shuffle(&mut promises);
        let count = if self.wide_once_in(4) {
            self.rng.index(6)
        } else {
            self.adversaries.configuration().size().all_but_f()
        };
        promises.truncate(count);
        Some(Proposal {
            ballot: known.unwrap_or(self.ballot()),
            hash: self.take_hash(&id)?,
            promises,
            takes: self.takes(&id),
            id,
        })
    }

    pub(crate) fn decision(&mut self, id: &VersionId) -> Option<Decision> {
        let knowledge = self.adversaries.knowledge();
        let seen = self.rng.pick(&knowledge.decisions).cloned();
        drop(knowledge);
        if self.rng.chance(300) && !self.is_invented(&seen, 8) {
            return seen;
        }
        Some(Decision {
            certificate: self.certificate(id)?,
            take: self.take(id)?.1,
        })
    }

    pub(super) fn take_request(&mut self, id: &VersionId) -> Option<TakeMessage> {
        let take = self.take(id)?.1;
        let content = self.content(id).map(|(_, content)| content);
        let content = content.filter(|_| !self.wide_once_in(2));
        Some(TakeMessage { take, content })
    }

    pub(super) fn found(&mut self) -> ReplyBody {
        ReplyBody::Found {
            candidates: self.candidates(),
            check: self
                .rng
                .chance(500)
                .then(|| AbsenceCheckId(self.number(20))),
        }
    }

    pub(super) fn since(&mut self) -> Since {
        [Since::Nothing, Since::MaybeMatched, Since::UnknownCheck][self.kind(2, 3) as usize]
    }

    pub(super) fn candidates(&mut self) -> Vec<Candidate> {
        let count = self.rng.below(4);
        (0..count).filter_map(|_| self.candidate()).collect()
    }

    pub(super) fn candidate(&mut self) -> Option<Candidate> {
        let id = self.id()?;
        let (hash, content) = self.content(&id)?;
        Some(Candidate {
            hash,
            full: self.rng.chance(500).then_some(Disclosed(content)),
            status: self.status(&id),
            id,
        })
    }

    fn status(&mut self, id: &VersionId) -> VersionStatus {
        VersionStatus {
            contents: self.one_or_several(|random| random.hash(id)),
            is_contested: self.rng.chance(300),
            is_reserved: self.rng.chance(200),
        }
    }

    pub(super) fn fetch_reply(&mut self, id: VersionId) -> Option<FetchReply> {
        Some(if self.rng.chance(500) {
            FetchReply::Content(id.clone(), self.content(&id)?.1)
        } else {
            FetchReply::Take(self.take(&id)?.1)
        })
    }

    pub(super) fn fetch_key(&mut self, id: VersionId) -> FetchTarget {
        let hash = self.hash(&id);
        let take = self.take_hash(&id);
        match (self.rng.below(3), hash, take) {
            (0, Some(hash), _) => FetchTarget::Content(id, hash),
            (1, _, Some(hash)) => FetchTarget::Take(id, hash),
            _ => FetchTarget::Decision(id),
        }
    }

    /// Returns a list of contents that a replica claims to hold. Some exist, and some are invented.
    pub(super) fn range_contents(&mut self, id: VersionId) -> RangeContents {
        let item = |random: &mut Self| {
            let id = random.id()?;
            let known = random.hash(&id);
            let invented = ContentHash(Digest(random.rng.bytes()));
            Some((id, known.unwrap_or(invented)))
        };
        let count = self.rng.below(6);
        let mut items: Vec<_> = (0..count).filter_map(|_| item(self)).collect();
        items.sort();
        if !self.wide_once_in(8) {
            items.dedup();
        }
        RangeContents {
            from: self.rng.chance(200).then(|| id.clone()),
            upto: self.rng.chance(200).then(|| self.related(&id)),
            items: self.rng.chance(700).then_some(items),
        }
    }

    pub(super) fn read(&mut self) -> ReadRequest {
        let replicas = self.adversaries.configuration().replicas().count() as u64;
        let (space, template) = (self.space_or(500, trusted(), shared()), self.template());
        let (mode, start) = (self.rng.one_of(READ_MODES), self.rng.number());
        ReadRequest {
            space,
            template,
            mode,
            start,
            spread: start as u16 % 8 * 200,
            candidates: self.rng.below(300) as u8,
            full: ReplicaId(self.kind(replicas, replicas + 1) as u16),
        }
    }

    /// Returns `one` with a probability of `per_mille` in 1000, or else `other`. The wide mode has
    /// its own spaces.
    fn space_or(&mut self, per_mille: u64, one: SpaceName, other: SpaceName) -> SpaceName {
        if self.is_wide {
            self.space()
        } else if self.rng.chance(per_mille) {
            one
        } else {
            other
        }
    }

    pub(super) fn refusal(&mut self) -> Refused {
        let why = "because".to_owned();
        match self.kind(5, 7) {
            0 => Refused::Limit(why),
            1 => Refused::Forbidden(why),
            2 => Refused::Malformed(why),
            3 => Refused::DiskFull(why),
            4 => Refused::Forged(why),
            5 => Refused::TooOld,
            _ => Refused::Excluded,
        }
    }
}
