//! The correct client: it writes, reads and takes tuples, hands others to a waiting worker, and checks
//! every answer.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bts_client::{Client, Config, Error, Query, Space, Template, Tuple, template, to_tuple};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::Conditions;
use crate::process::{Deployment, Failure};

/// The space of the correct clients.
pub(super) const SPACE: &str = "jobs";
pub(super) const PAYLOAD_BYTES: usize = 64;
/// The first field of tuples that nobody takes.
pub(super) const STOCK: &str = "stock";
/// Numbers of the two clients in the deployment.
const CLIENT: usize = 1;
const WORKER: usize = 2;
/// Number of concurrent tasks that write, read and take.
const TASKS: u64 = 4;
/// Number of concurrent writes of tuples that nobody takes.
const AT_ONCE: usize = 128;
/// Time after which an operation counts as failed.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after an operation that failed.
const PAUSE: Duration = Duration::from_millis(10);

type Job = (&'static str, u64, u64, Vec<u8>);

/// Returns a tuple of a correct client with a payload of `bytes`.
pub(super) fn job(number: u64, bytes: usize) -> Job {
    ("job", number, number % 7, vec![7; bytes])
}

/// Returns a tuple for the attacker that matches the template of the correct client.
pub(super) fn foreign_job(number: u64) -> Tuple {
    to_tuple(&job(FOREIGN + number, PAYLOAD_BYTES)).expect("a legal tuple")
}

pub(super) fn jobs() -> Template {
    template!["job", ?u64, ?u64, ?Vec<u8>].template()
}

/// Returns the template for which the worker waits.
pub(super) fn handed() -> Template {
    template!["handed", ?u64].template()
}

/// Jobs from this number on are not from the correct client.
pub(super) const FOREIGN: u64 = 1 << 60;

/// The results of the correct client.
#[derive(Clone, Debug, Default)]
pub(super) struct ClientResults {
    /// How long each operation took.
    pub(super) took: Vec<Duration>,
    /// Operations that ended with an error or not in time.
    pub(super) failed: u64,
    /// Answers that cannot be right.
    pub(super) wrong: u64,
    /// The first error or wrong answer.
    pub(super) first_fault: Option<String>,
    /// Numbers of the tuples that were taken.
    pub(super) taken: BTreeSet<u64>,
}

impl ClientResults {
    fn on_failure(&mut self, why: String) {
        self.failed += 1;
        self.first_fault.get_or_insert(why);
    }

    fn on_wrong(&mut self, what: &str) {
        self.wrong += 1;
        self.first_fault.get_or_insert_with(|| what.to_owned());
    }

    fn on_taken(&mut self, number: u64) {
        if number < FOREIGN && !self.taken.insert(number) {
            self.on_wrong("a tuple was taken twice");
        }
    }
}

/// The correct client, with its results so far.
#[derive(Clone, Debug)]
pub(super) struct CorrectClient {
    space: Space,
    /// The same space, as the worker sees it.
    waiting: Space,
    /// The configuration for new connections.
    config: Config,
    conditions: Conditions,
    results: Arc<Mutex<ClientResults>>,
}

impl CorrectClient {
    /// Connects both clients.
    pub(super) async fn connect(
        deployment: &Deployment,
        conditions: Conditions,
    ) -> Result<Self, Failure> {
        let (client, worker) = (
            deployment.connect(CLIENT).await?,
            deployment.connect(WORKER).await?,
        );
        Ok(Self {
            space: client.space(SPACE)?,
            waiting: worker.space(SPACE)?.without_timeout(),
            config: deployment.config(CLIENT),
            conditions,
            results: Arc::default(),
        })
    }

    /// Writes tuples that nobody takes.
    pub(super) async fn write_stock(&self, count: u64) -> Result<(), String> {
        let mut writes = JoinSet::new();
        for number in 0..count {
            if writes.len() == AT_ONCE
                && let Some(written) = writes.join_next().await
            {
                written.expect("no task panics")?;
            }
            let space = self.space.clone();
            writes.spawn(async move {
                let tuple = (STOCK, number, number % 7, vec![7_u8; PAYLOAD_BYTES]);
                let written = space.out(tuple).await;
                written.map(drop).map_err(|error| error.to_string())
            });
        }
        writes.join_all().await.into_iter().collect()
    }

    /// Works for this time. Returns the results, and how long the work really took.
    pub(super) async fn work(self, duration: Duration) -> (ClientResults, Duration) {
        let connects = self.conditions.connects;
        let began = Instant::now();
        let end = began + duration;
        let mut tasks = JoinSet::new();
        for task in 0..TASKS {
            match connects {
                true => tasks.spawn(self.clone().connect_anew(end)),
                false => tasks.spawn(self.clone().write_read_and_take(task, end)),
            };
        }
        if !connects {
            tasks.spawn(self.clone().hand_over(end));
        }
        tasks.join_all().await;
        let results = std::mem::take(&mut *self.results());
        (results, began.elapsed())
    }

    async fn write_read_and_take(self, task: u64, end: Instant) {
        for number in task << 32.. {
            if Instant::now() >= end {
                return;
            }
            let written = self.space.out(job(number, PAYLOAD_BYTES));
            if self.timed(written).await.is_none() {
                continue;
            }
            // Each task has written one tuple more than it has taken, so a match is always present.
            let any = || template!["job", ?u64, ?u64, ?Vec<u8>];
            if let Some(None) = self.timed(self.space.rdp(any())).await {
                self.on_missing("rdp");
            }
            match self.timed(self.space.inp(any())).await {
                Some(Some((_, taken, ..))) => self.results().on_taken(taken),
                Some(None) => self.on_missing("inp"),
                None => {}
            }
            if let Some(Some(_)) = self.timed(self.space.rdp(template!["absent", ?u64])).await {
                self.results()
                    .on_wrong("rdp found a tuple that nobody wrote");
            }
        }
    }

    /// Hands one tuple after the other to a worker that waits for them.
    async fn hand_over(self, end: Instant) {
        let (sender, mut received) = mpsc::unbounded_channel();
        let waiting = self.waiting.clone();
        let worker = tokio::spawn(async move {
            loop {
                match waiting.take(template!["handed", ?u64]).await {
                    Ok((_, number)) if sender.send(number).is_ok() => {}
                    Ok(_) => return,
                    Err(_) => sleep(PAUSE).await,
                }
            }
        });
        let mut number = TASKS << 32;
        while Instant::now() < end {
            number += 1;
            let handed = async {
                self.space.out(("handed", number)).await?;
                // Earlier tuples may arrive late.
                while let Some(taken) = received.recv().await {
                    self.results().on_taken(taken);
                    if taken == number {
                        break;
                    }
                }
                Ok::<_, Error>(())
            };
            self.timed(handed).await;
        }
        worker.abort();
    }

    /// Notes that an operation found nothing although a tuple was present. This is no error if the attacker competes for the
    /// tuples, or after a failed operation, whose effect is unknown.
    fn on_missing(&self, operation: &str) {
        let mut results = self.results();
        if results.failed == 0 && !self.conditions.competes {
            results.on_wrong(&format!(
                "{operation} found nothing although a tuple was there"
            ));
        }
    }

    /// Connects a new client for each operation.
    async fn connect_anew(self, end: Instant) {
        while Instant::now() < end {
            let config = self.config.clone().with_connect_timeout(OPERATION_TIMEOUT);
            let visit = async {
                let client = Client::connect(config).await?;
                client.space(SPACE)?.rdp(template!["absent", ?u64]).await?;
                Ok::<_, Failure>(client)
            };
            if let Some(client) = self.timed(visit).await {
                client.close().await;
            }
        }
    }

    /// Runs an operation, and notes how long it took. Returns `None` if it failed.
    async fn timed<T, E: ToString>(
        &self,
        operation: impl Future<Output = Result<T, E>>,
    ) -> Option<T> {
        let began = Instant::now();
        let result = match timeout(OPERATION_TIMEOUT, operation).await {
            Ok(result) => result.map_err(|error| error.to_string()),
            Err(_) => Err(format!("no answer within {OPERATION_TIMEOUT:?}")),
        };
        self.results().took.push(began.elapsed());
        match result {
            Ok(found) => Some(found),
            Err(why) => {
                self.results().on_failure(why);
                sleep(PAUSE).await;
                None
            }
        }
    }

    fn results(&self) -> MutexGuard<'_, ClientResults> {
        self.results.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
