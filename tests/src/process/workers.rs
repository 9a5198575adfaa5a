//! Correct clients with a mixed workload. They use the real client library, and few keys, so that
//! they compete. Their history is checked in the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bts_client::{Client, Config, Space};
use bts_core::ids::SpaceName;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::deployment::Deployment;
use super::recorded_space::{HANDED, KEYS, RecordedSpace, TOKEN};
use super::recorder::HistoryRecorder;
use super::until;
use crate::kit::rng::Rng;

pub const SPACE: &str = "jobs";
const OPERATION_TIMEOUT: Duration = Duration::from_secs(25);
/// Time limit for all operations of a test.
const WORK_TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub struct Workers {
    recorder: Arc<HistoryRecorder>,
    first: usize,
    rest: Duration,
    spaces: Vec<Space>,
    clients: Vec<Client>,
    work: JoinSet<()>,
    at_work: Arc<AtomicUsize>,
    is_stopped: Arc<AtomicBool>,
}

impl Workers {
    /// Connects the clients of these numbers.
    pub async fn connect(
        deployment: &Deployment,
        numbers: impl IntoIterator<Item = usize>,
    ) -> Self {
        let mut workers = Self::writing(Arc::new(HistoryRecorder::new(&space_name())), 0);
        for number in numbers {
            workers.join(deployment.config(number)).await;
        }
        workers
    }

    /// Connects the clients 1 to 3, and lets each work this many rounds.
    pub async fn working(deployment: &Deployment, rounds: usize) -> Self {
        let mut workers = Self::connect(deployment, 1..=3).await;
        workers.start(rounds);
        workers
    }

    /// Lets each client sleep for this time in each round, so that few operations overlap.
    #[must_use]
    pub fn resting(mut self, rest: Duration) -> Self {
        self.rest = rest;
        self
    }

    /// Creates a group without clients. Clients that join use this recorder, and are numbered from
    /// `first`.
    pub fn writing(recorder: Arc<HistoryRecorder>, first: usize) -> Self {
        Self {
            recorder,
            first,
            rest: Duration::ZERO,
            spaces: Vec::new(),
            clients: Vec::new(),
            work: JoinSet::new(),
            at_work: Arc::default(),
            is_stopped: Arc::default(),
        }
    }

    /// Connects another client with these settings, but with a longer timeout for operations.
    pub async fn join(&mut self, config: Config) {
        let name = config.identity().name.clone();
        let config = config.with_timeout(Some(OPERATION_TIMEOUT));
        let client = Client::connect(config).await;
        let client = client.unwrap_or_else(|error| panic!("{name}: {error}"));
        self.spaces.push(client.space(SPACE).expect("a valid name"));
        self.clients.push(client);
    }

    /// Lets each client work this many rounds of a few operations.
    pub fn start(&mut self, rounds: usize) {
        for (index, space) in (self.first..).zip(&self.spaces) {
            let space = self.recorded(name(index), space);
            let (at_work, rest) = (self.at_work.clone(), self.rest);
            let is_stopped = self.is_stopped.clone();
            let rounds = (0..rounds).take_while(move |_| !is_stopped.load(Ordering::Relaxed));
            at_work.fetch_add(1, Ordering::Relaxed);
            self.work.spawn(async move {
                let worked = work(space, index, rounds, rest).await;
                worked.unwrap_or_else(|why| panic!("{why}"));
                at_work.fetch_sub(1, Ordering::Relaxed);
            });
        }
    }

    /// Makes the clients stop after their current round.
    pub fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    pub fn recorder(&self) -> &Arc<HistoryRecorder> {
        &self.recorder
    }

    /// Returns the space, as the first client uses it.
    pub fn space(&self) -> &Space {
        &self.spaces[0]
    }

    /// Waits until this many further operations have ended.
    pub async fn operations(&self, count: usize) {
        let wanted = self.recorder.ended() + count;
        let what = format!("{count} more operations");
        self.wait(&what, || self.recorder.ended() >= wanted).await;
    }

    /// Waits until this client has ended this many further operations.
    pub async fn operations_of(&self, index: usize, count: usize) {
        let who = name(self.first + index);
        let wanted = self.recorder.ended_by(&who) + count;
        let what = format!("{count} more operations of {who}");
        self.wait(&what, || self.recorder.ended_by(&who) >= wanted)
            .await;
    }

    async fn wait(&self, what: &str, is_done: impl Fn() -> bool) {
        let done = async || {
            let all_are_done = self.at_work.load(Ordering::Relaxed) == 0;
            assert!(
                is_done() || !all_are_done,
                "the work ended before {what}: give it more rounds"
            );
            is_done().then_some(())
        };
        until(what, done).await;
    }

    /// Waits until all clients have finished, takes all remaining tuples, and checks the history.
    pub async fn finish(mut self) {
        self.end_work().await;
        self.take_the_rest().await;
        self.close().await;
        self.recorder.check();
    }

    /// Waits until all clients have finished, and closes them. Does not check the history, because
    /// others continue it.
    pub async fn leave(mut self) {
        self.end_work().await;
        self.close().await;
    }

    async fn end_work(&mut self) {
        let all = async {
            while let Some(ended) = self.work.join_next().await {
                if let Err(failed) = ended {
                    std::panic::resume_unwind(failed.into_panic());
                }
            }
        };
        timeout(WORK_TIMEOUT, all).await.expect("the work ends");
    }

    async fn take_the_rest(&self) {
        let last = self.recorded("last".into(), self.space());
        for key in KEYS.into_iter().chain([HANDED, TOKEN]) {
            while last.inp(key).await.unwrap_or_else(|why| panic!("{why}")) {}
        }
    }

    fn recorded(&self, who: String, space: &Space) -> RecordedSpace {
        let (space, recorder) = (space.clone(), self.recorder.clone());
        RecordedSpace {
            who,
            space,
            recorder,
        }
    }

    async fn close(&self) {
        for client in &self.clients {
            client.close().await;
        }
    }
}

/// Runs the rounds of the client with this index. The first client also writes the token, a tuple
/// that clients only read and swap.
async fn work(
    space: RecordedSpace,
    index: usize,
    rounds: impl Iterator,
    rest: Duration,
) -> Result<(), String> {
    let mut rng = Rng::new(index as u64);
    if index == 0 {
        space.write(TOKEN).await?;
    }
    for _ in rounds {
        let key = rng.one_of(KEYS);
        space.write(key).await?;
        sleep(rest).await;
        match rng.below(8) {
            0 => space.rdp(key).await?,
            1 => _ = space.inp(rng.one_of(KEYS)).await?,
            2 => space.swap_key(rng.one_of(KEYS), rng.one_of(KEYS)).await?,
            3 | 4 => space.rdp(TOKEN).await?,
            5 | 6 => space.swap_key(TOKEN, TOKEN).await?,
            _ => space.hand_over().await?,
        }
    }
    Ok(())
}

/// Returns the name of a client in the recorder.
fn name(index: usize) -> String {
    format!("w{index}")
}

pub fn space_name() -> SpaceName {
    SpaceName::new(SPACE).expect("a valid name")
}
