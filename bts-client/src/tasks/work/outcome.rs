//! How the attempt at one input ends.

use std::fmt::Display;
use std::time::Duration;

/// How the attempt at one input has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outcome<R> {
    /// The input has this result.
    Done(R),
    /// The attempt has failed with this error. If the task has attempts left, it is tried again
    /// after its back-off.
    Failed(String),
    /// Like `Failed`, but the next attempt is due after this time instead of the back-off.
    RetryAfter(Duration, String),
    /// The task fails with this error, without a further attempt.
    GiveUp(String),
    /// This worker cannot run the input, for example because it lacks a program or its code is
    /// outdated. This counts as no attempt. The task waits behind all others for a while.
    Declined(String),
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
