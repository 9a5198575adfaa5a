//! The state machine of a task. The `match` in [`step`] is the transition table in docs/tasks.md.

use bts_core::ids::VersionId;

use super::task::{
    CANCELLED, ClaimRecord, Failure, FailureKind, History, Limits, Notice, Status, Task, hash_of,
};
use crate::error::failed::FailureReason;
use crate::tuple::Field;
use crate::value::shortened;
use crate::work::{ATTEMPTS, backoff_ms, doubled};

/// The prefix of the report of a declined task. The reason follows.
pub(crate) const DECLINED: &str = "declined: ";
/// How long a declined task is ranked behind all other tasks. The time doubles with each decline.
const DECLINED_MS: u64 = 10_000;
const DECLINED_MAX_MS: u64 = 600_000;
/// Poison task isolation: after this many lost claims, a task runs alone in its worker, because
/// this task or a concurrent task may be crashing the workers.
pub(crate) const LOST_BEFORE_ALONE: u32 = 3;
/// After this many lost claims, a task fails. A batch fails instead of running alone, and its
/// inputs then run individually.
pub(super) const LOST_MAX: u32 = 6;
/// Maximum numbers of errors and of declining workers that a task records.
pub(super) const ERRORS_MAX: usize = 10;
pub(super) const DECLINERS_MAX: usize = 16;
/// Size limits in bytes of JSON: for the latest error, for each earlier error, and for the report
/// of a running and of a finished attempt.
pub(crate) const ERROR_BYTES: usize = 8_000;
pub(super) const EARLIER_ERROR_BYTES: usize = 300;
const RUNNING_REPORT_BYTES: usize = 100;
pub(super) const REPORT_BYTES: usize = 2_000;

/// An action of a client on a task. The expiry of a timer is not an event, because the replicas
/// apply the expiry.
#[derive(Clone, Debug)]
pub(crate) enum Event {
    Claim(Claimant),
    // Only the holder of the claim causes these events.
    Renew(Renewal),
    /// Makes an expired claim valid again.
    Resume,
    Succeed(Success),
    /// With the report of the attempt, and the settings of the worker.
    Fail(Failure, String, Limits),
    /// The worker cannot run the task, for this reason. The number counts the tasks that the worker
    /// has declined in a row before this one.
    Decline(String, u32),
    /// Requeues the task as if the worker had not claimed it.
    Release,
    /// Requeues the task after a failure that uses no attempt.
    Forgive,
    /// Requeues the task as if the claim had expired.
    Lose,
    /// This many dependencies may be unfinished, and the last of them has this latch.
    Block(usize, VersionId),
    /// The dependencies are done, but the delay has not elapsed.
    Postpone,
    /// Fails the task without an attempt.
    Abort(FailureReason, String),
    // Any client can cause these events.
    Cancel,
    /// With the new place in the queue.
    Retry(u64),
    /// Another task starts to depend on this task.
    Await,
    /// A worker starts to notify the dependants, because the client that finished the task did not.
    Announce,
    Announced,
    Remove,
}

#[derive(Clone, Debug)]
pub(crate) struct Claimant {
    pub(crate) worker: String,
    pub(crate) command: Option<u64>,
    pub(crate) token: u64,
    pub(crate) ttl_ms: u64,
    /// Whether the task is prefetched: no slot is free for the task yet.
    pub(crate) is_ahead: bool,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Renewal {
    pub(crate) activity: Activity,
    pub(crate) report: String,
    /// See [`History::cut`].
    pub(crate) cut: Option<u32>,
}

/// What the holder of a claim is doing with the task. Decides whether a lost claim counts against
/// the task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Activity {
    /// The task has not started.
    #[default]
    Waiting,
    Running,
    /// The worker was told to stop, so the task will not be the cause of the worker's exit.
    Stopping,
}

