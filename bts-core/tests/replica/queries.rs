//! Finds out what replicas hold, have logged and have sent.

use bts_core::consensus::certificate::{QuorumCertificate, Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::Decision;
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::hash::Digest;
use bts_core::ids::{AbsenceCheckId, Ballot, ContentHash, VersionId};
use bts_core::message::{
    Candidate, ClientBody, PeerMessage, ReadMode, Refused, ReplyBody, Since, StatusReport,
};
use bts_core::replica::{Event, Record};
use bts_core::template::Template;
use bts_core::verified::Verified;

use crate::signed_messages::{Client, Target, any, list, read};
use crate::support::World;

pub(crate) const ACK: Option<ReplyBody> = Some(ReplyBody::Ack);
pub(crate) const VOTED: Option<ReplyBody> = Some(ReplyBody::Voted);

/// Asserts that an answer is this variant of `Refused`.
macro_rules! assert_refused {
    ($answer:expr, $($reason:tt)+) => {{
        use bts_core::message::{Refused, ReplyBody};
        match &$answer {
            Some(ReplyBody::Refused(Refused::$($reason)+)) => {}
            other => panic!("{other:?} instead of {}", stringify!($($reason)+)),
        }
    }};
}
pub(crate) use assert_refused;

/// The state of an entry at one replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Present,
    /// Removed, and the replica keeps the decision.
    Decided,
    /// Removed, and the replica has garbage-collected the decision.
    Collected,
    NotHeld,
}

impl World {
    /// Asks a replica for an entry, and returns the state of the entry there.
    pub(crate) fn state(&mut self, client: &Client, at: u16, target: &Target) -> State {
        let answer = self.ask(client, at, target.fetch());
        let mut kept = self.replica(at).kept();
        match answer {
            Some(ReplyBody::FetchReply { .. }) => State::Present,
            Some(ReplyBody::Removed { .. }) if kept.any(|(id, _)| id == target.id) => {
                State::Decided
            }
            Some(ReplyBody::Removed { .. }) => State::Collected,
            Some(ReplyBody::NotHeld { .. }) => State::NotHeld,
            other => panic!("{other:?}"),
        }
    }

    #[track_caller]
    pub(crate) fn assert_state(
        &mut self,
        client: &Client,
        at: &[u16],
        target: &Target,
        state: State,
    ) {
        for i in at {
            assert_eq!(self.state(client, *i, target), state, "s{i}");
        }
    }

    /// Returns whether the replica sends the content of the entry to this client.
    pub(crate) fn is_held(&mut self, client: &Client, at: u16, target: &Target) -> bool {
        let answer = self.ask(client, at, target.fetch());
        matches!(answer, Some(ReplyBody::FetchReply { .. }))
    }

    /// Returns whether the replica reports the entry as removed.
    pub(crate) fn is_removed(&mut self, client: &Client, at: u16, id: &VersionId) -> bool {
        let (id, hash) = (id.clone(), ContentHash(Digest([0; 32])));
        let answer = self.ask(client, at, ClientBody::Fetch { id, hash });
        matches!(answer, Some(ReplyBody::Removed { .. }))
    }

    /// Sends round 1 of a read to replica 0, and returns the candidates and the absence check.
    #[track_caller]
    pub(crate) fn find(
        &mut self,
        client: &Client,
        template: Template,
        mode: ReadMode,
    ) -> (Vec<Candidate>, Option<AbsenceCheckId>) {
        match self.ask(client, 0, read(template, mode)) {
            Some(ReplyBody::Found { candidates, check }) => (candidates, check),
            other => panic!("{other:?}"),
        }
    }

    /// Returns the candidates that replica 0 reports for a read of any task.
    #[track_caller]
    pub(crate) fn find_tasks(&mut self, client: &Client, mode: ReadMode) -> Vec<Candidate> {
        self.find(client, any("task"), mode).0
    }

