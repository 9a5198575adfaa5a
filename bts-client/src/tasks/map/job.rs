//! Jobs: maps whose tasks stay without their submitter.
//!
//! A job is its tasks, and the [list](crate::tasks::store::job_list) of those that its latest run
//! has used. The id of each task is the name of the job with the hash of its [recipe](super::plan),
//! so no crash and no second submitter can add it twice.
//!
//! A job belongs to the client key that has begun it. The tasks of other keys neither count nor
//! occupy an id. So no client can answer for a job, or block it, by using its name first. Another
//! client can collect and run the tasks of a job, but adds none.

use std::borrow::Borrow;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryStreamExt, stream};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::driver::{Driver, RoomPolicy};
use super::plan::{self, JobPlan, Planned, Reuse, counted};
use super::requests;
use super::results::{Map, News, Port, pause_between_counts};
use super::submitter::{Event, Input, Lifetime, Order, Queued};
use super::survey::Survey;
use crate::calls;
use crate::error::Error;
use crate::failed::Failed;
use crate::tasks::api::settings::Tasks;
use crate::tasks::inspect::counts::{Census, OnOverflow};
use crate::tasks::record::{FailureReason, Fingerprint, TaskState};
use crate::tasks::store::{CONCURRENT, Command, Queue, is_interrupted, job_list};
use crate::tasks::work::{ClaimScope, JobScope};
use crate::tuple::Field;
use crate::value::untyped;

/// A job spends at most about this part of its time on counting, however much junk there is.
const COUNTING_DIVISOR: u32 = 10;
const PROGRAM_CHECK_EVERY: Duration = Duration::from_secs(2);

/// A run of a job that is planned, and has changed nothing yet. Drop it for a dry run. See
/// [`Tasks::plan_job`].
#[derive(Debug)]
#[must_use = "a job runs only when it is started"]
pub struct Job<R> {
    survey: Survey,
    inputs: Vec<Field>,
    planned: Planned,
    /// The inputs that name existing files which the job does not compare.
    uncompared: Vec<String>,
    role: Role,
    result: PhantomData<fn() -> R>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// It pushes, removes and renews tasks.
    Submitter,
    /// It reads the results for its inputs from the job of another client.
    Guest,
    /// It reads all results of the latest run.
    Collector,
}

impl<T: Serialize, R> Tasks<T, R> {
    /// Works like [`map`](Self::map), but the tasks form a *job*, which stays in the queue without
    /// this process. Once this call has returned, you may close the map or the laptop.
    ///
    /// Repeat the call on any host with this client key. It reuses a result if its input, its
    /// [command](Self::command) and the [files](Self::with_files) that it sends or
    /// [declares](crate::tasks::Files::depending_on) are unchanged, and if its outputs are here or
    /// can be fetched. The job sees nothing else, such as other files or the environment. The order
    /// of the inputs does not matter. [`Map::plan`] has the numbers, and the call logs the
    /// [notes](Job::notes) as warnings.
    ///
    /// Each result stays for a week after the latest run that has used it, or [as long as you
    /// say](Self::keep_results), or until a newer one has replaced it, or until you [remove the
    /// job](Self::remove_job). A run leaves the tasks of other inputs alone. If workers lack room,
    /// it releases the files that it has saved, and if that is not enough, the results that it has
    /// collected. Each input is a task of its own. This suits inputs that take seconds or more.
    ///
    /// The name `CLIENT/NAME` uses the job of another client. This pushes nothing, so a missing
    /// input counts as failed.
    ///
    /// ```
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let (_cluster, space) = bts_cluster::playground().await?;
    /// let squares = space.tasks::<u64, u64>("squares");
    /// tokio::spawn(squares.worker().run(|number, _| async move { number * number }));
    /// let mut today = squares.map_job("night", [2]).await?;
    /// assert_eq!(today.next().await.transpose()?, Some(4));
    ///
    /// let tomorrow = squares.map_job("night", [3, 2]).await?;
    /// assert_eq!(tomorrow.plan().map(|plan| (plan.done, plan.new)), Some((1, 1)));
    ///
    /// let mut elsewhere = squares.collect_job("night").await?.start().await?;
    /// assert_eq!(elsewhere.next().await.transpose()?, Some(9));
    /// assert_eq!(squares.remove_job("night").await?, 2);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails like [`plan_job`](Self::plan_job) before it changes anything, and like [`Job::start`]
    /// afterwards.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub fn map_job(
        &self,
        name: &str,
        inputs: impl IntoIterator<Item: Borrow<T>>,
    ) -> impl Future<Output = Result<Map<R>, Error>> {
        let planning = self.plan_job(name, inputs, Reuse::UpToDate);
        async {
            let job = planning.await?;
            for note in job.notes() {
                tracing::warn!("{note}");
            }
            job.start().await
        }
    }

    /// Does the first half of [`map_job`](Self::map_job): finds out which inputs have to run.
    /// Changes nothing.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), with [`Error::File`] if a file for one of the
    /// inputs is missing or too large, or with [`Error::Invalid`] in these cases:
    ///
    /// - An [output](crate::tasks::Files#outputs) overlaps another name.
    /// - The name is not a valid [id](crate::tasks::Push::id), or an input cannot be stored.
    /// - This handle is [ephemeral](Self::ephemeral), or keeps no results.
    /// - The job is checked, and this handle is not.
    /// - The job of the named client has none of the inputs.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub fn plan_job(
        &self,
        name: &str,
        inputs: impl IntoIterator<Item: Borrow<T>>,
        reuse: Reuse,
    ) -> impl Future<Output = Result<Job<R>, Error>> {
        let inputs = self.to_fields(inputs);
        async move {
            let inputs = inputs?;
            let survey = Survey::new(self.cast(), name)?;
            let uncompared = survey.check_names(&inputs).await?;
            let planned = calls::run(Box::pin(survey.plan(&inputs, reuse))).await?;
            Ok(Job {
                role: if survey.is_own() {
                    Role::Submitter
                } else {
                    Role::Guest
                },
                uncompared,
                survey,
                inputs,
                planned,
                result: PhantomData,
            })
        }
    }
}

