//! Replicas that tests drive step by step. Tests have all keys, so they can play faulty replicas.
//! Messages arrive at once, and the clock jumps from deadline to deadline.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bts_core::configuration::Policy;
use bts_core::consensus::certificate::VoteKind;
use bts_core::content::{Content, Decision, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{
    ClientId, ContentHash, Lsn, ReplicaId, RequestId, Session, TakeHash, TakeNumber,
};
use bts_core::message::{ClientBody, ClientRequest, PeerMessage, ReplyBody};
use bts_core::replica::{Event, Input, Limits, Options, Outgoing, Outputs, Record, Replica};
use bts_core::time::{Span, Time};
use bts_core::tuple::Tuple;
use bts_core::verified::Verified;
use bts_test_signing::archives::InitialState;
use bts_test_signing::{CLUSTER, Keys, open_policy};

use crate::signed_messages::{Client, Target};

/// The ballot timeout of all replicas.
pub(crate) const BALLOT_TIMEOUT: Span = Span::from_millis(1000);
/// First votes that are missing after this time are late.
pub(crate) const VOTE_IS_LATE: Span = Span::from_millis(1010);
pub(crate) const RESERVATION: Span = Span::from_millis(200);
pub(crate) const SECOND: Span = Span::from_millis(1000);
/// The replicas of a cluster of four.
pub(crate) const ALL: [u16; 4] = [0, 1, 2, 3];

/// A cluster in which some replicas are real, and the test plays the others.
pub(crate) struct World {
    pub(crate) keys: Keys,
    pub(crate) now: Time,
    /// Replies to clients, in order.
    pub(crate) replies: Vec<(u16, ClientId, RequestId, ReplyBody)>,
    /// Messages between replicas, in order.
    pub(crate) wire: Vec<(u16, u16, PeerMessage)>,
    /// Events that replicas reported.
    pub(crate) events: Vec<(u16, Event)>,
    /// Number of the last record of each replica.
    pub(crate) logged: Vec<u64>,
    /// The log of each replica, and how many of its records are durable.
    disks: Vec<(Vec<(Lsn, Record)>, usize)>,
    options: Vec<Options>,
    /// Replicas whose disk is slow: their records become durable only when the test calls `sync`.
    pub(crate) slow: BTreeSet<u16>,
    /// One-way links that lose everything.
    pub(crate) cut: BTreeSet<(u16, u16)>,
    replicas: Vec<Option<Replica>>,
    queue: VecDeque<(u16, u16, PeerMessage)>,
    next_request: u64,
    /// The number below which each client says that its take requests are settled.
    pub(crate) settled: BTreeMap<ClientId, u64>,
    obsolete: Vec<Vec<Lsn>>,
}

/// The parameters of a [`World`].
pub(crate) struct Plan {
    pub(crate) n: u16,
    pub(crate) faults: usize,
    pub(crate) real: Vec<u16>,
    pub(crate) policy: Policy,
    pub(crate) limits: Limits,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            n: 4,
            faults: 1,
            real: vec![0, 1, 2, 3],
            policy: open_policy(),
            limits: Limits::default(),
        }
    }
}

impl World {
    /// Creates four correct replicas.
    pub(crate) fn of_four() -> Self {
        Self::new(Plan::default())
    }

    /// Creates a cluster of four, of which these are real replicas.
    pub(crate) fn with_real(real: &[u16]) -> Self {
        Self::new(Plan {
            real: real.to_vec(),
            ..Plan::default()
        })
    }

    pub(crate) fn new(plan: Plan) -> Self {
        let seeds = 1..1 + plan.n as u8;
        let keys = Keys::of(seeds, plan.faults, CLUSTER, 1, plan.policy.clone(), None);
        Self::with_keys(plan, keys, None)
    }

