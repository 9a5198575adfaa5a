//! Measures one workload under one load.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use bts_client::{StatusReport, Traffic};
use bts_core::counters;
use tokio::task::JoinSet;

use crate::environment::Environment;
use crate::error::BenchError;
use crate::histogram::Histogram;
use crate::load::Load;
use crate::options::Bench;
use crate::usage;
use crate::worker::{Clock, Worker};
use crate::workload::Workload;

/// Duration of the warm-up before each measurement.
const WARM_UP: Duration = Duration::from_millis(300);

#[derive(Clone, Debug)]
pub(crate) struct Figures {
    pub(crate) workload: Workload,
    pub(crate) load: Load,
    pub(crate) elapsed: Duration,
    pub(crate) latencies: Histogram,
    /// Number of operations of the slowest worker, divided by the mean. `None` if workers do not compete.
    pub(crate) slowest_share: Option<f64>,
    /// CPU time of all replicas, if known.
    pub(crate) replicas_cpu: Option<Duration>,
    /// CPU time of this process, if known.
    pub(crate) clients_cpu: Option<Duration>,
    /// Bytes that the clients sent and received.
    pub(crate) bytes: u64,
    /// Increase of each counter, summed over the replicas that reported. Unlike the other figures, it includes the warm-up.
    pub(crate) counters: BTreeMap<String, u64>,
}

impl Figures {
    pub(crate) fn per_second(&self) -> f64 {
        self.latencies.total() as f64 / self.elapsed.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    /// Returns the latency in microseconds that `per_mille` of 1000 operations did not exceed.
    pub(crate) fn us(&self, per_mille: u64) -> Option<f64> {
        Some(self.latencies.per_mille(per_mille)?.as_secs_f64() * 1e6)
    }

    pub(crate) fn bytes_per_op(&self) -> Option<f64> {
        let total = self.latencies.total();
        (total > 0 && self.workload != Workload::Connect).then(|| self.bytes as f64 / total as f64)
    }

    /// Estimates the share of decisions that needed no commit votes (the fast path). Returns `None` if there were no decisions.
    pub(crate) fn fast_share(&self) -> Option<f64> {
        let count = |name| self.counters.get(name).copied().unwrap_or(0) as f64;
        let (decided, commit_votes) = (count(counters::DECIDED), count(counters::COMMIT_VOTES));
        (decided > 0.0).then(|| (1.0 - commit_votes / decided).max(0.0))
    }

    /// Divides the CPU time of all operations by their number. Returns microseconds.
    pub(crate) fn us_per_op(&self, all: Option<Duration>) -> Option<f64> {
        let total = self.latencies.total();
        all.filter(|_| total > 0)
            .map(|all| all.as_secs_f64() * 1e6 / total as f64)
    }
}

#[derive(Clone, Copy, Debug)]
struct Counts {
    replicas_cpu: Option<Duration>,
    clients_cpu: Option<Duration>,
    traffic: Traffic,
}

impl Counts {
    fn now(environment: &mut Environment) -> Self {
        let pids = environment
            .temporary()
            .map(|temporary| temporary.pids())
            .unwrap_or_default();
        Self {
            replicas_cpu: usage::cpu_of_all(&pids),
            clients_cpu: usage::cpu_of_this(),
            traffic: environment.traffic(),
        }
    }
}

/// Runs all workers of a load for the duration in the options, and returns the figures.
pub(crate) async fn measure(
    environment: &mut Environment,
    options: &Bench,
    workload: Workload,
    load: Load,
) -> Result<Figures, BenchError> {
    if workload == Workload::Inp {
        environment.stock(load, options.seconds).await?;
    }
    let load = workload.load(load);
    let counters_before = counters(&environment.inspect().await?);
    workload
        .prepare(&environment.worker().await?, options.live)
        .await?;
    let clock = || Clock::new(WARM_UP, options.seconds);
    let workers = environment.workers(load, clock).await?;
    let clock = workers[0].clock.clone();
    let working = start(workload, options, &workers);
    tokio::time::sleep_until(clock.from.into()).await;
    let (began, before) = (Instant::now(), Counts::now(environment));
    let ended = clock.over().await;
    let after = Counts::now(environment);
    let (latencies, slowest_share) = finish(working).await?;
    workload.clean(&workers[0]).await?;
    if let Some(temporary) = environment.temporary() {
        temporary.check()?;
    }
    if workload == Workload::Out {
        environment.stocked = load.workers();
    }
    let spent =
        |before: Option<Duration>, after: Option<Duration>| Some(after?.saturating_sub(before?));
    let bytes = |counts: Counts| counts.traffic.sent_bytes + counts.traffic.received_bytes;
    Ok(Figures {
        workload,
        load,
        elapsed: ended.saturating_duration_since(began),
        latencies,
        slowest_share: slowest_share.filter(|_| workload.do_workers_compete()),
        replicas_cpu: spent(before.replicas_cpu, after.replicas_cpu),
        clients_cpu: spent(before.clients_cpu, after.clients_cpu),
        bytes: bytes(after).saturating_sub(bytes(before)),
        counters: growth(&counters_before, counters(&environment.inspect().await?)),
    })
}

type Working = JoinSet<Result<Option<Worker>, BenchError>>;

fn start(workload: Workload, options: &Bench, workers: &[Worker]) -> Working {
    let mut working = JoinSet::new();
    let assignments = workload.assignments(workers, options.live, options.producers());
    for (worker, assignment) in workers.iter().cloned().zip(assignments) {
        working.spawn(async move {
            let clock = worker.clock.clone();
            let done = workload.work(worker, assignment).await;
            if done.is_err() {
                clock.stop();
            }
            done
        });
    }
    working
}

/// Waits for all workers. Returns the latencies, and the number of operations of the slowest worker divided by the mean.
async fn finish(mut working: Working) -> Result<(Histogram, Option<f64>), BenchError> {
    let (mut all, mut each) = (Histogram::default(), Vec::new());
    let mut failed = None;
    // After a failure, the other workers still finish their operations, so that the history is complete.
    while let Some(done) = working.join_next().await {
        match done.map_err(BenchError::failed).flatten() {
            Ok(Some(worker)) => {
                all.merge(&worker.latencies);
                each.push(worker.latencies.total());
            }
            Ok(None) => {}
            Err(failure) => failed = failed.or(Some(failure)),
        }
    }
    let mean = all.total() as f64 / each.len().max(1) as f64;
    let least = each.into_iter().min().filter(|_| mean > 0.0);
    match failed {
        Some(failure) => Err(failure),
        None => Ok((all, least.map(|least| least as f64 / mean))),
    }
}

fn counters(reports: &[StatusReport]) -> BTreeMap<String, u64> {
    let mut sums = BTreeMap::new();
    for report in reports {
        for (name, count) in &report.counters {
            *sums.entry(name.clone()).or_default() += count;
        }
        *sums.entry("signatures checked".to_owned()).or_default() += report.signatures_checked;
    }
    sums
}

/// Returns the increase of each counter since `before`.
fn growth(
    before: &BTreeMap<String, u64>,
    mut after: BTreeMap<String, u64>,
) -> BTreeMap<String, u64> {
    for (name, count) in &mut after {
        *count = count.saturating_sub(before.get(name).copied().unwrap_or(0));
    }
    after.retain(|_, count| *count > 0);
    after
}
