//! A task, and the steps of its life, without I/O.

mod content;
mod state;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bts_core::ids::VersionId;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::error::{Failed, TaskError};
use crate::access::{millis, now_ms};
use crate::tuple::Field;
use crate::value::shortened;

pub(super) use content::{
    AFTER_BYTES_MAX, CHECKED, DECLINED_TIER, FIELDS, INPUT_BYTES_MAX, OUTPUT_BYTES_MAX, PROPOSAL,
    Phase, Position, TASK, WINDOW_BYTES_MAX, template, token_field,
};

pub use state::{Priority, TaskState};

const ATTEMPTS: u32 = 3;
const BACKOFF_MS: u64 = 3_000;
const BACKOFF_MAX: Duration = Duration::from_secs(3_600);
const KEEP_MS: u64 = 24 * 3_600_000;
/// How long a declined task stays behind all others. The time doubles with each further decline.
const DECLINED_FOR: Duration = Duration::from_secs(10);
const DECLINED_FOR_MAX: Duration = Duration::from_secs(600);
/// After this many lost claims, a task runs alone in its worker, because it or a neighbour may be what kills workers.
pub(super) const LOST_BEFORE_ALONE: u32 = 3;
/// After this many lost claims, a task fails. A batch fails before it would run alone, and its inputs then run one by one.
const LOST_MAX: u32 = 6;
/// Number of errors that a task keeps.
const ERRORS_MAX: usize = 10;
/// Lengths as JSON: of the latest error, of each earlier one, and of the report of a running and of an ended attempt.
const ERROR_BYTES: usize = 8_000;
const EARLIER_ERROR_BYTES: usize = 300;
const RUNNING_REPORT_BYTES: usize = 100;
const REPORT_BYTES: usize = 2_000;
/// Number of workers that a task remembers as having tried it.
pub(super) const TRIED_MAX: usize = 16;
/// The unit of [`Spec::place`] is this part of a millisecond.
const PLACES_PER_MS: u64 = 32;
const ID_BYTES_MAX: usize = 200;
const QUEUE_BYTES_MAX: usize = 200;
/// The first field of the lease of an owner.
pub(super) const OWNER: &str = "task owner";
/// The error of a cancelled task.
pub(super) const CANCELLED: &str = "cancelled";

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Task {
    pub(super) queue: String,
    pub(super) id: String,
    pub(super) state: TaskState,
    /// Number of claims that have expired.
    pub(super) lost: u32,
    pub(super) input: Field,
    pub(super) output: Field,
    /// All dependencies as JSON, or the marker of a checked task or of a run.
    pub(super) after: Field,
    pub(super) spec: Spec,
    pub(super) notes: Notes,
    /// The timer of the next version. It is not read back from a tuple.
    pub(super) timer: Option<Timer>,
}

/// When a version expires.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Timer {
    pub(super) time: Duration,
    /// The version of another task whose removal starts the timer.
    pub(super) parent: Option<VersionId>,
    /// Whether the expiry counts as a lost claim.
    pub(super) counts: bool,
}

/// The settings of a task or a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Limits {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) attempts: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) backoff_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) time_limit_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) keep_ms: Option<u64>,
}

/// What the submitter has decided and signed. Stored as JSON. No step may change it, except that a retry renews the place.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Spec {
    #[serde(skip_serializing_if = "is_default")]
    pub(super) priority: Priority,
    /// The time of the push, as a [`place`].
    pub(super) place: u64,
    /// A random number that tells this push from others with the same id.
    pub(super) nonce: u64,
    /// The end of the delay, in Unix milliseconds.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) not_before: Option<u64>,
    /// The hash of the access lists, if the task has any.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) access: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) limits: Limits,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) owner: Option<Owner>,
    /// The number of inputs, if the task is a batch of `map`.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) batch: Option<u32>,
    /// Whether the input is a list of parts.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) has_parts: bool,
    /// Whether each input is a line without its line feed.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_line: bool,
    /// The submitter's signature of the task.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) signature: String,
    /// Whether the submitter accepts only the results of some clients.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) is_trusting: bool,
}

/// The lease with which a task ends. A run ends with its checked task instead.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Owner {
    pub(super) entry: VersionId,
    /// The second field of the lease's tuple. A run has the token of its checked task, or 0.
    pub(super) token: u64,
}

