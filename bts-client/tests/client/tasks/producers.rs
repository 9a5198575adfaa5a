//! Results, ids, delays, order and dependencies.

use std::sync::{Arc, Mutex};

use bts_client::tasks::{Outcome, Priority, Push, TaskError, TaskState};
use bts_client::{Field, Tuple, template};
use futures_util::TryStreamExt;
use futures_util::future::join_all;

use super::*;

#[tokio::test]
async fn result_can_be_read_by_id_until_it_is_removed() {
    let tasks = queue::<String, String>("own-result").await;
    let mut followed = tasks.follow().await.expect("a watch");
    let long = "long".repeat(30_000);
    let pushed = tasks
        .push_all(["ann".into(), long.clone()])
        .await
        .expect("two tasks");
    tokio::spawn(tasks.worker().run(|name| async move { name + "!" }));
    let elsewhere = queue::<String, String>("own-result")
        .await
        .task(pushed[0].id());
    for handle in [&pushed[0], &elsewhere, &elsewhere] {
        assert_eq!(handle.wait().await.expect("a result"), "ann!");
    }
    assert_eq!(pushed[1].wait().await.expect("a result"), long + "!");
    for _ in 0..2 {
        let finished = followed.next().await.expect("no end").expect("a result");
        assert_eq!(finished.result, Ok(finished.task + "!"));
        assert_eq!(
            tasks
                .results()
                .try_collect::<Vec<_>>()
                .await
                .expect("results")
                .len(),
            2
        );
    }
    assert!(elsewhere.remove().await.expect("an answer"));
    assert!(matches!(
        pushed[0].wait().await,
        Err(TaskError::Gone { .. })
    ));
}

#[tokio::test]
async fn waiting_ends_with_the_timeout_or_with_the_task() {
    let (_, space) = connect("wait").await;
    let task = space.tasks::<u8, u8>("q").push(1).await.expect("a task");
    let impatient = space.with_timeout(SHORT).tasks::<u8, u8>("q");
    let waited = impatient.task(task.id()).wait().await;
    assert!(
        matches!(waited, Err(TaskError::Unfinished { .. })),
        "{waited:?}"
    );
    let tasks = space.tasks::<u8, u8>("q");
    let (waited, cleared) = tokio::join!(task.wait(), tasks.clear());
    assert!(matches!(waited, Err(TaskError::Gone { .. })), "{waited:?}");
    assert_eq!(cleared.expect("a number"), 1);
}

#[tokio::test]
async fn results_end_by_time_or_number_and_the_oldest_go_first() {
    let tasks = queue::<u64, u64>("retention").await;
    for keep in [Duration::ZERO, SHORT] {
        tasks
            .clone()
            .keep_results(keep)
            .push(0)
            .await
            .expect("a task");
    }
    let worker = || tasks.worker().slots(1).results_max(5).until_empty();
    worker().run(async |it| it).await.expect("it ends");
    until(async || total(&tasks).await == 0).await;
    let mut pushed = Vec::new();
    for number in 0..12 {
        pushed.push(tasks.push(number).await.expect("a task"));
        worker().run(async |it| it).await.expect("it ends");
    }
    until(async || total(&tasks).await == 5).await;
    assert!(matches!(
        pushed[0].wait().await,
        Err(TaskError::Gone { .. })
    ));
    assert_eq!(pushed[11].wait().await.expect("a result"), 11);
}

#[tokio::test]
async fn pushes_of_one_id_from_several_clients_add_one_task() {
    let queues = join_all([(); 5].map(|()| queue::<u64, u64>("ids"))).await;
    for round in 0..8 {
        let once = || Push::default().id(format!("order-{round}"));
        let pushes = (0..)
            .zip(&queues)
            .map(|(number, it)| it.push_with(number, once()));
        let handles: Result<Vec<_>, _> = join_all(pushes).await.into_iter().collect();
        let handles = handles.expect("handles");
        assert_eq!(handles.iter().filter(|it| it.is_new()).count(), 1);
    }
    let tasks = &queues[0];
    let worked = tasks.worker().until_empty().run(async |it| it).await;
    assert_eq!(worked.expect("it ends").finished, 8);
    let again = async || {
        tasks
            .push_with(9, Push::default().id("order-0"))
            .await
            .expect("a handle")
    };
    assert!(!again().await.is_new());
    assert!(tasks.task("order-0").remove().await.expect("an answer"));
    assert!(again().await.is_new());
}

