//! Attesters, submitters and other clients that write whatever they like.

use std::assert_matches;

use bts_client::Error;
use bts_client::tasks::{Push, Stance, TaskState};
use bts_client::template::Pattern;
use bts_client::{Access, Authored, Field, Query, Space, Template, Tuple};
use futures_util::TryStreamExt;
use serde_json::json;
use sha2::{Digest, Sha256};

use super::{Outcome, Party, parties, stances, text, verdict};
use crate::tasks::{
    ID, INPUT, KIND, OUTPUT, PHASE, STATE, and, as_waiting, edited, having, record_of, until, with,
    with_outcome_of,
};

/// The number of fields of a checked task, and the positions of its input and its roster.
const CHECKED_FIELDS: usize = 11;
const CHECKED_INPUT: usize = 7;
const ROSTER: usize = 9;

impl Party {
    /// Returns the runs of a checked task, with their authors, once the replicas have unblocked
    /// them.
    async fn runs_of(&self, id: &str) -> Vec<Authored<Tuple>> {
        let raw = self.space.raw();
        let blocked = and(runs(), STATE, "blocked");
        until(async || raw.rdp(&blocked).await.expect("a quorum").is_none()).await;
        let mut all = raw.rd_all(runs().with_author()).await.expect("tuples");
        all.retain(|run| record_of(&run.value)["terms"]["parent"]["task"][1] == id);
        all
    }

    async fn done_run_of(&self, id: &str) -> Tuple {
        let runs = self.runs_of(id).await;
        let own = runs.into_iter().find(|run| run.author == Some(self.key));
        own.expect("this attester has answered").value
    }

    /// Changes the run that this client may take.
    async fn swap_run(&self, id: &str, change: impl Fn(Tuple) -> Tuple + Send + Sync + 'static) {
        let any = self.runs_of(id).await.pop().expect("a run").value;
        let template = and(runs(), ID, any.0[ID].clone());
        let swapped = self.swapper().swap(template, change).await;
        swapped.expect("a run");
    }

    /// Returns a handle whose swaps keep the access list of this attester's runs.
    fn swapper(&self) -> Space {
        let take = Some(vec![self.key]);
        self.space.with_access(Access { read: None, take }).raw()
    }
}

fn runs() -> Template {
    having(KIND, "task run")
}

fn checked_tasks() -> Template {
    and(
        Template::new(vec![Pattern::Any; CHECKED_FIELDS]),
        KIND,
        "checked task",
    )
}

fn with_evil_input(run: Tuple) -> Tuple {
    with(as_waiting(run), vec![(INPUT, text("evil"))])
}

/// Returns a run as an ordinary task.
fn as_ordinary(run: Tuple) -> Tuple {
    let task = edited(as_waiting(run), &["terms", "parent"], json!(null));
    with(task, vec![(KIND, text("task"))])
}

#[tokio::test]
async fn colluding_attesters_and_a_lying_replica_cannot_forge_or_read_a_result() -> Outcome {
    use Stance::{Agreed, Differed};
    let [alice, paris, oslo, lima, kyoto, eve] = parties("colluding").await;
    let task = alice
        .submit("a", &[&paris, &oslo, &lima, &kyoto, &eve])
        .await?;
    let secret = "the honest result";
    let reporting = paris.queue.worker().until_empty();
    reporting
        .run(move |_, attempt| async move { (attempt.report(secret), text(secret)).1 })
        .await?;
    for cheat in [&kyoto, &eve] {
        cheat.answer(text("evil")).await;
    }
    assert_eq!(task.info().await?.state, TaskState::Running);
    assert!(eve.queue.task("a").cancel().await.is_err());
    for honest in [&oslo, &lima] {
        honest.answer(text(secret)).await;
    }
    assert_eq!(task.wait().await?, text(secret));
    assert_eq!(
        stances(&task).await,
        [Agreed, Agreed, Agreed, Differed, Differed]
    );

    let hash = Sha256::digest(secret);
    let mut all = eve.space.rd_all(runs()).await?;
    all.extend(eve.space.rd_all(checked_tasks()).await?);
    let hints = [
        secret.into(),
        hash.to_vec(),
        bts_link::hex(&hash).into_bytes(),
    ];
    for field in all.into_iter().flat_map(|tuple| tuple.0) {
        let bytes = bts_core::codec::encode(&field);
        assert!(
            hints
                .iter()
                .all(|hint| !bytes.windows(hint.len()).any(|window| window == hint))
        );
    }
    // The cheats can clear only their own runs.
    assert_eq!(
        (eve.queue.clear_all().await?, kyoto.queue.clear_all().await?),
        (1, 1)
    );
    assert_eq!(stances(&task).await[3..], [Differed, Differed]);
    Ok(())
}

