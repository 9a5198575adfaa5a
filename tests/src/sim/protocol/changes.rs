//! The stage of a run in which operators change the configuration or make backups
//! and replicas make checkpoints, 1 to 5 times in all. Clients work meanwhile,
//! and faults continue.

use std::num::NonZeroU16;
use std::sync::Arc;

use bts_core::configuration::{ConfigurationId, ReplicaInfo};
use bts_core::ids::{Ballot, PublicKey, ReplicaId, Session};
use bts_core::reconfiguration::{ChangeRequest, ConfigurationChange, Input, SignedChange};
use bts_test_signing::signer;
use ed25519_dalek::SigningKey;

use super::faults::plan_faults;
use super::params::{RunParams, SIZES};
use super::run::Run;
use crate::adversary::FaultKind;
use crate::adversary::change_liar::ChangeLiar;
use crate::adversary::scripted_replica::ScriptedReplica;
use crate::adversary::stale_client::StaleClient;
use crate::kit::constants::{MALICIOUS, STALE};
use crate::kit::node::Node;
use crate::kit::rng::Rng;
use crate::sim::process::change_state::Hardship;
use crate::sim::setup::{Setup, client_id, public};
use crate::sim::world::World;

/// Two groups of operators. Each of them suffices to approve a change.
const GROUPS: [[u16; 2]; 2] = [[0, 1], [2, 3]];
/// The operator whose private key is stolen.
const THIEF: u16 = 4;
/// Length of the fault stage that accompanies each change, in microseconds.
const FAULTS_US: u64 = 700_000;
/// Maximum time after which an operator repeats its requests, in microseconds.
const REPEAT_US: u64 = 150_000;
/// Hardships are rare, because each may cost half a minute of simulated time.
const HARDSHIPS_PER_MILLE: u64 = 100;

/// An operator that shows approvals to some replicas, again and again.
#[derive(Debug)]
struct Operator {
    key: PublicKey,
    shown: SignedChange,
    replicas: Vec<ReplicaId>,
    rng: Rng,
}

impl Setup {
    pub(crate) fn add_operators(&mut self) {
        let keys = (0..=THIEF).map(|number| public(&self.operator_key(number)));
        self.policy.operators = keys.collect();
        self.policy.approvals = NonZeroU16::new(2);
    }

    /// Adds the operator that asks for backups.
    pub(crate) fn add_backup_operator(&mut self) {
        let key = public(&self.operator_key(THIEF));
        self.policy.operators.insert(key);
    }
}

impl Run {
    /// Runs this stage, if the parameters ask for it.
    pub(crate) fn reconfigure(&mut self) {
        if !self.params.reconfigures {
            return;
        }
        let mut rng = self.fork();
        // No configuration contains more than `f` unreliable replicas.
        let faults = self.params.replica_faults.iter();
        let mut unreliable: Vec<_> = faults.map(|(number, _)| ReplicaId(*number)).collect();
        let mut absent = Vec::new();
        if rng.chance(400) {
            unreliable.push(ReplicaId(self.params.setup.replicas));
            absent = self.params.always_correct();
            absent.retain(|id| unreliable.contains(id));
        }
        let absent: Vec<_> = absent.into_iter().map(Node::Replica).collect();
        for node in &absent {
            for other in self.world.nodes() {
                self.world.cut(*node, other);
            }
        }
        for _ in 0..rng.between(1, 5) {
            self.change(&unreliable, &absent, &mut rng);
        }
        self.run(FAULTS_US, |_| false);
    }

    /// Checks that all connected correct replicas of the last configuration start.
    pub(crate) fn end_changes(&mut self) {
        let connected_replicas = self.connected_replicas();
        self.require("the replicas start after a change", move |world| {
            let serves = |id| world.replicas[id].host.is_serving(&world.configuration);
            connected_replicas.iter().all(serves)
        });
    }

