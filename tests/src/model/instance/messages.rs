//! Signed messages about one entry. Each of them is signed only once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bts_core::consensus::ballot::proposer;
use bts_core::consensus::certificate::{Statement, ValidQuorumCertificate, VoteKind};
use bts_core::consensus::promise::PromisePayload;
use bts_core::content::{Decision, TakePromise, TakeRequest};
use bts_core::crypto::sign::SignedBytes;
use bts_core::ids::{Ballot, ClientId, ContentHash, ReplicaId, TakeHash};
use bts_core::quorum::ClusterSize;
use bts_core::verified::{Verified, Verifier};
use bts_test_signing::{Keys, statement};

use super::steps::ReportedVotes;
use super::successors::Successors;
use super::{Bounds, Pick};
use crate::model::cluster::{Cluster, tuple};

/// How many votes make a certificate valid, according to the verifier.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Thresholds {
    pub(super) first_certificate: usize,
    pub(super) prepare_certificate: usize,
    pub(super) fast: usize,
    pub(super) slow: usize,
}

/// One entry, its contents, its take requests, and all keys.
pub(super) struct Messages {
    pub(super) cluster: Cluster,
    pub(super) contents: Vec<(ContentHash, SignedBytes)>,
    /// If the model is about successors, they replace the take requests in all votes.
    pub(super) successors: Option<Successors>,
    verifier: Verifier,
    takes: Vec<Verified<TakeRequest>>,
    certificates: RefCell<BTreeMap<(u8, Pick), ValidQuorumCertificate>>,
    promises: RefCell<BTreeMap<(u16, u8, ReportedVotes), TakePromise>>,
}

impl Messages {
    pub(super) fn new(bounds: &Bounds) -> Self {
        let cluster = Cluster::new(bounds.replicas, bounds.faults);
        let content = |number: u8| {
            let entry = cluster.writer.entry(cluster.id.clone(), tuple(number));
            (cluster.writer.content_hash(&entry), entry)
        };
        let contents: Vec<_> = (0..bounds.contents).map(content).collect();
        let verifier = Verifier::new(Arc::clone(&cluster.keys.configuration));
        let take = |number: u8| {
            let (content, _) = contents[usize::from(number % bounds.contents)];
            let client = cluster.client(110 + number);
            let take = client.take(1, cluster.id.clone(), content, None);
            verifier.take(take).expect("signed and well-formed")
        };
        Self {
            takes: bounds.picks().map(take).collect(),
            successors: bounds
                .successors
                .then(|| Successors::new(bounds, &cluster.keys)),
            contents,
            verifier,
            certificates: RefCell::default(),
            promises: RefCell::default(),
            cluster,
        }
    }

    pub(super) fn size(&self) -> ClusterSize {
        self.cluster.keys.configuration.size()
    }

    pub(super) fn take(&self, pick: Pick) -> SignedBytes {
        self.takes[usize::from(pick)].signed().clone()
    }

    pub(super) fn takes(&self) -> Vec<SignedBytes> {
        (0..)
            .take(self.takes.len())
            .map(|pick| self.take(pick))
            .collect()
    }

    /// Returns the client of a take request.
    pub(super) fn taker(&self, pick: Pick) -> ClientId {
        self.cluster.client(110 + pick).identity()
    }

    /// Returns the proposer of a ballot.
    pub(super) fn proposer(&self, ballot: u8) -> ReplicaId {
        proposer(self.size(), &self.cluster.id, Ballot(u32::from(ballot)))
    }

    pub(super) fn hash(&self, pick: Pick) -> TakeHash {
        self.statement(0, pick).hash
    }

    pub(super) fn pick(&self, hash: TakeHash) -> Pick {
        let pick = (0..self.takes.len() as Pick).find(|pick| self.hash(*pick) == hash);
        pick.expect("a value of this model")
    }

