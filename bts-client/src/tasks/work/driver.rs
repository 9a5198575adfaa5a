//! The event loop that performs the I/O of the scheduler. It runs on the client's thread, and logs
//! each decision with its reason.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bts_core::message::FoundVersion;
use futures_util::future::{BoxFuture, OptionFuture};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::claim;
use super::context::Context;
use super::mailbox::{Allocation, FreeSlot, Instruction, Mailbox, Message, Taker};
use super::requests;
use super::scheduler::{ClaimId, Effect, Event, Mode, Plan, Scheduler, Searched, Time, WaitId};
use super::sizes;
use super::waiter::Waiter;
use crate::error::Error;
use crate::runtime::host;
use crate::runtime::shutdown::ShutdownGuard;
use crate::tasks::record::Resources;
use crate::tasks::record::tuple::Position;
use crate::tasks::store::presence;
use crate::tuple::Field;
use crate::work::Stopper;

/// A far deadline would overflow tokio's timer, so the driver wakes at least this often.
const SLEEP_MAX: Duration = Duration::from_secs(24 * 3600);

/// The program's handle to a driver. The driver ends once the handle is dropped and all claims have
/// ended, or when the client closes.
#[derive(Debug)]
pub(super) struct DriverHandle {
    pub(super) context: Arc<Context>,
    mailbox: Mailbox,
    next_slot: Arc<AtomicU64>,
}

struct Driver {
    worker: Arc<Context>,
    scheduler: Scheduler,
    began: Instant,
    mailbox: Mailbox,
    slots: BTreeMap<WaitId, FreeSlot>,
    /// Each claim, with the unverified id of its task.
    claims: BTreeMap<ClaimId, (mpsc::UnboundedSender<Instruction>, Field)>,
    /// The claimed tasks that need more than one core or any memory, and may have to wait for them.
    large_tasks: BTreeMap<ClaimId, FoundVersion>,
    search: Option<BoxFuture<'static, SearchResult>>,
    /// The tasks that the last search reserved.
    reserved: std::vec::IntoIter<FoundVersion>,
    other_requests: FuturesUnordered<BoxFuture<'static, Event>>,
    /// The stopper, once the worker has its own slots, and the number of `stop` calls that the
    /// scheduler has seen.
    stopper: Option<(Stopper, u8)>,
    is_abandoned: bool,
    waits_because: Option<&'static str>,
    /// The worker is visible to other clients until this guard is dropped.
    _alive: DropGuard,
}

type SearchResult = Result<(Searched, Vec<FoundVersion>), Error>;

impl DriverHandle {
    /// Starts the driver, and announces the worker to other clients.
    pub(super) fn start(context: Context) -> Self {
        let context = Arc::new(context);
        let (mailbox, messages) = mpsc::unbounded_channel();
        let ended = CancellationToken::new();
        let entries = context.queue().entries();
        let weak = Arc::downgrade(&context);
        let describe = move || weak.upgrade().map(|context| context.info());
        let ttl = context.settings.claim_ttl;
        let maintaining = presence::maintain(
            entries.clone(),
            describe,
            ttl,
            Arc::clone(&context.contact),
            ended.clone(),
        );
        let (space, shutdown) = (
            context.queue().space.clone(),
            entries.shared.shutdown.guard(),
        );
        let is_ended = ended.clone();
        let expiring = async move {
            tokio::select! {
                biased;
                () = shutdown.requested() => {}
                () = is_ended.cancelled() => {}
                never = requests::keep_removing_expired(&space) => never,
            }
        };
        let driver = Driver {
            worker: Arc::clone(&context),
            scheduler: Scheduler::new(&context.queue().name, context.settings, host::rng()),
            began: Instant::now(),
            mailbox: mailbox.clone(),
            slots: BTreeMap::new(),
            claims: BTreeMap::new(),
            large_tasks: BTreeMap::new(),
            search: None,
            reserved: Vec::new().into_iter(),
            other_requests: FuturesUnordered::new(),
            stopper: None,
            is_abandoned: false,
            waits_because: None,
            _alive: ended.drop_guard(),
        };
        // Spawning fails only in a forked process, which the worker has ruled out.
        let _ = entries.shared.spawn(maintaining);
        let _ = entries.shared.spawn(expiring);
        let _ = entries
            .shared
            .spawn(driver.run(messages, entries.shared.shutdown.guard()));
        Self {
            context,
            mailbox,
            next_slot: Arc::default(),
        }
    }

