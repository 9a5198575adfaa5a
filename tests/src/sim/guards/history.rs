//! All that one replica has logged in a generation. A *position* is the state after the record with
//! this number.
//!
//! A reply is built at some position between the arrival of its request and its departure. So the
//! history keeps each record, and answers when something became true.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bts_core::codec::{self, Payload};
use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{EntryPayload, NewTuple, TakeRequest};
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::hash::Digest;
use bts_core::ids::{
    AbsenceCheckId, Ballot, ClientId, ContentHash, Lsn, PublicKey, RequestId, Seq, TakeHash,
    VersionId,
};
use bts_core::key;
use bts_core::message::{ClientBody, ClientRequest, PeerMessage, ReplyBody};
use bts_core::replica::{Outgoing, Record};
use bts_core::tombstones::CreatorSession;

/// The position of what has not happened.
pub(super) const NEVER: Lsn = Lsn(u64::MAX);

#[derive(Debug)]
pub(super) struct History {
    /// The configuration in which the log began.
    pub(super) first: Arc<Configuration>,
    pub(super) last: Lsn,
    pub(super) contents: BTreeMap<(VersionId, ContentHash), Stored>,
    pub(super) votes: BTreeMap<VersionId, Vec<Vote>>,
    pub(super) decisions: BTreeMap<VersionId, (Lsn, Take)>,
    /// By version 0 of the entry.
    pub(super) tombstones: BTreeMap<VersionId, Lsn>,
    promises: BTreeMap<VersionId, Vec<(Lsn, PromisePayload)>>,
    /// The versions in the `Collected` messages, by version 0 of their entry.
    said_collected: BTreeMap<VersionId, Vec<Range<u64>>>,
    /// The requests since the last start, each with the position at which it first arrived.
    requests: BTreeMap<(ClientId, RequestId), Vec<(ClientBody, Lsn)>>,
    /// For each absence check, the request of round 1, and a position at which the check had begun.
    pub(super) checks: BTreeMap<(ClientId, AbsenceCheckId), (RequestId, Lsn)>,
}

#[derive(Debug)]
pub(super) struct Stored {
    pub(super) at: Lsn,
    pub(super) author: PublicKey,
    pub(super) new: NewTuple,
    pub(super) is_replacement: bool,
}

#[derive(Debug)]
pub(super) struct Vote {
    pub(super) at: Lsn,
    pub(super) kind: VoteKind,
    pub(super) ballot: Ballot,
    pub(super) hash: TakeHash,
    /// The record of a prepare vote has no request.
    pub(super) request: Option<TakeRequest>,
}

#[derive(Debug)]
pub(super) struct Take {
    pub(super) hash: TakeHash,
    pub(super) request: TakeRequest,
}

impl History {
    pub(super) fn new(first: Arc<Configuration>, initial_state: &[(Lsn, Record)]) -> Self {
        let mut history = Self {
            first,
            last: Lsn(0),
            contents: BTreeMap::new(),
            votes: BTreeMap::new(),
            decisions: BTreeMap::new(),
            tombstones: BTreeMap::new(),
            promises: BTreeMap::new(),
            said_collected: BTreeMap::new(),
            requests: BTreeMap::new(),
            checks: BTreeMap::new(),
        };
        for (lsn, record) in initial_state {
            history.log(*lsn, record);
        }
        history
    }

    pub(super) fn log(&mut self, at: Lsn, record: &Record) {
        self.last = at;
        match record {
            Record::Entry(signed, _) => {
                let entry: EntryPayload = decode(&signed.payload);
                let new = NewTuple {
                    tuple: entry.tuple,
                    attributes: entry.attributes,
                };
                let stored = Stored {
                    at,
                    author: signed.signer,
                    new,
                    is_replacement: false,
                };
                let content = (entry.id, self.entry_hash(signed));
                self.contents.entry(content).or_insert(stored);
            }
            Record::FirstVote(take) => self.log_vote(at, VoteKind::First, Ballot::ZERO, take),
            Record::PrepareVote(id, ballot, hash) => {
                self.votes.entry(id.clone()).or_default().push(Vote {
                    at,
                    kind: VoteKind::Prepare,
                    ballot: *ballot,
                    hash: *hash,
                    request: None,
                });
            }
            Record::CommitVote(certificate, take) => {
                let (statement, _): (Statement, u64) = decode(&certificate.payload);
                self.log_vote(at, VoteKind::Commit, statement.ballot, take);
            }
            Record::Promise(signed, _) => {
                let promise: PromisePayload = decode(&signed.payload);
                let promises = self.promises.entry(promise.id.clone()).or_default();
                promises.push((at, promise));
            }
            Record::Decided(decision) => self.log_decision(at, self.take(&decision.take)),
            Record::Collected(session, ranges) => {
                for entry in entries_in(session, ranges) {
                    self.tombstones.entry(entry).or_insert(at);
                }
            }
            Record::Settled(..) | Record::Expired(..) => {}
        }
    }

