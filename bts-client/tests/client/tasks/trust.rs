//! Signed tasks and results. `bob` is the attacker.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bts_client::Error;
use bts_client::tasks::{Push, Tasks};
use bts_client::{Access, Field, Query, Space, Tuple, template};
use futures_util::TryStreamExt;

use super::{
    ID, INPUT, KIND, OUTPUT, QUEUE, Tested, change, connect, connect_as, having, total, until,
    until_gone, with, with_outcome_of,
};

/// Takes the tuple of a task.
async fn take(space: &Space, id: &str) -> Tuple {
    space.take(having(ID, id)).await.expect("a task")
}

/// Starts a worker that returns its inputs, and counts them.
fn echo(tasks: &Tasks<Field, Field>) -> Arc<AtomicU32> {
    let runs = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&runs);
    tokio::spawn(tasks.worker().slots(1).run(move |input, _| {
        counted.fetch_add(1, Ordering::Relaxed);
        async { input }
    }));
    runs
}

/// Waits until a worker has declined a task for this reason, and removes the task.
async fn until_declined(tasks: &Tasks<Field, Field>, id: &str, reason: &str) {
    let task = tasks.task(id);
    until(async || task.info().await.expect("a task").report.contains(reason)).await;
    assert!(task.remove_if(|_| true).await.expect("an answer"));
}

#[tokio::test]
async fn worker_runs_only_the_task_that_a_trusted_client_has_signed() -> Tested {
    let ((_, space), (_, bob)) = (connect("signed").await, connect_as("bob", "signed").await);
    let [tasks, other] = ["q", "other"].map(|name| space.tasks::<Field, Field>(name).trust([]));
    let id = |id: &str| Push::default().id(id);
    for (position, text) in [(INPUT, "evil"), (ID, "b"), (QUEUE, "other")] {
        let task = tasks.push(Field::from("work")).await?;
        change(&bob, task.id(), move |task| {
            with(task, vec![(position, text.into())])
        })
        .await?;
    }
    let runs = [&tasks, &other].map(echo);
    until_gone(&bob, &having(KIND, "task")).await;
    let plain = bob.tasks::<&str, Field>("q");
    for (of_bob, reason) in [
        (plain.clone(), "has not named this client"),
        (plain.trust([]), "has not named this client"),
    ] {
        until_declined(
            &tasks,
            &format!("bob/{}", of_bob.push("evil").await.expect("a task").id()),
            reason,
        )
        .await;
    }
    let genuine = tasks.push_with(Field::from("work"), id("a")).await?;
    assert_eq!(genuine.wait().await?, "work".into());
    assert_eq!(runs.map(|count| count.load(Ordering::Relaxed)), [1, 0]);
    Ok(())
}

#[tokio::test]
async fn result_counts_only_for_its_task_and_from_a_trusted_client() {
    let ((alice, space), (client, bob)) =
        (connect("results").await, connect_as("bob", "results").await);
    let (wary, friendly) = (
        space.tasks::<Field, Field>("q").trust([]),
        space
            .tasks::<Field, Field>("q")
            .trust([client.public_key()]),
    );
    let of_bob = bob.tasks("q").trust([alice.public_key()]);
    echo(&of_bob);
    let ids = friendly
        .push_all([1, 2, 3].map(Field::from))
        .await
        .expect("tasks");
    for (task, number) in ids.iter().zip(1..) {
        assert_eq!(task.wait().await.expect("a result"), Field::from(number));
    }
    let refusal = async |tasks: &Tasks<Field, Field>, id: &str| match tasks.task(id).wait().await {
        Err(Error::TaskFailed { failed, .. }) => failed.to_string(),
        other => panic!("{other:?}"),
    };
    assert!(
        refusal(&wary, ids[0].id())
            .await
            .starts_with("the result is signed by")
    );
    let mut map = wary.map([Field::from(7)]).await.expect("a map");
    assert!(
        map.next_outcome()
            .await
            .expect("an answer")
            .expect("an input")
            .is_err()
    );

    let first = bob.rd(having(ID, ids[0].id())).await.expect("a task");
    let forged = change(&bob, ids[0].id(), |task| {
        with(task, vec![(OUTPUT, "evil".into())])
    });
    forged.await.expect("a swap");
    let moved = change(&bob, ids[1].id(), move |task| with_outcome_of(task, &first));
    moved.await.expect("a swap");
    for task in &ids[..2] {
        assert_eq!(
            refusal(&friendly, task.id()).await,
            "the result has no valid signature"
        );
    }
    let foreign = of_bob.push(Field::from(4)).await.expect("a task");
    assert!(
        refusal(&wary, &format!("bob/{}", foreign.id()))
            .await
            .starts_with("the task is signed by")
    );
    let results: Vec<_> = wary.results().try_collect().await.expect("results");
    assert!(results.len() == 3 && results.iter().all(|ended| ended.result.is_err()));
}

