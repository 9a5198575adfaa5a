//! Reads, listings, counts and watches. `requests.rs` has the handlers with which a read begins.
//!
//! Waiters, absence checks and reservations are dropped when their client disconnects. The memory
//! of waiters and absence checks is charged to the client key.

mod absence;
mod admission;
mod deferred_for_index;
mod disclose;
mod index;
mod journal;
mod matches;
mod notifications;
mod offers;
mod pages;
mod requests;
mod reservations;
mod waiters;
mod watches;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::collections::Usage;
use super::context::{Context, Deferred};
use super::id_map::{HashedId, IdMap};
use super::kernel::{DurableState, Observer, PresentContent};
use super::options::Options;
use super::timers::Timers;
use crate::ids::{ClientId, Lsn, PublicKey, SpaceName};
use crate::message::{ReadMode, ReportedWaiter};
use crate::time::{Estimate, Time};

use absence::AbsenceChecks;
use deferred_for_index::DeferredForIndex;
use index::Indexes;
use journal::Journal;
use notifications::Notifications;
use offers::Offers;
pub(super) use requests::{on_fetch, on_get, reply_current};
use reservations::Reservations;
use waiters::{Waiter, WaiterKey, Waiters};

/// The reads, waiters and watches of connected clients.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// The indexes and the journal are derived from the durable state. A bug in them can make a
    /// read wrong, but cannot make a vote unsafe.
    indexes: Indexes,
    journal: Journal,
    /// Whether a replay is running. The indexes are built at its end, which is much faster than one
    /// content at a time.
    is_replaying: bool,
    deferred_for_index: DeferredForIndex,
    waiters: Waiters,
    notifications: Notifications,
    /// Bytes that waiters use, by client key.
    memory: Usage<PublicKey>,
    memory_of_sessions: Usage<ClientId>,
    checks: AbsenceChecks,
    pub(super) reservations: Reservations,
    /// Versions that are being offered to blocked `in`s.
    offers: IdMap<Offers>,
    /// When to repeat these offers. Each author has its own queue, so that expensive offers do not
    /// delay the offers of other authors.
    offer_queues: BTreeMap<PublicKey, Timers<HashedId>>,
    /// How long each client key needs to answer the offer of a version.
    answer_times: BTreeMap<PublicKey, Estimate>,
}

impl Readers {
    pub(super) fn new(options: &Options) -> Self {
        Self {
            indexes: Indexes::new(options.limits.index_chunk),
            journal: Journal::new(options.limits.journal_removals),
            checks: AbsenceChecks::after(options.run),
            ..Self::default()
        }
    }

    pub(super) fn begin_replay(&mut self) {
        self.is_replaying = true;
    }

    pub(super) fn end_replay(&mut self, state: &DurableState) {
        self.is_replaying = false;
        self.indexes.fill(state);
        self.journal.end_replay();
    }

    pub(super) fn connect(&mut self, client: ClientId, now: Time) {
        self.disconnect(client, now);
        self.reservations.connect(client);
    }

    pub(super) fn disconnect(&mut self, client: ClientId, now: Time) {
        self.deferred_for_index.drop_session(client);
        for (key, waiter) in self.waiters.remove_session(client) {
            self.on_waiter_removed(key, &waiter);
        }
        self.checks.drop_session(client);
        self.reservations.disconnect(client, now);
    }

    /// Returns the bytes that the waiters and absence checks of a client key use.
    pub(super) fn charged_to(&self, key: &PublicKey) -> usize {
        self.memory.of(key) + self.checks.charged_to(key) + self.deferred_for_index.charged_to(key)
    }

    /// Returns the number of waiters, including watches.
    pub(super) fn blocked(&self) -> usize {
        self.waiters.len()
    }

    /// Lists waiters for a status report. See [`Waiters::list`].
    pub(super) fn list_blocked(
        &self,
        only: Option<PublicKey>,
        is_shown: impl Fn(&SpaceName) -> bool,
    ) -> Vec<ReportedWaiter> {
        self.waiters.list(only, is_shown)
    }

    /// Drops unused indexes, and continues to build new ones. Returns the reads that can be
    /// answered now.
    pub(super) fn on_tick(&mut self, now: Time) -> Vec<Deferred> {
        self.indexes.drop_unused(now);
        self.deferred_for_index.step(&mut self.indexes, now)
    }

    /// Returns when the next tick is needed, and the reason.
    pub(super) fn due(&self) -> Option<(Time, &'static str)> {
        let all = [
            self.deferred_for_index.due(),
            self.indexes.due(),
            self.notifications.due(),
        ];
        all.into_iter().flatten().min()
    }

    /// Returns whether so many notifications are pending that only ticks send them.
    pub(super) fn has_backlog(&self) -> bool {
        self.notifications.has_backlog()
    }

    /// Registers a waiter, also for a reissued read.
    fn add_waiter(&mut self, ctx: &mut Context, key: WaiterKey, waiter: Waiter) {
        if !self.reservations.is_connected(&key.0) {
            return;
        }
        self.flush_offers(ctx, key);
        self.remove_waiter(key);
        self.memory.add(key.0.key, waiter.bytes());
        self.memory_of_sessions.add(key.0, waiter.bytes());
        self.waiters.insert(key, waiter);
        let room = self.free_bytes_for_checks(ctx, &key.0.key);
        self.checks.shrink_to(key.0.key, room);
    }

    /// Ends a read or a watch that its client has cancelled, and offers the versions that were
    /// reserved for it to other waiters.
    pub(super) fn on_cancel(&mut self, ctx: &mut Context, key: WaiterKey) {
        self.deferred_for_index.cancel(key.0, key.1);
        let waiter = self.remove_waiter(key);
        // A client leaves the wait queue of a key before it swaps the offered version.
        if waiter.is_some_and(|waiter| waiter.mode == ReadMode::In && !waiter.space.holds_keys()) {
            let is_contested = |id: &_| ctx.state().is_contested(id);
            for id in self.reservations.release(key, ctx.now, is_contested) {
                self.offer_now(ctx, &id);
            }
        }
    }

    fn remove_waiter(&mut self, key: WaiterKey) -> Option<Waiter> {
        let waiter = self.waiters.remove(&key)?;
        self.on_waiter_removed(key, &waiter);
        Some(waiter)
    }

    fn on_waiter_removed(&mut self, key: WaiterKey, waiter: &Waiter) {
        self.notifications.remove(&key);
        self.memory.release(&key.0.key, waiter.bytes());
        self.memory_of_sessions.release(&key.0, waiter.bytes());
    }
}

impl Observer for Readers {
    fn on_inserted(&mut self, held: &Arc<PresentContent>, _copy_quota_of: Option<PublicKey>) {
        if !self.is_replaying {
            self.indexes.insert(held);
        }
        self.journal.on_written(Arc::clone(held));
    }

    fn on_removed(&mut self, lsn: Lsn, held: &Arc<PresentContent>) {
        if !self.is_replaying {
            self.indexes.remove(held);
        }
        self.journal.on_removed(lsn, Arc::clone(held));
    }

    fn on_swap_skipped(&mut self, lsn: Lsn, space: &SpaceName) {
        // No absence check survives a restart.
        if !self.is_replaying {
            self.journal.on_swap_skipped(lsn, space);
        }
    }

    fn on_missing_record(&mut self, lsn: Lsn) {
        self.journal.on_missing_record(lsn);
    }

    fn on_indirect_removal(&mut self, lsn: Lsn) {
        self.journal.on_indirect_removal(lsn);
    }
}