    fn log_vote(&mut self, at: Lsn, kind: VoteKind, ballot: Ballot, signed: &SignedBytes) {
        let Take { hash, request } = self.take(signed);
        let votes = self.votes.entry(request.id.clone()).or_default();
        votes.push(Vote {
            at,
            kind,
            ballot,
            hash,
            request: Some(request),
        });
    }

    fn log_decision(&mut self, at: Lsn, take: Take) {
        let id = take.request.id.clone();
        if let Some(new) = take.request.replacement.clone() {
            let stored = Stored {
                at,
                author: take.request.client,
                new,
                is_replacement: true,
            };
            let content = (id.next(), ContentHash(take.hash.0));
            self.contents.entry(content).or_insert(stored);
        }
        self.decisions.entry(id).or_insert((at, take));
    }

    /// Forgets the records after `last`, and all that a restart loses.
    pub(super) fn restart(&mut self, last: Lsn) {
        self.last = last;
        self.contents.retain(|_, stored| stored.at <= last);
        self.decisions.retain(|_, (at, _)| *at <= last);
        self.tombstones.retain(|_, at| *at <= last);
        for votes in self.votes.values_mut() {
            votes.retain(|vote| vote.at <= last);
        }
        for promises in self.promises.values_mut() {
            promises.retain(|(at, _)| *at <= last);
        }
        self.requests.clear();
        self.checks.clear();
    }

    pub(super) fn note_request(&mut self, from: ClientId, request: &ClientRequest) {
        let earlier = self.requests.entry((from, request.request)).or_default();
        if earlier.iter().all(|(body, _)| *body != request.body) {
            earlier.push((request.body.clone(), self.last));
        }
    }

    /// Notes a message that leaves when the records up to `durable` are synced.
    pub(super) fn note_sent(&mut self, message: &Outgoing, durable: Lsn) {
        match message {
            Outgoing::Peer(_, PeerMessage::Collected { id, until }) => {
                let said = self.said_collected.entry(id.at(0)).or_default();
                said.push(id.version()..*until);
            }
            Outgoing::Client(to, reply) => {
                if let ReplyBody::Found {
                    check: Some(check), ..
                } = reply.body
                {
                    self.checks.insert((*to, check), (reply.request, durable));
                }
            }
            Outgoing::Peer(..) => {}
        }
    }

    /// Returns the requests with this number, and when they arrived. A malicious client may send
    /// several.
    pub(super) fn requests(&self, from: ClientId, number: RequestId) -> &[(ClientBody, Lsn)] {
        self.requests
            .get(&(from, number))
            .map_or(&[], Vec::as_slice)
    }

    pub(super) fn take(&self, signed: &SignedBytes) -> Take {
        let context = self.first.signing_context();
        Take {
            hash: TakeHash(context.leaf(Kind::Take, &signed.signer, &signed.payload)),
            request: decode(&signed.payload),
        }
    }

    pub(super) fn entry_hash(&self, signed: &SignedBytes) -> ContentHash {
        let context = self.first.signing_context();
        ContentHash(context.leaf(Kind::Entry, &signed.signer, &signed.payload))
    }

    /// Returns the positions at which `holds` is true.
    pub(super) fn held(&self, id: &VersionId, hash: ContentHash) -> Range<Lsn> {
        let is_first = id.is_key() && *id == self.first.generation().first_version(id);
        let stored_at = match self.contents.get(&(id.clone(), hash)) {
            Some(stored) => stored.at,
            None if is_first && hash == key::UNWRITTEN => Lsn(0),
            None => NEVER,
        };
        stored_at..self.removed_at(id)
    }

