//! Jobs: maps whose tasks stay without their submitter.
//!
//! A job is nothing but its tasks. The id of each is the name of the job with the hash of its [recipe](super::plan), so no crash and no
//! second submitter can add it twice.
//!
//! A job belongs to the client key that has begun it. The tasks of other keys neither count nor occupy an id. So no client can
//! answer for a job, or block it, by using its name first. Another client can collect and run the tasks of a job, but adds none.

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::template::Origin;
use data_encoding::BASE64_NOPAD;
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use sha2::{Digest, Sha256};
use tokio::time::{Instant, sleep};

use super::driver::Driver;
use super::plan::{self, Course, Likeness, LocalFiles, Older, Planned, Run};
use super::requests::ID_HASH_BYTES;
use super::results::{Map, News, Port, pause_between_counts};
use super::submitter::{Event, Input, Lifetime, Order, Queued};
use crate::access::millis;
use crate::calls;
use crate::error::Error;
use crate::failed::Failed;
use crate::tasks::checked::entry::{self, Entry};
use crate::tasks::counts::{Census, OnOverflow};
use crate::tasks::found::Target;
use crate::tasks::record::parcel::{Manifest, Parcel};
use crate::tasks::record::tuple::{Position, group_field};
use crate::tasks::record::{FailureReason, Fingerprint, Form, Group, Recipe, TaskState, check_id};
use crate::tasks::settings::Tasks;
use crate::tasks::store::{Queue, Stored};
use crate::tasks::work::Scope;
use crate::tuple::Field;

/// How long the results of a job stay, unless the submitter says otherwise.
const KEEP: Duration = Duration::from_secs(7 * 24 * 3600);
/// Number of tasks whose files are compared at the same time.
const COMPARED_AT_ONCE: usize = 8;
/// A job spends at most about this part of its time on counting, however much junk there is.
const COUNTING_DIVISOR: u32 = 10;
const INPUT_HASH_BYTES: usize = 16;

/// One run of a job, before its first push.
struct Job {
    /// Has the terms of the job.
    tasks: Tasks<Field, Field>,
    name: String,
    /// The client that has begun the job.
    submitter: PublicKey,
    run: Run,
}

/// A task of an earlier run, whose files have not been compared yet.
struct Listed {
    older: Older,
    entry: VersionId,
    /// Its input and its output, if it has files.
    parcels: Option<(Field, Field)>,
}

impl<T: Serialize, R> Tasks<T, R> {
    /// Works like [`map`](Self::map), but the tasks form a *job*, which stays in the queue without this process. Once this
    /// call has returned, you may close the map or the laptop.
    ///
    /// Repeat the call on any host with this client key to get the results. It runs only what is out of date, as make does: inputs that
    /// are new or have failed, and those whose [files](Self::with_files) or [command](Self::command) have changed. The order of the
    /// inputs does not matter. [`Map::plan`] has the numbers. A file that is missing on this host, or a handle without a command,
    /// never counts as a change.
    ///
    /// Each result stays for a week, or [as long as you say](Self::keep_results), or until a newer one has replaced it, or until you
    /// [remove the job](Self::remove_job). Unfinished tasks that no input needs any more are removed. Each input is a task of its own.
    /// This suits inputs that take seconds or more.
    ///
    /// The name `CLIENT/NAME` collects the job of another client. This pushes nothing, so a missing input counts as failed.
    ///
    /// Fails with [`Error::Invalid`] if the named client's job has none of the inputs, if the job is checked and this handle is not, if
    /// the name would be no good [id](crate::tasks::Push::id), if an input cannot be stored, or if this handle is [owned](Self::owned)
    /// or keeps no results.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let squares = space.tasks::<u64, u64>("squares");
    /// tokio::spawn(squares.worker().run(|number, _| async move { number * number }));
    /// let mut today = squares.map_job("night", [2]).await?;
    /// assert_eq!(today.next().await.transpose()?, Some(4));
    ///
    /// let mut tomorrow = squares.map_job("night", [3, 2]).await?;
    /// assert_eq!(tomorrow.plan().map(|plan| (plan.done, plan.new)), Some((1, 1)));
    /// assert_eq!(tomorrow.next().await.transpose()?, Some(9));
    /// assert_eq!(squares.remove_job("night").await?, 2);
    /// # Ok(()) }
    /// ```
    pub async fn map_job(
        &self,
        name: &str,
        inputs: impl IntoIterator<Item: Borrow<T>>,
    ) -> Result<Map<R>, Error> {
        let values = self.to_fields(inputs)?;
        let fingerprints = Vec::from_iter(values.iter().map(Fingerprint::of));
        let job = Job::new(self.cast(), name)?;
        let keys = job.keys_of(&fingerprints);
        let mut driver = Driver::new(
            job.tasks.clone(),
            Lifetime::Job,
            Order::OfInputs,
            Arc::default(),
        );
        let submitting = async {
            let mut planned = job.plan(&keys, &values).await?;
            job.feed(&mut driver, &mut planned, keys, values);
            driver.submit().await?;
            Ok(planned)
        };
        let planned = calls::run(Box::pin(submitting)).await?;
        let scope = Scope::Job {
            name: job.name.clone(),
            submitter: job.submitter,
            inputs: Arc::new(fingerprints.into_iter().collect()),
            are_lines: self.terms.is_line,
            form: self.queue.files.form(),
        };
        let news = Arc::clone(&driver.news);
        let slots = driver.slot_counts(scope.clone());
        let queue = driver.tasks.queue.clone();
        let counting = keep_counting(queue, job.name, planned.other_successes, Arc::clone(&news));
        let drive = async move |mut port: Port| {
            let running = driver.run(stream::empty().boxed(), slots, port.outputs);
            tokio::select! {
                biased;
                ended = port.stop.or(running) => ended.map(drop),
                never = counting => match never {},
            }
        };
        let mut map = Map::start(&self.queue, scope, news, drive);
        map.plan = Some(planned.summary);
        Ok(map)
    }
}

