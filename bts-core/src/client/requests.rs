//! Retransmission of open requests. Because messages may be lost, the client resends a request
//! until it is answered or no longer needed. A reply counts only if the client has asked its
//! sender. A request is not resent while its reply may still be arriving.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::replies::temporary_refusal;
use super::timer::Backoff;
use crate::ids::{ReplicaId, ReplicaSet, RequestId};
use crate::message::{ClientBody, Reply};
use crate::time::{Span, Time};

/// Identifies an operation within a client, even if it runs in the background.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OperationId(pub(super) u64);

/// Maximum number of requests that [`Requests::operations_waiting`] examines, and therefore of
/// operations whose messages a batch waits for.
const COUNTED_MAX: usize = 512;

/// A message to one replica.
pub(super) type Addressed = (ReplicaId, RequestId, Arc<ClientBody>);

/// The open requests of all operations.
#[derive(Debug, Default)]
pub(super) struct Requests {
    last_id: u64,
    operation_of: BTreeMap<RequestId, OperationId>,
    open: BTreeMap<(OperationId, RequestId), OpenRequest>,
    inbound: BTreeMap<ReplicaId, Inbound>,
}

/// The progress of the replies of one replica, which arrive one after the other.
#[derive(Clone, Copy, Debug, Default)]
struct Inbound {
    /// When a long reply was last seen to be arriving.
    receiving_at: Time,
    /// The latest time at which the client has sent a request that the replica has answered.
    answered_until: Time,
}

/// The time at which a replica was asked, and the kind of the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) at: Time,
    /// Whether the replica may have had to sync its write-ahead log before it could answer.
    pub(super) may_sync: bool,
    /// The time within which a quorum usually answered when the request was sent.
    pub(super) timeout: Span,
}

#[derive(Debug)]
struct OpenRequest {
    /// The replicas that were asked, each with the body that it gets.
    bodies: BTreeMap<ReplicaId, Arc<ClientBody>>,
    answered: ReplicaSet,
    /// The replicas that have refused the request temporarily since it was last sent.
    postponed: ReplicaSet,
    /// Whether the request is a waiter or a watch. A replica drops waiters and watches when the
    /// connection ends, so the client resends the request on the next connection, even if it was
    /// answered.
    stays_registered: bool,
    /// When the request was first sent. Retransmissions by the timer do not end the RTT
    /// measurement. Otherwise a replica that always answers after the timer has fired would never
    /// be measured.
    sent_at: Time,
    /// When the operation last asked for new answers.
    asked_at: Time,
    /// See [`Asked::timeout`].
    timeout: Span,
    /// Replicas whose RTT is not measured, because they were asked later, or again.
    asked_later: ReplicaSet,
    /// When to retransmit the request.
    repeat: Backoff,
    /// The minimum interval between retransmissions.
    interval: Span,
}

impl Requests {
    pub(super) fn new_id(&mut self) -> RequestId {
        self.last_id += 1;
        RequestId(self.last_id)
    }

    /// Opens a request. Returns the messages to send.
    pub(super) fn open(
        &mut self,
        operation: OperationId,
        request: RequestId,
        bodies: BTreeMap<ReplicaId, Arc<ClientBody>>,
        interval: Span,
        now: Time,
    ) -> Vec<Addressed> {
        let messages = messages(request, &bodies, |_| true);
        let stays_registered = bodies.values().any(|body| body.stays_registered());
        let open = OpenRequest {
            bodies,
            answered: ReplicaSet::default(),
            postponed: ReplicaSet::default(),
            timeout: Span::default(),
            stays_registered,
            sent_at: now,
            asked_at: now,
            asked_later: ReplicaSet::default(),
            repeat: repeat_after(interval, now),
            interval,
        };
        self.operation_of.insert(request, operation);
        self.open.insert((operation, request), open);
        messages
    }

    /// Marks a request as unanswered by this replica. Returns the message to send.
    pub(super) fn ask_again(
        &mut self,
        request: RequestId,
        replica: ReplicaId,
        now: Time,
    ) -> Option<Addressed> {
        let open = self.get_mut(request)?;
        let body = Arc::clone(open.bodies.get(&replica)?);
        open.asked_later.insert(replica);
        if open.is_complete() {
            open.repeat = repeat_after(open.interval, now);
        }
        open.asked_at = now;
        open.answered.remove(replica);
        open.postponed.remove(replica);
        Some((replica, request, body))
    }

