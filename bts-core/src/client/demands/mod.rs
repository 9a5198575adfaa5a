//! Demands (R-4.3c). The takes of one client for one template wait in a local queue, and share
//! their reads, like the consumers of one AMQP channel share its prefetch count.
//!
//! | file | responsibility |
//! |---|---|
//! | `mod.rs` | finds the demand of an operation, wakes operations, and evicts idle demands |
//! | `demand.rs` | one demand: its queue of takes, and how many versions it needs |
//! | `stock.rs` | the versions that a demand can hand out at once |
//! | `../operations/supply.rs` | the reads that fill the stock |

mod demand;
mod stock;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::op::Outcome;
use super::requests::OperationId;
use crate::codec;
use crate::ids::SpaceName;
use crate::template::Template;
use crate::time::{Span, Time};

pub(super) use demand::{Demand, Matches, Role};
pub(super) use stock::ReadyVersion;

/// Maximum bytes of the demands without operations, with their stock.
const IDLE_BYTES_MAX: usize = 32 << 20;
/// The bytes of a demand besides its template and its stock.
const DEMAND_BYTES: usize = 1024;
/// How long a demand without operations remembers the habits of its callers.
const IDLE_FOR: Span = Span::from_millis(30_000);

/// The space and the template of a read.
pub(super) type Query = (SpaceName, Template);

/// What the takes of one demand have in common.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct DemandKey {
    pub(super) waits: bool,
    pub(super) is_swap: bool,
    pub(super) query: Query,
}

/// Identifies a demand, by the operation that created it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DemandId(OperationId);

#[derive(Debug, Default)]
pub(super) struct Demands {
    ids: BTreeMap<Arc<DemandKey>, DemandId>,
    all: BTreeMap<DemandId, Entry>,
    /// The demand of each take and each supply.
    members: BTreeMap<OperationId, DemandId>,
    /// The demands that may have to wake an operation, or to start a supply.
    changed: BTreeSet<DemandId>,
    woken: BTreeSet<OperationId>,
    /// The outcomes of the takes that have left their queue without a version.
    outcomes: BTreeMap<OperationId, Outcome>,
    /// The demands without operations, the oldest first, each with its bytes.
    idle: BTreeMap<(Time, DemandId), usize>,
    idle_bytes: usize,
}

#[derive(Debug)]
struct Entry {
    demand: Demand,
    members: usize,
    /// When the last operation left.
    idle_since: Time,
}

impl Demands {
    /// Adds a take to the demand with this key, and returns the demand.
    pub(super) fn join(&mut self, take: OperationId, key: DemandKey, now: Time) -> &mut Demand {
        self.evict_idle(now);
        let id = self.ids.get(&key).copied().unwrap_or(DemandId(take));
        let entry = self.all.entry(id).or_insert_with(|| {
            let key = Arc::new(key);
            self.ids.insert(Arc::clone(&key), id);
            Entry {
                demand: Demand::new(key),
                members: 0,
                idle_since: now,
            }
        });
        if entry.members == 0 {
            let bytes = self.idle.remove(&(entry.idle_since, id));
            self.idle_bytes -= bytes.unwrap_or_default();
        }
        entry.members += 1;
        self.members.insert(take, id);
        self.changed.insert(id);
        &mut entry.demand
    }

    /// Removes an operation that has ended from its demand, if it has one.
    pub(super) fn leave(&mut self, op: OperationId, now: Time) {
        let Some(id) = self.members.remove(&op) else {
            return;
        };
        self.outcomes.remove(&op);
        let entry = self
            .all
            .get_mut(&id)
            .expect("only idle demands are evicted");
        entry.demand.remove(op);
        entry.members -= 1;
        if entry.members > 0 {
            self.changed.insert(id);
            return;
        }
        let template_bytes = codec::encoded_len(&entry.demand.key.query.1);
        let bytes = DEMAND_BYTES + template_bytes + entry.demand.stock.bytes();
        entry.idle_since = now;
        self.idle.insert((now, id), bytes);
        self.idle_bytes += bytes;
        self.evict_idle(now);
    }

    /// Returns the demand of a take or a supply.
    pub(super) fn of(&self, op: OperationId) -> Option<&Demand> {
        Some(&self.all.get(self.members.get(&op)?)?.demand)
    }

    /// Returns the demand of a take or a supply, and reviews the demand after the current step.
    pub(super) fn change(&mut self, op: OperationId) -> &mut Demand {
        let id = self.members[&op];
        self.changed.insert(id);
        let entry = self
            .all
            .get_mut(&id)
            .expect("only idle demands are evicted");
        &mut entry.demand
    }

    /// Ends the queued takes of a supply's demand that began before the operation `before`.
    pub(super) fn end_takes(&mut self, supply: OperationId, before: OperationId, with: &Outcome) {
        for take in self.change(supply).dequeue_before(before) {
            self.outcomes.insert(take, with.clone());
            self.woken.insert(take);
        }
    }

    /// Returns the outcome with which a supply has ended this take.
    pub(super) fn outcome_of(&mut self, take: OperationId) -> Option<Outcome> {
        self.outcomes.remove(&take)
    }

    /// Returns the unreported time for which a take has waited while earlier takes were served.
    pub(super) fn queued_time(&mut self, take: OperationId) -> Span {
        let entry = self.members.get(&take).and_then(|id| self.all.get_mut(id));
        entry.map_or_else(Span::default, |entry| entry.demand.queued_time(take))
    }

    pub(super) fn next_woken(&mut self) -> Option<OperationId> {
        self.woken.pop_first()
    }

    /// Reviews the demands that have changed, until one needs a further supply. Returns the role of
    /// the supply, which must begin as the operation `supply`. `window` is the size of the client's
    /// window.
    pub(super) fn review(
        &mut self,
        supply: OperationId,
        window: usize,
        now: Time,
        timeout: Span,
    ) -> Option<Role> {
        while let Some(id) = self.changed.pop_first() {
            let Some(entry) = self.all.get_mut(&id).filter(|entry| entry.members > 0) else {
                continue;
            };
            self.woken.extend(entry.demand.to_wake());
            if entry.demand.is_active(now, timeout)
                && let Some(role) = entry.demand.add_supply(supply, window)
            {
                entry.members += 1;
                self.members.insert(supply, id);
                self.changed.insert(id);
                return Some(role);
            }
        }
        None
    }

    pub(super) fn has_woken(&self) -> bool {
        !self.woken.is_empty()
    }

    /// Drops what the replicas of an earlier configuration have reported.
    pub(super) fn restart(&mut self) {
        for entry in self.all.values_mut() {
            entry.demand.restart();
        }
    }

    fn evict_idle(&mut self, now: Time) {
        while let Some(oldest) = self.idle.first_entry()
            && (self.idle_bytes > IDLE_BYTES_MAX || now.since(oldest.key().0) > IDLE_FOR)
        {
            let ((_, id), bytes) = oldest.remove_entry();
            self.idle_bytes -= bytes;
            if let Some(entry) = self.all.remove(&id) {
                self.ids.remove(&entry.demand.key);
            }
        }
    }
}
