//! Submitters that push single tasks, and that read, cancel, retry and remove them.

use std::sync::Arc;
use std::time::Duration;

use bts_client::Effect;
use bts_client::Error;
use bts_client::tasks::{Priority, Push};
use futures_util::future::join_all;
use tokio::time::sleep;

use super::lab::{Faults, Lab, Program};
use super::ledger::{AttemptOutcome, Behavior, Cancellation, Input, Submission};
use super::plan::Pressure;
use crate::kit::rng::Rng;

const DAY: Duration = Duration::from_secs(24 * 3600);
/// The size and the number of the values with which a submitter fills quotas.
const HEAVY_BYTES: usize = 15_000;
const HEAVY_TASKS: u64 = 24;

/// Pushes the tasks of one client. Ends when it has pushed all of them, or has crashed.
pub(super) async fn submit(lab: Arc<Lab>, name: &'static str) {
    let program = async |program: Program| {
        let lab = &program.lab;
        for _ in 0..heavy_tasks(&program) {
            let number = lab.ledger().add(draw_heavy(&program));
            push(&program, number, Push::default()).await;
        }
        if program.process.name == "bob" && lab.plan.burst > 0 {
            sleep(lab.up_to(20)).await;
            push_burst(&program).await;
        }
        for _ in 0..lab.plan.pushes {
            sleep(lab.up_to(8)).await;
            let (input, options) = draw(&program);
            let number = lab.ledger().add(input);
            push(&program, number, options).await;
            let following = follow_up(program.clone(), number);
            tokio::spawn(bts_client::host::within(
                Arc::clone(&program.process) as _,
                following,
            ));
        }
        lab.after_faults().await;
    };
    lab.run(name, Faults::SleepsAndCrashes, program).await;
}

/// Waits for all tasks of one client, checks their outcomes, and removes them.
pub(super) async fn collect(lab: Arc<Lab>, name: &'static str) {
    let program = move |program: Program| async move {
        let is_own = |input: &Input| {
            input.submitter == name && !input.is_checked && input.behavior != Behavior::Endless
        };
        let mut own: Vec<_> = (0..program.lab.ledger().inputs.len()).collect();
        own.retain(|number| is_own(&program.lab.ledger().inputs[*number]));
        join_all(
            own.into_iter()
                .map(|number| read_and_remove(&program, number)),
        )
        .await;
    };
    lab.run(name, Faults::None, program).await;
}

/// Pushes an input, and notes what the call says about its effect.
pub(super) async fn push(program: &Program, number: usize, options: Push) {
    let lab = &program.lab;
    let mut rng = lab.rng();
    let space = if rng.chance(150) {
        program
            .space
            .with_timeout(Duration::from_millis(rng.below(400)))
    } else {
        program.space.clone()
    };
    let mut queue = program.queue_in(&space);
    if let Some(keep) = lab.ledger().inputs[number].keep {
        queue = queue.keep_results(keep);
    }
    if lab.ledger().inputs[number].behavior == Behavior::NeedsService {
        queue = queue.attempts(99).backoff(Duration::from_secs(20));
    }
    let value = lab.ledger().value_of(number);
    let pushed = lab
        .sometimes_cancelled(queue.push_with(value, options))
        .await;
    let mut ledger = lab.ledger();
    ledger.trace(|| {
        format!(
            "push of input {number}: {:?}",
            pushed
                .as_ref()
                .map(|result| result.as_ref().map(|task| task.id()))
        )
    });
    ledger.note_progress();
    ledger.inputs[number].submission = match pushed {
        Some(Ok(handle)) => Submission::Pushed(handle.id().into()),
        None => Submission::Uncertain,
        Some(Err(error)) if error.effect() == Effect::Possible => Submission::Uncertain,
        Some(Err(_)) => Submission::Void,
    };
    if ledger.inputs[number].submission == Submission::Void {
        ledger.mark("push without effect");
        if !ledger.inputs[number].attempts.is_empty() {
            ledger.violate(format!(
                "an error tells the truth about its effect: input {number}"
            ));
        }
    }
}

async fn push_burst(program: &Program) {
    let lab = &program.lab;
    let mut pushes = Vec::new();
    for _ in 0..lab.plan.burst {
        let mut rng = lab.rng();
        let mut input = Input {
            submitter: program.process.name,
            ..Input::default()
        };
        if rng.chance(100) {
            input.behavior = draw_behavior(lab, &mut rng);
            input.duration = lab.up_to(5);
        }
        let number = lab.ledger().add(input);
        pushes.push(push(program, number, Push::default()));
    }
    lab.ledger().mark("burst");
    join_all(pushes).await;
}

fn heavy_tasks(program: &Program) -> u64 {
    match (program.lab.plan.pressure, program.process.name) {
        (Pressure::Retries, _) | (Pressure::KeptResults | Pressure::UnreadResults, "alice") => {
            HEAVY_TASKS
        }
        _ => 0,
    }
}

fn draw_heavy(program: &Program) -> Input {
    let light = Input {
        submitter: program.process.name,
        ..Input::default()
    };
    match program.lab.plan.pressure {
        Pressure::Retries => Input {
            behavior: Behavior::NeedsService,
            input_bytes: HEAVY_BYTES,
            ..light
        },
        pressure => Input {
            output_bytes: 2 * HEAVY_BYTES,
            keep: (pressure == Pressure::KeptResults).then_some(7 * DAY),
            ..light
        },
    }
}

