//! The record of a task: the terms (the specification that the submitter signed), the status, and
//! the history. Times are Unix milliseconds, by the clock of the client that wrote them.

use std::fmt;

use bts_core::ids::VersionId;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::resources::Resources;
use super::state::{Priority, TaskState};
use crate::error::failed::FailureReason;
use crate::tuple::Field;

/// The number of [`History::place`] units per millisecond.
pub(crate) const PLACES_PER_MS: u64 = 32;
/// The last error of a cancelled task.
pub(crate) const CANCELLED: &str = "cancelled";
pub(crate) const ID_BYTES_MAX: usize = 200;
const QUEUE_BYTES_MAX: usize = 200;

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Task {
    pub(crate) queue: String,
    pub(crate) id: String,
    pub(crate) input: Field,
    /// The result of a task that is [done](Status::Done), the [partial output](Failure::output) of
    /// a failed task, or else `false`.
    pub(crate) output: Field,
    /// The encoded list of dependencies, or `false`.
    pub(crate) dependencies: Field,
    pub(crate) terms: Terms,
    /// The submitter's signature of the entry, the queue, the id, the input, the dependencies and
    /// the terms.
    pub(crate) signature: String,
    pub(crate) status: Status,
    pub(crate) history: History,
}

/// The immutable specification of a task, set by the submitter.
///
/// Any new field, even an optional field, needs a new [version](super::tuple::VERSION) of the
/// record. Otherwise an older reader would ignore the field, fail to verify the signature, and
/// remove the task as invalid.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Terms {
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) priority: Priority,
    /// The end of the delay.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) not_before: Option<u64>,
    /// The hash of the access lists, if the task has any.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) access: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) limits: Limits,
    /// See [`Terms::needs`].
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) needs: Option<Resources>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) parent: Option<Parent>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) group: Option<Group>,
    /// Set for the tasks of a job, and of a `map` that demands certain code.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) recipe: Option<Recipe>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) form: Form,
    /// The id of the first input, if the task belongs to a `map`. The inputs of a batch have
    /// consecutive positions.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) first_input: Option<InputId>,
    /// Whether each input is a line without its line feed.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_line: bool,
}

/// The hashes of what a job sent with a task, except for files. A resumed job compares them to
/// detect changes. The recipe of another `map` has an empty `input`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Recipe {
    /// The hash of the input, of its occurrence number among equal inputs, and of its attesters.
    pub(crate) input: String,
    /// The hash of the command that the task's worker must have.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) command: Option<u64>,
    /// The hash of the files or of the function that the task's worker must have.
    #[serde(default, skip_serializing_if = "is_default")]
    pub(crate) program: Option<u64>,
}

/// The random id of a `map`, and the position of one of its inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct InputId(pub(crate) u64, pub(crate) u64);

/// The settings of a task or a worker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Limits {
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) attempts: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) backoff_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) time_limit_ms: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) keep_ms: Option<u64>,
}

/// The entry whose removal makes a task expire, in any state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Parent {
    /// The heartbeat of the process that waits for the task.
    Heartbeat(VersionId),
    /// The task is a *run*: one attester's execution of the checked task with this id. Listings and
    /// counts omit runs.
    Task(VersionId, String),
}

/// The tasks that a local worker claims.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Group {
    /// The tasks of the heartbeats with this token.
    Heartbeat(u64),
    Job(String),
}

/// What the input field holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Form {
    #[default]
    Value,
    /// This many inputs of a `map`.
    Batch(u32),
    /// This many inputs of a `map`, which consist of [parts](super::parts).
    Parts(u32),
    /// One input with its files, as a [bundle](super::bundle). The output is a bundle too.
    Files,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    /// Waits until this version of another entry is replaced or removed.
    Blocked(VersionId),
    /// Waits until [`History::due`].
    Scheduled,
    Waiting,
    /// Waits behind all other tasks until this time.
    Declined(u64),
    Running(ClaimRecord),
    /// Waits for a worker. Until another worker claims the task, the holder of the expired claim
    /// may continue.
    Expired(ClaimRecord),
    Done,
    /// Done, but the result is not wanted. The task is kept only until its dependants are notified.
    Discarded,
    Failed(FailureReason),
    Cancelled,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ClaimRecord {
    /// A random number by which the worker recognizes its claim.
    pub(crate) token: u64,
    pub(crate) ttl_ms: u64,
    /// Whether an expiry counts as a lost claim of the task.
    pub(crate) counts: bool,
}

