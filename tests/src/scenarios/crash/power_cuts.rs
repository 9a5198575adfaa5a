//! Cuts the power of all replicas at once, again and again, while clients work.
//!
//! Each replica has its data on a [`LoopDisk`], alternately with ext4 and xfs. Each round has one
//! cut, at the next of the [`MOMENTS`]. The workload and the checker are those of [`Crash`]. In
//! addition, a client uploads a file just before each cut.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bts_client::admin::Operator;
use bts_client::{Client, Config, Space, template};
use bts_core::ids::{DiskId, ReplicaId};
use bts_core::reconfiguration::Preparation;
use bts_link::{data_dir, replica_name};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::clients::{CLIENTS, RoundState};
use super::{Crash, PROGRESS, REPLICAS};
use crate::kit::rng::Rng;
use crate::process::{Cluster, Deployment, FileSystem, LoopDisk};
use crate::scenarios::{Result, Scenario};

const MOMENTS: [Moment; 5] = [
    Moment::Load,
    Moment::Change,
    Moment::Restart,
    Moment::Checkpoint,
    Moment::Repair,
];
const ALL: [u16; REPLICAS as usize] = [0, 1, 2, 3];
/// Number of operations that end between two cuts, at least.
const OPERATIONS: usize = 30;
/// Maximum delay between the start of a pause or of a process and the cut, in milliseconds. Most
/// delays are shorter, because a fast machine soon ends its pause.
const DELAY_MAX_MS: u64 = 150;
/// With this small quota, deleted keys soon cause a checkpoint.
const LIMITS: &str = "stored_bytes_per_client = 2097152\n[timing]\ngeneration_ms = 1000";
/// The client that fills its quota with deleted keys, and its number of concurrent writers.
const CHURNER: usize = CLIENTS + 1;
const CHURNING_WRITERS: usize = 20;
const FILE_BYTES: usize = 300_000;
/// What a replica logs when it stops for a change or a checkpoint.
const PAUSES: &str = "the replica pauses";
const NO_SYNC: &str = "int fsync(int f) { return 0; } int fdatasync(int f) { return 0; }";

/// The power of all replicas is cut again and again, and nothing acknowledged may be lost. Needs
/// root, loop devices, `mkfs.ext4` and xfsprogs.
#[derive(Debug, clap::Args)]
pub struct PowerCuts {
    /// Number of rounds. Each has one cut, and a second one if that is to hit the restart.
    #[arg(long, default_value_t = 30)]
    cuts: u64,
    /// Seed of the first round; it determines the delays and the operations, but not their timing
    /// (default: random).
    #[arg(long, default_value_t = rand::random_range(0..1 << 40), hide_default_value = true)]
    seed: u64,
    /// The control: the syncs of the replicas do nothing, so the run must fail. Needs `cc`.
    #[arg(long)]
    no_sync: bool,
    #[arg(skip)]
    crash: Option<Crash>,
    /// The number of the current round, from 0.
    #[arg(skip)]
    round: u64,
    /// The delay of the last cut.
    #[arg(skip)]
    delay: Cell<Duration>,
}

/// What the cluster is doing when the power is cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Moment {
    Load,
    Change,
    /// It starts after another cut.
    Restart,
    Checkpoint,
    /// It repairs a replica whose disk was erased.
    Repair,
}

impl Scenario for PowerCuts {
    type Round = RoundState;

    async fn deployment(&mut self) -> Deployment {
        println!("from seed {}", self.seed);
        self.crash = Some(Crash {
            cycles: self.cuts,
            round: 1,
            seed: self.seed,
            leftovers: BTreeMap::new(),
        });
        let deployment = Deployment::new(REPLICAS.into(), 1, CHURNER + 1);
        let mut deployment = deployment.durable().with_limits(LIMITS);
        for (replica, file_system) in ALL
            .into_iter()
            .zip([FileSystem::Ext4, FileSystem::Xfs].repeat(2))
        {
            deployment.mount_loop_disk(replica, file_system);
        }
        if self.no_sync {
            let program = replica_without_sync(deployment.path());
            deployment.replica_program = Some(program.expect("a C compiler"));
        }
        deployment
    }

