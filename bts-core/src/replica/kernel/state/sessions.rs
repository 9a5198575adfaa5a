//! Ended and open sessions. The replica remembers the end of a session while it keeps a decision that the session won.
//! It also remembers the latest 64 other ends of each client key.

use std::collections::{BTreeMap, BTreeSet};

use super::DurableState;
use crate::ids::{ClientId, Lsn, PublicKey, Session};
use crate::limits::ENDED_SESSIONS_PER_CLIENT_MAX;
use crate::replica::collections::remove_from;

/// The ended and the open sessions of all client keys.
#[derive(Debug, Default)]
pub(super) struct SessionEnds {
    /// Ended sessions, with the records that say so.
    ended: BTreeMap<ClientId, Lsn>,
    /// Ended sessions that have won no kept decision, in the order of their records.
    idle: BTreeMap<PublicKey, BTreeSet<(Lsn, Session)>>,
    /// Sessions that have won a kept decision, and have not ended.
    open: BTreeMap<PublicKey, BTreeSet<Session>>,
}

impl SessionEnds {
    /// Notes that the replica keeps a decision that this session has won.
    pub(super) fn on_kept(&mut self, winner: ClientId) {
        match self.ended.get(&winner) {
            Some(lsn) => remove_from(&mut self.idle, &winner.key, &(*lsn, winner.session)),
            None => insert_into(&mut self.open, winner.key, winner.session),
        }
    }

    /// Notes that the replica no longer keeps any decision that this session has won. Returns the record that has become obsolete,
    /// if any.
    pub(super) fn on_last_collected(&mut self, winner: ClientId) -> Option<Lsn> {
        remove_from(&mut self.open, &winner.key, &winner.session);
        let lsn = *self.ended.get(&winner)?;
        self.add_idle(winner, lsn)
    }

    /// Ends a session. Returns the record that has become obsolete, if any.
    fn end(&mut self, lsn: Lsn, session: ClientId, has_won: bool) -> Option<Lsn> {
        if self.ended.contains_key(&session) {
            return Some(lsn);
        }
        self.ended.insert(session, lsn);
        remove_from(&mut self.open, &session.key, &session.session);
        match has_won {
            true => None,
            false => self.add_idle(session, lsn),
        }
    }

    /// Remembers the end of a session that has no kept decisions. If the client key has too many such ends, drops the oldest one,
    /// and returns its record.
    fn add_idle(&mut self, session: ClientId, lsn: Lsn) -> Option<Lsn> {
        insert_into(&mut self.idle, session.key, (lsn, session.session));
        let idle = self.idle.get_mut(&session.key)?;
        if idle.len() <= ENDED_SESSIONS_PER_CLIENT_MAX {
            return None;
        }
        let (lsn, oldest) = idle.pop_first()?;
        self.ended.remove(&ClientId {
            key: session.key,
            session: oldest,
        });
        Some(lsn)
    }
}

impl DurableState {
    /// Applies the end of a session.
    pub(super) fn end_session(&mut self, lsn: Lsn, session: ClientId) {
        let has_won = self.removed.has_won(&session);
        let obsolete = self.session_ends.end(lsn, session, has_won);
        self.discard(obsolete.into_iter().collect());
    }

    /// Returns whether the session is known to have ended.
    pub(crate) fn has_ended(&self, session: &ClientId) -> bool {
        self.session_ends.ended.contains_key(session)
    }

    /// Returns the number of open sessions of this client key.
    pub(crate) fn open_sessions(&self, key: &PublicKey) -> usize {
        self.session_ends.open.get(key).map_or(0, BTreeSet::len)
    }

    /// Returns the open sessions of this client key, the oldest first.
    pub(crate) fn open_sessions_of(&self, key: PublicKey) -> impl Iterator<Item = ClientId> {
        let open = self.session_ends.open.get(&key).into_iter().flatten();
        open.map(move |session| ClientId {
            key,
            session: *session,
        })
    }
}

fn insert_into<T: Ord>(sets: &mut BTreeMap<PublicKey, BTreeSet<T>>, key: PublicKey, item: T) {
    sets.entry(key).or_default().insert(item);
}
