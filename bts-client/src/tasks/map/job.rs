//! Jobs: maps whose tasks stay without their submitter.
//!
//! A job is nothing but its tasks. The task for the input at position `N` has the id `NAME:N`, so no crash and no second submitter can
//! add it twice. Each task carries the hash of all inputs, so any one of them shows whether a job has the same inputs.
//!
//! A job belongs to the client key that has begun it. The tasks of other keys neither count nor occupy an id. So no client can
//! answer for a job, or block it, by using its name first. Another client can collect and run the tasks of a job, but adds none.

use std::borrow::Borrow;
use std::convert::Infallible;
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::PublicKey;
use data_encoding::BASE64;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};

use super::results::{Driver, Map, News, removed};
use crate::access::millis;
use crate::calls;
use crate::error::Error;
use crate::tasks::Tasks;
use crate::tasks::checked::entry;
use crate::tasks::counts::{Census, OnOverflow};
use crate::tasks::found::{Change, Ended, Found, Target, failure};
use crate::tasks::handle::Handle;
use crate::tasks::push::check_job;
use crate::tasks::record::tuple::{Position, group_field};
use crate::tasks::record::{Fingerprint, Form, Group, Task, TaskState, check_id};
use crate::tasks::store::parcels::Changed;
use crate::tasks::store::{CONCURRENT, Stored, is_interrupted};
use crate::tasks::submit::Rivals;
use crate::tasks::work::Scope;
use crate::tuple::Field;

/// How long the results of a job stay, unless the submitter says otherwise.
const KEEP: Duration = Duration::from_secs(7 * 24 * 3600);
/// Number of results that are read at the same time.
const READS_AT_ONCE: usize = 32;
/// A job spends at most about this part of its time on counting, however much junk there is.
const COUNTING_DIVISOR: u32 = 10;

/// The tasks of one job.
struct Job {
    /// Has the terms of the job.
    tasks: Tasks<Field, Field>,
    name: String,
    /// The client that has begun the job.
    submitter: PublicKey,
    /// Tells the user that a shared file has changed.
    warned: Once,
}

impl<T: Serialize, R> Tasks<T, R> {
    /// Works like [`map`](Self::map), but the tasks form a *job*, which stays in the queue without this process. Once this
    /// call has returned, you may close the map or the laptop.
    ///
    /// The same call continues the job, on any host with this client key: it pushes the inputs that are missing, and returns all results. No finished
    /// input runs again, and a failed one only after a [retry](Self::retry_failed). Each result stays for a week, or
    /// [as long as you say](Self::keep_results), or until you [remove the job](Self::remove_job). Each input is a task with the id
    /// `NAME:POSITION`, beginning with 0. This suits inputs that take seconds or more.
    ///
    /// The name `CLIENT/NAME` collects the job of another client. This pushes nothing, so a missing input counts as failed.
    ///
    /// Fails with [`Error::Invalid`] if the job has other inputs, if the named client has no such job, if the name would be no good
    /// [id](crate::tasks::Push::id), if an input cannot be stored, or if this handle is [owned](Self::owned) or keeps no results.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let squares = space.tasks::<u64, u64>("squares");
    /// tokio::spawn(squares.worker().run(|number, _| async move { number * number }));
    /// for _day in ["today", "tomorrow"] {
    ///     let mut results = squares.map_job("night", [2, 3]).await?;
    ///     assert_eq!(results.next().await.transpose()?, Some(4));
    ///     assert_eq!(results.next().await.transpose()?, Some(9));
    /// }
    /// assert_eq!(squares.remove_job("night").await?, 2);
    /// # Ok(()) }
    /// ```
    pub async fn map_job(
        &self,
        name: &str,
        inputs: impl IntoIterator<Item: Borrow<T>>,
    ) -> Result<Map<R>, Error> {
        let inputs = self.to_fields(inputs)?;
        let fingerprints = Vec::from_iter(inputs.iter().map(Fingerprint::of));
        let mut job = Job::new(self.cast(), name, &fingerprints)?;
        let form = self.queue.files.form();
        // Only the names of returned files need the inputs.
        let kept = inputs.iter().map(|it| {
            if form == Form::Files {
                it.clone()
            } else {
                false.into()
            }
        });
        let kept = Vec::from_iter(kept);
        let targets = calls::run(job.submit(inputs)).await?;
        let targets = Vec::from_iter(targets.into_iter().zip(kept));
        let scope = Scope::Job {
            name: job.name.clone(),
            submitter: job.submitter,
            inputs: Arc::new(fingerprints.into_iter().collect()),
            are_lines: self.terms.is_line,
            form,
        };
        let drive = {
            let scope = scope.clone();
            async move |mut driver: Driver| {
                let work = job.run(targets, &scope, driver.outputs, &driver.news);
                driver.stop.or(work).await
            }
        };
        Ok(Map::start(&self.queue, scope, drive))
    }
}

