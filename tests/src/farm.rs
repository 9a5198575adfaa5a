//! A task farm without a master. Workers are killed and replaced, one is paused for longer than its heartbeat timeout, one replica
//! dies, and another one lies. Each task must get exactly one result.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use bts_certs::deployment::settings_path;
use bts_client::tasks::Finished;
use bts_client::{Space, template};

use crate::faulty::Behavior;
use crate::process::farm_worker::{
    HEARTBEAT_TIMEOUT, HESITATES, QUEUE, REFUSED, STUCK, Squares, space,
};
use crate::process::{Cluster, Deployment, Failure, Node, Role, TIMEOUT};

/// With 7 replicas, 2 may be faulty: one dies, one lies.
const REPLICAS: u32 = 7;
const FAULTS: usize = 2;
const DIES: u16 = 0;
const LIES: u16 = 6;

/// The size of a run, and its faults.
#[derive(Clone, Copy, Debug)]
pub struct Plan {
    pub tasks: u64,
    /// Number of workers at a time.
    pub workers: usize,
    /// Number of results between two kills of a worker. Kills depend on results instead of time, so they cannot prevent progress.
    pub kill_every: usize,
    /// How long a worker may be silent before others get its tasks.
    pub heartbeat_timeout: Duration,
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// Number of results for each task.
    results: BTreeMap<u64, u32>,
    wrong: Vec<String>,
    /// Results that the paused worker could not deliver, because it had lost its claim.
    refused: u64,
    pub killed: u32,
    /// Time from the first task to the last result.
    pub took: Duration,
}

impl Report {
    fn add(&mut self, finished: Finished<u64, (u64, u32)>) {
        let number = finished.task;
        *self.results.entry(number).or_default() += 1;
        match finished.result {
            Ok((square, _)) if square == number * number => {}
            other => self.wrong.push(format!("task {number}: {other:?}")),
        }
    }

    /// Fails unless every task had exactly one result, and the right one.
    pub fn check(&self, plan: &Plan) -> Result<(), Failure> {
        let mut wrong = self.wrong.clone();
        if self.refused == 0 {
            wrong.push("the paused worker delivered a result for a lost claim".into());
        }
        let count = |number| self.results.get(&number).copied().unwrap_or_default();
        let odd = (0..plan.tasks).filter(|number| count(*number) != 1);
        wrong.extend(odd.map(|number| format!("task {number} has {} results", count(number))));
        match wrong.is_empty() {
            true => Ok(()),
            false => Err(wrong.join("\n").into()),
        }
    }
}

/// Runs a farm. `program` must be `bts-node`. `on_progress` receives messages about the progress.
pub async fn run(
    program: &Path,
    plan: &Plan,
    on_progress: impl Fn(String),
) -> Result<Report, Failure> {
    let deployment = Deployment::new(REPLICAS, FAULTS, 1 + plan.workers);
    let mut cluster = Cluster::start(program, deployment, &[(LIES, Behavior::Liar)]).await;
    let directory = cluster.deployment().path().to_owned();
    let space = space(&settings_path(&directory, "c0")).await?;
    let queue: Squares = space.tasks(QUEUE).heartbeat_timeout(plan.heartbeat_timeout);
    let start = |number: usize| {
        let mut command = Command::new(program);
        command.env(
            HEARTBEAT_TIMEOUT,
            plan.heartbeat_timeout.as_millis().to_string(),
        );
        if number == 0 {
            command.env(HESITATES, "");
        }
        Node::start(
            command,
            Role::Worker,
            &settings_path(&directory, &format!("c{}", number + 1)),
        )
    };
    let began = Instant::now();
    queue.push_all(0..plan.tasks).await?;
    queue.close().await?;
    on_progress(format!(
        "{} tasks pushed in {:.1} s",
        plan.tasks,
        began.elapsed().as_secs_f64()
    ));

    // The first worker is paused while it has a task, until another worker has finished this task.
    let mut workers = vec![start(0)];
    let (_, stuck) = space.rd(template![STUCK, ?u64]).await?;
    workers[0].pause();
    workers.extend((1..plan.workers).map(start));

    let (mut report, mut results) = (Report::default(), queue.results());
    while let Some(finished) = results.next().await {
        let finished = finished?;
        if finished.task == stuck {
            workers[0].resume();
        }
        report.add(finished);
        if report.results.len().is_multiple_of(plan.kill_every) {
            let victim = 1 + report.killed as usize % (plan.workers - 1);
            workers[victim].kill();
            workers[victim] = start(victim);
            report.killed += 1;
            if report.killed == 1 {
                cluster.kill(&[DIES]);
            }
            on_progress(format!(
                "{} results, {} workers killed",
                report.results.len(),
                report.killed
            ));
        }
    }
    report.took = began.elapsed();
    report.refused = refused_results(&space, &workers[0]).await?;
    Ok(report)
}

/// Returns how many results the paused worker could not deliver.
async fn refused_results(space: &Space, paused: &Node) -> Result<u64, Failure> {
    let space = space.with_timeout(TIMEOUT);
    match space.rd(template![REFUSED, ?u64]).await {
        Ok((_, refused)) => Ok(refused),
        Err(error) => Err(format!(
            "the paused worker did not report: {error}\n{}",
            paused.end_of_log()
        )
        .into()),
    }
}
