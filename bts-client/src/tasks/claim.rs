//! Claims tasks one by one, and records their results or errors.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;

use super::error::TaskError;
use super::find;
use super::heartbeat::{HeldTask, TaskChannels};
use super::push::Priority;
use super::queue::Queue;
use super::task_tuple::{Holder, State, TaskTuple};
use super::{Order, Tasks};
use crate::error::Error;
use crate::tuple::Field;
use crate::value::{from_field, to_field};

const TOO_LARGE: &str = "the result does not fit into the tuple of the task";
/// How long a worker waits before it reports a failed attempt for a task that it cannot read.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);
/// With [`Order::Oldest`], a worker remembers this many of the oldest waiting tasks. It chooses at random among the first
/// `CHOICES`, so that workers seldom compete for one task.
const REMEMBERED_MAX: usize = 1000;
const CHOICES: usize = 8;
/// How many remembered tasks a worker tries to claim before it waits for any task.
const OLDEST_TRIES: usize = 64;

/// A task that this process works on. The process sends heartbeats until the claim is dropped. The task of a dropped claim returns
/// to the queue after the [heartbeat timeout](Tasks::heartbeat_timeout).
///
/// [`Tasks::work`] claims and completes tasks for you. Claim tasks yourself only if your program needs its own loop.
#[derive(Debug)]
pub struct Claim<T, R> {
    id: String,
    task: T,
    completion: Completion,
    result: PhantomData<fn(R)>,
}

impl<T: DeserializeOwned, R: Serialize> Tasks<T, R> {
    /// Claims a task, waiting for one.
    ///
    /// If the future is dropped just when it claims a task, this task returns to the queue only after the heartbeat timeout. So
    /// do not wrap this call in a short timeout.
    pub async fn claim(&self) -> Result<Claim<T, R>, TaskError> {
        let holder = self.new_holder();
        let claimer = Claimer::new(self.queue.clone(), State::Waiting, holder, self.order);
        self.reaper.begin(&self.queue, self.heartbeat_timeout / 2);
        self.claim_with(&claimer).await
    }

    pub(super) async fn claim_with(&self, claimer: &Claimer) -> Result<Claim<T, R>, TaskError> {
        loop {
            let tuple = claimer.next().await?;
            let (id, mut input) = (tuple.id.clone(), [tuple.input.clone()]);
            let held = HeldTask::new(&self.queue, tuple);
            let downloaded = self.queue.space.download(&mut input).await?;
            match downloaded.and_then(|()| from_field(&input[0])) {
                Ok(task) => {
                    let completion = Completion {
                        held,
                        attempts: self.attempts,
                        keeps_result: self.keeps_results,
                    };
                    return Ok(Claim {
                        id,
                        task,
                        completion,
                        result: PhantomData,
                    });
                }
                Err(reason) => {
                    let error = format!("the worker cannot read the task: {reason}");
                    // Another worker may be able to read the task. The pause keeps this worker from using up all attempts.
                    tokio::time::sleep(UNREADABLE_PAUSE).await;
                    let failed = held.end(|tuple| Some(tuple.failed(&error, self.attempts)));
                    ignore_lost(failed.await)?;
                }
            }
        }
    }
}

impl<T, R: Serialize> Claim<T, R> {
    /// Returns the id of the task.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns the value that was pushed.
    pub fn task(&self) -> &T {
        &self.task
    }

    /// Delivers the result. Fails with [`TaskError::ClaimLost`] if the task was cancelled, or if the claim has expired.
    pub async fn deliver(self, result: &R) -> Result<(), TaskError> {
        let output = to_field(result).map_err(|reason| TaskError::Unstorable {
            what: "result",
            reason,
        })?;
        match self.completion.end(Ok(output)).await? {
            true => Ok(()),
            false => Err(TaskError::Unstorable {
                what: "result",
                reason: "the attempt counts as failed, and the errors of the task say why".into(),
            }),
        }
    }

    /// Reports that the task could not be done. Workers try the task again, unless this was its last attempt.
    pub async fn fail(self, error: &str) -> Result<(), TaskError> {
        self.completion.end(Err(error.into())).await.map(drop)
    }

    pub(super) fn channels(&self) -> TaskChannels {
        self.completion.held.channels()
    }

    /// Splits the claim into the task and the handle that records its outcome.
    pub(super) fn into_parts(self) -> (T, Completion) {
        (self.task, self.completion)
    }
}

/// The part of a claim that records the outcome of the task.
#[derive(Debug)]
pub(super) struct Completion {
    held: HeldTask,
    attempts: u32,
    keeps_result: bool,
}

