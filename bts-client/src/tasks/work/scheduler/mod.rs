//! The scheduler: a sans-I/O state machine, without clock or lock, that contains the whole policy
//! of a worker. docs/tasks.md has a table of its rules.
//!
//! The driver passes events to [`Scheduler::handle`], and then executes the result of
//! [`Scheduler::plan`].
//!
//! | module | contents |
//! |---|---|
//! | `events` | the inputs and outputs |
//! | `health`, `quota`, `usage` | the circuit breaker, the eviction of results, and each submitter's share of the quota |
//! | `search`, `claims`, `bookings`, `ending` | the rules: when to search for tasks, the life cycle of a claim, the allocation of cores and memory, and shutdown |

mod bookings;
mod claims;
mod ending;
mod events;
mod health;
mod quota;
mod search;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bts_core::ids::PublicKey;
use rand::rngs::StdRng;

use crate::work::Worked;
use crate::work::pace::PrefetchWindow;
use bookings::Bookings;
pub(crate) use events::{
    ClaimId, ClaimSummary, Effect, Event, Mode, Plan, Probe, QuotaRequest, QuotaResponse, Ran,
    Search, Searched, Settings, Time, WaitId, Won,
};
use health::CircuitBreaker;
use quota::{Next, QuotaTracker};
pub(crate) use usage::{Admitted, COUNTED_BY, Usage, key_in};

use crate::error::Error;
use crate::tasks::record::Resources;

#[derive(Debug)]
pub(crate) struct Scheduler {
    settings: Settings,
    now: Time,
    random: StdRng,
    plan: Plan,
    mode: Mode,
    /// See [`Event::Run`].
    has_own_slots: bool,
    /// The slots that wait for a task, the longest waiting first.
    free_slots: VecDeque<WaitId>,
    claims: BTreeMap<ClaimId, ClaimState>,
    next_claim: u64,
    /// The task that runs alone, or is the next to do so.
    alone: Option<ClaimId>,
    bookings: Bookings,
    searching: Searching,
    probing: Probing,
    grace_ends: Time,
    pace: PrefetchWindow,
    health: CircuitBreaker,
    quota: QuotaTracker,
    worked: Worked,
    error: Option<Error>,
}

/// The status that a worker publishes.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkerStatus {
    pub(crate) worked: Worked,
    pub(crate) is_failing: bool,
    /// The free capacity: the size of the largest task that would start at once.
    pub(crate) free: Resources,
    /// The submitters whose tasks wait for free quota.
    pub(crate) full_for: Vec<PublicKey>,
    /// The quota for tuples in bytes, or 0 before the first count.
    pub(crate) quota: u64,
    /// The latest error. An error ends a worker that has its own slots.
    pub(crate) error: Option<Error>,
}

#[derive(Clone, Copy, Debug)]
struct ClaimState {
    stage: ClaimStage,
    /// The resources that the worker allocates to the task. With manual claims, the program does
    /// its own accounting.
    needs: Resources,
    won: Option<Won>,
    /// Whether the worker's health already reflects a failure of this task.
    has_failed: bool,
}

/// A claim passes through these stages in order, but may skip some.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClaimStage {
    /// The replicas vote. `assumes_quota` is set if the latest count showed free quota for all
    /// submitters.
    Taking {
        assumes_quota: bool,
    },
    /// Waits for a slot until this time.
    Won {
        until: Time,
    },
    Preparing {
        slot: WaitId,
        since: Time,
    },
    /// Waits for cores and memory. A suspect (a task that may crash workers) also waits until no
    /// other task runs.
    Prepared {
        slot: WaitId,
        since: Time,
    },
    Running {
        since: Time,
    },
    /// Waits until this time, in case the worker is about to be stopped too.
    Failed {
        until: Time,
    },
    /// Waits at most until this time for the results of further short tasks.
    Succeeded {
        until: Time,
    },
    Recording,
    Releasing,
    /// Has ended, but blocks further claims until the worker has recounted its quota usage.
    Counting,
}

#[derive(Debug, Default)]
struct Searching {
    /// Whether the worker has just declined a task from the back of the queue.
    has_only_declined: bool,
    /// The search in progress, and when it began.
    current: Option<(Search, Time)>,
    /// No search begins before this time, for this reason.
    paused: (Time, &'static str),
    /// The number of recent searches that were contended.
    contended: u32,
    /// Whether another client has taken a reserved task since the last search began.
    has_lost_a_race: bool,
    /// The resource requirements of the latest task, as an estimate for the next tasks.
    latest_needs: Resources,
}

/// The state of the polls that check whether the worker is still needed.
#[derive(Debug, Default)]
struct Probing {
    /// The poll in progress, with the value of `idle_since` at its start.
    current: Option<(Probe, Time)>,
    next_at: Time,
    pause: Duration,
    /// When the latest attempt has ended.
    idle_since: Time,
}

impl Scheduler {
    pub(crate) fn new(queue: &str, settings: Settings, random: StdRng) -> Self {
        Self {
            settings,
            now: Time::ZERO,
            random,
            plan: Plan::default(),
            mode: Mode::Working,
            has_own_slots: false,
            free_slots: VecDeque::new(),
            claims: BTreeMap::new(),
            next_claim: 0,
            alone: None,
            bookings: Bookings::default(),
            searching: Searching::default(),
            probing: Probing::default(),
            grace_ends: Time::MAX,
            pace: PrefetchWindow::new(settings.slots),
            health: CircuitBreaker::default(),
            quota: QuotaTracker::new(queue, settings.results_max),
            worked: Worked::default(),
            error: None,
        }
    }

