//! The faults of a run about claims. A commit takes only a few round trips, so each fault waits for
//! one of its steps, and then hits the signer of this step, or the cluster.

use std::sync::Arc;
use std::time::Duration;

use bts_client::PublicKey;
use bts_core::ids::ReplicaId;
use futures_util::future::join_all;
use tokio::time::sleep;

use super::round_trips_up_to;
use crate::library::faults::{make_checkpoint, note, restart, sleep_for};
use crate::library::lab::Lab;
use crate::library::network::{Direction, Order};
use crate::library::plan::{LIAR, REPLICAS, SPARE, Scene};
use crate::library::process::Process;
use crate::library::tree::Step;

/// A change of the replicas ends within this time, unless other faults delay it.
const CHANGE_TIME: Duration = Duration::from_secs(10);

/// Causes the faults, and returns when all of them have ended.
pub(super) async fn cause(lab: &Arc<Lab>) {
    let faults = (0..lab.plan.faults).map(|index| cause_one(lab, index));
    tokio::join!(join_all(faults), back_up(lab));
}

async fn back_up(lab: &Lab) {
    if lab.plan.claims.scene == Scene::Restore {
        after_some_step(lab).await;
        lab.ledger().trace(|| "FAULT backup".into());
        lab.order(Order::BackUp);
        sleep(CHANGE_TIME).await;
    }
}

async fn cause_one(lab: &Lab, index: u64) {
    let Some(signer) = after_some_step(lab).await else {
        return;
    };
    let mut rng = lab.rng();
    let ttl = lab.plan.claims.lease_ttl;
    let time = ttl.mul_f64(rng.one_of([0.2, 0.9, 1.1, 1.3, 2.0]));
    let mut processes = lab.victims().into_iter().map(|(process, _)| process);
    let victim = processes.find(|process| lab.key_of(process.name) == signer);
    let of_process = async {
        if let Some(victim) = victim.filter(|_| lab.rng().chance(850)) {
            hit(lab, &victim, time).await;
        }
    };
    // A stop of the replicas would end the backup.
    let spares_cluster = lab.plan.claims.scene == Scene::Restore;
    let of_cluster = async {
        match rng.below(16) {
            _ if spares_cluster => {}
            0..=2 => {
                make_checkpoint(lab).await;
                make_checkpoint(lab).await;
                lab.ledger().mark("two checkpoints after a step");
            }
            3 => restart(lab, (0..=SPARE).collect(), time).await,
            4 => restart(lab, vec![rng.below(LIAR.into()) as u16], time).await,
            5..=7 if index == 0 => replace(lab, rng.below(LIAR.into()) as u16).await,
            _ => {}
        }
    };
    tokio::join!(of_process, of_cluster);
}

/// Waits for a random step, and returns its signer. Returns `None` if the first stage ends before.
async fn after_some_step(lab: &Lab) -> Option<PublicKey> {
    use Step::*;
    let mut rng = lab.rng();
    let wanted = rng.one_of([
        Claim, Stage, Stage, Stage, Decide, Decide, Decide, Reveal, Abandon,
    ]);
    let mut steps = lab.tree().steps.subscribe();
    let waiting = async {
        loop {
            if let Ok((step, signer)) = steps.recv().await
                && step == wanted
                && rng.chance(400)
            {
                lab.ledger().trace(|| format!("step {step:?}"));
                sleep(round_trips_up_to(lab, 1)).await;
                return signer;
            }
        }
    };
    tokio::select! {
        signer = waiting => Some(signer),
        () = lab.after_collection() => None,
    }
}

async fn hit(lab: &Lab, process: &Process, time: Duration) {
    let (fault, order) = match lab.rng().below(12) {
        0..=3 => {
            note(lab, "crash", Some(process), Duration::MAX);
            return process.crash();
        }
        4..=6 => return sleep_for(lab, process, time).await,
        7 => ("cut", Order::CutOff(process.number, time)),
        8..=10 => (
            "late requests",
            Order::Delay(process.number, Direction::Requests, time),
        ),
        _ => (
            "late replies",
            Order::Delay(process.number, Direction::Replies, time),
        ),
    };
    note(lab, fault, Some(process), time);
    lab.order(order);
    sleep(time).await;
}

/// Replaces a correct replica by the spare.
async fn replace(lab: &Lab, leaving: u16) {
    lab.ledger().trace(|| format!("FAULT change of {leaving}"));
    lab.ledger().mark("change after a step");
    let members = (0..REPLICAS).filter(|number| *number != leaving);
    let members: Vec<_> = members.chain([SPARE]).map(ReplicaId).collect();
    lab.in_world(move |world| world.make_change(&members, world.setup.client_key(0)))
        .await;
    sleep(CHANGE_TIME).await;
}