#[derive(Clone, Debug)]
pub(crate) struct Success {
    /// `None` unless the task [wants](Task::wants_result) its result.
    pub(crate) output: Option<Field>,
    /// The encrypted signature of a run.
    pub(crate) answer: Option<String>,
    pub(crate) report: String,
    /// How long the task's inputs ran, if the worker knows.
    pub(crate) took_ms: Option<u64>,
    /// The settings of the worker.
    pub(crate) limits: Limits,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Step {
    Next(Box<Task>),
    Remove,
    /// The event cannot happen in this status.
    Impossible,
}

impl Event {
    /// Returns whether the transition leaves the claim or the result unchanged.
    pub(crate) fn passes_on(&self) -> bool {
        matches!(self, Self::Await | Self::Announce | Self::Announced)
    }
}

/// The transition function: applies an event to a task. `now` is in Unix milliseconds.
pub(crate) fn step(task: &Task, event: &Event, now: u64, random: u64) -> Step {
    use Status::{Cancelled, Declined, Discarded, Done, Expired, Failed, Running, Waiting};
    let mut next = task.clone();
    next.history.is_passed_on &= event.passes_on();
    next.status = match (&task.status, event) {
        (Waiting | Declined(_) | Expired(_), Event::Claim(by)) => next.claim(by, now),
        (Running(claim) | Expired(claim), Event::Renew(renewal)) => next.renew(*claim, renewal),
        (Expired(claim), Event::Resume) => Running(*claim),
        (Running(_) | Expired(_), Event::Succeed(success)) => next.succeed(success, now),
        (Running(_) | Expired(_), Event::Fail(failure, report, limits)) => {
            next.end_attempt(report, *limits, now);
            let status = next.fail(failure, *limits, now, random);
            if let (Failed(_), Some(output)) = (&status, &failure.output) {
                next.output = output.clone();
            }
            status
        }
        (Running(_) | Expired(_), Event::Decline(reason, streak)) => {
            next.decline(reason, *streak, now)
        }
        (Running(_) | Expired(_), Event::Release) => next.put_back(Waiting),
        (Running(_) | Expired(_), Event::Forgive) => {
            next.history.forgiven = next.history.forgiven.saturating_add(1);
            next.put_back(Waiting)
        }
        (Running(_) | Expired(_), Event::Lose) => {
            next.history.lost = next.history.lost.saturating_add(1);
            next.put_back(Waiting)
        }
        (Running(_) | Expired(_), Event::Block(left, latch)) => {
            next.history.dependencies_left = *left;
            next.put_back(Status::Blocked(latch.clone()))
        }
        (Running(_) | Expired(_), Event::Postpone) => {
            next.history.dependencies_left = 0;
            let status = next.schedule(task.terms.not_before, now);
            next.put_back(status)
        }
        (Running(_) | Expired(_), Event::Abort(reason, error)) => {
            next.end(error, now);
            next.put_back(Failed(*reason))
        }
        (_, Event::Cancel) if !task.is_finished() => next.cancel(now),
        (Failed(_) | Cancelled, Event::Retry(place)) => next.retry(*place, now),
        (Done | Discarded, Event::Await) => return Step::Impossible,
        (status, Event::Await) if task.history.notice == Notice::Unneeded => {
            next.history.notice = if task.is_finished() {
                Notice::Given
            } else {
                Notice::Owed
            };
            status.clone()
        }
        (status, Event::Announce) if task.owes_notice() => status.clone(),
        (status, Event::Announced) if task.owes_notice() => {
            next.history.notice = Notice::Given;
            status.clone()
        }
        (_, Event::Remove) => return Step::Remove,
        _ => return Step::Impossible,
    };
    if next.status == Discarded && !next.owes_notice() {
        Step::Remove
    } else {
        Step::Next(Box::new(next))
    }
}

/// These methods update the history, and return the next status.
impl Task {
    fn cancel(&mut self, now: u64) -> Status {
        self.history.lost = self.lost_claims();
        self.end(CANCELLED, now);
        Status::Cancelled
    }

    fn claim(&mut self, by: &Claimant, now: u64) -> Status {
        let lost = self.lost_claims();
        let is_suspect = lost >= LOST_BEFORE_ALONE;
        self.history.lost = lost;
        self.output = false.into();
        if lost >= LOST_MAX || (is_suspect && self.is_batch()) {
            let error = format!(
                "{lost} workers stopped responding while they ran this task: it may crash them"
            );
            self.end(&error, now);
            return Status::Failed(FailureReason::LostClaims);
        }
        self.history.worker = by.worker.clone();
        self.history.command = by.command.filter(|_| self.terms.group.is_some());
        self.history.started = Some(now);
        self.history.ended = None;
        self.history.report.clear();
        Status::Running(ClaimRecord {
            token: by.token,
            ttl_ms: by.ttl_ms,
            // A task that waits for its turn or for a slot cannot be the cause of a crash.
            counts: !is_suspect && !by.is_ahead,
        })
    }

    fn renew(&mut self, claim: ClaimRecord, renewal: &Renewal) -> Status {
        // A renewal must fit into the overdraft (the margin above the quota), so that a full quota
        // does not make the worker lose the claim.
        let last_line = renewal.report.trim_end().lines().next_back();
        self.history.report = shortened(last_line.unwrap_or_default(), RUNNING_REPORT_BYTES);
        self.history.cut = renewal.cut.or(self.history.cut);
        let counts = match renewal.activity {
            Activity::Waiting => claim.counts,
            Activity::Running => true,
            Activity::Stopping => false,
        };
        Status::Running(ClaimRecord { counts, ..claim })
    }

