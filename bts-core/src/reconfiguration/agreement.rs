//! The consensus instance in which stopped replicas decide the next configuration. It uses the acceptor, the votes and the
//! checks of promises from `consensus`. There is no ballot 0, and only a prepared certificate restricts the proposer.

use std::collections::BTreeMap;
use std::sync::Arc;

use ed25519_dalek::SigningKey;
use serde::{Deserialize, Serialize};

use super::change::{Successor, Transition};
use super::instance::{AnySuccessor, instance};
use crate::codec;
use crate::configuration::Configuration;
use crate::consensus::acceptor::Acceptor;
use crate::consensus::certificate::{QuorumCertificate, SignedVote, Statement, VoteKind};
use crate::consensus::choose::Choice;
use crate::consensus::promise::{PromisePayload, ValidPromise};
use crate::consensus::proposal::choice_of;
use crate::consensus::tally::Votes;
use crate::crypto::sign::{Kind, SignedBytes, Signer};
use crate::ids::{Ballot, ReplicaId, TakeHash};
use crate::invalid::InvalidMessage;
use crate::limits::REPLICAS_MAX;
use crate::quorum::{ClusterSize, reached_by};
use crate::time::{Span, Time};
use crate::verified::Verifier;

/// The minimum ballot timeout. Large snapshots need a longer one.
const BALLOT_TIMEOUT: Span = Span::from_millis(500);
/// The timeout doubles at most this many times, so that it cannot overflow.
const DOUBLINGS_MAX: u32 = 20;

/// The promise, proposal and votes of one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ballots {
    /// The promise for the current ballot, and the value of the prepared certificate in it.
    pub promise: Option<(SignedBytes, Option<Successor>)>,
    /// The replica's own proposal for the current ballot.
    pub proposal: Option<SuccessorProposal>,
    /// The last prepare vote.
    pub prepare: Option<SignedVote>,
    /// The last commit vote, the prepared certificate behind it, and its value.
    pub commit: Option<(SignedVote, QuorumCertificate, Successor)>,
}

/// A proposed value, with the `P` promises that justify it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SuccessorProposal {
    pub successor: Successor,
    #[serde(deserialize_with = "codec::at_most::<REPLICAS_MAX, _, _>")]
    pub promises: Vec<SignedBytes>,
}

/// Provides and checks the values of the instance.
pub(super) trait Values {
    /// Returns a value to propose, if there is one yet.
    fn propose(&mut self) -> Option<Successor>;
    /// Returns an estimate of how long it takes to fetch and check a value.
    fn merge_time(&self) -> Span;
    /// Returns whether the replica may vote for a value.
    fn accept(&mut self, successor: &Successor) -> bool;
}

/// One replica's part in the instance.
#[derive(Debug)]
pub(super) struct Agreement {
    me: ReplicaId,
    signer: Signer,
    verifier: Verifier,
    acceptor: Acceptor,
    /// The signed form of the acceptor's state, which the replica stores and shows to its peers.
    pub(super) own: Ballots,
    /// When the current ballot times out. `None` until `P` replicas have reached it.
    timeout_at: Option<Time>,
    /// The first justified proposal of the current ballot, and whether a prepared certificate forces its value.
    proposed: Option<(Successor, bool)>,
    /// The highest promise of each replica, with the value of its prepared certificate.
    promises: BTreeMap<ReplicaId, (ValidPromise<AnySuccessor>, Option<Successor>)>,
    votes: Votes,
    /// The value of each replica's last commit vote.
    committed: BTreeMap<ReplicaId, Successor>,
}

impl Agreement {
    /// Begins the instance, or continues it after a restart.
    pub(super) fn new(
        ending: &Configuration,
        me: ReplicaId,
        key: SigningKey,
        own: Ballots,
    ) -> Self {
        let configuration = Arc::new(ending.for_agreement());
        let signer = Signer::new(key, *configuration.signing_context());
        let verifier = Verifier::new(configuration);
        let acceptor = restore(&verifier, &own);
        let mut agreement = Self {
            me,
            signer,
            verifier,
            acceptor: acceptor.expect("the replica has signed its stored promise and votes"),
            own,
            timeout_at: None,
            proposed: None,
            promises: BTreeMap::new(),
            votes: Votes::default(),
            committed: BTreeMap::new(),
        };
        match agreement.ballot() {
            Ballot::ZERO => agreement.enter(Ballot(1)),
            _ => agreement.count_own(),
        }
        agreement
    }

