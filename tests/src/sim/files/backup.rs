//! Backups and restores with files. A backup has each acknowledged file, although clients
//! remove files meanwhile. It lacks only those that the run has destroyed.

use std::collections::BTreeMap;
use std::sync::Arc;

use bts_core::configuration::{Configuration, Genesis};
use bts_core::file::{Block, Chain, FileRef, FileReply, FileRequest};
use bts_core::ids::{Lsn, ReplicaId, VersionId};
use bts_core::reconfiguration::{SavedState, Selection, restore};
use bts_core::replicator::Input;
use bts_core::time::Span;
use bts_test_signing::archives::MemoryFiles;

use super::ledger::{Kept, Ledger};
use super::plan::{Plan, WRITERS};
use super::stage::{Asker, RETRY_US, Stage};
use super::writers::{self, Content, next_block};
use crate::adversary::scripted_replica::ScriptedReplica;
use crate::sim::environment::file_disk::FileDisk;
use crate::sim::process::file_hosts::FileSetup;
use crate::sim::setup::Setup;
use crate::sim::world::World;

/// The time from which restored generations count the minutes, in milliseconds since 1970.
const EPOCH_MS: u64 = 1_767_225_600_000;
const MINUTE_MS: u64 = 60_000;

/// A complete backup.
#[derive(Debug)]
pub(super) struct Saved {
    configuration: Arc<Configuration>,
    archive: MemoryFiles,
    /// The blocks of each file. Those of a lost one are `None`.
    files: BTreeMap<FileRef, Option<Vec<Block>>>,
    /// The anchors that the backup must have.
    kept: BTreeMap<VersionId, Kept>,
}

/// A backup for the simulation of the library. It has copies of the disks instead of pinned files.
#[derive(Debug)]
pub(crate) struct Backup {
    configuration: Arc<Configuration>,
    archive: MemoryFiles,
    disks: BTreeMap<ReplicaId, FileDisk>,
}

/// Makes a backup, during which no replica crashes.
pub(super) async fn save(stage: &Stage) -> Saved {
    stage.ledger().spares_replicas = true;
    stage.await_all_replicas().await;
    let mut kept = stage.ledger().kept.clone();
    let (asker, configuration, archive) = begin(stage).await;
    kept.retain(|entry, _| stage.ledger().kept.contains_key(entry));
    let state = SavedState::read(&configuration, &archive).expect("a merged state");
    let stored = state.stored_files();
    if let Some(Kept { name, .. }) = kept.values().find(|kept| !stored.contains_key(&kept.file)) {
        stage.violate(format!("the backup has no anchor of the file {name}"));
    }
    let mut rng = stage.rng();
    if let Some((entry, kept)) = kept.first_key_value().filter(|_| rng.chance(400))
        && let Some(author) = WRITERS
            .into_iter()
            .find(|client| stage.key_of(*client) == kept.file.author)
    {
        stage.mark("file removed during a backup");
        writers::remove(stage, author, entry).await;
        stage.sleep(500_000).await;
    }
    stage.ledger().awaited = "a backup copies its files";
    let mut files = BTreeMap::new();
    for file in stored.into_keys() {
        let blocks = copy(stage, asker, &file).await;
        files.insert(file, blocks);
    }
    release(stage, asker);
    stage.ledger().spares_replicas = false;
    stage.mark("backup with files");
    Saved {
        configuration,
        archive,
        files,
        kept,
    }
}

/// Checks that a backup that has begun, and one that is about to, keep no file that was written
/// later.
pub(super) async fn check_deletion_beside_pins(stage: &Stage) {
    let mut rng = stage.rng();
    if !rng.chance(200) {
        return;
    }
    stage.mark("deletion beside pins");
    stage.await_all_replicas().await;
    let (running, ..) = begin(stage).await;
    let next = pin(stage).await;
    let content = Content::draw(&mut rng);
    if let Some(upload) = writers::store(stage, WRITERS[0], content).await {
        writers::remove(stage, WRITERS[0], &upload.version.0).await;
        let name = upload.file().name();
        let is_deleted = |world: &World| {
            let members = world.honest_members();
            members
                .iter()
                .all(|id| !world.disk_of(*id).has_bytes_of(&name))
        };
        stage
            .until("a file is deleted beside backups", is_deleted)
            .await;
    }
    release(stage, running);
    release(stage, next);
}

