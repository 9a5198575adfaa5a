//! Errors of clients and of operations on a space.

#[cfg(feature = "tasks")]
pub(crate) mod failed;

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bts_core::ids::PublicKey;
use bts_link::LinkError;
use thiserror::Error;

#[cfg(feature = "tasks")]
use crate::error::failed::Failed;
use crate::text::{escape, escape_lines};
use crate::tuple::{FromTupleError, ToTupleError, Tuple};

/// Why a call failed. Match on its [`kind`](Self::kind), and check its [`effect`](Self::effect)
/// before you retry the call.
///
/// # Errors of every call
///
/// Each call that contacts the replicas can fail with these errors. The documentation of a method
/// lists only its additional errors.
///
/// - [`NoQuorum`](Self::NoQuorum) or [`Timeout`](Self::Timeout) after the timeout. The default of
///   30 seconds does not limit a wait for a match or for other clients.
///   [`Space::with_timeout`](crate::Space::with_timeout) limits the whole call.
/// - [`Refused`](Self::Refused) if the client does not have a required permission, and
///   [`Excluded`](Self::Excluded) if the operators have removed the client key.
/// - [`Malformed`](Self::Malformed) if a tuple or a template breaks a rule of the protocol.
/// - [`Closed`](Self::Closed) or [`ClosedDuringOperation`](Self::ClosedDuringOperation) after
///   [`Client::close`](crate::Client::close), and [`Error::Forked`] in a forked process. Create
///   another client.
///
/// # Reads
///
/// A read fails with the [errors of every call](#errors-of-every-call). A read is always safe to
/// retry.
///
/// # Matches
///
/// A search for one matching tuple fails like a [read](#reads), or with one of these errors. The
/// tuple stays in the space.
///
/// - [`WrongType`](Self::WrongType) if no match has the type of the query. A search that waits
///   logs a warning and keeps waiting, and returns this error instead of a timeout. A client
///   downloads a large tuple of another type only once, and later searches skip that tuple.
/// - [`BadValue`](Self::BadValue) if the template specifies the value of a large or hidden field,
///   and the candidates differ only in that field. Use a wildcard for that field. A search that
///   waits also returns this error only in place of a timeout.
/// - [`Contended`](Self::Contended) if skipping unreadable tuples uses up the timeout.
/// - [`SealingKey`](Self::SealingKey) if this client is no longer a member of the sealed space.
///
/// # Writes
///
/// A write is a call that adds, changes or removes data. It fails with the [errors of every
/// call](#errors-of-every-call), or with one of these:
///
/// - [`Sealed`](Self::Sealed) if it would write plain data to a sealed space.
/// - [`NoCapacityForFile`](Self::NoCapacityForFile) or [`UploadStalled`](Self::UploadStalled) if a large
///   value cannot be uploaded.
/// - [`Forgotten`](Self::Forgotten) if the client was disconnected for so long that the outcome is
///   unknown.
///
/// A failed write may still take effect. If [`effect`](Self::effect) returns [`Effect::None`], the
/// call is safe to retry. After [`Effect::Possible`], retry only if the call is idempotent. Match
/// on [`reason`](Self::reason) or [`kind`](Self::kind), because a call that has sent a write may
/// wrap its error in [`Incomplete`](Self::Incomplete).
///
/// # Keys and locks
///
/// A change of a key fails like a [write](#writes). It also fails with
/// [`Permanent`](Self::Permanent) or [`WriteProtected`](Self::WriteProtected) if this client may
/// not change the key, and with [`Contended`](Self::Contended) if other clients keep changing the
/// key until the timeout.
///
/// A wait for other clients, such as the holder of a lock, fails like a write too. If the replicas
/// answer, but the other clients do not finish within the timeout, the error is
/// [`WaitedTooLong`](Self::WaitedTooLong). If a failed call still acquires a lease, the client
/// releases the lease.
#[allow(missing_docs)]
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum Error {
    /// The settings, the cluster file, a certificate or the private key cannot be used. The message
    /// names the file or the variable.
    #[error("{0}")]
    Config(String),
    /// The operating system refused a thread or a socket, or TLS could not be set up.
    #[error("cannot start the client: {0}")]
    Start(String),
    /// So many replicas refuse the client, or have the wrong identity, that no quorum is left. The
    /// client's certificate may be invalid, or its cluster file may describe another cluster.
    #[error("refused by too many replicas: {0}")]
    NotAdmitted(ReplicaAnswers),
    /// A name or an id is invalid, or a task or a result cannot be stored.
    #[error("invalid {what}: {}", escape_lines(reason))]
    Invalid { what: &'static str, reason: String },
    /// Too few replicas answered in time.
    #[error("no quorum: {answers}; {effect}")]
    NoQuorum {
        answers: ReplicaAnswers,
        effect: Effect,
    },
    /// The call did not finish in time: nothing matched, the replicas had not decided yet, earlier
    /// steps had used most of the time, or the client had reached a quota or another limit. In the
    /// last case, [`ReplicaAnswers::refused`] names the limit.
    #[error("timed out after {after:?}{}; {effect}", answers.explain_timeout())]
    Timeout {
        after: Duration,
        answers: ReplicaAnswers,
        effect: Effect,
    },
    /// The client does not have a permission that the operation needs. The operation had no effect.
    #[error("permission denied: {reason}")]
    Refused { reason: String },
    /// The operators have removed the client key from the cluster. Operations that had begun may
    /// have taken effect.
    #[error(
        "the operators excluded this client key from the cluster; operations in progress may have \
         taken effect"
    )]
    Excluded,
    /// The client was disconnected for so long that the replicas may have forgotten the operation.
    /// The operation may have taken effect.
    #[error(
        "this client was disconnected for so long that the replicas no longer know the outcome; the operation may have taken effect"
    )]
    Forgotten,
    /// The operators have deleted the records of a log from the requested index up to and including
    /// `last`.
    #[error("the operators deleted these records, up to index {last}: use another name")]
    Dropped { last: u64 },
    /// The tuple or template breaks a rule of the protocol. The operation had no effect.
    #[error("malformed: {0}")]
    Malformed(String),
    /// The value cannot be converted to a tuple. The operation had no effect.
    #[error("not a tuple: {0}")]
    NotATuple(#[from] ToTupleError),
    /// A matching tuple does not have the type that the program expects. The tuple stays in the
    /// space, even after a take or a swap.
    #[error("the matching tuple does not have the expected type: {}", escape(&source.to_string()))]
    WrongType {
        tuple: Tuple,
        /// Why the tuple cannot be converted.
        source: FromTupleError,
    },
    /// A tuple in a stream is missing the file of a large value, exceeds the size limit, or was not
    /// sealed by a member of the sealed space. The stream continues. Other operations skip
    /// unreadable tuples, and log a warning. [`Space::purge`](crate::Space::purge) removes
    /// unreadable tuples, unless they exceed the size limit.
    /// [`Space::rd_all`](crate::Space::rd_all) fails with this error if the total size of the large
    /// tuples exceeds the limit.
    #[error(
        "cannot read a tuple stored by client {signer}: {}; the tuple stays in the space",
        escape(reason)
    )]
    Unreadable { signer: PublicKey, reason: String },
    /// The upload of a large value stalled for so long that the replicas deleted the upload, or the
    /// replicas have just changed. The operation had no effect.
    #[error("the upload of a large value stalled, or the replicas changed: try again")]
    UploadStalled,
    /// The client key's file quota, or the disks of the replicas, stayed too full for the file. The
    /// operation had no effect.
    #[error("no capacity for a file: {0}")]
    NoCapacityForFile(String),
    /// A file on this machine cannot be read or written.
    #[error("cannot {action} {}: {}", escape(&path.to_string_lossy()), escape_lines(reason))]
    File {
        action: &'static str,
        path: PathBuf,
        reason: String,
    },
    /// The space [is sealed](crate::Space::is_sealed), and the operation would have written or
    /// searched for plaintext. The operation had no effect.
    #[error(
        "the space {space} is sealed: read and write tuples with its sealing key, and keep tasks, keys and logs in another space"
    )]
    Sealed { space: String },
    /// A sealing key cannot be created or used.
    #[error(transparent)]
    SealingKey(#[from] SealingKeyError),
    /// A value cannot be stored, or a stored value does not have the type that the program expects.
    #[error("bad value for {}: {}", escape(name), escape(reason))]
    BadValue { name: String, reason: String },
    /// A client has made the key permanent with [`once`](crate::keys::Key::once). The operation had
    /// no effect.
    #[error("{name} is permanent, so nobody can change it: use another name")]
    Permanent { name: String },
    /// Only other clients may change the current value of the key. The operation had no effect.
    #[error("only other clients may change {name}: wait until the value is deleted or expires")]
    WriteProtected { name: String },
    /// The timeout expired while the operation waited for other clients, such as the holder of a
    /// lock. The operation had no effect.
    #[error("waited {after:?} for other users of {name}: try again, or raise the timeout")]
    WaitedTooLong { name: String, after: Duration },
    /// The replicas answered in time, but another client won every attempt. The operation had no
    /// effect.
    #[error("other clients kept changing {name} for {after:?}: try again, or use fewer writers")]
    Contended { name: String, after: Duration },
    /// A [`Lease`](crate::Lease) or a [`Claim`](crate::Claim) was not renewed in time, or a process
    /// with the same client key replaced it. Another client may now be the holder.
    #[error(
        "the lease is lost: it was not renewed in time, a process with the same client key replaced it, or a client broke the claim"
    )]
    LeaseLost,
    /// A [`Worker`](crate::Worker) has given up on this tuple, so the work that
    /// [`wait_none`](crate::Space::wait_none) waits for is incomplete. Retry or discard the tuple.
    #[error(
        "the work is incomplete, because {} is a dead letter: {}",
        crate::text::show_briefly(tuple),
        escape_lines(reason)
    )]
    DeadLetter { tuple: Tuple, reason: String },
    /// The call failed for this reason after it had sent a write. The write may have taken effect,
    /// or may still take effect. Errors that have an [`Effect`] of their own are never wrapped in
    /// this variant.
    #[error("{0}; the operation may still take effect, in part or in full")]
    Incomplete(Box<Error>),
    /// The client was closed before the operation had ended.
    #[error("the client was closed before the operation ended; {0}")]
    ClosedDuringOperation(Effect),
    /// The client is closed. The operation had no effect.
    #[error("the client is closed")]
    Closed,
    /// A worker or a map was started outside a tokio runtime, or that runtime has shut down. The
    /// client remains usable.
    #[error(
        "a worker or a map needs the tokio runtime in which it starts: keep this runtime running until the end"
    )]
    NoRuntime,
    /// The process was forked after the client had been created. Only the parent process can use
    /// the client.
    #[error(transparent)]
    Forked(#[from] Forked),
    /// The task has failed permanently, was cancelled, or is disputed.
    #[cfg(feature = "tasks")]
    #[error("task {id} failed: {failed}")]
    TaskFailed { id: String, failed: Failed },
    /// The input of a [`Map`](crate::tasks::Map) with this zero-based index has no result. The map
    /// continues.
    #[cfg(feature = "tasks")]
    #[error("input {index} failed: {failed}")]
    InputFailed { index: u64, failed: Failed },
    /// The queue has no task with this id. If a push returned the id, the task's result was
    /// evicted, or a client removed the task.
    #[cfg(feature = "tasks")]
    #[error(
        "queue {queue:?} has no task {id:?}: it was removed, its result has expired, or it was never pushed{}",
        hint.as_ref().map_or(String::new(), |hint| format!("; {}", escape(hint)))
    )]
    TaskGone {
        id: String,
        queue: String,
        /// A likely cause, such as a mistyped queue name.
        hint: Option<String>,
    },
    /// A different task already has the [id](crate::tasks::Push::id) of a push. The push added
    /// nothing.
    #[cfg(feature = "tasks")]
    #[error("the id {id} is in use, and {difference}: remove it, or choose another id")]
    IdInUse { id: String, difference: String },
    /// A [job](crate::tasks::Tasks::map_job) cannot start. The call changed nothing.
    #[cfg(feature = "tasks")]
    #[error("{}", .0.explain("`Resume::Yes`", "`Resume::KeepDone`", "`remove_job`"))]
    JobConflict(JobConflict),
    /// The task did not finish within the [timeout](crate::Space::with_timeout) of the space. The
    /// task stays in the queue.
    #[cfg(feature = "tasks")]
    #[error("task {id} did not finish within {after:?}: wait again, or cancel it")]
    Unfinished { id: String, after: Duration },
    /// The task is a checked task that another client pushed.
    #[cfg(feature = "tasks")]
    #[error(
        "task {id} is a checked task, and only its submitter {submitter} can read its result or change it"
    )]
    NotSubmitter { id: String, submitter: String },
    /// The call changed all tasks that this client may change, and skipped the tasks that are
    /// restricted to other workers.
    #[cfg(feature = "tasks")]
    #[error(
        "changed {changed} tasks, and skipped {skipped} that do not name this client as a worker: only their submitters and workers can change them"
    )]
    Skipped { changed: u64, skipped: u64 },
    /// The outcome was not recorded: the task was cancelled, reached its time limit, or was
    /// reassigned to another worker.
    #[cfg(feature = "tasks")]
    #[error(
        "the claim on task {id} is lost: the task was cancelled, timed out, or was reassigned to another worker"
    )]
    ClaimLost { id: String },
}

