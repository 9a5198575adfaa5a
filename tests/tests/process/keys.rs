//! Keys, logs, watches, expiry and locks, while one replica lies and the others are killed and
//! restarted.

use std::assert_matches;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bts_client::keys::KeyEvent;
use bts_client::{
    Client, Config, Error, Event, Lease, ReplicaStatus, Space, WatchOptions, template,
};
use bts_core::limits::JOURNAL_BYTES_MAX;
use bts_tests::faulty::Behavior;
use bts_tests::process::{Cluster, Deployment, NetworkConditions, Proxies, TIMEOUT, until};
use futures_util::future::try_join_all;
use tokio::task::JoinSet;

use crate::NODE;

const CLIENTS: u64 = 3;
const ROUNDS: u64 = 5;
/// The TTL of leases that must not expire, however busy the machine is.
const LONG: Duration = Duration::from_secs(300);
const SHORT: Duration = Duration::from_secs(3);

#[tokio::test]
async fn keys_counters_and_logs_agree_despite_a_liar_and_a_restart() -> Result<(), Error> {
    let mut cluster = start(&[(1, Behavior::TwoVotes)]).await;
    let space = connect(&cluster, 0).await.1;
    let mut followed = space.log("events").follow::<i64>(0);
    let mut counts = space.key("count").watch::<i64>().await?;
    let writers = each_client(&cluster, async |me, space| {
        let (first, mut appended) = (space.key("first").once(me).await?, Vec::new());
        for _ in 0..ROUNDS {
            let count = space.counter("count").add(1).await?;
            appended.push((space.log("events").append(count).await?, count));
        }
        Ok((first, appended))
    })
    .await;
    let mut log = Vec::new();
    for index in 0..CLIENTS * ROUNDS {
        log.push(followed.next().await.expect("it has no end")?);
        if index == 3 {
            cluster.restart(2);
        }
    }
    let (firsts, appended): (BTreeSet<_>, Vec<_>) = results(writers).await?.into_iter().unzip();
    assert_eq!(firsts.len(), 1, "all clients get the same first value");
    assert_eq!(
        appended
            .concat()
            .into_iter()
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect::<Vec<_>>(),
        log,
        "each value is at the index that its writer got"
    );
    for version in 0..=CLIENTS * ROUNDS {
        let change = counts.next().await.expect("it has no end")?;
        assert_eq!(
            (change.version, change.value.unwrap_or(0), change.missed),
            (version, version.cast_signed(), 0)
        );
    }

    restart_all(&mut cluster);
    assert_matches!(
        space.key("first").delete().await,
        Err(Error::Permanent { .. })
    );
    assert_eq!(space.key("count").compare_and_set(1, 0).await?, None);
    assert!(
        space
            .key("count")
            .compare_and_set(CLIENTS * ROUNDS, 0)
            .await?
            .is_some()
    );
    let index = space.log("events").append("no number").await?;
    space.log("events").append(7).await?;
    let mut rest = space.log("events").read_from::<i64>(index);
    assert_matches!(rest.next().await, Some(Err(Error::BadValue { .. })));
    assert_eq!(
        rest.next().await.transpose()?,
        Some((CLIENTS * ROUNDS + 1, 7))
    );
    assert!(rest.next().await.is_none());
    Ok(())
}

/// The reader pauses, while the replicas remove more bytes than their journals keep.
#[tokio::test]
async fn watch_of_a_prefix_recovers_from_missed_events() -> Result<(), Error> {
    const KEYS: u64 = 600;
    let cluster = start(&[(1, Behavior::Liar)]).await;
    let space = connect(&cluster, 0).await.1;
    let key = |number: u64| space.key(&format!("a/{number}"));
    key(0).set(0).await?;
    let mut events = space.watch_keys::<u64>("a/").await?;
    let _held = space.with_lease_ttl(LONG).key("a/held").hold(7).await?;
    space.key("b").set(0).await?;
    try_join_all((0..KEYS).map(async |number| key(number).set(4).await)).await?;
    try_join_all((1..KEYS).map(async |number| key(number).delete().await)).await?;
    key(KEYS).set(5).await?;
    let padding = "x".repeat(60_000);
    for _ in 0..=JOURNAL_BYTES_MAX / padding.len() + 1 {
        space.key("b").set(&padding).await?;
    }
    let expected = [("a/0", 4), ("a/600", 5), ("a/held", 7)];
    let expected = BTreeMap::from(expected.map(|(name, value)| (name.to_owned(), value)));
    let (mut copy, mut listings) = (BTreeMap::new(), 0);
    while copy != expected || listings < 2 {
        let next = tokio::time::timeout(TIMEOUT, events.next()).await;
        match next.expect("an event").expect("it has no end")? {
            KeyEvent::Set { name, value, .. } => drop(copy.insert(name, value)),
            KeyEvent::Deleted { name, .. } => assert!(copy.remove(&name).is_some()),
            KeyEvent::Synced => listings += 1,
            other => panic!("{other:?}"),
        }
    }
    Ok(())
}

