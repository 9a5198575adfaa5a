//! Checks every reachable state of one consensus instance:
//! `cargo run --release -p bts-tests -- model`. The default is n = 4, f = 1, two take requests and
//! ballots 0 to 2.

use std::fmt::Debug;
use std::process::ExitCode;
use std::time::Instant;

use bts_tests::model::gc::{self, BrokenGcRule, GcBounds};
use bts_tests::model::instance::{self, Bounds};
use bts_tests::model::merge::{self, MergeBounds};
use bts_tests::model::search::Verdict;
use bts_tests::process::exit_code;
use clap::{Parser, ValueEnum};

/// Checks every reachable state of one consensus instance.
#[derive(Debug, Parser)]
pub(crate) struct Arguments {
    #[command(flatten)]
    bounds: Bounds,
    /// Use another model: the merge of snapshots.
    #[arg(long, conflicts_with = "gc")]
    merge: bool,
    /// Use another model: garbage collection.
    #[arg(long)]
    gc: bool,
    /// Break one rule at a time, and print the steps that lead to a violation.
    #[arg(long, requires = "gc")]
    broken: bool,
}

pub(crate) fn run(arguments: Arguments) -> ExitCode {
    let (replicas, faults) = (arguments.bounds.replicas, arguments.bounds.faults);
    let is_as_wanted = if arguments.gc {
        gc(&arguments)
    } else if arguments.merge {
        !finds(&MergeBounds { replicas, faults }, merge::run)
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

/// Checks garbage collection with the usual bounds. With broken rules, checks that the search finds
/// each of them twice: as a forbidden step, and by its consequences.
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
