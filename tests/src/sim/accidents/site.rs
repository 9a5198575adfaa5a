//! A cluster before its accident, and the facts with which the checks compare.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bts_core::configuration::{Configuration, Policy};
use bts_core::ids::{DiskId, Incarnation, ReplicaId, VersionId};
use bts_core::limits::WAL_RUNS_MAX;
use bts_core::reconfiguration::{ChangeRequest, ConfigurationChange, Input, Transition};
use bts_core::replica::Record;
use bts_test_signing::signer;

use crate::kit::node::Node;
use crate::kit::rng::Rng;
use crate::kit::runs::Detail;
use crate::sim::checks::change_check::entry_in;
use crate::sim::cluster::{Cluster, template, tuple};
use crate::sim::environment::disk::Disk;
use crate::sim::process::data_dirs::DataDir;
use crate::sim::process::host::LogOrigin;
use crate::sim::setup::{Setup, public};
use crate::sim::world::World;

/// Within this time, the replicas collect their decisions, and learn the lengths of each other's
/// logs.
const SETTLE_MS: u64 = 1200;
/// How often the operator asks for the end of a change, and after how many milliseconds.
const REPEATS: usize = 50;
const REPEAT_MS: u64 = 200;

pub(super) struct Site {
    pub(super) cluster: Cluster,
    pub(super) rng: Rng,
    pub(super) ids: Vec<ReplicaId>,
    /// The directories of all replicas on each morning, and at the accident.
    pub(super) copies: Vec<Vec<DataDir>>,
    /// The configurations and transitions that the operator has seen, oldest first.
    pub(super) configurations: Vec<Arc<Configuration>>,
    pub(super) transitions: Vec<Transition>,
    /// When each tuple that nobody takes was acknowledged, and when each other one was taken, in
    /// milliseconds.
    pub(super) kept: BTreeMap<VersionId, u64>,
    pub(super) taken: BTreeMap<VersionId, u64>,
    pub(super) coverage: BTreeSet<&'static str>,
    detail: Detail,
}

impl Site {
    pub(super) fn after_some_days(seed: u64, detail: Detail) -> Self {
        let mut rng = Rng::new(seed ^ 0xacc1);
        let (replicas, faults) = rng.one_of([(4, 1), (4, 1), (4, 1), (5, 1), (7, 2)]);
        let mut setup = Setup {
            seed,
            encoded_per_mille: 50,
            ..Setup::fault_free(replicas, faults)
        };
        setup.add_operators();
        let mut cluster = Cluster::of(setup, &[]);
        if detail == Detail::Messages {
            cluster.show();
        }
        let client = cluster.client();
        let mut site = Self {
            configurations: vec![Arc::clone(&cluster.world.first)],
            cluster,
            rng,
            ids: (0..replicas).map(ReplicaId).collect(),
            copies: Vec::new(),
            transitions: Vec::new(),
            kept: BTreeMap::new(),
            taken: BTreeMap::new(),
            coverage: BTreeSet::new(),
            detail,
        };
        for day in 0..site.rng.between(2, 4) {
            site.copy_all();
            site.administer(day as u16);
            site.work(client);
        }
        site.cluster.out(client, tuple("last 1"));
        site.keep(client);
        site.cluster.crash_client(client);
        site.cluster.run_ms(REPEAT_MS);
        site.copy_all();
        site
    }

    pub(super) fn world(&mut self) -> &mut World {
        &mut self.cluster.world
    }

    pub(super) fn configuration(&self) -> Arc<Configuration> {
        Arc::clone(self.configurations.last().expect("there is a first one"))
    }

    /// Notes a situation that the run has reached.
    pub(super) fn mark(&mut self, situation: &'static str) {
        self.say(|| situation.into());
        self.coverage.insert(situation);
    }

    pub(super) fn say(&self, text: impl FnOnce() -> String) {
        if self.detail != Detail::Nothing {
            println!("{:>6} ms: {}", self.now_ms(), text());
        }
    }

    /// Lets the operators approve a change that keeps the replicas. Returns whether it was made in
    /// time.
    pub(super) fn change(&mut self, policy: Policy, repairs: Vec<DiskId>) -> bool {
        self.change_to(&self.ids.clone(), policy, repairs)
    }

    /// Works like [`Self::change`], but makes these the replicas.
    pub(super) fn change_to(
        &mut self,
        members: &[ReplicaId],
        policy: Policy,
        repairs: Vec<DiskId>,
    ) -> bool {
        let ending = self.configuration();
        let world = &mut self.cluster.world;
        let replicas = members.iter().map(|id| world.info_of(*id)).collect();
        let change = ConfigurationChange {
            repairs,
            ..ConfigurationChange::new(&ending, replicas, ending.size().faults(), policy)
        };
        world.changes.check.approve(&change);
        for operator in [0, 1].map(|number| signer(&ending, world.setup.operator_key(number))) {
            let request =
                ChangeRequest::Approve(ending.id(), Box::new(change.clone().approve(&operator)));
            for id in &self.ids {
                world.deliver_to_host(*id, 0, Input::Request(operator.public(), request.clone()));
            }
        }
        self.await_transition()
    }

    /// Lets the running replicas make a checkpoint. Returns whether they have done so in time.
    pub(super) fn checkpoint(&mut self) -> bool {
        self.world().configuration = self.configuration();
        self.world().make_checkpoint();
        let has_ended = self.await_transition();
        self.world().changes.check.checkpoint_wishes.push(u64::MAX);
        has_ended
    }

