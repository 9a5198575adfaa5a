//! Attacks on tasks that name their workers. Mallory is never named.

use std::sync::Arc;
use std::time::Duration;

use bts_client::tasks::TaskState;
use bts_client::template::Pattern;
use bts_client::{Error, Field, Template, Tuple};
use bts_core::content::NewTuple;
use futures_util::TryStreamExt;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::forger::Forger;
use super::lab::{Faults, Lab, ORDINARY, Program};

const FORGED: &str = "forged";
const PATIENCE: Duration = Duration::from_secs(20);
/// Positions in the tuple of a task.
const ID: usize = 3;
const STATE: usize = 4;
const PHASE: usize = 5;
const OUTPUT: usize = 11;
const RECORD: usize = 13;
const FIELDS: usize = 16;

/// Tries to claim, cancel, retry and remove the ordinary tasks during the faults.
pub(super) async fn interfere(lab: Arc<Lab>) {
    let program = async |program: Program| {
        let lab = &program.lab;
        let queue = program.space.tasks::<String, String>(ORDINARY);
        let worker = queue.worker();
        let changing = async {
            while lab.has_faults() {
                sleep(lab.up_to(10)).await;
                let state = lab.rng().one_of(TaskState::ALL);
                let Some(Ok(task)) = queue.list(state).next().await else {
                    continue;
                };
                let handle = queue.task(&task.id);
                let changed = match lab.rng().below(3) {
                    0 => handle.cancel().await,
                    1 => handle.retry().await,
                    _ => handle.remove_if(|_| true).await,
                };
                lab.ledger().mark("stranger refused");
                if matches!(changed, Ok(true)) {
                    return task.id;
                }
            }
            String::new()
        };
        let changed = tokio::select! {
            Ok(claim) = worker.claim() => claim.attempt().id().into(),
            changed = changing => changed,
        };
        if !changed.is_empty() {
            lab.ledger()
                .violate(format!("only named workers change a task: {changed}"));
        }
    };
    lab.run("mallory", Faults::None, program).await;
}

/// A named worker removes the access list of a task, and Mallory claims or answers it.
pub(super) async fn open_a_task(program: Program) {
    match forge_and_read(&program).await {
        Ok(None) => program.lab.ledger().mark("opened task forged"),
        Ok(Some(read)) => program
            .lab
            .ledger()
            .violate(format!("no reader believes a stranger: {read}")),
        Err(error) => program
            .lab
            .ledger()
            .violate(format!("calls succeed after the faults: {error}")),
    }
}

/// Returns what a reader has believed.
async fn forge_and_read(program: &Program) -> Result<Option<String>, Error> {
    let lab = &*program.lab;
    let space = program.space.without_timeout();
    let queue = space.tasks::<String, String>("opened");
    let queue = queue.with_workers([lab.key_of("w1")]);
    let task = queue.push(String::new()).await?;
    let mut followed = queue.follow().await?;
    let traitor = Forger::start(lab, "w1").await;
    let mallory = Forger::start(lab, "mallory").await;
    let genuine = traitor.rd(with_id(task.id())).await;
    let opened = traitor
        .swap((genuine.id, genuine.hash), genuine.tuple.clone().into())
        .await;

    let state = lab.rng().one_of(["done", "failed", "waiting"]);
    let open = NewTuple::from(with_outcome(genuine.tuple, state));
    let protected = NewTuple {
        attributes: genuine.attributes,
        ..open.clone()
    };
    let last = match lab.rng().below(3) {
        0 => mallory.swap(opened, open).await,
        // Replicas then say that a named worker has written the version.
        1 if state != "waiting" => {
            traitor
                .swap(mallory.swap(opened, open).await, protected)
                .await
        }
        _ => mallory.swap(opened, protected).await,
    };
    lab.ledger()
        .trace(|| format!("mallory forges {state} as {:?}", last.0));

    let results: Vec<_> = queue.results().try_collect().await?;
    let believed = [
        task.info().await.ok().map(|info| format!("{info:?}")),
        timeout(PATIENCE, task.ended())
            .await
            .ok()
            .and_then(Result::ok)
            .map(|ended| format!("{ended:?}")),
        results.first().map(|finished| format!("{finished:?}")),
        timeout(PATIENCE, followed.next())
            .await
            .ok()
            .map(|finished| format!("{finished:?}")),
    ];
    queue.clear().await?;
    Ok(believed.into_iter().flatten().next())
}

fn with_id(id: &str) -> Template {
    let mut template = Template::new(vec![Pattern::Any; FIELDS]);
    template.patterns[ID] = Pattern::Exact(id.into());
    template
}

/// Returns a task in another state, with a forged output and error.
fn with_outcome(mut task: Tuple, state: &str) -> Tuple {
    let mut record: Value = match &task.0[RECORD] {
        Field::Text(text) => serde_json::from_str(text).unwrap_or_default(),
        _ => return task,
    };
    record["history"] = json!({ "errors": [FORGED] });
    record["status"] = match state {
        "failed" => json!({ "failed": "attempts" }),
        _ => state.into(),
    };
    task.0[RECORD] = record.to_string().into();
    task.0[STATE] = state.into();
    task.0[PHASE] = if state == "waiting" {
        "open"
    } else {
        "finished"
    }
    .into();
    task.0[OUTPUT] = FORGED.into();
    task
}
