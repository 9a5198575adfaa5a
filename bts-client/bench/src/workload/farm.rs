//! Workers of one task queue.

use std::time::Instant;

use bts_client::tasks::Tasks;

use crate::error::BenchError;
use crate::worker::Worker;

/// The name of the queue.
pub(crate) const QUEUE: &str = "bench";

/// Each worker adds a task and then does one, its own or another one. So the queue never holds more tasks than there are workers,
/// and they compete for them.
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
