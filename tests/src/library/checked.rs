//! A submitter of checked tasks, and the workers of their attesters. Two of the three attesters are
//! honest.

use std::sync::Arc;
use std::time::Duration;

use bts_client::Error;
use bts_client::tasks::{Check, Push, Scope};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::lab::{CHECKED, Faults, Lab, Program, Queue};
use super::ledger::{Attempt, AttemptOutcome, Input, Submission};
use super::plan::WORKERS;
use super::workers::{self, CHEAT};

/// An answer that is ready this long before the deadline counts, unless its worker was silent.
const MARGIN: Duration = Duration::from_secs(3);

/// Runs the worker of one attester until the collection has ended.
pub(super) async fn attester(lab: Arc<Lab>, name: &'static str) {
    let program = async |program: Program| {
        let queue = program
            .space
            .tasks(CHECKED)
            .trust([program.lab.key_of("alice")]);
        workers::work(&program, queue, 2).await;
    };
    lab.run_to_end(name, Faults::SleepsAndCrashes, program)
        .await;
}

/// Pushes checked tasks, looks at some of them early, and checks how they end.
pub(super) async fn submit(lab: Arc<Lab>) {
    let program = async |program: Program| {
        let tasks = (0..program.lab.plan.checked).map(|_| run_one(&program));
        for ended in join_all(tasks).await {
            if let Err(error) = ended {
                program
                    .lab
                    .ledger()
                    .violate(format!("no other client disturbs a checked task: {error}"));
            }
        }
    };
    lab.run("alice", Faults::Sleeps, program).await;
}

async fn run_one(program: &Program) -> Result<(), Error> {
    let lab = &program.lab;
    sleep(lab.up_to(30)).await;
    let mut rng = lab.rng();
    let time = if rng.chance(400) {
        lab.up_to(12)
    } else {
        lab.plan.scaled(Duration::from_secs(2000))
    };
    let number = lab.ledger().add(Input {
        submitter: "alice",
        duration: lab.up_to(10),
        is_checked: true,
        ..Input::default()
    });
    let attesters = WORKERS.map(|name| lab.key_of(name));
    let queue: Queue = program.space.without_timeout().tasks(CHECKED);
    let queue = queue.keep_results(Duration::from_secs(7 * 24 * 3600));
    let queue = queue.checked(Check::by(attesters).deadline(time))?;
    let id = format!("checked-{number}");
    let value = lab.ledger().value_of(number);
    let earliest = lab.now() + time;
    let task = match queue
        .push_with(value.clone(), Push::default().id(&id))
        .await
    {
        Err(error) if matches!(error.reason(), Error::Forgotten) => {
            return Ok(());
        }
        pushed => pushed?,
    };
    let latest = lab.now() + time;
    lab.ledger().inputs[number].submission = Submission::Pushed(id);
    sleep(lab.up_to(15)).await;
    if rng.chance(500) {
        task.info().await?;
    }
    sleep(lab.up_to(30)).await;
    let ended = task.ended().await?;
    let receipt = ended.verdict.and_then(|verdict| verdict.receipt);
    match &ended.result {
        Ok(result)
            if receipt.is_none_or(|receipt| {
                receipt
                    .verify(&Scope::of_queue(CHECKED), &attesters, None, &value, result)
                    .is_err()
            }) =>
        {
            lab.ledger()
                .violate(format!("a checked result has a receipt: input {number}"));
        }
        result => check_end(lab, number, result.as_ref().ok(), earliest, latest),
    }
    if task.ended().await?.result.ok() != ended.result.ok() {
        lab.ledger()
            .violate(format!("a task has one outcome: input {number}"));
    }
    loop {
        match task.remove().await {
            // The submitter has slept through two checkpoints. A removal is safe to repeat.
            Err(error) if matches!(error.reason(), Error::Forgotten) => {}
            removed => return removed.map(drop),
        }
    }
}

/// Checks the result of a task, or that it had to be disputed. Its deadline lies between these two
/// times.
fn check_end(
    lab: &Lab,
    number: usize,
    result: Option<&String>,
    earliest: Duration,
    latest: Duration,
) {
    let mut ledger = lab.ledger();
    ledger.note_progress();
    let input = &ledger.inputs[number];
    let attesters_with = |holds: &dyn Fn(&Attempt, Duration) -> bool| {
        let honest = WORKERS
            .into_iter()
            .filter(|worker| *worker != CHEAT || !lab.plan.has_hostile_client);
        let has_answered = |name: &&str| {
            let mut own = input
                .attempts
                .iter()
                .filter(|attempt| attempt.client == *name);
            own.any(
                |attempt| matches!(attempt.end, Some((AttemptOutcome::Succeeded, at)) if holds(attempt, at)),
            )
        };
        honest.filter(has_answered).count()
    };
    let possibly = attesters_with(&|_, at| at <= latest);
    let certainly = attesters_with(&|attempt, at| {
        at + MARGIN < earliest && !ledger.was_silent(attempt.process, attempt.began)
    });
    let broken = match result {
        Some(result) if *result != ledger.result_of(number, 0) => Some("a checked result is right"),
        Some(_) if possibly < 2 => {
            Some("only answers before the deadline count, whenever the submitter looks")
        }
        None if certainly >= 2 => Some("all answers before the deadline count"),
        _ => None,
    };
    ledger.mark(if result.is_some() {
        "checked task agreed"
    } else {
        "checked task disputed"
    });
    if let Some(broken) = broken {
        ledger.violate(format!("{broken}: input {number}"));
    }
}
