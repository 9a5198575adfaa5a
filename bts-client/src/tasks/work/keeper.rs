//! The life of a claim. One future takes a task, prepares it, offers it to a slot, waits for the ending, and records it. It runs on the
//! client's thread, and renews the claim all the while.
//!
//! The slot and the keeper talk through channels. A slot that goes away closes its channel, so no destructor has work to do.

use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};

use super::context::Context;
use super::gate::Turn;
use super::held::{Held, State};
use super::job::Job;
use super::prepare::{Obstacle, Ready, is_wanted, prepare};
use super::take::{Take, Taken};
use crate::access::now_ms;
use crate::clock::uptime;
use crate::error::Error;
use crate::mutex::lock;
use crate::tasks::record::{
    Event, Failure, FailureKind, FailureReason, Fingerprint, LOST_BEFORE_ALONE, Task, TaskState,
    batch,
};
use crate::tasks::store::{Applied, CONCURRENT, Queue, patiently};
use crate::tuple::Field;

/// What a slot gets.
#[derive(Debug)]
pub(super) struct Offer {
    pub(super) inputs: Vec<Field>,
    pub(super) job: Job,
    /// Dropping this returns the task to the queue.
    pub(super) ending: oneshot::Sender<Ending>,
    /// Receives whether the ending was recorded.
    pub(super) recorded: oneshot::Receiver<Result<(), Error>>,
}

/// How a claim ends.
#[derive(Debug)]
pub(super) enum Ending {
    /// The outcomes of the first inputs. There is at least one.
    Outcomes(Vec<batch::Item>),
    Fail(Failure),
    Decline(String),
    Step(Event),
}

/// The slot that a keeper works for.
enum Slot {
    /// It waits for an offer.
    Waiting(oneshot::Sender<Result<Offer, Error>>),
    /// It has the task, and learns here whether its ending was recorded.
    Served(oneshot::Sender<Result<(), Error>>),
    Gone,
}

struct Keeper {
    worker: Arc<Context>,
    number: usize,
    slot: Slot,
    /// Becomes true when the client closes. The client then waits until this receiver is dropped.
    closing: watch::Receiver<bool>,
    /// A task that runs alone must not share the blame for a crash with one whose outcome is not recorded yet.
    turn: Option<Turn>,
}

/// Waits for a task that may run in the slot with this number. If the future is dropped, the task returns to the queue.
pub(super) async fn claim(worker: &Arc<Context>, number: usize) -> Result<Offer, Error> {
    let client = &worker.queue().entries().shared;
    let (sender, offer) = oneshot::channel();
    let keeper = Keeper {
        worker: Arc::clone(worker),
        number,
        slot: Slot::Waiting(sender),
        closing: client.closing.subscribe(),
        turn: None,
    };
    let busy = worker.busy.subscribe();
    let running = Box::pin(async move {
        keeper.run().await;
        drop(busy);
    });
    client.spawn(running).map_err(Error::from)?;
    offer.await.unwrap_or(Err(Error::Closed))
}

impl Keeper {
    async fn run(mut self) {
        let mut result = Ok(());
        while matches!(&self.slot, Slot::Waiting(it) if !it.is_closed()) && result.is_ok() {
            result = match self.handle_one_task().await {
                Err(Error::ClaimLost { .. }) if matches!(self.slot, Slot::Waiting(_)) => Ok(()),
                result => result,
            };
        }
        match (self.slot, result) {
            (Slot::Waiting(offer), Err(error)) => drop(offer.send(Err(error))),
            (Slot::Served(recorded), result) => drop(recorded.send(result)),
            _ => {}
        }
    }

