//! The demo of `bts up`: a producer pushes numbers to a task queue, and workers square them.
//!
//! The producer is the only client that removes tasks, and it remembers which ones it has not removed yet. So it can count the
//! tasks that the cluster loses or duplicates.

use std::collections::BTreeSet;
use std::time::Duration;

use bts_client::tasks::{TaskError, TaskInfo, TaskState, Tasks};
use bts_client::{Client, Config, Space, Template, Tuple};
use futures_util::future::try_join_all;
use serde::Serialize;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use crate::exit::{Exit, Failure};

/// The hidden command that runs a worker.
pub(crate) const WORKER_COMMAND: &str = "demo-worker";

/// The space that commands use without `--space`, so that the page shows the demo beside the user's tuples.
const SPACE: &str = "default";
const QUEUE: &str = "demo";
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(3);
const TASKS_PER_WORKER: usize = 2;
/// The duration of a task, long enough for people to follow it in the console.
const TASK_MILLIS: std::ops::Range<u64> = 1000..2500;
/// The number of tasks in the space, and how many finished ones the producer leaves there for the console to show.
const TASKS: usize = 21;
const DONE_TASKS: usize = 6;
const PRODUCER_PAUSE: Duration = Duration::from_millis(200);

/// The producer, which runs in the background.
pub(super) struct Producer {
    client: Client,
    space: Space,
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
    /// The reason why the producer has stopped.
    error: Option<String>,
}

/// Executes tasks until the process ends.
pub(crate) async fn work(space: &Space) -> Result<Exit, Failure> {
    bts_replica::command::end_with_stdin();
    let square = |number: u64| async move {
        std::thread::sleep(Duration::from_millis(rand::random_range(TASK_MILLIS)));
        number.saturating_mul(number)
    };
    queue(space).work(TASKS_PER_WORKER, square).await?;
    Ok(Exit::Done)
}

impl Producer {
    pub(super) fn start(config: Config) -> Result<Self, Failure> {
        // Without a deadline, each operation waits while too many replicas are stopped, so its effect is always known.
        let client = Client::start(config.with_timeout(None))?;
        let space = client.space(SPACE).expect("the name is valid");
        let (sender, counter) = watch::channel(DemoCounts::default());
        let producing = space.clone();
        let task = tokio::spawn(async move {
            let Err(error) = produce(&producing, &sender).await;
            sender.send_modify(|counter| counter.error = Some(error.to_string()));
        });
        Ok(Self {
            client,
            space,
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
        // If this fails, the next demo removes them.
        let _ = queue(&self.space).clear().await;
        self.client.close().await;
    }
}

async fn produce(
    space: &Space,
    counter: &watch::Sender<DemoCounts>,
) -> Result<std::convert::Infallible, TaskError> {
    let (queue, mut outstanding) = (queue(space), BTreeSet::new());
    queue.clear().await?;
    loop {
        let next = counter.borrow().written + 1;
        let numbers = (next..).take(TASKS - outstanding.len());
        for id in queue.push_all(numbers).await? {
            outstanding.insert(id);
            counter.send_modify(|it| it.written += 1);
        }
        sleep(PRODUCER_PAUSE).await;
        let listed = list(space).await?;
        // A listing can miss a task while a worker swaps its tuple, but `rdp` cannot.
        for id in outstanding.clone() {
            let with_id = TaskInfo::template(QUEUE, Some(&id));
            if listed.iter().all(|(task, _)| task.id != id) && space.rdp(with_id).await?.is_none() {
                outstanding.remove(&id);
                counter.send_modify(|it| it.lost += 1);
            }
        }
        let is_done = |(task, _): &&(TaskInfo, _)| {
            matches!(task.state, TaskState::Finished | TaskState::Failed)
        };
        let oldest = listed.iter().filter(is_done).rev().skip(DONE_TASKS);
        let taken = try_join_all(oldest.map(|(_, tuple)| space.inp(Template::from(tuple.clone()))));
        for task in taken
            .await?
            .iter()
            .flatten()
            .filter_map(TaskInfo::from_tuple)
        {
            if !outstanding.remove(&task.id) {
                counter.send_modify(|it| it.duplicated += 1);
            }
        }
    }
}

/// Lists the tasks of the demo with their tuples, the oldest first.
async fn list(space: &Space) -> Result<Vec<(TaskInfo, Tuple)>, TaskError> {
    let tuples = space.raw().rd_all(TaskInfo::template(QUEUE, None)).await?;
    let with_task = |tuple| Some((TaskInfo::from_tuple(&tuple)?, tuple));
    let mut tasks: Vec<_> = tuples.into_iter().filter_map(with_task).collect();
    tasks.sort_unstable_by(|one, other| one.0.id.cmp(&other.0.id));
    Ok(tasks)
}

fn queue(space: &Space) -> Tasks<u64, u64> {
    space.tasks(QUEUE).heartbeat_timeout(HEARTBEAT_TIMEOUT)
}
