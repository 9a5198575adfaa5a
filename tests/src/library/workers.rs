//! The workers. Their function does what the ledger has planned for each input.

use std::sync::Arc;
use std::time::Duration;

use bts_client::tasks::{Job, Outcome};
use tokio::time::sleep;

use super::lab::{Faults, Lab, Program, Queue};
use super::ledger::{Behavior, End};
use super::plan::WORKERS;

/// The only owner that may cheat.
pub(super) const CHEAT: &str = "w3";

/// Runs the worker with this index until the collection has ended.
pub(super) async fn ordinary(lab: Arc<Lab>, index: usize) {
    let slots = lab.plan.slots[index];
    let program = move |program: Program| async move {
        while !*program.lab.is_over.borrow() {
            work(&program, program.queue(), slots).await;
        }
    };
    lab.run_to_end(WORKERS[index], Faults::SleepsAndCrashes, program)
        .await;
}

/// Runs a worker of the queue until the collection has ended.
pub(super) async fn work(program: &Program, queue: Queue, slots: usize) {
    let lab = &program.lab;
    let worker = queue.worker().slots(slots).claim_ttl(lab.plan.claim_ttl());
    let stopper = worker.stopper();
    let own = program.clone();
    let serving = worker.serve(move |inputs, job| run_all(own.clone(), inputs, job));
    let stopping = async {
        lab.after_collection().await;
        stopper.stop();
        stopper.stop();
        std::future::pending().await
    };
    let worked = tokio::select! {
        worked = serving => worked,
        never = stopping => never,
    };
    if let Err(error) = worked {
        lab.ledger()
            .violate(format!("a worker outlasts all faults: {error}"));
    }
}

pub(super) async fn run_all(
    program: Program,
    inputs: Vec<String>,
    job: Job,
) -> Result<Vec<Outcome<String>>, String> {
    let mut outcomes = Vec::new();
    for input in inputs {
        outcomes.push(run(&program, &input, &job).await);
        if job.should_yield() || matches!(outcomes.last(), Some(Outcome::Declined(_))) {
            break;
        }
    }
    Ok(outcomes)
}

async fn run(program: &Program, value: &str, job: &Job) -> Outcome<String> {
    let lab = &program.lab;
    let Some(number) = lab.ledger().number_of(value) else {
        lab.ledger()
            .violate(format!("a worker runs only what was pushed: {value:.20}"));
        return Outcome::Failed("forged".into());
    };
    let attempt = lab.ledger().begin(number, &program.process);
    let end = tokio::select! {
        biased;
        () = job.stopped() => End::Stopped,
        end = behave(program, number) => end,
    };
    let mut ledger = lab.ledger();
    ledger.end(number, attempt, end);
    match end {
        End::Succeeded if !ledger.inputs[number].is_checked => {
            Outcome::Done(ledger.result_of(number, attempt))
        }
        End::Succeeded if program.process.name == CHEAT && lab.plan.has_hostile_client => {
            Outcome::Done("a lie".into())
        }
        End::Succeeded => Outcome::Done(ledger.result_of(number, 0)),
        End::Declined => Outcome::Declined("it is not for this worker".into()),
        End::Failed | End::Stopped => Outcome::Failed("as planned".into()),
    }
}

async fn behave(program: &Program, number: usize) -> End {
    let lab = &program.lab;
    let behavior = lab.ledger().inputs[number].behavior.clone();
    let duration = lab.ledger().inputs[number].duration;
    match behavior {
        Behavior::DeclinedBy(name) if name == program.process.name => return End::Declined,
        Behavior::Endless if program.process.name != "bob" => return End::Declined,
        _ => sleep(duration).await,
    }
    match behavior {
        Behavior::Fails(times) if lab.ledger().inputs[number].count(End::Failed) < times => {
            End::Failed
        }
        Behavior::NeedsService if lab.has_faults() => End::Failed,
        Behavior::Endless => std::future::pending().await,
        Behavior::Awaits(_) => {
            let has_begun = |it: usize| !lab.ledger().inputs[it].attempts.is_empty();
            while !awaited(lab, number).all(has_begun) {
                sleep(lab.plan.scaled(Duration::from_millis(500))).await;
            }
            End::Succeeded
        }
        _ => End::Succeeded,
    }
}

fn awaited(lab: &Lab, number: usize) -> std::ops::Range<usize> {
    match &lab.ledger().inputs[number].behavior {
        Behavior::Awaits(others) => others.clone(),
        _ => 0..0,
    }
}
