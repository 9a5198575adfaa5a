//! A task of either kind, and how to find it by its id.

use bts_core::ids::VersionId;

use super::checked::{self, DISPUTED, Decision, Tally, Verdict, entry};
use super::record::tuple::Position;
use super::record::{CANCELLED, Event, FailureReason, Task, TaskState};
use super::store::{Queue, Stored};
use super::submit;
use crate::access::now_ms;
use crate::error::Error;
use crate::failed::Failed;
use crate::tuple::Field;

/// How a task has ended.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Ended<R> {
    /// The result, or why there is none.
    pub result: Result<R, Failed>,
    /// Who agrees, if the task is [checked](super::Tasks::checked).
    pub verdict: Option<Verdict>,
}

#[derive(Debug)]
pub(super) enum Found {
    Ordinary(Box<Stored>),
    Checked(Box<Tally>),
}

/// The task that an id stands for.
#[derive(Clone, Debug)]
pub(super) enum Target {
    /// A checked task of this client comes first, because any client can write an ordinary one with the same id, and with any result.
    Any,
    /// Ordinary tasks are ignored.
    AnyChecked,
    /// The task in this entry, while it has this nonce.
    Ordinary(VersionId, u64),
    Checked(VersionId),
}

/// What a user does to a task.
#[derive(Clone, Copy, Debug)]
pub(super) enum Change {
    Cancel,
    Retry,
    Remove,
}

impl Target {
    /// Fails with [`Error::Unreadable`] if the task with this id is malformed, or has another version.
    pub(super) async fn find(&self, queue: &Queue, id: &str) -> Result<Option<Found>, Error> {
        let with_id = || [(Position::Id, id.into())];
        let checked = match self {
            Self::Ordinary(entry, nonce) => {
                let current = queue.current(entry).await?;
                return Ok(current
                    .filter(|it| it.task.terms.nonce == *nonce)
                    .map(Found::from));
            }
            Self::Checked(entry) => entry::current(queue, entry).await?,
            Self::Any | Self::AnyChecked => {
                let own = entry::find_own(queue, entry::own(queue, with_id()));
                let ordinary = queue.entries().find(queue.with_id(id), false);
                match tokio::try_join!(own, ordinary)? {
                    (Some((_, own)), _) => Some(own),
                    (None, Some(found)) if matches!(self, Self::Any) => {
                        return Ok(Some(Stored::of(&found)?.into()));
                    }
                    (None, _) => {
                        let foreign = queue
                            .entries()
                            .find(entry::in_queue(queue, with_id()), false);
                        foreign.await?.as_ref().map(entry::Entry::of).transpose()?
                    }
                }
            }
        };
        match checked {
            Some(entry) => Found::settled(queue, entry).await,
            None => Ok(None),
        }
    }
}

impl From<Stored> for Found {
    fn from(stored: Stored) -> Self {
        Self::Ordinary(Box::new(stored))
    }
}

impl From<Tally> for Found {
    fn from(tally: Tally) -> Self {
        Self::Checked(Box::new(tally))
    }
}

impl Found {
    /// Returns a checked task with its answers so far, unless it is gone.
    pub(super) async fn settled(queue: &Queue, entry: entry::Entry) -> Result<Option<Self>, Error> {
        Ok(Box::pin(Tally::settle(queue, entry)).await?.map(Self::from))
    }

    pub(super) fn state(&self) -> TaskState {
        match self {
            Self::Ordinary(stored) => stored.task.state(),
            Self::Checked(tally) => tally.entry.task.state(),
        }
    }

    /// Returns the target that stands for this task, and for no later one with its id.
    pub(super) fn target(&self) -> Target {
        match self {
            Self::Ordinary(it) => Target::Ordinary(it.version.at(0), it.task.terms.nonce),
            Self::Checked(tally) => Target::Checked(tally.entry.version.at(0)),
        }
    }

