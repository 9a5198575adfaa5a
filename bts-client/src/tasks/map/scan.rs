//! A read-only scan of a job's existing tasks, which compares their files with the files of this
//! run.

use std::collections::{BTreeMap, BTreeSet};

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::template::Origin;
use data_encoding::HEXLOWER;
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};

use super::plan::{self, JobRun, Planned, PreviousTask, Resume};
use super::requests::id_in_job;
use super::submitter::{Queued, Retention};
use crate::access::Access;
use crate::error::{Error, JobConflict, if_usable};
use crate::tasks::api::settings::Tasks;
use crate::tasks::checked::entry;
use crate::tasks::format23::{Name, check_not_held};
use crate::tasks::inspect::found::Target;
use crate::tasks::local::files::Files;
use crate::tasks::record::bundle::{Manifest, changed_files};
use crate::tasks::record::names::Return;
use crate::tasks::record::tuple::{Position, group_field};
use crate::tasks::record::{Fingerprint, Form, Group, TaskState, Terms, check_id};
use crate::tasks::save::directories::Names;
use crate::tasks::store::{CONCURRENT, Queue, Stored, job_list};
use crate::tuple::Field;

/// Number of tasks whose inputs are read concurrently.
const READ_AT_ONCE: usize = 8;
const INPUT_HASH_BYTES: usize = 16;

#[derive(Debug)]
pub(super) struct Job {
    /// The queue handle, with the settings of the job.
    pub(super) tasks: Tasks<Field, Field>,
    pub(super) name: String,
    /// The client that created the job.
    pub(super) submitter: PublicKey,
}

/// The input of a task, with its files.
type StoredInput = (Field, Option<Manifest>);

/// A task of an earlier run, whose files have not been compared yet.
struct ListedTask {
    previous: PreviousTask,
    entry: VersionId,
    form: Form,
    input: Field,
    /// The access lists of an ordinary task.
    access: Option<Access>,
    finisher: Option<PublicKey>,
}

impl Job {
    pub(super) fn new(mut tasks: Tasks<Field, Field>, name: &str) -> Result<Self, Error> {
        let invalid = Error::invalid("job");
        let (submitter, name) = tasks.queue.resolve("job", name)?;
        let some_id = id_in_job(name, &"0".repeat(2 * INPUT_HASH_BYTES));
        check_id(name).and(check_id(&some_id)).map_err(&invalid)?;
        if tasks.heartbeat.is_some() || tasks.terms.limits.keep_ms == Some(0) {
            return Err(invalid(
                "a job cannot be ephemeral, and must keep its results".into(),
            ));
        }
        tasks.terms.group = Some(Group::Job(name.into()));
        tasks.queue = tasks.queue.with_files(tasks.files_with_program());
        Ok(Self {
            tasks,
            name: name.into(),
            submitter,
        })
    }

    pub(super) fn is_own(&self) -> bool {
        self.submitter == self.tasks.queue.me()
    }

    /// Fails if an output of this run overlaps another file name, including those of the job's
    /// other tasks.
    async fn check_names(&self, values: &[Field], others: Vec<StoredInput>) -> Result<(), Error> {
        let values = values.to_vec();
        let check = move |files: &Files| {
            let mut overlaps = files.overlaps()?;
            for (input, manifest) in &others {
                let returns = manifest.as_ref().map_or(&[][..], |list| &list.returns);
                // Overlaps among earlier runs do not concern this run.
                let _ = overlaps.add_stored(input, None, returns);
            }
            if files.has_outputs() || files.has_inputs() {
                let mut names = files.results_directory().map(|_| Names::default());
                for value in &values {
                    let directory = names.as_mut().map(|names| names.next(value));
                    overlaps.add_with_directory(value, directory.as_deref())?;
                }
            }
            Ok(())
        };
        self.tasks.queue.on_disk(check).await
    }

