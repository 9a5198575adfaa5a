//! Coverage marks: situations that runs reach. A large batch of runs must reach all required marks.
//! Otherwise the batch proves little: without competing clients, for example, even a broken
//! protocol passes all checks.

use std::collections::BTreeMap;
use std::fmt;

use bts_core::client::Outcome;
use bts_core::codec;
use bts_core::consensus::certificate::{QuorumCertificate, Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Attributes, TakeRequest};
use bts_core::ids::{Ballot, TakeNumber};
use bts_core::message::{
    FetchTarget, PeerMessage, Proposal, Refused, ReplyBody, Since, VersionStatus,
};
use bts_core::quorum::ClusterSize;
use bts_core::replica::Event;

use crate::kit::node::Message;

/// How often runs reached each mark.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

/// The marks that a large batch must reach.
pub const REQUIRED: &[&str] = &[
    "absence proven",
    "absence check spans a skipped swap",
    "converged at once",
    "converged later",
    "applied",
    "choice (a): a prepared certificate",
    "choice (b): first votes",
    "choice (c): any take request",
    "client reports a fault",
    "commit decision in a higher ballot",
    "client closed",
    "client crashed, and has a successor",
    "commit decision in ballot 0",
    "commit vote",
    "crash before a sync",
    "equivocation",
    "crash before its log is accepted",
    "decision on a swapped entry",
    "disk lost",
    "disk lost before anybody knew it",
    "log rejected",
    "matches counted",
    "removal_hint",
    "empty since: maybe matched",
    "empty since: unknown check",
    "empty since: nothing",
    "fast decision",
    "fetch",
    "fetch of a take request",
    "fetch of a content",
    "fetch of a decision",
    "first vote",
    "forgery detected",
    "fetch_reply",
    "left over",
    "list",
    "first start of a cluster",
    "full disk",
    "not_held",
    "older copy that is noticed",
    "only the headroom left",
    "older copy that may go unnoticed",
    "all decisions collected",
    "nothing left over",
    "operation cancelled",
    "page",
    "prepare vote",
    "promise",
    "propose",
    "new_match",
    "range_contents",
    "range contents differ",
    "range_digest",
    "read",
    "read sees a contested entry",
    "read sees a reservation",
    "refused",
    "removed",
    "read deferred",
    "restart with a shortened log",
    "configuration changed",
    "recovered by a merge",
    "client excluded",
    "configuration skipped",
    "checkpoint made",
    "light change",
    "backup merged",
    "decision relayed across generations",
    "rescued from enough disks",
    "rescued from too few disks",
    "key forgotten",
    "checkpoint skipped",
    "crash at a file of a change",
    "f changed",
    "forged transition detected",
    "old configuration served",
    "operation spans a change",
    "operator reaches one replica",
    "replica added",
    "snapshot of a faulty replica merged",
    "snapshot discarded",
    "stop given up",
    "successor prepared earlier",
    "two changes compete",
    "watch resumed",
    "resume",
    "entry collected",
    "settle",
    "settled",
    "settled, but kept",
    "still_empty",
    "stream resumes",
    "voted",
    "votes",
    "waiting operation cancelled",
    "take of a prefetched entry",
    "won",
    "write_back",
    "compare-and-swap forbidden",
    "compare-and-swap lost",
    "compare-and-swap won",
    "gap after a restart",
    "gap in a full journal",
    "key expired",
    "listing in parts",
    "log grows",
    "renewed before its expiry",
    "tuple expired",
    "watch says Missed",
    "watch sees a new tuple",
    "watch sees a removal",
    "watch sees an existing tuple",
    "written key read",
    "expiry recovered",
    "expired after its parent",
    "patch applied",
    "forged patch offered",
];

impl Coverage {
    pub fn mark(&mut self, name: &'static str) {
        *self.0.entry(name).or_default() += 1;
    }

    pub fn add(&mut self, other: &Self) {
        for (name, count) in &other.0 {
            *self.0.entry(name).or_default() += count;
        }
    }

    pub fn count(&self, name: &str) -> u64 {
        self.0.get(name).copied().unwrap_or(0)
    }

