//! Reads what a job has already, and compares its files with today's. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::template::Origin;
use data_encoding::BASE64_NOPAD;
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};

use super::plan::{self, Course, JobRun, Older, Planned, Reuse};
use super::requests::ID_HASH_BYTES;
use super::submitter::Queued;
use crate::access::{millis, now_ms};
use crate::error::{Error, if_usable};
use crate::tasks::api::settings::Tasks;
use crate::tasks::checked::entry::{self, Entry};
use crate::tasks::inspect::found::Target;
use crate::tasks::record::names::FileName;
use crate::tasks::record::parcel::{Manifest, Packed};
use crate::tasks::record::tuple::{Position, group_field};
use crate::tasks::record::{Declared, Fingerprint, Form, Group, Limits, TaskState, check_id};
use crate::tasks::save::directories::Names;
use crate::tasks::store::files::{Files, text_of};
use crate::tasks::store::{CONCURRENT, Queue, Stored, job_list};
use crate::tuple::Field;

/// How long the results of a job stay, unless the submitter says otherwise.
const KEEP: Duration = Duration::from_secs(7 * 24 * 3600);
/// A run renews a result only after this part of its time, so that a quick repetition writes
/// nothing.
const RENEWAL_DIVISOR: u64 = 100;
/// Number of tasks whose inputs are read at the same time.
const READ_AT_ONCE: usize = 8;
const INPUT_HASH_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct Survey {
    /// Has the terms of the job.
    pub(super) tasks: Tasks<Field, Field>,
    pub(super) name: String,
    /// The client that has begun the job.
    pub(super) submitter: PublicKey,
    /// Any reading of a declared file since then counts for the plan.
    began: Instant,
}

/// A task of an earlier run, whose files have not been compared yet.
struct EarlierTask {
    older: Older,
    entry: VersionId,
    form: Form,
    input: Field,
    declared: Option<Declared>,
    is_invalidated: bool,
}

impl Survey {
    pub(super) fn new(mut tasks: Tasks<Field, Field>, name: &str) -> Result<Self, Error> {
        let invalid = Error::invalid("job");
        let (submitter, name) = tasks.queue.resolve("job", name)?;
        let some_id = format!("{name}:{}", "00".repeat(ID_HASH_BYTES));
        check_id(name).and(check_id(&some_id)).map_err(&invalid)?;
        if tasks.heartbeat.is_some() || tasks.terms.limits.keep_ms == Some(0) {
            return Err(invalid("its tasks and their results must stay".into()));
        }
        tasks.terms.group = Some(Group::Job(name.into()));
        tasks.terms.limits.keep_ms.get_or_insert(millis(KEEP));
        tasks.queue = tasks
            .queue
            .with_files(tasks.files_with_program().for_new_run());
        Ok(Self {
            tasks,
            name: name.into(),
            submitter,
            began: Instant::now(),
        })
    }

    pub(super) fn is_own(&self) -> bool {
        self.submitter == self.tasks.queue.me()
    }

    /// Fails if the names of two inputs overlap. Returns the inputs that name existing files which
    /// the job does not compare.
    pub(super) async fn check_names(&self, values: &[Field]) -> Result<Vec<String>, Error> {
        let values = values.to_vec();
        let check = move |files: &Files| {
            let mut overlaps = files.overlaps()?;
            if files.has_outputs() || files.has_inputs() {
                let mut names = files.results_directory().map(|_| Names::default());
                for value in &values {
                    let directory = names.as_mut().map(|names| names.next(value));
                    overlaps.add_with_directory(value, directory.as_deref())?;
                }
            }
            let texts = values.iter().flat_map(text_of);
            Ok(texts
                .filter(|text| !text.is_empty() && overlaps.is_unrelated(text.as_ref()))
                .collect())
        };
        self.tasks.queue.on_disk(check).await
    }

