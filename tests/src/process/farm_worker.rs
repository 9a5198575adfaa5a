//! The worker of the task farm. It runs in a process of its own.

use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Duration, SystemTime};

use bts_client::tasks::{Attempt, TaskState, Tasks};
use bts_client::{Client, Config, Space, template};
use serde::{Deserialize, Serialize};

use super::Failure;

/// Tasks that a worker executes at the same time.
const AT_ONCE: usize = 4;

/// A run fails if an operation takes this long, or if no task finishes for this long.
pub(crate) const STALL: Duration = Duration::from_secs(120);

pub(crate) const QUEUE: &str = "squares";

pub(crate) type Squares = Tasks<Task, Answer>;

/// The environment variable with the TTL of claims, in milliseconds.
const CLAIM_TTL: &str = "BTS_FARM_CLAIM_TTL_MS";
/// If this environment variable is set, the worker writes [`STUCK`] when it has task 0, and
/// finishes this task only after [`GO`]. After [`END`], it stops, and writes [`REFUSED`] with the
/// number of claims that it has lost.
pub(crate) const HESITATES: &str = "BTS_FARM_HESITATES";
pub(crate) const STUCK: &str = "stuck";
pub(crate) const GO: &str = "go";
pub(crate) const END: &str = "end";
pub(crate) const REFUSED: &str = "refused";

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub(crate) number: u64,
    /// Number of attempts that fail.
    pub(crate) failures: u32,
    pub(crate) not_before: SystemTime,
    /// The ids of the tasks that must be done before this one.
    pub(crate) after: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Answer {
    pub(crate) square: u64,
    pub(crate) attempt: u32,
    /// Whether the task ran before its time, or before a dependency was done.
    pub(crate) was_early: bool,
    /// The process id of the worker. It distinguishes two results of one task.
    process: u32,
}

impl Task {
    /// Returns a task that succeeds at once.
    pub(crate) fn plain(number: u64) -> Self {
        Self {
            number,
            failures: 0,
            not_before: SystemTime::now(),
            after: Vec::new(),
        }
    }
}

/// Returns the command that runs a worker. `program` must be `bts-tests`.
pub(crate) fn command(program: &Path, claim_ttl: Duration) -> Command {
    let mut command = Command::new(program);
    command.arg("worker");
    command.env(CLAIM_TTL, claim_ttl.as_millis().to_string());
    command
}

/// Runs a worker of the farm.
pub(super) fn run(settings: &Path) -> ExitCode {
    match super::block_on(work(settings)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("worker: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn work(settings: &Path) -> Result<(), Failure> {
    let claim_ttl = Duration::from_millis(std::env::var(CLAIM_TTL)?.parse()?);
    // A read that lasts as long as the pause must not fail an attempt.
    let space = space(settings).await?.without_timeout();
    let hesitates = std::env::var_os(HESITATES).is_some();
    let worker = space.tasks::<Task, Answer>(QUEUE).worker().slots(AT_ONCE);
    let worker = worker.claim_ttl(claim_ttl).results_max(u64::MAX);
    if hesitates {
        let (space, stopper) = (space.clone(), worker.stopper());
        tokio::spawn(async move {
            let _ = space.rd(template![END]).await;
            stopper.stop();
        });
    }
    let shared = space.clone();
    let square = move |task, attempt| square(shared.clone(), hesitates, task, attempt);
    let worked = worker.run(square).await?;
    space.out((REFUSED, worked.lost)).await?;
    Ok(())
}

async fn square(
    space: Space,
    hesitates: bool,
    task: Task,
    attempt: Attempt,
) -> Result<Answer, Failure> {
    if hesitates && task.number == 0 {
        space.out((STUCK,)).await?;
        space.rd(template![GO]).await?;
    }
    if attempt.number() <= task.failures {
        return Err("as planned".into());
    }
    let mut was_early = SystemTime::now() < task.not_before;
    let queue: Squares = space.tasks(QUEUE);
    for id in task.after {
        let id = format!("{}/{id}", attempt.submitter());
        was_early |= queue.task(id).info().await?.state != TaskState::Done;
    }
    Ok(Answer {
        square: task.number * task.number,
        attempt: attempt.number(),
        was_early,
        process: std::process::id(),
    })
}

/// Connects to the space of the farm.
pub(crate) async fn space(settings: &Path) -> Result<Space, Failure> {
    let config = Config::load(settings)?.with_timeout(Some(STALL));
    let client = Client::connect(config).await?;
    Ok(client.space("farm")?)
}
