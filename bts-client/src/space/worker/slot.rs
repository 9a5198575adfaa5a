//! A slot runs the handler on one claimed tuple, until the handler returns or must stop.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::ids::PublicKey;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::expansion::{Expanded, Expansion};
use super::output::NewTuples;
use crate::runtime::clock::uptime;
use crate::runtime::mutex::lock;
use crate::space::Mode;
use crate::space::claim::{Count, Held};
use crate::tuple::{FromTupleError, Tuple};
use crate::work::thread::SlotThread;
use crate::work::{CLEAN_UP, Outcome, panics};

/// Converts a tuple with its author to the handler's type.
pub(super) type Read<T> = fn(Tuple, Option<PublicKey>) -> Result<T, FromTupleError>;

/// The context of one attempt at a tuple, for [`Worker::run_with`](crate::Worker::run_with).
#[derive(Clone, Debug)]
pub struct Delivery {
    number: u32,
    slot: usize,
    stopped: CancellationToken,
}

impl Delivery {
    /// Returns the [delivery count](crate::Claim::deliveries), which is 1 at the first attempt.
    pub fn number(&self) -> u32 {
        self.number
    }

    /// Returns the index of the slot, which is unique among the worker's running attempts.
    pub fn slot(&self) -> usize {
        self.slot
    }

    /// Returns whether the worker will ignore the outcome: the time limit is over, the claim is
    /// lost, or the worker ends.
    pub fn is_stopped(&self) -> bool {
        self.stopped.is_cancelled()
    }

    /// Waits until the attempt [is stopped](Self::is_stopped).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn stopped(&self) {
        self.stopped.cancelled().await;
    }
}

#[derive(Debug)]
pub(super) struct Slot {
    pub(super) number: usize,
    pub(super) thread: SlotThread,
}

/// The steps of one expansion, which the handler shares with its supervisor.
#[derive(Clone)]
struct Steps {
    expansion: Arc<Mutex<Expansion>>,
    delivery: Delivery,
}

/// A handler without its types.
#[derive(Clone)]
pub(super) struct Handler {
    /// Runs all steps, and returns the slot.
    expand: Arc<dyn Fn(Slot, Steps) -> BoxFuture<'static, Slot> + Send + Sync>,
    /// How long a stopped handler keeps its claim.
    clean_up: Duration,
}

/// The two stages of a graceful shutdown.
#[derive(Clone, Debug, Default)]
pub(super) struct Stages {
    pub(super) stopping: CancellationToken,
    pub(super) stopped: CancellationToken,
}

/// How the work on a claimed tuple has ended.
#[derive(Debug)]
pub(super) enum Ran {
    Returned(Outcome<Expanded>),
    TimeLimit(Duration),
    Stopped,
    Lost,
}

/// The work of a slot on one claim.
pub(super) struct Job<M: Mode> {
    pub(super) held: Held<M>,
    pub(super) expansion: Expansion,
    /// Whether the claim must still count its delivery.
    pub(super) is_alone: bool,
    pub(super) time_limit: Option<Duration>,
    pub(super) stages: Stages,
}

pub(super) struct Finished<M: Mode> {
    pub(super) held: Held<M>,
    pub(super) ran: Ran,
    pub(super) took: Duration,
    /// Completes when the handler has returned.
    pub(super) slot: BoxFuture<'static, Slot>,
}

