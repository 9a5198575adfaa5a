//! Checked tasks, on a cluster with a lying replica. `alice` submits, and `eve` is no attester.

mod attacks;
mod receipts;

use std::assert_matches;
use std::collections::HashMap;
use std::sync::LazyLock;
use std::time::Duration;

use bts_client::Error;
use bts_client::tasks::{
    Check, Handle, Push, Resume, Scope, Stance, TaskOutput, TaskState, Tasks, Verdict,
};
use bts_client::{Field, PublicKey, Space};
use bts_cluster::Cluster;
use futures_util::TryStreamExt;
use futures_util::future::join_all;

use crate::setup::open;
use crate::tasks::{PATIENCE, SHORT, state, total, until};

type Outcome = Result<(), Box<dyn std::error::Error>>;
type Queue = Tasks<Field, Field>;

const CLIENTS: [&str; 6] = ["alice", "paris", "oslo", "lima", "kyoto", "eve"];
static CLUSTER: LazyLock<Cluster> =
    LazyLock::new(|| Cluster::start_with_faulty(4, 1, &CLIENTS).expect("free ports"));

/// One client in the space of a test.
struct Party {
    key: PublicKey,
    space: Space,
    queue: Queue,
}

/// Returns the clients in the order of [`CLIENTS`].
async fn parties(space: &str) -> [Party; 6] {
    let party = async |name| {
        let (client, space) = open(&CLUSTER, name, space).await;
        let space = space.with_timeout(PATIENCE);
        // Attackers may read all tasks.
        let (key, queue) = (client.public_key(), space.tasks("q").allow_any_reader());
        Party { key, space, queue }
    };
    let mut all = join_all(CLIENTS.map(party)).await.into_iter();
    CLIENTS.map(|_| all.next().expect("one for each name"))
}

impl Party {
    fn checked_by(&self, attesters: &[&Party]) -> Queue {
        self.with(Check::by(attesters.iter().map(|attester| attester.key)))
    }

    /// Pushes a checked task with the input `input`.
    async fn submit(&self, id: &str, attesters: &[&Party]) -> Result<Handle<Field>, Error> {
        let queue = self.checked_by(attesters);
        queue.push_with(text("input"), Push::default().id(id)).await
    }

    fn with(&self, check: Check) -> Queue {
        self.queue.clone().checked(check).expect("a valid check")
    }

    /// Answers all runs that this attester has, and returns the number of its results.
    async fn answer<O: TaskOutput<Field> + Clone + Send + Sync + 'static>(&self, output: O) -> u64 {
        let worker = self.queue.worker().slots(1).until_empty();
        let worked = worker.run(move |_, _| std::future::ready(output.clone()));
        worked.await.expect("a worker").finished
    }
}

fn text(text: &str) -> Field {
    text.into()
}

async fn verdict(task: &Handle<Field>) -> Verdict {
    let info = task.info().await.expect("the task exists");
    info.verdict.expect("the task is checked")
}

async fn stances(task: &Handle<Field>) -> Vec<Stance> {
    let votes = verdict(task).await.votes;
    votes.iter().map(|vote| vote.stance).collect()
}

