//! Random histories of a small cluster. Clients send anything, and connections come and go. The logs then show which take
//! requests may have won.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::content::{Decision, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, TakeHash, VersionId};
use bts_core::replica::{Input, Record};
use bts_core::time::Span;
use bts_core::verified::Verified;

use crate::queries::statement_of;
use crate::signed_messages::{Client, Target, task, vote_request_with};
use crate::support::World;

/// A deterministic source of random numbers.
pub(crate) struct Rng(pub(crate) u64);

impl Rng {
    pub(crate) fn below(&mut self, n: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        ((mixed ^ (mixed >> 27)) >> 16) % n
    }

    pub(crate) fn pick<'a, T>(&mut self, of: &'a [T]) -> Option<&'a T> {
        match of.len() {
            0 => None,
            n => of.get(self.below(n as u64) as usize),
        }
    }

    /// Returns a random set of replicas.
    fn replicas(&mut self, n: u16) -> Vec<u16> {
        let bias = 2 + 2 * self.below(2);
        (0..n).filter(|_| self.below(bias) > 0).collect()
    }
}

struct Attempt {
    client: usize,
    take: SignedBytes,
    verified: Verified<TakeRequest>,
}

/// A cluster with a random history.
pub(crate) struct RandomHistory {
    pub(crate) world: World,
    clients: Vec<Client>,
    targets: Vec<Target>,
    attempts: Vec<Attempt>,
    rng: Rng,
    next: u64,
}

impl RandomHistory {
    /// Runs the history of this seed for this many steps, in a cluster of four.
    pub(crate) fn run(seed: u64, steps: usize) -> Self {
        let mut world = World::of_four();
        let clients = vec![world.client(1), world.client(2)];
        let mut history = Self {
            world,
            clients,
            targets: Vec::new(),
            attempts: Vec::new(),
            rng: Rng(seed),
            next: 0,
        };
        for _ in 0..steps {
            history.step();
        }
        history
    }

    fn step(&mut self) {
        match self.rng.below(18) {
            0..3 => self.write(),
            3..7 => self.take(),
            7..9 => self.repeat_take(),
            9..12 => self.apply_decision(),
            12 => {
                let span = Span::from_millis([20, 300, 3_000][self.rng.below(3) as usize]);
                self.world.pass(span);
            }
            13 => {
                let (from, to) = (self.rng.below(4) as u16, self.rng.below(4) as u16);
                self.world.cut.insert((from, to));
            }
            14 => self.world.heal(),
            15..17 => self.settle(),
            _ => self.connect_or_disconnect(),
        }
    }

    fn write(&mut self) {
        self.next += 1;
        let (number, at) = (self.next, self.rng.replicas(4));
        let target = self.world.out(&self.clients[0], number, task(number), &at);
        self.targets.push(target);
    }

    fn take(&mut self) {
        let newest = self.targets.len().saturating_sub(4);
        let Some(target) = self.rng.pick(&self.targets[newest..]).cloned() else {
            return;
        };
        self.next += 1;
        let client = self.rng.below(2) as usize;
        let replacement = (self.rng.below(3) > 0).then(|| task(0).into());
        let take = self.clients[client].take_or_swap(&target, self.next, replacement);
        let request = vote_request_with(take.clone(), &target.content);
        for i in self.rng.replicas(4) {
            self.world.ask(&self.clients[client], i, request.clone());
        }
        let verified = self.world.verified(&take);
        self.attempts.push(Attempt {
            client,
            take,
            verified,
        });
    }

    /// Makes a client repeat a take request.
    fn repeat_take(&mut self) {
        let Some(attempt) = self.rng.pick(&self.attempts) else {
            return;
        };
        let (client, take) = (attempt.client, attempt.take.clone());
        for i in self.rng.replicas(4) {
            self.world.ask_vote(&self.clients[client], i, &take);
        }
    }

    /// Makes some replicas apply a decision that follows from the votes in the logs.
    fn apply_decision(&mut self) {
        let Some(attempt) = self.rng.pick(&self.attempts) else {
            return;
        };
        let Some(decision) = self.proof_of(attempt) else {
            return;
        };
        if attempt.verified.replacement.is_some() {
            self.targets.push(self.world.replacement_of(&decision));
        }
        let at = self.rng.replicas(4);
        self.world.decide(&at, &decision);
    }

