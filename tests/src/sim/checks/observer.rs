//! Checks all messages and logged records for violations of these invariants:
//!
//! * Correct replicas never hold different decisions about one version.
//! * A correct replica never gives contradicting votes.
//! * No crash loses the record of a vote or promise that a correct replica has sent.
//! * No correct node is accused of a fault.
//! * No take request is decided that the policy forbids.
//! * A correct replica shows clients only tuples that they may read.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bts_core::codec;
use bts_core::configuration::{Configuration, Policy};
use bts_core::consensus::certificate::{Statement, VoteBatch, VoteKind};
use bts_core::content::{Attributes, Decision, EntryPayload, NewTuple, TakeRequest};
use bts_core::crypto::sign::{Kind, SignedBytes, SigningContext};
use bts_core::ids::{
    Ballot, ClientId, ContentHash, Lsn, PublicKey, ReplicaId, TakeHash, VersionId,
};
use bts_core::quorum::ClusterSize;
use bts_core::replica::{Event, Principal, Record};
use bts_core::tuple::Tuple;

use super::coverage::Coverage;
use super::secrets::Secrets;
use crate::check::history::{Moment, Operation, TupleVersion};
use crate::kit::node::{Envelope, Node};
use crate::kit::parts::{self, Mark, Part};

/// A take request that any node has sent.
#[derive(Clone, Debug)]
pub struct SeenTake {
    pub payload: TakeRequest,
    /// When it was first seen.
    pub since: Moment,
}

/// An entry that a correct client sent.
#[derive(Clone, Debug)]
pub struct SentEntry {
    pub id: VersionId,
    pub tuple: Tuple,
    /// When it was first sent.
    pub since: Moment,
}

#[derive(Debug)]
pub struct Observer {
    pub coverage: Coverage,
    context: SigningContext,
    policy: Policy,
    secrets: Secrets,
    size: ClusterSize,
    replicas: BTreeSet<ReplicaId>,
    clients: BTreeMap<PublicKey, Vec<ClientId>>,
    known: HashSet<Mark>,
    takes: BTreeMap<TakeHash, SeenTake>,
    sent_entries: Vec<SentEntry>,
    contents: BTreeMap<ContentHash, (Tuple, Option<Attributes>)>,
    decided: BTreeMap<VersionId, TakeHash>,
    /// The expiries in a restored state. Their contents are gone, so the policy cannot be checked.
    inherited: BTreeSet<VersionId>,
    votes: BTreeMap<(ReplicaId, VoteKind, VersionId, Ballot), TakeHash>,
    /// The promises that correct replicas sent.
    promised: HashSet<Mark>,
    violations: Vec<String>,
}

impl Observer {
    pub fn new(configuration: &Configuration) -> Self {
        Self {
            coverage: Coverage::default(),
            context: *configuration.signing_context(),
            policy: configuration.policy().clone(),
            secrets: Secrets::new(configuration.policy().clone()),
            size: configuration.size(),
            replicas: BTreeSet::new(),
            clients: BTreeMap::new(),
            known: HashSet::new(),
            takes: BTreeMap::new(),
            sent_entries: Vec::new(),
            contents: BTreeMap::new(),
            decided: BTreeMap::new(),
            inherited: BTreeSet::new(),
            votes: BTreeMap::new(),
            promised: HashSet::new(),
            violations: Vec::new(),
        }
    }

    /// Notes that a replica is correct.
    pub fn trust_replica(&mut self, id: ReplicaId) {
        self.replicas.insert(id);
    }

    /// Notes that a replica is no longer correct.
    pub fn distrust_replica(&mut self, id: ReplicaId) {
        self.replicas.remove(&id);
    }

    /// Clears the votes of a replica, because they do not bind in its next configuration.
    pub fn clear_votes(&mut self, id: ReplicaId) {
        self.votes.retain(|(voter, ..), _| *voter != id);
    }

