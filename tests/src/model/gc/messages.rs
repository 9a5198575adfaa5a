//! All participants, events and signed messages of the model. An entry x was taken, perhaps by a
//! swap that put y in its place. Then y may be taken too. Another client writes x back, and wants
//! to take it.

use std::fmt;

use bts_core::consensus::certificate::{Statement, VoteBatch, VoteKind};
use bts_core::content::{Content, Decision, NewTuple};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{ClientId, ContentHash, ReplicaId, RequestId, TakeHash, TakeNumber, VersionId};
use bts_core::message::{
    ClientBody, ClientRequest, FetchReply, PeerMessage, ReadMode, ReadRequest,
};
use bts_core::replica::{Input, Options, Record};
use bts_core::time::Span;

use super::{BrokenGcRule, GcBounds};
use crate::adversary::forge::{self, write_back};
use crate::kit::messages::take_message;
use crate::kit::messages::{client_request, tombstones};
use crate::model::cluster::{Cluster, tuple};

/// Number of correct replicas. The one after them is faulty.
pub(super) const CORRECT: usize = 3;
/// The faulty replica.
pub(super) const LIAR: u8 = CORRECT as u8;
/// So long that no replica leaves ballot 0. Other models check ballots.
const BALLOT_TIMEOUT: Span = Span::from_millis(1_000_000_000);
/// The number of the winning take requests, and of x.
const NUMBER: u64 = 1;

/// An entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Entry {
    X,
    /// The replacement of x.
    Y,
}

impl Entry {
    pub(super) const ALL: [Self; 2] = [Self::X, Self::Y];
}

/// The decisions that a peer announces in one message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Batch {
    X,
    Y,
    Both,
}

impl Batch {
    pub(super) const ALL: [Self; 3] = [Self::X, Self::Y, Self::Both];

    /// Returns the entries with the numbers of their decisions in the stream.
    pub(super) fn numbered(self) -> impl Iterator<Item = (u64, Entry)> {
        let of_x = (self != Self::Y).then_some((10, Entry::X));
        let of_y = (self != Self::X).then_some((20, Entry::Y));
        of_x.into_iter().chain(of_y)
    }
}

/// An event of a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Action {
    /// It receives the votes that decide.
    Decided(Entry),
    /// The winner has settled its take request.
    Settled(Entry),
    /// A peer announces decisions that it has applied.
    Told(u8, Batch),
    /// A peer sends the decision.
    DecisionFrom(u8, Entry),
    /// A peer has garbage-collected the decisions about this entry and all its later versions.
    Collected(u8, Entry),
    /// A peer has collected the decision about x, but not that about y.
    CollectedX(u8),
    /// A reader writes x back.
    WrittenBack,
    /// A reader says that the entry is removed.
    Dropped(Entry),
    /// Another client sends a take request of x, together with the content.
    TakenAgain,
    /// Time passes, and the replica collects the decisions that nobody needs.
    Time,
    /// It restarts. If `pruned`, its obsolete records were deleted before.
    Restarted { pruned: bool },
    /// The replica collects x and its replacement, although a rule forbids that.
    Collects,
}

impl Action {
    /// Returns the events of a search with these options.
    pub(super) fn all(bounds: &GcBounds) -> Vec<Self> {
        let (with_replacement, invented) = (bounds.with_replacement(), bounds.invented);
        let entries = &Entry::ALL[..1 + usize::from(with_replacement)];
        let mut all = vec![Self::WrittenBack, Self::TakenAgain, Self::Time];
        for entry in entries.iter().copied() {
            all.extend([
                Self::Decided(entry),
                Self::Settled(entry),
                Self::Dropped(entry),
            ]);
            all.extend((0..=LIAR).map(|by| Self::DecisionFrom(by, entry)));
        }
        let named = &Entry::ALL[..1 + usize::from(with_replacement || invented)];
        let collected = |by| named.iter().map(move |entry| Self::Collected(by, *entry));
        all.extend((0..=LIAR).flat_map(collected));
        let collects = bounds.broken.is_some_and(BrokenGcRule::collects);
        all.extend(collects.then_some(Self::Collects));
        if with_replacement {
            all.extend((0..=LIAR).map(Self::CollectedX));
        }
        let told = |by| {
            let batches = if with_replacement || (invented && by == LIAR) {
                Batch::ALL.as_slice()
            } else {
                &[Batch::X]
            };
            batches.iter().map(move |batch| Self::Told(by, *batch))
        };
        all.extend((0..=LIAR).flat_map(told));
        if bounds.restarts_max() > 0 {
            all.extend([true, false].map(|pruned| Self::Restarted { pruned }));
        }
        all
    }