impl Job {
    fn new(mut tasks: Tasks<Field, Field>, name: &str) -> Result<Self, Error> {
        let invalid = Error::invalid("job");
        let (submitter, name) = tasks.queue.job_named(name)?;
        let some_id = format!("{name}:{}", "00".repeat(ID_HASH_BYTES));
        check_id(name).and(check_id(&some_id)).map_err(&invalid)?;
        if tasks.owner.is_some() || tasks.terms.limits.keep_ms == Some(0) {
            return Err(invalid("its tasks and their results must stay".into()));
        }
        tasks.terms.group = Some(Group::Job(name.into()));
        tasks.terms.limits.keep_ms.get_or_insert(millis(KEEP));
        let run = Run {
            // The owners of a checked task run commands of their own.
            command: tasks.command.filter(|_| tasks.check.is_none()),
            is_own: submitter == tasks.queue.me(),
        };
        Ok(Self {
            tasks,
            name: name.into(),
            submitter,
            run,
        })
    }

    /// Returns [`Recipe::input`] for each input. Equal inputs may be wanted twice, as in random trials, so they are numbered.
    fn keys_of(&self, inputs: &[Fingerprint]) -> Vec<String> {
        let check = self.tasks.check.as_ref().map(|check| check.quorum());
        let mut occurrences = BTreeMap::<_, u64>::new();
        let key_of = |input| {
            let occurrence = occurrences.entry(input).or_default();
            *occurrence += 1;
            let all = (input, *occurrence, self.tasks.terms.is_line, &check);
            BASE64_NOPAD.encode(&Sha256::digest(codec::encode(&all))[..INPUT_HASH_BYTES])
        };
        inputs.iter().map(key_of).collect()
    }

    /// Compares the tasks that the job has with today's inputs. Only the listing has a timeout.
    async fn plan(&self, keys: &[String], values: &[Field]) -> Result<Planned, Error> {
        let invalid = Error::invalid("job");
        let name = &self.name;
        self.tasks.queue.check_destinations(values).await?;
        let listed = self.list().await?;
        if self.tasks.check.is_none() && listed.iter().any(|task| task.older.is_checked) {
            let reason = format!("{name:?} is a checked job: name its owners");
            return Err(invalid(reason));
        }
        if listed.is_empty() && self.run.is_own {
            self.tasks.queue.check_files(values).await?;
            self.warn_of_namesake().await?;
        }
        let queue = &self.tasks.queue.without_timeout();
        let values = BTreeMap::from_iter(keys.iter().zip(values));
        let compared = stream::iter(listed).map(|task| {
            let value = values.get(&task.older.input).copied();
            self.compare(queue, task, value)
        });
        let older = compared.buffered(COMPARED_AT_ONCE).try_collect().await?;
        let planned = plan::plan(self.run, keys, older);
        let is_missing = |course: &Course| *course == Course::Missing;
        if !self.run.is_own && planned.courses.iter().all(is_missing) {
            let submitter = queue.name_of(self.submitter);
            return Err(invalid(format!(
                "{submitter} has no job {name:?} with these inputs, files and command that another client can collect"
            )));
        }
        Ok(planned)
    }

    /// Returns each task of the job once.
    async fn list(&self) -> Result<Vec<Listed>, Error> {
        let queue = &self.tasks.queue;
        let group = Group::Job(self.name.clone());
        let template = queue.tasks([(Position::Group, group_field(Some(&group)))]);
        let ordinary = queue.list(template.with_origin(Origin::Creator(self.submitter)));
        let mut listed = ordinary.map_ok(Listed::ordinary).boxed();
        if self.run.is_own {
            let checked = entry::list(queue, entry::own_in_group(queue, &group));
            listed = listed.chain(checked.map_ok(Listed::checked)).boxed();
        }
        let mut by_entry = BTreeMap::new();
        while let Some(task) = listed.try_next().await? {
            by_entry.extend(task.map(|task| (task.entry.at(0), task)));
        }
        Ok(by_entry.into_values().collect())
    }

