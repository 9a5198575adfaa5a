//! The I/O of one claim, which is a lease on a task. One future takes the task, prepares it,
//! assigns it to a slot, and records the outcome. The future reports each step to the scheduler,
//! and waits for instructions. It runs on the client's thread, and renews the claim throughout.
//!
//! | module | contents |
//! |---|---|
//! | `take` | wins the claim |
//! | `prepare` | checks that the task may run now, and reads its input |
//! | `held`, `log` | renew the claim, record outcomes, and publish the log |

mod held;
mod log;
mod prepare;
mod take;

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bts_core::codec::encoded_len;
use bts_core::message::FoundVersion;
use futures_util::{StreamExt, TryStreamExt, stream};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::assignment::Assignment;
use super::attempt::{Disposition, Start};
use super::context::{Context, Token};
use super::mailbox::{Allocation, Instruction, Mailbox, Message, Taker};
use super::scheduler::{self, ClaimId, ClaimSummary, Ran, Won};
use crate::error::Error;
use crate::runtime::shutdown::ShutdownGuard;
use crate::tasks::record::tuple::OUTPUT_BYTES_MAX;
use crate::tasks::record::{Event, FailureReason, LOST_BEFORE_ALONE, TaskState};
use crate::tasks::store::{Applied, CONCURRENT, Queue, Stored, with_retry};
use crate::work::Worked;
use held::{Held, State};
use prepare::{Obstacle, Ready, is_wanted, prepare};
use take::{Take, Taken, take};

/// How long the log stays open for a task that cleans up after its time limit.
const LAST_OUTPUT_TIME: Duration = Duration::from_secs(2);
/// After this many failures at stopping workers, each further one uses an attempt, because the task may
/// be why its workers stop.
const FORGIVEN_MAX: u32 = 10;

struct ClaimDriver {
    id: ClaimId,
    worker: Arc<Context>,
    mailbox: Mailbox,
    instructions: Instructions,
    shutdown: ShutdownGuard,
    /// Tells the slot, once it has the task, whether its outcomes were recorded.
    recorded: Option<oneshot::Sender<Result<(), Error>>>,
    end: ClaimSummary,
}

struct Instructions {
    receiver: mpsc::UnboundedReceiver<Instruction>,
}

/// Why a task left its slot.
enum Left {
    /// The slot has dropped its assignment, or the program has ended the worker.
    Dropped,
    /// The slot has not accepted the task in time.
    Recalled,
    TimeLimit,
    /// The task's parent (a heartbeat or a checked task) no longer wants the task.
    Unwanted,
}

/// Starts to claim a version. Returns the channel for the scheduler's instructions.
pub(super) fn start(
    worker: Arc<Context>,
    mailbox: Mailbox,
    id: ClaimId,
    found: FoundVersion,
    is_ahead: bool,
) -> mpsc::UnboundedSender<Instruction> {
    let client = &worker.queue().entries().shared;
    let (instructions, receiver) = mpsc::unbounded_channel();
    let token = worker.new_token();
    let mut claim = ClaimDriver {
        id,
        worker: Arc::clone(&worker),
        mailbox,
        instructions: Instructions { receiver },
        shutdown: client.shutdown.guard(),
        recorded: None,
        end: ClaimSummary::default(),
    };
    let running = Box::pin(async move {
        let result = claim.run(found, token, is_ahead).await;
        claim.report(result);
    });
    client
        .spawn(running)
        .expect("the driver runs in the client's process");
    instructions
}

impl Instructions {
    /// Returns the next instruction. When the client closes, the driver ends, and a task that has
    /// not started is requeued.
    async fn next(&mut self) -> Instruction {
        self.receiver.recv().await.unwrap_or(Instruction::Release)
    }

    /// Waits for [`Instruction::Release`], the only instruction that can arrive while the scheduler
    /// expects an event. Closes the channel, so that [`next`](Self::next) returns `Release` from
    /// then on.
    async fn released(&mut self) {
        self.next().await;
        self.receiver.close();
    }
}