    /// Returns the peer that sends the message.
    pub(super) fn by(self) -> Option<u8> {
        match self {
            Self::Told(by, _)
            | Self::DecisionFrom(by, _)
            | Self::Collected(by, _)
            | Self::CollectedX(by) => Some(by),
            Self::Decided(_)
            | Self::Settled(_)
            | Self::WrittenBack
            | Self::Dropped(_)
            | Self::TakenAgain
            | Self::Time
            | Self::Restarted { .. }
            | Self::Collects => None,
        }
    }

    /// Returns the bit that stands for a message of a correct replica in sets of messages. Other
    /// events have none.
    pub(super) fn place(self) -> Option<u8> {
        let by = self.by().filter(|by| usize::from(*by) < CORRECT)?;
        let within = match self {
            Self::DecisionFrom(_, entry) => entry as u8,
            Self::Collected(_, entry) => 2 + entry as u8,
            Self::CollectedX(_) => 4,
            Self::Told(_, batch) => 5 + batch as u8,
            _ => return None,
        };
        Some(PLACES * by + within)
    }
}

/// Bits for the messages of one replica.
const PLACES: u8 = 8;

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Decided(entry) => {
                write!(f, "receives the votes that decide how {entry:?} is taken")
            }
            Self::Settled(entry) => write!(f, "the winner of {entry:?} says that it knows"),
            Self::Told(by, batch) => write!(f, "s{by} tells that it applied {batch:?}"),
            Self::DecisionFrom(by, entry) => write!(f, "s{by} gives the decision of {entry:?}"),
            Self::Collected(by, entry) => {
                write!(f, "s{by} says that {entry:?} is removed and collected")
            }
            Self::CollectedX(by) => write!(f, "s{by} says that X is collected, but not Y"),
            Self::WrittenBack => f.write_str("a reader writes X back"),
            Self::Dropped(entry) => write!(f, "a reader says that {entry:?} is removed"),
            Self::TakenAgain => f.write_str("another client takes X"),
            Self::Time => f.write_str("time passes"),
            Self::Restarted { pruned: true } => f.write_str("restarts with a short log"),
            Self::Restarted { pruned: false } => f.write_str("restarts with its whole log"),
            Self::Collects => f.write_str("collects X, by a broken rule"),
        }
    }
}

/// A take request that won.
struct Won {
    id: VersionId,
    hash: TakeHash,
    winner: ClientId,
    decision: Decision,
    /// The commit vote of each replica.
    votes: Vec<VoteBatch>,
}

/// All participants and signed messages.
pub(super) struct Messages {
    cluster: Cluster,
    x: SignedBytes,
    won: [Won; 2],
    /// A take request of x that lost.
    rival: SignedBytes,
    stranger: ClientId,
}

impl Messages {
    /// Signs all messages. The take request of x is a swap if `with_replacement`.
    pub(super) fn new(with_replacement: bool) -> Self {
        let cluster = Cluster::new(CORRECT + 1, 1);
        let id = cluster.id.clone();
        let x = cluster.writer.entry(id.clone(), tuple(Entry::X as u8));
        let hash = cluster.writer.content_hash(&x);
        let replacement = with_replacement.then(|| NewTuple::from(tuple(Entry::Y as u8)));
        let of_x = won(&cluster, 101, &id, hash, replacement);
        let of_y = won(&cluster, 102, &id.next(), ContentHash(of_x.hash.0), None);
        let stranger = cluster.client(103);
        Self {
            rival: stranger.take(7, id, hash, None),
            stranger: stranger.identity(),
            x,
            won: [of_x, of_y],
            cluster,
        }
    }

    pub(super) fn options(&self, number: u8) -> Options {
        self.cluster.options(u16::from(number), BALLOT_TIMEOUT)
    }

    pub(super) fn clients(&self) -> [ClientId; 3] {
        let [x, y] = &self.won;
        [x.winner, y.winner, self.stranger]
    }

    pub(super) fn id(&self, entry: Entry) -> &VersionId {
        &self.won[entry as usize].id
    }

    /// Returns the entry with this id.
    pub(super) fn entry(&self, id: &VersionId) -> Option<Entry> {
        Entry::ALL.into_iter().find(|entry| self.id(*entry) == id)
    }

    /// Returns the entry that a decision is about.
    pub(super) fn decided(&self, decision: &Decision) -> Option<Entry> {
        let said = Statement::from_payload(&decision.certificate.payload).ok()?;
        self.entry(&said.id)
    }

    /// Returns whether this is the take request that lost.
    pub(super) fn is_rival(&self, take: &SignedBytes) -> bool {
        self.rival == *take
    }

