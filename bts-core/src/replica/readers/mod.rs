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

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::collections::id_map::IdMap;
use super::collections::usage::Usage;
use crate::ids::{AbsenceCheckId, ClientId, PublicKey, SpaceName, VersionId};
use crate::message::ReportedWaiter;
use crate::time::{Estimate, Time};

use absence::AbsenceCheck;
use notifications::Notifications;
use offers::Offers;
use reservations::Reservation;
use waiters::{Waiter, WaiterKey, Waiters};

#[derive(Debug, Default)]
struct SessionState {
    /// The latest absence checks, in the order of their ids.
    checks: VecDeque<(AbsenceCheckId, AbsenceCheck)>,
    reservations: BTreeSet<VersionId>,
}

/// The reads, waiters and watches of connected clients.
#[derive(Debug, Default)]
pub(super) struct Readers {
    sessions: BTreeMap<ClientId, SessionState>,
    waiters: Waiters,
    notifications: Notifications,
    /// Bytes that waiters and absence checks use, by client key.
    memory: Usage<PublicKey>,
    reservations: IdMap<Reservation>,
    /// Versions that are being offered to blocked `in`s.
    offers: IdMap<Offers>,
    /// How long clients need to answer the offer of a version.
    answer_time: Estimate,
    /// Client keys that are penalized for ignoring a reservation or an offer.
    unresponsive: BTreeSet<PublicKey>,
    next_check: u64,
}

impl Readers {
    /// Creates the component without any session. The first absence check gets the number after `next_check`.
    pub(super) fn new(next_check: u64) -> Self {
        Self {
            next_check,
            ..Self::default()
        }
    }

    pub(super) fn connect(&mut self, client: ClientId, now: Time) {
        self.disconnect(client, now);
        self.sessions.insert(client, SessionState::default());
    }

    pub(super) fn disconnect(&mut self, client: ClientId, now: Time) {
        let Some(state) = self.sessions.remove(&client) else {
            return;
        };
        let mut waiters = 0;
        for (key, waiter) in self.waiters.remove_session(client) {
            self.notifications.remove(&key);
            waiters += waiter.bytes();
        }
        let checks: usize = state.checks.iter().map(|(_, check)| check.bytes()).sum();
        self.memory.release(&client.key, waiters + checks);
        for id in state.reservations {
            // By reconnecting, a client must not get ahead of the others that wanted the version.
            match self.reservations.get_mut(&id) {
                Some(held) if held.wanted => held.until = held.until.min(now),
                _ => drop(self.reservations.remove(&id)),
            }
        }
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
    fn add_waiter(&mut self, key: WaiterKey, waiter: Waiter) {
        if self.sessions.contains_key(&key.0) {
            self.cancel(key);
            self.memory.add(key.0.key, waiter.bytes());
            self.waiters.insert(key, waiter);
        }
    }

    pub(super) fn cancel(&mut self, key: WaiterKey) {
        if let Some(waiter) = self.waiters.remove(&key) {
            self.notifications.remove(&key);
            self.memory.release(&key.0.key, waiter.bytes());
        }
    }
}
