//! Adds tasks to a queue.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bts_core::ids::VersionId;
use bts_core::message::FoundVersion;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::Tasks;
use super::depend::{Dependencies, Dependency};
use super::error::TaskError;
use super::parts::Parts;
use super::queue::{CONCURRENT, Queue, Stored};
use super::results::Handle;
use super::task::{
    self, AFTER_BYTES_MAX, CHECKED, INPUT_BYTES_MAX, OWNER, Owner, PROPOSAL, Position, Priority,
    Spec, Task, Timer,
};
use crate::access::{millis, now_ms};
use crate::calls;
use crate::error::Error;
use crate::large;
use crate::lease::Lease;
use crate::tuple::{Field, Tuple};
use crate::value::{is_same_value, to_task_field};

/// How long the tasks of a dead owner stay, unless its space has a TTL for leases.
const OWNER_TTL: Duration = Duration::from_secs(60);
/// How long the proposal of a dead submitter stays.
const PROPOSAL_TTL: Duration = Duration::from_secs(60);

/// Options for a new task. All but the priority need the right to take in the space.
#[derive(Clone, Debug, Default)]
pub struct Push {
    id: Option<String>,
    priority: Priority,
    delay: Duration,
    after: Vec<Dependency>,
}

#[derive(Debug)]
pub(super) struct OwnerLease {
    pub(super) owner: Owner,
    pub(super) lease: Lease,
    parts: Parts,
}

impl Push {
    /// Chooses the id of the task. While the queue has a task with this id, even a finished one, a push adds nothing. This also
    /// holds for pushes on several hosts at once. Such a push takes five round trips instead of one. It fails if the
    /// tasks are [checked](Tasks::checked), and differ in their input, owners or threshold. With [`Tasks::trusting`], it fails
    /// unless the older task has the same input and a trusted signature.
    ///
    /// An id begins with a letter or digit, and has at most 200 ASCII letters, digits and `._-:@+=,`.
    #[must_use]
    pub fn id(self, id: impl Into<String>) -> Self {
        let id = Some(id.into());
        Self { id, ..self }
    }

    /// Sets the priority. The default is [`Priority::Normal`].
    #[must_use]
    pub fn priority(self, priority: Priority) -> Self {
        Self { priority, ..self }
    }

    /// Lets the task start only after this time.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Lets the task wait until these tasks of the same queue are done. The push fails with [`TaskError::Gone`] if the queue lacks
    /// one of them. The task fails if one of them fails, or disappears before a worker has seen its result.
    ///
    /// Name the tasks by their ids, or by references to their handles.
    #[must_use]
    pub fn after<D: Into<Dependency>>(mut self, tasks: impl IntoIterator<Item = D>) -> Self {
        self.after.extend(tasks.into_iter().map(Into::into));
        self
    }
}

impl<T: Serialize, R> Tasks<T, R> {
    /// Adds a task. Once this returns, workers can claim it.
    ///
    /// After a [`TaskError::Space`] whose [`effect`](Error::effect) is `Possible`, the task may be in the queue. A push with an
    /// [id](Push::id) can be repeated safely.
    pub async fn push(&self, task: T) -> Result<Handle<R>, TaskError> {
        self.push_with(task, Push::default()).await
    }

    /// Adds a task with options.
    pub async fn push_with(&self, task: T, options: Push) -> Result<Handle<R>, TaskError> {
        let mut handles = self.push_all_with([task], options).await?;
        Ok(handles.swap_remove(0))
    }

    /// Adds many tasks, several at the same time. Returns their handles, in the same order. After an error, some of the tasks may
    /// be in the queue.
    pub async fn push_all(
        &self,
        tasks: impl IntoIterator<Item = T>,
    ) -> Result<Vec<Handle<R>>, TaskError> {
        self.push_all_with(tasks, Push::default()).await
    }