    /// Returns the position from which `has_removed` is true.
    pub(super) fn removed_at(&self, id: &VersionId) -> Lsn {
        let decisions = || self.decisions.range(id.at(0)..=id.at(u64::MAX));
        let any = ContentHash(Digest([0; 32]));
        let mut contents = self.contents.range((id.at(0), any)..(id.next(), any));
        if self.first.generation().has_forgotten(id) && contents.next().is_none() {
            return Lsn(0);
        }
        let removals = decisions()
            .filter(|(taken, (_, take))| *taken >= id || take.request.replacement.is_none())
            .map(|(_, (at, _))| *at);
        let tombstone = self.tombstones.get(&id.at(0)).copied();
        removals.chain(tombstone).min().unwrap_or(NEVER)
    }

    /// Returns `current` at the last position, or the version whose take ended the entry.
    pub(super) fn current(&self, id: &VersionId) -> VersionId {
        let mut decisions = self.decisions.range(id.at(0)..=id.at(u64::MAX));
        match decisions.next_back() {
            Some((taken, (_, take))) if take.request.replacement.is_some() => taken.next(),
            Some((taken, _)) => taken.clone(),
            None => self.first.generation().first_version(id),
        }
    }

    pub(super) fn votes_in(&self, id: &VersionId, kind: VoteKind) -> impl Iterator<Item = &Vote> {
        let votes = self.votes.get(id).into_iter().flatten();
        votes.filter(move |vote| vote.kind == kind)
    }

    /// Returns the vote of this kind that was the latest at a position.
    pub(super) fn latest_vote(&self, id: &VersionId, kind: VoteKind, at: Lsn) -> Option<&Vote> {
        self.votes_in(id, kind).filter(|vote| vote.at <= at).last()
    }

    /// Returns the requests that the replica `backs` at a position.
    pub(super) fn backed(&self, id: &VersionId, at: Lsn) -> impl Iterator<Item = &TakeRequest> {
        let votes = [VoteKind::First, VoteKind::Commit].map(|kind| self.latest_vote(id, kind, at));
        let is_undecided = at < self.removed_at(id);
        let votes = votes.into_iter().flatten().filter(move |_| is_undecided);
        votes.filter_map(|vote| vote.request.as_ref())
    }

    /// Returns the position from which the replica `backs` a request for this version.
    pub(super) fn contested_at(&self, id: &VersionId) -> Lsn {
        let mut votes = self.votes.get(id).into_iter().flatten();
        let first = votes.find(|vote| vote.kind != VoteKind::Prepare);
        first.map_or(NEVER, |vote| vote.at)
    }

    pub(super) fn promises_in(&self, id: &VersionId) -> &[(Lsn, PromisePayload)] {
        self.promises.get(id).map_or(&[], Vec::as_slice)
    }

    /// Returns the highest ballot that the replica has entered.
    pub(super) fn ballot_in(&self, id: &VersionId) -> Ballot {
        let ballots = self
            .promises_in(id)
            .iter()
            .map(|(_, promise)| promise.ballot);
        ballots.max().unwrap_or(Ballot::ZERO)
    }

    pub(super) fn said_collected(&self, id: &VersionId, versions: &Range<u64>) -> bool {
        let mut said = self.said_collected.get(&id.at(0)).into_iter().flatten();
        said.any(|said| said.start <= versions.start && versions.end <= said.end)
    }

    pub(super) fn swap_votes(&self) -> usize {
        let votes = self.votes.values().flatten();
        let first = votes.filter(|vote| vote.kind == VoteKind::First);
        let requests = first.filter_map(|vote| vote.request.as_ref());
        requests.filter(|take| take.replacement.is_some()).count()
    }
}

/// Returns version 0 of each entry in these tombstone ranges.
pub(super) fn entries_in(
    session: &CreatorSession,
    ranges: &[(u64, u64)],
) -> impl Iterator<Item = VersionId> {
    let counters = ranges.iter().flat_map(|(first, last)| *first..=*last);
    counters.map(|counter| {
        let space = session.space.clone();
        VersionId::written(space, session.creator, session.session, Seq(counter))
    })
}

pub(super) fn decode<T: Payload>(payload: &[u8]) -> T {
    codec::decode_payload(payload).expect("a correct replica has checked it")
}
