//! Reconfiguration in which the operator loses its working directory midway. If no replica has begun the next
//! configuration, the operator merges snapshots again, and faulty replicas may send other ones. If a replica has begun, the
//! operator must not do that. It needs the lost directory, which the simulation then gives back.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::hash::Digest;
use bts_core::ids::ReplicaId;
use bts_core::message::ConfigurationStatus;
use bts_core::replica::reconfiguration::{WrongStatus, check_status};

use super::reconfiguration::{NextConfiguration, RECONFIGURATION_ID, SPREAD_US};
use super::run::Run;
use super::world::World;
use crate::adversary::false_snapshots::StoppedLogs;
use crate::kit::rng::Rng;

/// Combined with the seed of a run to get an independent random sequence.
const LOST: u64 = 0x1057;

impl Run {
    /// Makes the operator lose its directory before any replica has begun the next configuration, or after some have. Returns
    /// what all replicas are to begin with in the end, and which ones have begun.
    pub(super) fn lose_work(
        &mut self,
        (holders, logs): (&[ReplicaId], &StoppedLogs),
        next: NextConfiguration,
        rng: &mut Rng,
    ) -> Result<(NextConfiguration, BTreeSet<ReplicaId>), String> {
        let mut chance = Rng::new(self.swarm.setup.seed ^ LOST);
        let mut first: Vec<_> = next.holders().collect();
        chance.shuffle(&mut first);
        let most = if chance.chance(400) { 0 } else { first.len() };
        first.truncate(chance.index(most + 1));
        let first: BTreeSet<_> = first.into_iter().collect();
        let ended = Arc::clone(&self.world.configuration);
        let ending = digest_of(&ended);
        self.world.retire();
        if !first.is_empty() {
            self.world.enter(&next);
            for id in &first {
                self.world.begin_late(*id, &next)?;
            }
            self.add_clients(&logs.correct, rng);
            self.run(chance.below(SPREAD_US), |_| false);
        }
        let status = |id| self.world.status_of(ending, first.contains(&id));
        // Replicas whose predecessors were faulty may have begun too.
        let asked: BTreeSet<_> = holders.iter().chain(&first).copied().collect();
        let asked = asked
            .into_iter()
            .map(|id| check_status(ending, RECONFIGURATION_ID, &status(id)));
        match asked.collect::<Result<Vec<()>, WrongStatus>>() {
            Err(_) => {
                self.world.observer.coverage.mark("second merge refused");
                Ok((next, first))
            }
            Ok(_) => {
                let again = {
                    let world = &mut self.world;
                    let now = std::mem::replace(&mut world.configuration, ended);
                    let again = world.merge_snapshots(holders, logs, rng);
                    world.configuration = now;
                    again?
                };
                if !first.is_empty() && again.digest() != next.digest() {
                    return Err("two initial states of one configuration".to_owned());
                }
                self.world.observer.coverage.mark("merged again");
                Ok((again, first))
            }
        }
    }

    /// Starts the other replicas, at random times.
    pub(super) fn begin_rest(&mut self, next: &NextConfiguration, begun: &BTreeSet<ReplicaId>) {
        let mut chance = Rng::new(!self.swarm.setup.seed ^ LOST);
        for id in self.world.configuration.replicas() {
            if begun.contains(&id) {
                continue;
            }
            let next = next.clone();
            self.world.after(chance.below(SPREAD_US), move |world| {
                if let Err(why) = world.begin_late(id, &next) {
                    world.violation(format!("reconfiguration: {why}"));
                }
            });
        }
    }
}

impl World {
    /// Ends all replicas for good. Restarts that were planned have no effect on them.
    fn retire(&mut self) {
        let ids: Vec<_> = self.replicas.keys().copied().collect();
        for id in ids {
            self.crash_replica(id);
            if let Some(node) = self.replicas.get_mut(&id) {
                node.log_check = None;
            }
        }
    }

    /// Returns what a correct replica tells an operator about its configuration.
    fn status_of(&self, ending: Digest, has_begun: bool) -> ConfigurationStatus {
        match has_begun {
            true => ConfigurationStatus {
                configuration: digest_of(&self.configuration),
                number: self.configuration.number(),
                stopped: None,
            },
            false => ConfigurationStatus {
                configuration: ending,
                number: self.configuration.number(),
                stopped: Some(RECONFIGURATION_ID),
            },
        }
    }

    /// Starts a replica in the next configuration, and connects it to the others.
    fn begin_late(&mut self, id: ReplicaId, next: &NextConfiguration) -> Result<(), String> {
        self.begin_at(id, next.log_of(id))?;
        self.dial_all_of(id);
        Ok(())
    }
}

/// Returns the hash of a configuration.
fn digest_of(configuration: &Configuration) -> Digest {
    configuration.signing_context().configuration
}
