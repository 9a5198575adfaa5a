//! Queue management: statistics, listings, and bulk retry and removal of tasks.

use std::collections::HashSet;
use std::future::ready;

use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt, TryStreamExt};

use super::settings::Tasks;
use crate::error::Error;
use crate::runtime::calls;
use crate::runtime::stream::ResultStream;
use crate::tasks::checked::{entry, settle_all};
use crate::tasks::inspect::counts::{self, QueueInfo};
use crate::tasks::inspect::found::{Found, Intervention};
use crate::tasks::inspect::info::TaskInfo;
use crate::tasks::inspect::pending_reason::{self, PendingReason};
use crate::tasks::record::tuple::{Position, RUN, group_field};
use crate::tasks::record::{FailureReason, Group, TaskState};
use crate::tasks::store::{CONCURRENT, Queue, Stored, acknowledgements, job_list};
use crate::tasks::work::ClaimScope;

/// Number of checked tasks whose runs a listing reads concurrently.
pub(super) const CHECKED_AT_ONCE: usize = 8;

impl<T, R> Tasks<T, R> {
    /// Returns the numbers of this queue's tasks and workers, like
    /// [`Space::queues`](crate::Space::queues).
    ///
    /// # Errors
    ///
    /// Fails like [`Space::queues`](crate::Space::queues).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn info(&self) -> Result<QueueInfo, Error> {
        let counting = counts::settled_queues(&self.queue.space, Some(self.name()));
        let mut info = calls::run(counting).await?.pop().unwrap_or_default();
        info.name = self.name().into();
        Ok(info)
    }

    /// Returns the pending reasons of this queue, which say why tasks do not run, with one example
    /// of each cause. Waiting for a free slot is not a pending reason.
    ///
    /// # Errors
    ///
    /// Fails like a [read](crate::Error#reads).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn pending_reasons(&self) -> Result<Vec<PendingReason>, Error> {
        calls::run(pending_reason::of_scope(&self.queue, &ClaimScope::All)).await
    }

    /// Returns a suggestion such as `did you mean "hashes"?`, if this queue has no tasks or no
    /// workers, but a queue with a similar name does. Returns `None` if the replicas do not answer.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future has no effect.
    pub async fn hint(&self) -> Option<String> {
        counts::hint(&self.queue).await
    }

    /// Lists the tasks in a state. Waiting and scheduled tasks come in the order in which they will
    /// run, and finished tasks oldest first. [Checked](Self::checked) tasks come last. The client
    /// fetches a few hundred tasks at a time, as the program reads the stream.
    ///
    /// # Errors
    ///
    /// The stream fails like a [read](crate::Error#reads).
    pub fn list(&self, state: TaskState) -> ResultStream<TaskInfo> {
        let ordinary = self.queue.list(self.queue.in_state(state));
        let ordinary = without_superseded(&self.queue, ordinary);
        let checked = entry::in_queue(&self.queue, [(Position::State, state.name().into())]);
        let all = ordinary.chain(list_checked(&self.queue, checked));
        self.described(
            all.try_filter(move |found| ready(found.state() == state))
                .boxed(),
        )
    }

    /// [Retries](crate::tasks::Handle::retry) all failed tasks, but not cancelled tasks. Returns
    /// the number of retried tasks.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some tasks may have been requeued by then. Fails
    /// with [`Error::Skipped`] at the end if some failed tasks are restricted to other workers.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn retry_failed(&self) -> Result<u64, Error> {
        calls::run(async {
            let queue = &self.queue;
            let failed = || [(Position::State, TaskState::Failed.name().into())];
            // Finish the listing first, or it could return a retried task that has failed again.
            let ordinary: Vec<_> = queue.list(queue.tasks(failed())).try_collect().await?;
            let (ordinary, skipped): (Vec<_>, Vec<_>) = ordinary
                .into_iter()
                .partition(|stored| queue.may_take(stored));
            let checked = list_checked(queue, entry::own(queue, failed()));
            let checked = checked.try_filter(|found| ready(found.check_own(queue).is_ok()));
            let mut retried = retry_all(queue, checked.try_collect().await?).await?;
            for wave in Box::pin(in_waves(queue, ordinary)).await? {
                retried += retry_all(queue, wave).await?;
            }
            unless_skipped(retried, skipped.len() as u64)
        })
        .await
    }

    /// Removes the tasks that this client key has pushed, in any state, and returns their number.
    /// Workers stop the running tasks.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some tasks may have been removed by then. Repeat
    /// the call to remove the rest.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn clear(&self) -> Result<u64, Error> {
        self.clear_of(Origin::Creator(self.queue.me())).await
    }

    /// Works like [`clear`](Self::clear), but also removes the tasks and the unread results of all
    /// other clients, if this client may read and take them. This client's runs of other clients'
    /// checked tasks count as tasks.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some tasks may have been removed by then. Repeat
    /// the call to remove the rest. Fails with [`Error::Skipped`] at the end if some tasks are
    /// restricted to other workers.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn clear_all(&self) -> Result<u64, Error> {
        self.clear_of(Origin::Any).await
    }

    /// Removes the tasks of a [job](Self::map_job), in any state, and returns their number. Workers
    /// stop the running tasks. `NAME` selects a job of this client key, and `CLIENT/NAME` a job of
    /// that client.
    ///
    /// # Errors
    ///
    /// Fails like [`clear_all`](Self::clear_all), or with [`Error::Invalid`] if `CLIENT` is neither the
    /// name nor the public key of a client.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn remove_job(&self, name: &str) -> Result<u64, Error> {
        let (submitter, name) = self.queue.resolve("job", name)?;
        let job = Group::Job(name.into());
        let belongs = |found: &FoundVersion| *found.id.origin() == submitter;
        calls::run(async {
            let lists = job_list::template(&self.queue, Some(name));
            self.queue.remove_all(lists, belongs).await?;
            let removed = remove_group(&self.queue, &job, belongs).await?;
            if submitter == self.queue.me() {
                self.queue.free_all(Some(&job)).await?;
                let mut read = acknowledgements::template(&self.queue);
                read.patterns[Position::Group as usize] = Pattern::Exact(group_field(Some(&job)));
                self.queue.remove_all(read, belongs).await?;
            }
            let tasks = self
                .queue
                .tasks([(Position::Group, group_field(Some(&job)))]);
            let left = tasks.with_origin(Origin::Creator(submitter));
            unless_skipped(removed, count_protected(&self.queue, left).await?)
        })
        .await
    }

    async fn clear_of(&self, origin: Origin) -> Result<u64, Error> {
        calls::run(async {
            let queue = &self.queue;
            let of = |template: Template| template.with_origin(origin.clone());
            let is_foreign = |found: &FoundVersion| *found.id.origin() != queue.me();
            let (tasks, checked, runs) = tokio::try_join!(
                queue.remove_all(of(queue.tasks([])), |_| true),
                queue.remove_all(of(entry::in_queue(queue, [])), |_| true),
                queue.remove_all(of(queue.tasks([(Position::Kind, RUN.into())])), is_foreign),
            )?;
            tokio::try_join!(
                queue.free_all(None),
                queue.remove_all(of(queue.latches()), |_| true),
                queue.remove_all(of(job_list::template(queue, None)), |_| true),
                queue.remove_all(of(acknowledgements::template(queue)), |_| true),
            )?;
            let skipped = count_protected(queue, of(queue.tasks([]))).await?;
            unless_skipped(tasks + checked + runs, skipped)
        })
        .await
    }

    fn described(
        &self,
        listed: BoxStream<'static, Result<Found, Error>>,
    ) -> ResultStream<TaskInfo> {
        let queue = self.queue.clone();
        ResultStream::new(listed.map_ok(move |found| found.info(&queue)))
    }
}

