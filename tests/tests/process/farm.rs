//! A short run of the command `farm`: each task has one result, although workers and replicas fail.

use std::time::Duration;

use bts_tests::farm::{self, Plan};

use crate::NODE;

#[tokio::test]
async fn farm_every_task_has_one_result() {
    let plan = Plan {
        tasks: 300,
        workers: 3,
        kill_every: 20,
        heartbeat_timeout: Duration::from_secs(2),
    };
    let report = farm::run(NODE.as_ref(), &plan, |_| {}).await;
    let report = report.expect("the farm works");
    report.check(&plan).expect("each task has one result");
    assert!(report.killed > 0, "nobody was killed: {report:?}");
}
