//! Connects simulated processes to the replicas of a [`World`], and keeps the time of this world
//! equal to tokio's.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bts_certs::PrivateKey;
use bts_client::Config;
use bts_client::host::LinkEvent;
use bts_core::client::{Input, Outputs};
use bts_core::configuration::ReplicaInfo;
use bts_core::ids::{ClientId, PublicKey, ReplicaId};
use bts_core::message::ClientRequest;
use bts_core::reconfiguration::Transition;
use bts_core::replicator::Limits;
use bts_core::time::{Span, Time};
use bts_link::Exchange;
use bts_link::cluster::Cluster;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::pause_faults::{self, PausePlan, Questioner};
use super::plan::{CLIENTS, EPOCH, LIAR, Plan, REPLICAS, SPARE, Scene, Subject, micros};
use crate::adversary::Adversaries;
use crate::adversary::file_liar::FileLiar;
use crate::kit::machine::ClientMachine;
use crate::kit::node::{Envelope, Message, Node, replica};
use crate::kit::rng::Rng;
use crate::sim::files::Backup;
use crate::sim::process::file_hosts::FileSetup;
use crate::sim::setup::{Setup, public};
use crate::sim::world::World;

/// The settings of each client, by its name.
pub(super) type Configs = BTreeMap<&'static str, Config>;

/// Something that the network is to do. The numbers name processes.
#[derive(Debug)]
pub(super) enum Order {
    Connect(usize, ClientId, mpsc::UnboundedSender<LinkEvent>),
    Send(usize, ReplicaId, Arc<ClientRequest>),
    File(usize, ReplicaId, Box<Exchange>),
    /// Ends the connections of a process, and allows no new ones for this time.
    CutOff(usize, Duration),
    /// Delays the messages of a process in one direction until this time is over.
    Delay(usize, Direction, Duration),
    Crash(usize),
    /// Crashes a replica, and restarts it after this time.
    Restart(ReplicaId, Duration),
    Checkpoint,
    /// Makes the replicas pause, while this process holds a lock.
    Pause(usize, PausePlan),
    BackUp,
    /// Starts a new cluster from the backup.
    Restore(oneshot::Sender<Configs>),
    Act(Action),
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    Requests,
    Replies,
}

pub(super) struct Action(pub(super) Box<dyn FnOnce(&mut World) + Send>);

/// What the network tells the checks of a run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Notice<'a> {
    /// Time has passed in this world.
    Progress(&'a World),
    /// The next world starts from a backup.
    Restore,
}

#[derive(Debug)]
pub(super) struct Network {
    world: World,
    plan: Plan,
    cluster: Cluster,
    began: Instant,
    orders: mpsc::UnboundedReceiver<Order>,
    /// The number of each process's client in the world.
    clients: BTreeMap<usize, usize>,
    /// The client key of each process.
    keys: BTreeMap<usize, PublicKey>,
    backup: Option<Backup>,
}

/// Stands for a client of the library in the world, and passes its inputs on.
#[derive(Debug)]
struct Proxy {
    cluster: Cluster,
    events: mpsc::UnboundedSender<LinkEvent>,
}

impl Network {
    /// Starts the replicas. With `prints`, each message is printed.
    pub(super) fn new(plan: &Plan, prints: bool) -> (Self, mpsc::UnboundedSender<Order>) {
        let mut world = World::new(setup(plan));
        if prints {
            world.trace.switch_on(true);
        }
        for number in 0..REPLICAS {
            let Some(kind) = plan.liar.as_ref().filter(|_| number == LIAR) else {
                world.add_replica(number);
                continue;
            };
            let options = world.setup.replica_options(&world.configuration, number);
            let adversaries = Adversaries::new(Arc::clone(&world.configuration));
            let machine = kind.machine(options, adversaries, Rng::new(plan.seed));
            world.add_replica_machine(number, machine, false);
            world.add_change_liar(number, kind);
        }
        match plan.subject {
            _ if plan.has_pauses() => pause_faults::prepare(&mut world),
            Subject::Claims if plan.claims.scene == Scene::Tree => {
                world.add_spare(SPARE);
                world.add_replicators(file_setup(plan), BTreeMap::new());
            }
            _ => world.add_replicators(file_setup(plan), BTreeMap::new()),
        }
        if plan.liar.is_some() {
            world.add_file_liar(ReplicaId(LIAR), FileLiar::draw(&mut Rng::new(plan.seed)));
        }
        world.connect_all(1_000);
        let (sender, orders) = mpsc::unbounded_channel();
        let network = Self {
            plan: plan.clone(),
            cluster: cluster_of(&world),
            world,
            began: Instant::now(),
            orders,
            clients: BTreeMap::new(),
            keys: BTreeMap::new(),
            backup: None,
        };
        (network, sender)
    }

