//! Flow control for all requests of a client, with a delay-based window as in LEDBAT (RFC
//! 6817).
//!
//! An operation holds a *slot* of the window while more than `f` replicas owe it a reply. A blocked
//! `rd` therefore holds none, and faulty replicas cannot fill the window. Operations that do not
//! fit wait in a local queue, because at a replica or on a link they would delay the renewals of
//! leases. The window grows while operations finish quickly, and shrinks otherwise.

use std::collections::BTreeMap;

use super::requests::OperationId;
use crate::limits::WINDOW_OF_TAKES;
use crate::time::{Span, Time};

/// How much longer than the shortest round trip an operation may take before the window shrinks.
const DELAY_MAX: Span = Span::from_millis(500);
/// The number of operations in the window. Replicas would defer further takes.
const OPERATIONS: Limit = Limit::new(16, 256, WINDOW_OF_TAKES);
/// The bytes of the requests in the window. The largest tuple fits into the minimum. The maximum
/// bounds the delay after a link suddenly becomes slow.
const BYTES: Limit = Limit::new(64 << 10, 64 << 10, 1 << 20);
/// Minimum time after which an operation loses its slot, because its messages may be lost, or
/// replicas may have deferred it.
const SLOT_TIMEOUT_MIN: Span = Span::from_millis(2_000);
/// Stalled operations get at most this fraction of the window.
const STALLED_FRACTION: usize = 4;

/// The queues in which operations wait for a slot, in the order of their priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Queue {
    /// Operations that have a further request or a retransmission to send, or that finish the work
    /// of earlier operations.
    Resumed,
    /// Operations that poll, because replicas refuse them temporarily or have not answered in time.
    Stalled,
    New,
}

#[derive(Debug)]
pub(super) struct Window {
    operations: Limit,
    bytes: Limit,
    slots: BTreeMap<OperationId, Slot>,
    /// The number of operations in the window that came from [`Queue::Stalled`].
    stalled: usize,
    /// For each queue, the waiting operations and their bytes, by ticket.
    queues: [BTreeMap<u64, (OperationId, usize)>; 3],
    places: BTreeMap<OperationId, (Queue, u64)>,
    tickets: u64,
    /// No slot times out before this time.
    review_at: Time,
    /// When replicas last answered an operation in the window.
    progress_at: Time,
}

#[derive(Clone, Copy, Debug)]
struct Limit {
    used: usize,
    size: usize,
    min: usize,
    max: usize,
}

#[derive(Debug)]
struct Slot {
    /// When the operation got the slot, or sent its latest new request.
    since: Time,
    has_sent: bool,
    /// The operation counts once more for each retransmission, and not at all after a timeout.
    operations: usize,
    stalled: usize,
    bytes: usize,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            operations: OPERATIONS,
            bytes: BYTES,
            slots: BTreeMap::new(),
            stalled: 0,
            queues: Default::default(),
            places: BTreeMap::new(),
            tickets: 0,
            review_at: Time::ZERO,
            progress_at: Time::ZERO,
        }
    }
}

impl Window {
    /// Gives an operation a slot if it fits, and no operation is ahead of it. Otherwise queues the
    /// operation until [`next`](Self::next) returns it. Returns whether the operation got the slot.
    pub(super) fn enter(&mut self, op: OperationId, queue: Queue, bytes: usize, now: Time) -> bool {
        if self.places.get(&op).is_some_and(|(own, _)| *own <= queue) {
            return false;
        }
        self.dequeue(op);
        let is_first = [Queue::Resumed, queue].map(|queue| self.queues[queue as usize].is_empty());
        if is_first == [true; 2] && self.fits(queue, bytes) {
            self.occupy(op, queue, bytes, now);
            return true;
        }
        self.tickets += 1;
        self.queues[queue as usize].insert(self.tickets, (op, bytes));
        self.places.insert(op, (queue, self.tickets));
        false
    }

    /// Gives the next queued operation a slot, if it fits.
    pub(super) fn next(&mut self, now: Time) -> Option<OperationId> {
        let fitting = |queue: Queue| {
            let (_, (op, bytes)) = self.queues[queue as usize].first_key_value()?;
            self.fits(queue, *bytes).then_some((queue, *op, *bytes))
        };
        let all = [Queue::Resumed, Queue::Stalled, Queue::New];
        let (queue, op, bytes) = all.into_iter().find_map(fitting)?;
        self.dequeue(op);
        self.occupy(op, queue, bytes, now);
        Some(op)
    }

    pub(super) fn dequeue(&mut self, op: OperationId) {
        if let Some((queue, ticket)) = self.places.remove(&op) {
            self.queues[queue as usize].remove(&ticket);
        }
    }

    pub(super) fn is_queued(&self, op: OperationId) -> bool {
        self.places.contains_key(&op)
    }

    pub(super) fn has_slot(&self, op: OperationId) -> bool {
        self.slots.get(&op).is_some_and(|slot| slot.operations > 0)
    }

    /// Returns whether the slot of an operation has timed out, and replicas still owe it a reply.
    pub(super) fn has_timed_out(&self, op: OperationId) -> bool {
        self.slots.get(&op).is_some_and(|slot| slot.operations == 0)
    }

    /// Returns the number of operations that fit into the empty window.
    pub(super) fn size(&self) -> usize {
        self.operations.size
    }

    pub(super) fn progress_at(&self) -> Time {
        self.progress_at
    }

