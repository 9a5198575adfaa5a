//! The life cycle of a claim: which slot it gets, when it starts, and whether its failure counts.

use std::time::Duration;

use super::events::{ClaimId, ClaimSummary, Effect, Mode, Ran, Time, WaitId, Won};
use super::{ClaimStage, Scheduler};
use crate::tasks::record::Resources;
use crate::work::pace::BATCH_TIME;

/// A batch system signals a program and its worker in any order. A worker therefore records a
/// failure only after surviving for as long as the attempt took, clamped to these limits.
const FAILURE_DELAY_MIN: Duration = Duration::from_millis(100);
const FAILURE_DELAY_MAX: Duration = Duration::from_secs(5);

impl Scheduler {
    pub(super) fn on_won(&mut self, id: ClaimId, won: Won) {
        self.pace.note_round_trip(won.round_trip);
        self.searching.has_only_declined &= won.was_declined;
        let until = self.now + self.pace.patience();
        if let Some(claim) = self.claims.get_mut(&id) {
            claim.won = Some(won);
            if let ClaimStage::Taking { .. } = claim.stage {
                claim.stage = ClaimStage::Won { until };
            }
        }
    }

    pub(super) fn on_prepared(&mut self, id: ClaimId) {
        let Some(ClaimStage::Preparing { slot, since }) = self.stage(id) else {
            return;
        };
        if self.alone.is_some() {
            return self.release(id, "another task runs alone");
        }
        if self.won(id).is_suspect {
            self.alone = Some(id);
        }
        if self.alone.is_some() || self.held() == Some(id) {
            self.set_stage(id, ClaimStage::Prepared { slot, since });
        } else {
            self.start(id, slot, since, "the input is available");
        }
    }

    pub(super) fn on_ran(&mut self, id: ClaimId, ran: Ran) {
        self.note_declined_only(ran == Ran::Declined && self.won(id).was_declined);
        let Some(ClaimStage::Running { since }) = self.stage(id) else {
            return;
        };
        let took = self.now - since;
        if ran != Ran::Declined {
            self.probing.idle_since = self.now;
        }
        // Only small successes increase prefetching. Failures must not, and neither must large
        // results, which wait in memory until they are uploaded.
        if ran == Ran::SmallSuccess && self.has_own_slots {
            self.pace.note_success(self.now, took);
        } else {
            self.pace.reset();
        }
        if ran == Ran::SmallSuccess {
            let until = self.now + BATCH_TIME;
            return self.set_stage(id, ClaimStage::Succeeded { until });
        }
        if ran != Ran::Failure {
            return self.set_stage(id, ClaimStage::Recording);
        }
        self.health.note_failure(self.won(id).submitter);
        self.claims
            .entry(id)
            .and_modify(|claim| claim.has_failed = true);
        let doubt = if self.has_own_slots {
            took.clamp(FAILURE_DELAY_MIN, FAILURE_DELAY_MAX)
        } else {
            Duration::ZERO
        };
        self.set_stage(
            id,
            ClaimStage::Failed {
                until: self.now + doubt,
            },
        );
    }

    pub(super) fn on_ended(&mut self, id: ClaimId, end: ClaimSummary) {
        let Some(mut claim) = self.claims.remove(&id) else {
            return;
        };
        self.alone.take_if(|alone| *alone == id);
        if let Some(slot) = claim.stage.slot() {
            self.free_slots.push_front(slot);
            self.vacate(id);
        } else if let ClaimStage::Running { .. } = claim.stage {
            self.probing.idle_since = self.now;
        }
        self.searching.has_lost_a_race |= end.has_lost_a_race;
        self.worked.finished += end.worked.finished;
        self.worked.failed += end.worked.failed;
        self.worked.lost += end.worked.lost;
        if end.worked.finished > 0 {
            self.health.note_success();
        } else if end.worked.failed > 0 && !claim.has_failed {
            self.health
                .note_failure(claim.won.and_then(|won| won.submitter));
        }
        // With manual claims, the program gets the errors of a started task from its claim.
        if let Some(error) = end
            .error
            .filter(|_| self.has_own_slots || !claim.stage.is_at_risk())
        {
            self.fail(error);
        }
        if end.size.is_some_and(|size| self.quota.add(id, size)) {
            claim.stage = ClaimStage::Counting;
            self.claims.insert(id, claim);
        }
    }

    pub(super) fn on_slot_gone(&mut self, slot: WaitId) {
        if let Some(id) = self.ids(|stage| stage.slot() == Some(slot)).pop() {
            self.release(id, "the task's slot stopped waiting");
        }
        self.free_slots.retain(|free| *free != slot);
        self.forget_booked_slot(slot);
        self.release_surplus("no slot waits for the task");
    }

    /// Requeues the newest tasks beyond the number of usable slots plus the prefetch window.
    pub(super) fn release_surplus(&mut self, reason: &'static str) {
        let capacity = self.usable_slots() + self.ahead();
        for id in self.ids(ClaimStage::needs_slot).into_iter().skip(capacity) {
            self.release(id, reason);
        }
    }

