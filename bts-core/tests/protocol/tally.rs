//! Tests of counting votes: one per replica and kind, quorums for prepared certificates and
//! decisions, and evidence only against faulty replicas.

use bts_core::consensus::certificate::{CertificateKind, SignedVote, Statement, VoteKind};
use bts_core::consensus::tally::Votes;
use bts_core::ids::{Ballot, ReplicaId};
use bts_test_signing::{Keys, statement};

use crate::support::{entry_id, some_hash};

fn statement_for(ballot: u32, hash: u8) -> Statement {
    statement(&entry_id(), ballot, some_hash(hash))
}

fn count(
    votes: &mut Votes,
    cluster: &Keys,
    replica: u16,
    kind: VoteKind,
    stmt: &Statement,
) -> Option<[SignedVote; 2]> {
    let vote = cluster.verifier.vote(cluster.vote(replica, kind, stmt));
    votes.count(vote.expect("a valid vote"))
}

/// Returns votes of these replicas, all of one kind for one statement.
fn votes_of(cluster: &Keys, replicas: &[u16], kind: VoteKind, stmt: &Statement) -> Votes {
    let mut votes = Votes::default();
    for replica in replicas {
        assert_eq!(count(&mut votes, cluster, *replica, kind, stmt), None);
    }
    votes
}

#[test]
fn tally_counts_each_replica_once() {
    let cluster = Keys::of_four();
    let (a, b) = (statement_for(0, 1), statement_for(0, 2));
    let mut votes = votes_of(&cluster, &[0, 0, 1], VoteKind::First, &a);
    assert_eq!(votes.leading(), (2, false));
    let evidence = count(&mut votes, &cluster, 1, VoteKind::First, &b);
    let [one, other] = evidence.expect("two votes of one ballot are evidence");
    let says = |vote| cluster.verifier.vote(vote).unwrap().statement().clone();
    assert_eq!((says(one), says(other)), (a, b.clone()));
    assert_eq!(votes.leading(), (2, false), "the earlier vote counts");
    assert_eq!(count(&mut votes, &cluster, 2, VoteKind::First, &b), None);
    assert_eq!(votes.leading(), (2, true));
    assert!(votes.has_voted(ReplicaId(2)) && !votes.has_voted(ReplicaId(3)));
}

/// `F` first votes decide and `q` commit votes decide. In a cluster of four, these are 4 and 3.
#[test]
fn tally_makes_valid_decisions() {
    let cluster = Keys::of_four();
    let size = cluster.configuration.size();
    for (kind, ballot, enough) in [
        (VoteKind::First, 0, size.fast_quorum()),
        (VoteKind::Commit, 0, size.quorum()),
        (VoteKind::Commit, 4, size.quorum()),
    ] {
        let voters: Vec<_> = (0..enough as u16).collect();
        let votes = votes_of(&cluster, &voters, kind, &statement_for(ballot, 1));
        let decision = votes.decision(size).expect("enough votes");
        let certificate = decision.certificate().clone();
        assert!(cluster.verifier.decision_certificate(certificate).is_ok());
        let votes = votes_of(&cluster, &voters[1..], kind, &statement_for(ballot, 1));
        assert_eq!(votes.decision(size), None, "{kind:?} of one replica less");
    }
}

/// `q` first votes or `q` prepare votes of one ballot make a prepared certificate. Prepare votes
/// are for a higher ballot, so their certificate replaces the other.
#[test]
fn tally_makes_the_highest_prepared_certificate() {
    let cluster = Keys::of_four();
    let size = cluster.configuration.size();
    let mut votes = votes_of(&cluster, &[0, 1, 3], VoteKind::First, &statement_for(0, 1));
    let prepared = votes.prepared(size).expect("q first votes");
    assert_eq!(prepared.statement(), &statement_for(0, 1));
    assert_eq!(prepared.meaning(), CertificateKind::Prepared);
    for replica in [1, 2, 3] {
        assert_eq!(
            votes
                .prepared(size)
                .map(|prepared| prepared.statement().ballot),
            Some(Ballot(0))
        );
        count(
            &mut votes,
            &cluster,
            replica,
            VoteKind::Prepare,
            &statement_for(2, 2),
        );
    }
    let prepared = votes.prepared(size).expect("q prepare votes");
    assert_eq!(prepared.statement(), &statement_for(2, 2));
    assert_eq!(votes.decision(size), None);
}

/// Correct replicas vote for different take requests in different ballots. Only the vote of the
/// highest ballot counts.
#[test]
fn tally_votes_in_different_ballots_are_no_equivocation() {
    let cluster = Keys::of_four();
    let size = cluster.configuration.size();
    for kind in [VoteKind::Prepare, VoteKind::Commit] {
        let mut votes = votes_of(&cluster, &[0, 1], kind, &statement_for(1, 1));
        assert_eq!(
            count(&mut votes, &cluster, 0, kind, &statement_for(2, 2)),
            None
        );
        assert_eq!(
            count(&mut votes, &cluster, 2, kind, &statement_for(1, 1)),
            None
        );
        assert_eq!((votes.prepared(size), votes.decision(size)), (None, None));
    }
}

/// Votes of different kinds are counted apart, also if they are for one take request in one ballot.
#[test]
fn tally_votes_of_other_kinds_do_not_count() {
    let cluster = Keys::of_four();
    let size = cluster.configuration.size();
    let mut votes = votes_of(&cluster, &[0, 1], VoteKind::Prepare, &statement_for(1, 1));
    count(
        &mut votes,
        &cluster,
        2,
        VoteKind::Commit,
        &statement_for(1, 1),
    );
    assert_eq!((votes.prepared(size), votes.decision(size)), (None, None));
}

#[test]
fn tally_r916_votes_of_two_generations_do_not_compete() {
    let cluster = Keys::of_four();
    let said = statement_for(0, 1);
    let mut votes = votes_of(&cluster, &[0, 1], VoteKind::First, &said);
    count(&mut votes, &cluster.at(1), 2, VoteKind::First, &said);
    assert_eq!(votes.leading(), (3, false));
    assert!(!votes.has_prepared(cluster.configuration.size()));
}