#[tokio::test]
async fn watch_of_a_slow_reader_delivers_each_event_once_across_restarts() -> Result<(), Error> {
    const BATCH: u64 = 200;
    let mut cluster = start(&[(1, Behavior::Stale)]).await;
    let space = connect(&cluster, 0).await.1;
    let write = async |batch: u64| {
        let out = |number| {
            let space = space.clone();
            async move { space.out(("done", number)).await }
        };
        results((batch * BATCH..(batch + 1) * BATCH).map(out).collect()).await
    };
    write(0).await?;
    let options = WatchOptions::default().existing(true).taken(true);
    let mut events = space.watch_with(template!["done", ?u64], options).await?;
    let mut expected: BTreeSet<_> = (0..4 * BATCH).map(|number| (number, false)).collect();
    for (batch, replica) in [(1, 0), (2, 2), (3, 3)] {
        write(batch).await?;
        space.take(template!["done", batch * BATCH]).await?;
        expected.insert((batch * BATCH, true));
        cluster.restart(replica);
    }
    while !expected.is_empty() {
        let event = match events.next().await.expect("it has no end")? {
            Event::Written((_, number)) => (number, false),
            Event::Taken((_, number)) => (number, true),
            // A replica that answered the start late, or the liar, may cause a needless warning.
            Event::Missed => continue,
        };
        assert!(expected.remove(&event), "{event:?} is invented or repeated");
    }
    Ok(())
}

#[tokio::test]
async fn tuples_and_keys_expire_despite_a_liar_and_a_restart_of_all_replicas() -> Result<(), Error>
{
    let mut cluster = start(&[(1, Behavior::Liar)]).await;
    let (space, other) = (connect(&cluster, 0).await.1, connect(&cluster, 1).await.1);
    let held = space.with_lease_ttl(LONG).hold(("held",)).await?;
    let began = Instant::now();
    space.with_ttl(SHORT).out(("offer",)).await?;
    space.with_ttl(SHORT).key("motd").set(1).await?;
    restart_all(&mut cluster);
    until("the tuple expires", async || {
        space
            .rdp(template!["offer"])
            .await
            .ok()
            .filter(Option::is_none)
    })
    .await;
    assert!(began.elapsed() >= SHORT);
    let expired = until("the key expires", async || {
        space
            .key("motd")
            .get::<u64>()
            .await
            .ok()
            .filter(|current| current.value.is_none())
    })
    .await;
    assert_eq!(expired.version, 2);
    assert!(
        other.inp(template!["held"]).await?.is_none(),
        "only the holder may take it"
    );
    held.release().await?;
    assert!(other.rdp(template!["held"]).await?.is_none());
    Ok(())
}

#[tokio::test]
async fn locks_exclude_and_barriers_wait_despite_a_liar_and_a_restart() -> Result<(), Error> {
    let mut cluster = start(&[(1, Behavior::Twins)]).await;
    let shared = Arc::new([const { AtomicU64::new(0) }; 4]);
    let clients = each_client(&cluster, |_, space| {
        let (space, shared) = (space.with_lease_ttl(LONG), Arc::clone(&shared));
        async move {
            let [lock, permits, token, arrived] = &*shared;
            for round in 0..2 {
                let writing = space.mutex("data").lock().await?;
                let next = writing.token().expect("a mutex has a fencing token");
                assert!(token.swap(next, Ordering::SeqCst) < next);
                occupy(writing, lock, CLIENTS, CLIENTS).await?;
                occupy(space.rw_lock("data").read().await?, lock, 1, CLIENTS).await?;
                arrived.fetch_add(1, Ordering::SeqCst);
                assert_eq!(space.barrier("round", CLIENTS as u32).wait().await?, round);
                assert!(arrived.load(Ordering::SeqCst) >= (round + 1) * CLIENTS);
                occupy(space.semaphore("gpu", 2).acquire().await?, permits, 1, 2).await?;
            }
            Ok(())
        }
    })
    .await;
    until("a client has the lock", async || {
        (shared[2].load(Ordering::SeqCst) > 0).then_some(())
    })
    .await;
    cluster.restart(3);
    results(clients).await.map(drop)
}

