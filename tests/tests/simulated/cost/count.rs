//! A cluster in which everything is counted. It works in rounds: messages that are sent in one
//! round arrive in the next, and each replica syncs its records once at the end of a round. There
//! are no faults.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bts_core::client::{self, Client, Handle, Op, Outcome};
use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::content::TakeRequest;
use bts_core::ids::{ClientId, ContentHash, ReplicaId, Session, VersionId};
use bts_core::message::{ClientBody, ClientRequest, PeerMessage, Reply};
use bts_core::replica::{self, Outgoing, Replica};
use bts_core::time::{Span, Time};
use bts_core::verified::{VerifiedRoots, Verifier};
use bts_test_signing::Keys;
use bts_test_signing::forge::take_hash_of;
use bts_tests::kit::rng::Rng;
use bts_tests::sim::setup::client_id;
use clap::ValueEnum;

use crate::cost::signatures::{self, Shown};

const ROUND: Span = Span::from_micros(50);

/// Time for the background work that follows operations.
const SETTLE: Span = Span::from_millis(2000);

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Count {
    /// Rounds until the operations had ended.
    Rounds,
    /// Messages from clients to replicas.
    Requests,
    /// Messages from replicas to clients.
    Replies,
    /// Messages between replicas, without those of anti-entropy.
    Gossip,
    /// Encoded bytes of all messages.
    Bytes,
    /// Distinct signatures in all messages.
    Signed,
    CheckedByReplicas,
    /// Signatures of entries that clients checked.
    CheckedByClients,
    Records,
    /// Number of syncs of all replicas.
    Syncs,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct PerOp(pub(crate) [f64; 10]);

impl fmt::Display for PerOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = Count::value_variants().iter().zip(self.0);
        let counts: Vec<String> = counts
            .map(|(name, count)| format!("{name:?} {count:.2}"))
            .collect();
        f.write_str(&counts.join(", "))
    }
}

enum Message {
    Request(usize, ReplicaId, ClientRequest),
    Reply(ReplicaId, usize, Reply),
    Peer(ReplicaId, ReplicaId, PeerMessage),
}

impl Message {
    /// Returns numbers for the sender and the receiver.
    fn link(&self) -> (usize, usize) {
        let replica = |id: &ReplicaId| usize::MAX - usize::from(id.0);
        match self {
            Self::Request(client, to, _) => (*client, replica(to)),
            Self::Reply(from, client, _) => (replica(from), *client),
            Self::Peer(from, to, _) => (replica(from), replica(to)),
        }
    }
}

pub(crate) struct Counted {
    replicas: Vec<Replica>,
    clients: Vec<(ClientId, Client, VerifiedRoots)>,
    configuration: Arc<Configuration>,
    now: Time,
    messages: Vec<Message>,
    done: BTreeMap<Handle, Outcome>,
    handles: u64,
    /// The number of each [`Count`].
    counts: [u64; 10],
    signatures: BTreeSet<[u8; 64]>,
    /// The signed entries that each client has received.
    shown: Vec<Vec<Shown>>,
    /// If set, each replica gets the messages of a round in an order of its own, and some links
    /// stall for a round.
    pub(crate) jitter: Option<Rng>,
    /// The take requests of each client, with the hashes of their replacements.
    pub(crate) takes: BTreeMap<(usize, VersionId), ContentHash>,
    /// The versions whose instances needed a recovery.
    pub(crate) recovered: BTreeSet<VersionId>,
}

impl Counted {
    /// Creates `n` replicas that are connected with each other, and with this many clients.
    pub(crate) fn new(n: u16, f: usize, clients: usize) -> Self {
        let keys = Keys::new(100..100 + n as u8, f);
        let (ballot_timeout, reservation) = (Span::from_millis(200), Span::from_millis(50));
        let replica = |index: u16| {
            Replica::new(replica::Options {
                run: 7,
                ..keys.replica_options(index, ballot_timeout, reservation)
            })
        };
        let client = |number: usize| {
            let options = client::Options {
                resend: Span::from_millis(250),
                thrifty_from: 4,
                ..keys.client_options(1 + number as u8, Session(7))
            };
            let at = client_id(&options.key, options.session);
            let roots = options.roots.clone();
            (at, Client::new(options), roots)
        };
        let mut counted = Self {
            replicas: (0..n).map(replica).collect(),
            clients: (0..clients).map(client).collect(),
            configuration: keys.configuration,
            now: Time::from_micros(1_000_000),
            messages: Vec::new(),
            done: BTreeMap::new(),
            handles: 0,
            counts: [0; 10],
            signatures: BTreeSet::new(),
            shown: vec![Vec::new(); clients],
            jitter: None,
            takes: BTreeMap::new(),
            recovered: BTreeSet::new(),
        };
        counted.connect();
        counted
    }

