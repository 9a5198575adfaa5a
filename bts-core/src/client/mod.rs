//! The client, a sans-I/O state machine. This file dispatches each input to its operation.
//!
//! The client retransmits its requests until they are answered or no longer needed. Operations send
//! requests through the methods in `step.rs`.

mod candidates;
mod contents;
mod demands;
mod op;
mod operations;
mod optimizations;
mod recent;
mod reconfigure;
mod replies;
mod requests;
mod scheduling;
mod step;
mod take_numbers;
mod taken_versions;
mod timer;
mod window;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ed25519_dalek::SigningKey;

use crate::configuration::Configuration;
use crate::ids::{ReplicaId, ReplicaSet, RequestId, Session, SpaceName, VersionId};
use crate::message::{ClientRequest, FoundVersion, Refused, Reply};
use crate::time::{Span, Time};
use crate::tuple::Tuple;
use crate::verified::VerifiedRoots;

pub use op::{
    Counts, Draft, KeyVersion, ListedPart, Op, Outcome, Replace, Reserved, TakeCallback, Wanted,
    WatchEvent,
};

use operations::{Cancelled, Operation};
use replies::temporary_refusal;
use requests::OperationId;
use scheduling::Queued;
use step::{Shared, Step};
use timer::Wake;
use window::Queue;

/// Identifies an operation from its invocation until its result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Handle(pub u64);

/// An event that a client handles.
#[derive(Debug)]
pub enum Input {
    /// The application begins an operation.
    Invoke(Handle, Op),
    /// The driver begins an operation in the background. Nobody waits for its outcome.
    Background(Op),
    /// The application cancels an operation. The operation still ends with an outcome.
    Cancel(Handle),
    /// The application has consumed this many further events of a watch.
    Consumed(Handle, usize),
    /// The application has finished with the version of an [`Outcome::Declined`]. Until then, or
    /// until a timeout, the other takes of this client skip the version.
    Release(VersionId),
    /// The connection to a replica is up.
    Connected(ReplicaId),
    /// The connection to a replica is down.
    Disconnected(ReplicaId),
    Reply(ReplicaId, Reply),
    /// A long reply of this replica is arriving. The driver repeats this until it is complete.
    Receiving(ReplicaId),
    /// The cluster has switched to this configuration. The caller has verified the transition, and
    /// has closed all connections.
    Reconfigured(Arc<Configuration>),
    /// The timer at [`Client::deadline`] has fired.
    Tick,
}

/// The messages and results that a client produces. The caller empties the lists.
#[derive(Debug, Default)]
pub struct Outputs {
    /// Requests to send, in this order for each replica. Loss and duplication are harmless.
    /// Replicas that get the same request share one value, so that the request is encoded only
    /// once.
    pub send: Vec<(ReplicaId, Arc<ClientRequest>)>,
    /// The results of operations that have ended.
    pub done: Vec<(Handle, Outcome)>,
    /// The events of watches. Flow control pauses a watch if too many of its events are not yet
    /// acknowledged by [`Input::Consumed`].
    pub watched: Vec<(Handle, WatchEvent)>,
    /// For how long operations have waited in a local queue while earlier operations finished.
    pub queued: Vec<(Handle, Span)>,
    /// Faults of replicas, to be logged.
    pub faults: Vec<(ReplicaId, String)>,
    /// News about the tuples of cancelled takes, each with a number for its operation.
    pub custody: Vec<(u64, Custody)>,
}

/// The state of a tuple that may exist only in this client, because the operation that takes it or
/// puts it back has no caller.
#[derive(Debug)]
pub enum Custody {
    Began(SpaceName, Tuple),
    /// The operation has ended. If a take has won, the custody of its put-back begins.
    Ended,
    /// The client can do no more for the tuple.
    Failed,
}

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct Options {
    pub configuration: Arc<Configuration>,
    pub key: SigningKey,
    pub session: Session,
    /// Maximum number of versions that a read requests from each replica. A demand may request
    /// more.
    pub candidates: u8,
    /// Minimum retransmission timeout for unanswered requests. The timeout doubles with each
    /// retransmission, up to a limit.
    pub resend: Span,
    /// Threshold for thrifty quorums: with at least this many open requests, the client sends an
    /// `rdp` to only `q` replicas first (R-4.2e).
    pub thrifty_from: usize,
    /// The cache of verified signatures. Clients of one process may share it.
    pub roots: VerifiedRoots,
}

