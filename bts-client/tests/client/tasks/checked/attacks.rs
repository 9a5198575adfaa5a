//! Owners, submitters and other clients that write whatever they like.

use bts_client::tasks::{Push, Stance, TaskError, TaskState};
use bts_client::{Field, Query, Tuple, template};
use futures_util::TryStreamExt;
use sha2::{Digest, Sha256};

use super::{Outcome, Party, parties, stances, text, verdict};
use crate::tasks::{ID, INPUT, NOTES, OUTPUT, PHASE, SIZE, STATE, until, with};

impl Party {
    /// Returns the tuples with this marker, with their authors.
    async fn marked(&self, marker: &str) -> Vec<bts_client::Authored<Tuple>> {
        let template = template!["task", _, _, _, _, _, _, _, _, marker, _, _].template();
        let raw = self.space.raw();
        // The replicas unblock new runs by swaps, and a listing may miss an entry during a swap.
        if marker.starts_with("run of") {
            let blocked =
                template!["task", _, _, "blocked", _, _, _, _, _, marker, _, _].template();
            until(async || raw.rdp(&blocked).await.expect("a quorum").is_none()).await;
        }
        raw.rd_all(template.with_author()).await.expect("tuples")
    }

    async fn done_run_of(&self, id: &str) -> Tuple {
        let runs = self.marked(&format!("run of {id}")).await;
        let own = runs.into_iter().find(|it| it.author == Some(self.key));
        own.expect("this owner has answered").value
    }

    /// Changes fields of the run that this client may take.
    async fn swap_run(&self, id: &str, changes: Vec<(usize, Field)>) {
        let template = template!["task", _, _, _, _, _, _, _, _, format!("run of {id}"), _, _];
        let (raw, changed) = (self.space.raw(), move |run| with(run, changes.clone()));
        raw.swap(template.template(), changed).await.expect("a run");
    }
}

fn as_waiting() -> Vec<(usize, Field)> {
    vec![(PHASE, text("open")), (STATE, text("waiting"))]
}

/// Returns the fields that hold the answer of a run.
fn answer_of(run: &Tuple) -> Vec<(usize, Field)> {
    [PHASE, STATE, OUTPUT, NOTES]
        .map(|it| (it, run.0[it].clone()))
        .into()
}

#[tokio::test]
async fn colluding_owners_and_a_lying_replica_cannot_forge_or_read_a_result() -> Outcome {
    use Stance::{Agreed, Differed};
    let [alice, paris, oslo, lima, kyoto, eve] = parties("colluding").await;
    let task = alice
        .submit("a", &[&paris, &oslo, &lima, &kyoto, &eve])
        .await?;
    let secret = "the honest result";
    let reporting = paris.queue.worker().until_empty();
    reporting
        .run_with(move |_, job| async move { (job.report(secret), text(secret)).1 })
        .await?;
    for cheat in [&kyoto, &eve] {
        cheat.answer(text("evil")).await;
    }
    assert_eq!(task.info().await?.state, TaskState::Blocked);
    assert!(eve.queue.task("a").cancel().await.is_err());
    for honest in [&oslo, &lima] {
        honest.answer(text(secret)).await;
    }
    assert_eq!(task.wait().await?, text(secret));
    assert_eq!(
        stances(&task).await,
        [Agreed, Agreed, Agreed, Differed, Differed]
    );

    let (hash, all) = (
        Sha256::digest(secret),
        template![_, _, _, _, _, _, _, _, _, _, _, _],
    );
    let hints = [
        secret.into(),
        hash.to_vec(),
        bts_link::hex(&hash).into_bytes(),
    ];
    for field in eve
        .space
        .rd_all(all.template())
        .await?
        .into_iter()
        .flat_map(|it| it.0)
    {
        let bytes = bts_core::codec::encode(&field);
        assert!(
            hints
                .iter()
                .all(|hint| !bytes.windows(hint.len()).any(|it| it == hint))
        );
    }
    // The cheats can clear only their own runs.
    assert_eq!(
        (eve.queue.clear().await?, kyoto.queue.clear().await?),
        (1, 1)
    );
    assert_eq!(stances(&task).await[3..], [Differed, Differed]);
    Ok(())
}

