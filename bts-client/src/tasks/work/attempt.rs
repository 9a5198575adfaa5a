//! The state that a claim shares with the slot that runs its task.

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bts_core::ids::PublicKey;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::runtime::mutex::lock;
use crate::tasks::record::log::Log;
use crate::tasks::record::{Activity, Failure, FailureKind, InputId, Renewal, batch};
use crate::tasks::store::Stored;
use crate::tuple::Field;

/// If a batch still runs after this time, it gives back the inputs that have not begun.
pub(super) const OVERRUN_TIME: Duration = Duration::from_millis(1500);

/// A failed task keeps this many bytes from the end of its output.
const KEPT_OUTPUT_BYTES: usize = 128 << 10;

/// The context of one attempt at one input, for the code that runs the input. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Attempt {
    id: Arc<str>,
    execution: Arc<Execution>,
}

/// A mock that creates an [`Attempt`] without a cluster, so that a test can call the function of a
/// task. Each field sets what the attempt's method of the same name returns.
///
/// ```
/// use bts_client::tasks::{Attempt, TestAttempt};
///
/// fn choose_mirror(attempt: Attempt) -> &'static str {
///     if attempt.number() == 1 { "near" } else { "far" }
/// }
///
/// let mut test = TestAttempt::default();
/// test.number = 2;
/// let attempt = test.begin();
/// assert_eq!(choose_mirror(attempt.clone()), "far");
/// test.stop();
/// assert!(attempt.is_stopped());
/// ```
#[allow(missing_docs)]
#[derive(Debug)]
pub struct TestAttempt {
    pub id: String,
    pub number: u32,
    pub slots: Vec<usize>,
    pub is_line: bool,
    pub is_checked: bool,
    pub submitter: PublicKey,
    pub directory: Option<PathBuf>,
    /// Ignored unless `directory` is set.
    pub files: Vec<PathBuf>,
    stop: CancellationToken,
}

/// The attempts at all inputs of a claimed task.
#[derive(Debug)]
pub(super) struct Execution {
    /// For a run of a checked task, the id of the checked task.
    pub(super) task_id: String,
    pub(super) number: u32,
    pub(super) is_checked: bool,
    first_input: Option<InputId>,
    is_line: bool,
    inputs: u32,
    submitter: PublicKey,
    start: OnceLock<Start>,
    progress: Mutex<ExecutionState>,
    report: Mutex<String>,
    log: Mutex<Log>,
    stop: CancellationToken,
}

/// When and where a task has started.
#[derive(Debug)]
pub(super) struct Start {
    pub(super) since: Instant,
    /// The task runs in the first slot.
    pub(super) slots: Vec<usize>,
    /// The directory of a task with files, and its input files.
    pub(super) files: Option<(PathBuf, Vec<PathBuf>)>,
}

#[derive(Debug, Default)]
struct ExecutionState {
    /// Whether the slot has accepted the task.
    is_accepted: bool,
    /// The number of inputs that have begun.
    begun: u32,
    /// When the running input began.
    running_since: Option<Instant>,
    output: KeptOutput,
    ending: Disposition,
}

/// The tail of the latest input's output.
#[derive(Debug, Default)]
struct KeptOutput {
    omitted: usize,
    bytes: VecDeque<u8>,
}

/// How a claim is to end.
#[derive(Debug)]
pub(super) enum Disposition {
    /// Records the outcomes of the first inputs. If there are none, requeues the task.
    Outcomes(Vec<batch::Item>),
    Decline(String),
    /// Requeues the task, because it failed while its worker was stopping.
    Forgive,
    /// Ends as if the claim had expired.
    Lose,
}

