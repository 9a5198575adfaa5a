//! Decides when operations run: begins them when they fit into the window, fires their
//! timers, and starts the reads that demands need (R-4.3c).

use super::operations::{self, Operation, Supply};
use super::requests::OperationId;
use super::step::Step;
use super::window::Queue;
use super::{Client, Custody, Handle, Op, Outcome, Outputs, Running};
use crate::message::Refused;
use crate::time::{Span, Time};

/// An operation that waits for a slot of the window before it begins.
#[derive(Debug)]
pub(super) struct Queued {
    pub(super) handle: Option<Handle>,
    op: Op,
    invoked_at: Time,
    /// Until when the caller knows of the time in the queue.
    reported_until: Time,
}

impl Client {
    /// Returns for how long an operation has waited in a local queue while earlier operations
    /// finished. Omits the time that an earlier call, or [`Outputs::queued`], has reported.
    pub fn queued_time(&mut self, handle: Handle) -> Span {
        let Some(op_id) = self.handles.get(&handle) else {
            return Span::default();
        };
        match self.queued.get_mut(op_id) {
            Some(queued) => queued.report(self.shared.window.progress_at()),
            None => self.shared.demands.queued_time(*op_id),
        }
    }

    /// Returns whether an operation has not begun, because the window is full.
    pub fn is_queued(&self, handle: Handle) -> bool {
        let op_id = self.handles.get(&handle);
        op_id.is_some_and(|op_id| self.queued.contains_key(op_id))
    }

    /// Begins an operation, or queues it.
    pub(super) fn submit(&mut self, now: Time, handle: Option<Handle>, op: Op, out: &mut Outputs) {
        let op_id = self.shared.new_operation_id();
        // The only write without a caller is a put-back.
        if let (None, Op::Out { space, new }) = (handle, &op) {
            self.custodians.insert(op_id, true);
            let began = Custody::Began(space.clone(), new.tuple.clone());
            out.custody.push((op_id.0, began));
        }
        if self.is_excluded {
            let outcome = Outcome::Refused(Refused::Excluded);
            self.end_custody(op_id, &outcome, out);
            return out.done.extend(handle.map(|handle| (handle, outcome)));
        }
        self.handles.extend(handle.map(|handle| (handle, op_id)));
        let window = &mut self.shared.window;
        let enter = |queue| window.enter(op_id, queue, op.written_bytes(), now);
        let may_begin = op.queue().is_none_or(enter);
        let queued = Queued {
            handle,
            op,
            invoked_at: now,
            reported_until: now,
        };
        if may_begin {
            self.begin(now, op_id, queued, out);
        } else {
            self.queued.insert(op_id, queued);
        }
    }

    /// Runs the operations that can continue without a further input.
    pub(super) fn run_ready(&mut self, now: Time, out: &mut Outputs) {
        let shared = &mut self.shared;
        if shared.window.deadline().is_some_and(|at| at <= now) {
            // Without a quorum, further operations could only become too old.
            let timeout = if shared.has_quorum() {
                shared.timeout()
            } else {
                now.since(Time::ZERO)
            };
            shared.window.time_out_slots(now, timeout);
        }
        loop {
            let shared = &mut self.shared;
            let woken = shared.taken_versions.next_unblocked();
            if let Some(op_id) = woken.or_else(|| shared.demands.next_woken()) {
                self.step(now, op_id, out, |_, _| None);
            } else if let Some(op) = shared.background.pop() {
                self.submit(now, None, op, out);
            } else if let Some((op_id, role)) = shared.next_supply(now) {
                self.run(now, op_id, Running::new(Box::new(Supply::new(role))), out);
            } else if shared.demands.has_woken() {
                continue;
            } else if let Some(op_id) = shared.window.next(now) {
                match self.queued.remove(&op_id) {
                    Some(queued) => self.begin(now, op_id, queued, out),
                    None => self.resume(now, op_id, out),
                }
            } else {
                return;
            }
        }
    }

