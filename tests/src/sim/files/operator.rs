//! The procedures of `docs/running.md` and `docs/recovering.md`. The operator goes on as soon as `bts cluster` would print
//! `done`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bts_core::file::{FileReply, FileReport, FileRequest, lost_files};
use bts_core::hash::Digest;
use bts_core::ids::{DiskId, Incarnation, PublicKey, ReplicaId};
use bts_core::reconfiguration::{ConfigurationChange, CopyProgress, Preparation, Selection};

use super::backup::{self, Saved};
use super::ledger::Kept;
use super::plan::Procedure;
use super::stage::{RETRY_US, Stage};
use crate::kit::constants::RESTART_US;
use crate::kit::rng::Rng;
use crate::sim::environment::file_disk::FileDisk;
use crate::sim::process::data_dirs::DataDir;
use crate::sim::process::host::LogOrigin;
use crate::sim::world::World;

/// The key numbers of the operators that approve the changes.
const APPROVERS: [u16; 2] = [0, 1];

/// Follows the procedures up to the first restore, and returns its backup.
pub(super) async fn follow_plan(stage: &Stage) -> Option<Saved> {
    let mut rng = stage.rng();
    if stage.configuration().genesis().is_some() {
        await_readiness(stage).await;
    }
    let procedures = &stage.plan.procedures;
    for (index, procedure) in procedures.iter().enumerate() {
        stage.say(|| format!("PROCEDURE {procedure:?}"));
        match procedure {
            Procedure::Wait(seconds) => stage.sleep(seconds * 1_000_000).await,
            Procedure::Repair => repair(stage, &mut rng).await,
            Procedure::Replace => replace(stage, &mut rng).await,
            Procedure::Upgrade => upgrade(stage).await,
            Procedure::Checkpoint => make_checkpoint(stage).await,
            Procedure::Damage => damage(stage, &mut rng).await,
            Procedure::LoseFile => {
                let lost = lose_file(stage, &mut rng).await;
                let is_restored = procedures.get(index + 1) == Some(&Procedure::Restore);
                if let Some(name) = lost.filter(|_| !is_restored) {
                    drop_lost_file(stage, name).await;
                }
            }
            Procedure::Backup => drop(backup::save(stage).await),
            Procedure::Restore => return Some(backup::save(stage).await),
        }
    }
    None
}

/// Waits until `bts cluster status --ready` succeeds.
pub(super) async fn await_readiness(stage: &Stage) {
    let all_are_ready = |world: &World| world.honest_members().iter().all(|id| world.is_ready(*id));
    stage.poll("all replicas are ready", all_are_ready).await;
}

/// Waits until each correct replica is ready, and holds all files.
pub(super) async fn await_all_copies(stage: &Stage) {
    let has_all = |world: &World, id: ReplicaId| {
        let disk = world.disk_of(id);
        world.is_ready(id) && stage.ledger().needed().all(|kept| disk.holds(&kept.name))
    };
    let all_have_all = |world: &World| world.honest_members().iter().all(|id| has_all(world, *id));
    stage
        .poll("each replica gets all files", all_have_all)
        .await;
}

async fn repair(stage: &Stage, rng: &mut Rng) {
    stage.await_all_replicas().await;
    let members = stage.world().honest_members();
    // An operator who suspects the disks takes one after another.
    let turn = stage.configuration().number() as usize + usize::from(rng.chance(200));
    let victim = members[turn % members.len()];
    stage.say(|| format!("the disk of {victim} is erased"));
    let disk = stage.world().erase_disk(victim, rng);
    stage.check();
    stage.sleep(RESTART_US + rng.below(300_000)).await;
    stage.world().restart_replica(victim);
    stage.sleep(rng.below(1_000_000)).await;
    let mut change = stage.world().change_to(None);
    change.repairs.push(disk);
    apply(stage, &change).await;
    stage.mark("disk repaired");
}

