//! When a worker searches for tasks, and how many it claims. The claims of one search are sent as a
//! batch, so that they share a signature, packets and disk syncs.

use std::time::Duration;

use bts_core::limits::RESERVED_AT_ONCE_MAX;
use rand::RngExt;
use rand::seq::SliceRandom;

use super::events::{ClaimId, Effect, Mode, Search, Searched, Time};
use super::quota::SCAN_EVERY;
use super::{ClaimStage, ClaimState, Scheduler};
use crate::error::Error;
use crate::tasks::record::Resources;

/// A worker that finds several tasks, but fewer than it wants, has caught up with a busy submitter.
/// The worker pauses for this time, so that the next search finds a larger batch.
const GATHER: Duration = Duration::from_millis(20);
/// The limit of the exponential back-off under contention. With short tasks, the cluster is the
/// bottleneck, so competing for tasks only slows all workers down. The back-off is about the
/// duration of the contended search, doubled for each earlier contended search.
const BACKOFF_MAX: Duration = Duration::from_secs(3);
/// While only declined tasks are left, a worker tries one task in this time.
const DECLINED_PAUSE: Duration = Duration::from_secs(1);
/// The maximum number of submitters that one search tries while the worker is short of quota.
const SUBMITTERS_MAX: usize = 16;

impl Scheduler {
    /// Begins a search, unless one is in progress. The error says why the worker must wait.
    pub(super) fn search(&mut self) -> Result<(), &'static str> {
        if self.ahead() > 0 {
            self.is_due_or_wake_at(self.pace.stale_at());
        }
        self.cancel_useless_search();
        if self.searching.current.is_some() {
            return Ok(());
        }
        let count = self.tasks_for(self.wanted()?);
        // Wait until half of the prefetched tasks are used up, so that claims form batches.
        if self.count(ClaimStage::needs_slot) > self.usable_slots() + self.ahead() / 2 {
            return Err("it has enough tasks");
        }
        let (paused_until, reason) = self.searching.paused;
        if !self.is_due_or_wake_at(paused_until) {
            return Err(reason);
        }
        let (search, reason) = self.next_search(count)?;
        if search != Search::ListWorkers && self.health.pause_left(self.now).is_zero() {
            self.health.note_search();
        }
        self.searching.current = Some((search.clone(), self.now));
        self.emit(Effect::Search(search), reason);
        Ok(())
    }

    pub(super) fn on_searched(&mut self, answer: Result<Searched, Error>) {
        let Some((search, began)) = self.searching.current.take() else {
            return;
        };
        match answer {
            Ok(Searched::Reserved {
                needs,
                was_contended,
            }) => {
                self.claim(&needs, matches!(search, Search::Reserve { .. }));
                self.pause_after(&search, began, needs.len(), was_contended);
                self.note_declined_only(self.searching.has_only_declined);
            }
            Ok(Searched::Workers(finished)) => self.health.on_workers(self.now, finished),
            Err(error) => self.fail(error),
        }
    }

    pub(super) fn pause(&mut self, pause: Duration, reason: &'static str) {
        self.searching.paused = self.searching.paused.max((self.now + pause, reason));
    }

    pub(super) fn note_declined_only(&mut self, has_only_declined: bool) {
        self.searching.has_only_declined = has_only_declined;
        if has_only_declined {
            self.pause(DECLINED_PAUSE, "only declined tasks are left");
        }
    }

    /// Returns the number of additional slots for which the worker should claim tasks, or the
    /// reason to claim none.
    fn wanted(&self) -> Result<usize, &'static str> {
        let capacity = self.usable_slots() + self.ahead();
        let pending = self.pending();
        match capacity.saturating_sub(pending.cores) {
            _ if self.mode != Mode::Working => Err("it is ending"),
            _ if self.alone.is_some() => Err("a task runs alone"),
            _ if self.held().is_some() || pending.memory > self.free_memory() => {
                Err("a task waits for cores or memory")
            }
            0 if self.usable_slots() < self.free_slots.len() => {
                Err("its outcomes are not recorded yet")
            }
            0 => Err("no slot needs a task"),
            // While the circuit breaker is tripped, the worker tries one task at a time.
            _ if self.health.is_failing() || self.searching.has_only_declined => Ok(1),
            wanted => Ok(wanted.min(RESERVED_AT_ONCE_MAX)),
        }
    }

    /// Estimates how many tasks will fill these slots, or the memory. An unused reservation delays
    /// other workers.
    fn tasks_for(&self, slots: usize) -> usize {
        let Resources { cores, memory } = self.searching.latest_needs;
        let by_memory = self.free_memory().checked_div(memory);
        let by_memory = by_memory.and_then(|tasks| usize::try_from(tasks).ok());
        let by_cores = slots / cores.max(1);
        by_cores.min(by_memory.unwrap_or(usize::MAX)).max(1)
    }

    fn cancel_useless_search(&mut self) {
        let Some((search, _)) = &self.searching.current else {
            return;
        };
        let reason = match self.wanted() {
            Err(reason) => reason,
            Ok(_) if matches!(search, Search::Reserve { .. }) && self.quota.is_limited(0) => {
                "a submitter has no free quota"
            }
            Ok(_) => return,
        };
        self.searching.current = None;
        self.emit(Effect::CancelSearch, reason);
    }

    fn next_search(&mut self, count: usize) -> Result<(Search, &'static str), &'static str> {
        if self.health.must_ask(self.now) {
            return Ok((Search::ListWorkers, "all its attempts fail"));
        }
        let claims = self.claims.len() as u64;
        let is_pausing = !self.health.pause_left(self.now).is_zero();
        if self.quota.is_known() && !self.quota.is_limited(claims + count as u64 - 1) && !is_pausing
        {
            let has_lost_a_race = std::mem::take(&mut self.searching.has_lost_a_race);
            return Ok((
                Search::Reserve {
                    count,
                    has_lost_a_race,
                },
                "it has free quota for tasks",
            ));
        }
        let sources = self.quota.sources(self.now, claims);
        let mut sources = sources.ok_or("it is counting its free quota")?;
        sources.retain(|(submitter, _)| !self.health.avoids(self.now, submitter));
        sources.shuffle(&mut self.random);
        sources.truncate(SUBMITTERS_MAX);
        // Reserve only one task, because each claim changes the free quota for the next.
        let reason = if is_pausing {
            "it leaves the submitters whose tasks fail here to other workers"
        } else {
            "it has free quota only for some submitters"
        };
        Ok((Search::ReserveFrom(sources), reason))
    }

    fn claim(&mut self, reserved: &[Resources], assumes_quota: bool) {
        for needs in reserved.iter().take(self.wanted().unwrap_or(0)) {
            let needs = if self.has_own_slots {
                *needs
            } else {
                Resources::ONE_CORE
            };
            if self.wanted().is_err() {
                return;
            }
            self.searching.latest_needs = needs;
            let is_ahead = !needs.fits_into(self.free());
            let claim = ClaimId(self.next_claim);
            self.next_claim += 1;
            let new = ClaimState {
                stage: ClaimStage::Taking { assumes_quota },
                needs,
                won: None,
                has_failed: false,
            };
            self.claims.insert(claim, new);
            let reason = if is_ahead && self.ahead() > 0 {
                "its tasks are short"
            } else {
                "a slot is free"
            };
            self.emit(Effect::Claim { claim, is_ahead }, reason);
        }
    }

    fn pause_after(&mut self, search: &Search, began: Time, reserved: usize, was_contended: bool) {
        let Search::Reserve {
            count,
            has_lost_a_race,
        } = *search
        else {
            match (reserved, self.health.pause_left(began)) {
                (0, Duration::ZERO) => {
                    self.pause(SCAN_EVERY, "no submitter with free quota has a task");
                }
                (0, _) => {
                    let pause = self.health.pause_left(self.now).min(SCAN_EVERY);
                    self.pause(pause, "all its attempts fail, so other workers go first");
                }
                _ => {}
            }
            return;
        };
        let was_contended = was_contended || has_lost_a_race;
        let earlier = self.searching.contended;
        self.searching.contended = if was_contended {
            earlier.saturating_add(1)
        } else {
            earlier / 2
        };
        let (pause, reason) = if was_contended && self.pace.has_short_tasks() {
            let factor = 2u32.saturating_pow(self.searching.contended);
            let mean = (self.now - began).saturating_mul(factor).min(BACKOFF_MAX);
            let pause = mean.mul_f64(0.5 + self.random.random::<f64>());
            (pause, "it competes with other workers for short tasks")
        } else if (2..count).contains(&reserved) {
            (
                GATHER,
                "few tasks are waiting, so a pause yields a larger batch",
            )
        } else {
            return;
        };
        self.pace.note_pause(self.now, pause);
        self.pause(pause, reason);
    }
}