impl Handler {
    pub(super) fn of_futures<T: Send + 'static, F, Fut>(read: Read<T>, handler: Arc<F>) -> Self
    where
        F: Fn(T, Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: NewTuples> + Send + 'static,
    {
        let expand = move |slot, steps: Steps| {
            let handler = Arc::clone(&handler);
            let expanding = async move {
                let all = async {
                    while let Some(tuple) = steps.begin(read) {
                        steps.end(handler(tuple, steps.delivery.clone()).await.into_tuples());
                        tokio::task::coop::consume_budget().await;
                    }
                };
                if let Err(panic) = AssertUnwindSafe(all).catch_unwind().await {
                    steps.end(Outcome::Failed(panics::describe(panic)));
                }
                slot
            };
            expanding.boxed()
        };
        Self {
            expand: Arc::new(expand),
            clean_up: CLEAN_UP,
        }
    }

    pub(super) fn of_threads<T: 'static, F, O>(read: Read<T>, handler: Arc<F>) -> Self
    where
        F: Fn(T, &Delivery) -> O + Send + Sync + 'static,
        O: NewTuples,
    {
        let expand = move |mut slot: Slot, steps: Steps| {
            let (handler, own) = (Arc::clone(&handler), steps.clone());
            let all = move || {
                while let Some(tuple) = own.begin(read) {
                    own.end(handler(tuple, &own.delivery).into_tuples());
                }
            };
            let expanding = async move {
                if let Err(failure) = slot.thread.call(all).await {
                    steps.end(failure);
                }
                slot
            };
            expanding.boxed()
        };
        Self {
            expand: Arc::new(expand),
            clean_up: Duration::ZERO,
        }
    }
}

impl Steps {
    fn begin<T>(&self, read: Read<T>) -> Option<T> {
        while !self.delivery.is_stopped() {
            let (tuple, author) = lock(&self.expansion).begin_step(uptime())?;
            match read(tuple, author) {
                Ok(tuple) => return Some(tuple),
                Err(error) => lock(&self.expansion).skip_step(error.to_string()),
            }
        }
        None
    }

    fn end(&self, outcome: Outcome<Vec<Tuple>>) {
        lock(&self.expansion).end_step(outcome);
    }

    /// Waits until a step has exceeded the limit, and returns the limit.
    async fn overdue(&self, limit: Option<Duration>) -> Duration {
        let Some(limit) = limit else {
            return pending().await;
        };
        loop {
            let took = uptime().saturating_sub(lock(&self.expansion).step_began);
            if took >= limit {
                return limit;
            }
            let suspended = crate::work::sleep_within_limit(limit - took, limit).await;
            let began = &mut lock(&self.expansion).step_began;
            *began = uptime().min(*began + suspended);
        }
    }
}

impl<M: Mode> Job<M> {
    pub(super) async fn run(self, slot: Slot, handler: Handler) -> Finished<M> {
        let (held, stages) = (self.held, self.stages);
        let delivery = Delivery {
            number: held.deliveries,
            slot: slot.number,
            stopped: CancellationToken::new(),
        };
        let stop = delivery.stopped.clone().drop_guard();
        let expansion = Arc::new(Mutex::new(self.expansion));
        let steps = Steps {
            expansion,
            delivery,
        };
        if self.is_alone && held.renew(Count::Delivery).await.is_err() {
            let (ran, took, slot) = (Ran::Lost, Duration::MAX, async { slot }.boxed());
            return Finished {
                held,
                ran,
                took,
                slot,
            };
        }
        let began = uptime();
        lock(&steps.expansion).step_began = began;
        let mut slot = (handler.expand)(slot, steps.clone()).fuse();
        let mut free = None;
        let interruption = {
            // From the first stop on, even a SIGKILL counts nothing.
            let winding_down = pin!(async {
                stages.stopping.cancelled().await;
                lock(&steps.expansion).wind_down();
                let _ = held.renew(Count::Nothing).await;
                stages.stopped.cancelled().await;
            });
            tokio::select! {
                biased;
                returned = &mut slot => {
                    free = Some(returned);
                    Ran::Stopped
                }
                () = held.lost() => Ran::Lost,
                () = winding_down => Ran::Stopped,
                () = stages.stopped.cancelled() => Ran::Stopped,
                limit = steps.overdue(self.time_limit) => Ran::TimeLimit(limit),
            }
        };
        let ran = match (lock(&steps.expansion).finish(), interruption) {
            (Some(outcome), Ran::Stopped | Ran::TimeLimit(_)) => Ran::Returned(outcome),
            (_, interruption) => interruption,
        };
        drop(stop);
        if free.is_none() {
            free = timeout(handler.clean_up, &mut slot).await.ok();
        }
        Finished {
            held,
            ran,
            took: uptime().saturating_sub(began),
            slot: free.map_or(slot.boxed(), |free| async { free }.boxed()),
        }
    }
}
