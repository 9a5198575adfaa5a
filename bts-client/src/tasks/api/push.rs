//! Adds tasks to a queue.

use std::borrow::Borrow;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{FutureExt, StreamExt, TryStreamExt, stream};
use serde::Serialize;

use super::handle::Handle;
use super::settings::Tasks;
use crate::access::{millis, now_ms};
use crate::error::Error;
use crate::runtime::calls::{self, CallState};
use crate::runtime::host;
use crate::tasks::checked;
use crate::tasks::inspect::found::{Found, Target};
use crate::tasks::inspect::pending_reason::warn_if_share_is_full;
use crate::tasks::local::files::Files;
use crate::tasks::local::scan::Scanned;
use crate::tasks::ordinary::unique::Pushed;
use crate::tasks::ordinary::{self, Comparison, Heartbeat, Prerequisites};
use crate::tasks::record::names::Need;
use crate::tasks::record::{Group, Parent, Priority, Task, Terms, check_id};
use crate::tasks::store::{CONCURRENT, Queue, Stored};
use crate::tuple::Field;
use crate::value::to_field;

/// Options for a new task. All options except the priority need the right to take in the space.
#[derive(Clone, Debug, Default)]
pub struct Push {
    id: Option<String>,
    priority: Priority,
    delay: Duration,
    after: Vec<Dependency>,
    sent: Vec<String>,
    archives: Vec<PathBuf>,
    returned: Vec<(String, Need)>,
}

/// A task to wait for, for [`Push::after`]. An [id](Tasks::task) refers to the task that has this
/// id at the time of the push. A [`Handle`] refers to its own task.
#[derive(Clone, Debug)]
pub struct Dependency {
    id: String,
    target: Target,
}

impl<S: Into<String>> From<S> for Dependency {
    fn from(id: S) -> Self {
        Self {
            id: id.into(),
            target: Target::Any,
        }
    }
}

impl<R> From<&Handle<R>> for Dependency {
    fn from(handle: &Handle<R>) -> Self {
        Self {
            id: handle.id().into(),
            target: handle.target.clone(),
        }
    }
}

impl Push {
    /// Sets the id of the task, which acts as an idempotency key. While this client key has a task
    /// with this id, even a finished task, a push adds nothing. This also holds for concurrent
    /// pushes on several hosts. A push with an id takes six round trips instead of one. The push
    /// fails if the existing task has a different input, or different files,
    /// [workers](Tasks::with_workers), readers or [attesters](Tasks::checked).
    ///
    /// An id begins with a letter or digit, and has at most 200 ASCII letters, digits and
    /// `._-:@+=,`. UUIDs of version 8 are reserved for the ids that BTS generates.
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

    /// Delays the start of the task by this time.
    #[must_use]
    pub fn delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Makes the task wait until these tasks of the same queue are done. The push fails with
    /// [`Error::TaskGone`] if a dependency is missing. The task fails if a dependency fails, is
    /// cancelled, or is removed before it is done. A dependency that is done may be removed. A
    /// waiting task needs no worker, and causes no traffic.
    ///
    /// Name the tasks by their ids, or by references to their handles.
    #[must_use]
    pub fn after<D: Into<Dependency>>(mut self, tasks: impl IntoIterator<Item = D>) -> Self {
        self.after.extend(tasks.into_iter().map(Into::into));
        self
    }

    /// Uploads this file or directory with the task, in addition to the [files](Tasks::with_files)
    /// of the queue. The name is a literal relative path without `..`: no character has a special
    /// meaning, so that tasks of any type can have files.
    ///
    /// ```
    /// use bts_client::tasks::{Attempt, Files, Push};
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// # let here = tempfile::tempdir()?;
    /// # let here = here.path();
    /// let copies = space.tasks::<(String, String), u64>("copies");
    /// tokio::spawn(copies.worker().run_blocking(|(from, to), attempt: Attempt| {
    ///     let directory = attempt.directory().ok_or(std::io::ErrorKind::NotFound)?;
    ///     std::fs::copy(directory.join(from), directory.join(to))
    /// }));
    ///
    /// std::fs::write(here.join("old"), "hello")?;
    /// let copies = copies.with_files(Files::default().within(here));
    /// let files = Push::default().sending("old").returning("new");
    /// copies.push_with(("old".to_owned(), "new".to_owned()), files).await?.wait().await?;
    /// assert_eq!(std::fs::read_to_string(here.join("new"))?, "hello");
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn sending(mut self, name: impl Into<String>) -> Self {
        self.sent.push(name.into());
        self
    }

