//! Tests of evidence against faulty replicas.

use bts_core::consensus::certificate::{Statement, VoteKind};
use bts_core::crypto::sign::Kind;
use bts_core::evidence::{Evidence, InvalidEvidence};
use bts_core::ids::ClusterId;
use bts_test_signing::statement;

use crate::support::World;

/// Lets replica 3 send one commit vote to replica 0, and another to its peers. Returns the evidence
/// that replica 0 reports.
fn equivocation() -> (World, Evidence, Statement) {
    let (mut world, client, target) = World::with_entry(&[0]);
    let false_vote = world.votes(&[3], 0, VoteKind::Commit, 1, &client.take(&target, 1));
    assert_eq!(world.report(&client, 0).evidence, []);
    world.decide_take(&[0], &client.take(&target, 2));
    let [evidence] = world
        .report(&client, 0)
        .evidence
        .try_into()
        .expect("one piece of evidence");
    (world, evidence, false_vote)
}

fn cluster(world: &World) -> ClusterId {
    world.keys.configuration.signing_context().cluster
}

#[test]
fn evidence_r89_decision_exposes_a_replica_that_sent_different_votes() {
    let (world, evidence, false_vote) = equivocation();
    let proven = evidence.verify(cluster(&world)).expect("it is valid");
    assert_eq!(
        (proven.signer, proven.id),
        (world.keys.key(3), false_vote.id)
    );
}

#[test]
fn evidence_r89_votes_of_a_correct_replica_prove_nothing() {
    let (world, valid, false_vote) = equivocation();
    let signed = |voter, kind, stmt: &Statement| {
        let certificate = world.keys.certificate(kind, stmt, [voter]);
        let mut signed = valid.statements[0].clone();
        signed.signer = world.keys.key(voter);
        (signed.payload, signed.signature) = (certificate.payload, certificate.votes[0].1.clone());
        signed
    };
    let verify = |other| {
        let statements = [valid.statements[0].clone(), other];
        Evidence {
            statements,
            ..valid.clone()
        }
        .verify(cluster(&world))
        .err()
    };
    let other_vote = Statement::from_payload(&valid.statements[1].payload).expect("a vote");
    let (later, elsewhere) = (
        statement(&other_vote.id, 2, other_vote.hash),
        statement(&other_vote.id.next(), 1, other_vote.hash),
    );
    assert_eq!(verify(signed(3, VoteKind::Commit, &other_vote)), None);
    for harmless in [&false_vote, &later, &elsewhere] {
        let refusal = verify(signed(3, VoteKind::Commit, harmless));
        assert_eq!(refusal, Some(InvalidEvidence::NoConflict));
    }
    let refusal = verify(signed(2, VoteKind::Commit, &other_vote));
    assert_eq!(refusal, Some(InvalidEvidence::DifferentSigners));
    let refusal = verify(signed(3, VoteKind::Prepare, &other_vote));
    assert_eq!(refusal, Some(InvalidEvidence::BadSignature));
    let relabeled = Evidence {
        kind: Kind::First,
        ..valid.clone()
    };
    assert_eq!(
        relabeled.verify(cluster(&world)),
        Err(InvalidEvidence::BadSignature)
    );
    assert_eq!(
        valid.verify(ClusterId([1; 32])),
        Err(InvalidEvidence::BadSignature)
    );
}

#[test]
fn evidence_r89_generation_of_a_vote_does_not_matter() {
    let (world, valid, _) = equivocation();
    for (original, refusal) in valid
        .statements
        .iter()
        .zip([Some(InvalidEvidence::NoConflict), None])
    {
        let said = Statement::from_payload(&original.payload).expect("a vote");
        let mut evidence = valid.clone();
        evidence.statements[1] = world.keys.replicas[3].sign(Kind::Commit, said.to_payload(1));
        assert_eq!(evidence.verify(cluster(&world)).err(), refusal);
    }
}
