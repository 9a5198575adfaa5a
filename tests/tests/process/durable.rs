//! Replicas that store their logs, and are killed, restarted, or lose their disks.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use bts_core::ids::ReplicaId;
use bts_core::reconfiguration::Preparation;
use bts_core::tuple::Tuple;
use bts_tests::process::{
    Cluster, Deployment, ScriptedClient, Workers, has_passed_in_user_namespace, until,
};
use tokio::time::{Duration, sleep};

use crate::NODE;

async fn cluster() -> Cluster {
    Cluster::start(NODE, Deployment::new(4, 1, 4).durable(), &[]).await
}

/// Starts a cluster, and three clients that work this many rounds.
async fn working(rounds: usize) -> (Cluster, Workers) {
    let cluster = cluster().await;
    let workers = Workers::working(cluster.deployment(), rounds).await;
    (cluster, workers)
}

/// Stops a replica cleanly, and starts it again.
async fn stop_and_start(cluster: &mut Cluster, replica: u16) {
    cluster.stop(replica).await;
    cluster.restart(replica);
    cluster.wait_ready(replica).await;
}

/// Stops replica 3, copies its store, and starts it again. Returns the directories of the store and
/// of the copy.
async fn copy_store(cluster: &mut Cluster) -> (PathBuf, PathBuf) {
    let data = cluster.deployment().data_of(ReplicaId(3));
    let copy = data.with_extension("copy");
    cluster.stop(3).await;
    copy_dir(&data, &copy);
    cluster.restart(3);
    cluster.wait_ready(3).await;
    (data, copy)
}

/// Asserts that the peers reject replica 3, because its log is shorter than it was.
async fn assert_old_copy_is_rejected(cluster: &mut Cluster) {
    cluster.wait_for_log(3, "but was durable up to").await;
    cluster
        .wait_for_log(3, "THIS REPLICA HAS LOST RECORDS")
        .await;
    serves_nobody(cluster, 3).await;
}

async fn serves_nobody(cluster: &Cluster, replica: u16) -> String {
    let mut scripted = ScriptedClient::new(cluster.deployment(), 0);
    match scripted.connect(ReplicaId(replica)).await {
        Ok(_) => panic!("replica {replica} serves clients"),
        Err(why) => why,
    }
}

#[tokio::test]
async fn durable_killed_replica_restores_its_state() {
    let (mut cluster, workers) = working(40).await;
    for round in 0..4 {
        workers.operations(12).await;
        cluster.node(round).kill();
        workers.operations(6).await;
        cluster.restart(round);
        cluster.wait_ready(round).await;
    }
    workers.finish().await;
    let log = cluster.node(0).log();
    assert!(log.contains("was not closed cleanly"), "{log}");
    assert!(log.contains("records of the write-ahead log"), "{log}");
}

#[tokio::test]
async fn durable_cluster_killed_at_once_loses_nothing() {
    let (mut cluster, workers) = working(60).await;
    for _ in 0..3 {
        workers.operations(20).await;
        cluster.kill(&[0, 1, 2, 3]);
        for replica in 0..4 {
            cluster.restart(replica);
        }
        for replica in 0..4 {
            cluster.wait_ready(replica).await;
        }
    }
    workers.finish().await;
}

/// During an upgrade, replicas are stopped and started one after the other. No operation fails.
#[tokio::test]
async fn durable_replicas_restarted_in_turn_fail_no_operation() {
    let (mut cluster, workers) = working(usize::MAX).await;
    for replica in 0..4 {
        workers.operations(12).await;
        stop_and_start(&mut cluster, replica).await;
    }
    workers.operations(12).await;
    workers.stop();
    workers.finish().await;
    for replica in 0..4 {
        let log = cluster.node(replica).log();
        assert!(log.contains("was closed cleanly"), "{log}");
    }
}

#[tokio::test]
async fn durable_a8_replica_with_a_wiped_disk_is_excluded() {
    let (mut cluster, workers) = working(30).await;
    workers.operations(25).await;
    cluster.node(3).kill();
    cluster
        .deployment()
        .erase(ReplicaId(3), Preparation::FirstStart);
    cluster.restart(3);
    cluster
        .wait_for_log(3, "THIS REPLICA HAS LOST RECORDS")
        .await;
    let why = serves_nobody(&cluster, 3).await;
    assert!(why.contains("lost records"), "{why}");
    // The peers still know this after their own restarts.
    for replica in 0..3 {
        stop_and_start(&mut cluster, replica).await;
    }
    let before = cluster.node(3).log().len();
    cluster.restart(3);
    until("it is refused again", async || {
        let log = cluster.node(3).log();
        let new = log.get(before..).unwrap_or_default();
        new.contains("THIS REPLICA HAS LOST").then_some(())
    })
    .await;
    workers.finish().await;
}

