//! Builds indexes for the [deferred](Deferred) reads that wait for them. If a read uses a new template shape in a large
//! space, the replica first builds an index for this shape, in chunks, and handles other inputs in between. A late answer is still
//! correct, because it describes the state at the time when it is given.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::collections::round_robin;
use super::context::{Context, Deferred};
use super::derived::index::Shape;
use crate::ids::{ClientId, PublicKey, RequestId, Session, SpaceName};
use crate::limits::DEFERRED_READS_PER_CLIENT_MAX;
use crate::message::Refused;
use crate::template::Template;
use crate::time::{Span, Time};

/// The pause between two chunks of an index, and between two batches of answers.
const PAUSE: Span = Span::from_millis(1);
/// How long a client key waits after its index has evicted another one, as a multiple of the build time.
const COOLDOWN_FACTOR: u64 = 15;
/// Maximum number of waiting reads that are answered at once. Answers are large, so the driver must send them before the replica
/// produces more.
pub(super) const ANSWERS_AT_ONCE: usize = 16;

/// The space and the shape of an index that a read needs.
type Wanted = (SpaceName, Shape);
type WaitingRead = (ClientId, RequestId);

/// The deferred reads that wait for an index.
#[derive(Debug, Default)]
pub(super) struct DeferredForIndex {
    /// Each waiting read, with the index that it needs.
    waiting: BTreeMap<WaitingRead, (Wanted, Deferred)>,
    by_index: BTreeMap<Wanted, BTreeSet<WaitingRead>>,
    /// The index that is being built.
    current: Option<Wanted>,
    /// Reads whose index is complete.
    ready: VecDeque<WaitingRead>,
    /// When to build the next chunk, or to answer the next reads.
    due: Time,
    /// The client key whose index was begun last. Client keys take turns.
    last_client: Option<PublicKey>,
    /// When the build of the current index began.
    began: Time,
    /// For each client key whose last index evicted another: the earliest time for its next index.
    cooldowns: BTreeMap<PublicKey, Time>,
}

impl DeferredForIndex {
    /// Defers a read if the index for its template is not complete. Refuses the read instead if its client key has too many waiting
    /// reads. Returns false if the caller can answer the read now.
    pub(super) fn defer(
        &mut self,
        ctx: &mut Context,
        read: WaitingRead,
        (space, template): (&SpaceName, &Template),
        again: impl FnOnce() -> Deferred,
    ) -> bool {
        let (from, request) = read;
        let chunk = ctx.options.limits.index_chunk;
        if ctx
            .derived
            .indexes
            .ensure_index(space, template, from.key, chunk)
        {
            return false;
        }
        if !self.may_wait(&from, request) {
            let why = format!(
                "at most {DEFERRED_READS_PER_CLIENT_MAX} reads can wait for the index of a new template shape"
            );
            ctx.refuse(from, request, Refused::Limit(why));
            return true;
        }
        let wanted = (space.clone(), Shape::of(template));
        if !self.is_busy() {
            self.due = ctx.now;
        }
        self.keep(read, wanted, again());
        self.begin_next(ctx.now);
        true
    }

    /// Builds the next chunk of the current index, if there is one. Returns false if the pause has not ended, or no read waits.
    pub(super) fn build_if_due(&mut self, ctx: &mut Context) -> bool {
        if self.due().is_none_or(|(due, _)| due > ctx.now) {
            return false;
        }
        self.due = ctx.now + PAUSE;
        let chunk = ctx.options.limits.index_chunk;
        if let (Some((space, shape)), Some(client)) = (&self.current, self.last_client)
            && ctx.derived.indexes.build_index(space, shape, client, chunk)
        {
            let has_evicted = ctx.derived.indexes.has_evicted(space, shape);
            self.on_complete(ctx.now, has_evicted);
        }
        true
    }

    /// Returns whether an index is being built, or its reads are not answered yet. The next index must then wait, because it could
    /// evict this one.
    fn is_busy(&self) -> bool {
        self.current.is_some() || !self.ready.is_empty()
    }

    /// Returns whether one more read of this client key may wait.
    fn may_wait(&self, from: &ClientId, request: RequestId) -> bool {
        let (first, last) = (
            client(from.key, Session(0)),
            client(from.key, Session(u64::MAX)),
        );
        let range = (first, RequestId(0))..=(last, RequestId(u64::MAX));
        let is_waiting = self.waiting.contains_key(&(*from, request));
        is_waiting || self.waiting.range(range).count() < DEFERRED_READS_PER_CLIENT_MAX
    }

    fn keep(&mut self, read: WaitingRead, wanted: Wanted, message: Deferred) {
        self.remove(&read);
        self.by_index
            .entry(wanted.clone())
            .or_default()
            .insert(read);
        self.waiting.insert(read, (wanted, message));
    }

    /// Drops a read that its client has cancelled.
    pub(super) fn cancel(&mut self, from: ClientId, request: RequestId) {
        self.remove(&(from, request));
    }

    pub(super) fn drop_session(&mut self, from: ClientId) {
        let range = (from, RequestId(0))..=(from, RequestId(u64::MAX));
        let reads: Vec<_> = self.waiting.range(range).map(|(read, _)| *read).collect();
        reads.iter().for_each(|read| drop(self.remove(read)));
    }

    fn remove(&mut self, read: &WaitingRead) -> Option<Deferred> {
        let (wanted, message) = self.waiting.remove(read)?;
        if let Some(reads) = self.by_index.get_mut(&wanted) {
            reads.remove(read);
            if reads.is_empty() {
                self.by_index.remove(&wanted);
            }
        }
        Some(message)
    }

    /// Returns when the next step is due, and the reason.
    pub(super) fn due(&self) -> Option<(Time, &'static str)> {
        let is_idle = !self.is_busy() && self.waiting.is_empty();
        (!is_idle).then_some((self.due, "an index that is being built"))
    }

    /// Notes that the current index is complete. If it has evicted another index, the client key must wait before its next one.
    /// Otherwise a client with many template shapes could keep the replica busy building indexes.
    fn on_complete(&mut self, now: Time, has_evicted: bool) {
        if let Some(key) = self.last_client.filter(|_| has_evicted) {
            let took = (now + PAUSE).since(self.began);
            self.cooldowns
                .insert(key, now + took.times(COOLDOWN_FACTOR));
        }
        let complete = self.current.take();
        let reads = complete.and_then(|complete| self.by_index.remove(&complete));
        self.ready.extend(reads.unwrap_or_default());
    }

    /// Returns a read that can be answered now.
    pub(super) fn next_ready(&mut self) -> Option<Deferred> {
        loop {
            let read = self.ready.pop_front()?;
            if let Some(message) = self.remove(&read) {
                return Some(message);
            }
        }
    }

    /// Begins the index that the next client key needs, unless the replica is busy with another index.
    pub(super) fn begin_next(&mut self, now: Time) {
        if self.is_busy() {
            return;
        }
        self.cooldowns.retain(|_, until| *until > now);
        let in_turn = round_robin::in_turn(&self.waiting, self.last_client);
        let mut in_turn = in_turn.filter(|((from, _), _)| !self.cooldowns.contains_key(&from.key));
        if let Some(((from, _), (wanted, _))) = in_turn.next() {
            (self.current, self.last_client) = (Some(wanted.clone()), Some(from.key));
            self.began = now;
        } else if let Some(until) = self.cooldowns.values().min() {
            self.due = *until;
        }
    }
}

fn client(key: PublicKey, session: Session) -> ClientId {
    ClientId { key, session }
}
