//! The claimer of a worker. It reserves as many tasks as the worker wants, and starts a keeper for each. Their claims leave together,
//! so they share a signature, packets and disk syncs.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bts_core::client::Reserved;
use bts_core::template::Template;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::keeper::{self, Admission, closes};
use super::line::Line;
use super::room::POLL_EVERY;
use crate::error::Error;
use crate::host;
use crate::tasks::record::tuple::{Position, Stage};

/// A worker that finds several tasks, but fewer than it wants, has caught up with a busy submitter. It pauses for this time, so that
/// the next read finds more.
const GATHER: Duration = Duration::from_millis(20);
/// Workers with short tasks wait for the cluster, so competing for tasks only slows all of them down. They back off instead: for about
/// the time of the contended read, doubled for each one before it.
const BACKOFF_MAX: Duration = Duration::from_secs(3);

/// Closes the line when it ends, or if a closed client never runs it.
struct Claimer {
    line: Arc<Line>,
    /// The number of recent reads that were contended.
    contended: u32,
}

/// One read for claimable tasks.
struct Read {
    reserved: Reserved,
    asked_for: usize,
    admission: Admission,
    took: Duration,
}

/// Starts the claimer, which ends with the worker or its client.
pub(super) fn start(worker: &Arc<Context>) {
    let client = &worker.queue().entries().shared;
    let mut claimer = Claimer {
        line: Arc::clone(&worker.line),
        contended: 0,
    };
    let mut closing = client.closing.subscribe();
    let mut alive = worker.alive.subscribe();
    let worker = Arc::downgrade(worker);
    // Only a forked process cannot spawn, and its first claim says so.
    let _ = client.spawn(async move {
        tokio::select! {
            biased;
            () = closes(&mut closing) => {}
            _ = alive.changed() => {}
            () = Box::pin(claimer.run(worker)) => {}
        }
    });
}

impl Claimer {
    async fn run(&mut self, worker: Weak<Context>) {
        loop {
            self.line.until_wanted().await;
            let Some(worker) = worker.upgrade() else {
                return;
            };
            let read = tokio::select! {
                biased;
                () = self.line.until_unwanted() => continue,
                read = reserve(&worker) => read,
            };
            let pause = match read {
                Ok(read) => self.claim(&worker, read),
                Err(error) => {
                    self.line.fail(&error);
                    continue;
                }
            };
            drop(worker);
            // The keepers send their claims before the next read.
            match pause.is_zero() {
                true => yield_now().await,
                false => sleep(pause).await,
            }
            self.line.note_pause(pause);
        }
    }

    /// Starts the keepers, and returns the pause before the next read.
    fn claim(&mut self, worker: &Arc<Context>, read: Read) -> Duration {
        let Reserved {
            found,
            was_contended,
        } = read.reserved;
        let count = found.len();
        self.line.limit_ahead(worker.room.ahead_max());
        for version in found.into_iter().take(wanted(worker)) {
            keeper::start(worker, version, read.admission);
        }
        self.contended = match was_contended {
            true => self.contended.saturating_add(1),
            false => self.contended / 2,
        };
        if was_contended && self.line.has_short_tasks() {
            let factor = 2u32.saturating_pow(self.contended);
            let mean = read.took.saturating_mul(factor).min(BACKOFF_MAX);
            return mean.mul_f64(0.5 + host::random::<f64>());
        }
        match (2..read.asked_for).contains(&count) {
            true => GATHER,
            false => Duration::ZERO,
        }
    }
}

impl Drop for Claimer {
    fn drop(&mut self) {
        self.line.close();
    }
}

/// Waits for claimable tasks for which the worker has room. Finds none if the caller is to try again.
async fn reserve(worker: &Context) -> Result<Read, Error> {
    let queue = worker.queue();
    worker.gate.pass(queue, &worker.name).await?;
    let claimable = worker.in_scope(Position::Stage, Stage::Claimable);
    let count = wanted(worker).max(1);
    let others = worker.claims() + count as u64 - 1;
    if worker.room.is_limited(queue, others).await? {
        return Ok(Read {
            reserved: Box::pin(reserve_within_room(worker, &claimable)).await?,
            asked_for: 1,
            admission: Admission::Counted,
            took: Duration::ZERO,
        });
    }
    let has_lost = worker.has_lost_a_race.swap(false, Ordering::Relaxed);
    let began = Instant::now();
    let mut reserved = tokio::select! {
        biased;
        reserved = queue.entries().reserve(claimable, true, count, has_lost) => reserved?,
        () = worker.room.limited() => Reserved::default(),
    };
    reserved.was_contended |= has_lost;
    Ok(Read {
        reserved,
        asked_for: count,
        admission: Admission::Assumed,
        took: began.elapsed(),
    })
}

/// Reserves only one task, because each claim changes the room for the next.
async fn reserve_within_room(worker: &Context, claimable: &Template) -> Result<Reserved, Error> {
    let queue = worker.queue();
    for source in worker
        .room
        .sources(queue, claimable, worker.claims())
        .await?
    {
        let reserved = queue.entries().reserve(source, false, 1, false).await?;
        if !reserved.found.is_empty() {
            return Ok(reserved);
        }
    }
    sleep(POLL_EVERY).await;
    Ok(Reserved::default())
}

/// A worker that may be broken tries one task at a time.
fn wanted(worker: &Context) -> usize {
    match worker.gate.is_failing() {
        true => worker.line.wanted().min(1),
        false => worker.line.wanted(),
    }
}