/// A8: the peers notice that a replica started from an older copy of its store.
#[tokio::test]
async fn durable_a8_replica_with_an_older_copy_is_excluded() {
    let mut cluster = cluster().await;
    let mut workers = Workers::connect(cluster.deployment(), 1..=3).await;
    workers = workers.resting(Duration::from_millis(50));
    workers.start(usize::MAX);
    workers.operations(12).await;
    let (data, copy) = copy_store(&mut cluster).await;
    workers.operations(25).await;
    // The peers store each second how far the log of the replica is durable.
    sleep(Duration::from_millis(2_500)).await;
    cluster.node(3).kill();
    fs::remove_dir_all(&data).expect("it exists");
    copy_dir(&copy, &data);
    cluster.restart(3);
    assert_old_copy_is_rejected(&mut cluster).await;
    workers.operations(12).await;
    workers.stop();
    workers.finish().await;
}

/// A8: a copy may lack only entries that nobody has taken. The peers notice this too, even if they
/// were killed themselves.
#[tokio::test]
async fn durable_a8_replica_without_the_last_entries_is_excluded() {
    let mut cluster = cluster().await;
    let mut scripted = cluster.scripted_client().await;
    scripted.write(Tuple(vec!["before the copy".into()])).await;
    let (data, copy) = copy_store(&mut cluster).await;
    let mut scripted = cluster.scripted_client().await;
    scripted.write(Tuple(vec!["after the copy".into()])).await;
    // The replica announces the length of its log after half a second, and the peers store it
    // within a second.
    sleep(Duration::from_secs(4)).await;
    cluster.kill(&[0, 1, 2, 3]);
    fs::remove_dir_all(&data).expect("it exists");
    copy_dir(&copy, &data);
    for replica in 0..4 {
        cluster.restart(replica);
    }
    assert_old_copy_is_rejected(&mut cluster).await;
}

fn copy_dir(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for file in fs::read_dir(from).expect("it exists") {
        let file = file.expect("it can be read");
        let target = to.join(file.file_name());
        if file.path().is_dir() {
            copy_dir(&file.path(), &target);
        } else {
            fs::copy(file.path(), target).expect("copied");
        }
    }
}

#[tokio::test]
async fn durable_directory_of_another_replica_is_refused() {
    let mut cluster = cluster().await;
    let deployment = cluster.deployment();
    let settings = deployment.settings_of(ReplicaId(0));
    let second = || {
        let mut run = Command::new(NODE)
            .args(["replica", "--config"])
            .arg(&settings)
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .expect("it was built with the tests");
        // The process ends when this pipe is closed.
        let _open = run.stdin.take();
        let run = run.wait_with_output().expect("it ends");
        assert_eq!(run.status.code(), Some(1));
        String::from_utf8_lossy(&run.stderr).into_owned()
    };
    let said = second();
    assert!(said.contains("is in use by process"), "{said}");
    let (own, other) = (
        deployment.data_of(ReplicaId(0)),
        deployment.data_of(ReplicaId(1)),
    );
    cluster.node(0).kill();
    cluster.node(1).kill();
    fs::remove_dir_all(&own).expect("it exists");
    copy_dir(&other, &own);
    let said = second();
    assert!(said.contains("the data of another replica"), "{said}");
    for file in fs::read_dir(&own).expect("it exists") {
        let log = file.expect("it exists").path();
        let mut bytes = fs::read(&log).unwrap_or_default();
        if bytes.starts_with(b"bts log") {
            bytes.iter_mut().skip(40).for_each(|byte| *byte ^= 0x55);
            fs::write(&log, bytes).expect("a writable directory");
        }
    }
    let said = second();
    assert!(said.contains("is damaged"), "{said}");
    assert!(said.contains("docs/recovering.md"), "{said}");
}

