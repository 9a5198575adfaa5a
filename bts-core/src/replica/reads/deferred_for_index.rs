//! Incremental index builds for [deferred](Deferred) reads. If a read uses a new template shape in
//! a large space, the replica first builds an index for this shape, in chunks, and handles other
//! inputs in between. A late answer is still correct, because it describes the state at the time of
//! the answer.
//!
//! Each client key has at most one build. Builds are scheduled round-robin, one chunk at a time, so
//! that a long build delays no other client key. A build continues if its reads are cancelled, so
//! that a client with a short timeout succeeds at a later attempt.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use super::index::{Build, IndexId, Indexes};
use crate::ids::{ClientId, PublicKey, RequestId, Session};
use crate::message::Refused;
use crate::replica::collections::Usage;
use crate::replica::context::{Context, Deferred};
use crate::replica::quota::charge_of_template;
use crate::template::Template;
use crate::time::{Span, Time};

/// The pause between two chunks of an index, and between two batches of answers.
const PAUSE: Span = Span::from_millis(1);
/// The cooldown of a client key whose new index has evicted another index, in pauses for each chunk
/// of the new index.
const COOLDOWN_FACTOR: u64 = 15;
/// Maximum number of waiting reads that are answered at once. Answers are large, so the driver must
/// send them before the replica produces more.
const ANSWERS_AT_ONCE: usize = 16;

type WaitingRead = (ClientId, RequestId);

/// The deferred reads that wait for an index.
#[derive(Debug, Default)]
pub(super) struct DeferredForIndex {
    waiting: BTreeMap<WaitingRead, Waiting>,
    /// The bytes that the waiting reads of each client key use.
    memory: Usage<PublicKey>,
    /// The client keys that have a waiting read, a build or a cooldown.
    builders: BTreeMap<PublicKey, Builder>,
    /// The client key that had the last turn.
    turn: Option<PublicKey>,
    /// When to build the next chunk, or to answer the next reads.
    due: Time,
}

#[derive(Debug)]
struct Waiting {
    wanted: IndexId,
    message: Deferred,
    bytes: usize,
}

#[derive(Debug, Default)]
struct Builder {
    /// The index that is being built or whose reads are being answered, and the number of chunks so
    /// far.
    build: Option<(IndexId, u64)>,
    /// The session that caused the last build. The sessions of a key take turns.
    session: Option<Session>,
    /// The earliest time for the next build.
    cooldown: Time,
}

impl DeferredForIndex {
    /// Defers a read if the index for its template is not complete. Refuses the read instead if the
    /// waiting reads of its client key use too much memory. Returns false if the caller can answer
    /// the read now.
    pub(super) fn defer(
        &mut self,
        ctx: &mut Context,
        indexes: &mut Indexes,
        read: WaitingRead,
        wanted: IndexId,
        template: &Template,
        again: impl FnOnce() -> Deferred,
    ) -> bool {
        let (from, request) = read;
        if indexes.ensure_index(&wanted, from.key, ctx.now) {
            return false;
        }
        self.remove(&read);
        let limit = ctx.options.limits.waiting_bytes_per_client;
        if self.memory.of(&from.key) >= limit {
            let why = format!(
                "the reads of each client key that wait for the index of a new template shape may use at most {limit} bytes"
            );
            ctx.refuse(from, request, Refused::Limit(why));
            return true;
        }
        let (message, bytes) = (again(), charge_of_template(template));
        self.memory.add(from.key, bytes);
        let waiting = Waiting {
            wanted,
            message,
            bytes,
        };
        self.waiting.insert(read, waiting);
        self.builders.entry(from.key).or_default();
        // Other client keys may have postponed the next step until the end of their cooldowns.
        self.due = self.due.clamp(ctx.now, ctx.now + PAUSE);
        true
    }

    /// Gives the next client key its turn, if the pause has ended. Returns the reads that the
    /// caller must answer now.
    pub(super) fn step(&mut self, indexes: &mut Indexes, now: Time) -> Vec<Deferred> {
        if self.due().is_none_or(|(due, _)| due > now) {
            return Vec::new();
        }
        self.builders.retain(|key, builder| {
            builder.build.is_some() || builder.cooldown > now || self.memory.of(key) > 0
        });
        let after = self.turn.map_or(Unbounded, Excluded);
        let mut in_turn = self
            .builders
            .range((after, Unbounded))
            .chain(&self.builders);
        let next = in_turn.find(|(_, builder)| builder.build.is_some() || builder.cooldown <= now);
        let Some((&key, _)) = next else {
            let cooldowns = self.builders.values().map(|builder| builder.cooldown);
            self.due = cooldowns.min().unwrap_or(now);
            return Vec::new();
        };
        (self.turn, self.due) = (Some(key), now + PAUSE);
        let ready = self.build_chunk(indexes, key, now);
        ready.iter().filter_map(|read| self.remove(read)).collect()
    }

    /// Continues the build of a client key, or begins the index that the next of its sessions
    /// needs. Returns some of the key's reads if the index is complete. An eviction starts a
    /// cooldown before the key's next build, because otherwise a client with many template shapes
    /// could keep the replica busy.
    fn build_chunk(
        &mut self,
        indexes: &mut Indexes,
        key: PublicKey,
        now: Time,
    ) -> Vec<WaitingRead> {
        let at = |number| {
            let session = Session(number);
            (ClientId { key, session }, RequestId(number))
        };
        let reads = self.waiting.range(at(0)..=at(u64::MAX));
        let builder = self.builders.entry(key).or_default();
        let first = || {
            let later = reads
                .clone()
                .find(|((from, _), _)| Some(from.session) > builder.session);
            let ((from, _), waiting) = later.or_else(|| reads.clone().next())?;
            builder.session = Some(from.session);
            Some((waiting.wanted.clone(), 0))
        };
        let Some((wanted, chunks)) = builder.build.take().or_else(first) else {
            return Vec::new();
        };
        let Build::Complete { has_evicted } = indexes.build_index(&wanted, key, now) else {
            builder.build = Some((wanted, chunks + 1));
            return Vec::new();
        };
        if has_evicted {
            builder.cooldown = now + PAUSE.times((chunks + 1) * COOLDOWN_FACTOR);
        }
        let ready = reads.filter(|(_, waiting)| waiting.wanted == wanted);
        let ready: Vec<_> = ready.map(|(read, _)| *read).take(ANSWERS_AT_ONCE).collect();
        builder.build = (ready.len() == ANSWERS_AT_ONCE).then_some((wanted, chunks));
        ready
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
        let waiting = self.waiting.remove(read)?;
        self.memory.release(&read.0.key, waiting.bytes);
        Some(waiting.message)
    }

    /// Returns when the next step is due, and the reason.
    pub(super) fn due(&self) -> Option<(Time, &'static str)> {
        let is_idle = self.builders.is_empty();
        (!is_idle).then_some((self.due, "an index that is being built"))
    }

    /// Returns the bytes that the waiting reads of a client key use.
    pub(super) fn charged_to(&self, key: &PublicKey) -> usize {
        self.memory.of(key)
    }
}