/// Whether dependent tasks must be notified of a task's outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Notice {
    #[default]
    Unneeded,
    Owed,
    Given,
}

/// The execution history of a task.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    /// The time of the push or of the latest retry, in [`PLACES_PER_MS`].
    pub(crate) place: u64,
    /// The end of the delay or of the back-off.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) due: Option<u64>,
    /// All dependencies are done, except for this many at the beginning of the list.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) dependencies_left: usize,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) notice: Notice,
    /// The latest worker.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) worker: String,
    /// The hash of the latest worker's command, if the task is in a group.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) command: Option<u64>,
    /// The settings of the latest worker that still apply after its attempt.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) limits: Limits,
    /// The time of the latest claim. Once the task is done, the time at which execution started.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) started: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) ended: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) failures: u32,
    /// The number of lost claims, excluding a claim that is currently [expired](Status::Expired).
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) lost: u32,
    /// The number of failures that used no attempt, because their workers were stopping.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) forgiven: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) declines: u32,
    /// The hashes of the names of the workers that declined the task, or the salt of a private
    /// outcome.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) decliners: Vec<u32>,
    /// Set if a batch took too long and was truncated: only this many inputs still belong to the
    /// batch.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) cut: Option<u32>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) errors: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) report: String,
    /// The signature of the outcome if the task names its workers, or the answer of a run.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) signature: String,
    /// Whether the author of this version only copied the claim or the result of another client.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) is_passed_on: bool,
    /// Whether the submitter can read returned files from [packs](super::manifest_entry). This is no term,
    /// because a worker that knows no packs must be able to ignore it.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) accepts_packs: bool,
}

/// A failed attempt.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    pub(crate) error: String,
    /// The partial output of the attempt, encoded like a result. The task keeps the partial output
    /// if this attempt is the last.
    pub(crate) output: Option<Field>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum FailureKind {
    Error,
    TimeLimit,
    /// The next attempt is due after this many milliseconds, instead of the back-off.
    RetryAfter(u64),
    /// No further attempt is wanted.
    Final,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Task {
    /// Returns a task that waits for a worker, or first for the end of its delay.
    pub(crate) fn new(queue: &str, id: String, input: Field, terms: Terms, place: u64) -> Self {
        Self {
            queue: queue.into(),
            id,
            input,
            output: false.into(),
            dependencies: false.into(),
            signature: String::new(),
            status: match terms.not_before {
                Some(_) => Status::Scheduled,
                None => Status::Waiting,
            },
            history: History {
                place,
                due: terms.not_before,
                ..History::default()
            },
            terms,
        }
    }

    pub(crate) fn state(&self) -> TaskState {
        match self.status {
            Status::Blocked(_) => TaskState::Blocked,
            Status::Scheduled => TaskState::Scheduled,
            Status::Waiting | Status::Declined(_) | Status::Expired(_) => TaskState::Waiting,
            Status::Running(_) => TaskState::Running,
            Status::Done | Status::Discarded => TaskState::Done,
            Status::Failed(_) => TaskState::Failed,
            Status::Cancelled => TaskState::Cancelled,
        }
    }

    pub(crate) fn is_finished(&self) -> bool {
        self.state().is_finished()
    }

    /// Returns the resources that a worker needs to claim the task. A finished task needs only one
    /// core, so that any worker can notify the dependants.
    pub(crate) fn needs(&self) -> Resources {
        if self.is_finished() {
            return Resources::ONE_CORE;
        }
        self.terms.needs()
    }

    /// Returns the token of the latest claim, unless a transition ended the claim.
    pub(crate) fn claim_token(&self) -> Option<u64> {
        match self.status {
            Status::Running(claim) | Status::Expired(claim) => Some(claim.token),
            _ => None,
        }
    }

    pub(crate) fn lost_claims(&self) -> u32 {
        let has_lost_one = matches!(self.status, Status::Expired(claim) if claim.counts);
        self.history.lost.saturating_add(has_lost_one.into())
    }

    pub(crate) fn failure_reason(&self) -> Option<FailureReason> {
        match self.status {
            Status::Failed(reason) => Some(reason),
            Status::Cancelled => Some(FailureReason::Cancelled),
            _ => None,
        }
    }

    /// Returns whether the task has a result, or the partial output of a failure.
    pub(crate) fn has_output(&self) -> bool {
        let has_partial = self.failure_reason().is_some() && self.output != false.into();
        self.status == Status::Done || has_partial
    }

    /// Returns whether the task is finished, and its dependants were not notified yet.
    pub(crate) fn owes_notice(&self) -> bool {
        self.is_finished() && self.history.notice == Notice::Owed
    }

    /// Returns whether the task is ranked behind all other tasks, because a worker declined it.
    pub(crate) fn is_declined_at(&self, now: u64) -> bool {
        matches!(self.status, Status::Declined(end) if end > now)
    }

    pub(crate) fn has_dependencies(&self) -> bool {
        self.dependencies != false.into()
    }

    /// Returns the id of the checked task of which this task claims to be a run.
    pub(crate) fn run_of(&self) -> Option<&str> {
        match &self.terms.parent {
            Some(Parent::Task(_, id)) => Some(id),
            _ => None,
        }
    }

    /// Returns the number of inputs.
    pub(crate) fn inputs(&self) -> u32 {
        match self.terms.form {
            Form::Batch(size) | Form::Parts(size) => {
                self.history.cut.map_or(size, |cut| cut.min(size)).max(1)
            }
            Form::Value | Form::Files => 1,
        }
    }

    pub(crate) fn is_batch(&self) -> bool {
        matches!(self.terms.form, Form::Batch(_) | Form::Parts(2..))
    }

    pub(crate) fn was_declined_by(&self, worker: &str) -> bool {
        self.history.decliners.contains(&hash_of(worker))
    }
}

impl Terms {
    /// Returns the resource requirements of each attempt.
    pub(crate) fn needs(&self) -> Resources {
        self.needs.unwrap_or(Resources::ONE_CORE)
    }
}

impl Limits {
    /// Returns the effective settings of a task on a worker with these settings, except for its
    /// [retention](super::Retention::of).
    pub(crate) fn on(self, worker: Self) -> Self {
        let time_limits = self.time_limit_ms.into_iter().chain(worker.time_limit_ms);
        Self {
            attempts: self.attempts.or(worker.attempts),
            backoff_ms: self.backoff_ms.or(worker.backoff_ms),
            time_limit_ms: time_limits.min(),
            keep_ms: None,
        }
    }
}

impl InputId {
    pub(crate) fn plus(self, positions: u64) -> Self {
        Self(self.0, self.1.saturating_add(positions))
    }
}

impl fmt::Display for InputId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}:{}", self.0, self.1)
    }
}