/// What has happened to a task. Stored as JSON. Times are Unix milliseconds by the clock of their writer.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    /// The latest worker.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) worker: String,
    /// The hash of the latest worker's command, if the task is owned.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) command: Option<u32>,
    /// Identifies the latest claim, until a client ends it. An expiry leaves it.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) claim: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) started: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) ended: Option<u64>,
    /// The end of the delay or of the back-off.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) due: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) failures: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) declines: u32,
    /// Hashes of the names of the workers that have failed or declined the task.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) tried: Vec<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) errors: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(super) report: String,
    /// Dependencies that had not finished at the last check. Empty only if all have finished.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) window: Vec<String>,
    /// Number of dependencies in [`Task::after`] that have not been in the window yet.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) unseen: usize,
    /// The settings of the worker that has run a batch. `map` needs them for the inputs that have failed.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) limits: Limits,
    /// The worker's signature of the result. Before that, its signature of `window` and `unseen`.
    #[serde(skip_serializing_if = "is_default")]
    pub(super) signature: String,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Limits {
    /// Returns the settings of a task on a worker with these settings.
    pub(super) fn on(self, worker: Self) -> Self {
        let time_limits = self.time_limit_ms.into_iter().chain(worker.time_limit_ms);
        Self {
            attempts: self.attempts.or(worker.attempts),
            backoff_ms: self.backoff_ms.or(worker.backoff_ms),
            time_limit_ms: time_limits.min(),
            keep_ms: self.keep_ms.or(worker.keep_ms),
        }
    }

    /// Returns how long a failed or checked task stays.
    fn keep_failed_ms(self) -> u64 {
        self.keep_ms.filter(|it| *it > 0).unwrap_or(KEEP_MS)
    }
}

impl Timer {
    pub(super) fn after(time: Duration) -> Self {
        Self {
            time,
            parent: None,
            counts: false,
        }
    }
}

impl Task {
    /// Returns a waiting task with a new id.
    pub(super) fn new(queue: &str, input: Field, spec: Spec) -> Self {
        Self {
            queue: queue.into(),
            id: uuid::Builder::from_unix_timestamp_millis(now_ms(), &crate::host::random())
                .into_uuid()
                .to_string(),
            state: TaskState::Waiting,
            lost: 0,
            input,
            output: false.into(),
            after: false.into(),
            spec: Spec {
                place: place(),
                nonce: crate::host::random(),
                ..spec
            },
            notes: Notes::default(),
            timer: None,
        }
    }

    /// Returns the task as one that waits for a worker, or first for the time in [`Notes::due`].
    pub(super) fn queued(self) -> Self {
        let left = self.notes.due.map(|due| due.saturating_sub(now_ms()));
        match left.filter(|left| *left > 0 && self.notes.window.is_empty()) {
            Some(left) => self.enter(TaskState::Scheduled, Duration::from_millis(left)),
            None => self.enter_without_timer(TaskState::Waiting),
        }
    }

    /// Returns the task as a worker claims it. A task that has lost too many claims fails instead.
    pub(super) fn claimed(mut self, worker: &str, claim: u64, ttl: Duration) -> Self {
        let is_suspect = self.lost >= LOST_BEFORE_ALONE;
        if self.lost >= LOST_MAX || (is_suspect && self.spec.batch.is_some()) {
            let error = format!(
                "{} workers stopped responding while they ran this task: it may crash them",
                self.lost
            );
            return self.abandoned(&error);
        }
        let notes = &mut self.notes;
        (notes.worker, notes.started, notes.ended) = (worker.into(), Some(now_ms()), None);
        self.renewed(claim, ttl, !is_suspect, "")
    }

    /// Returns the task with the command of the worker that claims it. Only an owner compares commands.
    pub(super) fn with_command(mut self, command: Option<u32>) -> Self {
        self.notes.command = command.filter(|_| self.spec.owner.is_some());
        self
    }

    /// Returns the task with a fresh claim. `counts` says whether the claim's expiry is held against the task.
    pub(super) fn renewed(self, claim: u64, ttl: Duration, counts: bool, report: &str) -> Self {
        let mut task = self.enter_without_timer(TaskState::Running);
        task.timer = Some(Timer {
            counts,
            ..Timer::after(ttl)
        });
        task.notes.claim = Some(claim);
        // A renewal must fit into the padding, so that a full quota does not cost the claim.
        let last_line = report.trim_end().lines().next_back().unwrap_or_default();
        task.notes.report = shortened(last_line, RUNNING_REPORT_BYTES);
        task
    }