    /// Compares the tasks that the job has with today's inputs. Only the listing has a timeout.
    pub(super) async fn plan(&self, values: &[Field], reuse: Reuse) -> Result<Planned, Error> {
        let invalid = Error::invalid("job");
        let name = &self.name;
        let queue = &self.tasks.queue.without_timeout();
        let mut run = JobRun {
            command: None,
            is_own: self.is_own(),
            reuse,
            needs: self.tasks.terms.needs(),
        };
        // The attesters of a checked task run commands of their own.
        if let (Some(command), None) = (&self.tasks.command, &self.tasks.check) {
            run.command = Some(command.current(queue).await?.hash);
        }
        let mut listed = self.list().await?;
        // The push of an own run finds what the listing has missed.
        if !run.is_own {
            let ids = job_list::read(queue, name, self.submitter).await?;
            self.add_unlisted(&mut listed, &ids.unwrap_or_default())
                .await?;
        }
        if self.tasks.check.is_none() && listed.iter().any(|task| task.older.is_checked) {
            let reason = format!("{name:?} is a checked job: name its attesters");
            return Err(invalid(reason));
        }
        if listed.is_empty() && run.is_own {
            self.warn_of_namesake().await?;
        }
        let keys = self.keys_of(values);
        let by_key: BTreeMap<_, _> = keys.iter().zip(values).collect();
        let compared = stream::iter(listed).map(async |mut task| {
            if let Some(value) = by_key.get(&task.older.input) {
                task.older.has_same_files = self.has_same_files(&task, value).await?;
            }
            Ok::<_, Error>(task.older)
        });
        let older = compared.buffered(READ_AT_ONCE).try_collect().await?;
        let mut planned = plan::plan(run, &keys, older);
        let is_missing = |course: &Course| course.task.is_none();
        if !run.is_own && planned.courses.iter().all(is_missing) {
            let submitter = queue.name_of(self.submitter);
            return Err(invalid(format!(
                "{submitter} has no job {name:?} with these inputs, files and command, and no other client can add tasks to it"
            )));
        }
        match self.complete_recipes(&mut planned.courses, values).await {
            Err(Error::File {
                action,
                path,
                reason,
            }) if planned.summary.replaced > 0 && reuse == Reuse::UpToDate => {
                let reason = format!(
                    "{reason}\nthe job cannot compare this file; --keep-done uses its results nevertheless"
                );
                Err(Error::File {
                    action,
                    path,
                    reason,
                })
            }
            completed => completed.map(|()| planned),
        }
    }

    /// Adds the declared files to the recipes. Fails if a file is missing or too large for an input
    /// that has to be pushed.
    async fn complete_recipes(
        &self,
        courses: &mut [Course],
        values: &[Field],
    ) -> Result<(), Error> {
        let mut pushed = Vec::new();
        for (course, value) in courses.iter_mut().zip(values) {
            let Some(recipe) = &mut course.recipe else {
                continue;
            };
            match self.hash_of_declared(value).await {
                Ok(declared) => recipe.declared = declared,
                Err(Error::File { .. }) if course.task.is_some() => course.recipe = None,
                Err(error) => return Err(error),
            }
            pushed.extend(course.task.is_none().then(|| value.clone()));
        }
        if pushed.is_empty() {
            return Ok(());
        }
        self.tasks.queue.without_timeout().check_files(pushed).await
    }

    async fn hash_of_declared(&self, input: &Field) -> Result<Option<Declared>, Error> {
        let queue = &self.tasks.queue;
        if !queue.files.has_inputs() {
            return Ok(None);
        }
        let (input, since) = (input.clone(), self.began);
        queue
            .on_disk(move |files| files.hash_of_declared(&input, since))
            .await
    }

    /// Compares the files of a task with those that its input has on this host. A file that cannot
    /// be read counts as changed.
    async fn has_same_files(&self, task: &EarlierTask, value: &Field) -> Result<bool, Error> {
        let queue = &self.tasks.queue.without_timeout();
        let comparing = async {
            let declared = self.hash_of_declared(value).await?;
            if task.form != queue.files.form() || !task.has_declared(declared.as_ref()) {
                return Ok(false);
            }
            if task.form != Form::Files {
                return Ok(true);
            }
            let Some(brought) = task.read(queue).await?.1 else {
                return Ok(false);
            };
            let local = queue.sendable(value, task.older.is_checked).await?;
            let local = local
                .iter()
                .map(|(name, file)| version_of((name, &file.packed)));
            Ok(brought.returns == queue.files.returns(value)?
                && local.eq(brought.files.iter().map(version_of)))
        };
        match Box::pin(comparing).await {
            Err(Error::File { .. }) => Ok(false),
            compared => compared,
        }
    }

