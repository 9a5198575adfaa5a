//! Payloads and helpers that several tests share.

use bts_core::codec;
use bts_core::configuration::Policy;
use bts_core::content::{EntryPayload, NewTuple, TakeRequest};
use bts_core::crypto::sign::{Kind, SignedBytes, Signer};
use bts_core::hash::Digest;
use bts_core::ids::{
    ClusterId, ContentHash, PublicKey, Seq, Session, SpaceName, TakeHash, TakeNumber, VersionId,
};
use bts_core::tuple::Tuple;
use bts_core::verified::Verified;
use bts_test_signing::Keys;
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngSeed, TestCaseResult, TestRunner};

/// The client that wrote [`entry_id`].
pub(crate) const WRITER: PublicKey = PublicKey([7; 32]);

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

/// Returns the id of the entry that votes and promises are about.
pub(crate) fn entry_id() -> VersionId {
    id_in("jobs", WRITER, 1)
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

pub(crate) fn take_payload(client: &Signer, id: &VersionId) -> TakeRequest {
    TakeRequest {
        client: client.public(),
        session: Session(5),
        number: TakeNumber(1),
        generation: 0,
        id: id.clone(),
        content: ContentHash(Digest([4; 32])),
        replacement: Some(NewTuple::from(Tuple(vec!["done".into()]))),
    }
}

pub(crate) fn signed(signer: &Signer, kind: Kind, payload: &impl serde::Serialize) -> SignedBytes {
    signer.sign(kind, codec::encode(payload))
}

/// Signs and verifies a take request.
pub(crate) fn verified_take(
    cluster: &Keys,
    client: &Signer,
    take: &TakeRequest,
) -> Verified<TakeRequest> {
    let take = signed(client, Kind::Take, take);
    cluster.verifier.take(take).unwrap()
}

/// Returns copies of these bytes, each with another bit flipped, and the number of that bit.
pub(crate) fn bit_flips(bytes: &[u8]) -> impl Iterator<Item = (usize, Vec<u8>)> {
    (0..8 * bytes.len()).map(|bit| {
        let mut flipped = bytes.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        (bit, flipped)
    })
}

/// Returns a copy of a value, after `edit` has changed it.
pub(crate) fn edited<T: Clone>(value: &T, edit: impl FnOnce(&mut T)) -> T {
    let mut copy = value.clone();
    edit(&mut copy);
    copy
}

/// Returns the hash of no particular take request.
pub(crate) fn some_hash(seed: u8) -> TakeHash {
    TakeHash(Digest([seed; 32]))
}

/// Runs a property test that draws the same cases in every run.
pub(crate) fn check_property<S: Strategy>(
    cases: u32,
    seed: u64,
    strategy: &S,
    test: impl Fn(S::Value) -> TestCaseResult,
) {
    let config = Config {
        cases,
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(seed),
        ..Config::default()
    };
    TestRunner::new(config).run(strategy, test).unwrap();
}
