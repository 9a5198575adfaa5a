//! Many concurrent calls of one client. The tests count bytes and waiters instead of measuring
//! time.

use std::collections::BTreeSet;
use std::time::Duration;

use bts_client::{Client, Space, template};
use bts_cluster::Cluster;
use futures_util::future::try_join_all;

use crate::setup::open;

type Tested<T = ()> = Result<T, Box<dyn std::error::Error>>;

/// Returns a cluster of one replica, and a client with its space.
async fn alone() -> Tested<(Cluster, Client, Space)> {
    let cluster = Cluster::start(1, &["alice"])?;
    let (client, space) = open(&cluster, "alice", "s").await;
    Ok((cluster, client, space))
}

#[tokio::test]
async fn burst_of_inps_takes_each_tuple_once() -> Tested {
    let (_cluster, _client, space) = alone().await?;
    try_join_all((0..1000u64).map(|number| space.out(("t", number)))).await?;
    let taken = try_join_all((0..1100).map(|_| space.inp(template!["t", ?u64]))).await?;
    let taken: Vec<_> = taken.into_iter().flatten().collect();
    assert_eq!(
        (taken.len(), BTreeSet::from_iter(&taken).len()),
        (1000, 1000)
    );
    Ok(())
}

#[tokio::test]
async fn writes_of_one_key_cost_no_more_at_once_than_in_a_row() -> Tested {
    let (_cluster, client, space) = alone().await?;
    let key = space.key("k");
    for number in 0..60 {
        key.set(number).await?;
    }
    let in_a_row = client.received_bytes();
    try_join_all((0..60).map(|number| key.set(number))).await?;
    let at_once = client.received_bytes() - in_a_row;
    assert!(at_once < 3 * in_a_row, "{at_once} and {in_a_row} bytes");
    Ok(())
}

#[tokio::test]
async fn new_handle_of_a_log_does_not_search_its_end_again() -> Tested {
    let (_cluster, client, space) = alone().await?;
    let value = "v".repeat(4000);
    try_join_all((0..20).map(async |_| space.log("l").append(&value).await)).await?;
    let before = client.received_bytes();
    assert_eq!(space.log("l").next_index().await?, 20);
    let received = client.received_bytes() - before;
    assert!(received < 4000, "{received} bytes");
    Ok(())
}

#[tokio::test]
async fn count_r46a_does_not_transfer_the_tuples() -> Tested {
    let (_cluster, client, space) = alone().await?;
    try_join_all((0..50u64).map(|number| space.out((number, vec![7u8; 30_000])))).await?;
    let before = client.received_bytes();
    assert_eq!(space.count(template![?u64, ?Vec<u8>]).await?, 50);
    let received = client.received_bytes() - before;
    assert!(received < 100_000, "{received} bytes");
    Ok(())
}

#[tokio::test]
async fn names_r46c_do_not_transfer_the_values() -> Tested {
    let (_cluster, client, space) = alone().await?;
    let value = "x".repeat(30_000);
    let keys = Vec::from_iter((0..20).map(|number| space.key(&format!("k{number:02}"))));
    try_join_all(keys.iter().map(|key| key.set(&value))).await?;
    space
        .out_all((0..20u64).map(|number| (number, &value)))
        .await?;
    let before = client.received_bytes();
    let names = space.keys("k").await?;
    assert_eq!((names.len(), &*names[7].name), (20, "k07"));
    assert_eq!(space.remove_all(template![?u64, _]).await?.removed, 20);
    let received = client.received_bytes() - before;
    // The client fetches the values that a lagging replica does not confirm.
    assert!(received < 20 * 30_000, "{received} bytes");
    Ok(())
}

#[tokio::test]
async fn awaited_results_share_waiters() -> Tested {
    const TASKS: u64 = 400;
    let (_cluster, client, space) = alone().await?;
    let tasks = space.tasks::<u64, u64>("q");
    let handles = tasks.push_all(0..TASKS).await?;
    let results = try_join_all(handles.iter().map(|handle| handle.wait()));
    let working = async {
        let mut waiters = 0;
        // 256 calls have waiters of their own, and the others share a watch.
        while waiters <= 256 {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let report = client.inspect(Duration::MAX).await?.remove(0).report;
            waiters = report.map_or(0, |report| report.waiters);
        }
        assert_eq!(waiters, 257);
        let worker = tasks.worker().slots(16);
        worker.run(async |number, _| number).await
    };
    tokio::select! {
        results = results => assert_eq!(results?, Vec::from_iter(0..TASKS)),
        ended = working => panic!("the worker ended with {ended:?}"),
    }
    Ok(())
}

#[tokio::test]
async fn burst_of_wait_nones_leaves_waiters_for_other_calls() -> Tested {
    let (_cluster, client, space) = alone().await?;
    space.out(("job",)).await?;
    let waits = || try_join_all((0..500).map(|_| space.wait_none(template!["job"])));
    let waiters = async || -> Tested<_> {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let report = client.inspect(Duration::MAX).await?.remove(0).report;
        Ok(report.map_or(0, |report| report.waiters))
    };
    let most_waiters = async {
        let mut most = 0;
        for _ in 0..12 {
            most = most.max(waiters().await?);
        }
        Tested::Ok(most)
    };
    tokio::select! {
        ended = waits() => panic!("the waits ended with {ended:?}"),
        // The replica may also have the waiters that the client has just cancelled.
        most = most_waiters => assert!(most? <= 2 * 256),
    }
    while waiters().await? > 0 {}
    tokio::try_join!(waits(), space.take(template!["job"]))?;
    Ok(())
}
