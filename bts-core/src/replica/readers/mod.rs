//! Waiters, absence checks and reservations of connected clients. All three end when the client disconnects. But if another client
//! has asked for a reserved version, the replica remembers who held the reservation, so that the holder cannot get ahead by
//! reconnecting. The memory of waiters and absence checks is charged to the client key.

mod notifications;
mod offers;
mod reads;
mod waiters;
mod watches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::collections::id_map::IdMap;
use super::collections::usage::Usage;
use crate::codec;
use crate::ids::{AbsenceCheckId, ClientId, Lsn, PublicKey, SpaceName, VersionId};
use crate::limits::{
    ABSENCE_CHECKS_PER_SESSION_MAX, RESERVATIONS_PER_SESSION_MAX, WAITER_OVERHEAD_BYTES,
};
use crate::message::ReportedWaiter;
use crate::template::Template;
use crate::time::{Estimate, Time};

use notifications::Notifications;
use offers::Offers;
use waiters::{Waiter, WaiterKey, Waiters};

/// A template that matched nothing at a known instant. The client asks later whether anything has matched since.
#[derive(Clone, Debug)]
struct AbsenceCheck {
    space: SpaceName,
    template: Template,
    /// Whether the client looks for versions to take.
    is_take: bool,
    /// The last record that was logged at that instant, or `None` once a match may have arrived.
    since: Option<Lsn>,
}

impl AbsenceCheck {
    fn bytes(&self) -> usize {
        codec::encoded_len(&self.template) + WAITER_OVERHEAD_BYTES
    }
}

#[derive(Debug)]
struct Reservation {
    client: ClientId,
    until: Time,
    /// Whether another client asked for the version meanwhile.
    wanted: bool,
}

#[derive(Debug, Default)]
struct SessionState {
    /// The latest absence checks, in the order of their ids.
    checks: VecDeque<(AbsenceCheckId, AbsenceCheck)>,
    reservations: BTreeSet<VersionId>,
}

impl SessionState {
    fn index_of(&self, check: AbsenceCheckId) -> Option<usize> {
        self.checks.binary_search_by_key(&check, |(id, _)| *id).ok()
    }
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

    /// Begins an absence check, and evicts the oldest ones of the session if necessary. Returns `None` if the check still does not
    /// fit, because waiters or other sessions use up the memory of the client key.
    fn begin_check(
        &mut self,
        client: &ClientId,
        check: AbsenceCheck,
        memory_limit: usize,
    ) -> Option<AbsenceCheckId> {
        let mut used = self.memory.of(&client.key) + check.bytes();
        let mut freed = 0;
        loop {
            let state = self.sessions.get_mut(client)?;
            let is_full =
                state.checks.len() >= ABSENCE_CHECKS_PER_SESSION_MAX || used > memory_limit;
            let Some((_, oldest)) = is_full.then(|| state.checks.pop_front()).flatten() else {
                break;
            };
            freed += oldest.bytes();
            used -= oldest.bytes();
        }
        let state = self.sessions.get_mut(client)?;
        let fits = used <= memory_limit;
        if fits {
            self.memory.add(client.key, check.bytes());
            self.next_check = self.next_check.wrapping_add(1);
            let id = AbsenceCheckId(self.next_check);
            state.checks.push_back((id, check));
        }
        self.memory.release(&client.key, freed);
        fits.then_some(AbsenceCheckId(self.next_check))
    }

    fn check_of(&self, client: &ClientId, id: AbsenceCheckId) -> Option<&AbsenceCheck> {
        let state = self.sessions.get(client)?;
        state
            .checks
            .get(state.index_of(id)?)
            .map(|(_, check)| check)
    }

    fn check_mut(&mut self, client: &ClientId, id: AbsenceCheckId) -> Option<&mut AbsenceCheck> {
        let state = self.sessions.get_mut(client)?;
        let index = state.index_of(id)?;
        state.checks.get_mut(index).map(|(_, check)| check)
    }

    /// Advances an absence check to the record `since`, so that the replica does not examine earlier arrivals again. `None` marks
    /// the check as failed.
    fn advance_check(&mut self, client: &ClientId, id: AbsenceCheckId, since: Option<Lsn>) {
        if let Some(check) = self.check_mut(client, id) {
            check.since = since;
        }
    }

    /// Returns the client for which a version is reserved, and until when.
    fn reserved_for(&self, id: &VersionId, now: Time) -> Option<(ClientId, Time)> {
        self.reservations
            .get(id)
            .filter(|held| held.until > now)
            .map(|held| (held.client, held.until))
    }

    /// Notes that another client has asked for a reserved version.
    fn note_wanted(&mut self, id: &VersionId) {
        if let Some(held) = self.reservations.get_mut(id) {
            held.wanted = true;
        }
    }

    /// Reserves a version until `until`. Does nothing if the version is reserved, the client key is penalized, or the session has
    /// too many reservations. A client key cannot renew a reservation at once if another client asked for the version meanwhile. It
    /// must first wait for the length of one reservation.
    fn reserve(&mut self, id: &VersionId, client: ClientId, now: Time, until: Time) {
        let Some(state) = self.sessions.get_mut(&client) else {
            return;
        };
        if self.unresponsive.contains(&client.key) {
            return;
        }
        if let Some(held) = self.reservations.get(id) {
            let again = held.client.key == client.key && held.wanted;
            if held.until > now || (again && held.until + until.since(now) > now) {
                return;
            }
        }
        if state.reservations.len() >= RESERVATIONS_PER_SESSION_MAX {
            let is_over = |id: &&VersionId| {
                let held = self.reservations.get(id);
                held.is_none_or(|held| held.until <= now)
            };
            let over: Vec<_> = state.reservations.iter().filter(is_over).cloned().collect();
            for id in over {
                state.reservations.remove(&id);
                self.reservations.remove(&id);
            }
        }
        if state.reservations.len() >= RESERVATIONS_PER_SESSION_MAX {
            return;
        }
        self.unreserve(id);
        if let Some(state) = self.sessions.get_mut(&client) {
            state.reservations.insert(id.clone());
        }
        let reservation = Reservation {
            client,
            until,
            wanted: false,
        };
        self.reservations.insert(id.clone(), reservation);
    }

    /// Ends the reservation of a version that was taken. If the holder let the reservation expire and another client key took the
    /// version, penalizes the holder's client key. Ends the taker's penalty if another client key created the entry.
    pub(super) fn on_taken(&mut self, id: &VersionId, taker: PublicKey, now: Time) {
        let held = self.reservations.get(id);
        let ran_out = held.filter(|held| held.until <= now && held.client.key != taker);
        self.unresponsive
            .extend(ran_out.map(|held| held.client.key));
        if id.creator().is_some_and(|creator| *creator != taker) {
            self.unresponsive.remove(&taker);
        }
        self.unreserve(id);
    }

    /// Ends the reservation of a version.
    fn unreserve(&mut self, id: &VersionId) {
        if let Some(held) = self.reservations.remove(id)
            && let Some(state) = self.sessions.get_mut(&held.client)
        {
            state.reservations.remove(id);
        }
    }
}
