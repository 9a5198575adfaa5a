//! The terms of a signed task: its push, settings, delay and dependencies. `bob` is the attacker.

use std::assert_matches;

use bts_client::Error;
use bts_client::tasks::{self, Handle, Push, TaskInfo, TaskState, Tasks};
use bts_client::{Access, Query, Space, Template, Tuple};
use serde_json::json;

use super::{
    DEPENDENCIES, ID, LONG, STATE, and, as_waiting, change, connect, connect_as, edited, having,
    runs_nothing, until, until_gone, with, with_outcome_of,
};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;
type Queue = Tasks<u32, u32>;

/// Returns a queue in which alice trusts only herself, and the space of bob.
async fn start(space: &str) -> (Queue, Space) {
    let queue = connect(space).await.1.tasks("q").trust([]);
    (queue.allow_any_worker(), connect_as("bob", space).await.1)
}

/// Works like [`start`], but the tasks name bob as a worker. He signs none of his forgeries, and his
/// swaps keep the list.
async fn start_named(space: &str) -> (Queue, Space) {
    let (alice, of_alice) = connect(space).await;
    let (bob, of_bob) = connect_as("bob", space).await;
    let queue = of_alice.tasks("q").trust([]);
    let mut workers = vec![alice.public_key(), bob.public_key()];
    workers.sort();
    let take = Some(workers.clone());
    (
        queue.with_workers(workers),
        of_bob.with_access(Access { read: None, take }),
    )
}

fn id(id: &str) -> Push {
    Push::default().id(id)
}

fn with_id(id: &str) -> Template {
    having(ID, id)
}

async fn until_info(task: &Handle<u32>, holds: impl Fn(TaskInfo) -> bool) {
    until(async || holds(task.info().await.expect("a task"))).await;
}

/// Runs and removes a task, and returns its last tuple.
async fn old_result(queue: &Queue, bob: &Space, name: &str) -> Outcome<Tuple> {
    queue.push_with(1, id(name)).await?;
    let claim = queue.worker().claim().await?;
    claim.finish(tasks::Outcome::Done(1)).await?;
    Ok(bob.take(with_id(name)).await?)
}

#[tokio::test]
async fn task_with_changed_settings_does_not_run() -> Outcome {
    let (queue, bob) = start("settings").await;
    let queue = queue.time_limit(LONG);
    let first = queue.push_with(0, id("first").delay(LONG)).await?;
    let options = id("a").delay(LONG).after([&first]);
    let forgeries: [fn(Tuple) -> Tuple; 4] = [
        |task| edited(task, &["terms", "limits"], json!({})),
        |task| edited(task, &["terms", "priority"], json!("high")),
        |task| edited(task, &["terms", "not_before"], json!(1)),
        |task| with(task, vec![(DEPENDENCIES, false.into())]),
    ];
    for forge in forgeries {
        queue.push_with(1, options.clone()).await?;
        change(&bob, "a", move |task| forge(as_waiting(task))).await?;
        runs_nothing(&queue, until_gone(&bob, &with_id("a"))).await;
    }
    Ok(())
}

#[tokio::test]
async fn task_without_its_access_lists_does_not_run() -> Outcome {
    let (queue, bob) = start("lists").await;
    let take = Some(vec![connect_as("bob", "lists").await.0.public_key()]);
    let space = connect("lists")
        .await
        .1
        .with_access(Access { read: None, take });
    let task = space.tasks::<u32, u32>("q").push(1).await?;
    change(&bob.allow_any_taker(), task.id(), |task| task).await?;
    runs_nothing(&queue, until_gone(&bob, &with_id(task.id()))).await;
    Ok(())
}

#[tokio::test]
async fn delay_survives_a_swap_and_a_retry() -> Outcome {
    let (queue, bob) = start("early").await;
    let task = queue.push_with(1, id("a").delay(LONG)).await?;
    let due = task.info().await?.due;
    change(&bob, "a", as_waiting).await?;
    runs_nothing(&queue, until_info(&task, |info| info.due == due)).await;
    let foreign = bob.tasks::<u32, u32>("q").task("alice/a");
    assert!(foreign.cancel().await? && foreign.retry().await?);
    assert_eq!(task.info().await?.due, due);
    Ok(())
}

#[tokio::test]
async fn dependency_survives_a_changed_history() -> Outcome {
    let (queue, bob) = start("history").await;
    let first = queue.push_with(0, id("first").delay(LONG)).await?;
    queue.push_with(1, id("a").after([&first])).await?;
    change(&bob, "a", as_waiting).await?;
    runs_nothing(&queue, bob.rd(and(with_id("a"), STATE, "blocked"))).await?;
    Ok(())
}

