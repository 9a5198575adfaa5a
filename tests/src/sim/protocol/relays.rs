//! A faulty replica that is in two generations at once. It relays the decisions of the later one to
//! the correct replicas that have not yet heard of a light transition.

use bts_core::client::{Op, Outcome, TakeCallback};
use bts_core::configuration::Configuration;
use bts_core::content::{Decision, NewTuple};
use bts_core::expiry::Expiry;
use bts_core::ids::{Lsn, ReplicaId, VersionId};
use bts_core::message::PeerMessage;
use bts_core::replica::{Input, Record};
use bts_core::template::{Pattern, Template};
use bts_core::tuple::Tuple;

use super::backups::take_in;
use super::run::Run;
use crate::kit::constants::shared;
use crate::kit::node::Node;
use crate::kit::rng::Rng;
use crate::kit::tuples;
use crate::sim::world::World;

/// The time that a relayed decision needs, in microseconds.
const DELAY_US: u64 = 1_000;
/// How long a replica hears nothing of a backup, in microseconds.
const LAG_US: u64 = 700_000;

/// The plan by which a correct replica misses a backup.
pub(crate) struct Lag {
    client: usize,
    /// A tuple with a child, like one with a large value and the anchor of its file.
    parent: Option<Tuple>,
    rng: Rng,
}

impl Run {
    /// Decides whether a replica misses the next backup. If so, a client writes a tuple with a
    /// child.
    pub(crate) fn draw_lag(&mut self) -> Option<Lag> {
        let world = &self.world;
        let mut rng = Rng::new(self.params.setup.seed ^ world.now_us()).fork();
        world
            .liar_in(&world.configuration)
            .filter(|_| rng.chance(900))?;
        let client = rng.index(self.params.clients);
        let parent = self.write_with(client, None).map(|(id, tuple)| {
            let expiry = Expiry {
                ttl_ms: rng.below(100),
                written_at_ms: 0,
                parent: Some(Box::new(id)),
            };
            self.write_with(client, Some(expiry));
            tuple
        });
        Some(Lag {
            client,
            parent,
            rng,
        })
    }

    /// Waits for the backup, and hides it from a correct replica while clients work.
    pub(crate) fn leave_replica_behind(&mut self, mut lag: Lag) {
        let ending = self.world.configuration.id();
        self.run(3 * LAG_US, |world| world.configuration.id() != ending);
        let world = &mut self.world;
        if world.changes.backup.is_none() {
            return;
        }
        let mut behind = world.members(&world.configuration);
        behind.retain(|id| {
            world.replicas[id].correct && world.generation_of(*id) == Some(ending.generation)
        });
        world.changes.left_behind = lag.rng.pick(&behind).copied();
        self.plan_work_and_faults(&mut lag.rng);
        self.run(lag.rng.below(LAG_US / 4), |_| false);
        if let Some(parent) = lag.parent
            && self.world.is_alive(Node::Client(lag.client))
        {
            let take = Op::Take {
                space: shared(),
                template: Template::new(parent.0.into_iter().map(Pattern::Exact).collect()),
                wait: false,
                with: TakeCallback::any(),
            };
            self.world.invoke(lag.client, take);
        }
        self.run(LAG_US, |_| false);
        if let Some(id) = self.world.changes.left_behind.take() {
            self.world.dial_all_of(id);
        }
    }

    /// Writes a new tuple. Returns it with its id, if the write ends soon.
    fn write_with(&mut self, client: usize, expiry: Option<Expiry>) -> Option<(VersionId, Tuple)> {
        if !self.world.is_alive(Node::Client(client)) {
            return None;
        }
        let any = tuples::anything(self.params.workload.fields);
        let tuple = tuples::matching(&any, 700_000 + self.next_number());
        let mut new = NewTuple::from(tuple.clone());
        if expiry.is_some() {
            new.attributes.get_or_insert_default().expiry = expiry;
        }
        let space = shared();
        let handle = self.world.invoke(client, Op::Out { space, new });
        self.run(LAG_US / 4, |world| world.outcome(handle).is_some());
        match self.world.outcome(handle)? {
            Outcome::Written(id, _) => Some((id.clone(), tuple)),
            _ => None,
        }
    }
}

impl World {
    /// Relays the decisions that a correct replica logs in the configuration `later`. The liar
    /// leaves out those whose take requests would give it away.
    pub(crate) fn relay_decisions(&mut self, later: &Configuration, records: &[(Lsn, Record)]) {
        let Some(liar) = self.liar_in(later) else {
            return;
        };
        for (_, record) in records {
            let (Record::Decided(decision), Some(take)) = (record, take_in(record)) else {
                continue;
            };
            let earlier =
                take.generation.max(later.initial_generation())..later.generation().number;
            for to in self.members(later) {
                if let Some(generation) = self.generation_of(to).filter(|own| earlier.contains(own))
                {
                    let decision = decision.clone();
                    self.after(DELAY_US, move |world| {
                        world.relay(liar, to, generation, decision)
                    });
                }
            }
        }
    }

    /// Delivers a decision on a connection of this generation, which no cut affects.
    fn relay(&mut self, liar: ReplicaId, to: ReplicaId, generation: u64, decision: Decision) {
        if self.replicas[&to].correct && self.generation_of(to) == Some(generation) {
            self.trace(|| format!("{liar} relays a decision to {to} in generation {generation}"));
            self.observer
                .coverage
                .mark("decision relayed across generations");
            self.drive_replica(to, Input::Peer(liar, PeerMessage::Decide(decision)));
        }
    }

    fn generation_of(&self, id: ReplicaId) -> Option<u64> {
        Some(
            self.configuration_of(Node::Replica(id))?
                .generation()
                .number,
        )
    }

    fn liar_in(&self, configuration: &Configuration) -> Option<ReplicaId> {
        let mut liars = self
            .replicas
            .iter()
            .filter(|(_, node)| node.host.liar.is_some());
        let found = liars.find(|(_, node)| configuration.replica_of(&node.host.key).is_some());
        found.map(|(id, _)| *id)
    }
}