#[tokio::test]
async fn owner_who_answers_twice_counts_once_with_its_first_answer() -> Outcome {
    use Stance::{Agreed, Answered, Differed, Silent};
    let [alice, paris, oslo, _, kyoto, _] = parties("twice").await;
    let task = alice.submit("a", &[&paris, &oslo, &kyoto]).await?;
    kyoto.answer(text("evil")).await;
    let first = kyoto.done_run_of("a").await;
    assert_eq!(stances(&task).await, [Silent, Silent, Answered]);
    kyoto.swap_run("a", as_waiting()).await;
    assert_eq!(kyoto.answer(text("good")).await, 1);
    // Its answer also appears under the ids of the other runs.
    for run in kyoto.marked("run of a").await {
        kyoto
            .space
            .out(with(first.clone(), vec![(ID, run.value.0[ID].clone())]))
            .await?;
    }
    paris.answer(text("good")).await;
    assert_eq!(stances(&task).await, [Answered, Silent, Answered]);
    oslo.answer(text("good")).await;
    assert_eq!(task.wait().await?, text("good"));
    assert_eq!(stances(&task).await, [Agreed, Agreed, Differed]);
    Ok(())
}

#[tokio::test]
async fn answer_of_another_task_or_owner_is_invalid() -> Outcome {
    use Stance::{Answered, Failed, Silent};
    let [alice, paris, oslo, lima, kyoto, eve] = parties("replayed-answer").await;
    alice.submit("old", &[&kyoto]).await?;
    kyoto.answer(text("good")).await;
    let all = [&paris, &oslo, &lima, &kyoto, &eve];
    let task = alice.submit("new", &all).await?;
    paris.answer(text("good")).await;
    kyoto
        .swap_run("new", answer_of(&kyoto.done_run_of("old").await))
        .await;
    // The first swap has dropped the access list of that run, so it must not be the one that eve finds.
    let copied = answer_of(&paris.done_run_of("new").await);
    let waiting = template!["task", _, "open", _, _, _, _, _, _, "run of new", _, _];
    eve.space
        .swap(waiting.template(), move |run| with(run, copied.clone()))
        .await?;
    assert_eq!(
        stances(&task).await,
        [Answered, Silent, Silent, Failed, Failed]
    );
    Ok(())
}

#[tokio::test]
async fn result_is_read_from_another_owner_if_one_withholds_it() -> Outcome {
    let [alice, paris, oslo, ..] = parties("withheld").await;
    let task = alice.submit("a", &[&paris, &oslo]).await?;
    for owner in [&paris, &oslo] {
        owner.answer(text("good")).await;
    }
    paris.swap_run("a", vec![(OUTPUT, text("evil"))]).await;
    assert_eq!(task.wait().await?, text("good"));
    Ok(())
}

#[tokio::test]
async fn imitations_neither_occupy_an_id_nor_replace_a_result() -> Outcome {
    let [alice, paris, _, _, _, eve] = parties("imitated").await;
    eve.queue
        .push_with(text("input"), Push::default().id("a"))
        .await?;
    assert!(eve.submit("a", &[&eve]).await?.is_new());
    assert_eq!(eve.answer(text("evil")).await, 2);
    assert_eq!(eve.queue.task("a").wait().await?, text("evil"));

    assert!(alice.submit("a", &[&paris]).await?.is_new());
    for genuine in eve.marked("checked task").await {
        eve.space.out_all(vec![genuine.value; 20]).await?;
    }
    let runs = eve.marked("run of a").await;
    let run = runs
        .into_iter()
        .find(|it| it.author == Some(alice.key))
        .ok_or("a run")?;
    eve.space
        .out(with(
            with(run.value, as_waiting()),
            vec![(INPUT, text("evil"))],
        ))
        .await?;
    let echo = paris.queue.worker().until_empty();
    assert_eq!(echo.run(|input| async { input }).await?.finished, 1);
    assert_eq!(alice.queue.task("a").wait().await?, text("input"));
    let results: Vec<_> = alice.queue.results().try_collect().await?;
    assert_eq!(results.iter().filter(|it| it.verdict.is_some()).count(), 1);
    Ok(())
}

