//! The driver: the event loop that owns the client's sans-I/O state machine. The driver passes
//! commands of callers and replies of replicas to the machine, and executes the outputs. The driver
//! runs on a thread of the library, so that callers can use any async runtime, and a busy program
//! does not delay the protocol.

pub(crate) mod attestations;
pub(crate) mod connection;
pub(crate) mod operation;
pub(crate) mod process;
pub(crate) mod replicas;
mod spans;
mod threads;
mod timeouts;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bts_core::client::{Client, Handle, Input, Op, Outcome, Outputs};
use bts_core::codec;
use bts_core::ids::{ReplicaId, Session};
use bts_core::message::{ClientRequest, Refused, Reply, ReplyBody};
use bts_core::quorum::ClusterSize;
use bts_core::time::Time;
use bts_link::cluster::Cluster;
use bts_link::{LinkError, LocalIdentity};
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::config::Timeout;
use crate::config::transitions::Follower;
use crate::custody::Custodies;
use crate::error::Effect;
use crate::error::Error;
use crate::runtime::calls::CallState;
use crate::runtime::clock::{Clock, uptime};
use connection::{Connections, Event, Writer};
use operation::{Command, Completion, Invocation, WatchEvents};
use replicas::ConnectionTable;
use spans::Spans;

/// Maximum number of further commands, and of further events, that the driver handles after it
/// wakes and before it flushes.
const BATCH_MAX: usize = 64;
/// How long a closing client waits for operations that continue in the background, such as
/// cancelled takes.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time between two log lines about faults of one replica, because a faulty replica could
/// flood the log output.
const FAULT_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// How long the replicas may take to acknowledge the last watermark.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the replicas may take to end their side of the connections.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The reason that the client sends when it closes a connection.
const CLOSE_REASON: &str = "the client was closed";

/// An operation whose caller waits.
struct Waiting {
    answer: oneshot::Sender<Completion>,
    timeout: Timeout,
    call: CallState,
    /// When the operation began, plus its time in local queues.
    began: Time,
    /// Whether the operation waits until a tuple matches.
    awaits_tuple: bool,
    /// When to check whether the operation has timed out.
    deadline: Option<Time>,
    events: Option<WatchEvents>,
}

/// The last encoded request. A request to several replicas is encoded only once.
#[derive(Default)]
struct Encoded {
    request: Option<Arc<ClientRequest>>,
    bytes: Vec<u8>,
}

impl Encoded {
    fn bytes(&mut self, request: Arc<ClientRequest>) -> &[u8] {
        let known = self.request.as_ref();
        if known.is_none_or(|known| !Arc::ptr_eq(known, &request)) {
            self.bytes.clear();
            codec::encode_into(&*request, &mut self.bytes);
            self.request = Some(request);
        }
        &self.bytes
    }
}

/// A caller that waits for connections to a quorum.
struct QuorumWaiter {
    answer: oneshot::Sender<Result<(), Error>>,
    within: Duration,
    deadline: Time,
    /// A pause of the cluster extends the deadline up to this time.
    deadline_max: Time,
}

pub(crate) struct Driver {
    identity: LocalIdentity,
    session: Session,
    size: ClusterSize,
    follower: Follower,
    connections: Connections,
    table: Arc<ConnectionTable>,
    custodies: Custodies,
    machine: Client,
    outputs: Outputs,
    clock: Clock,
    writers: BTreeMap<ReplicaId, Writer>,
    /// When the connections to a quorum were lost. `None` while a quorum is connected.
    no_quorum_since: Option<Time>,
    /// When a fault of each replica was last logged.
    faults: BTreeMap<ReplicaId, Instant>,
    /// When a limit that blocks an operation was last logged.
    throttle_logged_at: Option<Instant>,
    calls: BTreeMap<Handle, Waiting>,
    deadlines: BTreeSet<(Time, Handle)>,
    /// The calls of `Client::inspect` in progress.
    inspections: BTreeSet<Handle>,
    quorum_waiters: Vec<QuorumWaiter>,
    /// Whether the client has logged the current pause of the cluster.
    has_logged_pause: bool,
    /// If the client is closing: the deadline for its background work, and the callers of `close`.
    closing: Option<(Time, Vec<oneshot::Sender<()>>)>,
    /// Whether the client has sent its last watermark.
    settling: bool,
    spans: Option<Spans>,
}