impl Job {
    fn new(
        mut tasks: Tasks<Field, Field>,
        name: &str,
        inputs: &[Fingerprint],
    ) -> Result<Self, Error> {
        let invalid = Error::invalid("job");
        let (submitter, name) = tasks.queue.job_named(name)?;
        check_id(name)
            .and(check_id(&format!("{name}:{}", inputs.len())))
            .map_err(&invalid)?;
        if tasks.owner.is_some() || tasks.terms.limits.keep_ms == Some(0) {
            return Err(invalid("its tasks and their results must stay".into()));
        }
        let all = (inputs, tasks.terms.is_line, tasks.queue.files.patterns());
        let hash = Sha256::digest(codec::encode(&all));
        tasks.terms.job_inputs = Some(BASE64.encode(&hash));
        tasks.terms.group = Some(Group::Job(name.into()));
        tasks.terms.limits.keep_ms.get_or_insert(millis(KEEP));
        let name = name.into();
        Ok(Self {
            tasks,
            name,
            submitter,
            warned: Once::new(),
        })
    }

    fn is_own(&self) -> bool {
        self.submitter == self.tasks.queue.me()
    }

    /// Pushes the inputs that are missing. Only the first steps have a timeout.
    async fn submit(&mut self, inputs: Vec<Field>) -> Result<Vec<Option<Target>>, Error> {
        self.tasks.queue.check_destinations(&inputs).await?;
        if self.is_new().await? {
            self.tasks.queue.check_files(&inputs).await?;
        }
        let mut inputs = inputs.into_iter().enumerate();
        let mut handles = Vec::new();
        // Of two submitters with different inputs, only one gets further.
        if let Some(first) = inputs.next() {
            handles.push(self.push(first).await?);
        }
        self.tasks.queue = self.tasks.queue.without_timeout();
        let pushes = stream::iter(inputs).map(|it| self.push(it));
        handles.extend(pushes.buffered(CONCURRENT).try_collect::<Vec<_>>().await?);
        let missing = handles.iter().flatten().filter(|it| it.is_new()).count();
        if 0 < missing && missing < handles.len() {
            tracing::warn!(
                job = self.name,
                missing,
                "these inputs run now: they had not been submitted, have failed with older files, or their results have expired or were removed"
            );
        }
        let target = |handle: Option<Handle<Field>>| Some(handle?.target);
        Ok(handles.into_iter().map(target).collect())
    }

    /// Returns whether the queue has no task of this job. Fails if the job has other inputs, or if the named client has none.
    async fn is_new(&self) -> Result<bool, Error> {
        let queue = &self.tasks.queue;
        let group = Group::Job(self.name.clone());
        let sample = self.tasks.new_task(false.into());
        let ordinary = queue.tasks([(Position::Group, group_field(Some(&group)))]);
        let stranger = OnceLock::new();
        let belongs = |older: &Stored| {
            let belongs = older.submitter() == self.submitter;
            if !belongs {
                stranger.get_or_init(|| older.submitter());
            }
            belongs
        };
        let (ordinary, checked) = tokio::try_join!(
            queue.find_among(ordinary, belongs),
            entry::find(queue, entry::own_in_group(queue, &group)),
        )?;
        let name = &self.name;
        if !self.is_own() && (ordinary.is_none() || self.tasks.check.is_some()) {
            let submitter = queue.name_of(self.submitter);
            let reason = format!("{submitter} has no job {name:?} that another client can collect");
            return Err(Error::invalid("job")(reason));
        }
        let is_new = ordinary.is_none() && checked.is_none();
        if let Some(stranger) = stranger.get().filter(|_| is_new) {
            let stranger = queue.name_of(*stranger);
            tracing::warn!(
                "beginning a job of this client: to collect that of {stranger} instead, name it as {stranger}/{name}"
            );
        }
        if !self.is_own() {
            return Ok(false);
        }
        if let Some(older) = &checked {
            check_job(&older.task.terms, &sample)?;
        }
        if let Some(older) = ordinary.filter(|_| self.tasks.check.is_none()) {
            check_job(&older.task.terms, &sample)?;
        }
        if checked.is_some() && self.tasks.check.is_none() {
            let reason = format!("{:?} is a checked job: name the same owners", self.name);
            return Err(Error::invalid("job")(reason));
        }
        Ok(is_new)
    }

