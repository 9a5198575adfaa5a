//! Samples of the messages about changes of the configuration, and of a certificate inherited from
//! an earlier configuration.

use bts_core::configuration::{Genesis, ReplicaInfo};
use bts_core::consensus::certificate::{QuorumCertificate, VoteKind};
use bts_core::crypto::batch::PathStep;
use bts_core::generation::Generation;
use bts_core::hash::{Digest, FileId};
use bts_core::ids::{DiskId, Incarnation, Lsn};
use bts_core::reconfiguration::{
    Abstention, Ballots, ChangeReply, ChangeRequest, ConfigurationChange, Obstacle, Resumption,
    Selection, SignedChange, StoppedStatus, Successor, Transition, Wishes, sign_snapshot,
};
use bts_test_signing::reported_wal;

use crate::samples::{Named, Samples};

const UNREPAIRED: Abstention = Abstention::AwaitsRepair(DiskId(5));

const ESTIMATE: ChangeReply = ChangeReply::Estimate {
    pause_ms: 1500,
    copy_ms: 9,
};

impl Samples {
    pub(crate) fn change_requests(&self) -> Vec<Named<ChangeRequest>> {
        let (file, offset) = (Digest([4; 32]), 1 << 20);
        let current = self.cluster.configuration.id();
        vec![
            (
                "change.wish",
                ChangeRequest::Wish(current, Box::new(self.wishes())),
            ),
            ("change.status", ChangeRequest::Status(current)),
            (
                "change.approve",
                ChangeRequest::Approve(current, Box::new(self.approved())),
            ),
            (
                "change.fetch",
                ChangeRequest::Fetch {
                    file,
                    offset,
                    length: 1 << 16,
                },
            ),
            ("change.ask_estimate", ChangeRequest::Estimate),
            ("change.padding", ChangeRequest::Padding(1 << 16)),
            ("change.backup", ChangeRequest::Backup(current)),
            ("change.ask_snapshot", ChangeRequest::Snapshot(current)),
            (
                "change.ask_approval",
                ChangeRequest::Approval(current, self.cluster.key(3)),
            ),
        ]
    }

    pub(crate) fn change_replies(&self) -> Vec<Named<ChangeReply>> {
        let state = FileId::of(&[9]);
        let wal = reported_wal(Incarnation(3), Lsn(4)).history;
        let snapshot = sign_snapshot(&self.cluster.replicas[0], state, Some(wal));
        let status = StoppedStatus {
            discarded: Vec::new(),
            wishes: self.wishes(),
            snapshot: Some(snapshot.clone()),
            store_bytes: 1 << 30,
            starts: 1,
            ballots: Ballots {
                prepare: Some(self.first_vote()),
                ..Ballots::default()
            },
        };
        let successor = Successor {
            change: Some(self.approved()),
            snapshots: vec![snapshot.clone()],
            genesis: Some(Genesis {
                generation: Generation {
                    number: 2,
                    first_recent: 1,
                    key_floor: 7,
                },
                decisions_root: Digest([5; 32]),
                state,
            }),
        };
        let transition = Transition {
            generation: 2,
            ended: None,
            stop: 1,
            successor,
            certificate: self.inherited(),
        };
        let stopped = ChangeReply::Stopped(Some(Box::new(status)));
        let approved = Box::new(self.approved());
        let part = ChangeReply::Part {
            file: state.hash,
            offset: 0,
            bytes: vec![9],
        };
        vec![
            (
                "change.serving",
                ChangeReply::Serving {
                    approvals: 1,
                    has_capacity: true,
                },
            ),
            ("change.stopped", stopped),
            ("change.ended", ChangeReply::Ended(Box::new(transition))),
            ("change.estimate", ESTIMATE),
            ("change.waiting", ChangeReply::Waiting),
            ("change.part", part),
            (
                "change.approved",
                ChangeReply::Approved(Some(Obstacle::TooLarge)),
            ),
            (
                "change.resumed",
                ChangeReply::Resumed(Resumption {
                    stop: 1,
                    certificate: self.inherited(),
                }),
            ),
            ("change.snapshot", ChangeReply::Snapshot(snapshot)),
            ("change.approval", ChangeReply::Approval(Some(approved))),
            ("change.refused", ChangeReply::Refused("no".into())),
            ("change.abstains", ChangeReply::Abstains(UNREPAIRED)),
        ]
    }

    fn wishes(&self) -> Wishes {
        Wishes {
            after: None,
            signed: self.cluster.wishes(0)[..1].into(),
            change: Some(self.approved()),
        }
    }

    fn approved(&self) -> SignedChange {
        let ending = &self.cluster.configuration;
        let replica = ReplicaInfo {
            name: "paris".into(),
            address: "paris.example:7400".into(),
            key: self.cluster.key(0),
        };
        let mut change =
            ConfigurationChange::new(ending, vec![replica], 0, ending.policy().clone());
        change.drops.push(Selection::Client(self.cluster.key(1)));
        change.approve(&self.cluster.client(100))
    }

    pub(crate) fn inherited(&self) -> QuorumCertificate {
        let step = |left| PathStep {
            left,
            sibling: Digest([5; 32]),
        };
        QuorumCertificate {
            kind: VoteKind::Commit,
            payload: self.first_vote().payload,
            votes: Vec::new(),
            inherited: Some([step(true), step(false)].into()),
        }
    }
}
