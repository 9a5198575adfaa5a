//! The real replica and the real client, over real connections.

use std::time::Duration;

use bts_client::{Client, template};
use bts_cluster::{CLIENT, Cluster};
use bts_core::counters::{MEMORY_BYTES, REQUESTS, STORE_BYTES};

#[tokio::test]
async fn cluster_serves_tuples_and_survives_a_replica() {
    let mut cluster = Cluster::start(4, &["w1", "w2"]).expect("a cluster");
    let one = cluster.client("w1").await.expect("a quorum");
    let two = cluster.client("w2").await.expect("a quorum");
    let (mine, theirs) = (jobs(&one), jobs(&two));
    let absent = mine.rdp(template!["task", ?u64]).await;
    assert_eq!(absent.expect("proven"), None);
    mine.out(("task", 1_u64)).await.expect("written");
    let read = theirs.rdp(template!["task", ?u64]).await;
    assert_eq!(read.expect("read"), Some(("task".into(), 1)));

    let waiting = tokio::spawn({
        let theirs = theirs.clone();
        async move { theirs.take(template!["result", ?u64]).await }
    });
    let double = |(_, number): (String, u64)| ("result", 2 * number);
    let swapped = mine.swap(template!["task", ?u64], double).await;
    assert_eq!(swapped.expect("swapped"), ("task".into(), 1));
    let result = waiting.await.expect("no panic");
    assert_eq!(result.expect("taken"), ("result".into(), 2));

    cluster.stop(3);
    mine.out(("task", 2_u64)).await.expect("written by three");
    let taken = theirs.inp(template!["task", ?u64]).await;
    assert_eq!(taken.expect("taken by three"), Some(("task".into(), 2)));
    let absent = theirs.inp(template!["task", ?u64]).await;
    assert_eq!(absent.expect("proven by three"), None);
    let states = one
        .inspect(Duration::from_secs(5))
        .await
        .expect("three answer");
    let reports: Vec<_> = states
        .iter()
        .filter_map(|state| state.report.as_ref())
        .collect();
    assert_eq!(reports.len(), 3);
    assert!(
        reports
            .iter()
            .all(|report| report.counters.iter().any(|(name, _)| name == "left"))
    );
    one.close().await;
    two.close().await;
}

#[tokio::test]
async fn cluster_reports_requests_and_the_use_of_disk_and_memory() {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::open_with_faulty(dir.path(), 1, 0).expect("a cluster");
    let client = cluster.client(CLIENT).await.expect("a quorum");
    let counter = async |wanted: &str| {
        let mut states = client
            .inspect(crate::common::TIMEOUT)
            .await
            .expect("an answer");
        let counters = states.remove(0).report.expect("a report").counters;
        let found = counters.into_iter().find(|(name, _)| name == wanted);
        found.map(|(_, value)| value)
    };
    let empty = counter(STORE_BYTES).await.expect("reported");
    assert_eq!(counter(REQUESTS).await, Some(0), "reports do not count");
    let tuple = ("x".repeat(10_000),);
    jobs(&client).out(tuple).await.expect("written");
    assert!(counter(REQUESTS).await >= Some(1));
    assert!(counter(STORE_BYTES).await > Some(empty + 10_000));
    if cfg!(target_os = "linux") {
        assert!(counter(MEMORY_BYTES).await > Some(1 << 20));
    }
    client.close().await;
}

fn jobs(client: &Client) -> bts_client::Space {
    client.space("jobs").expect("a name of a space")
}
