//! Compares the choice of values with `reference.rs`, for everything that three promises
//! can contain, and for random promises in larger clusters.

use std::collections::BTreeSet;

use bts_core::consensus::choose::{BadPromises, Choice, choose, values_behind};
use bts_core::consensus::promise::PromiseFault;
use bts_core::content::TakePromise;
use bts_test_signing::Keys;
use proptest::prelude::*;

use crate::reference::permitted;
use crate::signed_statements::{Pick, ReportedVotes, Statements, reported};
use crate::support::{check_property, some_hash};

/// Returns the values that `bts-core` permits after these promises for `ballot`, by replicas 0, 1
/// and so on.
fn permitted_by_core(
    signed: &Statements,
    ballot: u32,
    promises: &[ReportedVotes],
) -> BTreeSet<Pick> {
    let choice = signed.choose(ballot, promises);
    assert!(!choice.permits(some_hash(1)), "nobody named this hash");
    let permits: BTreeSet<_> = signed
        .picks()
        .filter(|pick| choice.permits(signed.hash(*pick)))
        .collect();
    for waits in [true, false] {
        let pick = signed.pick(choice.pick(|_| waits));
        assert!(
            permits.contains(&pick),
            "a proposer picks what acceptors permit"
        );
    }
    permits
}

/// Returns whether these promises are possible with at most `f` faulty replicas: all prepared
/// certificates of one ballot are for one take request.
fn is_possible(promises: &[ReportedVotes]) -> bool {
    let mut certificates: Vec<_> = promises
        .iter()
        .filter_map(|reported| reported.prepared)
        .collect();
    certificates.sort();
    certificates.dedup();
    let ballots: BTreeSet<_> = certificates.iter().map(|(ballot, _)| ballot).collect();
    ballots.len() == certificates.len()
}

/// Returns everything that a promise for ballot 2 can contain, in an instance with two take
/// requests.
fn everything() -> Vec<ReportedVotes> {
    let mut certificates = vec![None];
    for ballot in 0..=1 {
        certificates.extend([0, 1].map(|take| Some((ballot, take))));
    }
    let mut all = Vec::new();
    for first in [None, Some(0), Some(1)] {
        for prepared in &certificates {
            for take in [0, 1] {
                all.push(reported(first, *prepared, &[take]));
            }
        }
    }
    all
}

#[test]
fn choose_r52_exhaustively_for_three_promises() {
    let mut compared = 0;
    let signed = Statements::new(Keys::of_four(), &[true, true]);
    let all = everything();
    for one in &all {
        for two in &all {
            for three in &all {
                let promises = [one.clone(), two.clone(), three.clone()];
                if is_possible(&promises) {
                    let expected = permitted(&signed, &promises);
                    assert_eq!(
                        permitted_by_core(&signed, 2, &promises),
                        expected,
                        "{promises:?}"
                    );
                    compared += 1;
                }
            }
        }
    }
    // 77 possible triples of prepared certificates, times 6^3 votes and take requests.
    assert_eq!(compared, 77 * 216);
}

/// Uses clusters of 4 to 8 replicas, and three take requests, the last of which the policy forbids.
#[test]
fn choose_r52_on_random_promises() {
    let sizes = [(4, 1), (4, 0), (5, 1), (6, 1), (7, 2), (8, 2)];
    let all: Vec<_> = sizes
        .iter()
        .map(|(n, f)| Statements::new(Keys::new(0..*n, *f), &[true, true, false]))
        .collect();
    let prepared = prop::option::weighted(0.3, (0..3_u32, 0..3_u8));
    let first = prop::option::weighted(0.7, 0..3_u8);
    let takes = prop::sample::select(vec![vec![0], vec![1], vec![0, 2], vec![2, 1], vec![1, 0]]);
    let promise = (first, prepared, takes)
        .prop_map(|(first, prepared, takes)| reported(first, prepared, &takes));
    let strategy = (0..all.len(), prop::collection::vec(promise, 8));
    let test = |(index, drawn): (usize, Vec<ReportedVotes>)| {
        let signed = &all[index];
        let quorum = signed.cluster.configuration.size().all_but_f();
        let promises: Vec<_> = drawn.into_iter().take(quorum).collect();
        prop_assume!(is_possible(&promises));
        let expected = permitted(signed, &promises);
        prop_assert_eq!(
            permitted_by_core(signed, 3, &promises),
            expected,
            "{:?}",
            promises
        );
        Ok(())
    };
    check_property(600, 52, &strategy, test);
}

