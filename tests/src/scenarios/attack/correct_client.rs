//! The correct client: it writes, reads and takes tuples, hands others to a waiting worker, and
//! checks every answer.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use bts_client::{Client, Config, Query, Space, Template, Tuple, template, to_tuple};
use futures_util::future::try_join_all;
use tokio::time::timeout;

use crate::process::{Cluster, Failure, TIMEOUT};
use crate::scenarios::Result;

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

/// The circumstances of a run. They are the same with and without the attack.
#[derive(Clone, Copy, Debug)]
pub(super) struct Conditions {
    /// Number of tuples that correct clients have written before.
    pub(super) stock: u64,
    /// Size of each replica's disk, if it is small.
    pub(super) disk_mib: Option<u32>,
    /// Whether the correct client connects again for each operation.
    pub(super) connects: bool,
    /// Whether the attacker may win tuples of the correct client, which then misses them.
    pub(super) competes: bool,
}

/// The correct client. Its work ends with the first error or wrong answer.
#[derive(Debug)]
pub(in crate::scenarios) struct CorrectClient {
    space: Space,
    /// The same space, as the worker sees it.
    waiting: Space,
    /// The configuration for new connections.
    config: Config,
    conditions: Conditions,
    /// How long each operation took.
    pub(super) took: RefCell<Vec<Duration>>,
    /// Numbers of the tuples that were taken.
    taken: RefCell<BTreeSet<u64>>,
}

impl CorrectClient {
    /// Connects both clients.
    pub(super) async fn connect(cluster: &Cluster, conditions: Conditions) -> Result<Self> {
        Ok(Self {
            space: cluster.client(CLIENT).await.space(SPACE)?,
            waiting: cluster.client(WORKER).await.space(SPACE)?,
            config: cluster.deployment().config(CLIENT),
            conditions,
            took: RefCell::default(),
            taken: RefCell::default(),
        })
    }

    /// Writes tuples that nobody takes.
    pub(super) async fn write_stock(&self) -> Result {
        let tuple = |number: u64| (STOCK, number, number % 7, vec![7_u8; PAYLOAD_BYTES]);
        let stock = (0..self.conditions.stock).map(tuple);
        self.space.without_timeout().out_all(stock).await?;
        Ok(())
    }

    /// Works for this time.
    pub(super) async fn work(&self, duration: Duration) -> Result {
        let end = Instant::now() + duration;
        if self.conditions.connects {
            try_join_all((0..TASKS).map(|_| self.connect_anew(end))).await?;
        } else {
            let tasks = (0..TASKS).map(|task| self.write_read_and_take(task, end));
            tokio::try_join!(try_join_all(tasks), self.hand_over(end))?;
        }
        Ok(())
    }

    async fn write_read_and_take(&self, task: u64, end: Instant) -> Result {
        for number in (task << 32..).take_while(|_| Instant::now() < end) {
            self.timed(self.space.out(job(number, PAYLOAD_BYTES)))
                .await?;
            // Each task has written one tuple more than it has taken, so a match is always present.
            let any = || template!["job", ?u64, ?u64, ?Vec<u8>];
            if self.timed(self.space.rdp(any())).await?.is_none() {
                self.on_missing("rdp")?;
            }
            match self.timed(self.space.inp(any())).await? {
                Some((_, taken, ..)) => self.on_taken(taken)?,
                None => self.on_missing("inp")?,
            }
            let absent = self.space.rdp(template!["absent", ?u64]);
            if self.timed(absent).await?.is_some() {
                return Err("rdp found a tuple that nobody wrote".into());
            }
        }
        Ok(())
    }

    /// Hands one tuple after the other to a worker that waits for them.
    async fn hand_over(&self, end: Instant) -> Result {
        for number in (TASKS << 32..).take_while(|_| Instant::now() < end) {
            let write = async { Ok::<_, Failure>(self.space.out(("handed", number)).await?) };
            let take = async {
                // The worker may also get tuples of the attacker.
                loop {
                    let (_, taken) = self.waiting.take(template!["handed", ?u64]).await?;
                    self.on_taken(taken)?;
                    if taken == number {
                        return Ok(());
                    }
                }
            };
            self.timed(async { tokio::try_join!(biased; take, write) })
                .await?;
        }
        Ok(())
    }

    /// Connects a new client for each operation.
    async fn connect_anew(&self, end: Instant) -> Result {
        while Instant::now() < end {
            let visit = async {
                let client = Client::connect(self.config.clone()).await?;
                client.space(SPACE)?.rdp(template!["absent", ?u64]).await?;
                Ok::<_, Failure>(client)
            };
            self.timed(visit).await?.close().await;
        }
        Ok(())
    }

    fn on_taken(&self, number: u64) -> Result {
        if number >= FOREIGN || self.taken.borrow_mut().insert(number) {
            Ok(())
        } else {
            Err(format!("tuple {number} was taken twice").into())
        }
    }

    /// Handles an operation that found nothing although a tuple was written. This is no error if
    /// the attacker competes for the tuples.
    fn on_missing(&self, operation: &str) -> Result {
        if self.conditions.competes {
            Ok(())
        } else {
            Err(format!("{operation} found nothing although a tuple was there").into())
        }
    }

    /// Runs an operation, and notes how long it took.
    async fn timed<T, E: Into<Failure>>(
        &self,
        operation: impl Future<Output = std::result::Result<T, E>>,
    ) -> Result<T> {
        let began = Instant::now();
        let result = timeout(TIMEOUT, operation).await?;
        self.took.borrow_mut().push(began.elapsed());
        result.map_err(Into::into)
    }
}
