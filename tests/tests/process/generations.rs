//! Checkpoints and drops with real processes.

use bts_client::admin::{ApprovalOutcome, Operator};
use bts_client::{Error, Space, template};
use bts_core::ids::ReplicaId;
use bts_core::ids::SpaceName;
use bts_core::key;
use bts_core::reconfiguration::Selection;
use bts_core::reconfiguration::{ChangeReply, ChangeRequest};
use bts_link::Poller;
use bts_tests::process::{Cluster, Deployment, TIMEOUT, has_passed_in_user_namespace, until};
use futures_util::future::try_join_all;
use std::assert_matches;
use std::time::Duration;

use crate::NODE;

/// Each name uses over 2 KiB, so these need more than a quota.
const NAMES: usize = 600;

type Outcome = Result<(), Box<dyn std::error::Error>>;

#[tokio::test]
async fn checkpoints_free_the_quota_of_released_locks_while_a_replica_is_down() -> Outcome {
    let limits = "stored_bytes_per_client = 1048576\n[timing]\ngeneration_ms = 5000";
    let deployment = Deployment::new(4, 1, 1).durable().with_limits(limits);
    let mut cluster = Cluster::start(NODE, deployment, &[]).await;
    let client = cluster.client(0).await;
    let space = client.space("jobs")?.with_timeout(4 * TIMEOUT);
    let reused = space.mutex("reused");
    let first = reused.lock().await?;
    let token = first.token();
    first.release().await?;
    cluster.node(3).kill();
    let mut released = 0;
    for first in (0..NAMES).step_by(20) {
        let turn = |name| lock_and_release(&space, name);
        let turns = try_join_all((first..first + 20).map(turn)).await?;
        released += turns
            .into_iter()
            .filter(|was_released| *was_released)
            .count();
    }
    assert!(
        released >= NAMES - 60,
        "only {released} locks were released"
    );
    assert!(client.cluster().configuration().generation().key_floor > 0);
    assert!(reused.lock().await?.token() > token);
    // The replica and a new client know only generation 0.
    cluster.restart(3);
    cluster.node(0).kill();
    let late = cluster.space(0, "jobs").await;
    assert!(late.key("new").compare_and_set(0, 1).await?.is_some());
    Ok(())
}

