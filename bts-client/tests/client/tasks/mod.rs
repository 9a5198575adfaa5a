//! Task queues on a real cluster. The tests wait for conditions, and check orders and counts instead of durations.

mod checked;
mod map;
mod producers;
mod terms;
mod trust;
mod workers;

use std::time::Duration;

use bts_client::tasks::{Handle, TaskState, Tasks};
use bts_client::{Client, Field, Space, Tuple};

use crate::setup::{CLUSTER, open};

const PATIENCE: Duration = Duration::from_secs(120);
const SHORT: Duration = Duration::from_millis(20);
const LONG: Duration = Duration::from_secs(3600);

// The positions of fields in the tuple of a task.
const QUEUE: usize = 1;
const PHASE: usize = 2;
const STATE: usize = 3;
const ID: usize = 4;
const SIZE: usize = 5;
const INPUT: usize = 7;
const OUTPUT: usize = 8;
const AFTER: usize = 9;
const SPEC: usize = 10;
const NOTES: usize = 11;

async fn connect(space: &str) -> (Client, Space) {
    connect_as("alice", space).await
}

async fn connect_as(name: &str, space: &str) -> (Client, Space) {
    let (client, space) = open(&CLUSTER, name, space).await;
    (client, space.with_timeout(PATIENCE))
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

fn with(mut tuple: Tuple, changes: Vec<(usize, Field)>) -> Tuple {
    for (position, field) in changes {
        tuple.0[position] = field;
    }
    tuple
}