    fn connect(&mut self) {
        let all: Vec<ReplicaId> = self.configuration.replicas().collect();
        for id in &all {
            for peer in all.iter().filter(|peer| *peer != id) {
                let next = self.replicas[usize::from(peer.0)].stream_next(*id);
                self.tell(*id, vec![replica::Input::PeerConnected(*peer, next)]);
            }
            let clients: Vec<ClientId> = self.clients.iter().map(|(at, _, _)| *at).collect();
            let connected = clients.into_iter().map(replica::Input::ClientConnected);
            self.tell(*id, connected.collect());
            for client in 0..self.clients.len() {
                self.prompt(client, client::Input::Connected(*id));
            }
        }
        self.pass(Span::from_millis(3000));
    }

    pub(crate) fn begin(&mut self, client: usize, op: Op) -> Handle {
        let handle = Handle(self.handles);
        self.handles += 1;
        self.prompt(client, client::Input::Invoke(handle, op));
        handle
    }

    /// Runs rounds until this operation has ended.
    pub(crate) fn end(&mut self, handle: Handle) -> Outcome {
        loop {
            if let Some(outcome) = self.outcome(handle) {
                return outcome;
            }
            self.count_round();
        }
    }

    /// Removes and returns the outcome of an operation, if it has ended.
    pub(crate) fn outcome(&mut self, handle: Handle) -> Option<Outcome> {
        self.done.remove(&handle)
    }

    pub(crate) fn count_round(&mut self) {
        self.counts[Count::Rounds as usize] += 1;
        assert!(
            self.counts[Count::Rounds as usize] < 1_000_000,
            "it does not end"
        );
        self.round();
    }

    /// Runs an operation from its beginning to its end.
    pub(crate) fn run(&mut self, client: usize, op: Op) -> Outcome {
        let handle = self.begin(client, op);
        self.end(handle)
    }

    /// Lets time pass for background work.
    pub(crate) fn pass(&mut self, span: Span) {
        let until = self.now + span;
        while self.now < until {
            if self.messages.is_empty() {
                self.now = self.next_deadline().unwrap_or(until).clamp(self.now, until);
            }
            self.round();
        }
    }

    fn next_deadline(&self) -> Option<Time> {
        let replicas = self.replicas.iter().filter_map(Replica::deadline);
        let clients = self
            .clients
            .iter()
            .filter_map(|(_, client, _)| client.deadline());
        replicas.chain(clients).map(|(at, _)| at).min()
    }

    /// Returns the counts per operation. `work` runs this many operations. Includes the background
    /// work that follows.
    pub(crate) fn per_op(&mut self, operations: u64, work: impl FnOnce(&mut Self)) -> PerOp {
        let before = self.count();
        work(self);
        self.pass(SETTLE);
        let after = self.count();
        PerOp(std::array::from_fn(|at| {
            (after[at] - before[at]) as f64 / operations as f64
        }))
    }

    fn round(&mut self) {
        self.now = self.now + ROUND;
        let mut to_replicas: BTreeMap<ReplicaId, Vec<replica::Input>> = BTreeMap::new();
        let mut to_clients = Vec::new();
        for message in self.arriving() {
            self.note(&message);
            match message {
                Message::Request(client, to, request) => {
                    let input = replica::Input::Client(self.clients[client].0, request);
                    to_replicas.entry(to).or_default().push(input);
                }
                Message::Peer(from, to, message) => {
                    let input = replica::Input::Peer(from, message);
                    to_replicas.entry(to).or_default().push(input);
                }
                Message::Reply(from, client, reply) => to_clients.push((client, from, reply)),
            }
        }
        for id in self.configuration.clone().replicas() {
            let mut inputs = to_replicas.remove(&id).unwrap_or_default();
            let deadline = self.replicas[usize::from(id.0)].deadline();
            if deadline.is_some_and(|(at, _)| at <= self.now) {
                inputs.push(replica::Input::Tick);
            }
            self.tell(id, inputs);
        }
        for (client, from, reply) in to_clients {
            self.shown[client].extend(Shown::of(&reply.body));
            self.prompt(client, client::Input::Reply(from, reply));
        }
        for client in 0..self.clients.len() {
            let deadline = self.clients[client].1.deadline();
            if deadline.is_some_and(|(at, _)| at <= self.now) {
                self.prompt(client, client::Input::Tick);
            }
        }
    }

