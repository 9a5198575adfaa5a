//! Measures how long a replica with many entries takes to start, and how much memory it needs.

use std::time::{Duration, Instant};

use bts_client::{Space, template};
use bts_core::codec;
use bts_core::ids::ReplicaId;
use bts_core::tuple::{Field, Tuple};
use futures_util::future::try_join_all;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::load::in_parallel;
use super::{Result, Scenario};
use crate::process::usage::{cpu_time, disk_kib, memory, mib};
use crate::process::{Cluster, Deployment, ScriptedClient, positive};

/// Encoded bytes of each tuple.
pub const TUPLE_BYTES: usize = 64;
pub const SPACE: &str = "live";
/// Number of clients that write the entries.
const WRITERS: usize = 4;
/// Number of writes in progress at once.
const AT_ONCE: usize = 1024;
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Time limit of one attempt to connect. A replica that is starting does not answer, and a
/// connection repeats lost packets less and less often.
const ATTEMPT: Duration = Duration::from_millis(100);

/// A replica with many entries restarts, and must still have all of them.
#[derive(Debug, clap::Args)]
pub struct Live {
    /// Number of entries, of 64 bytes each.
    #[arg(long, default_value_t = 50_000, value_parser = positive::<u64>())]
    entries: u64,
}

pub(super) struct Round {
    writers: Vec<Space>,
    is_full: Notify,
    /// The memory of the replica without entries.
    empty_kib: u64,
}

impl Scenario for Live {
    type Round = Round;

    async fn deployment(&mut self) -> Deployment {
        Deployment::new(1, 0, WRITERS).durable()
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<Round> {
        let writers = (0..WRITERS).map(async |writer| cluster.client(writer).await.space(SPACE));
        Ok(Round {
            writers: try_join_all(writers).await?,
            is_full: Notify::new(),
            empty_kib: memory(cluster.node(0).pid()).resident_kib,
        })
    }

    async fn workload(&self, round: &Round) -> Result {
        let write = async |number| {
            round.writers[number as usize % WRITERS]
                .out(tuple(number))
                .await?;
            Ok(())
        };
        in_parallel(self.entries, AT_ONCE, write).await?;
        round.is_full.notify_one();
        Ok(())
    }

    async fn faults(&self, round: &Round, cluster: &mut Cluster) -> Result {
        round.is_full.notified().await;
        cluster.stop(0).await;
        let began = Instant::now();
        cluster.restart(0);
        while began.elapsed() < START_TIMEOUT {
            cluster.check_alive()?;
            let mut scripted = ScriptedClient::new(cluster.deployment(), 0);
            let attempt = ATTEMPT.max(began.elapsed() / 20);
            if let Ok(Ok(())) = timeout(attempt, scripted.connect(ReplicaId(0))).await {
                let (took, busy) = (began.elapsed(), cpu_time(cluster.node(0).pid()));
                println!("serves after {took:.2?}, with {busy:.2?} of CPU time");
                return Ok(());
            }
            sleep(Duration::from_millis(5)).await;
        }
        Err("the replica does not serve".into())
    }

    async fn check(&mut self, round: Round, cluster: &mut Cluster) -> Result<String> {
        let (pid, space) = (cluster.node(0).pid(), cluster.client(0).await.space(SPACE)?);
        let (started, began) = (memory(pid), Instant::now());
        let found = space.count(template![_, ?u64, _]).await?;
        if found != self.entries {
            return Err(format!("{found} of {} entries are left", self.entries).into());
        }
        let took = began.elapsed();
        let disk = mib(disk_kib(&cluster.deployment().data_of(ReplicaId(0))));
        let [kept, peak, indexed] = [
            started.resident_kib,
            started.peak_kib,
            memory(pid).resident_kib,
        ]
        .map(|kib| kib.saturating_sub(round.empty_kib) * 1024 / found);
        Ok(format!(
            "{found} entries, {disk:.0} MiB on disk, counted in {took:.2?}; bytes of memory for each: {kept}, \
             at most {peak} during the start, {indexed} with an index"
        ))
    }
}

/// Returns a tuple of exactly [`TUPLE_BYTES`]: a name, a number and padding.
pub fn tuple(number: u64) -> Tuple {
    let of = |bytes: usize| -> Tuple {
        let fields: [Field; 3] = ["entry".into(), number.into(), vec![7; bytes].into()];
        fields.into_iter().collect()
    };
    let bare = codec::encode(&of(0)).len();
    of(TUPLE_BYTES - bare)
}
