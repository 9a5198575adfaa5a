//! Payloads and settings that several tests share.

use bts_core::codec;
use bts_core::configuration::Policy;
use bts_core::content::{EntryPayload, NewTuple, TakePayload};
use bts_core::crypto::sign::{Kind, SignedBytes, Signer};
use bts_core::hash::Digest;
use bts_core::ids::{
    ClusterId, ContentHash, PublicKey, Seq, Session, SpaceName, TakeHash, TakeNumber, VersionId,
};
use bts_core::tuple::Tuple;
use bts_test_signing::Keys;
use proptest::test_runner::{Config, RngSeed};

/// Creates the keys of `n` replicas for this configuration of this cluster.
pub(crate) fn keys_of(n: u8, faults: usize, number: u64, cluster: [u8; 32]) -> Keys {
    Keys::of(
        0..n,
        faults,
        ClusterId(cluster),
        number,
        Policy::default(),
        None,
    )
}

pub(crate) fn id_in(space: &str, writer: PublicKey, seq: u64) -> VersionId {
    let space = SpaceName::new(space).unwrap();
    VersionId::written(space, writer, Session(3), Seq(seq))
}

pub(crate) fn entry_payload(writer: &Signer, seq: u64) -> EntryPayload {
    EntryPayload {
        id: id_in("jobs", writer.public(), seq),
        tuple: Tuple(vec!["task".into(), 17u64.into()]),
        attributes: None,
    }
}

pub(crate) fn take_payload(client: &Signer, id: &VersionId) -> TakePayload {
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

/// Returns the hash of no particular take request.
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
