//! The workloads of `bts bench`, with a slow network or a faulty replica.

use std::cell::Cell;
use std::time::Duration;

use bts_certs::deployment::settings_path;
use tokio::time::sleep;

use super::{Result, Scenario};
use crate::faulty::Behavior;
use crate::process::{Cluster, Deployment, NetworkConditions, Proxies};

/// How long a slow replica is suspended, and how long it then runs.
const SUSPENDED_FOR: Duration = Duration::from_millis(45);
const RUNNING_FOR: Duration = Duration::from_millis(5);
const FAULTY: u16 = 0;

/// The workloads of `bts bench` run with a slow network or a faulty replica.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub struct Bench {
    #[command(flatten)]
    options: bts_bench::Bench,
    /// Delay of each message, as between distant sites. The CPU time of the clients includes that
    /// of the delaying proxies.
    #[arg(long, value_name = "MILLISECONDS")]
    delay: Option<u64>,
    /// Kill one replica.
    #[arg(long, group = "fault")]
    dead: bool,
    /// Suspend one replica for 45 of every 50 ms.
    #[arg(long, group = "fault")]
    slow: bool,
    /// Let one replica misbehave in this way.
    #[arg(long, group = "fault")]
    faulty: Option<Behavior>,
    #[arg(skip)]
    proxies: Option<Proxies>,
}

impl Scenario for Bench {
    /// The settings of the clients, and whether they have finished.
    type Round = (std::path::PathBuf, Cell<bool>);

    async fn deployment(&mut self) -> Deployment {
        let deployment = Deployment::new(
            self.options.replicas,
            (self.options.replicas as usize - 1) / 3,
            1,
        )
        .durable();
        if let Some(latency_ms) = self.delay {
            let proxies = self.proxies.insert(Proxies::start(&deployment).await);
            proxies.set(
                0..self.options.replicas as usize,
                NetworkConditions {
                    latency_ms,
                    ..NetworkConditions::default()
                },
            );
            let file = settings_path(deployment.path(), "cluster");
            std::fs::write(file, proxies.cluster.to_toml()).expect("a writable directory");
        }
        self.options.cluster = true;
        deployment
    }

    fn faulty(&self) -> Vec<(u16, Behavior)> {
        self.faulty
            .iter()
            .map(|behavior| (FAULTY, *behavior))
            .collect()
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<Self::Round> {
        let settings = settings_path(cluster.deployment().path(), "c0");
        Ok((settings, Cell::new(false)))
    }

    async fn workload(&self, (settings, is_over): &Self::Round) -> Result {
        let context = bts_bench::Context {
            config: settings.clone(),
            replica: || unreachable!("the cluster is running"),
            space: crate::process::space_name(),
            apply_timeout: Box::new(|config| config),
            has_timeout: false,
            json: false,
        };
        let print = |line: &str| {
            println!("{line}");
            Ok(())
        };
        bts_bench::run(&self.options, context, print, std::future::pending).await?;
        is_over.set(true);
        Ok(())
    }

    async fn faults(&self, (_, is_over): &Self::Round, cluster: &mut Cluster) -> Result {
        if self.dead {
            cluster.kill(&[FAULTY]);
        }
        while self.slow && !is_over.get() {
            cluster.node(FAULTY).pause();
            sleep(SUSPENDED_FOR).await;
            cluster.node(FAULTY).resume();
            sleep(RUNNING_FOR).await;
        }
        Ok(())
    }

    /// The workloads have checked their answers.
    async fn check(&mut self, _: Self::Round, _: &mut Cluster) -> Result<String> {
        Ok("no answer was wrong".into())
    }
}
