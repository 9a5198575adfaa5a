//! Ends of sessions. Some clients end their session, and some crash. *Successors*, new processes with the same client key,
//! replace these clients and end the sessions of crashed ones. After all sessions of correct clients have ended, no correct replica
//! may keep a decision that such a session won, except the proof of a key's present version.

use std::collections::BTreeSet;

use bts_core::client::Op;
use bts_core::ids::{ClientId, PublicKey, ReplicaId, Session};

use super::run::Run;
use super::setup::public;
use super::workload::Workload;
use super::world::World;
use crate::kit::constants::FINAL_CLIENTS;
use crate::kit::node::Node;
use crate::kit::rng::Rng;

/// The session number of the first successor.
const SESSION: u64 = 1 << 20;
/// The numbers in the tuples of successors begin above this one.
const NUMBER: u64 = 700_000;
/// Operations of each successor.
const OPERATIONS: u64 = 4;
/// Time limit for replicas to garbage-collect the decisions, in microseconds of virtual time.
const TIMEOUT_US: u64 = 120_000_000;
/// Virtual time between two checks, in microseconds.
const POLL_INTERVAL_US: u64 = 500_000;

/// The plan to end the process of a client, and to start a successor with the same client key.
#[derive(Debug)]
struct Succession {
    client: usize,
    successor: u64,
    workload: Workload,
    rng: Rng,
    /// After this time no successor starts.
    until_us: u64,
}

impl Run {
    /// Plans that clients end, and that successors replace them.
    pub(super) fn plan_successors(&mut self) {
        let faults_us = self.params.faults_us;
        for successor in 0..self.params.successors {
            let mut rng = self.fork();
            let line = Succession {
                client: rng.index(self.params.clients),
                successor,
                workload: self.params.workload.clone(),
                rng: rng.fork(),
                until_us: self.world.now_us() + faults_us,
            };
            self.world
                .after(rng.below(faults_us), move |world| line.follow(world));
        }
    }

    /// Ends all sessions of correct clients. Other processes with the same client key end those of crashed clients. Then checks
    /// that the replicas collect the decisions that these clients won.
    pub(super) fn end_sessions(&mut self) {
        let keys: BTreeSet<_> = self.world.correct_keys().collect();
        let (connected_replicas, wanted) = (self.connected_replicas(), keys.clone());
        let end_us = self.world.now_us() + TIMEOUT_US;
        let clients: Vec<_> = keys
            .iter()
            .filter_map(|key| self.client_with(*key))
            .collect();
        for client_with in &clients {
            self.end(*client_with, false);
        }
        for number in self.world.living() {
            self.end(number, true);
        }
        while self.world.violations().is_empty() {
            let kept = self.world.kept_of(&connected_replicas, &wanted);
            if kept.is_empty() {
                return self.world.observer.coverage.mark("all decisions collected");
            }
            if self.world.now_us() > end_us {
                let kept = kept.join("\n    ");
                let what =
                    format!("decisions are kept although their sessions have ended\n    {kept}");
                return self.world.violation(what);
            }
            self.world.run_for(POLL_INTERVAL_US);
            // A replica may apply a decision late, and then needs to hear again that the session has ended.
            for key in &keys {
                if let Some(client_with) = self.client_with(*key) {
                    self.end(client_with, false);
                }
            }
        }
    }

    fn end(&mut self, client: usize, own: bool) {
        let handle = self.world.invoke(client, Op::End { own });
        self.require("sessions end", move |world| {
            world.outcome(handle).is_some() || !world.is_alive(Node::Client(client))
        });
    }

    /// Returns a running client with this client key, and starts one if there is none. Returns `None` if the policy excludes it.
    fn client_with(&mut self, key: PublicKey) -> Option<usize> {
        // The take requests of an excluded client count as settled, although nobody ends its sessions.
        if !self.world.configuration.policy().admits(&key) {
            return None;
        }
        let living = self.world.holder_of(&key);
        living.or_else(|| {
            let dead = self
                .world
                .clients
                .iter()
                .position(|n| n.identity.key == key)?;
            let session = Session(2 * SESSION + self.next_number());
            let successor = self.world.add_sibling(dead, session);
            self.connect_new_client(successor);
            Some(successor)
        })
    }
}

