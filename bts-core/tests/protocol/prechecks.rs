//! A precheck stands only for the bytes that it has verified, and only in its configuration
//!

use std::sync::Arc;

use bts_core::consensus::certificate::{VoteBatch, VoteKind};
use bts_core::crypto::sign::{Kind, SignedBytes};
use bts_core::ids::ReplicaId;
use bts_core::precheck::{Prechecked, Prechecks, SignedPart};
use bts_core::verified::Verifier;
use bts_test_signing::{Keys, statement};

use crate::support::{entry_id, entry_payload, id_in, signed, some_hash, take_payload};

const VOTER: ReplicaId = ReplicaId(1);

/// Returns a verifier with an empty cache.
fn fresh(keys: &Keys) -> Verifier {
    Verifier::new(Arc::clone(&keys.configuration))
}

fn after(keys: &Keys, part: SignedPart<'_>) -> Prechecks {
    let mut prechecks = Prechecks::default();
    prechecks.set(Prechecked::new(&fresh(keys), part).expect("it is valid"));
    prechecks
}

fn votes(keys: &Keys) -> VoteBatch {
    let vote = |number| {
        (
            VoteKind::First,
            statement(&entry_id(), 0, some_hash(number)),
        )
    };
    VoteBatch::sign(&keys.replicas[1], VOTER, 0, vec![vote(1), vote(2)]).0
}

#[test]
fn precheck_of_votes_covers_only_the_same_batch() {
    let keys = Keys::of_four();
    let batch = votes(&keys);
    let (prechecks, verifier) = (
        || after(&keys, SignedPart::Votes(VOTER, &batch)),
        fresh(&keys),
    );
    let expected = keys.verifier.votes(VOTER, batch.clone());
    assert_eq!(prechecks().votes(&verifier, VOTER, batch.clone()), expected);
    assert_eq!(verifier.checks(), 0);

    assert!(
        prechecks()
            .votes(&verifier, ReplicaId(2), batch.clone())
            .is_err()
    );
    let forgeries: [fn(&mut VoteBatch); 4] = [
        |batch| batch.signature[0] ^= 1,
        |batch| batch.votes[1].0 = VoteKind::Commit,
        |batch| batch.votes.swap(0, 1),
        |batch| batch.votes.truncate(1),
    ];
    for forge in forgeries {
        let mut forged = batch.clone();
        forge(&mut forged);
        assert!(prechecks().votes(&verifier, VOTER, forged).is_err());
    }
}

#[test]
fn precheck_of_votes_counts_only_for_the_same_replicas() {
    let (old, new) = (Keys::of_four(), Keys::new(0..5, 1));
    let batch = votes(&old);
    let mut prechecks = after(&old, SignedPart::Votes(VOTER, &batch));
    assert!(prechecks.votes(&new.verifier, VOTER, batch).is_err());
}

#[test]
fn precheck_of_a_request_covers_only_the_same_bytes_and_kind() {
    let keys = Keys::of_four();
    let client = keys.client(20);
    let entry = signed(&client, Kind::Entry, &entry_payload(&client, 1));
    let take = take_payload(&client, &id_in("a", client.public(), 1));
    let take = signed(&client, Kind::Take, &take);
    let forged = |genuine: &SignedBytes| {
        let mut forged = genuine.clone();
        forged.signature.of_root[0] ^= 1;
        forged
    };
    let after_entry = || after(&keys, SignedPart::Entry(&entry));
    let after_take = || after(&keys, SignedPart::Take(&take));
    let verifier = fresh(&keys);

    assert!(after_entry().entry(&verifier, entry.clone()).is_ok());
    assert!(after_take().take(&verifier, take.clone()).is_ok());
    assert_eq!(verifier.checks(), 0);
    assert!(after_entry().entry(&verifier, forged(&entry)).is_err());
    assert!(after_take().take(&verifier, forged(&take)).is_err());
    assert!(after_entry().take(&verifier, entry.clone()).is_err());
    assert!(after_take().entry(&verifier, take.clone()).is_err());
}
