//! The operations on keys and the watches of random runs. They run beside the
//! [workload](super::workload) on tuples.

use std::collections::BTreeSet;

use bts_core::client::{Handle, KeyVersion, Op, Outcome};
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::PublicKey;
use bts_core::key;

use super::run::Run;
use crate::kit::constants::shared;
use crate::kit::keys::{self, LOG, LONG_TTL_MS, NAMES};
use crate::kit::node::Node;
use crate::kit::rng::Rng;
use crate::kit::tuples::anything;
use crate::sim::drivers::invocation::KeyCall;
use crate::sim::world::World;

impl Run {
    /// Plans the operations on keys and the watch of a client, in runs that have them.
    pub(crate) fn plan_keys(&mut self, client: usize) {
        if !self.params.has_keys {
            return;
        }
        let (mut rng, workload) = (self.fork(), &self.params.workload);
        let (space, template) = match rng.below(6) {
            0 => (shared().keys(), key::template(NAMES[0])),
            1 => (shared().keys(), anything(3)),
            _ => (workload.space(&mut rng), workload.template(&mut rng)),
        };
        let (with_existing, with_taken) = (rng.chance(500), rng.chance(600));
        let watch = Op::Watch {
            space,
            template,
            with_existing,
            with_taken,
        };
        let (think_us, consumes_us) = (workload.think_us.max(5_000), rng.below(200_000));
        self.world.after(rng.below(3 * think_us), move |world| {
            if may_begin(world, client) && !world.watches.contains_key(&client) {
                world.invoke(client, watch);
                world.watch(client).consumes_us = consumes_us;
            }
        });
        let plan = KeyPlan {
            client,
            left: rng.between(3, 10),
            think_us,
            cancelled_per_mille: workload.cancelled_per_mille,
            name: rng.one_of(NAMES),
            index: 0,
            last: None,
            rng,
        };
        plan.continue_in(&mut self.world);
    }

    /// Checks that contents with short TTLs expire and that watches are complete. Then `reader`
    /// reads all keys that were used.
    pub(crate) fn end_keys(&mut self, reader: usize) {
        // The second round is for the replacements that patches have written.
        for _ in 0..2 {
            self.await_expiries();
        }
        self.world.end_watches();
        let calls = self
            .world
            .invocations
            .iter()
            .flat_map(|invocation| &invocation.key);
        for id in calls.map(|call| call.id.at(0)).collect::<BTreeSet<_>>() {
            self.world.invoke(reader, Op::Get { id });
        }
        self.require("keys can be read", |world| {
            world.unfinished().next().is_none()
        });
    }

    fn await_expiries(&mut self) {
        let connected_replicas = self.await_restarts();
        let stored = self.world.contents.stored.iter();
        let expiring = stored.filter(|(_, stored)| {
            self.world
                .contents
                .ttl_of(stored)
                .is_some_and(|(_, ttl)| ttl < LONG_TTL_MS)
        });
        let expiring: Vec<_> = expiring
            .map(|(hash, stored)| (stored.id.clone(), *hash))
            .collect();
        for content in expiring {
            // The check of convergence shows later that the other replicas remove the content too.
            let holds = |id| {
                self.world.replicas[id]
                    .machine
                    .present_contents()
                    .contains(&content)
            };
            if connected_replicas.iter().any(holds) {
                let is_removed = |world: &World| world.contents.removed.contains_key(&content.0);
                self.require(&format!("{} expires", content.0), is_removed);
            }
        }
    }
}

/// The remaining operations of a client on keys. The client runs one of them at a time.
#[derive(Debug)]
struct KeyPlan {
    client: usize,
    left: u64,
    think_us: u64,
    cancelled_per_mille: u64,
    /// The key of the last operation.
    name: &'static str,
    /// The first index of the log that may be unwritten.
    index: u64,
    last: Option<Handle>,
    rng: Rng,
}

impl KeyPlan {
    fn continue_in(mut self, world: &mut World) {
        world.after(1 + self.rng.below(self.think_us), move |world| {
            self.act(world)
        });
    }

