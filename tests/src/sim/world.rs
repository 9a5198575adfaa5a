//! The simulated cluster: replicas, clients, a network, and a virtual clock that jumps from event
//! to event. A seed always produces the same run.
//!
//! Other modules contain parts of [`World`]: `drivers` passes inputs to the state machines and
//! connects them, and `process` stores the records and files of a replica, and crashes and restarts
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::ids::{ClientId, ReplicaId, Session};
use bts_core::message::ReplyBody;
use bts_core::peer_wals::WalVerdict;
use bts_core::reconfiguration::{FileName, Preparation};
use bts_core::replica::Replica;
use bts_core::supervisor::{Supervisor, WriteBatch};
use bts_core::{client, replica};
use ed25519_dalek::SigningKey;

use super::checks::contents::Contents;
use super::checks::observer::Observer;
use super::checks::watch_check::WatchCheck;
use super::checks::work_limits::WorkLimits;
use super::drivers::batching_client::BatchingClient;
use super::drivers::invocation::Invocation;
use super::environment::clock::Clock;
use super::environment::cpu::Cpu;
use super::environment::disk::Disk;
use super::environment::events::{Event, EventQueue, Notice};
use super::environment::intercepts::Intercepts;
use super::environment::network::{Delivery, Link, Network};
use super::environment::timing::{Tick, Timing};
use super::guards::state::Guards;
use super::process::change_state::Changes;
use super::process::file_hosts::Replicators;
use super::process::host::{Host, LogOrigin};
use super::process::pause_state::Paused;
use super::setup::{Setup, client_id, public};
use super::trace::Trace;
use crate::kit::machine::{ClientMachine, ReplicaMachine};
use crate::kit::node::{Envelope, Message, Node};
use crate::kit::rng::Rng;

/// A replica, its disk, its timing, and the server around it.
#[derive(Debug)]
pub struct ReplicaNode {
    pub(crate) machine: Box<dyn ReplicaMachine>,
    pub(crate) correct: bool,
    pub(crate) alive: bool,
    pub(crate) disk: Disk,
    pub(crate) host: Host,
    pub(crate) paused: Paused,
    pub(crate) timing: Timing,
    /// `None` if inputs take no time.
    pub(crate) cpu: Option<Cpu>,
    pub(crate) work_limits: WorkLimits,
    /// `None` if the replica is Byzantine.
    pub(crate) supervisor: Option<Supervisor<()>>,
    /// The batch that the disk is syncing.
    pub(crate) batch: Option<WriteBatch>,
    /// Whether the replica restarted without a part of its log.
    pub(crate) lost: bool,
    /// If set, the replica crashes at its next write, and is down for this many microseconds.
    pub(crate) crash_at_write: Option<u64>,
    /// Writes fail until this virtual time, because the disk is full.
    pub(crate) full_until_us: u64,
}

impl ReplicaNode {
    /// Returns whether the peers accept the write-ahead log. They always accept that of a Byzantine
    /// replica.
    pub(crate) fn wal_verdict(&self) -> WalVerdict {
        let supervisor = self.supervisor.as_ref();
        supervisor.map_or(WalVerdict::Accepted, Supervisor::wal_verdict)
    }
}

#[derive(Debug)]
pub struct ClientNode {
    pub(crate) machine: Box<dyn ClientMachine>,
    pub(crate) identity: ClientId,
    pub(crate) configuration: Arc<Configuration>,
    /// The replicas that have accepted the client in its configuration.
    pub(crate) accepted_by: BTreeSet<ReplicaId>,
    /// Whether `f+1` replicas of an earlier configuration have accepted the client.
    pub(crate) was_admitted: bool,
    pub(crate) correct: bool,
    pub(crate) alive: bool,
    pub(crate) timing: Timing,
}