#[tokio::test]
async fn attester_who_answers_twice_counts_once_with_its_first_answer() -> Outcome {
    use Stance::{Agreed, Answered, Differed, Silent};
    let [alice, paris, oslo, _, kyoto, _] = parties("twice").await;
    let task = alice.submit("a", &[&paris, &oslo, &kyoto]).await?;
    kyoto.answer(text("evil")).await;
    let first = kyoto.done_run_of("a").await;
    assert_eq!(stances(&task).await, [Silent, Silent, Answered]);
    kyoto.swap_run("a", as_waiting).await;
    assert_eq!(kyoto.answer(text("good")).await, 1);
    // Copies of its answer look like the other runs.
    kyoto.space.out_all(vec![first; 3]).await?;
    paris.answer(text("good")).await;
    assert_eq!(stances(&task).await, [Answered, Silent, Answered]);
    oslo.answer(text("good")).await;
    assert_eq!(task.wait().await?, text("good"));
    assert_eq!(stances(&task).await, [Agreed, Agreed, Differed]);
    Ok(())
}

#[tokio::test]
async fn answer_of_another_task_or_attester_is_invalid() -> Outcome {
    use Stance::{Answered, Failed, Silent};
    let [alice, paris, oslo, lima, kyoto, eve] = parties("replayed-answer").await;
    alice.submit("old", &[&kyoto]).await?;
    kyoto.answer(text("good")).await;
    let all = [&paris, &oslo, &lima, &kyoto, &eve];
    let task = alice.submit("new", &all).await?;
    paris.answer(text("good")).await;
    let old = kyoto.done_run_of("old").await;
    kyoto
        .swap_run("new", move |run| with_outcome_of(run, &old))
        .await;
    let copied = paris.done_run_of("new").await;
    let waiting = and(runs(), PHASE, "open");
    eve.swapper()
        .swap(waiting, move |run| with_outcome_of(run, &copied))
        .await?;
    assert_eq!(
        stances(&task).await,
        [Answered, Silent, Silent, Failed, Failed]
    );
    Ok(())
}

#[tokio::test]
async fn result_is_read_from_another_attester_if_one_withholds_it() -> Outcome {
    let [alice, paris, oslo, ..] = parties("withheld").await;
    let task = alice.submit("a", &[&paris, &oslo]).await?;
    for attester in [&paris, &oslo] {
        attester.answer(text("good")).await;
    }
    paris
        .swap_run("a", |run| with(run, vec![(OUTPUT, text("evil"))]))
        .await;
    assert_eq!(task.wait().await?, text("good"));
    Ok(())
}

