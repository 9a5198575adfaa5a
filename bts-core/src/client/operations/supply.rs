//! A *supply*: a read in the background that finds versions for the takes of a demand (R-4.3c).
//!
//! The fast path delivers each version that `q` replicas report and have reserved for no other
//! client. If takes starve nevertheless, the supply continues like any read: it writes versions
//! back, waits for reservations to end, or proves that nothing matches.

use super::read::{ReadState, Reading};
use super::{Cancelled, Operation};
use crate::client::candidates::view::Required;
use crate::client::demands::{Demand, Matches, Role};
use crate::client::op::Outcome;
use crate::client::requests::OperationId;
use crate::client::step::Step;
use crate::client::timer::Wake;
use crate::ids::ReplicaId;
use crate::message::{ReadMode, Reply};
use crate::time::Time;

#[derive(Debug)]
pub(in crate::client) struct Supply {
    role: Role,
    stage: Stage,
    /// Whether the client has just handled a batch of inputs, and has sent its take requests.
    is_batch_over: bool,
}

#[derive(Debug)]
enum Stage {
    Unsent,
    Sent(Box<Sent>),
    /// The configuration has changed, so the demand needs a new supply.
    Obsolete,
}

#[derive(Debug)]
struct Sent {
    reading: Reading,
    /// The first operation that began after the read. A proof of absence holds only for earlier
    /// operations.
    later: OperationId,
    has_delivered: bool,
    /// Whether the demand knows the result of the waiter's latest read.
    has_reported: bool,
    /// When a take last got a version, as far as the supply has noticed.
    served_at: Option<Time>,
    /// Whether a take has got a version since the waiter's latest read.
    has_served: bool,
}

/// Whether a supply is still of use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Continues,
    Ended,
}

impl Supply {
    pub(in crate::client) fn new(role: Role) -> Self {
        Self {
            role,
            stage: Stage::Unsent,
            is_batch_over: false,
        }
    }

    /// Sends the read, unless the demand has enough versions by now.
    fn send(&mut self, step: &mut Step<'_>) -> Progress {
        let window = step.shared.window.size();
        let candidates = usize::from(step.shared.options.candidates);
        let demand = step.shared.demands.change(step.op_id);
        let (mode, count) = match self.role {
            Role::Waiter => (ReadMode::In, demand.count_of_waiter(candidates)),
            Role::Read => match demand.begin_read(step.op_id, window) {
                0 => return Progress::Ended,
                count if demand.must_reserve(count, step.now) => (ReadMode::ReserveNow, count),
                count => (ReadMode::Inp, count.max(candidates)),
            },
        };
        let (space, template) = demand.key.query.clone();
        let served_at = demand.served_at();
        self.stage = Stage::Sent(Box::new(Sent {
            reading: Reading::begin_with(step, space, template, mode, count),
            later: step.shared.next_operation_id(),
            has_delivered: false,
            has_reported: false,
            served_at,
            has_served: false,
        }));
        Progress::Continues
    }

    /// Continues at the end of a batch. A read or a cancellation then follows the take requests, so
    /// that replicas neither report nor pass on the versions that the client is taking.
    fn on_batch_over(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Progress {
        let demand = demand_of(step);
        if !demand.is_active(step.now, step.timeout()) {
            if let Stage::Sent(sent) = &self.stage
                && sent.reading.is_answered(step)
            {
                sent.report_matches(step);
            }
            return Progress::Ended;
        }
        if let Some(until) = demand.lingers_until(step.timeout()) {
            wake.at(until);
        }
        match (&mut self.stage, self.role) {
            (Stage::Unsent, _) if step.acquire_slot() => self.send(step),
            (Stage::Unsent, _) => Progress::Continues,
            (Stage::Sent(sent), Role::Read) => sent.continue_read(step, wake),
            (Stage::Sent(sent), Role::Waiter) => sent.continue_waiting(step, wake),
            (Stage::Obsolete, _) => Progress::Ended,
        }
    }
}

impl Sent {
    /// The fast path: delivers the versions that no other client should be taking.
    fn deliver_ready(&mut self, step: &mut Step<'_>) {
        let mut ready = self.reading.candidates.remove_ready(step);
        if ready.is_empty() {
            return;
        }
        let demand = step.shared.demands.change(step.op_id);
        if demand.is_contended(step.now) && !self.reading.mode().reserves_all() {
            // Replicas have reserved their offers, and only the first version of their lists.
            let mut listed = 0;
            ready.retain(|version| {
                listed += usize::from(!version.is_offer);
                version.is_offer || listed == 1
            });
        }
        demand.deliver(step.op_id, ready);
        self.has_delivered = true;
    }