    /// Tells the scheduler that the worker's own slots begin.
    pub(super) fn run(&self, stopper: Stopper) {
        let _ = self.mailbox.send(Message::Run(stopper));
    }

    pub(super) fn waiter(&self, taker: Taker) -> Waiter {
        Waiter::new(taker, self.mailbox.clone(), Arc::clone(&self.next_slot))
    }
}

impl Drop for DriverHandle {
    fn drop(&mut self) {
        if std::thread::panicking() || self.context.has_failed() {
            self.context.note_failure();
        }
        self.context.abandoned.cancel();
        let _ = self.mailbox.send(Message::Event(Event::Abandon));
    }
}

impl Driver {
    async fn run(
        mut self,
        mut messages: mpsc::UnboundedReceiver<Message>,
        shutdown: ShutdownGuard,
    ) {
        let mut wake_at = None;
        while !(self.is_abandoned && self.worker.mode() == Mode::Ended) {
            let pause = wake_at.map(|time: Time| time.saturating_sub(self.began.elapsed()));
            tokio::select! {
                biased;
                () = shutdown.requested() => return,
                () = next_stop(&mut self.stopper) => self.handle(Event::Stop),
                Some(message) = messages.recv() => self.receive(message),
                Some(searched) = OptionFuture::from(self.search.as_mut()) => self.on_searched(searched),
                Some(event) = self.other_requests.next() => self.handle(event),
                Some(()) = OptionFuture::from(pause.map(|pause| sleep(pause.min(SLEEP_MAX)))) => {}
            }
            // One plan serves all messages that have arrived.
            for _ in 0..messages.len() {
                messages
                    .try_recv()
                    .into_iter()
                    .for_each(|message| self.receive(message));
            }
            let plan = self.scheduler.plan(self.began.elapsed());
            wake_at = plan.wake_at;
            let claims_before = self.claims.len();
            self.execute(plan);
            if self.claims.len() > claims_before {
                // The new claims send their requests before the next search.
                tokio::task::yield_now().await;
            }
        }
    }

    fn receive(&mut self, message: Message) {
        let event = match message {
            Message::Run(stopper) => {
                self.stopper = Some((stopper, 0));
                Event::Run
            }
            Message::SlotFree(id, slot) => {
                self.slots.insert(id, slot);
                Event::SlotFree(id)
            }
            Message::Event(event) => event,
        };
        match &event {
            Event::Abandon => self.is_abandoned = true,
            Event::SlotGone(slot) => drop(self.slots.remove(slot)),
            Event::Ended(claim, _) => {
                self.claims.remove(claim);
                self.large_tasks.remove(claim);
            }
            _ => {}
        }
        self.handle(event);
    }

    fn on_searched(&mut self, searched: SearchResult) {
        self.search = None;
        let answer = searched.map(|(answer, reserved)| {
            self.reserved = reserved.into_iter();
            answer
        });
        self.handle(Event::Searched(answer));
    }

    fn handle(&mut self, event: Event) {
        if let Event::QuotaResponse(Err(error)) = &event {
            tracing::warn!(%error, "cannot count or evict old results");
        }
        self.scheduler.handle(self.began.elapsed(), event);
    }

    fn execute(&mut self, plan: Plan) {
        self.worker.set_report(self.scheduler.report());
        for (effect, reason) in plan.effects {
            self.log(&effect, reason);
            self.apply(effect);
        }
        let earlier = std::mem::replace(&mut self.waits_because, plan.waits_because);
        if let Some(reason) = plan.waits_because.filter(|reason| Some(*reason) != earlier) {
            tracing::debug!(
                queue = self.worker.queue().name,
                "the worker claims nothing, because {reason}"
            );
        }
    }