#[tokio::test]
async fn imitations_neither_occupy_an_id_nor_replace_a_result() -> Outcome {
    let [alice, paris, _, _, _, eve] = parties("imitated").await;
    assert!(eve.submit("a", &[&eve]).await?.is_new());
    assert_eq!(eve.answer(text("evil")).await, 1);
    assert_eq!(eve.queue.task("a").wait().await?, text("evil"));

    assert!(alice.submit("a", &[&paris]).await?.is_new());
    for genuine in eve.space.rd_all(checked_tasks()).await? {
        eve.space.out_all(vec![genuine; 20]).await?;
    }
    let runs = eve.runs_of("a").await;
    let run = runs.into_iter().find(|run| run.author == Some(alice.key));
    eve.space
        .out(with_evil_input(run.ok_or("a run")?.value))
        .await?;
    let echo = paris.queue.worker().until_empty();
    assert_eq!(echo.run(|input, _| async { input }).await?.finished, 1);
    assert_eq!(alice.queue.task("a").wait().await?, text("input"));
    let results: Vec<_> = alice.queue.results().try_collect().await?;
    assert_eq!(
        results
            .iter()
            .filter(|ended| ended.verdict.is_some())
            .count(),
        1
    );
    Ok(())
}

/// Otherwise the ordinary task, which any client can finish, would answer once the checked task is
/// gone.
#[tokio::test]
async fn checked_and_ordinary_task_cannot_share_an_id() -> Outcome {
    let [alice, paris, ..] = parties("shared-id").await;
    let push = |id| alice.queue.push_with(text("input"), Push::default().id(id));
    push("ordinary").await?;
    alice.submit("checked", &[&paris]).await?;
    let checked = alice.submit("ordinary", &[&paris]).await;
    for pushed in [checked, push("checked").await] {
        assert_matches!(pushed, Err(Error::IdInUse { .. }));
    }
    Ok(())
}

/// The pushes must also back off on a runtime without timers.
#[test]
fn concurrent_checked_and_ordinary_push_add_one_task() -> Outcome {
    let runtime = tokio::runtime::Runtime::new()?;
    let without_timers = tokio::runtime::Builder::new_current_thread().build()?;
    let [alice, paris, ..] = runtime.block_on(parties("raced-id"));
    let attesters = [&paris];
    for id in ["a", "b", "c", "d"] {
        let ordinary = alice.queue.push_with(text("input"), Push::default().id(id));
        let checked = alice.submit(id, &attesters);
        match without_timers.block_on(async { tokio::join!(ordinary, checked) }) {
            (Ok(_), Err(Error::IdInUse { .. })) | (Err(Error::IdInUse { .. }), Ok(_)) => {}
            pushed => panic!("{pushed:?}"),
        }
    }
    Ok(())
}

/// The entry of an attester's run has the submitter as its creator, and the attester can pass it to
/// the workers of another attester.
#[tokio::test]
async fn attester_cannot_let_another_one_execute_its_run() -> Outcome {
    let [alice, paris, _, _, kyoto, _] = parties("passed-on").await;
    alice.submit("a", &[&paris, &kyoto]).await?;
    kyoto.runs_of("a").await;
    kyoto.space.swap(runs(), as_waiting).await?;
    let worker = paris.queue.trust([alice.key]).worker().until_empty();
    assert_eq!(worker.run(|input, _| async { input }).await?.finished, 1);
    Ok(())
}

