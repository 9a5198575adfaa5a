//! The demo of `bts up`: a producer pushes tasks such as "square 17" to a queue, and workers answer
//! them slowly.
//!
//! The producer can count the tasks that the cluster loses or duplicates, because it is the only
//! client that removes tasks, and it tracks the outstanding tasks.
//!
//! A second queue has checked tasks, which all workers run. The console's client pushes the checked
//! tasks, because only the submitter sees which attesters agree.
//!
//! The workers also run a [search on tuples](super::queens).

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use bts_client::tasks::{Check, TaskInfo, TaskState, Tasks};
use bts_client::{Client, Error};
use futures_util::TryStreamExt;
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::directory::{Directory, PRODUCER, USER, WORKERS};
use super::queens;
use crate::authors::resolve_all;
use crate::exit::{Exit, Failure};

/// The hidden command that runs a worker.
pub(crate) const WORKER_COMMAND: &str = "demo-worker";

/// The space that commands use without `--space`, so that the page shows the demo beside the user's
/// tuples.
const SPACE: &str = "default";
const QUEUE: &str = "demo";
const CHECKED_QUEUE: &str = "checked-demo";
const CLAIM_TTL: Duration = Duration::from_secs(3);
const TASKS_PER_WORKER: usize = 2;
/// The duration of a task, long enough for people to follow it in the console.
const TASK_MILLIS: std::ops::Range<u64> = 1000..2500;
/// The number of tasks in the space, and how many finished ones the producer leaves there for the
/// console to show.
const TASKS: usize = 21;
const DONE_TASKS: usize = 6;
const CHECKED_TASKS: usize = 4;
const PRODUCER_PAUSE: Duration = Duration::from_millis(200);

type Squares = Tasks<String, u64>;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WorkerOptions {
    /// Return wrong answers to checked tasks, without delay
    #[arg(long)]
    lie: bool,
}

/// The producer, which runs in the background.
pub(super) struct Producer {
    clients: [Client; 2],
    queues: [Squares; 2],
    task: JoinHandle<()>,
    counter: watch::Receiver<DemoCounts>,
}

/// The numbers of tasks that the console shows for the demo.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct DemoCounts {
    /// Tasks that the cluster has acknowledged.
    written: u64,
    /// Acknowledged tasks that are missing, although the producer has not taken them.
    lost: u64,
    /// Results that the producer has taken for a task that was no longer outstanding.
    duplicated: u64,
    search: queens::Progress,
    /// The reason why the producer has stopped.
    error: Option<String>,
}

