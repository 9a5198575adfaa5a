//! The runs about what counts against a tuple: dropped claims, graceful stops, failures and
//! crashes. Their only fault is a lying replica, because other faults would excuse most outcomes.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_client::seal::Protection;
use bts_client::{Error, Lease, Mode, Outcome, Query, Space, TypedTemplate, template};
use bts_core::state::Scope;
use tokio::time::{sleep, timeout};

use crate::library::lab::{Faults, Lab, Program};

/// All background work ends within this time.
const SETTLING: Duration = Duration::from_secs(8);
const TRIAL_MAX: Duration = Duration::from_secs(400);
/// The period of a busy timer, and how many periods a claim of a visible tuple may take.
const TURN: Duration = Duration::from_millis(5);
const TURNS_MAX: u32 = 2000;
const JOBS: u64 = 4;
/// The job that fails or crashes.
const BAD: u64 = 2;

type Checked = Result<(), Box<dyn std::error::Error + Send + Sync>>;
type Job = (String, u64);

pub(super) async fn run(lab: &Arc<Lab>) {
    let kind = lab.rng().below(5);
    let trial = async move |program: Program| {
        let space = program.space.without_timeout();
        match kind {
            0 if program.lab.plan.claims.is_sealed => {
                let key = space
                    .raw()
                    .create_sealing_key(&[Protection::Open], &[])
                    .await?;
                drop_claims(&program.lab, &space.sealed(&key)).await
            }
            0 => drop_claims(&program.lab, &space).await,
            1 => put_back_after_staging(&program.lab, &space).await,
            2 => stop_gracefully(&program.lab, &space).await,
            3 => give_up(&program.lab, &space).await,
            _ => isolate_poison(&program.lab, &space).await,
        }
    };
    let checked = match timeout(TRIAL_MAX, lab.run("alice", Faults::None, trial)).await {
        Ok(Some(checked)) => checked.map_err(|broken| broken.to_string()),
        _ => Err(format!("a service gets on: kind {kind}")),
    };
    lab.ledger().mark("service on tuples");
    lab.check(checked);
}

fn ensure(holds: bool, promise: &str) -> Checked {
    holds.then_some(()).ok_or(promise.into())
}

fn jobs() -> TypedTemplate<Job> {
    template!["job", ?u64]
}

async fn write_jobs<M: Mode>(space: &Space<M>) -> Result<(), Error> {
    let all = (0..JOBS).map(|number| ("job", number));
    space.out_all(all).await.map(drop)
}

/// Removes all jobs, in a loop around `select!` with a busy timer.
async fn check_undelivered<M: Mode>(space: &Space<M>, count: u64, promise: &str) -> Checked {
    for _ in 0..count {
        space.rd(jobs()).await?;
        let mut turns = 0..TURNS_MAX;
        let claim = loop {
            turns
                .next()
                .ok_or("the next call continues a dropped claim")?;
            if let Ok(claim) = timeout(TURN, space.claim(jobs())).await {
                break claim?;
            }
        };
        ensure(claim.deliveries() == 1, promise)?;
        claim.remove().await?;
    }
    Ok(())
}

async fn drop_claims<M: Mode>(lab: &Lab, space: &Space<M>) -> Checked {
    let space = space.with_lease_ttl(Lease::TTL_MAX);
    write_jobs(&space).await?;
    for polls in 1..=8 {
        if let Some(claim) = lab.cut_after(polls, space.claim(jobs())).await {
            claim?.put_back().await?;
        }
        sleep(lab.rng().one_of([Duration::ZERO, SETTLING])).await;
    }
    sleep(SETTLING).await;
    let visible = space.rd_all(jobs()).await?.len() as u64;
    ensure(visible == JOBS, "a dropped claim hides nothing")?;
    check_undelivered(&space, JOBS, "a dropped claim counts no delivery").await
}

async fn put_back_after_staging(lab: &Lab, space: &Space) -> Checked {
    space.out(("job", 0)).await?;
    let claim = space.claim(jobs()).await?;
    lab.cut_after(1, claim.commit([("part", 1), ("part", 2)]))
        .await;
    claim.put_back().await?;
    sleep(SETTLING).await;
    space.claim(jobs()).await?.commit([("whole",)]).await?;
    sleep(4 * SETTLING).await;
    let staged = template!["part", _].template().with_scope(Scope::All);
    let is_tidy = space.raw().rd_all(staged).await?.is_empty();
    ensure(
        is_tidy,
        "no staged tuple outlasts the commit of a tuple that was put back",
    )
}