    /// Continues the operations whose timers have expired. They need a slot of the window, because
    /// most timers cause a retransmission.
    pub(super) fn fire_timers(&mut self, now: Time, out: &mut Outputs) {
        let due = self.timers.range(..=(now, OperationId(u64::MAX)));
        let due: Vec<_> = due.map(|(_, op_id)| *op_id).collect();
        for op_id in due {
            let is_urgent = self.running.get(&op_id).is_some_and(|op| op.is_urgent);
            let queue = self.queue_of(op_id);
            if is_urgent || self.shared.window.enter(op_id, queue, 0, now) {
                self.resume(now, op_id, out);
            } else {
                self.set_timer(op_id);
            }
        }
    }

    /// Returns the queue in which an operation that has begun waits for a slot.
    pub(super) fn queue_of(&self, op_id: OperationId) -> Queue {
        let answers = self.running.get(&op_id).map(|running| &running.answered);
        let refusals = answers.map_or(0, |answers| answers.values().flatten().count());
        let size = self.shared.options.configuration.size();
        if refusals >= size.weak_quorum() || self.shared.window.has_timed_out(op_id) {
            Queue::Stalled
        } else {
            Queue::Resumed
        }
    }

    /// Sets the timer of an operation. An operation that waits for a slot needs none.
    pub(super) fn set_timer(&mut self, op_id: OperationId) {
        let repeat_at = self.shared.requests.repeat_at(op_id);
        let Some(running) = self.running.get_mut(&op_id) else {
            return;
        };
        let due = running.wake.into_iter().chain(repeat_at).min();
        let due = due.filter(|_| !self.shared.window.is_queued(op_id));
        if running.timer == due {
            return;
        }
        if let Some(timer) = std::mem::replace(&mut running.timer, due) {
            self.timers.remove(&(timer, op_id));
        }
        self.timers.extend(due.map(|timer| (timer, op_id)));
    }

    fn begin(&mut self, now: Time, op_id: OperationId, mut queued: Queued, out: &mut Outputs) {
        let waited = queued.report(self.shared.window.progress_at());
        let is_urgent = queued.op.queue().is_none();
        let mut step = Step {
            now,
            op_id,
            handle: queued.handle,
            shared: &mut self.shared,
            out,
        };
        step.report_queued(waited);
        match operations::begin(&mut step, queued.op, queued.invoked_at) {
            Ok(operation) => {
                let running = Running {
                    handle: queued.handle,
                    is_urgent,
                    ..Running::new(operation)
                };
                self.run(now, op_id, running, out);
            }
            Err(why) => {
                self.shared.window.forget(op_id);
                let outcome = Outcome::Malformed(why.to_string());
                self.end_custody(op_id, &outcome, out);
                self.deliver(queued.handle, outcome, out);
            }
        }
    }

    fn run(&mut self, now: Time, op_id: OperationId, running: Running, out: &mut Outputs) {
        self.running.insert(op_id, running);
        self.step(now, op_id, out, |_, _| None);
    }

    /// Retransmits the requests of an operation that are due, and continues the operation.
    fn resume(&mut self, now: Time, op_id: OperationId, out: &mut Outputs) {
        let timeout = self.shared.timeout();
        let messages = self.shared.requests.repeat(op_id, now, timeout);
        self.shared.post(messages, out);
        self.step(now, op_id, out, |_, _| None);
    }
}

impl Running {
    fn new(operation: Box<dyn Operation>) -> Self {
        Self {
            operation,
            handle: None,
            is_urgent: false,
            answered: Default::default(),
            wake: None,
            timer: None,
        }
    }
}

impl Queued {
    /// Returns the unreported time in the queue until `progress_at`.
    fn report(&mut self, progress_at: Time) -> Span {
        let waited = progress_at.since(self.reported_until);
        self.reported_until = self.reported_until.max(progress_at);
        waited
    }
}
