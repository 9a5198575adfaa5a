//! A client that imitates the records of others. It takes nothing, because the guarantees for
//! ordinary tasks would end then.

use std::sync::Arc;

use bts_client::template::Pattern;
use bts_client::{Query, Template, Tuple};
use tokio::time::sleep;

use super::lab::{CHECKED, Faults, Lab, ORDINARY, Program};

/// The numbers of fields of the library's tuples.
pub(super) const ARITIES: [usize; 6] = [2, 3, 4, 5, 11, TASK_FIELDS];
const TASK_FIELDS: usize = 16;
/// Positions in the tuple of a task.
const VERSION: usize = 1;
const GROUP: usize = 7;
const SIZE: usize = 9;
/// A version of the record that no worker knows.
const LATER_VERSION: u64 = 2;
/// The size that a copy claims to have. No worker may believe it.
const COPY_SIZE: u64 = 1 << 40;

pub(super) async fn imitate(lab: Arc<Lab>) {
    let program = async |program: Program| {
        let lab = &program.lab;
        while lab.has_faults() {
            sleep(lab.up_to(15)).await;
            let mut all = all_tuples(&program).await;
            lab.rng().shuffle(&mut all);
            let imitations = all.into_iter().filter_map(|tuple| imitation(lab, tuple));
            for imitation in imitations.take(4).collect::<Vec<_>>() {
                lab.ledger()
                    .trace(|| format!("mallory writes {:.300}", format!("{imitation:?}")));
                lab.ledger().mark("record imitated");
                let is_later = is_of_later_version(&imitation);
                // Its quota may be full.
                if program.space.raw().out(imitation).await.is_ok() && is_later {
                    lab.ledger().later_tasks += 1;
                }
            }
        }
    };
    lab.run("mallory", Faults::None, program).await;
}

/// Checks that the tasks of a later version are as their submitter has written them, and removes
/// them.
pub(super) async fn check_later_tasks(program: &Program) -> Result<(), bts_client::Error> {
    let mut later = Template::new(vec![Pattern::Any; TASK_FIELDS]);
    later.patterns[VERSION] = Pattern::Exact(LATER_VERSION.into());
    let mut untouched = 0;
    while let Some(task) = program.space.raw().inp(later.clone().with_author()).await? {
        untouched += usize::from(task.author == Some(program.lab.key_of("mallory")));
    }
    let mut ledger = program.lab.ledger();
    if untouched < ledger.later_tasks {
        ledger.violate("workers leave a task of an unknown version untouched");
    }
    Ok(())
}

/// Removes the copies that no worker has removed, because the counts of a queue include them.
pub(super) async fn remove_copies(program: &Program) -> Result<(), bts_client::Error> {
    let mut copy = Template::new(vec![Pattern::Any; TASK_FIELDS]);
    copy.patterns[SIZE] = Pattern::Exact(COPY_SIZE.into());
    while program.space.raw().inp(&copy).await?.is_some() {}
    Ok(())
}

/// Returns the tuples of the space, or some of them if the cluster does not answer.
async fn all_tuples(program: &Program) -> Vec<Tuple> {
    let mut all = Vec::new();
    for fields in ARITIES {
        let any = Template::new(vec![Pattern::Any; fields]);
        all.extend(program.space.raw().rd_all(any).await.unwrap_or_default());
    }
    all
}

fn imitation(lab: &Lab, mut tuple: Tuple) -> Option<Tuple> {
    let has = |text: &str| tuple.0.contains(&text.into());
    if has("task worker") {
        return None;
    }
    if has(CHECKED)
        || has("task heartbeat")
        || has("task latch")
        || has("task id")
        || has("task read")
    {
        return Some(tuple);
    }
    if !has(ORDINARY) || !has("task") {
        return None;
    }
    // A copy keeps the id, the job and the signature of its original.
    if has("done") || (has("claimable") && lab.rng().chance(500)) {
        tuple.0[SIZE] = COPY_SIZE.into();
        return Some(tuple);
    }
    tuple.0[VERSION] = LATER_VERSION.into();
    // Removing a job would remove the imitation.
    tuple.0[GROUP] = false.into();
    Some(tuple)
}

fn is_of_later_version(tuple: &Tuple) -> bool {
    tuple.arity() == TASK_FIELDS && tuple.0[VERSION] == LATER_VERSION.into()
}