/// Counts the matching tasks that this client may not take.
async fn count_protected(queue: &Queue, template: Template) -> Result<u64, Error> {
    let count = |sum, stored| ready(Ok(sum + u64::from(!queue.may_take(&stored))));
    Box::pin(queue.list(template).try_fold(0, count)).await
}

fn unless_skipped(changed: u64, skipped: u64) -> Result<u64, Error> {
    match skipped {
        0 => Ok(changed),
        _ => Err(Error::Skipped { changed, skipped }),
    }
}

/// Removes a group's ordinary tasks, and this client's checked tasks in the group, if `qualifies`
/// accepts them. Returns the number of removed tasks.
pub(crate) async fn remove_group(
    queue: &Queue,
    group: &Group,
    qualifies: impl Fn(&FoundVersion) -> bool,
) -> Result<u64, Error> {
    let ordinary = queue.tasks([(Position::Group, group_field(Some(group)))]);
    let (ordinary, checked) = tokio::try_join!(
        queue.remove_all(ordinary, &qualifies),
        queue.remove_all(entry::own_in_group(queue, group), &qualifies),
    )?;
    Ok(ordinary + checked)
}

/// Filters out replays: old tasks that a client has restored after their id was reused.
pub(super) fn without_superseded(
    queue: &Queue,
    tasks: impl Stream<Item = Result<Stored, Error>> + Send + 'static,
) -> BoxStream<'static, Result<Found, Error>> {
    let queue = queue.clone();
    let check = move |stored: Stored| {
        let queue = queue.clone();
        async move { Ok((!queue.is_superseded(&stored).await?).then_some(stored)) }
    };
    let checked = tasks.map_ok(check).try_buffered(CONCURRENT);
    checked
        .try_filter_map(|stored| ready(Ok(stored.map(Found::from))))
        .boxed()
}