impl Completion {
    /// Delivers a result or an error. Returns whether the task succeeded. A result that cannot be stored counts as a failure.
    pub(super) async fn end(self, mut result: Result<Field, String>) -> Result<bool, TaskError> {
        let (attempts, keeps_result) = (self.attempts, self.keeps_result);
        let (mut is_done, mut pieces) = (false, None);
        if keeps_result && let Ok(output) = &mut result {
            match self.held.store_result(output).await {
                Ok(stored) => pieces = stored,
                Err(error) => result = Err(format!("cannot store the result: {error}")),
            }
        }
        let step = |tuple: TaskTuple| match result {
            Ok(_) if !keeps_result => {
                is_done = true;
                None
            }
            Ok(output) => {
                let delivered = tuple.clone().delivered(output);
                is_done = delivered.is_some();
                Some(delivered.unwrap_or_else(|| tuple.failed(TOO_LARGE, attempts)))
            }
            Err(error) => Some(tuple.failed(&error, attempts)),
        };
        let ended = self.held.end(step).await;
        if let (Err(TaskError::ClaimLost { .. }), Some(pieces)) = (&ended, pieces) {
            pieces.discard().await;
        }
        ended.map(|()| is_done)
    }
}

fn ignore_lost(ended: Result<(), TaskError>) -> Result<(), TaskError> {
    match ended {
        Err(TaskError::ClaimLost { .. }) => Ok(()),
        ended => ended,
    }
}

/// Claims tasks for one worker in its preferred order, or results for one reader.
#[derive(Debug)]
pub(super) struct Claimer {
    queue: Queue,
    /// The state of the tasks to claim: waiting or finished.
    state: State,
    holder: Holder,
    order: Order,
    /// Lets only one claim of this worker wait at a time, so that replicas offer a new task to each worker only once.
    waiting: Mutex<()>,
    /// The oldest tasks that this worker knows.
    oldest: Mutex<VecDeque<TaskTuple>>,
}

impl Claimer {
    pub(super) fn new(queue: Queue, state: State, holder: Holder, order: Order) -> Self {
        Self {
            queue,
            state,
            holder,
            order,
            waiting: Mutex::default(),
            oldest: Mutex::default(),
        }
    }

    /// Claims a task or a result, waiting for one.
    pub(super) async fn next(&self) -> Result<TaskTuple, Error> {
        loop {
            let claimed = match self.try_next().await? {
                None => {
                    let _turn = self.waiting.lock().await;
                    self.queue.claim_next(self.state, &self.holder).await?
                }
                claimed => claimed,
            };
            if let Some(tuple) = claimed
                && tuple.holder == self.holder.name
            {
                return Ok(tuple);
            }
        }
    }

    /// Claims a task or a result, without waiting for one.
    async fn try_next(&self) -> Result<Option<TaskTuple>, Error> {
        let queue = &self.queue.name;
        match self.order {
            Order::Any => {
                let template = find::in_state(self.state, queue);
                self.queue.claim(self.state, template, &self.holder).await
            }
            Order::Priority => {
                for priority in Priority::FROM_HIGHEST {
                    let template = find::of_priority(priority as i64, self.state, queue);
                    let claimed = self.queue.claim(self.state, template, &self.holder).await?;
                    if claimed.is_some() {
                        return Ok(claimed);
                    }
                }
                Ok(None)
            }
            Order::Oldest => {
                // Skips tasks that another worker has claimed meanwhile, or that this worker may not take.
                for _ in 0..OLDEST_TRIES {
                    let Some(tuple) = self.pick_among_oldest().await? else {
                        break;
                    };
                    let template = find::revision(tuple.revision, &tuple.id, queue);
                    let claimed = self.queue.claim(self.state, template, &self.holder).await?;
                    if claimed.is_some() {
                        return Ok(claimed);
                    }
                }
                Ok(None)
            }
        }
    }

    async fn pick_among_oldest(&self) -> Result<Option<TaskTuple>, Error> {
        let mut oldest = self.oldest.lock().await;
        if oldest.is_empty() {
            let template = find::in_state(self.state, &self.queue.name);
            let mut waiting = self.queue.list(template).await?;
            // Ids begin with their creation time.
            waiting.sort_unstable_by(|one, other| one.id.cmp(&other.id));
            waiting.truncate(REMEMBERED_MAX);
            *oldest = waiting.into();
        }
        let choice = oldest.len().clamp(1, CHOICES);
        Ok(oldest.remove(rand::random_range(0..choice)))
    }
}