    /// Counts the promise, proposal and votes of a replica. Ignores invalid ones.
    pub(super) fn on_ballots(&mut self, from: ReplicaId, ballots: Ballots) {
        if let Some((signed, value)) = ballots.promise {
            self.on_promise(signed, value);
        }
        if let Some(proposal) = ballots.proposal
            && from == self.proposer()
            && self.proposed.is_none()
        {
            self.proposed = self.justify(proposal);
        }
        let commit = ballots.commit.map(|(vote, _, value)| {
            self.committed.insert(from, value);
            vote
        });
        for vote in ballots.prepare.into_iter().chain(commit) {
            if let Ok(vote) = self.verifier.vote(vote) {
                self.votes.count(vote);
            }
        }
    }

    /// Takes all steps that are possible now. Returns the transition once it is decided.
    pub(super) fn advance(&mut self, now: Time, values: &mut impl Values) -> Option<Transition> {
        self.change_ballot(now, BALLOT_TIMEOUT.max(values.merge_time()));
        self.propose(values);
        self.prepare(values);
        self.commit();
        let certificate = self.votes.decision(self.size())?;
        let mut committed = self.committed.values();
        let successor = committed.find(|value| value.hash() == certificate.statement().hash)?;
        Some(Transition {
            successor: successor.clone(),
            certificate: certificate.certificate().clone(),
        })
    }

    /// Returns the proposed value if `replica` is the proposer and no prepared certificate forces the value.
    pub(super) fn proposed_by(&self, replica: ReplicaId) -> Option<&Successor> {
        let (successor, is_forced) = self.proposed.as_ref()?;
        (replica == self.proposer() && !is_forced).then_some(successor)
    }

    /// Returns how many times the ballot timeout has doubled: once every `f+1` ballots.
    pub(super) fn doublings(&self) -> u32 {
        let doublings = self.ballot().0.saturating_sub(1) / self.size().weak_quorum() as u32;
        doublings.min(DOUBLINGS_MAX)
    }

    /// Keeps a promise if it comes with the value of its prepared certificate. A proposer may have to propose this value.
    fn on_promise(&mut self, signed: SignedBytes, value: Option<Successor>) {
        let Ok(signed) = self.verifier.signed_promise(signed) else {
            return;
        };
        let known = |hash: &TakeHash| AnySuccessor::by_hash().remove(hash);
        let Ok(promise) = ValidPromise::new(&self.verifier, signed, known, |_| true) else {
            return;
        };
        let prepared = promise.prepared().map(|it| it.statement().hash);
        let older = self.promises.get(&promise.replica());
        let is_newer =
            older.is_none_or(|(older, _)| older.payload().ballot < promise.payload().ballot);
        if is_newer && prepared == value.as_ref().map(Successor::hash) {
            self.promises.insert(promise.replica(), (promise, value));
        }
    }

    /// Verifies the promises of a proposal. Returns its value, and whether a prepared certificate forces that value.
    fn justify(&self, proposal: SuccessorProposal) -> Option<(Successor, bool)> {
        match self.choice(&proposal.promises)? {
            Choice::Forced(hash) => {
                (hash == proposal.successor.hash()).then_some((proposal.successor, true))
            }
            Choice::Free(_) => Some((proposal.successor, false)),
        }
    }

    /// Enters the next ballot after a timeout, or the highest that `f+1` replicas have reached.
    fn change_ballot(&mut self, now: Time, first_timeout: Span) {
        let followed = self.ballot_reached_by(self.size().weak_quorum());
        if followed > self.ballot() {
            self.enter(followed);
        } else if self.timeout_at.is_some_and(|at| at <= now) {
            self.enter(Ballot(self.ballot().0 + 1));
        }
        if self.ballot_reached_by(self.size().all_but_f()) >= self.ballot() {
            let timeout = first_timeout.times(1 << self.doublings());
            self.timeout_at.get_or_insert(now + timeout);
        }
    }

    fn enter(&mut self, ballot: Ballot) {
        let payload = PromisePayload::of(
            &instance(),
            &self.acceptor,
            ballot,
            vec![AnySuccessor::HASH],
        );
        self.acceptor.enter(ballot);
        let signed = self.signer.sign(Kind::Promise, codec::encode(&payload));
        let value = self.own.commit.as_ref().map(|(.., value)| value.clone());
        (self.own.promise, self.own.proposal) = (Some((signed, value)), None);
        (self.timeout_at, self.proposed) = (None, None);
        self.count_own();
    }