/// Why a [job](crate::tasks::Tasks::map_job) cannot start.
#[cfg(feature = "tasks")]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[expect(missing_docs, reason = "the variants explain their fields")]
pub enum JobConflict {
    /// The job exists, and the caller has not asked to resume it.
    Exists { name: String },
    /// This many inputs of the job succeeded in a run that differs from this run. Each difference
    /// is a phrase, such as "the command" or "the file model.bin".
    Changed {
        name: String,
        successes: u64,
        differences: Vec<String>,
    },
}

#[cfg(feature = "tasks")]
impl JobConflict {
    /// Returns the message. The arguments are the caller's names for the options that resume the
    /// job, keep the successful results, and remove the job.
    pub fn explain(&self, resume: &str, keep_done: &str, remove: &str) -> String {
        const NAMED_MAX: usize = 5;
        match self {
            Self::Exists { name } => {
                format!(
                    "job {name} already exists: continue it with {resume}, or remove it with {remove}"
                )
            }
            Self::Changed {
                name,
                successes,
                differences,
            } => {
                let (named, others) = differences.split_at(differences.len().min(NAMED_MAX));
                let mut named = named.join(", ");
                if !others.is_empty() {
                    named += &format!(" and {} more", others.len());
                }
                format!(
                    "cannot resume job {name}: {named} changed since {successes} of its inputs succeeded: keep these results with {keep_done}, or remove the job with {remove}"
                )
            }
        }
    }
}