#[tokio::test]
async fn waiters_are_served_in_order_and_own_writes_are_combined() -> Result<(), Error> {
    // The next waiter overtakes one that needs longer than its reservation, as it may on a busy
    // machine.
    let deployment = Deployment::new(4, 1, CLIENTS as usize)
        .durable()
        .with_limits("[timing]\nreservation_ms = 10000");
    let cluster = Cluster::start(NODE, deployment, &[(1, Behavior::TwoVotes)]).await;
    let (client, space) = connect(&cluster, 0).await;
    let (held, mut waiters) = (space.mutex("m").lock().await?, JoinSet::new());
    for place in 1..=6 {
        let space = connect(&cluster, place % CLIENTS).await.1;
        waiters.spawn(async move {
            let lease = space.mutex("m").lock().await?;
            let turn = space.counter("turns").add(1).await?;
            lease.release().await.map(|()| turn == place.cast_signed())
        });
        let has_arrived = async || {
            let mut reports = client.inspect(TIMEOUT).await.ok()?.into_iter();
            let waiting =
                |status: ReplicaStatus| status.report.is_some_and(|report| report.waiters == place);
            reports.all(waiting).then_some(())
        };
        until("the client waits at all replicas", has_arrived).await;
    }
    held.release().await?;
    assert_eq!(results(waiters).await?, [true; 6]);

    let add = |_| async { space.counter("c").add(1).await };
    let counts = try_join_all((0..50).map(add)).await?;
    assert!(counts.into_iter().eq(1..=50));
    let versions = space.key("c").get::<i64>().await?.version;
    assert!(versions < 50, "the additions share versions");
    let append = async |value: u64| space.log("l").append(value).await;
    assert!(
        try_join_all((0..20).map(append))
            .await?
            .into_iter()
            .eq(0..20)
    );
    Ok(())
}

#[tokio::test]
async fn dead_holders_are_replaced_and_cut_off_holders_notice() -> Result<(), Error> {
    let mut cluster = start(&[]).await;
    cluster.kill(&[1]);
    let ((doomed, space), other) = (connect(&cluster, 0).await, connect(&cluster, 1).await.1);
    let space = space.with_lease_ttl(SHORT);
    let mut leaders = other.election("boss").watch::<u64>().await?;
    let first = space.election("boss").campaign(0).await?;
    let _others = (
        space.rw_lock("data").read().await?,
        space.semaphore("gpu", 1).acquire().await?,
    );
    // Closing does not release leases that the program still has.
    doomed.close().await;
    let second = other
        .with_lease_ttl(SHORT)
        .election("boss")
        .campaign(1)
        .await?;
    assert!(!first.is_held() && first.token() < second.token());
    for leader in [None, Some(0), None, Some(1)] {
        assert_eq!(leaders.next().await.transpose()?, Some(leader));
    }
    other.mutex("data").lock().await?.release().await?;
    other.semaphore("gpu", 1).acquire().await?.release().await?;

    cluster.kill(&[2]);
    second.lost().await;
    assert_matches!(second.release().await, Err(Error::LeaseLost));
    Ok(())
}

#[tokio::test]
async fn lease_that_expires_on_its_way_is_not_returned() {
    let cluster = start(&[]).await;
    let proxies = Proxies::start(cluster.deployment()).await;
    let config = Config::new(proxies.cluster.clone(), cluster.deployment().client(0));
    let client = Client::connect(config.expect("a client"))
        .await
        .expect("a quorum runs");
    // A round trip is shorter than the TTL, so renewals succeed, but longer than the part of the
    // TTL for which the holder trusts its lease.
    let slow = NetworkConditions {
        latency_ms: 910,
        ..NetworkConditions::default()
    };
    proxies.set(0..4, slow);
    let space = client
        .space("tools")
        .expect("a valid name")
        .with_lease_ttl(Duration::from_secs(2));
    let error = space.hold(("worker",)).await.expect_err("it has expired");
    assert_matches!(error.reason(), Error::LeaseLost, "{error}");
}

/// Uses `amount` of a resource for a moment, and checks that all holders together stay within its
/// capacity.
async fn occupy(lease: Lease, used: &AtomicU64, amount: u64, capacity: u64) -> Result<(), Error> {
    assert!(used.fetch_add(amount, Ordering::SeqCst) + amount <= capacity);
    tokio::time::sleep(Duration::from_millis(200)).await;
    used.fetch_sub(amount, Ordering::SeqCst);
    lease.release().await
}

async fn start(faulty: &[(u16, Behavior)]) -> Cluster {
    Cluster::start(
        NODE,
        Deployment::new(4, 1, CLIENTS as usize).durable(),
        faulty,
    )
    .await
}

fn restart_all(cluster: &mut Cluster) {
    cluster.kill(&[0, 2, 3]);
    for replica in [0, 2, 3] {
        cluster.restart(replica);
    }
}

async fn connect(cluster: &Cluster, number: u64) -> (Client, Space) {
    let client = cluster.client(number as usize).await;
    let space = client.space("tools").expect("a valid name");
    (client, space.with_timeout(Duration::from_secs(120)))
}

async fn each_client<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
    cluster: &Cluster,
    work: impl Fn(u64, Space) -> F,
) -> JoinSet<Result<T, Error>> {
    let mut clients = JoinSet::new();
    for number in 0..CLIENTS {
        clients.spawn(work(number, connect(cluster, number).await.1));
    }
    clients
}

async fn results<T: 'static>(tasks: JoinSet<Result<T, Error>>) -> Result<Vec<T>, Error> {
    tasks.join_all().await.into_iter().collect()
}
