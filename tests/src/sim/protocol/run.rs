//! A random run, in three stages:
//!
//! 1. *Faults*: clients work, while connections break, machines stop or crash, and faulty replicas
//!    and clients attack. The invariants must hold all the time. In some runs, operators then
//!    change the configuration while the faults continue.
//! 2. *Healing*: at least `n-f` correct replicas are connected to each other and to the clients.
//!    Faulty replicas and malicious clients go on. All operations must end within a time limit.
//!    Those that wait for a tuple get one, or are cancelled.
//! 3. *Final check*: all correct replicas must converge on the same entries. A client takes the
//!    remaining tuples, and the history is checked.

use std::fmt;
use std::sync::Arc;

use bts_core::client::{Handle, Op, Outcome, TakeCallback};
use bts_core::ids::ReplicaId;
use bts_core::ids::{Session, SpaceName};

use super::fault_parameters::ReplicaFault;
use super::faults::{plan_faults, plan_losses};
use super::params::RunParams;
use super::workload::Workload;
use crate::adversary::Adversaries;
use crate::adversary::client::MaliciousClient;
use crate::adversary::costly::CostlyClient;
use crate::check;
use crate::check::history::Operation;
use crate::kit::constants::{FINAL_CLIENTS, restricted, shared, trusted};
use crate::kit::node::{Node, replica};
use crate::kit::rng::Rng;
use crate::kit::tuples;
use crate::sim::checks::coverage::Coverage;
use crate::sim::environment::network::NetworkConditions;
use crate::sim::world::World;

/// Time limit for each condition of [`Run::require`], in microseconds of virtual time.
const TIMEOUT_US: u64 = 120_000_000;

/// Maximum number of events in a run that concern only correct nodes.
const STEPS_MAX: u64 = 1_000_000;

/// Maximum number of all events in a run. Malicious clients can have hundreds of waiters, and
/// replicas may tell each waiter of each new entry.
const EVENTS_MAX: u64 = 5_000_000;

/// Additional rounds in which waiters get matching tuples after the faults, because malicious
/// clients may take these tuples.
const THEFTS_MAX: usize = 100;

/// Maximum number of tuples that are taken at the end of a run.
const LEFT_OVER_MAX: usize = 1_000;

/// The result of a run.
#[derive(Debug)]
pub struct Report {
    pub violations: Vec<String>,
    /// Whether the exact checker gave up on the history.
    pub undecided: bool,
    pub coverage: Coverage,
    pub history: Vec<Operation>,
    /// Number of events.
    pub steps: u64,
    pub virtual_us: u64,
}

/// A run in progress.
#[derive(Debug)]
pub struct Run {
    pub params: RunParams,
    pub world: World,
    rng: Rng,
    numbers: u64,
    final_clients: usize,
}

impl Run {
    /// Prepares the run of a seed.
    pub fn new(seed: u64) -> Self {
        Self::of(RunParams::draw(seed))
    }

    /// Prepares a run with these parameters.
    pub fn of(params: RunParams) -> Self {
        let mut rng = Rng::new(params.setup.seed ^ 0x5eed);
        let world = build_world(&params, &mut rng);
        Self {
            params,
            world,
            rng,
            numbers: 0,
            final_clients: 0,
        }
    }

    /// Executes the run, and checks its result.
    pub fn finish(mut self) -> (Report, World) {
        let dropped_outs = self.drop_some_outs();
        self.fault_stage();
        self.reconfigure();
        if let Some(dropped_outs) = dropped_outs {
            self.world.discard(dropped_outs);
        }
        self.heal();
        self.end_changes();
        self.end_operations();
        self.converge();
        let reached = self.connected_replicas();
        self.require("lost logs are rejected", move |world| {
            world.rejects_lost_logs(&reached)
        });
        let left = self.drain();
        self.converge();
        if self.params.successors > 0 {
            self.close_clients();
        }
        self.world.collect_violations();
        if self.world.violations().is_empty() {
            self.world.check_keys();
        }
        self.world.note_counters();
        let mut violations = self.world.violations().to_vec();
        let history = self.world.history();
        let mut undecided = false;
        if violations.is_empty() {
            let result = check::check_history(&history);
            violations.extend(result.violations);
            undecided = result.undecided;
        }
        let mark = if left > 0 {
            "left over"
        } else {
            "nothing left over"
        };
        self.world.observer.coverage.mark(mark);
        let report = Report {
            violations,
            undecided,
            coverage: self.world.observer.coverage.clone(),
            history,
            steps: self.world.steps(),
            virtual_us: self.world.now_us(),
        };
        (report, self.world)
    }