/// The category of an [`Error`](enum@Error). The category determines the exit code of `bts`, the
/// HTTP status and the Python exception.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The settings of the client cannot be used.
    Config,
    /// An argument or a value is invalid. A retry would fail again.
    Invalid,
    /// Permission denied.
    Refused,
    /// Too few replicas answered. Retry later.
    NoQuorum,
    /// The replicas answered, but the call did not finish in time. Retry.
    Timeout,
    /// Stored data is corrupt, too large, or of another type.
    Unreadable,
    /// A lock or another lease is lost.
    LeaseLost,
    /// The client is closed.
    Closed,
    /// The client belongs to the parent of this process. Create a new client.
    Forked,
    /// A task failed permanently, or was cancelled.
    TaskFailed,
    /// The queue has no such task.
    TaskGone,
    /// A task did not finish in time.
    Unfinished,
    /// The worker no longer holds the claim on the task.
    ClaimLost,
    /// Any other cause.
    Other,
    /// A worker has given up on a tuple.
    DeadLetter,
}

impl Error {
    /// Returns the category of the error. For [`Incomplete`](Self::Incomplete), returns the
    /// category of the wrapped error.
    pub fn kind(&self) -> ErrorKind {
        use SealingKeyError::{InvalidMember, UnknownMember};
        match self {
            Self::Incomplete(reason) => reason.kind(),
            Self::Config(_) => ErrorKind::Config,
            Self::Invalid { .. }
            | Self::Malformed(_)
            | Self::NotATuple(_)
            | Self::BadValue { .. }
            | Self::SealingKey(InvalidMember(_) | UnknownMember(_)) => ErrorKind::Invalid,
            Self::NotAdmitted(_)
            | Self::Refused { .. }
            | Self::Excluded
            | Self::Dropped { .. }
            | Self::Sealed { .. }
            | Self::SealingKey(_)
            | Self::Permanent { .. }
            | Self::WriteProtected { .. } => ErrorKind::Refused,
            Self::NoQuorum { .. } => ErrorKind::NoQuorum,
            Self::Timeout { .. }
            | Self::WaitedTooLong { .. }
            | Self::Contended { .. }
            | Self::NoCapacityForFile(_)
            | Self::UploadStalled => ErrorKind::Timeout,
            Self::WrongType { .. } | Self::Unreadable { .. } => ErrorKind::Unreadable,
            Self::LeaseLost => ErrorKind::LeaseLost,
            Self::DeadLetter { .. } => ErrorKind::DeadLetter,
            Self::Closed | Self::ClosedDuringOperation(_) => ErrorKind::Closed,
            Self::Forked(_) => ErrorKind::Forked,
            Self::Start(_) | Self::NoRuntime | Self::Forgotten | Self::File { .. } => {
                ErrorKind::Other
            }
            #[cfg(feature = "tasks")]
            Self::TaskFailed { .. } | Self::InputFailed { .. } => ErrorKind::TaskFailed,
            #[cfg(feature = "tasks")]
            Self::TaskGone { .. } => ErrorKind::TaskGone,
            #[cfg(feature = "tasks")]
            Self::IdInUse { .. } | Self::JobConflict(_) => ErrorKind::Invalid,
            #[cfg(feature = "tasks")]
            Self::Unfinished { .. } => ErrorKind::Unfinished,
            #[cfg(feature = "tasks")]
            Self::NotSubmitter { .. } | Self::Skipped { .. } => ErrorKind::Refused,
            #[cfg(feature = "tasks")]
            Self::ClaimLost { .. } => ErrorKind::ClaimLost,
        }
    }

