//! Workers that compete for one counter, log or mutex.

use std::time::Instant;

use bts_client::Error;

use crate::error::BenchError;
use crate::worker::Worker;

const NAME: &str = "bench";

pub(super) async fn counter(worker: Worker) -> Result<Worker, BenchError> {
    let counter = worker.space.counter(NAME);
    repeat(worker, || counter.add(1)).await
}

pub(super) async fn log(worker: Worker) -> Result<Worker, BenchError> {
    let log = worker.space.log(NAME);
    repeat(worker, || log.append(0)).await
}

pub(super) async fn mutex(worker: Worker) -> Result<Worker, BenchError> {
    let mutex = worker.space.mutex(NAME);
    repeat(worker, || async { mutex.lock().await?.release().await }).await
}

async fn repeat<T, F: Future<Output = Result<T, Error>>>(
    mut worker: Worker,
    operation: impl Fn() -> F,
) -> Result<Worker, BenchError> {
    while !worker.clock.is_over() {
        let began = Instant::now();
        operation().await?;
        worker.count(began);
    }
    Ok(worker)
}
