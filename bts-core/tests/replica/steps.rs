//! Set-ups and steps that many tests share.

use bts_core::configuration::Policy;
use bts_core::consensus::ballot;
use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Content, Decision};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ContentHash, ReplicaId, VersionId};
use bts_core::message::{ClientBody, PeerMessage, ReplyBody};
use bts_core::replica::{Input, Limits};
use bts_test_signing::statement;

use crate::signed_messages::{Client, Target, collected, promise_of, proposal, task, vote_request};
use crate::support::{ALL, Plan, World};

impl World {
    /// Creates a cluster of four, of which these are real replicas, and a client.
    pub(crate) fn with_client(real: &[u16]) -> (Self, Client) {
        let mut world = Self::with_real(real);
        let client = world.client(1);
        (world, client)
    }

    /// Like `with_client`, for the clients with the seeds 1, 2 and so on.
    pub(crate) fn with_clients<const N: usize>(real: &[u16]) -> (Self, [Client; N]) {
        let mut world = Self::with_real(real);
        let clients = std::array::from_fn(|i| world.client(1 + i as u8));
        (world, clients)
    }

    /// Like `with_client`, and the client writes an entry to the real replicas.
    pub(crate) fn with_entry(real: &[u16]) -> (Self, Client, Target) {
        let (mut world, client) = Self::with_client(real);
        let target = world.out(&client, 1, task(1), real);
        (world, client, target)
    }

    /// Like `with_entry` for four real replicas. The client declares its first 100 take requests
    /// settled in advance.
    pub(crate) fn with_entry_of_settled_client() -> (Self, Client, Target) {
        let (mut world, client) = Self::with_client(&ALL);
        world.settled.insert(client.at, 100);
        let target = world.out(&client, 1, task(1), &ALL);
        (world, client, target)
    }

    /// Like `with_client` for replica 0 alone. The client writes an entry that has this proposer in
    /// ballot 1.
    pub(crate) fn with_proposer(proposer: u16) -> (Self, Client, Target) {
        let (mut world, client) = Self::with_client(&[0]);
        let target = world.out_with_proposer(&client, proposer, &[0]);
        (world, client, target)
    }

    /// Like `with_real`, with limits that `change` adjusts.
    pub(crate) fn with_limits(real: &[u16], change: impl FnOnce(&mut Limits)) -> Self {
        let mut plan = Plan {
            real: real.to_vec(),
            ..Plan::default()
        };
        change(&mut plan.limits);
        Self::new(plan)
    }

    /// Like `with_real`, with this policy.
    pub(crate) fn with_policy(real: &[u16], policy: Policy) -> Self {
        Self::new(Plan {
            real: real.to_vec(),
            policy,
            ..Plan::default()
        })
    }

    /// Disconnects a client from every real replica.
    pub(crate) fn disconnect(&mut self, client: &Client) {
        for i in self.real() {
            self.step(i, Input::ClientDisconnected(client.at));
        }
    }

    /// Writes one task for each number at these replicas.
    pub(crate) fn out_tasks(
        &mut self,
        client: &Client,
        numbers: impl IntoIterator<Item = u64>,
        at: &[u16],
    ) -> Vec<Target> {
        let out = |number| self.out(client, number, task(number), at);
        numbers.into_iter().map(out).collect()
    }

    /// Writes an entry that has this proposer in ballot 1, at these replicas.
    pub(crate) fn out_with_proposer(
        &mut self,
        client: &Client,
        proposer: u16,
        at: &[u16],
    ) -> Target {
        let size = self.keys.configuration.size();
        let fits = |seq: &u64| {
            let id = client.id_in("jobs", *seq);
            ballot::proposer(size, &id, Ballot(1)) == ReplicaId(proposer)
        };
        let seq = (1000..).find(fits).expect("an entry for each proposer");
        self.out(client, seq, task(seq), at)
    }

    /// Sends an `out` to replica 0, and returns the answer.
    pub(crate) fn ask_out(&mut self, client: &Client, entry: SignedBytes) -> Option<ReplyBody> {
        self.ask(client, 0, ClientBody::Out { entry })
    }

    /// Writes an entry back to replica 0, and returns the answer.
    pub(crate) fn write_back(&mut self, client: &Client, entry: SignedBytes) -> Option<ReplyBody> {
        self.ask(client, 0, self.target(entry).write_back())
    }

    /// Asks for a first vote. If the replica has voted for another take request, it answers only
    /// when the instance ends.
    pub(crate) fn ask_vote(
        &mut self,
        client: &Client,
        at: u16,
        take: &SignedBytes,
    ) -> Option<ReplyBody> {
        self.ask(client, at, vote_request(take))
    }