    /// Returns the task with its result, or `None` if it is to be removed.
    pub(super) fn done(mut self, output: Field, report: &str, limits: Limits) -> Option<Self> {
        let keep_ms = limits.keep_ms.unwrap_or(KEEP_MS);
        if keep_ms == 0 && self.spec.owner.is_none() {
            return None;
        }
        self.output = output;
        self.end_attempt(report);
        Some(self.enter(TaskState::Done, Duration::from_millis(keep_ms)))
    }

    /// Returns the task after a failed attempt. A batch is not tried again, because `map` tries its inputs one by one.
    pub(super) fn failed(mut self, error: &str, report: &str, limits: Limits) -> Self {
        self.end_attempt(report);
        self.note_tried();
        self.notes.failures = self.notes.failures.saturating_add(1);
        let has_attempts = self.notes.failures < limits.attempts.unwrap_or(ATTEMPTS);
        self.note_error(error);
        if !has_attempts || self.spec.batch.is_some() {
            let keep = Duration::from_millis(limits.keep_failed_ms());
            return self.enter(TaskState::Failed, keep);
        }
        let first = Duration::from_millis(limits.backoff_ms.unwrap_or(BACKOFF_MS));
        let delay = doubled(first, self.notes.failures - 1, BACKOFF_MAX.max(first));
        let jitter = crate::host::random::<u64>() % (millis(delay) / 2 + 1);
        self.notes.due = Some((now_ms() + jitter).saturating_add(millis(delay)));
        self.queued()
    }

    /// Returns the task as a permanent failure.
    pub(super) fn abandoned(mut self, error: &str) -> Self {
        self.note_error(error);
        self.decided(TaskState::Failed)
    }

    /// Returns the task in a final state.
    pub(super) fn decided(mut self, state: TaskState) -> Self {
        self.notes.ended.get_or_insert_with(now_ms);
        let keep = Duration::from_millis(self.spec.limits.keep_failed_ms());
        self.enter(state, keep)
    }

    /// Returns a checked task as one that waits for its runs. If its submitter never looks again, it stays as long as if it had
    /// ended at its deadline.
    pub(super) fn undecided(self, deadline_ms: u64) -> Self {
        let left_ms = deadline_ms.saturating_sub(now_ms());
        let keep_ms = self.spec.limits.keep_failed_ms();
        let time = Duration::from_millis(left_ms.saturating_add(keep_ms));
        match self.spec.owner {
            Some(_) => self.enter_without_timer(TaskState::Blocked),
            None => self.enter(TaskState::Blocked, time),
        }
    }

    /// Returns the task after its worker found that it cannot run it. The task waits behind all others for a while, so that it does
    /// not keep this worker from the tasks that it can run.
    pub(super) fn declined(mut self, reason: &str) -> Self {
        let time = doubled(DECLINED_FOR, self.notes.declines, DECLINED_FOR_MAX);
        self.notes.declines = self.notes.declines.saturating_add(1);
        self.note_tried();
        self.notes.report = shortened(&format!("declined: {reason}"), REPORT_BYTES);
        self.released().enter(TaskState::Waiting, time)
    }

    /// Returns the task as if its worker had not claimed it.
    pub(super) fn released(mut self) -> Self {
        self.notes.started = None;
        self.enter_without_timer(TaskState::Waiting)
    }

    /// Returns a failed task with all its attempts. Its delay and its dependencies still apply.
    pub(super) fn retried(mut self) -> Self {
        self.notes = Notes {
            due: self.pending_delay(),
            signature: self.notes.signature,
            window: self.notes.window,
            unseen: self.notes.unseen,
            ..Notes::default()
        };
        (self.lost, self.spec.place) = (0, place());
        self.queued()
    }

    /// Returns the task as one that waits until this version of a dependency is replaced, and then for `pause`.
    pub(super) fn blocked(self, on: VersionId, pause: Duration) -> Self {
        let mut task = self.released().enter_without_timer(TaskState::Blocked);
        task.timer = Some(Timer {
            parent: Some(on),
            ..Timer::after(pause)
        });
        task
    }

