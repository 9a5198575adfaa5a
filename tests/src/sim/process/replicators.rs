//! Drives the [`Replicator`] of each replica, as `bts-replica/src/files` does. Only a world that
//! calls [`World::add_replicators`] has files.
//!
//! Checks that a correct replica signs for a file only if the file and its anchor are durable
//!

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bts_core::file::{FileRef, FileReply, FileRequest, Root};
use bts_core::hash::Digest;
use bts_core::ids::{PublicKey, ReplicaId, VersionId};
use bts_core::replica::Event;
use bts_core::replicator::{Action, Connection, DiskOp, Input, Limits, Replicator};
use bts_core::time::Time;
use bts_test_signing::signer;

use super::file_hosts::{FileHost, FileSetup, Replicators, Waiting};
use crate::adversary::file_liar::FileLiar;
use crate::kit::rng::Rng;
use crate::sim::checks::change_check::entry_in;
use crate::sim::environment::file_disk::FileDisk;
use crate::sim::protocol::backups::take_in;
use crate::sim::world::World;

impl World {
    /// Gives each replica a replicator. Those that lack a disk here get an empty one.
    pub fn add_replicators(&mut self, setup: FileSetup, mut disks: BTreeMap<ReplicaId, FileDisk>) {
        let mut hosts = BTreeMap::new();
        for id in self.replicas.keys() {
            let disk = disks.remove(id).unwrap_or_default();
            let host = FileHost {
                replicator: self.new_replicator(*id, &disk, setup.limits),
                disk,
                liar: None,
                forwarding_liar: None,
                uploads: BTreeMap::new(),
                forwards: BTreeMap::new(),
                started: None,
                unnoticed: BTreeSet::new(),
                receives_until_us: 0,
                life: 0,
                waiting: BTreeMap::new(),
                tick_us: None,
            };
            hosts.insert(*id, host);
        }
        let ids: Vec<_> = hosts.keys().copied().collect();
        self.replicators = Some(Replicators {
            setup,
            hosts,
            configurations: [(self.first.number(), Arc::clone(&self.first))].into(),
            fetched: BTreeSet::new(),
            rng: Rng::new(self.setup.seed ^ 0xf11e),
            connections: 0,
            closed: BTreeSet::new(),
        });
        for id in ids {
            self.start_replicator(id);
            self.plan_audit(id);
        }
    }

    /// Lets a replica lie about files.
    pub fn add_file_liar(&mut self, id: ReplicaId, liar: FileLiar) {
        self.file_host(id).liar = Some(liar);
    }

    /// Returns a connection for files that nobody has used.
    pub fn new_connection(&mut self) -> Connection {
        let replicators = self.replicators_mut();
        replicators.connections += 1;
        Connection(replicators.connections)
    }

    /// Passes a request of the holder of a key to a replica at once.
    pub fn ask_about_files(
        &mut self,
        (connection, from): (Connection, PublicKey),
        to: ReplicaId,
        request: FileRequest,
        on_reply: impl FnOnce(&mut Self, Option<FileReply>) + Send + 'static,
    ) {
        if !self.replicas[&to].alive {
            return on_reply(self, None);
        }
        let host = &self.replicators().hosts[&to];
        let is_upload = matches!(
            request,
            FileRequest::Put { .. } | FileRequest::Forward { .. }
        );
        let forwarding_liar = host.forwarding_liar.filter(|_| is_upload);
        if let Some(liar) = host.liar.filter(|_| forwarding_liar.is_none()) {
            let latest = self.replicas[&to].host.reconfigurer.configuration();
            let signer = signer(latest, self.setup.replica_key(to.0));
            return on_reply(self, liar.reply(&signer, &request));
        }
        let upload = match &request {
            FileRequest::Put { anchor, root, .. } => Some((anchor.clone(), *root)),
            _ => None,
        };
        let may_obey = self.note_upload(to, connection, from, &request);
        let only_asks = matches!(request, FileRequest::Put { block: None, .. });
        let on_reply = move |world: &mut Self, mut reply: Option<FileReply>| {
            if !may_obey && matches!(reply, Some(FileReply::Has(_))) {
                world.violation(format!(
                    "{to} accepts a block that no connected writer has announced"
                ));
            }
            if let (Some(liar), Some(reply)) = (forwarding_liar, &mut reply)
                && only_asks
            {
                liar.misreport(reply);
            }
            if let (Some((anchor, root)), Some(FileReply::Stored(_))) = (upload, &reply) {
                world.check_signature(to, &anchor, root);
            }
            on_reply(world, reply);
        };
        self.ask_replicator(
            to,
            connection,
            Input::Request(connection, from, request),
            on_reply,
        );
    }

