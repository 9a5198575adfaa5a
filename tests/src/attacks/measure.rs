//! One measurement: the same correct client beside the attack and beside a busy loop.

use std::path::Path;
use std::time::Duration;

use bts_core::ids::ReplicaId;
use tokio::time::sleep;

use super::Attack;
use super::attacker;
use super::background::BackgroundProcess;
use super::correct_client::CorrectClient;
use super::report::{Row, Run};
use crate::process::usage::{disk_kib, memory};
use crate::process::{Cluster, Deployment, Failure, SmallDisk};

const REPLICAS: u16 = 4;
/// Duration of the trial that measures how much CPU the attack uses.
const TRIAL: Duration = Duration::from_secs(2);
/// Time between two measurements of the disks.
const INTERVAL: Duration = Duration::from_millis(250);

/// The process beside the correct client.
#[derive(Clone, Copy, Debug)]
enum Load {
    Attack,
    /// A busy loop that uses this share of one core.
    Busy(f64),
}

/// Measures the effect of an attack with `program`, which must be able to run in each [`Role`](super::Role). Each run takes
/// `duration` and has a new cluster, so that runs do not influence each other.
pub async fn measure(program: &Path, attack: Attack, duration: Duration) -> Result<Row, Failure> {
    let trial = run(program, attack, Load::Attack, TRIAL).await?;
    let before = run(program, attack, Load::Busy(trial.cpu), duration).await?;
    let attacked = run(program, attack, Load::Attack, duration).await?;
    let after = run(program, attack, Load::Busy(attacked.cpu), duration).await?;
    Ok(Row {
        attack,
        alone: [before, after],
        attacked,
    })
}

async fn run(
    program: &Path,
    attack: Attack,
    beside: Load,
    duration: Duration,
) -> Result<Run, Failure> {
    let conditions = attack.conditions();
    let deployment = Deployment::new(u32::from(REPLICAS), 1, attacker::NUMBER + 1).durable();
    let mut disks = Vec::new();
    if let Some(mib) = conditions.disk_mib {
        for replica in (0..REPLICAS).map(ReplicaId) {
            let disk = SmallDisk::mount(&deployment.data_of(replica), mib);
            disks.push(disk.ok_or("mounting a small disk takes rights that this process lacks")?);
        }
    }
    let mut cluster = Cluster::start(program, deployment, &[]).await;
    // The disks must be unmounted before the directory is removed.
    let _disks = disks;
    let correct = CorrectClient::connect(cluster.deployment(), conditions).await?;
    correct.write_stock(conditions.stock).await?;
    let background = match beside {
        Load::Attack => {
            BackgroundProcess::attack(program, attack, cluster.deployment().path()).await?
        }
        Load::Busy(share) => BackgroundProcess::busy(program, share).await?,
    };
    let used_before = background.cpu_time();
    let mut disk = 0;
    let mut work = std::pin::pin!(correct.work(duration));
    let (results, took) = loop {
        tokio::select! {
            done = &mut work => break done,
            () = sleep(INTERVAL) => disk = disk.max(largest_disk(&cluster)),
        }
    };
    let used = background.cpu_time().saturating_sub(used_before);
    let mut run = Run::new(results, took);
    run.cpu = used.as_secs_f64() / took.as_secs_f64();
    run.disk_kib = disk.max(largest_disk(&cluster));
    for replica in 0..REPLICAS {
        let node = cluster.node(replica);
        run.memory_kib = run.memory_kib.max(memory(node.pid()).peak_kib);
        if !node.is_alive() {
            run.on_fault(format!("replica {replica} ended: {}", node.end_of_log()));
        }
    }
    Ok(run)
}

fn largest_disk(cluster: &Cluster) -> u64 {
    let disk = |replica| disk_kib(&cluster.deployment().data_of(ReplicaId(replica)));
    (0..REPLICAS).map(disk).max().unwrap_or_default()
}