impl ClaimDriver {
    async fn run(
        &mut self,
        found: FoundVersion,
        token: Token,
        is_ahead: bool,
    ) -> Result<(), Error> {
        let worker = Arc::clone(&self.worker);
        let taken = match take(
            &worker,
            found,
            token.value,
            is_ahead,
            self.instructions.released(),
        )
        .await?
        {
            Take::Won(taken) => *taken,
            Take::Lost => {
                self.end.has_lost_a_race = true;
                return Ok(());
            }
            Take::Nothing => return Ok(()),
        };
        let (state, charged) = match taken.stored.task.claim_token() {
            Some(value) if value == token.value => self.hold(taken).await?,
            // An earlier claim of this worker has regained the task.
            Some(_) => return Ok(()),
            None => (State::Ended(taken.stored), 0),
        };
        // The outcome is recorded. If the cleanup fails, the leftovers expire, or another worker
        // finishes the cleanup.
        match Box::pin(tidy_up(worker.queue(), state)).await {
            Ok(size) => self.end.size = size.map(|size| size + charged),
            Err(error) => tracing::warn!(%error, "cannot notify the dependants of a task"),
        }
        Ok(())
    }

    /// Tells the scheduler and the slot how the claim has ended.
    fn report(mut self, result: Result<(), Error>) {
        match &result {
            Ok(()) => {}
            Err(Error::ClaimLost { .. }) => {
                self.end.worked.lost += u64::from(self.recorded.is_some())
            }
            Err(error) => self.end.error = Some(error.clone()),
        }
        let end = std::mem::take(&mut self.end);
        self.tell(scheduler::Event::Ended(self.id, end));
        if let Some(recorded) = self.recorded {
            let _ = recorded.send(result);
        }
    }

    fn tell(&self, event: scheduler::Event) {
        let _ = self.mailbox.send(Message::Event(event));
    }

    /// Holds the claim until it ends. Returns the final state, and the bytes of the claim's charge.
    async fn hold(&mut self, taken: Taken) -> Result<(State, u64), Error> {
        let was_declined = taken.was_declined;
        let held = Held::new(&self.worker, taken);
        let won = Won {
            submitter: Some(held.claimed.submitter()),
            place: held.claimed.task.history.place,
            round_trip: held.age(),
            is_suspect: held.claimed.task.lost_claims() >= LOST_BEFORE_ALONE,
            was_declined,
        };
        self.tell(scheduler::Event::Won(self.id, won));
        let ended = tokio::select! {
            biased;
            ended = self.serve(&held, won) => ended,
            error = held.keep_renewing() => Err(error),
        };
        if let Err(error) = &ended
            && !held.execution.is_stopped()
        {
            tracing::warn!(task = held.execution.task_id, %error, "stopping a task");
        }
        held.execution.stop();
        ended.map(|()| held.into_state())
    }

    /// Runs the task in a slot, if the task may run, and applies the step that ends the claim.
    async fn serve(&mut self, held: &Held, won: Won) -> Result<(), Error> {
        let (ready, place) = match self.until_started(held).await {
            Ok(started) => started,
            Err(Obstacle::Declined(reason)) => {
                held.execution.stop();
                self.tell(scheduler::Event::Ran(self.id, Ran::Declined));
                return held.decline(reason).await;
            }
            Err(Obstacle::Event(event)) => {
                held.execution.stop();
                log_obstacle(held, &event);
                return held.apply(&event).await;
            }
            Err(Obstacle::Failed(error)) => return Err(held.give_up(error).await),
        };
        let mut slots = vec![place.slot.taker.number()];
        slots.extend(&place.further_slots);
        held.execution.start(Start {
            since: Instant::now(),
            slots,
            files: ready
                .record_context
                .workspace
                .as_ref()
                .map(|workspace| (workspace.directory.path().to_owned(), workspace.files())),
        });
        // Renew first, because a crash counts against a suspect or doubtful task only after this
        // renewal, and because a worker that was suspended may have lost the claim.
        if won.is_suspect || held.is_doubtful || held.age() > 2 * held.renewal_interval() {
            held.renew().await?;
        }
        self.run_in_slot(held, ready, place).await
    }

    async fn until_started(&mut self, held: &Held) -> Result<(Ready, Allocation), Obstacle> {
        let release = || Obstacle::from(Event::Release);
        let Instruction::Prepare = self.instructions.next().await else {
            return Err(release());
        };
        let preparing = async {
            let ready = prepare(&held.worker, &held.claimed).await?;
            held.add_files(&ready.own_files)
                .await
                .map_err(Obstacle::Failed)?;
            Ok(ready)
        };
        let ready = tokio::select! {
            biased;
            () = self.instructions.released() => Err(release()),
            ready = preparing => ready,
        }?;
        self.tell(scheduler::Event::Prepared(self.id));
        match self.instructions.next().await {
            Instruction::Start(place) => Ok((ready, place)),
            _ => Err(release()),
        }
    }

