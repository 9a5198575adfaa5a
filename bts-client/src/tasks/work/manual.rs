//! Manual claims, for a program that runs its own worker loop.

use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::assignment::Assignment;
use super::attempt::{Attempt, Disposition, Execution};
use crate::error::Error;
use crate::tasks::record::{Failure, FailureKind};
use crate::work::Outcome;

/// A lease on one input that this process works on. The client renews the claim in the background.
/// Dropping the claim requeues the task, without counting an attempt. If a panic drops the claim,
/// the attempt fails.
///
/// For a batch of `map`, the claim covers only the first input, and `map` pushes the others again.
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
            let error = "the program panicked while it held the claim".to_owned();
            self.0
                .end_input(Err(Failure::new(FailureKind::Error, error)));
        }
    }
}

impl<T: DeserializeOwned, R> Claim<T, R> {
    /// If the input cannot be deserialized, ends the claim and returns `None`.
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

    /// Requeues the task, like dropping the claim. The future waits until the task is requeued.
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

    /// Requeues the task in the background, as if the claim had expired. Call this if you have
    /// passed the task to another process that no longer responds. A task that crashes every such
    /// process then eventually fails.
    pub fn lose(self) {
        self.assignment.execution.end_otherwise(Disposition::Lose);
    }
}