    /// Returns the required marks that were not reached.
    pub fn missing(&self) -> Vec<&'static str> {
        REQUIRED
            .iter()
            .copied()
            .filter(|name| self.count(name) == 0)
            .collect()
    }

    /// Counts the marks of any message.
    pub(crate) fn note(&mut self, message: &Message) {
        self.mark(message.kind());
        match message {
            Message::Reply(reply) => self.note_reply(&reply.body),
            Message::Request(_) | Message::Peer(_) => {}
        }
    }

    /// Counts the marks that apply only if the sender is correct.
    pub(crate) fn note_correct(&mut self, size: ClusterSize, message: &Message) {
        match message {
            Message::Request(request) => {
                if request.settled_below > TakeNumber(0) {
                    self.mark("settled");
                }
            }
            Message::Reply(_) => {}
            Message::Peer(PeerMessage::Propose(proposal)) => self.note_choice(size, proposal),
            Message::Peer(PeerMessage::Fetch(key)) => self.note_fetch(key),
            Message::Peer(PeerMessage::Votes(batch)) => {
                batch
                    .votes
                    .iter()
                    .for_each(|(kind, _)| self.note_vote(*kind));
            }
            Message::Peer(PeerMessage::RangeContents(answer)) if answer.items.is_some() => {
                self.mark("range contents differ");
            }
            Message::Peer(PeerMessage::Resume { next }) if *next > 0 => self.mark("stream resumes"),
            Message::Peer(_) => {}
        }
    }

    /// Counts the case of by which the proposer of a ballot chose a take request.
    fn note_choice(&mut self, size: ClusterSize, proposal: &Proposal) {
        let promises = proposal.promises.iter();
        let promises =
            promises.filter_map(|p| codec::decode_payload::<PromisePayload>(&p.payload).ok());
        let promises: Vec<_> = promises.collect();
        let votes = |hash| promises.iter().filter(|p| p.first == Some(hash)).count();
        let may_be_decided = |hash| size.may_be_decided(votes(hash), promises.len());
        self.mark(if promises.iter().any(|p| p.prepared.is_some()) {
            "choice (a): a prepared certificate"
        } else if promises.iter().filter_map(|p| p.first).any(may_be_decided) {
            "choice (b): first votes"
        } else {
            "choice (c): any take request"
        });
    }

    fn note_vote(&mut self, kind: VoteKind) {
        self.mark(match kind {
            VoteKind::First => "first vote",
            VoteKind::Prepare => "prepare vote",
            VoteKind::Commit => "commit vote",
        });
    }

    fn note_fetch(&mut self, key: &FetchTarget) {
        self.mark(match key {
            FetchTarget::Content(..) => "fetch of a content",
            FetchTarget::Take(..) => "fetch of a take request",
            FetchTarget::Decision(_) => "fetch of a decision",
        });
    }

    pub(crate) fn note_event(&mut self, event: &Event) {
        self.mark(match event {
            Event::Forged { .. } => "forgery detected",
            Event::Equivocation(_) => "equivocation",
            Event::Refused { .. } => "refused",
            Event::AnchorChanged(..) => return,
        });
    }

    pub(crate) fn note_decision(&mut self, certificate: &QuorumCertificate, statement: &Statement) {
        self.mark(match (certificate.kind, statement.ballot) {
            (VoteKind::First, _) => "fast decision",
            (_, Ballot::ZERO) => "commit decision in ballot 0",
            _ => "commit decision in a higher ballot",
        });
        if statement.id.version() > 0 {
            self.mark("decision on a swapped entry");
        }
    }

    /// Counts a decided take request of a content with these attributes.
    pub(crate) fn note_winner(
        &mut self,
        take: &TakeRequest,
        attributes: Option<&Attributes>,
        ballot: Ballot,
    ) {
        let expires = |attributes: Option<&Attributes>| {
            attributes.is_some_and(|attributes| attributes.expiry.is_some())
        };
        let has_parent = attributes
            .and_then(|attributes| attributes.expiry.as_ref()?.parent.as_ref())
            .is_some();
        if take.is_expiry() && attributes.is_some_and(|attributes| attributes.patch.is_some()) {
            self.mark("patch applied");
        }
        self.mark(match (take.is_expiry(), take.id.is_key()) {
            (true, _) if has_parent => "expired after its parent",
            (true, _) if ballot > Ballot::ZERO => "expiry recovered",
            (true, true) => "key expired",
            (true, false) => "tuple expired",
            (false, true) if take.id.seq().0 > 0 => "log grows",
            _ if expires(attributes) && expires(take.replacement_attributes()) => {
                "renewed before its expiry"
            }
            _ => return,
        });
    }

    pub(crate) fn note_outcome(&mut self, outcome: &Outcome, is_of_key: bool) {
        self.mark(match outcome {
            Outcome::None if is_of_key => "compare-and-swap lost",
            Outcome::None => "absence proven",
            Outcome::Swapped(..) => "swap decided",
            Outcome::Replaced(_) => "compare-and-swap won",
            Outcome::Refused(Refused::Forbidden(_)) if is_of_key => "compare-and-swap forbidden",
            Outcome::Refused(Refused::Excluded) => "client excluded",
            Outcome::Current(current) if current.content.is_some() => "written key read",
            _ => return,
        });
    }

    fn note_reply(&mut self, body: &ReplyBody) {
        match body {
            ReplyBody::Found { candidates, .. } | ReplyBody::Page { candidates, .. } => {
                let statuses = candidates.iter().map(|candidate| &candidate.status);
                statuses.for_each(|status| self.note_status(status));
            }
            ReplyBody::EmptySince { since, .. } => self.mark(match since {
                Since::Nothing => "empty since: nothing",
                Since::MaybeMatched => "empty since: maybe matched",
                Since::UnknownCheck => "empty since: unknown check",
            }),
            _ => {}
        }
    }

    fn note_status(&mut self, status: &VersionStatus) {
        if status.is_contested {
            self.mark("read sees a contested entry");
        }
        if status.is_reserved {
            self.mark("read sees a reservation");
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0
            .iter()
            .try_for_each(|(name, count)| writeln!(f, "{count:>10}  {name}"))
    }
}
