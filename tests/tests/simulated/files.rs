//! Short runs of the simulation of files. For long runs, use
//! `cargo run --release -p bts-tests -- files --seeds 10000`.

use bts_tests::kit::runs::{Detail, run_all};
use bts_tests::kit::short_or_long;
use bts_tests::sim::files;

const SEEDS: u64 = short_or_long(24, 1000);

#[test]
fn files_seeds_hold() {
    let run = |seed| files::run(seed, Detail::Nothing);
    let tell = |seed, violation: &str| panic!("seed {seed}: {violation}");
    let batch = run_all(1..SEEDS + 1, 1, run, tell);
    for situation in [
        "disk repaired",
        "replicas replaced",
        "cluster restored",
        "lost file dropped",
        "pipeline: split",
    ] {
        assert!(batch.coverage.contains_key(situation), "never: {situation}");
    }
}

#[test]
fn files_seed_always_produces_the_same_run() {
    assert_eq!(
        files::run(3, Detail::Nothing),
        files::run(3, Detail::Nothing)
    );
}

#[test]
fn files_damage_is_found_again_after_a_crash_before_its_repair() {
    assert_eq!(files::run(9_500_078, Detail::Nothing).violation, None);
}
