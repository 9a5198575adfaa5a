//! Test clients, and messages that tests sign for clients and replicas.

use bts_core::codec;
use bts_core::consensus::ballot;
use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, Decision, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::Digest;
use bts_core::ids::{
    Ballot, ClientRef, ContentHash, Lsn, ReplicaId, Seq, SpaceName, TakeHash, VersionId,
};
use bts_core::message::{
    ClientBody, PeerMessage, Proposal, ReadMode, ReadRequest, ReplyBody, StatusReport, TakeMessage,
};
use bts_core::replica::Record;
use bts_core::template::{Pattern, Template};
use bts_core::tuple::Tuple;
use bts_core::verified::Verified;
use bts_test_signing::forge::ClientForge;

use crate::random_history::said;
use crate::support::{Plan, World};

/// An entry that can be taken.
#[derive(Clone)]
pub(crate) struct Target {
    pub(crate) id: VersionId,
    pub(crate) hash: ContentHash,
    pub(crate) content: Content,
}

impl Target {
    pub(crate) fn fetch(&self) -> ClientBody {
        ClientBody::Fetch {
            id: self.id.clone(),
            hash: self.hash,
        }
    }

    /// Returns the write-back of a reader that found the entry at too few replicas.
    pub(crate) fn write_back(&self) -> ClientBody {
        ClientBody::WriteBack {
            id: self.id.clone(),
            content: self.content.clone(),
        }
    }
}

pub(crate) struct Client {
    pub(crate) key: ClientForge,
    pub(crate) at: ClientRef,
}

impl Client {
    /// Returns the key with the current session, which tests may change.
    pub(crate) fn forge(&self) -> ClientForge {
        self.key.in_session(self.at.session)
    }

    pub(crate) fn entry(&self, seq: u64, tuple: Tuple) -> SignedBytes {
        self.entry_in("jobs", seq, tuple)
    }

    /// Returns the id of an entry that this client writes.
    pub(crate) fn id_in(&self, space: &str, seq: u64) -> VersionId {
        let space = SpaceName::new(space).expect("a good name");
        VersionId::written(space, self.at.key, self.at.session, Seq(seq))
    }

    pub(crate) fn entry_in(&self, space: &str, seq: u64, tuple: Tuple) -> SignedBytes {
        self.key.entry(self.id_in(space, seq), tuple)
    }

    pub(crate) fn take(&self, target: &Target, number: u64) -> SignedBytes {
        self.take_or_swap(target, number, None)
    }

    /// Returns a signed take request that swaps the entry for this tuple.
    pub(crate) fn take_and_replace(
        &self,
        target: &Target,
        number: u64,
        tuple: Tuple,
    ) -> SignedBytes {
        self.take_or_swap(target, number, Some(tuple.into()))
    }

    pub(crate) fn take_or_swap(
        &self,
        target: &Target,
        number: u64,
        replacement: Option<NewTuple>,
    ) -> SignedBytes {
        self.forge()
            .take(number, target.id.clone(), target.hash, replacement)
    }
}

pub(crate) fn task(number: u64) -> Tuple {
    Tuple(vec!["task".into(), number.into()])
}

/// Returns a template for all pairs whose first field is `kind`.
pub(crate) fn any(kind: &str) -> Template {
    Template(vec![Pattern::Exact(kind.into()), Pattern::Any])
}

/// Returns the message of a peer that has forgotten all versions of an entry.
pub(crate) fn forgotten(id: &VersionId) -> PeerMessage {
    PeerMessage::Forgotten {
        id: id.clone(),
        until: u64::MAX,
    }
}

/// Returns a part of a peer's stream of decisions.
pub(crate) fn applied(after: u64, items: Vec<(u64, VersionId, TakeHash)>) -> PeerMessage {
    PeerMessage::Applied {
        after,
        items,
        durable: Lsn(0),
    }
}

pub(crate) fn read(template: Template, mode: ReadMode) -> ClientBody {
    ClientBody::Read(ReadRequest {
        space: SpaceName::new("jobs").expect("a good name"),
        template,
        mode,
        start: 0,
        candidates: 16,
        full: ReplicaId(0),
    })
}

/// Returns a request for a vote, without the content of the entry.
pub(crate) fn bare(take: &SignedBytes) -> TakeMessage {
    TakeMessage {
        take: take.clone(),
        content: None,
    }
}

/// Returns a promise without first vote and prepared certificate.
pub(crate) fn promise_of(id: &VersionId, ballot: u32, takes: &[TakeHash]) -> PromisePayload {
    PromisePayload {
        id: id.clone(),
        ballot: Ballot(ballot),
        first: None,
        prepared: None,
        takes: takes.to_vec(),
    }
}

/// Writes an entry with this proposer in ballot 1, at these replicas.
pub(crate) fn with_proposer(
    world: &mut World,
    client: &Client,
    proposer: u16,
    at: &[u16],
) -> Target {
    let size = world.keys.configuration.size();
    let fits = |seq: &u64| {
        let id = client.id_in("jobs", *seq);
        ballot::proposer(size, &id, Ballot(1)) == ReplicaId(proposer)
    };
    let seq = (1000..)
        .find(fits)
        .expect("each replica is the proposer for some entry");
    world.out(client, seq, task(seq), at)
}

