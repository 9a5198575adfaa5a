//! The state that the slots and the claims of one worker share.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::future::ready;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Template};
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::parts::PartCache;
use super::scheduler::{Mode, Settings, WorkerStatus};
use super::sources::{Source, Sources};
use super::workspace::Workspaces;
use crate::error::Error;
use crate::large;
use crate::runtime::host;
use crate::runtime::mutex::lock;
use crate::tasks::local::code::Code;
use crate::tasks::local::scan::Scanned;
use crate::tasks::record::bundle::Inventory;
use crate::tasks::record::tuple::{Position, group_field};
use crate::tasks::record::{Fingerprint, Form, Group, Limits, Task, hash_of};
use crate::tasks::store::presence::{Contact, Details, WorkerInfo};
use crate::tasks::store::{Queue, Stored};
use crate::tuple::Field;
use crate::value::shortened;

/// How long a worker caches the fact that a heartbeat exists.
const HEARTBEAT_SEEN_FOR: Duration = Duration::from_secs(5);
/// The maximum number of submitters in [`WorkerInfo::full_for`].
const FULL_FOR_MAX: usize = 8;
/// A worker that serves more submitters than this advertises that it serves all.
const SERVED_MAX: usize = 64;

/// The settings that a worker inherits from its queue handle.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    /// Has no timeout.
    pub(crate) queue: Queue,
    pub(crate) limits: Limits,
    pub(crate) code: Code,
    pub(crate) scope: ClaimScope,
    pub(crate) runs: &'static dyn Runs,
}

/// The tasks that a worker claims. Any client can forge the field by which a local worker finds its
/// tasks.
#[derive(Clone, Debug)]
pub(crate) enum ClaimScope {
    All,
    /// The tasks that the worker's own client has signed with this token.
    Heartbeat(u64),
    Job(Arc<JobScope>),
}

/// The tasks that a submitter has pushed for the inputs of one run of a job.
#[derive(Debug)]
pub(crate) struct JobScope {
    pub(crate) name: String,
    pub(crate) submitter: PublicKey,
    /// The values of [`Recipe::input`](crate::tasks::record::Recipe::input).
    pub(crate) recipes: BTreeSet<String>,
    /// What a task must actually contain: one of these inputs, with a matching `are_lines` and
    /// `form` (with or without files).
    pub(crate) inputs: BTreeSet<Fingerprint>,
    pub(crate) are_lines: bool,
    pub(crate) form: Form,
    /// Whether the job is known to have unfinished tasks for other inputs. No template can exclude
    /// these tasks.
    pub(crate) has_others: AtomicBool,
}

/// The worker's only interface to checked tasks, whose [runs](crate::tasks::record::Parent::Task)
/// it executes.
pub(crate) trait Runs: Debug + Send + Sync {
    fn is_wanted<'a>(
        &self,
        queue: &'a Queue,
        run: &'a Stored,
    ) -> BoxFuture<'a, Result<Wanted, Error>>;

    /// Returns what a run stores for this result, or `None` if that is impossible.
    fn answer(
        &self,
        queue: &Queue,
        run: &Stored,
        input: &Inventory,
        result: Delivery,
    ) -> Option<Delivery>;

    /// Encrypts a page of a run's log for its submitter.
    fn encrypt_page(&self, run: &Stored, bytes: &[u8]) -> Option<Vec<u8>>;
}

/// The result of an attempt, in the form that the task stores.
pub(crate) struct Delivery {
    pub(crate) output: Field,
    /// The files that the task has returned.
    pub(crate) files: Vec<Scanned>,
    /// The list of the returned files, which a run has signed.
    pub(crate) list: Option<Scanned>,
    /// The signature of a run.
    pub(crate) answer: Option<String>,
}

/// Whether a worker is to execute a run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Yes,
    /// The checked task is gone or cancelled, or the run is forged.
    No,
    /// This worker must decline the run, for this reason.
    NotHere(String),
}

#[derive(Debug)]
pub(super) struct Context {
    pub(super) setup: Setup,
    pub(super) settings: Settings,
    pub(super) name: String,
    /// The driver publishes the scheduler's `mode` and `report` here.
    mode: watch::Sender<Mode>,
    report: Mutex<WorkerStatus>,
    /// Cancelled when the program drops the worker.
    pub(super) abandoned: CancellationToken,
    /// The runtime of the worker's own slots.
    pub(super) runtime: OnceLock<tokio::runtime::Handle>,
    has_failed: AtomicBool,
    pub(super) sources: Mutex<Sources>,
    pub(super) invalid_removed: AtomicU64,
    pub(super) parts: PartCache,
    pub(super) workspaces: Workspaces,
    pub(super) contact: Arc<Contact>,
    /// The task of the most recent failed attempt.
    pub(super) latest_failure: Mutex<Option<Stored>>,
    /// How many tasks the worker has declined since it last ran one.
    pub(super) declined_in_a_row: AtomicU32,
    /// The tokens of the claims that the worker holds or is acquiring.
    tokens: Mutex<BTreeSet<u64>>,
    /// A cache of recently seen heartbeats.
    heartbeats: Mutex<Vec<(VersionId, Instant)>>,
}

