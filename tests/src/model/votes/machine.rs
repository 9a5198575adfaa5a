//! The replicas of the model, and all signed messages that they receive: an entry, take requests of it by different clients, and
//! the votes of the faulty replica. If the entry is a key, one client signs all take requests.

use std::rc::Rc;

use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::content::Content;
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::Digest;
use bts_core::ids::{Ballot, ClientId, ReplicaId};
use bts_core::key;
use bts_core::message::{ClientBody, FetchReply, FetchTarget, PeerMessage, ReplyBody};
use bts_core::replica::{Input, Outgoing, Outputs, Record, Replica};
use bts_core::time::{Span, Time};

use crate::adversary::forge;
use crate::kit::machine::handle;
use crate::kit::messages::client_request;
use crate::kit::messages::take_message;
use crate::model::automaton::{Machine, strip};
use crate::model::cluster::{BEGIN, Cluster, tuple};

/// Number of correct replicas. The one after them is faulty.
pub(super) const CORRECT: usize = 3;
/// The faulty replica.
pub(super) const LIAR: u16 = CORRECT as u16;
/// So long that no ballot times out, except in `finish`.
const WINDOW: Span = Span::from_millis(10_000);
/// The time for which a replica batches first votes.
const MOMENT: Span = Span::from_millis(5);
/// Longer than replicas wait for missing votes, and much shorter than the ballot timeout.
const WAIT: Span = Span::from_millis(300);

/// An input of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Event {
    /// A client sends its take request.
    Take(usize),
    /// A message of this replica arrives. It may have arrived before.
    Message(ReplicaId, Rc<PeerMessage>),
    /// Time passes until missing votes are late.
    Wait,
    /// A client reads the key.
    Get,
}

/// An output of a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ReplicaOutput {
    Sent(Rc<PeerMessage>),
    /// It tells the client of this take request that it has voted for it, that the take request has won, or that it has lost.
    Voted(usize),
    Won(usize),
    Lost(usize),
    /// It decides this take request.
    Decided(usize),
    /// It gives a commit vote for this take request in ballot 0.
    Committed(usize),
    /// It answers a read of the key.
    Current(Answer),
}

/// The reaction of a replica to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Answer {
    Waits,
    Unwritten,
    /// The replica reports the value of this take request.
    Value(usize),
}

/// All signed messages.
pub(super) struct SignedMessages {
    pub(super) cluster: Cluster,
    /// The entry, unless it is a key.
    entry: Option<SignedBytes>,
    /// The take requests and their clients.
    pub(super) takes: Vec<(SignedBytes, ClientId)>,
    /// The votes of the faulty replica for each take request.
    pub(super) lies: Vec<[Event; 2]>,
}

impl SignedMessages {
    pub(super) fn new(takes: usize, is_key: bool) -> Self {
        let mut cluster = Cluster::new(CORRECT + 1, 1);
        let entry = cluster.writer.entry(cluster.id.clone(), tuple(1));
        let hash = cluster.writer.content_hash(&entry);
        if is_key {
            cluster.id = key::id(&cluster.space, "k", 0);
        }
        let take = |number: usize| {
            let value = key::tuple("k", Some((number as u64).into()));
            let (client, hash, replacement) = if is_key {
                (cluster.client(110), key::UNWRITTEN, Some(value.into()))
            } else {
                (cluster.client(110 + number as u8), hash, None)
            };
            let take = client.take(1, cluster.id.clone(), hash, replacement);
            (take, client.identity())
        };
        let takes: Vec<_> = (0..takes).map(take).collect();
        let lies = takes.iter().map(|(take, _)| {
            [VoteKind::First, VoteKind::Commit].map(|kind| {
                let statement = forge::first_statement(&cluster.keys.configuration, take);
                let votes = cluster
                    .keys
                    .batch(LIAR, kind, statement.expect("a take request"));
                Event::Message(ReplicaId(LIAR), PeerMessage::Votes(votes).into())
            })
        });
        Self {
            lies: lies.collect(),
            takes,
            entry: (!is_key).then_some(entry),
            cluster,
        }
    }

