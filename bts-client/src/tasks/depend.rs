//! Dependencies. A blocked task names a version of one dependency as the parent of its timer. When this dependency changes,
//! the replicas make the task wait for a worker, which checks the dependencies. So a delivery costs the same with and without
//! dependent tasks, and no crash can strand one.
//!
//! A check reads a *window* of dependencies, and replaces those that are done by further ones. The task then waits for the
//! dependency that will probably finish last, so each dependency is read only a few times.
//!
//! Each check changes the checked task. In a chain, it would cause a check of all later tasks. So a task whose dependency is blocked
//! itself does not wait for a change. The worker that ends this block first lets the task wait for the end of its claim, so its
//! crash delays nothing. A timer covers a task that arrives just then, and a dependency that a client removes.

use std::time::Duration;

use bts_core::ids::VersionId;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::error::TaskError;
use super::queue::{CONCURRENT, Queue, Stored};
use super::task::{self, Position, Task, TaskState, WINDOW_BYTES_MAX};
use crate::access::now_ms;
use crate::calls;
use crate::error::Error;
use crate::tuple::Field;

/// Each renewal of a running dependency causes a check. So the check is delayed by this part of the dependency's time so far.
const PAUSE_DIVISOR: u64 = 20;
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// If no client wakes it, a task stays behind a blocked dependency for a part of its age, within these limits.
const BEHIND_DIVISOR: u64 = 4;
const BEHIND: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(600));

impl Task {
    pub(super) fn depend_on(&mut self, ids: &[String]) {
        let rest = &ids[self.fill_window(ids.iter().map(String::as_str))..];
        if !rest.is_empty() {
            (self.after, self.notes.unseen) = (rest.join("\n").into(), rest.len());
        }
    }

    /// Adds ids to the window while they fit, and returns their number.
    fn fill_window<'a>(&mut self, ids: impl Iterator<Item = &'a str>) -> usize {
        let window = &mut self.notes.window;
        let (before, mut bytes) = (window.len(), window.iter().map(|it| it.len() + 3).sum());
        let fits = |id: &&str| {
            bytes += id.len() + 3;
            WINDOW_BYTES_MAX >= bytes
        };
        window.extend(ids.take_while(fits).map(String::from));
        window.len() - before
    }
}

impl Queue {
    /// Returns those of these tasks that are not done. Fails if one does not exist, or is checked.
    pub(super) async fn unfinished(&self, ids: Vec<String>) -> Result<Vec<String>, TaskError> {
        ids.iter().try_for_each(|id| task::check_id(id))?;
        let id_if_checked = |id: String| async move {
            let found = self
                .entries()
                .find(self.checked_with_id(&id), false)
                .await?;
            Ok::<_, Error>(found.map(|_| id))
        };
        let found = stream::iter(ids.clone())
            .map(id_if_checked)
            .buffer_unordered(CONCURRENT)
            .inspect_ok(calls::progress_every(CONCURRENT));
        if let Some(id) = found
            .try_collect::<Vec<_>>()
            .await?
            .into_iter()
            .flatten()
            .next()
        {
            let reason = format!(
                "{id} is a checked task, whose result workers cannot check: wait for it instead"
            );
            return Err(TaskError::Invalid {
                what: "dependency",
                reason,
            });
        }
        let mut unfinished = Vec::new();
        for part in ids.chunks(16 * CONCURRENT) {
            for (id, found) in self.find_all(part.to_vec()).await? {
                match found.map(|it| it.task.state) {
                    None => return Err(self.gone(&id).await),
                    Some(TaskState::Done) => {}
                    Some(_) => unfinished.push(id),
                }
            }
        }
        Ok(unfinished)
    }