    /// Adds replicas to an open request. Returns the messages to send.
    pub(super) fn ask_also(
        &mut self,
        request: RequestId,
        replicas: &[ReplicaId],
        now: Time,
    ) -> Vec<Addressed> {
        let Some(open) = self.get_mut(request) else {
            return Vec::new();
        };
        let Some(body) = open.bodies.values().next().cloned() else {
            return Vec::new();
        };
        if open.is_complete() {
            open.repeat = repeat_after(open.interval, now);
        }
        open.asked_later.extend(replicas.iter().copied());
        let message = |replica: &ReplicaId| (*replica, request, Arc::clone(&body));
        let messages: Vec<_> = replicas.iter().map(message).collect();
        let bodies = replicas.iter().map(|replica| (*replica, Arc::clone(&body)));
        open.bodies.extend(bodies);
        messages
    }

    pub(super) fn operation_of(&self, request: RequestId) -> Option<OperationId> {
        self.operation_of.get(&request).copied()
    }

    pub(super) fn count(&self) -> usize {
        self.operation_of.len()
    }

    /// Returns how many operations wait for the answers of a quorum. Waiters and watches do not
    /// count, because they wait for other clients.
    pub(super) fn operations_waiting(&self, quorum: usize) -> usize {
        let newest = self.open.iter().rev().take(COUNTED_MAX);
        let waiting =
            newest.filter(|(_, open)| !open.stays_registered && open.answered.len() < quorum);
        let mut operations: Vec<OperationId> =
            waiting.map(|((operation, _), _)| *operation).collect();
        operations.dedup();
        operations.len()
    }

    /// Starts the RTT measurement of a new request, which has waited in a batch until now.
    pub(super) fn on_sent(&mut self, request: RequestId, now: Time, timeout: Span) {
        if let Some(open) = self.get_mut(request) {
            open.sent_at = now;
            open.timeout = timeout;
        }
    }

    /// Replaces the body of a request for one replica. Returns whether the body has changed.
    pub(super) fn set_body(&mut self, request: RequestId, to: ReplicaId, body: ClientBody) -> bool {
        let old = self
            .get_mut(request)
            .and_then(|open| open.bodies.get_mut(&to));
        let Some(old) = old.filter(|old| ***old != body) else {
            return false;
        };
        *old = Arc::new(body);
        true
    }

    /// Records a reply. Returns the operation that sent the request. If the RTT can be measured,
    /// also returns when the replica was asked. Returns `None` if the client has not asked the
    /// replica.
    pub(super) fn on_answer(
        &mut self,
        replica: ReplicaId,
        reply: &Reply,
    ) -> Option<(OperationId, Option<Asked>)> {
        let operation = self.operation_of(reply.request)?;
        let open = self.get_mut(reply.request)?;
        let may_sync = open.bodies.get(&replica)?.mutates();
        let is_first = reply.body.is_answer() && open.answered.insert(replica);
        let is_measured = is_first && !open.asked_later.contains(replica);
        if temporary_refusal(&reply.body).is_some() {
            open.postponed.insert(replica);
        }
        let asked = Asked {
            at: open.sent_at,
            may_sync,
            timeout: open.timeout,
        };
        let asked_at = open.asked_at;
        let inbound = self.inbound.entry(replica).or_default();
        inbound.answered_until = inbound.answered_until.max(asked_at);
        Some((operation, is_measured.then_some(asked)))
    }

    /// Records that a long reply is arriving.
    pub(super) fn on_receiving(&mut self, replica: ReplicaId, now: Time) {
        self.inbound.entry(replica).or_default().receiving_at = now;
    }

    /// Returns whether the reply of a replica to this request may be arriving.
    pub(super) fn is_arriving(&self, request: RequestId, replica: ReplicaId, now: Time) -> bool {
        let open = self.get(request);
        open.is_some_and(|open| open.arriving_until(replica, &self.inbound, now).is_some())
    }

    /// If a reply to this operation may be arriving, returns when to check again.
    pub(super) fn arriving_until(&self, operation: OperationId, now: Time) -> Option<Time> {
        self.of(operation).rev().find_map(|(_, open)| {
            let mut asked = open.bodies.keys();
            asked.find_map(|replica| open.arriving_until(*replica, &self.inbound, now))
        })
    }

    /// Returns the replicas that owe an operation a reply.
    pub(super) fn owed_to(&self, operation: OperationId) -> ReplicaSet {
        let awaited = self.of(operation).flat_map(|(_, open)| {
            let asked = open.bodies.keys().copied();
            asked.filter(|to| open.is_owed_by(*to))
        });
        awaited.collect()
    }

    /// Returns how many of the replicas that were asked have not answered, or 0 if the request is
    /// not open.
    pub(super) fn unanswered(&self, request: RequestId) -> usize {
        self.get(request).map_or(0, OpenRequest::unanswered)
    }