/// The state machine of one client session. It runs any number of operations at once.
#[derive(Debug)]
pub struct Client {
    shared: Shared,
    running: BTreeMap<OperationId, Running>,
    queued: BTreeMap<OperationId, Queued>,
    handles: BTreeMap<Handle, OperationId>,
    /// The operations that have begun a [`Custody`], each with whether it puts the tuple back.
    custodians: BTreeMap<OperationId, bool>,
    /// The times at which operations are to be woken.
    timers: BTreeSet<(Time, OperationId)>,
    /// The replicas of the current configuration that have accepted the client.
    accepted_by: ReplicaSet,
    /// Whether a correct replica of an earlier configuration has accepted the client.
    was_admitted: bool,
    /// Whether a change of the policy has excluded the client. This is final, because the replicas
    /// garbage-collect the outcomes of its take requests.
    is_excluded: bool,
}

/// An operation, with the state that is common to all kinds of operations.
#[derive(Debug)]
struct Running {
    operation: Box<dyn Operation>,
    /// `None` for an operation in the background.
    handle: Option<Handle>,
    /// Whether the operation bypasses the window.
    is_urgent: bool,
    /// The replicas that have replied, each with the reason if its last reply was a temporary
    /// refusal.
    answered: BTreeMap<ReplicaId, Option<Refused>>,
    /// The wake-up time that the operation has requested.
    wake: Option<Time>,
    /// When the operation will be woken: at `wake`, or earlier to retransmit a request.
    timer: Option<Time>,
}

impl Client {
    /// Creates a client without connections.
    pub fn new(options: Options) -> Self {
        Self {
            shared: Shared::new(options),
            running: BTreeMap::new(),
            queued: BTreeMap::new(),
            handles: BTreeMap::new(),
            custodians: BTreeMap::new(),
            timers: BTreeSet::new(),
            accepted_by: ReplicaSet::default(),
            was_admitted: false,
            is_excluded: false,
        }
    }

    /// Handles an input, and signs the resulting messages.
    pub fn handle(&mut self, now: Time, input: Input, out: &mut Outputs) {
        self.accept(now, input, out);
        self.sign(now, out);
    }

    /// Handles an input without signing. After several inputs, [`Client::sign`] signs all their
    /// messages with one signature.
    pub fn accept(&mut self, now: Time, input: Input, out: &mut Outputs) {
        self.shared.taken_versions.expire_loans(now);
        match input {
            Input::Invoke(handle, op) => self.on_invoke(now, handle, op, out),
            Input::Background(op) => self.submit(now, None, op, out),
            Input::Cancel(handle) => self.on_cancel(now, handle, out),
            Input::Consumed(handle, events) => self.on_consumed(now, handle, events, out),
            Input::Release(id) => self.shared.taken_versions.end_loan(&id),
            Input::Connected(replica) => self.on_connected(now, replica, out),
            Input::Disconnected(replica) => self.shared.rtt.on_disconnected(replica),
            Input::Reply(from, reply) => self.on_reply(now, from, reply, out),
            Input::Receiving(from) => self.shared.requests.on_receiving(from, now),
            Input::Reconfigured(next) => self.on_reconfigured(now, next, out),
            Input::Tick => {}
        }
        self.fire_timers(now, out);
        self.run_ready(now, out);
    }

    /// Returns whether messages or operations wait for [`Client::sign`].
    pub fn has_unsigned(&self) -> bool {
        self.shared.batcher.has_unsigned() || !self.shared.after_batch.is_empty()
    }

    /// Returns the time until which the caller should wait for more inputs, or `None` if it should
    /// sign and send now. Large batches reduce the load on busy replicas.
    pub fn batch_until(&self) -> Option<Time> {
        self.shared.batcher.until(self.shared.queueing())
    }

    /// Signs the waiting messages. The caller then sends everything in `out`.
    pub fn sign(&mut self, now: Time, out: &mut Outputs) {
        // Terminates, because an operation waits for the end of a further batch only if another
        // operation has made progress.
        loop {
            while self.shared.batcher.has_unsigned() {
                for (op_id, signed) in self.shared.sign_waiting() {
                    self.step(now, op_id, out, |operation, step| {
                        operation.on_signed(step, signed);
                        None
                    });
                }
                self.run_ready(now, out);
            }
            for op_id in std::mem::take(&mut self.shared.after_batch) {
                self.step(now, op_id, out, |operation, _| {
                    operation.on_batch_end();
                    None
                });
            }
            self.run_ready(now, out);
            if !self.has_unsigned() {
                break;
            }
        }
        self.shared.on_sent(now);
    }