    /// Passes on the results of these tasks, which have these inputs.
    async fn run(
        &self,
        targets: Vec<(Option<Target>, Field)>,
        scope: &Scope,
        outputs: mpsc::Sender<Ended<Field>>,
        news: &News,
    ) -> Result<(), Error> {
        let reading = async {
            let reads = stream::iter(targets).map(|it| self.read(it, news));
            let mut results = reads.buffered(READS_AT_ONCE);
            let mut done = 0;
            let mut failed = 0;
            while let Some(ended) = results.try_next().await? {
                done += u64::from(ended.result.is_ok());
                failed += u64::from(ended.result.is_err());
                news.raise_progress(done, failed);
                let _ = outputs.send(ended).await;
            }
            Ok(())
        };
        tokio::select! {
            biased;
            ended = reading => ended,
            Err(error) = self.keep_counting(scope, news) => Err(error),
        }
    }

    /// Pushes an input, unless the job has it. Returns `None` if the job of another client lacks it.
    async fn push(
        &self,
        (position, input): (usize, Field),
    ) -> Result<Option<Handle<Field>>, Error> {
        let task = Task {
            id: format!("{}:{position}", self.name),
            ..self.tasks.new_task(input)
        };
        let rivals = Rivals::Only(self.submitter);
        // A read is far cheaper than a push that finds its id in use.
        if self.tasks.check.is_none()
            && let Some(older) = rivals.holder(&self.tasks.queue, &task.id).await?
            && Box::pin(self.keeps(&older, &task)).await?
        {
            return self.tasks.older(older, &task).await.map(Some);
        }
        if !self.is_own() {
            return Ok(None);
        }
        loop {
            match Box::pin(self.tasks.push_unique(&task, rivals)).await {
                Err(error) if is_interrupted(&error) => {}
                pushed => return pushed.map(Some),
            }
        }
    }

    /// Returns whether the older task for an input stays. One that has failed is removed if its files have changed since.
    async fn keeps(&self, older: &Stored, new: &Task) -> Result<bool, Error> {
        let queue = &self.tasks.queue;
        check_job(&older.task.terms, new)?;
        let Some(Changed { name, is_shared }) = queue.changed_file(older, &new.input).await? else {
            return Ok(true);
        };
        let has_failed = |state| state == TaskState::Failed && self.is_own();
        let removed = Found::from(older.clone()).change(queue, has_failed, Change::Remove);
        if removed.await? != Some(false) {
            return Ok(false);
        }
        if !is_shared {
            return Err(Error::invalid("job")(format!(
                "the file {name} has changed since its push: remove the task {} to run it again, or choose another name",
                new.id
            )));
        }
        self.warned.call_once(|| {
            tracing::warn!("the file {name} has changed: only the failed and the missing inputs of the job run with the new one");
        });
        Ok(true)
    }

    async fn read(
        &self,
        (target, input): (Option<Target>, Field),
        news: &News,
    ) -> Result<Ended<Field>, Error> {
        let queue = &self.tasks.queue.for_input(&input)?;
        if let Some(target) = target
            && let Some(found) = target.find(queue, "").await?
            && let Some(finished) = found.until_ended(queue).await?
            && let Some(ended) = news.read(queue, self.tasks.command, &finished).await?
        {
            return Ok(ended);
        }
        Ok(failure(removed()))
    }

    /// Counts the slots, and the tasks that have finished out of turn.
    async fn keep_counting(&self, scope: &Scope, news: &News) -> Result<Infallible, Error> {
        let queue = &self.tasks.queue;
        let mut same_since = Instant::now();
        loop {
            let pause = news.count_slots(queue, scope, &mut same_since).await?;
            let began = Instant::now();
            // The results arrive without these numbers too.
            let census = Census::take(&queue.space, OnOverflow::Fail).await;
            let census = census.unwrap_or_default();
            if let Some(job) = census
                .queues
                .get(&queue.name)
                .and_then(|it| it.jobs.get(&self.name))
            {
                let failed = job.count(TaskState::Failed) + job.count(TaskState::Cancelled);
                news.raise_progress(job.count(TaskState::Done), failed);
            }
            sleep(pause.max(COUNTING_DIVISOR * began.elapsed())).await;
        }
    }
}
