//! Stops a replica while clients continue with the others, and starts it again. Measures how long it needs to catch up, and how
//! much this slows down the clients.

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bts_client::{AntiEntropyProgress, Client, Space, StatusReport, template};
use bts_core::counters;
use bts_core::ids::ReplicaId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::process::usage::latency;
use crate::process::{Cluster, Deployment, Failure, positive};

const REPLICAS: u16 = 4;
/// The replica that is stopped.
const AWAY: u16 = 3;
const PAYLOAD_BYTES: usize = 64;
/// While the replica is stopped, the client takes all new tuples except one in this many.
const LEFT_ONE_OF: u64 = 10;
/// Time between two status reports.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time limit for the replicas to hold the same entries.
const TIMEOUT: Duration = Duration::from_secs(600);
/// How long the latency is measured before the replica starts again.
const BEFORE: Duration = Duration::from_secs(5);

/// The size of a run.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// Number of operations while the replica is stopped.
    #[arg(long, default_value_t = 100_000)]
    pub operations: u64,
    /// Number of operations in progress at once.
    #[arg(long, default_value_t = 64, value_parser = positive::<u64>())]
    pub at_once: u64,
}

/// The measurements of a run.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Operations while the replica was stopped, and how long they took.
    operations: u64,
    busy: Duration,
    /// Entries that the replica held, and that were taken meanwhile.
    taken: u64,
    /// Entries that were written meanwhile, and are left.
    lacked: u64,
    /// Time from the start of the replica until it served a client.
    pub served: Duration,
    /// Time from the start of the replica until it had caught up.
    pub caught_up: Duration,
    /// Status reports that showed it catching up.
    pub seen: u64,
    /// Entries that it fetched by anti-entropy.
    pub fetched: u64,
    /// Entries in the end, at this replica and at another one.
    pub entries: [u64; 2],
    /// Latency of other operations before the replica starts, and while it catches up: p50, p99.9 and maximum.
    before: [Duration; 3],
    meanwhile: [Duration; 3],
}

impl Report {
    /// Returns whether the replica holds as many entries as another one, and fetched at most 10% plus 100 more than it lacked.
    pub fn is_good(&self) -> bool {
        self.entries[0] == self.entries[1] && self.fetched <= self.lacked + self.lacked / 10 + 100
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = |all: [Duration; 3]| {
            let all = all.map(|one| format!("{:.1}", one.as_secs_f64() * 1e3));
            all.join(" ")
        };
        writeln!(
            f,
            "{} operations in {:.0} s while the replica was down: {} of its entries were taken, {} are new",
            self.operations,
            self.busy.as_secs_f64(),
            self.taken,
            self.lacked
        )?;
        writeln!(
            f,
            "served after {:.2} s, caught up after {:.2} s; {} reports showed it catching up; fetched {}; \
             holds {}, another replica {}",
            self.served.as_secs_f64(),
            self.caught_up.as_secs_f64(),
            self.seen,
            self.fetched,
            self.entries[0],
            self.entries[1]
        )?;
        write!(
            f,
            "operations of others, ms (p50 p99.9 max): {} before, {} meanwhile",
            ms(self.before),
            ms(self.meanwhile)
        )
    }
}

