//! One call of an executor, from its push until its removal. It runs in the background, so that any thread can withdraw it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_client::Error;
use bts_client::Field;
use bts_client::tasks::{Handle, TaskState};
use pyo3::prelude::*;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::timeout;

use crate::call::{Call, Runtime, lock};
use crate::errors::Failure;
use crate::tasks::{Ended, ended};

/// How long a question about a call waits for the cluster.
const ANSWER_TIME: Duration = Duration::from_secs(5);

type Outcome = Result<Option<Ended>, Failure>;

#[pyclass(frozen, module = "bts._native")]
pub(crate) struct Sent {
    runtime: Runtime,
    /// Dropping the receiver removes the task.
    outcome: Mutex<Option<oneshot::Receiver<Outcome>>>,
    withdraw: Arc<Notify>,
    /// Closes when the task is removed.
    state: watch::Receiver<State>,
}

enum State {
    Pushing,
    Pushed(Handle<Field>),
    Begun,
    Withdrawn,
}

impl Sent {
    pub(crate) fn start(
        runtime: Runtime,
        push: impl Future<Output = Result<Handle<Field>, Error>> + Send + 'static,
    ) -> Self {
        let ((mut sender, outcome), (state, seen)) =
            (oneshot::channel(), watch::channel(State::Pushing));
        let withdraw = Arc::new(Notify::new());
        let asked = Arc::clone(&withdraw);
        runtime.spawn(async move {
            let mut pushed = None;
            let running = async {
                let handle = pushed.insert(push.await?);
                state.send_replace(State::Pushed(handle.clone()));
                tokio::select! {
                    result = handle.wait() => return ended(result).map(Some),
                    () = asked.notified() => {}
                }
                let withdrawn = handle.remove_if(|state| state < TaskState::Running).await;
                // Another client may have protected the task. That must not end the executor.
                if withdrawn.unwrap_or(false) {
                    state.send_replace(State::Withdrawn);
                    return Ok(None);
                }
                state.send_replace(State::Begun);
                ended(handle.wait().await).map(Some)
            };
            let outcome = tokio::select! {
                outcome = running => Some(outcome),
                () = sender.closed() => None,
            };
            if !matches!(outcome, Some(Ok(None))) {
                state.send_replace(State::Begun);
            }
            drop(outcome.map(|it| sender.send(it)));
            // Otherwise the task ends with the lease of its owner.
            if let Some(handle) = pushed {
                let _ = timeout(ANSWER_TIME, handle.remove_if(|_| true)).await;
            }
        });
        Self {
            runtime,
            outcome: Some(outcome).into(),
            withdraw,
            state: seen,
        }
    }
}

#[pymethods]
impl Sent {
    /// The call returns the result and the errors, or `None` if the task was withdrawn. Cancelling it removes the task.
    fn outcome(&self) -> Call {
        let outcome = lock(&self.outcome).take();
        self.runtime.call(async move {
            let outcome = outcome.expect("only one caller asks");
            outcome
                .await
                .expect("the sender ends only with the receiver")
        })
    }

    /// Begins to remove the task, unless a worker has it. The call returns whether this has succeeded in time.
    fn withdraw(&self) -> Call {
        self.withdraw.notify_one();
        let mut state = self.state.clone();
        self.runtime.call(async move {
            let decided = state.wait_for(|it| matches!(it, State::Begun | State::Withdrawn));
            let decided = timeout(ANSWER_TIME, decided).await;
            Ok(matches!(decided, Ok(Ok(it)) if matches!(*it, State::Withdrawn)))
        })
    }

    /// The call returns whether a worker has the task, or has finished it.
    fn has_begun(&self) -> Call {
        let (handle, has_begun) = match &*self.state.borrow() {
            State::Pushed(handle) => (Some(handle.clone()), false),
            state => (None, matches!(state, State::Begun)),
        };
        self.runtime.call(async move {
            let Some(handle) = handle else {
                return Ok(has_begun);
            };
            let info = timeout(ANSWER_TIME, handle.info()).await;
            Ok(!matches!(info, Ok(Ok(it)) if it.state < TaskState::Running))
        })
    }

    /// The call waits until the task is removed.
    fn removed(&self) -> Call {
        let mut state = self.state.clone();
        self.runtime.call(async move {
            let _ = state.wait_for(|_| false).await;
            Ok(())
        })
    }
}
