//! An operator who starts replicas with missing, swapped and old directories, and then does what
//! the commands advise.

use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::client::Outcome;
use bts_core::ids::{DiskId, ReplicaId};
use bts_core::reconfiguration::{Abstention, ChangeReply, Input, Preparation, StartError};

use super::rescue;
use super::site::Site;
use crate::sim::cluster::{out, read, template, tuple};
use crate::sim::process::host::LogOrigin;

/// More records than a log gets before the accident.
const OUTGROWING_WRITES: usize = 60;

/// What a replica finds after the power failure, instead of its own directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mishap {
    Unmounted,
    /// A copy of the next replica's directory.
    Swapped,
    /// The copy of this morning.
    OldCopy(usize),
    /// The operator founds the cluster a second time.
    FoundedAgain,
}

/// Restarts the cluster after a power failure, or restores it.
pub(super) fn recover(site: &mut Site) -> Result<(), String> {
    site.world().has_too_many_faults = true;
    for id in site.ids.clone() {
        site.world().crash_replica(id);
    }
    site.cluster.run_ms(100);
    if site.rng.chance(150) {
        return restore_over_data(site);
    }
    let mut intact = site.ids.clone();
    site.rng.shuffle(&mut intact);
    let victims = intact
        .split_off(1 + site.rng.index(site.ids.len() - 1) * usize::from(site.rng.chance(600)));
    let usual = draw_mishap(site);
    let mut rolled_back = 0;
    for id in &victims {
        let mishap = if site.rng.chance(800) {
            usual
        } else {
            draw_mishap(site)
        };
        rolled_back += usize::from(matches!(mishap, Mishap::OldCopy(_) | Mishap::FoundedAgain));
        start_after(site, *id, mishap)?;
    }
    let late = intact.pop_if(|_| site.rng.chance(400));
    intact.into_iter().try_for_each(|id| site.start(id))?;
    site.wait();
    let faults = site.configuration().size().faults();
    if rolled_back <= faults {
        check_answer(site)?;
    }
    check_losses_shown(site)?;
    if late.is_some() && rolled_back > faults {
        outgrow(site)?;
    }
    // The operator has also lost what the client remembered, and so can talk to replicas that have
    // gone back in time.
    site.configurations.truncate(1);
    site.transitions.clear();
    while site.follow() {}
    let checkpoints = site.rng.sometimes(400, 1, 2);
    if checkpoints > 0 && (0..checkpoints).all(|_| site.checkpoint()) {
        site.mark("checkpoints after the accident");
    }
    for _ in 0..site.rng.between(1, 3) {
        repair(site);
    }
    if let Some(id) = late {
        start_late(site, id)?;
        relay_transitions(site, id);
        site.wait();
        let has_old_file = !site.cluster.world.cluster_files.contains_key(&id);
        if has_old_file && site.copies_of(id).next().is_some() {
            return Err(format!("{id} does not notice the old copies of its peers"));
        }
        repair(site);
    }
    site.wait();
    check_dissents(site, &victims)?;
    check_copies(site)?;
    if victims.len() <= faults {
        check_all_repaired(site)?;
    }
    rescue::check_mounted(site)?;
    remount(site, victims[0])
}

fn draw_mishap(site: &mut Site) -> Mishap {
    let old = Mishap::OldCopy(site.rng.index(site.copies.len() - 1));
    site.rng.one_of([
        Mishap::Unmounted,
        Mishap::Unmounted,
        Mishap::Swapped,
        old,
        old,
        Mishap::FoundedAgain,
    ])
}