/// Runs the measurement. `program` must be able to run as a replica, like `bts-node`. `on_progress` receives the status reports.
pub async fn run(
    program: &Path,
    plan: &Plan,
    mut on_progress: impl FnMut(Duration, &str),
) -> Result<Report, Failure> {
    let deployment = Deployment::new(u32::from(REPLICAS), 1, 2).durable();
    let mut cluster = Cluster::start(program, deployment, &[]).await;
    let worker = cluster.deployment().connect(0).await?;
    let space = worker.space("away")?;
    let old = plan.operations / 5;
    write_all(&space, plan.at_once, old).await?;
    settle(&worker, |reports| {
        reports.iter().all(|report| report.entries == old)
    })
    .await?;
    if !cluster.node(AWAY).stop() {
        return Err("the replica did not exit cleanly".into());
    }
    let began = Instant::now();
    let (operations, lacked) = churn(&space, plan, old).await?;
    let busy = began.elapsed();
    let mut probe = Probe::start(&cluster).await?;
    sleep(BEFORE).await;
    let before = probe.latency();
    let began = Instant::now();
    cluster.restart(AWAY);
    let operator = cluster.deployment().connect(1).await?;
    let mut back = Report {
        operations,
        busy,
        taken: old,
        lacked,
        before,
        ..Report::default()
    };
    watch(&operator, began, &mut back, &mut on_progress).await?;
    back.meanwhile = probe.latency();
    probe.stop().await?;
    // Wait until the last operations of the probe have reached all replicas.
    settle(&operator, |reports| {
        let all = reports.len() == usize::from(REPLICAS);
        all && reports.iter().all(|report| report.entries == lacked)
    })
    .await?;
    let report = report_of(&operator, AWAY)
        .await?
        .ok_or("the restarted replica does not answer")?;
    let other = report_of(&operator, 0)
        .await?
        .ok_or("replica 0 does not answer")?;
    back.fetched = counter(&report, counters::FETCHED_BY_ANTI_ENTROPY);
    back.entries = [report.entries, other.entries];
    Ok(back)
}

fn payload() -> Vec<u8> {
    vec![7; PAYLOAD_BYTES]
}

/// Does `work` for each number below `all`, with at most `at_once` in progress.
async fn in_parallel<W>(all: u64, at_once: u64, work: impl Fn(u64) -> W) -> Result<(), Failure>
where
    W: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let mut under_way = JoinSet::new();
    for number in 0..all {
        if under_way.len() as u64 >= at_once
            && let Some(ended) = under_way.join_next().await
        {
            ended??;
        }
        under_way.spawn(work(number));
    }
    while let Some(ended) = under_way.join_next().await {
        ended??;
    }
    Ok(())
}

async fn write_all(space: &Space, at_once: u64, all: u64) -> Result<(), Failure> {
    in_parallel(all, at_once, |number| {
        let space = space.clone();
        async move {
            let out = space.out(("old", number, payload())).await;
            out.map_err(|error| format!("out failed: {error}"))?;
            Ok(())
        }
    })
    .await
}