    /// Notes that a client is correct, like all others with its client key.
    pub fn trust_client(&mut self, client: ClientId) {
        self.clients.entry(client.key).or_default().push(client);
    }

    /// Returns whether this client key belongs to correct clients.
    pub fn trusts(&self, key: &PublicKey) -> bool {
        self.clients.contains_key(key)
    }

    /// Returns the decided take request of each version.
    pub fn decided(&self) -> impl Iterator<Item = (&VersionId, &SeenTake)> {
        let seen = |(id, hash)| Some((id, self.takes.get(hash)?));
        self.decided.iter().filter_map(seen)
    }

    pub fn takes(&self) -> impl Iterator<Item = (&TakeHash, &SeenTake)> {
        self.takes.iter()
    }

    /// Returns the hash of the decided take request of a version.
    pub fn decided_on(&self, id: &VersionId) -> Option<TakeHash> {
        self.decided.get(id).copied()
    }

    /// Returns the tuple of a signed content.
    pub fn tuple_of(&self, content: &ContentHash) -> Option<&Tuple> {
        self.contents.get(content).map(|(tuple, _)| tuple)
    }

    /// Returns the entries that correct clients sent.
    pub fn sent_entries(&self) -> &[SentEntry] {
        &self.sent_entries
    }

    /// Returns the violations since the last call.
    pub fn take_violations(&mut self) -> Vec<String> {
        std::mem::take(&mut self.violations)
    }

    /// Checks a message that was sent. `correct` tells whether its sender is correct.
    pub fn on_sent(&mut self, moment: Moment, envelope: &Envelope, correct: bool) {
        self.coverage.note(&envelope.message);
        if correct {
            self.coverage.note_correct(self.size, &envelope.message);
        }
        let from = envelope.from;
        parts::visit(&envelope.message, &mut |part| match part {
            Part::Entry(entry) => self.on_entry(moment, from, entry),
            Part::Take(take) => self.on_take(moment, take),
            Part::Decision(decision) if correct => self.on_decision(from, decision),
            Part::Votes(batch) => self.on_votes(from, batch),
            Part::Promise(promise) if correct => {
                self.promised.insert(parts::mark(promise));
            }
            Part::Decision(_) | Part::Promise(_) => {}
        });
    }

    /// Checks that the reply of a correct replica contains only what this client may read.
    pub fn on_reply(&mut self, client: &PublicKey, envelope: &Envelope) {
        let leaks = self.secrets.leaks(client, &envelope.message);
        if !leaks.is_empty() {
            let Envelope { from, to, message } = envelope;
            self.violations.push(format!(
                "{from} tells {to} of {}, which it may not read: {message}",
                leaks.join(" ")
            ));
        }
    }

    /// Returns the entries that match, but that an operation of this client must not find.
    pub fn hidden_from(&self, client: &PublicKey, operation: &Operation) -> Vec<TupleVersion> {
        self.secrets.hidden_from(client, operation)
    }

    /// Checks the records that a correct replica logs. They may contain decisions that a faulty
    /// replica sent to it alone.
    pub fn on_records(&mut self, moment: Moment, id: ReplicaId, records: &[(Lsn, Record)]) {
        for (_, record) in records {
            if let Record::Decided(decision) = record {
                self.on_take(moment, &decision.take);
                self.on_decision(Node::Replica(id), decision);
            }
            match record {
                // No message needs to contain an expiry take request, because each replica computes
                // it.
                Record::FirstVote(take) => self.on_take(moment, take),
                Record::Collected(..) => self.coverage.mark("entry collected"),
                Record::Settled(..) => self.coverage.mark("settled, but kept"),
                Record::Expired(..) => {}
                Record::Entry(..)
                | Record::Promise(..)
                | Record::PrepareVote(..)
                | Record::CommitVote(..)
                | Record::Decided(_) => {}
            }
        }
    }

