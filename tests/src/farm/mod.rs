//! A task farm without a master. Workers are killed and replaced, one is paused for longer than the TTL of its claims, one replica
//! dies, and another one lies. Some tasks are delayed, fail, depend on others, or are pushed twice. Each task must get exactly one
//! outcome.

mod producer;
pub mod unread;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bts_certs::deployment::settings_path;
use bts_client::tasks::{Failed, Finished};
use bts_client::{Space, template};
use futures_util::{TryFutureExt, TryStreamExt};
use tokio::time::timeout;

use crate::faulty::Behavior;
use crate::process::farm_worker::{
    Answer, CLAIM_TTL, END, GO, HESITATES, QUEUE, REFUSED, STALL, STUCK, Squares, Task, space,
};
use crate::process::{Cluster, Deployment, Failure, Node, Role, TIMEOUT};
use producer::{ATTEMPTS, Kind};

/// With 7 replicas, 2 may be faulty: one dies, one lies.
const REPLICAS: u32 = 7;
const FAULTS: usize = 2;
const DIES: u16 = 0;
const LIES: u16 = 6;
/// The first clients push tasks. Each further one is a worker.
const PRODUCERS: usize = 2;

/// The size of a run, and its faults.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub tasks: u64,
    /// Number of workers at a time.
    pub workers: usize,
    /// Number of outcomes between two kills of a worker. Kills depend on outcomes instead of time, so they cannot prevent progress.
    pub kill_every: usize,
    /// How long a worker may be silent before others get its tasks.
    pub claim_ttl: Duration,
}

/// The outcomes of each task, by its number.
type Outcomes = BTreeMap<u64, Vec<Result<Answer, Failed>>>;

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The outcomes that appeared during the run.
    followed: Outcomes,
    /// The outcomes that the queue has in the end.
    kept: Outcomes,
    /// Number of tasks that the queue has in the end, in any state.
    total: u64,
    /// Number of claims that the paused worker has lost.
    refused: u64,
    pub killed: u32,
    /// Time from the first task to the last outcome.
    pub took: Duration,
}

impl Report {
    /// Fails unless every task had exactly one outcome, and the right one.
    pub fn check(&self, plan: &Plan) -> Result<(), Failure> {
        let mut wrong = Vec::new();
        if self.refused == 0 {
            wrong.push("the paused worker delivered a result for a lost claim".into());
        }
        if self.total != plan.tasks {
            wrong.push(format!("the queue has {} tasks", self.total));
        }
        for number in 0..plan.tasks {
            let (followed, kept) = (self.followed.get(&number), self.kept.get(&number));
            match followed.map(Vec::as_slice) {
                Some([only]) if followed == kept && is_right(number, only) => {}
                _ => wrong.push(format!("task {number} had {followed:?}, and has {kept:?}")),
            }
        }
        match wrong.is_empty() {
            true => Ok(()),
            false => Err(wrong.join("\n").into()),
        }
    }
}

fn is_right(number: u64, outcome: &Result<Answer, Failed>) -> bool {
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

/// Runs a farm. `program` must be `bts-node`. `on_progress` receives messages about the progress.
pub async fn run(
    program: &Path,
    plan: &Plan,
    on_progress: impl Fn(String),
) -> Result<Report, Failure> {
    let deployment = Deployment::new(REPLICAS, FAULTS, PRODUCERS + plan.workers);
    let cluster = Cluster::start(program, deployment, &[(LIES, Behavior::Liar)]).await;
    let settings = |name| settings_path(cluster.deployment().path(), name);
    let (space, rival) = (space(&settings("c0")).await?, space(&settings("c1")).await?);
    let queues: [Squares; PRODUCERS] = [space.tasks(QUEUE), rival.tasks(QUEUE)];
    let mut farm = Farm {
        program,
        plan,
        cluster,
        space,
        workers: Vec::new(),
        report: Report::default(),
    };
    let began = Instant::now();
    producer::push(&queues, 0..1).await?;
    farm.start_workers().await?;
    let pushing = producer::push(&queues, 1..plan.tasks);
    let pushing = pushing.map_err(failed("push"));
    tokio::try_join!(pushing, farm.follow(on_progress))?;
    farm.report.took = began.elapsed();

    producer::repeat(&queues[1], 0..plan.tasks).await?;
    farm.report.refused = farm.refused_results().await?;
    let mut results = queues[0].results();
    while let Some(finished) = results.try_next().await? {
        add(&mut farm.report.kept, finished);
    }
    farm.report.total = queues[0].info().await?.total();
    Ok(farm.report)
}

struct Farm<'a> {
    program: &'a Path,
    plan: &'a Plan,
    cluster: Cluster,
    space: Space,
    workers: Vec<Node>,
    report: Report,
}

