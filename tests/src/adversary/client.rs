//! A malicious client. It makes a limited number of random attacks. For example, it sends each
//! replica a different take request, abandons take requests, signs two contents for one id, forges
//! decisions, and repeats old messages.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::client::{Input, Outputs};
use bts_core::consensus::certificate::{QuorumCertificate, Statement, VoteKind};
use bts_core::content::{Attributes, Content, Decision, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::Digest;
use bts_core::ids::{AbsenceCheckId, ContentHash, ReplicaId, RequestId, VersionId};
use bts_core::message::{ClientBody, ReadMode, ReadRequest};
use bts_core::time::{Span, Time};
use bts_core::tuple::Tuple;

use super::forge::{self, ClientForge};
use super::keys;
use super::knowledge::Adversaries;
use super::random_messages::RandomMessages;
use crate::adversary::READ_MODES;
use crate::kit::constants::{shared, trusted};
use crate::kit::machine::{ClientMachine, track_connections};
use crate::kit::messages::client_request;
use crate::kit::messages::take_message;
use crate::kit::node::Message;
use crate::kit::rng::Rng;
use crate::kit::tuples::{self, anything, draw_rank};

/// Number of requests in attacks that send many.
const MANY: usize = 12;

#[derive(Debug)]
pub struct MaliciousClient {
    forge: ClientForge,
    adversaries: Adversaries,
    rng: Rng,
    connected: BTreeSet<ReplicaId>,
    budget: u64,
    next: Time,
    counter: u64,
    attacks_keys: bool,
    is_ranking: bool,
}

type Sent = Vec<(ReplicaId, ClientBody)>;

impl MaliciousClient {
    /// Creates a client that makes `budget` attacks.
    pub fn new(forge: ClientForge, adversaries: Adversaries, budget: u64, rng: Rng) -> Self {
        adversaries.knowledge().clients.push(forge.clone());
        Self {
            forge,
            adversaries,
            rng,
            connected: BTreeSet::new(),
            budget,
            next: Time::ZERO,
            counter: 0,
            attacks_keys: false,
            is_ranking: false,
        }
    }

    /// Makes the client attack keys, expiry and watches instead of tuples.
    #[must_use]
    pub fn against_keys(self) -> Self {
        Self {
            attacks_keys: true,
            ..self
        }
    }

    /// Sets whether the client gives ranks to the two contents that it signs for one id.
    #[must_use]
    pub fn with_ranks(self, is_ranking: bool) -> Self {
        Self { is_ranking, ..self }
    }

    fn act(&mut self) -> Sent {
        if self.attacks_keys {
            let requests =
                keys::requests(&self.forge, &self.adversaries, &mut self.rng, self.counter);
            let any = |to: &ReplicaId| Some((*to, self.rng.pick(&requests)?.clone()));
            return self.connected.iter().filter_map(any).collect();
        }
        match self.rng.below(18) {
            0 | 1 => self.read(),
            2 => self.two_contents(),
            3 => self.write(),
            4 | 5 => self.split_takes(),
            6 => self.take_from_some(),
            7 | 8 => self.show_votes(),
            9 => self.forge_certificate(),
            10 => self.replay(),
            11 | 12 => self.random_messages(),
            13 => self.many_reads(ReadMode::In),
            14 => self.many_reads(ReadMode::Inp),
            15 => self.flood(),
            16 => self.for_some(ClientBody::Settle),
            _ => self.nonsense(),
        }
    }

    fn read(&mut self) -> Sent {
        let space = if self.rng.chance(500) {
            trusted()
        } else {
            shared()
        };
        let read = ReadRequest {
            space,
            template: anything(self.adversaries.fields()),
            mode: self.rng.one_of(READ_MODES),
            start: self.rng.number(),
            spread: 1,
            candidates: self.rng.between(0, 20) as u8,
            full: self.some_replica(),
        };
        self.for_all(ClientBody::Read(read))
    }

    /// Writes an entry that looks like those of correct clients.
    fn write(&mut self) -> Sent {
        let id = self.new_id();
        let tuple = self.tuple();
        let entry = self.forge.entry(id, tuple);
        self.for_some(ClientBody::Out { entry })
    }

    fn two_contents(&mut self) -> Sent {
        let id = self.new_id();
        let entries = [self.tuple(), self.tuple()].map(|tuple| {
            let attributes = self.is_ranking.then(|| Attributes {
                rank: draw_rank(&mut self.rng),
                ..Attributes::default()
            });
            self.forge.entry_with(id.clone(), tuple, attributes)
        });
        let replicas: Vec<_> = self.connected.iter().copied().collect();
        let split = |to: ReplicaId| {
            let entry = self.rng.pick(&entries).expect("two").clone();
            (to, ClientBody::Out { entry })
        };
        replicas.into_iter().map(split).collect()
    }

    /// Sends each replica a different take request for one version.
    fn split_takes(&mut self) -> Sent {
        let Some((id, hash, content)) = self.adversaries.some_content(&mut self.rng) else {
            return self.read();
        };
        let replicas: Vec<_> = self.connected.iter().copied().collect();
        let mut sent = Vec::new();
        for to in replicas {
            sent.push((
                to,
                take_message(self.take(&id, hash), Some(content.clone())),
            ));
        }
        sent
    }

    /// Sends a take request to some replicas only, and abandons it.
    fn take_from_some(&mut self) -> Sent {
        let Some((id, hash, content)) = self.adversaries.some_content(&mut self.rng) else {
            return self.read();
        };
        let take = self.take(&id, hash);
        let content = self.rng.chance(800).then_some(content);
        self.for_some(take_message(take, content))
    }

    /// Presents real votes as a decision, even if they are too few.
    fn show_votes(&mut self) -> Sent {
        let knowledge = self.adversaries.knowledge();
        let votes: Vec<_> = knowledge.votes.iter().collect();
        let Some((statement, votes)) = self.rng.pick(&votes) else {
            return Vec::new();
        };
        let kinds = [VoteKind::First, VoteKind::Commit, VoteKind::Prepare];
        let kind = self.rng.one_of(kinds);
        let of_kind: Vec<_> = votes
            .values()
            .filter(|vote| vote.kind == kind)
            .cloned()
            .collect();
        let take = knowledge
            .takes
            .get(&statement.hash)
            .map(|(take, _)| take.clone());
        let (Some(certificate), Some(take)) = (forge::certificate(&of_kind), take) else {
            return Vec::new();
        };
        let id = statement.id.clone();
        drop(knowledge);
        self.show_replacement(id, Decision { certificate, take })
    }

    fn forge_certificate(&mut self) -> Sent {
        let Some((_, take)) = self.adversaries.some_take(&mut self.rng, None) else {
            return Vec::new();
        };
        let fast = self.adversaries.configuration().size().fast_quorum();
        let statement = forge::first_statement(self.adversaries.configuration(), &take);
        let certificate = statement
            .as_ref()
            .and_then(|statement| self.unsigned(statement, fast));
        let (Some(statement), Some(certificate)) = (statement, certificate) else {
            return Vec::new();
        };
        self.show_replacement(statement.id, Decision { certificate, take })
    }

    /// Presents a decision as the proof of a replacement: writes the replacement back, or takes it.
    fn show_replacement(&mut self, taken: VersionId, decision: Decision) -> Sent {
        let id = taken.next();
        let hash = forge::take_hash_of(self.adversaries.configuration(), &decision.take);
        let content = Content::Replacement(Box::new(decision));
        if self.rng.chance(500) {
            return self.for_some(ClientBody::WriteBack { id, content });
        }
        let take = self.take(&id, ContentHash(hash.0));
        self.for_some(take_message(take, Some(content)))
    }

    /// Returns a certificate in which the signatures belong to something else.
    fn unsigned(&self, statement: &Statement, count: usize) -> Option<QuorumCertificate> {
        let forged = self
            .adversaries
            .forged_certificate(VoteKind::First, statement, count);
        forged.or_else(|| {
            let knowledge = self.adversaries.knowledge();
            let (other, _) = knowledge.certificates.first()?;
            Some(QuorumCertificate {
                payload: statement.to_payload(0),
                ..other.clone()
            })
        })
    }

    /// Repeats a known request of any client.
    fn replay(&mut self) -> Sent {
        let knowledge = self.adversaries.knowledge();
        let requests = knowledge
            .messages
            .iter()
            .filter_map(|message| match message {
                Message::Request(request) => Some(request.body.clone()),
                Message::Reply(_) | Message::Peer(_) => None,
            });
        let requests: Vec<_> = requests.collect();
        drop(knowledge);
        match self.rng.pick(&requests) {
            Some(body) => self.for_some(body.clone()),
            None => Vec::new(),
        }
    }

    /// Sends each replica a different random request.
    fn random_messages(&mut self) -> Sent {
        let mut random = RandomMessages::new(&self.adversaries, &mut self.rng);
        let replicas = self.connected.iter();
        replicas
            .filter_map(|to| Some((*to, random.request()?)))
            .collect()
    }

    /// Starts many blocking `in`s or reserves many versions, and takes nothing.
    fn many_reads(&mut self, mode: ReadMode) -> Sent {
        let reads = (0..MANY).flat_map(|_| {
            let read = ReadRequest {
                space: shared(),
                template: anything(self.adversaries.fields()),
                mode,
                start: self.rng.number(),
                spread: 1,
                candidates: u8::MAX,
                full: self.some_replica(),
            };
            self.for_all(ClientBody::Read(read))
        });
        reads.collect()
    }

    fn flood(&mut self) -> Sent {
        let statement = self.replay();
        std::iter::repeat_n(statement, MANY).flatten().collect()
    }

    fn nonsense(&mut self) -> Sent {
        let known = self
            .adversaries
            .some_content(&mut self.rng)
            .filter(|_| self.rng.chance(500));
        let (id, hash) = match known {
            Some((id, hash, _)) => (id, hash),
            None => (self.new_id(), ContentHash(Digest(self.rng.bytes()))),
        };
        let bodies = [
            ClientBody::RemovalHint { id: id.clone() },
            ClientBody::Fetch { id, hash },
            ClientBody::StillEmpty {
                check: AbsenceCheckId(self.rng.below(20)),
                nonce: self.rng.number(),
            },
            ClientBody::Cancel {
                waiter: RequestId(self.rng.below(20)),
            },
        ];
        // Draws from a copy of the generator, because a draw from the original would change the
        // runs of recorded seeds.
        let body = bodies[self.rng.clone().index(bodies.len())].clone();
        self.for_some(body)
    }

    fn take(&mut self, id: &VersionId, hash: ContentHash) -> SignedBytes {
        self.counter += 1;
        let is_swap = self.rng.chance(600);
        let replacement = is_swap.then(|| NewTuple::from(self.tuple()));
        self.forge.take(self.counter, id.clone(), hash, replacement)
    }

    fn new_id(&mut self) -> VersionId {
        self.counter += 1;
        self.forge.id(&shared(), self.counter)
    }

    fn tuple(&mut self) -> Tuple {
        let number = 9_000_000 + self.rng.below(1_000_000);
        let key = format!("k{}", self.rng.below(3)).into();
        tuples::tuple(key, number, self.adversaries.fields())
    }

    fn some_replica(&mut self) -> ReplicaId {
        let replicas: Vec<_> = self.connected.iter().copied().collect();
        self.rng.pick(&replicas).copied().unwrap_or_default()
    }

    fn for_all(&self, body: ClientBody) -> Sent {
        self.connected
            .iter()
            .map(|to| (*to, body.clone()))
            .collect()
    }

    fn for_some(&mut self, body: ClientBody) -> Sent {
        let all = self.for_all(body);
        all.into_iter().filter(|_| self.rng.chance(600)).collect()
    }
}

impl ClientMachine for MaliciousClient {
    fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        track_connections(&mut self.connected, &input);
        if let Input::Reply(_, reply) = input {
            self.adversaries.learn(&Message::Reply(reply));
        }
        if self.budget == 0 || now < self.next {
            return;
        }
        self.budget -= 1;
        self.next = now + Span::from_micros(self.rng.between(1, 60_000));
        for (to, body) in self.act() {
            self.counter += 1;
            let request = client_request(self.counter, body);
            out.send.push((to, Arc::new(request)));
        }
    }

    fn deadline(&self) -> Option<(Time, &'static str)> {
        (self.budget > 0).then_some((self.next, "the next attack"))
    }
}