/// Pins the files, ends the generation, and merges the snapshots. Returns the connection of the
/// pins, and the saved state.
async fn begin(stage: &Stage) -> (Asker, Arc<Configuration>, MemoryFiles) {
    let asker = pin(stage).await;
    let ending = stage.configuration();
    stage.world().ask_for_backup();
    let replicas = ending.size().replicas();
    let is_saved = |world: &World| {
        let backup = world.changes.backup.as_ref();
        backup.is_some_and(|backup| backup.snapshots.len() == replicas)
    };
    stage.until("all replicas save a snapshot", is_saved).await;
    let mut rng = stage.rng();
    let mut world = stage.world();
    let backup = world.changes.backup.take().expect("it is saved");
    let genesis = world.merge_backup(&backup, &mut rng);
    let genesis = genesis.expect("the snapshots of all replicas suffice");
    let saved = Arc::new(backup.next.after_checkpoint(Some(genesis)));
    (asker, saved, backup.files)
}

/// Lets `n-f` replicas agree to pin their files when the generation ends.
async fn pin(stage: &Stage) -> Asker {
    stage.ledger().awaited = "replicas pin their files";
    let asker = stage.connect_as_operator();
    let configuration = stage.configuration();
    let request = FileRequest::Pin(configuration.generation().number);
    loop {
        let replies = stage.ask_all(asker, &configuration, &request).await;
        let done = replies.values().filter(|reply| **reply == FileReply::Done);
        if done.count() >= configuration.size().all_but_f() {
            return asker;
        }
        stage.sleep(RETRY_US).await;
    }
}

fn release(stage: &Stage, (connection, _): Asker) {
    let mut world = stage.world();
    for id in world.members(&world.configuration) {
        world.tell_replicator(id, Input::Closed(connection));
    }
}

/// Returns the blocks of a file, or `None` if the backup has to do without it.
async fn copy(stage: &Stage, asker: Asker, file: &FileRef) -> Option<Vec<Block>> {
    let configuration = stage.configuration();
    let name = file.name();
    let mut chain = Chain::new(file.root);
    let mut blocks = Vec::new();
    while !chain.is_complete() {
        let lacking = match next_block(stage, asker, &configuration, file, &mut chain).await {
            Ok(block) => {
                blocks.push(block);
                continue;
            }
            Err(lacking) => lacking,
        };
        let is_destroyed = stage.ledger().destroyed.contains(&name);
        if lacking.is_lost(&configuration) {
            if !is_destroyed {
                stage.violate(format!("a backup calls the file {name} lost"));
            }
            stage.mark("backup without a lost file");
            return None;
        }
        // If the anchor of a lost file is removed meanwhile, the real backup fails, and the next
        // one succeeds.
        if is_destroyed && !stage.ledger().kept.values().any(|kept| kept.name == name) {
            return None;
        }
        stage.sleep(RETRY_US).await;
    }
    Some(blocks)
}

