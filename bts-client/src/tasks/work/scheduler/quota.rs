//! Quota accounting and eviction. After adding some tasks, the worker recounts its usage. If there
//! are too many results, it evicts the oldest results that were read or are empty.
//! `usage.rs` decides which submitters have free quota.

use std::time::Duration;

use bts_core::ids::PublicKey;

use super::events::{ClaimId, QuotaRequest, QuotaResponse, Time};
use super::usage::{Admitted, Usage};

/// A worker recounts once it has added `1 / QUOTA_DIVISOR` of its quota, `1 / RESULTS_DIVISOR` of
/// the maximum number of results, or [`ADDED_MAX`] tasks.
const QUOTA_DIVISOR: u64 = 48;
const RESULTS_DIVISOR: u64 = 16;
const ADDED_MAX: u64 = 256;
/// The approximate maximum quota usage of a task and its result, without large values.
const TASK_BYTES_MAX: u64 = 40 << 10;
/// A worker evicts only `1 / EXCESS_DIVISOR` of the excess before it recounts, because other
/// workers may be evicting too.
const EXCESS_DIVISOR: u64 = 3;
/// A worker stops evicting after it has found a small excess this many times, because other workers
/// may keep adding results.
const SMALL_EVICTIONS_MAX: u32 = 3;
/// How often a worker that is short of quota polls for tasks, and for free quota.
pub(super) const SCAN_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct QuotaTracker {
    queue: String,
    results_max: u64,
    /// `None` before the first count.
    usage: Option<Usage>,
    /// What the worker has written since a count last became due.
    added_tasks: u64,
    added_bytes: u64,
    /// The claims that have made a count due.
    due: Vec<ClaimId>,
    /// Whether a search waits for a count.
    is_awaited: bool,
    /// The submitters that seemed to have claimable tasks at this time.
    submitters: Option<(Time, Vec<PublicKey>)>,
    round: Option<CleanupRound>,
}

/// One round of eviction, in which counts and evictions alternate.
#[derive(Debug, Default)]
struct CleanupRound {
    /// The claims that wait for this round.
    claims: Vec<ClaimId>,
    /// Whether a search waits for free quota. Without claims or such a search, a round evicts nothing.
    is_scan: bool,
    /// Whether the round has evicted acknowledged results, which it does only once.
    has_dropped_read: bool,
    small_drops: u32,
    is_last_drop: bool,
}

/// The next step of a round.
#[derive(Debug)]
pub(super) enum Next {
    Ask(QuotaRequest),
    /// The round has ended, and these claims no longer wait.
    Done(Vec<ClaimId>),
}

impl QuotaTracker {
    pub(super) fn new(queue: &str, results_max: u64) -> Self {
        Self {
            queue: queue.into(),
            results_max,
            ..Self::default()
        }
    }

