//! A claim, as a program sees it that has a loop of its own.

use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::assignment::Assignment;
use super::attempt::{Attempt, Disposition, Execution};
use super::outcome::Outcome;
use crate::error::Error;
use crate::tasks::record::{Failure, FailureKind};

/// One input that this process works on. The client renews the claim in the background. Dropping
/// the claim returns the task to the queue, without counting an attempt. But if a panic drops it,
/// the attempt has failed.
///
/// Of a batch of `map`, the claim has the first input, and `map` pushes the others again.
#[derive(Debug)]
pub struct Claim<T, R> {
    input: T,
    attempt: Attempt,
    /// Must be dropped after the input, and before the assignment.
    _fail_on_panic: FailOnPanic,
    assignment: Assignment,
    result: PhantomData<fn(R)>,
}

#[derive(Debug)]
struct FailOnPanic(Arc<Execution>);

impl Drop for FailOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let error = "the program has panicked while it held the claim".to_owned();
            self.0
                .end_input(Err(Failure::new(FailureKind::Error, error)));
        }
    }
}

impl<T: DeserializeOwned, R> Claim<T, R> {
    /// Returns `None` after it has ended a task whose input it cannot convert.
    pub(super) async fn accept(mut assignment: Assignment) -> Result<Option<Self>, Error> {
        let Some((input, attempt)) = assignment.begin_input() else {
            return match assignment.end().await {
                Ok(()) | Err(Error::ClaimLost { .. }) => Ok(None),
                Err(error) => Err(error),
            };
        };
        Ok(Some(Self {
            input,
            attempt,
            _fail_on_panic: FailOnPanic(Arc::clone(&assignment.execution)),
            assignment,
            result: PhantomData,
        }))
    }
}

impl<T, R: Serialize> Claim<T, R> {
    /// Returns the value that was pushed.
    pub fn input(&self) -> &T {
        &self.input
    }

    /// Returns the attempt, which tells whether the task is still wanted.
    pub fn attempt(&self) -> &Attempt {
        &self.attempt
    }

    /// Records the outcome. A result that cannot be stored counts as a failed attempt.
    ///
    /// # Errors
    ///
    /// [`Error::ClaimLost`] if the attempt was stopped. The outcome is then not recorded. After the
    /// errors of a [write](crate::Error#writes), the outcome may be recorded, or the task may run
    /// again.
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub fn finish(
        mut self,
        outcome: Outcome<R>,
    ) -> impl Future<Output = Result<(), Error>> + Send + use<T, R> {
        self.assignment.end_input(outcome);
        self.assignment.end()
    }

    /// Returns the task to the queue, like dropping the claim. The future waits for that.
    ///
    /// # Errors
    ///
    /// Fails like [`finish`](Self::finish).
    ///
    /// # Cancel safety
    ///
    /// Once the call has begun, it finishes in the background if the future is dropped.
    pub fn release(self) -> impl Future<Output = Result<(), Error>> + Send + use<T, R> {
        self.assignment.end()
    }

    /// Returns the task to the queue as if the claim had expired, in the background. Call this if
    /// you have passed the task to another process that no longer responds. A task that kills all
    /// such processes then fails in the end.
    pub fn lose(self) {
        self.assignment.execution.end_otherwise(Disposition::Lose);
    }
}