#[tokio::test]
async fn task_cannot_be_replayed_after_its_heartbeat_has_ended() {
    let ((_, space), (_, bob)) = (
        connect("replayed").await,
        connect_as("bob", "replayed").await,
    );
    let tasks = space.tasks::<Field, Field>("q").trust([]);
    let ephemeral = tasks.ephemeral().await.expect("a lease");
    let id = ephemeral
        .push(Field::from(1))
        .await
        .expect("a task")
        .id()
        .to_owned();
    let lease = || template!["task heartbeat", _].template();
    let copy = bob.rd(lease()).await.expect("a lease");
    change(&bob, &id, |task| task).await.expect("a swap");
    drop(ephemeral);
    until_gone(&bob, &lease()).await;
    bob.out(copy).await.expect("a write");
    let runs = echo(&tasks);
    until(async || total(&tasks).await == 0).await;
    assert_eq!(runs.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn task_that_is_protected_while_it_runs_does_not_stop_the_worker() {
    let ((_, space), (client, bob)) = (
        connect("protected").await,
        connect_as("bob", "protected").await,
    );
    let tasks = space.tasks::<u32, u32>("q");
    let bob = bob.with_access(Access {
        read: None,
        take: Some(vec![client.public_key()]),
    });
    let running = tokio::spawn(tasks.worker().slots(1).run(move |input, _| {
        let bob = bob.clone();
        async move {
            if input == 1 {
                bob.out(take(&bob, "a").await).await.expect("a write");
            }
            input
        }
    }));
    let first = tasks.push_with(1, Push::default().id("a")).await;
    first.expect("a task");
    for input in 2..5 {
        let task = tasks.push(input).await.expect("a task");
        assert_eq!(task.wait().await.expect("a result"), input);
    }
    assert!(!running.is_finished());
}

#[tokio::test]
async fn copies_of_a_lease_do_not_hide_it() {
    let ((_, space), (_, bob)) = (connect("decoys").await, connect_as("bob", "decoys").await);
    let tasks = space.tasks::<Field, Field>("q").trust([]);
    let ephemeral = tasks.ephemeral().await.expect("a lease");
    let lease = bob.rd(template!["task heartbeat", _].template()).await;
    bob.out_all(vec![lease.expect("a lease"); 30])
        .await
        .expect("writes");
    let task = ephemeral.push(Field::from(1)).await.expect("a task");
    echo(&tasks);
    assert_eq!(task.wait().await.expect("a result"), 1.into());
}

#[tokio::test]
async fn ephemeral_task_fails_when_all_workers_have_declined_it() {
    let ((_, space), (_, bob)) = (connect("refused").await, connect_as("bob", "refused").await);
    echo(&bob.tasks("q").trust([]));
    let ephemeral = space
        .tasks::<u8, u8>("q")
        .trust([])
        .ephemeral()
        .await
        .expect("a lease");
    let task = ephemeral.push(1).await.expect("a task");
    let error = task.wait().await.expect_err("it fails").to_string();
    assert!(
        error.contains("no worker can run it: the task is signed by"),
        "{error}"
    );
}