/// Lists checked tasks with their answers. First updates the state of this client's checked tasks,
/// so that the template matches their current state.
pub(crate) fn list_checked(
    queue: &Queue,
    template: Template,
) -> BoxStream<'static, Result<Found, Error>> {
    let queue = queue.clone();
    let listing = async move {
        settle_all(&queue).await?;
        let listed = entry::list(&queue, template);
        let settle = move |entry| {
            let queue = queue.clone();
            async move { Found::settled(&queue, entry).await }
        };
        let settled = listed.map_ok(settle).try_buffered(CHECKED_AT_ONCE);
        Ok::<_, Error>(settled.try_filter_map(|found| ready(Ok(found))))
    };
    stream::once(listing).try_flatten().boxed()
}

async fn retry_all(queue: &Queue, tasks: Vec<Found>) -> Result<u64, Error> {
    let retry = |found: Found| {
        found.change(
            queue,
            |state| state == TaskState::Failed,
            Intervention::Retry,
        )
    };
    let count = |sum, changed| ready(Ok(sum + u64::from(changed == Some(true))));
    stream::iter(tasks)
        .map(retry)
        .buffer_unordered(CONCURRENT)
        .inspect_ok(|_| calls::note_progress())
        .try_fold(0, count)
        .await
}

/// Sorts failed tasks topologically into waves, because a task that is retried before its
/// dependencies could fail again at once.
async fn in_waves(queue: &Queue, failed: Vec<Stored>) -> Result<Vec<Vec<Found>>, Error> {
    let mut left = Vec::new();
    for stored in failed {
        let mut after = Vec::new();
        if stored.task.failure_reason() == Some(FailureReason::Dependency)
            && let Some(all) = queue.dependencies_of(&stored).await?
        {
            after.extend(
                all.list
                    .into_iter()
                    .map(|dependency| (dependency.submitter, dependency.id)),
            );
        }
        left.push((stored, after));
    }
    let mut waves = Vec::new();
    while !left.is_empty() {
        let ids: HashSet<_> = left
            .iter()
            .map(|(stored, _)| (stored.submitter(), stored.task.id.clone()))
            .collect();
        let is_free = |(_, after): &mut (Stored, Vec<_>)| !after.iter().any(|id| ids.contains(id));
        let mut wave: Vec<_> = left.extract_if(.., is_free).collect();
        if wave.is_empty() {
            // Ids were reused, so the tasks seem to form a cycle.
            wave = std::mem::take(&mut left);
        }
        waves.push(wave.into_iter().map(|(stored, _)| stored.into()).collect());
    }
    Ok(waves)
}