    /// Returns the candidates on all pages of a listing of the tasks at replica 0.
    #[track_caller]
    pub(crate) fn list_tasks(&mut self, client: &Client) -> Vec<Candidate> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let answer = self.ask(client, 0, list(any("task"), after));
            let Some(ReplyBody::Page { candidates, next }) = answer else {
                panic!("{answer:?}");
            };
            all.extend(candidates);
            if next.is_none() {
                return all;
            }
            after = next;
        }
    }

    /// Sends round 1 of an `rdp` that finds nothing at replica 0, and returns the absence check.
    #[track_caller]
    pub(crate) fn absence_check(&mut self, client: &Client, kind: &str) -> AbsenceCheckId {
        let (_, check) = self.find(client, any(kind), ReadMode::Rdp);
        check.expect("nothing matches")
    }

    /// Sends round 2 of a read to replica 0.
    #[track_caller]
    pub(crate) fn since(&mut self, client: &Client, check: AbsenceCheckId) -> Since {
        match self.ask(client, 0, ClientBody::StillEmpty { check, nonce: 7 }) {
            Some(ReplyBody::EmptySince {
                nonce: 7, since, ..
            }) => since,
            other => panic!("{other:?}"),
        }
    }

    /// Returns how many matches the replicas have sent to this client.
    pub(crate) fn pushes(&self, client: &Client) -> usize {
        let to_client = self.replies.iter().filter(|(_, to, ..)| *to == client.at);
        let pushes = to_client.filter(|(.., body)| matches!(body, ReplyBody::NewMatch(_)));
        pushes.count()
    }

    /// Returns the status report of a replica for this client.
    pub(crate) fn report(&mut self, client: &Client, at: u16) -> Box<StatusReport> {
        match self.ask(client, at, ClientBody::Inspect) {
            Some(ReplyBody::Report(report)) => report,
            other => panic!("no report: {other:?}"),
        }
    }

    /// Returns a counter from the status report of a replica.
    pub(crate) fn counter(&mut self, client: &Client, at: u16, name: &str) -> Option<u64> {
        let mut counters = self.report(client, at).counters.into_iter();
        counters.find_map(|(known, count)| (known == name).then_some(count))
    }

    /// Returns whether a replica has reported two contradicting statements of this kind.
    pub(crate) fn has_evidence(&self, kind: Kind) -> bool {
        let mut events = self.events.iter();
        events.any(|(_, event)| matches!(event, Event::Equivocation(proof) if proof.kind == kind))
    }

    /// Returns how many messages between replicas `pick` selects.
    pub(crate) fn sent(&self, pick: impl Fn(&PeerMessage) -> bool) -> usize {
        self.wire.iter().filter(|(_, _, m)| pick(m)).count()
    }

    /// Returns the promises that replicas have sent, in order.
    pub(crate) fn sent_promises(&self) -> Vec<SignedBytes> {
        let promises = self.wire.iter().filter_map(|(_, _, m)| match m {
            PeerMessage::Promise { promise, .. } => Some(promise.clone()),
            _ => None,
        });
        promises.collect()
    }

    /// Returns the first promise that a replica has sent.
    pub(crate) fn first_promise(&self) -> Verified<PromisePayload> {
        let promise = self.sent_promises().remove(0);
        let promise = self.keys.verifier.signed_promise(promise);
        promise.expect("a valid promise").promise
    }

    /// Returns the votes of this kind that a replica has sent to its peers, in order.
    pub(crate) fn votes_of(&self, from: u16, kind: VoteKind) -> Vec<Statement> {
        let first_peer = u16::from(from == 0);
        let sent = self.wire.iter().filter_map(|(by, to, message)| {
            let PeerMessage::Votes(batch) = message else {
                return None;
            };
            ((*by, *to) == (from, first_peer)).then_some(&batch.votes)
        });
        let of_kind = sent.flatten().filter(|(sent, _)| *sent == kind);
        let decode = |payload| Statement::from_payload(payload).expect("a valid vote");
        of_kind.map(|(_, payload)| decode(payload)).collect()
    }

    /// Returns the records in the log of a replica.
    pub(crate) fn records(&self, at: u16) -> Vec<Record> {
        let log = self.log_of(at).iter();
        log.map(|(_, record)| record.clone()).collect()
    }

    /// Returns the highest ballot of an entry that a replica has entered, according to its log.
    pub(crate) fn ballot(&self, at: u16, id: &VersionId) -> Ballot {
        let promises = self.log_of(at).iter().filter_map(|(_, record)| {
            let Record::Promise(promise, _) = record else {
                return None;
            };
            let signed = self.keys.verifier.signed_promise(promise.clone());
            Some(signed.expect("a logged promise").promise)
        });
        let ballots = promises.filter(|promise| promise.id == *id);
        let highest = ballots.map(|promise| promise.ballot).max();
        highest.unwrap_or(Ballot::ZERO)
    }

    /// Returns the decision about an entry that a replica has applied, according to its log.
    pub(crate) fn decided(&self, at: u16, id: &VersionId) -> Option<Decision> {
        self.log_of(at).iter().find_map(|(_, record)| match record {
            Record::Decided(decision) if statement_of(&decision.certificate).id == *id => {
                Some(decision.clone())
            }
            _ => None,
        })
    }
}

/// Returns the statement that the votes of a certificate are for.
pub(crate) fn statement_of(certificate: &QuorumCertificate) -> Statement {
    Statement::from_payload(&certificate.payload).expect("a valid statement")
}

/// Returns whether an answer is a refusal because of a limit.
pub(crate) fn is_limit(answer: &Option<ReplyBody>) -> bool {
    matches!(answer, Some(ReplyBody::Refused(Refused::Limit(_))))
}
