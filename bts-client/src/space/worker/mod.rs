//! The worker loop on tuples: claim a tuple, run a handler, and commit its new tuples.
//!
//! | file | responsibility |
//! |---|---|
//! | `mod.rs` | the API |
//! | `settings.rs`, `output.rs` | the settings of a worker, and what a handler may return |
//! | `expansion.rs` | lazy task creation: the tuples that a slot handles under one claim |
//! | `slot.rs` | runs the handler, until it returns or must stop |
//! | `ending.rs` | commits, delays, gives up or puts back |
//! | `scheduler.rs` | when to claim how many tuples, and when to end |

mod ending;
mod expansion;
mod output;
mod scheduler;
mod settings;
mod slot;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::claim::Wanted;
use super::{Mode, Plain, Space};
use crate::error::Error;
use crate::template::Query;
use crate::work::{Outcome, Stopper, Worked};
use scheduler::Scheduler;
use settings::Settings;
use slot::{Handler, Read};

pub use output::NewTuples;
pub use slot::Delivery;

/// A worker that replaces each matching tuple by the tuples that a *handler* returns.
/// [`Space::worker`] creates it, and [`run`](Self::run) starts it.
///
/// | event | the tuple |
/// |---|---|
/// | the handler returns [new tuples](NewTuples) | is replaced by them, [exactly once](crate::Claim::commit) |
/// | an error, a panic, or the [time limit](Self::time_limit) | returns after the [back-off](Self::backoff). After the last [attempt](Self::attempts), it becomes a [dead letter](crate::Claim::give_up) |
/// | [`Outcome::GiveUp`], or tuples that cannot be committed | becomes a dead letter |
/// | [`Outcome::Declined`] | returns after ten seconds, and no attempt counts |
/// | the worker is [stopped](Stopper) | is finished or put back, and no attempt counts |
/// | the process dies | returns after the [TTL of its claim](Self::claim_ttl), and an attempt counts |
///
/// - The worker waits for a cluster that is not up yet, and through outages. It ignores the timeout
///   of its space.
/// - While the handler takes less than 50 ms or two round trips, the worker claims up to 64 tuples
///   ahead. It puts back those that get no slot within 500 ms or two round trips.
/// - A crash counts against all claims of the process. A tuple that has no attempt left after a
///   crash therefore runs once more, alone. If it crashes that worker too, it becomes a dead letter.
/// - The worker logs each failure as a `tracing` warning.
pub struct Worker<T, M: Mode = Plain> {
    space: Space<M>,
    wanted: Result<Wanted, Error>,
    read: Read<T>,
    settings: Settings,
    stopper: Stopper,
}

impl<M: Mode> Space<M> {
    /// Returns a worker for the matching tuples. Any number of processes may run such workers. The
    /// new tuples get the access lists and the TTL of this handle.
    ///
    /// ```
    /// use bts_client::template;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// space.out_all((1..=3).map(|number| ("input", number))).await?;
    /// let worker = space.worker(template!["input", ?u64]).until_empty();
    /// worker.run(async |(_, number)| [("square", number * number)]).await?;
    /// assert_eq!(space.count(template!["square", _]).await?, 3);
    /// # Ok(()) }
    /// ```
    pub fn worker<Q: Query>(&self, query: Q) -> Worker<Q::Found, M> {
        Worker {
            space: self.clone(),
            wanted: self.wanted::<Q>(query.template()),
            read: Q::read,
            settings: Settings::default(),
            stopper: Stopper::new(),
        }
    }
}

impl<T, M: Mode> Worker<T, M> {
    /// Sets how many tuples the worker handles at a time. The default is
    /// [`default_slots`](crate::default_slots).
    #[must_use]
    pub fn slots(mut self, slots: usize) -> Self {
        self.settings.slots = slots.max(1);
        self
    }