/// The entry of an owner's run has the submitter as its creator, and the owner can pass it to the workers of another owner.
#[tokio::test]
async fn owner_cannot_let_another_one_execute_its_run() -> Outcome {
    let [alice, paris, _, _, kyoto, _] = parties("passed-on").await;
    alice.submit("a", &[&paris, &kyoto]).await?;
    kyoto
        .swap_run("a", [as_waiting(), vec![(INPUT, text("evil"))]].concat())
        .await;
    let worker = paris.queue.trusting([alice.key]).worker().until_empty();
    assert_eq!(worker.run(|input| async { input }).await?.finished, 1);
    Ok(())
}

#[tokio::test]
async fn malicious_submitter_gets_nothing_from_a_worker_that_does_not_serve_it() -> Outcome {
    let [alice, paris, oslo, _, _, eve] = parties("submitter").await;
    let task = alice.submit("a", &[&paris]).await?;
    // A copy of the task as an ordinary one would have a readable result.
    let copy = eve
        .marked("checked task")
        .await
        .pop()
        .ok_or("the task")?
        .value;
    let ordinary = vec![(OUTPUT, false.into()), (OUTPUT + 1, false.into())];
    eve.space
        .out(with(with(copy.clone(), as_waiting()), ordinary))
        .await?;
    eve.space.out(with(copy, as_waiting())).await?;
    let own = eve.checked_by(&[&paris, &oslo]).push(text("input")).await?;
    let worker = paris.queue.clone().trusting([alice.key]).worker();
    let (stopper, working) = (
        worker.stopper(),
        tokio::spawn(worker.run(|input| async { input })),
    );
    assert_eq!(task.wait().await?, text("input"));
    until(async || {
        let declined = eve
            .queue
            .list(TaskState::Waiting)
            .try_collect::<Vec<_>>()
            .await;
        let declined = declined.expect("a list").into_iter();
        declined
            .filter(|it| it.report.starts_with("declined"))
            .count()
            == 2
    })
    .await;
    let error = verdict(&own).await.votes[0].error.clone();
    assert!(error.is_some_and(|it| it.contains("has not named this client")));
    stopper.stop();
    assert_eq!(working.await??.finished, 1);

    // A worker that serves everybody survives a task whose list of owners is garbage.
    let template = template!["task", _, "undecided", _, own.id(), _, _, _, _, _, _, _];
    let garbled = |task| with(task, vec![(OUTPUT, vec![0xff_u8; 99].into())]);
    eve.space.swap(template.template(), garbled).await?;
    let runs = eve.marked(&format!("run of {}", own.id())).await.len();
    let signed = template![
        "task",
        _,
        _,
        "done",
        _,
        _,
        _,
        _,
        _,
        format!("run of {}", own.id()),
        _,
        _
    ];
    oslo.answer(text("secret")).await;
    assert!(runs == 2 && eve.space.rdp(signed.template()).await?.is_none());
    Ok(())
}