    fn fault_stage(&mut self) {
        plan_losses(&self.params, &mut self.world);
        self.write_hidden();
        (0..self.params.clients).for_each(|client| self.plan_keys(client));
        match self.params.phases {
            Some(phases) => self.phases(phases),
            None => self.unphased_faults(),
        }
    }

    /// Starts the writes of the [hidden entries](super::rights::AccessLists::hidden), before all
    /// other operations.
    fn write_hidden(&mut self) {
        let lists = self.params.workload.lists.clone();
        for _ in 0..lists.hidden {
            let number = self.next_number();
            let mut rng = self.fork();
            let space = if rng.chance(500) { trusted() } else { shared() };
            let workload = &self.params.workload;
            let op = workload.write(&mut rng, space, number, Some(lists.hide()));
            self.world.invoke(0, op);
        }
    }

    fn unphased_faults(&mut self) {
        if let Some(first_start) = &self.params.first_start {
            self.world.plan_first_starts(first_start);
        }
        self.world.connect_all(5_000);
        self.plan_work(&self.params.workload.clone());
        plan_faults(&self.params, &mut self.rng, &mut self.world);
        self.plan_successors();
        (0..self.params.outages).for_each(|_| self.outage());
        self.run(self.params.faults_us, |_| false);
    }

    /// Plans the operations of all clients on tuples.
    pub(crate) fn plan_work(&mut self, workload: &Workload) {
        for client in 0..self.params.clients {
            let plan = ClientPlan {
                client,
                workload: workload.clone(),
                left: workload.operations,
                number: self.numbers,
                rng: self.rng.fork(),
            };
            self.numbers += workload.operations;
            plan.continue_in(&mut self.world);
        }
    }

    /// Ends all faults of the network, except for the replicas that stay cut off.
    fn heal(&mut self) {
        self.world.begin_healing();
        let lossy = self.world.network.conditions.loses();
        self.world.network.conditions = NetworkConditions {
            delay_us: (100, 3_000),
            ..NetworkConditions::reliable(0)
        };
        self.world.heal_all();
        if lossy {
            for link in self.world.network.links() {
                self.world.reset(link);
            }
        }
        for away in self.away() {
            for other in self.world.nodes() {
                self.world.cut(away, other);
            }
        }
    }

    /// Returns the correct replicas that stay cut off after the faults have ended.
    pub(crate) fn away(&self) -> Vec<Node> {
        let away = self
            .params
            .replica_faults
            .iter()
            .filter(|(_, fault)| *fault == ReplicaFault::CutOff);
        away.map(|(number, _)| replica(*number)).collect()
    }

    /// Connects a new client to all replicas but those that stay cut off.
    pub(crate) fn connect_new_client(&mut self, client: usize) {
        for away in self.away() {
            self.world.cut(away, Node::Client(client));
        }
        self.world.connect_client(client, 1);
    }

    /// Checks that all operations end. Those that wait for a tuple get one, or are cancelled.
    fn end_operations(&mut self) {
        self.require("operations that need not wait end", |world| {
            world.unfinished().all(|invocation| invocation.waits)
        });
        let cancelled = self.rng.chance(300);
        let waiting = self.world.unfinished().count();
        let writer = self.add_final_client();
        for _ in 0..=waiting + THEFTS_MAX {
            let open: Vec<_> = self.world.unfinished().map(|i| i.handle).collect();
            if open.is_empty() || !self.world.violations().is_empty() {
                break;
            }
            let (before, stolen) = (open.len(), stolen(&self.world));
            for handle in open {
                if cancelled {
                    self.world.cancel(handle)
                } else {
                    self.write_match(writer, handle)
                }
            }
            self.require(
                "an operation ends after a match or a cancellation",
                move |world| {
                    let waiting = world.unfinished().filter(|i| i.waits).count();
                    let fed = waiting < before || self::stolen(world) > stolen;
                    fed && world.unfinished().all(|i| i.waits)
                },
            );
        }
        self.require("every operation ends", |world| {
            world.unfinished().next().is_none()
        });
        self.end_keys(writer);
        self.require(
            "clients finish what is left in the background",
            World::clients_are_idle,
        );
    }