    fn propose(&mut self, values: &mut impl Values) {
        if self.proposer() != self.me || self.own.proposal.is_some() {
            return;
        }
        let all = self.promises.values();
        let of_ballot = all
            .clone()
            .filter(|(it, _)| it.payload().ballot == self.ballot());
        let promises = of_ballot.map(|(it, _)| it.signed().clone());
        let promises: Vec<_> = promises.take(self.size().all_but_f()).collect();
        let mut prepared = all.filter_map(|(_, value)| value.as_ref());
        let successor = match self.choice(&promises) {
            Some(Choice::Forced(hash)) => prepared.find(|value| value.hash() == hash).cloned(),
            Some(Choice::Free(_)) => values.propose(),
            None => return,
        };
        self.own.proposal = successor.map(|successor| SuccessorProposal {
            successor,
            promises,
        });
        self.count_own();
    }

    fn prepare(&mut self, values: &mut impl Values) {
        let Some((successor, is_forced)) = &self.proposed else {
            return;
        };
        let has_voted = self
            .acceptor
            .voted()
            .is_some_and(|(ballot, _)| ballot == self.ballot());
        if !has_voted && (*is_forced || values.accept(successor)) {
            self.acceptor.prepare_vote(self.ballot(), successor.hash());
            self.own.prepare = Some(self.sign_vote(VoteKind::Prepare, successor));
            self.count_own();
        }
    }

    fn commit(&mut self) {
        let prepared = self.votes.next_prepared(&self.acceptor, 0, self.size());
        if let (Some(prepared), Some((successor, _))) = (prepared, &self.proposed)
            && *prepared.statement() == self.statement(successor)
        {
            self.acceptor.commit_vote(prepared.clone());
            let vote = self.sign_vote(VoteKind::Commit, successor);
            self.own.commit = Some((vote, prepared.certificate().clone(), successor.clone()));
            self.count_own();
        }
    }

    /// Counts this replica's own promise, proposal and votes like those of a peer.
    fn count_own(&mut self) {
        self.on_ballots(self.me, self.own.clone());
    }

    /// Returns what these promises permit in the current ballot. Returns `None` unless there are exactly `P`, and all are
    /// valid.
    fn choice(&self, promises: &[SignedBytes]) -> Option<Choice<AnySuccessor>> {
        let (id, values) = (instance(), AnySuccessor::by_hash());
        choice_of(
            &self.verifier,
            (&id, self.ballot()),
            promises,
            &values,
            |_| true,
        )
        .ok()
    }

    fn sign_vote(&self, kind: VoteKind, successor: &Successor) -> SignedVote {
        SignedVote::new(&self.signer, self.me, kind, &self.statement(successor))
    }

    fn statement(&self, successor: &Successor) -> Statement {
        Statement {
            id: instance(),
            ballot: self.ballot(),
            hash: successor.hash(),
        }
    }

    fn ballot(&self) -> Ballot {
        self.acceptor.promised()
    }

    /// Returns the highest ballot that this many replicas have reached.
    fn ballot_reached_by(&self, replicas: usize) -> Ballot {
        let ballots = self.promises.values().map(|(it, _)| it.payload().ballot);
        reached_by(replicas, ballots).unwrap_or_default()
    }

    /// Returns the proposer of the current ballot. The first proposer rotates with the number of the configuration, so that a
    /// crashed replica does not delay every change.
    fn proposer(&self) -> ReplicaId {
        let turn = self
            .verifier
            .configuration()
            .number()
            .wrapping_add(self.ballot().0.into());
        ReplicaId((turn % self.size().replicas() as u64) as u16)
    }

    fn size(&self) -> ClusterSize {
        self.verifier.configuration().size()
    }
}

/// Returns the acceptor that has given this promise and these votes.
fn restore(verifier: &Verifier, own: &Ballots) -> Result<Acceptor, InvalidMessage> {
    let promise = own
        .promise
        .clone()
        .map(|(signed, _)| verifier.signed_promise(signed));
    let promised = promise.transpose()?.map(|it| it.promise.ballot);
    let vote = own.prepare.clone().map(|vote| verifier.vote(vote));
    let voted = vote
        .transpose()?
        .map(|it| (it.statement().ballot, it.statement().hash));
    let prepared = own
        .commit
        .clone()
        .map(|(_, votes, _)| verifier.certificate(votes));
    Ok(Acceptor::restored(
        promised.unwrap_or_default(),
        voted,
        prepared.transpose()?,
    ))
}