impl Saved {
    /// Starts a cluster from the backup, with the replicas of the plan. The ledger has the files
    /// that it must keep.
    pub(super) fn restore(self, plan: &Plan) -> (World, Ledger) {
        let mut ledger = Ledger::default();
        let setup = plan.setup();
        let now = time_of_restore(&self.configuration);
        let lost = self.files.iter().filter(|(_, blocks)| blocks.is_none());
        let omitted: Vec<_> = lost.map(|(file, _)| Selection::File(file.name())).collect();
        let archive = MemoryFiles::default();
        let genesis = restore(&self.configuration, now, &omitted, &self.archive, &archive);
        let genesis = genesis.expect("a complete backup");
        let first = Arc::new(setup.configuration().after_checkpoint(Some(genesis)));
        let mut world = World::starting_in(first, setup);
        let members = plan.size.0;
        (members..members + plan.spares).for_each(|number| world.add_spare(number));
        let disk = FileDisk::default();
        for (file, blocks) in self.files {
            ledger.certified.insert(file.name());
            blocks
                .into_iter()
                .for_each(|blocks| disk.insert(file.name(), blocks));
        }
        for id in (0..members).map(ReplicaId) {
            world.add_restored_replica(id, &archive);
        }
        // Only one replica, which is correct, gets the files from the operator.
        world.add_replicators(plan.files, [(ReplicaId(members - 1), disk.clone())].into());
        ledger.kept = self.kept;
        ledger.kept.retain(|_, kept| disk.holds(&kept.name));
        ledger.kept.values_mut().for_each(|kept| kept.since_us = 0);
        ledger.coverage.insert("cluster restored");
        (world, ledger)
    }
}

impl Backup {
    /// Starts a cluster from the backup. Returns it with its genesis.
    pub(crate) fn restore(&self, setup: Setup, files: FileSetup) -> (World, Genesis) {
        let (now, archive) = (time_of_restore(&self.configuration), MemoryFiles::default());
        let genesis = restore(&self.configuration, now, &[], &self.archive, &archive);
        let genesis = genesis.expect("a complete backup");
        let first = Arc::new(setup.configuration().after_checkpoint(Some(genesis)));
        let mut world = World::starting_in(first, setup);
        for id in self.disks.keys() {
            world.add_restored_replica(*id, &archive);
        }
        world.add_replicators(files, self.disks.clone());
        (world, genesis)
    }
}

fn time_of_restore(saved: &Configuration) -> Span {
    Span::from_millis(EPOCH_MS + (saved.generation().number + 10) * MINUTE_MS)
}

impl World {
    /// Lets the replicas end their generation, and save their snapshots.
    pub(crate) fn ask_for_backup(&mut self) {
        let ending = Arc::clone(&self.configuration);
        self.changes.check.hard.insert(ending.generation().number);
        self.changes.backup = None;
        self.keep_asking_for_backup(ending.id());
    }

    /// Returns the backup once all replicas have saved their snapshots.
    pub(crate) fn complete_backup(&mut self) -> Option<Backup> {
        let replicas = self.configuration.size().replicas();
        let saved = &mut self.changes.backup;
        let saved = saved.take_if(|saved| saved.snapshots.len() == replicas)?;
        let mut rng = self.rng.fork();
        let genesis = self.merge_backup(&saved, &mut rng);
        let genesis = genesis.expect("the snapshots of all replicas suffice");
        let with_disk = |id: &ReplicaId| (*id, self.disk_of(*id).clone());
        Some(Backup {
            configuration: Arc::new(saved.next.after_checkpoint(Some(genesis))),
            disks: saved.snapshots.keys().map(with_disk).collect(),
            archive: saved.files,
        })
    }

    /// Adds a correct replica that is about to start with the initial state in this archive.
    fn add_restored_replica(&mut self, id: ReplicaId, archive: &MemoryFiles) {
        self.add_replica_machine(id.0, Box::new(ScriptedReplica::mute().0), true);
        let records = archive.initial_records(&self.configuration);
        let records: Vec<_> = (1..).map(Lsn).zip(records).collect();
        if let Err(why) = self.contents.inherit(&records) {
            self.violation(format!("{id} {why}"));
        }
        self.observer.inherit(self.moment, id, &records);
        self.observer.on_records(self.moment, id, &records);
        let node = self.node(id);
        node.disk.append(records);
        node.host.archives.0.replace(archive.0.borrow().clone());
        node.alive = false;
        self.after(0, move |world| world.restart_replica(id));
    }
}
