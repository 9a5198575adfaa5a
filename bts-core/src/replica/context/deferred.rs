//! Deferred messages, which the replica cannot handle yet. Each message waits in one of two bounded
//! queues, and is later passed to its handler again.
//!
//! | queue | the message waits until | above the sender's limit |
//! |---|---|---|
//! | [`DeferredForVersion`] | a version arrives or is removed | the oldest message is dropped, because the sender retransmits it |
//! | `DeferredForIndex` | the index for its template is built | the new read is refused |
//!
//! In the first queue, another message ends the wait, and the replica handles all woken messages at
//! once. The second queue also schedules the index builds that its messages wait for, fairly among
//! client keys.
//!
//! A blocked `rd` or `in` that the replica has answered is not deferred. The replica keeps only a
//! subscription to new matches, a *waiter* (`reads/waiters.rs`).

use std::collections::{BTreeMap, VecDeque};

use super::Context;
use super::fetches::EXPECT_WITHIN;
use crate::codec;
use crate::hash::Digest;
use crate::ids::{
    ClientId, ContentHash, Lsn, PublicKey, ReplicaId, RequestId, SpaceName, VersionId,
};
use crate::limits::{
    CLIENT_FRAME_BYTES_MAX, DEFERRED_PER_SENDER_MAX, PEER_FRAME_BYTES_MAX, WAITER_OVERHEAD_BYTES,
};
use crate::message::{ClientBody, CountRequest, FetchTarget, PeerMessage};
use crate::replica::collections::BUFFER_MIN;
use crate::replica::outputs::Principal;
use crate::template::Template;

/// A request for one page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::replica) struct PageRequest {
    pub(in crate::replica) space: SpaceName,
    pub(in crate::replica) template: Template,
    /// Where the last page ended.
    pub(in crate::replica) after: Option<Digest>,
    /// The last record that was logged when the request arrived.
    pub(in crate::replica) arrived: Lsn,
    pub(in crate::replica) form: PageForm,
}

/// How a page describes its versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::replica) enum PageForm {
    Contents,
    /// The page has only the contents that have a rank.
    Ids,
    /// Summaries, and optionally outlines with this many fields.
    Summaries(Option<u8>),
}

impl PageRequest {
    pub(in crate::replica) fn new(
        ctx: &Context,
        space: SpaceName,
        template: Template,
        after: Option<Digest>,
        form: PageForm,
    ) -> Self {
        Self {
            space,
            template,
            after,
            arrived: ctx.kernel.last_lsn(),
            form,
        }
    }
}

/// A message that the replica handles again later.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::replica) enum Deferred {
    Peer(ReplicaId, PeerMessage),
    Client(ClientId, RequestId, ClientBody),
    List(ClientId, RequestId, PageRequest),
    /// A request for a page of a count, with the last record that was logged when it arrived.
    Count(ClientId, RequestId, CountRequest, Lsn),
    /// The read of a key, with the version that was current when the request arrived.
    Get(ClientId, RequestId, VersionId),
}

/// The event that a deferred message waits for. It determines what the replica fetches, and whether
/// the instance becomes urgent.
#[derive(Debug)]
pub(in crate::replica) enum Need {
    /// The end of the version's instance, in which this replica takes part (R-4.2d).
    Votes,
    /// The decision about the version, which is known to exist.
    Decision,
    /// The decision about the version, which may still be pending. The replica first waits for the
    /// votes.
    VotesThenDecision,
    /// These contents of the version.
    Contents(Vec<ContentHash>),
    /// A free slot in the client key's window of undecided take requests.
    WindowSlot,
}

impl Context {
    /// Defers a message until the version `id` arrives or is removed. Fetches what the message
    /// needs, or marks the instance as urgent.
    pub(in crate::replica) fn defer(&mut self, id: &VersionId, need: Need, message: Deferred) {
        let by = message.sender();
        self.deferred_for_version.keep(id, message);
        match need {
            Need::Votes => self.mark_urgent(id),
            Need::Decision => self.fetch(FetchTarget::Decision(id.clone()), by),
            Need::VotesThenDecision => {
                self.mark_urgent(id);
                self.fetch_after(FetchTarget::Decision(id.clone()), by, EXPECT_WITHIN);
            }
            Need::Contents(hashes) => self.fetch_contents(id, hashes, by),
            Need::WindowSlot => {}
        }
    }
}