#[tokio::test]
async fn majority_wins_and_late_answers_are_recorded() -> Outcome {
    use Stance::{Agreed, Answered, Differed, Silent};
    let [alice, paris, oslo, lima, kyoto, eve] = parties("majority").await;
    let queue = alice.checked_by(&[&paris, &oslo, &lima, &kyoto]);
    let mut followed = alice.queue.follow().await?;
    let task = queue
        .push_with(text("input"), Push::default().id("a"))
        .await?;
    assert_eq!(
        (
            eve.answer(text("evil")).await,
            alice.answer(text("evil")).await
        ),
        (0, 0)
    );
    for attester in [&paris, &oslo] {
        assert_eq!(attester.answer(text("good")).await, 1);
    }
    assert_eq!(stances(&task).await, [Answered, Answered, Silent, Silent]);
    lima.answer(text("good")).await;
    // Nobody waits, so the stream itself must end the task.
    let finished = followed.try_next().await?.ok_or("a result")?;
    assert_eq!(
        (finished.task, finished.result?),
        (text("input"), text("good"))
    );
    assert_eq!(stances(&task).await, [Agreed, Agreed, Agreed, Silent]);

    kyoto.answer(text("evil")).await;
    assert_eq!(stances(&task).await, [Agreed, Agreed, Agreed, Differed]);
    assert_eq!(alice.queue.task("a").wait().await?, text("good"));
    let again = async |input| queue.push_with(text(input), Push::default().id("a")).await;
    assert!(!again("input").await?.is_new());
    assert_matches!(again("other").await, Err(Error::IdInUse { .. }));
    assert_eq!(task.output_of(kyoto.key).await?, text("evil"));

    check_sees_only_who_has_answered(&paris).await?;
    let next = alice.queue.push(text("ordinary")).await?;
    paris.answer(text("plain")).await;
    let finished = followed.try_next().await?.ok_or("a result")?;
    assert_eq!((finished.id.as_str(), finished.verdict), (next.id(), None));
    assert!(task.remove().await? && next.remove().await?);
    until(async || total(&queue).await == 0).await;
    Ok(())
}

async fn check_sees_only_who_has_answered(attester: &Party) -> Outcome {
    let foreign = attester.queue.task("alice/a");
    let seen = verdict(&foreign).await;
    assert!(
        seen.receipt.is_none()
            && seen
                .votes
                .iter()
                .all(|vote| (vote.stance, &vote.sha256) == (Stance::Answered, &None))
    );
    assert_matches!(foreign.wait().await, Err(Error::NotSubmitter { .. }));
    assert!(attester.queue.results().try_next().await?.is_none());
    assert_matches!(foreign.remove().await, Err(Error::NotSubmitter { .. }));
    Ok(())
}

#[tokio::test]
async fn task_is_disputed_once_agreement_is_impossible_and_can_be_retried() -> Outcome {
    use Stance::{Differed, Failed, Silent};
    let [alice, paris, oslo, lima, kyoto, _] = parties("impossible").await;
    let queue = alice.checked_by(&[&paris, &oslo, &lima, &kyoto]);
    let task = queue.attempts(2).backoff(SHORT).push(text("input")).await?;
    paris.answer(text("7")).await;
    oslo.answer(Field::from(7)).await;
    assert_eq!(state(&task).await, TaskState::Running);
    lima.answer(Err::<Field, _>("no compiler")).await;
    let error = task.wait().await.expect_err("it is disputed").to_string();
    assert!(
        error.ends_with(
            "disputed: 3 of 4 must agree; differed: paris, oslo; failed: lima; silent: kyoto"
        ),
        "{error}"
    );
    assert_eq!(stances(&task).await, [Differed, Differed, Failed, Silent]);
    assert_eq!(
        verdict(&task).await.votes[2].error.as_deref(),
        Some("no compiler")
    );

    assert_eq!(
        (
            lima.queue.retry_failed().await?,
            alice.queue.retry_failed().await?
        ),
        (0, 1)
    );
    for attester in [&oslo, &lima, &kyoto] {
        assert_eq!(attester.answer(Field::from(8)).await, 1);
    }
    assert_eq!(task.wait().await?, Field::from(8));
    Ok(())
}

#[tokio::test]
async fn task_stays_disputed_after_its_deadline_and_a_cancelled_one_does_not_run() -> Outcome {
    let [alice, paris, oslo, ..] = parties("deadline").await;
    let queue = alice.with(Check::by([paris.key, oslo.key]).deadline(Duration::from_secs(1)));
    let task = queue.push(text("input")).await?;
    assert!(
        task.ended()
            .await?
            .verdict
            .is_some_and(|verdict| verdict.is_disputed)
    );
    let cancelled = alice
        .checked_by(&[&paris, &oslo])
        .push(text("input"))
        .await?;
    assert!(cancelled.cancel().await?);
    for attester in [&paris, &oslo] {
        assert_eq!(attester.answer(text("late")).await, 1);
    }
    let late = verdict(&task).await;
    assert!(late.is_disputed && late.receipt.is_none());
    assert_eq!(late.names(Stance::Agreed), ["paris", "oslo"]);
    assert!(task.wait().await.is_err() && !verdict(&cancelled).await.is_disputed);
    assert_eq!(alice.queue.clear().await?, 2);
    until(async || total(&queue).await == 0).await;
    Ok(())
}

