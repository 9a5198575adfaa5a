//! Reads and confirms the results of tasks.

use std::convert::Infallible;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::Stream;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::claim::Claimer;
use super::error::TaskError;
use super::heartbeat::{HeldTask, Reaper};
use super::queue::Queue;
use super::task_tuple::{State, TaskTuple};
use super::work::until_done;
use super::{Order, Tasks};
use crate::error::Error;
use crate::tuple::Field;
use crate::value::from_field;

/// Number of results that a reader claims at the same time, before the caller asks for them.
const PREFETCH: usize = 8;
const UNREADABLE: &str = "a reader cannot read the task";

/// A task that has ended.
#[allow(missing_docs)]
#[derive(Clone, Debug, PartialEq)]
pub struct Finished<T, R> {
    /// The id that `push` returned.
    pub id: String,
    pub task: T,
    pub result: Result<R, Failed>,
}

/// Why a task has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", errors.last().map_or("unknown error", String::as_str))]
pub struct Failed {
    /// The latest errors of the task, at most 10, the oldest first.
    pub errors: Vec<String>,
}

/// The results of a queue, as a stream. Ends when the queue is closed and all results are confirmed.
///
/// Asking for the next result confirms the previous one. **Call [`finish`](Self::finish) if you stop before the end of the
/// stream**; otherwise the last result is delivered again, as after a crash.
#[derive(Debug)]
pub struct Results<T, R> {
    claimed: mpsc::Receiver<Result<Claimed, TaskError>>,
    consumed: mpsc::UnboundedSender<Consumed>,
    /// The result that the caller is processing.
    current: Option<HeldTask>,
    types: PhantomData<fn(T) -> R>,
}

/// A result that the reader has claimed.
#[derive(Debug)]
struct Claimed {
    tuple: TaskTuple,
    held: HeldTask,
    /// The task and its result, with their large values, or the reason why these cannot be read.
    values: Result<[Field; 2], String>,
}

/// A result that the caller has confirmed, or could not decode. In the second case, the error says why.
type Consumed = (HeldTask, Result<(), String>);

impl<T: DeserializeOwned, R: DeserializeOwned> Tasks<T, R> {
    /// Returns the results of all tasks in the queue, in no order. Several readers share them: each result goes to one reader,
    /// which need not be the program that pushed the task. Call this within a tokio runtime.
    pub fn results(&self) -> Results<T, R> {
        let (claims, claimed) = mpsc::channel(1);
        let (consumed, confirmations) = mpsc::unbounded_channel();
        let holder = self.new_holder();
        let reader = Reader {
            name: holder.name.clone(),
            queue: self.queue.clone(),
            claimer: Arc::new(Claimer::new(
                self.queue.clone(),
                State::Finished,
                holder,
                Order::Any,
            )),
            claims,
        };
        let reaper = Reaper::new(&self.queue);
        tokio::spawn(reader.run(confirmations, reaper, self.heartbeat_timeout));
        Results {
            claimed,
            consumed,
            current: None,
            types: PhantomData,
        }
    }

    /// Claims one result, waiting for one. `None` means that the queue is closed and all results are confirmed. Dropping the
    /// future has the same effect as for [`claim`](Self::claim). [`results`](Self::results) is faster, because it claims ahead.
    pub async fn claim_result(&self) -> Result<Option<(Finished<T, R>, ResultClaim)>, TaskError> {
        let holder = self.new_holder();
        let claimer = Claimer::new(self.queue.clone(), State::Finished, holder, Order::Any);
        self.reaper.begin(&self.queue, self.heartbeat_timeout / 2);
        let Claimed {
            tuple,
            held,
            values,
        } = tokio::select! {
            claimed = claim_one(&self.queue, &claimer) => claimed?,
            done = until_done(&self.queue, true) => return done.map(|()| None),
        };
        let id = tuple.id.clone();
        match decode(tuple, values) {
            Ok(finished) => Ok(Some((finished, ResultClaim(held)))),
            Err(reason) => {
                let error = format!("{UNREADABLE}: {reason}");
                held.end(|tuple| Some(tuple.unreadable(&error))).await?;
                Err(TaskError::WrongType { id, reason })
            }
        }
    }
}

/// The claim on a result, from [`Tasks::claim_result`]. If it is dropped, the result returns to the queue after the heartbeat
/// timeout.
#[derive(Debug)]
pub struct ResultClaim(HeldTask);

impl ResultClaim {
    /// Removes the result from the queue. A failed task stays, so that it can be retried.
    pub async fn confirm(self) -> Result<(), TaskError> {
        self.0.end(TaskTuple::confirmed).await
    }

    /// Returns the result to the queue.
    pub async fn abandon(self) -> Result<(), TaskError> {
        self.0.end(|tuple| Some(tuple.returned())).await
    }
}

impl<T: DeserializeOwned, R: DeserializeOwned> Results<T, R> {
    /// Returns the next result, waiting for one, and confirms the previous one. `None` means that the queue is closed and all
    /// results are confirmed.
    pub async fn next(&mut self) -> Option<Result<Finished<T, R>, TaskError>> {
        poll_fn(|context| Pin::new(&mut *self).poll_next(context)).await
    }