impl Deferred {
    /// Returns the length of the message. In a request for a page, only the template can be long.
    fn bytes(&self) -> usize {
        match self {
            Self::Peer(_, message) => codec::encoded_len(message),
            Self::Client(.., body) => codec::encoded_len(body),
            Self::List(.., page) => codec::encoded_len(&page.template),
            Self::Count(_, _, count, _) => codec::encoded_len(count),
            Self::Get(..) => 0,
        }
    }

    fn sender(&self) -> Principal {
        match self {
            Self::Peer(replica, _) => Principal::Replica(*replica),
            Self::Client(client, ..)
            | Self::List(client, ..)
            | Self::Count(client, ..)
            | Self::Get(client, ..) => Principal::Client(*client),
        }
    }
}

/// The deferred messages that wait for a version. Limits the number and the bytes of each sender's
/// messages.
#[derive(Debug, Default)]
pub(in crate::replica) struct DeferredForVersion {
    /// The messages that wait for each version, by sender.
    waiting: BTreeMap<VersionId, BTreeMap<Principal, Vec<Deferred>>>,
    /// The messages of each peer or client key, the oldest first.
    order: BTreeMap<SenderKey, VecDeque<Queued>>,
    ready: VecDeque<Deferred>,
}

/// The place of a message in the queue of its sender.
#[derive(Debug)]
struct Queued {
    id: VersionId,
    sender: Principal,
    bytes: usize,
}

/// The sender whose limit a message counts against. The sessions of one client key share a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::replica) enum SenderKey {
    Client(PublicKey),
    Replica(ReplicaId),
}

impl From<Principal> for SenderKey {
    fn from(sender: Principal) -> Self {
        match sender {
            Principal::Client(client) => Self::Client(client.key),
            Principal::Replica(replica) => Self::Replica(replica),
        }
    }
}

impl DeferredForVersion {
    /// Keeps a message until [`Self::wake`] is called for `id`. Ignores duplicates. Above the
    /// sender's limit, drops the sender's oldest messages.
    fn keep(&mut self, id: &VersionId, message: Deferred) {
        let sender = message.sender();
        let waiting = self.waiting.entry(id.clone()).or_default();
        let of_sender = waiting.entry(sender).or_default();
        if of_sender.contains(&message) {
            return;
        }
        let queued = Queued {
            id: id.clone(),
            sender,
            bytes: message.bytes(),
        };
        of_sender.push(message);
        // The longest possible message fits.
        let bytes_max = match sender {
            Principal::Client(_) => CLIENT_FRAME_BYTES_MAX,
            Principal::Replica(_) => PEER_FRAME_BYTES_MAX,
        };
        let order = self.order.entry(sender.into()).or_default();
        order.push_back(queued);
        let mut dropped = Vec::new();
        while order.len() > DEFERRED_PER_SENDER_MAX
            || order.iter().map(|queued| queued.bytes).sum::<usize>() > bytes_max
        {
            dropped.extend(order.pop_front());
        }
        for queued in dropped {
            self.drop_one(&queued.id, queued.sender);
        }
    }

    /// Releases the messages that wait for this version. Returns whether there are any.
    pub(in crate::replica) fn wake(&mut self, id: &VersionId) -> bool {
        let Some(waiting) = self.waiting.remove(id) else {
            return false;
        };
        for (sender, messages) in waiting {
            let key = SenderKey::from(sender);
            if let Some(order) = self.order.get_mut(&key) {
                order.retain(|queued| queued.id != *id || queued.sender != sender);
                if order.is_empty() {
                    self.order.remove(&key);
                }
            }
            self.ready.extend(messages);
        }
        true
    }

    /// Returns the messages that wait for this version, each with its sender. The newest message of
    /// a peer or session comes first.
    pub(in crate::replica) fn waiting_for(
        &self,
        id: &VersionId,
    ) -> impl Iterator<Item = (SenderKey, &Deferred)> {
        let senders = self.waiting.get(id).into_iter().flatten();
        senders.flat_map(|(sender, messages)| {
            let newest_first = messages.iter().rev();
            newest_first.map(|message| (SenderKey::from(*sender), message))
        })
    }

    /// Returns the bytes that the messages of a client key use.
    pub(in crate::replica) fn charged_to(&self, key: PublicKey) -> usize {
        let queued = self
            .order
            .get(&SenderKey::Client(key))
            .into_iter()
            .flatten();
        queued
            .map(|queued| queued.bytes + WAITER_OVERHEAD_BYTES)
            .sum()
    }

