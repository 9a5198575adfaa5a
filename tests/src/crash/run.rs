//! Runs all rounds and cycles, and collects the results.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bts_client::Config;
use bts_client::admin::Operator;
use bts_core::ids::SpaceName;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::accounts::Accounts;
use super::client_pool::{ClientPool, RoundState, counter_in, list};
use super::kill_schedule::{KillSchedule, Trigger};
use crate::kit::rng::Rng;
use crate::process::{CheckedBy, Cluster, Deployment, number_of, positive};

/// Number of replicas. None of them is malicious.
const REPLICAS: u16 = 4;
/// Time limit for an operation to end, on a busy machine.
const PROGRESS: Duration = Duration::from_secs(120);
/// Replicas are killed at most this many milliseconds after an operator has begun a change. It is about as long as the change.
const CHANGE_MAX_MS: u64 = 300;
/// A replica logs this text if its peers remember a longer log than its store contains.
const LOST_RECORDS: &str = "LOST RECORDS";

/// The size of a run.
#[derive(Clone, Debug, clap::Args)]
pub struct Plan {
    /// How many times replicas are killed.
    #[arg(long, default_value_t = 100)]
    pub cycles: u64,
    /// Number of cycles after which all tuples are counted and the history is checked.
    #[arg(long, default_value_t = 8, value_parser = positive::<u64>())]
    pub round: u64,
    /// Seed of the first round; it determines the kills and the operations, but not their timing (default: random).
    #[arg(long, default_value_t = rand::random_range(0..1 << 40), hide_default_value = true)]
    pub seed: u64,
    /// Number of clients.
    #[arg(long, default_value_t = 3, value_parser = positive::<usize>())]
    pub clients: usize,
}

#[derive(Clone, Debug, Default)]
pub struct Tally {
    pub cycles: u64,
    pub acknowledged: u64,
    /// Tuples that were acknowledged and then lost.
    pub lost: u64,
    /// Tuples that were taken but are present, are present twice, or were taken twice.
    pub doubled: u64,
    /// Number of rounds that the exact checker accepted, and of rounds that only the fast checker could check.
    pub checked: (u64, u64),
    pub killed: u64,
    /// Changes of the configuration, one in each round.
    pub changes: u64,
    /// Tuples that are present in the end.
    pub left: u64,
    /// Why the run ended early, if it did, and where the files of its replicas are.
    pub failure: Option<(String, PathBuf)>,
}

impl Tally {
    pub fn is_good(&self) -> bool {
        self.failure.is_none() && self.lost == 0 && self.doubled == 0
    }

    /// Adds the lost and duplicated tuples of a space. Fails if there are any.
    fn add_accounts(&mut self, accounts: &Accounts, space: &SpaceName) -> Result<(), String> {
        self.lost += accounts.lost.len() as u64;
        self.doubled += accounts.doubled.len() as u64;
        match accounts.are_right() {
            true => Ok(()),
            false => Err(format!("in {space} {accounts:?}")),
        }
    }
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} cycles, acknowledged {}, lost {}, doubled {}",
            self.cycles, self.acknowledged, self.lost, self.doubled
        )
    }
}

/// Runs all rounds. `program` must be able to run as a replica, like `bts-node`. `on_progress` receives the results after each round
/// that succeeded.
pub async fn run(program: &Path, plan: &Plan, mut on_progress: impl FnMut(&Tally)) -> Tally {
    let deployment = Deployment::with_operators(u32::from(REPLICAS), 1, plan.clients + 1, 1);
    let deployment = deployment.durable().keep_files();
    let directory = deployment.path().to_owned();
    let mut run = Run {
        cluster: Cluster::start(program, deployment, &[]).await,
        tally: Tally::default(),
        leftovers: BTreeMap::new(),
    };
    match run.all_rounds(plan, &mut on_progress).await {
        Ok(()) => {
            drop(run.cluster);
            // Files that cannot be removed are left to the operating system.
            let _ = fs::remove_dir_all(directory);
        }
        Err(why) => run.tally.failure = Some((why, directory)),
    }
    run.tally
}

struct Run {
    cluster: Cluster,
    tally: Tally,
    /// The tuples that earlier rounds left.
    leftovers: BTreeMap<SpaceName, Vec<u64>>,
}

impl Run {
    async fn all_rounds(
        &mut self,
        plan: &Plan,
        on_progress: &mut impl FnMut(&Tally),
    ) -> Result<(), String> {
        let mut seed = plan.seed;
        while self.tally.cycles < plan.cycles {
            let cycles = plan.round.min(plan.cycles - self.tally.cycles);
            let round = self.round(seed, cycles, plan.clients).await;
            round.map_err(|why| format!("seed {seed}: {why}"))?;
            seed += 1;
            on_progress(&self.tally);
        }
        self.recheck_earlier_rounds().await
    }

    async fn round(&mut self, seed: u64, cycles: u64, clients: usize) -> Result<(), String> {
        let mut rng = Rng::new(seed);
        let space = SpaceName::new(&format!("round-{}", self.leftovers.len()));
        let round = Arc::new(RoundState::new(space.map_err(|error| error.to_string())?));
        let mut draws = rng.fork();
        let deployment = self.cluster.deployment();
        let mut pool = ClientPool::start(deployment, &round, clients, &mut rng).await?;
        let worked = self.work(cycles, &mut draws, &round, &mut pool).await;
        // Clients that could not finish must not change tuples during the count.
        drop(pool);
        self.tally.acknowledged += round.recorder.ended() as u64;
        if let Err(why) = worked {
            let counted = self.count_after_failure(&round, clients).await;
            return Err(counted
                .err()
                .map_or(why.clone(), |more| format!("{why}\n{more}")));
        }
        self.count(&round).await?;
        match round.recorder.try_check()? {
            CheckedBy::Exact => self.tally.checked.0 += 1,
            CheckedBy::Fast => self.tally.checked.1 += 1,
        }
        self.check_logs()
    }