    /// Returns an independent random sequence.
    pub(crate) fn fork(&mut self) -> Rng {
        self.rng.fork()
    }

    /// Returns a number that makes the tuple of an operation unique.
    pub(crate) fn next_number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    /// Lets a client write a tuple that matches a waiter.
    fn write_match(&mut self, writer: usize, blocked: Handle) {
        let invocation = self.world.invocation(blocked);
        let space = invocation.space.clone();
        let template = invocation
            .call
            .template()
            .expect("an operation that waits")
            .clone();
        self.numbers += 2;
        let new = tuples::matching(&template, 500_000 + self.numbers * 2).into();
        self.world.invoke(writer, Op::Out { space, new });
    }

    /// Counts and takes all remaining tuples with a new client, and returns their number.
    fn drain(&mut self) -> usize {
        let client = self.add_final_client();
        let mut spaces: Vec<SpaceName> = vec![trusted(), shared()];
        spaces.extend(self.params.workload.restricted.then(restricted));
        let mut left = 0;
        for space in spaces {
            self.list_and_count(client, &space);
            while left < LEFT_OVER_MAX && self.world.violations().is_empty() {
                let take = Op::Take {
                    space: space.clone(),
                    template: tuples::anything(self.params.workload.fields),
                    wait: false,
                    with: TakeCallback::any(),
                };
                let handle = self.world.invoke(client, take);
                self.require("the final client takes what is left", move |world| {
                    world.outcome(handle).is_some()
                });
                match self.world.outcome(handle) {
                    Some(Outcome::Taken(..)) => left += 1,
                    _ => break,
                }
            }
        }
        left
    }

    /// Adds a client that may read and take all entries.
    fn add_final_client(&mut self) -> usize {
        let key = self
            .world
            .setup
            .client_key(FINAL_CLIENTS + self.final_clients);
        self.final_clients += 1;
        let client = self.world.add_client_of(key, Session(1));
        self.connect_new_client(client);
        // Like the library, the client signs nothing before it has learned the generation.
        self.require("a new client learns the configuration", move |world| {
            world.clients[client].configuration.hash() == world.configuration.hash()
        });
        client
    }

    /// Runs until the condition holds. Reports a liveness violation if that takes too long.
    pub(crate) fn require(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        if !self.world.violations().is_empty() {
            return;
        }
        let started_us = self.world.now_us();
        if !self.run(TIMEOUT_US, holds) && self.world.violations().is_empty() {
            let open: Vec<_> = self.world.unfinished().map(ToString::to_string).collect();
            let waited = (self.world.now_us() - started_us) / 1_000_000;
            let open = open.join("\n    ");
            self.world.violation(format!(
                "liveness: not within {waited} s: {what}\n    {open}"
            ));
        }
    }

    /// As [`World::run_until`], but reports a violation if there are too many events.
    pub(crate) fn run(&mut self, span_us: u64, holds: impl Fn(&World) -> bool) -> bool {
        let counted = World::correct_steps;
        let has_too_many_events =
            |world: &World| counted(world) > STEPS_MAX || world.steps() > EVENTS_MAX;
        let stop = |world: &World| has_too_many_events(world) || holds(world);
        let stopped = self.world.run_until(span_us, stop);
        if has_too_many_events(&self.world) {
            let (all, counted) = (self.world.steps(), counted(&self.world));
            let what = format!("too many events: {all}, or {counted} among correct nodes");
            self.world.violation(what);
        }
        stopped
    }
}

