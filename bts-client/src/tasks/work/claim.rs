//! A worker's claim on a task, as the program sees it.

use std::marker::PhantomData;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::job::Job;
use super::offer::{Ending, Offer};
use crate::access::millis;
use crate::error::Error;
use crate::tasks::record::{Event, Failure, FailureKind, batch};
use crate::value::{from_task_field, shortened, to_task_field};

/// The length as JSON of the error of one input.
const ERROR_BYTES: usize = 8_000;

/// How the attempt at one input has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome<R> {
    /// The input has this result.
    Done(R),
    /// The attempt has failed with this error. If the task has attempts left, it is tried again after its back-off.
    Failed(String),
    /// Like `Failed`, but the next attempt is due after this time instead of the back-off.
    RetryAfter(Duration, String),
    /// The task fails with this error, without a further attempt.
    GiveUp(String),
    /// This worker cannot run the input, for example because it lacks a program or its code is outdated. This counts as no attempt.
    /// The task waits behind all others for a while.
    Declined(String),
}

/// A task that this process works on. The client renews the claim in the background. Dropping the claim returns the task to the
/// queue, without counting an attempt.
#[derive(Debug)]
pub struct Claim<T, R> {
    pub(super) inputs: Vec<T>,
    offer: Offer,
    result: PhantomData<fn(R)>,
}

impl<R> Outcome<R> {
    /// Returns the error of a failed attempt.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Failed(error) | Self::RetryAfter(_, error) | Self::GiveUp(error) => Some(error),
            Self::Done(_) | Self::Declined(_) => None,
        }
    }
}

impl<T: DeserializeOwned, R> Claim<T, R> {
    /// Converts the inputs. A batch ends before the first one that cannot be converted. If none is left, declines the task.
    pub(super) async fn accept(mut offer: Offer) -> Result<Option<Self>, Error> {
        let mut converted = std::mem::take(&mut offer.inputs)
            .into_iter()
            .map(|it| from_task_field(&it));
        let why = match converted.next().expect("an offer has an input") {
            Ok(first) => {
                let others = converted.map_while(Result::ok);
                return Ok(Some(Self {
                    inputs: [first].into_iter().chain(others).collect(),
                    offer,
                    result: PhantomData,
                }));
            }
            Err(why) => format!("the worker cannot read the task: {why}"),
        };
        match end(offer, Ending::Decline(why)).await {
            Ok(()) | Err(Error::ClaimLost { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

impl<T, R: Serialize> Claim<T, R> {
    /// Returns the value that was pushed. A batch of `map` has several inputs.
    pub fn inputs(&self) -> &[T] {
        &self.inputs
    }

    /// Returns the handle that tells whether the task is still wanted.
    pub fn job(&self) -> &Job {
        &self.offer.job
    }

    /// Records the outcomes of the first inputs. `map` gives the remaining inputs to workers again. A result that cannot be stored
    /// counts as a failed attempt. Fails with [`Error::ClaimLost`] if the job was stopped. Dropping the future does not stop
    /// the delivery.
    pub fn finish(
        self,
        outcomes: Vec<Outcome<R>>,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<T, R> {
        let is_checked = self.job().is_checked();
        let ending = match outcomes.first() {
            None => Ending::Step(Event::Release),
            Some(Outcome::Declined(reason)) => Ending::Decline(reason.clone()),
            Some(_) => {
                let items = outcomes.iter().map_while(|it| item_of(it, is_checked));
                Ending::Outcomes(items.collect())
            }
        };
        end(self.offer, ending)
    }

    /// Records that the attempt has failed, without blaming one input of a batch. Otherwise like [`finish`](Self::finish).
    pub fn fail(self, error: &str) -> impl Future<Output = Result<(), Error>> + Send + use<T, R> {
        let failure = Failure::new(FailureKind::Error, error);
        end(self.offer, Ending::Fail(failure))
    }

    /// Returns the task to the queue as if the claim had expired, in the background. Call this if you have passed the task to
    /// another process that no longer responds. A task that kills all such processes then fails in the end.
    pub fn lose(self) {
        drop(end(self.offer, Ending::Step(Event::Lose)));
    }
}

/// Passes the ending to the keeper at once. The future waits until it is recorded.
fn end(offer: Offer, ending: Ending) -> impl Future<Output = Result<(), Error>> + Send {
    // If the keeper has ended the claim, its answer says why.
    let _ = offer.ending.send(ending);
    let recorded = offer.recorded;
    async { recorded.await.unwrap_or(Err(Error::Closed.after_write())) }
}

/// Returns `None` for a declined input.
fn item_of<R: Serialize>(outcome: &Outcome<R>, is_checked: bool) -> Option<batch::Item> {
    let failure = |kind, error: &str| Failure::new(kind, shortened(error, ERROR_BYTES));
    Some(match outcome {
        Outcome::Done(result) => to_task_field(result, is_checked).map_err(|why| {
            failure(
                FailureKind::Error,
                &format!("the result cannot be stored: {why}"),
            )
        }),
        Outcome::Failed(error) => Err(failure(FailureKind::Error, error)),
        Outcome::RetryAfter(time, error) => {
            Err(failure(FailureKind::RetryAfter(millis(*time)), error))
        }
        Outcome::GiveUp(error) => Err(failure(FailureKind::Final, error)),
        Outcome::Declined(_) => return None,
    })
}
