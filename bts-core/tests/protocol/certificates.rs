//! Every change to a valid certificate or decision is refused, and for the right reason.

use bts_core::consensus::certificate::{CertificateKind, QuorumCertificate, VoteKind};
use bts_core::content::{DecidedTake, Decision};
use bts_core::ids::{ReplicaId, VersionId};
use bts_core::invalid::InvalidMessage;
use bts_test_signing::{Keys, statement};

use crate::support::{
    WRITER, assert_flips_are_refused, entry_id, id_in, some_hash, swap_by, take_payload,
    verify_take,
};
use crate::votes::{altered, statements};

#[test]
fn certificate_needs_q_distinct_replicas() {
    let cluster = Keys::of_four();
    for (kind, stmt) in statements() {
        let refusal = |voters: &[u16]| {
            let certificate = cluster.certificate(kind, &stmt, voters.iter().copied());
            cluster.verifier.certificate(certificate).map(drop)
        };
        assert_eq!(refusal(&[0, 1, 2]), Ok(()));
        assert_eq!(refusal(&[3, 1, 0]), Ok(()), "in any order");
        assert_eq!(refusal(&[]), Err(InvalidMessage::TooFewVotes(0)));
        assert_eq!(refusal(&[0, 1]), Err(InvalidMessage::TooFewVotes(2)));
        let twice = |replica| Err(InvalidMessage::VoterTwice(ReplicaId(replica)));
        assert_eq!(refusal(&[0, 1, 1]), twice(1));
        assert_eq!(refusal(&[0, 1, 2, 3, 0]), twice(0));
    }
}

#[test]
fn certificate_with_one_invalid_vote_is_refused() {
    let cluster = Keys::of_four();
    for (kind, stmt) in statements() {
        let good = cluster.certificate(kind, &stmt, 0..4);
        for index in 0..4_u16 {
            let at = usize::from(index);
            let bad = Err(InvalidMessage::BadSignature(cluster.key(index)));
            let check = |certificate| cluster.verifier.certificate(certificate);

            let mut swapped = good.clone();
            swapped.votes[at].1 = good.votes[(at + 1) % 4].1.clone();
            assert_eq!(check(swapped), bad, "the signature of another replica");
            let mut flipped = good.clone();
            flipped.votes[at].1.of_root[5] ^= 1;
            assert_eq!(check(flipped), bad, "an altered signature");
            let mut foreign = good.clone();
            foreign.votes[at].0 = ReplicaId(99);
            assert_eq!(
                check(foreign),
                Err(InvalidMessage::NoSuchReplica(ReplicaId(99)))
            );
        }
        for other in altered(&stmt) {
            let payload = other.to_payload(0);
            let replayed = QuorumCertificate {
                payload,
                ..good.clone()
            };
            assert_eq!(
                cluster.verifier.certificate(replayed),
                Err(InvalidMessage::BadSignature(cluster.key(0))),
                "votes for {stmt} as votes for {other}"
            );
        }
    }
}

/// Checks which votes decide and which are a prepared certificate, for n = 4 and n = 6.
#[test]
fn certificate_kind_and_size_determine_whether_it_decides() {
    let four = Keys::of_four();
    let six = Keys::new(0..6, 1);
    let decides = |cluster: &Keys, kind, voters| {
        let ballot = u32::from(kind == VoteKind::Prepare);
        let stmt = statement(&entry_id(), ballot, some_hash(1));
        let certificate = cluster.certificate(kind, &stmt, 0..voters);
        let valid = cluster.verifier.certificate(certificate.clone()).unwrap();
        let decision = cluster.verifier.decision_certificate(certificate.clone());
        let prepared = cluster
            .verifier
            .prepared_certificate(certificate, &entry_id());
        assert_eq!(prepared.is_ok(), kind != VoteKind::Commit);
        match valid.meaning() {
            CertificateKind::Decision => assert!(decision.is_ok()),
            CertificateKind::Prepared => assert_eq!(decision, Err(InvalidMessage::NotADecision)),
        }
        valid.meaning() == CertificateKind::Decision
    };
    assert!(!decides(&four, VoteKind::First, 3), "F - 1");
    assert!(decides(&four, VoteKind::First, 4));
    assert!(!decides(&six, VoteKind::First, 4), "F - 1");
    assert!(decides(&six, VoteKind::First, 5));
    for cluster in [&four, &six] {
        let n = cluster.replicas.len() as u16;
        let q = cluster.configuration.size().quorum();
        for voters in q as u16..=n {
            assert!(!decides(cluster, VoteKind::Prepare, voters));
            assert!(decides(cluster, VoteKind::Commit, voters));
        }
    }
}