    /// Returns the number of the take request with this hash.
    pub(super) fn number_of(&self, hash: Digest) -> usize {
        let found = self
            .takes
            .iter()
            .position(|(take, _)| self.hash_of(take) == hash);
        found.expect("one of the take requests")
    }

    fn hash_of(&self, take: &SignedBytes) -> Digest {
        forge::take_hash_of(&self.cluster.keys.configuration, take).0
    }

    /// Returns the commit vote of ballot 0 in a message.
    fn commit_in(&self, message: &PeerMessage) -> Option<ReplicaOutput> {
        let PeerMessage::Votes(batch) = message else {
            return None;
        };
        let (_, payload) = batch.votes.iter().find(|vote| vote.0 == VoteKind::Commit)?;
        let statement = Statement::from_payload(payload).expect("a vote");
        (statement.ballot == Ballot::ZERO)
            .then(|| ReplicaOutput::Committed(self.number_of(statement.hash.0)))
    }

    fn answer_with(&self, content: Option<Content>) -> Answer {
        match content {
            None => Answer::Unwritten,
            Some(Content::Replacement(swap)) => {
                Answer::Value(self.number_of(self.hash_of(&swap.take)))
            }
            Some(Content::Signed(_)) => panic!("only swaps write keys"),
        }
    }
}

/// A correct replica of bts-core.
pub(super) struct Voter {
    signed: Rc<SignedMessages>,
    number: u16,
    replica: Replica,
    pub(super) now: Time,
}

/// Fields of a replica that do not matter here. Most of them say when it does something, or for whom.
const HIDDEN: &[&str] = &[
    "options",
    "roots",
    "accounts",
    "opened",
    "open_of",
    "by",
    "signer",
    "verifier",
    "now",
    "Time",
    "Lsn",
    "readers",
    "timers",
    "anti_entropy",
    "counters",
    "decision_time",
    "fastest_decision",
    "backlog",
    "entered_at",
    "sent_at",
    "repetitions",
    "slow",
    "refused",
    "streams",
    "order",
    "tries",
];

impl Voter {
    /// Creates a replica that holds the entry. It is connected to all others, or to none.
    pub(super) fn new(signed: Rc<SignedMessages>, number: u16, is_connected: bool) -> Self {
        let mut new = Self {
            replica: Replica::new(signed.cluster.options(number, WINDOW)),
            signed: Rc::clone(&signed),
            number,
            now: BEGIN,
        };
        let writer = signed.cluster.writer.identity();
        for client in signed
            .takes
            .iter()
            .map(|(_, client)| *client)
            .chain([writer])
        {
            new.feed(Input::ClientConnected(client));
        }
        if let Some(entry) = signed.entry.clone() {
            new.feed(Input::Client(
                writer,
                client_request(1, ClientBody::Out { entry }),
            ));
        }
        if is_connected {
            new.connect(LIAR);
        }
        new
    }

    /// Connects the replica to all others up to the number `last`.
    pub(super) fn connect(&mut self, last: u16) -> Vec<ReplicaOutput> {
        let others = (0..=last)
            .map(ReplicaId)
            .filter(|other| other.0 != self.number);
        let others: Vec<_> = others.collect();
        let connected = others
            .iter()
            .map(|other| self.feed(Input::PeerConnected(*other, 0)));
        connected.flatten().collect()
    }

