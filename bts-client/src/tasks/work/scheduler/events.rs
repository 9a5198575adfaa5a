//! What the scheduler learns, and what it decides.

use std::fmt;
use std::time::Duration;

use bts_core::ids::PublicKey;

use super::usage::{Admitted, Usage};
use crate::error::Error;
use crate::tasks::record::Resources;

/// The time since the start of the worker.
pub(crate) type Time = Duration;

/// One wait of a slot for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitId(pub(crate) u64);

/// Claims are numbered in the order of their tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimId(pub(crate) u64);

/// What the program sets on a worker.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) slots: usize,
    /// In bytes. [`u64::MAX`] stands for no limit.
    pub(crate) memory: u64,
    pub(crate) grace: Duration,
    pub(crate) until_empty: bool,
    pub(crate) files_from_anybody: bool,
    pub(crate) idle_timeout: Option<Duration>,
    pub(crate) claim_ttl: Duration,
    pub(crate) results_max: u64,
}

/// What a worker has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Worked {
    /// Inputs that it has finished successfully.
    pub finished: u64,
    /// Attempts that have failed.
    pub failed: u64,
    /// Tasks that were cancelled, or given to another worker.
    pub lost: u64,
}

/// A worker passes these modes in this order, but may skip some.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Working,
    /// It is no longer needed. It claims nothing, and its tasks may take as long as they need.
    Finishing,
    /// Its tasks may finish within the grace period. From now on, neither a failure nor the loss of
    /// a claim counts against them.
    Stopping,
    /// It stops its tasks, and returns them.
    Stopped,
    /// Like `Stopped`, but nobody has asked for it. So each running task loses its claim.
    Failed,
    /// It holds no claim any more.
    Ended,
}

