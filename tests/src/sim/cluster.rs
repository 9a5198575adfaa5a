//! A cluster for directed tests. Nothing fails by itself: the test decides what happens, step by
//! step.
//!
//! ```no_run
//! use bts_tests::sim::cluster::{Cluster, template, tuple};
//! use bts_tests::kit::node::replica;
//!
//! let mut c = Cluster::new(4, 1, &[3]);              // s3 sends only what the test makes it send
//! let [a, b] = c.clients();                          // two clients, connected to all replicas
//! let hold = c.world.hold(move |f| f.is("out") && f.to == replica(2)); // delays the entry on its way to s2
//! c.out(a, tuple("todo 1"));                         // returns when the operation has ended
//! let swap = c.start_swap(b, template("todo *"), tuple("doing 1"));
//! c.run_ms(20);
//! c.crash_client(b);
//! c.world.release(hold);                             // now s2 receives the entry
//! assert_eq!(c.rdp(a, template("nothing *")), None);
//! c.check_history();                                 // panics if the history is not linearizable
//! # let _ = swap;
//! ```
//!
//! * Tuples and templates consist of words. Numbers become unsigned integers, and other words
//!   become texts. In templates, `*` matches anything, and `uint` and `text` match all values of a
//!   type.
//! * `out`, `rdp`, `inp`, `take` (an `in`) and `swapp` wait until the operation ends, and panic
//!   after a minute of virtual time. `start` does not wait. `finish` waits for an operation that
//!   was started.
//! * [`World::hold`] delays the messages that its filter selects until [`World::release`], and
//!   [`World::lose`] drops them. [`World::send`] sends a message in the name of any node.
//! * The replicas listed in [`Cluster::new`] are scripted: they send nothing by themselves.
//!   [`Cluster::heard`] returns what they received, and [`Cluster::forge`] signs with their private
//!   keys. [`Cluster::with`] takes any other machine.
//! * `c.show()` prints all events from then on. To see them, run `cargo test NAME -- --nocapture`.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bts_core::client::{Handle, Op, Outcome, TakeCallback};
use bts_core::content::NewTuple;
use bts_core::expiry::Expiry;
use bts_core::hash::Digest;
use bts_core::ids::{ContentHash, ReplicaId, Session, SpaceName, VersionId};
use bts_core::key;
use bts_core::message::FoundVersion;
use bts_core::replica::Input;
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{Field, FieldType, Tuple};

use super::setup::Setup;
use super::world::World;
use crate::adversary::forge::ReplicaForge;
use crate::adversary::scripted_replica::{Inbox, ScriptedReplica};
use crate::check;
use crate::kit::machine::ReplicaMachine;
use crate::kit::node::{Envelope, Node, replica};

/// How long an operation may take, in microseconds of virtual time.
const TIMEOUT_US: u64 = 60_000_000;

/// A cluster that a test controls.
#[derive(Debug)]
pub struct Cluster {
    pub world: World,
    inboxes: Vec<(ReplicaId, Inbox)>,
}

impl Cluster {
    /// Creates a cluster of `n` replicas, of which up to `f` may be faulty. The replicas in
    /// `scripted` send nothing by themselves.
    pub fn new(n: u16, f: usize, scripted: &[u16]) -> Self {
        Self::of(Setup::fault_free(n, f), scripted)
    }

    /// As [`new`](Self::new), but with any setup.
    pub fn of(setup: Setup, scripted: &[u16]) -> Self {
        let mut inboxes = Vec::new();
        let mut machines: Vec<(u16, Box<dyn ReplicaMachine>)> = Vec::new();
        for number in scripted {
            let (replica, inbox) = ScriptedReplica::mute();
            inboxes.push((ReplicaId(*number), inbox));
            machines.push((*number, Box::new(replica)));
        }
        Self {
            inboxes,
            ..Self::with(setup, machines)
        }
    }

    /// Creates a cluster in which these machines replace correct replicas.
    pub fn with(setup: Setup, machines: Vec<(u16, Box<dyn ReplicaMachine>)>) -> Self {
        let mut world = World::new(setup);
        for number in 0..world.setup.replicas {
            if machines.iter().all(|(taken, _)| *taken != number) {
                world.add_replica(number);
            }
        }
        for (number, machine) in machines {
            world.add_replica_machine(number, machine, false);
        }
        world.connect_all(1);
        let inboxes = Vec::new();
        let mut cluster = Self { world, inboxes };
        cluster.run_ms(10);
        cluster
    }