#[tokio::test]
async fn forged_or_old_result_ends_no_dependency() -> Outcome {
    let (queue, bob) = start_named("forged-dependency").await;
    let old = old_result(&queue, &bob, "test").await?;
    let forgeries: [fn(Tuple, &Tuple) -> Tuple; 2] = [with_outcome_of, |_, old| old.clone()];
    for forge in forgeries {
        let test = queue.push_with(1, id("test").delay(LONG)).await?;
        let earlier = queue.push_with(2, id("deploy").after([&test])).await?;
        let old = old.clone();
        change(&bob, "test", move |task| forge(task, &old)).await?;
        assert!(
            queue
                .push_with(2, Push::default().after([&test]))
                .await
                .is_err()
        );
        change(&bob, "deploy", as_waiting).await?;
        let error = runs_nothing(&queue, earlier.wait())
            .await
            .expect_err("it fails");
        assert!(error.to_string().contains("its dependency test"), "{error}");
        queue.clear().await?;
    }
    Ok(())
}

#[tokio::test]
async fn latch_of_another_task_ends_no_dependency() -> Outcome {
    let (queue, bob) = start_named("forged-latch").await;
    let other = queue.push(0).await?;
    queue
        .push_with(1, id("later").delay(LONG).after([&other]))
        .await?;
    queue
        .worker()
        .claim()
        .await?
        .finish(tasks::Outcome::Done(0))
        .await?;
    let proof = bob
        .rd(bts_client::template!["task latch", _, _, _].template())
        .await?
        .0
        .remove(3);
    let test = queue.push_with(1, id("test").delay(LONG)).await?;
    let deploy = queue.push_with(2, id("deploy").after([&test])).await?;
    let pending = bts_client::template!["task latch", _, _, false].template();
    bob.swap(pending, move |task| with(task, vec![(3, proof.clone())]))
        .await?;
    let error = runs_nothing(&queue, deploy.wait())
        .await
        .expect_err("it fails");
    assert!(
        error
            .to_string()
            .contains("not signed by one of its workers"),
        "{error}"
    );
    Ok(())
}

#[tokio::test]
async fn result_belongs_to_one_push() -> Outcome {
    let (queue, bob) = start_named("one-push").await;
    let old = old_result(&queue, &bob, "a").await?;
    let task = queue.push_with(1, id("a")).await?;
    let copy = old.clone();
    change(&bob, "a", move |task| with_outcome_of(task, &copy)).await?;
    assert_matches!(task.wait().await, Err(Error::TaskGone { .. }));
    change(&bob, "a", move |_| old.clone()).await?;
    assert_matches!(task.wait().await, Err(Error::TaskGone { .. }));
    assert!(!task.remove().await?);
    Ok(())
}

#[tokio::test]
async fn old_result_does_not_answer_a_later_push() -> Outcome {
    let (queue, bob) = start_named("squatted").await;
    bob.out(old_result(&queue, &bob, "a").await?).await?;
    assert!(queue.push_with(1, id("a")).await?.is_new());
    for options in [id("a"), id("a").after(["dropped"])] {
        let other = queue.push_with(2, options.clone()).await;
        assert_matches!(other, Err(Error::IdInUse { .. }));
        let repeated = queue.push_with(1, options).await?;
        assert_eq!(repeated.info().await?.state, TaskState::Waiting);
    }
    Ok(())
}

#[tokio::test]
async fn signatures_survive_the_settings_of_a_worker_and_a_retry() -> Outcome {
    let (queue, _) = start_named("signed-retry").await;
    let first = queue.push(1).await?;
    let task = queue.push_with(2, Push::default().after([&first])).await?;
    let worker = queue.clone().attempts(1).worker();
    worker
        .claim()
        .await?
        .finish(tasks::Outcome::Done(1))
        .await?;
    let claim = worker.claim().await?;
    claim.finish(tasks::Outcome::Failed("no".into())).await?;
    assert_eq!(super::state(&task).await, TaskState::Failed);
    assert!(first.remove().await? && task.retry().await?);
    tokio::spawn(worker.run(async |input, _| input));
    assert_eq!(task.wait().await?, 2);
    let mut map = queue.map(0..200).await?;
    for input in 0..200 {
        assert_eq!(map.next_outcome().await?, Some(Ok(input)));
    }
    Ok(())
}
