//! Adaptive batching. While replicas are busy, the client delays messages, signs them with one
//! signature, and sends them together.

use std::collections::BTreeSet;

use crate::client::requests::OperationId;
use crate::crypto::sign::Kind;
use crate::ids::RequestId;
use crate::time::{Span, Time};

/// The batching delay is the time that requests wait in the replicas' queues, divided by this
/// number.
const DELAY_FRACTION: u64 = 2;
/// Minimum batching delay. The client skips a shorter delay, because timers are too coarse for it.
const DELAY_MIN: Span = Span::from_millis(1);
/// Upper bound on the batching delay.
const DELAY_MAX: Span = Span::from_millis(100);

/// The current batch.
#[derive(Debug, Default)]
pub(in crate::client) struct Batcher {
    unsigned: Vec<(OperationId, Kind, Vec<u8>)>,
    /// The operations of these messages.
    signing: BTreeSet<OperationId>,
    /// Operations with messages to be signed or sent.
    operations: BTreeSet<OperationId>,
    /// The requests that these messages open.
    new_requests: Vec<RequestId>,
    /// When the first message of the batch was added.
    since: Time,
    /// The number of operations that were recently in progress. It estimates how many operations
    /// may add messages soon.
    busy: usize,
}

impl Batcher {
    /// Notes that the batch contains a message of this operation.
    pub(in crate::client) fn add(&mut self, op_id: OperationId, now: Time) {
        if self.operations.is_empty() {
            self.since = now;
        }
        self.operations.insert(op_id);
    }

    /// Notes a new request. Its RTT is measured from the time at which the batch is sent.
    pub(in crate::client) fn add_new_request(&mut self, request: RequestId) {
        self.new_requests.push(request);
    }

    pub(in crate::client) fn take_new_requests(&mut self) -> Vec<RequestId> {
        std::mem::take(&mut self.new_requests)
    }

    pub(in crate::client) fn add_unsigned(
        &mut self,
        op_id: OperationId,
        now: Time,
        kind: Kind,
        payload: Vec<u8>,
    ) {
        self.add(op_id, now);
        self.signing.insert(op_id);
        self.unsigned.push((op_id, kind, payload));
    }

    pub(in crate::client) fn is_empty(&self) -> bool {
        self.operations.is_empty()
    }

    pub(in crate::client) fn has_unsigned(&self) -> bool {
        !self.unsigned.is_empty()
    }

    /// Returns whether a message of this operation waits to be signed.
    pub(in crate::client) fn is_signing(&self, op_id: OperationId) -> bool {
        self.signing.contains(&op_id)
    }

    pub(in crate::client) fn take_unsigned(&mut self) -> Vec<(OperationId, Kind, Vec<u8>)> {
        self.signing.clear();
        std::mem::take(&mut self.unsigned)
    }

    /// Clears the batch, and records the number of operations in progress. The recorded number
    /// falls by at most half with each batch, because callers often begin a new operation when the
    /// previous operation ends.
    pub(in crate::client) fn clear(&mut self, busy: usize) {
        self.operations.clear();
        self.busy = busy.max(usize::midpoint(self.busy, busy));
    }

    /// Returns the time until which the batch waits for more messages, or `None` if it is due now.
    /// `queueing` is the time that requests wait in the replicas' queues.
    pub(in crate::client) fn until(&self, queueing: Span) -> Option<Time> {
        let expects_more = !self.operations.is_empty() && self.operations.len() < self.busy;
        delay(queueing)
            .filter(|_| expects_more)
            .map(|delay| self.since + delay)
    }
}

/// Returns the batching delay for this queueing time, or `None` if it would be too short.
pub(in crate::client) fn delay(queueing: Span) -> Option<Span> {
    let delay = Span::from_micros(queueing.as_micros() / DELAY_FRACTION).min(DELAY_MAX);
    (delay >= DELAY_MIN).then_some(delay)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LONG: Span = Span::from_millis(8);

    fn at(micros: u64) -> Time {
        Time::from_micros(micros)
    }

    #[test]
    fn batcher_delay_starts_with_the_first_message() {
        let mut batcher = Batcher::default();
        batcher.clear(3);
        assert_eq!(batcher.until(LONG), None, "it is empty");
        batcher.add(OperationId(1), at(100));
        batcher.add_unsigned(OperationId(1), at(200), Kind::Take, Vec::new());
        batcher.add(OperationId(2), at(300));
        assert_eq!(batcher.until(LONG), Some(at(4_100)));
        assert_eq!(batcher.until(Span::from_millis(500)), Some(at(100_100)));
        assert_eq!(batcher.until(Span::from_micros(1_900)), None, "too short");
        batcher.clear(3);
        assert_eq!(batcher.until(LONG), None, "it was sent");
        batcher.add(OperationId(3), at(5_000));
        assert_eq!(batcher.until(LONG), Some(at(9_000)));
    }

    #[test]
    fn batcher_delay_ends_when_all_operations_have_messages() {
        let mut batcher = Batcher::default();
        batcher.add(OperationId(1), at(100));
        assert_eq!(batcher.until(LONG), None, "a lone operation does not wait");
        batcher.clear(2);
        batcher.add(OperationId(1), at(200));
        assert_eq!(batcher.until(LONG), Some(at(4_200)));
        batcher.add(OperationId(2), at(300));
        assert_eq!(batcher.until(LONG), None, "all have messages");
    }

    #[test]
    fn batcher_waits_a_few_batches_for_operations_that_have_ended() {
        let mut batcher = Batcher::default();
        batcher.clear(8);
        batcher.clear(1);
        let mut rounds = 0;
        loop {
            batcher.add(OperationId(1), at(0));
            if batcher.until(LONG).is_none() {
                break;
            }
            batcher.clear(1);
            rounds += 1;
        }
        assert_eq!(rounds, 2, "after 8 come 4, 2, and 1");
    }
}