    /// Counts a new request of this length. An operation without a slot gets one even if the window
    /// is full, because it bypasses the window, or reacts to a reply.
    pub(super) fn on_request(&mut self, op: OperationId, bytes: usize, now: Time) {
        if !self.has_slot(op) {
            self.occupy(op, Queue::Resumed, 0, now);
        }
        if let Some(slot) = self.slots.get_mut(&op) {
            self.bytes.used += bytes.saturating_sub(slot.bytes);
            slot.bytes = slot.bytes.max(bytes);
            slot.since = now;
            slot.has_sent = true;
        }
    }

    /// Frees the slot of an operation that replicas have answered, and adapts the window. The
    /// window grows only while operations are queued.
    pub(super) fn on_answered(&mut self, op: OperationId, now: Time, min_rtt: Span) {
        let Some(slot) = self.release(op).filter(|slot| slot.has_sent) else {
            return;
        };
        self.progress_at = now;
        if now.since(slot.since) > DELAY_MAX.plus(min_rtt) {
            self.operations.shrink(1);
            self.bytes.shrink(slot.bytes / 2);
        } else if !self.places.is_empty() {
            self.operations.grow(1);
            self.bytes.grow(slot.bytes);
        }
    }

    /// Halves the window, because a correct replica had too little memory for an operation.
    pub(super) fn on_congestion(&mut self) {
        self.operations.shrink(self.operations.size / 2);
    }

    /// Forgets an operation that bypasses the window, or whose duration says nothing about the load.
    pub(super) fn forget(&mut self, op: OperationId) {
        self.dequeue(op);
        self.release(op);
    }

    /// Returns when [`time_out_slots`](Self::time_out_slots) may let a queued operation begin.
    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.places.is_empty()).then_some(self.review_at)
    }

    /// Frees the slots that have been held for too long. `timeout` is the time within which a
    /// quorum usually answers.
    pub(super) fn time_out_slots(&mut self, now: Time, timeout: Span) {
        let timeout = SLOT_TIMEOUT_MIN.max(timeout.times(2));
        self.review_at = now + timeout;
        for slot in self.slots.values_mut().filter(|slot| slot.operations > 0) {
            if slot.since + timeout > now {
                self.review_at = self.review_at.min(slot.since + timeout);
                continue;
            }
            self.operations.used -= std::mem::take(&mut slot.operations);
            self.stalled -= std::mem::take(&mut slot.stalled);
            self.bytes.used -= slot.bytes;
        }
    }

    fn fits(&self, queue: Queue, bytes: usize) -> bool {
        let has_share =
            queue != Queue::Stalled || self.stalled < self.operations.size / STALLED_FRACTION;
        has_share && self.operations.fits(1) && self.bytes.fits(bytes)
    }

    fn occupy(&mut self, op: OperationId, queue: Queue, bytes: usize, now: Time) {
        let slot = self.slots.entry(op).or_insert(Slot {
            since: now,
            has_sent: false,
            operations: 0,
            stalled: 0,
            bytes,
        });
        if slot.operations == 0 {
            slot.since = now;
            self.bytes.used += slot.bytes;
        }
        let stalled = usize::from(queue == Queue::Stalled);
        slot.operations += 1;
        slot.stalled += stalled;
        self.operations.used += 1;
        self.stalled += stalled;
    }

    fn release(&mut self, op: OperationId) -> Option<Slot> {
        let slot = self.slots.remove(&op)?;
        if slot.operations > 0 {
            self.operations.used -= slot.operations;
            self.stalled -= slot.stalled;
            self.bytes.used -= slot.bytes;
        }
        Some(slot)
    }
}

impl Limit {
    const fn new(min: usize, size: usize, max: usize) -> Self {
        Self {
            used: 0,
            size,
            min,
            max,
        }
    }

    fn fits(&self, amount: usize) -> bool {
        self.used == 0 || self.used + amount <= self.size
    }

    fn grow(&mut self, amount: usize) {
        self.size = (self.size + amount).min(self.max);
    }

    fn shrink(&mut self, amount: usize) {
        self.size = self.size.saturating_sub(amount).max(self.min);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TUPLE_BYTES: u64 = 60_000;

    /// Writes 200 tuples through a link with a round trip of 80 ms. Returns the longest time of
    /// one, and that of all, in ms.
    fn upload(bytes_per_ms: u64) -> (u64, u64) {
        let mut window = Window::default();
        let bytes = TUPLE_BYTES as usize;
        let all = (0..200).map(OperationId);
        let mut begun: Vec<_> = all
            .filter(|op| window.enter(*op, Queue::New, bytes, Time::ZERO))
            .collect();
        let mut under_way = VecDeque::new();
        let mut now = 0;
        let mut link_free_at = 0;
        let mut longest = 0;
        loop {
            let time = Time::from_micros(now * 1000);
            begun.extend(std::iter::from_fn(|| window.next(time)));
            for op in begun.drain(..) {
                window.on_request(op, bytes, time);
                link_free_at = link_free_at.max(now) + TUPLE_BYTES / bytes_per_ms;
                under_way.push_back((op, link_free_at + 80));
                longest = longest.max(link_free_at + 80 - now);
            }
            let Some((op, ended)) = under_way.pop_front() else {
                return (longest, now);
            };
            now = ended;
            window.on_answered(op, Time::from_micros(now * 1000), Span::default());
        }
    }

    #[test]
    fn window_uses_a_link_of_any_speed_without_filling_it() {
        for bytes_per_ms in [30, 125, 500, 5_000] {
            let (longest, all) = upload(bytes_per_ms);
            let one = TUPLE_BYTES / bytes_per_ms;
            assert!(
                longest <= (one + 80).max(1100),
                "{bytes_per_ms}: {longest} ms"
            );
            assert!(all <= 200 * one * 5 / 4, "{bytes_per_ms}: {all} ms");
        }
    }
}
