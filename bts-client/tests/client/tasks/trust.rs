//! Trusted submitters and named workers. `bob` is the attacker.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bts_client::Error;
use bts_client::tasks::{Check, Outcome, Push, Resume, TaskFilter, TaskState, Tasks};
use bts_client::{Access, Event, Field, Query, Space, Tuple, template};
use futures_util::TryStreamExt;

use super::{
    FIELDS, GROUP, ID, INPUT, KIND, PHASE, QUEUE, Tested, change, connect, connect_as, having,
    total, until, until_gone, with,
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

#[tokio::test]
async fn worker_runs_only_the_task_that_a_trusted_client_has_signed() -> Tested {
    let ((_, space), (_, bob)) = (connect("signed").await, connect_as("bob", "signed").await);
    let [tasks, other] = ["q", "other"].map(|name| space.tasks::<Field, Field>(name).trust([]));
    let tasks = tasks.allow_any_worker();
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
    let foreign = bob.tasks::<&str, Field>("q").push("evil").await?;
    let genuine = tasks.push_with(Field::from("work"), id("a")).await?;
    assert_eq!(genuine.wait().await?, "work".into());
    assert_eq!(runs.map(|count| count.load(Ordering::Relaxed)), [1, 0]);
    let untouched = foreign.info().await?;
    assert_eq!((untouched.worker, untouched.author), (None, None));
    assert_eq!(
        tasks
            .worker()
            .until_empty()
            .run(async |input, _| input)
            .await?
            .finished,
        0
    );
    Ok(())
}

#[tokio::test]
async fn trust_alone_pushes_nothing() -> Tested {
    let (client, space) = connect("alone").await;
    let trusting = space.tasks::<u8, u8>("q").trust([]);
    let errors = [
        trusting.push(1).await.err(),
        trusting.map([1]).await.err(),
        trusting.map_job("night", [1], Resume::No).await.err(),
    ];
    for error in errors {
        assert_matches!(error, Some(error @ Error::Invalid { .. }) if error.to_string().contains("`workers`"));
    }
    assert_eq!(total(&trusting).await, 0);
    trusting.clone().with_workers([]).push(1).await?;
    trusting.clone().allow_any_worker().push(2).await?;
    let check = Check::by([client.public_key()]);
    trusting.checked(check)?.push(3).await?;
    Ok(())
}

#[tokio::test]
async fn worker_serves_its_submitters_in_turn() -> Tested {
    let (client, bob) = connect_as("bob", "turns").await;
    let tasks = connect("turns").await.1.tasks::<u8, u8>("q");
    tasks.push_all([1; 20]).await?;
    let worker = tasks.clone().trust([client.public_key()]).worker();
    let mut inputs = Vec::new();
    for index in 0..21 {
        let claim = worker.claim().await?;
        inputs.push(*claim.input());
        claim.finish(Outcome::Done(0)).await?;
        if index == 0 {
            bob.tasks::<u8, u8>("q").push(2).await?;
            // The worker polls an idle submitter once a second.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }
    assert!(inputs[..15].contains(&2), "{inputs:?}");
    Ok(())
}

#[tokio::test]
async fn stranger_cannot_change_a_task_with_named_workers() -> Tested {
    let (_, bob) = connect_as("bob", "named").await;
    let open = connect("named").await.1.tasks::<u8, u8>("q");
    let tasks = open.clone().with_workers([]).allow_any_reader().attempts(1);
    let failed = tasks.push(1).await?;
    tasks
        .worker()
        .claim()
        .await?
        .finish(Outcome::Failed("no".into()))
        .await?;
    let waiting = tasks.push(2).await?;
    let of_bob = bob.tasks::<u8, u8>("q");
    let worked = of_bob.worker().until_empty().run(async |_, _| 0).await?;
    assert_eq!(worked.finished, 0);
    assert!(
        of_bob
            .task(format!("alice/{}", waiting.id()))
            .cancel()
            .await
            .is_err()
    );
    let retried = of_bob.retry_failed().await;
    assert_matches!(
        retried,
        Err(Error::Skipped {
            changed: 0,
            skipped: 1
        })
    );
    open.push(3).await?;
    let cleared = of_bob.clear_all().await;
    assert_matches!(
        cleared,
        Err(Error::Skipped {
            changed: 1,
            skipped: 2
        })
    );
    assert_eq!(failed.info().await?.errors, ["no"]);
    assert!(waiting.cancel().await?);
    assert_matches!(waiting.wait().await, Err(Error::TaskFailed { .. }));
    Ok(())
}

#[tokio::test]
async fn named_task_neither_adopts_nor_awaits_an_open_one() -> Tested {
    let open = connect("adopted").await.1.tasks::<u8, u8>("q");
    let named = open.clone().with_workers([]);
    let id = |id: &str| Push::default().id(id);
    open.push_with(1, id("open")).await?;
    named.push_with(1, id("named")).await?;
    for (tasks, name) in [(&named, "open"), (&open, "named")] {
        let pushed = tasks.push_with(1, id(name)).await;
        assert_matches!(pushed, Err(Error::IdInUse { .. }));
    }
    let dependant = named.push_with(1, id("next").after(["open"])).await;
    assert_matches!(dependant, Err(Error::Invalid { .. }));
    open.push_with(1, id("next").after(["named"])).await?;
    Ok(())
}

#[tokio::test]
async fn restored_open_task_does_not_answer_for_a_named_one() -> Tested {
    let (_, bob) = connect_as("bob", "parked").await;
    let open = connect("parked").await.1.tasks::<Field, Field>("q");
    let id = || Push::default().id("a");
    echo(&open);
    open.push_with(Field::from("old"), id())
        .await?
        .wait()
        .await?;
    change(&bob, "a", |task| with(task, vec![(ID, "parked".into())])).await?;
    let named = open.clone().with_workers([]);
    named.push_with(Field::from("new"), id()).await?;
    change(&bob, "parked", |task| with(task, vec![(ID, "a".into())])).await?;
    assert_eq!(open.task("a").wait().await?, "new".into());
    let results: Vec<_> = open.results().map_ok(|one| one.task).try_collect().await?;
    assert_eq!(results, ["new".into()]);
    assert!(open.task("a").remove().await?);
    assert_has_no_task(&open).await?;
    // Listings trust that a generated id is unique.
    let generated = Push::default().id(open.push(Field::from("x")).await?.id());
    let reused = named.push_with(Field::from("y"), generated).await;
    assert_matches!(reused, Err(Error::Invalid { .. }));
    Ok(())
}

/// The older session pushes last, so the ids of the entries do not show the order of the pushes.
#[tokio::test]
async fn former_worker_cannot_answer_for_a_reused_id() -> Tested {
    let (client, bob) = connect_as("bob", "former").await;
    let workers = [client.public_key()];
    let id = || Push::default().id("a");
    let mut sessions = Vec::new();
    for _ in 0..2 {
        sessions.push(connect("former").await.1.tasks::<Field, Field>("q"));
    }
    let old = sessions[1].clone().with_workers(workers);
    echo(&bob.tasks("q"));
    old.push_with(Field::from("old"), id())
        .await?
        .wait()
        .await?;
    let mut list = vec![client.public_key(), connect("former").await.0.public_key()];
    list.sort();
    let hostile = bob.with_access(Access {
        take: Some(list),
        ..Access::default()
    });
    let rename = |id: &'static str| move |task| with(task, vec![(ID, id.into())]);
    change(&hostile, "a", rename("parked")).await?;
    let new = sessions[0].clone().with_workers([]);
    new.push_with(Field::from("new"), id()).await?;
    change(&hostile, "parked", rename("a")).await?;
    assert_eq!(new.task("a").info().await?.state, TaskState::Waiting);
    assert!(new.results().try_next().await?.is_none());
    assert!(new.task("a").remove_if(|_| true).await?);
    assert_has_no_task(&new).await
}

/// Checks that no reader finds a task with the id `a`.
async fn assert_has_no_task(tasks: &Tasks<Field, Field>) -> Tested {
    let by_id = tasks.task("a").wait().await.map(drop);
    let dependant = tasks.push_with(Field::from("next"), Push::default().after(["a"]));
    for outcome in [by_id, dependant.await.map(drop)] {
        assert_matches!(outcome, Err(Error::TaskGone { .. }));
    }
    assert!(tasks.results().try_next().await?.is_none());
    assert!(tasks.list(TaskState::Done).try_next().await?.is_none());
    let done = TaskFilter::in_state(TaskState::Done);
    assert!(tasks.page(&done, None, 10).await?.items.is_empty());
    Ok(())
}

#[tokio::test]
async fn task_that_was_hidden_during_a_clear_does_not_come_back() -> Tested {
    let (_, bob) = connect_as("bob", "cleared").await;
    let open = connect("cleared").await.1.tasks::<Field, Field>("q");
    echo(&bob.tasks("q"));
    let task = open.push_with(Field::from("old"), Push::default().id("a"));
    task.await?.wait().await?;
    change(&bob, "a", |task| with(task, vec![(QUEUE, "parked".into())])).await?;
    assert_eq!(open.clear().await?, 0);
    change(&bob, "a", |task| with(task, vec![(QUEUE, "q".into())])).await?;
    assert_has_no_task(&open).await
}

#[tokio::test]
async fn task_that_survives_a_purge_keeps_its_id() -> Tested {
    let (_, bob) = connect_as("bob", "purged").await;
    let (_, space) = connect("purged").await;
    let tasks = space.tasks::<Field, Field>("q");
    echo(&bob.tasks("q"));
    let task = tasks.push_with(Field::from("work"), Push::default().id("a"));
    task.await?.wait().await?;
    space.purge_own().await?;
    assert_eq!(tasks.task("a").wait().await?, "work".into());
    Ok(())
}

/// Otherwise a client could hide the proposal from a concurrent push, and two tasks would get one id.
#[tokio::test]
async fn only_its_submitter_may_take_a_proposal() -> Tested {
    let (_, bob) = connect_as("bob", "proposed").await;
    let open = connect("proposed").await.1.tasks::<Field, Field>("q");
    let proposals = having(KIND, "task proposal");
    let thief = tokio::spawn(async move { bob.take(proposals).await });
    for number in 0..20 {
        let id = Push::default().id(number.to_string());
        open.push_with(Field::from("work"), id).await?;
    }
    assert!(!thief.is_finished());
    Ok(())
}

/// A binding from another push could arrive after the task was hidden and its id was reused.
#[tokio::test]
async fn push_binds_no_proposal_of_another_push() -> Tested {
    let (_, first) = connect("abandoned").await;
    let (_, second) = connect("abandoned").await;
    // A push favours the proposal of the lower session, so both sessions play both roles.
    for (id, stopped, next) in [("a", &first, &second), ("b", &second, &first)] {
        let push = async |space: &Space| {
            let tasks = space.tasks::<u64, u64>("q");
            tasks.push_with(0, Push::default().id(id)).await
        };
        let binding = || Query::template(&template!["task id", "q", id, _, _]);
        tokio::select! {
            found = next.rd(binding()) => drop(found?),
            pushed = push(stopped) => drop(pushed?),
        }
        next.take(binding()).await?;
        assert!(push(next).await?.is_new());
    }
    Ok(())
}

/// A job can therefore resume when its tasks have filled the quota.
#[tokio::test]
async fn push_of_an_existing_task_writes_nothing() -> Tested {
    let (_, space) = connect("pushed-again").await;
    let tasks = space.tasks::<u64, u64>("q");
    tasks.push_with(0, Push::default().id("a")).await?;
    let mut proposals = space.watch(having(KIND, "task proposal")).await?;
    tasks.push_with(0, Push::default().id("a")).await?;
    let marker = Tuple(vec!["task proposal".into(); FIELDS]);
    space.out(marker.clone()).await?;
    assert_eq!(proposals.try_next().await?, Some(Event::Written(marker)));
    Ok(())
}

#[tokio::test]
async fn old_task_that_looks_like_a_proposal_does_not_win_its_id() -> Tested {
    let (_, bob) = connect_as("bob", "reproposed").await;
    let open = connect("reproposed").await.1.tasks::<Field, Field>("q");
    let id = || Push::default().id("a");
    open.push_with(Field::from("old"), id()).await?;
    let proposal = vec![(KIND, "task proposal".into()), (PHASE, "proposed".into())];
    change(&bob, "a", move |task| with(task, proposal.clone())).await?;
    let named = open.clone().with_workers([]);
    let new = named.push_with(Field::from("new"), id()).await?;
    assert!(new.is_new() && new.remove_if(|_| true).await?);
    assert_has_no_task(&open).await
}

#[tokio::test]
async fn restored_task_is_no_part_of_a_later_job_with_its_name() -> Tested {
    let (_, bob) = connect_as("bob", "rerun").await;
    let open = connect("rerun").await.1.tasks::<Field, Field>("q");
    let inputs = [Field::from("a")];
    drop(open.map_job("night", &inputs, Resume::No).await?);
    let listed = open.list(TaskState::Waiting).try_next().await?;
    let id = listed.ok_or("a task")?.id;
    let claim = bob.tasks::<Field, Field>("q").worker().claim().await?;
    claim.finish(Outcome::Done("forged".into())).await?;
    let rename = |id: &str, job: &str| {
        let fields = vec![(ID, id.into()), (GROUP, job.into())];
        move |task| with(task, fields.clone())
    };
    change(&bob, &id, rename("parked", "parked")).await?;
    let named = open.clone().with_workers([]);
    drop(named.map_job("night", &inputs, Resume::No).await?);
    change(&bob, "parked", rename(&id, "night")).await?;
    assert!(named.task(&id).remove_if(|_| true).await?);
    let collected = open.collect_job("night").await.map(drop);
    assert_matches!(collected, Err(Error::Invalid { .. }));
    Ok(())
}

#[tokio::test]
async fn worker_cannot_borrow_the_name_of_another_client() -> Tested {
    let (_, space) = connect("borrowed").await;
    let (_, bob) = connect_as("bob", "borrowed").await;
    echo(&space.tasks("q"));
    bob.out(bob.rd(template!["task worker", _, _].template()).await?)
        .await?;
    let workers = space.workers().await?;
    let of_bob = workers
        .iter()
        .filter(|worker| worker.name.starts_with("bob ("));
    assert_eq!((workers.len(), of_bob.count()), (2, 1));
    Ok(())
}

#[tokio::test]
async fn results_omit_the_tasks_of_strangers() -> Tested {
    let (client, bob) = connect_as("bob", "listed").await;
    let tasks = connect("listed").await.1.tasks::<Field, Field>("q");
    let trusting = tasks.clone().trust([client.public_key()]);
    let mut followed = tasks.follow().await?;
    let of_bob = bob.tasks::<Field, Field>("q");
    echo(&of_bob);
    of_bob.push(Field::from(1)).await?.wait().await?;
    let named = tasks.clone().with_workers([client.public_key()]);
    let own = named.push(Field::from(2)).await?;
    own.wait().await?;
    assert_eq!(own.info().await?.author, Some(client.public_key()));
    assert_eq!(followed.try_next().await?.ok_or("a result")?.task, 2.into());
    for (reader, count) in [(tasks, 1), (trusting, 2)] {
        assert_eq!(reader.results().try_collect::<Vec<_>>().await?.len(), count);
    }
    Ok(())
}

#[tokio::test]
async fn task_cannot_be_replayed_after_its_heartbeat_has_ended() {
    let ((_, space), (_, bob)) = (
        connect("replayed").await,
        connect_as("bob", "replayed").await,
    );
    let tasks = space
        .tasks::<Field, Field>("q")
        .trust([])
        .allow_any_worker();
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
    let tasks = space
        .tasks::<Field, Field>("q")
        .trust([])
        .allow_any_worker();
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
async fn ephemeral_task_fails_when_all_its_workers_have_declined_it() -> Tested {
    let (_, bob) = connect_as("bob", "refused").await;
    echo(&bob.tasks("q"));
    let tasks = connect("refused").await.1.tasks::<u8, u8>("q");
    tokio::spawn(
        tasks
            .worker()
            .run(async |_, _| Outcome::Declined("no GPU".into())),
    );
    let ephemeral = tasks.with_workers([]).ephemeral().await?;
    let error = ephemeral.push(1).await?.wait().await.expect_err("it fails");
    assert!(
        error.to_string().contains("no worker can run it: no GPU"),
        "{error}"
    );
    Ok(())
}