    /// Sets the number of failed attempts after which a tuple becomes a dead letter. The default
    /// is 3.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.settings.attempts = attempts.max(1);
        self
    }

    /// Sets the delay after the first failed attempt. The default is 3 seconds. The delay doubles
    /// with each failure, up to ten minutes, and has jitter.
    #[must_use]
    pub fn backoff(mut self, backoff: Duration) -> Self {
        self.settings.backoff = Some(backoff);
        self
    }

    /// Sets the time after which a call of the handler is stopped, and counts as failed. By
    /// default, there is no limit.
    #[must_use]
    pub fn time_limit(mut self, limit: Duration) -> Self {
        self.settings.time_limit = Some(limit);
        self
    }

    /// Turns on *lazy task creation*, as in Cilk. For this time, a slot handles the new tuples that
    /// match the worker's own query in memory, depth first, under the claim of their root. It then
    /// commits only the unhandled tuples and the outputs. A second suits most searches.
    ///
    /// The result is that of a worker without this setting, if the handler is a function of its
    /// tuple. The [guide](crate::guide::workers#lazy-task-creation) says when not to use it.
    #[must_use]
    pub fn expand_for(mut self, time: Duration) -> Self {
        self.settings.expand_for = time;
        self
    }

    /// Makes `run` end like [`Space::wait_none`]: when no tuple matches, not even a claimed or
    /// delayed one. Write the first tuple before you start the worker.
    #[must_use]
    pub fn until_empty(mut self) -> Self {
        self.settings.until_empty = true;
        self
    }

    /// Sets how long running handlers may continue after the first [`Stopper::stop`]. The default
    /// is 25 seconds.
    #[must_use]
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings.grace = grace;
        self
    }

    /// Sets how long the worker may be unresponsive before it loses its tuples, like
    /// [`Space::with_lease_ttl`]. The default is 15 seconds. Handlers may run longer.
    #[must_use]
    pub fn claim_ttl(mut self, ttl: Duration) -> Self {
        self.space = self.space.with_lease_ttl(ttl);
        self
    }

    /// Sets the body of the threads of [`run_blocking`](Self::run_blocking), which must run each
    /// call that it receives. An embedded interpreter keeps the state of a thread in this way.
    #[doc(hidden)]
    #[must_use]
    pub fn serving_with(mut self, serve: crate::work::thread::Serve) -> Self {
        self.settings.serve = serve;
        self
    }

    /// Returns the handle that stops [`run`](Self::run).
    pub fn stopper(&self) -> Stopper {
        self.stopper.clone()
    }

    fn run_handler(
        self,
        handler: Handler,
    ) -> impl Future<Output = Result<Worked, Error>> + use<T, M> {
        let (space, wanted) = (self.space, self.wanted);
        let (settings, stopper) = (self.settings, self.stopper);
        Box::pin(async move {
            Scheduler::new(&space, wanted?, settings, handler)?
                .run(stopper)
                .await
        })
    }
}

impl<T: Send + 'static, M: Mode> Worker<T, M> {
    /// Handles tuples until the worker is [stopped](Self::stopper), or [none is
    /// left](Self::until_empty).
    ///
    /// The handler gets a tuple, and returns a future of the [new tuples](NewTuples). The future
    /// runs on the caller's runtime, and is dropped if the attempt is stopped. Use
    /// [`run_blocking`](Self::run_blocking) for a handler that is CPU-bound or blocks. A handler
    /// with state clones its handles, and then returns an `async move` block.
    ///
    /// # Errors
    ///
    /// [`Error::DeadLetter`] if a worker with [`until_empty`](Self::until_empty) finds a dead letter
    /// at the end. [`Error::Invalid`] on a [raw](Space::raw) handle, or if the template has too many
    /// fields for a dead letter. Otherwise the worker fails only if it cannot continue, as after
    /// [`Error::Refused`], [`Error::Closed`] or [`Error::NoRuntime`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future puts all tuples back, and counts nothing against them. So does
    /// [closing](crate::Client::close) the client.
    pub async fn run<F, Fut>(self, handler: F) -> Result<Worked, Error>
    where
        F: Fn(T) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: NewTuples> + Send + 'static,
    {
        let until_stopped = move |tuple, delivery: Delivery| {
            let handling = handler(tuple);
            async move {
                tokio::select! {
                    biased;
                    () = delivery.stopped() => Outcome::Failed("stopped".into()),
                    output = handling => output.into_tuples(),
                }
            }
        };
        self.run_with(until_stopped).await
    }

    /// Works like [`run`](Self::run), but also passes the [`Delivery`]. A stopped attempt is not
    /// dropped, but has five seconds to clean up before other workers get its tuple.
    ///
    /// # Errors
    ///
    /// Fails like [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// As for [`run`](Self::run).
    pub async fn run_with<F, Fut>(self, handler: F) -> Result<Worked, Error>
    where
        F: Fn(T, Delivery) -> Fut + Send + Sync + 'static,
        Fut: Future<Output: NewTuples> + Send + 'static,
    {
        let handler = Handler::of_futures(self.read, Arc::new(handler));
        self.run_handler(handler).await
    }

    /// Works like [`run`](Self::run), but each slot calls the handler on its own thread. A thread
    /// cannot be interrupted: if its attempt is stopped, other workers get the tuple, and the slot
    /// stays busy until the handler returns.
    ///
    /// # Errors
    ///
    /// Fails like [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// As for [`run`](Self::run).
    pub async fn run_blocking<F, O>(self, handler: F) -> Result<Worked, Error>
    where
        F: Fn(T) -> O + Send + Sync + 'static,
        O: NewTuples,
    {
        self.run_blocking_with(move |tuple, _| handler(tuple)).await
    }

    /// Works like [`run_blocking`](Self::run_blocking), but also passes the [`Delivery`], so that
    /// the handler can return once it is [stopped](Delivery::is_stopped).
    ///
    /// # Errors
    ///
    /// Fails like [`run`](Self::run).
    ///
    /// # Cancel safety
    ///
    /// As for [`run`](Self::run).
    pub async fn run_blocking_with<F, O>(self, handler: F) -> Result<Worked, Error>
    where
        F: Fn(T, &Delivery) -> O + Send + Sync + 'static,
        O: NewTuples,
    {
        let handler = Handler::of_threads(self.read, Arc::new(handler));
        self.run_handler(handler).await
    }
}

impl<T, M: Mode> fmt::Debug for Worker<T, M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker")
            .field("wanted", &self.wanted)
            .field("settings", &self.settings)
            .finish_non_exhaustive()
    }
}
