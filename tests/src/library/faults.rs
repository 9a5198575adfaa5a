//! The faults of the first stage.

use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::ReplicaId;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::lab::{Faults, Lab};
use super::network::Order;
use super::plan::{LIAR, Length, REPLICAS};
use super::process::Process;

/// Connections end when a process has been silent for this time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time in which replicas and clients connect again.
const RECOVERY: Duration = Duration::from_secs(2);
/// A generation lasts at least five seconds.
const CHECKPOINT_TIME: Duration = Duration::from_secs(8);

/// Causes the faults, and returns when all of them have ended.
pub(super) async fn cause(lab: Arc<Lab>) {
    join_all((0..lab.plan.faults).map(|_| cause_one(&lab))).await;
    lab.after_faults().await;
}

async fn cause_one(lab: &Lab) {
    sleep(lab.up_to(60)).await;
    let mut rng = lab.rng();
    let seconds = match lab.plan.length {
        Length::Minutes => rng.one_of([2, 20, 40, 90]),
        Length::TwoDays => rng.one_of([20, 3600]),
    };
    let time = Duration::from_millis(rng.between(seconds * 500, seconds * 1000));
    let victim = rng.pick(&lab.victims()).cloned();
    match (rng.below(10), victim) {
        (0 | 1, Some((process, Faults::SleepsAndCrashes))) => {
            note(lab, "crash", Some(&process), Duration::MAX);
            process.crash();
        }
        (0..=3, Some((process, _))) => sleep_for(lab, &process, time).await,
        (4, Some((process, _))) => {
            let checkpoints = async {
                make_checkpoint(lab).await;
                make_checkpoint(lab).await;
            };
            tokio::join!(
                sleep_for(lab, &process, time.max(3 * CHECKPOINT_TIME)),
                checkpoints
            );
            lab.ledger().mark("sleep through two checkpoints");
        }
        (5, Some((process, _))) => {
            note(lab, "cut", Some(&process), time);
            lab.order(Order::CutOff(process.number, time));
            sleep(time).await;
        }
        (6, _) => restart(lab, (0..REPLICAS).collect(), time).await,
        (7 | 8, _) => restart(lab, vec![rng.below(LIAR.into()) as u16], time).await,
        _ => make_checkpoint(lab).await,
    }
}

pub(super) fn note(lab: &Lab, fault: &'static str, process: Option<&Process>, time: Duration) {
    let mut ledger = lab.ledger();
    let number = process.map(|process| process.number);
    ledger.trace(|| format!("FAULT {fault} of {number:?} for {time:?}"));
    ledger.mark(fault);
    ledger.note_silence(number, time.saturating_add(RECOVERY));
}

pub(super) async fn sleep_for(lab: &Lab, process: &Process, time: Duration) {
    note(lab, "sleep", Some(process), time);
    process.fall_asleep();
    if time > IDLE_TIMEOUT {
        lab.order(Order::CutOff(process.number, time));
    }
    sleep(time).await;
    process.wake();
}

/// Restarts replicas. Even one counts as an outage, because another one may be down or faulty.
pub(super) async fn restart(lab: &Lab, mut replicas: Vec<u16>, time: Duration) {
    note(lab, "restart of replicas", None, time);
    replicas.retain(|replica| *replica != LIAR || lab.plan.liar.is_none());
    for number in replicas {
        lab.order(Order::Restart(ReplicaId(number), time));
    }
    sleep(time).await;
}

pub(super) async fn make_checkpoint(lab: &Lab) {
    lab.ledger().trace(|| "FAULT checkpoint".into());
    lab.ledger().mark("checkpoint");
    lab.order(Order::Checkpoint);
    sleep(CHECKPOINT_TIME).await;
}