async fn replace(stage: &Stage, rng: &mut Rng) {
    let ending = stage.configuration();
    let old = stage.world().members(&ending);
    let mut spares: Vec<_> = stage.world().replicas.keys().copied().collect();
    spares.retain(|id| !old.contains(id) && !stage.ledger().retired.contains(id));
    let mut new = old.clone();
    rng.shuffle(&mut new);
    spares.truncate(1 + rng.index(spares.len()));
    let removed = match rng.below(4) {
        0 => 0,
        1 if old.len() > 4 => spares.len() + 1,
        _ => spares.len(),
    };
    new.truncate(old.len().saturating_sub(removed));
    new.extend(spares);
    new.sort();
    let is_liar = |id: &&ReplicaId| stage.world().replicators().hosts[id].liar.is_some();
    if new == old || new.iter().filter(is_liar).count() > (new.len() - 1) / 3 {
        return;
    }
    stage.say(|| format!("the replicas become {new:?}"));
    let change = stage.world().change_to(Some(&new));
    apply(stage, &change).await;
    // A removed replica also supplies the transition and the initial state, for which the command
    // waits.
    stage.await_all_replicas().await;
    for id in old.into_iter().filter(|id| !new.contains(id)) {
        stage.ledger().retired.insert(id);
        stage.world().retire(id);
    }
    stage.check();
    stage.mark("replicas replaced");
}

async fn upgrade(stage: &Stage) {
    let members = stage.world().honest_members();
    for id in members {
        stage.world().crash_for(id, RESTART_US);
        await_readiness(stage).await;
    }
    stage.mark("replicas upgraded");
}

async fn make_checkpoint(stage: &Stage) {
    let ending = stage.configuration();
    stage.world().make_checkpoint();
    let has_ended = |world: &World| world.configuration.genesis() != ending.genesis();
    stage.until("the checkpoint ends", has_ended).await;
}

async fn damage(stage: &Stage, rng: &mut Rng) {
    let Some(kept) = pick_copied_file(stage, rng).await else {
        return;
    };
    let members = stage.world().honest_members();
    let victim = members[rng.index(members.len())];
    stage.say(|| format!("{victim} gets damage in {}", kept.name));
    stage.world().damage_file(victim, kept.name, rng);
    await_all_copies(stage).await;
    stage.mark("damage repaired");
}

/// Destroys all copies of a file, and returns its name when the replicas call it lost.
async fn lose_file(stage: &Stage, rng: &mut Rng) -> Option<Digest> {
    let Kept { name, .. } = pick_copied_file(stage, rng).await?;
    stage.say(|| format!("all copies of {name} are destroyed"));
    stage.ledger().destroyed.insert(name);
    let all: Vec<_> = stage.world().replicas.keys().copied().collect();
    for id in all {
        stage.world().remove_file(id, name);
    }
    stage.ledger().awaited = "the replicas call a destroyed file lost";
    let is_kept = || stage.ledger().kept.values().any(|kept| kept.name == name);
    while is_kept() && !lost_files(&stage.configuration(), &reports(stage).await).contains(&name) {
        stage.sleep(RETRY_US).await;
    }
    Some(name)
}

async fn drop_lost_file(stage: &Stage, name: Digest) {
    backup::save(stage).await;
    let mut change = stage.world().change_to(None);
    change.drops.push(Selection::File(name));
    apply(stage, &change).await;
    stage.ledger().kept.retain(|_, kept| kept.name != name);
    stage.mark("lost file dropped");
    await_all_copies(stage).await;
}

/// Waits until each replica has all files, and returns one of them.
async fn pick_copied_file(stage: &Stage, rng: &mut Rng) -> Option<Kept> {
    await_all_copies(stage).await;
    let needed: Vec<_> = stage.ledger().needed().cloned().collect();
    rng.pick(&needed).cloned()
}

