//! Passes many tasks through a cluster with a small quota. Nobody reads their results, and the queue has its default settings. The
//! producer and the worker share a client key, so results and waiting tasks compete for one quota.

use std::path::Path;
use std::time::{Duration, Instant};

use bts_client::tasks::{TaskState, Tasks};
use tokio::time::sleep;

use crate::process::farm_worker::STALL;
use crate::process::{Cluster, Deployment, Failure};

/// Number of tasks between two messages about the progress.
const CHUNK: u64 = 5_000;

/// The size of a run.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub tasks: u64,
    /// Number of tasks that the worker runs at a time.
    pub slots: usize,
    pub quota_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct Report {
    /// Number of results that the queue has in the end.
    pub results_left: u64,
    /// Time from the first task to the last result.
    pub took: Duration,
}

/// Fails unless each task gets one result, and some results are kept. `program` must be `bts-node`. `on_progress` receives
/// messages about the progress.
pub async fn run(
    program: &Path,
    plan: &Plan,
    on_progress: impl Fn(String),
) -> Result<Report, Failure> {
    let limits = format!("stored_bytes_per_client = {}", plan.quota_bytes);
    let cluster = Cluster::start(program, Deployment::new(4, 1, 2).with_limits(&limits), &[]).await;
    let (producer, worker) = (cluster.client(1).await, cluster.client(1).await);
    let queue: Tasks<u64, u64> = producer.space("farm")?.with_timeout(STALL).tasks("unread");
    let worker = worker.space("farm")?.tasks::<u64, u64>("unread").worker();
    let (began, stopper) = (Instant::now(), worker.stopper());
    let working = worker.slots(plan.slots).run(|it| async move { it + 1 });
    let working = async { Ok(tokio::spawn(working).await??) };
    let producing = async {
        for first in (0..plan.tasks).step_by(CHUNK as usize) {
            let end = plan.tasks.min(first + CHUNK);
            queue.push_all(first..end).await?;
            let (info, seconds) = (queue.info().await?, began.elapsed().as_secs());
            let [waiting, results] = [TaskState::Waiting, TaskState::Done].map(|it| info.count(it));
            on_progress(format!(
                "{end} pushed in {seconds} s: {waiting} waiting, {results} results"
            ));
        }
        until_finished(&queue).await?;
        stopper.stop();
        Ok::<_, Failure>(began.elapsed())
    };
    let (worked, took) = tokio::try_join!(working, producing)?;
    let results_left = queue.info().await?.count(TaskState::Done);
    match worked.finished == plan.tasks && results_left > 0 {
        true => Ok(Report { results_left, took }),
        false => Err(format!("{worked:?}, and {results_left} results are left").into()),
    }
}

/// Waits until no task is waiting or running. Fails if their number stays the same for too long.
async fn until_finished(queue: &Tasks<u64, u64>) -> Result<(), Failure> {
    let (mut least, mut since) = (u64::MAX, Instant::now());
    while since.elapsed() < STALL {
        let info = queue.info().await?;
        match info.count(TaskState::Waiting) + info.count(TaskState::Running) {
            0 => return Ok(()),
            open if open < least => (least, since) = (open, Instant::now()),
            _ => {}
        }
        sleep(Duration::from_millis(100)).await;
    }
    Err(format!("{least} tasks do not finish").into())
}