    async fn handle_one_task(&mut self) -> Result<(), Error> {
        let worker = Arc::clone(&self.worker);
        let permit = tokio::select! {
            biased;
            gone = self.slot_gone() => return gone,
            permit = worker.gate.pass(worker.queue(), &worker.name) => permit?,
        };
        let take = Take::new(&worker);
        let taken = tokio::select! {
            biased;
            taken = take.run() => taken?,
            // The next round ends the keeper.
            _ = self.slot_gone() => take.abandon().await?,
        };
        drop(permit);
        let Some(taken) = taken else {
            return Ok(());
        };
        let state = match taken.stored.task.claim_token() {
            Some(token) if token == take.token.value => self.hold(taken).await?,
            // The claim belongs to another slot again.
            Some(_) => return Ok(()),
            None => State::Ended(taken.stored),
        };
        // The outcome is recorded. What is left undone here expires, or is done by another worker.
        if let Err(error) = Box::pin(tidy_up(&worker, state)).await {
            tracing::warn!(%error, "cannot tell the dependants of a task, or drop old results");
        }
        Ok(())
    }

    /// Keeps a claim until it ends.
    async fn hold(&mut self, taken: Taken) -> Result<State, Error> {
        let sent_at = taken.sent_at;
        let held = Held::new(&self.worker, taken, self.number);
        if self.worker.settings.slots > 1 {
            let age_ms = now_ms().abs_diff(held.claimed.task.pushed_ms());
            self.worker.gate.note_claim(Duration::from_millis(age_ms));
        }
        let ended = tokio::select! {
            biased;
            ended = self.serve(&held, sent_at) => ended,
            error = held.keep_renewing() => Err(error),
        };
        if let (Err(error), false) = (&ended, held.job.is_stopped()) {
            tracing::warn!(task = held.job.id(), %error, "stopping a task");
        }
        held.job.stop();
        self.turn = None;
        if let (Err(Error::ClaimLost { .. }), Slot::Served(_)) = (&ended, &self.slot) {
            lock(&self.worker.worked).lost += 1;
        }
        ended.map(|()| held.into_state())
    }

    /// Lets the slot run the task if it may run, and applies the step that ends the claim.
    async fn serve(&mut self, held: &Held, sent_at: Duration) -> Result<(), Error> {
        let worker = Arc::clone(&self.worker);
        let preparing = async {
            let ready = prepare(&worker, &held.claimed).await?;
            let is_suspect = held.claimed.task.lost_claims() >= LOST_BEFORE_ALONE;
            match worker.gate.turn(is_suspect).await {
                Some(turn) => Ok((ready, turn, is_suspect)),
                None => Err(Obstacle::Event(Event::Release)),
            }
        };
        let prepared = tokio::select! {
            biased;
            _ = self.slot_gone() => Err(Obstacle::Event(Event::Release)),
            prepared = preparing => prepared,
        };
        let (ready, turn, is_suspect) = match prepared {
            Ok(prepared) => prepared,
            Err(Obstacle::Declined(reason)) => {
                held.job.stop();
                return held.decline(reason).await;
            }
            Err(Obstacle::Event(event)) => return end(held, Ending::Step(event), None).await,
            Err(Obstacle::Failed(error)) => return Err(error),
        };
        self.turn = Some(turn);
        held.add_pieces(ready.pieces_bytes).await;
        held.job.begin();
        // A crash counts against a suspect only from now on. A worker that has slept may have lost the claim.
        if is_suspect || uptime().saturating_sub(sent_at) > 2 * held.renewal_interval() {
            held.apply(&Event::Renew(held.job.renewal())).await?;
        }
        self.run_in_slot(held, ready).await
    }

    async fn run_in_slot(&mut self, held: &Held, ready: Ready) -> Result<(), Error> {
        let ending = self.offer(held.job.clone(), ready.inputs);
        let overruling = tokio::select! {
            biased;
            ending = ending => {
                let ending = ending.unwrap_or(Ending::Step(Event::Release));
                return end(held, ending, ready.fingerprint).await;
            }
            failure = time_limit(held) => Ending::Fail(failure),
            unwanted = until_unwanted(held) => {
                unwanted?;
                lock(&self.worker.worked).lost += 1;
                Ending::Step(Event::Remove)
            }
            // The function may still be running, so the claim is left to expire.
            () = closes(&mut self.closing) => {
                held.job.stop();
                return Err(Error::Closed);
            }
        };
        // The slot's own ending comes too late now.
        if let Slot::Served(recorded) = std::mem::replace(&mut self.slot, Slot::Gone) {
            let _ = recorded.send(Err(held.lost()));
        }
        end(held, overruling, None).await
    }

