//! Advisory reservations. A replica briefly reserves a version for the client that found
//! it, and reports other versions first to other clients. A reservation is only a hint that reduces
//! contention.
//!
//! Reservations end when their session disconnects. But if another client has asked for a reserved
//! version, the replica remembers the holder, so that the holder cannot get ahead by reconnecting.

use std::collections::{BTreeMap, BTreeSet};

use super::waiters::WaiterKey;
use crate::ids::{ClientId, PublicKey, RequestId, Session, VersionId};
use crate::limits::RESERVATIONS_PER_SESSION_MAX;
use crate::replica::id_map::IdMap;
use crate::time::{Span, Time};

/// How long a client key is penalized at most, so that a client that was only slow does not starve.
const PENALTY: Span = Span::from_millis(5_000);

#[derive(Debug, Default)]
pub(in crate::replica) struct Reservations {
    all: IdMap<Reservation>,
    /// The connected sessions, each with its reservations in the order in which they end.
    sessions: BTreeMap<ClientId, BTreeSet<(Time, VersionId)>>,
    /// When each client key last took a tuple that it did not create, while it had reservations.
    took_at: BTreeMap<PublicKey, Time>,
    penalized_until: BTreeMap<PublicKey, Time>,
}

#[derive(Debug)]
struct Reservation {
    client: ClientId,
    /// The read that made the reservation.
    request: RequestId,
    since: Time,
    until: Time,
    /// Whether another client asked for the version meanwhile.
    is_wanted: bool,
    /// Whether the client has cancelled its read, because it takes another version.
    is_excused: bool,
    /// Whether the client takes the version as soon as it can. A client that prefetches one version
    /// may answer later.
    is_timed: bool,
}

impl Reservations {
    pub(super) fn connect(&mut self, client: ClientId) {
        self.sessions.insert(client, BTreeSet::new());
    }

    pub(super) fn is_connected(&self, client: &ClientId) -> bool {
        self.sessions.contains_key(client)
    }

    pub(super) fn disconnect(&mut self, client: ClientId, now: Time) {
        for (_, id) in self.sessions.remove(&client).into_iter().flatten() {
            match self.all.get_mut(&id) {
                Some(held) if held.is_wanted => held.until = held.until.min(now),
                _ => drop(self.all.remove(&id)),
            }
        }
    }

    /// Returns the client for which a version is reserved, and until when.
    pub(super) fn holder_of(&self, id: &VersionId, now: Time) -> Option<(ClientId, Time)> {
        let held = self.all.get(id).filter(|held| held.until > now)?;
        Some((held.client, held.until))
    }

    /// Returns since when the replica has waited for this client to take a version.
    pub(super) fn timed_since(&self, id: &VersionId, client: ClientId) -> Option<Time> {
        let held = self.all.get(id)?;
        (held.client == client && held.is_timed).then_some(held.since)
    }

    /// Returns whether a penalty keeps a client key from reserving this version. Penalties apply
    /// only to tuples, because a client ends its penalty by taking a tuple.
    pub(super) fn is_penalized(&self, key: &PublicKey, id: &VersionId, now: Time) -> bool {
        let until = self.penalized_until.get(key);
        !id.is_key() && until.is_some_and(|until| now < *until)
    }

    /// Notes that another client has asked for a reserved version.
    pub(super) fn note_wanted(&mut self, id: &VersionId) {
        if let Some(held) = self.all.get_mut(id) {
            held.is_wanted = true;
        }
    }

    /// Reserves a version until `until`, unless the version is reserved, the client key is
    /// penalized, or the session has too many reservations. If another client asked for the version
    /// meanwhile, a client key must wait for the length of one reservation before it can renew.
    pub(super) fn reserve(
        &mut self,
        id: &VersionId,
        (client, request): WaiterKey,
        now: Time,
        until: Time,
        is_timed: bool,
    ) {
        let is_blocked = self.all.get(id).is_some_and(|held| {
            let is_renewal = held.client.key == client.key && held.is_wanted;
            held.until > now || (is_renewal && held.until + until.since(now) > now)
        });
        if is_blocked || self.is_penalized(&client.key, id, now) || !self.has_capacity(client, now)
        {
            return;
        }
        self.pass_on(id, client.key, now);
        let reservation = Reservation {
            client,
            request,
            since: now,
            until,
            is_wanted: false,
            is_excused: false,
            is_timed,
        };
        self.all.insert(id.clone(), reservation);
        if let Some(reserved) = self.sessions.get_mut(&client) {
            reserved.insert((until, id.clone()));
        }
    }