#[tokio::test]
async fn one_worker_takes_tasks_by_priority_and_then_the_oldest_first() {
    let tasks = queue::<u64, u64>("order").await;
    for (numbers, priority) in [
        (60..90, Priority::Low),
        (3..60, Priority::Normal),
        (0..3, Priority::High),
    ] {
        let pushed = tasks.push_all_with(numbers, Push::default().priority(priority));
        pushed.await.expect("tasks");
    }
    let order = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&order);
    let worker = tasks.worker().slots(1).until_empty();
    let worked = worker.run(move |number| {
        noted.lock().expect("no panic").push(number);
        async move { number }
    });
    worked.await.expect("it ends");
    assert_eq!(*order.lock().expect("no panic"), Vec::from_iter(0..90));
}

#[tokio::test]
async fn delayed_and_failed_tasks_occupy_no_worker() {
    let tasks = queue::<String, u32>("time").await;
    let delayed = async |delay| {
        tasks
            .push_with("ok".into(), Push::default().delay(delay))
            .await
    };
    let (late, soon) = (
        delayed(LONG).await.expect("a task"),
        delayed(SHORT).await.expect("a task"),
    );
    let slow = tasks
        .clone()
        .backoff(LONG)
        .push("bad".into())
        .await
        .expect("a task");
    let quick = tasks
        .clone()
        .backoff(SHORT)
        .push("bad".into())
        .await
        .expect("a task");
    tokio::spawn(tasks.worker().slots(1).run_with(|task, job| async move {
        job.report("a log");
        if task == "ok" {
            Ok(job.attempt())
        } else {
            Err(format!("attempt {}", job.attempt()))
        }
    }));
    assert_eq!(soon.wait().await.expect("a result"), 1);
    let Err(TaskError::Failed { failed, .. }) = quick.wait().await else {
        panic!("the task must fail");
    };
    assert_eq!(failed.errors, ["attempt 1", "attempt 2", "attempt 3"]);
    let info = slow.info().await.expect("the task exists");
    assert_eq!(
        (info.state, info.attempts, &*info.report),
        (TaskState::Scheduled, 1, "a log")
    );
    assert!(info.worker.is_some_and(|it| it.starts_with("alice@")) && info.duration.is_some());
    assert_eq!(state(&late).await, TaskState::Scheduled);
    assert_eq!(tasks.retry_failed().await.expect("a number"), 1);
}

#[tokio::test]
async fn task_waits_for_more_dependencies_than_its_tuple_can_name() {
    let tasks = queue::<u64, u64>("fan-in").await;
    let gate = tasks
        .push_with(0, Push::default().delay(LONG))
        .await
        .expect("a task");
    let parts = tasks.push_all(1..=400).await.expect("tasks");
    let ids = || parts.iter().map(Handle::id);
    let high = Push::default().priority(Priority::High);
    let sum = tasks
        .push_with(1000, high.clone().after(ids()))
        .await
        .expect("a task");
    let doomed = tasks
        .push_with(2000, high.after(ids().chain([gate.id()])))
        .await
        .expect("a task");
    let others = Arc::new(tasks.clone());
    tokio::spawn(tasks.worker().slots(4).run(move |number| {
        let others = Arc::clone(&others);
        async move {
            match number {
                1000 => others
                    .results()
                    .try_collect::<Vec<_>>()
                    .await
                    .map(|it| it.len() as u64),
                _ => Ok(number),
            }
        }
    }));
    assert_eq!(sum.wait().await.expect("a result"), 400);
    assert_eq!(state(&doomed).await, TaskState::Blocked);
    assert!(gate.cancel().await.expect("an answer"));
    let error = doomed.wait().await.expect_err("it fails").to_string();
    assert!(
        error.contains(&format!("dependency {} has failed", gate.id())),
        "{error}"
    );
}

#[tokio::test]
async fn chain_of_dependencies_costs_a_few_steps_for_each_task() {
    const LENGTH: u64 = 25;
    let (_, space) = connect("chain").await;
    let tasks = space.tasks::<u64, u64>("q");
    let mut last = tasks.push(0).await.expect("a task");
    for number in 1..LENGTH {
        last = tasks
            .push_with(number, Push::default().after([last.id()]))
            .await
            .expect("a task");
    }
    let claims = space
        .watch(template!["task", _, _, "running", _, _, _, _, _, _, _, _])
        .await;
    let mut claims = claims.expect("a watch");
    tokio::spawn(tasks.worker().slots(2).run(async |it| it));
    let mut counted = 0;
    let counting = async {
        while claims.next().await.is_some() {
            counted += 1;
            assert!(
                counted < 8 * LENGTH,
                "the checks must not spread along the chain"
            );
        }
    };
    tokio::select! {
        result = last.wait() => assert_eq!(result.expect("a result"), LENGTH - 1),
        () = counting => panic!("the watch has ended"),
    }
}

