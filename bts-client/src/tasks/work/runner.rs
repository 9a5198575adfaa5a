//! The trait through which a worker runs every input, and its implementations for functions.

use std::sync::Arc;

use super::attempt::Attempt;
use crate::work::thread::SlotThread;
use crate::work::{Outcome, TaskOutput};

/// Runs the inputs of one slot of a worker, one after the other. Pass it to
/// [`Worker::run_with`](super::Worker::run_with).
///
/// Implement this trait for a slot that keeps state between inputs, such as a process, a connection
/// or a loaded model. The worker takes care of everything else: claims, batches, time limits,
/// retries, files and logs. The example `interpreter` is a complete program.
///
/// ```
/// use bts_client::tasks::{Attempt, Outcome, Runner};
///
/// /// Numbers the inputs of its slot.
/// struct Counter(u64);
///
/// impl Runner<String, String> for Counter {
///     async fn run(&mut self, input: String, _: &Attempt) -> Outcome<String> {
///         self.0 += 1;
///         Outcome::Done(format!("{}. {input}", self.0))
///     }
/// }
///
/// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let (_cluster, space) = bts_cluster::playground().await?;
/// let lines = space.tasks::<String, String>("lines");
/// tokio::spawn(lines.worker().slots(1).run_with(|_slot| Counter(0)));
/// assert_eq!(lines.push("first".to_owned()).await?.wait().await?, "1. first");
/// # Ok(()) }
/// ```
pub trait Runner<T, R>: Send + 'static {
    /// Waits until the runner can take an input, for example until its process has started. The
    /// slot claims no task until then, and the wait does not count against a time limit. The worker
    /// calls this method before each input, and may drop the future when it is no longer needed.
    ///
    /// A panic here ends the worker, because the panic belongs to no task. Each task in the other
    /// slots then counts a lost claim.
    ///
    /// # Cancel safety
    ///
    /// The future must lose nothing when it is dropped, because the worker then calls this again.
    fn ready(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Runs one input. A panic is a failed attempt.
    ///
    /// Once the attempt is [stopped](Attempt::stopped), clean up and return any outcome. Until
    /// then, the slot stays busy, and a stopped worker does not release the task to other workers.
    /// A worker that is ending waits only five seconds, and then drops the future.
    ///
    /// # Cancel safety
    ///
    /// The worker drops the future only when the worker ends. The task is then requeued, so the
    /// future should stop its work.
    fn run(&mut self, input: T, attempt: &Attempt) -> impl Future<Output = Outcome<R>> + Send;

    /// Enables pipelining: passes the short inputs that follow the next input of [`run`](Self::run)
    /// in the same batch, unless a time limit applies. Most runners ignore this call. It helps if
    /// passing an input to a process takes longer than running the input.
    ///
    /// For the next few milliseconds, the runner may begin these inputs in order, each after the
    /// previous input has ended, unless that input was declined or stopped. `run` is still called
    /// for each input, and must return within 100 ms after the input has ended, because the worker
    /// gives back the inputs of a slow batch for which it has not called `run`.
    fn look_ahead(&mut self, _later: impl Iterator<Item = (T, Attempt)>) {}

    /// Returns whether the runner has already begun the next input, after
    /// [`look_ahead`](Self::look_ahead). If so, the worker's next call is [`run`](Self::run) for
    /// this input.
    fn is_ahead(&self) -> bool {
        false
    }

    /// Shuts down whatever the runner has started. The worker calls this method last, unless the
    /// worker's own future is dropped.
    ///
    /// # Cancel safety
    ///
    /// This future is dropped with the worker's future, so the runner's destructor should do the
    /// same cleanup.
    fn close(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

/// Runs an async function, and drops its future when the attempt is stopped.
pub(super) struct Function<F>(pub(super) Arc<F>);

/// Runs a blocking function on a thread of its own.
pub(super) struct Blocking<F> {
    function: Arc<F>,
    thread: SlotThread,
}

impl<T: Send, R, F, Fut> Runner<T, R> for Function<F>
where
    F: Fn(T, Attempt) -> Fut + Send + Sync + 'static,
    Fut: Future<Output: TaskOutput<R>> + Send,
{
    async fn run(&mut self, input: T, attempt: &Attempt) -> Outcome<R> {
        tokio::select! {
            biased;
            () = attempt.stopped() => Outcome::Failed("stopped".into()),
            output = self.0(input, attempt.clone()) => output.into_outcome(),
        }
    }
}

impl<F> Blocking<F> {
    pub(super) fn new(function: Arc<F>) -> Self {
        Self {
            function,
            thread: SlotThread::new(SlotThread::SERVE),
        }
    }
}

impl<T: Send + 'static, R: Send + 'static, F, O> Runner<T, R> for Blocking<F>
where
    F: Fn(T, Attempt) -> O + Send + Sync + 'static,
    O: TaskOutput<R>,
{
    async fn run(&mut self, input: T, attempt: &Attempt) -> Outcome<R> {
        let (function, attempt) = (Arc::clone(&self.function), attempt.clone());
        let call = move || function(input, attempt).into_outcome();
        self.thread.call(call).await.unwrap_or_else(|failed| failed)
    }
}
