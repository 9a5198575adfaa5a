//! Replaces the held tasks of one submitter by tasks with new signatures. Each task changes in one
//! swap, so an interrupted migration can be repeated.

use std::collections::BTreeSet;
use std::future::ready;

use bts_core::codec;
use bts_core::content::NewTuple;
use bts_core::ids::{ContentHash, PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::Origin;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::record::{self, OldTask, Record};
use crate::access::Access;
use crate::error::{Error, if_usable};
use crate::large::{self, reference::bytes_of};
use crate::runtime::calls;
use crate::space::Space;
use crate::tasks::checked::{self, Checked, entry::Entry};
use crate::tasks::ordinary::await_all;
use crate::tasks::record::log::{self, Page};
use crate::tasks::record::tuple::{self, DEPENDENCIES_BYTES_MAX, HELD_VERSION, Position};
use crate::tasks::record::{Group, Status, Task, TaskState};
use crate::tasks::store::latch::{self, Awaited, Dependencies};
use crate::tasks::store::{CONCURRENT, Queue, Signed, Stored, hash_of_access};
use crate::tuple::Field;

/// The choices of a submitter.
#[derive(Debug)]
pub struct Choices {
    /// The only queue to migrate.
    pub queue: Option<String>,
    /// The named workers of the tasks whose results had to come from trusted clients.
    pub workers: Option<Vec<PublicKey>>,
    /// Whether to cancel such a task if another client has finished it.
    pub cancels_untrusted: bool,
}

/// The result of [`migrate`].
#[derive(Debug, Default)]
pub struct Renewed {
    pub tasks: u64,
    /// A sentence for each task that is still held.
    pub left: Vec<String>,
}

struct Held {
    version: VersionId,
    hash: ContentHash,
    /// The author of the last version before the migration.
    writer: Option<PublicKey>,
    access: Access,
    queue: Queue,
    old: OldTask,
    waits: Waits,
}

/// The dependencies that a task still needs.
#[derive(Default)]
struct Waits {
    /// Their entries, as version 0.
    entries: Vec<VersionId>,
    are_shared: bool,
    /// A dependency that was removed, or whose success an untrusted client has signed.
    hopeless: Option<Awaited>,
}

/// Why a task was not renewed.
enum Stop {
    /// The task stays held, and the migration continues.
    Left(String),
    Failed(Error),
}

impl Stop {
    fn left(self) -> Result<Option<String>, Error> {
        match self {
            Self::Left(why) => Ok(Some(why)),
            Self::Failed(error) => Err(error),
        }
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// Renews the tasks that this client key has submitted in a space.
///
/// # Errors
///
/// Fails like a [write](crate::Error#writes). The call is safe to retry.
///
/// # Cancel safety
///
/// After the future is dropped, the call may have done any part of its work.
pub async fn migrate(space: &Space, choices: &Choices) -> Result<Renewed, Error> {
    let mut rest = Box::pin(calls::run(list(space))).await?;
    rest.retain(|held| choices.queue.iter().all(|name| *name == held.queue.name));
    let trusting = rest.iter().filter(|held| held.old.is_trusting);
    let guarded: BTreeSet<_> = trusting
        .flat_map(|held| held.waits.entries.iter().cloned())
        .collect();
    let mut renewed = Renewed::default();
    while !rest.is_empty() {
        // A task follows its dependencies, and a checked task follows its runs.
        let pending: BTreeSet<_> = rest.iter().map(|held| held.version.at(0)).collect();
        let is_ready = |held: &Held| !held.waits.entries.iter().any(|it| pending.contains(it));
        let (mut next, later): (Vec<_>, Vec<_>) = rest.into_iter().partition(is_ready);
        rest = later;
        if next.is_empty() {
            next = std::mem::take(&mut rest);
        }
        let renew = async |mut held: Held| {
            held.old.is_trusting |= guarded.contains(&held.version.at(0));
            let described = held.describe();
            let renewing = async { held.renew(choices).await.map(|()| None).or_else(Stop::left) };
            Ok::<_, Error>((described, Box::pin(calls::run(renewing)).await?))
        };
        let mut outcomes = stream::iter(next).map(renew).buffered(CONCURRENT);
        while let Some(((name, is_run), left)) = outcomes.try_next().await? {
            match left {
                None => renewed.tasks += u64::from(!is_run),
                Some(why) => renewed.left.push(format!("{name}: {why}")),
            }
        }
    }
    Ok(renewed)
}

async fn list(space: &Space) -> Result<Vec<Held>, Error> {
    let version = || [(Position::Version, HELD_VERSION.into())];
    let me = space.entries.shared.public_key();
    let templates = [
        tuple::template(version()),
        checked::entry::template(version()),
    ];
    let cluster = space.entries.shared.cluster();
    let policy = cluster.configuration().policy();
    if !policy.may_read(&me, &space.entries.name, None) {
        return Ok(Vec::new());
    }
    let found = stream::iter(templates)
        .flat_map(|template| space.entries.list(template.with_origin(Origin::Author(me))));
    let held = found.try_filter_map(|found| ready(Ok(Held::verify(space, &found))));
    let held = held.map_ok(Held::with_waits).try_buffered(CONCURRENT);
    let held = held.inspect_ok(calls::progress_every(CONCURRENT));
    Box::pin(held.try_collect()).await
}

impl Held {
    fn verify(space: &Space, found: &FoundVersion) -> Option<Self> {
        let mut access = Access::of(found);
        let mut writer = None;
        if let Some(lists) = found.tuple.0.get(Position::Reserve as usize) {
            (access.read, access.take, writer) = codec::decode_payload(bytes_of(lists)).ok()?;
        }
        let cluster = space.entries.shared.config.cluster.id();
        let old = OldTask::verify(cluster, &found.id, &found.tuple, &access)?;
        (found.id.creator() == Some(&found.signer)).then(|| Self {
            version: found.id.clone(),
            hash: found.hash,
            writer,
            access,
            queue: Queue::new(space, &old.queue),
            old,
            waits: Waits::default(),
        })
    }

    /// Returns a name for messages, and whether the task is a run.
    fn describe(&self) -> (String, bool) {
        let (id, is_run) = match &self.old.record {
            Record::Ordinary(task) => (&task.id, task.run_of().is_some()),
            Record::Checked(task) => (&task.id, false),
        };
        (format!("task {id} of queue {:?}", self.queue.name), is_run)
    }

    async fn with_waits(mut self) -> Result<Self, Error> {
        let task = match &self.old.record {
            Record::Checked(task) => {
                self.waits.entries = task.roster.round.runs.clone();
                return Ok(self);
            }
            Record::Ordinary(task) => task,
        };
        // The history is not signed, so a trusting task checks all its dependencies again.
        let checks_all = self.old.is_trusting && task.state() != TaskState::Done;
        let needed = if checks_all {
            usize::MAX
        } else {
            task.history.dependencies_left
        };
        if needed == 0 || !task.has_dependencies() {
            return Ok(self);
        }
        let field = self
            .queue
            .download_submitted(&self.version, &task.dependencies);
        let field = if_usable(field.await)?;
        let all = field.and_then(|field| codec::decode_peer(bytes_of(&field)).ok());
        let record::Dependencies {
            list,
            trusted,
            are_shared,
        } = all.ok_or_else(|| Error::BadValue {
            name: self.describe().0,
            reason: "its dependencies cannot be read".into(),
        })?;
        self.waits.are_shared = are_shared;
        for awaited in list.into_iter().take(needed) {
            let entries = self.queue.entries();
            let latch = entries.find_entry(&awaited.latch, latch::FIELDS).await?;
            calls::note_progress();
            let is_trusted = |proof: &[u8]| match &trusted {
                Some(all) => awaited.finisher(proof).is_some_and(|it| all.contains(&it)),
                None => true,
            };
            let latch = latch.as_ref();
            match latch.map(|latch| (latch.tuple.0.last(), tuple::parent_of(latch))) {
                Some((Some(Field::Bytes(proof)), _)) if is_trusted(proof) => {}
                Some((Some(Field::Bool(_)), Some(entry))) => self.waits.entries.push(entry.at(0)),
                _ => {
                    self.waits.hopeless = Some(Awaited {
                        submitter: awaited.submitter,
                        id: awaited.id,
                        digest: awaited.digest,
                        // No take list has this hash, so no proof counts.
                        workers: Some([0; 32]),
                        latch: awaited.latch,
                    });
                }
            }
        }
        Ok(self)
    }

    async fn renew(mut self, choices: &Choices) -> Result<(), Stop> {
        if self.old.is_trusting {
            self.name_workers(choices)?;
        }
        match &self.old.record {
            Record::Ordinary(task) => self.renew_ordinary(task.clone()).await,
            Record::Checked(task) => self.renew_checked(task.clone()).await,
        }
    }

    /// Restricts the task to the trusted workers, and checks that one of them has finished it.
    fn name_workers(&mut self, choices: &Choices) -> Result<(), Stop> {
        let Some(workers) = &choices.workers else {
            return left("it trusted only some workers: name them with --workers");
        };
        let allowed = workers.iter().filter(|it| self.access.lets_take(**it));
        let all: BTreeSet<_> = allowed.copied().chain([self.queue.me()]).collect();
        if let Record::Ordinary(task) = &mut self.old.record
            && task.is_finished()
        {
            // Format 23 has no signatures of failures.
            let finisher = match task.state() {
                TaskState::Done => self.old.finisher,
                _ => self.writer.filter(|_| !task.history.is_passed_on),
            };
            if !finisher.is_some_and(|it| all.contains(&it)) {
                if !choices.cancels_untrusted {
                    return left(
                        "none of the --workers has signed its outcome: name its worker, or add --cancel-untrusted",
                    );
                }
                record::cancel(task);
            }
        }
        self.access.take = Some(all.into_iter().collect());
        Ok(())
    }

    async fn renew_checked(&self, task: Checked) -> Result<(), Stop> {
        let group = task.terms.group.as_ref();
        self.bind(&task.id, group, checked::FIELDS).await?;
        let mut entry = Entry {
            version: self.version.clone(),
            hash: self.hash,
            access: self.access.clone(),
            task: task.clone(),
        };
        won(entry.replace(&self.queue, Some(task)).await?)
    }

    async fn renew_ordinary(&self, mut task: Task) -> Result<(), Stop> {
        let queue = &self.queue;
        self.await_dependencies(&mut task).await?;
        let group = task.terms.group.as_ref();
        if task.run_of().is_none() {
            self.bind(&task.id, group, tuple::FIELDS).await?;
        }
        let list = [(&mut task.dependencies, DEPENDENCIES_BYTES_MAX)];
        let uploads = queue.upload(&[], list, &self.access).await?;
        task.terms.access = hash_of_access(&self.access);
        task.history.is_passed_on = !task.history.worker.is_empty();
        let mut stored = Stored {
            version: self.version.clone(),
            hash: self.hash,
            author: None,
            finisher: None,
            access: self.access.clone(),
            extra_bytes: 0,
            task,
        };
        stored.task.signature = queue.sign(&stored, Signed::Task);
        if stored.has_signed_outcomes() {
            sign_log(queue, &stored).await?;
            if stored.task.is_finished() {
                stored.task.history.signature = queue.sign_outcome(&stored, &stored.task);
            }
        }
        let (new, parent) = (stored.next_content(&stored.task), self.version.at(u64::MAX));
        let swap = large::swap(
            queue.entries(),
            &self.version,
            self.hash,
            new,
            uploads,
            parent,
        );
        won(Box::pin(swap).await?.is_some())
    }

    /// Writes new latches, because a latch names its task by a digest that may have changed.
    async fn await_dependencies(&self, task: &mut Task) -> Result<(), Stop> {
        if let Status::Blocked(_) = task.status
            && task.has_dependencies()
        {
            task.status = Status::Waiting;
        }
        let Waits {
            entries,
            are_shared,
            hopeless,
        } = &self.waits;
        (task.dependencies, task.history.dependencies_left) = (false.into(), 0);
        if let Some(awaited) = hopeless {
            let (list, are_shared) = (vec![awaited.clone()], *are_shared);
            task.dependencies = Dependencies { list, are_shared }.to_field();
            task.history.dependencies_left = 1;
            return Ok(());
        }
        let mut awaited = Vec::new();
        for entry in entries {
            let Some(dependency) = self.queue.current(entry).await? else {
                let name = self.queue.name_of(*entry.origin());
                return left(format!("it waits for a task that {name} has not migrated"));
            };
            if self.old.is_trusting && dependency.access.take.is_none() {
                let id = self
                    .queue
                    .qualify(dependency.submitter(), &dependency.task.id);
                return left(format!("any client can finish its dependency {id}"));
            }
            calls::note_progress();
            awaited.push(dependency);
        }
        let status = task.status.clone();
        await_all(&self.queue, awaited, *are_shared)
            .await?
            .apply(task);
        if status != Status::Waiting {
            task.status = status;
        }
        Ok(())
    }

    /// Binds the id to this entry, unless an interrupted migration has done so.
    async fn bind(&self, id: &str, group: Option<&Group>, arity: usize) -> Result<(), Stop> {
        match self.queue.read_or_free(id).await?.0 {
            Some(bound) if bound.id.at(0) == self.version.at(0) => Ok(()),
            Some(_) => left("a newer task has its id: remove that task"),
            None => {
                let bind = self
                    .queue
                    .bind(id, &self.version, &self.access, group, arity);
                Ok(bind.await?)
            }
        }
    }
}

/// Signs the pages that the task's workers have written, because readers ignore unsigned pages.
async fn sign_log(queue: &Queue, stored: &Stored) -> Result<(), Error> {
    let (entries, name) = (queue.entries(), stored.log_name());
    let pages: Vec<_> = Box::pin(entries.list(log::template(&name)).try_collect()).await?;
    for found in pages {
        if let Some((page, _)) = Page::parse(&found.tuple)
            && found.author().is_some_and(|it| stored.may_change(it))
            && entries.may_take(&found)
        {
            let signature = queue.sign(stored, Signed::Log(&page));
            let mut new = NewTuple {
                tuple: page.tuple(&name, signature),
                attributes: found.attributes,
            };
            new.attributes.get_or_insert_default().take = stored.access.take.clone();
            entries
                .compare_and_swap(&found.id, found.hash, Some(new))
                .await?;
            calls::note_progress();
        }
    }
    Ok(())
}

fn won(has_won: bool) -> Result<(), Stop> {
    if has_won {
        return Ok(());
    }
    left("another process has changed it meanwhile: run the command again")
}

fn left(why: impl Into<String>) -> Result<(), Stop> {
    Err(Stop::Left(why.into()))
}