    fn succeed(&mut self, success: &Success, now: u64) -> Status {
        self.end_attempt(&success.report, success.limits, now);
        self.history.signature = success.answer.clone().unwrap_or_default();
        // `map` derives the batch size from this duration. If the duration included the round trips
        // of the claim, no input would seem short on a distant cluster.
        if let Some(took_ms) = success.took_ms {
            self.history.started = Some(now.saturating_sub(took_ms));
        }
        match &success.output {
            Some(output) => {
                self.output = output.clone();
                Status::Done
            }
            None => Status::Discarded,
        }
    }

    /// A batch is not retried, because `map` retries its inputs individually.
    fn fail(&mut self, failure: &Failure, worker: Limits, now: u64, random: u64) -> Status {
        let limits = self.terms.limits.on(worker);
        let earlier = self.history.failures;
        self.history.failures = earlier.saturating_add(1);
        self.note_error(&failure.error);
        let is_last =
            self.is_batch() || self.history.failures >= limits.attempts.unwrap_or(ATTEMPTS);
        let delay_ms = match failure.kind {
            FailureKind::Final => return Status::Failed(FailureReason::GaveUp),
            FailureKind::TimeLimit if is_last => return Status::Failed(FailureReason::TimeLimit),
            _ if is_last => return Status::Failed(FailureReason::Attempts),
            FailureKind::RetryAfter(delay_ms) => delay_ms,
            FailureKind::Error | FailureKind::TimeLimit => {
                backoff_ms(limits.backoff_ms, earlier, random)
            }
        };
        self.schedule(Some(now.saturating_add(delay_ms)), now)
    }

    /// Ranks the task behind all other tasks for a while, so that the worker can reach the tasks
    /// that it can run. The tasks of a `streak` return one by one, so that their cost does not grow
    /// with their number.
    fn decline(&mut self, reason: &str, streak: u32, now: u64) -> Status {
        let history = &mut self.history;
        let time_ms = doubled(DECLINED_MS, history.declines, DECLINED_MAX_MS);
        let time_ms = time_ms.max(DECLINED_MAX_MS.min(DECLINED_MS * (u64::from(streak) + 1)));
        let worker = hash_of(&history.worker);
        if history.decliners.len() < DECLINERS_MAX && !history.decliners.contains(&worker) {
            history.decliners.push(worker);
        }
        history.declines = history.declines.saturating_add(1);
        history.report = shortened(&format!("{DECLINED}{reason}"), REPORT_BYTES);
        self.put_back(Status::Declined(now.saturating_add(time_ms)))
    }

    /// Resets the attempt count. The task's delay and dependencies still apply.
    fn retry(&mut self, place: u64, now: u64) -> Status {
        self.output = false.into();
        self.history = History {
            place,
            dependencies_left: self.history.dependencies_left,
            cut: self.history.cut,
            accepts_packs: self.history.accepts_packs,
            notice: match self.history.notice {
                Notice::Unneeded => Notice::Unneeded,
                Notice::Owed | Notice::Given => Notice::Owed,
            },
            ..History::default()
        };
        self.schedule(self.terms.not_before, now)
    }

    fn schedule(&mut self, due: Option<u64>, now: u64) -> Status {
        self.history.due = due;
        if due.is_some_and(|due| due > now) {
            Status::Scheduled
        } else {
            Status::Waiting
        }
    }

    /// Ends a claim that does not count as an attempt.
    fn put_back(&mut self, status: Status) -> Status {
        self.history.started = None;
        status
    }

    fn end(&mut self, error: &str, now: u64) {
        self.note_error(error);
        self.history.ended = Some(now);
    }

    fn end_attempt(&mut self, report: &str, worker: Limits, now: u64) {
        self.history.dependencies_left = 0;
        self.history.ended = Some(now);
        self.history.report = shortened(report, REPORT_BYTES);
        self.history.limits = if self.is_batch() {
            // `map` needs all limits to retry the failed inputs.
            worker
        } else {
            Limits {
                keep_ms: worker.keep_ms,
                ..Limits::default()
            }
        };
    }

    fn note_error(&mut self, error: &str) {
        let errors = &mut self.history.errors;
        errors.drain(..errors.len().saturating_sub(ERRORS_MAX - 1));
        for earlier in errors.iter_mut() {
            *earlier = shortened(earlier, EARLIER_ERROR_BYTES);
        }
        errors.push(shortened(error, ERROR_BYTES));
    }
}
