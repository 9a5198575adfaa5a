//! Checks that the simulator and the specification in `tests/proof` name the same guards.

use std::collections::BTreeSet;

use crate::{demand_none, tree};

/// The actions that are no record, message or snapshot of a replica. The simulator checks only
/// their results.
const OTHER_ACTIONS: [&[&str]; 4] = [
    // Facts about several replicas, which `guards/view.rs` computes.
    &[
        "propose_prepared",
        "propose_unprepared",
        "certify",
        "decide_by_first_votes",
        "decide_by_commit_votes",
    ],
    // Clients and operators.
    &[
        "finish_out",
        "return_version",
        "return_none",
        "return_current",
        "lose_file",
        "end_wait",
    ],
    // The merge.
    &["merge", "forget_decision", "forget_tombstone", "forget_key"],
    // The replicator.
    &["delete_file", "say_ready"],
];

/// The specification has only durable state, so it needs no such guard.
const DURABILITY: &str = "message_is_durable";

#[test]
fn simulator_names_each_guard_of_a_replica() {
    let simulator = code_in("tests/src/sim/");
    let unchecked: Vec<_> = guards()
        .into_iter()
        .filter(|(action, _)| !OTHER_ACTIONS.concat().contains(&action.as_str()))
        .filter(|(_, guard)| !simulator.contains(guard))
        .map(|(action, guard)| format!("{action}: {guard}"))
        .collect();
    demand_none("tests/src/sim/guards checks each guard", &unchecked);
}

#[test]
fn guards_of_the_simulator_are_in_the_specification() {
    let known: BTreeSet<_> = guards().into_iter().map(|(_, guard)| guard).collect();
    let unknown: Vec<_> = code_in("tests/src/sim/guards/")
        .split("require(")
        .skip(1)
        .filter_map(|call| call.trim_start().strip_prefix('"')?.split('"').next())
        .filter(|guard| *guard != DURABILITY && !known.contains(*guard))
        .map(str::to_owned)
        .collect();
    demand_none("tests/proof has each guard of the simulator", &unknown);
}

/// Returns the name of each guard, after that of its action.
fn guards() -> Vec<(String, String)> {
    let mut guards = Vec::new();
    for file in tree::files("ivy") {
        for action in file.text.split("\nexport action ").skip(1) {
            let name = action.split(['(', ' ']).next().unwrap_or_default();
            let labelled = action.split("require [").skip(1);
            let labels = labelled.filter_map(|guard| guard.split(']').next());
            guards.extend(labels.map(|label| (name.to_owned(), label.to_owned())));
        }
    }
    assert!(!guards.is_empty(), "the specification has no guard");
    guards
}

fn code_in(directory: &str) -> String {
    let mut files = tree::files("rs");
    files.retain(|file| file.path.starts_with(directory));
    files.into_iter().map(|file| file.text).collect()
}