impl Parent {
    pub(crate) fn entry(&self) -> &VersionId {
        match self {
            Self::Heartbeat(entry) | Self::Task(entry, _) => entry,
        }
    }
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, error: impl Into<String>) -> Self {
        Self {
            kind,
            error: error.into(),
            output: None,
        }
    }
}

/// Rejects an id that is not safe to use in file names and command lines. The error says why.
pub(crate) fn check_id(id: &str) -> Result<(), String> {
    let is_allowed =
        |character: char| character.is_ascii_alphanumeric() || "._-:@+=,".contains(character);
    let begins_well = id.starts_with(|first: char| first.is_ascii_alphanumeric());
    if begins_well && id.len() <= ID_BYTES_MAX && id.chars().all(is_allowed) {
        Ok(())
    } else {
        Err(format!(
            "{id:?} must begin with a letter or digit, and have at most {ID_BYTES_MAX} letters, digits and ._-:@+=,"
        ))
    }
}

pub(crate) fn check_queue(name: &str) -> Result<(), String> {
    if (1..=QUEUE_BYTES_MAX).contains(&name.len()) {
        Ok(())
    } else {
        Err(format!("it must have 1 to {QUEUE_BYTES_MAX} bytes"))
    }
}

/// Returns the short hash that identifies a worker or a client in a history.
pub(crate) fn hash_of(name: impl AsRef<[u8]>) -> u32 {
    let hash = Sha256::digest(name);
    u32::from_be_bytes([hash[0], hash[1], hash[2], hash[3]])
}

/// Returns the short hash that identifies a command or a program in a [`Recipe`].
pub(crate) fn short_hash(sha256: [u8; 32]) -> u64 {
    u64::from_be_bytes(std::array::from_fn(|index| sha256[index]))
}