    /// Prints every event from now on.
    pub fn show(&mut self) {
        self.world.trace.switch_on(true);
    }

    /// Adds a correct client with its own client key, connected to all replicas.
    pub fn client(&mut self) -> usize {
        let client = self.world.add_client();
        self.connect(client)
    }

    /// Adds `N` correct clients.
    pub fn clients<const N: usize>(&mut self) -> [usize; N] {
        std::array::from_fn(|_| self.client())
    }

    /// Adds another client with the client key of `of`.
    pub fn sibling(&mut self, of: usize) -> usize {
        let key = self.world.setup.client_key(of);
        let client = self.world.add_client_of(key, Session(1000 + of as u64));
        self.connect(client)
    }

    pub fn crash_client(&mut self, client: usize) {
        self.world.crash_client(client);
    }

    /// Returns a forge that signs anything with the private key of a replica.
    pub fn forge(&self, number: u16) -> ReplicaForge {
        let key = self.world.setup.replica_key(number);
        ReplicaForge::new(&self.world.configuration, ReplicaId(number), key)
    }

    /// Returns what a scripted replica has received since the last call.
    pub fn heard(&mut self, number: u16) -> Vec<Input> {
        let inbox = self.inboxes.iter().find(|(id, _)| id.0 == number);
        let (_, inbox) = inbox.expect("a scripted replica of this cluster");
        std::mem::take(&mut *inbox.lock().expect("not poisoned"))
    }

    /// Records what `pick` returns for the messages that are sent from now on.
    pub fn record<T: Send + 'static>(
        &mut self,
        pick: impl Fn(&Envelope) -> Option<T> + Send + 'static,
    ) -> Arc<Mutex<Vec<T>>> {
        let picked = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&picked);
        self.world.lose(move |envelope| {
            shared.lock().expect("one thread").extend(pick(envelope));
            false
        });
        picked
    }

    /// Drops all messages of a client after the next `count`, as if the client crashed then.
    pub fn silence_after(&mut self, client: usize, count: usize) {
        let sent = AtomicUsize::new(0);
        self.world.lose(move |envelope| {
            envelope.from == Node::Client(client) && sent.fetch_add(1, Ordering::Relaxed) >= count
        });
    }

    pub fn run_ms(&mut self, span_ms: u64) {
        self.world.run_for(span_ms * 1000);
        self.assert_no_violation();
    }

    /// Runs until the condition holds. Panics after a minute of virtual time.
    pub fn run_until(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        let held = self.world.run_until(TIMEOUT_US, holds);
        self.assert_no_violation();
        assert!(held, "not within a minute: {what}");
    }

    /// Delays the messages between two nodes in both directions, until `heal`.
    pub fn cut(&mut self, one: Node, other: Node) {
        self.world.cut(one, other);
    }

    /// Cuts a replica off from all nodes that exist now.
    pub fn isolate(&mut self, number: u16) {
        for other in self.world.nodes() {
            if other != replica(number) {
                self.cut(replica(number), other);
            }
        }
    }

    /// Ends all cuts.
    pub fn heal(&mut self) {
        self.world.heal_all();
    }

    pub fn start(&mut self, client: usize, op: Op) -> Handle {
        self.world.invoke(client, op)
    }

    /// Waits until an operation ends.
    pub fn finish(&mut self, handle: Handle) -> Outcome {
        self.run_until("the end of an operation", |world| {
            world.outcome(handle).is_some()
        });
        self.world.outcome(handle).cloned().expect("it just ended")
    }

    /// Returns whether an operation has not ended yet.
    pub fn is_open(&self, handle: Handle) -> bool {
        self.world.outcome(handle).is_none()
    }

    pub fn out(&mut self, client: usize, tuple: Tuple) -> VersionId {
        let handle = self.start(client, out(tuple));
        match self.finish(handle) {
            Outcome::Written(id, _) => id,
            other => panic!("an out ended with {other:?}"),
        }
    }

    pub fn rdp(&mut self, client: usize, template: Template) -> Option<FoundVersion> {
        let handle = self.start(client, read(template, false));
        found(self.finish(handle))
    }

    pub fn inp(&mut self, client: usize, template: Template) -> Option<FoundVersion> {
        let handle = self.start(client, take(template, false));
        found(self.finish(handle))
    }

    /// Runs an `in`.
    pub fn take(&mut self, client: usize, template: Template) -> FoundVersion {
        let handle = self.start(client, take(template, true));
        found(self.finish(handle)).expect("in does not end with None")
    }

    /// Starts a `swapp` that puts this tuple.
    pub fn start_swap(&mut self, client: usize, template: Template, replacement: Tuple) -> Handle {
        self.start(client, swap(template, false, replacement))
    }

    pub fn swapp(
        &mut self,
        client: usize,
        template: Template,
        replacement: Tuple,
    ) -> Option<FoundVersion> {
        let handle = self.start_swap(client, template, replacement);
        match self.finish(handle) {
            Outcome::Swapped(taken, _) => Some(taken),
            Outcome::None => None,
            other => panic!("a swap ended with {other:?}"),
        }
    }

    /// Ends all watches. Checks the watches, the keys and the history. Panics on a violation, or if
    /// the exact checker gives up.
    pub fn check_history(&mut self) {
        self.world.end_watches();
        self.world.check_keys();
        self.assert_no_violation();
        let history = self.world.history();
        let lines: Vec<_> = history.iter().map(ToString::to_string).collect();
        let wrong = check::check_history(&history);
        assert_eq!(
            wrong,
            check::CheckResult::default(),
            "{}\n{}",
            wrong.violations.join("\n"),
            lines.join("\n")
        );
    }

    fn connect(&mut self, client: usize) -> usize {
        self.world.connect_client(client, 1);
        self.run_ms(10);
        client
    }

    pub fn assert_no_violation(&mut self) {
        self.world.collect_violations();
        let violations = self.world.violations();
        assert!(violations.is_empty(), "{}", violations.join("\n"));
    }
}

