//! Expiry. Replicas first agree that a content has expired, as in Bracha's reliable broadcast. Then each of them
//! votes for the same take request. If a replica voted by its own clock, the entry would be contested there until the other
//! clocks follow.

use super::Replica;
use super::timers::Timer;
use crate::content::HeldContent;
use crate::counters;
use crate::ids::{ContentHash, EntryId, PublicKey, ReplicaId};
use crate::message::PeerMessage;
use crate::time::{Span, Time};

/// Time after which a replica repeats that a content has expired, if the content is still present.
const REPEAT_AFTER: Span = Span::from_millis(1_000);
/// Maximum number of one author's contents that a replica announces at once. The author's undecided take requests reduce the
/// number, so that expiries slow down when the cluster is busy.
const BATCH_MAX: usize = 128;
/// Minimum time between two batches of one author.
const BATCH_PAUSE: Span = Span::from_millis(20);

impl Replica {
    /// Notes a content that has become present. If it expires, starts its timer, unless its parent is not gone yet.
    pub(super) fn track_expiry(&mut self, content: &HeldContent) {
        let attributes = content.attributes.as_ref();
        let Some(expiry) = attributes.and_then(|it| it.expiry.as_ref()) else {
            return;
        };
        let (id, hash) = (&content.id, content.hash);
        self.expiries.insert(content, expiry.clone());
        if self.ctx.state().has_announced_expiry(id, &hash) {
            self.schedule_expiry(id, hash, self.ctx.now);
        }
        match &expiry.parent {
            Some(parent) => self.start_timers_of_orphans(parent),
            None => self.start_expiry_timer(id, hash),
        }
    }

    /// Starts the timers of the contents whose parents are removed versions of this entry.
    pub(super) fn start_timers_of_orphans(&mut self, of: &EntryId) {
        let is_removed = |parent: &EntryId| self.ctx.state().is_removed(parent);
        for (id, hash) in self.expiries.take_orphans(of, is_removed) {
            self.start_expiry_timer(&id, hash);
        }
    }

    /// Starts the timer of a content, unless the timer is running.
    fn start_expiry_timer(&mut self, id: &EntryId, hash: ContentHash) {
        let now = self.ctx.now;
        let wall_clock = self.ctx.options.started_at.plus(now.since(Time::ZERO));
        let stopped = self
            .expiries
            .get_mut(id, hash)
            .filter(|it| it.due.is_none());
        if let Some(remaining) = stopped.map(|it| it.expiry.remaining(wall_clock)) {
            self.schedule_expiry(id, hash, now + remaining);
        }
    }

    fn schedule_expiry(&mut self, id: &EntryId, hash: ContentHash, due: Time) {
        if let Some(author) = self.expiries.reschedule(id, hash, due) {
            self.ctx.effects.arm(Timer::Expiry(author), due);
        }
    }

    /// Starts all timers again after a restart.
    pub(super) fn restart_expiry_timers(&mut self) {
        for (id, hash) in self.ctx.state().expiring() {
            if let Some(content) = self.ctx.state().content(&id, &hash) {
                self.track_expiry(&content);
            }
        }
    }

    /// Announces the contents of an author that have expired by this replica's clock.
    pub(super) fn on_expiry_timer(&mut self, author: PublicKey) {
        let batch = BATCH_MAX.saturating_sub(self.ctx.state().open_votes_of(&author));
        for _ in 0..batch.max(1) {
            match self.expiries.next_of(&author) {
                Some((due, id, hash)) if due <= self.ctx.now => self.announce_expired(&id, hash),
                _ => break,
            }
        }
        if let Some((due, ..)) = self.expiries.next_of(&author) {
            let at = due.max(self.ctx.now + BATCH_PAUSE);
            self.ctx.effects.arm(Timer::Expiry(author), at);
        }
    }

    /// Counts a replica that considers a content expired. Echoes after `f+1` announcements, and votes after `q`.
    pub(super) fn on_expired(&mut self, from: ReplicaId, id: &EntryId, hash: ContentHash) {
        let (me, size) = (self.ctx.options.id, self.ctx.size);
        let Some(expiry) = self.expiries.get_mut(id, hash) else {
            return;
        };
        expiry.announced_by.insert(from);
        let announced_by = expiry.announced_by;
        if announced_by.len() >= size.weak_quorum() && !announced_by.contains(me) {
            self.announce_expired(id, hash);
        } else if self.ctx.kernel.agree_on_expiry(id, hash, announced_by) {
            self.vote_for_expiry(id, hash);
        }
    }

    fn announce_expired(&mut self, id: &EntryId, hash: ContentHash) {
        self.ctx.kernel.announce_expiry(id, hash);
        self.schedule_expiry(id, hash, self.ctx.now + REPEAT_AFTER);
        let message = PeerMessage::Expired(id.clone(), hash);
        self.ctx.send_peers(&self.ctx.peers(), &message);
        self.on_expired(self.ctx.options.id, id, hash);
    }

    fn vote_for_expiry(&mut self, id: &EntryId, hash: ContentHash) {
        let (instances, ctx) = (&mut self.instances, &mut self.ctx);
        let content = ctx.state().content(id, &hash);
        let Some(take) = content.and_then(|it| ctx.kernel.allowed(&ctx.verifier.expiry_take(&it)))
        else {
            return;
        };
        ctx.count(counters::EXPIRED);
        instances.add_take(ctx, take.clone(), None);
        ctx.kernel.first_vote(&take);
        instances.advance(ctx, id);
        // Promises and proposals may have named the take request before this replica allowed it.
        ctx.deferred_for_entry.wake(id);
    }
}
