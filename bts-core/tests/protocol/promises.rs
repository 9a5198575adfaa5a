//! Tests of when a promise is valid (R-5.1c).

use bts_core::codec;
use bts_core::consensus::certificate::{QuorumCertificate, Statement, VoteKind};
use bts_core::consensus::promise::{PromiseFault, PromisePayload, ValidPromise};
use bts_core::content::TakePayload;
use bts_core::crypto::sign::Kind;
use bts_core::ids::{Ballot, PublicKey, TakeHash, VersionId};
use bts_core::invalid::{InvalidMessage, Malformed};
use bts_core::verified::Verified;
use bts_test_signing::{Keys, statement};

use crate::support::{id_in, keys_of, signed, some_hash, take_payload};

const WRITER: PublicKey = PublicKey([7; 32]);

/// A cluster, a take request of the instance that all promises here are about, and some take requests of other instances.
struct Fixture {
    cluster: Keys,
    take: Verified<TakePayload>,
    strangers: Vec<Verified<TakePayload>>,
}

impl Fixture {
    fn new() -> Self {
        let cluster = Keys::of_four();
        let client = cluster.client(40);
        let take = |id: &VersionId| {
            let bytes = signed(&client, Kind::Take, &take_payload(&client, id));
            cluster.verifier.take(bytes).unwrap()
        };
        let others = [id_in("other", WRITER, 1), id_in("jobs", WRITER, 2)];
        let strangers: Vec<_> = others.iter().map(&take).collect();
        Self {
            take: take(&entry()),
            strangers,
            cluster,
        }
    }

    /// Returns a valid promise for ballot 3.
    fn promise(&self) -> PromisePayload {
        let said = statement(&entry(), 2, some_hash(9));
        PromisePayload {
            id: entry(),
            ballot: Ballot(3),
            first: Some(self.take.hash()),
            prepared: Some(self.prepared(VoteKind::Prepare, &said)),
            takes: vec![self.take.hash()],
        }
    }

    fn prepared(&self, kind: VoteKind, said: &Statement) -> QuorumCertificate {
        self.cluster.certificate(kind, said, 0..3)
    }

    fn refusal(&self, promise: &PromisePayload) -> Option<InvalidMessage> {
        let bytes = self.cluster.promise(0, promise);
        self.cluster.verifier.signed_promise(bytes).err()
    }

    fn fault(&self, promise: &PromisePayload) -> Option<PromiseFault> {
        let verifier = &self.cluster.verifier;
        let bytes = self.cluster.promise(0, promise);
        let promise = verifier.signed_promise(bytes).unwrap();
        let takes = self.strangers.iter().chain([&self.take]);
        let known = |hash: &TakeHash| takes.clone().find(|take| take.hash() == *hash).cloned();
        ValidPromise::new(verifier, promise, known, |_| true).err()
    }
}

fn entry() -> VersionId {
    id_in("jobs", WRITER, 1)
}

#[test]
fn promise_of_another_signer_is_refused() {
    let fixture = Fixture::new();
    let payload = codec::encode(&fixture.promise());
    let verifier = &fixture.cluster.verifier;
    let by_replica = fixture.cluster.replicas[2].sign(Kind::Promise, payload.clone());
    let signed = verifier.signed_promise(by_replica.clone()).unwrap();
    assert_eq!(signed.replica.0, 2);

    let client = fixture.cluster.client(40);
    let stranger = Some(InvalidMessage::NotAReplica(client.public()));
    let by_client = client.sign(Kind::Promise, payload.clone());
    assert_eq!(verifier.signed_promise(by_client).err(), stranger);
    let mut claimed = by_replica;
    claimed.signer = fixture.cluster.key(1);
    let bad = InvalidMessage::BadSignature(fixture.cluster.key(1));
    assert_eq!(verifier.signed_promise(claimed).err(), Some(bad));
    let as_vote = fixture.cluster.replicas[2].sign(Kind::Commit, payload.clone());
    let bad = InvalidMessage::BadSignature(fixture.cluster.key(2));
    assert_eq!(verifier.signed_promise(as_vote).err(), Some(bad.clone()));
    let elsewhere = keys_of(4, 1, 2, [9; 32]);
    let elsewhere = elsewhere.replicas[2].sign(Kind::Promise, payload);
    assert_eq!(verifier.signed_promise(elsewhere).err(), Some(bad));
}

