//! Runs the model check with small bounds, and compares some of the state counts with known values.
//! `cargo run --release -p bts-tests -- model` uses larger bounds (docs/verification.md).

use bts_tests::kit::short_or_long;
use bts_tests::model::forget::{entry, key};
use bts_tests::model::gc::{self, BrokenGcRule, GcBounds};
use bts_tests::model::instance::{self, Bounds};
use bts_tests::model::merge::{self, MergeBounds};
use bts_tests::model::search::Verdict;
use bts_tests::model::swap::rules::{self, BrokenSwapRule, ReadTemplate, RuleBounds};
use bts_tests::model::swap::{self, Decided, Read, SwapBounds};
use bts_tests::model::votes::{self, BrokenKeyRule, VoteBounds};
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
    assert_eq!(count(small()), (1_346, 3_312, 12));
}

#[test]
fn model_holds_with_three_takes() {
    assert_eq!(
        count(Bounds {
            takes: 3,
            ..small()
        }),
        (3_848, 10_311, 12)
    );
}

/// A11: a recovery never decides a second take request. Mutants in `tests/mutants.toml` break the rules that prevent this.
#[test]
fn model_a11_holds_up_to_ballot_2() {
    assert_eq!(
        count(Bounds {
            ballots: 2,
            ..small()
        }),
        (22_707, 76_871, 17)
    );
}

