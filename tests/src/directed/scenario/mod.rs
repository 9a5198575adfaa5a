//! The scenario of attacks on one consensus instance: four replicas and two malicious clients. The
//! faulty replica s3 is the proposer of ballot 1. The faulty replica receives every vote and
//! promise of the correct replicas. The correct replicas receive nothing from each other unless the
//! test delivers it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bts_core::consensus::ballot::proposer;
use bts_core::consensus::certificate::{QuorumCertificate, SignedVote, Statement, VoteKind};
use bts_core::content::Decision;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ClientId, ReplicaId, TakeHash};
use bts_core::message::{ClientRequest, PeerMessage, Proposal};
use bts_core::time::Span;
use bts_test_signing::statement;

use super::attackers::{FAULTY, Item, MaliciousClient, promise, send_as_faulty, send_promise};
use crate::adversary::forge::{certificate, first_statement, take_hash_of};
use crate::kit::messages::take_message;
use crate::kit::node::{Envelope, Message, Node, replica};
use crate::sim::Interception;
use crate::sim::cluster::{Cluster, template};
use crate::sim::setup::Setup;

mod received;

/// The time between two steps of an attack. Within it, a vote becomes durable and reaches the
/// faulty replica.
const STEP_MS: u64 = 20;

/// A replica waits at most this long for missing first votes before it accepts a prepared
/// certificate of ballot 0.
const MISSING_MS: u64 = BALLOT_TIMEOUT_MS + STEP_MS;

/// How long a correct replica stays in ballot 0. Attacks in ballot 0 take less time.
pub(super) const BALLOT_TIMEOUT_MS: u64 = 1_000;

/// Upper bound on the time that replicas need to reach a ballot.
const BALLOT_WAIT_MS: u64 = 60_000;

/// No correct replicas are connected to each other.
const NONE: u8 = 0b0000;

/// All replicas are connected.
const ALL: u8 = 0b1111;

#[derive(Debug)]
pub struct Scenario {
    pub c: Cluster,
    pub clients: [MaliciousClient; 2],
    /// Delays the messages between correct replicas that are not connected.
    between: Interception,
    /// One bit for each replica. Those whose bits are set are connected: they receive all messages
    /// from each other.
    connected: Arc<AtomicU8>,
    /// Like `connected`, but for promises only.
    promises_connected: Arc<AtomicU8>,
    heard: Vec<(ReplicaId, PeerMessage)>,
    /// Requests of correct clients to the faulty replica.
    asked: Vec<(ClientId, ClientRequest)>,
    /// The take requests that replicas were asked to vote for.
    takes: Vec<SignedBytes>,
    written: u64,
}

impl Scenario {
    /// Creates the cluster. The last replica is the faulty one, and the correct ones are not
    /// connected to each other.
    pub fn of(mut setup: Setup) -> Self {
        setup.ballot_timeout = Span::from_millis(BALLOT_TIMEOUT_MS);
        let mut c = Cluster::of(setup, &[FAULTY]);
        let clients = MaliciousClient::join(&mut c);
        let [connected, promises_connected] = [(); 2].map(|()| Arc::new(AtomicU8::new(NONE)));
        let (open, promises) = (Arc::clone(&connected), Arc::clone(&promises_connected));
        let between = c.world.hold(move |envelope| {
            let promises = if envelope.is("promise") {
                promises.load(Ordering::Relaxed)
            } else {
                NONE
            };
            !may_hear(envelope, open.load(Ordering::Relaxed) | promises)
        });
        Self {
            c,
            clients,
            between,
            connected,
            promises_connected,
            heard: Vec::new(),
            asked: Vec::new(),
            takes: Vec::new(),
            written: 0,
        }
    }

    /// Connects these replicas to each other, and disconnects the others.
    pub fn connect(&mut self, of: &[u16]) {
        self.connected.store(bits(of), Ordering::Relaxed);
    }

    /// Writes an entry to all correct replicas. Its id is chosen so that the faulty replica is the
    /// proposer of ballot 1.
    pub fn item(&mut self) -> Item {
        let size = self.c.world.configuration.size();
        let item = loop {
            let item = self.clients[0].item(self.written, "prize 1");
            self.written += 1;
            if proposer(size, &item.id, Ballot(1)) == ReplicaId(FAULTY) {
                break item;
            }
        };
        self.write(&item);
        item
    }

    /// Writes an entry, or writes it again because a disk may have lost it.
    pub fn write(&mut self, item: &Item) {
        self.clients[0].write(&mut self.c, item, &[0, 1, 2]);
        self.c.run_ms(STEP_MS);
    }

    /// Returns a take request by a malicious client.
    pub fn take(
        &self,
        who: usize,
        number: u64,
        item: &Item,
        replacement: Option<&str>,
    ) -> SignedBytes {
        self.clients[who].take(number, item, replacement)
    }

