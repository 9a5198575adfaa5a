//! Checks anti-entropy: after the faults of a run have ended, all correct replicas must
//! converge on the same entries, without help from clients.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::ids::{ContentHash, ReplicaId, VersionId};
use bts_core::limits::RANGE_CONTENTS_PER_VERSION_MAX;
use bts_core::message::ClientBody;

use crate::kit::node::{Envelope, Message, Node};
use crate::kit::parts::mark;
use crate::sim::environment::intercepts::Interception;
use crate::sim::protocol::run::Run;
use crate::sim::world::World;

/// Time limit in microseconds of virtual time. Each replica compares its entries with those of all
/// peers, some of which do not answer, and repeats lost fetches.
const TIMEOUT_US: u64 = 60_000_000;

/// Virtual time between two checks, in microseconds.
const POLL_INTERVAL_US: u64 = 250_000;

/// The contents that replicas hold.
type Live = BTreeSet<(VersionId, ContentHash)>;

impl Run {
    /// Waits until all connected correct replicas hold the same entries. Reports a violation if
    /// that takes too long.
    pub(crate) fn converge(&mut self) {
        let ids = self.await_restarts();
        let end_us = self.world.now_us() + TIMEOUT_US;
        // Faulty replicas may never stop relaying new entries, so only those that exist now are
        // compared.
        let mut wanted = self.world.held_by(&ids);
        skip_excess_contents(&mut wanted);
        let mut differences = self.world.differences(&ids, &wanted);
        let mark = if differences.is_empty() {
            "converged at once"
        } else {
            "converged later"
        };
        while !differences.is_empty() && self.world.violations().is_empty() {
            if self.world.now_us() > end_us {
                let differences = differences.join("\n    ");
                let waited = TIMEOUT_US / 1_000_000;
                return self.world.violation(format!(
                    "no convergence: different entries after {waited} s\n    {differences}"
                ));
            }
            self.world.run_for(POLL_INTERVAL_US);
            differences = self.world.differences(&ids, &wanted);
        }
        self.world.observer.coverage.mark(mark);
    }

    /// Drops the `Out` requests of some entries on their way to one correct replica, so that the
    /// replica depends on anti-entropy or on write-backs.
    pub(crate) fn drop_some_outs(&mut self) -> Option<Interception> {
        let share = u16::try_from(self.params.rates.dropped_outs).unwrap_or(1000);
        let mut rng = self.fork();
        let deaf = rng
            .pick(&self.connected_replicas())
            .copied()
            .filter(|_| share > 0)?;
        let is_unheard = move |envelope: &Envelope| {
            envelope.to == Node::Replica(deaf)
                && bucket_of(&envelope.message).is_some_and(|bucket| bucket < share)
        };
        Some(self.world.lose(is_unheard))
    }

    /// Waits until all connected correct replicas run, and returns them. The state machine of a
    /// crashed replica still shows the contents that the crash has lost.
    pub(crate) fn await_restarts(&mut self) -> Vec<ReplicaId> {
        let ids = self.connected_replicas();
        self.require("crashed replicas restart", |world| {
            ids.iter().all(|id| world.is_alive(Node::Replica(*id)))
        });
        ids
    }

    /// Returns the correct replicas of the newest configuration that are connected after the faults
    /// have ended.
    pub(crate) fn connected_replicas(&self) -> Vec<ReplicaId> {
        let away = self.away();
        let mut ids = self.params.always_correct();
        let members = self.world.members(&self.world.configuration);
        ids.retain(|id| members.contains(id) && !away.contains(&Node::Replica(*id)));
        ids
    }
}

/// Leaves out entries with more contents than anti-entropy compares
/// (`RANGE_CONTENTS_PER_VERSION_MAX`). Only a malicious creator signs that many.
fn skip_excess_contents(wanted: &mut Live) {
    let mut contents: BTreeMap<VersionId, usize> = BTreeMap::new();
    for (id, _) in &*wanted {
        *contents.entry(id.clone()).or_default() += 1;
    }
    wanted.retain(|(id, _)| contents[id] <= RANGE_CONTENTS_PER_VERSION_MAX);
}

/// Maps an `Out` to a number below 1000, the same for all its copies. Returns `None` for other
/// messages.
fn bucket_of(message: &Message) -> Option<u16> {
    match message {
        Message::Request(request) => match &request.body {
            ClientBody::Out { entry } => {
                let (_, payload) = mark(entry);
                Some((payload % 1000) as u16)
            }
            _ => None,
        },
        Message::Reply(_) | Message::Peer(_) => None,
    }
}

impl World {
    /// Returns the contents that at least one of these replicas holds.
    fn held_by(&self, ids: &[ReplicaId]) -> Live {
        let nodes = ids.iter().filter_map(|id| self.replicas.get(id));
        nodes
            .flat_map(|node| node.machine.present_contents())
            .collect()
    }

    /// Describes the wanted contents that a replica lacks although another one holds them.
    fn differences(&self, ids: &[ReplicaId], wanted: &Live) -> Vec<String> {
        let mut all = self.held_by(ids);
        // Some entries may have received too many contents since `wanted` was computed.
        skip_excess_contents(&mut all);
        all.retain(|content| wanted.contains(content));
        let lacks = |id: &ReplicaId| {
            let live = self.held_by(&[*id]);
            let lacking: Vec<_> = all
                .difference(&live)
                .map(|(id, _)| id.to_string())
                .collect();
            (!lacking.is_empty()).then(|| format!("{id} lacks {}", lacking.join(", ")))
        };
        ids.iter().filter_map(lacks).collect()
    }
}
