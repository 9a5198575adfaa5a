//! The environment of the benchmark: a cluster, its clients, a space, and the tuples that stay in it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bts_client::tasks::Tasks;
use bts_client::{Client, Config, LinkState, ReplicaId, Space, StatusReport, Traffic};
use indicatif::{ProgressBar, ProgressStyle};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::Context;
use crate::error::BenchError;
use crate::histogram::Histogram;
use crate::load::Load;
use crate::options::Bench;
use crate::recorder::HistoryRecorder;
use crate::temporary::TemporaryCluster;
use crate::tuples::{Tag, everything, is_ours};
use crate::usage;
use crate::worker::{Clock, Common, Worker};
use crate::workload::{QUEUE, Workload};

/// How long replicas may take to start and to accept the first client.
const START_TIMEOUT: Duration = Duration::from_secs(20);
/// How long replicas may take to send their reports.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Minimum number of live tuples for a useful measurement of their memory.
const LIVE_MIN: u64 = 20_000;
/// Minimum number of workers that write or remove tuples before and after the measurement.
const CONCURRENT: usize = 128;
/// Maximum number of clients that these workers use.
const CLIENTS: usize = 4;

pub(crate) struct Environment {
    temporary: Option<TemporaryCluster>,
    /// The settings of all clients, if `--cluster` selects a running cluster.
    running: Option<Config>,
    context: Context,
    options: Bench,
    clients: Vec<Client>,
    common: Arc<Common>,
    /// Number of workers for which the workload `out` has left tuples that the workload `inp` can take.
    pub(crate) stocked: usize,
}

impl Environment {
    /// Starts a cluster, or loads the settings of the running cluster.
    pub(crate) fn prepare(options: &Bench, context: Context) -> Result<Self, BenchError> {
        let running = options.cluster.then(|| Config::load(&context.config));
        let running = running.transpose().map_err(BenchError::Config)?;
        let temporary = match &running {
            Some(_) => None,
            None => Some(TemporaryCluster::start(options)?),
        };
        let recorder = options
            .history
            .as_ref()
            .map(|_| HistoryRecorder::new(context.space.clone()));
        Ok(Self {
            temporary,
            running,
            options: options.clone(),
            clients: Vec::new(),
            common: Arc::new(Common {
                numbers: AtomicU64::new(0),
                size: options.size,
                has_timeout: context.has_timeout,
                recorder,
            }),
            context,
            stocked: 0,
        })
    }