#[test]
fn choose_needs_exactly_p_promises_of_one_ballot() {
    let signed = Statements::new(Keys::of_four(), &[true]);
    let size = signed.cluster.configuration.size();
    let reported = reported(None, None, &[0]);
    let promise = |replica, ballot| signed.promise(replica, ballot, &reported).unwrap();
    let three = [promise(0, 1), promise(1, 1), promise(2, 1)];
    assert!(choose(size, &three).is_ok());
    let none: [TakePromise; 0] = [];
    assert_eq!(choose(size, &none), Err(BadPromises::WrongNumber(0)));
    assert_eq!(choose(size, &three[..2]), Err(BadPromises::WrongNumber(2)));
    let four = [&three[..], &[promise(3, 1)]].concat();
    assert_eq!(choose(size, &four), Err(BadPromises::WrongNumber(4)));
    let twice = [promise(0, 1), promise(1, 1), promise(1, 1)];
    assert_eq!(choose(size, &twice), Err(BadPromises::Mixed));
    let ballots = [promise(0, 1), promise(1, 1), promise(2, 2)];
    assert_eq!(choose(size, &ballots), Err(BadPromises::Mixed));
}

/// (A4) The policy restricts the free choice only. A take request that may have been decided is
/// proposed even if the policy seems to forbid it.
#[test]
fn choose_a4_policy_restricts_only_the_free_choice() {
    let signed = Statements::new(Keys::of_four(), &[true, false]);
    let reported = |first, prepared| reported(first, prepared, &[0, 1]);
    let prepared = [
        reported(None, Some((0, 1))),
        reported(None, None),
        reported(None, None),
    ];
    assert_eq!(permitted_by_core(&signed, 1, &prepared), [1].into());
    let voted = [
        reported(Some(1), None),
        reported(Some(1), None),
        reported(None, None),
    ];
    assert_eq!(permitted_by_core(&signed, 1, &voted), [1].into());
    let free = [
        reported(Some(1), None),
        reported(None, None),
        reported(None, None),
    ];
    assert_eq!(permitted_by_core(&signed, 1, &free), [0].into());
}

/// A promise is invalid if the policy allows none of its take requests. So no recovery starts
/// without a take request that it can choose.
#[test]
fn promise_needs_an_allowed_take() {
    let signed = Statements::new(Keys::of_four(), &[true, false]);
    let none = Err(PromiseFault::NoAllowedValue);
    let check = |first, takes: &[Pick]| {
        signed
            .promise(0, 1, &reported(first, None, takes))
            .map(drop)
    };
    assert_eq!(check(None, &[]), none);
    assert_eq!(check(None, &[1]), none);
    assert_eq!(check(Some(1), &[]), none);
    assert_eq!(check(Some(1), &[0]), Ok(()));
    assert_eq!(check(Some(0), &[]), Ok(()));
}

/// (D3) If no take request can have been decided, any allowed take request may be chosen.
#[test]
fn choose_d3_free_choice_is_among_allowed_takes() {
    let signed = Statements::new(Keys::of_four(), &[true, true, false]);
    let promises = [[0, 2], [1, 2], [2, 0]].map(|takes| reported(None, None, &takes));
    let Choice::Free(takes) = signed.choose(1, &promises) else {
        panic!("the choice is not free");
    };
    let hashes: BTreeSet<_> = takes.iter().map(|take| take.hash()).collect();
    assert_eq!(hashes, [0, 1].map(|take| signed.hash(take)).into());
}

/// (D3) A proposal contains the take requests of all first votes, also forbidden ones, because the
/// promises are checked with them. Of the other take requests it contains only those that the
/// policy allows.
#[test]
fn choose_d3_proposal_contains_the_takes_that_acceptors_need() {
    let signed = Statements::new(Keys::of_four(), &[true, true, false, false]);
    let promise = |replica, first, takes: &[Pick]| {
        let reported = reported(first, None, takes);
        signed.promise(replica, 1, &reported).unwrap()
    };
    let promises = [
        promise(0, Some(2), &[0]),
        promise(1, None, &[1, 3]),
        promise(2, None, &[1]),
    ];
    let behind: BTreeSet<_> = values_behind(&promises).into_keys().collect();
    assert_eq!(behind, [0, 1, 2].map(|take| signed.hash(take)).into());
}