    /// Creates a cluster whose real replicas begin with an initial state. The replicas listed with
    /// it begin with an empty log.
    pub(crate) fn with_keys(
        plan: Plan,
        keys: Keys,
        initial: Option<(&InitialState, &[u16])>,
    ) -> Self {
        let options = |i: u16| Options {
            limits: plan.limits.clone(),
            ..keys.replica_options(i, BALLOT_TIMEOUT, RESERVATION)
        };
        let options: Vec<_> = (0..plan.n).map(options).collect();
        let is_real = |options: &&Options| plan.real.contains(&options.id.0);
        let log_of = |options: &Options| match initial {
            Some((state, empty)) if !empty.contains(&options.id.0) => {
                (1..).map(Lsn).zip(state.records.clone()).collect()
            }
            Some(_) | None => Vec::new(),
        };
        let logs: Vec<Vec<_>> = options.iter().map(log_of).collect();
        let start = |(options, log): (&Options, &Vec<_>)| {
            let options = Some(options).filter(is_real)?.clone();
            let (log, out) = (log.iter().cloned(), &mut Outputs::default());
            Some(Replica::restore(options, Time::from_micros(1), log, out).expect("a log"))
        };
        let synced = |log: Vec<_>| (log.clone(), log.len());
        let mut world = Self {
            replicas: options.iter().zip(&logs).map(start).collect(),
            logged: logs.iter().map(|log| log.len() as u64).collect(),
            disks: logs.into_iter().map(synced).collect(),
            options,
            keys,
            now: Time::from_micros(1),
            replies: Vec::new(),
            wire: Vec::new(),
            events: Vec::new(),
            slow: BTreeSet::new(),
            cut: BTreeSet::new(),
            queue: VecDeque::new(),
            next_request: 0,
            settled: BTreeMap::new(),
            obsolete: vec![Vec::new(); usize::from(plan.n)],
        };
        for (one, other) in (0..plan.n).flat_map(|i| (0..plan.n).map(move |j| (i, j))) {
            if one != other && world.replicas[usize::from(one)].is_some() {
                world.step(one, Input::PeerConnected(ReplicaId(other), 0));
            }
        }
        world.deliver();
        world
    }

    pub(crate) fn replica(&mut self, i: u16) -> &mut Replica {
        self.replicas[usize::from(i)]
            .as_mut()
            .expect("a real replica")
    }

    pub(crate) fn real(&self) -> Vec<u16> {
        let real = (0..).zip(&self.replicas).filter(|(_, r)| r.is_some());
        real.map(|(i, _)| i).collect()
    }

    /// Hands one input to a replica. Its records are durable at once, unless its disk is slow.
    pub(crate) fn step(&mut self, i: u16, input: Input) {
        let now = self.now;
        let Some(replica) = self.replicas[usize::from(i)].as_mut() else {
            return;
        };
        let mut out = Outputs::default();
        replica.handle(now, input, &mut out);
        let deadline = replica.deadline();
        assert!(deadline.is_none_or(|(at, _)| at >= now), "{deadline:?}");
        self.collect_outputs(i, out);
        if !self.slow.contains(&i) {
            self.sync(i);
        }
    }

    pub(crate) fn options_of(&self, i: u16) -> Options {
        self.options[usize::from(i)].clone()
    }

    /// Restarts a replica after a power failure. It has lost its connections, and all records that
    /// were not durable.
    pub(crate) fn restart(&mut self, i: u16) {
        let options = &mut self.options[usize::from(i)];
        options.run += 1 << 32;
        let (records, synced) = &mut self.disks[usize::from(i)];
        records.truncate(*synced);
        let mut out = Outputs::default();
        let replica = Replica::restore(options.clone(), self.now, records.clone(), &mut out);
        self.replicas[usize::from(i)] = Some(replica.expect("a valid log"));
        self.logged[usize::from(i)] = records.last().map_or(0, |(lsn, _)| lsn.0);
        self.collect_outputs(i, out);
        self.sync(i);
    }

    /// Restarts a replica, and connects these clients to it.
    pub(crate) fn restart_with(&mut self, i: u16, clients: &[&Client]) {
        self.restart(i);
        for client in clients {
            self.step(i, Input::ClientConnected(client.at));
        }
    }

    /// Restarts all replicas with their logs, under a policy without this client.
    pub(crate) fn exclude(&mut self, client: &Client) {
        let size = self.keys.configuration.size();
        let mut policy = self.keys.configuration.policy().clone();
        policy.remove(&client.at.key);
        let seeds = 1..1 + size.replicas() as u8;
        self.keys = Keys::of(seeds, size.faults(), CLUSTER, 1, policy, None);
        for options in &mut self.options {
            options.configuration = self.keys.configuration.clone();
        }
        for i in 0..size.replicas() as u16 {
            self.restart(i);
        }
        self.heal();
    }