/// Otherwise a worker that dies just after this step would leave the task to its slow timer.
#[tokio::test]
async fn no_task_is_behind_a_dependency_once_its_block_has_ended() {
    let (_, space) = connect("behind").await;
    let tasks = space.tasks::<u8, u8>("q");
    let gate = tasks.push_with(0, Push::default().delay(LONG)).await;
    let gate = gate.expect("a task");
    let middle = tasks.push_with(1, Push::default().after([gate.id()])).await;
    let middle = middle.expect("a task");
    let last = tasks
        .push_with(2, Push::default().after([middle.id()]))
        .await;
    let last = last.expect("a task");
    tokio::spawn(tasks.worker().slots(1).run(async |it| it));
    let behind = || template!["task", _, _, "blocked", _, _, _, _, middle.id(), _, _, _];
    space.rd(behind()).await.expect("a blocked task");
    let failed = template!["task", _, _, "failed", middle.id(), _, _, _, _, _, _, _];
    let read = async { space.rd(failed).await.and(space.rdp(behind()).await) };
    let (cancelled, found) = tokio::join!(gate.cancel(), read);
    assert!(cancelled.expect("an answer") && found.expect("an answer").is_none());
    assert!(matches!(last.wait().await, Err(TaskError::Failed { .. })));
}

#[tokio::test]
async fn dependency_must_exist_until_it_is_seen_to_be_done() {
    let (_, space) = connect("dependencies").await;
    let (build, publish) = (
        space.tasks::<u8, u8>("build"),
        space.tasks::<u8, u8>("publish"),
    );
    let first = build.push(1).await.expect("a task");
    let after = || Push::default().after([first.id()]);
    assert!(matches!(
        publish.push_with(2, after()).await,
        Err(TaskError::Gone { .. })
    ));
    let second = build.push_with(2, after()).await.expect("a task");
    assert!(first.cancel().await.expect("an answer") && first.remove().await.expect("an answer"));
    tokio::spawn(build.worker().run(async |it| it));
    let error = second.wait().await.expect_err("it fails").to_string();
    assert!(error.contains("is gone"), "{error}");
}

#[tokio::test]
async fn queues_are_listed_and_a_mistyped_name_gets_a_hint() {
    let (_, space) = connect("listing").await;
    space
        .tasks::<u8, u8>("hashes")
        .push_all(0..3)
        .await
        .expect("tasks");
    let worker = space.tasks::<u8, u8>("idle").worker();
    tokio::spawn(worker.run(async |it| it));
    until(async || space.workers().await.expect("workers").len() == 1).await;
    let queues = space.queues().await.expect("queues");
    let rows = queues
        .iter()
        .map(|it| (&*it.name, it.count(TaskState::Waiting), it.workers));
    assert_eq!(Vec::from_iter(rows), [("hashes", 3, 0), ("idle", 0, 1)]);
    let error = space.tasks::<u8, u8>("hahses").task("a").wait().await;
    assert!(
        error
            .expect_err("no task")
            .to_string()
            .ends_with("did you mean \"hashes\"?")
    );
    assert_eq!(space.tasks::<u8, u8>("other").hint().await, None);
}

#[tokio::test]
async fn malformed_task_fails_without_reaching_the_program() {
    let (_, space) = connect("malformed").await;
    let tasks = space.tasks::<u8, u8>("q");
    tasks.push(1).await.expect("a task");
    let all = template![_, _, _, _, _, _, _, _, _, _, _, _];
    let genuine = space.rd(all).await.expect("the tuple");
    let mut forged: Tuple = bts_client::to_tuple(&genuine).expect("a tuple");
    forged.0[4] = Field::from("../../etc/passwd");
    space.out(forged).await.expect("a tuple");
    let worked = tasks
        .worker()
        .until_empty()
        .run(async |it| Outcome::Done(it))
        .await;
    assert_eq!(worked.expect("it ends").finished, 1);
    let failed: Vec<_> = tasks
        .list(TaskState::Failed)
        .try_collect()
        .await
        .expect("a list");
    assert!(failed[0].errors[0].contains("malformed") && !failed[0].id.contains('/'));
}
