//! The agreement on a successor. The model asks a real [`Agreement`] which proposals it
//! accepts, and what it may still do after it has taken the steps of an acceptor. It restarts
//! before each step and each probe.
//!
//! The first value is to resume, and the third a backup. The stop follows one that was given up,
//! and a liar shows everything that was signed for that one.

use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::{Configuration, Genesis};
use bts_core::consensus::certificate::{SignedVote, Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::crypto::sign::SignedBytes;
use bts_core::generation::Generation;
use bts_core::hash::{Digest, FileId};
use bts_core::ids::{Ballot, ReplicaId, TakeHash};
use bts_core::reconfiguration::{Agreement, Ballots, StopOutcome, StopProposal, Successor, Values};
use bts_core::time::Span;
use bts_test_signing::{Keys, key};

use super::steps::{Action, Answers, ReportedVotes};
use super::{BALLOTS_MAX, Bounds, Pick};
use crate::model::cluster::BEGIN;

const STOP: u64 = 1;

/// The competing successors of a configuration, and the keys that sign for their agreement.
pub(super) struct Successors {
    ending: Arc<Configuration>,
    pub(super) keys: Keys,
    values: Vec<StopOutcome>,
    /// The last promise and votes of each replica in the previous stop.
    stale: Vec<(ReplicaId, Ballots)>,
    ballots: u8,
}

/// Proposes nothing, and either accepts every successor or none.
struct Accepts(bool);

impl Values for Accepts {
    fn propose(&mut self) -> Option<StopOutcome> {
        None
    }

    fn merge_time(&self) -> Span {
        Span::default()
    }

    fn accept(&mut self, _: &StopOutcome) -> bool {
        self.0
    }
}

impl Successors {
    /// The seeds of the replicas' keys must begin with 0.
    pub(super) fn new(bounds: &Bounds, keys: &Keys) -> Self {
        let ending = Arc::clone(&keys.configuration);
        let successor = |pick: Pick| Successor {
            change: None,
            snapshots: Vec::new(),
            genesis: Some(Genesis {
                generation: Generation::default(),
                decisions_root: Digest([pick; 32]),
                state: FileId::of(&[]),
            }),
        };
        let value = |pick| match pick {
            0 => StopOutcome::Resume,
            2 => StopOutcome::Successor(Box::new(Successor::light(None))),
            _ => StopOutcome::Successor(Box::new(successor(pick))),
        };
        let previous = Self {
            keys: keys.for_stop(STOP - 1),
            values: bounds.picks().map(value).collect(),
            stale: Vec::new(),
            ballots: bounds.ballots,
            ending,
        };
        let stale = previous
            .ending
            .replicas()
            .map(|replica| (replica, previous.having_resumed(replica)));
        Self {
            keys: keys.for_stop(STOP),
            stale: stale.collect(),
            ..previous
        }
    }

    /// Returns the ballots of a replica that has voted for resuming in the last ballot.
    fn having_resumed(&self, by: ReplicaId) -> Ballots {
        let statement = self.statement(self.ballots, 0);
        let vote = |kind| self.keys.vote(by.0, kind, &statement);
        let voters = 0..self.ending.size().quorum() as u16;
        let prepared = self.keys.certificate(VoteKind::Prepare, &statement, voters);
        Ballots {
            promise: Some((
                self.promise(by.0, self.ballots, ReportedVotes::default()),
                None,
            )),
            proposal: None,
            prepare: Some(vote(VoteKind::Prepare)),
            commit: Some((vote(VoteKind::Commit), prepared, StopOutcome::Resume)),
        }
    }

    pub(super) fn hash(&self, pick: Pick) -> TakeHash {
        self.values[usize::from(pick)].hash()
    }

    /// Returns whether a replica that has not voted yet gives its prepare vote to a proposal with
    /// these promises.
    pub(super) fn permits(&self, ballot: u8, promises: &[ReportedVotes], pick: Pick) -> bool {
        let mut replica = self.start(self.bystander(ballot..=ballot), Ballots::default());
        self.enter(&mut replica, ballot);
        self.propose(&mut replica, ballot, promises, pick, true);
        replica.own.prepare.is_some()
    }

    /// Returns what others can observe of a replica that took these steps. It enters ballot 1 when
    /// it starts, so the first step must enter a ballot.
    pub(super) fn answers(&self, path: &[Action]) -> Answers {
        let me = self.bystander(1..=self.ballots);
        let after = |own: &Ballots, act| self.step(self.start(me, own.clone()), act);
        let own = path
            .iter()
            .fold(Ballots::default(), |own, act| after(&own, *act));
        let prepared = promise_of(&after(&own, Action::Enter(self.ballots + 1))).prepared;
        let prepared = prepared.map(|prepared| self.vote_of(&prepared.payload));
        let mut answers = Answers {
            promised: promise_of(&own).ballot.0 as u8,
            told: ReportedVotes {
                first: None,
                prepared,
            },
            is_contested: prepared.is_some(),
            may_first: 0,
            may_prepare: [0; BALLOTS_MAX],
            may_commit: [false; BALLOTS_MAX],
        };
        let gives = |ballot, pick, act, vote: fn(&Ballots) -> Option<&SignedVote>| {
            let own = after(&after(&own, Action::Enter(ballot)), act);
            let is_given =
                vote(&own).is_some_and(|signed| self.vote_of(&signed.payload) == (ballot, pick));
            is_given && promise_of(&own).ballot.0 == u32::from(ballot)
        };
        for ballot in 1..=self.ballots {
            let at = usize::from(ballot);
            // All prepared certificates of one ballot are for the same successor.
            let pick = prepared
                .filter(|vote| vote.0 == ballot)
                .map_or(0, |vote| vote.1);
            let commit = Action::Commit(ballot, pick);
            answers.may_commit[at] = gives(ballot, pick, commit, |ballots| {
                ballots.commit.as_ref().map(|commit| &commit.0)
            });
            for pick in 0..self.values.len() as Pick {
                let votes = gives(ballot, pick, Action::Prepare(ballot, pick), |ballots| {
                    ballots.prepare.as_ref()
                });
                answers.may_prepare[at] |= u8::from(votes) << pick;
            }
        }
        answers
    }

    /// Sends a replica what would let it take a step. Returns what it stores afterwards.
    fn step(&self, mut replica: Agreement, act: Action) -> Ballots {
        let free = vec![ReportedVotes::default(); self.ending.size().all_but_f()];
        match act {
            Action::First(_) => unreachable!("there is no ballot 0"),
            Action::Enter(ballot) => self.enter(&mut replica, ballot),
            Action::Prepare(ballot, pick) => self.propose(&mut replica, ballot, &free, pick, true),
            Action::Commit(ballot, pick) => {
                for voter in self.ending.replicas() {
                    let vote =
                        self.keys
                            .vote(voter.0, VoteKind::Prepare, &self.statement(ballot, pick));
                    let prepare = Some(vote);
                    replica.on_ballots(
                        voter,
                        Ballots {
                            prepare,
                            ..Ballots::default()
                        },
                    );
                }
                self.propose(&mut replica, ballot, &free, pick, false);
            }
        }
        replica.own
    }

    fn enter(&self, replica: &mut Agreement, ballot: u8) {
        for by in self
            .ending
            .replicas()
            .take(self.ending.size().weak_quorum())
        {
            let promise = Some((self.promise(by.0, ballot, ReportedVotes::default()), None));
            replica.on_ballots(
                by,
                Ballots {
                    promise,
                    ..Ballots::default()
                },
            );
        }
        replica.advance(BEGIN, &mut Accepts(false));
    }

    fn propose(
        &self,
        replica: &mut Agreement,
        ballot: u8,
        told: &[ReportedVotes],
        pick: Pick,
        accepts: bool,
    ) {
        let promises = (0..)
            .zip(told)
            .map(|(by, told)| self.promise(by, ballot, *told));
        let proposal = Some(StopProposal {
            outcome: self.values[usize::from(pick)].clone(),
            promises: promises.collect(),
        });
        replica.on_ballots(
            self.proposer(ballot),
            Ballots {
                proposal,
                ..Ballots::default()
            },
        );
        replica.advance(BEGIN, &mut Accepts(accepts));
    }

    fn promise(&self, by: u16, ballot: u8, told: ReportedVotes) -> SignedBytes {
        let certificate = |(ballot, pick)| {
            let voters = 0..self.ending.size().quorum() as u16;
            (self.keys).certificate(VoteKind::Prepare, &self.statement(ballot, pick), voters)
        };
        let payload = PromisePayload {
            id: Agreement::id(),
            ballot: Ballot(ballot.into()),
            first: told.first.map(|pick| self.hash(pick)),
            prepared: told.prepared.map(certificate),
            takes: Vec::new(),
        };
        self.keys.promise(by, &payload)
    }

    pub(super) fn statement(&self, ballot: u8, pick: Pick) -> Statement {
        bts_test_signing::statement(&Agreement::id(), ballot.into(), self.hash(pick))
    }

    fn vote_of(&self, payload: &[u8]) -> (u8, Pick) {
        let vote = Statement::from_payload(payload).expect("a statement");
        let pick = self
            .values
            .iter()
            .position(|value| value.hash() == vote.hash);
        (
            vote.ballot.0 as u8,
            pick.expect("a successor of this model") as Pick,
        )
    }

    fn start(&self, me: ReplicaId, own: Ballots) -> Agreement {
        let mut replica = Agreement::new(&self.ending, STOP, me, key(me.0 as u8), own);
        for (of, ballots) in &self.stale {
            replica.on_ballots(*of, ballots.clone());
        }
        let decided = replica.advance(BEGIN, &mut Accepts(false));
        assert!(
            decided.is_none(),
            "votes of an earlier stop decide this one"
        );
        replica
    }

    fn proposer(&self, ballot: u8) -> ReplicaId {
        Agreement::proposer_of(STOP, self.ending.size(), Ballot(ballot.into()))
    }

    /// Returns a replica that proposes in none of these ballots.
    fn bystander(&self, ballots: std::ops::RangeInclusive<u8>) -> ReplicaId {
        let proposers: Vec<_> = ballots.map(|ballot| self.proposer(ballot)).collect();
        let found = self
            .ending
            .replicas()
            .find(|replica| !proposers.contains(replica));
        found.expect("there are more replicas than ballots")
    }
}

fn promise_of(own: &Ballots) -> PromisePayload {
    let (signed, _) = own.promise.as_ref().expect("it has entered a ballot");
    codec::decode_payload(&signed.payload).expect("a promise")
}
