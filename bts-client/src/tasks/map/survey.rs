//! Reads what a job has already, and compares its files with today's. Changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::template::Origin;
use data_encoding::BASE64_NOPAD;
use futures_util::{StreamExt, TryStreamExt, stream};
use sha2::{Digest, Sha256};

use super::plan::{self, Course, JobRun, Likeness, LocalFiles, Older, Planned, Reuse};
use super::requests::ID_HASH_BYTES;
use super::submitter::Queued;
use crate::access::{millis, now_ms};
use crate::error::{Error, Unusable, if_usable};
use crate::tasks::checked::entry::{self, Entry};
use crate::tasks::found::Target;
use crate::tasks::record::parcel::{Manifest, Parcel};
use crate::tasks::record::tuple::{Position, group_field};
use crate::tasks::record::{Fingerprint, Form, Group, Limits, TaskState, check_id};
use crate::tasks::settings::Tasks;
use crate::tasks::store::{CONCURRENT, Queue, Stored, job_list};
use crate::tuple::Field;

/// How long the results of a job stay, unless the submitter says otherwise.
const KEEP: Duration = Duration::from_secs(7 * 24 * 3600);
/// A run renews a result only after this part of its time, so that a quick repetition writes nothing.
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
}

/// A task of an earlier run, whose files have not been compared yet.
struct Listed {
    older: Older,
    entry: VersionId,
    form: Form,
    input: Field,
    /// Only a success with files has it here.
    output: Option<Field>,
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
        Ok(Self {
            tasks,
            name: name.into(),
            submitter,
        })
    }

    pub(super) fn is_own(&self) -> bool {
        self.submitter == self.tasks.queue.me()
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
        };
        // The attesters of a checked task run commands of their own.
        if let (Some(command), None) = (&self.tasks.command, &self.tasks.check) {
            run.command = Some(command.current(queue).await?);
        }
        queue.check_destinations(values).await?;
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
            queue.check_files(values).await?;
            self.warn_of_namesake().await?;
        }
        let keys = self.keys_of(values);
        let values = BTreeMap::from_iter(keys.iter().zip(values));
        let compared = stream::iter(listed).map(|task| {
            let value = values.get(&task.older.input).copied();
            compare(queue, run, task, value)
        });
        let older = compared.buffered(READ_AT_ONCE).try_collect().await?;
        let planned = plan::plan(run, &keys, older);
        let is_missing = |course: &Course| *course == Course::Missing;
        if !run.is_own && planned.courses.iter().all(is_missing) {
            let submitter = queue.name_of(self.submitter);
            return Err(invalid(format!(
                "{submitter} has no job {name:?} with these inputs, files and command, and no other client can add tasks to it"
            )));
        }
        Ok(planned)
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
                    "the latest run of {name:?} has not submitted all its inputs: wait for it, or repeat it as {submitter}"
                )
            }));
        };
        let older = Vec::from_iter(listed.iter().map(|task| task.older.clone()));
        let by_id = BTreeMap::from_iter(listed.iter().map(|task| (&task.older.queued.id, task)));
        let queue = &tasks.queue.without_timeout();
        let read = async |index: usize| {
            let id = &ids[index];
            let Some(task) = by_id.get(id) else {
                return Ok::<_, Error>(id.as_str().into());
            };
            let input = queue.input_of(&task.entry, (task.form, &task.input));
            let input = if_usable(input.await)?;
            Ok(input.map_or(id.as_str().into(), |input| input.value))
        };
        let inputs = stream::iter(0..ids.len()).map(read).buffered(READ_AT_ONCE);
        let inputs: Vec<_> = inputs.try_collect().await?;
        queue.check_destinations(&inputs).await?;
        Ok((inputs, plan::collect(&ids, older)))
    }

    /// Returns [`Recipe::input`](crate::tasks::record::Recipe::input) for each input. Equal inputs may be wanted twice, as in random
    /// trials, so they are numbered.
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
    async fn list(&self) -> Result<Vec<Listed>, Error> {
        let queue = &self.tasks.queue;
        let group = Group::Job(self.name.clone());
        let template = queue.tasks([(Position::Group, group_field(Some(&group)))]);
        let ordinary = queue.list(template.with_origin(Origin::Creator(self.submitter)));
        let mut listed = ordinary.map_ok(Listed::ordinary).boxed();
        if self.is_own() {
            let checked = entry::list(queue, entry::own_in_group(queue, &group));
            listed = listed.chain(checked.map_ok(Listed::checked)).boxed();
        }
        let mut by_entry = BTreeMap::new();
        while let Some(task) = listed.try_next().await? {
            by_entry.extend(task.map(|task| (task.entry.at(0), task)));
        }
        Ok(by_entry.into_values().collect())
    }

    /// A task escapes a listing if a worker claims it meanwhile. So this looks for the missing ones by their ids.
    async fn add_unlisted(&self, listed: &mut Vec<Listed>, ids: &[String]) -> Result<(), Error> {
        let queue = &self.tasks.queue.without_timeout();
        let known = BTreeSet::from_iter(listed.iter().map(|task| &task.older.queued.id));
        let unlisted = Vec::from_iter(ids.iter().filter(|id| !known.contains(id)));
        let find = |index: usize| queue.find(self.submitter, unlisted[index]);
        let found = stream::iter(0..unlisted.len())
            .map(find)
            .buffered(CONCURRENT);
        let found: Vec<_> = found.try_collect().await?;
        listed.extend(found.into_iter().flatten().filter_map(Listed::ordinary));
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

/// Compares the files of a task with those that its input has on this host, if the input is still wanted.
async fn compare(
    queue: &Queue,
    run: JobRun,
    task: Listed,
    value: Option<&Field>,
) -> Result<Older, Error> {
    let mut older = task.older;
    let Some(value) = value else {
        return Ok(older);
    };
    let local = match local_files(queue, value, older.is_checked).await {
        // The push will say what is wrong.
        Err(Error::Invalid { .. } | Error::File { .. }) => return Ok(older),
        local => local?,
    };
    if task.form != Form::Files {
        older.files = local.compare(run, None, None);
        return Ok(older);
    }
    let brought = queue.input_of(&task.entry, (task.form, &task.input));
    let Some(brought) = manifest_of(brought.await)? else {
        return Ok(older);
    };
    let mut returned = None;
    if let Some(output) = task.output
        && local.sent.keys().any(|name| brought.may_return(name))
    {
        returned = manifest_of(queue.download_output(Form::Files, &output).await)?;
    }
    older.files = local.compare(run, Some(&brought), returned.as_ref());
    Ok(older)
}

async fn local_files(queue: &Queue, input: &Field, is_checked: bool) -> Result<LocalFiles, Error> {
    let sendable = Box::pin(queue.sendable(input, is_checked)).await?;
    let sent = sendable.files.into_iter();
    Ok(LocalFiles {
        sent: sent.map(|(name, file)| (name, file.packed)).collect(),
        missing: sendable.missing,
        returns: queue.files.returns(input)?.into_iter().collect(),
    })
}

impl Listed {
    fn ordinary(stored: Stored) -> Option<Self> {
        let task = stored.task;
        let state = task.state();
        let is_done = state == TaskState::Done;
        let recipe = task.terms.recipe?;
        let history = task.history;
        let older = Older {
            queued: Queued {
                id: task.id,
                target: Target::Ordinary(stored.version.at(0)),
            },
            input: recipe.input,
            command: recipe.command.or(history.command.filter(|_| is_done)),
            round: recipe.round,
            files: Likeness::Changed,
            state,
            is_checked: false,
            is_aging: is_aging(task.terms.limits, history.kept_since()),
            place: history.place,
        };
        Some(Self {
            older,
            entry: stored.version,
            form: task.terms.form,
            input: task.input,
            output: (is_done && task.terms.form == Form::Files).then_some(task.output),
        })
    }

    fn checked(entry: Entry) -> Option<Self> {
        let task = entry.task;
        let state = task.state();
        let recipe = task.terms.recipe?;
        let older = Older {
            queued: Queued {
                id: task.id,
                target: Target::Checked(entry.version.at(0)),
            },
            input: recipe.input,
            command: None,
            round: recipe.round,
            files: Likeness::Changed,
            state,
            is_checked: true,
            is_aging: is_aging(task.terms.limits, task.roster.round.ended),
            place: task.roster.round.place,
        };
        Some(Self {
            older,
            entry: entry.version,
            form: task.terms.form,
            input: task.input,
            output: None,
        })
    }
}

fn is_aging(limits: Limits, kept_since: Option<u64>) -> bool {
    let age_ms = kept_since.map_or(0, |since| now_ms().saturating_sub(since));
    age_ms > limits.stay_ms() / RENEWAL_DIVISOR
}

fn manifest_of(parcel: Result<Parcel, Unusable>) -> Result<Option<Manifest>, Error> {
    Ok(if_usable(parcel)?.and_then(|parcel| parcel.manifest))
}
