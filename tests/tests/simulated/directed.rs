//! Runs the directed tests against the real protocol. The command `mutants` shows that they fail if
//! a rule is broken.

use bts_tests::directed;
use bts_tests::directed::restarts::DISK_LOST;
use bts_tests::sim::seeds::catch_panic;

#[test]
fn directed_schedules_hold() {
    let mut failed = Vec::new();
    for schedule in directed::all() {
        if let Err(why) = catch_panic(schedule.run) {
            failed.push(format!("{}: {why}", schedule.name));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n\n"));
}

/// A8: s0, s1 and s3 decide a take request. s0 loses its disk, and decides another take request
/// with s2 and s3. The state machine alone cannot prevent this. The driver must refuse such a
/// replica.
#[test]
fn a8_replica_that_votes_after_losing_its_disk_votes_twice() {
    let why = catch_panic(DISK_LOST.run).expect_err("nothing else keeps it from voting twice");
    assert!(why.contains("s0 votes for"), "{why}");
}