    /// Connects the first client, and waits until it is connected to all replicas that must answer. If the benchmark has started
    /// the cluster, a missing replica is an error.
    pub(crate) async fn open(&mut self) -> Result<(), BenchError> {
        let all_seen = async {
            loop {
                if let Some(temporary) = &mut self.temporary {
                    temporary.check()?;
                }
                let config = self.config(0)?.with_connect_timeout(START_TIMEOUT);
                if self.clients.is_empty() {
                    self.clients.push(Client::start(config)?);
                }
                let links = self.clients[0].links();
                let is_up = |(replica, link): &(ReplicaId, LinkState)| {
                    *link == LinkState::Connected || !self.options.must_answer(replica.0)
                };
                if links.iter().all(is_up) {
                    return Ok::<(), BenchError>(());
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        let seen = timeout(START_TIMEOUT, all_seen).await;
        match (seen, &mut self.temporary) {
            (Ok(seen), _) => seen?,
            (Err(_), None) => {}
            (Err(_), Some(temporary)) => {
                let links = self.clients.first().map(Client::links).unwrap_or_default();
                let missing = links
                    .into_iter()
                    .filter(|(_, link)| *link != LinkState::Connected);
                let missing = missing.map(|(replica, link)| {
                    let log = temporary.end_of_log(replica).unwrap_or_default();
                    format!("\n{replica}: {link}; its log file:\n{log}")
                });
                let why = format!(
                    "not all replicas have started:{}",
                    missing.collect::<String>()
                );
                return Err(BenchError::Unreachable(why));
            }
        }
        // Replicas refuse operations until enough of them are connected to each other.
        self.space(0)?.rdp(&everything()).await?;
        Ok(())
    }

    /// Writes the live tuples. Returns how many bytes of memory a replica needs for each. Returns `None` if this is unknown or
    /// there are fewer than [`LIVE_MIN`] tuples.
    pub(crate) async fn fill(&mut self) -> Result<Option<f64>, BenchError> {
        let live = self.options.live;
        let before = self.memory();
        let style =
            ProgressStyle::with_template("{bar:40} {pos}/{len} tuples, {per_sec}, {eta} left");
        let bar = ProgressBar::new(live)
            .with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        let counted = bar.clone();
        self.each(CONCURRENT, move |worker, _| {
            let bar = counted.clone();
            async move {
                while worker.common.numbers.load(Ordering::Relaxed) < live {
                    worker.out(worker.new_tuple(Tag::Live, 0)).await?;
                    bar.inc(1);
                }
                Ok(())
            }
        })
        .await?;
        bar.finish_and_clear();
        let more = self
            .memory()
            .zip(before)
            .map(|(after, before)| after.saturating_sub(before));
        let replicas = self
            .temporary
            .as_ref()
            .map_or(1, |temporary| temporary.pids().len()) as f64;
        Ok(more
            .filter(|_| live >= LIVE_MIN)
            .map(|more| more as f64 / live as f64 / replicas))
    }

    /// Returns the memory of all replicas together, in bytes.
    fn memory(&self) -> Option<u64> {
        usage::memory_of_all(&self.temporary.as_ref()?.pids())
    }

    /// Writes the tuples that the workload `inp` takes, for the duration `within`. Does nothing if the workload `out` has left
    /// such tuples for all workers.
    pub(crate) async fn stock(&mut self, load: Load, within: Duration) -> Result<(), BenchError> {
        let workers = load.workers();
        if self.stocked < workers {
            let until = Instant::now() + within;
            self.each(CONCURRENT.max(workers), move |worker, number| async move {
                while Instant::now() < until {
                    worker
                        .out(worker.new_tuple(Tag::Job, number % workers))
                        .await?;
                }
                Ok(())
            })
            .await?;
        }
        self.stocked = 0;
        Ok(())
    }

    /// Removes the benchmark's tuples from a running cluster (`--cluster`).
    pub(crate) async fn clear(&mut self) -> Result<(), BenchError> {
        if self.running.is_none() {
            return Ok(());
        }
        // If the measurement was interrupted, its operations may write tuples until their clients have closed.
        self.close().await;
        let space = self.worker().await?.space;
        if self.options.workloads().contains(&Workload::Tasks) {
            let queue: Tasks<u64, u64> = space.tasks(QUEUE);
            queue.clear().await?;
        }
        let mut left = space.rd_all(everything()).await?;
        // With `--space`, the space may contain other tuples.
        left.retain(is_ours);
        let left = Arc::new(Mutex::new(left));
        self.each(CONCURRENT, move |worker, _| {
            let left = left.clone();
            let next = move || left.lock().unwrap_or_else(PoisonError::into_inner).pop();
            async move {
                while let Some(tuple) = next() {
                    worker.inp(&tuple.into()).await?;
                }
                Ok(())
            }
        })
        .await
    }

    pub(crate) async fn close(&mut self) {
        let mut closing = JoinSet::new();
        for client in self.clients.drain(..) {
            closing.spawn(async move { client.close().await });
        }
        while closing.join_next().await.is_some() {}
    }

    /// Returns a worker whose operations are not measured.
    pub(crate) async fn worker(&mut self) -> Result<Worker, BenchError> {
        let one = Load {
            clients: 1,
            in_flight: 1,
        };
        let clock = || Clock::new(Duration::ZERO, Duration::ZERO);
        let mut workers = self.workers(one, clock).await?;
        Ok(workers.remove(0))
    }

    /// Returns the workers of a load, which share a clock. Connects more clients if necessary.
    pub(crate) async fn workers(
        &mut self,
        load: Load,
        clock: impl FnOnce() -> Clock,
    ) -> Result<Vec<Worker>, BenchError> {
        let missing = self.clients.len()..load.clients;
        for number in missing {
            let client = Client::connect(self.config(number)?).await?;
            self.clients.push(client);
        }
        let clock = Arc::new(clock());
        let worker = |worker| {
            let client = worker % load.clients;
            Ok(Worker {
                client,
                config: self.clients[client].config().clone(),
                space: self.space(client)?,
                common: self.common.clone(),
                clock: clock.clone(),
                latencies: Histogram::default(),
            })
        };
        (0..load.workers()).map(worker).collect()
    }

    pub(crate) fn temporary(&mut self) -> Option<&mut TemporaryCluster> {
        self.temporary.as_mut()
    }

    pub(crate) fn recorder(&self) -> Option<&HistoryRecorder> {
        self.common.recorder.as_ref()
    }

    pub(crate) fn traffic(&self) -> Traffic {
        self.clients.iter().map(Client::traffic).sum()
    }

    pub(crate) async fn inspect(&self) -> Result<Vec<StatusReport>, BenchError> {
        let replicas = self.clients[0].inspect(INSPECT_TIMEOUT).await?;
        Ok(replicas.into_iter().filter_map(|one| one.report).collect())
    }

    /// Returns the settings of the first client, which include the cluster file.
    pub(crate) fn cluster_config(&self) -> Result<Config, BenchError> {
        self.config(0)
    }

    fn config(&self, client: usize) -> Result<Config, BenchError> {
        let config = match (&self.running, &self.temporary) {
            (Some(running), _) => running.clone(),
            (None, Some(temporary)) => temporary.config(client)?,
            (None, None) => unreachable!("the cluster is either temporary or running"),
        };
        Ok((self.context.apply_timeout)(config))
    }

    fn space(&self, client: usize) -> Result<Space, BenchError> {
        let space = self.clients[client].space(self.context.space.as_str());
        space.map_err(BenchError::usage)
    }

    /// Runs `work` with at least `count` workers, and passes each its number.
    async fn each<F, W>(&mut self, count: usize, work: F) -> Result<(), BenchError>
    where
        F: Fn(Worker, usize) -> W,
        W: Future<Output = Result<(), bts_client::Error>> + Send + 'static,
    {
        let clients = CLIENTS.min(self.options.clients_max());
        let load = Load {
            clients,
            in_flight: count.div_ceil(clients),
        };
        let workers = self
            .workers(load, || Clock::new(Duration::ZERO, Duration::ZERO))
            .await?;
        let mut working = JoinSet::new();
        for (number, worker) in workers.into_iter().enumerate() {
            working.spawn(work(worker, number));
        }
        while let Some(done) = working.join_next().await {
            done.map_err(BenchError::failed)??;
        }
        Ok(())
    }
}
