//! Short runs of the simulation of the client library. For long runs, use
//! `cargo run --release -p bts-tests -- library --seeds 10000`.

use bts_tests::kit::runs::{Detail, run_all};
use bts_tests::kit::short_or_long;
use bts_tests::library;

const SEEDS: u64 = short_or_long(9, 200);

#[test]
fn library_seeds_hold() {
    let tell = |seed, violation: &str| panic!("seed {seed}: {violation}");
    let run = |seed| library::run(seed, Detail::Nothing);
    let batch = run_all(1..SEEDS + 1, 1, run, tell);
    assert!(
        batch.coverage.len() >= 8,
        "hardly anything happened: {:?}",
        batch.coverage
    );
}

#[test]
fn library_seed_always_produces_the_same_run() {
    if library::IS_REPLAYABLE {
        assert_eq!(
            library::run(3, Detail::Nothing),
            library::run(3, Detail::Nothing)
        );
    }
}

#[test]
fn library_leases_outlast_pauses_and_have_one_holder() {
    let tell = |seed, violation: &str| panic!("seed {seed}: {violation}");
    let run = |seed| library::run_pauses(seed, Detail::Nothing);
    let batch = run_all(1..2 * SEEDS + 1, 1, run, tell);
    assert!(batch.coverage.len() >= 3, "{:?}", batch.coverage);
}

#[test]
fn library_counts_cores_and_memory() {
    let tell = |seed, violation: &str| panic!("seed {seed}: {violation}");
    let run = |seed| library::run_sizes(seed, Detail::Nothing);
    let batch = run_all(1..SEEDS / 2 + 1, 1, run, tell);
    assert!(batch.coverage.contains_key("large task among small ones"));
}

/// In this run, a worker's count of the queue lasts for an outage of 82 s.
#[test]
fn library_worker_polls_again_soon_after_an_outage() {
    assert_eq!(library::run(30, Detail::Nothing).violation, None);
}

#[test]
fn library_removes_read_results_after_their_time() {
    assert_eq!(library::run_retention().violation, None);
}

///
#[test]
fn library_claims_count_each_node_once() {
    let tell = |seed, violation: &str| panic!("seed {seed}: {violation}");
    let run = |seed| library::run_claims(seed, Detail::Nothing);
    let batch = run_all(1..2 * SEEDS + 1, 1, run, tell);
    for situation in [
        "commit of several tuples",
        "tuple delivered again",
        "tuple handled in memory",
        "service on tuples",
    ] {
        assert!(batch.coverage.contains_key(situation), "{situation}");
    }
}

/// a claim takes 2 round trips, a commit of at most one tuple 1, and one of several 4. A
/// map of 1,000 short inputs needs fewer than 300 tasks.
#[test]
fn library_claims_take_few_round_trips() {
    let report = library::run_round_trips();
    assert_eq!(report.violation, None);
    assert!(report.coverage.contains("round trips counted"));
    assert!(report.coverage.contains("batches counted"));
}
