//! The simulator's state for changes of the configuration: the planned faults, and what its checks have seen.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::codec;
use bts_core::consensus::certificate::{SignedVote, Statement};
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::Digest;
use bts_core::ids::{Ballot, ReplicaId, TakeHash};
use bts_core::quorum::ClusterSize;
use bts_core::reconfiguration::{Ballots, ChangeReply, ConfigurationChange, Successor};
use bts_core::replica::Record;

/// The faults and the checks of the changes in a run.
#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) check: ChangeCheck,
    /// How many more times a process may crash while it writes the files of a change.
    pub(super) crashes_left: u64,
    /// Commit votes of ballots below this one are lost. Later ballots must then continue with a value that may have been decided.
    pub(super) commits_from: Ballot,
    /// The records of all generations that have ended, which attackers replay.
    pub(super) past: Vec<Record>,
}

impl Changes {
    pub(super) fn hide_commit(&self, reply: &mut ChangeReply) {
        if let ChangeReply::Stopped(Some(status)) = reply {
            let commit = &mut status.ballots.commit;
            commit.take_if(|(vote, ..)| statement_of(vote).ballot < self.commits_from);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct ChangeCheck {
    pub(super) approved: Vec<ConfigurationChange>,
    /// The hashes of the configurations in which correct replicas have wished for a renewal.
    pub(super) renewed: Vec<Digest>,
    /// The decided successors, by the generation that each begins.
    pub(super) decided: BTreeMap<u64, Successor>,
    pub(super) agreements: BTreeMap<Digest, Agreement>,
}

/// The statements of the correct replicas of one configuration, after they have stopped.
#[derive(Debug, Default)]
pub(super) struct Agreement {
    pub(super) snapshots: BTreeMap<ReplicaId, SignedBytes>,
    prepares: BTreeMap<(Ballot, ReplicaId), TakeHash>,
    commits: BTreeMap<(Ballot, TakeHash), BTreeSet<ReplicaId>>,
}

impl ChangeCheck {
    /// Notes that enough operators approve a change.
    pub(super) fn approve(&mut self, change: &ConfigurationChange) {
        self.approved.push(change.clone());
    }

    /// Returns whether this version is the floor of some generation, at which unwritten keys are.
    pub(super) fn is_floor(&self, version: u64) -> bool {
        let mut generations = self.decided.values().map(|it| it.genesis.generation);
        version == 0 || generations.any(|it| it.key_floor == version)
    }

    /// Returns whether a correct replica has announced its snapshot of a configuration.
    pub(super) fn has_stopped(&self, id: ReplicaId, configuration: Digest) -> bool {
        let agreement = self.agreements.get(&configuration);
        agreement.is_some_and(|it| it.snapshots.contains_key(&id))
    }
}

impl Agreement {
    pub(super) fn on_ballots(
        &mut self,
        id: ReplicaId,
        ballots: &Ballots,
        size: ClusterSize,
    ) -> Result<(), &'static str> {
        if let Some(statement) = ballots.commit.as_ref().map(|it| statement_of(&it.0)) {
            let voters = self
                .commits
                .entry((statement.ballot, statement.hash))
                .or_default();
            voters.insert(id);
        }
        let Some(statement) = ballots.prepare.as_ref().map(statement_of) else {
            return Ok(());
        };
        if *self
            .prepares
            .entry((statement.ballot, id))
            .or_insert(statement.hash)
            != statement.hash
        {
            return Err("gives two prepare votes in one ballot");
        }
        let mut commits = self.commits.iter();
        let contradicts = commits.any(|((ballot, hash), voters)| {
            let may_be_decided = voters.len() + size.faults() >= size.quorum();
            may_be_decided && *ballot < statement.ballot && *hash != statement.hash
        });
        match contradicts {
            true => Err("votes against a value that may have been decided"),
            false => Ok(()),
        }
    }
}

fn statement_of(vote: &SignedVote) -> Statement {
    codec::decode_payload(&vote.payload).expect("the statement of a vote")
}