/// Returns the space that directed tests use.
pub fn space() -> SpaceName {
    SpaceName::new("s").expect("a valid name")
}

/// Parses a tuple such as `todo 1`.
pub fn tuple(words: &str) -> Tuple {
    words.split_whitespace().map(field).collect()
}

/// Parses a template such as `todo *`.
pub fn template(words: &str) -> Template {
    let pattern = |word: &str| match word {
        "*" => Pattern::Any,
        "uint" => Pattern::Typed(FieldType::Uint),
        "text" => Pattern::Typed(FieldType::Text),
        exact => Pattern::Exact(field(exact)),
    };
    words.split_whitespace().map(pattern).collect()
}

pub fn out(new: impl Into<NewTuple>) -> Op {
    Op::Out {
        space: space(),
        new: new.into(),
    }
}

/// Returns an `rdp`, or with `wait` an `rd`.
pub fn read(template: Template, wait: bool) -> Op {
    Op::Read {
        space: space(),
        template,
        wait,
    }
}

/// Returns an `inp`, or with `wait` an `in`.
pub fn take(template: Template, wait: bool) -> Op {
    Op::Take {
        space: space(),
        template,
        wait,
        with: TakeCallback::any(),
    }
}

/// Returns a `swapp`, or with `wait` a `swap`, that puts this tuple.
pub fn swap(template: Template, wait: bool, replacement: Tuple) -> Op {
    let replacement = NewTuple::from(replacement);
    Op::Take {
        space: space(),
        template,
        wait,
        with: TakeCallback::Swap(Box::new(move |_| Some(replacement.clone()))),
    }
}

/// Returns a write that replaces this version of a key.
pub fn compare_and_swap(id: VersionId, hash: ContentHash, new: impl Into<NewTuple>) -> Op {
    let replacement = Some(new.into());
    Op::CompareAndSwap {
        id,
        hash,
        replacement,
        partial_content: None,
    }
}

/// Returns the first write of a key, which gives it no value.
pub fn create(name: &str) -> Op {
    compare_and_swap(
        key::id(&space(), name, 0),
        key::UNWRITTEN,
        key::tuple(name, None),
    )
}

/// Returns a tuple with a TTL.
pub fn expiring(tuple: Tuple, ttl_ms: u64, written_at_ms: u64) -> NewTuple {
    let mut new = NewTuple::from(tuple);
    new.attributes.get_or_insert_default().expiry = Some(Expiry {
        ttl_ms,
        written_at_ms,
        parent: None,
    });
    new
}

/// Returns the request for one part of a listing.
pub fn list(template: Template, after: Option<Digest>) -> Op {
    Op::List {
        space: space(),
        template,
        after,
    }
}

fn field(word: &str) -> Field {
    match word.parse::<u64>() {
        Ok(number) => number.into(),
        Err(_) => word.into(),
    }
}

fn found(outcome: Outcome) -> Option<FoundVersion> {
    match outcome {
        Outcome::Found(found) | Outcome::Taken(found) => Some(found),
        Outcome::None => None,
        other => panic!("a read or take ended with {other:?}"),
    }
}
