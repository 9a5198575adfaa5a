//! `map`, and tasks that end with their heartbeat.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::{Arc, Mutex};

use bts_client::tasks::{Batching, FailureReason, Outcome, Push};

use bts_client::{Error, ErrorKind};

use super::*;

#[tokio::test]
async fn map_input_that_is_declined_holds_up_no_other_of_its_batch() -> Tested {
    let tasks = queue::<u64, u64>("map-declined").await;
    let run = Arc::new(Mutex::new(BTreeSet::new()));
    let noted = Arc::clone(&run);
    tokio::spawn(tasks.worker().run(move |number, _| {
        noted.lock().expect("no panic").insert(number);
        std::future::ready(match number {
            150 | 160 | 170 => Outcome::Declined("its file is elsewhere".into()),
            _ => Outcome::Done(number),
        })
    }));
    let _map = tasks.map(0..200).await?;
    until(async || run.lock().expect("no panic").len() == 200).await;
    Ok(())
}

#[tokio::test]
async fn map_gives_each_input_its_own_id_and_outcome() {
    // The size of a batch follows from the time that it takes, which includes a round trip.
    let (_cluster, [space, _]) = own_cluster().await.expect("a cluster");
    let tasks = space.tasks::<u64, u64>("q");
    let runs = Arc::new(Mutex::new(Vec::new()));
    let noted = Arc::clone(&runs);
    let worker = tasks.clone().backoff(SHORT).worker();
    tokio::spawn(worker.run(move |number, attempt| {
        noted
            .lock()
            .expect("no panic")
            .push((number, attempt.id().to_owned()));
        async move {
            if number % 500 == 499 {
                Err(number)
            } else {
                Ok(2 * number)
            }
        }
    }));
    let mut map = tasks.map(0..3000).await.expect("a map");
    for number in 0..3000 {
        match map
            .next_outcome()
            .await
            .expect("no error")
            .expect("a result")
        {
            Ok(double) => assert_eq!(double, 2 * number),
            Err(failed) => assert_eq!(failed.errors, vec![number.to_string(); 3]),
        }
    }
    assert_eq!(map.next_outcome().await.expect("no error"), None);
    assert_eq!((map.progress().done, map.progress().failed), (2994, 6));
    until(async || total(&tasks).await == 0).await;
    let runs = runs.lock().expect("no panic");
    assert_eq!(runs.len(), 3000 + 2 * 6);
    // Each input has one id, and no other input has it.
    assert_eq!(runs.iter().collect::<BTreeSet<_>>().len(), 3000);
    let ids: BTreeSet<_> = runs.iter().map(|(_, id)| id).collect();
    assert_eq!(ids.len(), 3000);
}

#[tokio::test]
async fn map_blames_a_panic_on_the_right_input() {
    let tasks = queue::<u64, u64>("map-crash").await.attempts(1);
    tokio::spawn(tasks.worker().run(async |input, _| {
        assert_ne!(input, 300, "as planned");
        input
    }));
    let mut map = tasks.map(0..400).await.expect("a map");
    for number in 0..400 {
        let result = map
            .next_outcome()
            .await
            .expect("no error")
            .expect("a result");
        assert_eq!(result.ok(), Some(number).filter(|number| *number != 300));
    }
}

#[tokio::test]
async fn local_worker_runs_no_imitation() {
    let (_, bob) = connect_as("bob", "map-local").await;
    let tasks = queue::<u64, u64>("map-local").await;
    let with_input = |input: u64| having(INPUT, input);
    let mut map = tasks.map([1, 2]).await.expect("a map");
    let genuine = bob.rd(with_input(1)).await.expect("a task");
    // Bob changes an input, and redirects a task of Alice's other map, and one of his own.
    let changed = bob.swap(with_input(2), |task| with(task, vec![(INPUT, 20.into())]));
    changed.await.expect("a swap");
    let _other = tasks.map([30]).await.expect("a map");
    let of_bob = bob
        .tasks::<u64, u64>("q")
        .ephemeral()
        .await
        .expect("a lease");
    of_bob.push(40).await.expect("a task");
    for input in [30, 40] {
        let group = genuine.0[GROUP].clone();
        let redirect = move |task| with(task, vec![(GROUP, group.clone())]);
        bob.swap(with_input(input), redirect).await.expect("a swap");
    }
    let unrelated = tasks.push(50).await.expect("a task");

    let worked = tasks
        .worker_for(&map)
        .until_empty()
        .run(async |input, _| input)
        .await;
    assert_eq!(worked.expect("no error").finished, 1);
    assert_eq!(map.next_outcome().await.expect("no error"), Some(Ok(1)));
    let second = map
        .next_outcome()
        .await
        .expect("no error")
        .expect("a result");
    assert!(second.is_err_and(|failed| failed.reason == FailureReason::Removed));
    assert_eq!(state(&unrelated).await, TaskState::Waiting);
}