    async fn warn_of_namesake(&self) -> Result<(), Error> {
        let Self { tasks, name, .. } = self;
        let group = group_field(Some(&Group::Job(name.clone())));
        let template = tasks.queue.tasks([(Position::Group, group)]);
        let is_foreign = |task: &Stored| task.submitter() != self.submitter;
        if let Some(task) = tasks.queue.find_among(template, is_foreign).await? {
            let stranger = tasks.queue.name_of(task.submitter());
            tracing::warn!(
                "beginning a job of this client: to collect that of {stranger} instead, name it as {stranger}/{name}"
            );
        }
        Ok(())
    }

    /// Compares the files of a task with those that its input has on this host, if the input is still wanted.
    async fn compare(
        &self,
        queue: &Queue,
        task: Listed,
        value: Option<&Field>,
    ) -> Result<Older, Error> {
        let mut older = task.older;
        let Some(value) = value else {
            return Ok(older);
        };
        let (sent, returns) = match queue.local_files(value, older.is_checked).await {
            // The push will say what is wrong with a name.
            Err(Error::Invalid { .. }) => return Ok(older),
            files => files?,
        };
        let local = LocalFiles { sent, returns };
        let Some((input, output)) = task.parcels else {
            older.files = local.compare(self.run, None, None);
            return Ok(older);
        };
        let brought = queue.input_of(&task.entry, (Form::Files, &input)).await?;
        let Some(brought) = manifest_of(brought) else {
            return Ok(older);
        };
        let mut returned = None;
        if local.sent.keys().any(|name| local.returns.contains(name)) {
            let output = queue.download(&output).await?;
            returned = manifest_of(output.and_then(|output| Parcel::open(Form::Files, output)));
        }
        older.files = local.compare(self.run, Some(&brought), returned.as_ref());
        Ok(older)
    }

    fn feed(
        &self,
        driver: &mut Driver,
        planned: &mut Planned,
        keys: Vec<String>,
        values: Vec<Field>,
    ) {
        for (task, removal) in planned.obsolete.drain(..) {
            driver.handle(Event::Obsolete(task, removal));
        }
        for (course, (key, value)) in planned.courses.drain(..).zip(keys.into_iter().zip(values)) {
            let Course::Run(task, replaces) = course else {
                let error = "the job lacks this input, and only its submitter can push it".into();
                driver.handle(Event::Input(Err(Failed::new(
                    FailureReason::Removed,
                    error,
                ))));
                continue;
            };
            let recipe = Some(Recipe {
                input: key,
                command: self.run.command,
            });
            let input = Input {
                recipe,
                task,
                replaces,
                ..value.into()
            };
            driver.handle(Event::Input(Ok(input)));
        }
        driver.handle(Event::InputsEnded);
    }
}

impl Listed {
    fn ordinary(stored: Stored) -> Option<Self> {
        let task = stored.task;
        let state = task.state();
        let recipe = task.terms.recipe?;
        let ran_with = task.history.command.filter(|_| state == TaskState::Done);
        let older = Older {
            queued: Queued {
                id: task.id,
                target: Target::Ordinary(stored.version.at(0)),
            },
            input: recipe.input,
            command: recipe.command.or(ran_with),
            files: Likeness::Changed,
            state,
            is_checked: false,
            place: task.history.place,
        };
        Some(Self {
            older,
            entry: stored.version,
            parcels: (task.terms.form == Form::Files).then_some((task.input, task.output)),
        })
    }

    fn checked(entry: Entry) -> Option<Self> {
        let task = entry.task;
        let state = task.state();
        let older = Older {
            queued: Queued {
                id: task.id,
                target: Target::Checked(entry.version.at(0)),
            },
            input: task.terms.recipe?.input,
            command: None,
            files: Likeness::Changed,
            state,
            is_checked: true,
            place: task.roster.round.place,
        };
        Some(Self {
            older,
            entry: entry.version,
            parcels: (task.terms.form == Form::Files).then_some((task.input, false.into())),
        })
    }
}

fn manifest_of(parcel: Result<Parcel, String>) -> Option<Manifest> {
    parcel.ok()?.manifest
}

/// Counts the tasks that have finished out of turn. The job also has up to this many successes that are no results of this run.
async fn keep_counting(
    queue: Queue,
    name: String,
    other_successes: u64,
    news: Arc<News>,
) -> std::convert::Infallible {
    let started = Instant::now();
    loop {
        let began = Instant::now();
        // The results arrive without these numbers too.
        let census = Census::take(&queue.space, OnOverflow::Fail).await;
        let census = census.unwrap_or_default();
        let info = census.queues.get(&queue.name);
        if let Some(job) = info.and_then(|info| info.jobs.get(&name)) {
            let done = job.count(TaskState::Done).saturating_sub(other_successes);
            let failed = job.count(TaskState::Failed) + job.count(TaskState::Cancelled);
            news.raise_progress(done, failed);
        }
        let pause = pause_between_counts(started.elapsed());
        sleep(pause.max(COUNTING_DIVISOR * began.elapsed())).await;
    }
}