    async fn run_in_slot(
        &mut self,
        held: &Held,
        ready: Ready,
        place: Allocation,
    ) -> Result<(), Error> {
        let Allocation { slot, booking, .. } = place;
        let Ready {
            inputs,
            record_context,
            ..
        } = ready;
        let size_limit = held.worker.queue().space.size_limit();
        let (assignment, assigned) = Assignment::new(
            &held.execution,
            inputs,
            record_context.workspace.clone(),
            booking,
            size_limit,
            time_limit(held),
        );
        self.recorded = Some(assigned.recorded);
        // If the slot is gone, this drops the assignment.
        let _ = slot.assignment.send(Ok(assignment));
        let log_end = CancellationToken::new();
        let running = async {
            let left = self
                .until_left(held, &assigned.dropped, slot.taker, slot.patience)
                .await;
            let ending = held.execution.finish();
            if let Ok(Left::TimeLimit) = left {
                let _ = timeout(LAST_OUTPUT_TIME, assigned.dropped.cancelled()).await;
            }
            log_end.cancel();
            self.settle(held, left?, ending).await
        };
        let (ending, ()) = tokio::join!(biased; running, log::publish(held, &log_end));
        match ending? {
            None => held.apply(&Event::Remove).await,
            Some(Disposition::Outcomes(outcomes)) if outcomes.is_empty() => {
                let may_have_broken_worker =
                    held.worker.has_failed() && held.execution.is_accepted();
                let event = if may_have_broken_worker {
                    Event::Lose
                } else {
                    Event::Release
                };
                held.apply(&event).await
            }
            Some(Disposition::Outcomes(outcomes)) => {
                match held.record(outcomes, record_context).await {
                    Ok(worked) => self.end.worked = worked,
                    Err(error) => return Err(held.give_up(error).await),
                }
                Ok(())
            }
            // The reason may apply only to the first input. `map` splits a failed batch into one
            // task per input, so that no input blocks another.
            Some(Disposition::Decline(reason)) if held.claimed.task.is_batch() => {
                held.apply(&Event::Abort(FailureReason::Declined, reason))
                    .await
            }
            Some(Disposition::Decline(reason)) => held.decline(reason).await,
            Some(Disposition::Forgive) => held.apply(&Event::Forgive).await,
            Some(Disposition::Lose) => held.apply(&Event::Lose).await,
        }
    }

    /// Waits until the slot has ended the task, or until the worker must preempt the slot.
    async fn until_left(
        &self,
        held: &Held,
        dropped: &CancellationToken,
        taker: Taker,
        patience: Duration,
    ) -> Result<Left, Error> {
        let recalled = async {
            let _ = timeout(patience, self.shutdown.requested()).await;
            held.execution.recall()
        };
        tokio::select! {
            biased;
            () = dropped.cancelled() => Ok(Left::Dropped),
            // The runtime drops the slot only when the runtime next runs, which may be never.
            () = self.worker.abandoned.cancelled(), if taker != Taker::Program => Ok(Left::Dropped),
            true = recalled => Ok(Left::Recalled),
            () = enforce_time_limit(held) => Ok(Left::TimeLimit),
            unwanted = until_unwanted(held) => unwanted.map(|()| Left::Unwanted),
            () = self.shutdown.requested() => match taker {
                Taker::Slot(_) => Ok(Left::Dropped),
                // Let the claim expire, because the program may still be running the input.
                Taker::Program => Err(Error::Closed),
            },
        }
    }

