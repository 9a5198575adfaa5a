//! Clients that keep working while replicas are killed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bts_client::{Client, Config};
use bts_core::ids::SpaceName;
use bts_core::template::{Pattern, Template};
use bts_core::tuple::{Field, FieldType, Tuple};
use futures_util::future::try_join_all;

use crate::kit::rng::Rng;
use crate::process::recorded_space::{KEYS, RecordedSpace, TOKEN};
use crate::process::{Deployment, HistoryRecorder};

pub(super) const CLIENTS: usize = 3;
/// The first field of a tuple that is always present, and counts how often it was replaced.
const COUNTER: &str = "counter";
/// Minimum and maximum number of operations before a client is replaced by a new one. The numbers
/// are low because a client waits longer and longer before it reconnects to replicas that often
/// close their connections.
const LIFE: (u64, u64) = (1, 40);
/// Time limit of an operation, on a busy machine and with all failures.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The data that the clients of a round share.
#[derive(Debug)]
pub(crate) struct RoundState {
    pub(super) space: SpaceName,
    pub(super) recorder: Arc<HistoryRecorder>,
    /// Number of acknowledged increments of the counter.
    pub(super) counted: AtomicU64,
    pub(super) is_over: AtomicBool,
    configs: Vec<Config>,
}

impl RoundState {
    /// Writes the two tuples that clients only swap: the token and the counter.
    pub(super) async fn begin(deployment: &Deployment, space: SpaceName) -> Result<Self, String> {
        let round = Self {
            configs: (1..=CLIENTS)
                .map(|number| config(deployment, number))
                .collect(),
            recorder: Arc::new(HistoryRecorder::new(&space)),
            space,
            counted: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
        };
        let client = start(config(deployment, 1))?;
        let first = round.recorded("first".into(), &client);
        first.write(TOKEN).await?;
        first.out(counter(round.recorder.number(), 0)).await?;
        close(client);
        Ok(round)
    }

    /// Runs the clients until the round is over. All their operations must succeed.
    pub(super) async fn work(&self, mut rng: Rng) -> Result<(), String> {
        let clients = (1..).zip(&self.configs);
        try_join_all(clients.map(|(number, config)| run_clients(number, config, self, rng.fork())))
            .await?;
        Ok(())
    }

    fn recorded(&self, who: String, client: &Client) -> RecordedSpace {
        let space = client.space(self.space.as_str()).expect("a valid name");
        let recorder = self.recorder.clone();
        RecordedSpace {
            who,
            space,
            recorder,
        }
    }
}

/// Returns the tuples of a space, as a new client finds them.
pub(super) async fn list(deployment: &Deployment, space: &SpaceName) -> Result<Vec<Tuple>, String> {
    let client = start(config(deployment, 0))?;
    let found = list_with(&client, space).await;
    close(client);
    found.map_err(|error| format!("the listing of {space} failed: {error}"))
}

async fn list_with(client: &Client, space: &SpaceName) -> Result<Vec<Tuple>, bts_client::Error> {
    let space = client.space(space.as_str()).expect("a valid name");
    let mut all = Vec::new();
    for arity in [2, 3] {
        all.extend(
            space
                .rd_all(Template::new(vec![Pattern::Any; arity]))
                .await?,
        );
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

/// Runs one client after the other with the client key of this number, until the round is over.
async fn run_clients(
    number: usize,
    config: &Config,
    round: &RoundState,
    mut rng: Rng,
) -> Result<(), String> {
    let is_over = || round.is_over.load(Ordering::Relaxed);
    for generation in (0..).take_while(|_| !is_over()) {
        let client = start(config.clone())?;
        let space = round.recorded(format!("w{number}.{generation}"), &client);
        for _ in (0..rng.between(LIFE.0, LIFE.1)).take_while(|_| !is_over()) {
            operate(&space, round, &mut rng).await?;
        }
        close(client);
    }
    Ok(())
}

/// Runs a random operation.
async fn operate(space: &RecordedSpace, round: &RoundState, rng: &mut Rng) -> Result<(), String> {
    let key = rng.one_of(KEYS);
    match rng.below(16) {
        0..=5 => space.write(key).await,
        6..=9 => space.inp(key).await.map(drop),
        10..=11 => space.swap_key(key, rng.one_of(KEYS)).await,
        12 => space.rdp(key).await,
        13 => space.swap_key(TOKEN, TOKEN).await,
        14 => increment_counter(space, round).await,
        _ => space.hand_over().await,
    }
}

async fn increment_counter(space: &RecordedSpace, round: &RoundState) -> Result<(), String> {
    let uint = || Pattern::Typed(FieldType::Uint);
    let template = Template::new(vec![Pattern::Exact(COUNTER.into()), uint(), uint()]);
    let number = round.recorder.number();
    let next = move |old: &Tuple| counter(number, value_of(old) + 1);
    if space.swapp(template, next).await? {
        round.counted.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

fn config(deployment: &Deployment, number: usize) -> Config {
    deployment.config(number).with_timeout(Some(TIMEOUT))
}

fn start(config: Config) -> Result<Client, String> {
    Client::start(config).map_err(|error| error.to_string())
}

/// Closes a client in the background.
fn close(client: Client) {
    tokio::spawn(async move { client.close().await });
}

fn counter(number: u64, value: u64) -> Tuple {
    Tuple(vec![COUNTER.into(), number.into(), value.into()])
}

fn value_of(counter: &Tuple) -> u64 {
    match counter.fields().get(2) {
        Some(Field::Int(value)) => (*value).try_into().unwrap_or_default(),
        _ => 0,
    }
}
