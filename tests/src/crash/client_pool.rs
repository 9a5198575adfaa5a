//! Clients that keep working while replicas are killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bts_client::{Client, Config, Space};
use bts_core::ids::SpaceName;
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{Field, FieldType, Tuple};
use tokio::task::JoinSet;

use crate::check::history::Call;
use crate::kit::rng::Rng;
use crate::process::{ClientResult, Deployment, HistoryRecorder, of_key};

/// The first fields of most tuples.
const KEYS: [&str; 3] = ["a", "b", "c"];
/// The first field of tuples for which clients wait. A client writes one before it waits for one.
const HANDED: &str = "handed";
/// The first field of a tuple that is always present.
const TOKEN: &str = "token";
/// The first field of a tuple that is always present, and counts how often it was replaced.
const COUNTER: &str = "counter";
/// Minimum and maximum number of operations before a client is replaced by a new one. It is low because a client waits longer and
/// longer before it reconnects to replicas that often close their connections.
const LIFE: (u64, u64) = (1, 40);
/// Time limit of an operation, on a busy machine and with all failures.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The data that the clients of a round share.
#[derive(Debug)]
pub(super) struct RoundState {
    pub(super) space: SpaceName,
    pub(super) recorder: HistoryRecorder,
    /// Acknowledged steps of the counter.
    pub(super) counted: AtomicU64,
    is_over: AtomicBool,
}

impl RoundState {
    pub(super) fn new(space: SpaceName) -> Self {
        Self {
            recorder: HistoryRecorder::new(&space),
            space,
            counted: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
        }
    }

    fn new_tuple(&self, key: &str) -> Tuple {
        Tuple(vec![key.into(), self.recorder.number().into()])
    }

    fn new_counter(&self, value: u64) -> Tuple {
        Tuple(vec![
            COUNTER.into(),
            self.recorder.number().into(),
            value.into(),
        ])
    }
}

#[derive(Debug)]
pub(super) struct ClientPool {
    round: Arc<RoundState>,
    seats: JoinSet<Result<(), String>>,
}

impl ClientPool {
    /// Writes the token and the counter, and starts this many clients.
    pub(super) async fn start(
        deployment: &Deployment,
        round: &Arc<RoundState>,
        clients: usize,
        rng: &mut Rng,
    ) -> Result<Self, String> {
        let mut first = Worker::start(deployment, round, 1, "first".into(), rng.fork())?;
        first.out(round.new_tuple(TOKEN)).await?;
        first.out(round.new_counter(0)).await?;
        first.leave();
        let mut seats = JoinSet::new();
        for number in 1..=clients {
            let seat = ClientSlot {
                number,
                config: config(deployment, number)?,
                round: round.clone(),
                rng: rng.fork(),
            };
            seats.spawn(seat.work());
        }
        Ok(Self {
            round: round.clone(),
            seats,
        })
    }

    /// Returns an error if a client cannot continue.
    pub(super) fn check(&mut self) -> Result<(), String> {
        match self.seats.try_join_next() {
            None => Ok(()),
            Some(ended) => {
                ended.map_err(|error| error.to_string())??;
                Err("a client left too early".into())
            }
        }
    }

    /// Lets all clients finish their operations, which must succeed.
    pub(super) async fn finish(&mut self) -> Result<(), String> {
        self.round.is_over.store(true, Ordering::Relaxed);
        while let Some(ended) = self.seats.join_next().await {
            ended.map_err(|error| error.to_string())??;
        }
        Ok(())
    }
}

/// Returns the tuples of a space, as a new client finds them.
pub(super) async fn list(deployment: &Deployment, space: &SpaceName) -> Result<Vec<Tuple>, String> {
    let client = Client::start(config(deployment, 0)?).map_err(|error| error.to_string())?;
    let found = list_with(&client, space).await;
    tokio::spawn(async move { client.close().await });
    found.map_err(|error| format!("the listing of {space} failed: {error}"))
}

async fn list_with(client: &Client, space: &SpaceName) -> Result<Vec<Tuple>, bts_client::Error> {
    let space = client.space(space.as_str()).expect("it is a name already");
    let mut all = Vec::new();
    for arity in [2, 3] {
        all.extend(space.rd_all(Template(vec![Pattern::Any; arity])).await?);
    }
    Ok(all)
}

/// Returns the value of the counter, if exactly one is listed.
pub(super) fn counter_in(listed: &[Tuple]) -> Option<u64> {
    let mut counters = listed.iter().filter(|tuple| tuple.fields().len() == 3);
    match (counters.next(), counters.next()) {
        (Some(tuple), None) => Some(value_of(tuple)),
        _ => None,
    }
}

/// Runs one client after the other.
struct ClientSlot {
    number: usize,
    config: Config,
    round: Arc<RoundState>,
    rng: Rng,
}

impl ClientSlot {
    async fn work(mut self) -> Result<(), String> {
        for life in 0.. {
            let who = format!("w{}.{life}", self.number);
            let client = Client::start(self.config.clone());
            let client = client.map_err(|error| format!("{who}: {error}"))?;
            let mut worker = Worker::of(client, &self.round, who, self.rng.fork());
            for _ in 0..self.rng.between(LIFE.0, LIFE.1) {
                if self.round.is_over.load(Ordering::Relaxed) {
                    worker.leave();
                    return Ok(());
                }
                worker.act().await?;
            }
            worker.leave();
        }
        Ok(())
    }
}

