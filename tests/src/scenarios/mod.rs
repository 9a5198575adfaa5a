//! Long runs with real processes: `cargo run --release -p bts-tests -- run SCENARIO`. A *scenario*
//! consists of a workload, a schedule of faults and a checker. This file runs it.

pub mod attack;
mod away;
mod bench;
mod crash;
mod farm;
pub mod live;
mod load;
mod mixed;
mod soak;
mod tree;
mod unread;

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use crate::faulty::Behavior;
use crate::process::{Cluster, Deployment, Failure};

/// A replica logs this text if its peers remember a longer log than its store contains.
const LOST_RECORDS: &str = "LOST RECORDS";

type Result<T = ()> = std::result::Result<T, Failure>;

/// Runs a workload on real processes, causes faults meanwhile, and checks the outcome.
#[derive(Debug, clap::Subcommand)]
pub enum LongRun {
    Attack(attack::Attacked),
    Away(away::Away),
    Bench(bench::Bench),
    Crash(crash::Crash),
    Farm(farm::Farm),
    Live(live::Live),
    Mixed(mixed::Mixed),
    PowerCuts(crash::power_cuts::PowerCuts),
    Soak(soak::Soak),
    Tree(tree::Tree),
    Unread(unread::Unread),
}

impl LongRun {
    /// Runs the scenario, and prints its results. `program` must be `bts-tests`.
    pub async fn run(self, program: &Path) -> ExitCode {
        match self {
            Self::Attack(options) => run(options, program).await,
            Self::Away(options) => run(options, program).await,
            Self::Bench(options) => run(options, program).await,
            Self::Crash(options) => run(options, program).await,
            Self::Farm(options) => run(options, program).await,
            Self::Live(options) => run(options, program).await,
            Self::Mixed(options) => run(options, program).await,
            Self::PowerCuts(options) => run(options, program).await,
            Self::Soak(options) => run(options, program).await,
            Self::Tree(options) => run(options, program).await,
            Self::Unread(options) => run(options, program).await,
        }
    }
}

/// In each round, the workload and the faults run at the same time. The checker runs when both have
/// ended.
trait Scenario {
    /// The clients and the observations of one round.
    type Round;

    async fn deployment(&mut self) -> Deployment;

    /// Returns the replicas that misbehave from the start.
    fn faulty(&self) -> Vec<(u16, Behavior)> {
        Vec::new()
    }

    fn rounds(&self) -> u64 {
        1
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<Self::Round>;

    async fn workload(&self, round: &Self::Round) -> Result;

    async fn faults(&self, _round: &Self::Round, _cluster: &mut Cluster) -> Result {
        Ok(())
    }

    /// Fails if the cluster has done anything wrong. Otherwise returns the figures.
    async fn check(&mut self, round: Self::Round, cluster: &mut Cluster) -> Result<String>;
}

async fn run(mut scenario: impl Scenario, program: &Path) -> ExitCode {
    let mut cluster =
        Cluster::start(program, scenario.deployment().await, &scenario.faulty()).await;
    let began = Instant::now();
    for _ in 0..scenario.rounds() {
        match round(&mut scenario, &mut cluster).await {
            Ok(figures) => println!("{:.1} s: {figures}", began.elapsed().as_secs_f64()),
            Err(why) => {
                let files = cluster.keep_files().display();
                println!("FAILED: {why}\nthe replicas' files are in {files}");
                return ExitCode::FAILURE;
            }
        }
    }
    ExitCode::SUCCESS
}

async fn round(scenario: &mut impl Scenario, cluster: &mut Cluster) -> Result<String> {
    let round = scenario.prepare(cluster).await?;
    tokio::try_join!(scenario.workload(&round), scenario.faults(&round, cluster))?;
    let figures = scenario.check(round, cluster).await?;
    for replica in cluster.correct() {
        let node = cluster.node(replica.0);
        if let Some(line) = node.log().lines().find(|line| line.contains(LOST_RECORDS)) {
            return Err(format!("{replica}: {line}").into());
        }
        node.clear_log()?;
    }
    Ok(figures)
}