    /// Returns the time of the next [`Input::Tick`] that the client needs, and the reason.
    pub fn deadline(&self) -> Option<(Time, &'static str)> {
        let of_operation = self.timers.first().map(|(time, op_id)| {
            let wake = self.running.get(op_id).and_then(|running| running.wake);
            if wake.is_some_and(|wake| wake <= *time) {
                (*time, "an operation continues")
            } else {
                (*time, "a request is repeated")
            }
        });
        let of_window = self.shared.window.deadline();
        let of_window = of_window.map(|time| (time, "a slot of the window times out"));
        of_operation.into_iter().chain(of_window).min()
    }

    /// Returns the replicas that have replied to this operation, each with the reason if it refuses
    /// the operation temporarily.
    pub fn answered(&self, handle: Handle) -> BTreeMap<ReplicaId, Option<Refused>> {
        let Some(op_id) = self.handles.get(&handle).copied() else {
            return BTreeMap::new();
        };
        let demand = self.shared.demands.of(op_id);
        let demand = demand.filter(|demand| demand.is_queued(op_id));
        let supplies = demand.into_iter().flat_map(|demand| demand.supplies());
        let all = std::iter::once(op_id).chain(supplies);
        let all = all.filter_map(|op_id| self.running.get(&op_id));
        all.flat_map(|running| running.answered.clone()).collect()
    }

    /// Returns the version that an `in` or `inp` may be removing, because its take request is sent
    /// but undecided.
    pub fn undecided_take(&self, handle: Handle) -> Option<&FoundVersion> {
        let running = self.running.get(self.handles.get(&handle)?)?;
        running.operation.undecided_take()
    }

    /// Returns the operation to which an open request belongs, unless it runs in the background.
    /// The read of a demand belongs to its oldest take.
    pub fn handle_of(&self, request: RequestId) -> Option<Handle> {
        let op_id = self.shared.requests.operation_of(request)?;
        let handle_of = |op_id| self.running.get(&op_id)?.handle;
        handle_of(op_id).or_else(|| handle_of(self.shared.demands.of(op_id)?.first_take()?))
    }

    /// Returns whether the session may have sent a take request. If so, replicas may keep decisions
    /// for the session until it settles its take requests.
    pub fn has_sent_take(&self) -> bool {
        self.shared.takes.any_allocated()
    }

    /// Returns whether no operation with an effect runs in the background.
    pub fn is_idle(&self) -> bool {
        let is_supply = |op_id: OperationId| {
            let demand = self.shared.demands.of(op_id);
            demand.is_some_and(|demand| demand.supplies().any(|supply| supply == op_id))
        };
        let mut running = self.running.iter();
        running.all(|(op_id, running)| running.handle.is_some() || is_supply(*op_id))
            && self.queued.values().all(|queued| queued.handle.is_some())
    }

    fn on_invoke(&mut self, now: Time, handle: Handle, op: Op, out: &mut Outputs) {
        assert!(
            !self.handles.contains_key(&handle),
            "{handle:?} names an operation that has not ended"
        );
        self.submit(now, Some(handle), op, out);
    }

    fn on_cancel(&mut self, now: Time, handle: Handle, out: &mut Outputs) {
        let at_stake = self.undecided_take(handle);
        let at_stake =
            at_stake.map(|found| Custody::Began(found.id.space().clone(), found.tuple.clone()));
        let Some(op_id) = self.handles.remove(&handle) else {
            return;
        };
        if let Some(began) = at_stake {
            self.custodians.insert(op_id, false);
            out.custody.push((op_id.0, began));
        }
        if self.queued.remove(&op_id).is_some() {
            self.shared.window.forget(op_id);
            return out.done.push((handle, Outcome::Cancelled));
        }
        let mut outcome = None;
        self.step(now, op_id, out, |operation, step| {
            match operation.cancel(step) {
                Cancelled::Ended(end) => {
                    step.shared.window.forget(op_id);
                    outcome = Some(end.clone());
                    Some(end)
                }
                Cancelled::Detached(end) => {
                    outcome = Some(end);
                    None
                }
            }
        });
        if let Some(running) = self.running.get_mut(&op_id) {
            running.handle = None;
        }
        out.done.extend(outcome.map(|outcome| (handle, outcome)));
    }

