//! The numbers of tasks and workers in the queues of a space.

use std::collections::BTreeMap;

use bts_core::ids::PublicKey;
use bts_core::message::FoundVersion;
use bts_core::template::Origin;

use super::jobs::checked_by_submitter;
use crate::error::Error;
use crate::runtime::calls;
use crate::space::Space;
use crate::tasks::checked::{self, Agreement, entry};
use crate::tasks::record::tuple::{self, InvalidEntry, Position, TASK};
use crate::tasks::record::{TaskState, check_id, check_queue};
use crate::tasks::store::Queue;
use crate::tasks::store::presence::{self, WorkerInfo};
use crate::tasks::store::validated::{self, Groups, Skipped};
use crate::tuple::Field;

/// The number of tasks in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StateCounts([u64; TaskState::ALL.len()]);

/// The task and worker counts of a queue. Faulty replicas cannot move a count outside the range
/// that correct replicas report. Counts can lag: a task that was just removed may be included for a
/// moment.
///
/// The replicas count without verifying signatures, so the counts include well-formed forgeries,
/// which listings omit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct QueueInfo {
    /// The name of the queue.
    pub name: String,
    /// The number of [workers](Space::workers).
    pub workers: u64,
    /// The counts of all tasks. A checked task counts once.
    pub tasks: StateCounts,
    /// The task counts of each [job](crate::tasks::Tasks::map_job). The name of another submitter's
    /// job begins with `CLIENT/`.
    pub jobs: BTreeMap<String, StateCounts>,
    /// The number of [checked](crate::tasks::Tasks::checked) tasks in which an attester delivered a
    /// different result, as far as the submitters have seen.
    pub differed: u64,
}

impl StateCounts {
    /// Returns the number of tasks in a state.
    pub fn count(&self, state: TaskState) -> u64 {
        self.0[state as usize]
    }

    /// Returns the number of tasks in all states.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }

    /// Returns the number of tasks that have not [finished](TaskState::is_finished).
    pub fn unfinished(&self) -> u64 {
        self.0[..TaskState::Done as usize].iter().sum()
    }
}

impl QueueInfo {
    /// Returns the number of tasks in a state.
    pub fn count(&self, state: TaskState) -> u64 {
        self.tasks.count(state)
    }

    /// Returns the number of tasks in all states.
    pub fn total(&self) -> u64 {
        self.tasks.total()
    }
}

impl Space {
    /// Returns the queues that have tasks or workers, sorted by name. The duration does not depend
    /// on the number of tasks, except that the call records new answers for this client's undecided
    /// [checked](crate::tasks::Tasks::checked) tasks.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads), or like a [write](crate::Error#writes) while it
    /// records answers. The call is safe to repeat.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn queues(&self) -> Result<Vec<QueueInfo>, Error> {
        calls::run(settled_queues(self, None)).await
    }

    /// Returns the workers of all queues, sorted by queue and name. A killed worker is still listed
    /// for the TTL of its claims.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn workers(&self) -> Result<Vec<WorkerInfo>, Error> {
        let mut workers = presence::list(self, None).await?;
        for worker in &mut workers {
            let name_of = |key: PublicKey| {
                self.entries
                    .shared
                    .name_of(key)
                    .unwrap_or_else(|| key.to_string())
            };
            worker.name = presence::describe_worker(worker.client.map(name_of), &worker.name);
        }
        Ok(workers)
    }
}

/// The counts of all queues, before new answers to checked tasks are recorded.
#[derive(Debug, Default)]
pub(crate) struct Census {
    pub(crate) queues: BTreeMap<String, QueueInfo>,
    /// Whether any client seems to have an [open](entry::only_open) checked task.
    has_open: bool,
}

/// What a count does if invalid entries produce more groups than the replicas can send.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OnOverflow {
    /// Fall back to listing all tasks.
    List,
    /// Fail, because the counts are optional for the caller.
    Fail,
}

impl Census {
    pub(crate) async fn take(space: &Space, on_overflow: OnOverflow) -> Result<Self, Error> {
        let entries = &space.entries;
        let count = async |template, by: &[u8], verify: Verify| match on_overflow {
            OnOverflow::Fail => Ok::<_, Error>(entries.count(template, by.into()).await?.groups),
            OnOverflow::List => {
                validated::count(entries, template, by, |found| verify(space, found)).await
            }
        };
        let tasks = tuple::template([(Position::Kind, TASK.into())]);
        let by = [
            Position::Queue,
            Position::State,
            Position::Group,
            Position::Submitter,
        ]
        .map(|position| position as u8);
        let (ordinary, checked, workers) = tokio::try_join!(
            count(tasks, &by, verify_ordinary),
            count(entry::template([]), &entry::COUNTED_BY, verify_checked),
            count(presence::template(None), &[1], verify_worker),
        )?;
        let mut census = Self::default();
        let mut skipped = Skipped::new(entries);
        census.add_tasks(&checked, &mut skipped);
        let is_open =
            |(fields, _): &(Vec<Field>, u64)| fields.last() == Some(&Agreement::Open.into());
        census.has_open = checked.iter().any(is_open);
        census.add_tasks(&ordinary, &mut skipped);
        for (fields, number) in &ordinary {
            if let Some(Field::Bytes(key)) = fields.last()
                && let Ok(key) = key[..].try_into()
            {
                census.add_job(space, PublicKey(key), fields, *number);
            }
        }
        let is_in_job =
            |group: &&(Vec<Field>, u64)| parse_group(&group.0).is_some_and(|it| it.2.is_some());
        let in_jobs = checked.iter().filter(is_in_job).map(|group| group.1).sum();
        // A hint needs no jobs, and must not list tasks.
        if matches!(on_overflow, OnOverflow::List) {
            for (submitter, groups) in Box::pin(checked_by_submitter(entries, in_jobs)).await? {
                for (fields, number) in groups {
                    census.add_job(space, submitter, &fields, number);
                }
            }
        }
        for (fields, number) in workers {
            match &fields[..] {
                [Field::Text(name)] if check_queue(name).is_ok() => {
                    census.queue(name).workers = number;
                }
                _ => skipped.add_unseen(number),
            }
        }
        Ok(census)
    }

