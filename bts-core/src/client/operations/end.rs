//! Ends sessions: the client's own when it closes, and those of crashed clients with the same client key.

use std::collections::{BTreeMap, BTreeSet};

use super::{Cancelled, Operation};
use crate::client::op::Outcome;
use crate::client::step::{Shared, Step};
use crate::client::timer::Wake;
use crate::crypto::sign::SignedBytes;
use crate::ids::{ReplicaId, ReplicaSet, RequestId, Session};
use crate::limits::SESSIONS_ENDED_AT_ONCE_MAX;
use crate::message::{ClientBody, Refused, Reply, ReplyBody};

/// The state of an operation that ends sessions.
#[derive(Debug)]
pub(super) struct EndSessions {
    /// Whether the client is closing, and so ends its own session too.
    own: bool,
    /// The request for the sessions of this client key. `None` once `q` replicas have answered, or a closing client has given up.
    query: Option<RequestId>,
    reports: BTreeMap<ReplicaId, SessionReport>,
    /// Number of ends that wait to be signed.
    unsigned: usize,
    /// The ends that were sent, and the replicas that have acknowledged each.
    sent: BTreeMap<RequestId, ReplicaSet>,
}

/// The sessions of this client key that one replica reports.
#[derive(Debug)]
struct SessionReport {
    live: BTreeSet<Session>,
    not_live: BTreeSet<Session>,
}

impl EndSessions {
    /// Requests the sessions of this client key. With `own`, also ends the client's own session.
    pub(super) fn begin(step: &mut Step<'_>, own: bool) -> Self {
        if own {
            step.queue_end(step.shared.me.session);
        }
        Self {
            own,
            query: Some(step.ask(step.everyone(), ClientBody::Sessions)),
            reports: BTreeMap::new(),
            unsigned: usize::from(own),
            sent: BTreeMap::new(),
        }
    }

    fn end_crashed(&mut self, step: &mut Step<'_>) {
        if self.query.is_none() || self.reports.len() < step.size().quorum() {
            return;
        }
        let crashed = self.crashed(step);
        self.close_query(step);
        self.unsigned += crashed.len();
        crashed.into_iter().for_each(|id| step.queue_end(id));
    }

    /// Returns up to `SESSIONS_ENDED_AT_ONCE_MAX` sessions of crashed clients: `q` replicas do not report the session as live, and
    /// `f+1` report it as open but not live.
    fn crashed(&self, step: &Step<'_>) -> Vec<Session> {
        let (size, me) = (step.size(), step.shared.me.session);
        let reports = self.reports.values();
        let has_crashed = |session: &Session| {
            let keeping = reports.clone().filter(|r| r.not_live.contains(session));
            let unseen = reports.clone().filter(|r| !r.live.contains(session));
            keeping.count() >= size.weak_quorum() && unseen.count() >= size.quorum()
        };
        let not_live: BTreeSet<_> = reports.clone().flat_map(|r| &r.not_live).copied().collect();
        let crashed = not_live
            .into_iter()
            .filter(|id| *id != me && has_crashed(id));
        crashed.take(SESSIONS_ENDED_AT_ONCE_MAX).collect()
    }

    fn close_query(&mut self, step: &mut Step<'_>) {
        if let Some(query) = self.query.take() {
            step.close(query);
        }
    }
}

impl Operation for EndSessions {
    fn on_signed(&mut self, step: &mut Step<'_>, end: SignedBytes) {
        self.unsigned -= 1;
        let request = step.ask(step.everyone(), ClientBody::EndSession(end));
        self.sent.insert(request, ReplicaSet::default());
    }

    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        match reply.body {
            ReplyBody::Ack => {
                self.sent.get_mut(&reply.request)?.insert(from);
            }
            ReplyBody::Sessions { live, not_live } => {
                let live = live.into_iter().collect();
                let not_live = not_live.into_iter().collect();
                self.reports.insert(from, SessionReport { live, not_live });
                self.end_crashed(step);
            }
            // The replica does not know yet which sessions are connected. A closing client then gives up the query.
            ReplyBody::Refused(Refused::Starting) if self.own => self.close_query(step),
            _ => {}
        }
        None
    }

    /// Returns the outcome when `q` replicas have acknowledged each end.
    fn advance(&mut self, step: &mut Step<'_>, _: &mut Wake) -> Option<Outcome> {
        let needed = step.size().quorum();
        let mut sent = self.sent.values();
        let all_acknowledged = sent.all(|acks| acks.len() >= needed);
        let is_over = self.query.is_none() && self.unsigned == 0 && all_acknowledged;
        is_over.then_some(Outcome::Ended)
    }

    fn restart(&mut self, step: &mut Step<'_>) {
        *self = Self::begin(step, self.own);
    }

    fn cancel(&mut self, _: &mut Step<'_>) -> Cancelled {
        Cancelled::Ended(Outcome::Unknown)
    }

    fn on_finished(&self, shared: &mut Shared) {
        shared.is_ending_sessions = false;
    }
}