    fn act(mut self, world: &mut World) {
        if self.left == 0 || !may_begin(world, self.client) {
            return;
        }
        match self.last.filter(|last| world.outcome(*last).is_none()) {
            Some(open) if self.rng.chance(self.cancelled_per_mille / 4) => world.cancel(open),
            Some(_) => {}
            None => {
                self.left -= 1;
                let op = self.next(world);
                let may_wait_forever = op.waits();
                let handle = world.invoke(self.client, op);
                if may_wait_forever {
                    world.after(4 * self.think_us, move |world| world.cancel(handle));
                }
                self.last = Some(handle);
            }
        }
        self.continue_in(world);
    }

    /// Draws a read, or a write that replaces the version which the last operation has read or
    /// written.
    fn next(&mut self, world: &World) -> Op {
        let mut known = self.last.and_then(|last| {
            let KeyCall { id, .. } = world.invocation(last).key.as_ref()?;
            match world.outcome(last)? {
                Outcome::Current(KeyVersion { id, hash, .. }) => Some((id.clone(), *hash)),
                Outcome::Replaced(hash) => Some((id.next(), *hash)),
                _ => None,
            }
        });
        if self.name == LOG && known.as_ref().is_some_and(|(id, _)| id.version() > 0) {
            self.index += 1;
            known = Some((keys::id(LOG, self.index), key::UNWRITTEN));
        }
        if let Some((id, hash)) = known.filter(|_| self.rng.chance(750)) {
            let replacement = Some(self.content(world.clients[self.client].identity.key));
            return Op::CompareAndSwap {
                id,
                hash,
                replacement,
                partial_content: None,
            };
        }
        if self.rng.chance(400) {
            self.name = self.rng.one_of(NAMES);
        }
        let id = keys::id(self.name, self.index);
        if self.name != LOG && self.rng.chance(300) {
            Op::Turn {
                id,
                keys: 1,
                template: key::template(self.name),
                since_us: world.now_us(),
            }
        } else {
            Op::Get { id }
        }
    }

    /// Draws the next content of a key: a permanent value, a value with a TTL that only this client
    /// may replace, a deletion, or a value without attributes.
    fn content(&mut self, me: PublicKey) -> NewTuple {
        let held = Attributes {
            take: Some(vec![me]),
            expiry: Some(keys::draw_expiry(&mut self.rng)),
            ..Attributes::default()
        };
        let value = Some(self.rng.below(1 << 40).into());
        let (value, attributes) = match (self.name, self.rng.below(12)) {
            (LOG, _) | (_, 0) => (value, Some(Attributes::PERMANENT)),
            (_, 1..=6) => (value, Some(held)),
            (_, 7) => (None, None),
            _ => (value, None),
        };
        NewTuple {
            tuple: key::tuple(self.name, value),
            attributes,
        }
    }
}

fn may_begin(world: &World, client: usize) -> bool {
    !world.is_healing() && world.is_alive(Node::Client(client))
}

#[cfg(test)]
mod tests {
    use bts_core::ids::ReplicaId;

    use super::*;
    use crate::sim::cluster::{Cluster, expiring, out, tuple};
    use crate::sim::protocol::params::RunParams;

    /// The only replica loses an entry in a crash, the client gives up, and the check begins before
    /// the restart.
    #[test]
    fn keys_content_that_a_crash_has_lost_need_not_expire() {
        let mut cluster = Cluster::new(1, 0, &[]);
        let client = cluster.client();
        let out = cluster.start(client, out(expiring(tuple("job"), 100, 0)));
        cluster.run_until("it is stored", |world| !world.contents.stored.is_empty());
        let mut world = cluster.world;
        world.cut_power(ReplicaId(0));
        world.cancel(out);
        world.after(30_000, |world| world.restart_replica(ReplicaId(0)));
        let is_single = |params: &RunParams| params.setup.replicas == 1 && !params.reconfigures;
        let mut run = Run::of((0..).map(RunParams::draw).find(is_single).expect("a seed"));
        run.world = world;
        run.end_keys(client);
        assert_eq!(run.world.violations(), [""; 0]);
    }
}