    pub(crate) fn log_of(&self, i: u16) -> &[(Lsn, Record)] {
        &self.disks[usize::from(i)].0
    }

    /// Returns the obsolete records of a replica, in the order in which it reported them.
    pub(crate) fn obsolete_of(&self, i: u16) -> &[Lsn] {
        &self.obsolete[usize::from(i)]
    }

    /// Deletes those obsolete records of a replica for which `chosen` returns true.
    pub(crate) fn prune(&mut self, i: u16, mut chosen: impl FnMut() -> bool) {
        let last = Lsn(self.logged[usize::from(i)]);
        let obsolete = self.obsolete[usize::from(i)].iter();
        let deleted = obsolete.filter(|lsn| **lsn != last && chosen());
        let deleted: BTreeSet<_> = deleted.collect();
        let (records, synced) = &mut self.disks[usize::from(i)];
        assert_eq!(records.len(), *synced, "all records are durable");
        records.retain(|(lsn, _)| !deleted.contains(lsn));
        *synced = records.len();
    }

    /// Makes the log of a replica durable.
    pub(crate) fn sync(&mut self, i: u16) {
        let (now, lsn) = (self.now, Lsn(self.logged[usize::from(i)]));
        let mut out = Outputs::default();
        let disk = &mut self.disks[usize::from(i)];
        disk.1 = disk.0.len();
        self.replica(i).handle(now, Input::Synced(lsn), &mut out);
        self.collect_outputs(i, out);
        if Lsn(self.logged[usize::from(i)]) > lsn && !self.slow.contains(&i) {
            self.sync(i);
        }
    }

    fn collect_outputs(&mut self, i: u16, out: Outputs) {
        if let Some((last, _)) = out.records.last() {
            self.logged[usize::from(i)] = last.0;
        }
        self.disks[usize::from(i)].0.extend(out.records);
        self.obsolete[usize::from(i)].extend(out.obsolete);
        self.events.extend(out.events.into_iter().map(|e| (i, e)));
        for outgoing in out.send {
            match outgoing {
                Outgoing::Client(client, reply) => {
                    self.replies.push((i, client, reply.request, reply.body));
                }
                Outgoing::Peer(to, message) => {
                    assert_ne!(to.0, i, "a message to itself: {message:?}");
                    self.wire.push((i, to.0, message.clone()));
                    self.queue.push_back((i, to.0, message));
                }
            }
        }
    }

    /// Delivers the messages between replicas until none is left.
    pub(crate) fn deliver(&mut self) {
        let mut steps = 0;
        while let Some((from, to, message)) = self.queue.pop_front() {
            steps += 1;
            assert!(steps < 1_000_000, "replicas talk forever");
            if !self.cut.contains(&(from, to)) {
                self.step(to, Input::Peer(ReplicaId(from), message));
            }
        }
    }

    /// Delivers a message of a replica that the test plays, and all messages that follow from it.
    pub(crate) fn peer(&mut self, from: u16, to: u16, message: PeerMessage) {
        self.step(to, Input::Peer(ReplicaId(from), message));
        self.deliver();
    }

    /// Lets time pass, deadline by deadline.
    pub(crate) fn pass(&mut self, span: Span) {
        let end = self.now + span;
        for _ in 0..1_000_000 {
            let due = |replica: &Replica| replica.deadline().map(|(at, _)| at);
            let next = self.replicas.iter().flatten().filter_map(due).min();
            let Some(next) = next.filter(|next| *next <= end) else {
                self.now = end;
                return;
            };
            self.now = self.now.max(next);
            for i in self.real() {
                self.step(i, Input::Tick);
            }
            self.deliver();
        }
        panic!("the deadlines do not advance");
    }

    pub(crate) fn pass_ms(&mut self, ms: u64) {
        self.pass(Span::from_millis(ms));
    }

    /// Separates a replica from all others.
    pub(crate) fn isolate(&mut self, i: u16) {
        let others = (0..self.keys.replicas.len() as u16).filter(|j| *j != i);
        self.cut.extend(others.flat_map(|j| [(i, j), (j, i)]));
    }

