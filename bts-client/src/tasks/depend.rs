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
//!
//! Any client can change the window. So a worker that verifies signatures signs the window that it leaves. If it finds one without
//! a signature that the submitter would accept, it begins again with the list that the submitter has signed.

use std::collections::HashMap;
use std::time::Duration;

use bts_core::ids::{PublicKey, VersionId};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::error::TaskError;
use super::queue::{CONCURRENT, Queue, Stored};
use super::results::Handle;
use super::task::{self, Position, Task, TaskState, WINDOW_BYTES_MAX};
use super::trust::Signed;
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
const UNREADABLE: &str = "its dependencies cannot be read";

/// A task for [`Push::after`](super::Push::after). An id names the task that has it now. A [`Handle`] names the task of its push.
/// Only [trusting](super::Tasks::trusting) submitters and workers refuse a later task that takes over the id.
#[derive(Clone, Debug)]
pub struct Dependency {
    id: String,
    nonce: Option<u64>,
}

/// The contents of [`Task::after`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Dependencies {
    /// The id and the nonce of each task that was not done at the time of the push.
    tasks: Vec<(String, u64)>,
    /// The clients that the submitter trusts. The workers of a queue need not trust each other.
    trusted: Option<Vec<PublicKey>>,
}

impl<S: Into<String>> From<S> for Dependency {
    fn from(id: S) -> Self {
        Self {
            id: id.into(),
            nonce: None,
        }
    }
}

impl<R> From<&Handle<R>> for Dependency {
    fn from(handle: &Handle<R>) -> Self {
        Self {
            id: handle.id().into(),
            nonce: handle.queue.only_push,
        }
    }
}

impl Task {
    pub(super) fn depend_on(&mut self, all: &Dependencies) {
        if !all.tasks.is_empty() {
            self.after = serde_json::to_string(all).expect("it has no maps").into();
            self.reset_window(all);
        }
    }

    fn reset_window(&mut self, all: &Dependencies) {
        self.notes.window.clear();
        self.notes.unseen = all.tasks.len();
        self.advance_window(all);
    }

    /// Moves unseen dependencies into the window, and returns their number.
    fn advance_window(&mut self, all: &Dependencies) -> usize {
        let seen = all.tasks.len().saturating_sub(self.notes.unseen);
        let ids = all.tasks[seen..].iter().map(|(id, _)| id.as_str());
        let added = self.fill_window(ids.take_while(|id| task::check_id(id).is_ok()));
        self.notes.unseen -= added;
        added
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
    pub(super) async fn unfinished(&self, after: &[Dependency]) -> Result<Dependencies, TaskError> {
        let ids = Vec::from_iter(after.iter().map(|it| it.id.clone()));
        ids.iter().try_for_each(|id| task::check_id(id))?;
        let id_if_checked = |id: String| async move {
            let found = self
                .entries()
                .find(self.checked_with_id(&id), false)
                .await?;
            Ok::<_, Error>(found.map(|_| id))
        };
        let found = stream::iter(ids)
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
        let mut tasks = Vec::new();
        for part in after.chunks(16 * CONCURRENT) {
            let ids = Vec::from_iter(part.iter().map(|it| it.id.clone()));
            for ((id, found), wanted) in self.find_all(ids).await?.into_iter().zip(part) {
                let is_wanted = |it: &Task| wanted.nonce.is_none_or(|nonce| nonce == it.spec.nonce);
                let Some(task) = found.map(|it| it.task).filter(is_wanted) else {
                    return Err(self.gone(&id).await);
                };
                if task.state != TaskState::Done || self.check_result(&task).is_err() {
                    tasks.push((id, task.spec.nonce));
                }
            }
        }
        let trusted = self.trusted.as_deref().map(Vec::from);
        Ok(Dependencies { tasks, trusted })
    }

    /// Checks the dependencies of a claimed task, and returns its next version. Returns `None` if there is nothing left to check.
    pub(super) async fn check_dependencies(&self, task: &Task) -> Result<Option<Task>, Error> {
        let has_list = task.after != false.into() && task.run_of().is_none();
        let must_verify = has_list && self.trusted.is_some();
        if !must_verify && !task.has_dependencies() {
            return Ok(None);
        }
        let mut task = task.clone();
        let all = match self.download(&task.after).await? {
            Ok(Field::Text(json)) => serde_json::from_str::<Dependencies>(&json).ok(),
            _ => None,
        };
        let Some(all) = all else {
            return Ok(Some(task.released().abandoned(UNREADABLE)));
        };
        let mut as_submitter = self.clone();
        if must_verify {
            as_submitter.trusted = all.trusted.as_deref().map(Into::into);
            let signer = self.worker_of(&task, Signed::progress(&task));
            if !signer.is_some_and(|it| it == self.me() || as_submitter.check_trusted(it).is_ok()) {
                task.reset_window(&all);
            } else if !task.has_dependencies() && task.notes.unseen == 0 {
                return Ok(None);
            }
        }
        let mut next = as_submitter.check_window(task, &all).await?;
        next.notes.signature = self.sign_work(&next, Signed::progress(&next));
        Ok(Some(next))
    }

    /// Replaces the dependencies in the window that are done, and returns the next version of the task.
    async fn check_window(&self, mut task: Task, all: &Dependencies) -> Result<Task, Error> {
        let nonces: HashMap<_, _> = all.tasks.iter().cloned().collect();
        task.output = false.into();
        loop {
            let mut open = Vec::new();
            for (id, found) in self.find_all(task.notes.window.clone()).await? {
                let is_same_push = |it: &Stored| nonces.get(&id) == Some(&it.task.spec.nonce);
                let problem = match found.filter(|it| self.trusted.is_none() || is_same_push(it)) {
                    None => "is gone: its result was dropped or removed, so it may have failed",
                    Some(found) if found.task.state == TaskState::Failed => "has failed",
                    Some(found) if found.task.state != TaskState::Done => {
                        open.push(found);
                        continue;
                    }
                    Some(done) if self.check_result(&done.task).is_ok() => continue,
                    Some(_) => "lacks the signatures of clients that the submitter trusts",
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
            match task.advance_window(all) {
                0 if open.is_empty() => return Ok(task.released().abandoned(UNREADABLE)),
                0 => return Ok(wait_for(task, open)),
                _ => {}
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