/// Starts a replica with a wrong directory. If it refuses, the operator finds the right disk, or
/// gives it up.
fn start_after(site: &mut Site, id: ReplicaId, mishap: Mishap) -> Result<(), String> {
    site.say(|| format!("{id}: {mishap:?}"));
    let index = usize::from(id.0);
    let wrong = match mishap {
        Mishap::Unmounted => site.empty_dir(LogOrigin::Missing),
        Mishap::Swapped => site.copies[site.copies.len() - 1][(index + 1) % site.ids.len()].clone(),
        Mishap::OldCopy(day) => site.copies[day][index].clone(),
        Mishap::FoundedAgain => site.empty_dir(LogOrigin::Prepared(Preparation::FirstStart)),
    };
    let right = site.world().mount(id, wrong);
    let first = Arc::clone(&site.world().first);
    match (site.world().start_with(id, &first), mishap) {
        (Ok(()), Mishap::Swapped) => {
            return Err(format!("{id} starts with the data of another replica"));
        }
        (Ok(()), _) => return Ok(()),
        (Err(StartError::NoData), Mishap::Unmounted)
        | (Err(StartError::OtherReplica(_)), Mishap::Swapped) => {}
        (Err(why), _) => return Err(format!("after {mishap:?}, {id} says: {why}")),
    }
    let next = if site.rng.chance(200) {
        right
    } else {
        site.mark("disk prepared for a repair");
        let disk = DiskId(site.rng.number());
        site.empty_dir(LogOrigin::Prepared(Preparation::Repair(disk)))
    };
    site.world().mount(id, next);
    site.start(id)
}

/// Lets a client write so much that old copies of logs become longer than the lost ones.
fn outgrow(site: &mut Site) -> Result<(), String> {
    let client = site.cluster.client();
    let writes: Vec<_> = (0..OUTGROWING_WRITES)
        .map(|_| site.cluster.start(client, out(tuple("later 1"))))
        .collect();
    site.wait();
    site.cluster.crash_client(client);
    if writes
        .iter()
        .any(|write| site.world().outcome(*write).is_none())
    {
        return Ok(());
    }
    site.mark("old copies outgrow the lost logs");
    if site.rng.chance(500) {
        site.mark("old copies forget their runs");
        let mut running = site.ids.clone();
        running.retain(|id| site.cluster.world.replicas[id].alive);
        let client = site.cluster.client();
        site.crash_loop(&running, client)?;
        site.cluster.crash_client(client);
    }
    Ok(())
}

/// Starts an intact replica after the others have moved on, perhaps with their cluster file.
fn start_late(site: &mut Site, id: ReplicaId) -> Result<(), String> {
    if site.rng.chance(400) {
        site.give_cluster_file(id);
        if site.start(id).is_ok() {
            site.mark("late replica gets the current cluster file");
            return Ok(());
        }
        site.world().cluster_files.remove(&id);
    }
    site.start(id)
}

/// Repairs all replicas, and overrules each dissent.
fn repair(site: &mut Site) {
    while site.follow() {}
    let disks = abstentions(site)
        .into_iter()
        .filter_map(|(_, abstention)| match abstention {
            Abstention::AwaitsRepair(disk) => Some(disk),
            Abstention::Dissents(_) => None,
        });
    site.change(site.configuration().policy().clone(), disks.collect());
}

/// Lets a malicious peer show a replica that returns the newest transitions first.
fn relay_transitions(site: &mut Site, to: ReplicaId) {
    let from = site.world().info_of(ReplicaId(u16::from(to.0 == 0))).key;
    for transition in site.transitions.clone().into_iter().rev() {
        site.world().deliver_to_host(
            to,
            0,
            Input::Reply(from, ChangeReply::Ended(Box::new(transition))),
        );
    }
}

/// Gives a victim its right disk again. It must keep all tuples, or get them from its peers.
fn remount(site: &mut Site, id: ReplicaId) -> Result<(), String> {
    let right = site.copies[site.copies.len() - 1][usize::from(id.0)].clone();
    site.world().mount(id, right);
    site.cluster.run_ms(100);
    site.start(id)?;
    site.wait();
    let is_whole = site.saved_by(id).len() == site.kept.len();
    is_whole
        .then_some(())
        .ok_or_else(|| format!("{id} erases its right disk"))
}