    /// Passes an input that the replicator answers on this connection.
    pub(crate) fn ask_replicator(
        &mut self,
        id: ReplicaId,
        connection: Connection,
        input: Input,
        on_reply: impl FnOnce(&mut Self, Option<FileReply>) + Send + 'static,
    ) {
        let waiting = &mut self.file_host(id).waiting;
        waiting.insert(connection, Waiting(Box::new(on_reply)));
        self.tell_replicator(id, input);
    }

    /// Passes an input to the replicator of a running process, and carries out its actions.
    pub(crate) fn tell_replicator(&mut self, id: ReplicaId, input: Input) {
        if self.replicators.is_none() || !self.replicas[&id].alive {
            return;
        }
        let now = Time::from_micros(self.now_us());
        let mut actions = Vec::new();
        self.file_host(id)
            .replicator
            .handle(now, input, &mut actions);
        for action in actions {
            match action {
                Action::Reply(connection, reply) => {
                    match self.file_host(id).waiting.remove(&connection) {
                        Some(Waiting(on_reply)) => on_reply(self, Some(reply)),
                        None => self.violation(format!("{id} replies unasked: {reply:?}")),
                    }
                }
                Action::Run(disk_op) => self.run_disk_op(id, disk_op),
                Action::Fetch(file, chain) => self.begin_fetch(id, file, chain),
                Action::Forward(forwarding, request) => self.forward_block(id, forwarding, request),
                Action::ReportDamage(name) => self.on_damage_reported(id, name),
            }
        }
        self.arm_replicator(id);
    }

    /// Passes all anchors to the replicator of a replica that begins to serve.
    pub(crate) fn start_replicator(&mut self, id: ReplicaId) {
        let node = &self.replicas[&id];
        let running = node.host.serves.as_ref().zip(node.machine.replica());
        if let Some((own, replica)) = running.filter(|_| self.replicators.is_some()) {
            let started = Input::started(own, replica);
            let (number, now_us) = (own.number(), self.now_us());
            let since = &mut self.file_host(id).started;
            since.take_if(|(earlier, _)| *earlier != number);
            since.get_or_insert((number, now_us));
            self.tell_replicator(id, started);
        }
    }

    /// Passes the anchors that these events concern to the replicator.
    pub(crate) fn show_anchors(&mut self, id: ReplicaId, events: &[Event]) {
        for event in events {
            if let Event::AnchorChanged(entry, timeliness) = event
                && let Some(replica) = self.running_replica(id)
            {
                self.tell_replicator(id, Input::Changed(replica.anchors_in(entry), *timeliness));
            }
        }
    }

    /// Passes the configuration of the process to its replicator.
    pub(crate) fn reconfigure_replicator(&mut self, id: ReplicaId) {
        let next = Arc::clone(self.replicas[&id].host.reconfigurer.configuration());
        if let Some(replicators) = &mut self.replicators {
            let known = &mut replicators.configurations;
            known.insert(next.number(), Arc::clone(&next));
            self.tell_replicator(id, Input::Reconfigured(next));
        }
    }

    /// Ends the disk operations, fetches and connections of a process that has crashed.
    pub(crate) fn crash_replicator(&mut self, id: ReplicaId) {
        let Some(Replicators { hosts, rng, .. }) = &mut self.replicators else {
            return;
        };
        let host = hosts.get_mut(&id).expect("each replica has a replicator");
        host.life += 1;
        host.tick_us = None;
        host.started = None;
        host.forwards.clear();
        host.disk.cut_power(rng);
        // The next process cannot know of damage that this one has found but has not yet marked on
        // the disk.
        host.unnoticed.extend(host.disk.damaged());
        for Waiting(on_reply) in std::mem::take(&mut host.waiting).into_values() {
            on_reply(self, None);
        }
    }

    pub(crate) fn restart_replicator(&mut self, id: ReplicaId) {
        if let Some(replicators) = &self.replicators {
            let replicator =
                self.new_replicator(id, &replicators.hosts[&id].disk, replicators.setup.limits);
            self.file_host(id).replicator = replicator;
            self.plan_audit(id);
        }
    }

    /// Returns whether a replica lacks files that it has inherited.
    pub(crate) fn is_copying_files(&self, id: ReplicaId) -> bool {
        let summary = |replicators: &Replicators<Self>| replicators.hosts[&id].replicator.summary();
        let summary = self.replicators.as_ref().map(summary);
        summary.is_some_and(|summary| summary.inherited.files > 0)
    }

    pub(crate) fn replicators(&self) -> &Replicators<Self> {
        self.replicators.as_ref().expect("a world with files")
    }

