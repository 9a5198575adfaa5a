//! Submitters that map inputs.

use std::collections::BTreeSet;
use std::future::ready;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_client::Error;
use bts_client::tasks::{Attempt, Batching, JobPlan, Map, Part, Resume};
use tokio::time::sleep;

use super::lab::{Faults, Lab, Program, Queue};
use super::ledger::{Behavior, Cancellation, Input, Submission};
use super::plan::Length;
use super::pushes::draw_behavior;
use super::tree::{Checked, ensure};

/// How long the tasks of a map that may crash stay without it. No process is silent for so long.
pub(super) const LEASE_TTL: Duration = Duration::from_secs(600);

const JOB: &str = "night";

/// Checks that a map puts short inputs into few tasks. Batches follow the measured times, so only a
/// simulated clock makes their number certain.
pub(super) async fn count_batches(program: &Program) -> Result<Checked, Error> {
    let tasks = program.space.tasks::<u64, bool>("batches");
    // The attempts of one task are stopped together, when it ends.
    let previous = Mutex::new(None::<Attempt>);
    let begins_task = move |_, attempt| {
        let previous = previous.lock().expect("no panic").replace(attempt);
        ready(previous.is_none_or(|previous| previous.is_stopped()))
    };
    let counting = async {
        let (mut map, mut batches) = (tasks.map(0..1000).await?, 0);
        while let Some(begins) = map.next().await {
            batches += u32::from(begins?);
        }
        Ok::<_, Error>(batches)
    };
    let batches = tokio::select! {
        batches = counting => batches?,
        worked = tasks.worker().slots(1).run(begins_task) => return Ok(Err(format!("{worked:?}"))),
    };
    program.lab.ledger().mark("batches counted");
    Ok(ensure(batches < 300, || {
        format!("a map batches short inputs: {batches} tasks")
    }))
}

/// Maps inputs, and checks the results.
pub(super) async fn map(lab: Arc<Lab>) {
    if lab.plan.mapped == 0 {
        return;
    }
    sleep(lab.up_to(20)).await;
    if lab.rng().chance(300) {
        return job(&lab).await;
    }
    let numbers = add_inputs(&lab, lab.rng().chance(600));
    let may_crash = lab.plan.length == Length::Minutes && lab.rng().chance(300);
    let faults = if may_crash {
        Faults::SleepsAndCrashes
    } else {
        Faults::Sleeps
    };
    let program = move |program: Program| async move {
        let space = if may_crash {
            program.space.with_lease_ttl(LEASE_TTL)
        } else {
            program.space.clone()
        };
        let queue = program.queue_in(&space.without_timeout());
        let mapped = if program.lab.rng().chance(400) {
            feed(&program, &queue, &numbers).await
        } else {
            in_order(&program, &queue, &numbers).await
        };
        if let Err(error) = mapped {
            program
                .lab
                .ledger()
                .violate(format!("a map outlasts all faults: {error}"));
        }
    };
    if lab.run("bob", faults, program).await.is_none() {
        let mut ledger = lab.ledger();
        ledger.mark("map crashed");
        // Nobody submits the inputs that a slow one awaits.
        for input in &mut ledger.inputs {
            if let Behavior::Awaits(others) = &mut input.behavior {
                others.end = others.start;
            }
        }
    }
}

async fn in_order(program: &Program, queue: &Queue, numbers: &[usize]) -> Result<(), Error> {
    let value_of = |number: &usize| program.lab.ledger().value_of(*number);
    match queue
        .map(numbers.iter().map(value_of).collect::<Vec<_>>())
        .await
    {
        Ok(map) => read(program, map, numbers).await,
        // A map that cannot begin has no effect.
        Err(_) => Ok(()),
    }
}

/// Works as an executor does: it sends whole inputs and parts, alone and in series, and takes some
/// back.
async fn feed(program: &Program, queue: &Queue, numbers: &[usize]) -> Result<(), Error> {
    let lab = &program.lab;
    let (feed, mut map) = queue.map_unordered()?;
    let supplying = async move {
        let has_parts = lab.rng().chance(600);
        for (index, number) in numbers.iter().enumerate() {
            let value = lab.ledger().value_of(*number);
            let batching = if lab.rng().chance(20) {
                Batching::Alone
            } else {
                Batching::Series(index as u64 / 100)
            };
            if has_parts {
                let (head, tail) = value.as_bytes().split_at(1);
                feed.send_parts(
                    vec![Part::new(head.into()), Part::new(tail.into())],
                    batching,
                );
            } else {
                feed.send(value, batching);
            }
        }
        let awaits =
            |number: &usize| matches!(lab.ledger().inputs[*number].behavior, Behavior::Awaits(_));
        let withdrawals = if numbers.iter().any(awaits) { 0 } else { 8 };
        for _ in 0..withdrawals {
            sleep(lab.up_to(2)).await;
            let index = lab.rng().index(numbers.len());
            let number = numbers[index];
            if lab.ledger().inputs[number].cancellation != Cancellation::None {
                continue;
            }
            lab.ledger().inputs[number].cancellation = Cancellation::Possible;
            if feed.withdraw(index as u64).await {
                lab.ledger().on_withdrawn(number);
            }
        }
    };
    let reading = async {
        let mut open: BTreeSet<_> = (0..numbers.len()).collect();
        while let Some(outcome) = map.next_outcome().await? {
            let index = map.index() as usize;
            let mut ledger = lab.ledger();
            match outcome {
                _ if !open.remove(&index) => ledger.violate("each input has one outcome"),
                Ok(result) => ledger.on_result(numbers[index], &result),
                Err(failed) => ledger.on_failure(numbers[index], &failed.to_string()),
            }
        }
        if !open.is_empty() {
            lab.ledger().violate("each input has an outcome");
        }
        Ok::<_, Error>(())
    };
    let ((), read) = tokio::join!(supplying, reading);
    lab.ledger().mark("map finished");
    read
}