    pub(super) fn close(&mut self, request: RequestId) {
        if let Some(operation) = self.operation_of.remove(&request) {
            self.open.remove(&(operation, request));
        }
    }

    /// Returns an empty set of requests whose ids continue after those of `old`.
    pub(super) fn after(old: &Self) -> Self {
        Self {
            last_id: old.last_id,
            ..Self::default()
        }
    }

    pub(super) fn close_all(&mut self, operation: OperationId) {
        let requests: Vec<_> = self.of(operation).map(|(request, _)| request).collect();
        requests.into_iter().for_each(|request| self.close(request));
    }

    /// Returns the messages to send to a replica that has just connected.
    pub(super) fn on_connected(&mut self, replica: ReplicaId) -> Vec<Addressed> {
        let mut messages = Vec::new();
        for ((_, request), open) in &mut self.open {
            let Some(body) = open.bodies.get(&replica) else {
                continue;
            };
            if open.stays_registered {
                open.answered.remove(replica);
            }
            if !open.answered.contains(replica) {
                open.asked_later.insert(replica);
                messages.push((replica, *request, Arc::clone(body)));
            }
        }
        messages
    }

    /// Returns the messages that an operation must retransmit now. `timeout` is the time within
    /// which replicas currently answer, and may have grown since a request was sent.
    pub(super) fn repeat(
        &mut self,
        operation: OperationId,
        now: Time,
        timeout: Span,
    ) -> Vec<Addressed> {
        let mut repeated = Vec::new();
        let all = (operation, RequestId(0))..=(operation, RequestId(u64::MAX));
        for ((_, request), open) in self.open.range_mut(all) {
            open.repeat.postpone(open.sent_at + timeout);
            if open.is_complete() || !open.repeat.fires(now, open.interval.max(timeout)) {
                continue;
            }
            let is_missing = |replica| {
                let arriving = open.arriving_until(replica, &self.inbound, now);
                !open.answered.contains(replica) && arriving.is_none()
            };
            repeated.extend(messages(*request, &open.bodies, is_missing));
            open.postponed = ReplicaSet::default();
        }
        repeated
    }

    /// Returns when an operation must next retransmit a message.
    pub(super) fn repeat_at(&self, operation: OperationId) -> Option<Time> {
        let waiting = self.of(operation).filter(|(_, open)| !open.is_complete());
        waiting.map(|(_, open)| open.repeat.due_at()).min()
    }

    fn of(
        &self,
        operation: OperationId,
    ) -> impl DoubleEndedIterator<Item = (RequestId, &OpenRequest)> {
        let all = (operation, RequestId(0))..=(operation, RequestId(u64::MAX));
        self.open
            .range(all)
            .map(|((_, request), open)| (*request, open))
    }

    fn get(&self, request: RequestId) -> Option<&OpenRequest> {
        self.open.get(&(self.operation_of(request)?, request))
    }

    fn get_mut(&mut self, request: RequestId) -> Option<&mut OpenRequest> {
        let operation = *self.operation_of.get(&request)?;
        self.open.get_mut(&(operation, request))
    }
}

impl OpenRequest {
    /// If the reply of a replica may be arriving, or may be queued behind one that is, returns when
    /// this ends without a further report. If the replica has answered much later requests, it has
    /// dropped or deferred this one.
    fn arriving_until(
        &self,
        replica: ReplicaId,
        inbound: &BTreeMap<ReplicaId, Inbound>,
        now: Time,
    ) -> Option<Time> {
        let inbound = inbound.get(&replica).filter(|_| self.is_owed_by(replica))?;
        let is_overtaken = inbound.answered_until >= self.asked_at + self.interval;
        let until = inbound.receiving_at + self.interval;
        (inbound.receiving_at > self.asked_at && !is_overtaken && now < until).then_some(until)
    }

    fn is_owed_by(&self, replica: ReplicaId) -> bool {
        !self.answered.contains(replica) && !self.postponed.contains(replica)
    }

    fn is_complete(&self) -> bool {
        self.unanswered() == 0
    }

    fn unanswered(&self) -> usize {
        self.bodies.len() - self.answered.len()
    }
}

fn messages(
    request: RequestId,
    bodies: &BTreeMap<ReplicaId, Arc<ClientBody>>,
    to: impl Fn(ReplicaId) -> bool,
) -> Vec<Addressed> {
    let wanted = bodies.iter().filter(|(replica, _)| to(**replica));
    wanted
        .map(|(replica, body)| (*replica, request, Arc::clone(body)))
        .collect()
}

/// Returns a timer that is due after `interval`, then after twice this time, and so on.
fn repeat_after(interval: Span, now: Time) -> Backoff {
    Backoff::starting(now + interval, interval.doubled(1))
}