    /// Compares the job's existing tasks with these inputs. Only the listing has a timeout.
    pub(super) async fn plan(&self, values: &[Field], resume: Resume) -> Result<Planned, Error> {
        let invalid = Error::invalid("job");
        let name = &self.name;
        let queue = &self.tasks.queue.without_timeout();
        let (_, listed) = self.list().await?;
        if self.is_own() && resume == Resume::No && !listed.is_empty() {
            let name = name.clone();
            return Err(Error::JobConflict(JobConflict::Exists { name }));
        }
        if self.tasks.check.is_none() && listed.iter().any(ListedTask::is_checked) {
            let reason = format!("{name:?} is a checked job: name its attesters");
            return Err(invalid(reason));
        }
        let has_workers = |task: &ListedTask| {
            task.access
                .as_ref()
                .is_some_and(|lists| lists.take.is_some())
        };
        if self.is_own() && queue.access().take.is_none() && listed.iter().any(has_workers) {
            return Err(invalid(format!(
                "{name:?} names its workers: name them again"
            )));
        }
        let keys = self.keys_of(values);
        let by_key: BTreeMap<_, _> = keys.iter().zip(values).collect();
        let compared = stream::iter(listed).map(async |mut task| {
            task.previous.has_other_workers = self.has_other_workers(&task);
            let value = by_key.get(&task.previous.recipe.input).copied();
            let stored = Box::pin(self.compare_files(&mut task, value)).await?;
            let has_outputs = value.is_none() && task.previous.state <= TaskState::Done;
            Ok::<_, Error>((task.previous, stored.filter(|_| has_outputs)))
        });
        let (previous, others): (_, Vec<_>) = compared.buffered(READ_AT_ONCE).try_collect().await?;
        self.check_names(values, others.into_iter().flatten().collect())
            .await?;
        let run = self.run(resume).await?;
        let planned = plan::plan(name, run, &keys, previous).map_err(Error::JobConflict)?;
        let pushed = values.iter().zip(&planned.inputs);
        let pushed: Vec<_> = pushed
            .filter(|(_, input)| input.task.is_none())
            .map(|(value, _)| value.clone())
            .collect();
        if !run.is_own && pushed.len() == values.len() {
            let submitter = queue.name_of(self.submitter);
            return Err(invalid(format!(
                "{submitter} has no job {name:?} with these inputs, files and command, and no other client can add tasks to it"
            )));
        }
        if run.is_own && !pushed.is_empty() {
            queue.check_files(pushed).await?;
        }
        Ok(planned)
    }

    async fn run(&self, resume: Resume) -> Result<JobRun, Error> {
        let tasks = &self.tasks;
        let demanded = tasks.demanded_code().await?;
        Ok(JobRun {
            command: demanded.command,
            program: demanded.program,
            is_own: self.is_own(),
            resume,
            needs: tasks.terms.needs(),
            retention: self.retention(tasks.queue.files.returns_any()),
        })
    }

    /// `saves_all` says whether a task returns files, and this run saves all of them.
    fn retention(&self, saves_all: bool) -> Retention {
        if saves_all && self.is_own() {
            Retention::UntilSaved
        } else {
            Retention::WithTask
        }
    }

    /// A success must be signed by a worker that this run names. An unfinished task must have the
    /// same access lists as this run.
    fn has_other_workers(&self, task: &ListedTask) -> bool {
        let Some(then) = &task.access else {
            return false;
        };
        let now = self.tasks.queue.access();
        let is_named = |key: &PublicKey| {
            *key == self.submitter || now.take.iter().any(|all| all.contains(key))
        };
        match task.previous.state {
            TaskState::Done => now.take.is_some() && !task.finisher.as_ref().is_some_and(is_named),
            _ if self.is_own() => !then.serves_for(&now),
            _ => {
                now.take.is_some()
                    && !then
                        .take
                        .as_ref()
                        .is_some_and(|all| all.iter().all(is_named))
            }
        }
    }

