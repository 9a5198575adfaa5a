//! Results, ids, delays, order and states.

use std::assert_matches;

use bts_client::tasks::{FailureReason, Files, Outcome, Priority, Push, TaskState};
use bts_client::{Effect, Error, ErrorKind};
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
    tokio::spawn(tasks.worker().run(|name, _| async move { name + "!" }));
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
    assert_matches!(pushed[0].wait().await, Err(Error::TaskGone { .. }));
}

#[tokio::test]
async fn waiting_ends_with_the_timeout_or_with_the_task() {
    let (_, space) = connect("wait").await;
    let task = space.tasks::<u8, u8>("q").push(1).await.expect("a task");
    let impatient = space.with_timeout(SHORT).tasks::<u8, u8>("q");
    let waited = impatient.task(task.id()).wait().await;
    assert_matches!(waited, Err(Error::Unfinished { .. }));
    let tasks = space.tasks::<u8, u8>("q");
    let (waited, cleared) = tokio::join!(task.wait(), tasks.clear());
    assert_matches!(waited, Err(Error::TaskGone { .. }));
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
    worker().run(async |input, _| input).await.expect("it ends");
    until(async || total(&tasks).await == 0).await;
    let mut pushed = Vec::new();
    for number in 0..12 {
        pushed.push(tasks.push(number).await.expect("a task"));
        worker().run(async |input, _| input).await.expect("it ends");
    }
    assert_eq!(total(&tasks).await, 12, "no unread result is evicted");
    for task in &pushed[1..] {
        task.wait().await.expect("a result");
    }
    // Each further result evicts those that were read.
    until(async || {
        let task = tasks.push(0).await.expect("a task");
        worker().run(async |input, _| input).await.expect("it ends");
        task.remove().await.expect("it is removed");
        total(&tasks).await < 6
    })
    .await;
    assert_matches!(pushed[1].wait().await, Err(Error::TaskGone { .. }));
    assert_eq!(pushed[0].wait().await.expect("a result"), 0);
    assert_eq!(pushed[11].wait().await.expect("a result"), 11);
}

#[tokio::test]
async fn empty_results_count_as_read() {
    let tasks = queue::<u64, Option<u64>>("empty").await;
    let full = tasks.push(1).await.expect("a task");
    for _ in 0..6 {
        tasks.push(0).await.expect("a task");
        let worker = tasks.worker().slots(1).results_max(2).until_empty();
        let some = async |input, _| (input > 0).then_some(input);
        worker.run(some).await.expect("it ends");
    }
    until(async || total(&tasks).await == 3).await;
    assert_eq!(full.wait().await.expect("a result"), Some(1));
}

#[tokio::test]
async fn pushes_of_one_id_from_several_clients_add_one_task() {
    let queues = join_all([(); 5].map(|()| queue::<u64, u64>("ids"))).await;
    for round in 0..8 {
        let once = || Push::default().id(format!("order-{round}"));
        let pushes = queues.iter().map(|queue| queue.push_with(9, once()));
        let handles: Result<Vec<_>, _> = join_all(pushes).await.into_iter().collect();
        let handles = handles.expect("handles");
        assert_eq!(handles.iter().filter(|handle| handle.is_new()).count(), 1);
    }
    let tasks = &queues[0];
    let worked = tasks
        .worker()
        .until_empty()
        .run(async |input, _| input)
        .await;
    assert_eq!(worked.expect("it ends").finished, 8);
    let again = async || {
        tasks
            .push_with(9, Push::default().id("order-0"))
            .await
            .expect("a handle")
    };
    assert!(!again().await.is_new());
    let other = tasks.push_with(8, Push::default().id("order-0")).await;
    assert_matches!(other, Err(Error::IdInUse { .. }));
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
    let worker = tasks.worker();
    for number in 0..90 {
        let claim = worker.claim().await.expect("a claim");
        assert_eq!(*claim.input(), number);
        drop(claim.finish(Outcome::Done(number)));
    }
}