/// Restores an old backup, but leaves the newer data where it is.
fn restore_over_data(site: &mut Site) -> Result<(), String> {
    let mut dir = site.empty_dir(LogOrigin::Prepared(Preparation::Restoring));
    let restored = rescue::restore_first_day(site, &dir.archives)?;
    let number = restored.number();
    dir.origin = LogOrigin::Prepared(Preparation::Restored { number });
    site.world().mount(ReplicaId(0), dir);
    for id in site.ids.clone() {
        match site.world().start_with(id, &restored) {
            Ok(()) if id.0 == 0 => {}
            Ok(()) => return Err(format!("{id} starts with the data from before a restore")),
            Err(StartError::OtherClusterFile) if id.0 > 0 => {
                site.mark("restored cluster file refused")
            }
            Err(why) => return Err(format!("after a restore, {id} says: {why}")),
        }
    }
    site.wait();
    check_copies(site)
}

/// Checks that a client finds a tuple of the last day, or gets no answer.
fn check_answer(site: &mut Site) -> Result<(), String> {
    let client = site.cluster.client();
    let handle = site.cluster.start(client, read(template("last *"), false));
    site.cluster.run_ms(500);
    site.cluster.crash_client(client);
    match site.world().outcome(handle) {
        None | Some(Outcome::Found(_)) => Ok(()),
        Some(wrong) => Err(format!(
            "replicas without the data answer a read with {wrong:?}"
        )),
    }
}

/// Checks that intact replicas accuse only victims of the accident, and that a restart does not
/// change their minds.
fn check_dissents(site: &mut Site, victims: &[ReplicaId]) -> Result<(), String> {
    let keys: Vec<_> = victims
        .iter()
        .map(|id| site.world().info_of(*id).key)
        .collect();
    for (id, abstention) in abstentions(site) {
        let Abstention::Dissents(dissent) = &abstention else {
            continue;
        };
        site.mark("replica dissents");
        let is_true = dissent.accused.iter().all(|key| keys.contains(key));
        if victims.len() <= site.configuration().size().faults()
            || !(is_true || victims.contains(&id))
        {
            return Err(format!("{id} dissents without a reason"));
        }
        if !victims.contains(&id) {
            rescue::check_alone(site, id)?;
        }
        site.world().crash_replica(id);
        site.start(id)?;
        if !abstentions(site).contains(&(id, abstention)) {
            return Err(format!("{id} forgets its dissent"));
        }
    }
    Ok(())
}

/// Checks that no replica goes on in silence while it rejects the logs of more than `f` peers.
fn check_losses_shown(site: &Site) -> Result<(), String> {
    let faults = site.configuration().size().faults();
    let knows = |id: &&ReplicaId| {
        site.cluster
            .world
            .wal_view(**id)
            .is_some_and(|view| view.lost.len() > faults)
    };
    site.ids.iter().find(knows).map_or(Ok(()), |id| {
        Err(format!("{id} hides that its peers have lost their logs"))
    })
}

/// At least one replica has come through the accident with all tuples.
fn check_copies(site: &Site) -> Result<(), String> {
    let held: BTreeSet<_> = site.ids.iter().flat_map(|id| site.saved_by(*id)).collect();
    let lost = site.kept.keys().find(|id| !held.contains(id));
    lost.map_or(Ok(()), |id| {
        Err(format!("the last copy of {id} is deleted"))
    })
}

fn check_all_repaired(site: &mut Site) -> Result<(), String> {
    site.mark("all replicas repaired");
    let lacking = site
        .ids
        .iter()
        .find(|id| site.held_by(**id).len() < site.kept.len());
    lacking.map_or(Ok(()), |id| {
        Err(format!("the advice has not repaired {id}"))
    })
}

fn abstentions(site: &Site) -> Vec<(ReplicaId, Abstention)> {
    let running = site
        .cluster
        .world
        .replicas
        .iter()
        .filter(|(_, node)| node.alive);
    running
        .filter_map(|(id, node)| Some((*id, node.host.reconfigurer.abstention()?)))
        .collect()
}