impl Attempt {
    /// Returns the id of the input, which is the same in every attempt. It is the id of the task,
    /// except that each input of a [`map`](crate::tasks::Tasks::map) has its own id, whichever task
    /// carries the input.
    ///
    /// Use the pair of [`submitter`](Self::submitter) and id as the idempotency key of side
    /// effects, because different submitters can choose the same id. A submitter can also reuse an
    /// id in another queue, or once the earlier task is removed.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Returns 1 plus the number of attempts that have failed since the task was pushed or retried.
    /// An attempt that was lost with its worker does not count, so the next attempt has the same
    /// number.
    pub fn number(&self) -> u32 {
        self.execution.number
    }

    /// Returns the number of the worker's slot, beginning with 0. You can use the number to choose
    /// a GPU or a directory, because no other input of this worker gets the number until this input
    /// has ended. The number is 0 after [`claim`](super::Worker::claim).
    pub fn slot(&self) -> usize {
        self.slots().first().copied().unwrap_or(0)
    }

    /// Returns the numbers of all slots that the task occupies: one for each of its
    /// [cores](crate::tasks::Tasks::cores), beginning with [`slot`](Self::slot).
    pub fn slots(&self) -> &[usize] {
        self.execution.start.get().map_or(&[], |start| &start.slots)
    }

    /// Returns whether the input was pushed as a [line](crate::tasks::Tasks::lines).
    pub fn is_line(&self) -> bool {
        self.execution.is_line
    }

    /// Returns whether the task is [checked](crate::tasks::Tasks::checked). The result must then
    /// depend only on the input.
    pub fn is_checked(&self) -> bool {
        self.execution.is_checked
    }

    /// Returns the client that has [submitted](crate::tasks#submitters) the task. No other client
    /// can have chosen its input or its files.
    pub fn submitter(&self) -> PublicKey {
        self.execution.submitter
    }

    /// Returns the fresh working directory of a task with [files](crate::tasks::Tasks::with_files).
    /// The directory contains the task's input files. Write the output files there. The worker
    /// deletes the directory after the attempt, and a helper process does so if the worker dies.
    pub fn directory(&self) -> Option<&Path> {
        self.execution
            .files()
            .map(|(directory, _)| directory.as_path())
    }

    /// Returns the task's input files, relative to its [directory](Self::directory).
    pub fn files(&self) -> &[PathBuf] {
        self.execution.files().map_or(&[], |(_, files)| files)
    }

    /// Appends to the log of the task, which other clients can [read](crate::tasks::Handle::logs)
    /// after about a second. Only the submitter can read the log of a checked task.
    pub fn log(&self, bytes: impl AsRef<[u8]>) {
        self.execution.logged().append(bytes.as_ref());
    }

    /// Appends to the partial output. If this attempt fails and is the last one, readers get the
    /// last 128 KiB in [`Failed::output`](crate::tasks::Failed::output). The task then also keeps
    /// up to 16 MiB of its output files. A checked task keeps neither, because all clients could
    /// read them.
    pub fn keep_output(&self, bytes: impl AsRef<[u8]>) {
        let output = &mut lock(&self.execution.progress).output;
        output.bytes.extend(bytes.as_ref());
        let excess = output.bytes.len().saturating_sub(KEPT_OUTPUT_BYTES);
        output.bytes.drain(..excess);
        output.omitted += excess;
    }

    /// Sets a human-readable status, such as the progress or the tail of a log. While the task
    /// runs, users see the last line, with a delay of a few seconds. Afterwards they see 2,000
    /// bytes.
    pub fn report(&self, text: impl Into<String>) {
        *lock(&self.execution.report) = text.into();
    }

    /// Returns whether the attempt is over: the task was cancelled, reached its time limit or was
    /// given to another worker, or the grace period of a stopping worker has ended. The worker
    /// ignores any outcome from then on.
    pub fn is_stopped(&self) -> bool {
        self.execution.is_stopped()
    }

    /// Waits until [`is_stopped`](Self::is_stopped).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn stopped(&self) {
        self.execution.stopped().await;
    }
}

