//! Correct clients with a mixed workload. They use the real client library, and few keys, so that they compete. Their history is
//! checked in the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bts_client::{Client, Config, Space};
use bts_core::ids::SpaceName;
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{FieldType, Tuple};
use bts_link::cluster::Cluster as ClusterFile;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::deployment::Deployment;
use super::recorder::{ClientResult, HistoryRecorder};
use super::until;
use crate::check::history::Call;
use crate::kit::rng::Rng;

pub const SPACE: &str = "jobs";
/// First fields of the tuples that clients look for without waiting.
pub const KEYS: [&str; 3] = ["a", "b", "c"];
/// First field of the tuples for which clients wait. A client writes one before it waits for one.
const HANDED: &str = "handed";
/// First field of a tuple that is always present after it was written. Clients replace it by swaps, so no operation may find it
/// missing.
const TOKEN: &str = "token";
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
            let cluster = deployment.cluster().clone();
            workers.add(deployment, number, cluster).await;
        }
        workers
    }

    /// Lets each client rest for this time after each round, so that only few operations take long.
    #[must_use]
    pub fn resting(mut self, rest: Duration) -> Self {
        self.rest = rest;
        self
    }

    /// Creates a group without clients. They will write into this recorder, and the first one is called `w` and this number.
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

    /// Connects another client, which uses this cluster file.
    pub async fn add(&mut self, deployment: &Deployment, number: usize, cluster: ClusterFile) {
        self.join(Config::new(cluster, deployment.client(number)).expect("a client"))
            .await;
    }

    /// Connects another client with these settings, except the deadline.
    pub async fn join(&mut self, config: Config) {
        let name = config.identity().name.clone();
        let config = config.with_timeout(Some(OPERATION_TIMEOUT));
        let client = Client::connect(config).await;
        let client = client.unwrap_or_else(|error| panic!("{name}: {error}"));
        self.spaces.push(client.space(SPACE).expect("a good name"));
        self.clients.push(client);
    }

    /// Lets each client work this many rounds of a few operations.
    pub fn start(&mut self, rounds: usize) {
        for (index, space) in (self.first..).zip(&self.spaces) {
            let worker = Worker {
                who: name(index),
                space: space.clone(),
                recorder: self.recorder.clone(),
                rng: Rng::new(index as u64),
            };
            let (at_work, rest) = (self.at_work.clone(), self.rest);
            let is_stopped = self.is_stopped.clone();
            let rounds = (0..rounds).take_while(move |_| !is_stopped.load(Ordering::Relaxed));
            at_work.fetch_add(1, Ordering::Relaxed);
            self.work.spawn(async move {
                worker.work(rounds, rest).await;
                at_work.fetch_sub(1, Ordering::Relaxed);
            });
        }
    }

    /// Lets the clients begin no further round.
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

    /// Waits until all clients have finished, and closes them. Does not check the history, because others continue it.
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
        let mut last = Worker {
            who: "last".into(),
            space: self.spaces[0].clone(),
            recorder: self.recorder.clone(),
            rng: Rng::new(0),
        };
        for key in KEYS.into_iter().chain([HANDED, TOKEN]) {
            while last.take_one(of_key(key)).await {}
        }
    }

    async fn close(&self) {
        for client in &self.clients {
            client.close().await;
        }
    }
}

struct Worker {
    who: String,
    space: Space,
    recorder: Arc<HistoryRecorder>,
    rng: Rng,
}

impl Worker {
    async fn work(mut self, rounds: impl Iterator, rest: Duration) {
        if self.who == name(0) {
            self.out(TOKEN).await;
        }
        for _ in rounds {
            let key = self.key();
            self.out(key).await;
            sleep(rest).await;
            match self.rng.below(8) {
                0 => self.read(key).await,
                1 => self.take().await,
                2 => self.swap().await,
                3 | 4 => self.read(TOKEN).await,
                5 | 6 => self.pass_token().await,
                _ => {
                    self.out(HANDED).await;
                    self.wait_for_one().await;
                }
            }
        }
    }

    fn key(&mut self) -> &'static str {
        KEYS[self.rng.index(KEYS.len())]
    }

    async fn out(&mut self, key: &str) {
        let tuple = self.new_tuple(key);
        let began = self.recorder.moment();
        let done = self.space.out(tuple.clone()).await;
        self.good("out", done);
        self.recorder
            .note(&self.who, Call::Out(tuple), began, ClientResult::Written);
    }

    async fn read(&mut self, key: &str) {
        let template = of_key(key);
        let began = self.recorder.moment();
        let done = self.space.rdp(template.clone()).await;
        let told = told(self.good("rdp", done));
        self.recorder
            .note(&self.who, Call::Read(template), began, told);
    }

    async fn take(&mut self) {
        let template = of_key(self.key());
        self.take_one(template).await;
    }

    async fn take_one(&mut self, template: Template) -> bool {
        let began = self.recorder.moment();
        let done = self.space.inp(template.clone()).await;
        let told = told(self.good("inp", done));
        let found = told != ClientResult::None;
        self.recorder
            .note(&self.who, Call::Take(template), began, told);
        found
    }

    async fn wait_for_one(&mut self) {
        let template = of_key(HANDED);
        let began = self.recorder.moment();
        let done = self.space.take(template.clone()).await;
        let told = ClientResult::Found(self.good("take", done));
        self.recorder
            .note(&self.who, Call::Take(template), began, told);
    }

    async fn swap(&mut self) {
        let (from, to) = (self.key(), self.key());
        let replacement = self.new_tuple(to);
        self.replace(of_key(from), replacement).await;
    }

    async fn pass_token(&mut self) {
        let replacement = self.new_tuple(TOKEN);
        self.replace(of_key(TOKEN), replacement).await;
    }

    async fn replace(&mut self, template: Template, replacement: Tuple) {
        let began = self.recorder.moment();
        let with = {
            let replacement = replacement.clone();
            move |_: Tuple| replacement.clone()
        };
        let done = self.space.swapp(template.clone(), with).await;
        let told = match self.good("swapp", done) {
            Some(taken) => ClientResult::Swapped(taken, replacement),
            None => ClientResult::None,
        };
        self.recorder
            .note(&self.who, Call::Swap(template), began, told);
    }

    fn new_tuple(&self, key: &str) -> Tuple {
        Tuple(vec![key.into(), self.recorder.number().into()])
    }

    fn good<T>(&self, what: &str, done: Result<T, bts_client::Error>) -> T {
        done.unwrap_or_else(|error| panic!("{what} of {} failed: {error}", self.who))
    }
}

/// Returns the name of a client in the recorder.
fn name(index: usize) -> String {
    format!("w{index}")
}

pub fn space_name() -> SpaceName {
    SpaceName::new(SPACE).expect("a good name")
}

/// Returns a template for all tuples of this key.
pub fn of_key(key: &str) -> Template {
    Template(vec![
        Pattern::Exact(key.into()),
        Pattern::Typed(FieldType::Uint),
    ])
}

fn told(found: Option<Tuple>) -> ClientResult {
    found.map_or(ClientResult::None, ClientResult::Found)
}
