//! Workers of one task queue.

use std::time::Instant;

use bts_client::tasks::Tasks;

use crate::error::BenchError;
use crate::worker::Worker;

/// The name of the queue.
pub(crate) const QUEUE: &str = "bench";

/// Pushes a task and then executes any task, in a loop. The queue holds at most one task per worker, so the workers compete.
pub(super) async fn tasks(mut worker: Worker) -> Result<Worker, BenchError> {
    let queue: Tasks<u64, u64> = worker.space.tasks(QUEUE).without_results();
    while !worker.clock.is_over() {
        let began = Instant::now();
        queue.push(1).await?;
        let claim = queue.claim().await?;
        claim.deliver(&1).await?;
        worker.count(began);
    }
    Ok(worker)
}
