//! The terms of a signed task: its push, settings, delay and dependencies. `bob` is the attacker.

use bts_client::tasks::{self, Handle, Push, TaskError, TaskInfo, TaskState, Tasks};
use bts_client::{Access, Field, Query, Space, Template, Tuple, template};
use serde_json::{Value, json};

use super::{AFTER, LONG, NOTES, OUTPUT, PHASE, SPEC, STATE, connect, connect_as, until, with};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error>>;
type Queue = Tasks<u32, u32>;

/// Returns a queue in which alice trusts only herself, and the space of bob.
async fn start(space: &str) -> (Queue, Space) {
    let queue = connect(space).await.1.tasks("q").trusting([]);
    (queue, connect_as("bob", space).await.1)
}

fn id(id: &str) -> Push {
    Push::default().id(id)
}

fn with_id(id: &str) -> Template {
    template!["task", _, _, _, id, _, _, _, _, _, _, _].template()
}

async fn change(bob: &Space, id: &str, changes: Vec<(usize, Field)>) -> Outcome {
    let changed = move |task| with(task, changes.clone());
    bob.raw().swap(with_id(id), changed).await?;
    Ok(())
}

/// Returns the fields of a task that waits for nothing but a worker.
fn as_ready() -> Vec<(usize, Field)> {
    vec![(STATE, "waiting".into()), (NOTES, "{}".into())]
}

fn fields_of(task: &Tuple, positions: impl IntoIterator<Item = usize>) -> Vec<(usize, Field)> {
    Vec::from_iter(positions.into_iter().map(|it| (it, task.0[it].clone())))
}

/// Returns a JSON field of a task with another value for one member.
fn edited(task: &Tuple, position: usize, member: &str, value: Value) -> (usize, Field) {
    let Field::Text(text) = &task.0[position] else {
        panic!("{task:?}");
    };
    let mut object: Value = serde_json::from_str(text).expect("JSON");
    object[member] = value;
    (position, object.to_string().into())
}

/// Lets a worker look for tasks until a future is ready. The worker must find nothing to run.
async fn runs_nothing<T>(queue: &Queue, meanwhile: impl Future<Output = T>) -> T {
    let worker = queue.worker();
    tokio::select! {
        claim = worker.claim() => panic!("{} runs", claim.expect("a quorum").job().id()),
        output = meanwhile => output,
    }
}

async fn until_info(task: &Handle<u32>, holds: impl Fn(TaskInfo) -> bool) {
    until(async || holds(task.info().await.expect("a task"))).await;
}

/// Runs and removes a task, and returns its last tuple.
async fn old_result(queue: &Queue, bob: &Space, name: &str) -> Outcome<Tuple> {
    queue.push_with(1, id(name)).await?;
    let claim = queue.worker().claim().await?;
    claim.finish(vec![tasks::Outcome::Done(1)]).await?;
    Ok(bob.take(with_id(name)).await?)
}

#[tokio::test]
async fn task_with_changed_settings_does_not_run() -> Outcome {
    let (queue, bob) = start("settings").await;
    let queue = queue.time_limit(LONG);
    let first = queue.push_with(0, id("first").delay(LONG)).await?;
    let options = id("a").delay(LONG).after([&first]);
    queue.push_with(1, options).await?;
    let genuine = with(bob.take(with_id("a")).await?, as_ready());
    for forgery in [
        edited(&genuine, SPEC, "limits", json!({})),
        edited(&genuine, SPEC, "priority", json!("high")),
        edited(&genuine, SPEC, "not_before", json!(1)),
        edited(&genuine, SPEC, "nonce", json!(1)),
        edited(&genuine, AFTER, "trusted", Value::Null),
        (AFTER, false.into()),
    ] {
        bob.out(with(genuine.clone(), vec![forgery])).await?;
        let task = queue.task("a");
        let is_declined = |it: TaskInfo| {
            assert!(it.after.is_empty() && it.due.is_none(), "it is accepted");
            it.report.contains("no valid signature")
        };
        runs_nothing(&queue, until_info(&task, is_declined)).await;
        assert!(task.remove_if(|_| true).await?);
    }
    Ok(())
}

#[tokio::test]
async fn copy_without_the_access_lists_does_not_run() -> Outcome {
    let (queue, bob) = start("lists").await;
    let take = Some(vec![connect_as("bob", "lists").await.0.public_key()]);
    let space = connect("lists")
        .await
        .1
        .with_access(Access { read: None, take });
    let task = space.tasks("q").push(1).await?;
    bob.out(bob.take(with_id(task.id())).await?).await?;
    let is_declined = |it: TaskInfo| it.report.contains("other access lists");
    runs_nothing(&queue, until_info(&task, is_declined)).await;
    Ok(())
}

