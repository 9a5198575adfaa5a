//! Jobs, which stay without their submitter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bts_client::Error;
use bts_client::tasks::Outcome;

use super::*;

#[tokio::test]
async fn job_outlives_its_submitter_and_runs_no_finished_input_again() -> Tested {
    let (client, space) = connect("job").await;
    let first = space.tasks::<u32, u32>("q").map_job("night", 0..20).await?;
    drop(first);
    client.close().await;

    let tasks = queue::<u32, u32>("job").await;
    // The submitter has crashed before it had pushed this input.
    assert!(tasks.task("night:7").remove_if(|_| true).await?);
    tasks
        .worker()
        .claim()
        .await?
        .finish(Outcome::Done(0))
        .await?;
    let mut again = tasks.map_job("night", 0..20).await?;
    let runs = Arc::new(AtomicU32::new(0));
    let counted = Arc::clone(&runs);
    tokio::spawn(
        tasks
            .worker_for(&again)
            .results_max(1)
            .run(move |number, _| {
                counted.fetch_add(1, Ordering::Relaxed);
                async move { 2 * number }
            }),
    );
    for number in 0..20 {
        assert_eq!(again.next().await.transpose()?, Some(2 * number));
    }
    again.close().await;
    assert_eq!(runs.load(Ordering::Relaxed), 19);
    assert_eq!(tasks.info().await?.jobs["night"].count(TaskState::Done), 20);
    assert_eq!(tasks.remove_job("night").await?, 20);
    assert_eq!(total(&tasks).await, 0);
    Ok(())
}

#[tokio::test]
async fn another_client_collects_a_job_that_it_names_and_adds_nothing() -> Tested {
    let tasks = queue::<u32, u32>("job-collected").await;
    let of_bob = connect_as("bob", "job-collected")
        .await
        .1
        .tasks::<u32, u32>("q");
    drop(tasks.map_job("night", [1, 2]).await?);
    drop(of_bob.map_job("night", [7, 8]).await?);
    assert!(tasks.task("night:1").remove_if(|_| true).await?);
    let other_inputs = of_bob.map_job("alice/night", [7, 8]).await;
    assert!(matches!(other_inputs, Err(Error::Invalid { .. })));

    let mut job = of_bob.map_job("alice/night", [1, 2]).await?;
    let local = of_bob.worker_for(&job).until_empty();
    assert_eq!(local.run(async |number, _| number).await?.finished, 1);
    assert_eq!(job.next().await.transpose()?, Some(1));
    assert!(matches!(
        job.next().await,
        Some(Err(Error::InputFailed { .. }))
    ));
    assert_eq!(of_bob.remove_job("alice/night").await?, 1);
    assert_eq!(of_bob.task("night:0").info().await?.worker, None);
    assert_eq!(total(&tasks).await, 2);
    Ok(())
}

#[tokio::test]
async fn job_refuses_other_inputs_under_its_name() -> Tested {
    let tasks = queue::<u32, u32>("job-inputs").await;
    drop(tasks.map_job("night", [1, 2, 3]).await?);
    assert!(tasks.task("night:0").remove_if(|_| true).await?);
    for other in [vec![1, 2], vec![1, 2, 3, 4], vec![1, 3, 2], vec![]] {
        let refused = tasks.map_job("night", other).await;
        assert!(matches!(refused, Err(Error::Invalid { what: "job", .. })));
    }
    assert_eq!(total(&tasks).await, 2);
    Ok(())
}

#[tokio::test]
async fn local_worker_of_a_job_runs_no_other_input() -> Tested {
    let tasks = queue::<u32, u32>("job-local").await;
    let (_, bob) = connect_as("bob", "job-local").await;
    let job = tasks.map_job("night", [1, 2]).await?;
    bob.swap(having(INPUT, 2), |it| with(it, vec![(INPUT, 66.into())]))
        .await?;
    tasks.push(3).await?;
    let worked = tasks
        .worker_for(&job)
        .until_empty()
        .run(async |it, _| it)
        .await?;
    assert_eq!(worked.finished, 1);
    Ok(())
}
