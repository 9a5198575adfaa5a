//! A cluster of which the tests know all keys, so that they can sign whatever a correct or a faulty process could.

use std::sync::Arc;

use bts_core::codec;
use bts_core::configuration::{Configuration, Policy};
use bts_core::consensus::certificate::{Certificate, SealedVote, Statement, VoteKind};
use bts_core::content::{EntryPayload, NewTuple, TakePayload};
use bts_core::crypto::sign::{Kind, SignedBytes, Signer};
use bts_core::hash::Digest;
use bts_core::ids::{
    Ballot, ClusterId, ContentHash, EntryId, PublicKey, ReplicaId, Seq, Session, SpaceName,
    TakeHash, TakeNumber,
};
use bts_core::tuple::Tuple;
use bts_core::verified::Verifier;
use ed25519_dalek::SigningKey;
use proptest::test_runner::{Config, RngSeed};

/// A cluster with the keys of all its members.
pub(crate) struct Cluster {
    pub(crate) configuration: Arc<Configuration>,
    pub(crate) verifier: Verifier,
    pub(crate) replicas: Vec<Signer>,
}

impl Cluster {
    /// Creates a cluster of four replicas, one of which may be faulty.
    pub(crate) fn of_four() -> Self {
        Self::new(4, 1, 1, [9; 32])
    }

    pub(crate) fn new(n: u8, faults: usize, number: u64, cluster: [u8; 32]) -> Self {
        let keys: Vec<_> = (0..n).map(|i| SigningKey::from_bytes(&[i; 32])).collect();
        let public = keys.iter().map(public_key).collect();
        let policy = Policy::default();
        let configuration =
            Configuration::new(ClusterId(cluster), number, public, faults, policy).unwrap();
        let context = *configuration.signing_context();
        let configuration = Arc::new(configuration);
        Self {
            verifier: Verifier::new(Arc::clone(&configuration)),
            configuration,
            replicas: keys
                .into_iter()
                .map(|key| Signer::new(key, context))
                .collect(),
        }
    }

    /// Returns a client of this cluster, with a key made from `seed`.
    pub(crate) fn client(&self, seed: u8) -> Signer {
        let key = SigningKey::from_bytes(&[seed; 32]);
        Signer::new(key, *self.configuration.signing_context())
    }

    pub(crate) fn key(&self, replica: u16) -> PublicKey {
        self.configuration.key_of(ReplicaId(replica)).unwrap()
    }

    pub(crate) fn vote(&self, replica: u16, kind: VoteKind, statement: &Statement) -> SealedVote {
        let signer = &self.replicas[usize::from(replica)];
        SealedVote::new(signer, ReplicaId(replica), kind, statement)
    }

    pub(crate) fn certificate(
        &self,
        kind: VoteKind,
        statement: &Statement,
        voters: impl IntoIterator<Item = u16>,
    ) -> Certificate {
        let votes = voters.into_iter().map(|voter| {
            let vote = self.vote(voter, kind, statement);
            (vote.replica, vote.seal)
        });
        Certificate {
            kind,
            payload: codec::encode(statement),
            votes: votes.collect(),
            carried: None,
        }
    }
}

pub(crate) fn public_key(key: &SigningKey) -> PublicKey {
    PublicKey(key.verifying_key().to_bytes())
}

pub(crate) fn id_in(space: &str, writer: PublicKey, seq: u64) -> EntryId {
    let space = SpaceName::new(space).unwrap();
    EntryId::written(space, writer, Session(3), Seq(seq))
}

pub(crate) fn entry_payload(writer: &Signer, seq: u64) -> EntryPayload {
    EntryPayload {
        id: id_in("jobs", writer.public(), seq),
        tuple: Tuple(vec!["task".into(), 17u64.into()]),
        attributes: None,
    }
}

pub(crate) fn take_payload(client: &Signer, id: &EntryId) -> TakePayload {
    TakePayload {
        client: client.public(),
        session: Session(5),
        number: TakeNumber(1),
        id: id.clone(),
        content: ContentHash(Digest([4; 32])),
        replacement: Some(NewTuple::from(Tuple(vec!["done".into()]))),
    }
}

pub(crate) fn signed(signer: &Signer, kind: Kind, payload: &impl serde::Serialize) -> SignedBytes {
    signer.sign(kind, codec::encode(payload))
}

pub(crate) fn statement(id: &EntryId, ballot: u32, hash: TakeHash) -> Statement {
    Statement {
        id: id.clone(),
        ballot: Ballot(ballot),
        hash,
    }
}

/// Returns the hash of no particular Take.
pub(crate) fn some_hash(seed: u8) -> TakeHash {
    TakeHash(Digest([seed; 32]))
}

/// Returns a configuration for property tests that draws the same cases in every run.
pub(crate) fn seeded(cases: u32, seed: u64) -> Config {
    Config {
        cases,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(seed),
        ..Config::default()
    }
}