    /// Checks the dependencies of a claimed task, and returns its next version.
    pub(super) async fn check_dependencies(&self, mut task: Task) -> Result<Task, Error> {
        let mut rest = None;
        task.output = false.into();
        loop {
            let mut open = Vec::new();
            for (id, found) in self.find_all(task.notes.window.clone()).await? {
                let problem = match found {
                    None => "is gone: its result was dropped or removed, so it may have failed",
                    Some(found) if found.task.state == TaskState::Failed => "has failed",
                    Some(found) => {
                        open.extend((found.task.state != TaskState::Done).then_some(found));
                        continue;
                    }
                };
                return Ok(task
                    .released()
                    .abandoned(&format!("its dependency {id} {problem}")));
            }
            let is_half_empty = 2 * open.len() <= task.notes.window.len();
            task.notes.window = open.iter().map(|it| it.task.id.clone()).collect();
            if task.notes.unseen == 0 || !is_half_empty {
                return Ok(wait_for(task, open));
            }
            if rest.is_none() {
                rest = Some(self.download(&task.after).await?);
            }
            let ids: Vec<_> = match &rest {
                Some(Ok(Field::Text(text))) => text.lines().rev().take(task.notes.unseen).collect(),
                _ => Vec::new(),
            };
            let valid = ids
                .into_iter()
                .rev()
                .take_while(|id| task::check_id(id).is_ok());
            match task.fill_window(valid) {
                0 if open.is_empty() => {
                    return Ok(task.released().abandoned("its dependencies cannot be read"));
                }
                0 => return Ok(wait_for(task, open)),
                added => task.notes.unseen -= added,
            }
        }
    }

    /// Follows the step that has ended a check. One client stores that a task is behind a dependency, and then reads the
    /// dependency. Another one ends the block of the dependency, and then lists the tasks behind it. So at least one of them wakes
    /// the task.
    pub(super) async fn after_check(&self, checked: &Task) -> Result<(), Error> {
        if !checked.has_dependencies() {
            return self.wake_behind(&checked.id, None).await;
        }
        let Field::Text(id) = &checked.output else {
            return Ok(());
        };
        let dependency = self
            .find_all(vec![id.clone()])
            .await?
            .pop()
            .and_then(|it| it.1);
        match dependency.is_some_and(|it| it.task.has_dependencies()) {
            true => Ok(()),
            false => self.wake_behind(id, None).await,
        }
    }

    /// Causes a check of the tasks that are behind this one: now, or when the version `after` is replaced.
    pub(super) async fn wake_behind(
        &self,
        id: &str,
        after: Option<&VersionId>,
    ) -> Result<(), Error> {
        let blocked = (Position::State, TaskState::Blocked.name().into());
        let behind = self.list(self.template([blocked, (Position::Output, id.into())]));
        let wake = |stored: Result<Stored, Error>| async move {
            let mut stored = stored?;
            let mut woken = stored.task.clone().released();
            woken.output = false.into();
            if let Some(version) = after {
                woken = woken.blocked(version.clone(), Duration::ZERO);
            }
            match self.replace(&mut stored, Some(woken)).await {
                // The timer wakes a task that this client may not take.
                Ok(_) | Err(Error::Refused { .. }) => Ok(()),
                Err(error) => Err(error),
            }
        };
        behind
            .map(wake)
            .buffer_unordered(CONCURRENT)
            .inspect_ok(calls::progress_every(CONCURRENT))
            .try_collect()
            .await
    }

    /// Reads tasks. A malformed one counts as absent.
    async fn find_all(&self, ids: Vec<String>) -> Result<Vec<(String, Option<Stored>)>, Error> {
        let find = |id: String| async move {
            let found = self.entries().find(self.with_id(&id), false).await?;
            Ok((id, found.as_ref().and_then(Stored::of)))
        };
        let found = stream::iter(ids).map(find).buffered(CONCURRENT);
        found
            .inspect_ok(calls::progress_every(CONCURRENT))
            .try_collect()
            .await
    }
}

/// Returns the task blocked on one of these dependencies, or ready to run if there is none. Prefers dependencies that will change
/// soon, so that the results of the others are not dropped before the next check.
fn wait_for(task: Task, open: Vec<Stored>) -> Task {
    let changes_soon = |it: &Stored| {
        (
            !it.task.has_dependencies(),
            it.task.state >= TaskState::Waiting,
        )
    };
    let Some(last) = open.into_iter().max_by_key(changes_soon) else {
        return task.released().queued();
    };
    if last.task.has_dependencies() {
        let age_ms = now_ms().saturating_sub(task.pushed_ms());
        let pause = Duration::from_millis(age_ms / BEHIND_DIVISOR).clamp(BEHIND.0, BEHIND.1);
        return task.blocked_behind(&last.task.id, pause);
    }
    let is_running = last.task.state == TaskState::Running;
    let started = last.task.notes.started.filter(|_| is_running);
    let running_ms = started.map_or(0, |started| now_ms().saturating_sub(started));
    let pause = Duration::from_millis(running_ms / PAUSE_DIVISOR).min(PAUSE_MAX);
    task.blocked(last.version, pause)
}
