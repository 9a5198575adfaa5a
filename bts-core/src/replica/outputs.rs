//! The outputs of a replica: records to store, messages to send, and events to report. No message leaves before the records that
//! it depends on are durable.

use std::collections::{BTreeMap, VecDeque};

use super::record::{Mutation, Record};
use super::timers::{Timer, Timers};
use crate::consensus::acceptor::Acceptor;
use crate::consensus::certificate::{Statement, VerifiedVote, VoteBatch, VoteKind};
use crate::crypto::sign::Signer;
use crate::evidence::Evidence;
use crate::ids::{ClientRef, EntryId, Lsn, ReplicaId, RequestId};
use crate::invalid::InvalidMessage;
use crate::message::{Candidate, PeerMessage, ReadMode, Reply, ReplyBody};
use crate::time::Time;

/// The results of one or more inputs. The driver handles them, and empties the lists.
#[derive(Debug, Default)]
pub struct Outputs {
    /// Records to append to the write-ahead log in this order. When they are durable, the driver reports
    /// [`Input::Synced`](super::Input::Synced).
    pub records: Vec<(Lsn, Record)>,
    /// Records that a restart does not need. They may be deleted when all of `records` and all earlier ones are durable.
    /// Deleting them late, or never, only costs space.
    pub obsolete: Vec<Lsn>,
    /// Messages to send, in any order. It is harmless to lose or repeat one.
    pub send: Vec<Outgoing>,
    /// Events to report to operators.
    pub events: Vec<Event>,
}

/// A message to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outgoing {
    Client(ClientRef, Reply),
    /// To a peer, on the connection that this replica opened.
    Peer(ReplicaId, PeerMessage),
}

impl Outgoing {
    fn waits_for_disk(&self) -> bool {
        match self {
            Self::Client(_, reply) => reply.body.waits_for_disk(),
            Self::Peer(_, message) => message.waits_for_disk(),
        }
    }
}

/// The client or replica that sent something.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    Client(ClientRef),
    Replica(ReplicaId),
}

/// An event for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The replica rejected an invalid message of a client or a peer.
    Forged {
        by: Principal,
        what: InvalidMessage,
    },
    /// There is evidence that a signer is faulty.
    Equivocation(Box<Evidence>),
    Refused {
        by: Principal,
        why: String,
    },
}

/// A reply with entries that match a read.
#[derive(Debug)]
pub(super) enum EntryReply {
    /// The entries that matched when the request arrived.
    Found(Vec<Candidate>),
    /// An entry that arrived later.
    Push(Box<Candidate>),
}

/// A vote whose record is durable.
#[derive(Debug)]
pub(super) struct DurableVote(VoteKind, Statement);

impl DurableVote {
    pub(super) fn kind(&self) -> VoteKind {
        self.0
    }

    pub(super) fn id(&self) -> &EntryId {
        &self.1.id
    }
}

/// A message or vote that waits for the disk.
#[derive(Debug)]
enum Unsynced {
    Message(Outgoing),
    Vote(VoteKind, Statement),
}

/// A change of the durable state whose record is in the write-ahead log. The replica applies no other changes.
#[derive(Debug)]
pub(super) struct LoggedMutation {
    lsn: Lsn,
    change: Mutation,
}

impl LoggedMutation {
    /// Returns a change that was read from a write-ahead log.
    pub(super) fn from_log(lsn: Lsn, change: Mutation) -> Self {
        Self { lsn, change }
    }

    pub(super) fn lsn(&self) -> Lsn {
        self.lsn
    }

    pub(super) fn change(&self) -> &Mutation {
        &self.change
    }
}

/// Effects of the handlers: records, messages, events and timers.
#[derive(Debug, Default)]
pub(super) struct Effects {
    /// Effects that can happen at once.
    ready: Outputs,
    last: Lsn,
    synced: Lsn,
    /// Messages and votes that wait for the disk, each with the last record that it depends on.
    held: VecDeque<(Lsn, Unsynced)>,
    /// Durable votes. They are signed together with others when they leave.
    votes: Vec<DurableVote>,
    pub(super) timers: Timers,
    pub(super) counters: BTreeMap<&'static str, u64>,
}

impl Effects {
    /// Arms a timer, or makes it earlier.
    pub(super) fn arm(&mut self, timer: Timer, at: Time) {
        self.timers.arm(timer, at);
    }

    pub(super) fn count(&mut self, what: &'static str, many: u64) {
        if many > 0 {
            *self.counters.entry(what).or_default() += many;
        }
    }

    /// Logs a change. If the change is a vote, the vote is sent when its record is durable.
    pub(super) fn log(&mut self, change: Mutation) -> LoggedMutation {
        let lsn = Lsn(self.last.0 + 1);
        self.last = lsn;
        if let Some((kind, statement)) = change.vote() {
            self.hold(Unsynced::Vote(kind, statement));
        }
        self.ready.records.push((lsn, change.to_record()));
        LoggedMutation { lsn, change }
    }