    /// Plans changes, a checkpoint or a backup, or several of them, and runs until a process knows
    /// the next configuration. Then adds a [`StaleClient`].
    fn change(&mut self, unreliable: &[ReplicaId], absent: &[Node], rng: &mut Rng) {
        let ending = Arc::clone(&self.world.configuration);
        self.plan_work_and_faults(rng);
        let stolen = self.draw_change(unreliable, rng);
        self.world.plan_theft(stolen, rng);
        self.run(rng.below(100_000), |_| false);
        let logs = self.world.logs_of(ending.initial_generation());
        self.world.changes.past.extend(logs.into_iter().flatten());
        if rng.chance(HARDSHIPS_PER_MILLE) {
            self.world.begin_hardship(rng);
        }
        let backs_up = rng.chance(300);
        let lag = backs_up.then(|| self.draw_lag()).flatten();
        if backs_up {
            self.world.keep_asking_for_backup(ending.id());
        }
        let makes_checkpoint = rng.chance(if backs_up { 300 } else { 550 });
        if makes_checkpoint {
            let store = ending.initial_generation();
            self.world.changes.check.checkpoint_wishes.push(store);
            self.world.keep_wishing(store);
        }
        let groups = usize::from(!makes_checkpoint && !backs_up) + usize::from(rng.chance(300));
        for group in GROUPS.iter().take(groups) {
            let change = if rng.chance(300) {
                self.draw_light_change(rng)
            } else {
                self.draw_change(unreliable, rng)
            };
            self.world.plan_approvals(*group, &change, unreliable, rng);
        }
        // Approvals outlast a checkpoint, and the wish for a checkpoint outlasts a light change.
        let has_ended = |world: &World| {
            let current = &world.configuration;
            current.hash() != ending.hash()
                && (groups == 0 || current.number() > ending.number())
                && (!makes_checkpoint || current.genesis() != ending.genesis())
        };
        if let Some(lag) = lag {
            self.leave_replica_behind(lag);
        }
        self.run(rng.below(FAULTS_US), has_ended);
        self.world.check_rescue();
        self.heal_all_but(absent);
        if self.world.changes.hardship.is_some() {
            self.require("every stop ends", |world| {
                let check = &world.changes.check;
                let first = (ending.generation().number, 0);
                check.given_up.contains(&first) || check.completed.contains(&first)
            });
            self.world.end_hardship();
            self.plan_work_and_faults(rng);
            self.run(FAULTS_US, |_| false);
            self.heal_all_but(absent);
        }
        self.require("an approved change completes", has_ended);
        self.add_stale_client(rng);
        if self.world.changes.backup.is_some() {
            self.plan_work_and_faults(rng);
            self.run(FAULTS_US, |_| false);
            self.heal_all_but(absent);
            self.world.check_backup(rng);
        }
    }

    fn add_stale_client(&mut self, rng: &mut Rng) {
        let next = Arc::clone(&self.world.configuration);
        let identity = client_id(
            &self.world.setup.client_key(STALE),
            Session(next.generation().number),
        );
        let machine = Box::new(StaleClient::new(
            self.world.changes.past.iter(),
            &next,
            rng.fork(),
        ));
        let stale = self.world.add_client_machine(machine, identity, false);
        self.world.clients[stale].configuration = next;
        self.world.connect_client(stale, 5_000);
    }

    fn heal_all_but(&mut self, absent: &[Node]) {
        for (from, to) in self.world.network.blocked() {
            if !absent.contains(&from) && !absent.contains(&to) {
                self.world.heal_one_way(from, to);
            }
        }
    }

    /// Plans operations and faults for the time of one change.
    pub(crate) fn plan_work_and_faults(&mut self, rng: &mut Rng) {
        let mut params = RunParams {
            faults_us: FAULTS_US,
            ..self.params.clone()
        };
        (params.workload.operations, params.workload.think_us) = (3, 80_000);
        params.rates.crashes = 0;
        plan_faults(&params, rng, &mut self.world);
        self.plan_work(&params.workload);
        (0..params.clients).for_each(|client| self.plan_keys(client));
        let changes = &mut self.world.changes;
        changes.crashes_left = rng.sometimes(500, 0, 7);
        changes.commits_from = Ballot(rng.sometimes(250, 0, 4) as u32);
    }

    /// Draws a change that only adds a client.
    fn draw_light_change(&self, rng: &mut Rng) -> ConfigurationChange {
        let ending = &self.world.configuration;
        let members = self.world.members(ending).into_iter();
        let members = members.map(|id| self.world.info_of(id));
        let mut added = PublicKey([0; 32]);
        added.0[..8].copy_from_slice(&rng.number().to_be_bytes());
        let mut policy = ending.policy().clone();
        policy.clients.insert(added);
        ConfigurationChange::new(ending, members.collect(), ending.size().faults(), policy)
    }