#[tokio::test]
async fn ordinary_task_never_passes_for_a_checked_one() -> Outcome {
    let [alice, paris, _, _, _, eve] = parties("passing").await;
    let (queue, id) = (alice.checked_by(&[&paris]), || Push::default().id("a"));
    eve.queue.push_with(text("input"), id()).await?;
    eve.answer(text("evil")).await;
    let task = queue.push_with(text("input"), id()).await?;
    let dependent = alice
        .queue
        .push_with(text("deploy"), Push::default().after(["a"]))
        .await;
    assert!(matches!(dependent, Err(TaskError::Invalid { .. })));
    paris.answer(text("good")).await;
    let results: Vec<_> = queue.results().map_ok(|it| it.result).try_collect().await?;
    assert_eq!(results, [Ok(text("good"))]);

    // A huge forged result makes the workers of the submitter drop the other results of this queue.
    let forged = template!["task", _, "finished", _, _, _, _, _, _, _, _, _].template();
    let forged = eve.space.rd(forged).await?;
    eve.space
        .out(with(forged.clone(), vec![(SIZE, (1_u64 << 45).into())]))
        .await?;
    let other = alice.space.tasks::<u8, u8>("other");
    other.push(1).await?;
    other
        .worker()
        .until_empty()
        .run(|it| async move { it })
        .await?;
    assert_eq!(task.wait().await?, text("good"));

    assert!(task.remove().await?);
    eve.space.out(forged).await?;
    assert!(matches!(task.wait().await, Err(TaskError::Gone { .. })));
    Ok(())
}

#[tokio::test]
async fn failed_imitation_of_a_run_is_no_answer() -> Outcome {
    let [alice, paris, _, _, _, eve] = parties("framed").await;
    let task = alice.submit("a", &[&paris]).await?;
    let run = eve.marked("run of a").await.pop().ok_or("a run")?.value;
    // Her worker lets the copy fail, which gives it an earlier rank than the genuine run.
    let copy = with(with(run, as_waiting()), vec![(OUTPUT + 1, false.into())]);
    eve.space.out(copy).await?;
    let worker = eve.queue.clone().attempts(1).worker().until_empty();
    worker.run(|_| async { Err::<Field, _>("framed") }).await?;
    assert_eq!(stances(&task).await, [Stance::Silent]);
    Ok(())
}

/// The run is in the roster, as if the submitter had loaded a roster that names a tuple which others can swap.
#[tokio::test]
async fn run_with_an_input_that_the_submitter_has_not_signed_is_not_executed() -> Outcome {
    let [alice, paris, oslo, ..] = parties("unsigned-run").await;
    for (id, owner, queue) in [
        ("a", &paris, paris.queue.clone().trusting([alice.key])),
        ("b", &oslo, oslo.queue.clone()),
    ] {
        alice.submit(id, &[owner]).await?;
        let forgery = [as_waiting(), vec![(INPUT, text("evil"))]].concat();
        owner.swap_run(id, forgery).await;
        let worker = queue.worker().until_empty();
        assert_eq!(worker.run(async |input| input).await?.finished, 0);
    }
    Ok(())
}

#[tokio::test]
async fn client_does_not_submit_a_checked_task_by_writing_its_tuple() -> Outcome {
    let [alice, paris, _, _, _, eve] = parties("loaded").await;
    let checked = template!["task", _, _, _, _, _, _, _, _, "checked task", _, _].template();
    eve.submit("a", &[&paris]).await?.cancel().await?;
    let foreign = eve.space.take(&checked).await?;
    alice.submit("a", &[&alice]).await?.cancel().await?;
    let own = alice.space.take(&checked).await?;
    let with_other_owners = with(own.clone(), vec![(OUTPUT, foreign.0[OUTPUT].clone())]);
    for forged in [&foreign, &with_other_owners, &own] {
        alice.space.out(forged).await?;
        assert_eq!(alice.queue.retry_failed().await?, 0);
        assert!(alice.queue.task("a").retry().await.is_err());
        assert!(alice.queue.results().try_next().await?.is_none());
        alice.space.take(&checked).await?;
    }
    let proposal = vec![(0, text("task proposal")), (INPUT, text("evil"))];
    alice.space.out(with(foreign, proposal)).await?;
    assert!(alice.submit("a", &[&paris]).await?.is_new());
    Ok(())
}