/// Approves a change, and waits for it and for the files.
async fn apply(stage: &Stage, change: &ConfigurationChange) {
    let ending = stage.configuration();
    let generation = ending.generation().number;
    // Crashes may force the replicas to give up a stop.
    stage.world().changes.check.hard.insert(generation);
    let mut rng = stage.rng();
    let mut erased = stage.world().members(&ending);
    erased.retain(|id| stage.world().replicas[id].lost);
    let key_of = |id: &ReplicaId| stage.world().setup.replica_key(id.0).verifying_key();
    let repaired: Vec<_> = erased
        .iter()
        .map(|id| PublicKey(key_of(id).to_bytes()))
        .collect();
    stage
        .world()
        .plan_approvals(APPROVERS, change, &erased, &mut rng);
    let has_ended = |world: &World| world.configuration.number() > ending.number();
    stage.until("the change ends", has_ended).await;
    let next = stage.configuration();
    let Some(mut copies) = CopyProgress::after(&ending, Arc::clone(&next), &repaired) else {
        return;
    };
    stage.ledger().awaited = "the replicas copy their files";
    let asker = stage.connect_as_operator();
    loop {
        for (replica, reply) in stage.ask_all(asker, &next, &FileRequest::Report).await {
            copies.on_answer(replica, report_in(reply));
        }
        if copies.is_done() {
            return;
        }
        stage.sleep(RETRY_US).await;
    }
}

async fn reports(stage: &Stage) -> BTreeMap<PublicKey, FileReport> {
    let configuration = stage.configuration();
    let replies = stage.ask_all(
        stage.connect_as_operator(),
        &configuration,
        &FileRequest::Report,
    );
    let replies = replies.await.into_iter();
    let reports = replies.filter_map(|(replica, reply)| Some((replica, report_in(reply)?)));
    reports.collect()
}

fn report_in(reply: FileReply) -> Option<FileReport> {
    match reply {
        FileReply::Report(report) => Some(report),
        _ => None,
    }
}

impl World {
    /// Returns the change to these replicas, with as many faults as they tolerate. `None` changes
    /// nothing.
    fn change_to(&self, replicas: Option<&[ReplicaId]>) -> ConfigurationChange {
        let ending = &self.configuration;
        let members = self.members(ending);
        let replicas = replicas.unwrap_or(&members);
        let infos = replicas.iter().map(|id| self.info_of(*id)).collect();
        let faults = (replicas.len() - 1) / 3;
        ConfigurationChange::new(ending, infos, faults, ending.policy().clone())
    }

    /// Stops a replica, and gives it an empty disk for its repair, and the current cluster file.
    fn erase_disk(&mut self, id: ReplicaId, rng: &mut Rng) -> DiskId {
        let disk = DiskId(rng.number());
        let origin = LogOrigin::Prepared(Preparation::Repair(disk));
        self.mount(id, DataDir::empty(origin, Incarnation(0)));
        self.cluster_files
            .insert(id, Arc::clone(&self.configuration));
        self.node(id).lost = true;
        self.erase_files(id);
        disk
    }

    /// Turns a replica off for good.
    fn retire(&mut self, id: ReplicaId) {
        self.crash_replica(id);
        self.node(id).supervisor = None;
        self.erase_files(id);
    }

    fn erase_files(&mut self, id: ReplicaId) {
        let host = self.file_host(id);
        host.disk = FileDisk::default();
        host.unnoticed.clear();
    }

    fn damage_file(&mut self, id: ReplicaId, name: Digest, rng: &mut Rng) {
        if rng.chance(300) {
            return self.remove_file(id, name);
        }
        let host = self.file_host(id);
        host.disk.damage(&name, rng);
        host.unnoticed.insert(name);
    }

    fn remove_file(&mut self, id: ReplicaId, name: Digest) {
        let host = self.file_host(id);
        host.disk.remove(&name);
        host.unnoticed.insert(name);
    }
}