    /// Draws a change. It may replace replicas, change the size of the cluster, and exclude a
    /// client.
    fn draw_change(&self, unreliable: &[ReplicaId], rng: &mut Rng) -> ConfigurationChange {
        let (world, ending) = (&self.world, &self.world.configuration);
        let mut ids = world.members(ending);
        if rng.chance(600) {
            ids.remove(rng.index(ids.len()));
        }
        let others = world.replicas.keys().filter(|id| !ids.contains(id));
        let mut others: Vec<_> = others.copied().collect();
        rng.shuffle(&mut others);
        ids.extend(others);
        if rng.chance(200) {
            ids.reverse();
        }
        let mut size = (ending.size().replicas(), ending.size().faults());
        let spare = ids.len() - unreliable.len();
        let mut sizes: Vec<_> = SIZES.iter().map(|(n, f)| (usize::from(*n), *f)).collect();
        sizes.retain(|(n, f)| *n <= spare + unreliable.len().min(*f));
        if rng.chance(400) {
            size = *rng.pick(&sizes).expect("one replica is reliable");
        }
        let mut allowed = 0..size.1;
        ids.retain(|id| !unreliable.contains(id) || allowed.next().is_some());
        let mut policy = ending.policy().clone();
        if rng.chance(300) {
            let excluded = rng.index(self.params.clients + self.params.malicious_clients);
            policy.remove(&world.clients[excluded].identity.key);
        }
        let members = ids
            .iter()
            .take(size.0)
            .map(|id| world.info_of(*id))
            .collect();
        ConfigurationChange::new(ending, members, size.1, policy)
    }
}

impl World {
    /// Adds a correct replica that does not belong to the first configuration.
    pub fn add_spare(&mut self, number: u16) {
        self.add_replica_machine(number, Box::new(ScriptedReplica::mute().0), true);
        self.arm_host(ReplicaId(number));
    }

    /// Lets a faulty replica attack the changes too.
    pub fn add_change_liar(&mut self, number: u16, kind: &FaultKind) {
        let (key, stolen) = (
            self.setup.replica_key(number),
            self.setup.operator_key(THIEF),
        );
        let rng = Rng::new(!self.setup.seed ^ u64::from(number)).fork();
        let liar = ChangeLiar::new(kind.clone(), key, stolen, rng);
        self.node(ReplicaId(number)).host.liar = Some(liar);
    }

    pub(crate) fn info_of(&self, id: ReplicaId) -> ReplicaInfo {
        ReplicaInfo {
            name: id.to_string(),
            address: String::new(),
            key: self.replicas[&id].host.key,
        }
    }

    fn begin_hardship(&mut self, rng: &mut Rng) {
        let bytes_per_second = rng.one_of([1_000, 20_000]);
        let hardship = rng.one_of([
            Hardship::FullDisks,
            Hardship::FullStores,
            Hardship::SlowLinks { bytes_per_second },
        ]);
        self.changes.hardship = Some(hardship);
        // Approvals outlast a checkpoint, so the next stop may follow at once.
        let generation = self.configuration.generation().number;
        self.changes.check.hard.extend([generation, generation + 1]);
        if let Hardship::FullDisks = hardship {
            let hosts = self.replicas.values().map(|node| &node.host);
            for host in
                hosts.filter(|host| host.liar.is_none() && host.is_serving(&self.configuration))
            {
                let free = rng.one_of([None, Some(0), Some(10_000), Some(50_000)]);
                host.archives
                    .set_capacity(free.map(|free| free + host.archives.bytes()));
            }
        }
    }

    fn end_hardship(&mut self) {
        self.changes.hardship = None;
        for node in self.replicas.values() {
            node.host.archives.set_capacity(None);
        }
    }

    /// Lets the replicas make a checkpoint as soon as they can. Other faults may force them to give
    /// up some stops.
    pub fn make_checkpoint(&mut self) {
        let store = self.configuration.initial_generation();
        let generation = self.configuration.generation().number;
        self.changes.check.hard.insert(generation);
        self.changes.check.checkpoint_wishes.push(store);
        self.keep_wishing(store);
    }

