//! Backups of task queues.

use std::time::{Duration, SystemTime};

use bts_client::tasks::{self, Handle, Priority, Push, TaskInfo, TaskState, Tasks};
use bts_client::{Access, Client};
use futures_util::TryStreamExt;

use crate::site::Site;
use crate::{HOUR, Outcome, large, until};

type Queue = Tasks<Vec<u8>, Vec<u8>>;

/// So many long ids that a task stores some of them in pieces.
const DEPENDENCIES: u8 = 40;

fn queue(client: &Client, name: &str) -> Outcome<Queue> {
    // If only the worker may take a running task, the task looks like a lease.
    let take = Some(vec![client.public_key()]);
    let space = client
        .space("farm")?
        .with_access(Access { read: None, take });
    Ok(space.tasks(name))
}

fn id(id: &str) -> Push {
    Push::default().id(id)
}

async fn list(queue: &Queue, state: TaskState) -> Outcome<Vec<TaskInfo>> {
    Ok(queue.list(state).try_collect().await?)
}

async fn ids(queue: &Queue, state: TaskState) -> Outcome<Vec<String>> {
    Ok(list(queue, state)
        .await?
        .into_iter()
        .map(|it| it.id)
        .collect())
}

async fn has_state(task: &Handle<Vec<u8>>, state: TaskState) -> bool {
    task.info().await.is_ok_and(|it| it.state == state)
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_restores_tasks_of_every_state_alive_and_in_order() -> Outcome {
    let files = tempfile::tempdir()?;
    let old = Site::start(files.path(), "");
    let bob = old.client("bob").await;
    let jobs = queue(&bob, "jobs")?;
    let worker = jobs.worker().claim_ttl(HOUR);
    finish_three(&jobs, &worker).await?;
    jobs.push_with(vec![], id("cancelled"))
        .await?
        .cancel()
        .await?;
    jobs.push_with(large(3, 60_000), id("running")).await?;
    let _claim = worker.claim().await?;
    let blocked = jobs
        .push_with(vec![4], id("blocked").after(["running"]))
        .await?;
    tokio::select! {
        claim = worker.claim() => panic!("{:?} must wait", claim?.job().id()),
        checked = until(async || Ok(!ids(&jobs, TaskState::Blocked).await.expect("a quorum").is_empty())) => checked?,
    }
    assert!(has_state(&blocked, TaskState::Blocked).await);
    jobs.push_with(vec![5], id("low").priority(Priority::Low))
        .await?;
    jobs.push_with(vec![6], id("normal")).await?;
    let due = jobs
        .push_with(vec![7], id("later").delay(HOUR))
        .await?
        .info()
        .await?
        .due;
    let owned = jobs.owned().await?;
    owned.push(large(8, 60_000)).await?;
    push_fan_in(&queue(&bob, "fan-in")?).await?;
    let done = ids(&jobs, TaskState::Done).await?;
    // Left out: the worker, the owner's lease, and its task.
    old.expect("ann", "backup all", 0, &["left out 3 ", "saved 50 tuples"]);
    drop(old);

    let new = Site::start(files.path(), "");
    new.expect("ann", "restore all", 0, &["restored 50 tuples"]);
    let bob = new.client("bob").await;
    assert_eq!(bob.space("farm")?.workers().await?, []);
    let jobs = queue(&bob, "jobs")?;
    assert_eq!(ids(&jobs, TaskState::Done).await?, done);
    finish_jobs(&jobs, due).await?;
    let fan_in = queue(&bob, "fan-in")?;
    fan_in.worker().until_empty().run(async |task| task).await?;
    assert_eq!(
        ids(&fan_in, TaskState::Done).await?.pop(),
        Some("sum".into())
    );
    merge(&new, &jobs).await
}

/// Leaves results roughly in the opposite order of their pushes.
async fn finish_three(jobs: &Queue, worker: &tasks::Worker<Vec<u8>, Vec<u8>>) -> Outcome {
    for (name, priority) in [
        ("c", Priority::Low),
        ("b", Priority::Normal),
        ("a", Priority::High),
    ] {
        jobs.push_with(large(1, 60_000), id(name).priority(priority))
            .await?;
    }
    for _ in 0..3 {
        let result = tasks::Outcome::Done(large(2, 70_000));
        worker.claim().await?.finish(vec![result]).await?;
    }
    Ok(())
}

/// Checks that neither another state nor another task with the same id lets a merge add the id again.
async fn merge(new: &Site, jobs: &Queue) -> Outcome {
    jobs.task("normal").remove().await?;
    jobs.task("low").remove().await?;
    jobs.push_with(vec![9], id("low")).await?;
    let merged = [
        r#""low" in "jobs" belongs to another task"#,
        "restored 1 tuples",
    ];
    new.expect("ann", "restore all --merge", 1, &merged);
    assert_eq!(ids(jobs, TaskState::Waiting).await?, ["normal", "low"]);
    assert_eq!(jobs.info().await?.total(), 9);
    Ok(())
}

/// Pushes a task that depends on many others, and would otherwise run before them.
async fn push_fan_in(queue: &Queue) -> Outcome {
    let names: Vec<_> = (0..DEPENDENCIES).map(|it| format!("{it:0200}")).collect();
    let pushes = names.iter().map(|name| queue.push_with(vec![], id(name)));
    futures_util::future::try_join_all(pushes).await?;
    let sum = id("sum").priority(Priority::High).after(names);
    queue.push_with(vec![], sum).await?;
    Ok(())
}

async fn finish_jobs(jobs: &Queue, due: Option<SystemTime>) -> Outcome {
    assert_eq!(ids(jobs, TaskState::Failed).await?, ["cancelled"]);
    let waiting = ["blocked", "running", "normal", "low"];
    assert_eq!(ids(jobs, TaskState::Waiting).await?, waiting);
    let scheduled = list(jobs, TaskState::Scheduled).await?;
    assert!(due.is_some() && matches!(&scheduled[..], [later] if later.due == due));
    assert!(jobs.task("later").cancel().await?);
    assert!(jobs.task("cancelled").retry().await?);
    let worked = jobs.worker().slots(1).until_empty().run(async |task| task);
    assert_eq!(worked.await?.finished, 5);
    assert!(jobs.task("a").wait().await? == large(2, 70_000));
    assert!(jobs.task("running").wait().await? == large(3, 60_000));
    assert_eq!(jobs.task("blocked").wait().await?, [4]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_keeps_tasks_whose_timers_have_ended_but_not_old_results() -> Outcome {
    let files = tempfile::tempdir()?;
    let site = Site::start(files.path(), "");
    let bob = site.client("bob").await;
    // The timers must outlast the backup, also on a busy machine.
    let mut time = Duration::from_secs(2);
    let jobs = loop {
        let jobs = queue(&bob, "jobs")?.keep_results(time);
        let worker = jobs.worker().claim_ttl(time);
        let done = jobs.push_with(vec![1], id("done")).await?;
        jobs.push_with(vec![2], id("running")).await?;
        let claims = (worker.claim().await?, worker.claim().await?);
        let _ = claims.0.finish(vec![tasks::Outcome::Done(vec![])]).await;
        let delayed = jobs.push_with(vec![3], id("delayed").delay(time)).await?;
        site.command("ann", "backup all").output()?;
        let is_in_time = has_state(&done, TaskState::Done).await
            && has_state(&delayed, TaskState::Scheduled).await;
        if is_in_time {
            until(async || Ok(has_state(&delayed, TaskState::Waiting).await)).await?;
            // The claim in the backup may be younger than the delay.
            tokio::time::sleep(time).await;
        }
        jobs.clear().await?;
        if is_in_time {
            break jobs;
        }
        std::fs::remove_file(files.path().join("all"))?;
        time *= 2;
    };
    let restored = ["1 entries that have expired", "restored 2 tuples"];
    site.expect("ann", "restore all", 0, &restored);
    assert_eq!(
        ids(&jobs, TaskState::Waiting).await?,
        ["running", "delayed"]
    );
    Ok(())
}

/// A claim moves a task to the front of a listing, which then misses it.
#[tokio::test(flavor = "multi_thread")]
async fn backup_misses_no_task_while_workers_run() -> Outcome {
    let files = tempfile::tempdir()?;
    let site = Site::start(files.path(), "");
    let jobs = queue(&site.client("bob").await, "jobs")?;
    let jobs = jobs.attempts(u32::MAX).backoff(Duration::ZERO);
    // The inputs are so long that a listing has many parts.
    jobs.push_all(vec![large(0, 15_000); 150]).await?;
    let fail = async |_| Err::<Vec<u8>, _>("again");
    let working = tokio::spawn(jobs.worker().slots(8).run(fail));
    for file in ["1", "2"] {
        let saved = site.command("ann", &format!("backup {file}")).output()?;
        assert!(saved.stdout.starts_with(b"saved 150 tuples"), "{saved:?}");
    }
    assert!(!working.is_finished());
    Ok(())
}
