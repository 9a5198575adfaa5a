//! Checks every reachable state of one consensus instance: `cargo run --release -p bts-tests -- model`. The default is n = 4,
//! f = 1, two take requests and ballots 0 to 2.

use std::fmt::Debug;
use std::process::ExitCode;
use std::time::Instant;

use bts_tests::model::gc::{self, BrokenGcRule, GcBounds};
use bts_tests::model::instance::{self, Bounds};
use bts_tests::model::merge::{self, MergeBounds};
use bts_tests::model::search::Verdict;
use bts_tests::model::swap::rules::{self, BrokenSwapRule, ReadTemplate, RuleBounds};
use bts_tests::model::swap::{self, Decided, Read, SwapBounds};
use bts_tests::model::votes::{self, BrokenKeyRule, VoteBounds};
use bts_tests::process::exit_code;
use clap::{Parser, ValueEnum};

/// Checks every reachable state of one consensus instance.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    #[command(flatten)]
    bounds: Bounds,
    /// Use another model: replicas decide from their votes, without a client.
    #[arg(long)]
    votes: bool,
    /// Use another model: the merge of snapshots.
    #[arg(long, conflicts_with_all = ["votes", "breakable"])]
    merge: bool,
    /// Use another model: reads during a swap.
    #[arg(long, group = "breakable", conflicts_with = "votes")]
    swap: bool,
    /// Use another model: garbage collection.
    #[arg(long, group = "breakable", conflicts_with = "votes")]
    gc: bool,
    /// Use another model: the first write of a key, and reads of the key.
    #[arg(long, group = "breakable", conflicts_with = "votes")]
    keys: bool,
    /// Break one rule at a time, and print the steps that lead to a violation.
    #[arg(long, requires = "breakable")]
    broken: bool,
}

pub(crate) fn run(arguments: Arguments) -> ExitCode {
    let (replicas, faults) = (arguments.bounds.replicas, arguments.bounds.faults);
    let is_as_wanted = if arguments.swap && arguments.broken {
        broken_swaps(&arguments)
    } else if arguments.swap {
        swaps(arguments.bounds.states_max)
    } else if arguments.gc {
        gc(&arguments)
    } else if arguments.keys {
        keys(&arguments)
    } else if arguments.merge {
        !finds(&MergeBounds { replicas, faults }, merge::run)
    } else if arguments.votes {
        voting(arguments.bounds.states_max)
    } else {
        !finds(&arguments.bounds, instance::run)
    };
    exit_code(is_as_wanted)
}

/// Runs a search and prints the result. Returns whether it found a violation.
fn finds<B: Debug>(bounds: &B, run: impl Fn(&B) -> Verdict) -> bool {
    let began = Instant::now();
    let verdict = run(bounds);
    if let Some((violation, trace)) = &verdict.violation {
        for (number, line) in (1..).zip(trace) {
            println!("{number:3}. {line}");
        }
        println!("  => {violation}");
    }
    let seconds = began.elapsed().as_secs_f64();
    println!("{bounds:?}: {verdict} ({seconds:.1} s)");
    verdict.violation.is_some()
}

/// Checks reads during a swap: three ways to decide the swap, all pairs of reads, and a faulty replica that shows nothing or
/// everything.
fn swaps(states_max: usize) -> bool {
    let mut is_sound = true;
    for decided in Decided::ALL {
        for number in 0..8u8 {
            let read = |place: u8| [Read::X, Read::Y][usize::from(number >> place & 1)];
            let bounds = SwapBounds {
                reads: [read(0), read(1)],
                decided,
                liar_finds: number >> 2 == 1,
                states_max,
                ..SwapBounds::default()
            };
            is_sound &= !finds(&bounds, swap::run);
        }
    }
    is_sound
}

/// Checks that the rules of swaps suffice. Also checks that reads contradict each other without any one rule that is not redundant.
fn broken_swaps(arguments: &Arguments) -> bool {
    let mut is_as_wanted = true;
    let broken_rules = BrokenSwapRule::value_variants().iter().copied();
    for broken in [None].into_iter().chain(broken_rules.map(Some)) {
        let is_wrong = ReadTemplate::PAIRS.into_iter().any(|reads| {
            let bounds = RuleBounds {
                replicas: arguments.bounds.replicas,
                faults: arguments.bounds.faults,
                reads,
                broken,
                states_max: arguments.bounds.states_max,
            };
            finds(&bounds, rules::run)
        });
        is_as_wanted &= is_wrong == broken.is_some_and(|broken| !broken.is_redundant());
    }
    is_as_wanted
}

/// Checks one take request with late votes, and two take requests with a faulty replica that sends its votes to at most one of
/// the others.
fn voting(states_max: usize) -> bool {
    let usual = VoteBounds {
        finish_every: 20,
        states_max,
        ..VoteBounds::default()
    };
    let rivals = VoteBounds {
        takes: 2,
        deceived: 0,
        ..usual
    };
    let all = [
        VoteBounds { waits: 1, ..usual },
        rivals,
        VoteBounds {
            connected: false,
            ..rivals
        },
        // There are too many states to visit all of them.
        VoteBounds {
            deceived: 1,
            states_max: states_max.min(500_000),
            ..rivals
        },
    ];
    let wrong = all.iter().filter(|bounds| finds(*bounds, votes::run));
    wrong.count() == 0
}

/// Checks a key with one value and a waiting read, and with two values. With broken rules, checks that each is noticed.
fn keys(arguments: &Arguments) -> bool {
    let split = VoteBounds {
        key: true,
        takes: 2,
        split: true,
        deceived: 2,
        connected: false,
        finish_every: 200,
        states_max: arguments.bounds.states_max,
        ..VoteBounds::default()
    };
    if arguments.broken {
        let mut rules = BrokenKeyRule::ALL.into_iter().map(Some);
        return rules.all(|broken| finds(&VoteBounds { broken, ..split }, votes::run));
    }
    let all = [
        VoteBounds {
            takes: 1,
            split: false,
            deceived: 1,
            waiting_reads: 1,
            connected: true,
            ..split
        },
        split,
        VoteBounds {
            split: false,
            deceived: 0,
            ..split
        },
    ];
    let wrong = all.iter().filter(|bounds| finds(*bounds, votes::run));
    wrong.count() == 0
}

/// Checks garbage collection with the usual bounds. With broken rules, checks that the search finds each of them twice: as a
/// forbidden step, and by its consequences.
fn gc(arguments: &Arguments) -> bool {
    let bounds: Vec<_> = if arguments.broken {
        let broken_rules = BrokenGcRule::value_variants().iter();
        let bounds = broken_rules.flat_map(|broken| {
            [true, false].map(|strict| GcBounds {
                strict,
                ..GcBounds::breaking(*broken)
            })
        });
        bounds.collect()
    } else {
        GcBounds::usual().collect()
    };
    let mut is_as_wanted = true;
    for bounds in bounds {
        let bounds = GcBounds {
            states_max: bounds.states_max.min(arguments.bounds.states_max),
            restarts: u8::from(arguments.bounds.restarts),
            ..bounds
        };
        is_as_wanted &= finds(&bounds, gc::run) == bounds.broken.is_some();
    }
    is_as_wanted
}