/// Takes the old tuples, and writes new ones of which few are left. Returns the number of operations, and how many tuples are
/// left.
async fn churn(space: &Space, plan: &Plan, old: u64) -> Result<(u64, u64), Failure> {
    let done = Arc::new(AtomicU64::new(0));
    let new = plan.operations.saturating_sub(old) * LEFT_ONE_OF / (2 * LEFT_ONE_OF - 1);
    let count = Arc::clone(&done);
    in_parallel(old.max(new), plan.at_once, |number| {
        let (space, count) = (space.clone(), Arc::clone(&count));
        async move {
            if number < old {
                take(&space, "old", number).await?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            if number < new {
                let out = space.out(("new", number, payload())).await;
                out.map_err(|error| format!("out failed: {error}"))?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            if number < new && number % LEFT_ONE_OF != 0 {
                take(&space, "new", number).await?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        }
    })
    .await?;
    Ok((done.load(Ordering::Relaxed), new.div_ceil(LEFT_ONE_OF)))
}

async fn take(space: &Space, name: &'static str, number: u64) -> Result<(), Failure> {
    let taken = space.inp(template![name, number, ?Vec<u8>]).await;
    match taken.map_err(|error| format!("inp failed: {error}"))? {
        Some(_) => Ok(()),
        None => Err(format!("tuple {number} of {name} is lost").into()),
    }
}

/// Waits until `is_so` is true for the status reports.
async fn settle(client: &Client, is_so: impl Fn(&[StatusReport]) -> bool) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let all = client.inspect(Duration::from_secs(5)).await?;
        let reports: Vec<_> = all.into_iter().filter_map(|one| one.report).collect();
        if is_so(&reports) {
            return Ok(());
        }
        if began.elapsed() > TIMEOUT {
            return Err("the replicas do not converge".into());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn report_of(client: &Client, replica: u16) -> Result<Option<StatusReport>, Failure> {
    let mut all = client.inspect(Duration::from_secs(1)).await?.into_iter();
    let found = all.find(|one| one.replica == ReplicaId(replica));
    Ok(found.and_then(|one| one.report))
}

/// Requests status reports until the replica has caught up.
async fn watch(
    operator: &Client,
    began: Instant,
    back: &mut Report,
    on_progress: &mut impl FnMut(Duration, &str),
) -> Result<(), Failure> {
    loop {
        if began.elapsed() > TIMEOUT {
            return Err("the replica does not catch up".into());
        }
        sleep(POLL_INTERVAL).await;
        let Some(report) = report_of(operator, AWAY).await? else {
            continue;
        };
        let after = began.elapsed();
        if back.served.is_zero() {
            back.served = after;
        }
        on_progress(after, &shown(&report));
        let caught_up = report.anti_entropy.iter().filter(|with| with.is_caught_up);
        if caught_up.count() == usize::from(REPLICAS - 1) {
            back.caught_up = after;
            return Ok(());
        }
        back.seen += 1;
    }
}

fn shown(report: &StatusReport) -> String {
    let one = |with: &AntiEntropyProgress| match with.is_caught_up {
        true => format!("{}: done", with.peer),
        false => format!(
            "{}: {} of {} compared, {} fetched, {} being fetched, {} may have been taken",
            with.peer,
            with.passed,
            with.began_with,
            with.fetched,
            with.fetching,
            with.maybe_removed
        ),
    };
    let all: Vec<_> = report.anti_entropy.iter().map(one).collect();
    format!("{} entries; {}", report.entries, all.join("; "))
}

fn counter(report: &StatusReport, name: &str) -> u64 {
    let mut counters = report.counters.iter();
    counters
        .find(|(of, _)| of == name)
        .map_or(0, |(_, count)| *count)
}

/// A client that writes and takes tuples one after the other, and measures the latency.
struct Probe {
    took: Arc<Mutex<Vec<Duration>>>,
    work: JoinSet<Result<(), Failure>>,
    ends: Arc<AtomicBool>,
}

impl Probe {
    async fn start(cluster: &Cluster) -> Result<Self, Failure> {
        let client = cluster.deployment().connect(1).await?;
        let space = client.space("probe")?;
        let (took, ends): (Arc<Mutex<Vec<_>>>, Arc<AtomicBool>) = Default::default();
        let (times, end) = (Arc::clone(&took), Arc::clone(&ends));
        let mut work = JoinSet::new();
        work.spawn(async move {
            let _alive = client;
            for number in 0_u64.. {
                if end.load(Ordering::Relaxed) {
                    break;
                }
                let began = Instant::now();
                let out = space.out(("probe", number, payload())).await;
                out.map_err(|error| format!("out failed: {error}"))?;
                let between = Instant::now();
                take(&space, "probe", number).await?;
                let mut times = times.lock().unwrap_or_else(PoisonError::into_inner);
                times.extend([between - began, between.elapsed()]);
            }
            Ok(())
        });
        Ok(Self { took, work, ends })
    }

    /// Returns the latency since the last call: p50, p99.9 and maximum.
    fn latency(&mut self) -> [Duration; 3] {
        let mut took = self.took.lock().unwrap_or_else(PoisonError::into_inner);
        latency(&mut std::mem::take(&mut *took))
    }

    async fn stop(mut self) -> Result<(), Failure> {
        self.ends.store(true, Ordering::Relaxed);
        match self.work.join_next().await {
            Some(ended) => ended?,
            None => Ok(()),
        }
    }
}
