//! The parts of workloads and checkers that several scenarios share.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use bts_client::{Client, Space, template};
use bts_core::message::StatusReport;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::time::sleep;

use super::Result;
use crate::process::usage::latency;

const PAYLOAD_BYTES: usize = 64;
/// Time between two status reports.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The replicas are stuck if their numbers of entries and decisions stay the same for this long.
const STUCK_AFTER: Duration = Duration::from_secs(60);

/// Workers that write a tuple and take it, again and again, and measure the latency.
#[derive(Default)]
pub(super) struct Pairs {
    numbers: Cell<u64>,
    took: RefCell<Vec<Duration>>,
    pub(super) is_stopped: Cell<bool>,
}

impl Pairs {
    /// Runs one worker until `is_stopped`.
    pub(super) async fn work(&self, space: &Space) -> Result {
        while !self.is_stopped.get() {
            let (number, began) = (self.numbers.replace(self.numbers.get() + 1), Instant::now());
            write(space, "pair", number).await?;
            let between = Instant::now();
            take(space, "pair", number).await?;
            self.took
                .borrow_mut()
                .extend([between - began, between.elapsed()]);
        }
        Ok(())
    }

    /// Describes the operations since the last call.
    pub(super) fn sample(&self) -> String {
        latency(self.took.take())
    }
}

pub(super) async fn write(space: &Space, name: &str, number: u64) -> Result {
    space.out((name, number, vec![7_u8; PAYLOAD_BYTES])).await?;
    Ok(())
}

/// Takes a tuple that [`write()`] has written. Fails if it is missing.
pub(super) async fn take(space: &Space, name: &str, number: u64) -> Result {
    match space.inp(template![name, number, ?Vec<u8>]).await? {
        Some(_) => Ok(()),
        None => Err(format!("tuple {number} of {name} is lost").into()),
    }
}

/// Does `work` for each number below `all`, with at most `at_once` in progress.
pub(super) async fn in_parallel(
    all: u64,
    at_once: usize,
    work: impl AsyncFn(u64) -> Result,
) -> Result {
    let all = stream::iter(0..all).map(|number| work(number));
    all.buffer_unordered(at_once).try_collect().await
}

/// Waits until all replicas send a status report for which `is_so` is true. Returns the reports.
pub(super) async fn settle(
    client: &Client,
    mut is_so: impl FnMut(&StatusReport) -> bool,
) -> Result<Vec<StatusReport>> {
    let (mut last, mut since) = (Vec::new(), Instant::now());
    while since.elapsed() < STUCK_AFTER {
        let all = client.inspect(Duration::from_secs(1)).await?;
        let replicas = all.len();
        let reports: Vec<_> = all.into_iter().filter_map(|one| one.report).collect();
        if reports.len() == replicas && reports.iter().all(&mut is_so) {
            return Ok(reports);
        }
        let now: Vec<_> = reports
            .iter()
            .map(|report| (report.entries, report.kept_decisions))
            .collect();
        if now != last {
            (last, since) = (now, Instant::now());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!("the replicas are stuck with these entries and decisions: {last:?}").into())
}