    /// Returns the next message that can be handled.
    pub(in crate::replica) fn next(&mut self) -> Option<Deferred> {
        self.ready.shrink_to(BUFFER_MIN.max(4 * self.ready.len()));
        self.ready.pop_front()
    }

    pub(in crate::replica) fn drop_sender(&mut self, sender: Principal) {
        let key = SenderKey::from(sender);
        let Some(order) = self.order.get_mut(&key) else {
            return;
        };
        let mut dropped = Vec::new();
        order.retain(|queued| {
            let stays = queued.sender != sender;
            if !stays {
                dropped.push(queued.id.clone());
            }
            stays
        });
        if order.is_empty() {
            self.order.remove(&key);
        }
        dropped.iter().for_each(|id| self.drop_one(id, sender));
    }

    fn drop_one(&mut self, id: &VersionId, sender: Principal) {
        let Some(waiting) = self.waiting.get_mut(id) else {
            return;
        };
        if let Some(messages) = waiting.get_mut(&sender) {
            messages.drain(..1.min(messages.len()));
            if messages.is_empty() {
                waiting.remove(&sender);
            }
        }
        if waiting.is_empty() {
            self.waiting.remove(id);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crypto::sign::SignedBytes;
    use crate::ids::{PublicKey, Seq, Session, SpaceName};

    fn id(seq: u64) -> VersionId {
        let space = SpaceName::new("s").expect("legal");
        VersionId::written(space, PublicKey([1; 32]), Session(1), Seq(seq))
    }

    fn resume(from: u16, next: u64) -> Deferred {
        Deferred::Peer(ReplicaId(from), PeerMessage::Resume { next })
    }

    #[test]
    fn deferred_oldest_of_the_sender_is_dropped() {
        let mut deferred = DeferredForVersion::default();
        deferred.keep(&id(0), resume(2, 7));
        let count = DEFERRED_PER_SENDER_MAX as u64 + 1;
        (0..count).for_each(|seq| deferred.keep(&id(seq), resume(1, seq)));
        (0..count).for_each(|seq| _ = deferred.wake(&id(seq)));
        assert_eq!(
            deferred.next(),
            Some(resume(2, 7)),
            "another sender's stays"
        );
        assert_eq!(deferred.next(), Some(resume(1, 1)), "the oldest is evicted");
        assert_eq!(
            std::iter::from_fn(|| deferred.next()).count(),
            count as usize - 2
        );
        assert!(deferred.order.is_empty() && deferred.waiting.is_empty());
    }

    #[test]
    fn deferred_keeps_no_more_bytes_than_one_long_message() {
        let long = |seq| {
            let payload = vec![0; PEER_FRAME_BYTES_MAX / 2];
            let reply = crate::message::FetchReply::Take(SignedBytes::unsigned(payload));
            (
                id(seq),
                Deferred::Peer(ReplicaId(1), PeerMessage::FetchReply(reply)),
            )
        };
        let mut deferred = DeferredForVersion::default();
        (0..9)
            .map(long)
            .for_each(|(id, message)| deferred.keep(&id, message));
        (0..9).for_each(|seq| _ = deferred.wake(&id(seq)));
        assert_eq!(std::iter::from_fn(|| deferred.next()).count(), 1);
    }

    #[test]
    fn deferred_repetition_is_kept_once() {
        let mut deferred = DeferredForVersion::default();
        (0..9).for_each(|_| deferred.keep(&id(0), resume(1, 5)));
        deferred.wake(&id(0));
        assert_eq!(std::iter::from_fn(|| deferred.next()).count(), 1);
    }

    #[test]
    fn deferred_sessions_of_one_key_have_a_common_limit() {
        let mut deferred = DeferredForVersion::default();
        let count = 2 * DEFERRED_PER_SENDER_MAX as u64;
        for session in (0..count).map(Session) {
            let key = PublicKey([1; 32]);
            let client = ClientId { key, session };
            deferred.keep(
                &id(0),
                Deferred::Client(client, RequestId(1), ClientBody::Inspect),
            );
        }
        deferred.wake(&id(0));
        let kept = std::iter::from_fn(|| deferred.next()).count();
        assert_eq!(kept, DEFERRED_PER_SENDER_MAX);
    }

    #[test]
    fn deferred_of_a_sender_is_dropped_whole() {
        let mut deferred = DeferredForVersion::default();
        (0..9).for_each(|seq| deferred.keep(&id(seq % 2), resume(1, seq)));
        deferred.drop_sender(Principal::Replica(ReplicaId(1)));
        assert!(deferred.order.is_empty() && deferred.waiting.is_empty());
    }
}