/// Executes tasks until the process ends.
pub(crate) async fn work(client: &Client, options: WorkerOptions) -> Result<Exit, Failure> {
    bts_replica::command::end_with_stdin();
    let space = client.space(SPACE)?;
    let search = client.space(queens::SPACE)?.with_lease_ttl(CLAIM_TTL);
    let work = |name, slots, lies: bool| {
        let worker = space
            .tasks::<String, u64>(name)
            .worker()
            .claim_ttl(CLAIM_TTL);
        worker.slots(slots).run(move |task, _| async move {
            if !lies {
                sleep(Duration::from_millis(rand::random_range(TASK_MILLIS))).await;
            }
            let number = task
                .strip_prefix("square ")
                .and_then(|digits| digits.parse().ok());
            let square =
                number.and_then(|number: u64| number.checked_mul(number)?.checked_add(lies.into()));
            square.ok_or(r#"expected a task such as "square 17""#)
        })
    };
    tokio::try_join!(
        work(QUEUE, TASKS_PER_WORKER, false),
        work(CHECKED_QUEUE, 1, options.lie),
        queens::work(&search),
    )?;
    Ok(Exit::Done)
}

impl Producer {
    pub(super) fn start(directory: &Directory) -> Result<Self, Failure> {
        // Operations have no timeout: they block while too many replicas are stopped, so that their
        // effect is always known.
        let start =
            |name| Ok::<_, Failure>(Client::start(directory.config(name)?.with_timeout(None))?);
        let (producer, user) = (start(PRODUCER)?, start(USER)?);
        let queue =
            |client: &Client, name| client.space(SPACE).expect("the name is valid").tasks(name);
        let check = Check::by(resolve_all(&user, &WORKERS.map(String::from))?);
        let queues = [
            queue(&producer, QUEUE),
            queue(&user, CHECKED_QUEUE).checked(check)?,
        ];
        let (sender, counter) = watch::channel(DemoCounts::default());
        let [ordinary, checked] = queues.clone();
        let search = producer.space(queens::SPACE)?;
        let task = tokio::spawn(async move {
            let Err(error) = tokio::try_join!(
                produce(&ordinary, &sender),
                produce_checked(&checked),
                queens::repeat(&search, |progress| sender
                    .send_modify(|counter| counter.search = progress)),
            );
            sender.send_modify(|counter| counter.error = Some(error.to_string()));
        });
        Ok(Self {
            clients: [producer, user],
            queues,
            task,
            counter,
        })
    }

    pub(super) fn counter(&self) -> DemoCounts {
        self.counter.borrow().clone()
    }

    /// Stops the producer, and removes the tasks of the demo.
    pub(super) async fn stop(self) {
        self.task.abort();
        for (queue, client) in self.queues.iter().zip(self.clients) {
            // If this fails, the next demo removes them.
            let _ = queue.clear().await;
            client.close().await;
        }
    }
}

/// Pushes one checked task after the other, and leaves the latest ones for the console to show.
async fn produce_checked(queue: &Squares) -> Result<!, Error> {
    let (mut shown, mut number) = (VecDeque::new(), 0);
    queue.clear().await?;
    loop {
        number += 1;
        let task = queue.push(format!("square {number}")).await?;
        match task.ended().await {
            Ok(_) | Err(Error::TaskGone { .. }) => shown.push_back(task),
            Err(error) => return Err(error),
        }
        if shown.len() >= CHECKED_TASKS
            && let Some(oldest) = shown.pop_front()
        {
            oldest.remove().await?;
        }
    }
}

async fn produce(queue: &Squares, counter: &watch::Sender<DemoCounts>) -> Result<!, Error> {
    let mut outstanding = BTreeSet::new();
    queue.clear().await?;
    loop {
        let next = counter.borrow().written + 1;
        let numbers = (next..).take(TASKS - outstanding.len());
        let tasks = numbers.map(|number| format!("square {number}"));
        for task in queue.push_all(tasks).await? {
            outstanding.insert(task.id().to_owned());
            counter.send_modify(|counter| counter.written += 1);
        }
        sleep(PRODUCER_PAUSE).await;
        let listed = list(queue).await?;
        // A task that changes state can be missing from all listings, but a read by id finds it.
        for id in outstanding.clone() {
            if listed.iter().any(|task| task.id == id) {
                continue;
            }
            match queue.task(&id).info().await {
                Err(Error::TaskGone { .. }) => {
                    outstanding.remove(&id);
                    counter.send_modify(|counter| counter.lost += 1);
                }
                found => drop(found?),
            }
        }
        let finished = listed.iter().filter(|task| task.state.is_finished());
        for task in finished.rev().skip(DONE_TASKS) {
            if queue.task(&task.id).remove().await? && !outstanding.remove(&task.id) {
                counter.send_modify(|counter| counter.duplicated += 1);
            }
        }
    }
}

/// Lists the tasks of the demo, the oldest first.
async fn list(queue: &Squares) -> Result<Vec<TaskInfo>, Error> {
    let lists = TaskState::ALL.map(|state| queue.list(state).try_collect::<Vec<_>>());
    let mut tasks = try_join_all(lists).await?.concat();
    tasks.sort_unstable_by(|one, other| (one.pushed, &one.id).cmp(&(other.pushed, &other.id)));
    Ok(tasks)
}