#[tokio::test]
async fn delayed_and_failed_tasks_occupy_no_worker() {
    let tasks = queue::<String, u32>("time").await;
    let delayed = async |delay| {
        tasks
            .push_with("ok".to_owned(), Push::default().delay(delay))
            .await
    };
    let (late, soon) = (
        delayed(LONG).await.expect("a task"),
        delayed(SHORT).await.expect("a task"),
    );
    let slow = tasks
        .clone()
        .backoff(LONG)
        .push("bad".to_owned())
        .await
        .expect("a task");
    let quick = tasks
        .clone()
        .backoff(SHORT)
        .push("bad".to_owned())
        .await
        .expect("a task");
    tokio::spawn(tasks.worker().slots(1).run(|task, attempt| async move {
        attempt.report("a log");
        if task == "ok" {
            Ok(attempt.number())
        } else {
            Err(format!("attempt {}", attempt.number()))
        }
    }));
    assert_eq!(soon.wait().await.expect("a result"), 1);
    let Err(Error::TaskFailed { failed, .. }) = quick.wait().await else {
        panic!("the task must fail");
    };
    assert_eq!(failed.errors, ["attempt 1", "attempt 2", "attempt 3"]);
    let info = slow.info().await.expect("the task exists");
    assert_eq!(
        (info.state, info.attempts, &*info.report),
        (TaskState::Scheduled, 1, "a log")
    );
    assert!(
        info.worker
            .is_some_and(|worker| worker.starts_with("alice@"))
            && info.duration.is_some()
    );
    assert_eq!(state(&late).await, TaskState::Scheduled);
    assert_eq!(tasks.retry_failed().await.expect("a number"), 1);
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
    tokio::spawn(worker.run(async |input, _| input));
    until(async || space.workers().await.expect("workers").len() == 1).await;
    let queues = space.queues().await.expect("queues");
    let rows = queues
        .iter()
        .map(|queue| (&*queue.name, queue.count(TaskState::Waiting), queue.workers));
    assert_eq!(rows.collect::<Vec<_>>(), [("hashes", 3, 0), ("idle", 0, 1)]);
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
async fn task_of_an_unknown_version_stays_untouched() -> Tested {
    let (_, space) = connect("later-version").await;
    let tasks = space.tasks::<u8, u8>("q");
    let task = tasks.push(1).await?;
    let later = with(
        space.take(having(QUEUE, "q")).await?,
        vec![(VERSION, 2.into())],
    );
    space.out(&later).await?;
    assert_eq!(
        tasks
            .worker()
            .until_empty()
            .run(async |input, _| input)
            .await?
            .finished,
        0
    );
    assert_eq!(space.rd(having(QUEUE, "q")).await?, later);
    assert_matches!(task.info().await, Err(Error::TaskGone { .. }));
    assert_eq!(total(&tasks).await, 1);
    Ok(())
}

#[tokio::test]
async fn task_of_an_unknown_version_keeps_its_id() -> Tested {
    let (_, space) = connect("later-id").await;
    let tasks = space.tasks::<u8, u8>("q");
    let push = || tasks.push_with(1, Push::default().id("a"));
    push().await?;
    let in_version = |version: u8| move |task| with(task, vec![(VERSION, version.into())]);
    change(&space, "a", in_version(2)).await?;
    assert_matches!(push().await, Err(Error::IdInUse { .. }));
    change(&space, "a", in_version(1)).await?;
    assert!(!push().await?.is_new());
    Ok(())
}

#[tokio::test]
async fn only_a_retry_by_id_revives_a_cancelled_task() -> Tested {
    let tasks = queue::<u8, u8>("cancelled").await;
    let task = tasks.push(1).await?;
    assert!(task.cancel().await?);
    assert_eq!(tasks.retry_failed().await?, 0);
    assert_eq!(tasks.info().await?.count(TaskState::Cancelled), 1);
    let reason = task.ended().await?.result.err().map(|failed| failed.reason);
    assert_eq!(reason, Some(FailureReason::Cancelled));
    assert!(task.retry().await?);
    assert_eq!(state(&task).await, TaskState::Waiting);
    Ok(())
}

#[tokio::test]
async fn function_gives_up_or_chooses_the_time_of_its_retry() -> Tested {
    let tasks = queue::<u8, u8>("outcomes").await.backoff(SHORT);
    let pushed = tasks.push_all([0, 1]).await?;
    tokio::spawn(tasks.worker().run(async |number, _| match number {
        0 => Outcome::<u8>::GiveUp("bad input".into()),
        _ => Outcome::RetryAfter(LONG, "busy".into()),
    }));
    let failed = pushed[0].ended().await?.result.expect_err("it fails");
    assert_eq!(
        (failed.reason, failed.errors.len()),
        (FailureReason::GaveUp, 1)
    );
    until(async || state(&pushed[1]).await == TaskState::Scheduled).await;
    let info = pushed[1].info().await?;
    assert!(info.due > Some(info.pushed + LONG - SHORT));
    Ok(())
}

#[tokio::test]
async fn invalid_task_after_valid_ones_keeps_them_from_being_pushed() {
    let files = Files::default().returning("{}.out");
    let tasks = queue::<String, String>("half-valid")
        .await
        .with_files(files);
    let invalid = String::from("a\0b");
    let alone = tasks.push(&invalid).await.expect_err("a bad name");
    assert_eq!(alone.kind(), ErrorKind::Invalid);
    assert_eq!(alone.effect(), Effect::None);

    let pushed = tasks.push_all(["valid".into(), invalid]).await;
    let second = pushed.expect_err("a bad name");
    assert_eq!(second.kind(), ErrorKind::Invalid);
    assert_eq!(second.effect(), Effect::None);
}