/// A simulated cluster.
pub struct World {
    pub setup: Setup,
    /// The newest configuration that any process knows.
    pub configuration: Arc<Configuration>,
    /// The configuration with which all processes start.
    pub(crate) first: Arc<Configuration>,
    pub(crate) changes: Changes,
    /// `None` if the world has no files.
    pub(crate) replicators: Option<Replicators<Self>>,
    pub network: Network,
    pub observer: Observer,
    pub trace: Trace,
    pub(crate) replicas: BTreeMap<ReplicaId, ReplicaNode>,
    pub(crate) clients: Vec<ClientNode>,
    pub(crate) invocations: Vec<Invocation>,
    pub(crate) contents: Contents,
    /// The watch of each client that has begun one.
    pub(crate) watches: BTreeMap<usize, WatchCheck>,
    /// `None` if the world does not check the guards of the specification.
    pub(super) guards: Option<Guards>,
    pub(crate) moment: u64,
    pub(crate) rng: Rng,
    /// Connections that nobody could dial because of a cut.
    pub(crate) undialled: BTreeSet<Link>,
    /// Connections of clients that wait until a replica serves.
    pub(crate) unserved: BTreeSet<Link>,
    /// When both ends have learnt that the last connection of a link has ended, in microseconds.
    pub(crate) closed_at_us: BTreeMap<Link, u64>,
    pub(crate) intercepts: Intercepts,
    now_us: u64,
    steps: u64,
    /// How many of the steps concerned correct nodes, and no others.
    correct_steps: u64,
    schedule: EventQueue<Self>,
    violations: Vec<String>,
    healing: bool,
    /// Whether more than `f` replicas may be faulty, so that the invariants of the protocol need
    /// not hold.
    pub(crate) has_too_many_faults: bool,
    /// The replicas that have got a later cluster file than the first.
    pub(crate) cluster_files: BTreeMap<ReplicaId, Arc<Configuration>>,
}

impl World {
    /// Creates a cluster without replicas and clients.
    pub fn new(setup: Setup) -> Self {
        Self::starting_in(setup.configuration(), setup)
    }

    /// Works like [`new`](Self::new), but all processes start with this configuration.
    pub(crate) fn starting_in(configuration: Arc<Configuration>, setup: Setup) -> Self {
        let mut rng = Rng::new(setup.seed);
        Self {
            network: Network::new(setup.conditions, rng.fork()),
            observer: Observer::new(&configuration),
            trace: Trace::default(),
            replicas: BTreeMap::new(),
            clients: Vec::new(),
            invocations: Vec::new(),
            contents: Contents::new(*configuration.signing_context(), setup.skew_per_mille),
            watches: BTreeMap::new(),
            guards: None,
            moment: 0,
            undialled: BTreeSet::new(),
            unserved: BTreeSet::new(),
            closed_at_us: BTreeMap::new(),
            intercepts: Intercepts::default(),
            now_us: 0,
            steps: 0,
            correct_steps: 0,
            schedule: EventQueue::new(),
            violations: Vec::new(),
            healing: false,
            has_too_many_faults: false,
            cluster_files: BTreeMap::new(),
            first: Arc::clone(&configuration),
            changes: Changes::default(),
            replicators: None,
            configuration,
            rng,
            setup,
        }
    }

    /// Adds a correct replica.
    pub fn add_replica(&mut self, number: u16) {
        let options = self.setup.replica_options(&self.configuration, number);
        self.add_replica_machine(number, Box::new(Replica::new(options)), true);
    }

    /// Adds a replica of any kind.
    pub fn add_replica_machine(
        &mut self,
        number: u16,
        machine: Box<dyn ReplicaMachine>,
        correct: bool,
    ) {
        let disk = self.settled_disk(ReplicaId(number));
        let key = self.setup.replica_key(number);
        let is_member = self.first.replica_of(&public(&key)).is_some();
        let origin = if is_member {
            LogOrigin::Begun(public(&key), Arc::clone(&self.first))
        } else {
            LogOrigin::Prepared(Preparation::FirstStart)
        };
        let log = self.log_state(&origin, &disk, 0);
        let host = Host::start(
            key,
            &self.first,
            [(FileName::Configuration, codec::encode(&*self.first))].into(),
            Default::default(),
            origin,
            log,
        );
        let host = host.expect("the directory fits");
        let timing = self.timing();
        let mut paused = Paused::at_start(&host, &timing, 0, self.now_us);
        if let Some(served) = &host.serves {
            paused.witness.on_serving(served.initial_generation());
        }
        let node = ReplicaNode {
            host,
            paused,
            machine,
            correct,
            alive: true,
            supervisor: correct
                .then(|| disk.settled_supervisor(self.configuration.size(), ReplicaId(number))),
            batch: None,
            lost: false,
            disk,
            timing,
            cpu: None,
            work_limits: WorkLimits::default(),
            crash_at_write: None,
            full_until_us: 0,
        };
        self.replicas.insert(ReplicaId(number), node);
        if correct {
            self.observer.trust_replica(ReplicaId(number));
        }
    }

    /// Adds a correct client with its own client key. It is not connected yet.
    pub fn add_client(&mut self) -> usize {
        let number = self.clients.len();
        let key = self.setup.client_key(number);
        self.add_client_of(key, Session(number as u64 + 1))
    }

