//! Jobs: durable, resumable maps, whose tasks outlive the submitting process.
//!
//! A job consists of its tasks, and the [list](crate::tasks::store::job_list) of their ids. Each id
//! is the job's name plus the hash of the task's input, so that neither a crash nor a second
//! submitter can add a task twice.
//!
//! A job belongs to the client key that created it. The tasks of other keys neither count nor
//! occupy an id, so no client can forge a job's results, or block the job, by using its name first.
//! Another client can collect and run the tasks of a job, but cannot add tasks.

use std::borrow::Borrow;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::driver::{Driver, Observations};
use super::plan::{JobPlan, Planned, Resume};
use super::results::{Map, Port};
use super::scan::Job;
use super::submitter::{Event, Input, Lifetime, Order};
use crate::error::Error;
use crate::error::failed::Failed;
use crate::runtime::calls;
use crate::tasks::api::settings::Tasks;
use crate::tasks::record::tuple::{Position, group_field};
use crate::tasks::record::{FailureReason, Fingerprint, Group, ID_BYTES_MAX, Retention};
use crate::tasks::store::{Queue, charges, is_interrupted, job_list, polling};
use crate::tasks::work::{ClaimScope, JobScope};
use crate::tuple::Field;
use crate::value::untyped;

/// The minimum interval between two listings of charges.
const LIST_CHARGES_EVERY: Duration = Duration::from_secs(2);

impl<T: Serialize, R> Tasks<T, R> {
    /// Works like [`map`](Self::map), but the tasks form a *job*, which stays in the queue after
    /// this process ends. Once this call has returned, you may close the map or the laptop. Each
    /// input is a separate task, which suits inputs that take seconds or more.
    ///
    /// [Resuming](Resume) a job keeps its successes, and runs the other inputs. The order of the
    /// inputs does not matter, and the tasks of omitted inputs stay. [`Map::plan`] has the numbers.
    /// A resume compares only the [command](Self::command), the [program](Self::program) and the
    /// [uploaded files](Self::with_files), but not files that workers read by themselves. A
    /// [checked](Self::checked) job compares only the files.
    ///
    /// Once this client key has saved the returned files of a task, the cluster deletes its copies.
    /// A resume runs an input again if these files are no longer on this host. Each result stays
    /// until a week after this client key has read it, or for the [retention time](Self::keep_results) that you set, or until you
    /// [remove the job](Self::remove_job).
    ///
    /// The name `CLIENT/NAME` reads the job of another client. The call then pushes nothing, so a
    /// missing input counts as failed.
    ///
    /// ```
    /// use bts_client::tasks::Resume;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let squares = space.tasks::<u64, u64>("squares");
    /// tokio::spawn(squares.worker().run(|number, _| async move { number * number }));
    /// let mut today = squares.map_job("night", [2], Resume::No).await?;
    /// assert_eq!(today.next().await.transpose()?, Some(4));
    ///
    /// let tomorrow = squares.map_job("night", [3, 2], Resume::Yes).await?;
    /// assert_eq!(tomorrow.plan().map(|plan| (plan.done, plan.new)), Some((1, 1)));
    ///
    /// let (_inputs, mut elsewhere) = squares.collect_job("night").await?;
    /// assert_eq!(elsewhere.next().await.transpose()?, Some(9));
    /// assert_eq!(squares.remove_job("night").await?, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// These errors occur before anything is changed:
    ///
    /// - [`Error::JobConflict`] if `resume` does not allow this run.
    /// - [`Error::File`] if a file for one of the inputs is missing or too large.
    /// - [`Error::Invalid`] if an [output](crate::tasks::Files#outputs) overlaps another name, the
    ///   job's name is not a valid [id](crate::tasks::Push::id), or an input cannot be stored. Also
    ///   if this handle is [ephemeral](Self::ephemeral), keeps no results, or is not checked
    ///   although the job is, or if the job of the named client has none of the inputs.
    ///
    /// Afterwards the call fails like a [write](crate::Error#writes), but waits through outages.
    /// Some tasks may then be in the queue: resume the job.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub fn map_job(
        &self,
        name: &str,
        inputs: impl IntoIterator<Item: Borrow<T>>,
        resume: Resume,
    ) -> impl Future<Output = Result<Map<R>, Error>> {
        let inputs = self.to_fields(inputs);
        async move {
            let inputs = inputs?;
            let job = Job::new(self.cast(), name)?;
            let mut planned = calls::run(Box::pin(job.plan(&inputs, resume))).await?;
            if planned.summary.done > 0 {
                tracing::info!("job {name} resumes: {}", planned.summary);
            }
            let (mut driver, scope) = job.prepare(inputs, &mut planned);
            if job.is_own() {
                Box::pin(job.submit(&mut driver, &planned)).await?;
            }
            job.collect(driver, scope, planned.summary)
        }
    }
}

impl<T, R> Tasks<T, R> {
    /// Collects the results of a [job](Self::map_job), given only its name or `CLIENT/NAME`, and
    /// pushes nothing. Unless this handle names [files](Self::with_files), the map saves the files
    /// that a run of this client key requested.
    ///
    /// Returns the untyped inputs, and their results. The inputs of the latest run come first. If a
    /// task of the job is missing, the task's id replaces the input.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads). Fails with [`Error::Invalid`] if there is no such
    /// job, or if its latest run was interrupted before it had pushed all its inputs.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn collect_job(&self, name: &str) -> Result<(Vec<Field>, Map<R>), Error> {
        self.queue.check_name()?;
        let mut job = Job::new(self.cast(), name)?;
        let files = self.queue.files.for_collecting(job.is_own())?;
        job.tasks.queue = self.queue.with_files(files);
        let (inputs, mut planned) = calls::run(Box::pin(job.plan_to_collect())).await?;
        let shown = inputs
            .iter()
            .map(|input| untyped(input).into_owned())
            .collect();
        let (driver, scope) = job.prepare(inputs, &mut planned);
        Ok((shown, job.collect(driver, scope, planned.summary)?))
    }
}