    /// Lets the only operator, who has this key, make these the replicas.
    pub fn make_change(&mut self, members: &[ReplicaId], operator: SigningKey) {
        let ending = Arc::clone(&self.configuration);
        let members = members.iter().map(|id| self.info_of(*id)).collect();
        let (faults, policy) = (ending.size().faults(), ending.policy().clone());
        let change = ConfigurationChange::new(&ending, members, faults, policy);
        self.changes.check.approve(&change);
        self.changes.check.hard.insert(ending.generation().number);
        let signer = signer(&ending, operator);
        let operator = Operator {
            key: signer.public(),
            shown: change.approve(&signer),
            replicas: self.members(&ending),
            rng: self.rng.fork(),
        };
        operator.continue_in(self);
    }

    /// Lets the replicas report their condition again and again, until the store of this generation
    /// has ended.
    fn keep_wishing(&mut self, ending: u64) {
        if self.configuration.initial_generation() == ending {
            for id in self.members(&self.configuration) {
                let delay_us = self.rng.below(REPEAT_US);
                self.deliver_to_host(id, delay_us, Input::Tick);
            }
            self.after(REPEAT_US, move |world| world.keep_wishing(ending));
        }
    }

    pub(crate) fn keep_asking_for_backup(&mut self, ending: ConfigurationId) {
        if self.configuration.id() == ending {
            let operator = public(&self.setup.operator_key(THIEF));
            for id in self.members(&self.configuration) {
                let delay_us = self.rng.below(REPEAT_US);
                let request = Input::Request(operator, ChangeRequest::Backup(ending));
                self.deliver_to_host(id, delay_us, request);
            }
            self.after(REPEAT_US, move |world| world.keep_asking_for_backup(ending));
        }
    }

    /// Plans the approvals of a group. Either each operator sends its approval to all replicas, or
    /// one of them sends both approvals to a single replica.
    pub(crate) fn plan_approvals(
        &mut self,
        group: [u16; 2],
        change: &ConfigurationChange,
        unreliable: &[ReplicaId],
        rng: &mut Rng,
    ) {
        self.changes.check.approve(change);
        let [mut one, other] = group.map(|number| self.operator(number, change, rng));
        if rng.chance(300) {
            self.observer.coverage.mark("operator reaches one replica");
            one.shown.approvals.extend(other.shown.approvals);
            one.replicas.retain(|id| !unreliable.contains(id));
            rng.shuffle(&mut one.replicas);
            one.replicas.truncate(1);
        } else {
            other.continue_in(self);
        }
        one.continue_in(self);
    }

    /// Plans that a thief shows the approval of one operator: alone, twice, or with that of a
    /// client.
    fn plan_theft(&mut self, mut change: ConfigurationChange, rng: &mut Rng) {
        change.policy.approvals = NonZeroU16::new(1);
        let mut thief = self.operator(THIEF, &change, rng);
        let second = match rng.below(3) {
            0 => Some(self.setup.operator_key(THIEF)),
            1 => Some(self.setup.client_key(MALICIOUS)),
            _ => None,
        };
        if let Some(key) = second {
            let approved = change.approve(&signer(&self.configuration, key));
            thief.shown.approvals.extend(approved.approvals);
        }
        thief.continue_in(self);
    }

    fn operator(&self, number: u16, change: &ConfigurationChange, rng: &mut Rng) -> Operator {
        let ending = &self.configuration;
        let signer = signer(ending, self.setup.operator_key(number));
        Operator {
            key: signer.public(),
            shown: change.clone().approve(&signer),
            replicas: self.members(ending),
            rng: rng.fork(),
        }
    }
}

impl Operator {
    fn continue_in(mut self, world: &mut World) {
        let current = world.configuration.id();
        if world.configuration.terms() != self.shown.change.after {
            return;
        }
        for id in &self.replicas {
            let request = ChangeRequest::Approve(current, Box::new(self.shown.clone()));
            let delay_us = self.rng.below(REPEAT_US / 3);
            world.deliver_to_host(*id, delay_us, Input::Request(self.key, request));
        }
        let pause_us = self.rng.between(REPEAT_US / 3, REPEAT_US);
        world.after(pause_us, move |world| self.continue_in(world));
    }
}