    /// Notes the entries and the expiries of a restored state, which no message has shown.
    pub fn inherit(&mut self, moment: Moment, id: ReplicaId, records: &[(Lsn, Record)]) {
        for (_, record) in records {
            if let Record::Entry(entry, ..) = record {
                self.on_entry(moment, Node::Replica(id), entry);
            } else if let Record::Decided(decision) = record
                && decision.take.signer == SignedBytes::NOBODY
                && let Ok(take) = codec::decode_payload::<TakeRequest>(&decision.take.payload)
            {
                self.inherited.insert(take.id);
            }
        }
    }

    /// Checks the records that a crash lost before they were synced: the replica must not have sent
    /// the votes and promises in them.
    pub fn on_lost(&mut self, id: ReplicaId, records: &[(Lsn, Record)]) {
        for (lsn, record) in records {
            let was_sent = match record {
                Record::FirstVote(take) => codec::decode_payload::<TakeRequest>(&take.payload)
                    .is_ok_and(|take| {
                        let voting = (id, VoteKind::First, take.id, Ballot::ZERO);
                        self.votes.contains_key(&voting)
                    }),
                Record::PrepareVote(entry, ballot, _) => {
                    let voting = (id, VoteKind::Prepare, entry.clone(), *ballot);
                    self.votes.contains_key(&voting)
                }
                Record::Promise(promise, _) => self.promised.contains(&parts::mark(promise)),
                Record::CommitVote(prepared, _) => Statement::from_payload(&prepared.payload)
                    .is_ok_and(|statement| {
                        self.votes.contains_key(&(
                            id,
                            VoteKind::Commit,
                            statement.id,
                            statement.ballot,
                        ))
                    }),
                Record::Entry(..)
                | Record::Decided(_)
                | Record::Collected(..)
                | Record::Settled(..)
                | Record::Expired(..) => false,
            };
            if was_sent {
                self.violations.push(format!(
                    "{id} sent the vote or promise of record {lsn} before it was durable: {record:?}"
                ));
            }
        }
    }

    /// Checks that a correct replica accuses no correct node. `members` are the replicas of its
    /// configuration.
    pub fn on_replica_events(
        &mut self,
        replica: ReplicaId,
        events: &[Event],
        configuration: &Configuration,
        members: &[ReplicaId],
    ) {
        for event in events {
            self.coverage.note_event(event);
            let accused = match event {
                Event::Forged { by, .. } => self.is_trusted(by, members),
                Event::Equivocation(evidence) => {
                    let accused = evidence.accused();
                    if let Err(invalid) = evidence.verify(configuration.signing_context().cluster) {
                        self.violations
                            .push(format!("{replica} has invalid evidence: {invalid}"));
                    }
                    match configuration.replica_of(&accused) {
                        Some(place) => self.trusts_place(place, members),
                        None => self.trusts(&accused),
                    }
                }
                Event::Refused { .. } | Event::AnchorChanged(..) => false,
            };
            if accused {
                self.violations
                    .push(format!("{replica} accuses a correct node: {event:?}"));
            }
        }
    }

    /// Checks that a correct client accuses no correct replica.
    pub fn on_client_events(
        &mut self,
        client: usize,
        events: &[(ReplicaId, String)],
        members: &[ReplicaId],
    ) {
        for (accused, what) in events {
            self.coverage.mark("client reports a fault");
            if self.trusts_place(*accused, members) {
                self.violations.push(format!(
                    "c{client} accuses {accused}, which is correct: {what}"
                ));
            }
        }
    }

    fn trusts_place(&self, place: ReplicaId, members: &[ReplicaId]) -> bool {
        let member = members.get(usize::from(place.0));
        member.is_some_and(|id| self.replicas.contains(id))
    }

    fn is_trusted(&self, principal: &Principal, members: &[ReplicaId]) -> bool {
        match principal {
            Principal::Client(client) => self.trusts(&client.key),
            Principal::Replica(place) => self.trusts_place(*place, members),
        }
    }

    fn is_new(&mut self, signed: &SignedBytes) -> bool {
        self.known.insert(parts::mark(signed))
    }

