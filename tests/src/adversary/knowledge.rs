//! The shared knowledge of all faulty replicas and malicious clients: their private keys, and the
//! signed messages that any of them received. With these messages, attackers can use real
//! signatures in the wrong places.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::{QuorumCertificate, SignedVote, Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, Decision, EntryPayload, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ContentHash, ReplicaId, TakeHash, VersionId};
use bts_core::message::PeerMessage;
use bts_core::replica::Input;

use super::forge::{self, ClientForge, ReplicaForge};
use crate::kit::node::Message;
use crate::kit::parts::{self, Mark, Part, mark};
use crate::kit::rng::Rng;

/// Maximum number of stored certificates, of decisions, and of messages. New items replace the
/// oldest ones.
const KEPT_MAX: usize = 64;

/// Maximum size of each map. When a map is larger, every second item is dropped, so that a faulty
/// process stays fast for hours. Simulated runs do not reach this size.
const FOUND_MAX: usize = 2048;

/// A handle to the shared knowledge.
#[derive(Clone, Debug)]
pub struct Adversaries {
    configuration: Arc<Configuration>,
    /// Fields of the tuples that correct clients write.
    fields: usize,
    knowledge: Arc<Mutex<Knowledge>>,
}

/// The shared knowledge.
#[derive(Debug, Default)]
pub struct Knowledge {
    /// Private keys of faulty replicas.
    pub replicas: Vec<ReplicaForge>,
    /// Private keys of malicious clients.
    pub clients: Vec<ClientForge>,
    /// Take requests, by hash.
    pub takes: BTreeMap<TakeHash, (SignedBytes, TakeRequest)>,
    pub contents: BTreeMap<VersionId, Vec<(ContentHash, Content)>>,
    /// Votes, by statement.
    pub votes: BTreeMap<Statement, BTreeMap<(ReplicaId, VoteKind), SignedVote>>,
    pub certificates: Vec<(QuorumCertificate, Statement)>,
    pub decisions: Vec<Decision>,
    /// Promises, by instance and ballot.
    pub promises: BTreeMap<(VersionId, Ballot), BTreeMap<ReplicaId, SignedBytes>>,
    pub messages: Vec<Message>,
    /// Signatures seen, so that nothing is learnt twice.
    seen: BTreeSet<Mark>,
}

impl Adversaries {
    pub fn new(configuration: Arc<Configuration>) -> Self {
        Self {
            configuration,
            fields: 2,
            knowledge: Arc::default(),
        }
    }

    /// Sets the number of fields in the tuples of correct clients.
    #[must_use]
    pub fn with_fields(self, fields: usize) -> Self {
        Self { fields, ..self }
    }

    pub fn fields(&self) -> usize {
        self.fields
    }

    pub fn configuration(&self) -> &Arc<Configuration> {
        &self.configuration
    }

    /// Locks the shared knowledge.
    pub fn knowledge(&self) -> MutexGuard<'_, Knowledge> {
        self.knowledge.lock().expect("not poisoned")
    }

    /// Stores what a faulty replica received.
    pub fn learn_input(&self, input: &Input) {
        match input {
            Input::Client(_, request) => self.learn(&Message::Request(request.clone())),
            Input::Peer(from, message) => self.learn_from(*from, message),
            Input::Reconfigured(next) => {
                for forge in &mut self.knowledge().replicas {
                    forge.enter(next);
                }
            }
            _ => {}
        }
    }

    /// Stores a message of a replica. Any votes in the message count as votes of `from`.
    pub fn learn_from(&self, from: ReplicaId, message: &PeerMessage) {
        if let PeerMessage::Votes(batch) = message {
            let votes = forge::votes_of(&self.configuration, from, batch);
            let mut knowledge = self.knowledge();
            votes
                .into_iter()
                .for_each(|vote| knowledge.learn_vote(vote));
        }
        self.learn(&Message::Peer(message.clone()));
    }

    /// Stores a message, and the signed parts in it.
    pub fn learn(&self, message: &Message) {
        let mut knowledge = self.knowledge();
        let knowledge = &mut *knowledge;
        parts::visit(message, &mut |part| {
            knowledge.learn(&self.configuration, part)
        });
        knowledge.shrink();
        keep(&mut knowledge.messages, message.clone());
    }

    /// Returns a certificate of `count` forged votes.
    pub fn forged_certificate(
        &self,
        kind: VoteKind,
        statement: &Statement,
        count: usize,
    ) -> Option<QuorumCertificate> {
        let knowledge = self.knowledge();
        let own = knowledge.replicas.first()?;
        let votes = self.configuration.replicas().take(count);
        let votes: Vec<_> = votes.map(|id| own.vote_of(id, kind, statement)).collect();
        forge::certificate(&votes)
    }

    /// Returns a random known content.
    pub fn some_content(&self, rng: &mut Rng) -> Option<(VersionId, ContentHash, Content)> {
        let knowledge = self.knowledge();
        let ids: Vec<_> = knowledge.contents.iter().collect();
        let (id, contents) = rng.pick(&ids)?;
        let (hash, content) = rng.pick(contents)?;
        Some(((*id).clone(), *hash, content.clone()))
    }

    /// Returns a random known take request. If `id` is given, the take request is for this version.
    pub fn some_take(
        &self,
        rng: &mut Rng,
        id: Option<&VersionId>,
    ) -> Option<(TakeHash, SignedBytes)> {
        let knowledge = self.knowledge();
        let fits = |payload: &TakeRequest| id.is_none_or(|id| payload.id == *id);
        let all = knowledge
            .takes
            .iter()
            .filter(|(_, (_, payload))| fits(payload));
        let all: Vec<_> = all.map(|(hash, (signed, _))| (*hash, signed)).collect();
        rng.pick(&all)
            .map(|(hash, signed)| (*hash, (*signed).clone()))
    }
}