/// Returns false if the outcome is unknown. Only the second checkpoint frees garbage, and a write
/// that has waited for both is old by then.
async fn lock_and_release(space: &Space, name: usize) -> Result<bool, Error> {
    let mutex = space
        .with_lease_ttl(4 * TIMEOUT)
        .mutex(&format!("job-{name}"));
    match async { mutex.lock().await?.release().await }.await {
        Ok(()) => Ok(true),
        Err(Error::Forgotten) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Follows "A client has misbehaved" in docs/running.md.
#[tokio::test]
async fn drops_repair_a_permanent_key_and_trim_a_log() -> Outcome {
    let deployment = Deployment::with_operators(4, 1, 2, 1).durable();
    let cluster = Cluster::start(NODE, deployment, &[]).await;
    let (space, mallory) = (cluster.space(0, "jobs").await, cluster.client(1).await);
    mallory.space("jobs")?.key("owner").once(1).await?;
    assert_matches!(
        space.key("owner").set(2).await,
        Err(Error::Permanent { .. })
    );
    for value in 0..5 {
        space.log("events").append(value).await?;
    }
    let config = cluster.deployment().config(0);
    let mut operator = Operator::connect(&config).await?;
    let mut change = operator.cluster().unchanged();
    change.policy.remove(&mallory.public_key());
    let front = Selection::Keys {
        space: SpaceName::new("jobs")?,
        name_hash: key::hash_of("log/events"),
        below: 4,
    };
    change.drops = vec![Selection::Client(mallory.public_key()), front];
    assert_eq!(operator.approve(change).await?, ApprovalOutcome::Done);
    assert_eq!(space.key("owner").set(2).await?, 3);
    assert_eq!(space.log("events").append(5).await?, 5);
    let mut values = space.log("events").read_from::<u64>(0);
    for expected in [Some((4, 4)), Some((5, 5)), None] {
        assert_eq!(values.next().await.transpose()?, expected);
    }
    Ok(())
}

/// an operation that misses a whole generation fails, so operators cannot end one at once.
#[tokio::test]
async fn changes_in_a_row_leave_time_for_operations_in_progress() -> Outcome {
    let cluster = Cluster::start(NODE, Deployment::new(1, 0, 1).durable(), &[]).await;
    let config = cluster.deployment().config(0);
    let (mut operator, began) = (Operator::connect(&config).await?, std::time::Instant::now());
    for _ in 0..2 {
        let change = operator.cluster().unchanged();
        assert_eq!(operator.approve(change).await?, ApprovalOutcome::Done);
    }
    assert!(began.elapsed() >= Duration::from_secs(5));
    Ok(())
}

/// A file keeps the replica from filling its next store, as a large store or a slow disk would.
#[tokio::test]
async fn changes_become_known_while_a_replica_fills_its_store() -> Outcome {
    let deployment = Deployment::with_operators(1, 0, 1, 1).durable();
    let obstacle = deployment.data_of(ReplicaId(0)).join("generation.new");
    let cluster = Cluster::start(NODE, deployment, &[]).await;
    let space = cluster.space(0, "jobs").await;
    space.out((1,)).await?;
    std::fs::write(&obstacle, "")?;
    let config = cluster.deployment().config(0);
    let mut operator = Operator::connect(&config).await?;
    let (_, replica) = config.cluster().replicas().next().ok_or("one replica")?;
    let mut peer = Poller::new(
        &cluster.deployment().client(0),
        config.cluster(),
        replica.clone(),
    )?;
    let status = ChangeRequest::Status(config.cluster().configuration().id());
    let change = operator.cluster().unchanged();
    tokio::spawn(async move { operator.approve(change).await });
    let learn =
        async { while !matches!(peer.request(&status).await, Ok(ChangeReply::Ended(_))) {} };
    tokio::time::timeout(TIMEOUT, learn).await?;
    std::fs::remove_file(&obstacle)?;
    assert!(space.inp(template![1]).await?.is_some());
    Ok(())
}

/// Clients fill the store to its limit, and then replace a part of it, so that its snapshot differs
/// from the initial state.
#[tokio::test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
async fn changes_succeed_with_the_largest_store_that_a_disk_allows() -> Outcome {
    if has_passed_in_user_namespace() {
        return Ok(());
    }
    let deployment = Deployment::with_operators(1, 0, 1, 1).durable();
    let mut deployment = deployment.with_limits("stored_bytes_per_client = 1000000000");
    assert!(deployment.mount_small_disk(0, 240));
    let cluster = Cluster::start(NODE, deployment, &[]).await;
    let space = cluster.space(0, "jobs").await;
    let config = cluster.deployment().config(0);
    for _ in 0..2 {
        let impatient = space.with_timeout(Duration::from_secs(3));
        let block = || (0..20).map(|_| ("x".repeat(60_000),));
        while impatient.out_all(block()).await.is_ok() {}
        let mut operator = Operator::connect(&config).await?;
        let change = operator.cluster().unchanged();
        assert_eq!(operator.approve(change).await?, ApprovalOutcome::Done);
        for _ in 0..100 {
            space.inp(template![?String]).await?;
        }
    }
    Ok(())
}

/// A directory keeps the replicas from writing their snapshots, as a full disk would.
#[tokio::test]
async fn changes_r914_are_given_up_without_loss_and_finish_later() -> Outcome {
    let deployment = Deployment::with_operators(4, 1, 1, 1).durable();
    let obstacles = [0, 1, 2, 3].map(|replica| {
        deployment
            .data_of(ReplicaId(replica))
            .join("changes/unfinished")
    });
    let mut cluster = Cluster::start(NODE, deployment, &[]).await;
    let space = cluster.space(0, "jobs").await.with_timeout(4 * TIMEOUT);
    space.out_all([(1,), (2,)]).await?;
    obstacles.iter().try_for_each(std::fs::create_dir_all)?;
    let mut operator = Operator::connect(&cluster.deployment().config(0)).await?;
    let change = operator.cluster().unchanged();
    tokio::spawn(async move { operator.approve(change).await });
    for (replica, obstacle) in (0..).zip(obstacles) {
        cluster
            .wait_for_log(replica, "cannot store a snapshot")
            .await;
        std::fs::remove_dir(obstacle)?;
    }
    cluster
        .wait_for_log(0, "aborted, because the disk is too full")
        .await;
    space.swap(template![1], |_| (3,)).await?;
    cluster.restart(1);
    let next_store = cluster
        .deployment()
        .data_of(ReplicaId(0))
        .join("generation-1");
    until("the change is made", async || {
        next_store.exists().then_some(())
    })
    .await;
    let mut left = space.rd_all(template![?i64]).await?;
    left.sort_unstable();
    assert_eq!(left, [(2,), (3,)]);
    Ok(())
}

#[tokio::test]
async fn checkpoints_free_a_client_whose_live_data_nearly_fills_its_quota() -> Outcome {
    let limits = "stored_bytes_per_client = 1048576\n[timing]\ngeneration_ms = 2000";
    let deployment = Deployment::new(1, 0, 1).durable().with_limits(limits);
    let cluster = Cluster::start(NODE, deployment, &[]).await;
    let space = cluster.space(0, "jobs").await.with_timeout(4 * TIMEOUT);
    space
        .out_all((0..16).map(|_| ("x".repeat(59_000),)))
        .await?;
    let mut released = 0;
    for name in 0..70 {
        released += usize::from(lock_and_release(&space, name).await?);
    }
    assert!(released >= 60, "only {released} locks were released");
    Ok(())
}
