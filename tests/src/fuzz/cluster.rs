//! Fuzzes a whole cluster in the simulator. Three replicas and two clients are correct. One replica
//! and two clients are malicious: the bytes determine what they send. The answers to correct
//! clients must be linearizable, and their operations must end after the faults end.

use bts_core::client::{Handle, Input, Outcome, Outputs};
use bts_core::codec;
use bts_core::ids::{ClientId, ReplicaId};
use bts_core::message::ClientRequest;
use bts_core::time::Time;

use super::faulty::Faulty;
use crate::adversary::Adversaries;
use crate::check;
use crate::kit::machine::ClientMachine;
use crate::kit::node::{Envelope, Message, Node, replica};
use crate::kit::rng::Rng;
use crate::sim::Invocation;
use crate::sim::cluster::{Cluster, take, template};
use crate::sim::setup::{Setup, public};
use crate::sim::world::World;

/// Maximum number of steps in a run.
const STEPS_MAX: usize = 48;
/// Maximum number of operations of correct clients.
const OPERATIONS_MAX: usize = 12;
/// Time limit for operations after the faults end, in microseconds of virtual time.
const TIMEOUT_US: u64 = 120_000_000;
/// Maximum number of events in a run.
const EVENTS_MAX: u64 = 200_000;
const FAULTY: u16 = 3;

/// Runs a cluster. The bytes determine each step.
pub fn cluster(bytes: &[u8]) {
    let mut rng = Rng::from_input(bytes);
    let mut fuzzed = FuzzedCluster::new();
    for _ in 0..STEPS_MAX {
        if rng.is_exhausted() {
            break;
        }
        fuzzed.step(&mut rng);
        fuzzed.listen();
        fuzzed.assert_no_violation();
    }
    fuzzed.end();
}

/// The cluster and its malicious processes.
struct FuzzedCluster {
    cluster: Cluster,
    faulty: Faulty,
    correct: Vec<usize>,
    malicious: Vec<usize>,
    asked: Vec<(ClientId, ClientRequest)>,
    operations: Vec<Handle>,
}

impl FuzzedCluster {
    fn new() -> Self {
        let mut cluster = Cluster::of(Setup::fault_free(4, 1), &[FAULTY]);
        let faulty = Faulty::new(&cluster.world.setup, &[FAULTY]);
        let correct = vec![cluster.client(), cluster.client()];
        let malicious = |name: &ClientId| {
            let passive = Box::new(PassiveClient(faulty.adversaries.clone()));
            let number = cluster.world.add_client_machine(passive, *name, false);
            cluster.world.connect_client(number, 1);
            number
        };
        let malicious = faulty.names.iter().map(malicious).collect();
        cluster.run_ms(10);
        Self {
            cluster,
            faulty,
            correct,
            malicious,
            asked: Vec::new(),
            operations: Vec::new(),
        }
    }

    fn step(&mut self, rng: &mut Rng) {
        match rng.index(16) {
            0..=2 => {
                let span_us = 200 << rng.index(12);
                self.cluster.world.run_for(span_us);
            }
            3..=5 => {
                let from = Node::Client(self.malicious[rng.index(2)]);
                let request = self.faulty.request(rng);
                self.tell(rng, from, 4, &Message::Request(request));
            }
            6..=8 => {
                let message = self.faulty.peer_message(rng);
                self.faulty
                    .adversaries
                    .learn_from(ReplicaId(FAULTY), &message);
                self.tell(rng, replica(FAULTY), 3, &Message::Peer(message));
            }
            9 | 10 => self.answer(rng),
            11 => {
                if let Ok(message) = codec::decode_peer(&rng.chunk()) {
                    self.tell(rng, replica(FAULTY), 3, &Message::Peer(message));
                }
            }
            12..=14 => self.operate(rng),
            _ => self.inject_fault(rng),
        }
    }

    /// Sends a message to some of the first `among` replicas.
    fn tell(&mut self, rng: &mut Rng, from: Node, among: u16, message: &Message) {
        self.faulty.adversaries.learn(message);
        let chosen = rng.byte();
        for number in (0..among).filter(|number| chosen >> number & 1 == 0) {
            let (to, message) = (replica(number), message.clone());
            self.cluster.world.send(Envelope { from, to, message });
        }
    }