    /// Returns a function that turns a reason into an [`Invalid`](Self::Invalid) error about
    /// `what`.
    pub(crate) fn invalid(what: &'static str) -> impl Fn(String) -> Self {
        move |reason| Self::Invalid { what, reason }
    }

    /// Returns a function that turns a reason into an error about a local file.
    pub(crate) fn file<E: ToString>(action: &'static str, path: &Path) -> impl Fn(E) -> Self {
        move |reason| Self::File {
            action,
            path: path.into(),
            reason: reason.to_string(),
        }
    }

    /// Returns whether the failed operation may still take effect.
    pub fn effect(&self) -> Effect {
        match self {
            Self::NoQuorum { effect, .. }
            | Self::Timeout { effect, .. }
            | Self::ClosedDuringOperation(effect) => *effect,
            Self::Forgotten | Self::Excluded | Self::Incomplete(_) => Effect::Possible,
            #[cfg(feature = "tasks")]
            Self::Skipped { changed: 1.., .. } => Effect::Possible,
            #[cfg(feature = "tasks")]
            Self::TaskFailed { .. }
            | Self::InputFailed { .. }
            | Self::TaskGone { .. }
            | Self::IdInUse { .. }
            | Self::JobConflict(_)
            | Self::Unfinished { .. }
            | Self::NotSubmitter { .. }
            | Self::Skipped { .. }
            | Self::ClaimLost { .. } => Effect::None,
            Self::Config(_)
            | Self::Start(_)
            | Self::NotAdmitted(_)
            | Self::Invalid { .. }
            | Self::Refused { .. }
            | Self::Dropped { .. }
            | Self::Malformed(_)
            | Self::NotATuple(_)
            | Self::WrongType { .. }
            | Self::Unreadable { .. }
            | Self::UploadStalled
            | Self::NoCapacityForFile(_)
            | Self::File { .. }
            | Self::Sealed { .. }
            | Self::SealingKey(_)
            | Self::BadValue { .. }
            | Self::Permanent { .. }
            | Self::WriteProtected { .. }
            | Self::WaitedTooLong { .. }
            | Self::Contended { .. }
            | Self::LeaseLost
            | Self::DeadLetter { .. }
            | Self::NoRuntime
            | Self::Closed
            | Self::Forked(_) => Effect::None,
        }
    }