#[test]
fn prepared_certificate_e1_for_another_instance_or_of_commit_votes_is_refused() {
    let cluster = Keys::of_four();
    let stmt = statement(&entry_id(), 2, some_hash(1));
    let prepared = |kind, id: &VersionId| {
        let certificate = cluster.certificate(kind, &stmt, 0..3);
        cluster
            .verifier
            .prepared_certificate(certificate, id)
            .map(drop)
    };
    assert_eq!(prepared(VoteKind::Prepare, &entry_id()), Ok(()));
    assert_eq!(
        prepared(VoteKind::Commit, &entry_id()),
        Err(InvalidMessage::NotPrepared)
    );
    let wrong = Err(InvalidMessage::WrongInstance);
    // (E1) A writer may use one counter in two spaces.
    for other in [
        id_in("jobs", WRITER, 2),
        id_in("other", WRITER, 1),
        entry_id().next(),
    ] {
        assert_eq!(prepared(VoteKind::Prepare, &other), wrong);
    }
}

#[test]
fn decision_with_another_take_is_refused() {
    let cluster = Keys::of_four();
    let take = swap_by(&cluster, 40, &entry_id());
    let (bytes, hash) = (take.signed().clone(), take.hash());
    let decide = |id: &VersionId, hash, take| {
        let stmt = statement(id, 1, hash);
        let certificate = cluster.certificate(VoteKind::Commit, &stmt, 1..4);
        cluster.verifier.decision(Decision { certificate, take })
    };
    let decided = decide(&entry_id(), hash, bytes.clone());
    assert_eq!(decided.map(|decided| decided.hash()), Ok(hash));

    let mismatch = Err(InvalidMessage::TakeMismatch);
    let other = id_in("other", WRITER, 1);
    assert_eq!(decide(&other, hash, bytes.clone()), mismatch);
    assert_eq!(decide(&entry_id(), some_hash(1), bytes.clone()), mismatch);
    let mut forged = bytes;
    forged.signature.of_root[0] ^= 1;
    let bad = Err(InvalidMessage::BadSignature(take.signer()));
    assert_eq!(decide(&entry_id(), hash, forged), bad);
}

/// R-2.3 (A3) Two take requests that differ only in the replacement are different values.
#[test]
fn decision_a3_takes_with_different_replacements_are_different_values() {
    let cluster = Keys::of_four();
    let client = cluster.client(40);
    let mut take = take_payload(&client, &entry_id());
    let one = verify_take(&cluster, &client, &take).unwrap();
    take.replacement = None;
    let two = verify_take(&cluster, &client, &take).unwrap();
    assert_ne!(one.hash(), two.hash());
    let stmt = statement(&entry_id(), 0, one.hash());
    let certificate = cluster.certificate(VoteKind::First, &stmt, 0..4);
    let take = two.signed().clone();
    assert_eq!(
        cluster.verifier.decision(Decision { certificate, take }),
        Err(InvalidMessage::TakeMismatch)
    );
}

/// A `DecidedTake` cannot be made from votes that do not decide.
#[test]
fn decision_from_a_prepared_certificate_is_refused() {
    let cluster = Keys::of_four();
    let take = swap_by(&cluster, 40, &entry_id());
    let stmt = statement(&entry_id(), 0, take.hash());
    for (voters, fits) in [(3, Err(InvalidMessage::NotADecision)), (4, Ok(()))] {
        let certificate = cluster.certificate(VoteKind::First, &stmt, 0..voters);
        let valid = cluster.verifier.certificate(certificate).unwrap();
        assert_eq!(DecidedTake::new(valid, take.clone()).map(drop), fits);
    }
}

#[test]
fn decision_every_flipped_bit_is_refused() {
    let cluster = Keys::of_four();
    let take = swap_by(&cluster, 40, &entry_id());
    let decision = cluster.decision(take.signed(), VoteKind::Commit, 1, 0..3);
    let decoded = assert_flips_are_refused(&decision, |decision| {
        cluster.verifier.decision(decision).is_ok()
    });
    assert!(decoded > 3000, "most flips reach the verifier: {decoded}");
}