    /// Passes the task to the slot. If the slot is gone, the returned channel is closed.
    fn offer(&mut self, job: Job, inputs: Vec<Field>) -> oneshot::Receiver<Ending> {
        let (ending, ended) = oneshot::channel();
        let (record, recorded) = oneshot::channel();
        if let Slot::Waiting(slot) = std::mem::replace(&mut self.slot, Slot::Served(record)) {
            let _ = slot.send(Ok(Offer {
                inputs,
                job,
                ending,
                recorded,
            }));
        }
        ended
    }

    /// Waits until the slot no longer waits for an offer. Fails if the client closes first.
    async fn slot_gone(&mut self) -> Result<(), Error> {
        let Slot::Waiting(slot) = &mut self.slot else {
            return Ok(());
        };
        tokio::select! {
            biased;
            () = slot.closed() => Ok(()),
            () = closes(&mut self.closing) => Err(Error::Closed),
        }
    }
}

async fn closes(closing: &mut watch::Receiver<bool>) {
    let _ = closing.wait_for(|it| *it).await;
}

/// Applies the last step of a claim. A run needs the fingerprint of its input.
async fn end(held: &Held, ending: Ending, input: Option<Fingerprint>) -> Result<(), Error> {
    held.job.stop();
    match ending {
        Ending::Outcomes(items) => held.record(items, input).await,
        Ending::Fail(failure) => held.fail(failure).await,
        // The reason may hold for the first input alone. The map makes a task of each input, so that none waits for another.
        Ending::Decline(reason) if held.claimed.task.is_batch() => {
            held.apply(&Event::Abort(FailureReason::Declined, reason))
                .await
        }
        Ending::Decline(reason) => held.decline(reason).await,
        Ending::Step(event) => held.apply(&event).await,
    }
}

/// Waits until the attempt has reached its time limit, unless the slot has stopped it before.
async fn time_limit(held: &Held) -> Failure {
    let limits = held.claimed.task.terms.limits.on(held.worker.setup.limits);
    if let Some(limit) = limits.time_limit_ms.map(Duration::from_millis)
        && timeout(limit, held.job.stopped()).await.is_err()
    {
        let error = format!("the time limit of {limit:?} has passed");
        return Failure::new(FailureKind::TimeLimit, error);
    }
    std::future::pending().await
}

/// Waits until the entry with which the task ends no longer wants it. The timer of the claim has taken the place of that expiry.
async fn until_unwanted(held: &Held) -> Result<(), Error> {
    if held.claimed.task.terms.parent.is_none() {
        return std::future::pending().await;
    }
    loop {
        sleep(held.renewal_interval()).await;
        if !Box::pin(is_wanted(&held.worker, &held.claimed)).await? {
            return Ok(());
        }
    }
}

/// Follows the last step that this worker has applied to a task.
async fn tidy_up(worker: &Context, state: State) -> Result<(), Error> {
    let queue = worker.queue();
    let mut written = match state {
        State::Ended(written) => written,
        State::Discarded(task) => return remove_signals(queue, &task).await,
        State::Holding(_) | State::Removed | State::Lost(_) => return Ok(()),
    };
    let announced = queue.announce(&mut written).await?;
    if written.task.state() == TaskState::Done {
        remove_signals(queue, &written.task).await?;
    }
    if announced != Applied::Removed && worker.room.note(&written) {
        patiently(|| worker.room.make_room(queue)).await?;
    }
    Ok(())
}

/// Removes the signals that only this task has used.
async fn remove_signals(queue: &Queue, succeeded: &Task) -> Result<(), Error> {
    if !succeeded.has_dependencies() {
        return Ok(());
    }
    let all = queue.dependencies_of(succeeded).await?;
    let own = all.filter(|it| !it.are_shared).map(|it| it.list);
    let remove = |awaited| async move { patiently(|| queue.remove_signal(&awaited)).await };
    let signals = stream::iter(own.unwrap_or_default()).map(Ok);
    signals.try_for_each_concurrent(CONCURRENT, remove).await
}
