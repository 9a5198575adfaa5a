//! A faulty replica during changes of the configuration. It runs a correct
//! reconfigurer, gives it a [false snapshot](super::false_snapshots), and edits its replies.

use std::collections::BTreeMap;

use bts_core::codec;
use bts_core::configuration::{Configuration, Genesis};
use bts_core::consensus::certificate::{SignedVote, Statement, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::hash::FileId;
use bts_core::ids::{Ballot, ReplicaId};
use bts_core::reconfiguration::{
    ArchiveWriter, ChangeReply, List, Manifest, Resumption, SignedChange, StopOutcome,
    StoppedStatus, Successor, Transition, sign_snapshot,
};
use bts_core::replica::{Options, Record};
use bts_test_signing::archives::MemoryFiles;
use bts_test_signing::{public, signer};
use ed25519_dalek::SigningKey;

use super::false_snapshots::StoppedWals;
use super::forge::certificate;
use super::{Adversaries, FaultKind};
use crate::kit::constants::shared;
use crate::kit::machine::ReplicaMachine;
use crate::kit::rng::Rng;

/// Maximum number of additional snapshots that a faulty replica signs in one configuration.
const SNAPSHOTS_MAX: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lie {
    /// Keeps serving the first configuration.
    Stay,
    /// Replies `Waiting` to every request.
    Withhold,
    /// Reverses or shortens the parts of files.
    Garble,
    /// Announces different snapshots.
    OtherSnapshots,
    /// Announces a snapshot of a terabyte.
    Huge,
    /// Proposes different valid values in one ballot, also against a prepared certificate.
    Equivocate,
    /// Proposes a wrong genesis, a change that only the stolen operator key approves, a checkpoint
    /// or a backup instead of a change, or a full change without a new state.
    ProposeInvalid,
    /// Shows transitions that were not decided.
    ForgeTransition,
    /// Proposes to give up.
    ProposeResume,
    /// Repeats what it has said about earlier stops, and relabels their certificates.
    Replay,
    /// Adds more junk to its snapshot than a store holds, and delivers it.
    Bloat,
}

#[derive(Debug)]
pub struct ChangeLiar {
    kind: FaultKind,
    key: SigningKey,
    /// The stolen private key of one operator.
    stolen: SigningKey,
    /// The lies, each with its probability in 1000.
    lies: Vec<(Lie, u64)>,
    logs: StoppedWals,
    snapshots: Vec<FileId>,
    /// The number of its last stop, and the change for which it was.
    stop: u64,
    change: Option<SignedChange>,
    /// Its last status in each stop, by the generation and the number of the stop.
    statuses: BTreeMap<(u64, u64), Box<StoppedStatus>>,
    rng: Rng,
}

impl ChangeLiar {
    pub fn new(kind: FaultKind, key: SigningKey, stolen: SigningKey, mut rng: Rng) -> Self {
        let all = [
            (Lie::Stay, 200),
            (Lie::Withhold, 150),
            (Lie::Garble, 200),
            (Lie::OtherSnapshots, 400),
            (Lie::Huge, 150),
            (Lie::Equivocate, 600),
            (Lie::ProposeInvalid, 400),
            (Lie::ForgeTransition, 400),
            (Lie::ProposeResume, 200),
            (Lie::Replay, 300),
            (Lie::Bloat, 60),
        ];
        let lies = all.into_iter().filter_map(|(lie, per_mille)| {
            let rate = rng.one_of([300, 600, 1000]);
            rng.chance(per_mille).then_some((lie, rate))
        });
        Self {
            kind,
            key,
            stolen,
            lies: lies.collect(),
            logs: StoppedWals::default(),
            snapshots: Vec::new(),
            stop: 0,
            change: None,
            statuses: BTreeMap::new(),
            rng,
        }
    }

    /// Returns whether the replica keeps serving its first configuration.
    pub fn stays(&self) -> bool {
        self.lies.iter().any(|(lie, _)| *lie == Lie::Stay)
    }

    /// Returns the faulty replica for the next configuration. It ignores the initial state.
    pub fn replica(&mut self, options: Options) -> Box<dyn ReplicaMachine> {
        let adversaries = Adversaries::new(options.configuration.clone());
        self.kind.machine(options, adversaries, self.rng.fork())
    }

    /// Returns a false snapshot. `correct` contains the logs of the correct replicas.
    pub fn snapshot(
        &mut self,
        ending: &Configuration,
        correct: Vec<Vec<Record>>,
        files: &MemoryFiles,
    ) -> FileId {
        self.logs.replace(correct);
        self.snapshots.clear();
        let snapshot = self.logs.lie(ending, &self.key, files, &mut self.rng);
        if !self.tells(Lie::Bloat) {
            return snapshot;
        }
        let manifest = Manifest::read(snapshot, files).expect("it was just stored");
        let mut archive = ArchiveWriter::after(manifest, files);
        for letter in ["a", "b", "c", "d", "e"] {
            archive.add(List::Entries, &letter.repeat(1 << 20));
        }
        archive.finish()
    }

    /// Edits a reply of the reconfigurer. May add snapshots to its `files`.
    pub fn edit(&mut self, current: &Configuration, reply: &mut ChangeReply, files: &MemoryFiles) {
        if self.tells(Lie::Withhold) {
            *reply = ChangeReply::Waiting;
        }
        let mut shown = None;
        match reply {
            ChangeReply::Part { bytes, .. } if self.tells(Lie::Garble) => {
                if self.rng.chance(500) {
                    bytes.pop();
                } else {
                    bytes.reverse();
                }
            }
            ChangeReply::Stopped(Some(status)) => {
                self.change.clone_from(&status.wishes.change);
                self.stop = status
                    .wishes
                    .after
                    .as_ref()
                    .map_or(0, |after| after.stop + 1);
                self.statuses
                    .insert((current.generation().number, self.stop), status.clone());
                if self.tells(Lie::Replay) {
                    *reply = self.replay();
                    return;
                }
                self.edit_snapshot(current, status, files);
                self.edit_proposal(current, status);
                shown = self.transition(current, None);
            }
            ChangeReply::Ended(genuine) => {
                shown = self.transition(current, Some((**genuine).clone()))
            }
            _ => {}
        }
        if let Some(transition) = shown {
            *reply = ChangeReply::Ended(Box::new(transition));
        }
    }

    /// Returns the transition to show: the genuine one, or a forgery. A forgery has real votes for
    /// another value, or the replica's own vote in the names of all replicas.
    pub fn transition(
        &mut self,
        ended: &Configuration,
        genuine: Option<Transition>,
    ) -> Option<Transition> {
        if !self.tells(Lie::ForgeTransition) || self.rng.chance(500) {
            return genuine;
        }
        let genesis = Genesis {
            generation: ended.generation(),
            decisions_root: ended.hash(),
            state: FileId::of(&[]),
        };
        if let Some(mut transition) = genuine {
            transition.successor.genesis = Some(genesis);
            return Some(transition);
        }
        if self.statuses.is_empty() {
            return None;
        }
        let successor = Successor {
            change: self.change.clone(),
            snapshots: Vec::new(),
            genesis: Some(genesis),
        };
        let statement = Statement {
            id: bts_core::key::id(&shared(), "", 0),
            ballot: Ballot(1),
            hash: successor.hash(),
        };
        let vote = self.vote(ended, VoteKind::Commit, &statement);
        let of = |replica| SignedVote {
            replica,
            ..vote.clone()
        };
        let certificate = certificate(&ended.replicas().map(of).collect::<Vec<_>>())?;
        Some(Transition {
            generation: ended.generation().number + 1,
            ended: ended.genesis(),
            stop: self.stop,
            successor,
            certificate,
        })
    }

    fn replay(&mut self) -> ChangeReply {
        let earlier = self
            .statuses
            .values()
            .nth(self.rng.index(self.statuses.len()));
        let earlier = earlier.expect("it has stopped").clone();
        let decided = earlier.wishes.after.clone().map(|after| after.certificate);
        let prepared = earlier
            .ballots
            .commit
            .clone()
            .map(|(_, certificate, _)| certificate);
        match decided.or(prepared).filter(|_| self.rng.chance(500)) {
            Some(certificate) => ChangeReply::Resumed(Resumption {
                stop: self.rng.between(0, self.stop),
                certificate,
            }),
            None => ChangeReply::Stopped(Some(earlier)),
        }
    }

    fn edit_snapshot(
        &mut self,
        ending: &Configuration,
        status: &mut StoppedStatus,
        files: &MemoryFiles,
    ) {
        if !self.tells(Lie::OtherSnapshots) && !self.tells(Lie::Huge) {
            return;
        }
        if self.snapshots.len() < SNAPSHOTS_MAX {
            let file = self.logs.lie(ending, &self.key, files, &mut self.rng);
            self.snapshots.push(file);
        }
        let mut file = *self.rng.pick(&self.snapshots).expect("a snapshot");
        if self.tells(Lie::Huge) {
            file.length = 1 << 40;
        }
        status.snapshot = Some(sign_snapshot(
            &signer(&ending.for_stop(self.stop), self.key.clone()),
            file,
            None,
        ));
    }

    /// Changes the replica's own proposal, and gives its prepare vote to the result.
    fn edit_proposal(&mut self, ending: &Configuration, status: &mut StoppedStatus) {
        let ballots = &mut status.ballots;
        let (Some(proposal), Some((promise, _))) = (&mut ballots.proposal, &ballots.promise) else {
            return;
        };
        match &mut proposal.outcome {
            outcome if self.tells(Lie::ProposeResume) => *outcome = StopOutcome::Resume,
            StopOutcome::Successor(successor) => self.edit_successor(ending, successor),
            StopOutcome::Resume => {}
        }
        let promise: PromisePayload = codec::decode_payload(&promise.payload).expect("a promise");
        let statement = Statement {
            id: promise.id,
            ballot: promise.ballot,
            hash: proposal.outcome.hash(),
        };
        ballots.prepare = Some(self.vote(ending, VoteKind::Prepare, &statement));
    }

    fn edit_successor(&mut self, ending: &Configuration, successor: &mut Successor) {
        if self.tells(Lie::Equivocate) {
            self.rng.shuffle(&mut successor.snapshots);
        }
        if !self.tells(Lie::ProposeInvalid) {
            return;
        }
        // The kind of invalid value depends on the replica's private key, so that all peers see the
        // same one.
        match (self.key.as_bytes()[0] % 7, &mut successor.change) {
            (0 | 1, Some(approved)) => {
                let mut change = approved.change.clone();
                change
                    .replicas
                    .iter_mut()
                    .for_each(|replica| replica.name.clear());
                *approved = change.approve(&signer(ending, self.stolen.clone()));
            }
            (2, Some(_)) => successor.change = None,
            (3, change) => *successor = Successor::light(change.take()),
            (4, _) => *successor = Successor::light(None),
            _ => {
                if let Some(genesis) = &mut successor.genesis {
                    genesis.state = FileId::of(b"wrong");
                }
            }
        }
    }

    fn vote(&self, ending: &Configuration, kind: VoteKind, statement: &Statement) -> SignedVote {
        let me = ending.replica_of(&public(&self.key));
        let signer = signer(&ending.for_stop(self.stop), self.key.clone());
        SignedVote::new(
            &signer,
            me.unwrap_or(ReplicaId(0)),
            ending.generation().number,
            kind,
            statement,
        )
    }

    fn tells(&mut self, lie: Lie) -> bool {
        let per_mille = self.lies.iter().find(|(known, _)| *known == lie);
        per_mille.is_some_and(|(_, per_mille)| self.rng.chance(*per_mille))
    }
}
