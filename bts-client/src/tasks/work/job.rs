//! The handle through which a running task talks to its worker.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::Duration;

use bts_core::ids::PublicKey;
use tokio::sync::watch;
use tokio::time::Instant;

use super::stopper::Stopper;
use crate::mutex::lock;
use crate::tasks::record::Renewal;
use crate::tasks::record::log::Log;
use crate::tasks::store::Stored;

/// A batch should end after this time, so that other workers can share its remaining inputs.
const BATCH_TIME: Duration = Duration::from_secs(1);
/// A batch that still runs after this time loses the inputs that have not begun.
pub(super) const OVERRUN_TIME: Duration = Duration::from_millis(1500);

/// One attempt of a task, as the function that runs it sees it. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Job(Arc<State>);

#[derive(Debug)]
struct State {
    id: String,
    attempt: u32,
    is_line: bool,
    is_checked: bool,
    inputs: u32,
    begun_inputs: AtomicU32,
    /// When the function has got the task, and in which slot.
    began: OnceLock<(Instant, usize)>,
    report: Mutex<String>,
    log: Mutex<Log>,
    submitter: PublicKey,
    /// The directory of a task with files, and the files that it has brought.
    files: OnceLock<(PathBuf, Vec<PathBuf>)>,
    is_stopped: watch::Sender<bool>,
    worker: Stopper,
}

impl Job {
    pub(super) fn new(claimed: &Stored, worker: Stopper) -> Self {
        let task = &claimed.task;
        Self(Arc::new(State {
            id: task.run_of().unwrap_or(&task.id).into(),
            attempt: task.history.failures.saturating_add(1),
            is_line: task.terms.is_line,
            is_checked: task.run_of().is_some(),
            inputs: task.inputs(),
            begun_inputs: AtomicU32::new(0),
            began: OnceLock::new(),
            report: Mutex::default(),
            log: Mutex::default(),
            submitter: claimed.submitter(),
            files: OnceLock::new(),
            is_stopped: watch::Sender::new(false),
            worker,
        }))
    }

    /// Returns the id of the task. It is the same in every attempt, so it can make side effects idempotent. The inputs of a batch
    /// of `map` share an id, and get another one when they are tried again.
    pub fn id(&self) -> &str {
        &self.0.id
    }

    /// Returns the number of this attempt, beginning with 1.
    pub fn attempt(&self) -> u32 {
        self.0.attempt
    }

    /// Returns the number of the worker's slot, beginning with 0. No other function of this worker runs with this number until
    /// this one has returned. So the number can choose a GPU or a directory. It is 0 after [`claim`](super::Worker::claim).
    pub fn slot(&self) -> usize {
        self.0.began.get().map_or(0, |(_, slot)| *slot)
    }

    /// Returns whether the inputs were pushed as [lines](crate::tasks::Tasks::lines).
    pub fn is_line(&self) -> bool {
        self.0.is_line
    }

    /// Returns whether the task is [checked](crate::tasks::Tasks::checked). Its result must then depend only on its input.
    pub fn is_checked(&self) -> bool {
        self.0.is_checked
    }

    /// Returns the client that has [submitted](crate::tasks#submitters) the task. No other client can have chosen its input or its files.
    pub fn submitter(&self) -> PublicKey {
        self.0.submitter
    }

    /// Returns the fresh directory of a task with [files](crate::tasks::Tasks::with_files). It has the files that the task has brought.
    /// Write the files to return there. The worker removes it after the attempt, and a helper process does so if the worker dies.
    pub fn directory(&self) -> Option<&Path> {
        self.0.files.get().map(|it| it.0.as_path())
    }

    /// Returns the files that the task has brought, relative to its [directory](Self::directory).
    pub fn files(&self) -> &[PathBuf] {
        self.0.files.get().map_or(&[], |it| &it.1)
    }

    /// Appends to the log of this attempt, which others can [read](crate::tasks::Handle::logs) after about a second. Only its
    /// submitter can read the log of a checked task.
    pub fn log(&self, bytes: impl AsRef<[u8]>) {
        self.logged().append(bytes.as_ref());
    }

    /// Sets a text for people, such as the progress or the end of a log. While the task runs, they see its last line, with a delay
    /// of a few seconds. Afterwards they see 2,000 bytes.
    pub fn report(&self, text: impl Into<String>) {
        *lock(&self.0.report) = text.into();
    }

    /// Returns whether the attempt is over: the task was cancelled, reached its time limit or was given to another worker, or the
    /// worker is stopping. The worker ignores any outcome from then on.
    pub fn is_stopped(&self) -> bool {
        *self.0.is_stopped.borrow()
    }

    /// Waits until [`is_stopped`](Self::is_stopped).
    pub async fn stopped(&self) {
        let _ = self.0.is_stopped.subscribe().wait_for(|it| *it).await;
    }

    /// A function that runs a batch calls this before each input. If an input takes long, other slots then get the later ones.
    #[doc(hidden)]
    pub fn begin_input(&self) {
        self.0.begun_inputs.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns whether a function that runs a batch should return the outcomes that it has, instead of beginning the next input.
    #[doc(hidden)]
    pub fn should_yield(&self) -> bool {
        self.is_stopped() || self.0.worker.is_stopping() || self.elapsed() > BATCH_TIME
    }

    pub(super) fn begin(&self, slot: usize) {
        self.0.began.get_or_init(|| (Instant::now(), slot));
    }

    pub(super) fn set_files(&self, directory: PathBuf, files: Vec<PathBuf>) {
        self.0.files.get_or_init(|| (directory, files));
    }

    pub(super) fn logged(&self) -> MutexGuard<'_, Log> {
        lock(&self.0.log)
    }

    pub(super) fn stop(&self) {
        self.0.is_stopped.send_replace(true);
    }

    /// Returns whether a batch has inputs that the function has not begun.
    pub(super) fn has_later_inputs(&self) -> bool {
        self.0.begun_inputs.load(Ordering::Relaxed).max(1) < self.0.inputs
    }

    /// A run reports nothing, because all clients could read it, and a log often has the hash of the result.
    pub(super) fn reported(&self) -> String {
        match self.0.is_checked {
            true => String::new(),
            false => lock(&self.0.report).clone(),
        }
    }

    /// Returns what the next renewal of the claim is to record.
    pub(super) fn renewal(&self) -> Renewal {
        let begun = self.0.begun_inputs.load(Ordering::Relaxed);
        let is_overrun = self.elapsed() >= OVERRUN_TIME && (1..self.0.inputs).contains(&begun);
        Renewal {
            has_begun: self.0.began.get().is_some(),
            report: self.reported(),
            cut: is_overrun.then_some(begun),
        }
    }

    fn elapsed(&self) -> Duration {
        self.0
            .began
            .get()
            .map_or(Duration::ZERO, |(at, _)| at.elapsed())
    }
}
