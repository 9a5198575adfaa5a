//! Back pressure on expiries. A replica has only a *window* of announced contents of one
//! lane that are still present. As in LEDBAT (RFC 6817), the window grows while expiries take
//! hardly longer than at best, and shrinks when they cause queues. So expiries use the time that
//! requests leave, and at least `WINDOW_MIN` at a time.

use std::collections::{BTreeMap, BTreeSet};

use crate::ids::{ContentHash, VersionId};
use crate::time::{Span, Time};

/// Time after which an announced content leaves the window, and waits for its next announcement.
const REPEAT_AFTER: Span = Span::from_millis(1_000);
/// The delay that expiries may cause.
const QUEUEING_MAX: Span = Span::from_millis(100);
/// Sizes of the window. A content with a long patch counts several times.
const WINDOW_MIN: usize = 8;
const WINDOW_FIRST: usize = 32;
const WINDOW_MAX: usize = 256;

/// A content, with the time at which its timer fires, or at which it was announced.
pub(super) type Timed = (Time, VersionId, ContentHash);

#[derive(Debug)]
pub(super) struct Lane {
    /// The contents outside the window, by the time of their next announcement.
    waiting: BTreeSet<Timed>,
    /// The contents in the window, by the time of their announcement, and their weights.
    announced: BTreeMap<Timed, usize>,
    /// The sum of these weights.
    used: usize,
    window: usize,
    /// The shortest time from an announcement to the removal.
    fastest: Span,
}

impl Default for Lane {
    fn default() -> Self {
        Self {
            waiting: BTreeSet::new(),
            announced: BTreeMap::new(),
            used: 0,
            window: WINDOW_FIRST,
            fastest: REPEAT_AFTER,
        }
    }
}

impl Lane {
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty() && self.announced.is_empty()
    }

    pub(super) fn add_waiting(&mut self, content: Timed) {
        self.waiting.insert(content);
    }

    pub(super) fn add_announced(&mut self, content: Timed, weight: usize) {
        self.announced.insert(content, weight);
        self.used += weight;
    }

    /// Drops a content. Returns whether it was in the window.
    pub(super) fn remove(&mut self, content: &Timed) -> bool {
        let weight = self.announced.remove(content);
        self.used -= weight.unwrap_or(0);
        self.waiting.remove(content);
        weight.is_some()
    }

    /// Adapts the window to the time from the announcement of a content to its removal.
    pub(super) fn on_removed_after(&mut self, took: Span) {
        self.fastest = self.fastest.min(took);
        self.window = if took <= self.fastest.plus(QUEUEING_MAX) {
            (self.window + 1).min(WINDOW_MAX)
        } else {
            (self.window - 1).max(WINDOW_MIN)
        };
    }

    /// Returns a content that has stayed in the window for too long, and halves the window. Peers
    /// may lack the content, or their timers may have started later.
    pub(super) fn next_stale(&mut self, now: Time) -> Option<Timed> {
        let (oldest, _) = self.announced.first_key_value()?;
        let stale = (oldest.0 + REPEAT_AFTER <= now).then(|| oldest.clone())?;
        self.window = (self.window / 2).max(WINDOW_MIN);
        Some(stale)
    }

    /// Returns the content to announce next, if its timer has fired and the window has room.
    pub(super) fn next_expired(&self, now: Time) -> Option<Timed> {
        let first = self.waiting.first().filter(|_| self.used < self.window);
        first.filter(|(due, ..)| *due <= now).cloned()
    }

    /// Returns whether to announce an expired content before its turn, because a peer has announced
    /// it. Replicas may have filled their windows with different contents. The peer may be faulty,
    /// so there is a limit.
    pub(super) fn may_follow(&self, content: &Timed, now: Time) -> bool {
        content.0 <= now && self.used < 2 * self.window && self.waiting.contains(content)
    }

    /// Returns when a content is stale, or can be announced.
    pub(super) fn due(&self) -> Option<Time> {
        let stale = self
            .announced
            .keys()
            .next()
            .map(|announced| announced.0 + REPEAT_AFTER);
        let expired = self.waiting.first().filter(|_| self.used < self.window);
        stale
            .into_iter()
            .chain(expired.map(|expired| expired.0))
            .min()
    }
}
