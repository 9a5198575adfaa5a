//! Random runs that consist of phases. In each phase an operation begins, while its client reaches
//! only some replicas, and few replicas reach each other. Operations therefore run into the
//! unfinished work of earlier ones. Other runs rarely produce such schedules: one replica applies a
//! swap, a read asks the others, an entry arrives, and the next read asks yet other replicas.

use bts_core::ids::ReplicaId;

use super::fault_parameters::{Phases, ReplicaFault};
use super::run::Run;
use crate::kit::constants::RESTART_US;
use crate::kit::node::{Envelope, Node, replica};
use crate::kit::rng::Rng;
use crate::sim::environment::intercepts::Interception;
use crate::sim::environment::network::link_of;
use crate::sim::world::World;

impl Run {
    pub(crate) fn phases(&mut self, phases: Phases) {
        let mut rng = self.fork();
        self.world.connect_all(1);
        self.run(10_000, |_| false);
        let faulty: Vec<_> = self.faulty();
        let restart_per_mille = 250 * u64::from(self.params.rates.restarts > 0);
        let mut held: Option<Interception> = None;
        for _ in 0..phases.count {
            if rng.chance(restart_per_mille) {
                self.restart_some(&mut rng);
            }
            let client = rng.index(self.params.clients);
            let reached = self.reached(&faulty, &mut rng);
            isolate(&mut self.world, client, &reached, &faulty, phases, &mut rng);
            let number = self.next_number();
            let op = self.params.workload.next(&mut rng, number);
            if self.params.workload.moves_one_tuple && rng.chance(300) {
                held.into_iter().for_each(|held| self.world.release(held));
                held = Some(self.hold_decisions(&mut rng));
            }
            let handle = self.world.invoke(client, op);
            let length_us = 1 + rng.below(phases.length_us);
            self.run(length_us, |world| world.outcome(handle).is_some());
        }
        held.into_iter().for_each(|held| self.world.release(held));
    }

    /// Delays the `Decide` messages to all replicas but one, so that this replica may get ahead of
    /// the others.
    fn hold_decisions(&mut self, rng: &mut Rng) -> Interception {
        let one = replica(rng.below(u64::from(self.params.setup.replicas)) as u16);
        let is_late = move |envelope: &Envelope| envelope.is("decide") && envelope.to != one;
        self.world.hold(is_late)
    }

    /// Restarts one correct replica or all of them, now or at their next write.
    fn restart_some(&mut self, rng: &mut Rng) {
        let ids = self.params.all_or_one(300, rng);
        if rng.chance(500) {
            return ids
                .into_iter()
                .for_each(|id| self.world.crash_at_next_write(id, RESTART_US));
        }
        ids.into_iter()
            .for_each(|id| self.world.crash_for(id, RESTART_US));
        self.run(RESTART_US + 15_000, |_| false);
    }

    fn faulty(&self) -> Vec<ReplicaId> {
        let replica_faults = self.params.replica_faults.iter();
        let faulty = replica_faults.filter(|(_, fault)| matches!(fault, ReplicaFault::Faulty(_)));
        faulty.map(|(number, _)| ReplicaId(*number)).collect()
    }

    /// Chooses the correct replicas that a client reaches. Usually they just suffice for a quorum
    /// with the faulty ones.
    fn reached(&self, faulty: &[ReplicaId], rng: &mut Rng) -> Vec<Node> {
        let size = self.world.configuration.size();
        let mut correct: Vec<_> = (0..self.params.setup.replicas)
            .filter(|number| !faulty.contains(&ReplicaId(*number)))
            .map(replica)
            .collect();
        rng.shuffle(&mut correct);
        let least = size.quorum().saturating_sub(faulty.len()) as u64;
        let most = if rng.chance(700) {
            least
        } else {
            correct.len() as u64
        };
        let count = if rng.chance(100) {
            rng.below(least)
        } else {
            rng.between(least, most)
        };
        correct.truncate(count as usize);
        correct
    }
}

/// Lets a client reach only these replicas and the faulty ones. Cuts random directions between the
/// other replicas. Faulty replicas reach all peers, or none if [`Phases::is_silent`] is set.
fn isolate(
    world: &mut World,
    client: usize,
    reached: &[Node],
    faulty: &[ReplicaId],
    phases: Phases,
    rng: &mut Rng,
) {
    let is_faulty = |node: &Node| matches!(node, Node::Replica(id) if faulty.contains(id));
    let nodes = world.nodes();
    for &from in &nodes {
        for &to in nodes.iter().filter(|to| **to != from) {
            let cut = match (from, to) {
                (Node::Client(one), other) | (other, Node::Client(one)) if one == client => {
                    Some(!reached.contains(&other) && !is_faulty(&other))
                }
                (Node::Replica(_), Node::Replica(_)) if is_faulty(&from) || is_faulty(&to) => {
                    Some(phases.is_silent)
                }
                (Node::Replica(_), Node::Replica(_)) => Some(rng.chance(phases.cut_per_mille)),
                _ => None,
            };
            match cut {
                Some(true) => world.network.block(from, to),
                Some(false) if world.network.is_blocked(from, to) => {
                    world.heal_one_way(from, to);
                    if rng.chance(phases.lost_per_mille) {
                        world.reset(link_of(from, to));
                    }
                }
                Some(false) | None => {}
            }
        }
    }
}