    /// Returns the inputs of the latest run, and the plan that only collects its tasks.
    pub(super) async fn latest_run(&self) -> Result<(Vec<Field>, Planned), Error> {
        let Self { tasks, name, .. } = self;
        let ids = job_list::read(&tasks.queue, name, self.submitter).await?;
        let mut listed = self.list().await?;
        self.add_unlisted(&mut listed, ids.as_deref().unwrap_or_default())
            .await?;
        listed.retain(|task| task.older.is_checked || !tasks.is_only_checked);
        let Some(ids) = ids.filter(|ids| ids.is_empty() || !listed.is_empty()) else {
            let submitter = tasks.queue.name_of(self.submitter);
            return Err(Error::invalid("job")(if listed.is_empty() {
                format!(
                    "{submitter} has no job {name:?} here that this client can collect; CLIENT/NAME names the job of another client"
                )
            } else {
                format!(
                    "the latest run of {name:?} has not submitted all its inputs, or its results have expired: wait for it, or repeat it as {submitter}"
                )
            }));
        };
        let older: Vec<_> = listed.iter().map(|task| task.older.clone()).collect();
        let by_id: BTreeMap<_, _> = listed
            .iter()
            .map(|task| (&task.older.queued.id, task))
            .collect();
        let queue = &tasks.queue.without_timeout();
        let read = async |index: usize| match by_id.get(&ids[index]) {
            Some(task) => task.read(queue).await,
            None => Ok((ids[index].as_str().into(), None)),
        };
        let stored = stream::iter(0..ids.len()).map(read).buffered(READ_AT_ONCE);
        let stored: Vec<_> = stored.try_collect().await?;
        let is_own = self.is_own();
        let check = move |files: &Files| {
            if files.results_directory().is_none() && (is_own || files.returns_any()) {
                let mut overlaps = files.overlaps()?;
                for (input, brought) in &stored {
                    let wanted = files.wanted_of(input, brought.as_ref())?;
                    overlaps.add_stored(input, brought.as_ref().filter(|_| is_own), &wanted)?;
                }
            }
            Ok(stored.into_iter().map(|(input, _)| input).collect())
        };
        let inputs = queue.on_disk(check).await?;
        let collected = ids.iter().filter_map(|id| by_id.get(id));
        let unconfirmed = collected.filter(|task| task.declared.is_some() && !task.is_confirmed());
        let planned = Planned {
            unconfirmed: unconfirmed.count() as u64,
            ..plan::collect(&ids, older)
        };
        Ok((inputs, planned))
    }

    /// Returns [`Recipe::input`](crate::tasks::record::Recipe::input) for each input. Equal inputs
    /// may be wanted twice, as in random trials, so they are numbered.
    fn keys_of(&self, inputs: &[Field]) -> Vec<String> {
        let check = self.tasks.check.as_ref().map(|check| check.quorum());
        let mut occurrences = BTreeMap::<_, u64>::new();
        let key_of = |input| {
            let occurrence = occurrences.entry(input).or_default();
            *occurrence += 1;
            let all = (input, *occurrence, self.tasks.terms.is_line, &check);
            BASE64_NOPAD.encode(&Sha256::digest(codec::encode(&all))[..INPUT_HASH_BYTES])
        };
        inputs.iter().map(Fingerprint::of).map(key_of).collect()
    }

    /// Returns each task of the job once.
    async fn list(&self) -> Result<Vec<EarlierTask>, Error> {
        let queue = &self.tasks.queue;
        let group = Group::Job(self.name.clone());
        let template = queue.tasks([(Position::Group, group_field(Some(&group)))]);
        let ordinary = queue.list(template.with_origin(Origin::Creator(self.submitter)));
        let mut listed = ordinary.map_ok(EarlierTask::ordinary).boxed();
        if self.is_own() {
            let checked = entry::list(queue, entry::own_in_group(queue, &group));
            listed = listed.chain(checked.map_ok(EarlierTask::checked)).boxed();
        }
        let mut by_entry = BTreeMap::new();
        while let Some(task) = listed.try_next().await? {
            by_entry.extend(task.map(|task| (task.entry.at(0), task)));
        }
        Ok(by_entry.into_values().collect())
    }

