//! Task queues on a real cluster. The tests wait for conditions, and check orders and counts
//! instead of durations.

mod checked;
mod dependencies;
mod habits;
mod inputs;
mod jobs;
mod junk;
mod map;
mod producers;
mod terms;
mod trust;
mod workers;

use std::time::Duration;

use bts_client::tasks::{Handle, TaskState, Tasks};
use bts_client::template::Pattern;
use bts_client::{Client, Field, Space, Template, Tuple};
use bts_cluster::Cluster;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::setup::{CLUSTER, open};

const PATIENCE: Duration = Duration::from_secs(120);
const SHORT: Duration = Duration::from_millis(20);
const LONG: Duration = Duration::from_secs(3600);

// The positions of fields in the tuple of a task.
const KIND: usize = 0;
const VERSION: usize = 1;
const QUEUE: usize = 2;
const ID: usize = 3;
const STATE: usize = 4;
const PHASE: usize = 5;
const STAGE: usize = 6;
const GROUP: usize = 7;
const SUBMITTER: usize = 8;
const INPUT: usize = 10;
const OUTPUT: usize = 11;
const DEPENDENCIES: usize = 12;
const RECORD: usize = 13;
const FIELDS: usize = 16;

type Tested<T = ()> = Result<T, Box<dyn std::error::Error>>;

async fn connect(space: &str) -> (Client, Space) {
    connect_as("alice", space).await
}

async fn connect_as(name: &str, space: &str) -> (Client, Space) {
    let (client, space) = open(&CLUSTER, name, space).await;
    (client, space.with_timeout(PATIENCE))
}

/// Returns a cluster of one replica, with the spaces of alice and bob. It is for tests that cause
/// much load, or need quick answers.
async fn own_cluster() -> Tested<(Cluster, [Space; 2])> {
    let cluster = Cluster::start(1, &["alice", "bob"])?;
    let space = async |name| open(&cluster, name, "s").await.1.with_timeout(PATIENCE);
    let spaces = [space("alice").await, space("bob").await];
    Ok((cluster, spaces))
}

async fn queue<T, R>(space: &str) -> Tasks<T, R> {
    connect(space).await.1.tasks("q")
}

async fn until(mut holds: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !holds().await {
            tokio::time::sleep(SHORT).await;
        }
    };
    let held = tokio::time::timeout(PATIENCE, polling).await;
    held.expect("the condition holds in time");
}

async fn state<R>(task: &Handle<R>) -> TaskState {
    task.info().await.expect("the task exists").state
}

async fn total<T, R>(tasks: &Tasks<T, R>) -> u64 {
    tasks.info().await.expect("counts").total()
}

async fn until_count<T, R>(tasks: &Tasks<T, R>, state: TaskState, holds: impl Fn(u64) -> bool) {
    until(async || holds(tasks.info().await.expect("counts").count(state))).await;
}

/// Lets a worker look for tasks until a future is ready. The worker must find nothing to run.
async fn runs_nothing<T, R, V>(queue: &Tasks<T, R>, meanwhile: impl Future<Output = V>) -> V
where
    T: DeserializeOwned,
    R: Serialize,
{
    let worker = queue.worker();
    tokio::select! {
        claim = worker.claim() => panic!("{} runs", claim.expect("a quorum").attempt().id()),
        output = meanwhile => output,
    }
}

/// Waits until no tuple matches.
async fn until_gone(space: &Space, template: &Template) {
    until(async || space.raw().rdp(template).await.expect("a quorum").is_none()).await;
}

/// Changes the tuple of a task within its entry. The new version has no access lists and no timer.
async fn change(
    space: &Space,
    id: &str,
    to: impl Fn(Tuple) -> Tuple + Send + Sync + 'static,
) -> Tested {
    space.raw().swap(having(ID, id), to).await?;
    Ok(())
}

fn with(mut tuple: Tuple, changes: Vec<(usize, Field)>) -> Tuple {
    for (position, field) in changes {
        tuple.0[position] = field;
    }
    tuple
}

/// Returns the template for the tasks and runs that have this field.
fn having(position: usize, field: impl Into<Field>) -> Template {
    and(Template::new(vec![Pattern::Any; FIELDS]), position, field)
}

fn and(mut template: Template, position: usize, field: impl Into<Field>) -> Template {
    template.patterns[position] = Pattern::Exact(field.into());
    template
}

fn record_of(task: &Tuple) -> Value {
    match &task.0[RECORD] {
        Field::Text(text) => serde_json::from_str(text).expect("JSON"),
        other => panic!("{other:?}"),
    }
}

/// Returns a task with another value at this path of its record.
fn edited(task: Tuple, path: &[&str], value: Value) -> Tuple {
    let mut record = record_of(&task);
    *path
        .iter()
        .fold(&mut record, |object, name| &mut object[name]) = value;
    with(task, vec![(RECORD, record.to_string().into())])
}

/// Returns a task as one that waits for nothing but a worker.
fn as_waiting(task: Tuple) -> Tuple {
    let task = edited(task, &["status"], json!("waiting"));
    let task = edited(task, &["history"], json!({}));
    let fields = [(STATE, "waiting"), (PHASE, "open"), (STAGE, "claimable")];
    with(
        task,
        fields
            .map(|(position, text)| (position, text.into()))
            .into(),
    )
}

/// Returns a task with the outcome of another one.
fn with_outcome_of(task: Tuple, other: &Tuple) -> Tuple {
    let record = record_of(other);
    let task = edited(task, &["status"], record["status"].clone());
    let task = edited(task, &["history"], record["history"].clone());
    with(
        task,
        [STATE, PHASE, STAGE, OUTPUT]
            .map(|position| (position, other.0[position].clone()))
            .into(),
    )
}