    fn add_tasks(&mut self, groups: &Groups, skipped: &mut Skipped) {
        for (fields, number) in groups {
            let Some((name, state, _)) = parse_group(fields) else {
                skipped.add_unseen(*number);
                continue;
            };
            let queue = self.queue(name);
            queue.tasks.0[state as usize] += number;
            if fields.get(3) == Some(&Agreement::Differed.into()) {
                queue.differed += number;
            }
        }
    }

    fn add_job(&mut self, space: &Space, submitter: PublicKey, fields: &[Field], number: u64) {
        if let Some((name, state, Some(job))) = parse_group(fields) {
            let job = Queue::new(space, name).qualify(submitter, job);
            self.queue(name).jobs.entry(job).or_default().0[state as usize] += number;
        }
    }

    fn queue(&mut self, name: &str) -> &mut QueueInfo {
        let new = || QueueInfo {
            name: name.into(),
            ..QueueInfo::default()
        };
        self.queues.entry(name.into()).or_insert_with(new)
    }
}

type Verify = fn(&Space, &FoundVersion) -> Result<(), InvalidEntry>;

fn verify_ordinary(space: &Space, found: &FoundVersion) -> Result<(), InvalidEntry> {
    queue_of(space, found)?.verify(found).map(drop)
}

fn verify_checked(space: &Space, found: &FoundVersion) -> Result<(), InvalidEntry> {
    entry::Entry::verify(&queue_of(space, found)?, found).map(drop)
}

fn verify_worker(_: &Space, found: &FoundVersion) -> Result<(), InvalidEntry> {
    presence::parse(found).map(drop)
}

fn queue_of(space: &Space, found: &FoundVersion) -> Result<Queue, InvalidEntry> {
    match &found.tuple.0[Position::Queue as usize] {
        Field::Text(name) => Ok(Queue::new(space, name)),
        _ => Err(InvalidEntry::Malformed),
    }
}

/// Parses the queue, the state and the job of a counted group. Returns `None` for invalid values.
fn parse_group(fields: &[Field]) -> Option<(&str, TaskState, Option<&str>)> {
    let [Field::Text(queue), Field::Text(state), group, ..] = fields else {
        return None;
    };
    let job = match group {
        Field::Text(job) => Some(job.as_str()),
        _ => None,
    };
    check_queue(queue).and(job.map_or(Ok(()), check_id)).ok()?;
    Some((queue, TaskState::named(state)?, job))
}

/// Returns the counts of all queues, or of the queue with this name, after updating this client's
/// checked tasks.
pub(crate) async fn settled_queues(
    space: &Space,
    only: Option<&str>,
) -> Result<Vec<QueueInfo>, Error> {
    let is_wanted = |name: &str| only.is_none_or(|only| only == name);
    let mut census = Census::take(space, OnOverflow::List).await?;
    let mut has_changed = false;
    if census.has_open {
        // Count only this client's tasks, because other clients can create any number of queues.
        let open = entry::only_open(entry::template([]));
        let own = open.with_origin(Origin::Author(space.entries.shared.public_key()));
        let counted = space
            .entries
            .count(own, vec![Position::Queue as u8])
            .await?;
        for (fields, _) in counted.groups {
            if let [Field::Text(name)] = &fields[..]
                && is_wanted(name)
            {
                has_changed |= checked::settle_all(&Queue::new(space, name)).await?;
            }
        }
    }
    if has_changed {
        census = Census::take(space, OnOverflow::List).await?;
    }
    Ok(census
        .queues
        .into_values()
        .filter(|queue| is_wanted(&queue.name))
        .collect())
}

/// Returns a "did you mean" hint if a queue has no tasks or no workers, but a queue with a similar
/// name has some.
pub(crate) async fn hint(queue: &Queue) -> Option<String> {
    similar(
        &Census::take(&queue.space, OnOverflow::Fail).await.ok()?,
        &queue.name,
    )
}

/// Returns the error for a task that is not in the queue. `note` takes precedence over other hints.
pub(crate) async fn gone(queue: &Queue, id: &str, note: Option<String>) -> Error {
    let census = Census::take(&queue.space, OnOverflow::Fail)
        .await
        .unwrap_or_default();
    Error::TaskGone {
        id: id.into(),
        queue: queue.name.clone(),
        hint: note.or(similar(&census, &queue.name)),
    }
}

fn similar(census: &Census, name: &str) -> Option<String> {
    let own = census.queues.get(name).cloned().unwrap_or_default();
    let has_more = |other: &&QueueInfo| {
        (own.total() == 0 && other.total() > 0) || (own.workers == 0 && other.workers > 0)
    };
    let distance =
        |other: &&QueueInfo| strsim::osa_distance(&other.name.to_lowercase(), &name.to_lowercase());
    let nearest = census
        .queues
        .values()
        .filter(has_more)
        .min_by_key(distance)?;
    let is_near = distance(&nearest) <= (name.len() / 3).min(3);
    is_near.then(|| format!("did you mean {:?}?", nearest.name))
}