    pub(super) fn is_known(&self) -> bool {
        self.usage.is_some()
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    /// Returns whether any submitter would run out of quota once this many claims have delivered
    /// their results.
    pub(super) fn is_limited(&self, claims: u64) -> bool {
        self.usage
            .as_ref()
            .is_some_and(|usage| usage.is_limited(claims))
    }

    pub(super) fn full_for(&self) -> Vec<PublicKey> {
        self.usage
            .iter()
            .flat_map(|usage| usage.full_for(0))
            .collect()
    }

    pub(super) fn quota(&self) -> u64 {
        self.usage.as_ref().map_or(0, |usage| usage.quota)
    }

    /// Returns the maximum prefetch window. Prefetched tasks of any size must not use more quota
    /// than the worker may add between two counts.
    pub(super) fn ahead_max(&self) -> usize {
        let tasks = self.quota() / QUOTA_DIVISOR / TASK_BYTES_MAX;
        tasks.try_into().unwrap_or(usize::MAX)
    }

    /// Returns the submitters that have claimable tasks and free quota, allowing for the results of
    /// this many claims. Returns `None`, and schedules a count, if the worker must count first.
    pub(super) fn sources(&mut self, now: Time, claims: u64) -> Option<Vec<(PublicKey, Admitted)>> {
        self.submitters.take_if(|(at, _)| now >= *at + SCAN_EVERY);
        self.is_awaited = self.submitters.is_none();
        let (usage, (_, submitters)) = self.usage.as_ref().zip(self.submitters.as_ref())?;
        let all = submitters
            .iter()
            .map(|key| (*key, usage.admitted(key, claims)));
        Some(
            all.filter(|(_, admitted)| *admitted != Admitted::Nothing)
                .collect(),
        )
    }

    /// Notes that a claim has left a task of this size. Returns whether the claim now waits for a
    /// count.
    pub(super) fn add(&mut self, claim: ClaimId, bytes: u64) -> bool {
        self.added_tasks += 1;
        self.added_bytes += bytes;
        let is_due = self.added_bytes >= self.quota() / QUOTA_DIVISOR
            || self.added_tasks >= self.added_max();
        if is_due {
            self.added_tasks = 0;
            self.added_bytes = 0;
            self.due.push(claim);
        }
        is_due
    }

    /// Begins a round, if one is needed and none is in progress.
    pub(super) fn next_request(&mut self) -> Option<QuotaRequest> {
        if self.round.is_some() || (self.due.is_empty() && !self.is_awaited) {
            return None;
        }
        let is_scan = self.is_awaited && self.is_known();
        self.round = Some(CleanupRound {
            claims: std::mem::take(&mut self.due),
            is_scan,
            ..CleanupRound::default()
        });
        Some(if is_scan {
            QuotaRequest::Scan
        } else {
            QuotaRequest::Count
        })
    }

    pub(super) fn on_answer(&mut self, now: Time, answer: QuotaResponse) -> Next {
        let request = match answer {
            QuotaResponse::Counted(usage) => {
                self.is_awaited &= self.is_known();
                self.on_usage(usage)
            }
            QuotaResponse::Scanned(usage, submitters) => {
                self.is_awaited = false;
                self.submitters = Some((now, submitters));
                self.on_usage(usage)
            }
            QuotaResponse::Dropped { has_more } => {
                let goes_on = self.round.as_ref().is_some_and(|round| !round.is_last_drop);
                let next = (has_more && goes_on).then_some(QuotaRequest::Count);
                next.or_else(|| self.drop_read())
            }
        };
        request.map_or_else(|| self.end_round(), Next::Ask)
    }

    /// Ends the round after an error.
    pub(super) fn give_up(&mut self) -> Next {
        self.is_awaited = false;
        self.end_round()
    }

    /// Returns the request to evict results, if there are too many.
    fn on_usage(&mut self, usage: Usage) -> Option<QuotaRequest> {
        let small = EXCESS_DIVISOR.max(self.added_max() / EXCESS_DIVISOR);
        let usage = self.usage.insert(usage);
        let round = self.round.as_mut()?;
        let excess = usage.excess(&self.queue, self.results_max);
        let Some((queue, excess)) = excess.filter(|_| !round.claims.is_empty()) else {
            return self.drop_read();
        };
        round.small_drops += u32::from(excess < small);
        // A count may not show the latest takes yet, so another eviction would remove too many of
        // this queue's results.
        let drops_max = if queue == self.queue {
            1
        } else {
            SMALL_EVICTIONS_MAX
        };
        round.is_last_drop = round.small_drops >= drops_max;
        Some(QuotaRequest::Drop {
            queue: queue.into(),
            results: excess.div_ceil(EXCESS_DIVISOR).min(ADDED_MAX),
        })
    }

    /// Returns the request to evict acknowledged results. The count does not show which results
    /// are acknowledged, because only their submitters say so.
    fn drop_read(&mut self) -> Option<QuotaRequest> {
        let round = self.round.as_mut()?;
        let is_due = round.is_scan || !round.claims.is_empty();
        if !is_due || std::mem::replace(&mut round.has_dropped_read, true) {
            return None;
        }
        let usage = self.usage.as_ref()?;
        let evictions = usage.excess_of_read(&self.queue, self.results_max, 2 * ADDED_MAX);
        (!evictions.is_empty()).then_some(QuotaRequest::DropRead(evictions))
    }

    fn end_round(&mut self) -> Next {
        Next::Done(self.round.take().unwrap_or_default().claims)
    }

    fn added_max(&self) -> u64 {
        ADDED_MAX.min(self.results_max / RESULTS_DIVISOR)
    }
}
