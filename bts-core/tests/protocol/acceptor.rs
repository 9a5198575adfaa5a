//! Tests of what an acceptor refuses. The model check in `tests/src/model/instance` would
//! not notice if some of these refusals were missing.

use bts_core::consensus::acceptor::{Acceptor, Refusal};
use bts_core::ids::Ballot;
use bts_test_signing::Keys;

use crate::signed_statements::Statements;

#[test]
fn acceptor_a11_first_vote_once_and_in_ballot_0_only() {
    let signed = Statements::new(Keys::of_four(), &[true, true]);
    let (a, b) = (signed.hash(0), signed.hash(1));
    let mut acceptor = Acceptor::default();
    assert!(!acceptor.has_deciding_vote());
    acceptor.first_vote(a);
    assert_eq!(acceptor.may_first_vote(a), Ok(()), "repeating it");
    assert_eq!(acceptor.may_first_vote(b), Err(Refusal::VotedOtherwise));
    acceptor.enter(Ballot(2));
    assert_eq!(acceptor.may_first_vote(a), Ok(()), "still repeating it");
    assert_eq!(
        acceptor.may_first_vote(b),
        Err(Refusal::Promised(Ballot(2)))
    );
    let mut late = Acceptor::default();
    late.enter(Ballot(1));
    assert_eq!(late.may_first_vote(a), Err(Refusal::Promised(Ballot(1))));
}

#[test]
fn acceptor_a10_prepare_vote_once_per_ballot_and_never_below_the_promise() {
    let signed = Statements::new(Keys::of_four(), &[true, true]);
    let (take, other) = (signed.hash(0), signed.hash(1));
    let mut acceptor = Acceptor::default();
    assert!(
        acceptor.may_prepare(Ballot::ZERO, take).is_err(),
        "ballot 0 has no proposer"
    );
    acceptor.enter(Ballot(2));
    let promised = Err(Refusal::Promised(Ballot(2)));
    assert_eq!(acceptor.may_prepare(Ballot(1), take), promised);
    acceptor.prepare_vote(Ballot(2), take);
    assert_eq!(
        acceptor.may_prepare(Ballot(2), take),
        Ok(()),
        "repeating it"
    );
    assert_eq!(
        acceptor.may_prepare(Ballot(2), other),
        Err(Refusal::VotedOtherwise)
    );
    assert_eq!(acceptor.may_prepare(Ballot(3), other), Ok(()));
}

#[test]
fn acceptor_a11_prepared_certificate_is_replaced_by_higher_ballots_only() {
    let signed = Statements::new(Keys::of_four(), &[true]);
    let mut acceptor = Acceptor::default();
    acceptor.commit_vote(signed.prepared(0, 0));
    assert_eq!(acceptor.may_commit(Ballot(0)), Ok(()));
    acceptor.enter(Ballot(2));
    for lower in [0, 1] {
        let promised = Err(Refusal::Promised(Ballot(2)));
        assert_eq!(acceptor.may_commit(Ballot(lower)), promised);
    }
    acceptor.commit_vote(signed.prepared(2, 0));
    acceptor.commit_vote(signed.prepared(2, 0));
    assert_eq!(acceptor.prepared(), Some(&signed.prepared(2, 0)));
    assert_eq!(acceptor.promised(), Ballot(2));
}

#[test]
#[should_panic(expected = "not above")]
fn acceptor_promise_never_falls() {
    let mut acceptor = Acceptor::default();
    acceptor.enter(Ballot(2));
    acceptor.enter(Ballot(1));
}

#[test]
#[should_panic(expected = "the acceptor must enter a ballot before its commit vote")]
fn acceptor_e3_joins_a_ballot_by_entering_it() {
    let signed = Statements::new(Keys::of_four(), &[true]);
    Acceptor::default().commit_vote(signed.prepared(1, 0));
}

#[test]
#[should_panic(expected = "two prepared certificates of one ballot")]
fn acceptor_stops_when_more_than_f_replicas_are_faulty() {
    let signed = Statements::new(Keys::of_four(), &[true, true]);
    let mut acceptor = Acceptor::default();
    acceptor.commit_vote(signed.prepared(0, 0));
    acceptor.commit_vote(signed.prepared(0, 1));
}
