//! Sends replies to clients, and bounds the send queues by load shedding.
//!
//! There are limits for the queue of a connection, for the queues of one client key, and for all
//! queues together. Above half of a limit, the driver drops long answers, which the client requests
//! again. Only a client that does not read can then reach a limit with its other replies. The
//! driver finds the client key with the most queued bytes, and disconnects that key's session with
//! the longest queue.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{ClientId, PublicKey};
use bts_core::message::{Reply, ReplyBody};
use bts_core::replica::Unreplayable;
use bts_link::SendError;

use super::Driver;
use crate::inbox::Sender;
use crate::settings::ConnectionLimits;
use crate::state_machine::{Start, StateMachine};

/// Approximate time to encode, encrypt and send 1 KiB of a reply. The driver charges this time to
/// the client key, if the reply has at least `LONG_REPLY_BYTES`.
const SENDING_TIME_PER_KIB: Duration = Duration::from_micros(4);
const LONG_REPLY_BYTES: usize = 4 << 10;
/// The driver checks the queue limits whenever it has queued this many bytes, so the queues can
/// exceed the limits by about this amount.
const CHECK_BYTES: usize = 4 << 20;
/// The driver repeats the check after this time, before it drops a reply to a congested client key.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// The result of the latest check of the queue limits.
#[derive(Debug, Default)]
pub(super) struct QueueCheck {
    at: Duration,
    /// The client keys that get no long answers.
    congested: BTreeSet<PublicKey>,
    bytes_since: usize,
}

