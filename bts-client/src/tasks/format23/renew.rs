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

/// The inner error says why a task stays held.
type Attempt<T = ()> = Result<Result<T, String>, Error>;

/// Renews the tasks that this client key has submitted in a space. A task whose results had to come
/// from trusted clients gets `workers` as its named workers, and stays held without them.
///
/// # Errors
///
/// Fails like a [write](crate::Error#writes). The call is safe to retry.
///
/// # Cancel safety
///
/// After the future is dropped, the call may have done any part of its work.
pub async fn migrate(space: &Space, workers: Option<&[PublicKey]>) -> Result<Renewed, Error> {
    let mut rest = Box::pin(calls::run(list(space))).await?;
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
            let (name, is_run) = held.describe();
            let done = Box::pin(calls::run(held.renew(workers))).await?;
            Ok::<_, Error>(
                done.map(|()| !is_run)
                    .map_err(|why| format!("{name}: {why}")),
            )
        };
        let mut outcomes = stream::iter(next).map(renew).buffered(CONCURRENT);
        while let Some(outcome) = outcomes.try_next().await? {
            match outcome {
                Ok(counts) => renewed.tasks += u64::from(counts),
                Err(why) => renewed.left.push(why),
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
        if let Some(lists) = found.tuple.0.get(Position::Reserve as usize) {
            (access.read, access.take) = codec::decode_payload(bytes_of(lists)).ok()?;
        }
        let cluster = space.entries.shared.config.cluster.id();
        let old = OldTask::verify(cluster, &found.id, &found.tuple, &access)?;
        (found.id.creator() == Some(&found.signer)).then(|| Self {
            version: found.id.clone(),
            hash: found.hash,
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
            Record::Ordinary(task) if task.history.dependencies_left == 0 => return Ok(self),
            Record::Ordinary(task) => task,
        };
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
        for awaited in list.into_iter().take(task.history.dependencies_left) {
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

    async fn renew(mut self, workers: Option<&[PublicKey]>) -> Attempt {
        if self.old.is_trusting
            && let Err(why) = self.name_workers(workers)
        {
            return Ok(Err(why.into()));
        }
        match &self.old.record {
            Record::Ordinary(task) => self.renew_ordinary(task.clone()).await,
            Record::Checked(task) => self.renew_checked(task.clone()).await,
        }
    }

    fn name_workers(&mut self, workers: Option<&[PublicKey]>) -> Result<(), &'static str> {
        let workers = workers.ok_or("it trusted only some workers: name them with --workers")?;
        let allowed = workers.iter().filter(|it| self.access.lets_take(**it));
        let all: BTreeSet<_> = allowed.copied().chain([self.queue.me()]).collect();
        if let Record::Ordinary(task) = &self.old.record
            && task.state() == TaskState::Done
            && !self.old.finisher.is_some_and(|it| all.contains(&it))
        {
            return Err("none of the --workers has signed its result");
        }
        self.access.take = Some(all.into_iter().collect());
        Ok(())
    }

    async fn renew_checked(&self, task: Checked) -> Attempt {
        let group = task.terms.group.as_ref();
        if let Err(why) = self.bind(&task.id, group, checked::FIELDS).await? {
            return Ok(Err(why));
        }
        let mut entry = Entry {
            version: self.version.clone(),
            hash: self.hash,
            access: self.access.clone(),
            task: task.clone(),
        };
        Ok(won(entry.replace(&self.queue, Some(task)).await?))
    }

    async fn renew_ordinary(&self, mut task: Task) -> Attempt {
        let queue = &self.queue;
        if let Err(why) = self.await_dependencies(&mut task).await? {
            return Ok(Err(why));
        }
        let group = task.terms.group.as_ref();
        if task.run_of().is_none()
            && let Err(why) = self.bind(&task.id, group, tuple::FIELDS).await?
        {
            return Ok(Err(why));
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
        Ok(won(Box::pin(swap).await?.is_some()))
    }

    /// Writes new latches, because a latch names its task by a digest that may have changed.
    async fn await_dependencies(&self, task: &mut Task) -> Attempt {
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
            return Ok(Ok(()));
        }
        let mut awaited = Vec::new();
        for entry in entries {
            let Some(dependency) = self.queue.current(entry).await? else {
                let name = self.queue.name_of(*entry.origin());
                return Ok(Err(format!(
                    "it waits for a task that {name} has not migrated"
                )));
            };
            if self.old.is_trusting && dependency.access.take.is_none() {
                let id = self
                    .queue
                    .qualify(dependency.submitter(), &dependency.task.id);
                return Ok(Err(format!("any client can finish its dependency {id}")));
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
        Ok(Ok(()))
    }

    /// Binds the id to this entry, unless an interrupted migration has done so.
    async fn bind(&self, id: &str, group: Option<&Group>, arity: usize) -> Attempt {
        match self.queue.read_or_free(id).await?.0 {
            Some(bound) if bound.id.at(0) == self.version.at(0) => Ok(Ok(())),
            Some(_) => Ok(Err("a newer task has its id: remove that task".into())),
            None => {
                let bind = self
                    .queue
                    .bind(id, &self.version, &self.access, group, arity);
                bind.await.map(Ok)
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

fn won(has_won: bool) -> Result<(), String> {
    let why = "another process has changed it meanwhile: run the command again";
    has_won.then_some(()).ok_or_else(|| why.into())
}
