//! Fuzzes the verification of signatures. Random bytes never have a valid signature. So the fuzzer
//! may have them signed with the keys of a cluster, as a malicious replica or client can.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::Configuration;
use bts_core::consensus::certificate::{QuorumCertificate, VoteBatch, VoteKind};
use bts_core::content::{Content, Decision, HeldContent, TakePromise};
use bts_core::crypto::sign::{BatchSignature, Kind, SignedBytes, Signer};
use bts_core::ids::{ReplicaId, VersionId};
use bts_core::verified::Verifier;

use crate::kit::rng::Rng;
use crate::sim::setup::Setup;

/// The keys of the cluster: four replicas and two clients.
#[derive(Debug)]
struct Keys {
    configuration: Arc<Configuration>,
    replicas: Vec<Signer>,
    clients: Vec<Signer>,
}

impl Keys {
    /// Creates the keys of [`Setup::fault_free`].
    fn new() -> Self {
        let setup = Setup::fault_free(4, 1);
        let configuration = setup.configuration();
        let context = *configuration.signing_context();
        let signer = |key| Signer::new(key, context);
        Self {
            replicas: (0..4).map(|n| signer(setup.replica_key(n))).collect(),
            clients: (0..2).map(|n| signer(setup.client_key(n))).collect(),
            configuration,
        }
    }

    fn sign(&self, rng: &mut Rng, kind: Kind, signed: &mut SignedBytes) {
        let signers = match kind {
            Kind::Promise => &self.replicas,
            _ => &self.clients,
        };
        if let Some(signer) = rng.pick(signers) {
            *signed = signer.sign(kind, std::mem::take(&mut signed.payload));
        }
    }

    fn sign_vote(
        &self,
        kind: VoteKind,
        payload: &[u8],
        replica: ReplicaId,
        signature: &mut BatchSignature,
    ) {
        let signer = self.replicas.get(usize::from(replica.0));
        let signed = signer.map(|signer| signer.sign_batch(&[(kind.signed_kind(), payload)]));
        if let Some(new) = signed.into_iter().flatten().next() {
            *signature = new;
        }
    }

    fn sign_batch(&self, replica: ReplicaId, batch: &mut VoteBatch) {
        let votes = batch.votes.iter();
        let votes = votes.map(|(kind, payload)| (kind.signed_kind(), payload.as_slice()));
        let signatures =
            self.replicas[usize::from(replica.0)].sign_batch(&votes.collect::<Vec<_>>());
        if let Some(signature) = signatures.first() {
            batch.signature = signature.of_root;
        }
    }

    fn certify(&self, certificate: &mut QuorumCertificate) {
        let QuorumCertificate {
            kind,
            payload,
            votes,
            inherited: _,
        } = certificate;
        for (replica, signature) in votes {
            self.sign_vote(*kind, payload, *replica, signature);
        }
    }

    fn decide(&self, rng: &mut Rng, decision: &mut Decision) {
        self.certify(&mut decision.certificate);
        self.sign(rng, Kind::Take, &mut decision.take);
    }
}

thread_local! {
    static KEYS: LazyCell<Keys> = LazyCell::new(Keys::new);
}

/// Verifies a signed value. The first bytes determine its type, whether it gets a real signature,
/// and with which key. A valid value must still be valid after it is relayed.
pub fn verify(bytes: &[u8]) {
    KEYS.with(|keys| {
        let mut rng = Rng::from_input(bytes);
        let claim = Claim {
            keys,
            verifier: Verifier::new(Arc::clone(&keys.configuration)),
            kind: rng.index(7),
            sign: rng.once_in(2),
            key: rng.byte(),
        };
        claim.check(&rng.rest());
    });
}

struct Claim<'a> {
    keys: &'a Keys,
    verifier: Verifier,
    kind: usize,
    sign: bool,
    key: u8,
}