    pub(super) fn statement(&self, ballot: u8, pick: Pick) -> Statement {
        match &self.successors {
            Some(successors) => successors.statement(ballot, pick),
            None => statement(
                &self.cluster.id,
                ballot.into(),
                self.takes[usize::from(pick)].hash(),
            ),
        }
    }

    /// Returns the keys that sign the votes.
    fn keys(&self) -> &Keys {
        self.successors
            .as_ref()
            .map_or(&self.cluster.keys, |successors| &successors.keys)
    }

    /// Determines the smallest numbers of votes with which the verifier accepts certificates.
    pub(super) fn enough(&self) -> Thresholds {
        let least = |is_enough: &dyn Fn(u16) -> bool| {
            let mut counts = 1..=self.size().replicas() as u16;
            let least = counts.find(|count| is_enough(*count));
            usize::from(least.expect("all votes are enough"))
        };
        let zero = self.statement(0, 0);
        let one = self.statement(1, 0);
        let keys = self.keys();
        let prepares = |kind, said: &Statement, votes| {
            let certificate = keys.certificate(kind, said, 0..votes);
            keys.verifier
                .prepared_certificate(certificate, &said.id)
                .is_ok()
        };
        let decides = |kind, said: &Statement, votes| {
            let (certificate, take) = (keys.certificate(kind, said, 0..votes), self.take(0));
            match self.successors {
                Some(_) => keys.verifier.decision_certificate(certificate).is_ok(),
                None => keys
                    .verifier
                    .decision(Decision { certificate, take })
                    .is_ok(),
            }
        };
        Thresholds {
            first_certificate: least(&|votes| prepares(VoteKind::First, &zero, votes)),
            prepare_certificate: least(&|votes| prepares(VoteKind::Prepare, &one, votes)),
            fast: least(&|votes| decides(VoteKind::First, &zero, votes)),
            slow: least(&|votes| decides(VoteKind::Commit, &one, votes)),
        }
    }

    /// Returns the prepared certificate of a take request in a ballot.
    pub(super) fn prepared(&self, ballot: u8, pick: Pick) -> ValidQuorumCertificate {
        let make = || {
            let kind = match ballot {
                0 => VoteKind::First,
                _ => VoteKind::Prepare,
            };
            let said = self.statement(ballot, pick);
            let voters = 0..self.size().quorum() as u16;
            let certificate = self.keys().certificate(kind, &said, voters);
            let prepared = self
                .keys()
                .verifier
                .prepared_certificate(certificate, &said.id);
            prepared.expect("well-formed, and enough votes")
        };
        let mut certificates = self.certificates.borrow_mut();
        let prepared = certificates.entry((ballot, pick)).or_insert_with(make);
        prepared.clone()
    }

    /// Returns the promise of a replica for a ballot. All promises together name every take
    /// request.
    pub(super) fn promise(&self, replica: u16, ballot: u8, told: ReportedVotes) -> TakePromise {
        let key = (replica, ballot, told);
        if let Some(promise) = self.promises.borrow().get(&key) {
            return promise.clone();
        }
        let takes = &self.takes;
        let prepared = told
            .prepared
            .map(|(ballot, pick)| self.prepared(ballot, pick));
        let named = [usize::from(replica), usize::from(replica) + 1];
        let mut named = named
            .map(|number| takes[number % takes.len()].hash())
            .to_vec();
        named.dedup();
        let payload = PromisePayload {
            id: self.cluster.id.clone(),
            ballot: Ballot(u32::from(ballot)),
            first: told.first.map(|pick| self.hash(pick)),
            prepared: prepared.map(|prepared| prepared.certificate().clone()),
            takes: named,
        };
        let signed = self.cluster.keys.promise(replica, &payload);
        let signed = self
            .verifier
            .signed_promise(signed)
            .expect("signed and well-formed");
        let known = |hash: &TakeHash| takes.iter().find(|take| take.hash() == *hash).cloned();
        let promise = TakePromise::new(&self.verifier, signed, known, |_| true);
        let promise = promise.expect("a valid promise");
        self.promises.borrow_mut().insert(key, promise.clone());
        promise
    }
}
