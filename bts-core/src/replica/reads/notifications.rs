//! Notifies waiters of new matches in small batches (*rounds*), because one version may match
//! thousands of waiters. Other requests are handled in between, and client keys are served
//! round-robin.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};
use std::sync::Arc;

use super::Readers;
use super::waiters::{Waiter, WaiterKey, WaiterKind};
use crate::codec;
use crate::ids::{ClientId, ContentHash, PublicKey, RequestId, Session, VersionId};
use crate::limits::REPLY_BYTES_MAX;
use crate::message::ReplyBody;
use crate::replica::context::Context;
use crate::replica::kernel::MatchReply;
use crate::time::{Span, Time};

/// Time between two rounds, for other work.
const PAUSE: Span = Span::from_millis(1);
/// Maximum number of notifications in one round.
const NOTIFICATIONS_AT_ONCE: usize = 64;

/// A new content that matches a waiter.
pub(super) type Notification = Arc<(VersionId, ContentHash)>;

/// The pending notifications. They are dropped with their waiter, so the limits on waiters also
/// bound their number.
#[derive(Debug, Default)]
pub(in crate::replica) struct Notifications {
    pending: BTreeMap<WaiterKey, VecDeque<Notification>>,
    /// The client key served last.
    turn: Option<PublicKey>,
    due: Time,
    /// Whether the last round was full.
    was_full: bool,
}

impl Notifications {
    pub(super) fn add(&mut self, waiter: WaiterKey, named: Notification) {
        self.pending.entry(waiter).or_default().push_back(named);
    }

    /// Drops the pending notifications of a waiter.
    pub(super) fn remove(&mut self, waiter: &WaiterKey) {
        self.pending.remove(waiter);
    }

    /// Returns when the next round is due.
    pub(in crate::replica) fn due(&self) -> Option<(Time, &'static str)> {
        let is_empty = self.pending.is_empty();
        (!is_empty).then_some((self.due, "notifying waiters"))
    }

    /// Returns whether the last round left notifications pending. The next round is then background
    /// work.
    pub(in crate::replica) fn has_backlog(&self) -> bool {
        self.was_full && !self.pending.is_empty()
    }

    fn next(&mut self) -> Option<(WaiterKey, Notification)> {
        let last_of = |key| {
            let session = Session(u64::MAX);
            Excluded((ClientId { key, session }, RequestId(u64::MAX)))
        };
        let after = self.turn.map_or(Unbounded, last_of);
        let mut in_turn = self.pending.range((after, Unbounded)).chain(&self.pending);
        let (&waiter, _) = in_turn.next()?;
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
    /// Sends the next round of notifications, if it is due.
    pub(in crate::replica) fn send_notifications(&mut self, ctx: &mut Context) {
        let notifications = &mut self.notifications;
        if notifications.due().is_none_or(|(due, _)| due > ctx.now) {
            return;
        }
        notifications.due = ctx.now + PAUSE;
        let mut bytes = 0;
        for _ in 0..NOTIFICATIONS_AT_ONCE {
            if bytes > REPLY_BYTES_MAX {
                break;
            }
            let Some((waiter, named)) = self.notifications.next() else {
                break;
            };
            bytes += self.notify(ctx, waiter, &named);
        }
        self.notifications.was_full = !self.notifications.pending.is_empty();
    }

    /// Sends the pending offers to an `in` that is reissued, because their versions stay reserved
    /// for it. The waiter's credit limits the number of offers.
    pub(super) fn flush_offers(&mut self, ctx: &mut Context, waiter: WaiterKey) {
        let is_in = |waiter: &Waiter| waiter.kind == WaiterKind::In;
        if self.waiters.get(&waiter).is_some_and(is_in) {
            let pending = self.notifications.pending.remove(&waiter);
            for named in pending.into_iter().flatten() {
                self.notify(ctx, waiter, &named);
            }
        }
    }

    /// Notifies a waiter of a content, if both still exist, and returns the size of the candidate.
    /// A watch gets only `NewEvents`, which counts as 0 bytes.
    fn notify(&mut self, ctx: &mut Context, to: WaiterKey, named: &Notification) -> usize {
        if self
            .waiters
            .get(&to)
            .is_some_and(|waiter| waiter.kind == WaiterKind::Watch)
        {
            ctx.reply(to.0, to.1, ReplyBody::NewEvents);
            return 0;
        }
        let (id, hash) = &**named;
        let Some(waiter) = self.waiters.get(&to) else {
            return 0;
        };
        let full = waiter.full;
        let mode = waiter.mode;
        if !ctx.state().holds(id, hash) {
            // Without a notification, the waiter would never reissue its read for more credit.
            if waiter.credit == 0 {
                ctx.reply(to.0, to.1, ReplyBody::NewEvents);
            }
            return 0;
        }
        let named = [(id.clone(), *hash)].into_iter();
        let Some(candidate) = self.candidates(ctx, &to.0, named, full).pop() else {
            return 0;
        };
        let bytes = codec::encoded_len(&candidate);
        ctx.kernel
            .send_matches(to, mode, MatchReply::NewMatch(Box::new(candidate)));
        bytes
    }
}