    /// Returns the task as one that waits until a client wakes it, or else for `pause`.
    pub(super) fn blocked_behind(mut self, id: &str, pause: Duration) -> Self {
        self.output = id.into();
        self.released().enter(TaskState::Blocked, pause)
    }

    /// Returns the end of the submitter's delay, unless it has passed.
    pub(super) fn pending_delay(&self) -> Option<u64> {
        self.spec.not_before.filter(|end| *end > now_ms())
    }

    /// Returns whether the task still waits for dependencies.
    pub(super) fn has_dependencies(&self) -> bool {
        !self.notes.window.is_empty() && !self.state.is_finished()
    }

    /// Returns whether this worker has failed or declined the task.
    pub(super) fn was_tried_by(&self, worker: &str) -> bool {
        self.notes.tried.contains(&hash_of(worker))
    }

    pub(super) fn failure(&self) -> Failed {
        let errors = self.notes.errors.clone();
        Failed { errors }
    }

    pub(super) fn owner_token(&self) -> Option<u64> {
        self.spec.owner.as_ref().map(|it| it.token)
    }

    pub(super) fn pushed_ms(&self) -> u64 {
        self.spec.place / PLACES_PER_MS
    }

    fn enter(self, state: TaskState, time: Duration) -> Self {
        Self {
            timer: Some(Timer::after(time)),
            ..self.enter_without_timer(state)
        }
    }

    fn enter_without_timer(mut self, state: TaskState) -> Self {
        (self.state, self.timer, self.notes.claim) = (state, None, None);
        self
    }

    fn end_attempt(&mut self, report: &str) {
        self.notes.ended = Some(now_ms());
        self.notes.report = shortened(report, REPORT_BYTES);
    }

    fn note_error(&mut self, error: &str) {
        let errors = &mut self.notes.errors;
        errors.drain(..errors.len().saturating_sub(ERRORS_MAX - 1));
        for earlier in errors.iter_mut() {
            *earlier = shortened(earlier, EARLIER_ERROR_BYTES);
        }
        errors.push(shortened(error, ERROR_BYTES));
    }

    fn note_tried(&mut self) {
        let (worker, tried) = (hash_of(&self.notes.worker), &mut self.notes.tried);
        if tried.len() < TRIED_MAX && !tried.contains(&worker) {
            tried.push(worker);
        }
    }
}

/// Refuses an id that programs could not safely use in file names and command lines.
pub(super) fn check_id(id: &str) -> Result<(), TaskError> {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "._-:@+=,".contains(it);
    let begins_well = id.starts_with(|it: char| it.is_ascii_alphanumeric());
    match begins_well && id.len() <= ID_BYTES_MAX && id.chars().all(is_allowed) {
        true => Ok(()),
        false => Err(TaskError::Invalid {
            what: "id",
            reason: format!(
                "{id:?} must begin with a letter or digit, and have at most {ID_BYTES_MAX} letters, digits and ._-:@+=,"
            ),
        }),
    }
}

pub(super) fn check_queue(name: &str) -> Result<(), TaskError> {
    match (1..=QUEUE_BYTES_MAX).contains(&name.len()) {
        true => Ok(()),
        false => Err(TaskError::Invalid {
            what: "name of a queue",
            reason: format!("it must have 1 to {QUEUE_BYTES_MAX} bytes"),
        }),
    }
}

/// Returns the number by which [`Notes::tried`] names a worker, and [`Notes::command`] a command.
pub(super) fn hash_of(name: impl AsRef<[u8]>) -> u32 {
    let hash = Sha256::digest(name);
    u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
}

/// Returns the current time as a place in a queue. The places of one process increase.
fn place() -> u64 {
    static LAST: AtomicU64 = AtomicU64::new(0);
    if crate::host::simulated().is_some() {
        return now_ms() * PLACES_PER_MS;
    }
    LAST.fetch_max(now_ms().saturating_mul(PLACES_PER_MS), Ordering::Relaxed);
    LAST.fetch_add(1, Ordering::Relaxed)
}

fn doubled(first: Duration, times: u32, max: Duration) -> Duration {
    first.saturating_mul(2u32.saturating_pow(times)).min(max)
}