    /// A task escapes a listing if a worker claims it meanwhile. So this looks for the missing ones
    /// by their ids.
    async fn add_unlisted(
        &self,
        listed: &mut Vec<EarlierTask>,
        ids: &[String],
    ) -> Result<(), Error> {
        let queue = &self.tasks.queue.without_timeout();
        let known: BTreeSet<_> = listed.iter().map(|task| &task.older.queued.id).collect();
        let unlisted: Vec<_> = ids.iter().filter(|id| !known.contains(id)).collect();
        let find = |index: usize| queue.find(self.submitter, unlisted[index]);
        let found = stream::iter(0..unlisted.len())
            .map(find)
            .buffered(CONCURRENT);
        let found: Vec<_> = found.try_collect().await?;
        listed.extend(
            found
                .into_iter()
                .flatten()
                .filter_map(EarlierTask::ordinary),
        );
        Ok(())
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
}

fn version_of<'a>((name, file): (&'a FileName, &Packed)) -> (&'a FileName, ([u8; 32], bool)) {
    (name, file.version())
}

impl EarlierTask {
    /// A checked task has no place for a confirmation.
    fn is_confirmed(&self) -> bool {
        !self.older.is_unconfirmed && !self.older.is_checked
    }

    fn has_declared(&self, today: Option<&Declared>) -> bool {
        match (&self.declared, today) {
            _ if self.is_invalidated => false,
            (Some(then), Some(today)) if self.is_confirmed() => then.contents == today.contents,
            (Some(then), Some(today)) => today.is_untouched_since(then),
            (then, today) => then.is_none() && today.is_none(),
        }
    }

    /// Returns its input with its files, or its id if these cannot be read.
    async fn read(&self, queue: &Queue) -> Result<(Field, Option<Manifest>), Error> {
        let parcel = queue.input_of(&self.entry, self.form, &self.input).await;
        Ok(match if_usable(parcel)? {
            Some(parcel) => (parcel.value, parcel.manifest),
            None => (self.older.queued.id.as_str().into(), None),
        })
    }

    fn ordinary(stored: Stored) -> Option<Self> {
        let task = stored.task;
        let state = task.state();
        let is_done = state == TaskState::Done;
        let needs = task.terms.needs();
        let recipe = task.terms.recipe?;
        let history = task.history;
        let is_invalidated = history.is_invalidated;
        let older = Older {
            queued: Queued {
                id: task.id,
                target: Target::Ordinary(stored.version.at(0)),
            },
            input: recipe.input,
            command: recipe.command.or(history.command.filter(|_| is_done)),
            round: recipe.round.saturating_add(is_invalidated.into()),
            has_same_files: false,
            needs,
            state,
            is_checked: false,
            is_aging: is_aging(task.terms.limits, history.kept_since()),
            is_unconfirmed: recipe.declared.is_some() && history.reused.is_none(),
            place: history.place,
        };
        Some(Self {
            older,
            entry: stored.version,
            form: task.terms.form,
            input: task.input,
            declared: recipe.declared,
            is_invalidated,
        })
    }

    fn checked(entry: Entry) -> Option<Self> {
        let task = entry.task;
        let is_invalidated = task.roster.round.is_invalidated;
        let state = task.state();
        let needs = task.terms.needs();
        let recipe = task.terms.recipe?;
        let older = Older {
            queued: Queued {
                id: task.id,
                target: Target::Checked(entry.version.at(0)),
            },
            input: recipe.input,
            command: None,
            round: recipe.round.saturating_add(is_invalidated.into()),
            has_same_files: false,
            needs,
            state,
            is_checked: true,
            is_aging: is_aging(task.terms.limits, task.roster.round.ended),
            is_unconfirmed: false,
            place: task.roster.round.place,
        };
        Some(Self {
            older,
            entry: entry.version,
            form: task.terms.form,
            input: task.input,
            declared: recipe.declared,
            is_invalidated,
        })
    }
}

fn is_aging(limits: Limits, kept_since: Option<u64>) -> bool {
    let age_ms = kept_since.map_or(0, |since| now_ms().saturating_sub(since));
    age_ms > limits.stay_ms() / RENEWAL_DIVISOR
}