    async fn work(
        &mut self,
        cycles: u64,
        draws: &mut Rng,
        round: &RoundState,
        pool: &mut ClientPool,
    ) -> Result<(), String> {
        let (changing, mut change) = (draws.below(cycles), JoinSet::new());
        for cycle in 0..cycles {
            let mut kills = KillSchedule::draw(draws, REPLICAS);
            if cycle == changing {
                let config = self.cluster.deployment().config(0);
                change.spawn(timeout(PROGRESS, change_to(config, self.tally.changes + 1)));
                kills.when = Trigger::Time(Duration::from_millis(draws.below(CHANGE_MAX_MS)));
            }
            let done = self.cycle(&kills, round, pool).await;
            done.map_err(|why| format!("cycle {cycle}, {kills:?}: {why}"))?;
        }
        for changed in change.join_all().await {
            changed.map_err(|_| "the change does not end")?;
            self.tally.changes += 1;
        }
        pool.finish().await
    }

    async fn cycle(
        &mut self,
        kills: &KillSchedule,
        round: &RoundState,
        pool: &mut ClientPool,
    ) -> Result<(), String> {
        match kills.when {
            Trigger::Operations(count) => wait_for(count, round, pool).await?,
            Trigger::Time(time) => sleep(time).await,
        }
        sleep(kills.delay).await;
        self.check_alive()?;
        self.cluster.kill(&kills.order);
        self.tally.killed += kills.order.len() as u64;
        self.tally.cycles += 1;
        sleep(kills.down).await;
        for replica in &kills.order {
            self.cluster.restart(*replica);
            sleep(kills.stagger).await;
        }
        Ok(())
    }

    /// Compares the tuples that are present with the acknowledged operations.
    async fn count(&mut self, round: &RoundState) -> Result<(), String> {
        let listed = list(self.cluster.deployment(), &round.space).await?;
        let numbers: Vec<u64> = listed.iter().map(number_of).collect();
        let (written, taken) = round.recorder.acknowledged();
        let accounts = Accounts::of(&written, &taken, &numbers);
        self.tally.add_accounts(&accounts, &round.space)?;
        let (counted, value) = (round.counted.load(Ordering::Relaxed), counter_in(&listed));
        if value != Some(counted) {
            return Err(format!("{counted} steps counted, the counter is {value:?}"));
        }
        self.tally.left += numbers.len() as u64;
        self.leftovers.insert(round.space.clone(), numbers);
        Ok(())
    }

    /// Compares the tuples with the acknowledged operations of a round in which some clients could not finish.
    async fn count_after_failure(&mut self, round: &RoundState, open: usize) -> Result<(), String> {
        let numbers = list_numbers(&self.cluster, &round.space).await?;
        let (written, taken) = round.recorder.acknowledged();
        let accounts = Accounts::with_open(&written, &taken, &numbers, open);
        self.tally.add_accounts(&accounts, &round.space)
    }

    /// Checks that the tuples which earlier rounds left are still present.
    async fn recheck_earlier_rounds(&mut self) -> Result<(), String> {
        for (space, left) in &self.leftovers {
            let listed = list_numbers(&self.cluster, space).await?;
            let accounts = Accounts::of(left, &[], &listed);
            self.tally.add_accounts(&accounts, space)?;
        }
        Ok(())
    }

    fn check_alive(&mut self) -> Result<(), String> {
        for replica in 0..REPLICAS {
            let node = self.cluster.node(replica);
            if !node.is_alive() {
                let words = node.end_of_log();
                return Err(format!("replica {replica} exited by itself:\n{words}"));
            }
        }
        Ok(())
    }

    /// Fails if a replica has lost a part of its log that its peers know of.
    fn check_logs(&mut self) -> Result<(), String> {
        for replica in 0..REPLICAS {
            let node = self.cluster.node(replica);
            let log = node.log();
            let mut lines = log.lines();
            if let Some(line) = lines.find(|line| line.contains(LOST_RECORDS)) {
                return Err(format!("replica {replica}: {line}"));
            }
            node.clear_log();
        }
        Ok(())
    }
}

/// Approves a change until the configuration has this number. Replicas that restart may lose the approval.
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

/// Returns the numbers of the tuples in a space.
async fn list_numbers(cluster: &Cluster, space: &SpaceName) -> Result<Vec<u64>, String> {
    let listed = list(cluster.deployment(), space).await?;
    Ok(listed.iter().map(number_of).collect())
}

/// Waits until this many further operations have ended.
async fn wait_for(count: u64, round: &RoundState, pool: &mut ClientPool) -> Result<(), String> {
    let began = Instant::now();
    let wanted = round.recorder.ended() as u64 + count;
    while (round.recorder.ended() as u64) < wanted {
        pool.check()?;
        if began.elapsed() > PROGRESS {
            return Err(format!("fewer than {count} operations within {PROGRESS:?}"));
        }
        sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}
