//! What must keep working while the cluster pauses, while nobody reads a log, and while nothing
//! happens.

use std::assert_matches;
use std::fs;
use std::time::Duration;

use bts_client::{Event, WatchOptions, template};
use bts_cluster::{Cluster, durable};
use tokio::time::{sleep, timeout};

use crate::site::{Outcome, Site};

/// Creates the pipe `full`, which nobody reads until the file `end` exists, or the test has ended.
const FULL_PIPE: &str = "mkfifo full; (exec 3<> full > /dev/null 2>&1; yes >&3 &
    while [ -p full ] && [ ! -e end ]; do sleep 0.2; done; kill $!) & sleep 1";

/// Replica 0 cannot store its votes, and replica 3 is down. So the pause lasts until the test ends
/// it.
#[tokio::test]
async fn operations_pause_costs_no_lock_and_fails_no_call() -> Outcome {
    let mut site = Site::create(durable(4, &["ann", "ben"], &["ann"]));
    site.threads = Some(Cluster::open_with_faulty(site.path(), 4, 0)?);
    site.stop(3);
    let space = site.client("ben").await.space("default")?;
    let held = space.hold(("service",)).await?;
    let program = "touch locked; while [ -e locked ]; do sleep 0.2; done";
    // The holder says that it waits for the cluster, but nobody reads that.
    let lock = format!(
        "{FULL_PIPE}; (exec > code 2> full; ben lock run l -- sh -c '{program}'; echo code $?) &"
    );
    site.expect(&lock, 0, "");
    site.until("ls", 0, "locked");
    let brief = "(exec > brief 2>&1; bts --config ben.toml lock run m -- sh -c 'touch running; while [ -e running ]; do sleep 0.2; done' &
        echo $! > pid; wait $!; echo ended) &";
    site.expect(brief, 0, "");
    site.until("ls", 0, "running");

    let in_the_way = site.file("replica-0.data/changes/status");
    fs::create_dir_all(&in_the_way)?;
    let change = "(exec > changed 2>&1; ann cluster change --drop space/unused; echo code $?) &";
    site.expect(change, 0, "");
    site.until(
        "ann cluster status | cat",
        0,
        "s for a change: clients wait",
    );
    let (key, impatient) = (space.key("k"), space.with_timeout(Duration::from_secs(1)));
    assert!(impatient.out((1,)).await.is_err());
    // This holder waits to release its lock, but obeys a signal.
    site.expect("rm running; sleep 1", 0, "");
    site.until("kill $(cat pid); cat brief", 0, "ended");
    let pause = async {
        sleep(Duration::from_secs(35)).await;
        fs::remove_dir(&in_the_way)
    };
    let (written, ended) = tokio::join!(key.set(1), pause);
    written?;
    ended?;
    site.until("cat changed", 0, "code 0");

    held.release().await?;
    site.expect("ben lock run l --try -- true", 1, "is busy");
    site.expect("rm locked", 0, "");
    site.until("cat code", 0, "code 0");
    Ok(())
}

#[test]
fn operations_replica_serves_and_ends_although_nobody_reads_its_log() {
    let site = Site::create(durable(1, &["alice"], &["alice"]));
    let script = format!(
        "{FULL_PIPE}; RUST_LOG=trace timeout -s KILL 240 bts replica --config replica-0.toml > full 2>&1 & replica=$!
        for i in 1 2 3; do bts --timeout 60 key set k $i > /dev/null || break; done; bts key get k
        kill $replica; wait $replica; echo code $?"
    );
    site.expect(&script, 0, "3\ncode 0");
}

#[test]
fn operations_worker_and_lock_begin_and_end_although_nobody_reads_their_output() {
    let site = Site::start();
    let script = format!(
        "{FULL_PIPE}; unread() {{ timeout -s KILL 60 bts -v \"$@\" > full 2>&1; echo code $?; }}
        unread lock run l -- true; unread tasks work q --until-empty -- true"
    );
    site.expect(&script, 0, "code 0\ncode 0");
}

#[test]
fn operations_idle_replica_leaves_its_disk_alone() {
    let site = Site::with_processes(1, "", "");
    let script = "sleep 1; touch mark; sleep 5; echo changed: $(find replica-0.data -newer mark).";
    site.until(script, 0, "changed: .");
}

#[tokio::test]
async fn operations_pause_repeats_no_held_key_in_a_watch() -> Outcome {
    let site = Site::with_processes(1, "", "");
    let space = site.client("alice").await.space("default")?;
    let key = space.key("service");
    let held = key.hold("here").await?;
    let mut values = key.watch::<String>().await?;
    let first = values.next().await.expect("it has no end")?;
    site.expect("ann cluster change --drop space/unused > changed", 0, "");
    // The watch reads the key when it gets to the gap, and then finds a renewal that it has not
    // seen.
    let after_pause = key.get::<String>().await?.version;
    while key.get::<String>().await?.version == after_pause {
        sleep(Duration::from_millis(100)).await;
    }
    let repeated = timeout(Duration::from_secs(4), values.next()).await;
    assert!(repeated.is_err(), "{first:?}, then {repeated:?}");
    held.release().await?;
    let _again = key.hold("here").await?;
    for expected in [None, Some("here")] {
        let change = values.next().await.expect("it has no end")?;
        assert_eq!(change.value.as_deref(), expected);
    }
    Ok(())
}

#[tokio::test]
async fn operations_renewals_wake_no_watch() -> Outcome {
    let site = Site::start();
    let space = site.client("alice").await.space("default")?;
    let holder = space.with_lease_ttl(Duration::from_secs(12));
    let key = holder.key("service");
    let renewed = async |times: u64| {
        let first = key.get::<String>().await?.version;
        while key.get::<String>().await?.version < first + times {
            sleep(Duration::from_millis(100)).await;
        }
        Outcome::Ok(())
    };
    let held_tuple = holder.hold(("service", "here")).await?;
    let held_key = key.hold("here").await?;
    renewed(1).await?;
    sleep(Duration::from_millis(300)).await;
    let options = WatchOptions::default().existing(true).taken(true);
    let mut tuples = space
        .watch_with(template!["service", ?String], options)
        .await?;
    let mut values = key.watch::<String>().await?;
    renewed(2).await?;
    held_tuple.release().await?;
    held_key.release().await?;

    assert_matches!(tuples.next().await, Some(Ok(Event::Written(_))));
    assert_matches!(tuples.next().await, Some(Ok(Event::Taken(_))));
    space.out(("service", "next")).await?;
    let next = tuples.next().await.transpose()?;
    assert_matches!(&next, Some(Event::Written((_, name))) if name == "next");
    for expected in [Some("here"), None] {
        let change = values.next().await.expect("it has no end")?;
        assert_eq!((change.value.as_deref(), change.missed), (expected, 0));
    }
    Ok(())
}