    fn on_consumed(&mut self, now: Time, handle: Handle, events: usize, out: &mut Outputs) {
        let Some(op_id) = self.handles.get(&handle).copied() else {
            return;
        };
        self.step(now, op_id, out, |operation, _| {
            operation.on_consumed(events);
            None
        });
    }

    fn on_connected(&mut self, now: Time, replica: ReplicaId, out: &mut Outputs) {
        self.shared.connected_at = now;
        self.accepted_by.insert(replica);
        self.shared.rtt.on_connected(replica);
        let messages = self.shared.requests.on_connected(replica);
        self.shared.post(messages, out);
        let all: Vec<_> = self.running.keys().copied().collect();
        for op_id in all {
            self.step(now, op_id, out, |_, _| None);
        }
    }

    fn on_reply(&mut self, now: Time, from: ReplicaId, reply: Reply, out: &mut Outputs) {
        let Some((op_id, asked)) = self.shared.requests.on_answer(from, &reply) else {
            return;
        };
        if let Some(asked) = asked {
            self.shared.rtt.on_answer(from, asked, now);
        }
        let was_stalled = self.is_waiting_in(op_id, Queue::Stalled);
        if let Some(running) = self.running.get_mut(&op_id) {
            running
                .answered
                .insert(from, temporary_refusal(&reply.body));
        }
        self.step(now, op_id, out, |operation, step| {
            operation.on_reply(step, from, reply)
        });
        if was_stalled && self.queue_of(op_id) != Queue::Stalled {
            self.shared.window.dequeue(op_id);
            self.step(now, op_id, out, |_, _| None);
        }
    }

    fn is_waiting_in(&self, op_id: OperationId, queue: Queue) -> bool {
        self.shared.window.is_queued(op_id) && self.queue_of(op_id) == queue
    }

    /// Calls `act` on an operation, and then [`Operation::advance`] unless `act` has returned an
    /// outcome. Removes the operation if it has ended.
    fn step(
        &mut self,
        now: Time,
        op_id: OperationId,
        out: &mut Outputs,
        act: impl FnOnce(&mut dyn Operation, &mut Step<'_>) -> Option<Outcome>,
    ) {
        let Some(running) = self.running.get_mut(&op_id) else {
            return;
        };
        let mut wake = Wake::default();
        let mut step = Step {
            now,
            op_id,
            handle: running.handle,
            shared: &mut self.shared,
            out,
        };
        let outcome = act(&mut *running.operation, &mut step)
            .or_else(|| running.operation.advance(&mut step, &mut wake));
        running.wake = wake.time();
        if let Some(handle) = running.handle {
            let events = running.operation.take_events().into_iter();
            out.watched.extend(events.map(|event| (handle, event)));
        }
        match outcome {
            Some(outcome) => self.end(now, op_id, outcome, out),
            None => {
                if running.is_urgent {
                    self.shared.window.forget(op_id);
                }
                self.shared.release_if_answered(op_id, now);
                self.set_timer(op_id);
            }
        }
    }

    fn end(&mut self, now: Time, op_id: OperationId, outcome: Outcome, out: &mut Outputs) {
        self.shared.on_ended(op_id, now);
        self.end_custody(op_id, &outcome, out);
        let Some(running) = self.running.remove(&op_id) else {
            return;
        };
        if let Some(timer) = running.timer {
            self.timers.remove(&(timer, op_id));
        }
        self.deliver(running.handle, outcome, out);
    }

    fn end_custody(&mut self, op_id: OperationId, outcome: &Outcome, out: &mut Outputs) {
        let Some(is_put_back) = self.custodians.remove(&op_id) else {
            return;
        };
        let news = match outcome {
            Outcome::Written(..) => Custody::Ended,
            // The take may have won.
            Outcome::Refused(Refused::TooOld | Refused::Excluded) => Custody::Failed,
            _ if is_put_back => Custody::Failed,
            _ => Custody::Ended,
        };
        out.custody.push((op_id.0, news));
    }

    /// Passes an outcome to the caller, unless the caller has cancelled the operation.
    fn deliver(&mut self, handle: Option<Handle>, outcome: Outcome, out: &mut Outputs) {
        let waiting = handle.filter(|handle| self.handles.remove(handle).is_some());
        out.done.extend(waiting.map(|handle| (handle, outcome)));
    }
}
