//! Workers that compete for one tuple.

use std::time::Instant;

use super::the_lock;
use crate::error::BenchError;
use crate::tuples::Tag;
use crate::worker::Worker;

/// Takes the tuple and writes it again. At the end, each worker that still waits gets it once more, so all of them finish.
pub(super) async fn hot(mut worker: Worker) -> Result<Worker, BenchError> {
    let lock = the_lock();
    while !worker.clock.is_over() {
        let began = Instant::now();
        worker.take(&lock).await?;
        worker.out(worker.new_tuple(Tag::Lock, 0)).await?;
        worker.count(began);
    }
    Ok(worker)
}