    /// Returns the take requests of both malicious clients, in the order of their hashes.
    pub fn competing_takes(&self, item: &Item) -> (SignedBytes, SignedBytes) {
        let (one, other) = (self.take(0, 0, item, None), self.take(1, 0, item, None));
        if self.hash(&one) < self.hash(&other) {
            (one, other)
        } else {
            (other, one)
        }
    }

    /// Returns the malicious client that signed a take request.
    pub fn signer_of(&self, take: &SignedBytes) -> usize {
        usize::from(self.clients[1].forge.public() == take.signer)
    }

    pub fn hash(&self, take: &SignedBytes) -> TakeHash {
        take_hash_of(&self.c.world.configuration, take)
    }

    /// Returns the statement of the votes for a take request in a ballot.
    pub fn statement(&self, item: &Item, ballot: u32, take: &SignedBytes) -> Statement {
        statement(&item.id, ballot, self.hash(take))
    }

    /// Lets time pass. Meanwhile the faulty replica gives replicas the take requests that they ask
    /// for.
    pub fn advance_ms(&mut self, span_ms: u64) {
        for _ in 0..span_ms / 10 {
            self.c.run_ms(10);
            self.listen();
        }
    }

    /// Asks these replicas for their first votes. Returns all first votes for the take request,
    /// including that of the faulty replica.
    pub fn ask_votes(&mut self, take: &SignedBytes, of: &[u16]) -> Vec<SignedVote> {
        self.takes.push(take.clone());
        let who = self.signer_of(take);
        self.clients[who].ask(&mut self.c, of, &take_message(take.clone(), None));
        self.advance_ms(STEP_MS);
        let statement = first_statement(&self.c.world.configuration, take).expect("a take request");
        self.votes(VoteKind::First, &statement)
    }

    /// Sends these replicas a promise of the faulty replica. So they learn of the take requests
    /// without voting for one.
    pub fn announce_takes(&mut self, item: &Item, ballot: u32, takes: &[&SignedBytes], to: &[u16]) {
        let promise = self.false_promise(item, ballot, None, takes);
        send_promise(&mut self.c, promise, takes, to);
    }

    /// Waits until these replicas have entered a ballot, which may take several timeouts. They
    /// receive promises of each other and of the faulty replica. Returns their promises.
    pub fn enter_ballot(
        &mut self,
        item: &Item,
        ballot: u32,
        takes: &[&SignedBytes],
        of: [u16; 2],
    ) -> [SignedBytes; 2] {
        self.announce_takes(item, ballot, takes, &of);
        self.promises_connected.store(bits(&of), Ordering::Relaxed);
        for _ in 0..BALLOT_WAIT_MS / STEP_MS {
            if let [Some(one), Some(two)] = of.map(|one| self.promise_of(one, item, ballot)) {
                self.promises_connected.store(NONE, Ordering::Relaxed);
                return [one, two];
            }
            self.advance_ms(STEP_MS);
        }
        panic!("{of:?} do not enter ballot {ballot}");
    }

    /// Lets two replicas enter a ballot. Returns their promises, and one of the faulty replica that
    /// reports no vote and names the take request `named`.
    pub fn promises(
        &mut self,
        item: &Item,
        ballot: u32,
        takes: &[&SignedBytes],
        of: [u16; 2],
        named: &SignedBytes,
    ) -> [SignedBytes; 3] {
        let [one, two] = self.enter_ballot(item, ballot, takes, of);
        [one, two, self.false_promise(item, ballot, None, &[named])]
    }

    /// Returns a promise of the faulty replica with this first vote and without a prepared
    /// certificate.
    pub fn false_promise(
        &self,
        item: &Item,
        ballot: u32,
        first: Option<&SignedBytes>,
        takes: &[&SignedBytes],
    ) -> SignedBytes {
        promise(&self.c, item, ballot, first, None, takes)
    }

    /// Returns a promise of the faulty replica with this prepared certificate and without a first
    /// vote.
    pub fn false_promise_with_certificate(
        &self,
        item: &Item,
        ballot: u32,
        prepared: QuorumCertificate,
        takes: &[&SignedBytes],
    ) -> SignedBytes {
        promise(&self.c, item, ballot, None, Some(prepared), takes)
    }

    /// Lets the faulty replica propose a take request to these replicas. Returns the prepare votes,
    /// including that of the faulty replica.
    pub fn propose(
        &mut self,
        statement: &Statement,
        promises: &[SignedBytes],
        takes: &[&SignedBytes],
        to: &[u16],
    ) -> Vec<SignedVote> {
        let proposal = Proposal {
            id: statement.id.clone(),
            ballot: statement.ballot,
            hash: statement.hash,
            promises: promises.to_vec(),
            takes: takes.iter().map(|take| (*take).clone()).collect(),
        };
        send_as_faulty(&mut self.c, to, &PeerMessage::Propose(proposal));
        self.advance_ms(STEP_MS);
        self.votes(VoteKind::Prepare, statement)
    }