    /// Notes that a restart does not need these records any more.
    pub(super) fn discard(&mut self, mut records: Vec<Lsn>) {
        self.ready.obsolete.append(&mut records);
    }

    pub(super) fn send_peer(&mut self, to: ReplicaId, message: PeerMessage) {
        self.send(Outgoing::Peer(to, message));
    }

    /// Sends a message. If it must wait for the disk, it leaves when everything logged so far is durable.
    pub(super) fn send(&mut self, message: Outgoing) {
        match message.waits_for_disk() {
            true => self.hold(Unsynced::Message(message)),
            false => self.ready.send.push(message),
        }
    }

    /// Replies to a read with entries. For an operation that takes an entry, the replies are only hints, so they do not wait for
    /// the disk. This must hold for both `Push` and `Found`: the client would drop a pushed entry if an older `Found`
    /// arrived after it.
    pub(super) fn send_entries(
        &mut self,
        (to, request): (ClientRef, RequestId),
        mode: ReadMode,
        reply: EntryReply,
    ) {
        let body = match reply {
            EntryReply::Found(candidates) => ReplyBody::Found {
                candidates,
                check: None,
            },
            EntryReply::Push(candidate) => ReplyBody::Push(candidate),
        };
        let reply = Outgoing::Client(to, Reply { request, body });
        match mode.is_take() {
            true => self.ready.send.push(reply),
            false => self.send(reply),
        }
    }

    /// Signs votes together, and sends them to the peers at once. Returns them, so that the replica can count its own votes.
    pub(super) fn send_votes(
        &mut self,
        signer: &Signer,
        me: ReplicaId,
        peers: &[ReplicaId],
        votes: Vec<DurableVote>,
    ) -> Vec<VerifiedVote> {
        let votes = votes.into_iter().map(|vote| (vote.0, vote.1)).collect();
        let (batch, own) = VoteBatch::sign(signer, me, votes);
        let to_peer = |peer: &ReplicaId| Outgoing::Peer(*peer, PeerMessage::Votes(batch.clone()));
        self.ready.send.extend(peers.iter().map(to_peer));
        own
    }

    pub(super) fn report(&mut self, event: Event) {
        self.ready.events.push(event);
    }

    /// Moves the effects that can happen at once to `out`.
    pub(super) fn drain_into(&mut self, out: &mut Outputs) {
        out.records.append(&mut self.ready.records);
        out.obsolete.append(&mut self.ready.obsolete);
        out.send.append(&mut self.ready.send);
        out.events.append(&mut self.ready.events);
    }

    /// Notes a durable record of an earlier run. Returns false if its number is not above that of the previous record.
    pub(super) fn replay(&mut self, lsn: Lsn) -> bool {
        let rises = lsn > self.last;
        if rises {
            self.last = lsn;
            self.synced = lsn;
        }
        rises
    }

    /// Queues the votes of an acceptor again, after a restart. [`Effects::take_votes`] returns them.
    pub(super) fn requeue_votes(&mut self, id: &EntryId, acceptor: &Acceptor) {
        for (kind, statement) in acceptor.votes(id) {
            self.hold(Unsynced::Vote(kind, statement));
        }
    }

    fn hold(&mut self, held: Unsynced) {
        match self.last > self.synced {
            true => self.held.push_back((self.last, held)),
            false => self.release(held),
        }
    }

    fn release(&mut self, held: Unsynced) {
        match held {
            Unsynced::Message(message) => self.ready.send.push(message),
            Unsynced::Vote(kind, statement) => self.votes.push(DurableVote(kind, statement)),
        }
    }

    /// Takes the durable votes that were not sent yet.
    pub(super) fn take_votes(&mut self) -> Vec<DurableVote> {
        std::mem::take(&mut self.votes)
    }

    /// Returns the number of the last record.
    pub(super) fn last(&self) -> Lsn {
        self.last
    }

    /// Returns the number of the last record that is known to be durable.
    pub(super) fn durable_lsn(&self) -> Lsn {
        self.synced
    }

    /// Notes that all records up to this one are durable. Releases the messages and votes that depend on no later one.
    pub(super) fn synced(&mut self, lsn: Lsn) {
        assert!(
            lsn <= self.last,
            "{lsn} was never logged, the last was {}",
            self.last
        );
        self.synced = self.synced.max(lsn);
        while self
            .held
            .front()
            .is_some_and(|(lsn, _)| *lsn <= self.synced)
        {
            if let Some((_, held)) = self.held.pop_front() {
                self.release(held);
            }
        }
    }
}