    pub(crate) fn replicators_mut(&mut self) -> &mut Replicators<Self> {
        self.replicators.as_mut().expect("a world with files")
    }

    pub(crate) fn file_host(&mut self, id: ReplicaId) -> &mut FileHost<Self> {
        let hosts = &mut self.replicators_mut().hosts;
        hosts.get_mut(&id).expect("each replica has a replicator")
    }

    /// Returns a function that tells whether the present process of a replica still runs.
    pub(crate) fn process_of(&self, id: ReplicaId) -> impl Fn(&Self) -> bool + Copy + use<> {
        let life = self.replicators().hosts[&id].life;
        move |world| world.replicators().hosts[&id].life == life
    }

    /// Plans a function call, unless the process of the replica crashes first.
    pub(crate) fn after_in(
        &mut self,
        id: ReplicaId,
        delay_us: u64,
        act: impl FnOnce(&mut Self) + Send + 'static,
    ) {
        let still_runs = self.process_of(id);
        self.after(delay_us, move |world| {
            if still_runs(world) {
                act(world);
            }
        });
    }

    fn new_replicator(&self, id: ReplicaId, disk: &FileDisk, limits: Limits) -> Replicator {
        let latest = Arc::clone(self.replicas[&id].host.reconfigurer.configuration());
        Replicator::new(self.setup.replica_key(id.0), latest, disk.list(), limits)
    }

    /// The operation accesses the disk at some instant, and the replicator learns the result later.
    fn run_disk_op(&mut self, id: ReplicaId, disk_op: DiskOp) {
        let Replicators { setup, rng, .. } = self.replicators_mut();
        let [before_us, after_us] = [(); 2].map(|()| 1 + rng.below(setup.disk_op_us / 2));
        let fails = rng.chance(setup.failures_per_mille);
        self.after_in(id, before_us, move |world| {
            let disk = &world.replicators().hosts[&id].disk;
            if fails && !world.is_healing() {
                disk.fail_once();
            }
            let done = Input::Done(disk_op.run(disk));
            world.after_in(id, after_us, move |world| world.tell_replicator(id, done));
        });
    }

    fn plan_audit(&mut self, id: ReplicaId) {
        let setup = self.replicators().setup;
        self.after_in(id, setup.audit_us, move |world| {
            let began = Time::from_micros(world.now_us());
            let disk = &world.replicators().hosts[&id].disk;
            let (listing, damaged) = (disk.list(), disk.damaged());
            world.after_in(id, setup.disk_op_us, move |world| {
                world.tell_replicator(id, Input::Audited(began, listing, setup.limits));
                for name in damaged {
                    world.tell_replicator(id, Input::Damaged(began, name));
                }
                world.plan_audit(id);
            });
        });
    }

    fn arm_replicator(&mut self, id: ReplicaId) {
        let now_us = self.now_us();
        let host = self.file_host(id);
        let Some(deadline) = host.replicator.deadline() else {
            return;
        };
        let at_us = deadline.as_micros().max(now_us + 1);
        if host.tick_us.is_some_and(|planned_us| planned_us <= at_us) {
            return;
        }
        host.tick_us = Some(at_us);
        self.after_in(id, at_us - now_us, move |world| {
            let planned = &mut world.file_host(id).tick_us;
            if planned.take_if(|planned_us| *planned_us == at_us).is_some() {
                world.tell_replicator(id, Input::Tick);
            }
        });
    }

    fn on_damage_reported(&mut self, id: ReplicaId, name: Digest) {
        if !self.file_host(id).unnoticed.remove(&name) {
            self.violation(format!("{id} reports damage in the intact file {name}"));
        }
    }

    fn check_signature(&mut self, id: ReplicaId, anchor: &VersionId, root: Root) {
        let host = &self.replicators().hosts[&id];
        let file = FileRef {
            space: anchor.space().clone(),
            author: *anchor.origin(),
            root,
        };
        let name = file.name();
        if !host.disk.holds(&name) && !host.unnoticed.contains(&name) {
            self.violation(format!(
                "{id} breaks the guard signed_file_is_durable: {name}"
            ));
        } else if !self.has_logged(id, anchor) {
            self.violation(format!(
                "{id} breaks the guard signed_file_has_anchor: {anchor}"
            ));
        }
    }

    /// Returns whether a durable record of a replica has a version of this entry.
    fn has_logged(&self, id: ReplicaId, entry: &VersionId) -> bool {
        let mut newest_first = self.replicas[&id].disk.durable().iter().rev();
        newest_first.any(|(_, record)| {
            let written = entry_in(record).map(|(_, version)| version);
            let version = written.or_else(|| Some(take_in(record)?.id));
            version.is_some_and(|version| version.at(0) == entry.at(0))
        })
    }
}
