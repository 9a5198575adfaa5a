//! Writes and takes tuples for a long time, and samples the memory and the disk usage of the replicas, which should not grow. The
//! samples also contain the latency of the operations.

use std::fmt;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bts_client::{Client, template};
use bts_core::ids::ReplicaId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::process::usage::{disk_kib, latency, memory, mib};
use crate::process::{Cluster, Deployment, Failure, positive};

const REPLICAS: u16 = 4;
const PAYLOAD_BYTES: usize = 64;

/// The size of a run.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// Duration in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Seconds between two samples.
    #[arg(long, default_value_t = 5, value_parser = positive::<u64>())]
    interval: u64,
    /// Number of clients.
    #[arg(long, default_value_t = 2, value_parser = positive::<usize>())]
    clients: usize,
    /// Pairs of `out` and `inp` that each client has in progress.
    #[arg(long, default_value_t = 32, value_parser = positive::<usize>())]
    at_once: usize,
}

/// One sample of a run.
#[derive(Clone, Debug, Default)]
pub struct Sample {
    /// Time since the beginning.
    pub after: Duration,
    /// Operations since the beginning.
    pub operations: u64,
    /// Latency since the last sample: p50, p99.9 and maximum.
    pub latency: [Duration; 3],
    pub memory_kib: Vec<u64>,
    pub disk_kib: Vec<u64>,
}

impl Sample {
    /// The head of a table of samples.
    pub const HEAD: &str =
        "| s | operations | p50 ms | p99.9 ms | max ms | memory MiB | disk MiB |";
}

impl fmt::Display for Sample {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [p50, p999, max] = self.latency.map(|took| took.as_secs_f64() * 1e3);
        let in_mib = |all: &[u64]| {
            let all = all.iter().map(|kib| format!("{:.1}", mib(*kib)));
            all.collect::<Vec<_>>().join(" ")
        };
        write!(
            f,
            "| {:.0} | {} | {p50:.1} | {p999:.1} | {max:.1} | {} | {} |",
            self.after.as_secs_f64(),
            self.operations,
            in_mib(&self.memory_kib),
            in_mib(&self.disk_kib)
        )
    }
}

/// The duration of each operation, in the order in which they ended.
type Latencies = Arc<Mutex<Vec<Duration>>>;

/// Runs the measurement. `program` must be able to run as a replica, like `bts-node`. `on_progress` receives each sample. Returns
/// the last sample, with the latency of all operations.
pub async fn run(
    program: &Path,
    plan: &Plan,
    mut on_progress: impl FnMut(&Sample),
) -> Result<Sample, Failure> {
    let deployment = Deployment::new(u32::from(REPLICAS), 1, plan.clients).durable();
    let mut cluster = Cluster::start(program, deployment, &[]).await;
    let took = Latencies::default();
    let mut work = JoinSet::new();
    let began = Instant::now();
    let end = began + Duration::from_secs(plan.seconds);
    for number in 0..plan.clients {
        let client = cluster.deployment().connect(number).await?;
        for worker in 0..plan.at_once {
            let name = (number * plan.at_once + worker) as u64;
            work.spawn(pairs(client.clone(), name, end, took.clone()));
        }
    }
    let (mut all, mut last) = (Vec::new(), Sample::default());
    while !work.is_empty() {
        let left = end.saturating_duration_since(Instant::now());
        sleep(Duration::from_secs(plan.interval).min(left)).await;
        if Instant::now() >= end {
            while let Some(ended) = work.join_next().await {
                ended??;
            }
        }
        while let Some(ended) = work.try_join_next() {
            ended??;
        }
        let mut new = std::mem::take(&mut *took.lock().unwrap_or_else(PoisonError::into_inner));
        last = sample(&mut cluster, began.elapsed(), last.operations, &mut new);
        all.append(&mut new);
        on_progress(&last);
    }
    last.latency = latency(&mut all);
    Ok(last)
}

/// Writes a tuple and takes it, again and again until `end`.
async fn pairs(client: Client, worker: u64, end: Instant, took: Latencies) -> Result<(), String> {
    let space = client.space("soak").expect("a valid name");
    let payload = vec![7_u8; PAYLOAD_BYTES];
    for number in 0_u64.. {
        let began = Instant::now();
        if began >= end {
            break;
        }
        let out = space.out((worker, number, payload.clone())).await;
        out.map_err(|error| format!("out failed: {error}"))?;
        let between = Instant::now();
        let taken = space.inp(template![worker, number, ?Vec<u8>]).await;
        match taken.map_err(|error| format!("inp failed: {error}"))? {
            Some(_) => {}
            None => return Err(format!("tuple {number} of {worker} is lost")),
        }
        let mut took = took.lock().unwrap_or_else(PoisonError::into_inner);
        took.extend([between - began, between.elapsed()]);
    }
    Ok(())
}

fn sample(cluster: &mut Cluster, after: Duration, before: u64, new: &mut [Duration]) -> Sample {
    let memory_kib = (0..REPLICAS).map(|replica| memory(cluster.node(replica).pid()).resident_kib);
    let memory_kib = memory_kib.collect();
    let data = |replica| cluster.deployment().data_of(ReplicaId(replica));
    Sample {
        after,
        operations: before + new.len() as u64,
        latency: latency(new),
        memory_kib,
        disk_kib: (0..REPLICAS)
            .map(|replica| disk_kib(&data(replica)))
            .collect(),
    }
}
