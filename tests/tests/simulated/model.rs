//! Runs the model check with small bounds, and compares some of the state counts with known values.
//! `cargo run --release -p bts-tests -- model` uses larger bounds (docs/verification.md).

use bts_tests::kit::short_or_long;
use bts_tests::model::gc::{self, BrokenGcRule, GcBounds};
use bts_tests::model::instance::{self, Bounds};
use bts_tests::model::merge::{self, MergeBounds};
use bts_tests::model::search::Verdict;
use clap::ValueEnum;

fn small() -> Bounds {
    Bounds {
        ballots: 1,
        ..Bounds::default()
    }
}

fn holds(bounds: &Bounds) -> Verdict {
    let verdict = instance::run(bounds);
    assert!(verdict.holds(), "{bounds:?}: {:#?}", verdict.violation);
    assert_met(&verdict, &["fast", "slow", "readable"]);
    verdict
}

/// A search that never met these situations proves nothing.
fn assert_met(verdict: &Verdict, situations: &[&str]) {
    let is_met = |situation: &&str| verdict.met[*situation] > 0;
    assert!(situations.iter().all(is_met), "{verdict}");
}

fn count(bounds: Bounds) -> (usize, usize, usize) {
    let verdict = holds(&bounds);
    (verdict.states, verdict.transitions, verdict.depth)
}

#[test]
fn model_holds_up_to_ballot_1() {
    assert_eq!(count(small()), (1_314, 3_258, 12));
}

#[test]
fn model_holds_with_three_takes() {
    assert_eq!(
        count(Bounds {
            takes: 3,
            ..small()
        }),
        (3_794, 10_221, 12)
    );
}

/// A11: a recovery never decides a second take request. Mutants in `tests/mutants.toml` break the
/// rules that prevent this.
#[test]
fn model_a11_holds_up_to_ballot_2() {
    assert_eq!(
        count(Bounds {
            ballots: 2,
            ..small()
        }),
        (22_121, 75_197, 17)
    );
}

/// A2: two contents of one id share an instance. Nobody can read one after the other was taken.
#[test]
fn model_a2_contents_of_one_id_share_an_instance() {
    let bounds = Bounds {
        contents: 2,
        ..small()
    };
    assert_eq!(count(bounds), (1_314, 3_258, 12));
}

#[test]
fn model_holds_with_seven_replicas_two_of_them_faulty() {
    let bounds = Bounds {
        replicas: 7,
        faults: 2,
        ..small()
    };
    holds(&bounds);
}

/// A replica that restarts from its log is bound by its earlier votes and promises.
#[test]
fn model_a10_a11_restarts_change_nothing() {
    let bounds = Bounds {
        restarts: true,
        ..small()
    };
    let verdict = holds(&bounds);
    assert_eq!((verdict.states, verdict.depth), (7_394, 12));
    assert_eq!(
        verdict.met["restarts"], 38,
        "distinct acceptors that restarted"
    );
}

/// stopped replicas never decide two successors, even if they restart.
#[test]
fn model_holds_for_successors() {
    let bounds = Bounds {
        successors: true,
        restarts: true,
        ..Bounds::default()
    };
    let verdict = instance::run(&bounds);
    assert!(verdict.holds(), "{verdict} {:#?}", verdict.violation);
    assert_met(&verdict, &["slow", "sets of promises", "restarts"]);
}

#[test]
fn model_omitted_details_do_not_matter() {
    let unreduced = Bounds {
        unreduced: true,
        ..small()
    };
    holds(&unreduced);
}

/// A garbage-collected entry does not come back, whatever the order of messages is. Late replicas
/// remove it too.
#[test]
fn model_a5_c1_collected_entry_does_not_return() {
    let verdict = gc::run(&GcBounds::default());
    assert!(verdict.holds(), "{verdict} {:#?}", verdict.violation);
    assert_eq!((verdict.states, verdict.depth), (10_807, 13));
    assert_met(&verdict, &["collected", "dropped", "finished"]);
}

/// A faulty replica announces a version that does not exist. The others keep the decision that
/// ended the entry.
#[test]
fn model_a5_c1_invented_version_does_not_remove_the_decision() {
    let bounds = GcBounds {
        invented: true,
        dropped: false,
        states_max: short_or_long(2_000, 20_000),
        ..GcBounds::default()
    };
    let verdict = gc::run(&bounds);
    assert_eq!(verdict.violation, None);
    assert_met(&verdict, &["finished"]);
}

/// Shows that the check notices each broken rule of garbage collection, and its later effects.
#[test]
fn model_a5_a6_c1_finds_every_broken_gc_rule() {
    let violation = |broken, strict| {
        let bounds = GcBounds {
            strict,
            ..GcBounds::breaking(broken)
        };
        let (violation, trace) = gc::run(&bounds).violation?;
        assert!(!trace.is_empty(), "{bounds:?}");
        Some(violation)
    };
    let unlike = "correct replicas never converge";
    let unfounded = "an entry is dropped that no correct replica has collected";
    let returned = "a quorum shows an entry that was collected";
    let neither = "readers find neither the entry nor what was put in its place";
    let expected = [
        (
            BrokenGcRule::Unsettled,
            "a decision is collected before its winner knows",
            Some("nobody can tell the winner any more"),
        ),
        (
            BrokenGcRule::Unlogged,
            "a decision is collected that too few have logged",
            Some(returned),
        ),
        (BrokenGcRule::ReplacementLives, unfounded, Some(neither)),
        (BrokenGcRule::OneBelieved, unfounded, Some(unlike)),
        (BrokenGcRule::UnknownCollected, unfounded, Some(unlike)),
        // This broken rule has no later effect in the model.
        (
            BrokenGcRule::RangeNotStored,
            "a replica says something else after a restart",
            None,
        ),
    ];
    assert_eq!(expected.len(), BrokenGcRule::value_variants().len());
    // Later effects lie much deeper in the search.
    let finds_later_effects = short_or_long(false, true);
    for (broken, at_once, later) in expected {
        assert_eq!(violation(broken, true), Some(at_once), "{broken:?}");
        if finds_later_effects && later.is_some() {
            assert_eq!(violation(broken, false), later, "{broken:?}");
        }
    }
}

/// a merge of snapshots keeps all decisions, and brings back no removed entry.
#[test]
fn model_merge_keeps_decisions_and_revives_nothing() {
    for replicas in [4, 5] {
        let verdict = merge::run(&MergeBounds {
            replicas,
            faults: 1,
        });
        assert!(verdict.holds(), "n = {replicas}: {:#?}", verdict.violation);
        assert_eq!(verdict.met.contains_key("in doubt"), replicas == 4);
    }
}