    /// Compares the files of a task with the input's files on this host. `value` is the input, if
    /// it is in this run. Returns the stored input if the task or this run has files.
    async fn compare_files(
        &self,
        task: &mut ListedTask,
        value: Option<&Field>,
    ) -> Result<Option<StoredInput>, Error> {
        let mut queue = self.tasks.queue.without_timeout();
        if task.form != Form::Files && queue.files.form() != Form::Files {
            return Ok(None);
        }
        let (input, mut then) = task.read(&queue).await?;
        // If an input is not in this run, only its shared files must still exist.
        if let (None, Some(then)) = (value, &mut then) {
            queue = queue.with_files(queue.files.only_shared());
            then.files.retain(|_, file| file.is_shared);
        }
        let value = value.unwrap_or(&input);
        let returns = queue.files.returns(value)?;
        task.previous.retention = self.retention(saves_any_and_all(&queue.files, &returns, &then));
        task.previous.changed_files = match queue.scan_input_files(value, task.is_checked()).await {
            Ok(files) => changed_files(then.as_ref(), Some(&queue.manifest_of(&files, returns))),
            Err(Error::File { path, .. }) => {
                vec![format!("the unreadable file {}", path.display())]
            }
            Err(error) => return Err(error),
        };
        Ok(Some((input, then)))
    }

    /// Returns all inputs, those of the latest run first, and the plan that only collects them.
    pub(super) async fn plan_to_collect(&self) -> Result<(Vec<Field>, Planned), Error> {
        let Self { tasks, name, .. } = self;
        let (ids, mut listed) = self.list().await?;
        listed.retain(|task| task.is_checked() || !tasks.is_only_checked);
        let Some(ids) = ids.filter(|ids| ids.is_empty() || !listed.is_empty()) else {
            let submitter = tasks.queue.name_of(self.submitter);
            return Err(Error::invalid("job")(if listed.is_empty() {
                format!(
                    "{submitter} has no job {name:?} here that this client can collect; CLIENT/NAME names the job of another client"
                )
            } else {
                format!(
                    "the latest run of {name:?} has not submitted all its inputs, or its results have expired: wait for it, or resume it as {submitter}"
                )
            }));
        };
        let by_id: BTreeMap<_, _> = listed
            .iter()
            .map(|task| (&task.previous.queued.id, task))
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
            Ok(stored)
        };
        let stored = queue.on_disk(check).await?;
        let previous = listed.into_iter().map(|task| task.previous).collect();
        let mut planned = plan::collect(&ids, previous);
        for (input, (value, pushed)) in planned.inputs.iter_mut().zip(&stored) {
            let wanted = queue.files.wanted_of(value, pushed.as_ref());
            let wanted = wanted.unwrap_or_default();
            input.retention = self.retention(saves_any_and_all(&queue.files, &wanted, pushed));
        }
        let inputs = stored.into_iter().map(|(input, _)| input).collect();
        Ok((inputs, planned))
    }

    /// Returns [`Recipe::input`](crate::tasks::record::Recipe::input) for each input. Duplicate
    /// inputs are numbered, because they may be intended, as in random trials.
    fn keys_of(&self, inputs: &[Field]) -> Vec<String> {
        let check = self.tasks.check.as_ref().map(|check| check.quorum());
        let mut occurrences = BTreeMap::<_, u64>::new();
        let key_of = |input| {
            let occurrence = occurrences.entry(input).or_default();
            *occurrence += 1;
            let all = (input, *occurrence, self.tasks.terms.is_line, &check);
            HEXLOWER.encode(&Sha256::digest(codec::encode(&all))[..INPUT_HASH_BYTES])
        };
        inputs.iter().map(Fingerprint::of).map(key_of).collect()
    }

    /// Returns the ids in the job's list, if there is a list, and the job's tasks without
    /// duplicates.
    async fn list(&self) -> Result<(Option<Vec<String>>, Vec<ListedTask>), Error> {
        let queue = &self.tasks.queue;
        let group = Group::Job(self.name.clone());
        let ids = job_list::read(queue, &self.name, self.submitter);
        let (ids, ()) = tokio::try_join!(ids, check_not_held(queue, Name::Group(&group)))?;
        let template = queue.tasks([(Position::Group, group_field(Some(&group)))]);
        let ordinary = queue.list(template.with_origin(Origin::Creator(self.submitter)));
        let mut listed = ordinary.map_ok(ListedTask::ordinary).boxed();
        if self.is_own() {
            let checked = entry::list(queue, entry::own_in_group(queue, &group));
            listed = listed.chain(checked.map_ok(ListedTask::checked)).boxed();
        }
        let mut by_entry = BTreeMap::new();
        while let Some(task) = listed.try_next().await? {
            by_entry.extend(task.map(|task| (task.entry.at(0), task)));
        }
        // A binding is older than its task, so this listing must be the second one.
        let bound = queue.bound_entries(self.submitter, &group).await?;
        by_entry.retain(|entry, _| bound.contains(entry));
        let mut tasks: Vec<_> = by_entry.into_values().collect();
        self.add_unlisted(&mut tasks, ids.as_deref().unwrap_or_default())
            .await?;
        Ok((ids, tasks))
    }

    /// Looks up the missing tasks by id, because a listing misses a task that a worker claims
    /// meanwhile.
    async fn add_unlisted(
        &self,
        listed: &mut Vec<ListedTask>,
        ids: &[String],
    ) -> Result<(), Error> {
        let queue = &self.tasks.queue.without_timeout();
        let known: BTreeSet<_> = listed.iter().map(|task| &task.previous.queued.id).collect();
        let unlisted: Vec<_> = ids.iter().filter(|id| !known.contains(id)).collect();
        let find = |index: usize| queue.find(self.submitter, unlisted[index]);
        let found = stream::iter(0..unlisted.len())
            .map(find)
            .buffered(CONCURRENT);
        let found: Vec<_> = found.try_collect().await?;
        listed.extend(found.into_iter().flatten().filter_map(ListedTask::ordinary));
        Ok(())
    }
}

