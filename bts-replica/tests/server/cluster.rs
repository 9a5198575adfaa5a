//! The real replica and the real client, over real connections.

use std::sync::Arc;
use std::time::Duration;

use crate::common::{Fixture, Running};
use bts_certs::deployment::settings_path;
use bts_client::{Client, Config, template};
use bts_core::counters::{MEMORY_BYTES, REQUESTS, STORE_BYTES};
use bts_core::replica::Replica;
use bts_replica::Durability;

#[tokio::test]
async fn cluster_serves_tuples_and_survives_a_replica() {
    let fixture = Fixture::new(4);
    let mut running: Vec<Running> = (0..4).map(|index| start(&fixture, index)).collect();
    let (one, two) = (client(&fixture, "w1").await, client(&fixture, "w2").await);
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

    let last = running.pop().expect("four run");
    last.stop().expect("it stops cleanly");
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
    let fixture = Fixture::new(1);
    let mut settings = fixture.settings(0);
    settings.durability = Durability::Sync(fixture.path().join("data"));
    let _running = Running::start_with(settings, Arc::default(), Replica::new);
    let client = client(&fixture, "w1").await;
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

fn start(fixture: &Fixture, index: u16) -> Running {
    let settings = fixture.settings(index);
    Running::start_with(settings, Arc::default(), Replica::new)
}

async fn client(fixture: &Fixture, name: &str) -> Client {
    let config = Config::load(settings_path(fixture.path(), name)).expect("good settings");
    Client::connect(config)
        .await
        .expect("it connects to a quorum")
}

fn jobs(client: &Client) -> bts_client::Space {
    client.space("jobs").expect("a name of a space")
}