    /// Returns the same error with [`Effect::Possible`], for a caller whose earlier steps have
    /// written something.
    #[doc(hidden)]
    #[must_use]
    pub fn after_write(mut self) -> Self {
        if self.effect() == Effect::Possible {
            return self;
        }
        match &mut self {
            Self::NoQuorum { effect, .. }
            | Self::Timeout { effect, .. }
            | Self::ClosedDuringOperation(effect) => *effect = Effect::Possible,
            Self::Closed => return Self::ClosedDuringOperation(Effect::Possible),
            // These errors describe a task that the call has not changed.
            #[cfg(feature = "tasks")]
            Self::TaskFailed { .. }
            | Self::TaskGone { .. }
            | Self::IdInUse { .. }
            | Self::Unfinished { .. }
            | Self::NotSubmitter { .. }
            | Self::Skipped { .. }
            | Self::ClaimLost { .. } => {}
            _ => return Self::Incomplete(Box::new(self)),
        }
        self
    }

    /// Converts the timeout of a wait for the other users of `name` to
    /// [`WaitedTooLong`](Self::WaitedTooLong).
    pub(crate) fn after_waiting_for(self, name: impl FnOnce() -> String) -> Self {
        match self {
            Self::Timeout {
                after,
                answers,
                effect: Effect::None,
            } if answers.refused.is_empty() => Self::WaitedTooLong {
                name: name(),
                after,
            },
            other => other,
        }
    }

