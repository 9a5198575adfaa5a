//! The worker loop: stopping, lost claims, and who gets the blame.

use std::future::pending;
use std::sync::Arc;

use bts_client::tasks::{Outcome, Priority, Push, TaskError, TaskState};
use bts_client::template;
use tokio::sync::Semaphore;

use super::*;

const TTL: Duration = Duration::from_secs(1);

/// Claims this many tasks, and dies.
async fn crash_with(space: &str, tasks: usize) {
    let (client, space) = connect(space).await;
    let worker = space.tasks::<u64, u64>("q").worker().claim_ttl(TTL);
    let mut claims = Vec::new();
    for _ in 0..tasks {
        claims.push(worker.claim().await.expect("a claim"));
    }
    client.close().await;
}

#[tokio::test]
async fn first_stop_lets_tasks_finish_and_the_second_returns_them() {
    let tasks = queue::<u64, u64>("stop").await;
    let pushed = tasks.push_all(0..2).await.expect("tasks");
    let (worker, gate) = (
        tasks.worker().slots(2).grace(LONG),
        Arc::new(Semaphore::new(0)),
    );
    let (stopper, opened) = (worker.stopper(), Arc::clone(&gate));
    let working = tokio::spawn(worker.run(move |number| {
        let gate = Arc::clone(&opened);
        async move {
            if number > 0 {
                pending::<()>().await;
            }
            drop(gate.acquire().await);
            number
        }
    }));
    until_count(&tasks, TaskState::Running, |it| it == 2).await;
    stopper.stop();
    let later = tasks.push(0).await.expect("a task");
    gate.add_permits(1);
    pushed[0].wait().await.expect("a result");
    stopper.stop();
    assert_eq!(
        working.await.expect("no panic").expect("it ends").finished,
        1
    );
    for task in [&pushed[1], &later] {
        let info = task.info().await.expect("the task exists");
        assert_eq!(
            (info.state, info.attempts, info.lost_claims),
            (TaskState::Waiting, 0, 0)
        );
    }
}

#[tokio::test]
async fn failure_long_after_a_stop_counts() {
    let tasks = queue::<u64, u64>("late-failure").await.attempts(1);
    let (task, worker) = (
        tasks.push(1).await.expect("a task"),
        tasks.worker().grace(LONG),
    );
    let stopper = worker.stopper();
    let working = worker.run(move |_| {
        stopper.stop();
        std::thread::sleep(3 * TTL);
        async { Err::<u64, _>("no") }
    });
    assert_eq!(working.await.expect("it ends").failed, 1);
    assert!(matches!(task.wait().await, Err(TaskError::Failed { .. })));
}

#[tokio::test]
async fn end_of_the_grace_period_returns_tasks() {
    let tasks = queue::<u64, u64>("grace").await;
    let (task, worker) = (
        tasks.push(1).await.expect("a task"),
        tasks.worker().grace(SHORT),
    );
    let stopper = worker.stopper();
    let working = tokio::spawn(worker.run(|_| pending::<u64>()));
    until(async || state(&task).await == TaskState::Running).await;
    stopper.stop();
    working.await.expect("no panic").expect("it ends");
    until(async || state(&task).await == TaskState::Waiting).await;
    assert_eq!(task.info().await.expect("the task exists").lost_claims, 0);
}

#[tokio::test]
async fn cancel_and_time_limit_free_the_slot_even_if_the_function_blocks() {
    let tasks = queue::<u64, u64>("limit").await.attempts(1);
    let hung = tasks.push(0).await.expect("a task");
    let limited = tasks
        .clone()
        .time_limit(SHORT)
        .push(0)
        .await
        .expect("a task");
    let last = tasks.push(1).await.expect("a task");
    tokio::spawn(
        tasks
            .worker()
            .slots(1)
            .claim_ttl(4 * TTL)
            .run(async |number| {
                if number == 0 {
                    std::thread::sleep(LONG);
                }
                number
            }),
    );
    until(async || state(&hung).await == TaskState::Running).await;
    assert!(hung.cancel().await.expect("an answer"));
    assert_eq!(last.wait().await.expect("a result"), 1);
    let error = limited.wait().await.expect_err("it fails").to_string();
    assert!(error.contains("time limit"), "{error}");
}

#[tokio::test]
async fn dropped_claims_and_claim_futures_strand_nothing() {
    let tasks = queue::<u64, u64>("dropped").await;
    let task = tasks.push(1).await.expect("a task");
    let worker = tasks.worker().claim_ttl(LONG);
    let mut patience = Duration::from_micros(100);
    // The timeouts fall into all stages of a claim. A stranded task would block the next round for ten minutes.
    while tokio::time::timeout(patience, worker.claim())
        .await
        .is_err()
    {
        until(async || state(&task).await == TaskState::Waiting).await;
        patience += patience / 4;
    }
    let claim = worker.claim().await.expect("a claim");
    assert_eq!(claim.job().attempt(), 1);
    claim
        .finish(vec![Outcome::Done(2)])
        .await
        .expect("it is delivered");
}