/// The token of a claim. The worker recognizes the token until this guard is dropped.
#[derive(Debug)]
pub(super) struct Token {
    worker: Arc<Context>,
    pub(super) value: u64,
}

impl ClaimScope {
    /// Returns the sources of the tasks in this scope. There is at least one.
    pub(crate) fn sources(&self, queue: &Queue) -> Vec<Source> {
        match (self, &queue.trusted) {
            (Self::All, None) => vec![Source::Anybody],
            (Self::All, Some(trusted)) => trusted.iter().copied().map(Source::Submitter).collect(),
            (Self::Heartbeat(_), _) => vec![Source::Submitter(queue.me())],
            (Self::Job(job), _) => vec![Source::Submitter(job.submitter)],
        }
    }

    /// Returns the template for the tasks and runs of one source that have this field.
    pub(crate) fn template(
        &self,
        queue: &Queue,
        source: Source,
        position: Position,
        field: Field,
    ) -> Template {
        let group = self
            .group()
            .map(|group| (Position::Group, group_field(Some(&group))));
        let origin = match source {
            Source::Anybody => Origin::Any,
            Source::Submitter(key) => Origin::Creator(key),
        };
        queue
            .work(group.into_iter().chain([(position, field)]))
            .with_origin(origin)
    }

    pub(crate) fn group(&self) -> Option<Group> {
        match self {
            Self::All => None,
            Self::Heartbeat(token) => Some(Group::Heartbeat(*token)),
            Self::Job(job) => Some(Group::Job(job.name.clone())),
        }
    }

    /// Returns whether a task that matches a [template](Self::template) belongs to this scope.
    pub(crate) fn includes(&self, task: &Task) -> bool {
        match (self, &task.terms.recipe) {
            (Self::Job(job), Some(recipe)) => job.recipes.contains(&recipe.input),
            _ => true,
        }
    }

    /// Works like [`includes`](Self::includes), but also includes invalid tasks, so that a claim
    /// removes them.
    pub(super) fn may_include(&self, found: &FoundVersion) -> bool {
        let task = Task::parse(&found.tuple).ok();
        task.is_none_or(|task| self.includes(&task))
    }

    /// Lists the tasks and runs in this scope that have this field.
    pub(crate) fn list(
        &self,
        queue: &Queue,
        position: Position,
        field: impl Into<Field>,
    ) -> impl Stream<Item = Result<Stored, Error>> + Send {
        let field = field.into();
        let list = move |source| queue.list(self.template(queue, source, position, field.clone()));
        let listed = stream::iter(self.sources(queue)).flat_map(list);
        listed.try_filter(|stored| ready(self.includes(&stored.task)))
    }

    /// Returns whether the templates of this scope are known to match other tasks too.
    pub(super) fn has_others(&self) -> bool {
        matches!(self, Self::Job(job) if job.has_others.load(Ordering::Relaxed))
    }
}

impl Context {
    pub(super) fn new(setup: Setup, settings: Settings) -> Self {
        let client = setup.queue.entries().shared.name();
        // Containers may have equal host names and process ids.
        let number = 100_000 + host::random::<u32>() % 900_000;
        let name = format!("{client}@{}:{}/{number}", host::name(), host::process_id());
        Self {
            name: shortened(&name, 100),
            sources: Mutex::new(Sources::new(setup.scope.sources(&setup.queue))),
            setup,
            settings,
            mode: watch::Sender::new(Mode::Working),
            report: Mutex::default(),
            abandoned: CancellationToken::new(),
            runtime: OnceLock::new(),
            has_failed: AtomicBool::new(false),
            invalid_removed: AtomicU64::new(0),
            parts: PartCache::default(),
            workspaces: Workspaces::default(),
            contact: Arc::default(),
            latest_failure: Mutex::default(),
            declined_in_a_row: AtomicU32::new(0),
            tokens: Mutex::default(),
            heartbeats: Mutex::default(),
        }
    }

    pub(super) fn queue(&self) -> &Queue {
        &self.setup.queue
    }