fn draw(program: &Program) -> (Input, Push) {
    let lab = &program.lab;
    let mut rng = lab.rng();
    let has_room = lab.plan.pressure == Pressure::None;
    let mut input = Input {
        submitter: program.process.name,
        behavior: draw_behavior(lab, &mut rng),
        duration: lab.up_to(rng.one_of([1, 1, 1, 5, 25, 60])),
        input_bytes: rng.sometimes(if has_room { 50 } else { 0 }, 21_000, 22_000) as usize,
        output_bytes: rng.sometimes(if has_room { 50 } else { 0 }, 17_000, 18_000) as usize,
        keep: rng.one_of([None, None, Some(Duration::ZERO), Some(7 * DAY)]),
        ..Input::default()
    };
    let priority = rng.one_of([Priority::Low, Priority::Normal, Priority::High]);
    let mut options = Push::default().priority(priority);
    if rng.chance(250) {
        let delay = lab.up_to(20);
        input.not_before = lab.now() + delay;
        options = options.delay(delay);
    }
    let ledger = lab.ledger();
    if rng.chance(300) {
        options = options.id(format!("task-{}", ledger.inputs.len()));
    }
    let has_dependencies = rng.chance(400);
    for (number, earlier) in ledger.inputs.iter().enumerate().rev().take(6) {
        let may_precede = earlier.submitter == input.submitter
            && !earlier.is_checked
            && earlier.behavior != Behavior::Endless;
        if let Submission::Pushed(id) = &earlier.submission
            && has_dependencies
            && may_precede
            && rng.chance(600)
        {
            input.after.push(number);
            options = options.after([id]);
        }
    }
    (input, options)
}

pub(super) fn draw_behavior(lab: &Lab, rng: &mut Rng) -> Behavior {
    match rng.below(16) {
        0 | 1 => Behavior::Fails(1),
        2 => Behavior::Fails(2),
        3 => Behavior::Fails(3),
        4 if lab.plan.slots.len() > 1 => Behavior::DeclinedBy("w1"),
        5 => Behavior::RetriesAfter(lab.up_to(30)),
        6 => Behavior::GivesUp,
        _ => Behavior::Succeeds,
    }
}

/// Does what users do after a push.
async fn follow_up(program: Program, number: usize) {
    let lab = &program.lab;
    let Submission::Pushed(id) = lab.ledger().inputs[number].submission.clone() else {
        return;
    };
    match lab.rng().below(10) {
        0..=3 => return read_and_remove(&program, number).await,
        4 | 5 => sleep(lab.up_to(5)).await,
        _ => return,
    }
    lab.ledger().inputs[number].cancellation = Cancellation::Possible;
    let cancelled = lab
        .sometimes_cancelled(program.queue().task(id).cancel())
        .await;
    lab.ledger()
        .trace(|| format!("cancel of input {number}: {cancelled:?}"));
    if let Some(Ok(true)) = cancelled {
        let mut ledger = lab.ledger();
        ledger.inputs[number].cancellation = Cancellation::Certain(ledger.now());
        ledger.mark("task cancelled");
    }
    sleep(lab.up_to(10)).await;
    if lab.has_faults() {
        let now = lab.now();
        lab.ledger().retries_at.push(now);
        let retried = program.queue().retry_failed().await;
        lab.ledger().trace(|| format!("retry of all: {retried:?}"));
    }
}

async fn read_and_remove(program: &Program, number: usize) {
    let lab = &program.lab;
    let Submission::Pushed(id) = lab.ledger().inputs[number].submission.clone() else {
        return;
    };
    let task = program.queue().task(id);
    match task.wait().await {
        Ok(result) => lab.ledger().on_result(number, &result),
        Err(Error::TaskFailed { failed, .. }) => {
            lab.ledger().on_failure(number, &failed.to_string())
        }
        Err(Error::TaskGone { .. }) => return check_gone(program, number),
        // The program has ended.
        Err(error)
            if matches!(
                error.reason(),
                Error::Closed | Error::ClosedDuringOperation(_)
            ) =>
        {
            return;
        }
        Err(error) => {
            return lab
                .ledger()
                .violate(format!("a reader outlasts all faults: {error}"));
        }
    }
    lab.ledger().inputs[number].is_removed = true;
    // The worker must evict these results, or the other tasks of their submitter wait for ever.
    if lab.plan.pressure == Pressure::UnreadResults && lab.ledger().inputs[number].keep.is_none() {
        return lab.ledger().mark("result left after reading");
    }
    let removed = task.remove().await;
    lab.ledger()
        .trace(|| format!("removal of input {number}: {removed:?}"));
}

fn check_gone(program: &Program, number: usize) {
    let mut ledger = program.lab.ledger();
    ledger.note_progress();
    let input = &ledger.inputs[number];
    let may_expire = program.lab.plan.pressure != Pressure::None || ledger.now() > DAY;
    let is_explained = match input.keep {
        _ if input.is_removed => true,
        Some(Duration::ZERO) => input.count(AttemptOutcome::Succeeded) > 0 || may_expire,
        Some(_) => false,
        None => may_expire && input.cancellation != Cancellation::None,
    };
    if !is_explained {
        ledger.violate(format!("no unread result disappears: input {number}"));
    }
}
