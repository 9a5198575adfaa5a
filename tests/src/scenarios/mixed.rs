//! Steady work of all kinds, while a replica is killed, another one freezes, and the worker is
//! killed, again and again. All data is removed again, so memory and disk must stop growing.

use std::cell::{Cell, RefCell};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use bts_certs::deployment::settings_path;
use bts_client::{Client, Config, Space, template};
use bts_cluster::Process;
use bts_core::ids::ReplicaId;
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::load::{settle, take, write};
use super::{Result, Scenario};
use crate::process::farm_worker::{self, QUEUE, Squares, Task};
use crate::process::usage::{disk_kib, mib, take_peak_kib};
use crate::process::{Cluster, Deployment, positive};

const FREEZES: u16 = 2;
const DIES: u16 = 3;
const CLAIM_TTL: Duration = Duration::from_secs(3);
const FILE_BYTES: usize = 200_000;
/// The longest time between two steps of the faults. Each step also takes a sample.
const STEP_MAX: Duration = Duration::from_secs(5);
/// The replicas may make this many checkpoints in a run.
const CHECKPOINTS: u64 = 30;
/// Shorter runs end before memory and disk have settled.
const JUDGED_SECONDS_MIN: u64 = 600;
/// By how much the peak of the last third of a run may exceed that of the second. A store grows in
/// segments of 8 MiB.
const MEMORY_GROWTH_MIB_MAX: f64 = 8.0;
const DISK_GROWTH_MIB_MAX: f64 = 16.0;

/// Clients do work of all kinds while processes fail, and memory and disk must stay flat.
#[derive(Debug, clap::Args)]
pub struct Mixed {
    /// Duration in seconds. Growth counts as a failure only from 600 on.
    #[arg(long, default_value_t = 3600, value_parser = positive::<u64>())]
    seconds: u64,
    /// The program `bts-replica`. Without it, the replicas run with the allocator of the tests,
    /// whose peaks vary more.
    #[arg(long, value_name = "PATH")]
    replica: Option<PathBuf>,
}

pub(super) struct Round {
    client: Client,
    space: Space,
    /// The settings of short sessions.
    visitor: Config,
    worker: RefCell<Process>,
    chores_done: Cell<u64>,
    is_stopped: Cell<bool>,
    samples: RefCell<Vec<Sample>>,
}

/// A piece of work that leaves nothing behind.
#[derive(Clone, Copy, Debug)]
enum Chore {
    Tuple,
    Key,
    Lock,
    Task,
    File,
    Watch,
    Visit,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Kill,
    Restart,
    Freeze,
    Wake,
    ReplaceWorker,
}

/// Sizes in MiB.
#[derive(Debug)]
struct Sample {
    /// The peaks since the previous sample: of the replicas that never restart, and of this process
    /// with its clients.
    memory: [f64; 4],
    disk: [f64; 4],
}

/// Each chore, with the milliseconds between two of its kind.
const CHORES: [(Chore, u64); 7] = [
    (Chore::Tuple, 50),
    (Chore::Key, 200),
    (Chore::Lock, 200),
    (Chore::Task, 200),
    (Chore::File, 1000),
    (Chore::Watch, 1000),
    (Chore::Visit, 1000),
];

const STEPS: [Step; 5] = [
    Step::Kill,
    Step::Restart,
    Step::Freeze,
    Step::Wake,
    Step::ReplaceWorker,
];

impl Scenario for Mixed {
    type Round = Round;

    async fn deployment(&mut self) -> Deployment {
        let generation_ms = 1000 * (self.seconds / CHECKPOINTS).max(2);
        let mut deployment = Deployment::new(4, 1, 3)
            .durable()
            .with_limits("store_bytes = 268435456")
            .with_settings("timing", &format!("generation_ms = {generation_ms}"));
        deployment.replica_program = self.replica.clone();
        deployment
    }

    async fn prepare(&self, cluster: &mut Cluster) -> Result<Round> {
        let client = cluster.client(0).await;
        Ok(Round {
            space: client.space("farm")?,
            client,
            visitor: Config::load(settings_path(cluster.deployment().path(), "c1"))?,
            worker: start_worker(cluster)?.into(),
            chores_done: Cell::default(),
            is_stopped: Cell::default(),
            samples: RefCell::default(),
        })
    }

    async fn workload(&self, round: &Round) -> Result {
        try_join_all(CHORES.map(|(chore, pause_ms)| round.repeat(chore, pause_ms))).await?;
        Ok(())
    }

    async fn faults(&self, round: &Round, cluster: &mut Cluster) -> Result {
        let (began, duration) = (Instant::now(), Duration::from_secs(self.seconds));
        let pause = STEP_MAX.min(duration / STEPS.len() as u32);
        while began.elapsed() < duration {
            for step in STEPS {
                sleep(pause).await;
                match step {
                    Step::Kill => cluster.kill(&[DIES]),
                    Step::Restart => {
                        cluster.restart(DIES);
                        settle(&round.client, |_| true).await?;
                    }
                    Step::Freeze => cluster.node(FREEZES).pause(),
                    Step::Wake => cluster.node(FREEZES).resume(),
                    Step::ReplaceWorker => drop(round.worker.replace(start_worker(cluster)?)),
                }
                round.samples.borrow_mut().push(Sample::of(cluster));
            }
            cluster.check_alive()?;
            let (seconds, chores) = (began.elapsed().as_secs(), round.chores_done.get());
            if let Some(sample) = round.samples.borrow().last() {
                println!("{seconds} s: {chores} chores; {sample:.1?}");
            }
        }
        round.is_stopped.set(true);
        Ok(())
    }

