//! The inputs (events) and outputs (effects) of the scheduler.

use std::fmt;
use std::time::Duration;

use bts_core::ids::PublicKey;

use super::usage::{Admitted, Usage};
use crate::error::Error;
use crate::tasks::record::Resources;
use crate::tasks::store::acknowledgements::Eviction;
use crate::work::Worked;

/// The time since the start of the worker.
pub(crate) type Time = Duration;

/// Identifies one request of a slot for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WaitId(pub(crate) u64);

/// Claims are numbered in the order of their tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimId(pub(crate) u64);

/// The settings of a worker.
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

/// The life cycle of a worker. The worker passes through these modes in order, but may skip some.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Mode {
    Working,
    /// The worker is no longer needed. It claims nothing, and running tasks have no deadline.
    Finishing,
    /// Running tasks may finish within the grace period. From now on, neither a failure nor a lost
    /// claim counts against a task.
    Stopping,
    /// The worker stops its running tasks, and requeues them.
    Stopped,
    /// Like `Stopped`, but the stop was not requested, so each running task counts a lost claim.
    Failed,
    /// The worker holds no more claims.
    Ended,
}

#[derive(Clone, Debug)]
pub(crate) enum Event {
    /// The worker's own slots start. Until then, the program claims manually, and the worker
    /// neither prefetches nor ends.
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
    QuotaResponse(Result<QuotaResponse, Error>),
    /// Whether the [poll](Effect::Probe) found a task.
    Probed(Result<bool, Error>),
    Won(ClaimId, Won),
    /// The task may run, and its input is available.
    Prepared(ClaimId),
    Ran(ClaimId, Ran),
    /// Whether another worker reports free capacity for the task.
    CapacityElsewhere(ClaimId, bool),
    /// The slot has dropped a task that had booked more than this slot.
    Vacated(ClaimId),
    Ended(ClaimId, ClaimSummary),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Effect {
    /// At most one search runs at a time.
    Search(Search),
    CancelSearch,
    /// Counts quota usage, or evicts results. At most one such request runs at a time.
    QuotaRequest(QuotaRequest),
    /// Polls whether the worker is still needed. At most one poll runs at a time.
    Probe(Probe),
    /// Claims the next of the tasks that the last search has reserved.
    Claim {
        claim: ClaimId,
        is_ahead: bool,
    },
    /// Checks the task, and fetches its input.
    Prepare(ClaimId),
    Start(ClaimId, WaitId),
    /// Asks whether another worker could start this task at once.
    AskForCapacity(ClaimId),
    /// Requeues a task that has not started.
    Release(ClaimId),
    /// Records the outcomes that the claim has delayed: failures wait for a possible stop of the
    /// worker, and small results wait for a group commit.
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
    /// Reserves one task from the first of these submitters that has a task. Does not wait.
    ReserveFrom(Vec<(PublicKey, Admitted)>),
    /// Reads the status of the queue's other workers.
    ListWorkers,
}

#[derive(Clone, Debug)]
pub(crate) enum Searched {
    Reserved {
        /// The resource requirements of each task. Each task fits into the worker's total capacity.
        needs: Vec<Resources>,
        was_contended: bool,
    },
    /// The number of inputs finished by other workers that are healthy, and could run the task that
    /// last failed here. `None` if there is no such worker.
    Workers(Option<u64>),
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum QuotaRequest {
    /// Counts the quota usage of the worker's client key.
    Count,
    /// Counts the quota usage, and finds the submitters that have claimable tasks.
    Scan,
    /// Evicts the oldest results of a queue that need no acknowledgement.
    Drop { queue: String, results: u64 },
    /// Evicts the oldest acknowledged results.
    DropRead(Vec<Eviction>),
}

#[derive(Clone, Debug)]
pub(crate) enum QuotaResponse {
    Counted(Usage),
    Scanned(Usage, Vec<PublicKey>),
    /// `has_more` is false if there were fewer results.
    Dropped {
        has_more: bool,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    /// Polls for an unfinished task.
    Unfinished,
    /// Polls for a claimable task that has not just been declined.
    Claimable,
}

/// The worker holds the claim.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Won {
    pub(crate) submitter: Option<PublicKey>,
    /// The place of the task in its queue, by which the worker recognizes the task.
    pub(crate) place: u64,
    pub(crate) round_trip: Duration,
    /// Whether so many workers have died with the task that the task must run alone.
    pub(crate) is_suspect: bool,
    /// Whether the task was at the back of the queue, because a worker had declined it.
    pub(crate) was_declined: bool,
}

/// A summary of the outcomes of a task's inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ran {
    /// All inputs succeeded, and their results fit into the tuple. The claim waits for
    /// [`Effect::Record`].
    SmallSuccess,
    /// An input failed. The claim waits for [`Effect::Record`] or [`Effect::Forgive`].
    Failure,
    Declined,
    Other,
}

/// The final report of a claim, once the worker is done with the task.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClaimSummary {
    pub(crate) worked: Worked,
    /// The bytes of the worker's quota that the task now uses, if the worker wrote the task.
    pub(crate) size: Option<u64>,
    /// Whether another client took the task first.
    pub(crate) has_lost_a_race: bool,
    pub(crate) error: Option<Error>,
}

/// The actions that the driver must perform after some events.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    /// Each effect has a human-readable reason.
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
            | Self::AskForCapacity(claim)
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
            Self::Search(Search::ListWorkers) => "checks the health of the other workers",
            Self::CancelSearch => "stops waiting for tasks",
            Self::QuotaRequest(QuotaRequest::Count | QuotaRequest::Scan) => "counts its results",
            Self::QuotaRequest(QuotaRequest::Drop { queue, results }) => {
                return write!(f, "evicts {results} results of the queue {queue:?}");
            }
            Self::QuotaRequest(QuotaRequest::DropRead(_)) => "evicts results that were read",
            Self::Probe(_) => "checks whether it is still needed",
            Self::Claim { .. } => "claims a task",
            Self::Prepare(_) => "prepares a task",
            Self::Start(..) => "starts a task",
            Self::AskForCapacity(_) => "asks whether another worker has free capacity",
            Self::Release(_) => "requeues a task",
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