#[tokio::test]
async fn check_needs_a_majority_of_different_attesters() -> Outcome {
    let [alice, paris, oslo, lima, kyoto, _] = parties("invalid").await;
    let four = || Check::by([paris.key, oslo.key, lima.key, kyoto.key]);
    let many = Check::by((0..33).map(|byte| PublicKey([byte; 32])));
    for check in [
        four().agree(2),
        four().agree(5),
        Check::by([]),
        Check::by([oslo.key; 2]),
        many,
    ] {
        assert_matches!(
            alice.queue.clone().checked(check),
            Err(Error::Invalid { .. })
        );
    }
    let pushed = alice
        .with(four())
        .push_with(text("a"), Push::default().after(["b"]))
        .await;
    assert_matches!(pushed, Err(Error::Invalid { .. }));
    Ok(())
}

#[tokio::test]
async fn map_outvotes_a_cheat_and_has_a_receipt_for_each_input() -> Outcome {
    let [alice, paris, _, _, kyoto, _] = parties("mapped").await;
    let attesters = [alice.key, paris.key, kyoto.key];
    for (attester, error) in [(&alice, 0), (&paris, 0), (&kyoto, 1)] {
        let worker = attester.space.tasks::<u64, u64>("q").worker();
        tokio::spawn(worker.run(move |number, _| async move { number * number + error }));
    }
    let queue = alice
        .space
        .tasks::<u64, u64>("q")
        .checked(Check::by(attesters))?;
    let mut map = queue.map(0..50).await?;
    for input in 0..50_u64 {
        let square = map.next_outcome().await?.ok_or("a result")??;
        assert_eq!(square, input * input);
        let receipt = map
            .verdict()
            .and_then(|verdict| verdict.receipt.as_ref())
            .ok_or("a receipt")?;
        receipt.verify(&Scope::of_queue("q"), &attesters, None, &input, &square)?;
    }
    map.close().await;
    until(async || total(&queue).await == 0).await;
    Ok(())
}

#[tokio::test]
async fn output_of_many_mb_and_a_large_input_are_checked() -> Outcome {
    let [alice, paris, oslo, ..] = parties("large").await;
    let (input, output) = (
        vec![1; 100_000],
        b"0123456789".repeat(if cfg!(debug_assertions) {
            300_000
        } else {
            10_000_000
        }),
    );
    let task = alice
        .checked_by(&[&paris, &oslo])
        .push(Field::from(input.clone()))
        .await?;
    for attester in [&paris, &oslo] {
        attester.answer(Field::from(output.clone())).await;
    }
    let ended = task.ended().await?;
    let receipt = ended
        .verdict
        .and_then(|verdict| verdict.receipt)
        .ok_or("a receipt")?;
    let output = Field::from(output);
    receipt.verify(
        &Scope::of_queue("q"),
        &[paris.key, oslo.key],
        None,
        &input,
        &output,
    )?;
    assert!(ended.result? == output);
    Ok(())
}

#[tokio::test]
async fn lagging_reader_does_not_mix_two_tasks_with_one_id() -> Outcome {
    let [alice, paris, ..] = parties("lagging").await;
    let queue = alice.checked_by(&[&paris]);
    let mut followed = queue.follow().await?;
    let run = async |id, input| {
        let task = queue.push_with(text(input), Push::default().id(id)).await?;
        paris.answer(text(input)).await;
        task.wait().await.map(|_| task)
    };
    run("first", "first").await?;
    followed.try_next().await?;
    run("a", "old").await?.remove().await?;
    run("a", "new").await?;
    let finished = followed.try_next().await?.ok_or("a result")?;
    assert_eq!(
        (finished.task, finished.result?),
        (text("new"), text("new"))
    );
    Ok(())
}