    /// Returns the tombstone record for x and its replacement.
    pub(super) fn tombstone(&self) -> Record {
        tombstones(self.id(Entry::X), vec![(NUMBER, NUMBER)])
    }

    /// Returns the request of a reader that looks for an entry.
    pub(super) fn read(&self, entry: Entry) -> Input {
        let read = ReadRequest {
            space: self.cluster.space.clone(),
            template: tuple(entry as u8).into(),
            mode: ReadMode::Rdp,
            start: 0,
            spread: 1,
            candidates: 4,
            full: ReplicaId(0),
        };
        self.ask(90 + entry as u64, ClientBody::Read(read))
    }

    /// Returns what a replica needs to decide: the commit votes of all others, and the take
    /// request.
    fn votes(&self, to: u8, entry: Entry) -> Vec<Input> {
        let won = &self.won[entry as usize];
        let others = (0..=LIAR).zip(&won.votes).filter(|(by, _)| *by != to);
        let votes = others.map(|(by, votes)| peer(by, PeerMessage::Votes(votes.clone())));
        let take = PeerMessage::FetchReply(FetchReply::Take(won.decision.take.clone()));
        votes.chain([peer(LIAR, take)]).collect()
    }

    /// Returns the inputs that an event consists of. There are none if time passes or the replica
    /// restarts.
    pub(super) fn inputs(&self, to: u8, act: Action) -> Vec<Input> {
        let collected = |entry: Entry, until| PeerMessage::Collected {
            id: self.id(entry).clone(),
            until,
        };
        let decision = |entry: Entry| self.won[entry as usize].decision.clone();
        let entry = self.x.clone();
        match act {
            Action::Decided(entry) => self.votes(to, entry),
            Action::Settled(entry) => {
                let waiter = RequestId(0);
                let request = ClientRequest {
                    settled_below: TakeNumber(NUMBER + 1),
                    ..client_request(20, ClientBody::Cancel { waiter })
                };
                vec![Input::Client(self.won[entry as usize].winner, request)]
            }
            Action::Told(by, of) => {
                let told = |(number, entry): (u64, Entry)| {
                    let won = &self.won[entry as usize];
                    (number, won.id.clone(), won.hash)
                };
                let told = of.numbered().map(told);
                let items = told.collect();
                let news = PeerMessage::Applied {
                    after: 0,
                    items,
                    durable: Default::default(),
                };
                vec![peer(by, news)]
            }
            Action::DecisionFrom(by, entry) => vec![peer(by, PeerMessage::Decide(decision(entry)))],
            Action::Collected(by, entry) => vec![peer(by, collected(entry, u64::MAX))],
            Action::CollectedX(by) => {
                vec![peer(by, collected(Entry::X, self.id(Entry::Y).version()))]
            }
            Action::WrittenBack => vec![self.written()],
            Action::Dropped(entry) => {
                let id = self.id(entry).clone();
                vec![self.ask(50, ClientBody::RemovalHint { id })]
            }
            Action::TakenAgain => {
                let take = take_message(self.rival.clone(), Some(Content::Signed(entry)));
                vec![self.ask(40, take)]
            }
            Action::Time | Action::Restarted { .. } | Action::Collects => Vec::new(),
        }
    }

    fn ask(&self, number: u64, body: ClientBody) -> Input {
        Input::Client(self.stranger, client_request(number, body))
    }

    /// Returns the request with which x is written.
    pub(super) fn written(&self) -> Input {
        self.ask(30, write_back(self.x.clone()))
    }
}

fn peer(by: u8, message: PeerMessage) -> Input {
    Input::Peer(ReplicaId(u16::from(by)), message)
}

/// Returns a take request that commit votes of two correct replicas and the faulty one have
/// decided.
fn won(
    cluster: &Cluster,
    seed: u8,
    id: &VersionId,
    hash: ContentHash,
    replacement: Option<NewTuple>,
) -> Won {
    let client = cluster.client(seed);
    let take = client.take(NUMBER, id.clone(), hash, replacement);
    let said = forge::first_statement(&cluster.keys.configuration, &take).expect("a take request");
    let vote = |by| cluster.keys.batch(by, VoteKind::Commit, said.clone());
    Won {
        id: id.clone(),
        hash: said.hash,
        votes: (0..=u16::from(LIAR)).map(vote).collect(),
        winner: client.identity(),
        decision: Decision {
            certificate: cluster
                .keys
                .certificate(VoteKind::Commit, &said, [0, 1, u16::from(LIAR)]),
            take,
        },
    }
}