/// Returns a valid proposal of this take request. The promises behind it contain no votes or prepared certificates.
pub(crate) fn proposal(
    world: &World,
    id: &VersionId,
    ballot: u32,
    take: &SignedBytes,
    by: &[u16],
) -> Proposal {
    let hash = world.hash(take);
    let promises = by
        .iter()
        .map(|i| world.keys.promise(*i, &promise_of(id, ballot, &[hash])));
    Proposal {
        id: id.clone(),
        ballot: Ballot(ballot),
        hash,
        promises: promises.collect(),
        takes: vec![take.clone()],
    }
}

impl World {
    /// Creates a cluster of four, of which these are real replicas, and an entry that they hold.
    pub(crate) fn with_entry(real: &[u16]) -> (Self, Client, Target) {
        let mut world = Self::with_real(real);
        let client = world.client(1);
        let target = world.out(&client, 1, task(1), real);
        (world, client, target)
    }

    /// Returns the report of a replica for this client.
    pub(crate) fn report(&mut self, client: &Client, at: u16) -> Box<StatusReport> {
        match self.ask(client, at, ClientBody::Inspect) {
            Some(ReplyBody::Report(report)) => report,
            other => panic!("no report: {other:?}"),
        }
    }

    /// Returns how many messages between replicas `is_it` selects.
    pub(crate) fn sent(&self, is_it: impl Fn(&PeerMessage) -> bool) -> usize {
        self.wire.iter().filter(|(_, _, m)| is_it(m)).count()
    }

    /// Returns the first promise that a replica has sent.
    pub(crate) fn first_promise(&self) -> Verified<PromisePayload> {
        let promise = self.wire.iter().find_map(|(_, _, m)| match m {
            PeerMessage::Promise { promise, .. } => Some(promise.clone()),
            _ => None,
        });
        let promise = self
            .keys
            .verifier
            .signed_promise(promise.expect("a promise"));
        promise.expect("a good promise").promise
    }

    /// Returns the tuple that a swap put in place.
    pub(crate) fn replacement_of(&self, decision: &Decision) -> Target {
        let take = self.keys.verifier.take(decision.take.clone());
        let take = take.expect("a good Take");
        Target {
            id: take.id.next(),
            hash: ContentHash(take.hash().0),
            content: Content::Replacement(Box::new(decision.clone())),
        }
    }

    /// Creates a cluster of a single replica.
    pub(crate) fn of_one() -> Self {
        Self::new(Plan {
            n: 1,
            faults: 0,
            real: vec![0],
            ..Plan::default()
        })
    }
}

impl World {
    /// Sends a replica the votes of these replicas for one statement.
    pub(crate) fn votes(&mut self, by: &[u16], to: u16, kind: VoteKind, said: &Statement) {
        for voter in by {
            let batch = self.keys.batch(*voter, kind, said.clone());
            self.peer(*voter, to, PeerMessage::Votes(batch));
        }
    }

    /// Returns the votes of this kind that a replica has sent to its peers, in order.
    pub(crate) fn votes_of(&self, from: u16, kind: VoteKind) -> Vec<Statement> {
        let first_peer = u16::from(from == 0);
        let sent = self.wire.iter().filter_map(|(by, to, message)| {
            let PeerMessage::Votes(batch) = message else {
                return None;
            };
            ((*by, *to) == (from, first_peer)).then_some(&batch.votes)
        });
        let of_kind = sent.flatten().filter(|(sent, _)| *sent == kind);
        let statement = |payload| codec::decode_payload(payload).expect("a good vote");
        of_kind.map(|(_, payload)| statement(payload)).collect()
    }

    /// Has these replicas apply a decision, as if they had counted its votes.
    pub(crate) fn decide(&mut self, at: &[u16], decision: &Decision) {
        for i in at {
            self.peer(*i, *i, PeerMessage::Decide(decision.clone()));
        }
    }

    /// Returns the highest ballot of an entry that a replica has entered, according to its log.
    pub(crate) fn ballot(&self, at: u16, id: &VersionId) -> Ballot {
        let promises = self.log_of(at).iter().filter_map(|(_, record)| {
            let Record::Entered(promise, _) = record else {
                return None;
            };
            let signed = self.keys.verifier.signed_promise(promise.clone());
            Some(signed.expect("a logged promise").promise)
        });
        let ballots = promises.filter(|promise| promise.id == *id);
        let highest = ballots.map(|promise| promise.ballot).max();
        highest.unwrap_or(Ballot::ZERO)
    }

    /// Returns the decision about an entry that a replica has applied, according to its log.
    pub(crate) fn decided(&self, at: u16, id: &VersionId) -> Option<Decision> {
        self.log_of(at).iter().find_map(|(_, record)| match record {
            Record::Decided(decision) if said(&decision.certificate).id == *id => {
                Some(decision.clone())
            }
            _ => None,
        })
    }

    /// Returns whether the replica reports the entry as removed.
    pub(crate) fn is_removed(&mut self, client: &Client, at: u16, id: &VersionId) -> bool {
        let fetch = ClientBody::Fetch {
            id: id.clone(),
            hash: ContentHash(Digest([0; 32])),
        };
        let answer = self.ask(client, at, fetch);
        matches!(answer, Some(ReplyBody::Removed { .. }))
    }
}