    pub(super) fn feed(&mut self, input: Input) -> Vec<ReplicaOutput> {
        let mut out = Outputs::default();
        handle(&mut self.replica, self.now, input, &mut out);
        let mut done = Vec::new();
        let takes = || self.signed.takes.iter();
        for (_, record) in out.records {
            if let Record::Decided(decision) = record {
                let take = takes().position(|(take, _)| *take == decision.take);
                done.push(ReplicaOutput::Decided(
                    take.expect("one of the take requests"),
                ));
            }
        }
        for sent in out.send {
            match sent {
                // The replica sends the same to all others.
                Outgoing::Peer(_, message) => {
                    let commit = self.signed.commit_in(&message);
                    let sent = ReplicaOutput::Sent(message.into());
                    if !done.contains(&sent) {
                        done.push(sent);
                        done.extend(commit);
                    }
                }
                Outgoing::Client(_, reply) => {
                    let take = reply.request.0 as usize;
                    done.extend(match reply.body {
                        ReplyBody::Voted => Some(ReplicaOutput::Voted(take)),
                        ReplyBody::Won => Some(ReplicaOutput::Won(take)),
                        ReplyBody::Removed { .. } => Some(ReplicaOutput::Lost(take)),
                        ReplyBody::Current(current) => {
                            let content = current.map(|(_, content)| content.0);
                            Some(ReplicaOutput::Current(self.signed.answer_with(content)))
                        }
                        _ => None,
                    });
                }
            }
        }
        done
    }

    /// Returns whether it has not decided yet.
    pub(super) fn holds_entry(&self) -> bool {
        // Version 0 of a key is not stored, but its replacement is.
        self.replica.present_contents().next().is_some() == self.signed.entry.is_some()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.replica.deadline().map(|(at, _)| at)
    }

    pub(super) fn wait_until(&mut self, time: Time) -> Vec<ReplicaOutput> {
        self.now = self.now.max(time);
        self.feed(Input::Tick)
    }
}

/// Returns whether a message belongs to ballot 0. The search delivers only these.
pub(super) fn is_of_votes(message: &PeerMessage) -> bool {
    matches!(
        message,
        PeerMessage::Votes(_)
            | PeerMessage::Decide(_)
            | PeerMessage::Fetch(FetchTarget::Take(..))
            | PeerMessage::FetchReply(FetchReply::Take(_))
    )
}

impl Machine for Voter {
    type Input = Event;
    type Output = ReplicaOutput;

    fn take(&mut self, event: &Event) -> Vec<ReplicaOutput> {
        let mut done = match event {
            Event::Take(number) => {
                let (take, client) = self.signed.takes[*number].clone();
                let request = client_request(*number as u64, take_message(take, None));
                self.feed(Input::Client(client, request))
            }
            Event::Message(from, message) => self.feed(Input::Peer(*from, (**message).clone())),
            Event::Get => {
                let cluster = &self.signed.cluster;
                let (reader, id) = (cluster.writer.identity(), cluster.id.clone());
                self.feed(Input::Client(
                    reader,
                    client_request(1, ClientBody::Get { id }),
                ))
            }
            Event::Wait => self.wait_until(self.now + WAIT),
        };
        done.extend(self.wait_until(self.now + MOMENT));
        done
    }

    fn print(&self) -> String {
        strip(&format!("{:?}", self.replica), HIDDEN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::automaton::unused;

    #[test]
    fn hidden_fields_exist() {
        let signed = Rc::new(SignedMessages::new(1, false));
        let mut voter = Voter::new(Rc::clone(&signed), 0, true);
        // Enough votes for a take request that the replica does not know, so that it fetches the take request.
        let mut events = signed.lies.concat();
        for number in [1, 2] {
            let mut other = Voter::new(Rc::clone(&signed), number, true);
            events.extend(other.take(&Event::Take(0)).into_iter().filter_map(|done| {
                let ReplicaOutput::Sent(message) = done else {
                    return None;
                };
                Some(Event::Message(ReplicaId(number), message))
            }));
        }
        let mut texts = Vec::new();
        for event in events.iter().chain([&Event::Take(0)]) {
            voter.take(event);
            texts.push(format!("{:?}", voter.replica));
        }
        assert_eq!(unused(HIDDEN, &texts), [""; 0]);
    }
}