/// A2: two contents of one id share an instance. Nobody can read one after the other was taken.
#[test]
fn model_a2_contents_of_one_id_share_an_instance() {
    let bounds = Bounds {
        contents: 2,
        ..small()
    };
    assert_eq!(count(bounds), (1_346, 3_312, 12));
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
    assert_eq!((verdict.states, verdict.depth), (7_454, 12));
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

/// Replicas vote for a swap and apply it at any time, while a client reads twice.
#[test]
fn model_a1_reads_never_see_a_swap_undone() {
    let orders = [[Read::Y, Read::X], [Read::X, Read::Y]];
    for reads in orders.into_iter().take(short_or_long(1, 2)) {
        for decided in Decided::ALL {
            let bounds = SwapBounds {
                reads,
                decided,
                ..SwapBounds::default()
            };
            let verdict = swap::run(&bounds);
            assert!(verdict.holds(), "{verdict} {:#?}", verdict.violation);
            assert_met(&verdict, &["both reads ended"]);
        }
    }
}

/// Shows that the check notices a swap that is seen half done. Here replicas do not defer reads of the replacement.
#[test]
fn model_a1_finds_a_swap_that_is_seen_half_done() {
    let bounds = SwapBounds {
        hides_replacement: true,
        ..SwapBounds::default()
    };
    assert!(swap::run(&bounds).violation.is_some());
}

fn swap_rules(broken: Option<BrokenSwapRule>) -> impl Iterator<Item = Verdict> {
    let bounds = move |reads| RuleBounds {
        reads,
        broken,
        ..RuleBounds::default()
    };
    let pairs = ReadTemplate::PAIRS.into_iter();
    pairs.map(move |reads| rules::run(&bounds(reads)))
}

/// Checks reads during a swap with a reimplementation of the rules. One read may also look for a tuple that is taken after the swap.
#[test]
fn model_a1_transcribed_rules_of_swaps_hold() {
    let verdicts = swap_rules(None).inspect(|verdict| assert!(verdict.holds(), "{verdict}"));
    let states: usize = verdicts.map(|verdict| verdict.states).sum();
    assert_eq!(states, 532_804);
}

/// Shows that the check notices each broken rule, except one. That rule is redundant: it only saves the client a useless round 2.
#[test]
fn model_a1_finds_every_broken_rule_of_swaps() {
    for broken in BrokenSwapRule::value_variants().iter().copied() {
        // Only a complete search shows that a rule is redundant.
        if broken.is_redundant() && short_or_long(true, false) {
            continue;
        }
        let is_seen = swap_rules(Some(broken)).any(|verdict| verdict.violation.is_some());
        assert_eq!(is_seen, !broken.is_redundant(), "{broken:?}");
    }
}

/// Replicas decide from the votes that they receive, even if a faulty replica sends its votes to only one of them.
#[test]
fn model_replicas_decide_from_votes() {
    let bounds = VoteBounds {
        deceived: 1,
        finish_every: short_or_long(400, 20),
        ..VoteBounds::default()
    };
    let verdict = votes::run(&bounds);
    assert!(verdict.holds(), "{verdict} {:#?}", verdict.violation);
    assert_met(&verdict, &["decided", "finished"]);
}

/// Returns bounds with which two correct replicas and the faulty one can write a key.
fn one_key() -> VoteBounds {
    VoteBounds {
        key: true,
        deceived: 2,
        connected: false,
        finish_every: 200,
        ..VoteBounds::default()
    }
}

/// a read returns the value as soon as the votes that decide it exist. This search stops after 12,000 states.
#[test]
fn model_r83_reads_of_a_key_never_go_back() {
    let verdict = votes::run(&VoteBounds {
        connected: true,
        deceived: 1,
        waiting_reads: 1,
        states_max: 12_000,
        ..one_key()
    });
    assert_eq!(verdict.violation, None);
    assert_met(&verdict, &["decided", "reads", "delayed replies"]);
}

/// a writer signs two first values. The faulty replica sends its votes to one of the others.
#[test]
fn model_r81_readers_see_one_of_two_values() {
    let verdict = votes::run(&VoteBounds {
        takes: 2,
        split: true,
        deceived: 1,
        ..one_key()
    });
    assert!(verdict.holds(), "{verdict} {:#?}", verdict.violation);
    assert_met(&verdict, &["finished", "reads"]);
}

#[test]
fn model_r83_finds_every_broken_rule_of_keys() {
    for broken in BrokenKeyRule::ALL.map(Some) {
        let verdict = votes::run(&VoteBounds {
            broken,
            ..one_key()
        });
        assert!(
            verdict
                .violation
                .is_some_and(|(what, _)| what.starts_with("a read")),
            "{broken:?}"
        );
    }
}

/// A garbage-collected entry does not come back, whatever the order of messages is. Late replicas remove it too.
#[test]
fn model_a5_c1_collected_entry_does_not_return() {
    let verdict = gc::run(&GcBounds::default());
    assert!(verdict.holds(), "{verdict} {:#?}", verdict.violation);
    assert_eq!((verdict.states, verdict.depth), (10_807, 13));
    assert_met(&verdict, &["collected", "dropped", "finished"]);
}

/// A faulty replica announces a version that does not exist. The others keep the decision that ended the entry.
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

#[test]
fn model_forgetting_holds() {
    let (of_entry, of_key) = (entry::run(None), key::run(None));
    for verdict in [&of_entry, &of_key] {
        println!("{verdict}");
        assert!(verdict.holds(), "{:#?}", verdict.violation);
        assert_met(verdict, &["forgotten", "lost"]);
    }
    assert_met(&of_entry, &["old entry taken"]);
}

#[test]
fn model_forgetting_an_entry_needs_each_rule() {
    use entry::BrokenRule::*;
    let (back, lost) = ("a taken entry is back", "an acknowledged entry is lost");
    let expected = [
        (OldEntryStored, back),
        (OldEntryMerged, back),
        (MergeLooksAhead, lost),
        (RecentTombstoneDropped, back),
        (RecentDecisionDropped, "the winner believes it lost"),
        (OldOutAnswered, lost),
        (OldTakeAnswered, "the winner believes it lost"),
    ];
    for (broken, violation) in expected {
        let found = entry::run(Some(broken)).violation;
        assert_eq!(
            found.map(|violation| violation.0),
            Some(violation),
            "{broken:?}"
        );
    }
}

#[test]
fn model_forgetting_a_key_needs_each_rule() {
    use key::BrokenRule::*;
    for broken in [ForgottenAtZero, DecisionDroppedWithKey, OldRequestAnswered] {
        let found = key::run(Some(broken)).violation;
        println!("{broken:?}: {found:#?}");
        assert!(found.is_some(), "{broken:?}");
    }
}