    /// Gives the free slots to the oldest claims. Slots stay free for a claim that is not won yet,
    /// so that tasks keep their order.
    pub(super) fn assign_slots(&mut self) {
        let mut left = self.usable_slots();
        let mut is_first = true;
        for id in self.ids(ClaimStage::needs_slot) {
            let needs = self.needs(id);
            // A large task must not book the slots that an earlier task needs.
            let must_wait = !is_first && needs != Resources::ONE_CORE;
            if left == 0 || must_wait || self.held().is_some() {
                return;
            }
            left = left.saturating_sub(needs.cores);
            if let Some(ClaimStage::Won { .. }) = self.stage(id)
                && let Some(slot) = self.free_slots.pop_front()
            {
                let since = self.now;
                self.set_stage(id, ClaimStage::Preparing { slot, since });
                self.emit(Effect::Prepare(id), "the task has a slot");
                self.book_or_hold(id);
            } else {
                is_first = false;
            }
        }
    }

    /// Applies the rules that depend on the time, or on other claims.
    pub(super) fn review_claims(&mut self) {
        let is_limited = self.quota.is_limited(0);
        let stages = self.claims.iter().map(|(id, claim)| (*id, claim.stage));
        for (id, stage) in stages.collect::<Vec<_>>() {
            match stage {
                // This claim may block on quota, and must not keep the worker from serving other
                // submitters.
                ClaimStage::Taking {
                    assumes_quota: true,
                } if is_limited => self.release(id, "a submitter has no free quota"),
                ClaimStage::Won { until } if self.is_due_or_wake_at(until) => {
                    self.release(id, "no slot became free in time")
                }
                ClaimStage::Prepared { .. } if self.held() == Some(id) => {}
                ClaimStage::Prepared { slot, since } if self.alone.is_none() => {
                    self.start(id, slot, since, "the task's cores and memory are free")
                }
                ClaimStage::Prepared { .. } if self.alone != Some(id) => {}
                // A suspect (a task that may crash workers) waits until all other outcomes are
                // recorded, so that a crash counts against no other task.
                ClaimStage::Prepared { slot, since } if self.count(ClaimStage::is_at_risk) == 0 => {
                    self.start(
                        id,
                        slot,
                        since,
                        "the task may crash workers, and no other task runs now",
                    );
                }
                ClaimStage::Failed { .. } if self.mode.is_requested_stop() => {
                    self.set_stage(id, ClaimStage::Recording);
                    self.emit(
                        Effect::Forgive(id),
                        "the task may have received the same signal as the worker",
                    );
                }
                ClaimStage::Failed { until }
                    if self.mode == Mode::Failed || self.is_due_or_wake_at(until) =>
                {
                    self.set_stage(id, ClaimStage::Recording);
                    self.emit(
                        Effect::Record(id),
                        "the task failed, and the worker was not stopped",
                    );
                }
                _ => {}
            }
        }
    }

    /// Group commit: records the waiting results together, so that they share a signature, packets
    /// and disk syncs.
    pub(super) fn record_successes(&mut self) {
        let deadlines = self.claims.values().filter_map(|claim| match claim.stage {
            ClaimStage::Succeeded { until } => Some(until),
            _ => None,
        });
        let Some(until) = deadlines.min() else {
            return;
        };
        let has_next_task = self.count(|stage| matches!(stage, ClaimStage::Won { .. })) > 0;
        let reason = if self.ahead() == 0 || !has_next_task {
            "no short task waits for a slot"
        } else if self.is_due_or_wake_at(until) {
            "the delay for batching results has passed"
        } else {
            return;
        };
        for id in self.ids(|stage| matches!(stage, ClaimStage::Succeeded { .. })) {
            self.set_stage(id, ClaimStage::Recording);
            self.emit(Effect::Record(id), reason);
        }
    }

    fn start(&mut self, id: ClaimId, slot: WaitId, since: Time, reason: &'static str) {
        self.set_stage(id, ClaimStage::Running { since });
        self.emit(Effect::Start(id, slot), reason);
    }

    pub(super) fn release(&mut self, id: ClaimId, reason: &'static str) {
        if let Some(slot) = self.stage(id).and_then(ClaimStage::slot) {
            self.free_slots.push_front(slot);
            self.vacate(id);
        }
        self.alone.take_if(|alone| *alone == id);
        self.set_stage(id, ClaimStage::Releasing);
        self.emit(Effect::Release(id), reason);
    }

    pub(super) fn ids(&self, is_chosen: impl Fn(ClaimStage) -> bool) -> Vec<ClaimId> {
        let chosen = self
            .claims
            .iter()
            .filter(|(_, claim)| is_chosen(claim.stage));
        chosen.map(|(id, _)| *id).collect()
    }

    fn stage(&self, id: ClaimId) -> Option<ClaimStage> {
        self.claims.get(&id).map(|claim| claim.stage)
    }

    fn set_stage(&mut self, id: ClaimId, stage: ClaimStage) {
        self.claims
            .entry(id)
            .and_modify(|claim| claim.stage = stage);
    }

    pub(super) fn needs(&self, id: ClaimId) -> Resources {
        let claim = self.claims.get(&id);
        claim.map_or(Resources::ONE_CORE, |claim| claim.needs)
    }

    pub(super) fn won(&self, id: ClaimId) -> Won {
        self.claims
            .get(&id)
            .and_then(|claim| claim.won)
            .unwrap_or_default()
    }
}
