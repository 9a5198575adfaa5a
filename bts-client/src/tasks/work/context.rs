//! What the slots and the claims of one worker share.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::template::{Origin, Template};
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use super::gate::Gate;
use super::line::Line;
use super::parts::PartCache;
use super::room::Room;
use super::stopper::Stopper;
use super::workspace::Workspaces;
use crate::error::Error;
use crate::host;
use crate::mutex::lock;
use crate::tasks::record::tuple::{Position, group_field};
use crate::tasks::record::{Fingerprint, Form, Group, Limits};
use crate::tasks::store::presence::{Contact, WorkerInfo};
use crate::tasks::store::{Queue, Stored};
use crate::tuple::Field;
use crate::value::shortened;

/// How long a worker relies on having seen an owner.
const OWNER_SEEN_FOR: Duration = Duration::from_secs(5);
/// Number of submitters that [`WorkerInfo::full_for`] names.
const FULL_FOR_MAX: usize = 8;

/// What a worker gets from its queue.
#[derive(Clone, Debug)]
pub(crate) struct Setup {
    /// Has no timeout.
    pub(crate) queue: Queue,
    pub(crate) limits: Limits,
    /// The hash of the command that the worker runs.
    pub(crate) command: Option<u32>,
    pub(crate) scope: Scope,
    pub(crate) runs: &'static dyn Runs,
}

/// The tasks that a worker claims. Any client can imitate the field by which a local worker finds its tasks.
#[derive(Clone, Debug)]
pub(crate) enum Scope {
    All,
    /// Those that its own client has signed with this token.
    Owner(u64),
    /// Those that this submitter has pushed for this job, and that have one of these inputs, which are lines or not, and have files or not.
    Job {
        name: String,
        submitter: PublicKey,
        inputs: Arc<BTreeSet<Fingerprint>>,
        are_lines: bool,
        form: Form,
    },
}

/// All that a worker knows about the tasks for which it executes [runs](crate::tasks::record::Parent::Task).
pub(crate) trait Runs: Debug + Send + Sync {
    fn is_wanted<'a>(
        &self,
        queue: &'a Queue,
        run: &'a Stored,
    ) -> BoxFuture<'a, Result<Wanted, Error>>;

    /// Returns the output and the signature that a run stores for this result, or `None` if that is impossible.
    fn answer(
        &self,
        queue: &Queue,
        run: &Stored,
        input: Fingerprint,
        result: Field,
    ) -> Option<(Field, String)>;

    /// Encrypts a page of a run's log for its submitter.
    fn encrypt_page(&self, run: &Stored, bytes: &[u8]) -> Option<Vec<u8>>;
}

/// Whether a worker is to execute a run.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    Yes,
    /// Its task is gone or cancelled, or the run is forged.
    No,
    /// This worker must leave the run alone, for this reason.
    NotHere(String),
}

/// What the program sets on a worker.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settings {
    pub(super) slots: usize,
    pub(super) grace: Duration,
    pub(super) until_empty: bool,
    pub(super) files_from_anybody: bool,
    pub(super) idle_timeout: Option<Duration>,
    pub(super) claim_ttl: Duration,
    pub(super) results_max: u64,
}

/// What a worker has done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Worked {
    /// Inputs that it has finished successfully.
    pub finished: u64,
    /// Attempts that have failed.
    pub failed: u64,
    /// Tasks that were cancelled, or given to another worker.
    pub lost: u64,
}

#[derive(Debug)]
pub(super) struct Context {
    pub(super) setup: Setup,
    pub(super) settings: Settings,
    pub(super) name: String,
    pub(super) stopper: Stopper,
    pub(super) worked: Mutex<Worked>,
    pub(super) line: Arc<Line>,
    pub(super) gate: Gate,
    /// Whether another client has taken a reserved task since the claimer's last read.
    pub(super) has_lost_a_race: AtomicBool,
    pub(super) junk_removed: AtomicU64,
    pub(super) room: Room,
    pub(super) parts: PartCache,
    pub(super) workspaces: Workspaces,
    pub(super) contact: Arc<Contact>,
    /// The tokens of the claims that the worker tries to get or holds, each with whether it has won the claim.
    tokens: Mutex<BTreeMap<u64, bool>>,
    /// The owners that it has seen lately.
    owners: Mutex<Vec<(VersionId, Instant)>>,
    /// Each keeper has a receiver.
    pub(super) busy: watch::Sender<()>,
    /// Closes when the worker and its claims are gone.
    pub(super) alive: watch::Sender<()>,
}