    pub(crate) fn handle(&mut self, now: Time, event: Event) {
        self.now = now;
        match event {
            Event::Run => {
                self.has_own_slots = true;
                self.probing.idle_since = now;
                self.error = None;
            }
            Event::Stop => self.on_stop(),
            Event::Abandon => self.enter(Mode::Finishing, "the program dropped the worker"),
            Event::SlotFree(slot) => self.free_slots.push_back(slot),
            Event::SlotGone(slot) => self.on_slot_gone(slot),
            Event::Searched(answer) => self.on_searched(answer),
            Event::QuotaResponse(answer) => self.on_quota_response(answer),
            Event::Probed(answer) => self.on_probed(answer),
            Event::Won(claim, won) => self.on_won(claim, won),
            Event::Prepared(claim) => self.on_prepared(claim),
            Event::Ran(claim, ran) => self.on_ran(claim, ran),
            Event::CapacityElsewhere(claim, has_capacity) => {
                self.on_capacity_elsewhere(claim, has_capacity)
            }
            Event::Vacated(claim) => self.vacate(claim),
            Event::Ended(claim, end) => self.on_ended(claim, end),
        }
    }

    /// Returns the effects of the events since the last plan, and of the time that has passed.
    pub(crate) fn plan(&mut self, now: Time) -> Plan {
        self.now = now;
        self.review_held();
        self.assign_slots();
        self.record_successes();
        self.review_claims();
        self.ask_for_capacity();
        self.plan.waits_because = self.search().err();
        if let Some(request) = self.quota.next_request() {
            self.emit(
                Effect::QuotaRequest(request),
                "the worker must know its free quota",
            );
        }
        self.plan_end();
        std::mem::take(&mut self.plan)
    }

    pub(crate) fn report(&self) -> WorkerStatus {
        WorkerStatus {
            worked: self.worked,
            is_failing: self.health.is_failing(),
            free: self.free(),
            full_for: self.quota.full_for(),
            quota: self.quota.quota(),
            error: self.error.clone(),
        }
    }

    fn on_quota_response(&mut self, answer: Result<QuotaResponse, Error>) {
        let next = match answer {
            Ok(answer) => self.quota.on_answer(self.now, answer),
            Err(error) => {
                if self.quota.is_awaited() {
                    self.fail(error);
                }
                self.quota.give_up()
            }
        };
        match next {
            Next::Ask(request) => self.emit(
                Effect::QuotaRequest(request),
                "the worker keeps too many results",
            ),
            Next::Done(counted) => self.claims.retain(|claim, _| !counted.contains(claim)),
        }
    }

    /// Ends a worker that has its own slots. With manual claims, passes the error to the waiting
    /// callers.
    fn fail(&mut self, error: Error) {
        if self.has_own_slots {
            self.error.get_or_insert(error);
            let mode = if self.mode.is_requested_stop() {
                Mode::Stopped
            } else {
                Mode::Failed
            };
            return self.enter(mode, "a request failed");
        }
        self.error = Some(error);
        while let Some(slot) = self.free_slots.pop_front() {
            self.emit(Effect::Refuse(slot), "a request failed");
        }
    }

    fn emit(&mut self, effect: Effect, reason: &'static str) {
        self.plan.effects.push((effect, reason));
    }

    /// Returns whether `time` has been reached. Otherwise schedules a wake-up for that time.
    fn is_due_or_wake_at(&mut self, time: Time) -> bool {
        if time > self.now {
            self.plan.wake_at = Some(self.plan.wake_at.map_or(time, |earlier| earlier.min(time)));
        }
        time <= self.now
    }

    fn count(&self, is_counted: impl Fn(ClaimStage) -> bool) -> usize {
        self.claims
            .values()
            .filter(|claim| is_counted(claim.stage))
            .count()
    }

    /// Returns the prefetch window: how many tasks the worker claims beyond one per waiting slot.
    fn ahead(&self) -> usize {
        if self.mode != Mode::Working {
            return 0;
        }
        self.pace.ahead(self.now).min(self.quota.ahead_max())
    }

    /// Returns how many slots may get a task now. A slot starts its next task before the last
    /// outcome is recorded. Backpressure allows each slot one unrecorded task, plus one for each
    /// task in the prefetch window.
    fn usable_slots(&self) -> usize {
        let unrecorded_max = self.settings.slots.saturating_mul(1 + self.ahead());
        let is_behind =
            self.has_own_slots && self.count(ClaimStage::is_unrecorded) > unrecorded_max;
        if self.mode != Mode::Working || is_behind {
            return 0;
        }
        self.free_slots.len()
    }
}

impl ClaimStage {
    fn needs_slot(self) -> bool {
        matches!(self, Self::Taking { .. } | Self::Won { .. })
    }

    fn slot(self) -> Option<WaitId> {
        match self {
            Self::Preparing { slot, .. } | Self::Prepared { slot, .. } => Some(slot),
            _ => None,
        }
    }

    /// Returns whether a crash of the worker would count against the task.
    fn is_at_risk(self) -> bool {
        matches!(
            self,
            Self::Running { .. } | Self::Failed { .. } | Self::Succeeded { .. } | Self::Recording
        )
    }

    fn is_unrecorded(self) -> bool {
        matches!(
            self,
            Self::Failed { .. } | Self::Succeeded { .. } | Self::Recording | Self::Counting
        )
    }
}