/// Returns whether the task with this manifest returns files, and a reader that requests `wanted`
/// saves all of them.
fn saves_any_and_all(files: &Files, wanted: &[Return], pushed: &Option<Manifest>) -> bool {
    let returns = pushed.as_ref().map_or(&[][..], |pushed| &pushed.returns);
    !returns.is_empty() && files.saves_all(wanted, returns)
}

impl ListedTask {
    fn new(queued: Queued, terms: Terms, state: TaskState, input: Field) -> Option<Self> {
        Some(Self {
            entry: queued.target.entry()?.clone(),
            form: terms.form,
            input,
            access: None,
            finisher: None,
            previous: PreviousTask {
                queued,
                needs: terms.needs(),
                recipe: terms.recipe?,
                changed_files: Vec::new(),
                has_other_workers: false,
                state,
                retention: Retention::WithTask,
            },
        })
    }

    fn ordinary(stored: Stored) -> Option<Self> {
        let mut task = stored.task;
        let state = task.state();
        let recipe = task.terms.recipe.as_mut()?;
        if state == TaskState::Done {
            recipe.command = recipe.command.or(task.history.command);
        }
        let queued = Queued {
            id: task.id,
            target: Target::Ordinary(stored.version.at(0)),
        };
        Some(Self {
            access: Some(stored.access),
            finisher: stored.finisher,
            ..Self::new(queued, task.terms, state, task.input)?
        })
    }

    fn checked(entry::Entry { version, task, .. }: entry::Entry) -> Option<Self> {
        let state = task.state();
        let queued = Queued {
            id: task.id,
            target: Target::Checked(version.at(0)),
        };
        Self::new(queued, task.terms, state, task.input)
    }

    fn is_checked(&self) -> bool {
        matches!(self.previous.queued.target, Target::Checked(_))
    }

    /// Returns the task's input with its files, or the task's id if the input cannot be read.
    async fn read(&self, queue: &Queue) -> Result<StoredInput, Error> {
        let bundle = queue.input_of(&self.entry, self.form, &self.input).await;
        Ok(match if_usable(bundle)? {
            Some(bundle) => (bundle.value, bundle.manifest),
            None => (self.previous.queued.id.as_str().into(), None),
        })
    }
}