    /// Stops reading, and confirms the last result.
    pub async fn finish(mut self) -> Result<(), TaskError> {
        self.consume_current(Ok(()));
        let (consumed, _) = mpsc::unbounded_channel();
        drop(std::mem::replace(&mut self.consumed, consumed));
        while let Some(claimed) = self.claimed.recv().await {
            claimed?;
        }
        Ok(())
    }

    /// Stops reading, and returns the last result to the queue. Call this if you could not use the result.
    pub async fn abandon(mut self) -> Result<(), TaskError> {
        self.current = None;
        self.finish().await
    }

    fn consume_current(&mut self, result: Result<(), String>) {
        if let Some(held) = self.current.take() {
            // The reader may have ended with an error, which the caller gets.
            let _ = self.consumed.send((held, result));
        }
    }

    fn read(&mut self, claimed: Claimed) -> Result<Finished<T, R>, TaskError> {
        self.current = Some(claimed.held);
        let id = claimed.tuple.id.clone();
        decode(claimed.tuple, claimed.values).map_err(|reason| {
            self.consume_current(Err(format!("{UNREADABLE}: {reason}")));
            TaskError::WrongType { id, reason }
        })
    }
}

fn decode<T: DeserializeOwned, R: DeserializeOwned>(
    TaskTuple { id, notes, .. }: TaskTuple,
    values: Result<[Field; 2], String>,
) -> Result<Finished<T, R>, String> {
    let [input, output] = values?;
    let result = match notes.has_failed {
        true => Err(Failed {
            errors: notes.errors,
        }),
        false => Ok(from_field(&output)?),
    };
    let task = from_field(&input)?;
    Ok(Finished { id, task, result })
}

impl<T, R> Drop for Results<T, R> {
    fn drop(&mut self) {
        if self.current.is_some() {
            tracing::warn!(
                "the last result was not confirmed by Results::finish, so it is delivered again"
            );
        }
    }
}

impl<T: DeserializeOwned, R: DeserializeOwned> Stream for Results<T, R> {
    type Item = Result<Finished<T, R>, TaskError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.consume_current(Ok(()));
        let claimed = std::task::ready!(self.claimed.poll_recv(context));
        Poll::Ready(claimed.map(|claimed| self.read(claimed?)))
    }
}

/// The background part of [`Results`]. It claims results, and removes the confirmed ones.
struct Reader {
    name: String,
    queue: Queue,
    claimer: Arc<Claimer>,
    claims: mpsc::Sender<Result<Claimed, TaskError>>,
}

impl Reader {
    async fn run(
        self,
        mut confirmations: mpsc::UnboundedReceiver<Consumed>,
        reaper: Reaper,
        timeout: Duration,
    ) {
        let mut removing = JoinSet::new();
        let mut claiming = JoinSet::new();
        for _ in 0..PREFETCH {
            let (queue, claims) = (self.queue.clone(), self.claims.clone());
            claiming.spawn(claim_all(queue, Arc::clone(&self.claimer), claims));
        }
        claiming.spawn(async move { match reaper.run(timeout / 2).await {} });
        let mut done = pin!(until_done(&self.queue, true));
        let ended = loop {
            tokio::select! {
                consumed = confirmations.recv() => match consumed {
                    Some(consumed) => {
                        removing.spawn(remove(consumed, self.claims.clone()));
                    }
                    None => break Ok(()),
                },
                // A finished task keeps its memory until it is joined.
                Some(_) = removing.join_next() => {}
                Some(ended) = claiming.join_next() => match ended {
                    Ok(Err(error)) => break Err(error.into()),
                    Ok(Ok(never)) => match never {},
                    Err(_) => break Ok(()), // The runtime is shutting down.
                },
                done = &mut done => break done,
            }
        };
        claiming.shutdown().await;
        while removing.join_next().await.is_some() {}
        let returned = self.queue.return_all(&self.name, State::Reading).await;
        if let Err(error) = ended.and(returned.map_err(TaskError::from)) {
            let _ = self.claims.send(Err(error)).await;
        }
    }
}

async fn claim_all(
    queue: Queue,
    claimer: Arc<Claimer>,
    claims: mpsc::Sender<Result<Claimed, TaskError>>,
) -> Result<Infallible, Error> {
    loop {
        let claimed = claim_one(&queue, &claimer).await?;
        if claims.send(Ok(claimed)).await.is_err() {
            // The stream was dropped, so `Reader::run` is about to abort this future.
            std::future::pending::<()>().await;
        }
    }
}

async fn claim_one(queue: &Queue, claimer: &Claimer) -> Result<Claimed, Error> {
    let tuple = claimer.next().await?;
    let held = HeldTask::new(queue, tuple.clone());
    let mut values = [tuple.input.clone(), tuple.output.clone()];
    let values = queue.space.download(&mut values).await?.map(|()| values);
    Ok(Claimed {
        tuple,
        held,
        values,
    })
}

async fn remove((held, result): Consumed, errors: mpsc::Sender<Result<Claimed, TaskError>>) {
    let ended = held.end(|tuple| match result {
        Ok(()) => tuple.confirmed(),
        Err(error) => Some(tuple.unreadable(&error)),
    });
    if let Err(error) = ended.await {
        let _ = errors.send(Err(error)).await;
    }
}