    /// Adds a correct client with this private key and session.
    pub fn add_client_of(&mut self, key: SigningKey, session: Session) -> usize {
        let identity = client_id(&key, session);
        let options = self.setup.client_options(&self.first, key, session);
        let client = client::Client::new(options);
        let machine = Box::new(BatchingClient::new(client, self.setup.batch_delay));
        self.observer.trust_client(identity);
        self.add_client_machine(machine, identity, true)
    }

    /// Adds a client of any kind.
    pub fn add_client_machine(
        &mut self,
        machine: Box<dyn ClientMachine>,
        identity: ClientId,
        correct: bool,
    ) -> usize {
        // Replicas would ignore a client that is not listed, so its attacks would test nothing.
        let is_listed = self.first.policy().admits(&identity.key);
        assert!(is_listed, "the setup lists too few client keys");
        let node = ClientNode {
            machine,
            identity,
            configuration: Arc::clone(&self.first),
            accepted_by: BTreeSet::new(),
            was_admitted: false,
            correct,
            alive: true,
            timing: self.timing(),
        };
        self.clients.push(node);
        self.clients.len() - 1
    }

    /// Returns the virtual time, in microseconds.
    pub fn now_us(&self) -> u64 {
        self.now_us
    }

    /// Returns the virtual time of the next event, in microseconds.
    pub fn next_event_us(&self) -> Option<u64> {
        self.schedule.next_us()
    }

    /// Returns the number of events so far.
    pub fn steps(&self) -> u64 {
        self.steps
    }

    /// Leaves the current event out of [`Self::steps`], because it was only a poll by a workload
    /// that waits.
    pub(crate) fn discount_step(&mut self) {
        self.steps -= 1;
    }

    /// Returns how many of the events concerned correct nodes, and no others.
    pub fn correct_steps(&self) -> u64 {
        self.correct_steps
    }

    /// Returns whether the faults have ended.
    pub fn is_healing(&self) -> bool {
        self.healing
    }

    /// Notes that the faults have ended.
    pub fn begin_healing(&mut self) {
        self.trace(|| "healing".to_owned());
        self.healing = true;
    }

    /// Returns whether no running client has anything left to do in the background.
    pub fn clients_are_idle(&self) -> bool {
        self.clients
            .iter()
            .filter(|node| node.alive)
            .all(|node| node.machine.is_idle())
    }

    pub fn violations(&self) -> &[String] {
        &self.violations
    }

    /// Records a violation, which ends the run.
    pub fn violation(&mut self, what: String) {
        if self.has_too_many_faults {
            return;
        }
        self.trace(|| format!("VIOLATION {what}"));
        self.violations.push(what);
    }

    pub fn nodes(&self) -> Vec<Node> {
        let replicas = self.replicas.keys().map(|id| Node::Replica(*id));
        replicas
            .chain((0..self.clients.len()).map(Node::Client))
            .collect()
    }

    /// Records the violations that the observer has found.
    pub fn collect_violations(&mut self) {
        for violation in self.observer.take_violations() {
            self.violation(violation);
        }
    }

    /// Adds a line to the trace, if tracing is on.
    pub(crate) fn trace(&self, text: impl FnOnce() -> String) {
        self.trace.line(self.now_us, text);
    }

    /// Plans a function call.
    pub fn after(&mut self, delay_us: u64, act: impl FnOnce(&mut Self) + Send + 'static) {
        self.plan(self.now_us + delay_us, Event::Act(Box::new(act)));
    }

    /// Runs for this virtual time.
    pub fn run_for(&mut self, span_us: u64) {
        let end = self.now_us + span_us;
        self.run_until(span_us, |_| false);
        self.now_us = self.now_us.max(end);
    }

    /// Runs until the condition holds, a violation is recorded, or no event is left within
    /// `span_us` of virtual time. Returns whether the condition holds.
    pub fn run_until(&mut self, span_us: u64, holds: impl Fn(&Self) -> bool) -> bool {
        let end = self.now_us.saturating_add(span_us);
        loop {
            if holds(self) {
                return true;
            }
            let next = self.schedule.next_us();
            if next.is_none_or(|at| at > end) || !self.violations.is_empty() {
                return false;
            }
            self.step();
        }
    }