    /// Fails if this is the checked task of another client.
    pub(super) fn check_submitter(&self, queue: &Queue) -> Result<(), Error> {
        match self {
            Self::Checked(tally) if !tally.is_own => Err(tally.entry.not_submitter(queue)),
            _ => Ok(()),
        }
    }

    /// Waits until the task has finished. Returns `None` if it is gone.
    pub(super) async fn until_ended(self, queue: &Queue) -> Result<Option<Self>, Error> {
        Ok(match self {
            _ if self.state().is_finished() => Some(self),
            Self::Ordinary(open) => {
                let terms = &open.task.terms;
                let ended = submit::until_ended(queue, &open.version, terms.last_phase()).await?;
                ended
                    .filter(|it| it.task.terms.nonce == terms.nonce)
                    .map(Self::from)
            }
            Self::Checked(open) => {
                let decided = Box::pin(Tally::until_decided(queue, &open.entry.version));
                decided.await?.map(Self::from)
            }
        })
    }

    /// Reads the result of a finished task. Returns `None` if it is gone.
    pub(super) async fn ended(&self, queue: &Queue) -> Result<Option<Ended<Field>>, Error> {
        let tally = match self {
            Self::Checked(tally) => tally,
            Self::Ordinary(stored) => {
                let verdict = None;
                let result = submit::result_of(queue, &stored.version, &stored.task).await?;
                return Ok(result.map(|result| Ended { result, verdict }));
            }
        };
        let verdict = tally.verdict(queue);
        let unreadable = |why| format!("cannot read the agreed result: {why}");
        let result = match tally.entry.task.failure_reason() {
            None => {
                let output = Box::pin(tally.agreed_output(queue)).await?;
                output.map_err(|why| Failed::new(FailureReason::Invalid, unreadable(why)))
            }
            Some(reason @ FailureReason::Cancelled) => Err(Failed::new(reason, CANCELLED.into())),
            Some(reason) => Err(Failed::new(reason, format!("{DISPUTED}: {verdict}"))),
        };
        let verdict = Some(verdict);
        Ok(Some(Ended { result, verdict }))
    }

    /// Changes the task if its state qualifies. Returns whether it did, or `None` if the task is gone.
    pub(super) async fn change(
        self,
        queue: &Queue,
        qualifies: impl Fn(TaskState) -> bool,
        change: Change,
    ) -> Result<Option<bool>, Error> {
        self.check_submitter(queue)?;
        let mut entry = match self {
            Self::Checked(tally) => tally.entry,
            Self::Ordinary(stored) => {
                let event = match change {
                    Change::Cancel => Event::Cancel,
                    Change::Retry => Event::Retry(queue.next_place()),
                    Change::Remove => Event::Remove,
                };
                return submit::change(queue, *stored, qualifies, &event).await;
            }
        };
        while qualifies(entry.task.state()) {
            let cancelled = entry.task.decided(Decision::Cancelled, now_ms());
            let is_changed = match change {
                Change::Cancel => entry.replace(queue, Some(cancelled)).await?,
                Change::Retry => Box::pin(checked::retry(queue, &mut entry)).await?,
                Change::Remove => entry.replace(queue, None).await?,
            };
            if is_changed {
                return Ok(Some(true));
            }
            match entry::current(queue, &entry.version).await? {
                Some(later) if later.is_own(queue) => entry = later,
                _ => return Ok(None),
            }
        }
        Ok(Some(false))
    }

    /// Returns a worker that has finished this task, or one of its runs, with another command than this one.
    pub(super) async fn worker_with_other_command(
        &self,
        queue: &Queue,
        command: u32,
    ) -> Result<Option<String>, Error> {
        let worker_of = |task: &Task| {
            let history = &task.history;
            let has_run = task.state() == TaskState::Done || history.failures > 0;
            (has_run && history.command != Some(command)).then(|| history.worker.clone())
        };
        Ok(match self {
            Self::Ordinary(stored) => worker_of(&stored.task),
            Self::Checked(tally) => {
                let runs = tally.all_runs(queue).await?;
                runs.iter().find_map(|it| worker_of(&it.task))
            }
        })
    }
}
