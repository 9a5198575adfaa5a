//! A short run of the command `away`: a replica that was stopped catches up, and operators see it.

use bts_tests::away::{self, Plan};

use crate::NODE;

#[tokio::test]
async fn away_replica_catches_up() {
    let plan = Plan {
        operations: 1_000,
        at_once: 32,
    };
    let mut seen = Vec::new();
    let result = |_, what: &str| seen.push(what.to_owned());
    let back = away::run(NODE.as_ref(), &plan, result).await;
    let back = back.expect("it comes back");
    assert!(back.is_good(), "{back}");
    assert!(back.seen > 0 && back.fetched > 0, "{back}");
    let last = seen.last().expect("it was looked at");
    assert_eq!(last.matches(": done").count(), 3, "{last}");
}