    fn rounds(&self) -> u64 {
        self.cuts
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<RoundState> {
        self.crash().prepare(cluster).await
    }

    async fn workload(&self, round: &RoundState) -> Result {
        self.crash().workload(round).await
    }

    async fn faults(&self, round: &RoundState, cluster: &mut Cluster) -> Result {
        let mut rng = Rng::new(!self.crash().seed);
        let operator = cluster.deployment().config(0).with_timeout(Some(PROGRESS));
        wait_for_operations(cluster, round).await?;
        let client = Client::connect(operator.clone()).await?;
        let file = (self.round, file_of(self.round));
        client.space("uploads")?.out(file).await?;
        let mut procedure = JoinSet::new();
        match self.moment() {
            Moment::Load => {}
            Moment::Restart => cut_and_restart(cluster, &mut rng)?,
            Moment::Change => {
                let number = next_change(&operator).await?;
                procedure.spawn(super::change_to(operator, number));
                wait_for_pause(cluster).await?;
            }
            Moment::Checkpoint => cause_checkpoint(cluster).await?,
            Moment::Repair => {
                let replica = rng.one_of(ALL);
                let number = next_change(&operator).await?;
                erase(cluster, replica)?;
                procedure.spawn(repair(operator, replica, number));
                wait_for_pause(cluster).await?;
            }
        }
        if self.moment() != Moment::Load {
            self.delay.set(Duration::from_millis(
                rng.below(DELAY_MAX_MS) >> rng.below(4),
            ));
            sleep(self.delay.get()).await;
        }
        cut_and_restart(cluster, &mut rng)?;
        wait_until(cluster, "the procedure ends", |_| {
            procedure.is_empty() || procedure.try_join_next().is_some()
        })
        .await?;
        wait_for_operations(cluster, round).await?;
        wait_until_ready(cluster, &client).await?;
        client.close().await;
        round.is_over.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn check(&mut self, round: RoundState, cluster: &mut Cluster) -> Result<String> {
        let crash = self.crash.as_mut().expect("the scenario has begun");
        let figures = crash.check(round, cluster).await?;
        check_files(&cluster.space(0, "uploads").await, self.round).await?;
        let moment = self.moment();
        let delay = self.delay.take();
        self.round += 1;
        Ok(format!("cut {delay:?} into {moment:?}: {figures}"))
    }
}

impl PowerCuts {
    fn crash(&self) -> &Crash {
        self.crash.as_ref().expect("the scenario has begun")
    }

    fn moment(&self) -> Moment {
        MOMENTS[self.round as usize % MOMENTS.len()]
    }
}

/// The processes stop either just before their disks, or just after them.
fn cut_and_restart(cluster: &mut Cluster, rng: &mut Rng) -> Result {
    cluster.check_alive()?;
    if rng.chance(500) {
        ALL.into_iter()
            .for_each(|replica| cluster.node(replica).pause());
    }
    on_all_disks(cluster, LoopDisk::cut_power)?;
    cluster.kill(&ALL);
    on_all_disks(cluster, LoopDisk::restore_power)?;
    ALL.into_iter().for_each(|replica| cluster.restart(replica));
    Ok(())
}

fn on_all_disks(cluster: &Cluster, step: fn(&LoopDisk) -> std::io::Result<()>) -> Result {
    std::thread::scope(|scope| {
        let disks = cluster.deployment().loop_disks().iter();
        let threads: Vec<_> = disks.map(|disk| scope.spawn(move || step(disk))).collect();
        for thread in threads {
            thread.join().expect("the step does not panic")?;
        }
        Ok(())
    })
}

/// Writes and deletes keys until a replica pauses for a checkpoint.
async fn cause_checkpoint(cluster: &mut Cluster) -> Result {
    let space = cluster.space(CHURNER, "churn").await;
    let mut writers = JoinSet::new();
    for _ in 0..CHURNING_WRITERS {
        let space = space.clone();
        writers.spawn(async move {
            loop {
                // The quota refuses some of these.
                let key = space.key(&rand::random::<u64>().to_string());
                let _ = key.set(0).await;
                let _ = key.delete().await;
            }
        });
    }
    wait_for_pause(cluster).await
}

/// Restarts a replica with an empty disk. It keeps the first cluster file, and so fetches all
/// transitions, which the clients of this scenario need too.
fn erase(cluster: &mut Cluster, replica: u16) -> Result {
    cluster.kill(&[replica]);
    let data = cluster.deployment().data_of(ReplicaId(replica));
    for entry in fs::read_dir(&data)? {
        let path = entry?.path();
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path))?;
    }
    data_dir::prepare(&data, Preparation::Repair(DiskId(rand::random())))?;
    cluster.restart(replica);
    Ok(())
}

