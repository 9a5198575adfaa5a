//! What the actors of a run share, and the ways in which they wait.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bts_core::client::{Op, Outcome};
use bts_core::configuration::Configuration;
use bts_core::file::{FileReply, FileRequest};
use bts_core::ids::{PublicKey, ReplicaId, Session};
use bts_core::replicator::Connection;
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::ledger::Ledger;
use super::plan::{HOSTILE, Plan};
use crate::kit::rng::Rng;
use crate::kit::runs::Detail;
use crate::sim::setup::public;
use crate::sim::world::World;

/// The pause before an actor asks again, in microseconds.
pub(super) const RETRY_US: u64 = 100_000;
/// The longest way of a request about files, in microseconds.
const DELAY_MAX_US: u64 = 4_000;

#[derive(Debug)]
pub(super) struct Stage {
    pub(super) plan: Plan,
    world: RefCell<World>,
    ledger: RefCell<Ledger>,
    rng: RefCell<Rng>,
    detail: Detail,
}

/// A connection for files to each replica, and the key of its client.
pub(super) type Asker = (Connection, PublicKey);

impl Stage {
    /// Adds the liars and the clients to a world.
    pub(super) fn new(plan: Plan, mut world: World, ledger: Ledger, detail: Detail) -> Self {
        if detail == Detail::Messages {
            world.trace.switch_on(true);
        }
        for (number, liar) in (0..).zip(&plan.liars) {
            world.add_file_liar(ReplicaId(number), *liar);
        }
        for (number, liar) in (0..).zip(&plan.forwarding_liars) {
            world.file_host(ReplicaId(number)).forwarding_liar = Some(*liar);
        }
        let session = world.configuration.generation().number + 1;
        for number in 0..=HOSTILE {
            world.add_client_of(world.setup.client_key(number), Session(session));
        }
        world.connect_all(1_000);
        let stage = Self {
            rng: RefCell::new(Rng::new(plan.seed ^ session << 32)),
            plan,
            world: RefCell::new(world),
            ledger: RefCell::new(ledger),
            detail,
        };
        stage.say(|| format!("{:?}", stage.plan));
        stage
    }

    pub(super) fn world(&self) -> RefMut<'_, World> {
        self.world.borrow_mut()
    }

    pub(super) fn ledger(&self) -> RefMut<'_, Ledger> {
        self.ledger.borrow_mut()
    }

    /// Returns a new generator of random numbers.
    pub(super) fn rng(&self) -> Rng {
        self.rng.borrow_mut().fork()
    }

    /// Returns the newest configuration.
    pub(super) fn configuration(&self) -> Arc<Configuration> {
        Arc::clone(&self.world().configuration)
    }

    pub(super) fn key_of(&self, client: usize) -> PublicKey {
        self.world().clients[client].identity.key
    }

    /// Prints what an actor does, if the run is traced.
    pub(super) fn say(&self, text: impl FnOnce() -> String) {
        self.note(&self.world(), text);
    }

    /// Works like [`say`](Self::say), for a caller that has borrowed the world.
    pub(super) fn note(&self, world: &World, text: impl FnOnce() -> String) {
        if self.detail != Detail::Nothing {
            eprintln!("{:>13.6} {}", world.now_us() as f64 / 1e6, text());
        }
    }

    /// Counts a situation for the coverage.
    pub(super) fn mark(&self, situation: &'static str) {
        self.say(|| situation.into());
        self.ledger().coverage.insert(situation);
    }

    pub(super) fn violate(&self, what: String) {
        self.world().violation(what);
    }

    /// Runs the checks of the ledger.
    pub(super) fn check(&self) {
        let checked = self.ledger().check(&self.world(), self.plan.is_calm());
        if let Err(what) = checked {
            self.violate(what);
        }
    }

    /// Waits until all replicas run, and their peers accept their write-ahead logs.
    pub(super) async fn await_all_replicas(&self) {
        let all_take_part = |world: &World| {
            let members = world.members(&world.configuration);
            members.iter().all(|id| world.takes_part(*id))
        };
        self.until("all replicas take part", all_take_part).await;
    }

    /// Waits until a condition holds. `what` names it, in case it never does.
    pub(super) async fn until(&self, what: &'static str, holds: impl Fn(&World) -> bool) {
        self.ledger().awaited = what;
        self.wait(holds).await;
    }

    /// Works like [`until`](Self::until), for a condition that takes long to check.
    pub(super) async fn poll(&self, what: &'static str, holds: impl Fn(&World) -> bool) {
        self.ledger().awaited = what;
        while !holds(&self.world()) {
            self.sleep(RETRY_US).await;
        }
    }

    pub(super) async fn sleep(&self, span_us: u64) {
        let end_us = self.plan_wake_up(span_us);
        self.wait(|world| world.now_us() >= end_us).await;
    }

    /// Works like [`sleep`](Self::sleep), but ends when the operator is done.
    pub(super) async fn pause(&self, span_us: u64) {
        let end_us = self.plan_wake_up(span_us);
        let is_over = |world: &World| world.now_us() >= end_us || self.ledger().is_ending;
        self.wait(is_over).await;
    }

    /// Runs an operation of a client.
    pub(super) async fn call(&self, client: usize, op: Op) -> Outcome {
        let handle = self.world().invoke(client, op);
        self.wait(|world| world.outcome(handle).is_some()).await;
        let outcome = self.world().outcome(handle).cloned();
        outcome.expect("the operation has ended")
    }

    /// Opens connections for files in the name of this key.
    pub(super) fn connect(&self, key: PublicKey) -> Asker {
        (self.world().new_connection(), key)
    }

    pub(super) fn connect_as_operator(&self) -> Asker {
        let key = public(&self.world().setup.operator_key(0));
        self.connect(key)
    }

    /// Returns the reply of a replica, or `None` if it cannot be reached.
    pub(super) async fn ask(
        &self,
        asker: Asker,
        to: ReplicaId,
        request: FileRequest,
    ) -> Option<FileReply> {
        let delay_us = 1 + self.rng.borrow_mut().below(DELAY_MAX_US);
        let (sender, reply) = oneshot::channel();
        self.world().after(delay_us, move |world| {
            world.ask_about_files(asker, to, request, |_, reply| drop(sender.send(reply)));
        });
        reply.await.ok().flatten()
    }

    /// Returns the replies of the replicas of a configuration, by their keys.
    pub(super) async fn ask_all(
        &self,
        asker: Asker,
        of: &Configuration,
        request: &FileRequest,
    ) -> BTreeMap<PublicKey, FileReply> {
        let members = self.world().members(of);
        let asking = members
            .iter()
            .map(|id| self.ask(asker, *id, request.clone()));
        let replies = of.keys().iter().zip(join_all(asking).await);
        let given = replies.filter_map(|(key, reply)| Some((*key, reply?)));
        given.collect()
    }

    async fn wait(&self, holds: impl Fn(&World) -> bool) {
        let poll = |_: &mut std::task::Context<'_>| {
            if holds(&self.world.borrow()) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        };
        poll_fn(poll).await;
    }

    /// Plans an event without an effect, and returns its time.
    fn plan_wake_up(&self, span_us: u64) -> u64 {
        let mut world = self.world();
        world.after(span_us, |_| {});
        world.now_us() + span_us
    }
}
