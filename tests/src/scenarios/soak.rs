//! Writes and takes tuples for a long time, and samples the latency, the memory and the disk usage,
//! which should not grow.

use std::time::Duration;

use bts_client::Client;
use bts_core::ids::ReplicaId;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::load::{Pairs, settle};
use super::{Result, Scenario};
use crate::process::usage::{disk_kib, memory, mib};
use crate::process::{Cluster, Deployment};

/// Pairs of `out` and `inp` that each client has in progress.
const AT_ONCE: usize = 32;
/// Seconds between two samples.
const INTERVAL: u64 = 5;

/// Clients write and take tuples for a long time, and nothing may stay behind.
#[derive(Debug, clap::Args)]
pub struct Soak {
    /// Duration in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
}

impl Scenario for Soak {
    type Round = ([Client; 2], Pairs);

    async fn deployment(&mut self) -> Deployment {
        Deployment::new(4, 1, 2).durable()
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<Self::Round> {
        let clients = [cluster.client(0).await, cluster.client(1).await];
        Ok((clients, Pairs::default()))
    }

    async fn workload(&self, (clients, pairs): &Self::Round) -> Result {
        let workers = clients.iter().cycle().take(clients.len() * AT_ONCE);
        try_join_all(workers.map(async |client| pairs.work(&client.space("soak")?).await)).await?;
        Ok(())
    }

    /// Causes no faults, but takes the samples.
    async fn faults(&self, (_, pairs): &Self::Round, cluster: &mut Cluster) -> Result {
        for passed in (0..self.seconds).step_by(INTERVAL as usize) {
            sleep(Duration::from_secs(INTERVAL.min(self.seconds - passed))).await;
            let (all, sample) = ([0, 1, 2, 3], pairs.sample());
            let memory = all.map(|replica| mib(memory(cluster.node(replica).pid()).resident_kib));
            let disk =
                all.map(|replica| mib(disk_kib(&cluster.deployment().data_of(ReplicaId(replica)))));
            println!("{sample}; memory {memory:.1?} MiB; disk {disk:.1?} MiB");
        }
        pairs.is_stopped.set(true);
        Ok(())
    }

    async fn check(&mut self, (clients, _): Self::Round, cluster: &mut Cluster) -> Result<String> {
        for client in clients {
            client.close().await;
        }
        settle(&cluster.client(0).await, |report| {
            report.entries + report.kept_decisions == 0
        })
        .await?;
        Ok("no entry and no decision is left".into())
    }
}
