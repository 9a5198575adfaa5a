//! The requests for task queues. This process sends the heartbeats of a claim. It cannot see whether the caller is alive, so the
//! caller must renew each claim.

use std::collections::HashMap;
use std::convert::Infallible;
use std::num::NonZeroU32;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::IntoResponse;
use axum::routing::post;
use bts_client::Field;
use bts_client::tasks::{Claim, ResultClaim, TaskError, Tasks};
use bts_client::text::json::field_value;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::json::{Answer, Empty, Kind, Problem, Seconds, answer, field_of, parse};
use super::{Server, Shared};
use crate::loopback::random_text;

/// The default time within which the caller must renew a claim.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two checks for expired claims.
const TICK: Duration = Duration::from_millis(200);
/// The server drops a cached queue handle after this time without a request for a claim.
const QUEUE_IDLE_MAX: Duration = Duration::from_secs(600);

type Queue = Tasks<Field, Field>;
/// The names of a space and of a queue in it.
type Names = (String, String);

#[derive(Default)]
pub(super) struct Claims {
    by_name: Mutex<HashMap<String, CallerClaim>>,
    /// Cached queue handles, with the time of last use. Each handle has a background task that requeues the tasks of crashed
    /// workers. The cache keeps it running between requests.
    queues: Mutex<HashMap<Names, (Queue, Instant)>>,
}

struct CallerClaim {
    held: Held,
    duration: Duration,
    renewed: Instant,
}