    /// Delivers the votes that form a prepared certificate for the statement to these replicas.
    /// Returns the resulting commit votes.
    pub fn commit_votes(&mut self, statement: &Statement, to: &[u16]) -> Vec<SignedVote> {
        let kind = match statement.ballot {
            Ballot::ZERO => VoteKind::First,
            _ => VoteKind::Prepare,
        };
        self.deliver_votes(kind, statement, to);
        for _ in 0..MISSING_MS / STEP_MS {
            self.advance_ms(STEP_MS);
            let votes = self.votes(VoteKind::Commit, statement);
            if votes.len() > to.len() {
                return votes;
            }
        }
        self.votes(VoteKind::Commit, statement)
    }

    /// Delivers all votes for this statement to these replicas, including one of the faulty
    /// replica.
    pub fn deliver_votes(&mut self, kind: VoteKind, statement: &Statement, to: &[u16]) {
        let own = self.c.forge(FAULTY).votes(vec![(kind, statement.clone())]);
        send_as_faulty(&mut self.c, to, &PeerMessage::Votes(own));
        self.relay_votes(kind, statement, to);
    }

    /// Delivers the votes of correct replicas for this statement to these replicas.
    pub fn relay_votes(&mut self, kind: VoteKind, statement: &Statement, to: &[u16]) {
        let mut wanted = BTreeMap::new();
        for envelope in self.c.world.held(self.between) {
            let is_addressed = to.iter().any(|number| envelope.to == replica(*number));
            if is_addressed && carries(envelope, kind, statement) {
                // The first message with this vote contains fewer other votes than its repetitions.
                wanted
                    .entry((envelope.from, envelope.to))
                    .or_insert(envelope);
            }
        }
        let wanted: Vec<_> = wanted.into_values().cloned().collect();
        let closed = self.connected.swap(ALL, Ordering::Relaxed);
        wanted.into_iter().for_each(|f| self.c.world.send(f));
        self.connected.store(closed, Ordering::Relaxed);
    }

    /// Returns a certificate of these votes, if there are enough: 4 for a decision by first votes,
    /// otherwise 3.
    pub fn certify(&self, votes: &[SignedVote], fast: bool) -> Option<QuorumCertificate> {
        let enough = if fast { 4 } else { 3 };
        certificate(votes).filter(|_| votes.len() >= enough)
    }

    /// Lets the faulty replica send a decision to these replicas.
    pub fn decide(&mut self, certificate: &QuorumCertificate, take: &SignedBytes, to: &[u16]) {
        let decision = Decision {
            certificate: certificate.clone(),
            take: take.clone(),
        };
        send_as_faulty(&mut self.c, to, &PeerMessage::Decide(decision));
        self.advance_ms(STEP_MS);
    }

    /// Lets the faulty replica make a proposal with these promises, and collect the commit votes.
    /// No correct replica receives the decision. Returns `None` if the other replicas refuse.
    pub fn lead_ballot(
        &mut self,
        statement: &Statement,
        promises: &[SignedBytes],
        takes: &[&SignedBytes],
        to: &[u16],
    ) -> Option<QuorumCertificate> {
        let prepared = self.propose(statement, promises, takes, to);
        self.certify(&prepared, false)?;
        let commits = self.commit_votes(statement, to);
        self.certify(&commits, false)
    }

    /// Lets the faulty replica send the first decision to s0 and the second one to s1.
    pub fn send_decisions(
        &mut self,
        one: (&QuorumCertificate, &SignedBytes),
        other: (&QuorumCertificate, &SignedBytes),
    ) {
        self.decide(one.0, one.1, &[0]);
        self.decide(other.0, other.1, &[1]);
    }

    /// Connects all replicas. Checks that they agree, that correct clients finish, and that the
    /// history is linearizable.
    pub fn end(&mut self) {
        self.connected.store(ALL, Ordering::Relaxed);
        self.c.run_ms(3_000);
        take_all(&mut self.c);
    }
}

/// Lets a correct client take all tuples with two fields. Checks that it finishes, and that the
/// history is linearizable.
pub fn take_all(c: &mut Cluster) {
    let reader = c.client();
    c.rdp(reader, template("* *"));
    while c.inp(reader, template("* *")).is_some() {}
    c.check_history();
}

/// Returns whether a message may arrive. Correct replicas must be connected to each other.
fn may_hear(envelope: &Envelope, open: u8) -> bool {
    match (envelope.from, envelope.to) {
        (Node::Replica(from), Node::Replica(to)) if from.0 != FAULTY && to.0 != FAULTY => {
            open >> from.0 & open >> to.0 & 1 == 1
        }
        _ => true,
    }
}

fn bits(of: &[u16]) -> u8 {
    of.iter().fold(NONE, |bits, number| bits | 1 << number)
}

/// Returns whether a message contains this vote.
fn carries(envelope: &Envelope, kind: VoteKind, statement: &Statement) -> bool {
    let Message::Peer(PeerMessage::Votes(batch)) = &envelope.message else {
        return false;
    };
    let payload = statement.to_payload(0);
    let mut votes = batch.votes.iter();
    votes.any(|(of, vote)| *of == kind && **vote == payload)
}
