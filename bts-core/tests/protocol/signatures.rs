//! All replicas must agree on which signatures are valid (R-2.5, A12). So the verifier refuses
//! crafted signatures that plain Ed25519 verification accepts, and those that a careless cache
//! would accept.

use std::sync::Arc;

use bts_core::configuration::{Configuration, Policy};
use bts_core::consensus::certificate::{SignedVote, Statement, VoteBatch, VoteKind};
use bts_core::crypto::sign::{BatchSignature, Kind};
use bts_core::ids::{ClusterId, PublicKey, ReplicaId};
use bts_core::invalid::InvalidMessage;
use bts_core::verified::Verifier;
use bts_test_signing::forge::votes_of;
use bts_test_signing::{Keys, public, statement};
use ed25519_dalek::{Signature, SigningKey, Verifier as _, VerifyingKey};
use sha2::{Digest as _, Sha512};

use crate::support::{entry_id, some_hash};

/// The encoding of the neutral element of the curve.
const NEUTRAL: [u8; 32] = {
    let mut bytes = [0; 32];
    bytes[0] = 1;
    bytes
};

fn sample_statement() -> Statement {
    statement(&entry_id(), 0, some_hash(1))
}

/// Returns the bytes that are signed for a batch of one message.
fn root_message(configuration: &Configuration, signer: &PublicKey, payload: &[u8]) -> Vec<u8> {
    let leaf = configuration
        .signing_context()
        .leaf(Kind::First, signer, payload);
    [b"BTS batch root 1".as_slice(), &leaf.0].concat()
}

fn vote_with(signature: [u8; 64], replica: u16) -> SignedVote {
    SignedVote {
        kind: VoteKind::First,
        payload: sample_statement().to_payload(0),
        replica: ReplicaId(replica),
        signature: BatchSignature {
            of_root: signature,
            path: Vec::new(),
        },
    }
}

/// A faulty replica chooses the nonce 0, so that the point R is the neutral element. Then
/// `s = H(R, A, M) a` satisfies the equation, and only strict verification refuses the signature.
#[test]
fn signature_a12_with_a_small_order_point_is_refused() {
    let cluster = Keys::of_four();
    let key = SigningKey::from_bytes(&[3; 32]);
    assert_eq!(public(&key), cluster.key(3));
    let message = root_message(
        &cluster.configuration,
        &cluster.key(3),
        &sample_statement().to_payload(0),
    );
    let hash = Sha512::new()
        .chain_update(NEUTRAL)
        .chain_update(cluster.key(3).0)
        .chain_update(&message)
        .finalize();
    // Computes H a by doubling, because the scalar type has no constructor for 64 bytes.
    let mut power = key.to_scalar();
    let mut product = power - power;
    for bit in 0..512 {
        if hash[bit / 8] >> (bit % 8) & 1 == 1 {
            product += power;
        }
        power += power;
    }
    let mut signature = [0; 64];
    signature[..32].copy_from_slice(&NEUTRAL);
    signature[32..].copy_from_slice(product.as_bytes());

    let plain = key
        .verifying_key()
        .verify(&message, &Signature::from_bytes(&signature));
    assert!(plain.is_ok(), "plain verification accepts it");
    assert_eq!(
        cluster.verifier.vote(vote_with(signature, 3)),
        Err(InvalidMessage::BadSignature(cluster.key(3)))
    );
}

/// With a key of small order, `R = sB` is a signature of any message.
#[test]
fn signature_a12_by_a_small_order_key_is_refused() {
    let mut keys: Vec<_> = (0..3)
        .map(|i| public(&SigningKey::from_bytes(&[i; 32])))
        .collect();
    let weak = PublicKey(NEUTRAL);
    keys.push(weak);
    let configuration =
        Configuration::new(ClusterId([9; 32]), 1, keys, 1, Policy::default()).unwrap();
    let message = root_message(&configuration, &weak, &sample_statement().to_payload(0));
    let any = SigningKey::from_bytes(&[50; 32]);
    let mut signature = [0; 64];
    signature[..32].copy_from_slice(&public(&any).0);
    signature[32..].copy_from_slice(any.to_scalar().as_bytes());

    let key = VerifyingKey::from_bytes(&weak.0).unwrap();
    let plain = key.verify(&message, &Signature::from_bytes(&signature));
    assert!(plain.is_ok(), "plain verification accepts it");
    let verifier = Verifier::new(Arc::new(configuration));
    assert_eq!(
        verifier.vote(vote_with(signature, 3)),
        Err(InvalidMessage::BadSignature(weak))
    );
}

/// Some libraries accept a second signature of the same message, with the group order added to `s`.
#[test]
fn signature_a12_is_not_malleable() {
    const ORDER: [u8; 32] = [
        0xed, 0xd3, 0xf5, 0x5c, 0x1a, 0x63, 0x12, 0x58, 0xd6, 0x9c, 0xf7, 0xa2, 0xde, 0xf9, 0xde,
        0x14, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0x10,
    ];
    let cluster = Keys::of_four();
    let mut signature = cluster
        .vote(0, VoteKind::First, &sample_statement())
        .signature
        .of_root;
    let mut carry = 0;
    for (byte, order) in signature[32..].iter_mut().zip(ORDER) {
        let sum = u16::from(*byte) + u16::from(order) + carry;
        *byte = sum.to_le_bytes()[0];
        carry = sum >> 8;
    }
    assert_eq!(
        cluster.verifier.vote(vote_with(signature, 0)),
        Err(InvalidMessage::BadSignature(cluster.key(0)))
    );
}

/// The verifier caches the Merkle roots of valid votes. It must still refuse such a vote if it
/// comes with another signature. Other replicas would refuse that vote, and blame the replica that
/// relays it.
#[test]
fn signature_a12_is_checked_even_if_the_root_is_known() {
    let cluster = Keys::of_four();
    let vote = cluster.vote(2, VoteKind::First, &sample_statement());
    assert!(cluster.verifier.vote(vote.clone()).is_ok());
    let mut forged = vote;
    forged.signature.of_root = [0; 64];
    let bad = InvalidMessage::BadSignature(cluster.key(2));
    assert_eq!(cluster.verifier.vote(forged.clone()), Err(bad.clone()));

    let mut certificate = cluster.certificate(VoteKind::First, &sample_statement(), 0..4);
    assert!(cluster.verifier.certificate(certificate.clone()).is_ok());
    certificate.votes[2].1 = forged.signature;
    assert_eq!(cluster.verifier.certificate(certificate), Err(bad));
}

#[test]
fn signature_of_a_batch_is_checked_once() {
    let cluster = Keys::of_four();
    let stmt = |number| statement(&entry_id(), 0, some_hash(number));
    let votes = (0..10).map(|number| (VoteKind::First, stmt(number)));
    let (batch, _) = VoteBatch::sign(&cluster.replicas[1], ReplicaId(1), 0, votes.collect());
    for vote in votes_of(&cluster.configuration, ReplicaId(1), &batch) {
        assert!(cluster.verifier.vote(vote.clone()).is_ok());
        assert!(cluster.verifier.vote(vote).is_ok());
    }
    assert_eq!(cluster.verifier.checks(), 1);
}
