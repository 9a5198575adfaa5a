//! The simulator's state for changes of the configuration: the planned faults, and what its checks
//! have seen.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::{SignedVote, Statement};
use bts_core::crypto::sign::SignedBytes;
use bts_core::hash::FileId;
use bts_core::ids::{Ballot, ReplicaId, TakeHash, VersionId};
use bts_core::quorum::ClusterSize;
use bts_core::reconfiguration::{Ballots, ChangeReply, ConfigurationChange, Input, Successor};
use bts_core::replica::Record;
use bts_test_signing::archives::MemoryFiles;

use super::pause_state::Hindrances;
use crate::check::history::Moment;
use crate::sim::environment::disk::Disk;

/// What may keep a change from finishing, although no further replica is faulty.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Hardship {
    FullDisks,
    /// No store has room for more than it holds.
    FullStores,
    SlowLinks {
        bytes_per_second: u64,
    },
}

/// A backup that the replicas have decided.
#[derive(Debug)]
pub(crate) struct Backup {
    /// The configuration that began with it.
    pub(crate) next: Arc<Configuration>,
    pub(crate) acknowledged: Vec<VersionId>,
    pub(crate) snapshots: BTreeMap<ReplicaId, FileId>,
    pub(crate) files: MemoryFiles,
    /// When the last correct replica took its snapshot.
    pub(crate) ended_at: Moment,
}

/// The faults and the checks of the changes in a run.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) check: ChangeCheck,
    pub(crate) hardship: Option<Hardship>,
    /// How many more times a process may crash while it writes the files of a change.
    pub(crate) crashes_left: u64,
    /// Commit votes of ballots below this one are lost. Later ballots must then continue with a
    /// value that may have been decided.
    pub(crate) commits_from: Ballot,
    /// The records of all generations that have ended, which attackers replay.
    pub(crate) past: Vec<Record>,
    /// The earliest generation in which a correct replica has voted for each take request.
    pub(crate) voted_in: BTreeMap<TakeHash, u64>,
    /// The replica whose reconfigurer loses all replies, and so learns of no transition.
    pub(crate) left_behind: Option<ReplicaId>,
    pub(crate) hindrances: Hindrances,
    /// A replica that has applied a decision in a generation before that of its votes.
    pub(crate) misled: Option<ReplicaId>,
    /// The copies that replicas have kept of their logs.
    pub(crate) kept_copies: Vec<(ReplicaId, Disk)>,
    /// The last backup, until it is checked.
    pub(crate) backup: Option<Backup>,
}

impl Changes {
    pub(crate) fn store_bytes(&self, limit: u64) -> u64 {
        match self.hardship {
            Some(Hardship::FullStores) => 0,
            _ => limit,
        }
    }

    /// Returns how long it takes to send a request or a reply.
    pub(crate) fn sending_us(&self, input: &Input) -> u64 {
        match (self.hardship, input) {
            (
                Some(Hardship::SlowLinks { bytes_per_second }),
                Input::Reply(_, ChangeReply::Part { bytes, .. }),
            ) => bytes.len() as u64 * 1_000_000 / bytes_per_second,
            _ => 0,
        }
    }

    pub(crate) fn hide_commit(&self, reply: &mut ChangeReply) {
        if let ChangeReply::Stopped(Some(status)) = reply {
            let commit = &mut status.ballots.commit;
            commit.take_if(|(vote, ..)| statement_of(vote).ballot < self.commits_from);
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct ChangeCheck {
    pub(crate) approved: Vec<ConfigurationChange>,
    /// The initial generations of the stores for which correct replicas have wished for a
    /// checkpoint.
    pub(crate) checkpoint_wishes: Vec<u64>,
    /// The decided successors, by the generation that each begins.
    pub(crate) decided: BTreeMap<u64, Successor>,
    /// The generations in which there was a hardship, or a replica that restarted too often.
    pub(crate) hard: BTreeSet<u64>,
    /// The stops, by their generations and their numbers.
    pub(crate) agreements: BTreeMap<(u64, u64), Agreement>,
    pub(crate) given_up: BTreeSet<(u64, u64)>,
    pub(crate) completed: BTreeSet<(u64, u64)>,
}

/// The statements of the correct replicas of one configuration, after they have stopped.
#[derive(Debug, Default)]
pub(crate) struct Agreement {
    pub(crate) snapshots: BTreeMap<ReplicaId, Option<SignedBytes>>,
    prepares: BTreeMap<(Ballot, ReplicaId), TakeHash>,
    commits: BTreeMap<(Ballot, TakeHash), BTreeSet<ReplicaId>>,
}

impl ChangeCheck {
    /// Notes that enough operators approve a change.
    pub(crate) fn approve(&mut self, change: &ConfigurationChange) {
        self.approved.push(change.clone());
    }

    /// Returns whether this version is the floor of some generation, at which unwritten keys are.
    pub(crate) fn is_floor(&self, version: u64) -> bool {
        let mut generations = self
            .decided
            .values()
            .filter_map(|successor| Some(successor.genesis?.generation));
        version == 0 || generations.any(|generation| generation.key_floor == version)
    }

    /// Returns whether a correct replica has announced its snapshot for a stop.
    pub(crate) fn has_stopped(&self, id: ReplicaId, stop: (u64, u64)) -> bool {
        let agreement = self.agreements.get(&stop);
        agreement.is_some_and(|agreement| agreement.snapshots.contains_key(&id))
    }
}

impl Agreement {
    pub(crate) fn on_ballots(
        &mut self,
        id: ReplicaId,
        ballots: &Ballots,
        size: ClusterSize,
    ) -> Result<(), &'static str> {
        if let Some(statement) = ballots
            .commit
            .as_ref()
            .map(|commit| statement_of(&commit.0))
        {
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
        if contradicts {
            Err("votes against a value that may have been decided")
        } else {
            Ok(())
        }
    }
}

fn statement_of(vote: &SignedVote) -> Statement {
    Statement::from_payload(&vote.payload).expect("the statement of a vote")
}
