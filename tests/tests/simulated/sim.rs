//! Short runs of the simulator: seeds that failed before, and some others. For long runs, use
//! `cargo run --release -p bts-tests -- sim --seeds 100000`.

use bts_tests::kit::rng::Rng;
use bts_tests::kit::short_or_long;
use bts_tests::sim::checks::coverage::Coverage;
use bts_tests::sim::protocol::params::RunParams;
use bts_tests::sim::protocol::run::Run;
use bts_tests::sim::seeds::{self, Ended};

/// Number of seeds besides those that failed before.
const SEEDS: u64 = short_or_long(30, 300);
/// Number of further seeds with a reconfiguration.
const RECONFIGURATIONS: u64 = short_or_long(5, 30);
/// Number of further seeds in which replicas lose their logs.
const LOSSES: u64 = short_or_long(10, 30);
/// Number of further seeds in which writes fail.
const FAILED_WRITES: u64 = short_or_long(15, 60);

#[test]
fn sim_seeds_hold() {
    let holds = |ended: &Ended| assert!(!ended.failed(), "{}", seeds::explain(ended.seed, false));
    let mut batch = seeds::run(1..SEEDS + 1, 2, true, holds);
    for ended in remembered().into_iter().map(Ended::of).inspect(holds) {
        batch.add(&ended);
    }
    assert!(
        batch.undecided <= 3,
        "{} are too long for the exact checker",
        batch.undecided
    );
    // About twenty situations are so rare that each change of a hash decides anew whether these
    // seeds reach them.
    let missing = batch.coverage.missing();
    assert!(
        missing.len() <= 20,
        "hardly anything happened: no {missing:?}"
    );
}

/// the configuration changes while clients work, and any replica may be faulty.
#[test]
fn sim_reconfigurations_succeed() {
    for seed in 1_000..1_000 + RECONFIGURATIONS {
        let mut params = RunParams::draw(seed);
        params.reconfigures = true;
        let (report, world) = Run::of(params).finish();
        assert!(report.violations.is_empty(), "seed {seed}: {report}");
        assert!(world.configuration.generation().number > 0, "seed {seed}");
    }
}

/// A8: the faulty replicas have lost their logs, or a part of them. They stay out until they are
/// replaced.
#[test]
fn sim_a8_replicas_with_lost_logs_are_excluded() {
    let mut coverage = Coverage::default();
    for seed in 2_000..2_000 + LOSSES {
        let mut params = RunParams::draw(seed);
        params.lose_logs(&mut Rng::new(seed));
        let (report, _) = Run::of(params).finish();
        assert!(report.violations.is_empty(), "seed {seed}: {report}");
        coverage.add(&report.coverage);
    }
    for mark in [
        "disk lost",
        "older copy that may go unnoticed",
        "log rejected",
    ] {
        assert!(coverage.count(mark) > 0, "no {mark}");
    }
}

/// writes fail, and replicas rebuild themselves from their disks without a restart.
/// `BTS_SEEDS` sets the number of seeds.
#[test]
fn sim_failed_writes_lose_nothing() {
    let count = std::env::var("BTS_SEEDS").map_or(Ok(FAILED_WRITES), |seeds| seeds.parse());
    let mut coverage = Coverage::default();
    for seed in 3_000..3_000 + count.expect("BTS_SEEDS is a number") {
        let mut params = RunParams::draw(seed);
        params.fail_writes();
        let (report, _) = Run::of(params).finish();
        assert!(report.violations.is_empty(), "seed {seed}: {report}");
        coverage.add(&report.coverage);
    }
    assert!(coverage.count("failed write") > 0);
}

#[test]
fn sim_runs_are_deterministic() {
    for seed in 1..6 {
        let (one, _) = Run::new(seed).finish();
        let (other, _) = Run::new(seed).finish();
        assert_eq!(one.history, other.history, "seed {seed}");
        assert_eq!(
            (one.steps, one.virtual_us),
            (other.steps, other.virtual_us),
            "seed {seed}"
        );
        assert_eq!(one.coverage, other.coverage, "seed {seed}");
    }
}

fn remembered() -> Vec<u64> {
    let lines = include_str!("../../regressions/seeds.txt").lines();
    let lines = lines.filter(|line| !line.starts_with('#'));
    let seeds = lines.filter_map(|line| line.split_whitespace().next());
    seeds.map(|seed| seed.parse().expect("a number")).collect()
}
