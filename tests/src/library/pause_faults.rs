//! The replicas of a run about pauses. Their clocks drift. Replica [`LIAR`] runs the
//! correct code, but also announces that everything has expired, and attests whatever a holder
//! would like to hear.

use std::time::Duration;

use bts_client::host::LinkEvent;
use bts_core::expiry::GRACE_MAX;
use bts_core::ids::ReplicaId;
use bts_core::message::{Attestation, Pause, PauseCause};
use tokio::sync::mpsc;

use super::plan::{LIAR, Plan, REPLICAS, micros};
use crate::kit::node::Node;
use crate::kit::rng::Rng;
use crate::sim::world::World;

const SECOND_US: u64 = 1_000_000;
const SPARES: [ReplicaId; 2] = [ReplicaId(REPLICAS), ReplicaId(REPLICAS + 1)];
/// After this time, the replicas have stopped for a checkpoint or a change.
const STOPPED_US: u64 = 2 * SECOND_US;

/// One pause.
#[derive(Clone, Debug)]
pub(super) struct PausePlan {
    pub(super) kind: PauseKind,
    pub(super) length_us: u64,
    /// Whether one correct replica keeps serving.
    pub(super) has_straggler: bool,
    /// Whether the holder loses its connections just before the end, and so has to rely on its last
    /// attestations.
    pub(super) cuts_holder: bool,
    grace_us: u64,
    rng: Rng,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PauseKind {
    /// The replicas continue with their logs.
    GivenUp,
    Checkpoint,
    /// Spares replace this many correct replicas, and fetch the state slowly.
    Replacement(usize),
    /// The correct replicas take turns: one serves for longer than its grace, while the others
    /// attest. No renewal arrives.
    Turns,
    /// Spares replace two correct replicas, which do not learn that. The holder reaches only these
    /// two, and the liar.
    UnseenSuccessor,
}

/// Asks one replica about its pause, as the connection of a client does.
pub(super) struct Questioner {
    client: usize,
    replica: ReplicaId,
    events: mpsc::UnboundedSender<LinkEvent>,
    delay_us: (u64, u64),
    interval_us: u64,
    rng: Rng,
}

pub(super) fn prepare(world: &mut World) {
    for spare in SPARES {
        world.add_spare(spare.0);
    }
    world.distrust(ReplicaId(LIAR));
    keep_announcing(world);
}

fn keep_announcing(world: &mut World) {
    world.announce_all_expiries(ReplicaId(LIAR));
    world.after(SECOND_US / 2, keep_announcing);
}

fn grace_us(plan: &Plan) -> u64 {
    micros(plan.lease_ttl()).min(GRACE_MAX.as_micros())
}

impl PausePlan {
    /// Only the last pause of a run may replace replicas.
    pub(super) fn draw(plan: &Plan, may_replace: bool, mut rng: Rng) -> Self {
        let kind = match rng.below(if may_replace { 6 } else { 3 }) {
            0 => PauseKind::GivenUp,
            1 => PauseKind::Checkpoint,
            2 => PauseKind::Turns,
            3 => PauseKind::UnseenSuccessor,
            _ => PauseKind::Replacement(1 + rng.index(2)),
        };
        let grace_us = grace_us(plan);
        let length_us = match kind {
            PauseKind::Turns => 3 * (grace_us * 3 / 2 + micros(plan.lease_ttl())),
            PauseKind::UnseenSuccessor => 2 * micros(plan.lease_ttl()) + 10 * SECOND_US,
            _ => STOPPED_US + rng.one_of([5, 30, 30, 90, 400]) * rng.between(1, SECOND_US),
        };
        Self {
            kind,
            length_us,
            has_straggler: rng.chance(400),
            cuts_holder: rng.chance(300),
            grace_us,
            rng,
        }
    }

    /// Returns whether a quorum attests the whole pause to the holder, and resumes at about the
    /// same time.
    pub(super) fn spares_leases(&self) -> bool {
        !self.cuts_holder && !matches!(self.kind, PauseKind::Turns | PauseKind::UnseenSuccessor)
    }