impl<T, R> Tasks<T, R> {
    /// Finds the latest run of a [job](Self::map_job) by its name alone, or by `CLIENT/NAME`.
    /// [Starting](Job::start) it waits for the results, and pushes nothing. Unless this handle
    /// names [files](Self::with_files), that saves those for which a run of this client key has
    /// asked.
    ///
    /// A run that has only repeated a part of the previous one does not count. If the job has
    /// inputs that its latest run lacks, the map ends with [`Error::Invalid`] after the last
    /// result.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads). Fails with [`Error::Invalid`] if there is no such
    /// job, or if its latest run was interrupted before it had pushed all its inputs.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn collect_job(&self, name: &str) -> Result<Job<R>, Error> {
        self.queue.check_name()?;
        let mut survey = Survey::new(self.cast(), name)?;
        let files = self.queue.files.for_collecting(survey.is_own())?;
        survey.tasks.queue = self.queue.with_files(files);
        let (inputs, planned) = calls::run(Box::pin(survey.latest_run())).await?;
        Ok(Job {
            survey,
            inputs,
            planned,
            uncompared: Vec::new(),
            role: Role::Collector,
            result: PhantomData,
        })
    }
}

impl<R> Job<R> {
    /// Returns how many inputs this run reuses, how many it runs, and why.
    pub fn plan(&self) -> JobPlan {
        self.planned.summary
    }

    /// Returns what a user must know about this run besides its [plan](Self::plan), above all the
    /// changes that it cannot notice. Each note is a sentence for people.
    pub fn notes(&self) -> Vec<String> {
        let plan = self.plan();
        let mut notes = Vec::new();
        if self.role == Role::Collector {
            if self.planned.unconfirmed > 0 {
                let tasks = counted(self.planned.unconfirmed, "task");
                notes.push(format!(
                    "the files of --depends may have changed during {tasks}: only the `map` that began the job can check that"
                ));
            }
            return notes;
        }
        if plan.done + plan.unfinished > 0 {
            notes.push(self.limits_of_reuse());
        }
        if let Some(first) = self.uncompared.first() {
            let files = counted(self.uncompared.len() as u64, "file");
            notes.push(format!(
                "the inputs name {files} whose changes this job cannot notice, such as {first:?}: add --depends {{}}"
            ));
        }
        if plan.replaced > 0 && plan.changed_command + plan.changed_files > 0 {
            notes.push("an older result stays until a newer one succeeds, or needs its room; --keep-done uses it instead".into());
        }
        if plan.unused > 0 && self.role == Role::Submitter {
            let inputs = counted(plan.unused, "further input");
            notes.push(format!(
                "the job has {inputs}, which this run leaves alone; --prune removes them"
            ));
        }
        notes
    }

