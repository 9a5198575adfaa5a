//! Task queues on a real cluster. The tests wait for conditions, and check orders and counts instead of durations.

mod checked;
mod map;
mod producers;
mod trust;
mod workers;

use std::time::Duration;

use bts_client::tasks::{Handle, TaskState, Tasks};
use bts_client::{Client, Space};

use crate::cluster::CLUSTER;

const PATIENCE: Duration = Duration::from_secs(120);
const SHORT: Duration = Duration::from_millis(20);
const LONG: Duration = Duration::from_secs(3600);

async fn connect(space: &str) -> (Client, Space) {
    let client = CLUSTER.client("alice").await;
    let space = client.space(space).expect("a name").with_timeout(PATIENCE);
    (client, space)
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
