//! Samples of the messages about changes of the configuration, and of a certificate inherited from an earlier configuration.

use bts_core::configuration::{Genesis, ReplicaInfo};
use bts_core::consensus::certificate::{QuorumCertificate, VoteKind};
use bts_core::crypto::batch::PathStep;
use bts_core::hash::{Digest, FileId};
use bts_core::reconfiguration::{
    Ballots, ChangeReply, ChangeRequest, ConfigurationChange, SignedChange, StoppedStatus,
    Successor, Transition, sign_snapshot,
};

use crate::samples::{Named, Samples};

impl Samples {
    pub(crate) fn change_requests(&self) -> Vec<Named<ChangeRequest>> {
        let (file, offset) = (Digest([4; 32]), 1 << 20);
        vec![
            ("change.status", ChangeRequest::Status(Digest([3; 32]))),
            (
                "change.approve",
                ChangeRequest::Approve(Box::new(self.approved())),
            ),
            ("change.fetch", ChangeRequest::Fetch { file, offset }),
        ]
    }

    pub(crate) fn change_replies(&self) -> Vec<Named<ChangeReply>> {
        let state = FileId::of(&[9]);
        let snapshot = sign_snapshot(&self.cluster().replicas[0], state);
        let status = StoppedStatus {
            approved: self.approved(),
            snapshot: snapshot.clone(),
            ballots: Ballots {
                prepare: Some(self.first_vote()),
                ..Ballots::default()
            },
        };
        let successor = Successor {
            approved: self.approved(),
            snapshots: vec![snapshot],
            genesis: Genesis {
                decisions_root: Digest([5; 32]),
                state,
            },
        };
        let transition = Transition {
            successor,
            certificate: self.inherited(),
        };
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
            (
                "change.stopped",
                ChangeReply::Stopped(Some(Box::new(status))),
            ),
            ("change.ended", ChangeReply::Ended(Box::new(transition))),
            ("change.waiting", ChangeReply::Waiting),
            ("change.part", part),
            ("change.refused", ChangeReply::Refused("no".into())),
        ]
    }

    fn approved(&self) -> SignedChange {
        let ending = &self.cluster().configuration;
        let replica = ReplicaInfo {
            name: "paris".into(),
            address: "paris.example:7400".into(),
            key: self.cluster().key(0),
        };
        let change = ConfigurationChange::new(ending, vec![replica], 0, ending.policy().clone());
        change.approve(&self.cluster().client(100))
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
