//! Stops a replica while clients continue with the others, and starts it again. Measures how long
//! it needs to catch up, and how much this slows down the clients.

use std::time::{Duration, Instant};

use bts_client::Client;
use bts_core::counters;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::load::{Pairs, in_parallel, settle, take, write};
use super::{Result, Scenario};
use crate::process::{Cluster, Deployment};

/// The replica that is stopped.
const AWAY: u16 = 3;
/// While the replica is stopped, the client takes all new tuples except one in this many.
const LEFT_ONE_OF: u64 = 10;
/// Number of operations in progress at once.
const AT_ONCE: usize = 64;
/// How long the latency is measured before the replica starts again.
const BEFORE: Duration = Duration::from_secs(2);
/// Time limit for catching up.
const TIMEOUT: Duration = Duration::from_secs(600);

/// A replica is stopped while clients work, and must catch up.
#[derive(Debug, clap::Args)]
pub struct Away {
    /// Number of operations while the replica is stopped.
    #[arg(long, default_value_t = 100_000)]
    operations: u64,
}

pub(super) struct Round {
    client: Client,
    /// Number of tuples that the replica holds, and that are taken while it is stopped.
    old: u64,
    /// Number of tuples that are written meanwhile.
    new: u64,
    has_stopped: Notify,
    may_return: Notify,
    probe: Pairs,
}

impl Scenario for Away {
    type Round = Round;

    async fn deployment(&mut self) -> Deployment {
        Deployment::new(4, 1, 2).durable()
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<Round> {
        let (client, old) = (cluster.client(0).await, self.operations / 5);
        let space = client.space("away")?;
        in_parallel(old, AT_ONCE, async |number| {
            write(&space, "old", number).await
        })
        .await?;
        settle(&client, |report| report.entries == old).await?;
        Ok(Round {
            client,
            old,
            new: (self.operations - old) * LEFT_ONE_OF / (2 * LEFT_ONE_OF - 1),
            has_stopped: Notify::new(),
            may_return: Notify::new(),
            probe: Pairs::default(),
        })
    }

    async fn workload(&self, round: &Round) -> Result {
        let space = round.client.space("away")?;
        let churn = async |number| {
            if number < round.old {
                take(&space, "old", number).await?;
            }
            write(&space, "new", number).await?;
            match number % LEFT_ONE_OF {
                0 => Ok(()),
                _ => take(&space, "new", number).await,
            }
        };
        round.has_stopped.notified().await;
        in_parallel(round.new, AT_ONCE, churn).await?;
        round.may_return.notify_one();
        round.probe.work(&round.client.space("probe")?).await
    }

    async fn faults(&self, round: &Round, cluster: &mut Cluster) -> Result {
        cluster.stop(AWAY).await;
        round.has_stopped.notify_one();
        round.may_return.notified().await;
        sleep(BEFORE).await;
        println!("before its start: {}", round.probe.sample());
        let (began, mut seen) = (Instant::now(), 0);
        cluster.restart(AWAY);
        let operator = cluster.client(1).await;
        let caught_up = settle(&operator, |report| {
            seen += u64::from(!report.is_caught_up(4));
            report.is_caught_up(4)
        });
        timeout(TIMEOUT, caught_up).await??;
        let took = began.elapsed();
        println!("meanwhile: {}", round.probe.sample());
        println!("caught up after {took:.2?}; {seen} reports showed it catching up");
        round.probe.is_stopped.set(true);
        Ok(())
    }

    /// All replicas must hold the tuples that are left. The replica may have fetched 10 % plus 100
    /// more than it lacked.
    async fn check(&mut self, round: Round, cluster: &mut Cluster) -> Result<String> {
        let lacked = round.new.div_ceil(LEFT_ONE_OF);
        let reports = settle(&cluster.client(1).await, |report| report.entries == lacked).await?;
        let mut counters = reports[usize::from(AWAY)].counters.iter();
        let fetched = counters.find(|counter| counter.0 == counters::FETCHED_BY_ANTI_ENTROPY);
        let fetched = fetched.map_or(0, |counter| counter.1);
        let figures = format!("the replica lacked {lacked} entries, and fetched {fetched}");
        if (1..=lacked + lacked / 10 + 100).contains(&fetched) {
            Ok(figures)
        } else {
            Err(figures.into())
        }
    }
}