impl Knowledge {
    fn learn(&mut self, configuration: &Configuration, part: Part<'_>) {
        match part {
            Part::Entry(signed) if self.seen.insert(mark(signed)) => {
                if let Ok(entry) = codec::decode_payload::<EntryPayload>(&signed.payload) {
                    let hash = forge::content_hash(configuration, signed);
                    let contents = self.contents.entry(entry.id).or_default();
                    contents.push((hash, Content::Signed(signed.clone())));
                }
            }
            Part::Take(signed) if self.seen.insert(mark(signed)) => {
                if let Ok(take) = codec::decode_payload::<TakeRequest>(&signed.payload) {
                    let hash = forge::take_hash_of(configuration, signed);
                    self.takes.insert(hash, (signed.clone(), take));
                }
            }
            Part::Promise(signed) if self.seen.insert(mark(signed)) => {
                self.learn_promise(configuration, signed);
            }
            Part::Decision(decision) => self.learn_decision(decision),
            Part::Entry(_) | Part::Take(_) | Part::Promise(_) | Part::Votes(_) => {}
        }
    }

    /// Shrinks the collections that have grown too large.
    fn shrink(&mut self) {
        halve(&mut self.contents);
        halve(&mut self.takes);
        halve(&mut self.votes);
        halve(&mut self.promises);
        // Dropped items may be stored again.
        if self.seen.len() > 8 * FOUND_MAX {
            self.seen.clear();
        }
    }

    fn learn_promise(&mut self, configuration: &Configuration, signed: &SignedBytes) {
        let replica = configuration.replica_of(&signed.signer);
        let promise = codec::decode_payload::<PromisePayload>(&signed.payload);
        if let (Some(replica), Ok(promise)) = (replica, promise) {
            if let Some(prepared) = &promise.prepared {
                self.learn_certificate(prepared);
            }
            let key = (promise.id, promise.ballot);
            self.promises
                .entry(key)
                .or_default()
                .insert(replica, signed.clone());
        }
    }

    fn learn_vote(&mut self, vote: SignedVote) {
        if let Ok(statement) = Statement::from_payload(&vote.payload) {
            let votes = self.votes.entry(statement).or_default();
            votes.insert((vote.replica, vote.kind), vote);
        }
    }

    fn learn_certificate(&mut self, certificate: &QuorumCertificate) {
        let known = self
            .certificates
            .iter()
            .any(|(known, _)| known == certificate);
        if let (false, Ok(statement)) = (known, Statement::from_payload(&certificate.payload)) {
            keep(&mut self.certificates, (certificate.clone(), statement));
        }
    }

    fn learn_decision(&mut self, decision: &Decision) {
        if self.decisions.contains(decision) {
            return;
        }
        self.learn_certificate(&decision.certificate);
        keep(&mut self.decisions, decision.clone());
        let statement = Statement::from_payload(&decision.certificate.payload);
        let Ok(Statement { id, hash, .. }) = statement else {
            return;
        };
        let is_swap = |(_, take): &(SignedBytes, TakeRequest)| take.replacement.is_some();
        if self.takes.get(&hash).is_some_and(is_swap) {
            let hash = ContentHash(hash.0);
            let contents = self.contents.entry(id.next()).or_default();
            if contents.iter().all(|(known, _)| *known != hash) {
                contents.push((hash, Content::Replacement(Box::new(decision.clone()))));
            }
        }
    }
}

fn halve<K: Ord, V>(found: &mut BTreeMap<K, V>) {
    if found.len() <= FOUND_MAX {
        return;
    }
    let mut stays = false;
    found.retain(|_, _| {
        stays = !stays;
        stays
    });
}

fn keep<T>(kept: &mut Vec<T>, new: T) {
    if kept.len() >= KEPT_MAX {
        kept.remove(0);
    }
    kept.push(new);
}