    /// Handles the next event.
    pub fn step(&mut self) {
        let Some((slot, event)) = self.schedule.pop() else {
            return;
        };
        self.now_us = self.now_us.max(slot.0);
        if let Some(later) = self.postponed(&event) {
            return self.schedule.postpone(slot, event, later);
        }
        self.steps += 1;
        let sender = match &event {
            Event::Arrival(delivery) => Some(delivery.envelope.from),
            _ => None,
        };
        let is_correct = |node| self.is_correct(node);
        self.correct_steps +=
            u64::from(event.node().is_some_and(is_correct) && sender.is_none_or(is_correct));
        match event {
            Event::Arrival(delivery) => self.on_arrival(delivery),
            Event::Connect(link) => self.on_connect(link),
            Event::Notice(node, notice) => self.on_notice(node, notice),
            Event::Synced(replica) => self.on_synced(replica),
            Event::Tick(node) => self.on_tick(node),
            Event::Act(act) => act(self),
        }
        self.collect_violations();
    }

    pub(crate) fn plan(&mut self, at_us: u64, event: Event<Self>) {
        self.schedule.plan(at_us, event);
    }

    /// Drops the notices about the old connections of a machine. These notices would otherwise
    /// reach its next process, or arrive in its next configuration.
    pub(crate) fn drop_notices(&mut self, to: Node) {
        self.schedule.drop_notices(to);
        if let Node::Replica(id) = to
            && let Some(cpu) = &mut self.node(id).cpu
        {
            cpu.clear();
        }
    }

    fn on_arrival(&mut self, delivery: Delivery) {
        if !self.network.arrives(&delivery) {
            return;
        }
        let Envelope { from, to, message } = delivery.envelope;
        self.trace(|| format!("{from} => {to} {message}"));
        match (from, to, message) {
            (Node::Client(from), Node::Replica(to), Message::Request(request)) => {
                let from = self.clients[from].identity;
                self.drive_replica(to, replica::Input::Client(from, request));
            }
            (Node::Replica(from), Node::Replica(to), Message::Peer(message)) => {
                self.drive_replica(to, replica::Input::Peer(from, message));
            }
            (Node::Replica(from), Node::Client(to), Message::Reply(reply)) => {
                if let ReplyBody::Journal(page) = &reply.body {
                    self.on_journal(to, from, page);
                }
                self.drive_client(to, client::Input::Reply(from, reply));
            }
            (from, to, message) => {
                self.violation(format!(
                    "{from} sent {to} the wrong type of message: {message}"
                ));
            }
        }
    }

    fn on_notice(&mut self, node: Node, notice: Notice) {
        self.trace(|| format!("{node} {notice:?}"));
        match (node, notice) {
            (Node::Replica(id), Notice::Replica(input)) => self.drive_replica(id, input),
            (Node::Client(number), Notice::Client(input)) => self.drive_client(number, input),
            (node, notice) => unreachable!("{notice:?} for {node}"),
        }
    }

    fn on_tick(&mut self, node: Node) {
        let now_us = self.now_us;
        match (self.timing_of(node).map(|timing| timing.tick(now_us)), node) {
            (Some(Tick::Due), Node::Replica(id)) => self.drive_replica(id, replica::Input::Tick),
            (Some(Tick::Due), Node::Client(number)) => {
                self.drive_client(number, client::Input::Tick);
            }
            (Some(Tick::Stuck), _) => {
                let deadline = self.deadline(node);
                self.violation(format!("{node} ticks without end at {deadline:?}"));
            }
            (Some(Tick::Stale) | None, _) => {}
        }
    }

    /// Plans the tick that the machine wants. Ticks that were planned before are dropped when their
    /// time comes.
    pub(crate) fn arm(&mut self, node: Node) {
        let deadline = self.deadline(node).map(|(at, _)| at);
        let now_us = self.now_us;
        let wanted = self
            .timing_of(node)
            .and_then(|timing| timing.arm(now_us, deadline));
        if let Some(at_us) = wanted {
            self.plan(at_us, Event::Tick(node));
        }
    }

    fn deadline(&self, node: Node) -> Option<(bts_core::time::Time, &'static str)> {
        match node {
            Node::Replica(id) => self.replicas.get(&id)?.machine.deadline(),
            Node::Client(number) => self.clients.get(number)?.machine.deadline(),
        }
    }

    pub(crate) fn timing_of(&mut self, node: Node) -> Option<&mut Timing> {
        match node {
            Node::Replica(id) => self.replicas.get_mut(&id).map(|node| &mut node.timing),
            Node::Client(number) => self.clients.get_mut(number).map(|node| &mut node.timing),
        }
    }

    fn timing(&mut self) -> Timing {
        let skew = self.setup.skew_per_mille;
        let rate = 1000 + self.rng.between(0, 2 * skew) - skew;
        let offset_us = match skew {
            0 => 0,
            _ => self.rng.below(1_000_000),
        };
        Timing::new(Clock::new(offset_us, rate))
    }
}

impl fmt::Debug for World {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "world of {} after {} us", self.setup.seed, self.now_us)
    }
}