impl Driver {
    /// Creates the driver, and begins to connect. Must be called within the runtime that will run
    /// the driver.
    pub(crate) fn new(
        identity: LocalIdentity,
        session: Session,
        table: Arc<ConnectionTable>,
        machine: Client,
        follower: Follower,
        custodies: Custodies,
    ) -> Result<Self, LinkError> {
        Ok(Self {
            connections: Connections::open(&identity, &table, session)?,
            size: table.cluster().configuration().size(),
            spans: Spans::from_env(identity.identity(), session),
            identity,
            session,
            table,
            machine,
            follower,
            custodies,
            outputs: Outputs::default(),
            clock: Clock::start(),
            writers: BTreeMap::new(),
            no_quorum_since: Some(Time::ZERO),
            faults: BTreeMap::new(),
            throttle_logged_at: None,
            calls: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            inspections: BTreeSet::new(),
            quorum_waiters: Vec::new(),
            has_logged_pause: false,
            closing: None,
            settling: false,
        })
    }

    /// Runs until the client is closed, or until its last handle is dropped. Then finishes the
    /// background work.
    pub(crate) async fn run(mut self, mut commands: mpsc::UnboundedReceiver<Command>) {
        let mut listening = true;
        let mut timer = pin!(sleep_until(self.next_wakeup()));
        while !self.is_finished() {
            // Resets the timer only if it must fire earlier, or has fired. A timer that fires too
            // early is harmless.
            let wakeup = self.next_wakeup();
            if wakeup < timer.deadline() || timer.is_elapsed() {
                timer.as_mut().reset(wakeup);
            }
            tokio::select! {
                command = commands.recv(), if listening => match command {
                    Some(command) => self.on_command(command),
                    None => {
                        listening = false;
                        self.close(None);
                    }
                },
                Some(event) = self.connections.events.recv() => self.on_event(event),
                () = &mut timer => self.on_timer(),
            }
            for _ in 0..BATCH_MAX {
                match (commands.try_recv(), self.connections.events.try_recv()) {
                    (Err(_), Err(_)) => break,
                    (command, event) => {
                        command
                            .into_iter()
                            .for_each(|command| self.on_command(command));
                        event.into_iter().for_each(|event| self.on_event(event));
                    }
                }
            }
            if self.has_quorum() {
                self.table.stay_current();
            }
            self.end_inspections();
            self.settle();
            self.flush();
        }
        // New commands fail from here on. Commands that were sent earlier are still answered.
        commands.close();
        while let Ok(command) = commands.try_recv() {
            self.on_command(command);
        }
        self.send();
        self.disconnect().await;
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Invoke(invocation) => self.invoke(invocation),
            Command::Cancel(handle) => {
                // If the operation has already taken a tuple, the delivery fails, and the driver
                // puts the tuple back.
                self.deliver();
                self.remove_call(handle, &Completion::Closed(Effect::Possible));
                self.input(Input::Cancel(handle));
            }
            Command::Consumed(handle, events) => self.input(Input::Consumed(handle, events)),
            Command::PutBack(op) => self.input(Input::Background(op)),
            Command::Release(id) => self.input(Input::Release(id)),
            Command::Explain(work, after, answer) => {
                let steps = self.calls.iter();
                let mut steps = steps.filter(|(_, waiting)| waiting.call.is(&work));
                let step = steps.next().map(|(handle, _)| *handle);
                step.into_iter().for_each(|step| self.update_queued(step));
                let _ = answer.send(self.overdue(step, after));
            }
            Command::Ready {
                within,
                in_a_pause,
                answer,
            } => {
                self.quorum_waiters.push(QuorumWaiter {
                    answer,
                    within,
                    deadline: self.deadline_after(within),
                    deadline_max: self.deadline_after(in_a_pause.max(within)),
                });
                self.answer_quorum_waiters();
            }
            Command::Close(closed) => self.close(Some(closed)),
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Connected(replica, writer) => {
                self.writers.insert(replica, writer);
                if self.no_quorum_since.is_some() && self.has_quorum() {
                    self.table.confirm(uptime());
                }
                self.track_quorum();
                self.input(Input::Connected(replica));
                self.answer_quorum_waiters();
            }
            Event::Replies(replica, replies) => {
                for reply in replies {
                    self.warn_if_throttled(replica, &reply);
                    self.input(Input::Reply(replica, reply));
                }
            }
            Event::Receiving(replica) => self.input(Input::Receiving(replica)),
            Event::Paused => self.on_paused(),
            Event::Disconnected(replica) => {
                if self.writers.remove(&replica).is_some() {
                    self.track_quorum();
                    self.input(Input::Disconnected(replica));
                }
                self.answer_quorum_waiters();
            }
            Event::Reconfigured(replica, shown) => {
                if let Some(followed) = self.follower.on_transition(&replica, *shown) {
                    self.reconfigure(followed.next);
                }
            }
            Event::Followed(next) => self.reconfigure(*next),
        }
    }

    /// Connects to the replicas of the next configuration.
    fn reconfigure(&mut self, next: Cluster) {
        let configuration = Arc::clone(next.configuration());
        let connections = &mut self.connections;
        if let Err(error) = connections.reopen(&self.identity, &self.table, self.session, next) {
            // A replica sends the transition again at the next attempt to connect.
            return tracing::warn!("cannot connect to the new configuration: {error}");
        }
        tracing::info!(
            number = configuration.number(),
            "the cluster has a new configuration"
        );
        self.size = configuration.size();
        self.writers.clear();
        self.track_quorum();
        self.restart_timeouts();
        self.input(Input::Reconfigured(configuration));
    }

    fn invoke(&mut self, invocation: Invocation) {
        let Invocation {
            handle,
            op,
            timeout,
            call,
            answer,
            events,
        } = invocation;
        if self.closing.is_some() {
            let _ = answer.send(Completion::Closed(Effect::None));
            return;
        }
        let timeout = if op.waits() {
            timeout
        } else {
            timeout.including_waits()
        };
        let left = match timeout {
            Timeout::ExceptWaiting(duration) => Some(duration),
            other => self.table.left_of(other, &call),
        };
        if left == Some(Duration::ZERO) {
            let overdue = self.overdue(None, timeout.duration().unwrap_or_default());
            let _ = answer.send(Completion::TimedOut(overdue, Effect::None));
            return;
        }
        let deadline = left.map(|left| self.deadline_after(left));
        self.deadlines.extend(deadline.map(|at| (at, handle)));
        let waiting = Waiting {
            answer,
            timeout,
            call,
            began: self.now(),
            awaits_tuple: op.waits() && matches!(op, Op::Read { .. } | Op::Take { .. }),
            deadline,
            events,
        };
        if matches!(op, Op::Inspect) {
            self.inspections.insert(handle);
        }
        if let Some(spans) = &mut self.spans {
            spans.begin(handle, &op);
        }
        self.calls.insert(handle, waiting);
        self.input(Input::Invoke(handle, op));
    }

    /// Cancels an operation, and returns how it ended. `Closed` means that the cancellation ended
    /// it.
    fn cancel(&mut self, handle: Handle) -> Option<Completion> {
        self.input(Input::Cancel(handle));
        let done = &mut self.outputs.done;
        let position = done.iter().position(|(other, _)| *other == handle)?;
        Some(match done.swap_remove(position).1 {
            Outcome::Cancelled => Completion::Closed(Effect::None),
            Outcome::Unknown => Completion::Closed(Effect::Possible),
            other => Completion::Outcome(other),
        })
    }

    fn close(&mut self, closed: Option<oneshot::Sender<()>>) {
        if self.closing.is_none() {
            let handles: Vec<Handle> = self.calls.keys().copied().collect();
            for handle in handles {
                let ended = self.cancel(handle);
                self.answer(
                    handle,
                    ended.unwrap_or(Completion::Closed(Effect::Possible)),
                );
            }
        }
        let until = self.deadline_after(CLOSE_TIMEOUT);
        let (_, waiting) = self.closing.get_or_insert((until, Vec::new()));
        waiting.extend(closed);
    }

    /// Sends the last watermark when the client closes and its background work is done, so
    /// that the replicas can garbage-collect the decisions that the client has won. Does nothing if
    /// the session has sent no take request, or if no quorum is connected.
    fn settle(&mut self) {
        let now = self.now();
        let is_wanted = self.closing.is_some() && !self.settling && self.machine.has_sent_take();
        if !is_wanted || !self.machine.is_idle() || !self.has_quorum() {
            return;
        }
        let at_most = self.deadline_after(SETTLE_TIMEOUT);
        let Some((until, _)) = self.closing.as_mut().filter(|(until, _)| *until > now) else {
            return;
        };
        *until = at_most.min(*until);
        self.settling = true;
        self.input(Input::Background(Op::Settle));
    }

    /// Logs that a limit blocks an operation without a timeout, because the caller would otherwise
    /// never find out.
    fn warn_if_throttled(&mut self, replica: ReplicaId, reply: &Reply) {
        let ReplyBody::Refused(Refused::Limit(reason) | Refused::DiskFull(reason)) = &reply.body
        else {
            return;
        };
        let call = self.machine.handle_of(reply.request);
        let call = call.and_then(|handle| self.calls.get(&handle));
        if call.is_some_and(|call| call.timeout == Timeout::Never)
            && self
                .throttle_logged_at
                .is_none_or(|at| at.elapsed() >= FAULT_LOG_INTERVAL)
        {
            self.throttle_logged_at = Some(Instant::now());
            let reason = bts_link::escape::printable(reason);
            tracing::warn!(replica = %self.table.cluster().name_at(replica), reason, "an operation is waiting for free capacity at a replica");
        }
    }

    fn input(&mut self, input: Input) {
        let now = self.now();
        self.machine.accept(now, input, &mut self.outputs);
        self.custodies.follow(self.outputs.custody.drain(..));
        for (handle, event) in self.outputs.watched.drain(..) {
            if let Some(events) = self
                .calls
                .get(&handle)
                .and_then(|waiting| waiting.events.as_ref())
            {
                // If the caller has dropped the watch, a `Cancel` command follows.
                let _ = events.send(event);
            }
        }
    }

    /// Tells callers how their operations ended.
    fn deliver(&mut self) {
        self.count_queued();
        // Putting back the tuple of a dropped take can add outcomes.
        while !self.outputs.done.is_empty() {
            for (handle, outcome) in std::mem::take(&mut self.outputs.done) {
                self.answer(handle, Completion::Outcome(outcome));
            }
        }
    }

    /// Delivers outcomes and sends requests. If the state machine is batching, the requests wait
    /// for the rest of the batch.
    fn flush(&mut self) {
        self.deliver();
        let now = self.now();
        if self.machine.batch_until().is_none_or(|until| until <= now) {
            self.send();
        }
    }

    /// Signs the batched requests with one signature, and sends them.
    fn send(&mut self) {
        self.machine.sign(self.now(), &mut self.outputs);
        while !self.outputs.done.is_empty() {
            // Delivery may put back the tuples of dropped takes, and these writes need a signature
            // too.
            self.deliver();
            self.machine.sign(self.now(), &mut self.outputs);
        }
        self.custodies.follow(self.outputs.custody.drain(..));
        let mut encoded = Encoded::default();
        for (replica, mut request) in self.outputs.send.drain(..) {
            if let Some(spans) = &mut self.spans
                && let Some(handle) = self.machine.handle_of(request.request)
            {
                spans.on_sent(handle, &request);
            }
            let writer = match self.writers.get(&replica) {
                Some(Writer::Quic(writer, version)) => {
                    request = request.downgraded_to(*version).map_or(request, Arc::new);
                    writer
                }
                Some(Writer::Simulated(host)) => {
                    host.send(replica, request);
                    continue;
                }
                None => continue,
            };
            let write = |frame: &mut Vec<u8>| frame.extend_from_slice(encoded.bytes(request));
            if let Err(error) = writer.try_send_with(write) {
                // The state machine retransmits unanswered requests.
                tracing::debug!(replica = %self.table.cluster().name_at(replica), "cannot send a request: {error}");
            }
        }
        for (replica, fault) in self.outputs.faults.drain(..) {
            let now = Instant::now();
            let is_quiet = |at: &Instant| now.duration_since(*at) >= FAULT_LOG_INTERVAL;
            if self.faults.get(&replica).is_none_or(is_quiet) {
                self.faults.insert(replica, now);
                tracing::warn!(replica = %self.table.cluster().name_at(replica), "faulty replica: {fault}");
            }
        }
    }

    fn answer(&mut self, handle: Handle, ended: Completion) {
        let Some(waiting) = self.remove_call(handle, &ended) else {
            return;
        };
        // `space/take.rs` lists the other cases in which a tuple is put back.
        if let Err(Completion::Outcome(undelivered)) = waiting.answer.send(ended)
            && let Some(op) = Op::put_back(undelivered)
        {
            self.input(Input::Background(op));
        }
    }

    fn remove_call(&mut self, handle: Handle, ended: &Completion) -> Option<Waiting> {
        let waiting = self.calls.remove(&handle)?;
        if let Some(spans) = &mut self.spans {
            spans.end(handle, ended);
        }
        self.inspections.remove(&handle);
        if let Some(at) = waiting.deadline {
            self.deadlines.remove(&(at, handle));
        }
        Some(waiting)
    }

    fn is_finished(&self) -> bool {
        let closing = self.closing.as_ref();
        closing.is_some_and(|(until, _)| self.machine.is_idle() || *until <= self.now())
    }

    /// Closes the connections gracefully. Dropping a writer ends its stream, and the replica ends
    /// its own side when it has received all messages.
    async fn disconnect(mut self) {
        let events = &mut self.connections.events;
        self.table.close();
        let mut open = std::mem::take(&mut self.writers)
            .into_keys()
            .collect::<BTreeSet<_>>();
        let until = Instant::now() + DISCONNECT_TIMEOUT;
        while !open.is_empty() {
            match timeout_at(until, events.recv()).await {
                Ok(Some(Event::Disconnected(replica))) => open.remove(&replica),
                Ok(Some(_)) => continue,
                Ok(None) | Err(_) => break,
            };
        }
        self.connections.close(CLOSE_REASON);
        // Yields to the tasks that send the last packets. They are queued before this task on the
        // same thread.
        yield_now().await;
        if let Some(spans) = self.spans {
            spans.tracer.close().await;
        }
        for closed in self.closing.into_iter().flat_map(|(_, waiting)| waiting) {
            let _ = closed.send(());
        }
        // QUIC keeps a closed connection for three probe timeouts, to answer late packets. The
        // caller need not wait for that.
        self.connections.shutdown(CLOSE_REASON).await;
    }

    fn now(&self) -> Time {
        self.clock.now()
    }
}
