//! Waiters, absence checks and reservations of connected clients. All three end when the client disconnects. But if another client
//! has asked for a reserved version, the replica remembers who held the reservation, so that the holder cannot get ahead by
//! reconnecting. The memory of waiters and absence checks is charged to the client key.

mod absence;
mod admission;
mod notifications;
mod offers;
mod reads;
mod reservations;
mod waiters;
mod watches;

use std::collections::{BTreeMap, BTreeSet};

use super::collections::id_map::{HashedId, IdMap};
use super::collections::usage::Usage;
use super::context::Context;
use super::timers::Timers;
use crate::ids::{ClientId, PublicKey, SpaceName, VersionId};
use crate::message::ReportedWaiter;
use crate::time::{Estimate, Time};

use absence::AbsenceChecks;
use notifications::Notifications;
use offers::Offers;
use reservations::Reservation;
use waiters::{Waiter, WaiterKey, Waiters};

/// The reads, waiters and watches of connected clients.
#[derive(Debug, Default)]
pub(super) struct Readers {
    /// The connected sessions, each with the versions that are reserved for it.
    sessions: BTreeMap<ClientId, BTreeSet<VersionId>>,
    waiters: Waiters,
    notifications: Notifications,
    /// Bytes that waiters use, by client key.
    memory: Usage<PublicKey>,
    checks: AbsenceChecks,
    reservations: IdMap<Reservation>,
    /// Versions that are being offered to blocked `in`s.
    offers: IdMap<Offers>,
    /// When to repeat these offers. Each author has its own queue, so that expensive offers do not delay those of other authors.
    offer_queues: BTreeMap<PublicKey, Timers<HashedId>>,
    /// How long clients need to answer the offer of a version.
    answer_time: Estimate,
    /// Client keys that are penalized for ignoring a reservation or an offer.
    unresponsive: BTreeSet<PublicKey>,
}

impl Readers {
    /// Creates the component without any session. The first absence check gets the number after `last_check`.
    pub(super) fn new(last_check: u64) -> Self {
        Self {
            checks: AbsenceChecks::after(last_check),
            ..Self::default()
        }
    }

    pub(super) fn connect(&mut self, client: ClientId, now: Time) {
        self.disconnect(client, now);
        self.sessions.insert(client, BTreeSet::new());
    }

    pub(super) fn disconnect(&mut self, client: ClientId, now: Time) {
        let Some(reserved) = self.sessions.remove(&client) else {
            return;
        };
        for (key, waiter) in self.waiters.remove_session(client) {
            self.notifications.remove(&key);
            self.memory.release(&client.key, waiter.bytes());
        }
        self.checks.drop_session(client);
        for id in reserved {
            // By reconnecting, a client must not get ahead of the others that wanted the version.
            match self.reservations.get_mut(&id) {
                Some(held) if held.wanted => held.until = held.until.min(now),
                _ => drop(self.reservations.remove(&id)),
            }
        }
    }

    /// Returns the bytes that the waiters and absence checks of a client key use.
    pub(super) fn charged_to(&self, key: &PublicKey) -> usize {
        self.memory.of(key) + self.checks.charged_to(key)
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

    /// Returns the pending notifications to waiters.
    pub(super) fn notifications(&self) -> &Notifications {
        &self.notifications
    }

    /// Registers a waiter, or renews it.
    fn add_waiter(&mut self, ctx: &mut Context, key: WaiterKey, waiter: Waiter) {
        if self.sessions.contains_key(&key.0) {
            self.cancel(ctx, key);
            self.memory.add(key.0.key, waiter.bytes());
            self.waiters.insert(key, waiter);
            let room = self.room_for_checks(ctx, &key.0.key);
            self.checks.shrink_to(key.0.key, room);
        }
    }

    pub(super) fn cancel(&mut self, ctx: &mut Context, key: WaiterKey) {
        self.flush_offers(ctx, key);
        if let Some(waiter) = self.waiters.remove(&key) {
            self.notifications.remove(&key);
            self.memory.release(&key.0.key, waiter.bytes());
        }
    }
}
