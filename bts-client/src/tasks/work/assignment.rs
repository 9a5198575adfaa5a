//! A task that is assigned to a slot. Only this module iterates over the inputs of a batch.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bts_core::codec::encoded_len;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::attempt::{Attempt, Disposition, Execution};
use super::parts::PendingInput;
use super::workspace::Workspace;
use crate::access::millis;
use crate::error::Error;
use crate::tasks::record::{ERROR_BYTES, Failure, FailureKind};
use crate::value::{from_field, shortened, to_field};
use crate::work::Outcome;
use crate::work::panics;

/// A batch ends after this time, so that other workers can share its remaining inputs.
const BATCH_TIME_MAX: Duration = Duration::from_secs(1);
/// A batch ends once its outcomes have this size, or half the size limit.
const BATCH_BYTES: u64 = 1 << 20;
/// The maximum size of an input that a runner sees when it looks ahead.
const SHORT_INPUT_BYTES: usize = 16 << 10;

/// A claimed task, as a slot receives it. When the assignment is dropped, the claim records the
/// outcomes so far.
#[derive(Debug)]
pub(super) struct Assignment {
    pub(super) execution: Arc<Execution>,
    /// The inputs that have not begun.
    inputs: VecDeque<PendingInput>,
    bytes_left: u64,
    has_time_limit: bool,
    /// Keeps the directory while an input runs, also after the claim has ended.
    _workspace: Option<Arc<Workspace>>,
    _in_use: DropGuard,
    /// Likewise keeps the task's additional slots and memory booked.
    _booking: Option<oneshot::Sender<()>>,
    recorded: oneshot::Receiver<Result<(), Error>>,
}

/// The claim's end of an [`Assignment`].
#[derive(Debug)]
pub(super) struct Assigned {
    /// Cancelled when the slot drops the assignment.
    pub(super) dropped: CancellationToken,
    /// Tells the slot whether the outcomes were recorded.
    pub(super) recorded: oneshot::Sender<Result<(), Error>>,
}

impl Assignment {
    pub(super) fn new(
        execution: &Arc<Execution>,
        inputs: Vec<PendingInput>,
        workspace: Option<Arc<Workspace>>,
        booking: Option<oneshot::Sender<()>>,
        size_limit: u64,
        time_limit: Option<Duration>,
    ) -> (Self, Assigned) {
        let dropped = CancellationToken::new();
        let (record, recorded) = oneshot::channel();
        let assignment = Self {
            execution: Arc::clone(execution),
            inputs: inputs.into(),
            bytes_left: BATCH_BYTES.min(size_limit / 2),
            has_time_limit: time_limit.is_some(),
            _workspace: workspace,
            _booking: booking,
            _in_use: dropped.clone().drop_guard(),
            recorded,
        };
        (
            assignment,
            Assigned {
                dropped,
                recorded: record,
            },
        )
    }

    /// Begins the next input. Returns `None` if there is none, or if deserialization fails or
    /// panics, which ends the task.
    pub(super) fn begin_input<T: DeserializeOwned>(&mut self) -> Option<(T, Attempt)> {
        let field = self.inputs.pop_front()?.into_field();
        let attempt = self.execution.begin_input();
        match panics::catch(|| from_field(&field)) {
            Ok(Ok(input)) => return Some((input, attempt)),
            Ok(Err(why)) => self.decline(format!("the worker cannot read the task: {why}")),
            Err(panic) => self.end_input(Outcome::<()>::Failed(panic)),
        }
        None
    }

    /// Returns the inputs that a runner may begin by itself. A task with a time limit has none,
    /// because the worker would learn too late which input exceeded the limit.
    pub(super) fn later_inputs<T: DeserializeOwned>(&self) -> impl Iterator<Item = (T, Attempt)> {
        let is_shown =
            |input: &&PendingInput| !self.has_time_limit && input.len() <= SHORT_INPUT_BYTES;
        let shown = self.inputs.iter().take_while(is_shown).zip(0..);
        shown.map_while(|(input, skipped)| {
            // A panic is reported later, when this input runs.
            let input = panics::catch(|| from_field(&input.clone().into_field()))
                .ok()?
                .ok()?;
            Some((input, self.execution.later_attempt(skipped)))
        })
    }

    /// Notes the outcome of the running input. A result that cannot be stored counts as a failure.
    pub(super) fn end_input<R: Serialize>(&mut self, outcome: Outcome<R>) {
        let failure = |kind, error: &str| Failure::new(kind, shortened(error, ERROR_BYTES));
        let item = match outcome {
            Outcome::Done(result) => {
                let is_checked = self.execution.is_checked;
                // Also catches a panic in the destructor of the result.
                let stored = panics::catch(move || to_field(&result, is_checked));
                stored.unwrap_or_else(Err).map_err(|why| {
                    failure(
                        FailureKind::Error,
                        &format!("the result cannot be stored: {why}"),
                    )
                })
            }
            Outcome::Failed(error) => Err(failure(FailureKind::Error, &error)),
            Outcome::RetryAfter(time, error) => {
                Err(failure(FailureKind::RetryAfter(millis(time)), &error))
            }
            Outcome::GiveUp(error) => Err(failure(FailureKind::Final, &error)),
            Outcome::Declined(reason) => return self.decline(reason),
        };
        let left = item.is_err().then(|| self.execution.kept_output());
        self.bytes_left = self
            .bytes_left
            .saturating_sub(encoded_len(&(&item, left)) as u64);
        self.execution.end_input(item);
    }

    /// Returns whether the slot should run another input. `map` pushes the remaining inputs again.
    pub(super) fn goes_on(&self) -> bool {
        let has_room = self.bytes_left > 0 && self.execution.elapsed() <= BATCH_TIME_MAX;
        !self.inputs.is_empty() && has_room && !self.execution.is_stopped()
    }

    /// Ends the claim at once. The future waits until the outcomes are recorded.
    pub(super) fn end(self) -> impl Future<Output = Result<(), Error>> + Send {
        let recorded = self.recorded;
        async { recorded.await.unwrap_or(Err(Error::Closed.after_write())) }
    }

    /// A batch ends before the first input that is declined.
    fn decline(&mut self, reason: String) {
        self.inputs.clear();
        self.execution.end_otherwise(Disposition::Decline(reason));
    }
}