impl Farm<'_> {
    /// Pauses the first worker while it has task 0, and then starts the others.
    async fn start_workers(&mut self) -> Result<(), Failure> {
        self.workers.push(self.start_worker(0));
        self.space.with_timeout(STALL).rd(template![STUCK]).await?;
        self.workers[0].pause();
        for number in 1..self.plan.workers {
            self.workers.push(self.start_worker(number));
        }
        Ok(())
    }

    fn start_worker(&self, number: usize) -> Node {
        let mut command = Command::new(self.program);
        command.env(CLAIM_TTL, self.plan.claim_ttl.as_millis().to_string());
        command.envs((number == 0).then_some((HESITATES, "")));
        let client = format!("c{}", PRODUCERS + number);
        let settings = settings_path(self.cluster.deployment().path(), &client);
        Node::start(command, Role::Worker, &settings)
    }

    /// Records outcomes until each task has one, and causes the faults meanwhile.
    async fn follow(&mut self, on_progress: impl Fn(String)) -> Result<(), Failure> {
        // The timeout of the space would limit the whole stream.
        let queue: Squares = self.space.without_timeout().tasks(QUEUE);
        let mut results = queue.follow().await.map_err(failed("watch"))?;
        while (self.report.followed.len() as u64) < self.plan.tasks {
            let Ok(Some(finished)) = timeout(STALL, results.next()).await else {
                let logs: Vec<_> = self.workers.iter().map(Node::end_of_log).collect();
                let info = timeout(TIMEOUT, queue.info()).await;
                return Err(format!("no task finishes: {info:?}\n{}", logs.join("\n")).into());
            };
            let finished = finished.map_err(failed("follow"))?;
            if finished.task.number == 0 {
                self.space.out((GO,)).await?;
                self.workers[0].resume();
            }
            add(&mut self.report.followed, finished);
            let outcomes = self.report.followed.len();
            if outcomes.is_multiple_of(self.plan.kill_every) {
                self.kill();
                on_progress(format!(
                    "{outcomes} outcomes, {} workers killed",
                    self.report.killed
                ));
            }
        }
        Ok(())
    }

    /// Replaces a worker. The first time, also kills a replica.
    fn kill(&mut self) {
        let victim = 1 + self.report.killed as usize % (self.plan.workers - 1);
        self.workers[victim].kill();
        self.workers[victim] = self.start_worker(victim);
        self.report.killed += 1;
        if self.report.killed == 1 {
            self.cluster.kill(&[DIES]);
        }
    }

    /// Stops the worker that was paused, and returns how many claims it has lost.
    async fn refused_results(&self) -> Result<u64, Failure> {
        let space = self.space.with_timeout(TIMEOUT);
        space.out((END,)).await?;
        let reported = space.rd(template![REFUSED, ?u64]).await;
        let log = self.workers[0].end_of_log();
        let silent = |error| format!("the paused worker did not report: {error}\n{log}");
        Ok(reported.map_err(silent)?.1)
    }
}

fn add(outcomes: &mut Outcomes, finished: Finished<Task, Answer>) {
    let of_task = outcomes.entry(finished.task.number).or_default();
    of_task.push(finished.result);
}

fn failed<E: Display>(step: &'static str) -> impl Fn(E) -> Failure {
    move |error| format!("cannot {step}: {error}").into()
}
