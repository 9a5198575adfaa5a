//! Pushes entries to blocked operations in small rounds, because one entry may match thousands of operations. Other
//! requests are handled in between, and client keys take turns.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::Readers;
use super::waiters::{WaiterKey, WaiterKind};
use crate::codec;
use crate::counters;
use crate::ids::{ContentHash, EntryId, PublicKey};
use crate::limits::REPLY_BYTES_MAX;
use crate::message::{ReadMode, ReplyBody};
use crate::replica::context::Context;
use crate::replica::kernel::EntryReply;
use crate::replica::round_robin::in_turn;
use crate::time::{Span, Time};

/// Time between two rounds, for other work.
const PAUSE: Span = Span::from_millis(1);
/// Maximum number of pushes in one round.
const PUSHES_AT_ONCE: usize = 64;

/// A content to push to a blocked operation.
pub(super) type Match = Arc<(EntryId, ContentHash)>;

/// The pending pushes. They are dropped with their operation, so the limits on blocked operations also bound their number.
#[derive(Debug, Default)]
pub(in crate::replica) struct Pushes {
    pending: BTreeMap<WaiterKey, VecDeque<Match>>,
    /// The client key served last.
    turn: Option<PublicKey>,
    due: Time,
}

impl Pushes {
    pub(super) fn add(&mut self, waiter: WaiterKey, named: Match) {
        self.pending.entry(waiter).or_default().push_back(named);
    }

    /// Drops the pending pushes of an operation.
    pub(super) fn forget(&mut self, waiter: &WaiterKey) {
        self.pending.remove(waiter);
    }

    /// Returns when the next round is due.
    pub(in crate::replica) fn due(&self) -> Option<(Time, &'static str)> {
        let is_empty = self.pending.is_empty();
        (!is_empty).then_some((self.due, "telling blocked operations"))
    }

    fn next(&mut self) -> Option<(WaiterKey, Match)> {
        let (waiter, _) = in_turn(&self.pending, self.turn).next()?;
        let waiter = *waiter;
        self.turn = Some(waiter.0.key);
        let contents = self.pending.get_mut(&waiter)?;
        let named = contents.pop_front();
        if contents.is_empty() {
            self.pending.remove(&waiter);
        }
        Some((waiter, named?))
    }
}

impl Readers {
    /// Sends the next round of pushes, if it is due.
    pub(in crate::replica) fn on_pushes(&mut self, ctx: &mut Context) {
        let pushes = &mut self.pushes;
        if pushes.due().is_none_or(|(due, _)| due > ctx.now) {
            return;
        }
        pushes.due = ctx.now + PAUSE;
        let mut bytes = 0;
        for _ in 0..PUSHES_AT_ONCE {
            if bytes > REPLY_BYTES_MAX {
                return;
            }
            let Some((waiter, named)) = self.pushes.next() else {
                return;
            };
            bytes += self.push(ctx, waiter, &named);
        }
    }

    /// Pushes a content to a blocked operation, if both still exist. Returns the bytes sent.
    fn push(&mut self, ctx: &mut Context, to: WaiterKey, named: &Match) -> usize {
        if self
            .waiters
            .get(&to)
            .is_some_and(|it| it.kind == WaiterKind::Watch)
        {
            ctx.reply(to.0, to.1, ReplyBody::Changed);
            return 0;
        }
        let (id, hash) = &**named;
        let Some(waiter) = self
            .waiters
            .get(&to)
            .filter(|_| ctx.state().holds(id, hash))
        else {
            return 0;
        };
        let full = waiter.full;
        let mode = match waiter.kind == WaiterKind::In {
            true => ReadMode::In,
            false => ReadMode::Rd,
        };
        let named = [(id.clone(), *hash)].into_iter();
        let Some(candidate) = self.describe(ctx, &to.0, named, full).pop() else {
            return 0;
        };
        ctx.count(counters::NEW_MATCHES_SENT);
        let bytes = codec::encoded_len(&candidate);
        ctx.kernel
            .send_entries(to, mode, EntryReply::Push(Box::new(candidate)));
        bytes
    }
}