/// The token of a claim. The worker recognizes it until this is dropped.
#[derive(Debug)]
pub(super) struct Token {
    worker: Arc<Context>,
    pub(super) value: u64,
}

impl Scope {
    pub(crate) fn group(&self) -> Option<Group> {
        match self {
            Self::All => None,
            Self::Owner(token) => Some(Group::Owner(*token)),
            Self::Job { name, .. } => Some(Group::Job(name.clone())),
        }
    }
}

impl Context {
    pub(super) fn new(setup: Setup, settings: Settings, stopper: Stopper) -> Self {
        let client = setup.queue.entries().shared.name();
        // Containers may have equal host names and process ids.
        let number = 100_000 + host::random::<u32>() % 900_000;
        let name = format!("{client}@{}:{}/{number}", host::name(), host::process_id());
        Self {
            name: shortened(&name, 100),
            setup,
            settings,
            stopper,
            worked: Mutex::default(),
            line: Arc::new(Line::new(settings.slots)),
            gate: Gate::new(),
            has_lost_a_race: AtomicBool::new(false),
            junk_removed: AtomicU64::new(0),
            room: Room::new(settings.results_max),
            parts: PartCache::default(),
            workspaces: Workspaces::default(),
            contact: Arc::default(),
            tokens: Mutex::default(),
            owners: Mutex::default(),
            busy: watch::Sender::new(()),
            alive: watch::Sender::new(()),
        }
    }

    pub(super) fn queue(&self) -> &Queue {
        &self.setup.queue
    }

    /// Returns the template for the tasks in the worker's scope that have this field.
    pub(super) fn in_scope(&self, position: Position, field: impl Into<Field>) -> Template {
        let group = self.setup.scope.group();
        let group = group.map(|it| (Position::Group, group_field(Some(&it))));
        let fields = group.into_iter().chain([(position, field.into())]);
        let origin = match self.setup.scope {
            Scope::All => Origin::Any,
            Scope::Owner(_) => Origin::Creator(self.queue().me()),
            Scope::Job { submitter, .. } => Origin::Creator(submitter),
        };
        self.queue().work(fields).with_origin(origin)
    }

    pub(super) fn info(&self) -> WorkerInfo {
        let worked = *lock(&self.worked);
        let full_for = self.room.full_for().into_iter().take(FULL_FOR_MAX);
        WorkerInfo {
            queue: self.queue().name.clone(),
            name: self.name.clone(),
            client: Some(self.queue().me()),
            host: host::name(),
            slots: self.settings.slots,
            finished: worked.finished,
            failed: worked.failed,
            is_failing: self.gate.is_failing(),
            full_for: full_for.map(|it| self.queue().name_of(it)).collect(),
            group: self.setup.scope.group(),
        }
    }

    pub(super) fn note_attempts(&self, finished: u64, failed: u64) {
        self.gate.note_attempt(finished > 0);
        let mut worked = lock(&self.worked);
        worked.finished += finished;
        worked.failed += failed;
    }

    pub(super) fn new_token(self: &Arc<Self>) -> Token {
        let value = host::random();
        lock(&self.tokens).insert(value, false);
        let worker = Arc::clone(self);
        Token { worker, value }
    }

    pub(super) fn has_token(&self, value: u64) -> bool {
        lock(&self.tokens).contains_key(&value)
    }

    pub(super) fn won_claims(&self) -> u64 {
        lock(&self.tokens).values().filter(|it| **it).count() as u64
    }

    /// Includes the claims that the worker tries to get.
    pub(super) fn claims(&self) -> u64 {
        lock(&self.tokens).len() as u64
    }

    /// Returns whether an owner has existed a moment ago.
    pub(super) async fn has_seen_owner(&self, entry: &VersionId) -> Result<bool, Error> {
        lock(&self.owners).retain(|(_, at)| at.elapsed() < OWNER_SEEN_FOR);
        if lock(&self.owners).iter().any(|(seen, _)| seen == entry) {
            return Ok(true);
        }
        let asked_at = Instant::now();
        let exists = self.queue().has_owner(entry).await?;
        lock(&self.owners).extend(exists.then(|| (entry.clone(), asked_at)));
        Ok(exists)
    }
}

impl Token {
    pub(super) fn note_win(&self) {
        lock(&self.worker.tokens).insert(self.value, true);
    }
}

impl Drop for Token {
    fn drop(&mut self) {
        lock(&self.worker.tokens).remove(&self.value);
    }
}