    /// Works like [`sending`](Self::sending), for a private file into which you have packed public
    /// ones. Unlike other private input files, it does not make the outputs private.
    #[must_use]
    pub fn sending_archive(mut self, name: impl Into<String>) -> Self {
        let name = name.into();
        self.archives.push(name.as_str().into());
        self.sending(name)
    }

    /// Declares this file or directory as an [output](Files#outputs) of the task, which the handle
    /// of this push downloads. The name follows the rules of [`sending`](Self::sending).
    #[must_use]
    pub fn returning(mut self, name: impl Into<String>) -> Self {
        self.returned.push((name.into(), Need::Required));
        self
    }

    /// Works like [`returning`](Self::returning), but the task need not create the output.
    #[must_use]
    pub fn returning_optional(mut self, name: impl Into<String>) -> Self {
        self.returned.push((name.into(), Need::Optional));
        self
    }
}

impl<T: Serialize, R> Tasks<T, R> {
    /// Adds a task, given by value or by reference. Once the call returns, workers can claim the
    /// task.
    ///
    /// # Errors
    ///
    /// - [`Error::Invalid`] if the name of the queue is invalid, or if the task cannot be stored.
    /// - [`Error::File`] if one of the task's [files](Self::with_files) is missing or too large,
    ///   and [`Error::Invalid`] if an output overlaps another name. The call checks this for all
    ///   its tasks before it pushes any.
    /// - [`Error::LeaseLost`] if this handle is [ephemeral](Self::ephemeral), and its tasks have
    ///   expired.
    /// - The errors of a [write](crate::Error#writes). After an error with a [possible
    ///   effect](crate::Error::effect), the task may be in the queue. A push with an [id](Push::id)
    ///   is safe to repeat.
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn push(&self, task: impl Borrow<T>) -> Result<Handle<R>, Error> {
        self.push_with(task, Push::default()).await
    }

    /// Adds a task with options.
    ///
    /// # Errors
    ///
    /// Fails like [`push`](Self::push), or with [`Error::TaskGone`] if a [dependency](Push::after)
    /// is missing. Fails with [`Error::Invalid`] if the id is malformed, if there are more than
    /// 40,000 dependencies, if a checked task has or is a dependency, or if a task with [named
    /// workers](Self::with_workers) would wait for a task without named workers. Fails with
    /// [`Error::IdInUse`] if a different task has the [id](Push::id).
    ///
    /// # Cancel safety
    ///
    /// The call may still take effect after the future is dropped, but at most once.
    pub async fn push_with(&self, task: impl Borrow<T>, options: Push) -> Result<Handle<R>, Error> {
        let mut handles = self.push_all_with([task], options).await?;
        Ok(handles.swap_remove(0))
    }

    /// Adds many tasks, several concurrently. Returns their handles, in the same order.
    ///
    /// # Errors
    ///
    /// Fails like [`push`](Self::push). Some of the tasks may then be in the queue.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub fn push_all(
        &self,
        tasks: impl IntoIterator<Item: Borrow<T>>,
    ) -> impl Future<Output = Result<Vec<Handle<R>>, Error>> {
        self.push_all_with(tasks, Push::default())
    }

    /// Adds many tasks like [`push_all`](Self::push_all), all with the same options. With an id,
    /// there must be at most one task.
    ///
    /// # Errors
    ///
    /// Fails like [`push_with`](Self::push_with). Some of the tasks may then be in the queue.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub fn push_all_with(
        &self,
        tasks: impl IntoIterator<Item: Borrow<T>>,
        options: Push,
    ) -> impl Future<Output = Result<Vec<Handle<R>>, Error>> {
        let inputs = self.to_fields(tasks);
        async move {
            let keeps_nothing = self.terms.limits.keep_ms == Some(0);
            if self.check.is_some() && (!options.after.is_empty() || keeps_nothing) {
                let reason = "a checked task cannot have dependencies, and must keep its result";
                return Err(Error::invalid("option")(reason.into()));
            }
            let with_files =
                (!options.sent.is_empty() || !options.returned.is_empty()).then(|| {
                    let mut files = self
                        .queue
                        .files
                        .with_names(&options.sent, &options.returned);
                    files.archives.clone_from(&options.archives);
                    Box::new(self.clone().with_files(files))
                });
            let tasks = with_files.as_deref().unwrap_or(self);
            let pushing = calls::run(tasks.push_inputs(inputs?, options));
            let warning = CallState::begin()
                .scope(warn_if_share_is_full(&self.queue))
                .map(Ok);
            Ok(tokio::try_join!(pushing, warning)?.0)
        }
    }

    /// Serializes the tasks, and checks the settings. Call this outside the future, because the
    /// future may otherwise not be `Send`.
    pub(crate) fn to_fields(
        &self,
        tasks: impl IntoIterator<Item: Borrow<T>>,
    ) -> Result<Vec<Field>, Error> {
        self.check_settings()?;
        let fields = tasks
            .into_iter()
            .map(|task| to_field::<T>(task.borrow(), self.check.is_some()));
        fields
            .collect::<Result<_, _>>()
            .map_err(Error::invalid("task"))
    }
}