    /// Makes the malicious replica answer one of the latest requests.
    fn answer(&mut self, rng: &mut Rng) {
        let latest: Vec<_> = self.asked.iter().rev().take(8).cloned().collect();
        let Some((client, request)) = rng.pick(&latest).cloned() else {
            return;
        };
        let reply = self.faulty.reply(&request, rng);
        let setup = &self.cluster.world.setup;
        let is_it = |number: &&usize| public(&setup.client_key(**number)) == client.key;
        let Some(to) = self.correct.iter().find(is_it).copied() else {
            return;
        };
        let to = Node::Client(to);
        let (from, message) = (replica(FAULTY), Message::Reply(reply));
        self.faulty.adversaries.learn(&message);
        self.cluster.world.send(Envelope { from, to, message });
    }

    fn operate(&mut self, rng: &mut Rng) {
        if self.operations.len() >= OPERATIONS_MAX {
            return;
        }
        let client = self.correct[rng.index(2)];
        let op = self.faulty.operation(false, rng);
        self.operations.push(self.cluster.start(client, op));
    }

    fn inject_fault(&mut self, rng: &mut Rng) {
        let nodes = self.cluster.world.nodes();
        let one = nodes[rng.index(nodes.len())];
        let other = nodes[rng.index(3)];
        match rng.index(4) {
            0 => self.cluster.world.cut_one_way(one, other),
            1 => self.cluster.heal(),
            2 => self.cluster.world.reset((one, other)),
            _ => {
                if let Some(handle) = rng.pick(&self.operations) {
                    self.cluster.world.cancel(*handle);
                }
            }
        }
    }

    /// Tells the malicious processes what the malicious replica has received.
    fn listen(&mut self) {
        for heard in self.cluster.heard(FAULTY) {
            self.faulty.adversaries.learn_input(&heard);
            if let bts_core::replica::Input::Client(client, request) = heard {
                self.asked.push((client, request));
            }
        }
    }

    fn assert_no_violation(&mut self) {
        self.cluster.assert_no_violation();
        let events = self.cluster.world.steps();
        assert!(events < EVENTS_MAX, "too many events: {events}");
    }

    /// Ends all faults. Operations that do not block must finish, and those that still wait are
    /// cancelled. Then a client takes all remaining tuples, and the history is checked.
    fn end(mut self) {
        self.cluster.heal();
        self.wait("every operation that does not wait ends", |operation| {
            operation.waits
        });
        let open: Vec<_> = self
            .cluster
            .world
            .unfinished()
            .map(|one| one.handle)
            .collect();
        for handle in open {
            self.cluster.world.cancel(handle);
        }
        self.wait("every operation that is cancelled ends", |_| false);
        let last = self.cluster.client();
        let anything = ["* *", "", "* * *"].map(template);
        for template in anything {
            let mut found = true;
            while found {
                let handle = self.cluster.start(last, take(template.clone(), false));
                self.wait("what is left can be taken", |_| false);
                found = self.cluster.world.outcome(handle) != Some(&Outcome::None);
            }
        }
        let result = check::check_history(&self.cluster.world.history());
        let why = result.violations.join("\n");
        assert!(why.is_empty(), "{why}");
    }

    /// Lets time pass until all operations have finished, except those for which `may_be_open` is
    /// true.
    fn wait(&mut self, what: &str, may_be_open: fn(&Invocation) -> bool) {
        let done =
            |world: &World| world.steps() >= EVENTS_MAX || world.unfinished().all(may_be_open);
        let in_time = self.cluster.world.run_until(TIMEOUT_US, done);
        self.assert_no_violation();
        let open: Vec<_> = self
            .cluster
            .world
            .unfinished()
            .map(ToString::to_string)
            .collect();
        assert!(
            in_time,
            "not within two minutes: {what}\n{}",
            open.join("\n")
        );
    }
}

/// A malicious client that only receives. The bytes determine what it sends.
#[derive(Debug)]
struct PassiveClient(Adversaries);

impl ClientMachine for PassiveClient {
    fn handle(&mut self, _now: Time, input: Input, _out: &mut Outputs) {
        if let Input::Reply(_, reply) = input {
            self.0.learn(&Message::Reply(reply));
        }
    }
}
