//! The life of a claim. One future takes a task, gets a slot, prepares the task, offers it, and records its ending. It runs on the
//! client's thread, and renews the claim all the while.
//!
//! The slot and the keeper talk through channels. A slot that goes away closes its channel.

use std::sync::Arc;
use std::time::Duration;

use bts_core::codec::encoded_len;
use bts_core::message::FoundVersion;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::context::{Context, Token};
use super::gate::Turn;
use super::held::{Held, State};
use super::job::Job;
use super::line::{self, Place};
use super::log;
use super::offer::{Ending, Offer};
use super::prepare::{Attempt, Obstacle, Ready, is_wanted, prepare};
use super::take::{Taken, take};
use super::workspace::Workspace;
use crate::error::Error;
use crate::mutex::lock;
use crate::tasks::record::tuple::OUTPUT_BYTES_MAX;
use crate::tasks::record::{
    Event, Failure, FailureKind, FailureReason, LOST_BEFORE_ALONE, TaskState,
};
use crate::tasks::store::{Applied, CONCURRENT, Queue, Stored, patiently};
use crate::tuple::Field;

/// What the claimer knows about the room for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The latest count has shown room for all submitters.
    Assumed,
    /// There is room for this task, though not for all.
    Counted,
}

/// The slot that a keeper works for.
enum Slot {
    /// The keeper has none yet.
    Unassigned,
    /// It waits for an offer.
    Waiting(line::Slot),
    /// It has the task, and learns here whether its ending was recorded.
    Served(oneshot::Sender<Result<(), Error>>),
    Gone,
}

/// Which slot a task has got, and when.
#[derive(Clone, Copy)]
struct Assigned {
    number: Option<usize>,
    at: Instant,
}

struct Keeper {
    worker: Arc<Context>,
    slot: Slot,
    /// Becomes true when the client closes. The client then waits until this receiver is dropped.
    closing: watch::Receiver<bool>,
    /// A task that runs alone must not share the blame for a crash with one whose outcome is not recorded yet.
    turn: Option<Turn>,
}

/// Starts the keeper of a claimable version.
pub(super) fn start(worker: &Arc<Context>, found: FoundVersion, admission: Admission) {
    let client = &worker.queue().entries().shared;
    let place = worker.line.add_claim();
    let token = worker.new_token();
    let mut keeper = Keeper {
        worker: Arc::clone(worker),
        slot: Slot::Unassigned,
        closing: client.closing.subscribe(),
        turn: None,
    };
    let busy = worker.busy.subscribe();
    let running = Box::pin(async move {
        let result = keeper.run(found, admission, place, token).await;
        keeper.report(result);
        drop(busy);
    });
    client
        .spawn(running)
        .expect("the claimer runs in the client's process");
}

impl Keeper {
    async fn run(
        &mut self,
        found: FoundVersion,
        admission: Admission,
        mut place: Place,
        token: Token,
    ) -> Result<(), Error> {
        let worker = Arc::clone(&self.worker);
        let is_ahead = place.is_ahead;
        // A claim may wait for quota, and must not keep the worker from the tasks of other submitters.
        let unneeded = async {
            tokio::select! {
                biased;
                () = place.until_unneeded() => {}
                () = closes(&mut self.closing) => {}
                () = worker.room.limited(), if admission == Admission::Assumed => {}
            }
        };
        let Some(taken) = take(&worker, found, &token, is_ahead, unneeded).await? else {
            return Ok(());
        };
        let state = match taken.stored.task.claim_token() {
            Some(value) if value == token.value => self.hold(taken, place).await?,
            // The claim belongs to another keeper again.
            Some(_) => return Ok(()),
            None => {
                drop(place);
                State::Ended(taken.stored)
            }
        };
        // The outcome is recorded. What is left undone here expires, or is done by another worker.
        if let Err(error) = Box::pin(tidy_up(&worker, state)).await {
            tracing::warn!(%error, "cannot tell the dependants of a task, or drop old results");
        }
        Ok(())
    }

    /// Tells the slot how the claim has ended, or lets it wait for another task.
    fn report(self, result: Result<(), Error>) {
        let line = &self.worker.line;
        match (self.slot, result) {
            (Slot::Served(recorded), result) => drop(recorded.send(result)),
            (Slot::Waiting(slot), Ok(()) | Err(Error::ClaimLost { .. })) => line.put_back(slot),
            (Slot::Waiting(slot), Err(error)) => drop(slot.offer.send(Err(error))),
            (Slot::Gone, _) | (Slot::Unassigned, Ok(()) | Err(Error::ClaimLost { .. })) => {}
            (Slot::Unassigned, Err(error)) => line.fail(&error),
        }
    }