    fn apply(&mut self, effect: Effect) {
        let worker = Arc::clone(&self.worker);
        match effect {
            Effect::Search(search) => {
                self.search = Some(async move { requests::search(&worker, search).await }.boxed())
            }
            Effect::CancelSearch => self.search = None,
            Effect::QuotaRequest(request) => {
                let tidying = async move {
                    Event::QuotaResponse(requests::run_quota_request(&worker, request).await)
                };
                self.other_requests.push(tidying.boxed());
            }
            Effect::Probe(probe) => {
                let probing = async move { Event::Probed(requests::probe(&worker, probe).await) };
                self.other_requests.push(probing.boxed());
            }
            Effect::Claim { claim, is_ahead } => {
                let found = self
                    .reserved
                    .next()
                    .expect("the scheduler claims only what was reserved");
                let task = id_in(&found);
                if sizes::needs_of(&found) != Resources::ONE_CORE {
                    self.large_tasks.insert(claim, found.clone());
                }
                let orders = claim::start(worker, self.mailbox.clone(), claim, found, is_ahead);
                self.claims.insert(claim, (orders, task));
            }
            Effect::Prepare(claim) => self.order(claim, Instruction::Prepare),
            Effect::Start(claim, slot) => self.start(claim, slot),
            Effect::AskForCapacity(claim) => {
                let task = self.large_tasks[&claim].clone();
                let asking = async move {
                    // After an error, the worker keeps the task, and asks again.
                    let has_capacity = sizes::has_other_worker_capacity(&worker, &task).await;
                    Event::CapacityElsewhere(claim, has_capacity.unwrap_or(false))
                };
                self.other_requests.push(asking.boxed());
            }
            Effect::Release(claim) => self.order(claim, Instruction::Release),
            Effect::Record(claim) => self.order(claim, Instruction::Record),
            Effect::Forgive(claim) => self.order(claim, Instruction::Forgive),
            Effect::Refuse(slot) => {
                if let Some((slot, error)) = self.slots.remove(&slot).zip(worker.report().error) {
                    let _ = slot.assignment.send(Err(error));
                }
            }
            Effect::Enter(mode) => worker.enter(mode),
        }
    }

    fn start(&mut self, claim: ClaimId, slot: WaitId) {
        let mut further_slots = Vec::new();
        let mut booking = None;
        if let Some(booked) = self.scheduler.booked_slots(claim) {
            let waiting = booked.iter().filter_map(|id| self.slots.get(id));
            further_slots.extend(waiting.map(|slot| slot.taker.number()));
            let (guard, dropped) = oneshot::channel();
            booking = Some(guard);
            let vacating = dropped.map(move |_| Event::Vacated(claim));
            self.other_requests.push(vacating.boxed());
        }
        // The slot may have stopped waiting after the scheduler chose it.
        let order = match self.slots.remove(&slot) {
            Some(slot) => Instruction::Start(Allocation {
                slot,
                further_slots,
                booking,
            }),
            None => Instruction::Release,
        };
        self.order(claim, order);
    }

    fn order(&self, claim: ClaimId, order: Instruction) {
        if let Some((orders, _)) = self.claims.get(&claim) {
            let _ = orders.send(order);
        }
    }

    fn log(&self, effect: &Effect, reason: &str) {
        if !tracing::enabled!(tracing::Level::DEBUG) {
            return;
        }
        let task = match effect {
            Effect::Claim { .. } => self.reserved.as_slice().first().map(id_in),
            _ => effect
                .claim()
                .and_then(|claim| Some(self.claims.get(&claim)?.1.clone())),
        };
        let task = match &task {
            Some(Field::Text(id)) => Some(id.as_str()),
            _ => None,
        };
        tracing::debug!(
            queue = self.worker.queue().name,
            task,
            "the worker {effect}, because {reason}"
        );
    }
}

/// If the driver is dropped before the worker has ended, the client has closed.
impl Drop for Driver {
    fn drop(&mut self) {
        if self.worker.mode() != Mode::Ended {
            let mut report = self.scheduler.report();
            report.error.get_or_insert(Error::Closed);
            self.worker.set_report(report);
            self.worker.enter(Mode::Ended);
        }
    }
}

async fn next_stop(stopper: &mut Option<(Stopper, u8)>) {
    let Some((stopper, seen)) = stopper else {
        return pending().await;
    };
    stopper.more_than(*seen).await;
    *seen += 1;
}

fn id_in(found: &FoundVersion) -> Field {
    found
        .tuple
        .0
        .get(Position::Id as usize)
        .cloned()
        .unwrap_or(false.into())
}
