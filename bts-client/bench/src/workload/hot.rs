//! Workers that compete for one tuple.

use std::time::Instant;

use super::hot_template;
use crate::error::BenchError;
use crate::tuples::Tag;
use crate::worker::Worker;

/// Takes the tuple and writes it again. At the end, each worker that still waits gets it once more, so all of them finish.
pub(super) async fn hot(mut worker: Worker) -> Result<Worker, BenchError> {
    let template = hot_template();
    while !worker.clock.is_over() {
        let began = Instant::now();
        worker.take(&template).await?;
        worker.out(worker.new_tuple(Tag::Hot, 0)).await?;
        worker.count(began);
    }
    Ok(worker)
}