enum Held {
    Task(Claim<Field, Field>),
    Result(ResultClaim),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Push {
    task: Box<RawValue>,
    #[serde(default)]
    after: Vec<String>,
    timeout: Option<Seconds>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Wait {
    #[serde(rename = "lease")]
    claim_timeout: Option<Seconds>,
    timeout: Option<Seconds>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Work {
    #[serde(rename = "lease")]
    claim_timeout: Option<Seconds>,
    timeout: Option<Seconds>,
    attempts: Option<NonZeroU32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Deliver {
    result: Box<RawValue>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fail {
    error: String,
}

pub(super) fn routes() -> Router<Arc<Server>> {
    Router::new()
        .route("/spaces/{space}/queues/{queue}/push", post(push))
        .route("/spaces/{space}/queues/{queue}/close", post(close))
        .route("/spaces/{space}/queues/{queue}/claim", post(claim))
        .route("/spaces/{space}/queues/{queue}/result", post(result))
        .route("/claims/{claim}/renew", post(renew))
        .route("/claims/{claim}/deliver", post(deliver))
        .route("/claims/{claim}/fail", post(fail))
        .route("/claims/{claim}/confirm", post(confirm))
}

async fn push(State(server): Shared, Path((space, queue)): Path<Names>, body: Bytes) -> Answer {
    let Push {
        task,
        after,
        timeout,
    } = parse(&body)?;
    let queue: Queue = server.space(&space, timeout, None)?.tasks(&queue);
    let options = bts_client::tasks::Push::default().after(after);
    answer(json!({ "id": queue.push_with(field_of(&task)?, options).await? }))
}

async fn close(State(server): Shared, Path((space, queue)): Path<Names>, body: Bytes) -> Answer {
    let Empty {} = parse(&body)?;
    let queue: Queue = server.space(&space, None, None)?.tasks(&queue);
    queue.close().await?;
    answer(json!({}))
}

async fn claim(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let Work {
        claim_timeout,
        timeout,
        attempts,
    } = parse(&body)?;
    let mut queue = shared_queue(&server, names)?;
    if let Some(attempts) = attempts {
        queue = queue.attempts(attempts.get());
    }
    let next = async {
        tokio::select! {
            claim = queue.claim() => claim.map(Some),
            done = queue.wait_until_done() => done.map(|()| None),
        }
    };
    let Some(claim) = within(timeout, next).await? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    let shown = json!({ "id": claim.id(), "task": field_value(claim.task()) });
    server
        .claims
        .register(Held::Task(claim), claim_timeout, shown)
}

async fn result(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let Wait {
        claim_timeout,
        timeout,
    } = parse(&body)?;
    let queue = shared_queue(&server, names)?;
    let Some((finished, claim)) = within(timeout, queue.claim_result()).await? else {
        return Ok(StatusCode::NO_CONTENT.into_response());
    };
    let mut shown = json!({ "id": finished.id, "task": field_value(&finished.task) });
    match finished.result {
        Ok(result) => shown["result"] = field_value(&result),
        Err(failed) => shown["error"] = failed.to_string().into(),
    }
    server
        .claims
        .register(Held::Result(claim), claim_timeout, shown)
}

async fn renew(State(server): Shared, Path(claim): Path<String>, body: Bytes) -> Answer {
    let Empty {} = parse(&body)?;
    let mut by_name = lock(&server.claims.by_name);
    by_name.get_mut(&claim).ok_or_else(lost)?.renewed = Instant::now();
    answer(json!({}))
}

async fn deliver(State(server): Shared, Path(claim): Path<String>, body: Bytes) -> Answer {
    let result = field_of(&parse::<Deliver>(&body)?.result)?;
    let claim = server.claims.remove(claim, Held::task)?;
    complete(async move { claim.deliver(&result).await }).await
}

async fn fail(State(server): Shared, Path(claim): Path<String>, body: Bytes) -> Answer {
    let Fail { error } = parse(&body)?;
    let claim = server.claims.remove(claim, Held::task)?;
    complete(async move { claim.fail(&error).await }).await
}

async fn confirm(State(server): Shared, Path(claim): Path<String>, body: Bytes) -> Answer {
    let Empty {} = parse(&body)?;
    let claim = server.claims.remove(claim, Held::result)?;
    complete(claim.confirm()).await
}

impl Held {
    fn task(self) -> Result<Claim<Field, Field>, Box<Self>> {
        match self {
            Self::Task(claim) => Ok(claim),
            other => Err(other.into()),
        }
    }

    fn result(self) -> Result<ResultClaim, Box<Self>> {
        match self {
            Self::Result(claim) => Ok(claim),
            other => Err(other.into()),
        }
    }

    /// Records a failed attempt for a task, or returns a result to its queue.
    async fn fail_or_abandon(self) {
        // If this fails, the claim is already lost, or it will expire after the heartbeat timeout.
        let _ = match self {
            Self::Task(claim) => claim.fail("the worker did not renew its lease").await,
            Self::Result(claim) => claim.abandon().await,
        };
    }
}

impl Claims {
    /// Registers a claim, and adds its name to the answer.
    fn register(&self, held: Held, claim_timeout: Option<Seconds>, mut shown: Value) -> Answer {
        let (name, duration) = (
            random_text(),
            claim_timeout.map_or(CLAIM_TIMEOUT, |it| it.0),
        );
        shown["claim"] = name.as_str().into();
        lock(&self.by_name).insert(
            name,
            CallerClaim {
                held,
                duration,
                renewed: Instant::now(),
            },
        );
        answer(shown)
    }

    /// Removes a claim and returns it. If `pick` refuses the claim because it is of the other kind, the claim stays registered.
    fn remove<T>(
        &self,
        name: String,
        pick: fn(Held) -> Result<T, Box<Held>>,
    ) -> Result<T, Problem> {
        let mut by_name = lock(&self.by_name);
        let CallerClaim {
            held,
            duration,
            renewed,
        } = by_name.remove(&name).ok_or_else(lost)?;
        pick(held).map_err(|held| {
            by_name.insert(
                name,
                CallerClaim {
                    held: *held,
                    duration,
                    renewed,
                },
            );
            Kind::Invalid.because("use `deliver` or `fail` for a task, and `confirm` for a result")
        })
    }

    /// Ends the claims that were not renewed in time, and drops idle queue handles.
    pub(super) async fn expire(&self) -> Infallible {
        loop {
            tokio::time::sleep(TICK).await;
            for (_, expired) in
                lock(&self.by_name).extract_if(|_, it| it.renewed.elapsed() > it.duration)
            {
                tokio::spawn(expired.held.fail_or_abandon());
            }
            lock(&self.queues).retain(|_, (_, used)| used.elapsed() < QUEUE_IDLE_MAX);
        }
    }
}

fn shared_queue(server: &Server, names: Names) -> Result<Queue, Problem> {
    let new = server.space(&names.0, None, None)?.tasks(&names.1);
    let mut queues = lock(&server.claims.queues);
    let (queue, used) = queues.entry(names).or_insert((new, Instant::now()));
    *used = Instant::now();
    Ok(queue.clone())
}

async fn within<T>(
    timeout: Option<Seconds>,
    next: impl Future<Output = Result<T, TaskError>>,
) -> Result<T, Problem> {
    let after = timeout.map_or(Duration::MAX, |it| it.0);
    let ended = tokio::time::timeout(after, next).await;
    Ok(ended.map_err(|_| {
        Kind::Timeout.because(format!("nothing was claimed within {after:?}: try again"))
    })??)
}

/// Ends a claim, even if the caller disconnects meanwhile.
async fn complete(end: impl Future<Output = Result<(), TaskError>> + Send + 'static) -> Answer {
    tokio::spawn(end)
        .await
        .map_err(|error| Kind::Failed.because(error))??;
    answer(json!({}))
}

fn lost() -> Problem {
    Kind::ClaimLost
        .because("the claim is unknown, has ended, or was not renewed in time: claim again")
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