    /// Cuts all links between replicas.
    pub(crate) fn isolate_all(&mut self) {
        ALL.into_iter().for_each(|i| self.isolate(i));
    }

    /// Restores all links, and connects all replicas again.
    pub(crate) fn heal(&mut self) {
        self.cut.clear();
        let real = self.real();
        for (one, other) in real.iter().flat_map(|i| real.iter().map(move |j| (*i, *j))) {
            if one != other {
                let next = self.replica(other).stream_next(ReplicaId(one));
                self.step(one, Input::PeerConnected(ReplicaId(other), next));
            }
        }
        self.deliver();
    }

    /// Connects a client to every real replica.
    pub(crate) fn client(&mut self, seed: u8) -> Client {
        self.session(seed, seed.into())
    }

    /// Connects this session of a client to every real replica.
    pub(crate) fn session(&mut self, seed: u8, session: u64) -> Client {
        let key = self.keys.session(100 + seed, Session(session));
        let at = ClientId {
            key: key.public(),
            session: key.session(),
        };
        for i in self.real() {
            self.step(i, Input::ClientConnected(at));
        }
        Client { key, at }
    }

    /// Sends a request to one replica, without delivering the messages that follow from it.
    pub(crate) fn send(&mut self, client: &Client, to: u16, body: ClientBody) -> RequestId {
        self.next_request += 1;
        let request = RequestId(self.next_request);
        self.send_as(client, to, request, body);
        request
    }

    pub(crate) fn send_as(
        &mut self,
        client: &Client,
        to: u16,
        request: RequestId,
        body: ClientBody,
    ) {
        let message = ClientRequest {
            request,
            settled_below: TakeNumber(self.settled.get(&client.at).copied().unwrap_or(0)),
            body,
        };
        self.step(to, Input::Client(client.at, message));
    }

    /// Sends a request to one replica, delivers the messages that follow from it, and returns the
    /// answer.
    pub(crate) fn ask(&mut self, client: &Client, to: u16, body: ClientBody) -> Option<ReplyBody> {
        let request = self.send(client, to, body);
        self.deliver();
        self.answer(to, client, request)
    }

    /// Returns the last answer of a replica to a request.
    pub(crate) fn answer(
        &self,
        from: u16,
        client: &Client,
        request: RequestId,
    ) -> Option<ReplyBody> {
        let mine = |(i, to, r, _): &&(u16, ClientId, RequestId, ReplyBody)| {
            (*i, *to, *r) == (from, client.at, request)
        };
        self.replies
            .iter()
            .rev()
            .find(mine)
            .map(|(_, _, _, body)| body.clone())
    }

    pub(crate) fn out(&mut self, client: &Client, seq: u64, tuple: Tuple, at: &[u16]) -> Target {
        self.out_entry(client, client.entry(seq, tuple), at)
    }

    pub(crate) fn out_entry(&mut self, client: &Client, entry: SignedBytes, at: &[u16]) -> Target {
        for i in at {
            let body = ClientBody::Out {
                entry: entry.clone(),
            };
            assert_eq!(self.ask(client, *i, body), Some(ReplyBody::Ack));
        }
        self.target(entry)
    }

    /// Returns an entry with the hash and the proof that a take request needs.
    pub(crate) fn target(&self, entry: SignedBytes) -> Target {
        let verified = self
            .keys
            .verifier
            .entry(entry.clone())
            .expect("a valid entry");
        Target {
            id: verified.id.clone(),
            hash: ContentHash(verified.leaf()),
            content: Content::Signed(entry),
        }
    }

    pub(crate) fn verified(&self, take: &SignedBytes) -> Verified<TakeRequest> {
        self.keys
            .verifier
            .take(take.clone())
            .expect("a valid take request")
    }

    /// Returns the hash by which votes refer to a take request.
    pub(crate) fn hash(&self, take: &SignedBytes) -> TakeHash {
        self.verified(take).hash()
    }

    /// Returns a decision by `q` commit votes in ballot 1, as if other replicas had reached it.
    pub(crate) fn decision(&self, take: &SignedBytes) -> Decision {
        let size = self.keys.configuration.size();
        let voters = (0..size.replicas() as u16).rev().take(size.quorum());
        self.keys.decision(take, VoteKind::Commit, 1, voters)
    }
}