#[tokio::test]
async fn task_that_kills_workers_fails_without_its_neighbour() {
    let tasks = queue::<u64, u64>("poison").await;
    let poison = tasks.push(0).await.expect("a task");
    let neighbour = tasks.push(1).await.expect("a task");
    while !state(&poison).await.is_finished() {
        // Like a real worker, this one dies when it runs the poison, with whatever else it holds.
        let (client, space) = connect("poison").await;
        let worker = space.tasks::<u64, u64>("q").worker().claim_ttl(TTL);
        let is_shared = neighbour.info().await.expect("the task exists").lost_claims < 3;
        if is_shared {
            client.close().await;
            crash_with("poison", 2).await;
            until_count(&tasks, TaskState::Waiting, |it| it == 2).await;
            continue;
        }
        let claiming = async {
            loop {
                let claim = worker.claim().await.expect("a claim");
                if claim.inputs() == [0] {
                    return claim;
                }
                claim
                    .finish(vec![Outcome::Done(1)])
                    .await
                    .expect("it is delivered");
            }
        };
        let claim = tokio::select! { claim = claiming => claim, _ = poison.wait() => break };
        let second = tokio::time::timeout(5 * SHORT, worker.claim()).await;
        assert!(second.is_err(), "a suspect runs alone");
        client.close().await;
        drop(claim);
    }
    assert_eq!(poison.info().await.expect("the task exists").lost_claims, 6);
    tokio::spawn(tasks.worker().run(async |it| it));
    assert_eq!(neighbour.wait().await.expect("a result"), 1);
}

#[tokio::test]
async fn claim_survives_an_outage_unless_another_worker_gets_the_task() {
    let tasks = queue::<u64, u64>("expired").await;
    let task = tasks.push(1).await.expect("a task");
    let worker = tasks.worker().claim_ttl(LONG);
    let (_, space) = connect("expired").await;
    // Does what the replicas do when the claim expires.
    let expire = async || {
        let running = template![_, _, _, "running", _, _, _, _, _, _, _, _];
        let swapped = space.swap(running, |old| {
            let mut tuple = bts_client::to_tuple(&old).expect("a tuple");
            (tuple.0[3], tuple.0[6]) = ("waiting".into(), 1.into());
            tuple
        });
        swapped.await.map(drop).expect("a running task");
    };
    let first = worker.claim().await.expect("a claim");
    expire().await;
    let second = worker.claim().await.expect("a claim");
    let delivered = first.finish(vec![Outcome::Done(1)]).await;
    assert!(matches!(delivered, Err(TaskError::ClaimLost { .. })));
    expire().await;
    second
        .finish(vec![Outcome::Done(2)])
        .await
        .expect("it is delivered");
    assert_eq!(task.wait().await.expect("a result"), 2);
}

#[tokio::test]
async fn outdated_worker_passes_the_tasks_that_it_cannot_read() {
    let (_, space) = connect("outdated").await;
    let (new, old) = (
        space.tasks::<String, u64>("q").attempts(1),
        space.tasks::<u64, u64>("q"),
    );
    let high = Push::default().priority(Priority::High);
    let unusable = new
        .push_all_with(vec![String::from("text"); 100], high)
        .await
        .expect("tasks");
    let usable = old.push(7).await.expect("a task");
    tokio::spawn(old.worker().run(async |it| it));
    assert_eq!(usable.wait().await.expect("a result"), 7);
    tokio::spawn(new.worker().run(async |_| 1));
    for task in unusable {
        assert_eq!(task.wait().await.expect("a result"), 1);
    }
}

#[tokio::test]
async fn broken_worker_leaves_retries_to_a_busy_healthy_one() {
    let (_, space) = connect("broken").await;
    let tasks = space.tasks::<u64, u64>("q").backoff(SHORT);
    let (healthy, gate) = (tasks.worker().slots(1), Arc::new(Semaphore::new(0)));
    let (first, opened) = (tasks.push(0).await.expect("a task"), Arc::clone(&gate));
    tokio::spawn(healthy.run(move |number| {
        let gate = Arc::clone(&opened);
        async move { gate.acquire().await.map(|_| number) }
    }));
    until(async || state(&first).await == TaskState::Running).await;
    until(async || space.workers().await.expect("workers").len() == 1).await;
    tokio::spawn(tasks.worker().run(async |_| Err::<u64, _>("disk full")));
    let pushed = tasks.push_all(1..6).await.expect("tasks");
    for task in &pushed {
        until(async || {
            let info = task.info().await.expect("the task exists");
            assert_ne!(info.state, TaskState::Failed);
            info.report.starts_with("declined")
        })
        .await;
    }
    gate.add_permits(1);
    for task in pushed {
        task.wait().await.expect("a result");
    }
}