    /// Keeps a claim until it ends.
    async fn hold(&mut self, taken: Taken, place: Place) -> Result<State, Error> {
        let held = Held::new(&self.worker, taken);
        let ended = tokio::select! {
            biased;
            ended = self.serve(&held, place) => ended,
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

    /// Lets a slot run the task if it may run, and applies the step that ends the claim.
    async fn serve(&mut self, held: &Held, place: Place) -> Result<(), Error> {
        let worker = Arc::clone(&self.worker);
        let slot = tokio::select! {
            biased;
            () = closes(&mut self.closing) => None,
            slot = place.slot(held.age()) => slot,
        };
        let Some(slot) = slot else {
            return end(held, Ending::Step(Event::Release), Attempt::default()).await;
        };
        let assigned = Assigned {
            number: slot.number,
            at: Instant::now(),
        };
        self.slot = Slot::Waiting(slot);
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
            () = self.slot_gone() => Err(Obstacle::Event(Event::Release)),
            prepared = preparing => prepared,
        };
        let (ready, turn, is_suspect) = match prepared {
            Ok(prepared) => prepared,
            Err(Obstacle::Declined(reason)) => {
                held.job.stop();
                return held.decline(reason).await;
            }
            Err(Obstacle::Event(event)) => {
                return end(held, Ending::Step(event), Attempt::default()).await;
            }
            Err(Obstacle::Failed(error)) => return Err(error),
        };
        self.turn = Some(turn);
        held.add_files(&ready.own_files).await?;
        if let Some(workspace) = &ready.attempt.workspace {
            let files = workspace
                .manifest
                .files
                .keys()
                .map(|it| it.as_path().into());
            held.job.set_files(workspace.path.clone(), files.collect());
        }
        held.job.begin(assigned.number.unwrap_or(0));
        // A crash counts against some tasks only from now on. A worker that has slept may have lost the claim.
        if is_suspect || held.is_doubtful || held.age() > 2 * held.renewal_interval() {
            held.apply(&Event::Renew(held.job.renewal())).await?;
        }
        self.run_in_slot(held, ready, assigned).await
    }

    async fn run_in_slot(
        &mut self,
        held: &Held,
        ready: Ready,
        assigned: Assigned,
    ) -> Result<(), Error> {
        let Ready {
            inputs, attempt, ..
        } = ready;
        let offered = self.offer(held.job.clone(), inputs, attempt.workspace.clone());
        let running = async {
            let ending = self.until_ended(held, offered, assigned).await;
            held.job.stop();
            ending
        };
        let (ending, ()) = tokio::join!(biased; running, log::publish(held));
        end(held, ending?, attempt).await
    }

    /// Waits for the slot's ending, or for a reason to overrule it.
    async fn until_ended(
        &mut self,
        held: &Held,
        ending: oneshot::Receiver<Ending>,
        assigned: Assigned,
    ) -> Result<Ending, Error> {
        let overruling = tokio::select! {
            biased;
            ending = ending => {
                let ending = ending.unwrap_or(Ending::Step(Event::Release));
                let has_files = held.job.directory().is_some();
                match assigned.number.is_some() && !has_files && is_small_success(&ending) {
                    true => self.worker.line.note_finished(assigned.at.elapsed()),
                    false => self.worker.line.note_other(),
                }
                return Ok(ending);
            }
            failure = time_limit(held) => Ending::Fail(failure),
            unwanted = until_unwanted(held) => {
                unwanted?;
                lock(&self.worker.worked).lost += 1;
                Ending::Step(Event::Remove)
            }
            // The function may still be running, so the claim is left to expire.
            () = closes(&mut self.closing) => return Err(Error::Closed),
        };
        // The slot's own ending comes too late now.
        if let Slot::Served(recorded) = std::mem::replace(&mut self.slot, Slot::Gone) {
            let _ = recorded.send(Err(held.lost()));
        }
        Ok(overruling)
    }

    /// Passes the task to the slot. If the slot is gone, the returned channel is closed.
    fn offer(
        &mut self,
        job: Job,
        inputs: Vec<Field>,
        workspace: Option<Arc<Workspace>>,
    ) -> oneshot::Receiver<Ending> {
        let (ending, ended) = oneshot::channel();
        let (record, recorded) = oneshot::channel();
        if let Slot::Waiting(slot) = std::mem::replace(&mut self.slot, Slot::Served(record)) {
            let _ = slot.offer.send(Ok(Offer {
                inputs,
                job,
                _workspace: workspace,
                ending,
                recorded,
            }));
        }
        ended
    }

    /// Waits until the slot no longer waits for an offer, or the client closes.
    async fn slot_gone(&mut self) {
        let Slot::Waiting(slot) = &mut self.slot else {
            return;
        };
        tokio::select! {
            biased;
            () = slot.offer.closed() => {}
            () = closes(&mut self.closing) => {}
        }
    }
}

pub(super) async fn closes(closing: &mut watch::Receiver<bool>) {
    let _ = closing.wait_for(|it| *it).await;
}

/// Failures must not make a worker claim faster. Neither must large results, which wait in memory until they are uploaded.
fn is_small_success(ending: &Ending) -> bool {
    let Ending::Outcomes(items) = ending else {
        return false;
    };
    items.iter().all(Result::is_ok) && encoded_len(items) <= OUTPUT_BYTES_MAX
}

/// Applies the last step of a claim.
async fn end(held: &Held, ending: Ending, attempt: Attempt) -> Result<(), Error> {
    held.job.stop();
    match ending {
        Ending::Outcomes(items) => held.record(items, attempt).await,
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
        State::Discarded(stored) => return remove_signals(queue, &stored).await,
        State::Holding(_) | State::Removed | State::Lost(_) => return Ok(()),
    };
    let announced = queue.announce(&mut written).await?;
    if written.task.state() == TaskState::Done {
        remove_signals(queue, &written).await?;
    }
    if announced != Applied::Removed && worker.room.note(&written) {
        patiently(|| worker.room.make_room(queue)).await?;
    }
    Ok(())
}

/// Removes the signals that only this task has used.
async fn remove_signals(queue: &Queue, succeeded: &Stored) -> Result<(), Error> {
    if !succeeded.task.has_dependencies() {
        return Ok(());
    }
    let all = queue.dependencies_of(succeeded).await?;
    let own = all.filter(|it| !it.are_shared).map(|it| it.list);
    let remove = |awaited| async move { patiently(|| queue.remove_signal(&awaited)).await };
    let signals = stream::iter(own.unwrap_or_default()).map(Ok);
    signals.try_for_each_concurrent(CONCURRENT, remove).await
}