    /// Returns the same error with [`Effect::None`], for a caller whose writes nobody can ever see.
    /// [`Excluded`](Self::Excluded) and [`Forgotten`](Self::Forgotten) keep their effect.
    pub(crate) fn without_effect(mut self) -> Self {
        match &mut self {
            Self::NoQuorum { effect, .. }
            | Self::Timeout { effect, .. }
            | Self::ClosedDuringOperation(effect) => *effect = Effect::None,
            Self::Incomplete(reason) => return Self::clone(reason),
            _ => {}
        }
        self
    }

    /// Returns the error within [`Incomplete`](Self::Incomplete), or else this error.
    pub fn reason(&self) -> &Self {
        match self {
            Self::Incomplete(reason) => reason,
            other => other,
        }
    }
}

/// Why a sealing key cannot be created or used. The operation had no effect.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum SealingKeyError {
    /// The founder has not created a sealing key.
    #[error(
        "the client {founder} did not create a sealing key for the space {space}: check the founder and the space"
    )]
    NotCreated { space: String, founder: PublicKey },
    /// Members could write plaintext to the space by mistake.
    #[error(
        "the space {space} is not sealed: use a name that ends in `.sealed`, or let the operators set `sealed = true` in its policy"
    )]
    NotSealed { space: String },
    /// This client has already created a sealing key.
    #[error(
        "this client already created a sealing key for the space {space}: use it, or change its members"
    )]
    AlreadyCreated { space: String },
    /// The current sealing key is not shared with this client.
    #[error("this client is not a member of the sealed space {space}: ask a member to add it")]
    NotAMember { space: String },
    /// The public key of a new member is not a valid Ed25519 public key.
    #[error("{0} is not a valid public key: take it from the member's certificate")]
    InvalidMember(PublicKey),
    /// The client to remove is not a member.
    #[error("{0} cannot be removed, because it is not a member")]
    UnknownMember(PublicKey),
    /// A client tried to remove itself.
    #[error(
        "a client cannot remove itself, because it would know the new sealing key: ask another member"
    )]
    RemovesItself,
}