async fn next_change(operator: &Config) -> Result<u64> {
    let operator = Operator::connect(operator).await?;
    Ok(operator.cluster().unchanged().number)
}

/// Approves a repair until the change with this number is made. Replicas that restart lose the
/// approval.
async fn repair(config: Config, replica: u16, number: u64) {
    loop {
        if let Ok(mut operator) = Operator::connect(&config).await {
            if operator.cluster().unchanged().number > number {
                return;
            }
            let _ = operator.repair(&[&replica_name(replica.into())]).await;
        }
        sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until all replicas are ready, as an operator does before the next procedure.
async fn wait_until_ready(cluster: &mut Cluster, client: &Client) -> Result {
    let began = Instant::now();
    loop {
        cluster.check_alive()?;
        let mut replicas = client.inspect(Duration::from_secs(5)).await?;
        replicas.retain(|replica| {
            let report = replica.report.as_ref();
            !report.is_some_and(|report| report.problems.iter().all(|problem| problem.is_warning))
        });
        if replicas.is_empty() {
            return Ok(());
        }
        if began.elapsed() > PROGRESS {
            return Err(format!("replicas are not ready after the cut: {replicas:?}").into());
        }
        sleep(Duration::from_millis(100)).await;
    }
}

async fn wait_for_operations(cluster: &mut Cluster, round: &RoundState) -> Result {
    let wanted = round.recorder.ended() + OPERATIONS;
    wait_until(cluster, "operations end", |_| {
        round.recorder.ended() >= wanted
    })
    .await
}

async fn wait_for_pause(cluster: &mut Cluster) -> Result {
    let pauses = |cluster: &mut Cluster| {
        let logs = ALL.map(|replica| cluster.node(replica).log());
        logs.concat().matches(PAUSES).count()
    };
    let before = pauses(cluster);
    wait_until(cluster, "a replica pauses", |cluster| {
        pauses(cluster) > before
    })
    .await
}

/// Fails at once if a replica ends, for example because it finds its data damaged.
async fn wait_until(
    cluster: &mut Cluster,
    what: &str,
    mut condition: impl FnMut(&mut Cluster) -> bool,
) -> Result {
    let began = Instant::now();
    while !condition(cluster) {
        cluster.check_alive()?;
        if began.elapsed() > PROGRESS {
            return Err(format!("timed out waiting until {what}").into());
        }
        sleep(Duration::from_millis(5)).await;
    }
    Ok(())
}

/// Downloads the files of all rounds so far.
async fn check_files(space: &Space, last: u64) -> Result {
    for round in 0..=last {
        let found = space.rdp(template![round, ?Vec<u8>]).await?;
        if found.map(|(_, bytes)| bytes) != Some(file_of(round)) {
            return Err(format!("the file of round {round} is missing or wrong").into());
        }
    }
    Ok(())
}

fn file_of(round: u64) -> Vec<u8> {
    let mut rng = Rng::new(round);
    (0..FILE_BYTES).map(|_| rng.below(256) as u8).collect()
}

/// Creates a program that runs a replica whose `fsync` and `fdatasync` do nothing.
fn replica_without_sync(dir: &Path) -> Result<PathBuf> {
    fs::write(dir.join("no_sync.c"), NO_SYNC)?;
    let mut compile = Command::new("cc");
    compile.args(["-shared", "-fPIC", "-o", "no_sync.so", "no_sync.c"]);
    if !compile.current_dir(dir).status()?.success() {
        return Err("cannot compile no_sync.c".into());
    }
    let script = format!(
        "#!/bin/sh\nLD_PRELOAD='{}' exec '{}' replica \"$@\"\n",
        dir.join("no_sync.so").display(),
        std::env::current_exe()?.display()
    );
    let program = dir.join("no_sync");
    fs::write(&program, script)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    Ok(program)
}
