//! A task farm without a master. Workers are killed and replaced, one is paused for longer than the
//! TTL of its claims, one replica dies, and another one lies. Some tasks are delayed, fail, depend
//! on others, or are pushed twice. Each task must get exactly one outcome.

mod producer;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use bts_certs::deployment::settings_path;
use bts_client::tasks::{Failed, Finished};
use bts_client::{Space, template};
use bts_cluster::Process;
use futures_util::TryStreamExt;
use tokio::time::timeout;

use super::{Result, Scenario};
use crate::faulty::Behavior;
use crate::process::farm_worker::{
    self, Answer, END, GO, HESITATES, QUEUE, REFUSED, STALL, STUCK, Squares, Task, space,
};
use crate::process::{Cluster, Deployment, TIMEOUT, positive};
use producer::{ATTEMPTS, Kind};

/// With 7 replicas, 2 may be faulty: one dies, one lies.
const REPLICAS: u32 = 7;
const FAULTS: usize = 2;
const DIES: u16 = 0;
const LIES: u16 = 6;
/// They share the key of the first client, and thus their ids. Each further client is a worker.
const PRODUCERS: usize = 2;

/// The outcomes of each task, by its number.
type Outcomes = BTreeMap<u64, Vec<Outcome>>;
type Outcome = std::result::Result<Answer, Failed>;

/// Workers and replicas fail in a task farm, and each task must get exactly one outcome.
#[derive(Debug, clap::Args)]
pub struct Farm {
    /// Number of tasks.
    #[arg(long, default_value_t = 10_000, value_parser = positive::<u64>())]
    tasks: u64,
    /// Number of workers. Each executes 4 tasks at a time.
    #[arg(long, default_value_t = 4, value_parser = positive::<usize>().range(2..))]
    workers: usize,
    /// Number of outcomes between two kills of a worker. Kills depend on outcomes instead of time,
    /// so they cannot prevent progress.
    #[arg(long, default_value_t = 100, value_parser = positive::<usize>())]
    kill_every: usize,
    /// Seconds after which others get the tasks of a silent worker.
    #[arg(long, default_value_t = 5)]
    claim_ttl: u64,
}

pub(super) struct Round {
    space: Space,
    queues: [Squares; PRODUCERS],
    workers: RefCell<Vec<Process>>,
    /// The outcomes that appeared during the run.
    followed: RefCell<Outcomes>,
}

impl Scenario for Farm {
    type Round = Round;

    async fn deployment(&mut self) -> Deployment {
        Deployment::new(REPLICAS, FAULTS, 1 + self.workers)
    }

    fn faulty(&self) -> Vec<(u16, Behavior)> {
        vec![(LIES, Behavior::Liar)]
    }

    /// Pauses the first worker while it has task 0, and then starts the others.
    async fn prepare(&self, cluster: &mut Cluster) -> Result<Round> {
        let settings = settings_path(cluster.deployment().path(), "c0");
        let rival = space(&settings).await?;
        let space = space(&settings).await?;
        let queues = [space.tasks(QUEUE), rival.tasks(QUEUE)];
        producer::push(&queues, 0..1).await?;
        let mut workers = vec![self.start_worker(cluster, 0)?];
        space.with_timeout(STALL).rd(template![STUCK]).await?;
        workers[0].pause();
        for number in 1..self.workers {
            workers.push(self.start_worker(cluster, number)?);
        }
        Ok(Round {
            space,
            queues,
            workers: workers.into(),
            followed: RefCell::default(),
        })
    }

    async fn workload(&self, round: &Round) -> Result {
        producer::push(&round.queues, 1..self.tasks).await
    }

    /// Records outcomes until each task has one, and replaces workers meanwhile. A replica dies
    /// with the first worker.
    async fn faults(&self, round: &Round, cluster: &mut Cluster) -> Result {
        // The timeout of the space would limit the whole stream.
        let queue: Squares = round.space.without_timeout().tasks(QUEUE);
        let (mut results, mut followed) = (queue.follow().await?, Outcomes::new());
        while (followed.len() as u64) < self.tasks {
            let Ok(Some(finished)) = timeout(STALL, results.next()).await else {
                let info = timeout(TIMEOUT, queue.info()).await;
                return Err(format!("no task finishes: {info:?}").into());
            };
            let finished = finished?;
            if finished.task.number == 0 {
                round.space.out((GO,)).await?;
                round.workers.borrow_mut()[0].resume();
            }
            add(&mut followed, finished);
            if followed.len().is_multiple_of(self.kill_every) {
                let killed = followed.len() / self.kill_every;
                let victim = 1 + killed % (self.workers - 1);
                round.workers.borrow_mut()[victim] = self.start_worker(cluster, victim)?;
                cluster.kill(&[DIES]);
                println!("{} outcomes, {killed} workers killed", followed.len());
            }
        }
        round.followed.replace(followed);
        Ok(())
    }

    /// Every task must have had exactly one outcome, and the right one.
    async fn check(&mut self, round: Round, _: &mut Cluster) -> Result<String> {
        producer::repeat(&round.queues[1], 0..self.tasks).await?;
        let (space, mut wrong) = (round.space.with_timeout(TIMEOUT), Vec::new());
        space.out((END,)).await?;
        if space.rd(template![REFUSED, ?u64]).await?.1 == 0 {
            wrong.push("the paused worker delivered a result for a lost claim".into());
        }
        let (mut results, mut kept) = (round.queues[0].results(), Outcomes::new());
        while let Some(finished) = results.try_next().await? {
            add(&mut kept, finished);
        }
        let (total, followed) = (round.queues[0].info().await?.total(), round.followed.take());
        if total != self.tasks {
            wrong.push(format!("the queue has {total} tasks"));
        }
        for number in 0..self.tasks {
            let (followed, kept) = (followed.get(&number), kept.get(&number));
            match followed.map(Vec::as_slice) {
                Some([only]) if followed == kept && is_right(number, only) => {}
                _ => wrong.push(format!("task {number} had {followed:?}, and has {kept:?}")),
            }
        }
        if wrong.is_empty() {
            Ok(format!("each of {total} tasks has one outcome"))
        } else {
            Err(wrong.join("\n").into())
        }
    }
}

impl Farm {
    fn start_worker(&self, cluster: &Cluster, number: usize) -> Result<Process> {
        let client = format!("c{}", 1 + number);
        let claim_ttl = Duration::from_secs(self.claim_ttl);
        let mut command = farm_worker::command(cluster.program(), claim_ttl);
        command.envs((number == 0).then_some((HESITATES, "")));
        let settings = settings_path(cluster.deployment().path(), &client);
        Ok(Process::start(command, &settings)?)
    }
}

fn is_right(number: u64, outcome: &Outcome) -> bool {
    match (Kind::of(number), outcome) {
        (Kind::Hopeless, Err(failed)) => failed.errors.len() == ATTEMPTS as usize,
        (Kind::AfterHopeless, Err(failed)) => failed.to_string().contains("its dependency"),
        (Kind::Hopeless | Kind::AfterHopeless, Ok(_)) | (_, Err(_)) => false,
        (kind, Ok(answer)) => {
            let is_first_success = answer.attempt == kind.failures() + 1;
            answer.square == number * number && is_first_success && !answer.was_early
        }
    }
}

fn add(outcomes: &mut Outcomes, finished: Finished<Task, Answer>) {
    let of_task = outcomes.entry(finished.task.number).or_default();
    of_task.push(finished.result);
}
