//! Payloads and helpers that several tests share.

use bts_core::codec;
use bts_core::content::{EntryPayload, NewTuple, TakeRequest};
use bts_core::crypto::sign::{Kind, SignedBytes, Signer};
use bts_core::hash::Digest;
use bts_core::ids::{
    ClusterId, ContentHash, PublicKey, Seq, Session, SpaceName, TakeHash, TakeNumber, VersionId,
};
use bts_core::invalid::InvalidMessage;
use bts_core::tuple::Tuple;
use bts_core::verified::Verified;
use bts_test_signing::{Keys, open_policy};
use proptest::strategy::Strategy;
use proptest::test_runner::{Config, RngSeed, TestCaseResult, TestRunner};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The client that wrote [`entry_id`].
pub(crate) const WRITER: PublicKey = PublicKey([7; 32]);

/// Creates the keys of `n` replicas for this configuration of this cluster.
pub(crate) fn keys_of(n: u8, faults: usize, number: u64, cluster: [u8; 32]) -> Keys {
    Keys::of(
        0..n,
        faults,
        ClusterId(cluster),
        number,
        open_policy(),
        None,
    )
}

/// Creates the keys of the replicas of [`Keys::of_four`] for a configuration with another genesis.
pub(crate) fn keys_after_a_checkpoint() -> Keys {
    let root = Some(Digest([1; 32]));
    Keys::of(0..4, 1, ClusterId([9; 32]), 1, open_policy(), root)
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

pub(crate) fn signed(signer: &Signer, kind: Kind, payload: &impl Serialize) -> SignedBytes {
    signer.sign(kind, codec::encode(payload))
}

/// Signs and verifies an entry.
pub(crate) fn verify_entry(
    cluster: &Keys,
    writer: &Signer,
    entry: &EntryPayload,
) -> Result<Verified<EntryPayload>, InvalidMessage> {
    cluster.verifier.entry(signed(writer, Kind::Entry, entry))
}

/// Signs and verifies a take request.
pub(crate) fn verify_take(
    cluster: &Keys,
    client: &Signer,
    take: &TakeRequest,
) -> Result<Verified<TakeRequest>, InvalidMessage> {
    cluster.verifier.take(signed(client, Kind::Take, take))
}

/// Returns the swap of an entry by the client with this seed.
pub(crate) fn swap_by(cluster: &Keys, seed: u8, id: &VersionId) -> Verified<TakeRequest> {
    let client = cluster.client(seed);
    verify_take(cluster, &client, &take_payload(&client, id)).unwrap()
}

/// Signs and verifies an entry with this tuple.
pub(crate) fn out(cluster: &Keys, new: NewTuple) -> Result<Verified<EntryPayload>, InvalidMessage> {
    let writer = cluster.client(40);
    let entry = EntryPayload {
        id: id_in("jobs", writer.public(), 1),
        tuple: new.tuple,
        attributes: new.attributes,
    };
    verify_entry(cluster, &writer, &entry)
}

/// Returns why replicas refuse a swap that writes this tuple.
pub(crate) fn swap_refusal(
    cluster: &Keys,
    id: &VersionId,
    new: NewTuple,
) -> Option<InvalidMessage> {
    let client = cluster.client(41);
    let take = edited(&take_payload(&client, id), |payload| {
        payload.replacement = Some(new)
    });
    verify_take(cluster, &client, &take).err()
}

/// Returns why replicas refuse a tuple. They give the same reason for an `out` and for a swap.
pub(crate) fn refusal(new: NewTuple) -> Option<InvalidMessage> {
    let cluster = Keys::of_four();
    let refusal = out(&cluster, new.clone()).err();
    assert_eq!(swap_refusal(&cluster, &entry_id(), new), refusal);
    refusal
}

/// Asserts that a message is valid, and that it is not with any bit flipped. Returns how many of
/// these copies can be decoded.
pub(crate) fn assert_flips_are_refused<T: Serialize + DeserializeOwned>(
    message: &T,
    is_valid: impl Fn(T) -> bool,
) -> usize {
    let bytes = codec::encode(message);
    assert!(is_valid(codec::decode_client(&bytes).unwrap()));
    let mut decoded = 0;
    for bit in 0..8 * bytes.len() {
        let flipped = edited(&bytes, |bytes| bytes[bit / 8] ^= 1 << (bit % 8));
        if let Ok(message) = codec::decode_client(&flipped) {
            decoded += 1;
            assert!(!is_valid(message), "bit {bit}");
        }
    }
    decoded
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
