//! Pairs of workers: one waits for a tuple, and the other writes it.

use std::time::Instant;

use tokio::sync::mpsc;

use super::Assignment;
use crate::error::BenchError;
use crate::tuples::{Tag, any_of};
use crate::worker::{Histogram, Worker, histogram};

/// Measures the time from the start of the `out` until both operations have ended. The taker
/// decides which tuple is the last, and tells the writer, so that neither waits forever.
pub(super) async fn hand_off(
    taker: &Worker,
    assignment: Assignment,
) -> Result<Histogram, BenchError> {
    let (writer, mut latencies) = (assignment.partner, histogram());
    let template = any_of(Tag::Worker, assignment.worker);
    let (waiting, mut is_waiting) = mpsc::unbounded_channel();
    let (ended, mut is_over) = mpsc::unbounded_channel();
    let clock = writer.clock.clone();
    let takes = async {
        loop {
            let notify = async {
                // Fails only after an error, which ends both workers.
                let _ = waiting.send(());
            };
            // `biased`: the take must begin before the writer is notified.
            let (taken, ()) = tokio::join!(biased; taker.take(&template), notify);
            taken.map_err(BenchError::from)?;
            let is_last = clock.is_over();
            let _ = ended.send(is_last);
            if is_last {
                return Ok(());
            }
        }
    };
    let writes = async {
        while is_waiting.recv().await.is_some() {
            let began = Instant::now();
            writer.out(Tag::Worker, assignment.worker).await?;
            let Some(is_last) = is_over.recv().await else {
                break;
            };
            writer.count(began, &mut latencies);
            if is_last {
                break;
            }
        }
        Ok(())
    };
    tokio::try_join!(takes, writes).map(|((), ())| latencies)
}
