//! Plans the faults of a run.

use bts_core::ids::ReplicaId;
use bts_core::reconfiguration::FileName;
use bts_core::replica::{DiskState, Input};

use super::fault_parameters::ReplicaFault;
use super::params::RunParams;
use crate::kit::constants::RESTART_US;
use crate::kit::node::Node;
use crate::kit::rng::Rng;
use crate::sim::environment::disk::Disk;
use crate::sim::world::World;

/// Plans when replicas lose their disks, or restart with older copies.
pub(crate) fn plan_losses(params: &RunParams, world: &mut World) {
    for (number, fault) in &params.replica_faults {
        let id = ReplicaId(*number);
        let ReplicaFault::LosesDisk(loss) = *fault else {
            continue;
        };
        let lose = move |world: &mut World, copy: Option<Disk>| {
            // A replica that has files of a change does not lose its disk.
            let mut names = world.node(id).host.files.keys();
            if names.all(|name| *name == FileName::Configuration) {
                world.lose_log(id, copy, RESTART_US + loss.away_us);
            }
        };
        match loss.copied_before_us {
            None => world.after(loss.at_us, move |world| lose(world, None)),
            Some(before_us) => {
                let copied_us = loss.at_us.saturating_sub(before_us);
                world.after(copied_us, move |world| {
                    let copy = world.copy_of_disk(id);
                    world.after(loss.at_us - copied_us, move |world| lose(world, copy));
                });
            }
        }
    }
}

/// Plans the other faults of a fault stage without phases, or of a change of the configuration.
pub(crate) fn plan_faults(params: &RunParams, rng: &mut Rng, world: &mut World) {
    for (number, fault) in params.replica_faults.clone() {
        if let ReplicaFault::Crash(at_us) = fault {
            world.after(at_us, move |world| world.crash_replica(ReplicaId(number)));
        }
    }
    let count = |rate: u64| (rate * params.faults_us).div_ceil(1_000_000);
    for _ in 0..count(params.rates.resets) {
        let mut rng = rng.fork();
        world.after(rng.below(params.faults_us), move |world| {
            if let Some(link) = rng.pick(&world.network.links()) {
                world.reset(*link);
            }
        });
    }
    for _ in 0..count(params.rates.cuts) {
        plan_cut(params, rng, world);
    }
    for _ in 0..count(params.rates.pauses) {
        let mut rng = rng.fork();
        world.after(rng.below(params.faults_us), move |world| {
            if let Some(node) = rng.pick(&world.nodes()) {
                world.pause(*node, rng.below(200_000));
            }
        });
    }
    for _ in 0..count(params.rates.restarts) {
        plan_restart(params, rng, world);
    }
    for _ in 0..count(params.rates.full_disks) {
        plan_full_disk(params, rng, world);
    }
    for _ in 0..count(params.rates.failed_writes) {
        let (ids, span_us) = (params.all_or_one(300, rng), rng.below(1_500_000));
        world.after(rng.below(params.faults_us), move |world| {
            ids.iter().for_each(|id| world.fail_writes(*id, span_us));
        });
    }
    for _ in 0..count(params.rates.crashes).min(params.clients as u64) {
        let client = rng.index(params.clients);
        world.after(rng.below(params.faults_us), move |world| {
            if world.is_alive(Node::Client(client)) {
                world.crash_client(client);
            }
        });
    }
}

/// Plans that the disk of one correct replica, or of all, is full for a while: completely, or
/// except for the headroom. Records that were logged before still reach the disk.
fn plan_full_disk(params: &RunParams, rng: &mut Rng, world: &mut World) {
    let mut rng = rng.fork();
    let ids = params.all_or_one(300, &mut rng);
    let (mark, disk) = if rng.chance(700) {
        ("only the headroom left", DiskState::Low("full".into()))
    } else {
        ("full disk", DiskState::Full("full".into()))
    };
    world.after(rng.below(params.faults_us), move |world| {
        let tell = |world: &mut World, ids: &[ReplicaId], disk: &DiskState| {
            for id in ids {
                world.drive_replica(*id, Input::Disk(disk.clone()));
            }
        };
        world.observer.coverage.mark(mark);
        tell(world, &ids, &disk);
        world.after(rng.below(300_000), move |world| {
            tell(world, &ids, &DiskState::Normal);
        });
    });
}

/// Plans that one correct replica, or all at once, restart.
fn plan_restart(params: &RunParams, rng: &mut Rng, world: &mut World) {
    let mut rng = rng.fork();
    let ids = params.all_or_one(200, &mut rng);
    let at_a_write = rng.chance(500);
    world.after(rng.below(params.faults_us), move |world| {
        for id in ids {
            let away_us = RESTART_US + rng.below(300_000);
            if at_a_write {
                world.crash_at_next_write(id, away_us)
            } else {
                world.crash_for(id, away_us)
            }
        }
    });
}

/// Plans a cut: of one direction between two nodes, of both directions, or of one node from all
/// others.
fn plan_cut(params: &RunParams, rng: &mut Rng, world: &mut World) {
    let mut rng = rng.fork();
    let at_us = rng.below(params.faults_us);
    world.after(at_us, move |world| {
        let nodes = world.nodes();
        let (Some(&one), Some(&other)) = (rng.pick(&nodes), rng.pick(&nodes)) else {
            return;
        };
        let mut cuts = match rng.below(3) {
            0 => vec![(one, other)],
            1 => vec![(one, other), (other, one)],
            _ => nodes
                .iter()
                .flat_map(|node| [(one, *node), (*node, one)])
                .collect(),
        };
        cuts.retain(|(from, to)| from != to);
        cuts.iter()
            .for_each(|(from, to)| world.cut_one_way(*from, *to));
        world.after(rng.below(500_000), move |world| {
            if !world.is_healing() {
                cuts.iter()
                    .for_each(|(from, to)| world.heal_one_way(*from, *to));
            }
        });
    });
}
