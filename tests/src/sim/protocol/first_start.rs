//! The first start of a cluster (R-1.2, A8). The replicas start one after another with empty disks,
//! and have not met before. Some correct ones crash early. Some replicas that may be faulty lose
//! their disks, before or after a peer knows their logs.

use bts_core::ids::ReplicaId;
use bts_core::replica::Replica;

use super::fault_parameters::{Loss, ReplicaFault, always_correct};
use crate::kit::constants::RESTART_US;
use crate::kit::rng::Rng;
use crate::sim::environment::disk::Disk;
use crate::sim::setup::incarnation;
use crate::sim::world::World;

/// Maximum time until all replicas have started, in microseconds.
const STARTS_US: u64 = 200_000;
/// Time after the start of a replica in which it may crash or lose its disk, in microseconds.
const EARLY_US: u64 = 60_000;

/// Time after the start of a replica in which hardly any peer has connected to it, in microseconds.
const AT_ONCE_US: u64 = 2_000;

/// The start of a new cluster. Times are in microseconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstStart {
    starts: Vec<u64>,
    /// Crashes of correct replicas: which one, when, and how long it is down.
    crashes: Vec<(u16, u64, u64)>,
}

impl FirstStart {
    /// Draws how `replicas` new replicas start within the first `faults_us` microseconds. Replaces
    /// some of the `replica_faults` by the loss of a disk.
    pub fn draw(
        replicas: u16,
        faults_us: u64,
        replica_faults: &mut [(u16, ReplicaFault)],
        rng: &mut Rng,
    ) -> Self {
        let spread_us = rng.between(1_000, STARTS_US.min(faults_us));
        let starts = (0..replicas).map(|_| rng.below(spread_us));
        let starts: Vec<_> = starts.collect();
        let soon = |number: u16, rng: &mut Rng| {
            let start_us = starts.get(usize::from(number)).copied();
            start_us.unwrap_or_default() + rng.below(EARLY_US)
        };
        for (number, fault) in replica_faults.iter_mut() {
            if rng.chance(500) {
                let at_us = if rng.chance(500) {
                    starts
                        .get(usize::from(*number))
                        .map_or(0, |start| start + rng.below(AT_ONCE_US))
                } else {
                    soon(*number, rng)
                };
                *fault = ReplicaFault::LosesDisk(Loss {
                    at_us,
                    copied_before_us: rng.chance(200).then(|| rng.below(EARLY_US)),
                    away_us: rng.below(100_000),
                });
            }
        }
        let mut crashes = Vec::new();
        for id in always_correct(replicas, replica_faults) {
            if rng.chance(400) {
                let away_us = RESTART_US + rng.below(100_000);
                crashes.push((id.0, soon(id.0, rng), away_us));
            }
        }
        Self { starts, crashes }
    }
}

impl World {
    /// Adds a correct replica that was never started, with an empty disk.
    pub(crate) fn add_unstarted(&mut self, number: u16) {
        let options = self.setup.replica_options(&self.configuration, number);
        let id = ReplicaId(number);
        self.add_replica_machine(number, Box::new(Replica::new(options)), true);
        let size = self.configuration.size();
        if let Some(node) = self.replicas.get_mut(&id) {
            node.disk = Disk::new(incarnation(id));
            node.supervisor = Some(node.disk.supervisor(size, id));
            node.alive = false;
        }
    }

    /// Plans the starts and the early crashes of the replicas.
    pub(crate) fn plan_first_starts(&mut self, first_start: &FirstStart) {
        self.observer.coverage.mark("first start of a cluster");
        for (id, at_us) in (0..).map(ReplicaId).zip(first_start.starts.clone()) {
            self.after(at_us, move |world| world.restart_replica(id));
        }
        for (number, at_us, away_us) in first_start.crashes.clone() {
            let id = ReplicaId(number);
            self.after(at_us, move |world| {
                let node = world.replicas.get(&id);
                if node.is_some_and(|node| node.alive && !node.disk.is_accepted()) {
                    world
                        .observer
                        .coverage
                        .mark("crash before its log is accepted");
                }
                world.crash_for(id, away_us);
            });
        }
    }

    /// Returns the correct replicas that remember a different incarnation of this replica's log.
    pub(crate) fn peers_with_other_log<'a>(
        &'a self,
        id: ReplicaId,
    ) -> impl Iterator<Item = ReplicaId> + 'a {
        let own = self.replicas.get(&id).map(|node| node.disk.incarnation());
        let others = self.replicas.iter().filter(move |(other, node)| {
            let known = node.disk.peers().get(&id).map(|known| known.incarnation);
            **other != id
                && node.correct
                && node.supervisor.is_some()
                && known.is_some()
                && known != own
        });
        others.map(|(other, _)| *other)
    }
}