/// A client was used in a process other than the one that created it.
#[allow(missing_docs)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this client was created by process {created_by}; create a client in this process")]
pub struct Forked {
    pub created_by: u32,
}

/// Whether an operation that failed may still take effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// No step of the call has had an effect, and none ever will.
    None,
    /// The call may have taken effect, in part or in full, or may still take effect. If the call
    /// still takes a tuple, the client puts the tuple back. If the call still acquires a lease, the
    /// client releases the lease.
    Possible,
}

impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::None => "the operation had no effect",
            Self::Possible => "the operation may still take effect",
        })
    }
}

/// Which replicas answered, and why the others did not.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ReplicaAnswers {
    /// Number of replicas that must answer.
    pub needed: usize,
    /// The names of the replicas that answered.
    pub answered: Vec<String>,
    /// Replicas that did not answer.
    pub silent: Vec<MissingAnswer>,
    /// The names of the replicas that temporarily refuse the operation, grouped by reason, such as
    /// an exceeded quota.
    pub refused: BTreeMap<String, Vec<String>>,
    pub(crate) stage: Stage,
}

/// What a call was doing when it timed out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The call waited for a slot of the client's window.
    Queued,
    /// A quorum had answered, and the call waited for a tuple.
    Unmatched,
    Other,
}

impl ReplicaAnswers {
    fn explain_timeout(&self) -> String {
        match self.stage {
            Stage::Queued => ": the client's window of requests was full with earlier calls".into(),
            Stage::Unmatched => ": no matching tuple was available".into(),
            Stage::Other => format!("; in the last step, {self}"),
        }
    }
}

/// A replica that did not answer.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingAnswer {
    /// The replica's name in the cluster file.
    pub replica: String,
    pub address: String,
    /// The state of the connection to the replica.
    pub link: LinkState,
}

/// A period in which a replica serves no clients, because of a configuration change or a
/// checkpoint. Displayed as `1.5 s for a checkpoint`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pause(pub(crate) bts_core::message::Pause);

impl Pause {
    /// Returns how long the pause has taken so far, according to the replica.
    pub fn duration(self) -> Duration {
        Duration::from_millis(self.0.duration_ms)
    }
}

impl fmt::Display for Pause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The state of the connection to a replica.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LinkState {
    /// The first attempt to connect is in progress.
    Connecting,
    /// The replica has accepted the client.
    Connected,
    /// The replica is paused for a configuration change or a checkpoint, and accepts the client
    /// afterwards.
    Paused(Pause),
    /// There is no connection, for this reason. The client retries.
    Unreachable(String),
    /// The replica refuses the client, for this reason. The certificate or the cluster file of the
    /// client may be wrong. The client retries.
    RefusesUs(String),
    /// The server at the replica's address is not the replica in the cluster file, or does not have
    /// a certificate that the cluster requires. The client retries.
    NotTrusted(String),
}

impl LinkState {
    /// Returns the state after a failed attempt to connect.
    pub(crate) fn of(error: &LinkError) -> Self {
        match error {
            LinkError::ClosedByPeer(reason) => Self::RefusesUs(reason.clone()),
            LinkError::Greeting | LinkError::Versions { .. } => Self::RefusesUs(error.to_string()),
            LinkError::Handshake(_)
            | LinkError::Certificate(_)
            | LinkError::Chain(_)
            | LinkError::OtherKey(_) => Self::NotTrusted(error.to_string()),
            other => Self::Unreachable(other.to_string()),
        }
    }

    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Self::RefusesUs(_) | Self::NotTrusted(_))
    }
}