#[tokio::test]
async fn delay_survives_a_swap_and_a_retry() -> Outcome {
    let (queue, bob) = start("early").await;
    let task = queue.push_with(1, id("a").delay(LONG)).await?;
    let due = task.info().await?.due;
    change(&bob, "a", as_ready()).await?;
    runs_nothing(&queue, until_info(&task, |it| it.due == due)).await;
    let foreign = bob.tasks::<u32, u32>("q").task("a");
    assert!(foreign.cancel().await? && foreign.retry().await?);
    assert_eq!(task.info().await?.due, due);
    Ok(())
}

#[tokio::test]
async fn dependency_survives_a_changed_window() -> Outcome {
    let (queue, bob) = start("window").await;
    let first = queue.push_with(0, id("first").delay(LONG)).await?;
    queue.push_with(1, id("a").after([&first])).await?;
    let blocked = template!["task", _, _, "blocked", "a", _, _, _, _, _, _, _].template();
    let signed = runs_nothing(&queue, bob.rd(&blocked)).await?;
    for notes in [
        (NOTES, "{}".into()),
        edited(&signed, NOTES, "window", json!([])),
    ] {
        change(&bob, "a", vec![(STATE, "waiting".into()), notes]).await?;
        runs_nothing(&queue, bob.rd(&blocked)).await?;
    }
    Ok(())
}

#[tokio::test]
async fn forged_or_old_result_ends_no_dependency() -> Outcome {
    let (queue, bob) = start("forged-dependency").await;
    let old = old_result(&queue, &bob, "test").await?;
    for forgery in [fields_of(&old, [PHASE, STATE]), fields_of(&old, 0..=NOTES)] {
        let test = queue.push_with(1, id("test").delay(LONG)).await?;
        let deploy = async || queue.push_with(2, Push::default().after([&test])).await;
        let earlier = deploy().await;
        change(&bob, "test", forgery).await?;
        for pushed in [earlier, deploy().await] {
            if !matches!(pushed, Err(TaskError::Gone { .. })) {
                let error = runs_nothing(&queue, pushed?.wait())
                    .await
                    .expect_err("it fails");
                assert!(error.to_string().contains("its dependency test"), "{error}");
            }
        }
        queue.clear().await?;
    }
    Ok(())
}

#[tokio::test]
async fn result_belongs_to_one_push() -> Outcome {
    let (queue, bob) = start("one-push").await;
    let old = old_result(&queue, &bob, "a").await?;
    let task = queue.push_with(1, id("a")).await?;
    change(&bob, "a", fields_of(&old, [PHASE, STATE, OUTPUT, NOTES])).await?;
    assert!(matches!(task.wait().await, Err(TaskError::Failed { .. })));
    change(&bob, "a", fields_of(&old, 0..=NOTES)).await?;
    assert!(matches!(task.wait().await, Err(TaskError::Gone { .. })));
    assert!(!task.remove().await?);
    Ok(())
}

#[tokio::test]
async fn old_result_does_not_answer_a_later_push_of_another_input() -> Outcome {
    let (queue, bob) = start("squatted").await;
    bob.out(old_result(&queue, &bob, "a").await?).await?;
    for options in [id("a"), id("a").after(["dropped"])] {
        let other = queue.push_with(2, options.clone()).await;
        assert!(matches!(other, Err(TaskError::Invalid { .. })));
        assert_eq!(queue.push_with(1, options).await?.wait().await?, 1);
    }
    Ok(())
}

#[tokio::test]
async fn signatures_survive_the_settings_of_a_worker_and_a_retry() -> Outcome {
    let (queue, _) = start("signed-retry").await;
    let first = queue.push(1).await?;
    let task = queue.push_with(2, Push::default().after([&first])).await?;
    let worker = queue.clone().attempts(1).worker();
    worker
        .claim()
        .await?
        .finish(vec![tasks::Outcome::Done(1)])
        .await?;
    worker.claim().await?.fail("no").await?;
    assert_eq!(super::state(&task).await, TaskState::Failed);
    assert!(first.remove().await? && task.retry().await?);
    tokio::spawn(worker.run(async |input| input));
    assert_eq!(task.wait().await?, 2);
    let mut map = queue.map(0..200).await?;
    for input in 0..200 {
        assert_eq!(map.next().await?, Some(Ok(input)));
    }
    Ok(())
}
