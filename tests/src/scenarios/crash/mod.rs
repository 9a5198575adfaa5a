//! Kills replicas again and again while clients work, and checks that each acknowledged tuple is
//! present exactly once afterwards.
//!
//! A run consists of *rounds*. In each round, clients write, read, take and swap in a new space.
//! Meanwhile replicas are killed in several *cycles*, usually all at once, and started again. An
//! operation that is in progress when its replicas die ends when they are back. Clients also come
//! and go, so that some connect to replicas that are starting. In one cycle of each round, an
//! operator begins a change just before the kill.
//!
//! At the end of a round, the remaining tuples are compared with the acknowledged operations
//! ([`Accounts`]), and the history is checked. The remaining tuples are checked again when the run
//! ends.

mod accounts;
mod clients;
mod kill_schedule;
pub(super) mod power_cuts;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bts_client::Config;
use bts_client::admin::Operator;
use bts_core::ids::SpaceName;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::{Result, Scenario};
use crate::kit::rng::Rng;
use crate::process::{CheckedBy, Cluster, Deployment, number_of, positive};
use accounts::Accounts;
use clients::{CLIENTS, RoundState, counter_in, list};
use kill_schedule::{KillSchedule, Trigger};

/// Number of replicas. None of them is malicious.
const REPLICAS: u16 = 4;
/// Time limit for an operation to end, on a busy machine.
const PROGRESS: Duration = Duration::from_secs(120);
/// Replicas are killed at most this many milliseconds after an operator has begun a change. It is
/// about as long as the change.
const CHANGE_MAX_MS: u64 = 300;

/// Replicas are killed again and again while clients work, and no tuple may be lost or duplicated.
#[derive(Debug, clap::Args)]
pub struct Crash {
    /// How many times replicas are killed.
    #[arg(long, default_value_t = 100)]
    cycles: u64,
    /// Number of cycles after which all tuples are counted and the history is checked.
    #[arg(long, default_value_t = 8, value_parser = positive::<u64>())]
    round: u64,
    /// Seed of the first round; it determines the kills and the operations, but not their timing
    /// (default: random).
    #[arg(long, default_value_t = rand::random_range(0..1 << 40), hide_default_value = true)]
    seed: u64,
    /// The tuples that earlier rounds left.
    #[arg(skip)]
    leftovers: BTreeMap<SpaceName, Vec<u64>>,
}

impl Scenario for Crash {
    type Round = RoundState;

    async fn deployment(&mut self) -> Deployment {
        println!("from seed {}", self.seed);
        Deployment::new(REPLICAS.into(), 1, CLIENTS + 1).durable()
    }

    fn rounds(&self) -> u64 {
        self.cycles.div_ceil(self.round)
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<RoundState> {
        let space = SpaceName::new(&format!("seed-{}", self.seed))?;
        Ok(RoundState::begin(cluster.deployment(), space).await?)
    }

    async fn workload(&self, round: &RoundState) -> Result {
        Ok(round.work(Rng::new(self.seed)).await?)
    }

    async fn faults(&self, round: &RoundState, cluster: &mut Cluster) -> Result {
        let (mut draws, before) = (Rng::new(!self.seed), self.leftovers.len() as u64);
        let cycles = self.round.min(self.cycles - before * self.round);
        let (changing, mut change) = (draws.below(cycles), JoinSet::new());
        for number in 0..cycles {
            let mut kills = KillSchedule::draw(&mut draws, REPLICAS);
            if number == changing {
                let config = cluster.deployment().config(0);
                change.spawn(timeout(PROGRESS, change_to(config, before + 1)));
                kills.when = Trigger::Time(Duration::from_millis(draws.below(CHANGE_MAX_MS)));
            }
            let done = cycle(cluster, &kills, round).await;
            done.map_err(|why| format!("cycle {number}, {kills:?}: {why}"))?;
        }
        for changed in change.join_all().await {
            changed.map_err(|_| "the change does not end")?;
        }
        round.is_over.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn check(&mut self, round: RoundState, cluster: &mut Cluster) -> Result<String> {
        let listed = list(cluster.deployment(), &round.space).await?;
        let numbers: Vec<u64> = listed.iter().map(number_of).collect();
        let (written, taken) = round.recorder.acknowledged();
        demand_right(&Accounts::of(&written, &taken, &numbers), &round.space)?;
        let (counted, value) = (round.counted.load(Ordering::Relaxed), counter_in(&listed));
        if value != Some(counted) {
            return Err(format!("{counted} steps counted, the counter is {value:?}").into());
        }
        let how = match round.recorder.try_check()? {
            CheckedBy::Exact => "exactly",
            CheckedBy::Fast => "by the fast checker alone",
        };
        self.leftovers.insert(round.space, numbers);
        self.seed += 1;
        let cycles = self.cycles.min(self.leftovers.len() as u64 * self.round);
        for (space, left) in self.leftovers.iter().filter(|_| cycles == self.cycles) {
            let listed = list(cluster.deployment(), space).await?;
            let numbers: Vec<u64> = listed.iter().map(number_of).collect();
            demand_right(&Accounts::of(left, &[], &numbers), space)?;
        }
        let ended = round.recorder.ended();
        Ok(format!(
            "{cycles} cycles, nothing lost or doubled; {ended} more operations, checked {how}"
        ))
    }
}

fn demand_right(accounts: &Accounts, space: &SpaceName) -> Result {
    if accounts.are_right() {
        Ok(())
    } else {
        Err(format!("in {space} {accounts:?}").into())
    }
}

async fn cycle(cluster: &mut Cluster, kills: &KillSchedule, round: &RoundState) -> Result {
    match kills.when {
        Trigger::Operations(count) => wait_for(count, round).await?,
        Trigger::Time(time) => sleep(time).await,
    }
    sleep(kills.delay).await;
    cluster.check_alive()?;
    cluster.kill(&kills.order);
    sleep(kills.down).await;
    for replica in &kills.order {
        cluster.restart(*replica);
        sleep(kills.stagger).await;
    }
    Ok(())
}

/// Approves a change until the configuration has this number. Replicas that restart may lose the
/// approval.
async fn change_to(config: Config, number: u64) {
    loop {
        if let Ok(mut operator) = Operator::connect(&config).await {
            let change = operator.cluster().unchanged();
            if change.number > number {
                return;
            }
            let _ = operator.approve(change).await;
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until this many further operations have ended.
async fn wait_for(count: u64, round: &RoundState) -> Result {
    let began = Instant::now();
    let wanted = round.recorder.ended() as u64 + count;
    while (round.recorder.ended() as u64) < wanted {
        if began.elapsed() > PROGRESS {
            return Err(format!("fewer than {count} operations within {PROGRESS:?}").into());
        }
        sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}