    pub(super) fn begin(mut self, world: &mut World, holder: usize) {
        let mut correct: Vec<_> = (0..LIAR).map(ReplicaId).collect();
        self.rng.shuffle(&mut correct);
        let straggler = self.has_straggler.then_some(correct[2]);
        let replacing = |count| {
            let kept = correct.iter().skip(count).chain(&SPARES[..count]);
            kept.copied().chain([ReplicaId(LIAR)]).collect::<Vec<_>>()
        };
        let operator = world.setup.client_key(0);
        match self.kind {
            PauseKind::GivenUp => {
                for id in (0..REPLICAS)
                    .map(ReplicaId)
                    .filter(|id| Some(*id) != straggler)
                {
                    let after_us = self.rng.below(self.grace_us / 10);
                    let late_us = self.rng.below(self.grace_us / 5);
                    world.suspend(id, after_us, self.length_us + late_us - after_us);
                }
            }
            PauseKind::Checkpoint => {
                world.hindrances().deaf.extend(straggler);
                world.hindrances().hides_ballots = true;
                world.make_checkpoint();
            }
            PauseKind::Replacement(count) => {
                world.hindrances().hides_ballots = true;
                world.hindrances().starved.extend(SPARES);
                let decided_us = self.rng.below(self.length_us);
                world.after(decided_us, |world| world.hindrances().hides_ballots = false);
                world.make_change(&replacing(count), operator);
            }
            PauseKind::Turns => self.take_turns(world, holder, &correct),
            PauseKind::UnseenSuccessor => {
                let members = replacing(2);
                world.hindrances().uninformed.extend(&correct[..2]);
                self.cut(world, holder, members.clone(), 0, self.length_us);
                world.make_change(&members, operator);
            }
        }
        world.after(self.length_us, |world| {
            *world.hindrances() = Default::default()
        });
        if self.cuts_holder && self.kind != PauseKind::UnseenSuccessor {
            let all = (0..REPLICAS).map(ReplicaId).chain(SPARES).collect();
            let after_us = self.length_us - self.rng.below(self.grace_us / 10);
            self.cut(world, holder, all, after_us, self.grace_us + 2 * SECOND_US);
        }
    }

    /// All replicas run at the start of each turn, because none serves until its peers have
    /// accepted its log.
    fn take_turns(&self, world: &mut World, holder: usize, correct: &[ReplicaId]) {
        let turn_us = self.length_us / 3;
        let together_us = self.grace_us / 5;
        for (turn, serving) in (0..).zip(correct) {
            for id in correct.iter().filter(|id| *id != serving) {
                world.suspend(*id, turn * turn_us + together_us, turn_us - together_us);
            }
        }
        let renewals = world.lose(move |envelope| envelope.from == Node::Client(holder));
        world.after(self.length_us + self.grace_us, move |world| {
            world.discard(renewals)
        });
    }

    fn cut(
        &self,
        world: &mut World,
        holder: usize,
        from: Vec<ReplicaId>,
        after_us: u64,
        span_us: u64,
    ) {
        let client = Node::Client(holder);
        for replica in from.into_iter().map(Node::Replica) {
            world.after(after_us, move |world| {
                world.cut(client, replica);
                world.reset((client, replica));
            });
            world.after(after_us + span_us, move |world| {
                world.heal_one_way(client, replica);
                world.heal_one_way(replica, client);
            });
        }
    }
}

impl Questioner {
    pub(super) fn start_all(
        world: &mut World,
        plan: &Plan,
        client: usize,
        events: &mpsc::UnboundedSender<LinkEvent>,
    ) {
        let mut rng = Rng::new(plan.seed ^ client as u64);
        for replica in (0..REPLICAS).map(ReplicaId).chain(SPARES) {
            let questioner = Self {
                client,
                replica,
                events: events.clone(),
                delay_us: plan.delay_us,
                interval_us: SECOND_US.min(grace_us(plan) / 4),
                rng: rng.fork(),
            };
            questioner.ask(world, 0);
        }
    }

    /// Sends a question, which the replica holds for this time.
    fn ask(mut self, world: &mut World, wait_us: u64) {
        if !world.is_alive(Node::Client(self.client)) {
            return;
        }
        let asked_at = Duration::from_micros(world.now_us());
        let view = world.cluster_of_client(self.client);
        let [there_us, back_us] =
            [(); 2].map(|()| self.rng.between(self.delay_us.0, self.delay_us.1));
        let arrived_us = world.now_us() + there_us;
        world.after(there_us + wait_us, move |world| {
            let attestation = self.answer(world, view.0, arrived_us);
            world.after(back_us, move |world| {
                let place = view.1.iter().position(|id| *id == self.replica);
                let place = place.filter(|_| world.cluster_of_client(self.client) == view);
                let Some(place) = place.filter(|_| attestation.is_some()) else {
                    return world.after(self.interval_us / 2, |world| self.ask(world, 0));
                };
                let pause = Pause {
                    cause: PauseCause::Checkpoint,
                    duration_ms: 0,
                };
                let replica = ReplicaId(place as u16);
                let _ = self.events.send(LinkEvent::Paused {
                    replica,
                    pause,
                    attestation,
                    asked_at,
                });
                let wait_us = self.interval_us;
                self.ask(world, wait_us);
            });
        });
    }

    fn answer(
        &self,
        world: &World,
        initial_generation: u64,
        arrived_us: u64,
    ) -> Option<Attestation> {
        if self.replica == ReplicaId(LIAR) {
            return Some(Attestation {
                initial_generation,
                held_ms: u64::MAX,
                idle: None,
            });
        }
        let (client, replica) = (Node::Client(self.client), Node::Replica(self.replica));
        let is_reached = !world.network.is_blocked(replica, client);
        world
            .attest(self.replica, arrived_us)
            .filter(|_| is_reached)
    }
}