/// Returns how many versions malicious clients took. Some may have been written for waiting
/// operations.
fn stolen(world: &World) -> usize {
    let decided = world.observer.decided();
    let foreign = decided.filter(|(_, take)| !world.observer.trusts(&take.payload.client));
    foreign.count()
}

/// The remaining work of a client in the fault stage.
#[derive(Debug)]
struct ClientPlan {
    client: usize,
    workload: Workload,
    left: u64,
    number: u64,
    rng: Rng,
}

impl ClientPlan {
    fn continue_in(mut self, world: &mut World) {
        let pause_us = 1 + self.rng.below(self.workload.think_us);
        world.after(pause_us, move |world| self.act(world));
    }

    fn act(mut self, world: &mut World) {
        let is_healing = world.is_healing();
        if self.left == 0 || is_healing || !world.is_alive(Node::Client(self.client)) {
            return;
        }
        let open = world
            .unfinished()
            .filter(|open| open.client == self.client)
            .count();
        if open < self.workload.at_once {
            self.left -= 1;
            self.number += 1;
            let op = self.workload.next(&mut self.rng, self.number);
            let handle = world.invoke(self.client, op);
            if self.rng.chance(self.workload.cancelled_per_mille) {
                let later = self.rng.below(200_000);
                world.after(later, move |world| {
                    if world.outcome(handle).is_none() {
                        world.cancel(handle);
                    }
                });
            }
        } else {
            world.discount_step();
        }
        self.continue_in(world);
    }
}

/// Creates a world with all replicas and clients of a run.
fn build_world(params: &RunParams, rng: &mut Rng) -> World {
    let mut setup = params.setup.clone();
    if params.reconfigures {
        setup.add_operators();
    }
    let mut world = World::new(setup);
    world.check_guards();
    let configuration = Arc::clone(&world.configuration);
    let adversaries = Adversaries::new(configuration).with_fields(params.workload.fields);
    for number in 0..params.setup.replicas {
        let fault = params
            .replica_faults
            .iter()
            .find(|(faulty, _)| *faulty == number);
        match fault {
            Some((_, ReplicaFault::Faulty(kind))) => {
                let options = world.setup.replica_options(&world.configuration, number);
                let machine = kind.machine(options, adversaries.clone(), rng.fork());
                world.add_replica_machine(number, machine, false);
                world.add_change_liar(number, kind);
            }
            _ if params.first_start.is_some() => world.add_unstarted(number),
            _ => world.add_replica(number),
        }
    }
    for (number, speed) in (0..).zip(&params.speeds) {
        world.limit_cpu(ReplicaId(number), *speed);
    }
    (params.setup.replicas..params.hosts()).for_each(|number| world.add_spare(number));
    for _ in 0..params.clients {
        world.add_client();
    }
    // The costly client has the key number `malicious_clients`, so the client that attacks keys
    // gets the next one.
    let against_keys = (params.has_keys && rng.chance(500)).then_some(params.malicious_clients + 1);
    for number in (0..params.malicious_clients).chain(against_keys) {
        let forge = world.setup.client_forge(&world.configuration, number);
        let identity = forge.identity();
        let budget = rng.between(5, 60);
        let mut machine = MaliciousClient::new(forge, adversaries.clone(), budget, rng.fork())
            .with_ranks(params.workload.has_ranks);
        if Some(number) == against_keys {
            machine = machine.against_keys();
        }
        world.add_client_machine(Box::new(machine), identity, false);
    }
    if params.costly > 0 {
        add_costly(params, &mut world);
    }
    world
}

fn add_costly(params: &RunParams, world: &mut World) {
    let forge = world
        .setup
        .client_forge(&world.configuration, params.malicious_clients);
    let identity = forge.identity();
    let rng = Rng::new(!params.setup.seed ^ params.costly);
    let machine = CostlyClient::new(forge, params.workload.fields, params.costly, rng);
    world.add_client_machine(Box::new(machine), identity, false);
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.violations
            .iter()
            .try_for_each(|violation| writeln!(f, "{violation}"))?;
        self.history
            .iter()
            .try_for_each(|operation| writeln!(f, "  {operation}"))
    }
}