    /// Adds many tasks like [`push_all`](Self::push_all), all with the same options. With an id, there must be at most one task.
    pub async fn push_all_with(
        &self,
        tasks: impl IntoIterator<Item = T>,
        options: Push,
    ) -> Result<Vec<Handle<R>>, TaskError> {
        let invalid = |what, reason| TaskError::Invalid { what, reason };
        task::check_queue(self.name())?;
        if self.check.is_some() && (!options.after.is_empty() || self.limits.keep_ms == Some(0)) {
            let reason = "a checked task has no dependencies, and its result must be kept";
            return Err(invalid("option", reason.into()));
        }
        let inputs = tasks
            .into_iter()
            .map(|task| to_task_field(&task, self.check.is_some()));
        let inputs = inputs.collect::<Result<Vec<_>, _>>();
        let inputs = inputs.map_err(|reason| invalid("task", reason))?;
        calls::run(self.push_inputs(inputs, options)).await
    }

    async fn push_inputs(
        &self,
        inputs: Vec<Field>,
        options: Push,
    ) -> Result<Vec<Handle<R>>, TaskError> {
        let invalid = |what, reason| TaskError::Invalid { what, reason };
        if let Some(id) = &options.id {
            task::check_id(id)?;
            if inputs.len() > 1 {
                return Err(invalid("id", format!("{id:?} can name only one task")));
            }
            // A repeated push must succeed even if the results of its dependencies are gone.
            if let [input] = &inputs[..]
                && !options.after.is_empty()
                && self.queue.find(id).await?.is_some()
            {
                let mut task = self.new_task(input.clone(), options.priority);
                task.id = id.clone();
                return Ok(vec![Box::pin(self.older_than(&task)).await?]);
            }
        }
        let after = Box::pin(self.queue.unfinished(&options.after)).await?;
        let pushing = stream::iter(inputs).map(|input| self.push_one(input, &options, &after));
        let pushed = pushing.buffered(CONCURRENT);
        pushed
            .inspect_ok(|_| calls::note_progress())
            .try_collect()
            .await
    }
}

impl<T, R> Tasks<T, R> {
    /// Returns a handle whose tasks belong to this process. They disappear, whatever their state, when the last clone of the handle
    /// is dropped, or when the process has been dead or cut off for the [TTL of leases](crate::Space::with_lease_ttl), by default
    /// a minute. Until then their results stay, so [remove](Handle::remove) those that you have used. [`results`](Self::results)
    /// omits them.
    pub async fn owned(&self) -> Result<Self, TaskError> {
        let mut entries = self
            .queue
            .entries()
            .unrestricted(self.queue.entries().name.clone());
        entries.lease_ttl.get_or_insert(OWNER_TTL);
        let token = self.queue.local_token.unwrap_or_else(crate::host::random);
        let (entry, lease) = calls::run(Lease::write(
            &entries,
            Tuple(vec![OWNER.into(), token.into()]),
        ))
        .await?;
        let owner = Owner { entry, token };
        Ok(Self {
            owner: Some(Arc::new(OwnerLease {
                owner,
                lease,
                parts: Parts::default(),
            })),
            ..self.clone()
        })
    }

    /// Returns whether this handle is [owned](Self::owned), and its tasks have certainly not disappeared with its lease.
    pub fn is_owned(&self) -> bool {
        self.owner.as_ref().is_some_and(|it| it.lease.is_held())
    }

    /// Adds a task whose input is bytes: these parts, one after the other. A part of at least 16 KiB is stored only once for all
    /// tasks that contain it, and workers cache it. Keep the handle until the task has finished, because it holds the parts.
    /// The push waits while the new parts of other such handles use a quarter of the quota.
    ///
    /// Fails with [`TaskError::Invalid`] unless this handle is [owned](Self::owned), and not [checked](Self::checked).
    pub fn push_parts(
        &self,
        parts: Vec<Vec<u8>>,
    ) -> impl Future<Output = Result<Handle<R>, TaskError>> + Send + use<T, R> {
        let (queue, mut task) = (
            self.queue.clone(),
            self.new_task(false.into(), Priority::Normal),
        );
        // This happens before the first poll, so that many pushes in progress do not hold many copies of a part.
        let owner = self.owner.as_ref().filter(|_| self.check.is_none());
        let shared = owner.map(|it| (it.parts.share(parts), Arc::clone(it)));
        let pushing = async move {
            task::check_queue(&queue.name)?;
            let (mut input, owner) = shared.ok_or_else(|| TaskError::Invalid {
                what: "task",
                reason: "only an owned handle without a check can push parts".into(),
            })?;
            if !owner.lease.is_held() {
                return Err(Error::LeaseLost.into());
            }
            task.input = owner
                .parts
                .store(&mut input, &queue, &owner.owner.entry)
                .await?;
            task.spec.has_parts = true;
            let mut handle = Handle::of_push(&queue, &task);
            queue.write(task, false).await?;
            handle.parts = Some(Arc::new(input));
            Ok(handle)
        };
        // The timeout begins with the first poll.
        async { calls::run(pushing).await }
    }