struct Worker {
    who: String,
    client: Client,
    space: Space,
    round: Arc<RoundState>,
    rng: Rng,
}

impl Worker {
    fn start(
        deployment: &Deployment,
        round: &Arc<RoundState>,
        number: usize,
        who: String,
        rng: Rng,
    ) -> Result<Self, String> {
        let client = Client::start(config(deployment, number)?);
        let client = client.map_err(|error| format!("{who}: {error}"))?;
        Ok(Self::of(client, round, who, rng))
    }

    fn of(client: Client, round: &Arc<RoundState>, who: String, rng: Rng) -> Self {
        let space = client.space(round.space.as_str());
        Self {
            who,
            space: space.expect("it is a name already"),
            client,
            round: round.clone(),
            rng,
        }
    }

    /// Closes the client in the background.
    fn leave(self) {
        tokio::spawn(async move { self.client.close().await });
    }

    async fn act(&mut self) -> Result<(), String> {
        let key = KEYS[self.rng.index(KEYS.len())];
        match self.rng.below(16) {
            0..=5 => self.out(self.round.new_tuple(key)).await,
            6..=9 => self.take(key).await,
            10..=11 => self.swap(key).await,
            12 => self.read(key).await,
            13 => {
                self.replace(of_key(TOKEN), self.round.new_tuple(TOKEN))
                    .await
            }
            14 => self.count().await,
            _ => self.hand_over().await,
        }
    }

    async fn out(&mut self, tuple: Tuple) -> Result<(), String> {
        let began = self.round.recorder.moment();
        self.ended("out", self.space.out(tuple.clone())).await?;
        self.note(Call::Out(tuple), began, ClientResult::Written);
        Ok(())
    }

    async fn read(&mut self, key: &str) -> Result<(), String> {
        let (template, began) = (of_key(key), self.round.recorder.moment());
        let found = self.ended("rdp", self.space.rdp(template.clone())).await?;
        self.note(Call::Read(template), began, told(found));
        Ok(())
    }

    async fn take(&mut self, key: &str) -> Result<(), String> {
        let (template, began) = (of_key(key), self.round.recorder.moment());
        let found = self.ended("inp", self.space.inp(template.clone())).await?;
        self.note(Call::Take(template), began, told(found));
        Ok(())
    }

    /// Writes a tuple and waits for one, which another client may have written.
    async fn hand_over(&mut self) -> Result<(), String> {
        self.out(self.round.new_tuple(HANDED)).await?;
        let (template, began) = (of_key(HANDED), self.round.recorder.moment());
        let found = self.ended("in", self.space.take(template.clone())).await?;
        self.note(Call::Take(template), began, ClientResult::Found(found));
        Ok(())
    }

    async fn swap(&mut self, key: &str) -> Result<(), String> {
        let other = KEYS[self.rng.index(KEYS.len())];
        let replacement = self.round.new_tuple(other);
        self.replace(of_key(key), replacement).await
    }

    async fn replace(&mut self, template: Template, replacement: Tuple) -> Result<(), String> {
        let began = self.round.recorder.moment();
        let with = {
            let replacement = replacement.clone();
            move |_: Tuple| replacement.clone()
        };
        let swapped = self.space.swapp(template.clone(), with);
        let told = match self.ended("swapp", swapped).await? {
            Some(taken) => ClientResult::Swapped(taken, replacement),
            None => ClientResult::None,
        };
        self.note(Call::Swap(template), began, told);
        Ok(())
    }

    async fn count(&mut self) -> Result<(), String> {
        let uint = || Pattern::Typed(FieldType::Uint);
        let template = Template(vec![Pattern::Exact(COUNTER.into()), uint(), uint()]);
        let began = self.round.recorder.moment();
        let number = self.round.recorder.number();
        let next = move |old: &Tuple| {
            let value = value_of(old) + 1;
            Tuple(vec![COUNTER.into(), number.into(), value.into()])
        };
        let with = move |old: Tuple| next(&old);
        let swapped = self.space.swapp(template.clone(), with);
        let told = match self.ended("swapp", swapped).await? {
            Some(taken) => {
                self.round.counted.fetch_add(1, Ordering::Relaxed);
                let replacement = next(&taken);
                ClientResult::Swapped(taken, replacement)
            }
            None => ClientResult::None,
        };
        self.note(Call::Swap(template), began, told);
        Ok(())
    }

    async fn ended<T>(
        &self,
        what: &str,
        operation: impl Future<Output = Result<T, bts_client::Error>>,
    ) -> Result<T, String> {
        let who = &self.who;
        let done = operation.await;
        done.map_err(|error| format!("{what} of {who} failed: {error}"))
    }

    fn note(&self, call: Call, began: u64, told: ClientResult) {
        self.round.recorder.note(&self.who, call, began, told);
    }
}

fn config(deployment: &Deployment, number: usize) -> Result<Config, String> {
    let config = Config::new(deployment.cluster().clone(), deployment.client(number));
    let config = config.map_err(|error| error.to_string())?;
    Ok(config.with_timeout(Some(TIMEOUT)))
}

fn value_of(counter: &Tuple) -> u64 {
    match counter.fields().get(2) {
        Some(Field::Int(value)) => (*value).try_into().unwrap_or_default(),
        _ => 0,
    }
}

fn told(found: Option<Tuple>) -> ClientResult {
    found.map_or(ClientResult::None, ClientResult::Found)
}