    /// Lets time pass, in which each driver reports to its reconfigurer.
    pub(super) fn wait(&mut self) {
        for _ in 0..2 {
            self.cluster.run_ms(SETTLE_MS);
            self.report_conditions();
        }
        self.cluster.run_ms(1);
    }

    fn report_conditions(&mut self) {
        for id in &self.ids {
            self.cluster.world.deliver_to_host(*id, 0, Input::Tick);
        }
    }

    /// Follows the next transition that a running replica shows. Returns false if there is none.
    pub(super) fn follow(&mut self) -> bool {
        let known = self.configuration();
        let running = self
            .cluster
            .world
            .replicas
            .values_mut()
            .filter(|node| node.alive);
        let mut shown =
            running.filter_map(|node| node.host.shown_transition(&known, Node::Client(0)));
        let Some((next, transition)) =
            shown.find_map(|shown| Some((shown.verify(&known).ok()?, shown)))
        else {
            return false;
        };
        self.say(|| format!("generation {} begins", transition.generation));
        self.configurations.push(Arc::new(next));
        self.transitions.push(transition);
        true
    }

    /// Starts a replica with the cluster file that it has got last.
    pub(super) fn start(&mut self, id: ReplicaId) -> Result<(), String> {
        self.say(|| format!("{id} starts"));
        let world = self.world();
        let file = Arc::clone(world.cluster_files.get(&id).unwrap_or(&world.first));
        let started = world.start_with(id, &file);
        started.map_err(|why| format!("{id} does not start: {why}"))
    }

    /// Gives a replica the current cluster file, for its next start.
    pub(super) fn give_cluster_file(&mut self, id: ReplicaId) {
        let current = self.configuration();
        self.world().cluster_files.insert(id, current);
    }

    /// Restarts these replicas more often than a log lists its runs, with one write in each run.
    pub(super) fn crash_loop(&mut self, ids: &[ReplicaId], client: usize) -> Result<(), String> {
        for _ in 0..=WAL_RUNS_MAX {
            for id in ids {
                self.world().crash_replica(*id);
                self.start(*id)?;
            }
            self.cluster.out(client, tuple("later 1"));
        }
        Ok(())
    }

    pub(super) fn empty_dir(&mut self, origin: LogOrigin) -> DataDir {
        DataDir::empty(origin, Incarnation(self.rng.number()))
    }

    /// Returns the tuples that nobody takes, among those in the log of a replica.
    pub(super) fn held_by(&self, id: ReplicaId) -> BTreeSet<VersionId> {
        self.kept_in(self.cluster.world.replicas[&id].disk.records())
    }

    /// Works like [`Self::held_by`], but includes the copies that the replica has kept.
    pub(super) fn saved_by(&self, id: ReplicaId) -> BTreeSet<VersionId> {
        let mut saved = self.held_by(id);
        saved.extend(self.kept_in(self.copies_of(id).flat_map(Disk::records)));
        saved
    }

    /// Returns the copies that a replica has kept of its logs.
    pub(super) fn copies_of(&self, id: ReplicaId) -> impl Iterator<Item = &Disk> {
        let all = self.cluster.world.changes.kept_copies.iter();
        all.filter(move |(owner, _)| *owner == id)
            .map(|(_, disk)| disk)
    }

    /// Returns the tuples among these records that nobody takes.
    pub(super) fn kept_in(&self, records: impl IntoIterator<Item = Record>) -> BTreeSet<VersionId> {
        let entries = records.into_iter().filter_map(|record| entry_in(&record));
        entries
            .map(|(_, id)| id)
            .filter(|id| self.kept.contains_key(id))
            .collect()
    }

    fn await_transition(&mut self) -> bool {
        let has_ended = (0..REPEATS).any(|_| {
            self.cluster.run_ms(REPEAT_MS);
            self.report_conditions();
            self.follow()
        });
        self.cluster.run_ms(SETTLE_MS);
        has_ended
    }

    /// May exclude a client, demote an operator by a light change, or make a checkpoint.
    fn administer(&mut self, day: u16) {
        let mut policy = self.configuration().policy().clone();
        let setup = &self.cluster.world.setup;
        match self.rng.below(6) {
            0 => policy.remove(&public(&setup.client_key(10 + usize::from(day)))),
            1 => {
                _ = policy
                    .operators
                    .remove(&public(&setup.operator_key(2 + day)))
            }
            2 => return assert!(self.checkpoint(), "a checkpoint does not end"),
            _ => return,
        }
        assert!(self.change(policy, Vec::new()), "a change does not end");
    }

    /// Takes yesterday's task, and writes today's. The replicas store the lengths of each other's
    /// logs with the last write.
    fn work(&mut self, client: usize) {
        if let Some(task) = self.cluster.inp(client, template("task *")) {
            self.taken.insert(task.id, self.now_ms());
        }
        self.cluster.out(client, tuple("task 1"));
        (0..4).for_each(|_| self.keep(client));
        self.cluster.run_ms(SETTLE_MS);
        self.keep(client);
        self.cluster.run_ms(SETTLE_MS);
    }

    pub(super) fn keep(&mut self, client: usize) {
        let id = self.cluster.out(client, tuple("kept 1"));
        self.kept.insert(id, self.now_ms());
    }

    fn copy_all(&mut self) {
        let all = self
            .ids
            .iter()
            .map(|id| self.cluster.world.copy_data_dir(*id));
        self.copies.push(all.collect());
    }

    fn now_ms(&self) -> u64 {
        self.cluster.world.now_us() / 1000
    }
}