impl Succession {
    /// Stops the running process of the client key, with or without ending its session, and starts a successor later.
    fn follow(mut self, world: &mut World) {
        let key = world.clients[self.client].identity.key;
        if self.is_over(world) {
            return;
        }
        if let Some(holder) = world.holder_of(&key) {
            let is_busy = world.unfinished().any(|open| open.client == holder);
            let is_idle = world.clients[holder].machine.is_idle();
            if !is_busy && is_idle && self.rng.chance(700) {
                let end = world.invoke(holder, Op::End { own: true });
                let at_most_us = self.rng.below(60_000);
                world.after(at_most_us, move |world| {
                    if world.outcome(end).is_some() {
                        world.observer.coverage.mark("client closed");
                    }
                    // Clients that still run after the faults have ended are needed: `end_sessions` ends their sessions.
                    if !world.is_healing() {
                        world.crash_client(holder);
                    }
                });
            } else {
                world
                    .observer
                    .coverage
                    .mark("client crashed, and has a successor");
                world.crash_client(holder);
            }
        }
        let later_us = self.rng.below(150_000);
        world.after(later_us, move |world| self.succeed(world));
    }

    fn succeed(self, world: &mut World) {
        if self.is_over(world) {
            return;
        }
        let successor = world.add_sibling(self.client, Session(SESSION + self.successor));
        world.connect_client(successor, 5_000);
        self.work(world, successor, OPERATIONS);
    }

    fn is_over(&self, world: &World) -> bool {
        world.is_healing() || world.now_us() >= self.until_us
    }

    fn work(mut self, world: &mut World, successor: usize, left: u64) {
        if left == 0 || self.is_over(world) || !world.is_alive(Node::Client(successor)) {
            return;
        }
        let number = NUMBER + self.successor * OPERATIONS + left;
        let op = self.workload.next(&mut self.rng, number);
        world.invoke(successor, op);
        let pause_us = 1 + self.rng.below(60_000);
        world.after(pause_us, move |world| self.work(world, successor, left - 1));
    }
}

impl World {
    fn correct_keys(&self) -> impl Iterator<Item = PublicKey> {
        let correct = self.clients.iter().filter(|node| node.correct);
        correct.map(|node| node.identity.key)
    }

    /// Returns the correct clients that run.
    fn living(&self) -> Vec<usize> {
        let clients = self.clients.iter().enumerate();
        let living = clients.filter(|(_, node)| node.correct && node.alive);
        living.map(|(number, _)| number).collect()
    }

    /// Returns the latest running process with this client key.
    fn holder_of(&self, key: &PublicKey) -> Option<usize> {
        let mut clients = self.clients.iter().enumerate().rev();
        let holder = clients.find(|(_, node)| node.identity.key == *key && node.alive);
        holder.map(|(number, _)| number)
    }

    /// Adds another process with the client key of `of`.
    fn add_sibling(&mut self, of: usize, session: Session) -> usize {
        let key = self.clients[of].identity.key;
        let numbers =
            (0..self.clients.len()).chain(FINAL_CLIENTS..FINAL_CLIENTS + self.clients.len());
        let mut keys = numbers.map(|number| self.setup.client_key(number));
        let key = keys.find(|it| public(it) == key);
        let key = key.expect("the key of a client of this world");
        self.add_client_of(key, session)
    }

    /// Describes the decisions that these replicas keep and that these client keys won.
    fn kept_of(&self, ids: &[ReplicaId], keys: &BTreeSet<PublicKey>) -> Vec<String> {
        let nodes = ids
            .iter()
            .filter_map(|id| Some((id, self.replicas.get(id)?)));
        let kept =
            nodes.flat_map(|(id, node)| node.machine.kept().into_iter().map(move |k| (id, k)));
        let of_keys = kept.filter(|(_, (_, winner))| keys.contains(&winner.key));
        // The decision that wrote the present version of a key is its proof.
        let of_keys = of_keys.filter(|(_, (entry, _))| {
            !entry.is_key() || self.observer.decided_on(&entry.next()).is_some()
        });
        let line = |(id, (entry, winner)): (&ReplicaId, (_, ClientId))| {
            format!("{id} keeps the decision that {winner} took {entry}")
        };
        of_keys.map(line).collect()
    }
}