/// Stops a worker whose handlers hang or fail. Its process then ends by itself, or is killed.
async fn stop_gracefully(lab: &Arc<Lab>, space: &Space) -> Checked {
    write_jobs(space).await?;
    let work = async |program: Program| {
        let worker = program.space.worker(jobs()).slots(2).grace(2 * SETTLING);
        let (stopper, seen) = (worker.stopper(), worker.stopper());
        let handle = move |(_, number): Job| {
            let stopper = seen.clone();
            async move {
                while number != BAD || !stopper.is_stopping() {
                    sleep(Duration::from_millis(100)).await;
                }
                Err::<(), _>("the signal has also hit the handler")
            }
        };
        let stopping = async {
            sleep(program.lab.up_to(4)).await;
            stopper.stop();
            sleep(SETTLING).await;
            match program.lab.rng().below(3) {
                0 => program.process.crash(),
                1 => stopper.stop(),
                _ => {}
            }
        };
        tokio::join!(worker.run(handle), stopping).0
    };
    lab.run("w1", Faults::None, work).await.transpose()?;
    check_undelivered(space, JOBS, "a graceful stop counts no delivery").await
}

async fn give_up(lab: &Lab, space: &Space) -> Checked {
    write_jobs(space).await?;
    let (began, hangs) = (lab.now(), lab.rng().chance(500));
    let calls = Arc::new(Mutex::new(BTreeMap::<u64, u32>::new()));
    let counted = Arc::clone(&calls);
    let handle = move |(_, number): Job| {
        let mut calls = counted.lock().expect("not poisoned");
        let call = *calls
            .entry(number)
            .and_modify(|call| *call += 1)
            .or_insert(1);
        async move {
            match number {
                BAD if hangs => pending().await,
                BAD => Outcome::Failed("broken".into()),
                0 if call <= 4 => Outcome::Declined("not yet".into()),
                _ => Outcome::Done([("done", number)]),
            }
        }
    };
    let worker = space.worker(jobs()).time_limit(Duration::from_secs(1));
    let worked = worker
        .slots(2)
        .backoff(4 * SETTLING)
        .until_empty()
        .run(handle)
        .await;
    let cause = if hangs { "time limit" } else { "broken" };
    let is_reported =
        matches!(&worked, Err(Error::DeadLetter { reason, .. }) if reason.contains(cause));
    ensure(
        is_reported,
        "wait_none reports a dead letter with its reason",
    )?;
    let attempts = calls.lock().expect("not poisoned")[&BAD];
    ensure(attempts == 3, "a tuple has three attempts")?;
    ensure(lab.now() - began >= 12 * SETTLING, "the back-off doubles")?;
    let done = space.rd_all(template!["done", _]).await?.len() as u64;
    ensure(done == JOBS - 1, "a decline counts no attempt")?;
    space.retry_dead_letters(jobs()).await?;
    check_undelivered(space, 1, "a retried tuple has no deliveries").await?;
    Ok(space.wait_none(jobs()).await?)
}

/// One job crashes its workers while the others run beside it. In a lazy run, it is a descendant.
async fn isolate_poison(lab: &Arc<Lab>, space: &Space) -> Checked {
    let is_lazy = lab.rng().chance(500);
    if is_lazy {
        space.out(("job", JOBS)).await?;
    } else {
        write_jobs(space).await?;
    }
    let work = async move |program: Program| {
        let worker = program.space.worker(jobs()).slots(JOBS as usize);
        let worker = worker.claim_ttl(Duration::from_secs(4)).until_empty();
        let handle = move |(_, number): Job| {
            let process = Arc::clone(&program.process);
            async move {
                sleep(Duration::from_secs(if number == BAD { 2 } else { 5 })).await;
                match number {
                    JOBS => return (0..JOBS).map(|child| ("job", child)).collect(),
                    BAD => process.crash(),
                    _ => return vec![("done", number)],
                }
                pending().await
            }
        };
        worker
            .expand_for(TRIAL_MAX * is_lazy.into())
            .run(handle)
            .await
    };
    let worked = lab.run_to_end("w1", Faults::None, work).await;
    ensure(
        matches!(worked, Err(Error::DeadLetter { .. })),
        "a poison tuple becomes a dead letter",
    )?;
    let done = space.rd_all(template!["done", _]).await?.len() as u64;
    ensure(
        done == JOBS - 1,
        "only the poison tuple becomes a dead letter",
    )
}