/// Begins a job with some of its inputs in another order, leaves it, repeats it until it has all
/// results, and removes it.
async fn job(lab: &Arc<Lab>) {
    let numbers = add_inputs(lab, false);
    let count = 1 + lab.rng().index(numbers.len());
    let first: Vec<_> = numbers[..count].iter().rev().copied().collect();
    let begin = async move |program: Program| {
        let map = run_job(&program, &program.queue(), &first).await;
        sleep(program.lab.up_to(5)).await;
        drop(map);
    };
    lab.run("bob", Faults::SleepsAndCrashes, begin).await;
    sleep(lab.up_to(20)).await;
    let finish = move |program: Program| async move {
        let queue = program.queue_in(&program.space.without_timeout());
        let finishing = async {
            let map = run_job(&program, &queue, &numbers).await?;
            // Only the name leads to the results, unless the quota had no room for the list.
            let collecting = program.lab.rng().chance(500);
            let map = if collecting {
                queue.collect_job(JOB).await.map_or(map, |(_, map)| map)
            } else {
                map
            };
            read(&program, map, &numbers).await?;
            let mut done = numbers.clone();
            done.retain(|number| program.lab.ledger().inputs[*number].result.is_some());
            let plan = run_job(&program, &queue, &done).await?.plan();
            let is_short = |plan: &JobPlan| plan.done != done.len() as u64;
            Ok::<_, Error>(plan.filter(is_short))
        };
        match finishing.await {
            Ok(None) => program.lab.ledger().mark("job finished"),
            other => program.lab.ledger().violate(format!(
                "a job outlasts all faults, and keeps its results: {other:?}"
            )),
        }
    };
    lab.run_to_end("bob", Faults::SleepsAndCrashes, finish)
        .await;
    let remove = async |program: Program| {
        program.lab.after_faults().await;
        while program.queue().remove_job(JOB).await.is_err() {}
    };
    lab.run("bob", Faults::None, remove).await;
}

async fn run_job(
    program: &Program,
    queue: &Queue,
    numbers: &[usize],
) -> Result<Map<String>, Error> {
    let mut values = Vec::new();
    for number in numbers {
        let mut ledger = program.lab.ledger();
        values.push(ledger.value_of(*number));
        ledger.inputs[*number].job_runs += 1;
        ledger.inputs[*number].failed_at = None;
    }
    queue.map_job(JOB, values, Resume::Yes).await
}

fn add_inputs(lab: &Lab, is_short: bool) -> Vec<usize> {
    let mut rng = lab.rng();
    let count = lab.plan.mapped as usize;
    let count = if is_short {
        3 * count
    } else {
        count.div_ceil(5)
    };
    let has_spare_slot = lab.plan.slots.iter().sum::<usize>() > 2;
    let slow = (is_short && has_spare_slot && rng.chance(500)).then(|| rng.index(count));
    let first = lab.ledger().inputs.len();
    let add = |index| {
        let is_drawn = rng.chance(100);
        let behavior = if slow == Some(index) {
            Behavior::Awaits(first + index..first + count)
        } else if is_drawn {
            draw_behavior(lab, &mut rng)
        } else {
            Behavior::Succeeds
        };
        let duration = if is_short {
            Duration::ZERO
        } else {
            lab.up_to(15)
        };
        lab.ledger().add(Input {
            submitter: "bob",
            behavior,
            duration,
            submission: Submission::Mapped,
            ..Input::default()
        })
    };
    (0..count).map(add).collect()
}

async fn read(program: &Program, mut map: Map<String>, numbers: &[usize]) -> Result<(), Error> {
    for number in numbers {
        let next = map.next_outcome().await?;
        let mut ledger = program.lab.ledger();
        match next {
            Some(Ok(result)) => ledger.on_result(*number, &result),
            Some(Err(failed)) => ledger.on_failure(*number, &failed.to_string()),
            None => ledger.violate(format!("each input has an outcome: input {number}")),
        }
    }
    map.close().await;
    program.lab.ledger().mark("map finished");
    Ok(())
}