impl<T, R> Tasks<T, R> {
    /// Returns a handle whose tasks are ephemeral: they belong to this process. The tasks are
    /// deleted, in any state, when the last clone of the handle is dropped, or when the process has
    /// been dead, suspended or disconnected for 75 minutes.
    /// [`with_lease_ttl`](crate::Space::with_lease_ttl) shortens this time. Results stay until
    /// then, so [remove](Handle::remove) each task after you have used its result.
    /// [`results`](Self::results) omits ephemeral tasks.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). The call adds no task, so it is safe to repeat.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves no task in the queue.
    pub async fn ephemeral(&self) -> Result<Self, Error> {
        self.ephemeral_with(host::random()).await
    }

    /// The token lets a local worker find the tasks of all heartbeats that share this token.
    pub(crate) async fn ephemeral_with(&self, token: u64) -> Result<Self, Error> {
        let heartbeat = calls::run(Heartbeat::create(&self.queue, token)).await?;
        let mut ephemeral = self.clone();
        ephemeral.terms.parent = Some(Parent::Heartbeat(heartbeat.entry.clone()));
        ephemeral.terms.group = Some(Group::Heartbeat(heartbeat.token));
        ephemeral.heartbeat = Some(Arc::new(heartbeat));
        Ok(ephemeral)
    }

    /// Returns a new task with the settings of this handle.
    pub(crate) fn new_task(&self, input: Field) -> Task {
        self.queue.new_task(input, self.terms.clone())
    }

    /// Adds a task, unless this client key already has a task with the same id. Fails if the
    /// existing task is not equivalent.
    async fn push_unique(&self, task: &Task) -> Result<Handle<R>, Error> {
        let queue = &self.queue;
        let id = task.id.clone();
        let mut packed = task.clone();
        let files = queue.pack(&mut packed, self.check.is_some()).await?;
        let Some(check) = &self.check else {
            return match ordinary::push_unique(queue, &packed, &files).await? {
                Pushed::New(entry) => Ok(self.new_handle(id, Target::Ordinary(entry))),
                Pushed::Existing(older) => self.older(*older, task).await,
            };
        };
        match checked::push(queue, check, &packed, &files).await? {
            Pushed::New(entry) => Ok(self.new_handle(id, Target::Checked(entry))),
            Pushed::Existing(older) => Ok(Handle::new(queue, id, Target::Checked(older.version))),
        }
    }

    async fn push_inputs(
        &self,
        inputs: Vec<Field>,
        options: Push,
    ) -> Result<Vec<Handle<R>>, Error> {
        if let Some(id) = &options.id {
            check_id(id).map_err(Error::invalid("id"))?;
            if Queue::is_generated(id) {
                return Err(Error::invalid("id")(format!(
                    "{id:?} has the form of the ids that BTS generates: choose another id, or omit it"
                )));
            }
            if inputs.len() > 1 {
                return Err(Error::invalid("id")(format!(
                    "{id:?} can name only one task"
                )));
            }
            // A repeated push must succeed even if the results of its dependencies are gone.
            if let [input] = &inputs[..]
                && !options.after.is_empty()
                && let Some(older) = self.queue.find(self.queue.me(), id).await?
            {
                let task = self.task_with(input.clone(), &options);
                return Ok(vec![self.older(older, &task).await?]);
            }
        }
        self.check_heartbeat()?;
        Box::pin(self.check_inputs(&inputs)).await?;
        let prerequisites = Box::pin(self.prerequisites(&options.after, inputs.len())).await?;
        let push = |input| {
            let mut task = self.task_with(input, &options);
            prerequisites.apply(&mut task);
            self.push_one(task, options.id.is_some())
        };
        let pushed = stream::iter(inputs).map(push).buffered(CONCURRENT);
        pushed
            .inspect_ok(|_| calls::note_progress())
            .try_collect()
            .await
    }