    /// Sends a take request to these replicas, and only then delivers the messages that follow from
    /// it.
    pub(crate) fn send_take(&mut self, client: &Client, at: &[u16], take: &SignedBytes) {
        for i in at {
            self.send(client, *i, vote_request(take));
        }
        self.deliver();
    }

    /// Sends a replica the votes of these replicas for a take request. Returns their statement.
    pub(crate) fn votes(
        &mut self,
        by: &[u16],
        to: u16,
        kind: VoteKind,
        ballot: u32,
        take: &SignedBytes,
    ) -> Statement {
        let stmt = statement(&self.verified(take).id, ballot, self.hash(take));
        for voter in by {
            let batch = self.keys.batch(*voter, kind, stmt.clone());
            self.peer(*voter, to, PeerMessage::Votes(batch));
        }
        stmt
    }

    /// Sends a replica the promises of these replicas for a ballot. They name this take request,
    /// and report no votes.
    pub(crate) fn promises(&mut self, by: &[u16], to: u16, ballot: u32, take: &SignedBytes) {
        let promise = promise_of(&self.verified(take).id, ballot, &[self.hash(take)]);
        for by in by {
            self.peer(*by, to, self.promise_message(*by, &promise, take));
        }
    }

    /// Returns the promise of a replica that the test plays, as a message that contains this take
    /// request.
    pub(crate) fn promise_message(
        &self,
        by: u16,
        promise: &PromisePayload,
        take: &SignedBytes,
    ) -> PeerMessage {
        PeerMessage::Promise {
            promise: self.keys.promise(by, promise),
            takes: vec![take.clone()],
        }
    }

    /// Lets replica 1 propose a take request to replica 0 in ballot 1, with valid promises.
    pub(crate) fn propose(&mut self, take: &SignedBytes) {
        let proposal = proposal(self, &self.verified(take).id, 1, take, &[1, 2, 3]);
        self.peer(1, 0, PeerMessage::Propose(proposal));
    }

    /// Makes these replicas apply a decision, as if they had counted its votes.
    pub(crate) fn decide(&mut self, at: &[u16], decision: &Decision) {
        for i in at {
            self.peer(*i, *i, PeerMessage::Decide(decision.clone()));
        }
    }

    /// Makes these replicas apply a decision for this take request.
    pub(crate) fn decide_take(&mut self, at: &[u16], take: &SignedBytes) -> Decision {
        let decision = self.decision(take);
        self.decide(at, &decision);
        decision
    }

    /// Lets replica 1 send replica 0 a decision for this take request.
    pub(crate) fn receive_decision(&mut self, take: &SignedBytes) {
        self.peer(1, 0, PeerMessage::Decide(self.decision(take)));
    }

    /// Lets replicas 1 and 2 tell replica 0 that they have garbage-collected all versions of an
    /// entry.
    pub(crate) fn receive_collected(&mut self, id: &VersionId) {
        for peer in [1, 2] {
            self.peer(peer, 0, collected(id));
        }
    }

    /// Tells these replicas which take requests of a client are settled. Every request of the
    /// client says so.
    pub(crate) fn send_settled(&mut self, client: &Client, at: &[u16]) {
        for i in at {
            self.ask(client, *i, ClientBody::Inspect);
        }
    }

    /// Takes an entry at these replicas, after `send_settled`.
    pub(crate) fn take(
        &mut self,
        client: &Client,
        at: &[u16],
        target: &Target,
        number: u64,
    ) -> Decision {
        self.send_settled(client, at);
        self.decide_take(at, &client.take(target, number))
    }

    /// Swaps an entry at these replicas, after `send_settled`. Returns the replacement too.
    pub(crate) fn swap(
        &mut self,
        client: &Client,
        at: &[u16],
        target: &Target,
        number: u64,
    ) -> (Decision, Target) {
        self.send_settled(client, at);
        let decision = self.decide_take(at, &client.take_and_replace(target, number, task(0)));
        let replacement = self.replacement_of(&decision);
        (decision, replacement)
    }

    /// Returns the decisions of `length` successive swaps of an entry, and the last replacement. No
    /// replica learns of them.
    pub(crate) fn swap_chain(
        &self,
        client: &Client,
        target: &Target,
        length: u64,
    ) -> (Vec<Decision>, Target) {
        let (mut decisions, mut target) = (Vec::new(), target.clone());
        for number in 1..=length {
            let decision = self.decision(&client.take_and_replace(&target, number, task(number)));
            target = self.replacement_of(&decision);
            decisions.push(decision);
        }
        (decisions, target)
    }

    /// Returns the version that a swap writes.
    pub(crate) fn replacement_of(&self, decision: &Decision) -> Target {
        let take = self.verified(&decision.take);
        Target {
            id: take.id.next(),
            hash: ContentHash(take.hash().0),
            content: Content::Replacement(Box::new(decision.clone())),
        }
    }
}
