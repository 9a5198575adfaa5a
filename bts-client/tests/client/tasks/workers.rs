//! The worker loop: stopping, lost claims, and who gets the blame.

use std::assert_matches;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bts_client::Error;
use bts_client::tasks::{Attempt, FailureReason, Outcome, Priority, Push, Runner, TaskState};
use tokio::sync::Semaphore;

use super::*;

const TTL: Duration = Duration::from_secs(1);

/// Claims this many tasks, and dies.
async fn crash_with(space: &str, tasks: usize) {
    let (client, space) = connect(space).await;
    let worker = space.tasks::<u64, u64>("q").worker().claim_ttl(2 * TTL);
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
    let begun = Arc::new(Semaphore::new(0));
    let noted = Arc::clone(&begun);
    let working = tokio::spawn(worker.run(move |number, _| {
        let gate = Arc::clone(&opened);
        noted.add_permits(1);
        async move {
            if number > 0 {
                pending::<()>().await;
            }
            drop(gate.acquire().await);
            number
        }
    }));
    drop(begun.acquire_many(2).await);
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
async fn end_of_the_grace_period_returns_tasks() {
    let tasks = queue::<u64, u64>("grace").await;
    let (task, worker) = (
        tasks.push(1).await.expect("a task"),
        tasks.worker().grace(SHORT),
    );
    let stopper = worker.stopper();
    let working = tokio::spawn(worker.run(|_, _| pending::<u64>()));
    until(async || state(&task).await == TaskState::Running).await;
    stopper.stop();
    working.await.expect("no panic").expect("it ends");
    until(async || state(&task).await == TaskState::Waiting).await;
    assert_eq!(task.info().await.expect("the task exists").lost_claims, 0);
}

#[tokio::test]
async fn cancel_and_time_limit_stop_an_async_function() -> Tested {
    let tasks = queue::<u64, u64>("limit").await.attempts(1);
    let hung = tasks.push(0).await?;
    let limited = tasks.clone().time_limit(SHORT).push(0).await?;
    let last = tasks.push(1).await?;
    let test_thread = std::thread::current().id();
    let worker = tasks.worker().slots(1).claim_ttl(4 * TTL);
    tokio::spawn(worker.run(move |number, _| async move {
        assert_eq!(std::thread::current().id(), test_thread);
        match number {
            0 => pending().await,
            _ => number,
        }
    }));
    until(async || state(&hung).await == TaskState::Running).await;
    assert!(hung.cancel().await?);
    assert_eq!(last.wait().await?, 1);
    assert_eq!(limited.info().await?.reason, Some(FailureReason::TimeLimit));
    Ok(())
}

#[tokio::test]
async fn slot_is_busy_until_its_function_has_returned() -> Tested {
    let tasks = queue::<u64, usize>("busy-slot").await.attempts(1);
    let limited = tasks.clone().time_limit(SHORT).push(0).await?;
    let next = tasks.push(1).await?;
    let is_running = AtomicBool::new(false);
    tokio::spawn(
        tasks
            .worker()
            .slots(1)
            .run_blocking(move |number, attempt| {
                assert!(
                    !is_running.swap(true, Ordering::Relaxed),
                    "two functions share a slot"
                );
                if number == 0 {
                    // Longer than a worker that ends would wait.
                    std::thread::sleep(7 * TTL);
                }
                is_running.store(false, Ordering::Relaxed);
                attempt.slot()
            }),
    );
    assert!(limited.wait().await.is_err());
    assert_eq!(next.wait().await?, 0);
    Ok(())
}

#[tokio::test]
async fn running_tasks_have_different_slots_and_their_own_spans() -> Tested {
    // If there is only one subscriber, `tracing` asks the thread that first reaches a span, which
    // may be that of another test.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry());
    let tasks = queue::<u64, usize>("slots").await;
    let pushed = tasks.push_all(0..3).await?;
    let all = Arc::new(tokio::sync::Barrier::new(3));
    tokio::spawn(tasks.worker().slots(3).run(move |_, attempt| {
        let all = Arc::clone(&all);
        async move {
            all.wait().await;
            assert_eq!(
                tracing::Span::current()
                    .metadata()
                    .map(|metadata| metadata.name()),
                Some("task")
            );
            attempt.slot()
        }
    }));
    let mut slots = futures_util::future::try_join_all(pushed.iter().map(Handle::wait)).await?;
    slots.sort_unstable();
    assert_eq!(slots, [0, 1, 2]);
    Ok(())
}

#[tokio::test]
async fn idle_worker_ends_while_another_one_is_busy() -> Tested {
    let tasks = queue::<u64, u64>("idle").await;
    tasks.push_all([0, 1]).await?;
    let _busy = tasks.worker().claim().await?;
    let idle = tasks.worker().idle_timeout(TTL);
    let declining = idle.run(async |_, _| Outcome::<u64>::Declined("no GPU".into()));
    assert_eq!(
        tokio::time::timeout(PATIENCE, declining).await??.finished,
        0
    );
    Ok(())
}

struct SlowToStart;

impl Runner<u64, u64> for SlowToStart {
    async fn ready(&mut self) {
        tokio::time::sleep(20 * SHORT).await;
    }

    async fn run(&mut self, input: u64, _: &Attempt) -> Outcome<u64> {
        Outcome::Done(input)
    }
}

#[tokio::test]
async fn worker_that_could_not_look_for_tasks_is_not_idle() -> Tested {
    let tasks = queue::<u64, u64>("not-idle").await;
    tasks.push_all([0, 1]).await?;
    let worker = tasks.worker().slots(1).idle_timeout(SHORT);
    assert_eq!(worker.run_with(|_| SlowToStart).await?.finished, 2);
    Ok(())
}

#[tokio::test]
async fn dropped_claims_and_claim_futures_strand_nothing() {
    let tasks = queue::<u64, u64>("dropped").await;
    let task = tasks.push(1).await.expect("a task");
    let worker = tasks.worker().claim_ttl(LONG);
    let mut patience = Duration::from_micros(100);
    // The timeouts fall into all stages of a claim. A stranded task would block the next round for
    // ten minutes.
    while tokio::time::timeout(patience, worker.claim())
        .await
        .is_err()
    {
        until(async || state(&task).await == TaskState::Waiting).await;
        patience += patience / 4;
    }
    let claim = worker.claim().await.expect("a claim");
    assert_eq!(claim.attempt().number(), 1);
    claim
        .finish(Outcome::Done(2))
        .await
        .expect("it is delivered");
}

#[tokio::test]
async fn death_of_a_stopped_worker_does_not_count_against_its_task() -> Tested {
    let task = queue::<u64, u64>("allocation").await.push(0).await?;
    let (client, space) = connect("allocation").await;
    let worker = space.tasks::<u64, u64>("q").worker().claim_ttl(5 * TTL);
    let stopper = worker.stopper();
    tokio::spawn(worker.grace(LONG).run(move |_, attempt| {
        stopper.stop();
        async move {
            // A renewal that has this report comes after the stop.
            tokio::time::sleep(SHORT).await;
            attempt.report("signalled");
            pending::<u64>().await
        }
    }));
    until(async || task.info().await.expect("it exists").report == "signalled").await;
    client.close().await;
    until(async || state(&task).await == TaskState::Waiting).await;
    let _claim = queue::<u64, u64>("allocation")
        .await
        .worker()
        .claim()
        .await?;
    let info = task.info().await?;
    assert_eq!(info.lost_claims, 0);
    Ok(())
}

#[tokio::test]
async fn task_that_kills_workers_fails_without_its_neighbour() {
    let tasks = queue::<u64, u64>("poison").await;
    let poison = tasks.push(0).await.expect("a task");
    let neighbour = tasks.push(1).await.expect("a task");
    while !state(&poison).await.is_finished() {
        // Like a real worker, this one dies when it runs the poison, with whatever else it holds.
        let (client, space) = connect("poison").await;
        let worker = space.tasks::<u64, u64>("q").worker().claim_ttl(2 * TTL);
        let is_shared = neighbour.info().await.expect("the task exists").lost_claims < 3;
        if is_shared {
            client.close().await;
            crash_with("poison", 2).await;
            until_count(&tasks, TaskState::Waiting, |count| count == 2).await;
            continue;
        }
        let claiming = async {
            loop {
                let claim = worker.claim().await.expect("a claim");
                if *claim.input() == 0 {
                    return claim;
                }
                claim
                    .finish(Outcome::Done(1))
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
    tokio::spawn(tasks.worker().run(async |input, _| input));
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
        let woken = vec![(STATE, "waiting".into()), (STAGE, "claimable".into())];
        let swapped = space.swap(having(STATE, "running"), move |task| {
            with(task, woken.clone())
        });
        swapped.await.map(drop).expect("a running task");
    };
    let first = worker.claim().await.expect("a claim");
    expire().await;
    let other = tasks.worker().claim_ttl(LONG);
    let second = other.claim().await.expect("a claim");
    let delivered = first.finish(Outcome::Done(1)).await;
    assert_matches!(delivered, Err(Error::ClaimLost { .. }));
    expire().await;
    // Another slot of the same worker gives the claim back.
    tokio::select! {
        _ = other.claim() => panic!("the task begins again"),
        () = until(async || state(&task).await == TaskState::Running) => {}
    }
    expire().await;
    second
        .finish(Outcome::Done(2))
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
    tokio::spawn(old.worker().run(async |input, _| input));
    assert_eq!(usable.wait().await.expect("a result"), 7);
    tokio::spawn(new.worker().run(async |_, _| 1));
    for task in unusable {
        assert_eq!(task.wait().await.expect("a result"), 1);
    }
}

#[tokio::test]
async fn retries_do_not_wait_for_a_busy_worker() -> Tested {
    let (_, space) = connect("busy").await;
    let tasks = space.tasks::<u64, u64>("q").backoff(SHORT);
    tasks.push(0).await?;
    let busy = tasks.worker();
    let _claim = busy.claim().await?;
    until(async || space.workers().await.expect("workers").len() == 1).await;
    let pushed = tasks.push_all(1..5).await?;
    tokio::spawn(
        tasks
            .worker()
            .slots(1)
            .run(async |number, attempt| match attempt.number() {
                1 => Err("the file server is down"),
                _ => Ok(number),
            }),
    );
    for task in pushed {
        task.wait().await?;
    }
    Ok(())
}

#[tokio::test]
async fn tasks_behind_a_long_one_go_to_other_workers() -> Tested {
    let tasks = queue::<u64, u64>("ahead").await;
    let pushed = tasks.push_all(0..40).await?;
    let (sender, mut stuck) = tokio::sync::mpsc::unbounded_channel();
    tokio::spawn(tasks.worker().slots(1).run(move |number, _| {
        let sender = sender.clone();
        async move {
            if number >= 20 {
                let _ = sender.send(number);
                pending::<()>().await;
            }
            number
        }
    }));
    let stuck = stuck.recv().await.ok_or("no task")?;
    tokio::spawn(tasks.worker().run(async |number, _| number));
    for (task, number) in pushed
        .iter()
        .zip(0..)
        .filter(|numbered| numbered.1 != stuck)
    {
        assert_eq!(task.clone().with_timeout(PATIENCE).wait().await?, number);
        assert_eq!(task.info().await?.lost_claims, 0);
    }
    Ok(())
}

#[tokio::test]
async fn removal_after_a_wait_spares_a_task_that_was_retried_since() -> Tested {
    let tasks = queue::<u64, u64>("retried").await;
    let task = tasks.push(1).await?;
    task.cancel().await?;
    assert!(task.wait().await.is_err());
    tasks.task(task.id()).retry().await?;
    assert!(!task.remove().await?);
    assert_eq!(state(&task).await, TaskState::Waiting);
    Ok(())
}

#[tokio::test]
async fn worker_obeys_settings_that_follow_a_claim() -> Tested {
    let tasks = queue::<u64, u64>("late-settings").await;
    tasks.push(1).await?;
    let worker = tasks.worker();
    drop(worker.claim().await?);
    let running = worker.until_empty().run(async |number, _| number);
    assert_eq!(tokio::time::timeout(PATIENCE, running).await??.finished, 1);
    Ok(())
}

#[tokio::test]
async fn task_that_stops_each_worker_fails_in_the_end() -> Tested {
    let (_client, space) = open(&CLUSTER, "alice", "stops-each-worker").await;
    let queue = space.tasks::<u64, u64>("q").attempts(1);
    let task = queue.push(1).await?;
    let mut workers = 0;
    while !task.info().await?.state.is_finished() {
        workers += 1;
        assert!(workers <= 11, "the task is forgiven for ever");
        let worker = queue.worker();
        let stopper = worker.stopper();
        let fail = move |_, _| {
            stopper.stop();
            async {
                tokio::time::sleep(Duration::from_millis(50)).await;
                Outcome::<u64>::Failed("killed".into())
            }
        };
        worker.run(fail).await?;
    }
    assert!(workers > 1, "the task is never forgiven");
    Ok(())
}
