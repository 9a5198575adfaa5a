//! The operations of a task queue on its space.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use super::error::TaskError;
use super::task_tuple::{Holder, KINDS, RESULT, Row, State, TASK, TaskTuple};
use super::{find, id};
use crate::error::Error;
use crate::space::Space;
use crate::template;
use crate::template::TypedTemplate;

/// The first field of the tuple that closes a queue.
const CLOSED: &str = "tasks are closed";

#[derive(Clone, Debug)]
pub(crate) struct Queue {
    /// A raw handle, so that heartbeats and listings do not transfer large values.
    pub(super) space: Space,
    pub(crate) name: Arc<str>,
}

impl Queue {
    pub(crate) fn new(space: &Space, name: &str) -> Self {
        Self {
            space: space.raw(),
            name: name.into(),
        }
    }

    /// Replaces this revision of a task, or removes it if `new` is `None`. Returns false if another process has replaced or removed
    /// the revision.
    pub(crate) async fn replace(
        &self,
        old: &TaskTuple,
        new: Option<&TaskTuple>,
    ) -> Result<bool, Error> {
        let template = find::revision(old.revision, &old.id, &self.name);
        let space = self.writer(new.is_some_and(|new| new.is_report_after(old)));
        let replaced = match new.map(TaskTuple::to_row) {
            Some(row) => space.swapp(template, move |_| row.clone()).await?,
            None => self.space.inp(template).await?,
        };
        Ok(replaced.is_some())
    }

    /// Claims any task that matches, if there is one. The template must find tasks in this state.
    pub(crate) async fn claim(
        &self,
        state: State,
        template: TypedTemplate<Row>,
        holder: &Holder,
    ) -> Result<Option<TaskTuple>, Error> {
        let space = self.writer(state == State::Waiting);
        let taken = space.swapp(template, self.claiming(holder)).await?;
        Ok(taken
            .map(self.claiming(holder))
            .and_then(TaskTuple::from_row))
    }

    /// Claims a task in this state, waiting for one.
    pub(crate) async fn claim_next(
        &self,
        state: State,
        holder: &Holder,
    ) -> Result<Option<TaskTuple>, Error> {
        let template = find::in_state(state, &self.name);
        let space = self.writer(state == State::Waiting);
        let taken = space.swap(template, self.claiming(holder)).await?;
        Ok(TaskTuple::from_row(self.claiming(holder)(taken)))
    }

    /// Returns the tasks that match. A task that changes during the call may be missing, or appear in several revisions.
    pub(crate) async fn list(&self, template: TypedTemplate<Row>) -> Result<Vec<TaskTuple>, Error> {
        let rows = self.space.rd_all(template).await?;
        Ok(rows.into_iter().filter_map(TaskTuple::from_row).collect())
    }

    /// Returns a task that matches, if there is one.
    pub(crate) async fn read(
        &self,
        template: TypedTemplate<Row>,
    ) -> Result<Option<TaskTuple>, Error> {
        let found = self.space.rdp(template).await?;
        Ok(found.and_then(TaskTuple::from_row))
    }

    /// Returns whether the queue has no unfinished tasks. With `including_results`, unconfirmed results also count. A closed
    /// queue stays empty, unless a client retries a failed task.
    pub(crate) async fn is_empty(&self, including_results: bool) -> Result<bool, Error> {
        let has = async |kind| {
            let template = find::of_kind(kind, &self.name);
            self.space.rdp(template).await.map(|found| found.is_some())
        };
        // Looks for tasks twice, because a retry may turn a result into a task between the first two reads.
        let has_tasks =
            has(TASK).await? || (including_results && (has(RESULT).await? || has(TASK).await?));
        Ok(!has_tasks)
    }

    /// Returns whether a task still has to be done.
    pub(crate) async fn is_unfinished(&self, id: &str) -> Result<bool, Error> {
        let found = self.read(find::with_id(id, &self.name)).await?;
        Ok(found.is_some_and(|tuple| tuple.is_unfinished()))
    }

