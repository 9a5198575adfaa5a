//! The outcome of an attempt at one input.

use std::fmt::Display;
use std::time::Duration;

/// The outcome of an attempt at one input of a task, or at one tuple.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome<R> {
    /// The attempt succeeded with this result.
    Done(R),
    /// The attempt failed with this error. If the task has attempts left, it is retried after its
    /// back-off.
    Failed(String),
    /// Like `Failed`, but the next attempt is due after this time instead of the back-off. For a
    /// tuple, the time is at most ten minutes.
    RetryAfter(Duration, String),
    /// The task fails permanently with this error, without a retry. A tuple becomes a dead letter.
    GiveUp(String),
    /// This worker cannot run the input, for example because a program is missing or the worker's
    /// code is outdated. This does not count as an attempt. A task moves to the back of the queue
    /// for a while, and a tuple stays hidden for ten seconds.
    Declined(String),
}

impl<R> Outcome<R> {
    /// Converts the result of a successful attempt, which may still fail.
    pub fn and_then<S>(self, convert: impl FnOnce(R) -> Outcome<S>) -> Outcome<S> {
        match self {
            Self::Done(result) => convert(result),
            Self::Failed(error) => Outcome::Failed(error),
            Self::RetryAfter(time, error) => Outcome::RetryAfter(time, error),
            Self::GiveUp(error) => Outcome::GiveUp(error),
            Self::Declined(reason) => Outcome::Declined(reason),
        }
    }

    /// Returns the error of a failed attempt.
    pub fn error(&self) -> Option<&str> {
        match self {
            Self::Failed(error) | Self::RetryAfter(_, error) | Self::GiveUp(error) => Some(error),
            Self::Done(_) | Self::Declined(_) => None,
        }
    }
}

/// The output of a function that executes tasks: a result, a `Result` for tasks that can fail, or
/// an [`Outcome`].
pub trait TaskOutput<R> {
    /// Converts the output.
    fn into_outcome(self) -> Outcome<R>;
}

impl<R> TaskOutput<R> for R {
    fn into_outcome(self) -> Outcome<R> {
        Outcome::Done(self)
    }
}

impl<R, E: Display> TaskOutput<R> for Result<R, E> {
    fn into_outcome(self) -> Outcome<R> {
        self.map_or_else(|error| Outcome::Failed(format!("{error:#}")), Outcome::Done)
    }
}

impl<R> TaskOutput<R> for Outcome<R> {
    fn into_outcome(self) -> Self {
        self
    }
}
