//! The workers. Their function does what the ledger has planned for each input.

use std::sync::Arc;
use std::time::Duration;

use bts_client::tasks::{Attempt, Outcome, Stopper, Tasks, Worked};
use bts_client::{Error, Field};
use tokio::time::sleep;

use super::lab::{Faults, Lab, Program};
use super::ledger::{AttemptOutcome, Behavior};
use super::plan::WORKERS;

/// The only attester that may cheat.
pub(super) const CHEAT: &str = "w3";

/// Runs the worker with this index until the collection has ended.
pub(super) async fn ordinary(lab: Arc<Lab>, index: usize) {
    let slots = lab.plan.slots[index];
    let program = move |program: Program| async move {
        while !*program.lab.is_over.borrow() {
            work(&program, program.queue_of(&program.space), slots).await;
        }
    };
    lab.run_to_end(WORKERS[index], Faults::SleepsAndCrashes, program)
        .await;
}

/// Runs a worker of the queue until the collection has ended.
pub(super) async fn work(program: &Program, queue: Tasks<Field, String>, slots: usize) {
    let lab = &program.lab;
    let worker = queue.worker().slots(slots).claim_ttl(lab.plan.claim_ttl());
    let stopper = worker.stopper();
    let own = program.clone();
    let serving = worker.run(move |input, attempt| run(own.clone(), input, attempt));
    serve_until_collected(lab, &stopper, serving).await;
}

/// Awaits a worker, and stops it when the collection has ended.
pub(super) async fn serve_until_collected(
    lab: &Lab,
    stopper: &Stopper,
    serving: impl Future<Output = Result<Worked, Error>>,
) {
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

/// Notes the end of an attempt, also if the worker drops it.
struct Noted {
    program: Program,
    number: usize,
    index: usize,
    slot: usize,
    end: AttemptOutcome,
}

impl Drop for Noted {
    fn drop(&mut self) {
        let mut ledger = self.program.lab.ledger();
        ledger.end(self.number, self.index, self.end);
        ledger
            .busy_slots
            .remove(&(self.program.process.number, self.slot));
    }
}

async fn run(program: Program, input: Field, attempt: Attempt) -> Outcome<String> {
    let value = match input {
        Field::Text(text) => text,
        // An input that consists of parts arrives as bytes.
        Field::Bytes(bytes) => String::from_utf8_lossy(&bytes).into(),
        other => format!("{other:?}"),
    };
    let lab = Arc::clone(&program.lab);
    let Some(number) = lab.ledger().number_of(&value) else {
        lab.ledger()
            .violate(format!("a worker runs only what was pushed: {value:.20}"));
        return Outcome::Failed("forged".into());
    };
    let index = lab.ledger().begin(number, &program.process);
    if !lab
        .ledger()
        .busy_slots
        .insert((program.process.number, attempt.slot()))
    {
        lab.ledger().violate("a slot runs one function at a time");
    }
    let mut noted = Noted {
        program,
        number,
        index,
        slot: attempt.slot(),
        end: AttemptOutcome::Stopped,
    };
    noted.end = behave(&noted.program, number).await;
    let is_cheat = noted.program.process.name == CHEAT && lab.plan.has_hostile_client;
    let ledger = lab.ledger();
    let input = &ledger.inputs[number];
    match (noted.end, &input.behavior) {
        (AttemptOutcome::Succeeded, _) if !input.is_checked => {
            Outcome::Done(ledger.result_of(number, index))
        }
        (AttemptOutcome::Succeeded, _) if is_cheat => Outcome::Done("a lie".into()),
        (AttemptOutcome::Succeeded, _) => Outcome::Done(ledger.result_of(number, 0)),
        (AttemptOutcome::Declined, _) => Outcome::Declined("it is not for this worker".into()),
        (_, Behavior::GivesUp) => Outcome::GiveUp("as planned".into()),
        (_, Behavior::RetriesAfter(time)) => Outcome::RetryAfter(*time, "as planned".into()),
        _ => Outcome::Failed("as planned".into()),
    }
}

async fn behave(program: &Program, number: usize) -> AttemptOutcome {
    let lab = &program.lab;
    let behavior = lab.ledger().inputs[number].behavior.clone();
    let duration = lab.ledger().inputs[number].duration;
    let is_checked = lab.ledger().inputs[number].is_checked;
    match behavior {
        Behavior::DeclinedBy(name) if name == program.process.name => {
            return AttemptOutcome::Declined;
        }
        Behavior::Endless if program.process.name != "bob" => return AttemptOutcome::Declined,
        // The attesters differ in speed.
        _ if is_checked => sleep(duration / lab.rng().between(1, 4) as u32).await,
        _ => sleep(duration).await,
    }
    match behavior {
        Behavior::Fails(times)
            if lab.ledger().inputs[number].count(AttemptOutcome::Failed) < times =>
        {
            AttemptOutcome::Failed
        }
        Behavior::RetriesAfter(_)
            if lab.ledger().inputs[number].count(AttemptOutcome::Failed) == 0 =>
        {
            AttemptOutcome::Failed
        }
        Behavior::GivesUp => AttemptOutcome::Failed,
        Behavior::NeedsService if lab.has_faults() => AttemptOutcome::Failed,
        Behavior::Endless => std::future::pending().await,
        Behavior::Awaits(_) => {
            let has_begun = |number: usize| !lab.ledger().inputs[number].attempts.is_empty();
            while !awaited(lab, number).all(has_begun) {
                sleep(lab.plan.scaled(Duration::from_millis(500))).await;
            }
            AttemptOutcome::Succeeded
        }
        _ => AttemptOutcome::Succeeded,
    }
}

fn awaited(lab: &Lab, number: usize) -> std::ops::Range<usize> {
    match &lab.ledger().inputs[number].behavior {
        Behavior::Awaits(others) => others.clone(),
        _ => 0..0,
    }
}