impl Default for TestAttempt {
    /// Describes the first attempt at an ordinary task with the id `test`.
    fn default() -> Self {
        Self {
            id: "test".into(),
            number: 1,
            slots: vec![0],
            is_line: false,
            is_checked: false,
            submitter: PublicKey([0; 32]),
            directory: None,
            files: Vec::new(),
            stop: CancellationToken::new(),
        }
    }
}

impl TestAttempt {
    /// Returns a new attempt, whose log and reports are discarded.
    pub fn begin(&self) -> Attempt {
        let start = Start {
            since: Instant::now(),
            slots: self.slots.clone(),
            files: self
                .directory
                .clone()
                .map(|path| (path, self.files.clone())),
        };
        let execution = Execution {
            task_id: self.id.clone(),
            number: self.number,
            is_checked: self.is_checked,
            first_input: None,
            is_line: self.is_line,
            inputs: 1,
            submitter: self.submitter,
            start: start.into(),
            progress: Mutex::default(),
            report: Mutex::default(),
            log: Mutex::default(),
            stop: self.stop.clone(),
        };
        Arc::new(execution).begin_input()
    }

    /// Stops all attempts that this mock has created, as cancelling their task would.
    pub fn stop(&self) {
        self.stop.cancel();
    }
}

impl KeptOutput {
    fn to_field(&self) -> Option<Field> {
        let mark =
            (self.omitted > 0).then(|| format!("[... {} bytes omitted ...]\n", self.omitted));
        let mut bytes = mark.unwrap_or_default().into_bytes();
        bytes.extend(&self.bytes);
        let field = String::from_utf8(bytes);
        let field = field.map_or_else(|error| Field::Bytes(error.into_bytes()), Field::Text);
        (!self.bytes.is_empty()).then_some(field)
    }
}

impl ExecutionState {
    fn add_outcome(&mut self, mut outcome: batch::Item) {
        if let Err(failure) = &mut outcome {
            failure.output = self.output.to_field();
        }
        if let Disposition::Outcomes(outcomes) = &mut self.ending {
            outcomes.push(outcome);
        }
    }
}

impl Default for Disposition {
    fn default() -> Self {
        Self::Outcomes(Vec::new())
    }
}

impl Execution {
    pub(super) fn new(claimed: &Stored) -> Self {
        let task = &claimed.task;
        Self {
            task_id: task.run_of().unwrap_or(&task.id).into(),
            number: task.history.failures.saturating_add(1),
            is_checked: task.run_of().is_some(),
            first_input: task.terms.first_input,
            is_line: task.terms.is_line,
            inputs: task.inputs(),
            submitter: claimed.submitter(),
            start: OnceLock::new(),
            progress: Mutex::default(),
            report: Mutex::default(),
            log: Mutex::default(),
            stop: CancellationToken::new(),
        }
    }

    pub(super) fn start(&self, start: Start) {
        self.start.get_or_init(|| start);
    }

    pub(super) fn has_started(&self) -> bool {
        self.start.get().is_some()
    }

    pub(super) fn files(&self) -> Option<&(PathBuf, Vec<PathBuf>)> {
        self.start.get()?.files.as_ref()
    }

    /// Returns the time since the start.
    pub(super) fn elapsed(&self) -> Duration {
        self.start
            .get()
            .map_or(Duration::ZERO, |start| start.since.elapsed())
    }

    /// Marks the task as accepted by the slot, unless the execution is stopped.
    pub(super) fn accept(&self) -> bool {
        let mut progress = lock(&self.progress);
        progress.is_accepted = !self.is_stopped();
        progress.is_accepted
    }

    pub(super) fn is_accepted(&self) -> bool {
        lock(&self.progress).is_accepted
    }

    /// Stops the execution, unless the slot has accepted the task. Returns whether it was stopped.
    pub(super) fn recall(&self) -> bool {
        let progress = lock(&self.progress);
        if !progress.is_accepted {
            self.stop();
        }
        !progress.is_accepted
    }

