//! Short runs of the command `farm`.

use std::time::Duration;

use bts_tests::farm::{self, Plan, unread};

use crate::NODE;

#[tokio::test]
async fn farm_every_task_has_one_outcome_although_workers_and_replicas_fail() {
    let plan = Plan {
        tasks: 200,
        workers: 3,
        kill_every: 20,
        claim_ttl: Duration::from_secs(3),
    };
    let report = farm::run(NODE.as_ref(), &plan, |_| {}).await;
    let report = report.expect("the farm works");
    report.check(&plan).expect("each task has one outcome");
    assert!(report.killed > 0, "nobody was killed: {report:?}");
}

/// The quota holds about 600 tasks, or fewer results.
#[tokio::test]
async fn farm_results_that_nobody_reads_do_not_fill_the_quota() {
    let plan = unread::Plan {
        tasks: 1_000,
        slots: 16,
        quota_bytes: 1 << 20,
    };
    let report = unread::run(NODE.as_ref(), &plan, |_| {}).await;
    let report = report.expect("all tasks pass");
    assert!(report.results_left < 300, "{report:?}");
}