    /// Returns the template for the tasks of one source that have this field.
    pub(super) fn in_scope(
        &self,
        source: Source,
        position: Position,
        field: impl Into<Field>,
    ) -> Template {
        let scope = &self.setup.scope;
        scope.template(self.queue(), source, position, field.into())
    }

    pub(super) fn info(&self) -> WorkerInfo {
        let WorkerStatus {
            worked,
            is_failing,
            full_for,
            ..
        } = self.report();
        let full_for = full_for.into_iter().take(FULL_FOR_MAX);
        WorkerInfo {
            queue: self.queue().name.clone(),
            name: self.name.clone(),
            client: Some(self.queue().me()),
            host: host::name(),
            slots: self.settings.slots,
            memory: Some(self.settings.memory).filter(|bytes| *bytes < u64::MAX),
            finished: worked.finished,
            failed: worked.failed,
            is_failing,
            full_for: full_for
                .map(|submitter| self.queue().name_of(submitter))
                .collect(),
            group: self.setup.scope.group(),
            details: self.details(),
        }
    }

    fn details(&self) -> Details {
        let queue = self.queue();
        let short = |key: &PublicKey| hash_of(key.0);
        let served = match &self.setup.scope {
            ClaimScope::Job(job) => Some(std::slice::from_ref(&job.submitter)),
            _ => queue.trusted.as_deref(),
        };
        let served = served.filter(|served| served.len() <= SERVED_MAX);
        Details {
            command: self.setup.code.command,
            serves_only: served.map(|served| served.iter().map(short).collect()),
            accepts_files: queue.trusted.is_some() || self.settings.files_from_anybody,
            waits_for_quota: large::waits_for_capacity(queue.entries()),
            free: lock(&self.report).free,
        }
    }

    pub(super) fn report(&self) -> WorkerStatus {
        lock(&self.report).clone()
    }

    pub(super) fn set_report(&self, report: WorkerStatus) {
        let earlier = std::mem::replace(&mut *lock(&self.report), report.clone());
        for submitter in report
            .full_for
            .into_iter()
            .filter(|key| !earlier.full_for.contains(key))
        {
            tracing::warn!(
                submitter = self.queue().name_of(submitter),
                "a submitter's results and retries fill its share of this worker's quota, so its tasks wait"
            );
        }
    }

    pub(super) fn mode(&self) -> Mode {
        *self.mode.borrow()
    }

    pub(super) fn enter(&self, mode: Mode) {
        if mode == Mode::Failed {
            self.note_failure();
        }
        self.mode.send_replace(mode);
    }

    /// Notes that an error or a panic ends the worker. Any running task may be the cause.
    pub(super) fn note_failure(&self) {
        self.has_failed.store(true, Ordering::Release);
    }

    /// A shutdown of the runtime also counts as a failure, because a panic in `main` may have
    /// caused it, unless the program ended the worker first.
    pub(super) fn has_failed(&self) -> bool {
        let has_lost_runtime = self.runtime.get().is_some_and(host::has_ended);
        let was_asked = self.abandoned.is_cancelled() || self.mode() >= Mode::Stopping;
        (has_lost_runtime && !was_asked) || self.has_failed.load(Ordering::Acquire)
    }

    /// Waits until the worker is in this mode, or in a later one.
    pub(super) async fn reached(&self, wanted: Mode) {
        let _ = self.mode.subscribe().wait_for(|mode| *mode >= wanted).await;
    }

    /// Waits until the program has stopped the worker, and the worker has not ended yet.
    pub(super) async fn until_stopping(&self) {
        let _ = self
            .mode
            .subscribe()
            .wait_for(|mode| mode.is_requested_stop())
            .await;
    }

    pub(super) fn new_token(self: &Arc<Self>) -> Token {
        let value = host::random();
        lock(&self.tokens).insert(value);
        let worker = Arc::clone(self);
        Token { worker, value }
    }

    pub(super) fn has_token(&self, value: u64) -> bool {
        lock(&self.tokens).contains(&value)
    }

    /// Returns whether a heartbeat existed within the last [`HEARTBEAT_SEEN_FOR`].
    pub(super) async fn has_seen_heartbeat(&self, entry: &VersionId) -> Result<bool, Error> {
        lock(&self.heartbeats).retain(|(_, at)| at.elapsed() < HEARTBEAT_SEEN_FOR);
        if lock(&self.heartbeats).iter().any(|(seen, _)| seen == entry) {
            return Ok(true);
        }
        let asked_at = Instant::now();
        let exists = self.queue().has_heartbeat(entry).await?;
        lock(&self.heartbeats).extend(exists.then(|| (entry.clone(), asked_at)));
        Ok(exists)
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        lock(&self.worker.tokens).remove(&self.value);
    }
}