#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The worker's own slots begin. Until then, the program claims by itself, and the worker
    /// neither claims ahead nor ends.
    Run,
    /// The program has called [`Stopper::stop`](crate::tasks::Stopper::stop).
    Stop,
    /// The program has dropped the worker.
    Abandon,
    SlotFree(WaitId),
    /// The slot no longer waits.
    SlotGone(WaitId),
    /// The replicas have answered a search.
    Searched(Result<Searched, Error>),
    /// The replicas have answered a request about the quota.
    Tidied(Result<Tidied, Error>),
    /// Whether the queue has what the scheduler has [looked](Effect::Look) for.
    Looked(Result<bool, Error>),
    Won(ClaimId, Won),
    /// The task may run, and its input is at hand.
    Prepared(ClaimId),
    Ran(ClaimId, Ran),
    /// Whether another worker reports room for the task.
    RoomElsewhere(ClaimId, bool),
    /// The slot has dropped a task that had booked more than this slot.
    Vacated(ClaimId),
    Ended(ClaimId, ClaimSummary),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Effect {
    /// At most one search runs at a time.
    Search(Search),
    CancelSearch,
    /// At most one such request runs at a time.
    Tidy(Tidy),
    /// At most one look runs at a time.
    Look(Look),
    /// Claims the next of the tasks that the last search has reserved.
    Claim {
        claim: ClaimId,
        is_ahead: bool,
    },
    /// Checks the task, and fetches its input.
    Prepare(ClaimId),
    Start(ClaimId, WaitId),
    /// Asks whether another worker could start this task at once.
    AskForRoom(ClaimId),
    /// Returns a task that has not started.
    Release(ClaimId),
    /// Records the outcomes of a task that has failures, or only small successes.
    Record(ClaimId),
    /// Records only the successes before the first failure.
    Forgive(ClaimId),
    /// Passes the scheduler's latest error to a slot.
    Refuse(WaitId),
    Enter(Mode),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Search {
    /// Waits for claimable tasks, and reserves up to this many (R-4.3d).
    Reserve { count: usize, has_lost_a_race: bool },
    /// Reserves one task of the first of these submitters that has one. Does not wait.
    ReserveFrom(Vec<(PublicKey, Admitted)>),
    /// Asks how the other workers of the queue fare.
    ListWorkers,
}

#[derive(Clone, Debug)]
pub(crate) enum Searched {
    Reserved {
        /// What each task needs. It fits into the empty worker.
        needs: Vec<Resources>,
        was_contended: bool,
    },
    /// How many inputs those other workers have finished that are not failing, and could run the
    /// latest task that has failed here. `None` if there are none.
    Workers(Option<u64>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Tidy {
    /// Counts what the worker's client key pays for.
    Count,
    /// Counts, and finds the submitters that have claimable tasks.
    Survey,
    /// Drops the oldest results of a queue that nobody has asked to keep.
    Drop { queue: String, results: u64 },
}

#[derive(Clone, Debug)]
pub(crate) enum Tidied {
    Counted(Usage),
    Surveyed(Usage, Vec<PublicKey>),
    /// `has_more` is false if there were fewer results.
    Dropped {
        has_more: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Look {
    /// For a task that has not finished.
    Unfinished,
    /// For a claimable task that has not just been declined.
    Claimable,
}

/// The worker holds the claim.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Won {
    pub(crate) submitter: Option<PublicKey>,
    /// The place of the task in its queue, by which the worker recognizes it.
    pub(crate) place: u64,
    pub(crate) round_trip: Duration,
    /// Whether so many workers have died with the task that it must run alone.
    pub(crate) is_suspect: bool,
    /// Whether it waited behind all others, because a worker had declined it.
    pub(crate) was_declined: bool,
}

/// How the inputs of a task have fared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ran {
    /// All have succeeded, and the tuple holds all their data. The claim waits for
    /// [`Effect::Record`].
    SmallSuccess,
    /// One has failed. The claim waits for [`Effect::Record`] or [`Effect::Forgive`].
    Failure,
    Declined,
    Other,
}

/// The worker has done all that it will do with a task.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClaimSummary {
    pub(crate) worked: Worked,
    /// The bytes of the worker's quota that the task uses now, if the worker has written it.
    pub(crate) size: Option<u64>,
    /// Whether another client has taken the task first.
    pub(crate) has_lost_a_race: bool,
    pub(crate) error: Option<Error>,
}

/// What the driver is to do after some events.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Each with its reason, for people.
    pub(crate) effects: Vec<(Effect, &'static str)>,
    /// Why the worker does not search for tasks.
    pub(crate) waits_because: Option<&'static str>,
    /// When to make the next plan, even without an event.
    pub(crate) wake_at: Option<Time>,
}

impl Settings {
    pub(crate) fn total(&self) -> Resources {
        Resources {
            cores: self.slots,
            memory: self.memory,
        }
    }
}

impl Mode {
    pub(crate) fn is_requested_stop(self) -> bool {
        matches!(self, Self::Stopping | Self::Stopped)
    }
}

impl Effect {
    pub(crate) fn claim(&self) -> Option<ClaimId> {
        match self {
            Self::Claim { claim, .. }
            | Self::Prepare(claim)
            | Self::Start(claim, _)
            | Self::AskForRoom(claim)
            | Self::Release(claim)
            | Self::Record(claim)
            | Self::Forgive(claim) => Some(*claim),
            _ => None,
        }
    }
}

/// Continues a sentence that begins with "the worker".
impl fmt::Display for Effect {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Search(Search::Reserve { count, .. }) => {
                return write!(f, "waits for up to {count} tasks");
            }
            Self::Search(Search::ReserveFrom(sources)) => {
                return write!(f, "looks for a task of {} submitters", sources.len());
            }
            Self::Search(Search::ListWorkers) => "asks how the other workers fare",
            Self::CancelSearch => "stops waiting for tasks",
            Self::Tidy(Tidy::Count | Tidy::Survey) => "counts its results",
            Self::Tidy(Tidy::Drop { queue, results }) => {
                return write!(f, "drops {results} results of the queue {queue:?}");
            }
            Self::Look(_) => "checks whether it is still needed",
            Self::Claim { .. } => "claims a task",
            Self::Prepare(_) => "prepares a task",
            Self::Start(..) => "starts a task",
            Self::AskForRoom(_) => "asks whether another worker has room",
            Self::Release(_) => "returns a task",
            Self::Record(_) => "records the outcome of a task",
            Self::Forgive(_) => "does not count the failure of a task",
            Self::Refuse(_) => "passes an error to its program",
            Self::Enter(Mode::Working) => "works",
            Self::Enter(Mode::Finishing | Mode::Stopping) => "only finishes its running tasks",
            Self::Enter(Mode::Stopped | Mode::Failed) => "stops its running tasks",
            Self::Enter(Mode::Ended) => "ends",
        })
    }
}
