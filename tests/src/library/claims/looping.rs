//! The workers that count the tree with the worker loop, plainly or lazily. Their handlers fail,
//! decline and hang, and their workers are stopped and dropped.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use bts_client::{Mode, Outcome, Space, Tuple};
use tokio::time::sleep;

use super::workers::draw_items;
use super::{handle_for, nodes, recover_from, usual_commit};
use crate::library::lab::{Lab, Program};
use crate::library::tree::{Checked, Commit, number_of};

const TIME_LIMIT: Duration = Duration::from_secs(3);

/// Works until the process dies.
pub(super) async fn work<M: Mode>(
    program: &Program,
    space: &Space<M>,
    budget: Duration,
) -> Checked {
    let lab = &program.lab;
    let space = handle_for(&usual_commit(lab), space);
    loop {
        let worker = (space.worker(nodes()))
            .slots(1 + lab.rng().index(3))
            .attempts(u32::MAX)
            .backoff(Duration::ZERO)
            .time_limit(TIME_LIMIT)
            .grace(lab.up_to(2))
            .expand_for(budget);
        let (stopper, own) = (worker.stopper(), Arc::clone(lab));
        let ending = async {
            sleep(lab.up_to(30)).await;
            if lab.rng().chance(700) {
                stopper.stop();
                pending().await
            }
        };
        tokio::select! {
            worked = worker.run(move |tuple| handle(Arc::clone(&own), tuple)) => {
                if let Err(error) = worked {
                    recover_from(program, &error).await;
                }
            }
            () = ending => {}
        }
    }
}

async fn handle(lab: Arc<Lab>, tuple: Tuple) -> Outcome<Vec<Tuple>> {
    let number = number_of(&tuple).unwrap_or_default();
    let mut rng = lab.rng();
    sleep(Duration::from_millis(rng.one_of([0, 0, 20, 700]))).await;
    match rng.below(30) {
        0 | 1 => return Outcome::RetryAfter(lab.up_to(2), "by chance".into()),
        2 => return Outcome::Declined("by chance".into()),
        3 => pending().await,
        _ => {}
    }
    let is_in_memory = lab.tree().on_handled(number);
    lab.ledger().mark(if is_in_memory {
        "tuple handled in memory"
    } else {
        "tuple handled by the loop"
    });
    let items = draw_items(&lab, number, false);
    let commit = Commit {
        claimed: Some(number),
        ..usual_commit(&lab)
    };
    Outcome::Done(lab.tree().add(commit, &items).1)
}
