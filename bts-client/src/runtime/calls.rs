//! The deadline and the possible effect of a *call*: one use of a public method, which may take
//! many operations, its *steps*.
//!
//! All steps of a call share one [`CallState`]. The state is task-local to the future of the call,
//! so the handles that a call returns and the tasks that it spawns do not inherit the state. An
//! operation outside any call is a call by itself.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::TryFutureExt;

use crate::error::{Effect, Error};
use crate::runtime::clock::uptime;
use crate::runtime::mutex::lock;

tokio::task_local! {
    static CURRENT: Option<CallState>;
}

/// Groups all calls within a future into one call. The timeouts of the calls count from now. After
/// one call has written, the errors of the other calls report [`Effect::Possible`]. Within an outer
/// call, the calls become steps of the outer call, and share its start time.
///
/// # Cancel safety
///
/// Dropping the future drops the calls within it.
pub fn as_one_call<F: Future>(calls: F) -> impl Future<Output = F::Output> {
    CallState::current().scope(calls)
}

/// Runs the steps of a call. Within an outer call, the steps become steps of the outer call.
pub(crate) fn run<T>(
    steps: impl Future<Output = Result<T, Error>>,
) -> impl Future<Output = Result<T, Error>> {
    let call = CallState::current();
    let steps = call.clone().scope(steps);
    steps.map_err(move |error| match call.effect() {
        Effect::None => error,
        Effect::Possible => error.after_write(),
    })
}

/// Restarts the timeout of the current call, because the call has finished one part of a transfer,
/// a listing or a batch.
pub(crate) fn note_progress() {
    let call = CallState::current();
    let mut state = lock(&call.0);
    state.since = uptime();
    state.queued_before = state.queued;
}

/// Returns a function that records progress once every `count` items, so that a few items do not
/// extend the timeout of the call's later steps.
pub(crate) fn progress_every<T>(count: usize) -> impl FnMut(&T) {
    let mut done = 0;
    move |_| {
        done += 1;
        if done % count == 0 {
            note_progress();
        }
    }
}

/// Runs a function, such as a user callback, whose time does not count against the timeout. The
/// function may block, and make calls of its own.
pub(crate) fn outside<T>(function: impl FnOnce() -> T) -> T {
    let began = uptime();
    let result = CURRENT.sync_scope(None, function);
    lock(&CallState::current().0).since += uptime().saturating_sub(began);
    result
}

/// The state that the steps of one call share.
#[derive(Clone, Debug)]
pub(crate) struct CallState(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    /// The uptime from which the timeout counts.
    since: Duration,
    /// How long the call has waited in local queues while earlier calls finished.
    queued: Duration,
    /// The part of `queued` that came before `since`.
    queued_before: Duration,
    /// Number of writes that have taken effect, or may still do so.
    writes: usize,
}

impl CallState {
    /// Begins a call that is independent of the current one.
    pub(crate) fn begin() -> Self {
        let since = uptime();
        Self(Arc::new(Mutex::new(State {
            since,
            queued: Duration::ZERO,
            queued_before: Duration::ZERO,
            writes: 0,
        })))
    }

    /// Returns the state of the current call, or else begins a call.
    pub(crate) fn current() -> Self {
        let current = CURRENT.try_with(Clone::clone).unwrap_or_default();
        current.unwrap_or_else(Self::begin)
    }

    /// Makes the operations of a future steps of this call.
    pub(crate) fn scope<F: Future>(self, steps: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(Some(self), steps)
    }

    pub(crate) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Returns how much of this timeout the call has not used yet.
    pub(crate) fn left_of(&self, timeout: Duration) -> Duration {
        let used = uptime().saturating_sub(lock(&self.0).since);
        timeout.saturating_sub(used)
    }

    /// Like [`left_of`](Self::left_of), for a timeout that excludes the time in local queues.
    pub(crate) fn left_except_queued(&self, timeout: Duration) -> Duration {
        let state = lock(&self.0);
        let used = uptime().saturating_sub(state.since + state.queued - state.queued_before);
        timeout.saturating_sub(used)
    }

    pub(crate) fn queued(&self) -> Duration {
        lock(&self.0).queued
    }

    /// Adds time in a local queue. The waits of concurrent steps overlap, so the sum is limited to
    /// the time that has passed.
    pub(crate) fn add_queued(&self, waited: Duration) {
        let mut state = lock(&self.0);
        let at_most = state.queued_before + uptime().saturating_sub(state.since);
        state.queued = (state.queued + waited).min(at_most).max(state.queued);
    }

    /// Notes that this work, which serves a queue of calls, has finished a call. The other calls
    /// have been queued all the time.
    pub(crate) fn note_served(&self) {
        self.add_queued(Duration::MAX / 2);
    }

    /// Counts a write before it is sent, so that the write also counts if its step is dropped.
    pub(crate) fn count_write(&self) {
        lock(&self.0).writes += 1;
    }

    /// Stops counting a write, because it can never take effect, or was undone.
    pub(crate) fn discount_write(&self) {
        let mut state = lock(&self.0);
        state.writes = state.writes.saturating_sub(1);
    }

    pub(crate) fn effect(&self) -> Effect {
        match lock(&self.0).writes {
            0 => Effect::None,
            _ => Effect::Possible,
        }
    }
}

/// A call that waits for background work. The call inherits the work's time in local queues, at the
/// latest when this value is dropped.
#[derive(Debug)]
pub(crate) struct Dependent {
    pub(crate) call: CallState,
    work: CallState,
    inherited: Duration,
}

impl Dependent {
    pub(crate) fn of(work: &CallState) -> Self {
        Self {
            call: CallState::current(),
            work: work.clone(),
            inherited: work.queued(),
        }
    }

    pub(crate) fn inherit(&mut self) {
        let queued = self.work.queued();
        let added = queued - std::mem::replace(&mut self.inherited, queued);
        if !self.call.is(&self.work) {
            self.call.add_queued(added);
        }
    }
}

impl Drop for Dependent {
    fn drop(&mut self) {
        self.inherit();
    }
}