#[tokio::test]
async fn feed_withdraws_only_inputs_that_no_worker_has() -> Tested {
    let (_, space) = connect("map-feed").await;
    let tasks = space.tasks::<u64, u64>("q");
    let (feed, mut map) = tasks.map_unordered()?;
    let running = feed.send(0, Batching::Alone);
    let gate = Arc::new(tokio::sync::Notify::new());
    let opened = Arc::clone(&gate);
    tokio::spawn(tasks.worker().slots(1).run(move |number, _| {
        let opened = Arc::clone(&opened);
        async move {
            opened.notified().await;
            number
        }
    }));
    until(async || feed.has_begun(running).await).await;
    let waiting = feed.send(1, Batching::Alone);
    until_count(&tasks, TaskState::Waiting, |count| count == 1).await;
    assert!(space.rdp(having(QUEUE, "q")).await?.is_some());
    assert!(!feed.has_begun(waiting).await);
    assert!(feed.withdraw(waiting).await && !feed.withdraw(running).await);
    drop(feed);

    let cancelled = map.next_outcome().await?.ok_or("no outcome")?;
    assert!(cancelled.is_err_and(|failed| failed.reason == FailureReason::Cancelled));
    assert_eq!(map.index(), waiting);
    gate.notify_one();
    assert_eq!(map.next_outcome().await?, Some(Ok(0)));
    assert_eq!(map.next_outcome().await?, None);
    // Unlike a count, a read is linearizable.
    assert_eq!(space.rdp(having(QUEUE, "q")).await?, None);
    Ok(())
}

#[tokio::test]
async fn closed_map_leaves_nothing_behind() {
    let tasks = queue::<u64, u64>("map-closed").await;
    tokio::spawn(tasks.worker().run(|_, _| pending::<u64>()));
    let map = tasks.map(0..).await.expect("a map");
    until_count(&tasks, TaskState::Running, |count| count > 0).await;
    map.close().await;
    until(async || total(&tasks).await == 0).await;
}

#[tokio::test]
async fn tasks_of_a_dead_submitter_end_in_every_state() {
    let (client, space) = connect("orphans").await;
    let ttl = Duration::from_secs(5);
    let ephemeral = space
        .with_lease_ttl(ttl)
        .tasks::<u64, u64>("q")
        .ephemeral()
        .await
        .expect("a lease");
    let tasks = queue::<u64, u64>("orphans").await;
    tokio::spawn(
        tasks
            .worker()
            .slots(1)
            .claim_ttl(ttl)
            .run(async |number, _| match number {
                0 => 0,
                _ => pending().await,
            }),
    );
    ephemeral
        .push(0)
        .await
        .expect("a task")
        .wait()
        .await
        .expect("a result");
    let running = ephemeral.push(1).await.expect("a task");
    until(async || state(&running).await == TaskState::Running).await;
    for options in [
        Push::default(),
        Push::default().delay(ttl),
        Push::default().after([running.id()]),
    ] {
        ephemeral.push_with(2, options).await.expect("a task");
    }
    client.close().await;
    until(async || total(&tasks).await == 0).await;
}

#[tokio::test]
async fn no_input_waits_in_a_batch_behind_a_slow_one() -> Tested {
    const INPUTS: usize = 2000;
    let tasks = queue::<usize, usize>("map-slow").await;
    let finished = Arc::new(tokio::sync::Semaphore::new(0));
    tokio::spawn(tasks.worker().slots(2).run(move |number, _| {
        let finished = Arc::clone(&finished);
        async move {
            match number {
                1000 => drop(finished.acquire_many(INPUTS as u32 - 1).await),
                _ => finished.add_permits(1),
            }
            number
        }
    }));
    let mut map = tasks.map(0..INPUTS).await?;
    for number in 0..INPUTS {
        assert_eq!(
            tokio::time::timeout(PATIENCE, map.next_outcome()).await??,
            Some(Ok(number))
        );
    }
    Ok(())
}

#[tokio::test]
async fn map_whose_heartbeat_is_gone_pushes_its_inputs_again() -> Tested {
    let (_, space) = connect("map-asleep").await;
    let tasks = space.tasks::<u64, u64>("q");
    let mut map = tasks.map([1, 2]).await?;
    until(async || total(&tasks).await == 2).await;
    // The replicas do this after a long sleep.
    space
        .take(bts_client::template!["task heartbeat", _])
        .await?;
    space.rd(bts_client::template!["task heartbeat", _]).await?;
    tokio::spawn(tasks.worker().run(async |input, _| input));
    assert_eq!(map.next_outcome().await?, Some(Ok(1)));
    assert_eq!(map.next_outcome().await?, Some(Ok(2)));
    Ok(())
}

#[tokio::test]
async fn map_is_a_stream_that_continues_after_a_failed_input() -> Tested {
    let tasks = queue::<u64, u64>("map-stream").await;
    tokio::spawn(tasks.worker().run(async |number, _| match number {
        2 => Outcome::GiveUp("two".into()),
        _ => Outcome::<u64>::Done(number),
    }));
    let inputs: &'static [u64] = &[1, 2, 3];
    let results: Vec<_> = futures_util::StreamExt::collect(tasks.map(inputs).await?).await;
    let [
        Ok(1),
        Err(failed @ Error::InputFailed { index: 1, .. }),
        Ok(3),
    ] = &results[..]
    else {
        panic!("{results:?}");
    };
    assert_eq!(failed.kind(), ErrorKind::TaskFailed);
    Ok(())
}