    pub(super) fn configs(&self) -> Configs {
        let config = |(number, name)| {
            let key = PrivateKey(self.world.setup.client_key(number));
            let config = Config::new(self.cluster.clone(), key.identity(name));
            (name, config.expect("the identity of a client"))
        };
        CLIENTS.into_iter().enumerate().map(config).collect()
    }

    pub(super) fn events(&self) -> u64 {
        self.world.steps()
    }

    /// Runs until a check of the world finds a violation, and returns it.
    pub(super) async fn run(&mut self, mut notify: impl FnMut(Notice<'_>)) -> String {
        loop {
            let next_us = self.world.next_event_us();
            let next = self.began + Duration::from_micros(next_us.unwrap_or(0));
            let order = tokio::select! {
                biased;
                Some(order) = self.orders.recv() => Some(order),
                () = sleep_until(next), if next_us.is_some() => None,
            };
            self.world
                .run_for(micros(self.began.elapsed()) - self.world.now_us());
            notify(Notice::Progress(&self.world));
            if self.backup.is_none() && self.plan.claims.scene == Scene::Restore {
                self.backup = self.world.complete_backup();
            }
            if let Some(order) = order {
                if let Order::Restore(_) = order {
                    notify(Notice::Restore);
                }
                self.execute(order);
            }
            if let Some(violation) = self.world.violations().first() {
                return violation.clone();
            }
        }
    }

    fn execute(&mut self, order: Order) {
        match order {
            Order::Connect(process, identity, events) => {
                let cluster = self.cluster.clone();
                let proxy = Box::new(Proxy {
                    cluster,
                    events: events.clone(),
                });
                let client = self.world.add_client_machine(proxy, identity, true);
                self.clients.insert(process, client);
                self.keys.insert(process, identity.key);
                self.world.connect_client(client, 5_000);
                if self.plan.has_pauses() {
                    Questioner::start_all(&mut self.world, &self.plan, client, &events);
                }
            }
            Order::Send(process, to, request) => self.world.send(Envelope {
                from: Node::Client(self.clients[&process]),
                to: Node::Replica(self.replica_at(process, to)),
                message: Message::Request(Arc::unwrap_or_clone(request)),
            }),
            Order::File(process, to, exchange) => {
                let asker = (self.world.new_connection(), self.keys[&process]);
                let request = exchange.request.clone();
                let to = self.replica_at(process, to);
                self.world.ask_about_files(asker, to, request, |_, reply| {
                    if let Some(reply) = reply {
                        exchange.answer(reply);
                    }
                });
            }
            Order::CutOff(process, time) => {
                if let Some(client) = self.clients.get(&process) {
                    self.cut_off(Node::Client(*client), time);
                }
            }
            Order::Delay(process, direction, time) => self.delay(process, direction, time),
            Order::Crash(process) => {
                if let Some(client) = self.clients.get(&process) {
                    self.world.crash_client(*client);
                }
            }
            Order::Restart(id, time) => self.world.crash_for(id, micros(time)),
            Order::Checkpoint => self.world.make_checkpoint(),
            Order::Pause(process, pause) => pause.begin(&mut self.world, self.clients[&process]),
            Order::BackUp => self.world.ask_for_backup(),
            Order::Restore(reply) => self.restore(reply),
            Order::Act(Action(act)) => act(&mut self.world),
        }
    }

    /// Returns the replica that has this place in the configuration of a process.
    fn replica_at(&self, process: usize, place: ReplicaId) -> ReplicaId {
        self.world.cluster_of_client(self.clients[&process]).1[usize::from(place.0)]
    }

    fn delay(&mut self, process: usize, direction: Direction, time: Duration) {
        let Some(client) = self.clients.get(&process).copied().map(Node::Client) else {
            return;
        };
        let held = self.world.hold(move |envelope| match direction {
            Direction::Requests => envelope.from == client,
            Direction::Replies => envelope.to == client,
        });
        self.world
            .after(micros(time), move |world| world.release(held));
    }

    fn restore(&mut self, reply: oneshot::Sender<Configs>) {
        let Some(backup) = &self.backup else {
            panic!("a backup ends");
        };
        let (world, genesis) = backup.restore(setup(&self.plan), file_setup(&self.plan));
        let trace = std::mem::take(&mut self.world.trace);
        self.world = world;
        self.world.trace = trace;
        self.world.connect_all(1_000);
        self.cluster = self.cluster.after_checkpoint(genesis);
        self.began = Instant::now();
        self.clients.clear();
        let _ = reply.send(self.configs());
    }

    fn cut_off(&mut self, client: Node, time: Duration) {
        for replica in (0..REPLICAS).map(replica) {
            self.world.cut(client, replica);
            self.world.reset((client, replica));
            self.world.after(micros(time), move |world| {
                world.heal_one_way(client, replica);
                world.heal_one_way(replica, client);
            });
        }
    }
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Action")
    }
}