    fn continue_read(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Progress {
        self.note_competitors(step);
        let demand = demand_of(step);
        let waits = demand.key.waits;
        let is_needed = demand.first_take().is_some_and(|take| take < self.later);
        let has_progressed = self.has_delivered || demand.served_at() != self.served_at;
        if !waits && is_needed && !has_progressed {
            let is_batch = self.reading.mode().reserves_all();
            if is_batch && self.reading.expects_ready(step, wake) {
                return Progress::Continues;
            }
            return self.search(step, self.later, wake);
        }
        if self.reading.expects_ready(step, wake) {
            // Replicas defer a read while its matches are contested, which a waiter need not await.
            let due_at = self.reading.began() + step.shared.options.resend.max(step.timeout());
            if waits && step.now >= due_at {
                set_matches(step, Matches::Scarce);
            } else if waits {
                wake.at(due_at);
            }
            return Progress::Continues;
        }
        self.report_matches(step);
        Progress::Ended
    }

    fn continue_waiting(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Progress {
        self.note_competitors(step);
        if !self.has_reported && self.reading.is_answered(step) {
            self.has_reported = true;
            self.report_matches(step);
        }
        let demand = demand_of(step);
        let served_at = demand.served_at();
        let is_starved = demand.is_starved();
        if served_at != self.served_at {
            self.served_at = served_at;
            self.has_served = true;
            self.reading.on_progress(step);
        }
        if self.must_renew(step) {
            if !self.may_repeat(step) {
                return Progress::Ended;
            }
            if step.acquire_slot() {
                self.has_reported = false;
                self.has_served = false;
                self.reading.renew(step);
            }
        }
        if !is_starved {
            return Progress::Continues;
        }
        // While versions keep arriving, the slow path would only compete for those of other
        // clients.
        let quiet_until = served_at.map(|served_at| served_at + step.timeout());
        if let Some(until) = quiet_until.filter(|until| step.now < *until) {
            self.reading.candidates.fetch_for_ready(step, wake);
            wake.at(until);
            return Progress::Continues;
        }
        self.search(step, OperationId(u64::MAX), wake)
    }

    /// Returns whether the waiter must read again, because it could otherwise miss a match.
    /// Replicas offer only new versions, so this includes a waiter whose lists were full.
    fn must_renew(&self, step: &Step<'_>) -> bool {
        let demand = demand_of(step);
        let may_miss_present = match demand.matches {
            Matches::Unknown => true,
            Matches::Plenty => false,
            Matches::Scarce => self.has_served && self.reading.has_more(step),
        };
        let is_outdated = may_miss_present || self.reading.needs_credit(step);
        self.has_reported && is_outdated && demand.wants_offers()
    }

    /// Returns whether the request of the waiter still suits its demand.
    fn may_repeat(&self, step: &Step<'_>) -> bool {
        let demand = demand_of(step);
        let count = demand.count_of_waiter(step.shared.options.candidates.into());
        let spread = step.shared.spreads.size(&demand.key.query, step.now);
        count == self.reading.count()
            && spread == self.reading.candidates.order.spread
            && !self.reading.has_slow_source(step)
    }

    /// The slow path: finds one version, or ends the takes that began before the operation
    /// `before`.
    fn search(&mut self, step: &mut Step<'_>, before: OperationId, wake: &mut Wake) -> Progress {
        // A replica that has no capacity to store a version votes for a take of the version, but
        // not for a swap.
        let required = if demand_of(step).key.is_swap {
            Required::Present
        } else {
            Required::NotTaken
        };
        let candidates = &mut self.reading.candidates;
        if let Some(chosen) = candidates.remove_chosen(step, required, wake) {
            let demand = step.shared.demands.change(step.op_id);
            demand.deliver(step.op_id, vec![chosen]);
            self.has_delivered = true;
            return Progress::Continues;
        }
        let outcome = match self.reading.advance(step, wake) {
            ReadState::Pending => return Progress::Continues,
            ReadState::Absent => Outcome::None,
            ReadState::Refused(refused) => Outcome::Refused(refused),
        };
        set_matches(step, Matches::Scarce);
        step.shared.demands.end_takes(step.op_id, before, &outcome);
        Progress::Ended
    }

    fn report_matches(&self, step: &mut Step<'_>) {
        let is_usable = self.has_delivered || self.reading.mode().waits();
        if is_usable && self.reading.has_more(step) {
            set_matches(step, Matches::Plenty);
        } else {
            set_matches(step, Matches::Scarce);
        }
    }

    fn note_competitors(&self, step: &mut Step<'_>) {
        let is_new = !demand_of(step).is_contended(step.now);
        if is_new && self.reading.candidates.has_reserved(step) {
            let demand = step.shared.demands.change(step.op_id);
            demand.on_competitor(step.now);
        }
    }
}

impl Operation for Supply {
    fn on_batch_end(&mut self) {
        self.is_batch_over = true;
    }

    fn on_reply(&mut self, step: &mut Step<'_>, from: ReplicaId, reply: Reply) -> Option<Outcome> {
        if let Stage::Sent(sent) = &mut self.stage {
            sent.reading.on_reply(step, from, reply);
            sent.deliver_ready(step);
        }
        None
    }

    fn advance(&mut self, step: &mut Step<'_>, wake: &mut Wake) -> Option<Outcome> {
        if !std::mem::take(&mut self.is_batch_over) {
            if matches!(self.stage, Stage::Unsent) && step.acquire_slot() {
                step.join_batch();
            }
            step.wait_for_batch();
            return None;
        }
        if let Stage::Sent(sent) = &mut self.stage {
            // Another operation may have left a version.
            sent.deliver_ready(step);
        }
        if self.on_batch_over(step, wake) == Progress::Continues {
            return None;
        }
        if let Stage::Sent(sent) = &mut self.stage {
            sent.reading.close(step);
        }
        Some(Outcome::None)
    }

    fn restart(&mut self, _: &mut Step<'_>) {
        self.stage = Stage::Obsolete;
    }

    fn cancel(&mut self, _: &mut Step<'_>) -> Cancelled {
        unreachable!("no caller has the handle of a supply")
    }
}

fn demand_of<'a>(step: &'a Step<'_>) -> &'a Demand {
    let demand = step.shared.demands.of(step.op_id);
    demand.expect("a supply belongs to a demand")
}

/// Changes the demand only if necessary, because each change wakes its supplies.
fn set_matches(step: &mut Step<'_>, matches: Matches) {
    if demand_of(step).matches != matches {
        step.shared.demands.change(step.op_id).matches = matches;
    }
}
