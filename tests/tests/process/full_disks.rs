//! Full clusters. A client that fills its quota does not stop others from writing.
//! If the whole store is full, clients can still take tuples, which frees disk space, and workers
//! can still empty a queue.

use std::fs;
use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use bts_client::admin::Operator;
use bts_client::tasks::{Attempt, Handle};
use bts_client::{Error, Space, template};
use bts_core::ids::ReplicaId;
use bts_tests::process::{Cluster, Deployment, TIMEOUT, has_passed_in_user_namespace, until};
use futures_util::future::join_all;

use crate::NODE;

/// The smallest size that a store can have.
const STORE_BYTES: u64 = 64 << 20;
/// How long an operation waits for free disk space before the client gives up.
const SHORT: Duration = Duration::from_secs(4);

/// Starts four replicas, each with a small store.
async fn small_cluster(limits: &str) -> Cluster {
    let limits = format!("store_bytes = {STORE_BYTES}\n{limits}");
    let deployment = Deployment::new(4, 1, 3).durable().with_limits(&limits);
    Cluster::start(NODE, deployment, &[]).await
}

fn junk(number: u64) -> (&'static str, u64, String) {
    ("junk", number, "x".repeat(60_000))
}

/// Writes tuples until one is refused. Returns how many were written, and the refusal.
async fn fill(space: &Space) -> (u64, String) {
    let space = space.clone().with_timeout(SHORT);
    for number in 0..STORE_BYTES / 60_000 {
        match space.out(junk(number)).await {
            Ok(_) => {}
            Err(error @ Error::Timeout { .. }) => return (number, error.to_string()),
            Err(error) => panic!("{error}"),
        }
    }
    panic!("a full store refused nothing");
}

async fn take_junk(space: &Space, count: u64) {
    for _ in 0..count {
        let taken = space.inp(template!["junk", ?u64, ?String]).await;
        assert!(taken.expect("it is taken").is_some());
    }
}

async fn push_tasks(space: &Space) -> Vec<Handle<u64>> {
    let queue = space.tasks::<u64, u64>("squares");
    queue.push_all(0..20).await.expect("they fit")
}

/// Runs the tasks, of which one fails at first. Then reads and removes their results.
async fn empty_queue(space: &Space, tasks: Vec<Handle<u64>>) {
    let queue = space.tasks::<u64, u64>("squares").backoff(Duration::ZERO);
    let square = async |number: u64, attempt: Attempt| match (number, attempt.number()) {
        (7, 1) => Err("not yet"),
        _ => Ok(number * number),
    };
    let working = tokio::time::timeout(4 * TIMEOUT, queue.worker().until_empty().run(square));
    let worked = working.await.expect("no step needs more space");
    assert_eq!(worked.expect("it has the rights").finished, 20);
    for (number, task) in (0..).zip(tasks) {
        assert_eq!(task.wait().await.expect("a result"), number * number);
    }
    assert_eq!(queue.clear().await.expect("takes need no space"), 20);
}

/// By default one client can use less than a tenth of the store.
#[tokio::test]
async fn full_disks_r72_one_client_fills_its_quota_and_empties_it() {
    let cluster = small_cluster("").await;
    let (one, other) = (
        cluster.space(1, "jobs").await,
        cluster.space(2, "jobs").await,
    );
    let (written, refusal) = fill(&one).await;
    assert!(refusal.contains("may store at most"), "{refusal}");
    assert!(written * 60_000 <= STORE_BYTES / 10, "{written}");
    for number in 0..5 {
        other.out(junk(number)).await.expect("its own quota");
    }
    take_junk(&one, written / 2).await;
    one.out(("task", 1_u64)).await.expect("within the quota");
}

/// With a large quota, one client fills the whole store. The disk headroom still lets clients take
/// tuples, which frees disk space for new ones.
#[tokio::test]
async fn full_disks_r33_full_cluster_recovers_by_takes() {
    let cluster = small_cluster("stored_bytes_per_client = 1000000000").await;
    let (one, other) = (
        cluster.space(1, "jobs").await,
        cluster.space(2, "jobs").await,
    );
    other.out(("task", 7_u64)).await.expect("it fits");
    let tasks = push_tasks(&other).await;
    let (written, refusal) = fill(&one).await;
    assert!(refusal.contains("the store is full"), "{refusal}");
    let done = other.swap(template!["task", ?u64], |(_, task)| ("done", task));
    let done = done.await.expect("it stores no more than it removes");
    assert_eq!(done.1, 7);
    let report = cluster.report(ReplicaId(0)).await;
    assert_eq!(report.problems[0].name, "disk_reserve");
    empty_queue(&other, tasks).await;
    take_junk(&one, written).await;
    until("new entries fit", async || {
        let space = other.clone().with_timeout(SHORT);
        space.out(junk(0)).await.ok()
    })
    .await;
    one.out(junk(0)).await.expect("for everybody");
}