#[test]
fn promise_ill_formed_is_refused() {
    let fixture = Fixture::new();
    let good = fixture.promise();
    assert_eq!(fixture.refusal(&good), None);
    let ballot = PromisePayload {
        ballot: Ballot::ZERO,
        ..good.clone()
    };
    assert_eq!(
        fixture.refusal(&ballot),
        Some(InvalidMessage::Malformed(Malformed::BadPromise))
    );
    let takes = PromisePayload {
        takes: vec![some_hash(1); 3],
        ..good
    };
    assert!(matches!(
        fixture.refusal(&takes),
        Some(InvalidMessage::Undecodable(_))
    ));
}

#[test]
fn promise_e9_prepared_certificate_is_of_a_lower_ballot_of_this_instance() {
    let fixture = Fixture::new();
    let with = |kind, said: &Statement| {
        let prepared = Some(fixture.prepared(kind, said));
        fixture.fault(&PromisePayload {
            prepared,
            ..fixture.promise()
        })
    };
    let take = some_hash(9);
    assert_eq!(fixture.fault(&fixture.promise()), None);
    assert_eq!(with(VoteKind::First, &statement(&entry(), 0, take)), None);
    let wrong = Some(PromiseFault::BadCertificate(InvalidMessage::WrongInstance));
    let prepare = VoteKind::Prepare;
    assert_eq!(
        with(prepare, &statement(&entry(), 3, take)),
        wrong,
        "of its own ballot"
    );
    assert_eq!(
        with(prepare, &statement(&entry(), 4, take)),
        wrong,
        "of a higher one"
    );
    let other = id_in("other", WRITER, 1);
    assert_eq!(
        with(prepare, &statement(&other, 2, take)),
        wrong,
        "of another space"
    );
    let commits = with(VoteKind::Commit, &statement(&entry(), 2, take));
    assert_eq!(
        commits,
        Some(PromiseFault::BadCertificate(InvalidMessage::NotPrepared))
    );

    let mut few = fixture.promise();
    few.prepared.as_mut().unwrap().votes.pop();
    let fault = PromiseFault::BadCertificate(InvalidMessage::TooFewVotes(2));
    assert_eq!(fixture.fault(&few), Some(fault));
    let mut forged = fixture.promise();
    forged.prepared.as_mut().unwrap().votes[1].1.of_root[0] ^= 1;
    let fault = PromiseFault::BadCertificate(InvalidMessage::BadSignature(fixture.cluster.key(1)));
    assert_eq!(fixture.fault(&forged), Some(fault));
}

#[test]
fn promise_e9_first_vote_needs_its_take() {
    let fixture = Fixture::new();
    let first = Some(some_hash(1));
    let unknown = PromisePayload {
        first,
        ..fixture.promise()
    };
    assert_eq!(
        fixture.fault(&unknown),
        Some(PromiseFault::FirstUnknown(some_hash(1)))
    );
    for stranger in &fixture.strangers {
        let first = Some(stranger.hash());
        let promise = PromisePayload {
            first,
            ..fixture.promise()
        };
        let fault = PromiseFault::FirstUnknown(stranger.hash());
        assert_eq!(
            fixture.fault(&promise),
            Some(fault),
            "a Take of another instance"
        );
    }
}

#[test]
fn promise_e9_other_invalid_takes_are_ignored() {
    let fixture = Fixture::new();
    let naming = |takes| PromisePayload {
        first: None,
        takes,
        ..fixture.promise()
    };
    assert_eq!(
        fixture.fault(&naming(vec![some_hash(1), fixture.take.hash()])),
        None
    );
    let none = Some(PromiseFault::NoAllowedValue);
    assert_eq!(fixture.fault(&naming(vec![])), none);
    assert_eq!(fixture.fault(&naming(vec![some_hash(1)])), none);
    for stranger in &fixture.strangers {
        assert_eq!(fixture.fault(&naming(vec![stranger.hash()])), none);
    }
}