    /// Lets this run remove the tasks and results of the inputs that it lacks. Their outputs stay.
    /// This has no effect on a job that is only collected, or that belongs to another client.
    pub fn prune(mut self) -> Self {
        if self.role == Role::Submitter {
            self.planned.prune();
        }
        self
    }

    /// Returns the inputs without their types, in the order of the results. If a collected job has
    /// lost a task, its id stands here.
    pub fn inputs(&self) -> impl ExactSizeIterator<Item = Field> {
        self.inputs.iter().map(|input| untyped(input).into_owned())
    }

    /// Pushes the tasks that the job lacks, and returns the results.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes), but waits through outages. After an error, some
    /// tasks may be in the queue: repeat the whole run. The map ends with [`Error::Invalid`] if the
    /// [program](Tasks::program) changes meanwhile.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn start(mut self) -> Result<Map<R>, Error> {
        let Survey { tasks, name, .. } = &self.survey;
        let name = name.clone();
        let unused = &self.planned.unused;
        let has_others = unused.iter().any(|task| !task.state.is_finished());
        let are_others_done = unused.iter().all(|task| task.state == TaskState::Done);
        let other_successes = self.planned.other_successes + unused.len() as u64;
        let scope = ClaimScope::Job(Arc::new(JobScope {
            name: name.clone(),
            submitter: self.survey.submitter,
            recipes: std::mem::take(&mut self.planned.inputs),
            inputs: self.inputs.iter().map(Fingerprint::of).collect(),
            are_lines: tasks.terms.is_line,
            form: tasks.queue.files.form(),
            has_others: has_others.into(),
        }));
        let queue = tasks.queue.clone();
        let watching = until_changed(
            queue.clone(),
            tasks.command.clone().zip(self.planned.command),
        );
        let mut tasks = tasks.clone();
        // The plan has judged the commands of an ordinary job.
        tasks.command.take_if(|_| tasks.check.is_none());
        let mut driver = Driver::new(tasks, Lifetime::Job, Order::OfInputs, Arc::default());
        Box::pin(self.submit(&mut driver)).await?;
        let news = Arc::clone(&driver.news);
        let slots = driver.observe_workers(scope.clone(), self.room());
        let counting = keep_counting(
            queue.without_timeout(),
            name,
            other_successes,
            Arc::clone(&news),
        );
        let drive = async move |port: Port| {
            let running = driver.run(stream::empty().boxed(), slots, port.outputs);
            tokio::select! {
                biased;
                ended = port.stop.or(running) => ended.map(drop),
                error = watching => Err(error),
                // The counts cannot tell the tasks of other inputs from those of this run.
                never = counting, if are_others_done => match never {},
            }
        };
        let mut map = Map::start(&queue, scope, news, drive).map_err(Error::after_write)?;
        map.plan = Some(self.planned.summary);
        map.id_prefix = queue.qualify(self.survey.submitter, "");
        if self.role == Role::Collector && self.plan().unused > 0 {
            let inputs = counted(self.plan().unused, "further input");
            map.last_error = Some(Error::invalid("job")(format!(
                "it has {inputs}, which its latest run has lacked: run it with all inputs, or with --prune"
            )));
        }
        Ok(map)
    }

    fn limits_of_reuse(&self) -> String {
        let tasks = &self.survey.tasks;
        let command = tasks.command.as_ref().filter(|_| tasks.check.is_none());
        let (compared, unseen) = match command.map(|command| command.program()) {
            Some(Some(program)) => (
                format!("input, command, program {program:?}"),
                "other programs",
            ),
            Some(None) => ("input, command".into(), "programs"),
            None => ("input".into(), "the workers' command"),
        };
        format!(
            "a result is reused if its {compared} and the files of --file and --depends are unchanged; this job cannot notice changes of {unseen}, other files or the environment, and --force runs all inputs again"
        )
    }

    /// A reader that names some of the returned files does not save all that a release would
    /// remove.
    fn room(&self) -> RoomPolicy {
        let files = &self.survey.tasks.queue.files;
        let saves_all = !files.returns_any() || files.results_directory().is_some();
        match self.role {
            Role::Submitter => RoomPolicy::Made,
            Role::Collector if saves_all && self.survey.is_own() => RoomPolicy::Made,
            Role::Collector | Role::Guest => RoomPolicy::Awaited,
        }
    }

    async fn submit(&mut self, driver: &mut Driver) -> Result<(), Error> {
        self.feed(driver);
        if self.role != Role::Submitter {
            return calls::run(driver.submit()).await;
        }
        let Survey { tasks, name, .. } = &self.survey;
        let patient = &tasks.queue.without_timeout();
        let mut lists = calls::run(job_list::find_all(patient, name, patient.me())).await?;
        let mut earlier_ids = None;
        if self.planned.summary.unused > 0 {
            earlier_ids = calls::run(job_list::read(patient, name, patient.me())).await?;
        }
        if self.planned.summary.pushed() > 0 {
            calls::run(job_list::remove(patient, std::mem::take(&mut lists))).await?;
        }
        let renewals = std::mem::take(&mut self.planned.renewals);
        calls::run(driver.submit()).await?;
        let used = driver.submitter.tasks();
        // A full quota must not keep the user from the results.
        if let Err(error) = calls::run(self.write_list(&used, earlier_ids)).await {
            tracing::warn!(%error, "until its next run, job {name} cannot be collected by its name alone");
        }
        calls::run(job_list::remove(patient, lists)).await?;
        if let Err(error) = calls::run(renew(&tasks.queue, renewals)).await {
            tracing::warn!(%error, "cannot prolong the time for which the results of job {name} stay");
        }
        Ok(())
    }

    fn feed(&mut self, driver: &mut Driver) {
        for (task, removal) in self.planned.obsolete.drain(..) {
            driver.handle(Event::Obsolete(task, removal));
        }
        let inputs = std::mem::take(&mut self.inputs);
        for (course, value) in self.planned.courses.drain(..).zip(inputs) {
            let input = if course.task.is_some() || course.recipe.is_some() {
                Ok(Input {
                    task: course.task,
                    recipe: course.recipe,
                    replaces: course.replaces,
                    past: course.past,
                    ..value.into()
                })
            } else {
                let why = "the job lacks this input, and only a run of its submitter can push it";
                Err(Failed::new(FailureReason::Removed, why.into()))
            };
            driver.add_input(input);
        }
        driver.handle(Event::InputsEnded);
    }

    async fn write_list(
        &self,
        used: &[Option<Queued>],
        earlier: Option<Vec<String>>,
    ) -> Result<(), Error> {
        let Survey { tasks, name, .. } = &self.survey;
        let ids = used
            .iter()
            .map(|task| task.as_ref().map_or("", |task| &task.id));
        let earlier = earlier.iter().flatten().map(String::as_str);
        let ids = plan::list_after(ids.collect(), earlier.collect());
        let last = used.iter().flatten().next_back();
        let last = last.and_then(|task| task.target.entry());
        let keep = Duration::from_millis(tasks.terms.limits.stay_ms());
        loop {
            match job_list::write(&tasks.queue, name, &ids, last, keep).await {
                Err(error) if is_interrupted(&error) => {}
                written => return written,
            }
        }
    }
}

/// Waits until a program no longer has the hash with which a run has begun. Workers would then
/// decline its tasks forever.
async fn until_changed(queue: Queue, command: Option<(Arc<Command>, u64)>) -> Error {
    let Some((command, hash)) = command.filter(|(command, _)| command.program().is_some()) else {
        return std::future::pending().await;
    };
    loop {
        sleep(PROGRAM_CHECK_EVERY).await;
        let current = command.current(&queue).await;
        match current.map(|revision| revision.hash) {
            Ok(current) if current == hash => {}
            Ok(_) => {
                return Error::invalid("job")(
                    "its program has changed during this run: repeat it".into(),
                );
            }
            Err(error) => return error,
        }
    }
}

async fn renew(queue: &Queue, results: Vec<Queued>) -> Result<(), Error> {
    let renew = |task| async move {
        let renewed = requests::renew(queue, &task).await;
        renewed.inspect(|()| calls::note_progress())
    };
    let results = stream::iter(results).map(Ok);
    results.try_for_each_concurrent(CONCURRENT, renew).await
}

/// Counts the tasks that have finished out of turn. The job also has up to this many successes that
/// are no results of this run.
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