/// Another program leaves no disk space at all, so the takes have only that of the ballast.
#[tokio::test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
async fn full_disks_r33_purge_works_after_another_program_filled_the_disk() {
    const COUNT: u64 = 2000;
    if has_passed_in_user_namespace() {
        return;
    }
    let mut deployment = Deployment::new(1, 0, 1).durable();
    let data = deployment.data_of(ReplicaId(0));
    assert!(deployment.mount_small_disk(0, 128));
    let mut cluster = Cluster::start(NODE, deployment, &[]).await;
    let space = cluster.space(0, "jobs").await.with_timeout(TIMEOUT);
    let tuples = (0..COUNT).map(|number| (number,));
    space.out_all(tuples).await.expect("they fit");
    // On ext4, less than the whole ballast becomes free. Shortening the file imitates this.
    let ballast = fs::File::options().write(true).open(data.join("ballast"));
    let shortened = ballast.and_then(|ballast| ballast.set_len(7 << 20));
    shortened.expect("a new store has a ballast");
    let hog = data.join("hog");
    fs::write(&hog, vec![1; 128 << 20]).expect_err("it fills the disk");
    assert_eq!(space.purge_own().await.expect("they are removed"), COUNT);
    cluster.wait_for_log(0, "this replica stores nothing").await;
    fs::remove_file(&hog).expect("it exists");
    space.out((0,)).await.expect("there is room again");
}

/// Replica 3 has missed a change, and returns without room for the next state.
#[tokio::test]
#[cfg_attr(not(has_namespaces), ignore = "needs `ip` and namespaces")]
async fn full_disks_stalled_change_is_reported() {
    if has_passed_in_user_namespace() {
        return;
    }
    let mut deployment = Deployment::with_operators(4, 1, 1, 1).durable();
    let hog = deployment.data_of(ReplicaId(3)).join("hog");
    assert!(deployment.mount_small_disk(3, 128));
    let mut cluster = Cluster::start(NODE, deployment, &[]).await;
    cluster.stop(3).await;
    let operator = Operator::connect(&cluster.deployment().config(0)).await;
    let mut operator = operator.expect("three replicas suffice");
    let mut change = operator.cluster().unchanged();
    change.replicas[2] = cluster.add_replica(4);
    operator.approve(change).await.expect("an operator");
    // The replica would otherwise delete its ballast to make room.
    fs::remove_file(hog.with_file_name("ballast")).expect("a new store has a ballast");
    fs::write(&hog, vec![1; 128 << 20]).expect_err("it fills the disk");
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let http = listener.local_addr().expect("it is bound");
    drop(listener);
    let settings = cluster.deployment().settings_of(ReplicaId(3));
    let text = fs::read_to_string(&settings).expect("it exists");
    fs::write(&settings, format!("http = \"{http}\"\n{text}")).expect("a writable file");
    cluster.restart(3);
    until("replica 3 says that its disk is full", async || {
        let mut stream = TcpStream::connect(http).ok()?;
        stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").ok()?;
        let answer = io::read_to_string(stream).ok()?;
        answer.contains("disk_full").then_some(())
    })
    .await;
}

/// Replicas 2 and 3 have room for fewer than 550 tuples.
#[tokio::test]
async fn full_disks_r75_partial_tuples_are_listed_and_removed() {
    let limits = format!("store_bytes = {STORE_BYTES}\nstored_bytes_per_client = 1000000000");
    remove_partial_tuples(&limits, 650).await;
}

/// Replicas 2 and 3 have room for fewer than 140 tuples, in the quota and the copy quota together.
#[tokio::test]
async fn full_quotas_r75_partial_tuples_are_listed_and_removed() {
    remove_partial_tuples("stored_bytes_per_client = 4194304", 220).await;
}

/// Writes `count` tuples, of which two replicas with these limits refuse the last ones.
async fn remove_partial_tuples(limits: &str, count: u64) {
    let deployment = Deployment::new(4, 1, 1).durable();
    for replica in [2, 3] {
        let file = deployment.settings_of(ReplicaId(replica));
        let settings = fs::read_to_string(&file).expect("every replica has settings");
        fs::write(file, format!("{settings}\n[limits]\n{limits}\n")).expect("it is writable");
    }
    let cluster = Cluster::start(NODE, deployment, &[]).await;
    let space = cluster.space(0, "jobs").await;
    let entries_at = async |replica| cluster.report(ReplicaId(replica)).await.entries;
    for first in (0..count).step_by(10) {
        let writing = join_all((first..first + 10).map(|number| space.out(junk(number))));
        let stored = until("two replicas store the tuples", async || {
            (entries_at(0).await.min(entries_at(1).await) == first + 10).then_some(())
        });
        tokio::select! {
            _ = writing => {}
            () = stored => {}
        }
    }
    let all = || template!["junk", ?u64, ?String];
    until("all tuples are listed", async || {
        (space.count(all()).await.expect("they are listed") == count).then_some(())
    })
    .await;
    assert!(entries_at(2).await < count - 50);
    let last = space.inp(template!["junk", count - 1, ?String]).await;
    assert!(last.expect("it is taken").is_some());
    assert_eq!(
        space.purge_own().await.expect("they are removed"),
        count - 1
    );
    assert_eq!(space.count(all()).await.expect("none is left"), 0);
    let patient = space.with_timeout(TIMEOUT);
    patient.out(junk(0)).await.expect("there is room again");
}
