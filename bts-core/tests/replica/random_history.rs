//! Random histories of a small cluster. Clients send anything, and connections come and go. The
//! logs then show which take requests may have won.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::content::Decision;
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{TakeHash, VersionId};
use bts_core::replica::{Input, Record};
use bts_core::time::Span;
use bts_test_signing::statement;

use crate::queries::statement_of;
use crate::signed_messages::{Client, Target, task, vote_request_with};
use crate::support::{ALL, World};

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
        self.attempts.push(Attempt { client, take });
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
        if self.world.verified(&attempt.take).replacement.is_some() {
            self.targets.push(self.world.replacement_of(&decision));
        }
        let at = self.rng.replicas(4);
        self.world.decide(&at, &decision);
    }

    fn proof_of(&self, attempt: &Attempt) -> Option<Decision> {
        let mut deciding = deciding_votes(&self.world, &ALL, 0).into_iter();
        let hash = self.world.hash(&attempt.take);
        let ((kind, stmt), voters) = deciding.find(|((_, stmt), _)| stmt.hash == hash)?;
        let keys = &self.world.keys;
        Some(keys.decision(&attempt.take, kind, stmt.ballot.0, voters))
    }

    /// Makes a client say that it knows the outcome of all its take requests. If this is false, it
    /// harms only the client.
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
            let input = if connects {
                Input::ClientConnected(client)
            } else {
                Input::ClientDisconnected(client)
            };
            self.world.step(i, input);
        }
        self.world.deliver();
    }
}

/// The facts that the logs of some replicas prove by their votes and acknowledgements. Each faulty
/// replica may have added a vote or an acknowledgement.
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
        let mut holders = BTreeMap::<VersionId, BTreeSet<u16>>::new();
        for i in correct {
            for (_, record) in world.log_of(*i) {
                match record {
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
        for (_, stmt) in deciding_votes(world, correct, faulty).into_keys() {
            facts.won.insert((stmt.id, stmt.hash));
        }
        holders.retain(|_, holders| holders.len() + faulty >= size.quorum());
        facts.acknowledged = holders.into_keys().collect();
        facts
    }
}

/// Returns the votes in the logs of these replicas that decide a take request if this many faulty
/// replicas join them, each with its voters.
fn deciding_votes(
    world: &World,
    correct: &[u16],
    faulty: usize,
) -> BTreeMap<(VoteKind, Statement), BTreeSet<u16>> {
    let mut votes = BTreeMap::<_, BTreeSet<u16>>::new();
    for i in correct {
        for (_, record) in world.log_of(*i) {
            let vote = match record {
                Record::FirstVote(take) => {
                    let take = world.verified(take);
                    (VoteKind::First, statement(&take.id, 0, take.hash()))
                }
                Record::CommitVote(prepared, _) => (VoteKind::Commit, statement_of(prepared)),
                _ => continue,
            };
            votes.entry(vote).or_default().insert(*i);
        }
    }
    let size = world.keys.configuration.size();
    votes.retain(|(kind, _), voters| match kind {
        VoteKind::First => voters.len() + faulty >= size.fast_quorum(),
        _ => voters.len() + faulty >= size.quorum(),
    });
    votes
}