impl<M: StateMachine, F> Driver<M, F>
where
    F: FnMut(Start<'_>) -> Result<M, Unreplayable>,
{
    pub(super) fn send_to_client(&mut self, client: ClientId, mut reply: Reply) {
        if let Some(spans) = &mut self.observed.spans {
            spans.on_reply(client, &reply);
        }
        if let ReplyBody::Report(report) = &mut reply.body {
            self.complete_report(client, report);
        }
        if self.is_congested(&client) && codec::encoded_len(&reply) >= LONG_REPLY_BYTES {
            match &mut reply.body {
                // The client fetches the content.
                ReplyBody::NewMatch(candidate) => candidate.full = None,
                body if body.is_answer() => return,
                _ => {}
            }
        }
        let Some(connection) = self.clients.get(&client) else {
            return;
        };
        let mut length = 0;
        let write = |bytes: &mut Vec<u8>| {
            let before = bytes.len();
            codec::encode_into(&reply, bytes);
            length = bytes.len() - before;
        };
        let sent = connection.writer.try_send_with(write);
        self.queue_check.bytes_since += length;
        if length >= LONG_REPLY_BYTES {
            let time = SENDING_TIME_PER_KIB * u32::try_from(length >> 10).unwrap_or(u32::MAX);
            self.shared.inbox.charge(Sender::Client(client.key), time);
        }
        match sent {
            Ok(()) | Err(SendError::Ended) => {}
            Err(SendError::Full) => self.drop_slow_client(&client),
            Err(error) => tracing::error!("cannot send a reply to client {client}: {error}"),
        }
        if self.queue_check.bytes_since >= CHECK_BYTES {
            self.check_queues();
        }
    }

    /// Returns whether the queue of a client, or the queues of its key, are half full. A client
    /// with an empty queue is not affected by the other sessions of its key.
    fn is_congested(&mut self, client: &ClientId) -> bool {
        let check = &self.queue_check;
        if check.congested.contains(&client.key) && (self.clock)() > check.at + CHECK_INTERVAL {
            self.check_queues();
        }
        let limit = self
            .shared
            .settings
            .connections
            .send_queue_bytes_per_connection;
        let connection = self.clients.get(client);
        let queued = connection.map_or(0, |connection| connection.writer.queued_bytes());
        queued > limit / 2 || (queued > 0 && self.queue_check.congested.contains(&client.key))
    }

    fn check_queues(&mut self) {
        let queues = self.clients.iter();
        let queues = queues.map(|(client, to)| (*client, to.writer.queued_bytes()));
        let queues: Vec<_> = queues.collect();
        let limits = &self.shared.settings.connections;
        let halved = ConnectionLimits {
            send_queue_bytes_per_client: limits.send_queue_bytes_per_client / 2,
            send_queue_bytes_total: limits.send_queue_bytes_total / 2,
            ..*limits
        };
        let congested = choose_slow(queues.iter().copied(), &halved).into_iter();
        self.queue_check = QueueCheck {
            at: (self.clock)(),
            congested: congested.map(|client| client.key).collect(),
            bytes_since: 0,
        };
        for slow in choose_slow(queues.into_iter(), limits) {
            self.drop_slow_client(&slow);
        }
    }

    fn drop_slow_client(&mut self, client: &ClientId) {
        if let Some(slow) = self.drop_client(client) {
            self.shared
                .close_unread(client.key, &slow.name, &slow.writer, &slow.closer);
        }
    }
}

/// The sessions of one client key that have unsent replies.
#[derive(Default)]
struct Queues {
    bytes: usize,
    /// Sorted by length, with the longest queue last.
    sessions: Vec<(usize, ClientId)>,
}

/// Chooses the sessions to disconnect, so that the remaining queues respect the limits.
fn choose_slow(
    queues: impl Iterator<Item = (ClientId, usize)>,
    limits: &ConnectionLimits,
) -> Vec<ClientId> {
    let (mut by_key, mut total) = (BTreeMap::<PublicKey, Queues>::new(), 0);
    for (client, bytes) in queues.filter(|(_, bytes)| *bytes > 0) {
        let of_key = by_key.entry(client.key).or_default();
        of_key.sessions.push((bytes, client));
        of_key.bytes += bytes;
        total += bytes;
    }
    by_key
        .values_mut()
        .for_each(|queues| queues.sessions.sort_unstable());
    let mut slow = Vec::new();
    while let Some(busiest) = by_key.values_mut().max_by_key(|queues| queues.bytes)
        && (busiest.bytes > limits.send_queue_bytes_per_client
            || total > limits.send_queue_bytes_total)
        && let Some((bytes, client)) = busiest.sessions.pop()
    {
        busiest.bytes -= bytes;
        total -= bytes;
        slow.push(client);
    }
    slow
}

#[cfg(test)]
mod tests {
    use bts_core::ids::Session;

    use super::*;

    const LIMITS: ConnectionLimits = ConnectionLimits {
        sessions: 100,
        sessions_per_client: 100,
        send_queue_bytes_per_connection: 100,
        send_queue_bytes_per_client: 100,
        send_queue_bytes_total: 250,
        send_timeout: Duration::MAX,
    };

    /// The limit for a client key covers the queues of all its sessions.
    #[test]
    fn answers_of_one_key_are_bounded_over_all_of_its_sessions() {
        let queues = [(1, 1, 40), (1, 2, 50), (1, 3, 45), (2, 1, 90), (3, 1, 0)];
        assert_eq!(slow(&queues), [client(1, 2)]);
    }

    /// The driver disconnects a session of the client key with the most waiting bytes, even if
    /// another client key has a longer queue.
    #[test]
    fn answers_over_the_total_limit_end_a_session_of_the_busiest_key() {
        let queues = [(1, 1, 30), (1, 2, 31), (1, 3, 32), (2, 1, 80), (3, 1, 80)];
        assert_eq!(slow(&queues), [client(1, 3)]);
        assert_eq!(slow(&queues[1..]), []);
    }

    fn slow(queues: &[(u8, u64, usize)]) -> Vec<ClientId> {
        let queues = queues.iter();
        let queues = queues.map(|(key, session, bytes)| (client(*key, *session), *bytes));
        choose_slow(queues, &LIMITS)
    }

    fn client(key: u8, session: u64) -> ClientId {
        ClientId {
            key: PublicKey([key; 32]),
            session: Session(session),
        }
    }
}
