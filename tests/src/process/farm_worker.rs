//! The worker of the task farm. It runs in a process of its own.

use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bts_client::tasks::Tasks;
use bts_client::{Client, Config, Space};
use tokio::time::sleep;

use super::Failure;

/// Tasks that a worker executes at the same time.
const AT_ONCE: usize = 4;

pub(crate) const QUEUE: &str = "squares";

/// A task is a number. Its result is the square, with the process id of the worker.
pub(crate) type Squares = Tasks<u64, (u64, u32)>;

/// The environment variable with the heartbeat timeout, in milliseconds.
pub(crate) const HEARTBEAT_TIMEOUT: &str = "BTS_FARM_HEARTBEAT_TIMEOUT_MS";
/// If this environment variable is set, the worker does not finish its first task until it has been paused.
pub(crate) const HESITATES: &str = "BTS_FARM_HESITATES";
/// First fields of the tuples that the paused worker writes: its first task, and how many of its results were refused.
pub(crate) const STUCK: &str = "stuck";
pub(crate) const REFUSED: &str = "refused";

/// Runs a worker of the farm until the queue is empty.
pub(super) fn run(settings: &Path) -> ExitCode {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    match runtime.block_on(work(settings)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("worker: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn work(settings: &Path) -> Result<(), Failure> {
    let timeout = Duration::from_millis(std::env::var(HEARTBEAT_TIMEOUT)?.parse()?);
    let space = space(settings).await?;
    let hesitates = std::env::var_os(HESITATES).is_some();
    let (process, is_first) = (std::process::id(), AtomicBool::new(hesitates));
    let shared = space.clone();
    let square = move |number: u64| {
        let stuck = is_first
            .swap(false, Ordering::Relaxed)
            .then(|| shared.clone());
        async move {
            if let Some(space) = stuck {
                space.out((STUCK, number)).await?;
                until_paused(timeout).await;
            }
            Ok::<_, bts_client::Error>((number * number, process))
        }
    };
    let queue: Squares = space.tasks(QUEUE).heartbeat_timeout(timeout);
    let worked = queue.work(AT_ONCE, square).await?;
    if hesitates {
        space.out((REFUSED, worked.lost)).await?;
    }
    Ok(())
}

/// Waits until this process has been paused for this time.
async fn until_paused(timeout: Duration) {
    let mut last = Instant::now();
    while last.elapsed() < timeout {
        last = Instant::now();
        sleep(timeout / 100).await;
    }
}

/// Connects to the space of the farm.
pub(crate) async fn space(settings: &Path) -> Result<Space, Failure> {
    let client = Client::connect(Config::load(settings)?).await?;
    Ok(client.space("farm")?)
}