    /// Removes and returns the messages that arrive in this round. Each link keeps their order.
    fn arriving(&mut self) -> Vec<Message> {
        let mut all = std::mem::take(&mut self.messages);
        let Some(rng) = &mut self.jitter else {
            return all;
        };
        let mut delays = BTreeMap::new();
        let mut delay = |message: &Message| {
            *delays
                .entry(message.link())
                .or_insert_with(|| rng.below(1000))
        };
        all.sort_by_cached_key(&mut delay);
        self.messages = all.split_off(all.partition_point(|message| delay(message) < 800));
        all
    }

    /// Gives a replica all inputs of a round, and then syncs its records.
    fn tell(&mut self, id: ReplicaId, inputs: Vec<replica::Input>) {
        let mut out = replica::Outputs::default();
        let replica = &mut self.replicas[usize::from(id.0)];
        for input in inputs {
            replica.handle(self.now, input, &mut out);
        }
        while let Some((last, _)) = out.records.last() {
            let last = *last;
            self.counts[Count::Records as usize] += out.records.len() as u64;
            self.counts[Count::Syncs as usize] += 1;
            out.records.clear();
            replica.handle(self.now, replica::Input::Synced(last), &mut out);
        }
        for outgoing in out.send {
            let message = match outgoing {
                Outgoing::Peer(peer, message) => Message::Peer(id, peer, message),
                Outgoing::Client(at, reply) => {
                    let client = self.clients.iter().position(|(other, _, _)| *other == at);
                    Message::Reply(id, client.expect("a client of this cluster"), reply)
                }
            };
            self.messages.push(message);
        }
        assert!(out.events.is_empty(), "nobody is faulty: {:?}", out.events);
    }

    fn prompt(&mut self, client: usize, input: client::Input) {
        let mut out = client::Outputs::default();
        self.clients[client].1.handle(self.now, input, &mut out);
        let requests = out.send.into_iter();
        let messages = requests
            .map(|(to, request)| Message::Request(client, to, Arc::unwrap_or_clone(request)));
        self.messages.extend(messages);
        self.done.extend(out.done);
        assert!(out.faults.is_empty(), "nobody is faulty: {:?}", out.faults);
    }

    fn note(&mut self, message: &Message) {
        let (counts, signatures) = (&mut self.counts, &mut self.signatures);
        let bytes = match message {
            Message::Request(client, _, request) => {
                if let ClientBody::Take(message) = &request.body {
                    let take: TakeRequest =
                        codec::decode_payload(&message.take.payload).expect("a take request");
                    let hash = take_hash_of(&self.configuration, &message.take);
                    self.takes.insert((*client, take.id), ContentHash(hash.0));
                }
                counts[Count::Requests as usize] += 1;
                signatures::collect(request, signatures);
                codec::encode(request)
            }
            Message::Reply(_, _, reply) => {
                counts[Count::Replies as usize] += 1;
                signatures::collect(reply, signatures);
                codec::encode(reply)
            }
            // The rate of these messages does not depend on the number of operations.
            Message::Peer(_, _, PeerMessage::RangeDigest(_) | PeerMessage::RangeContents(_)) => {
                return;
            }
            Message::Peer(_, _, PeerMessage::Applied { items, .. }) if items.is_empty() => return,
            Message::Peer(_, _, message) => {
                if let PeerMessage::Propose(proposal) = message {
                    self.recovered.insert(proposal.id.clone());
                }
                counts[Count::Gossip as usize] += 1;
                signatures::collect(message, signatures);
                codec::encode(message)
            }
        };
        counts[Count::Bytes as usize] += bytes.len() as u64;
    }

    /// Returns all counts so far.
    fn count(&mut self) -> [u64; 10] {
        let checked = self
            .replicas
            .iter()
            .map(|replica| replica.summary().signatures_checked)
            .sum();
        let by_clients = (0..self.clients.len())
            .map(|client| self.checked_by_client(client))
            .sum::<u64>();
        self.counts[Count::CheckedByClients as usize] += by_clients;
        self.counts[Count::Signed as usize] = self.signatures.len() as u64;
        self.counts[Count::CheckedByReplicas as usize] = checked;
        self.counts
    }

    /// Returns how many signatures a client has checked since the last call.
    fn checked_by_client(&mut self, client: usize) -> u64 {
        let roots = self.clients[client].2.clone();
        let verifier = Verifier::sharing(self.configuration.clone(), roots);
        let shown = std::mem::take(&mut self.shown[client]);
        let checked = shown.iter().filter(|one| one.was_checked(&verifier));
        let checked: BTreeSet<[u8; 64]> = checked.map(Shown::signature).collect();
        checked.len() as u64
    }
}