/// another program fills the disk of a replica.
#[tokio::test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
async fn durable_replica_without_free_space_answers_reads_and_recovers() {
    if has_passed_in_user_namespace() {
        return;
    }
    let mut deployment = Deployment::new(4, 1, 4).durable();
    let data = deployment.data_of(ReplicaId(2));
    assert!(deployment.mount_small_disk(2, 128));
    let mut cluster = Cluster::start(NODE, deployment, &[]).await;
    let workers = Workers::working(cluster.deployment(), usize::MAX).await;
    workers.operations(10).await;
    let hog = data.join("hog");
    let mut file = fs::File::create(&hog).expect("it is writable");
    // A write that does not fit fails, but stores a part of the bytes.
    while std::io::Write::write_all(&mut file, &vec![1; 1 << 20]).is_ok() {}
    drop(file);
    let filled = fs::metadata(&hog).expect("it exists").len();
    assert!(filled > 1 << 20, "{filled}");
    cluster.wait_for_log(2, "Until disk space is freed").await;
    workers.operations(20).await;
    let report = cluster.report(ReplicaId(2)).await;
    let problem = &report.problems[0];
    assert!(
        ["disk_full", "disk_reserve"].contains(&&*problem.name),
        "{problem:?}"
    );
    fs::remove_file(&hog).expect("it exists");
    cluster
        .wait_for_log(2, "the disk has enough free space again")
        .await;
    workers.operations(20).await;
    workers.stop();
    workers.finish().await;
    stop_and_start(&mut cluster, 2).await;
}

/// only the total size counts, and only before the first start.
#[tokio::test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
async fn durable_small_disk_is_refused_only_without_data() {
    if has_passed_in_user_namespace() {
        return;
    }
    let mut deployment = Deployment::new(1, 0, 1).durable();
    let data = deployment.data_of(ReplicaId(0));
    assert!(deployment.mount_small_disk(0, 128));
    let mut cluster = Cluster::start(NODE, deployment, &[]).await;
    let space = cluster.space(0, "jobs").await;
    space.out((1,)).await.expect("it fits");
    cluster.stop(0).await;
    let resized = Command::new("mount")
        .args(["-o", "remount,size=56m"])
        .arg(&data)
        .status();
    assert!(resized.expect("it is installed").success());
    let hog = fs::write(data.join("hog"), vec![1; 56 << 20]);
    hog.expect_err("it fills the disk");
    cluster.restart(0);
    cluster.wait_ready(0).await;
    assert_eq!(space.purge_own().await.expect("takes need no space"), 1);
    cluster.stop(0).await;

    for entry in fs::read_dir(&data).expect("it exists") {
        let path = entry.expect("it exists").path();
        let removed = fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path));
        removed.expect("a writable directory");
    }
    bts_link::data_dir::prepare(&data, Preparation::FirstStart).expect("a writable directory");
    cluster.restart(0);
    let refusal = "it has 56 MiB, but a replica needs at least 128 MiB";
    cluster.wait_for_log(0, refusal).await;
}

#[tokio::test]
async fn durable_replica_logs_sighup_and_serves_on() {
    let mut cluster = Cluster::start(NODE, Deployment::new(1, 0, 1).durable(), &[]).await;
    let kill = format!("kill -HUP {}", cluster.node(0).pid());
    let sent = Command::new("sh").args(["-c", &kill]).status();
    assert!(sent.expect("it is installed").success());
    cluster.wait_for_log(0, "ignored SIGHUP").await;
    cluster.wait_ready(0).await;
    cluster.stop(0).await;
}

/// the default quota follows the disk space, also if another program had most of the disk at
/// the start.
#[tokio::test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
async fn durable_quota_grows_when_the_disk_is_cleaned() -> Result<(), Box<dyn std::error::Error>> {
    if has_passed_in_user_namespace() {
        return Ok(());
    }
    let mut deployment = Deployment::new(1, 0, 2).durable();
    let data = deployment.data_of(ReplicaId(0));
    assert!(deployment.mount_small_disk(0, 800));
    fs::write(data.join(".hog"), vec![1; 730 << 20])?;
    let cluster = Cluster::start(NODE, deployment, &[]).await;
    let space = cluster.client(1).await.space("jobs")?;
    fs::remove_file(data.join(".hog"))?;
    space
        .out_all((0..150).map(|_| ("x".repeat(60_000),)))
        .await?;
    Ok(())
}