    /// Returns a new task with the settings of this handle.
    pub(super) fn new_task(&self, input: Field, priority: Priority) -> Task {
        let spec = Spec {
            priority,
            limits: self.limits,
            owner: self.owner.as_ref().map(|it| it.owner.clone()),
            is_line: self.queue.pushes_lines,
            is_trusting: self.queue.trusted.is_some(),
            ..Spec::default()
        };
        let mut task = Task::new(self.name(), input, spec);
        self.check.iter().for_each(|check| check.apply(&mut task));
        task
    }

    async fn push_one(
        &self,
        input: Field,
        options: &Push,
        after: &Dependencies,
    ) -> Result<Handle<R>, TaskError> {
        if self.owner.is_some() && !self.is_owned() {
            return Err(Error::LeaseLost.into());
        }
        let mut task = self.new_task(input, options.priority);
        if !options.delay.is_zero() {
            task.spec.not_before = Some(now_ms().saturating_add(millis(options.delay)));
            task.notes.due = task.spec.not_before;
        }
        task.depend_on(after);
        task.id = options.id.clone().unwrap_or(task.id);
        let handle = Handle::of_push(&self.queue, &task);
        if options.id.is_none() && self.check.is_none() {
            self.queue.write(task.queued(), false).await?;
        } else if !Box::pin(self.queue.push_once(task.clone())).await? {
            return Box::pin(self.older_than(&task)).await;
        }
        Ok(handle)
    }

    /// Returns the handle of the task that has kept `new` from using its id. If this handle verifies results, the two tasks must be
    /// alike, because any client can bring back an old task with its result.
    async fn older_than(&self, new: &Task) -> Result<Handle<R>, TaskError> {
        let mut handle = self.task(&new.id);
        let older = if new.is_checked() {
            self.queue.find_own_checked(&new.id).await?
        } else if self.queue.trusted.is_some() {
            self.queue.find(&new.id).await?
        } else {
            return Ok(handle);
        };
        if let Some(older) = &older
            && let Err(why) = self.queue.check_same(&older.task, new).await?
        {
            let reason = format!(
                "{} is in use, and {why}: remove it, or choose another id",
                new.id
            );
            return Err(TaskError::Invalid { what: "id", reason });
        }
        // If the older task is gone already, the handle must not see a later one.
        handle.queue.only_push = Some(older.map_or(new.spec.nonce, |it| it.task.spec.nonce));
        Ok(handle)
    }
}

impl Queue {
    /// Writes a new task, or a proposal of one.
    pub(super) async fn write(
        &self,
        mut task: Task,
        is_proposal: bool,
    ) -> Result<VersionId, Error> {
        let access = &match task.is_checked() {
            true => self.access_to_checked(&task),
            false => self.entries().options.access.clone(),
        };
        let input = self
            .upload(&mut task.input, INPUT_BYTES_MAX, access)
            .await?;
        let after = self
            .upload(&mut task.after, AFTER_BYTES_MAX, access)
            .await?;
        self.sign_task(&mut task, access);
        let mut content = task.content(access);
        if is_proposal {
            content.tuple.0[Position::Kind as usize] = PROPOSAL.into();
            let attributes = content.attributes.get_or_insert_default();
            attributes.patch = None;
        }
        large::write(
            self.entries(),
            content,
            input.into_iter().chain(after).collect(),
        )
        .await
    }