impl fmt::Display for LinkState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Connecting => f.write_str("not reached yet"),
            Self::Connected => f.write_str("connected"),
            Self::Paused(pause) => write!(f, "paused {pause}"),
            Self::Unreachable(reason) => write!(f, "unreachable: {reason}"),
            Self::RefusesUs(reason) => write!(f, "refuses this client: {reason}"),
            Self::NotTrusted(reason) => write!(f, "not trusted: {reason}"),
        }
    }
}

impl fmt::Display for ReplicaAnswers {
    /// `3 replicas are required, 2 answered (paris, rome); oslo (10.0.0.3:7400): not reached yet`
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let answered = match self.answered.as_slice() {
            [] => "none answered".into(),
            some => format!("{} answered ({})", some.len(), some.join(", ")),
        };
        if self.answered.len() < self.needed {
            write!(f, "{} replicas are required, {answered}", self.needed)?;
        } else {
            write!(f, "enough replicas answered ({})", self.answered.join(", "))?;
        }
        self.silent.iter().try_for_each(|silent| {
            write!(
                f,
                "; {} ({}): {}",
                silent.replica, silent.address, silent.link
            )?;
            match silent.link {
                LinkState::Connected => f.write_str(", but silent"),
                _ => Ok(()),
            }
        })?;
        self.refused.iter().try_for_each(|(reason, by)| {
            write!(f, "; temporarily refused by {}: {reason}", by.join(", "))
        })
    }
}

/// Why an operation has no usable data: either the data is invalid (a *defect*), or the call
/// failed.
///
/// Most callers handle a defect and propagate a failure, because a defect concerns only this data,
/// which another client may have written.
#[derive(Debug)]
pub(crate) enum Unusable<D = String> {
    Defect(D),
    Failed(Error),
}

impl<D> Unusable<D> {
    /// Returns the defect, or the error if the call failed.
    pub(crate) fn into_defect(self) -> Result<D, Error> {
        match self {
            Self::Defect(defect) => Ok(defect),
            Self::Failed(error) => Err(error),
        }
    }

    /// Returns the error of the call, or converts the defect to an error with `describe`.
    pub(crate) fn into_error(self, describe: impl FnOnce(D) -> Error) -> Error {
        match self {
            Self::Defect(defect) => describe(defect),
            Self::Failed(error) => error,
        }
    }
}

impl<D> From<Error> for Unusable<D> {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Returns the data, or `None` if it has a defect.
pub(crate) fn if_usable<T>(result: Result<T, Unusable>) -> Result<Option<T>, Error> {
    match result {
        Ok(data) => Ok(Some(data)),
        Err(Unusable::Defect(_)) => Ok(None),
        Err(Unusable::Failed(error)) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_no_quorum_names_the_replicas_with_and_without_an_answer() {
        let silent = |index, link| MissingAnswer {
            replica: format!("node{index}"),
            address: format!("10.0.0.{index}:7400"),
            link,
        };
        let answers = ReplicaAnswers {
            stage: Stage::Other,
            needed: 3,
            answered: vec!["node0".into(), "node3".into()],
            silent: vec![
                silent(1, LinkState::Unreachable("no answer".into())),
                silent(2, LinkState::Connected),
            ],
            refused: [(
                "the disk is full".into(),
                vec!["node0".into(), "node3".into()],
            )]
            .into(),
        };
        let error = Error::NoQuorum {
            answers,
            effect: Effect::Possible,
        };
        assert_eq!(
            error.to_string(),
            "no quorum: 3 replicas are required, 2 answered (node0, node3); \
             node1 (10.0.0.1:7400): unreachable: no answer; \
             node2 (10.0.0.2:7400): connected, but silent; \
             temporarily refused by node0, node3: the disk is full; the operation may still take effect"
        );
        let refused = Error::Refused {
            reason: "you may not take".into(),
        };
        assert_eq!(refused.to_string(), "permission denied: you may not take");
    }
}