#[tokio::test]
async fn malicious_submitter_gets_nothing_from_a_worker_that_does_not_serve_it() -> Outcome {
    let [alice, paris, oslo, _, _, eve] = parties("submitter").await;
    let task = alice.submit("a", &[&paris]).await?;
    // A copy of the run as an ordinary task would have a readable result.
    let run = eve.runs_of("a").await.pop().ok_or("a run")?.value;
    eve.space
        .out(with(as_ordinary(run), vec![(ID, text("copy"))]))
        .await?;
    let own = eve.checked_by(&[&paris, &oslo]).push(text("input")).await?;
    let worker = paris.queue.clone().trust([alice.key]).worker();
    let stopper = worker.stopper();
    let working = tokio::spawn(worker.run(|input, _| async { input }));
    assert_eq!(task.wait().await?, text("input"));
    let pending_reasons = own.pending_reasons().await?;
    assert!(
        pending_reasons[0]
            .to_string()
            .contains("one that trusts eve")
    );
    assert_eq!(verdict(&own).await.votes[0].error, None);
    stopper.stop();
    assert_eq!(working.await??.finished, 1);

    // A worker that serves everybody survives a task whose list of attesters is garbage.
    let garbled = |task| with(task, vec![(ROSTER, vec![0xff_u8; 99].into())]);
    eve.space
        .swap(and(checked_tasks(), ID, own.id()), garbled)
        .await?;
    let worker = oslo.queue.clone().trust([eve.key]).worker();
    let stopper = worker.stopper();
    let working = tokio::spawn(worker.run(async |_, _| text("secret")));
    until(async || eve.runs_of(own.id()).await.len() == 1).await;
    stopper.stop();
    assert_eq!(working.await??.finished, 0);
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
    assert_matches!(dependent, Err(Error::Invalid { .. }));
    paris.answer(text("good")).await;
    let results: Vec<_> = queue
        .results()
        .map_ok(|ended| ended.result)
        .try_collect()
        .await?;
    assert_eq!(results, [Ok(text("good"))]);

    let forged = eve.space.rd(having(PHASE, "finished")).await?;
    assert!(task.remove().await?);
    eve.space.out(forged).await?;
    assert_matches!(task.wait().await, Err(Error::TaskGone { .. }));
    Ok(())
}

#[tokio::test]
async fn failed_imitation_of_a_run_is_no_answer() -> Outcome {
    let [alice, paris, _, _, _, eve] = parties("framed").await;
    let task = alice.submit("a", &[&paris]).await?;
    let run = eve.runs_of("a").await.pop().ok_or("a run")?.value;
    let copy = as_ordinary(run);
    eve.space.out(copy).await?;
    let worker = eve.queue.clone().attempts(1).worker().until_empty();
    worker
        .run(|_, _| async { Err::<Field, _>("framed") })
        .await?;
    assert_eq!(stances(&task).await, [Stance::Silent]);
    Ok(())
}

/// The run is in the roster, as if the submitter had loaded a roster that names a tuple which
/// others can swap.
#[tokio::test]
async fn run_with_an_input_that_the_submitter_has_not_signed_is_not_executed() -> Outcome {
    let [alice, paris, oslo, ..] = parties("unsigned-run").await;
    for (id, attester, queue) in [
        ("a", &paris, paris.queue.clone().trust([alice.key])),
        ("b", &oslo, oslo.queue.clone()),
    ] {
        alice.submit(id, &[attester]).await?;
        attester.swap_run(id, with_evil_input).await;
        let worker = queue.worker().until_empty();
        assert_eq!(worker.run(async |input, _| input).await?.finished, 0);
    }
    Ok(())
}

#[tokio::test]
async fn client_does_not_submit_a_checked_task_by_writing_its_tuple() -> Outcome {
    let [alice, paris, _, _, _, eve] = parties("loaded").await;
    let checked = checked_tasks();
    eve.submit("a", &[&paris]).await?.cancel().await?;
    let foreign = eve.space.take(&checked).await?;
    alice.submit("a", &[&alice]).await?.cancel().await?;
    let own = alice.space.take(&checked).await?;
    let with_other_attesters = with(own.clone(), vec![(ROSTER, foreign.0[ROSTER].clone())]);
    for forged in [&foreign, &with_other_attesters, &own] {
        alice.space.out(forged).await?;
        assert_eq!(alice.queue.retry_failed().await?, 0);
        assert!(alice.queue.task("a").retry().await.is_err());
        assert!(alice.queue.results().try_next().await?.is_none());
        alice.space.take(&checked).await?;
    }
    let proposal = vec![
        (0, text("checked task proposal")),
        (CHECKED_INPUT, text("evil")),
    ];
    alice.space.out(with(foreign, proposal)).await?;
    assert!(alice.submit("a", &[&paris]).await?.is_new());
    Ok(())
}
