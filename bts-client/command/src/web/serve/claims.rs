//! The endpoints for workers on tasks and on tuples. This process holds the claims on the callers' behalf. A caller must
//! renew each claim like a lease, because this process cannot detect whether the caller is alive.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use axum::Router;
use axum::body::Bytes;
use axum::extract::{Path, State};
use axum::routing::post;
use bts_client::tasks::{Claim, Outcome, Worker};
use bts_client::views::Author;
use bts_client::{Authored, Field, Tuple};
use futures_util::FutureExt;
use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::answers::{self, Done};
use super::body::{parse, parse_large};
use super::json::{Answer, Kind, Problem, answer};
use super::requests::{Decline, Deliver, Fail, Release, Renew, Work};
use super::tasks::{Names, Queue, within};
use super::{Server, Shared};
use crate::options::Seconds;
use crate::web::loopback::random_text;

/// The default time within which the caller must renew a claim.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(60);
/// Time between two checks for claims that have ended.
const TICK: Duration = Duration::from_millis(100);
/// Idle timeout: the server drops a worker that has had no claim and no claim request for this
/// time.
const IDLE_MAX: Duration = Duration::from_secs(15);

pub(super) type TupleClaim = bts_client::Claim<Authored<Tuple>>;
type SharedWorker = Arc<Worker<Field, Field>>;
/// A queue, the worker name that the caller chose, and the submitters that the worker trusts.
type WorkerKey = (Names, String, Option<Vec<String>>);

#[derive(Default)]
pub(super) struct Claims {
    by_name: Mutex<HashMap<String, CallerClaim>>,
    /// Each worker, with the time of its last use.
    workers: Mutex<HashMap<WorkerKey, (SharedWorker, Instant)>>,
    stopping: CancellationToken,
    /// The requests that wait for a task.
    waiting: TaskTracker,
}

struct CallerClaim {
    claimed: Claimed,
    lease: Duration,
    renewed: Instant,
}

pub(super) enum Claimed {
    /// The handle marks the worker as in use.
    Task(Claim<Field, Field>, SharedWorker),
    Tuple(Arc<TupleClaim>),
}

pub(super) fn routes() -> Router<Arc<Server>> {
    Router::new()
        .route("/spaces/{space}/queues/{queue}/claim", post(claim))
        .route("/claims/{claim}/renew", post(renew))
        .route("/claims/{claim}/deliver", post(deliver))
        .route("/claims/{claim}/fail", post(fail))
        .route("/claims/{claim}/decline", post(decline))
        .route("/claims/{claim}/release", post(release))
}

async fn claim(State(server): Shared, Path(names): Path<Names>, body: Bytes) -> Answer {
    let work: Work = parse(body)?;
    let (claims, mut queue) = (&server.claims, server.queue(&names, None)?);
    if let Some(clients) = &work.trust {
        queue = queue.trust(server.keys_of(clients)?);
    }
    let worker = claims.worker(&queue, (names, work.worker, work.trust));
    let claiming = within(&queue, work.timeout, "nothing was claimed", worker.claim());
    let claim = claims.unless_stopping(claiming).await?;
    // Nothing may be awaited from here on.
    let attempt = claim.attempt();
    answer(answers::Claimed {
        id: attempt.id().into(),
        submitter: Author::of(&server.client, attempt.submitter()),
        task: claim.input().into(),
        attempt: attempt.number(),
        directory: attempt.directory().map(|it| it.to_string_lossy().into()),
        claim: claims.hold(Claimed::Task(claim, worker), work.lease),
    })
}

async fn renew(State(server): Shared, Path(name): Path<String>, body: Bytes) -> Answer {
    let Renew { report } = parse_large(body, "report")?;
    let mut by_name = lock(&server.claims.by_name);
    let held = by_name.get_mut(&name);
    let held = held.filter(|held| !held.claimed.is_lost());
    let held = held.ok_or_else(lost)?;
    held.renewed = Instant::now();
    match (report, &held.claimed) {
        (Some(report), Claimed::Task(claim, _)) => claim.attempt().report(report),
        (Some(_), Claimed::Tuple(_)) => return Err(other_kind("a tuple")),
        (None, _) => {}
    }
    answer(Done {})
}

async fn deliver(State(server): Shared, Path(name): Path<String>, body: Bytes) -> Answer {
    let result = parse_large::<Deliver>(body, "result")?.result.0;
    server.claims.end(&name, Some(Outcome::Done(result))).await
}

async fn fail(State(server): Shared, Path(name): Path<String>, body: Bytes) -> Answer {
    let fail: Fail = parse_large(body, "error")?;
    let outcome = match (fail.retry.unwrap_or(true), fail.retry_after) {
        (true, None) => Outcome::Failed(fail.error),
        (true, Some(time)) => Outcome::RetryAfter(time.0, fail.error),
        (false, None) => Outcome::GiveUp(fail.error),
        (false, Some(_)) => {
            return Err(Kind::Invalid.because("retry_after needs a retry: remove one of the two"));
        }
    };
    server.claims.end(&name, Some(outcome)).await
}

async fn decline(State(server): Shared, Path(name): Path<String>, body: Bytes) -> Answer {
    let outcome = Outcome::Declined(parse_large::<Decline>(body, "reason")?.reason);
    server.claims.end(&name, Some(outcome)).await
}