    /// Ends the reservations of a cancelled read, and returns their versions. This avoids a penalty
    /// only if the session is taking a reserved version of another creator.
    pub(super) fn release(
        &mut self,
        (client, request): WaiterKey,
        now: Time,
        is_contested: impl Fn(&VersionId) -> bool,
    ) -> Vec<VersionId> {
        let Some(reserved) = self.sessions.get_mut(&client) else {
            return Vec::new();
        };
        let is_taking =
            |(_, id): &(_, VersionId)| id.creator() != Some(&client.key) && is_contested(id);
        let is_excused = reserved.iter().any(is_taking);
        let is_of_read = |(until, id): &(Time, VersionId)| {
            *until > now && self.all.get(id).is_some_and(|held| held.request == request)
        };
        let released = reserved.extract_if(.., is_of_read);
        let released: Vec<_> = released.map(|(_, id)| id).collect();
        for id in &released {
            reserved.insert((now, id.clone()));
            if let Some(held) = self.all.get_mut(id) {
                held.until = now;
                held.is_excused = is_excused;
            }
        }
        released
    }

    /// Ends the reservation of a version that was taken. Ends the taker's penalty if another client
    /// key created the entry.
    pub(in crate::replica) fn on_taken(&mut self, id: &VersionId, taker: PublicKey, now: Time) {
        self.pass_on(id, taker, now);
        if id.creator().is_some_and(|creator| *creator != taker) {
            self.penalized_until.remove(&taker);
            let session = |number| ClientId {
                key: taker,
                session: Session(number),
            };
            let mut sessions = self.sessions.range(session(0)..=session(u64::MAX));
            if sessions.any(|(_, reserved)| !reserved.is_empty()) {
                self.took_at.insert(taker, now);
            }
        }
    }

    /// Drops the reservations that outlived their sessions.
    pub(in crate::replica) fn drop_abandoned(&mut self) {
        self.all.retain(|id, held| {
            let reserved = self.sessions.get(&held.client);
            reserved.is_some_and(|reserved| reserved.contains(&(held.until, id.clone())))
        });
    }

    pub(super) fn end(&mut self, id: &VersionId) {
        if let Some(held) = self.all.remove(id)
            && let Some(reserved) = self.sessions.get_mut(&held.client)
        {
            reserved.remove(&(held.until, id.clone()));
        }
    }

    /// Ends the reservation of a version that the client key `next` reserves or takes. Penalizes
    /// another key that let the reservation expire, and has taken no other tuple meanwhile.
    fn pass_on(&mut self, id: &VersionId, next: PublicKey, now: Time) {
        if let Some(held) = self.all.get(id).filter(|_| !id.is_key()) {
            let key = held.client.key;
            let was_ignored = held.until <= now && !held.is_excused;
            let is_busy = self.took_at.get(&key).is_some_and(|at| *at > held.since);
            if was_ignored && !is_busy && key != next {
                self.penalized_until.insert(key, now + PENALTY);
            }
        }
        self.end(id);
    }

    /// Returns whether a session may have a further reservation. Drops an expired one if necessary.
    fn has_capacity(&mut self, client: ClientId, now: Time) -> bool {
        let Some(reserved) = self.sessions.get(&client) else {
            return false;
        };
        if reserved.len() < RESERVATIONS_PER_SESSION_MAX {
            return true;
        }
        let expired = reserved.first().filter(|(until, _)| *until <= now).cloned();
        expired.inspect(|(_, id)| self.end(id)).is_some()
    }
}