impl ClientMachine for Proxy {
    fn on_transition(&mut self, transition: &Transition) {
        let next = self.cluster.after_verified(transition);
        self.cluster = next.expect("the world has verified it");
    }

    fn handle(&mut self, _: Time, input: Input, _: &mut Outputs) {
        let event = match input {
            Input::Connected(replica) => LinkEvent::Connected(replica),
            Input::Disconnected(replica) => LinkEvent::Disconnected(replica),
            Input::Reply(replica, reply) => LinkEvent::Reply(replica, Box::new(reply)),
            Input::Reconfigured(_) => LinkEvent::Reconfigured(self.cluster.clone()),
            other => unreachable!("only the library makes the input {other:?}"),
        };
        // The client may have closed.
        let _ = self.events.send(event);
    }
}

fn setup(plan: &Plan) -> Setup {
    let mut setup = Setup::fault_free(REPLICAS, 1);
    setup.seed = plan.seed;
    setup.client_keys = CLIENTS.len();
    setup.policy.operators.insert(public(&setup.client_key(0)));
    setup.conditions.delay_us = plan.delay_us;
    setup.encoded_per_mille = 20;
    if plan.has_pauses() {
        setup.skew_per_mille = 100;
    }
    if plan.claims.scene == Scene::Restore {
        setup.add_backup_operator();
    }
    setup.ballot_timeout = Span::from_millis(200);
    setup.limits.stored_bytes_per_client = plan.quota_bytes();
    setup.store_bytes = 1 << 30;
    // Listings then have several parts.
    setup.limits.page_entries = 8;
    setup.summarize_in_most_runs();
    let epoch_ms = EPOCH.as_secs() * 1000;
    setup.wall_clocks_ms = epoch_ms..epoch_ms + 1000;
    setup
}

fn file_setup(plan: &Plan) -> FileSetup {
    FileSetup {
        limits: Limits {
            disk_bytes: 1 << 40,
            total_bytes: 1 << 38,
            client_bytes: plan.quota_bytes(),
        },
        disk_op_us: 1_000,
        failures_per_mille: 0,
        block_us: 5_000,
        audit_us: 60_000_000,
    }
}

fn cluster_of(world: &World) -> Cluster {
    let configuration = &world.configuration;
    let info = |(number, key): (usize, &_)| ReplicaInfo {
        name: format!("replica-{number}"),
        address: format!("host-{number}:7400"),
        key: *key,
    };
    let replicas: Vec<_> = configuration.keys().iter().enumerate().map(info).collect();
    let id = configuration.signing_context().cluster;
    Cluster::new(id, 1, &replicas, configuration.policy()).expect("a valid cluster")
}