async fn release(State(server): Shared, Path(name): Path<String>, body: Bytes) -> Answer {
    let Release { delay } = parse(body)?;
    let (claims, delay) = (&server.claims, delay.map(|delay| delay.0));
    match claims.of_tuple(&name) {
        Ok(claim) => {
            claims
                .ending(&name, claim.release_after(delay.unwrap_or_default()))
                .await
        }
        Err(problem) if delay.is_some() => Err(problem),
        Err(_) => claims.end(&name, None).await,
    }
}

impl Claimed {
    fn is_lost(&self) -> bool {
        match self {
            Self::Task(claim, _) => claim.attempt().is_stopped(),
            Self::Tuple(claim) => claim.lost().now_or_never().is_some(),
        }
    }
}

impl Claims {
    /// Waits for a claim, unless the server stops.
    pub(super) async fn unless_stopping<T>(
        &self,
        claiming: impl Future<Output = Result<T, Problem>>,
    ) -> Result<T, Problem> {
        let _waiting = self.waiting.token();
        tokio::select! {
            biased;
            () = self.stopping.cancelled() => {
                Err(Kind::Stopping.because("`bts serve` is stopping, and hands out no more work"))
            }
            claimed = claiming => claimed,
        }
    }

    /// Holds a claim for a caller, and returns its name.
    pub(super) fn hold(&self, claimed: Claimed, lease: Option<Seconds>) -> String {
        let held = CallerClaim {
            claimed,
            lease: lease.map_or(RENEWAL_TIMEOUT, |lease| lease.0),
            renewed: Instant::now(),
        };
        let name = random_text();
        lock(&self.by_name).insert(name.clone(), held);
        name
    }

    pub(super) fn of_tuple(&self, name: &str) -> Result<Arc<TupleClaim>, Problem> {
        match &lock(&self.by_name).get(name).ok_or_else(lost)?.claimed {
            Claimed::Tuple(claim) => Ok(Arc::clone(claim)),
            Claimed::Task(..) => Err(other_kind("a task")),
        }
    }

    /// Runs a call that ends the claim of a tuple. After an error, the caller keeps the claim.
    pub(super) async fn ending(
        &self,
        name: &str,
        call: impl Future<Output = Result<(), bts_client::Error>>,
    ) -> Answer {
        call.await?;
        lock(&self.by_name).remove(name);
        answer(Done {})
    }

    /// Drops the claims that have ended or were not renewed in time, and the idle workers.
    pub(super) async fn expire(&self) -> ! {
        let has_ended =
            |held: &CallerClaim| held.claimed.is_lost() || held.renewed.elapsed() > held.lease;
        loop {
            tokio::time::sleep(TICK).await;
            for (_, ended) in lock(&self.by_name).extract_if(|_, held| has_ended(held)) {
                // Dropping the claim of a tuple counts a delivery.
                if let Claimed::Task(claim, _) = ended.claimed {
                    claim.lose();
                }
            }
            lock(&self.workers).retain(|_, (worker, used)| {
                if Arc::strong_count(worker) > 1 {
                    *used = Instant::now();
                }
                used.elapsed() < IDLE_MAX
            });
        }
    }

    /// Drains the server: hands out no more tasks, and waits until all claims have ended or `grace`
    /// completes. Then returns the remaining tasks and tuples, which the client completes when
    /// it closes.
    pub(super) async fn stop(&self, grace: impl Future<Output = ()>) {
        self.stopping.cancel();
        self.waiting.close();
        self.waiting.wait().await;
        let ended = async {
            while !lock(&self.by_name).is_empty() {
                tokio::time::sleep(TICK).await;
            }
        };
        tokio::select! {
            biased;
            () = ended => {}
            () = grace => {}
        }
        let remaining = std::mem::take(&mut *lock(&self.by_name)).into_values();
        let put_back = async |held: CallerClaim| {
            if let Claimed::Tuple(claim) = held.claimed {
                let _ = claim.put_back().await;
            }
        };
        let _ = tokio::time::timeout(TICK, join_all(remaining.map(put_back))).await;
    }

    fn worker(&self, queue: &Queue, key: WorkerKey) -> SharedWorker {
        let new = || (Arc::new(queue.worker().slots(1)), Instant::now());
        let mut workers = lock(&self.workers);
        let (worker, used) = workers.entry(key).or_insert_with(new);
        *used = Instant::now();
        Arc::clone(worker)
    }

    /// Ends a claim, even if the caller disconnects meanwhile. Without an outcome, the task returns
    /// to the queue.
    async fn end(&self, name: &str, outcome: Option<Outcome<Field>>) -> Answer {
        if self.of_tuple(name).is_ok() {
            return Err(other_kind("a tuple"));
        }
        let held = lock(&self.by_name).remove(name).map(|held| held.claimed);
        let Some(Claimed::Task(claim, _worker)) = held else {
            return Err(lost());
        };
        match outcome {
            Some(outcome) => claim.finish(outcome).await?,
            None => claim.release().await?,
        }
        answer(Done {})
    }
}

fn other_kind(claimed: &str) -> Problem {
    Kind::Invalid.because(format!(
        "this request does not apply to the claim of {claimed}: see /openapi.yaml"
    ))
}

fn lost() -> Problem {
    Kind::ClaimLost.because(
        "the claim has ended or was not renewed in time, or its task was cancelled or took too long: stop working on it",
    )
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