#[tokio::test]
async fn cancelling_a_task_stops_its_running_runs() -> Outcome {
    let [alice, paris, ..] = parties("stopped").await;
    let task = alice.checked_by(&[&paris]).push(text("input")).await?;
    let worker = paris.queue.worker().claim_ttl(Duration::from_secs(4));
    let claim = worker.claim().await?;
    assert_eq!(claim.attempt().id(), task.id());
    assert!(task.cancel().await?);
    tokio::time::timeout(PATIENCE, claim.attempt().stopped()).await?;
    Ok(())
}

#[tokio::test]
async fn attesters_agree_on_equal_hash_maps() -> Outcome {
    let [alice, paris, oslo, ..] = parties("hash-maps").await;
    let squares = |end: u32| {
        (0..end)
            .map(|number| (number, number * number))
            .collect::<HashMap<_, _>>()
    };
    let task = alice
        .checked_by(&[&paris, &oslo])
        .push(Field::from(99))
        .await?;
    for attester in [&paris, &oslo] {
        let queue = attester.space.tasks::<u32, HashMap<u32, u32>>("q");
        let worker = queue.worker().until_empty();
        worker
            .run(move |end, _| std::future::ready(squares(end)))
            .await?;
    }
    let receipt = verdict(&task).await.receipt.ok_or("they agree")?;
    receipt.verify(
        &Scope::of_queue("q"),
        &[paris.key, oslo.key],
        None,
        &99,
        &squares(99),
    )?;
    Ok(())
}

#[tokio::test]
async fn submitter_sees_one_state_in_counts_lists_and_retries() -> Outcome {
    let [alice, paris, oslo, ..] = parties("unseen").await;
    let queue = alice.checked_by(&[&paris, &oslo]);
    for round in 0..3 {
        queue.push_all([text("a"), text("b")]).await?;
        assert_eq!(queue.info().await?.count(TaskState::Waiting), 2);
        paris.answer(text("one")).await;
        oslo.answer(text("other")).await;
        let failed = match round {
            0 => queue.info().await?.count(TaskState::Failed),
            1 => queue
                .list(TaskState::Failed)
                .try_collect::<Vec<_>>()
                .await?
                .len() as u64,
            _ => queue.retry_failed().await?,
        };
        assert_eq!((failed, total(&queue).await), (2, 2));
        assert_eq!(queue.clear().await?, 2);
        until(async || total(&queue).await == 0).await;
    }
    Ok(())
}

#[tokio::test]
async fn late_answers_decide_nothing_even_if_nobody_has_looked() -> Outcome {
    let [alice, paris, ..] = parties("late").await;
    let task = alice
        .with(Check::by([paris.key]).deadline(SHORT))
        .push(text("input"))
        .await?;
    tokio::time::sleep(2 * SHORT).await;
    assert_eq!(paris.answer(text("late")).await, 1);
    assert!(verdict(&task).await.is_disputed);
    Ok(())
}

#[tokio::test]
async fn checked_job_is_continued_with_its_receipts() -> Outcome {
    let [alice, paris, ..] = parties("checked-job").await;
    let queue = alice.checked_by(&[&paris]);
    drop(
        queue
            .map_job("night", [text("a"), text("b")], Resume::Yes)
            .await?,
    );
    assert_eq!(paris.answer(text("good")).await, 2);
    let mut job = queue
        .map_job("night", [text("a"), text("b")], Resume::Yes)
        .await?;
    assert_eq!(job.next_outcome().await?, Some(Ok(text("good"))));
    assert!(
        job.verdict()
            .is_some_and(|verdict| verdict.receipt.is_some())
    );
    let fewer = queue.map_job("night", [text("a")], Resume::Yes).await?;
    assert_eq!(fewer.plan().map(|plan| plan.done), Some(1));
    assert_eq!(queue.remove_job("night").await?, 2);
    Ok(())
}
