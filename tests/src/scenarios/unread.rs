//! Passes many tasks through a cluster with a small quota. Nobody reads their results until
//! the tasks wait, and the queue has its default settings. The producer and the worker share a client key, so results and
//! waiting tasks compete for one quota.

use std::collections::BTreeSet;
use std::time::Duration;

use bts_client::tasks::{Cause, TaskState, Tasks};
use tokio::time::{sleep, timeout};

use super::{Result, Scenario};
use crate::process::farm_worker::STALL;
use crate::process::{Cluster, Deployment};

/// Number of tasks between two messages about the progress.
const CHUNK: u64 = 5_000;

/// Number of tasks that the worker runs at a time.
const SLOTS: usize = 16;
/// A quota of 1 MiB holds about 600 tasks. The results must leave room for them.
const RESULTS_PER_MIB_MAX: u64 = 300;

/// Unread results must stay and hold up their tasks, and read results must make room.
#[derive(Debug, clap::Args)]
pub struct Unread {
    /// Number of tasks.
    #[arg(long, default_value_t = 200_000)]
    tasks: u64,
    /// The quota in MiB.
    #[arg(long, default_value_t = 64)]
    quota: u64,
}

impl Scenario for Unread {
    /// The queue of the producer, and that of the worker.
    type Round = [Tasks<u64, u64>; 2];

    async fn deployment(&mut self) -> Deployment {
        let limits = format!("stored_bytes_per_client = {}", self.quota << 20);
        Deployment::new(4, 1, 2).with_limits(&limits)
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<Self::Round> {
        let producer = cluster.client(1).await.space("farm")?.with_timeout(STALL);
        let worker = cluster.client(1).await.space("farm")?;
        Ok([producer, worker].map(|client| client.tasks("unread")))
    }

    async fn workload(&self, [queue, of_worker]: &Self::Round) -> Result {
        let worker = of_worker.worker().slots(SLOTS);
        let stopper = worker.stopper();
        let working =
            async { Ok(tokio::spawn(worker.run(|input, _| async move { input + 1 })).await??) };
        let producing = async {
            for first in (0..self.tasks).step_by(CHUNK as usize) {
                let end = self.tasks.min(first + CHUNK);
                queue.push_all(first..end).await?;
                println!("{end} pushed");
            }
            Ok(())
        };
        let reading = async { self.read_late(queue).await.map(|()| stopper.stop()) };
        match tokio::try_join!(working, producing, reading)?.0 {
            worked if worked.finished == self.tasks => Ok(()),
            worked => Err(format!("not each task has one result: {worked:?}").into()),
        }
    }

    async fn check(&mut self, [queue, _]: Self::Round, _: &mut Cluster) -> Result<String> {
        let left = queue.info().await?.count(TaskState::Done);
        let figures = format!("{} tasks, {left} results left", self.tasks);
        if left < self.quota * RESULTS_PER_MIB_MAX {
            Ok(figures)
        } else {
            Err(figures.into())
        }
    }
}

impl Unread {
    /// Waits until unread results hold up the tasks, and then reads the result of each input.
    async fn read_late(&self, queue: &Tasks<u64, u64>) -> Result {
        loop {
            let reasons = queue.pending_reasons().await?;
            let done = queue.info().await?.count(TaskState::Done);
            let is_full = |cause| matches!(cause, Cause::QuotaFull { .. });
            if reasons.into_iter().any(|reason| is_full(reason.cause)) {
                println!("the tasks wait behind {done} unread results");
                break;
            }
            if done == self.tasks {
                return Err("the quota holds all results: push more tasks".into());
            }
            sleep(Duration::from_millis(500)).await;
        }
        let mut missing: BTreeSet<_> = (0..self.tasks).collect();
        let mut results = queue.follow().await?;
        while !missing.is_empty() {
            let Ok(Some(finished)) = timeout(STALL, results.next()).await else {
                return Err(format!("{} results are missing", missing.len()).into());
            };
            missing.remove(&(finished?.result? - 1));
        }
        Ok(())
    }
}