impl Claim<'_> {
    fn check(&self, bytes: &[u8]) {
        match self.kind {
            0 => self.entry(bytes),
            1 => self.take(bytes),
            2 => self.promise(bytes),
            3 => self.votes(bytes),
            4 => self.certificate(bytes),
            5 => self.decision(bytes),
            _ => self.content(bytes),
        }
    }

    /// Decodes a value, and signs it if the bytes say so.
    fn read<T: codec::Payload>(
        &self,
        bytes: &[u8],
        sign: impl Fn(&Keys, &mut Rng, &mut T),
    ) -> Option<T> {
        let mut value = codec::decode_peer(bytes).ok()?;
        if self.sign {
            sign(self.keys, &mut Rng::from_input(&[self.key]), &mut value);
        }
        Some(value)
    }

    fn entry(&self, bytes: &[u8]) {
        let entry = self.read(bytes, |keys, rng, signed| {
            keys.sign(rng, Kind::Entry, signed)
        });
        let Some(Ok(entry)) = entry.map(|signed| self.verifier.entry(signed)) else {
            return;
        };
        assert!(entry.id.version() == 0 && entry.tuple.check().is_ok());
        self.hold(&HeldContent::from_entry(entry));
    }

    fn take(&self, bytes: &[u8]) {
        let take = self.read(bytes, |keys, rng, signed| {
            keys.sign(rng, Kind::Take, signed)
        });
        if let Some(Ok(take)) = take.map(|signed| self.verifier.take(signed)) {
            assert_eq!(take.client, take.signer());
            let again = self.verifier.take(take.signed().clone());
            assert_eq!(again.map(|again| again.hash()), Ok(take.hash()));
        }
    }

    /// Verifies a promise. It is never valid if its take requests are unknown.
    fn promise(&self, bytes: &[u8]) {
        let promise = self.read(bytes, |keys, rng, signed| {
            keys.sign(rng, Kind::Promise, signed);
        });
        if let Some(Ok(promise)) = promise.map(|signed| self.verifier.signed_promise(signed)) {
            let valid = TakePromise::new(&self.verifier, promise, |_| None, |_| true);
            assert!(valid.is_err());
        }
    }

    /// Verifies a batch of votes. Each of its votes must be valid alone too, or replicas could not
    /// put it into a certificate.
    fn votes(&self, bytes: &[u8]) {
        let voter = ReplicaId(u16::from(self.key) % 4);
        let batch = self.read(bytes, |keys, _, batch| keys.sign_batch(voter, batch));
        let votes = batch.map(|batch| self.verifier.votes(voter, batch));
        for vote in votes.into_iter().flatten().flatten() {
            let encoded = vote.statement().to_payload(vote.generation());
            assert_eq!(encoded, vote.signed().payload, "votes have one encoding");
            assert_eq!(self.verifier.vote(vote.signed().clone()), Ok(vote));
        }
    }

    fn certificate(&self, bytes: &[u8]) {
        let certificate = self.read(bytes, |keys, _, found| keys.certify(found));
        let Some(certificate) = certificate else {
            return;
        };
        if let Ok(valid) = self.verifier.certificate(certificate) {
            let votes = &valid.certificate().votes;
            let voters: BTreeSet<_> = votes.iter().map(|(replica, _)| *replica).collect();
            assert!(voters.len() == votes.len() && voters.len() >= 3);
            let statement = valid.statement();
            let prepared = self
                .verifier
                .prepared_certificate(valid.certificate().clone(), &statement.id);
            assert_eq!(prepared.is_ok(), valid.kind() != VoteKind::Commit);
        }
    }

    fn decision(&self, bytes: &[u8]) {
        let decision = self.read(bytes, |keys, rng, found| keys.decide(rng, found));
        let decided = decision.map(|decision| self.verifier.decision(decision));
        let Some(Ok(decided)) = decided else {
            return;
        };
        let again = self.verifier.decision(decided.to_wire());
        assert_eq!(again, Ok(Arc::clone(&decided)));
        decided
            .replacement()
            .iter()
            .for_each(|replacement| self.hold(replacement));
    }

    fn content(&self, bytes: &[u8]) {
        let content =
            self.read(
                bytes,
                |keys, rng, found: &mut (VersionId, Content)| match &mut found.1 {
                    Content::Signed(entry) => keys.sign(rng, Kind::Entry, entry),
                    Content::Replacement(decision) => keys.decide(rng, decision),
                },
            );
        let Some((id, content)) = content else {
            return;
        };
        if let Ok(held) = self.verifier.content(content, &id) {
            assert_eq!(held.id, id);
            self.hold(&held);
        }
    }

    /// Asserts that a content which a replica holds is valid when it is sent on.
    fn hold(&self, held: &HeldContent) {
        let again = self.verifier.content(held.to_wire(), &held.id);
        assert_eq!(again.as_ref(), Ok(held));
    }
}