    fn proof_of(&self, attempt: &Attempt) -> Option<Decision> {
        let size = self.world.keys.configuration.size();
        let ballots = (0..40).map(Ballot);
        let kinds = ballots.map(|ballot| (VoteKind::Commit, ballot, size.quorum()));
        let fast = (VoteKind::First, Ballot::ZERO, size.fast_quorum());
        let mut kinds = [fast].into_iter().chain(kinds);
        kinds.find_map(|(kind, ballot, enough)| {
            let statement = Statement {
                id: attempt.verified.id.clone(),
                ballot,
                hash: attempt.verified.hash(),
            };
            let voters = self.voters(kind, &statement);
            (voters.len() >= enough).then(|| Decision {
                certificate: self.world.keys.certificate(kind, &statement, voters),
                take: attempt.take.clone(),
            })
        })
    }

    /// Makes a client say that it knows the outcome of all its take requests. If this is false, it harms only the client.
    fn settle(&mut self) {
        if let Some(client) = self.rng.pick(&self.clients) {
            self.world.settled.insert(client.at, self.next + 1);
        }
    }

    /// Connects or disconnects a client. Recoveries prefer the take requests of connected clients.
    fn connect_or_disconnect(&mut self) {
        let Some(client) = self.rng.pick(&self.clients).map(|client| client.at) else {
            return;
        };
        let connects = self.rng.below(2) == 0;
        for i in self.rng.replicas(4) {
            let input = match connects {
                true => Input::ClientConnected(client),
                false => Input::ClientDisconnected(client),
            };
            self.world.step(i, input);
        }
        self.world.deliver();
    }

    /// Returns the replicas that gave this vote, according to their logs.
    fn voters(&self, kind: VoteKind, statement: &Statement) -> Vec<u16> {
        let is_vote = |(_, record): &(_, Record)| match (kind, record) {
            (VoteKind::First, Record::FirstVote(take)) => {
                let take = self.world.verified(take);
                take.hash() == statement.hash && take.id == statement.id
            }
            (VoteKind::Commit, Record::CommitVote(prepared, _)) => {
                statement_of(prepared) == *statement
            }
            _ => false,
        };
        let voted = |i: &u16| self.world.log_of(*i).iter().any(is_vote);
        (0..4).filter(voted).collect()
    }
}

/// The facts that the logs of some replicas prove by their votes and acknowledgements. Each faulty replica may have added a vote
/// or an acknowledgement.
#[derive(Debug, Default)]
pub(crate) struct Facts {
    /// Take requests that clients may believe to have won.
    pub(crate) won: BTreeSet<(VersionId, TakeHash)>,
    /// Entries that may have been acknowledged.
    pub(crate) acknowledged: BTreeSet<VersionId>,
    /// Entries whose last version was removed, by the id of their first version.
    pub(crate) ended: BTreeSet<VersionId>,
}

impl Facts {
    /// Returns what the logs of these replicas prove, with this many faulty replicas beside them.
    pub(crate) fn of(world: &World, correct: &[u16], faulty: usize) -> Self {
        let size = world.keys.configuration.size();
        let mut facts = Self::default();
        let mut firsts = BTreeMap::<(VersionId, TakeHash), BTreeSet<u16>>::new();
        let mut commits = BTreeMap::<Statement, BTreeSet<u16>>::new();
        let mut holders = BTreeMap::<VersionId, BTreeSet<u16>>::new();
        for i in correct {
            for (_, record) in world.log_of(*i) {
                match record {
                    Record::FirstVote(take) => {
                        let take = world.verified(take);
                        let voters = firsts.entry((take.id.clone(), take.hash())).or_default();
                        voters.insert(*i);
                    }
                    Record::CommitVote(prepared, _) => {
                        commits
                            .entry(statement_of(prepared))
                            .or_default()
                            .insert(*i);
                    }
                    Record::Entry(entry, _) => {
                        let entry = world.keys.verifier.entry(entry.clone()).expect("logged");
                        holders.entry(entry.id.clone()).or_default().insert(*i);
                    }
                    Record::Decided(decision) => {
                        let stmt = statement_of(&decision.certificate);
                        if world.verified(&decision.take).replacement.is_none() {
                            facts.ended.insert(stmt.id.at(0));
                        }
                        facts.won.insert((stmt.id, stmt.hash));
                    }
                    _ => {}
                }
            }
        }
        let enough = |voters: &BTreeSet<u16>, quorum| voters.len() + faulty >= quorum;
        let fast = firsts
            .into_iter()
            .filter(|(_, v)| enough(v, size.fast_quorum()));
        facts.won.extend(fast.map(|(won, _)| won));
        for (stmt, _) in commits
            .into_iter()
            .filter(|(_, v)| enough(v, size.quorum()))
        {
            facts.won.insert((stmt.id, stmt.hash));
        }
        let acked = holders
            .into_iter()
            .filter(|(_, v)| enough(v, size.quorum()));
        facts.acknowledged = acked.map(|(id, _)| id).collect();
        facts
    }
}