    /// Fails if the files for one of these inputs are missing, too large, or overlap an output.
    async fn check_inputs(&self, inputs: &[Field]) -> Result<(), Error> {
        if self.queue.files.returns_any() {
            let files = self.files_with_program();
            let inputs = inputs.to_vec();
            let check = move |_: &Files| {
                let mut overlaps = files.overlaps()?;
                inputs.iter().try_for_each(|input| overlaps.add(input))
            };
            self.queue.on_disk(check).await?;
        }
        if !self.queue.files.has_inputs() {
            return Ok(());
        }
        self.queue.check_files(inputs.to_vec()).await
    }

    async fn push_one(&self, mut task: Task, has_chosen_id: bool) -> Result<Handle<R>, Error> {
        if has_chosen_id || self.check.is_some() {
            return Box::pin(self.push_unique(&task)).await;
        }
        let files = self.queue.pack(&mut task, false).await?;
        let target = self.write(&task, &files).await?;
        Ok(self.new_handle(task.id, target))
    }

    async fn write(&self, task: &Task, files: &[Scanned]) -> Result<Target, Error> {
        let entry = match self.heartbeat {
            Some(_) => ordinary::write_ephemeral(&self.queue, task, files).await?,
            None => ordinary::write(&self.queue, task.clone(), files).await?,
        };
        Ok(Target::Ordinary(entry))
    }

    /// Prepares the dependencies of this many new tasks.
    async fn prerequisites(
        &self,
        after: &[Dependency],
        tasks: usize,
    ) -> Result<Prerequisites, Error> {
        let invalid = Error::invalid("dependency");
        for dependency in after {
            let (_, id) = self.queue.resolve("id", &dependency.id)?;
            check_id(id).map_err(Error::invalid("id"))?;
        }
        let find = async |index: usize| {
            let Dependency { id, target } = &after[index];
            match target.find(&self.queue, id).await? {
                Some(Found::Ordinary(stored)) => Ok(*stored),
                Some(Found::Checked(_)) => Err(invalid(format!(
                    "{id} is a checked task, whose result workers cannot check: wait for it instead"
                ))),
                None => Err(target.gone(&self.queue, id).await),
            }
        };
        let found = stream::iter(0..after.len()).map(find).buffered(CONCURRENT);
        let found = found
            .inspect_ok(calls::progress_every(CONCURRENT))
            .try_collect()
            .await?;
        ordinary::await_all(&self.queue, found, tasks > 1).await
    }

    /// Returns the handle of the existing ordinary task that has the id of `new`. Fails unless the
    /// two tasks are equivalent.
    async fn older(&self, older: Stored, new: &Task) -> Result<Handle<R>, Error> {
        if let Comparison::Different(why) = ordinary::compare(&self.queue, &older, new).await? {
            return Err(Error::IdInUse {
                id: new.id.clone(),
                difference: why,
            });
        }
        Ok(Handle::new(
            &self.queue,
            new.id.clone(),
            Found::from(older).target(),
        ))
    }

    fn task_with(&self, input: Field, options: &Push) -> Task {
        let delay_ms = Some(millis(options.delay)).filter(|delay_ms| *delay_ms > 0);
        let terms = Terms {
            priority: options.priority,
            // Adds 1 because the clock is truncated to milliseconds.
            not_before: delay_ms.map(|delay_ms| delay_ms.saturating_add(now_ms() + 1)),
            ..self.terms.clone()
        };
        let mut task = self.queue.new_task(input, terms);
        if let Some(id) = &options.id {
            task.id = id.clone();
        }
        task
    }

    fn new_handle(&self, id: String, target: Target) -> Handle<R> {
        let mut handle = Handle::new(&self.queue, id, target);
        handle.pushed = Some(self.terms.last_phase());
        handle.has_needs = self.terms.needs.is_some();
        handle.heartbeat = self
            .heartbeat
            .as_ref()
            .map(Arc::downgrade)
            .unwrap_or_default();
        handle
    }

    fn check_heartbeat(&self) -> Result<(), Error> {
        match &self.heartbeat {
            Some(heartbeat) if heartbeat.is_lost() => Err(Error::LeaseLost),
            _ => Ok(()),
        }
    }
}