impl Job {
    /// Returns a driver that has all inputs, and the scope of their tasks.
    fn prepare(&self, inputs: Vec<Field>, planned: &mut Planned) -> (Driver, ClaimScope) {
        let tasks = self.tasks.clone();
        let scope = ClaimScope::Job(Arc::new(JobScope {
            name: self.name.clone(),
            submitter: self.submitter,
            recipes: std::mem::take(&mut planned.keys),
            inputs: inputs.iter().map(Fingerprint::of).collect(),
            are_lines: tasks.terms.is_line,
            form: tasks.queue.files.form(),
            has_others: planned.has_others.into(),
        }));
        let mut driver = Driver::new(tasks, Lifetime::Job, Order::OfInputs, Arc::default());
        driver.news.raise_progress(planned.summary.done, 0);
        Self::feed(&mut driver, inputs, planned);
        (driver, scope)
    }

    fn collect<R>(
        self,
        mut driver: Driver,
        scope: ClaimScope,
        plan: JobPlan,
    ) -> Result<Map<R>, Error> {
        let queue = &self.tasks.queue;
        let news = Arc::clone(&driver.news);
        let mut observations = driver.observe_workers(scope.clone());
        if driver.submitter.releases_files() {
            let charged = charged_tasks(queue.without_timeout(), self.name.clone());
            observations = stream::select(observations, charged).boxed();
        }
        let drive = async move |port: Port| {
            let running = driver.run(stream::empty().boxed(), observations, port.outputs);
            port.stop.or(running).await.map(drop)
        };
        let mut map = Map::start(queue, scope, news, drive).map_err(Error::after_write)?;
        map.plan = Some(plan);
        map.id_prefix = queue.qualify(self.submitter, "");
        Ok(map)
    }

    /// Pushes the missing tasks, and replaces the list of the job.
    async fn submit(&self, driver: &mut Driver, planned: &Planned) -> Result<(), Error> {
        let Self { tasks, name, .. } = self;
        let patient = &tasks.queue.without_timeout();
        let mut lists = calls::run(job_list::find_all(patient, name, patient.me())).await?;
        if planned.summary.new + planned.summary.repeated > 0 {
            calls::run(job_list::remove(patient, std::mem::take(&mut lists))).await?;
        }
        calls::run(driver.submit()).await?;
        // A full quota must not keep the user from the results.
        if let Err(error) = calls::run(self.write_list(driver, &planned.others)).await {
            tracing::warn!(%error, "job {name} cannot be collected by its name alone until its next run");
        }
        calls::run(job_list::remove(patient, lists)).await
    }

    fn feed(driver: &mut Driver, values: Vec<Field>, planned: &mut Planned) {
        for task in planned.obsolete.drain(..) {
            driver.handle(Event::Obsolete(task));
        }
        for (planned, value) in planned.inputs.drain(..).zip(values) {
            let input = if planned.task.is_some() || planned.recipe.is_some() {
                Ok(Input {
                    task: planned.task,
                    recipe: planned.recipe,
                    retention: planned.retention,
                    ..value.into()
                })
            } else {
                let why = "the job does not have this input, and only its submitter can push it";
                Err(Failed::new(FailureReason::Removed, why.into()))
            };
            driver.add_input(input);
        }
        driver.handle(Event::InputsEnded);
    }

    async fn write_list(&self, driver: &mut Driver, others: &[String]) -> Result<(), Error> {
        let used = driver.submitter.tasks();
        let Self { tasks, name, .. } = self;
        let ids = used
            .iter()
            .map(|task| task.as_ref().map_or("", |task| &task.id));
        let ids: Vec<_> = ids.chain(others.iter().map(String::as_str)).collect();
        let last = used.iter().flatten().next_back();
        let last = last.and_then(|task| task.target.entry());
        let week_ms = Retention::after_reading_ms(tasks.terms.group.as_ref());
        let keep = Duration::from_millis(tasks.terms.limits.keep_ms.unwrap_or(week_ms));
        loop {
            match job_list::write(&tasks.queue, name, &ids, last, keep).await {
                Err(error) if is_interrupted(&error) => {}
                written => return written,
            }
        }
    }
}

/// Polls for the tasks whose returned files the cluster still stores, and yields their ids.
fn charged_tasks(queue: Queue, name: String) -> Observations {
    let group = (Position::Group, group_field(Some(&Group::Job(name))));
    let poll = move |pause| {
        let queue = queue.clone();
        let group = group.clone();
        async move {
            sleep(pause).await;
            let began = Instant::now();
            let ids = charges::list(&queue, group).try_filter_map(|mut charge| {
                ready(Ok(
                    match charge.tuple.0.swap_remove(Position::Id as usize) {
                        Field::Text(id) if id.len() <= ID_BYTES_MAX => Some(id),
                        _ => None,
                    },
                ))
            });
            let ids = ids.try_collect().await?;
            let pause = polling::pause_after(began.elapsed(), LIST_CHARGES_EVERY);
            Ok(Some((Event::Charged(ids), pause)))
        }
    };
    stream::try_unfold(LIST_CHARGES_EVERY, poll).boxed()
}
