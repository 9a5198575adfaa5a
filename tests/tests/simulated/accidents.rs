//! Short runs of the simulation of accidents. For long runs, use
//! `cargo run --release -p bts-tests -- accidents --seeds 10000`.

use bts_tests::kit::runs::{Detail, run_all};
use bts_tests::kit::short_or_long;
use bts_tests::sim::accidents;

const SEEDS: u64 = short_or_long(45, 1000);

#[test]
fn accidents_seeds_hold() {
    let run = |seed| accidents::run(seed, Detail::Nothing);
    let tell = |seed, violation: &str| panic!("seed {seed}: {violation}");
    let batch = run_all(1..SEEDS + 1, 1, run, tell);
    for situation in [
        "absent replica gets the current cluster file",
        "absent replica keeps a copy",
        "all replicas repaired",
        "peers forget their runs",
        "replica stops while it catches up",
        "disk prepared for a repair",
        "old copies outgrow the lost logs",
        "replica dissents",
        "rescue refused",
        "rescued without doubts",
        "restored cluster file refused",
    ] {
        assert!(batch.coverage.contains_key(situation), "never: {situation}");
    }
}