    pub(crate) async fn is_closed(&self) -> Result<bool, Error> {
        let closed = self.space.rdp(template![CLOSED, &*self.name]).await?;
        Ok(closed.is_some())
    }

    pub(crate) async fn wait_until_closed(&self) -> Result<(), Error> {
        self.space
            .rd(template![CLOSED, &*self.name])
            .await
            .map(drop)
    }

    pub(crate) async fn close(&self) -> Result<(), Error> {
        match self.is_closed().await? {
            true => Ok(()),
            false => self.space.out((CLOSED, &*self.name)).await.map(drop),
        }
    }

    /// Releases all tasks that a holder has claimed.
    pub(crate) async fn return_all(&self, holder: &str, state: State) -> Result<(), Error> {
        let template = find::held_by(holder, state, &self.name);
        while self
            .writer(false)
            .swapp(&template, self.changing(TaskTuple::returned))
            .await?
            .is_some()
        {}
        Ok(())
    }

    /// Removes all tuples of the queue. Returns the number of removed tasks.
    pub(crate) async fn clear(&self) -> Result<usize, Error> {
        let mut removed = 0;
        for kind in KINDS {
            while self
                .space
                .inp(find::of_kind(kind, &self.name))
                .await?
                .is_some()
            {
                removed += 1;
            }
        }
        while self
            .space
            .inp(template![CLOSED, &*self.name])
            .await?
            .is_some()
        {}
        Ok(removed)
    }

    /// Ends the claim of a holder that has exceeded its heartbeat timeout. Returns false if the task has changed meanwhile.
    pub(crate) async fn expire(&self, task: TaskTuple) -> Result<bool, Error> {
        let next = task.clone().expired();
        self.replace(&task, Some(&next)).await
    }

    /// Removes these new tasks if the queue was closed while the client wrote them, because all workers may have ended already.
    /// Claimed tasks stay. Fails with `TaskError::Closed` if it has removed a task.
    pub(crate) async fn withdraw_if_closed(&self, new: &[String]) -> Result<(), TaskError> {
        // A worker ends only after it has seen first that the queue is closed, and then that it is empty. So a task that a worker
        // missed was written after the queue was closed, and this check detects that.
        if !self.is_closed().await? {
            return Ok(());
        }
        let mut is_refused = false;
        for id in new {
            let template = find::revision(0, id, &self.name);
            is_refused |= self.space.inp(template).await?.is_some();
        }
        match is_refused {
            true => Err(self.closed_error()),
            false => Ok(()),
        }
    }

    pub(crate) fn closed_error(&self) -> TaskError {
        let queue = self.name.to_string();
        TaskError::Closed { queue }
    }

    /// Returns the handle for a swap. Only the claims and reports of a worker are its own statements. Other steps pass on an input
    /// or a result that another client has chosen.
    fn writer(&self, is_own_statement: bool) -> Space {
        let mut space = self.space.clone();
        space.entries.options.is_anonymous = !is_own_statement;
        space
    }

    /// Returns the function that claims a task. The timestamp of the claim is only for display, so it may differ between two calls
    /// with the same tuple.
    fn claiming(&self, holder: &Holder) -> impl Fn(Row) -> Row + Send + use<> {
        let holder = holder.clone();
        self.changing(move |task| task.claimed(&holder, now_ms()))
    }

    /// Returns the function that applies a step to the task in a tuple. A malformed tuple becomes a failed task. If it stayed, the
    /// caller would find it again and again.
    fn changing<S>(&self, step: S) -> impl Fn(Row) -> Row + Send + use<S>
    where
        S: Fn(TaskTuple) -> TaskTuple + Send,
    {
        let (space, queue) = (self.space.entries.name.clone(), Arc::clone(&self.name));
        move |row| match TaskTuple::from_row(row.clone()) {
            Some(task) => step(task).to_row(),
            None => TaskTuple::rejected(row, id::new(space.as_str(), &queue)).to_row(),
        }
    }
}

/// Returns the Unix time in milliseconds.
pub(crate) fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    u64::try_from(now.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}