    async fn check(&mut self, round: Round, _: &mut Cluster) -> Result<String> {
        let samples = round.samples.take();
        let memory = peaks(&samples, |sample| sample.memory);
        let disk = peaks(&samples, |sample| sample.disk);
        let figures = format!(
            "{} chores, {} faults and repairs, {} checkpoints; peaks of the second and the last third in MiB: memory {memory:.1?}, \
             disk {disk:.1?}",
            round.chores_done.get(),
            samples.len(),
            round.client.cluster().configuration().generation().number,
        );
        if are_flat(&samples) || self.seconds < JUDGED_SECONDS_MIN {
            Ok(figures)
        } else {
            Err(format!("memory or disk keeps growing: {figures}").into())
        }
    }
}

impl Round {
    async fn repeat(&self, chore: Chore, pause_ms: u64) -> Result {
        let mut number = 0;
        while !self.is_stopped.get() {
            number += 1;
            let done = self.perform(chore, number).await;
            done.map_err(|error| format!("{chore:?} {number}: {error}"))?;
            self.chores_done.set(self.chores_done.get() + 1);
            sleep(Duration::from_millis(pause_ms)).await;
        }
        Ok(())
    }

    async fn perform(&self, chore: Chore, number: u64) -> Result {
        let (space, name) = (&self.space, number.to_string());
        match chore {
            Chore::Tuple => {
                write(space, "pair", number).await?;
                take(space, "pair", number).await
            }
            Chore::Key => {
                let key = space.key(&name);
                key.set(number).await?;
                expect(key.get().await?.value == Some(number))?;
                expect(key.delete().await?)
            }
            Chore::Lock => {
                let lease = space.mutex(&name).lock().await?;
                let sum = space.counter("locks").add(1).await?;
                lease.release().await?;
                expect(sum.unsigned_abs() == number)
            }
            Chore::Task => {
                let queue: Squares = space.tasks(QUEUE);
                let task = queue.push(Task::plain(number)).await?;
                expect(task.wait().await?.square == number * number)?;
                expect(task.remove().await?)
            }
            Chore::File => {
                let bytes = number.to_be_bytes().repeat(FILE_BYTES / size_of::<u64>());
                space.out(("file", bytes.clone())).await?;
                expect(space.take(template!["file", ?Vec<u8>]).await?.1 == bytes)
            }
            Chore::Watch => {
                let mut events = space.watch(template!["watched", number]).await?;
                space.out(("watched", number)).await?;
                events.next().await.ok_or("the watch has ended")??;
                expect(space.inp(template!["watched", number]).await?.is_some())
            }
            Chore::Visit => {
                let visitor = Client::connect(self.visitor.clone()).await?;
                let space = visitor.space("visits")?.with_ttl(Duration::from_secs(1));
                write(&space, "visit", number).await
            }
        }
    }
}

impl Sample {
    fn of(cluster: &mut Cluster) -> Self {
        let [first, second, third] = [0, 1, FREEZES].map(|replica| cluster.node(replica).pid());
        let processes = [first, second, third, std::process::id()];
        let data_of = |replica| cluster.deployment().data_of(ReplicaId(replica));
        Self {
            memory: processes.map(|pid| mib(take_peak_kib(pid))),
            disk: [0, 1, 2, 3].map(|replica| mib(disk_kib(&data_of(replica)))),
        }
    }
}

fn start_worker(cluster: &Cluster) -> Result<Process> {
    let command = farm_worker::command(cluster.program(), CLAIM_TTL);
    let settings = settings_path(cluster.deployment().path(), "c2");
    Ok(Process::start(command, &settings)?)
}

fn expect(is_right: bool) -> Result {
    if is_right {
        Ok(())
    } else {
        Err("the answer is wrong".into())
    }
}

fn are_flat(samples: &[Sample]) -> bool {
    let is_flat = |peaks: [(f64, f64); 4], most| peaks.iter().all(|peak| peak.1 - peak.0 <= most);
    is_flat(
        peaks(samples, |sample| sample.memory),
        MEMORY_GROWTH_MIB_MAX,
    ) && is_flat(peaks(samples, |sample| sample.disk), DISK_GROWTH_MIB_MAX)
}

/// Returns the peaks of each size in the second third of the samples, and in the last third.
fn peaks(samples: &[Sample], sizes: impl Fn(&Sample) -> [f64; 4]) -> [(f64, f64); 4] {
    let (second, last) = samples[samples.len() / 3..].split_at(samples.len() / 3);
    let peak = |part: &[Sample], index: usize| {
        part.iter()
            .map(|sample| sizes(sample)[index])
            .fold(0.0, f64::max)
    };
    [0, 1, 2, 3].map(|index| (peak(second, index), peak(last, index)))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns 300 samples, in which the sizes of one process are functions of the sample's index.
    fn samples(memory: fn(f64) -> f64, disk: fn(f64) -> f64) -> Vec<Sample> {
        let sample = |index| Sample {
            memory: [50.0, 50.0, 50.0, memory(index)],
            disk: [disk(index), 20.0, 20.0, 20.0],
        };
        (0..300).map(f64::from).map(sample).collect()
    }

    #[test]
    fn steady_growth_fails_but_warming_up_and_compaction_do_not() {
        let warms_up = |index: f64| index.min(90.0);
        let is_compacted = |index| index % 40.0;
        let leaks = |index| index / 5.0;
        assert!(are_flat(&samples(warms_up, is_compacted)));
        assert!(!are_flat(&samples(leaks, is_compacted)));
        assert!(!are_flat(&samples(warms_up, leaks)));
    }
}