    /// Reports the outcomes of the inputs to the scheduler. Returns how the claim is to end, or
    /// `None` if the task is to be removed.
    async fn settle(
        &mut self,
        held: &Held,
        left: Left,
        mut ending: Disposition,
    ) -> Result<Option<Disposition>, Error> {
        if !matches!(left, Left::Dropped)
            && let Some(recorded) = self.recorded.take()
        {
            // The slot's own outcome comes too late now.
            let _ = recorded.send(Err(held.lost()));
        }
        let ran = match left {
            Left::Dropped => ran(held, &ending),
            Left::Recalled | Left::TimeLimit | Left::Unwanted => Ran::Other,
        };
        if ran == Ran::Failure {
            held.note_failure();
        }
        if ran != Ran::Declined {
            self.worker.declined_in_a_row.store(0, Ordering::Relaxed);
        }
        self.tell(scheduler::Event::Ran(self.id, ran));
        if let Left::Unwanted = left {
            self.end.worked = Worked {
                lost: 1,
                ..Worked::default()
            };
            return Ok(None);
        }
        if let (Ran::Failure | Ran::SmallSuccess, Disposition::Outcomes(outcomes)) =
            (ran, &mut ending)
            && let Instruction::Forgive = self.instructions.next().await
            && held.claimed.task.history.forgiven < FORGIVEN_MAX
        {
            match outcomes.iter().take_while(|it| it.is_ok()).count() {
                0 => ending = Disposition::Forgive,
                successes => outcomes.truncate(successes),
            }
        }
        Ok(Some(ending))
    }
}

fn ran(held: &Held, ending: &Disposition) -> Ran {
    let has_files = held.execution.files().is_some();
    match ending {
        Disposition::Outcomes(outcomes) if outcomes.iter().any(Result::is_err) => Ran::Failure,
        Disposition::Outcomes(outcomes)
            if !outcomes.is_empty() && !has_files && encoded_len(outcomes) <= OUTPUT_BYTES_MAX =>
        {
            Ran::SmallSuccess
        }
        Disposition::Outcomes(_) | Disposition::Forgive | Disposition::Lose => Ran::Other,
        Disposition::Decline(_) => Ran::Declined,
    }
}

fn log_obstacle(held: &Held, event: &Event) {
    let reason = match event {
        Event::Block(..) => "the task waits for a dependency",
        Event::Postpone => "the task's delay has not passed",
        Event::Remove => "the submitter no longer wants the task",
        Event::Abort(_, error) => error,
        _ => return,
    };
    let queue = &held.worker.queue().name;
    tracing::debug!(
        queue,
        task = held.execution.task_id,
        "the worker does not start a task, because {reason}"
    );
}

fn time_limit(held: &Held) -> Option<Duration> {
    let limits = held.claimed.task.terms.limits.on(held.worker.setup.limits);
    limits.time_limit_ms.map(Duration::from_millis)
}

/// Waits until an input reaches its time limit, and fails the input. The limit applies to each
/// input of a batch separately.
async fn enforce_time_limit(held: &Held) {
    let Some(limit) = time_limit(held) else {
        return pending().await;
    };
    let mut suspended = Duration::ZERO;
    while let Some(pause) = held.execution.enforce(limit, suspended) {
        suspended = crate::work::sleep_within_limit(pause, limit).await;
    }
}

/// Polls until the task's parent (a heartbeat or a checked task) no longer wants the task. A
/// waiting task expires when its parent is removed. A running task cannot, because a version has
/// only one timer, which the claim uses.
async fn until_unwanted(held: &Held) -> Result<(), Error> {
    if held.claimed.task.terms.parent.is_none() {
        return pending().await;
    }
    loop {
        sleep(held.renewal_interval()).await;
        if !Box::pin(is_wanted(&held.worker, &held.claimed)).await? {
            return Ok(());
        }
    }
}

/// Notifies dependants and removes latches, after this worker's last step on a task. Returns how
/// many bytes of the worker's quota the task now uses.
async fn tidy_up(queue: &Queue, state: State) -> Result<Option<u64>, Error> {
    let mut written = match state {
        State::Ended(written) => written,
        State::Discarded(stored) => return remove_latches(queue, &stored).await.map(|()| None),
        State::Holding(_) | State::Removed | State::Lost(_) => return Ok(None),
    };
    let announced = queue.announce(&mut written).await?;
    if written.task.state() == TaskState::Done {
        remove_latches(queue, &written).await?;
    }
    Ok((announced != Applied::Removed).then(|| written.size_of(&written.task)))
}

/// Removes the latches that only this task has used.
async fn remove_latches(queue: &Queue, succeeded: &Stored) -> Result<(), Error> {
    if !succeeded.task.has_dependencies() {
        return Ok(());
    }
    let all = queue.dependencies_of(succeeded).await?;
    let own = all.filter(|all| !all.are_shared).map(|all| all.list);
    let remove = |awaited| async move { with_retry(|| queue.remove_latch(&awaited)).await };
    let latches = stream::iter(own.unwrap_or_default()).map(Ok);
    latches.try_for_each_concurrent(CONCURRENT, remove).await
}