    /// Begins the attempt at the next input.
    pub(super) fn begin_input(self: &Arc<Self>) -> Attempt {
        let mut progress = lock(&self.progress);
        let attempt = self.attempt_at(progress.begun);
        progress.begun += 1;
        progress.output = KeptOutput::default();
        progress.running_since = Some(Instant::now());
        attempt
    }

    /// Returns the attempt that will begin after `skipped` other attempts, without beginning it.
    pub(super) fn later_attempt(self: &Arc<Self>, skipped: u32) -> Attempt {
        self.attempt_at(lock(&self.progress).begun + skipped)
    }

    fn attempt_at(self: &Arc<Self>, index: u32) -> Attempt {
        let id = match self.first_input {
            Some(first) => first.plus(index.into()).to_string().into(),
            None => self.task_id.as_str().into(),
        };
        let execution = Arc::clone(self);
        Attempt { id, execution }
    }

    /// Fails the running input and stops the execution if the input has reached this time limit.
    /// Otherwise returns the time until the next check. The process was `suspended` for this long since
    /// the previous check.
    pub(super) fn enforce(&self, limit: Duration, suspended: Duration) -> Option<Duration> {
        let mut progress = lock(&self.progress);
        if let Some(since) = &mut progress.running_since {
            *since = Instant::now().min(*since + suspended);
        }
        let running = progress.running_since.filter(|_| !self.is_stopped());
        let Some(since) = running else {
            return Some(limit.max(Duration::from_millis(1)));
        };
        let left = limit.saturating_sub(since.elapsed());
        if !left.is_zero() {
            return Some(left);
        }
        let error = format!("the time limit of {limit:?} has passed");
        progress.add_outcome(Err(Failure::new(FailureKind::TimeLimit, error)));
        self.stop();
        None
    }

    /// Notes the outcome of the running input, unless none runs or the execution is stopped.
    pub(super) fn end_input(&self, outcome: batch::Item) {
        let mut progress = lock(&self.progress);
        if progress.running_since.take().is_some() && !self.is_stopped() {
            progress.add_outcome(outcome);
        }
    }

    /// Returns what the latest input has [written](Attempt::keep_output).
    pub(super) fn kept_output(&self) -> Option<Field> {
        lock(&self.progress).output.to_field()
    }

    /// Sets how the claim ends, unless an input has an outcome or the execution is stopped.
    pub(super) fn end_otherwise(&self, ending: Disposition) {
        let mut progress = lock(&self.progress);
        progress.running_since = None;
        let has_no_outcome =
            matches!(&progress.ending, Disposition::Outcomes(outcomes) if outcomes.is_empty());
        if has_no_outcome && !self.is_stopped() {
            progress.ending = ending;
        }
    }

    /// Stops the execution, and returns how its claim is to end.
    pub(super) fn finish(&self) -> Disposition {
        self.stop();
        std::mem::take(&mut lock(&self.progress).ending)
    }

    pub(super) fn stop(&self) {
        self.stop.cancel();
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stop.is_cancelled()
    }

    pub(super) async fn stopped(&self) {
        self.stop.cancelled().await;
    }

    pub(super) fn logged(&self) -> MutexGuard<'_, Log> {
        lock(&self.log)
    }

    /// Returns whether a batch has inputs that have not begun.
    pub(super) fn has_later_inputs(&self) -> bool {
        lock(&self.progress).begun.max(1) < self.inputs
    }

    /// Returns the status text. A run of a checked task reports nothing, because all clients could
    /// read the text, and a log often contains the hash of the result.
    pub(super) fn reported(&self) -> String {
        if self.is_checked {
            String::new()
        } else {
            lock(&self.report).clone()
        }
    }

    /// Returns what the next renewal of the claim is to record.
    pub(super) fn renewal(&self, activity: Activity) -> Renewal {
        let begun = lock(&self.progress).begun;
        let is_overrun = self.elapsed() >= OVERRUN_TIME && (1..self.inputs).contains(&begun);
        Renewal {
            activity,
            report: self.reported(),
            cut: is_overrun.then_some(begun),
        }
    }
}