    fn on_entry(&mut self, moment: Moment, from: Node, signed: &SignedBytes) {
        // Faulty replicas may relay other bytes under the signature of a correct client.
        let by_author = matches!(from, Node::Client(_)) || !self.trusts(&signed.signer);
        if !by_author || !self.is_new(signed) {
            return;
        }
        let hash = self
            .context
            .leaf(Kind::Entry, &signed.signer, &signed.payload);
        let Ok(entry) = codec::decode_payload::<EntryPayload>(&signed.payload) else {
            return;
        };
        self.secrets.note_entry(&entry);
        let content = (entry.tuple.clone(), entry.attributes);
        self.contents.insert(ContentHash(hash), content);
        if self.trusts(&signed.signer) {
            self.sent_entries.push(SentEntry {
                id: entry.id,
                tuple: entry.tuple,
                since: moment,
            });
        }
    }

    fn on_take(&mut self, moment: Moment, signed: &SignedBytes) {
        if !self.is_new(signed) {
            return;
        }
        let hash = TakeHash(
            self.context
                .leaf(Kind::Take, &signed.signer, &signed.payload),
        );
        if let Ok(payload) = codec::decode_payload::<TakeRequest>(&signed.payload) {
            self.secrets.note_take(&payload);
            if self.is_forged_patch(&payload) {
                self.coverage.mark("forged patch offered");
            }
            let seen = SeenTake {
                payload,
                since: moment,
            };
            self.takes.entry(hash).or_insert(seen);
        }
    }

    /// Returns whether this is an expiry request that gives an entry with a patch another
    /// replacement.
    fn is_forged_patch(&self, take: &TakeRequest) -> bool {
        let content = self
            .contents
            .get(&take.content)
            .filter(|_| take.is_expiry());
        let patched = content
            .cloned()
            .and_then(|(tuple, attributes)| NewTuple { tuple, attributes }.patched());
        patched.is_some() && take.replacement.is_some() && take.replacement != patched
    }

    fn on_decision(&mut self, from: Node, decision: &Decision) {
        let Ok(statement) = Statement::from_payload(&decision.certificate.payload) else {
            return;
        };
        self.coverage
            .note_decision(&decision.certificate, &statement);
        let earlier = *self
            .decided
            .entry(statement.id.clone())
            .or_insert(statement.hash);
        if earlier != statement.hash {
            self.violations
                .push(format!("{from} decides {statement}, but {earlier} took it"));
        }
        let Some(SeenTake { payload: take, .. }) = self.takes.get(&statement.hash) else {
            return;
        };
        let attributes = self.attributes_of(take).cloned();
        self.coverage
            .note_winner(take, attributes.as_ref(), statement.ballot);
        if !self.policy.allows(take, attributes.as_ref()) && !self.inherited.contains(&take.id) {
            self.violations.push(format!(
                "{from} decides {statement}, which the policy forbids"
            ));
        }
    }

    /// Returns the attributes of the content that a take request names, if they are known.
    fn attributes_of(&self, take: &TakeRequest) -> Option<&Attributes> {
        match take.id.previous() {
            None => self.contents.get(&take.content)?.1.as_ref(),
            Some(previous) => {
                let swap = self.takes.get(self.decided.get(&previous)?)?;
                swap.payload.replacement_attributes()
            }
        }
    }

    fn on_votes(&mut self, from: Node, batch: &VoteBatch) {
        let Node::Replica(voter) = from else {
            return;
        };
        if !self.replicas.contains(&voter) {
            return;
        }
        for (kind, payload) in &batch.votes {
            let Ok(statement) = Statement::from_payload(payload) else {
                continue;
            };
            let voting = (voter, *kind, statement.id.clone(), statement.ballot);
            let earlier = *self.votes.entry(voting).or_insert(statement.hash);
            if earlier != statement.hash {
                self.violations
                    .push(format!("{voter} votes for {statement} and for {earlier}"));
            }
        }
    }
}
