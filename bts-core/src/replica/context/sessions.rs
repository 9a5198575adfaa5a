//! The sessions of clients that are connected, or were connected recently.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{ClientId, PublicKey, Session};
use crate::limits::SESSIONS_PER_CLIENT_MAX;
use crate::time::{Span, Time};

/// The live sessions.
#[derive(Debug, Default)]
pub(in crate::replica) struct Sessions {
    lingers: Span,
    connected: BTreeSet<ClientId>,
    /// When each session disconnected, by client key.
    left: BTreeMap<PublicKey, BTreeMap<Session, Time>>,
    /// When the replica handled its first input.
    began: Option<Time>,
}

impl Sessions {
    pub(super) fn new(lingers: Span) -> Self {
        Self {
            lingers,
            ..Self::default()
        }
    }

    /// Notes that clients can connect from now on. Only the first call counts.
    pub(in crate::replica) fn begin(&mut self, now: Time) {
        self.began.get_or_insert(now);
    }

    pub(in crate::replica) fn connect(&mut self, client: ClientId) {
        self.connected.insert(client);
        if let Some(left) = self.left.get_mut(&client.key) {
            left.remove(&client.session);
        }
    }

    pub(in crate::replica) fn leave(&mut self, client: ClientId, now: Time) {
        self.connected.remove(&client);
        let left = self.left.entry(client.key).or_default();
        left.insert(client.session, now);
        if left.len() > SESSIONS_PER_CLIENT_MAX
            && let Some((&oldest, _)) = left.iter().min_by_key(|(_, at)| **at)
        {
            left.remove(&oldest);
        }
    }

    /// Drops the sessions that are no longer live. Returns whether disconnected sessions remain.
    pub(in crate::replica) fn drop_dead(&mut self, now: Time) -> bool {
        self.left.retain(|_, left| {
            left.retain(|_, at| now.since(*at) < self.lingers);
            !left.is_empty()
        });
        !self.left.is_empty()
    }

    pub(in crate::replica) fn connected(&self) -> &BTreeSet<ClientId> {
        &self.connected
    }

    /// Returns the live sessions of a client key.
    pub(in crate::replica) fn live(&self, key: PublicKey, now: Time) -> BTreeSet<Session> {
        let of = |session| ClientId { key, session };
        let connected = self.connected.range(of(Session(0))..=of(Session(u64::MAX)));
        let connected = connected.map(|client| client.session);
        let left = self.left.get(&key).into_iter().flatten();
        let left = left.filter(|(_, at)| now.since(**at) < self.lingers);
        connected.chain(left.map(|(session, _)| *session)).collect()
    }

    /// Returns whether the replica has started so recently that live sessions may not have reconnected yet.
    pub(in crate::replica) fn is_starting(&self, now: Time) -> bool {
        now.since(self.began.unwrap_or(now)) < self.lingers
    }
}