    /// Adds a task unless the queue has one with its id. Returns whether it did.
    ///
    /// The submitter writes a *proposal*, which workers ignore. Any submitter may turn a proposal into a task, after three steps:
    /// it lists the proposals with this id, removes all others, and finds that no task has the id. Of two proposals, one existed
    /// before the listing for the other began. Either this listing shows it, and it is gone after the second step, or it was gone
    /// before the listing ended. If it had become a task, the third step finds that task. All submitters favour the same proposal,
    /// so they do not obstruct each other.
    ///
    /// A checked task competes only with the checked tasks of its submitter, so that no other client can occupy its id.
    pub(super) async fn push_once(&self, mut task: Task) -> Result<bool, Error> {
        let (id, is_checked) = (task.id.clone(), task.is_checked());
        let is_rival = |it: &FoundVersion| {
            let has_marker = it.tuple.0[Position::After as usize] == CHECKED.into();
            ready(has_marker == is_checked && (!is_checked || self.is_submitted_by(it, self.me())))
        };
        let kind = (Position::Kind, PROPOSAL.into());
        let proposals = self.template([kind, (Position::Id, id.as_str().into())]);
        task.timer = Some(Timer::after(PROPOSAL_TTL));
        loop {
            let own = self.write(task.clone(), true).await?;
            let mut favoured = own.clone();
            loop {
                let listed = self.entries().list(proposals.clone()).try_filter(is_rival);
                let listed: Vec<_> = listed.try_collect().await?;
                let best = listed.iter().filter_map(Stored::of);
                let Some(best) = best.min_by(|one, next| one.version.cmp(&next.version)) else {
                    break;
                };
                // The listing must begin after the proposal exists.
                if std::mem::replace(&mut favoured, best.version.clone()) == best.version
                    && self.accept(best, &listed).await?
                {
                    return Ok(favoured == own);
                }
            }
            if let Some(found) = self.rival_of(&task).await? {
                return Ok(found.at(0) == own.at(0));
            }
            // The proposal has expired, or the task that beat it has left the queue.
        }
    }

    /// Turns a proposal into a task, or removes it if its id is in use. Returns whether it made a task.
    async fn accept(&self, proposal: Stored, listed: &[FoundVersion]) -> Result<bool, Error> {
        let entries = self.entries();
        let others = listed.iter().filter(|it| it.id != proposal.version);
        let removals: Vec<_> = others
            .map(|it| entries.compare_and_swap(&it.id, it.hash, None))
            .collect();
        let mut removals = stream::iter(removals).buffer_unordered(CONCURRENT);
        while removals.try_next().await?.is_some() {}
        let is_free = self.rival_of(&proposal.task).await?.is_none();
        let is_own = proposal.author == Some(self.me());
        let task = match proposal.task.clone() {
            _ if !is_free => None,
            task if task.is_checked() => {
                let mut task = self.with_runs(&proposal, task).await?;
                self.sign_task(&mut task, &proposal.access);
                Some(task)
            }
            task => Some(task.queued()),
        };
        let task = task.map(|it| it.content(&proposal.access));
        let task = task.map(|it| if is_own { it } else { it.anonymous() });
        let swap = entries.compare_and_swap(&proposal.version, proposal.hash, task);
        Ok(swap.await?.is_some() && is_free)
    }

    /// Compares a stored task with one that this client wanted to push. The inner error says how they differ.
    async fn check_same(&self, older: &Task, new: &Task) -> Result<Result<(), String>, Error> {
        if new.is_checked() {
            return Ok(older.check_same_roster(new));
        }
        if let Err(why) = self.check_task(older) {
            return Ok(Err(why));
        }
        if older.spec.is_line != new.spec.is_line {
            return Ok(Err("only one of the two inputs is a line".into()));
        }
        Ok(match self.download(&older.input).await? {
            Ok(input) if is_same_value(&input, &new.input) => Ok(()),
            Ok(_) => Err("the task has another input".into()),
            Err(why) => Err(format!("the task cannot be read ({why})")),
        })
    }

    /// Returns the version of the task that keeps this one from using its id.
    async fn rival_of(&self, task: &Task) -> Result<Option<VersionId>, Error> {
        if task.is_checked() {
            return Ok(self.find_own_checked(&task.id).await?.map(|it| it.version));
        }
        let found = self.entries().find(self.with_id(&task.id), false).await?;
        Ok(found.map(|it| it.id))
    }
}
