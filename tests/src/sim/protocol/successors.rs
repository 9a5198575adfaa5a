//! Some clients close, and some crash. *Successors*, new processes with the same client key,
//! replace them. At the end, all running clients send their last watermarks. Then no
//! correct replica may keep a decision that one of them won, except the proof of a key's present
//! version.

use std::collections::BTreeSet;

use bts_core::client::Op;
use bts_core::ids::{ClientId, PublicKey, ReplicaId, Session};

use super::run::Run;
use super::workload::Workload;
use crate::kit::constants::FINAL_CLIENTS;
use crate::kit::node::Node;
use crate::kit::rng::Rng;
use crate::sim::setup::public;
use crate::sim::world::World;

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
    pub(crate) fn plan_successors(&mut self) {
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

    /// Lets the correct clients that run send their last watermarks. Checks that the replicas
    /// collect the decisions that they won.
    pub(crate) fn close_clients(&mut self) {
        let connected_replicas = self.connected_replicas();
        let end_us = self.world.now_us() + TIMEOUT_US;
        while self.world.violations().is_empty() {
            // Repeated, because a cancelled take may end late, and its client would close only
            // then.
            for client in self.world.living() {
                self.settle(client);
            }
            let kept = self.world.kept_of_living(&connected_replicas);
            if kept.is_empty() {
                return self.world.observer.coverage.mark("all decisions collected");
            }
            if self.world.now_us() > end_us {
                let kept = kept.join("\n    ");
                let what =
                    format!("decisions are kept although their clients have closed\n    {kept}");
                return self.world.violation(what);
            }
            self.world.run_for(POLL_INTERVAL_US);
        }
    }

    fn settle(&mut self, client: usize) {
        let handle = self.world.invoke(client, Op::Settle);
        self.require("clients close", move |world| {
            world.outcome(handle).is_some() || !world.is_alive(Node::Client(client))
        });
    }
}

impl Succession {
    /// Stops the running process of the client key, with or without its last watermark, and starts
    /// a successor later.
    fn follow(mut self, world: &mut World) {
        let key = world.clients[self.client].identity.key;
        if self.is_over(world) {
            return;
        }
        if let Some(holder) = world.holder_of(&key) {
            let is_busy = world.unfinished().any(|open| open.client == holder);
            let is_idle = world.clients[holder].machine.is_idle();
            if !is_busy && is_idle && self.rng.chance(700) {
                let end = world.invoke(holder, Op::Settle);
                let at_most_us = self.rng.below(60_000);
                world.after(at_most_us, move |world| {
                    if world.outcome(end).is_some() {
                        world.observer.coverage.mark("client closed");
                    }
                    // Clients that still run after the faults have ended are needed:
                    // `close_clients` closes them.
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
        let key = keys.find(|secret| public(secret) == key);
        let key = key.expect("the key of a client of this world");
        self.add_client_of(key, session)
    }

    /// Describes the decisions that these replicas keep and that a running correct client or an
    /// excluded one won.
    fn kept_of_living(&self, ids: &[ReplicaId]) -> Vec<String> {
        let policy = self.configuration.policy();
        let correct = self.clients.iter().filter(|node| node.correct);
        let settled = correct.filter(|node| node.alive || !policy.admits(&node.identity.key));
        let settled: BTreeSet<_> = settled.map(|node| node.identity).collect();
        let nodes = ids
            .iter()
            .filter_map(|id| Some((id, self.replicas.get(id)?)));
        let kept =
            nodes.flat_map(|(id, node)| node.machine.kept().into_iter().map(move |k| (id, k)));
        let needless = kept.filter(|(_, (_, winner))| settled.contains(winner));
        // The decision that wrote the present version of a key is its proof.
        let needless = needless.filter(|(_, (entry, _))| {
            !entry.is_key() || self.observer.decided_on(&entry.next()).is_some()
        });
        let line = |(id, (entry, winner)): (&ReplicaId, (_, ClientId))| {
            format!("{id} keeps the decision that {winner} took {entry}")
        };
        needless.map(line).collect()
    }
}
