//! A common interface for ordinary and checked tasks, and the lookup by id.

use bts_core::ids::VersionId;

use super::counts;
use crate::access::now_ms;
use crate::error::Error;
use crate::error::failed::Failed;
use crate::tasks::checked::{self, Conclusion, DISPUTED, Tally, Verdict, entry};
use crate::tasks::ordinary;
use crate::tasks::record::tuple::Position;
use crate::tasks::record::{CANCELLED, Event, FailureReason, TaskState, Terms};
use crate::tasks::store::{Queue, Stored};
use crate::tuple::Field;

/// The outcome of a finished task.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Ended<R> {
    /// The result, or the failure.
    pub result: Result<R, Failed>,
    /// The answers of the attesters, if the task is [checked](crate::tasks::Tasks::checked).
    pub verdict: Option<Verdict>,
}

#[derive(Clone, Debug)]
pub(crate) enum Found {
    Ordinary(Box<Stored>),
    Checked(Box<Tally>),
}

/// Which task an id refers to.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Target {
    /// Any task with the id's submitter and name. If a faulty submitter has added a task of each
    /// kind, the checked task takes precedence.
    Any,
    /// Ordinary tasks are ignored.
    AnyChecked,
    /// The task in this entry.
    Ordinary(VersionId),
    Checked(VersionId),
}

/// A user's action on a task.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Intervention {
    Cancel,
    Retry,
    Remove,
}

impl Target {
    pub(crate) fn entry(&self) -> Option<&VersionId> {
        match self {
            Self::Ordinary(entry) | Self::Checked(entry) => Some(entry),
            Self::Any | Self::AnyChecked => None,
        }
    }

    pub(crate) async fn find(&self, queue: &Queue, id: &str) -> Result<Option<Found>, Error> {
        let checked = match self {
            Self::Ordinary(entry) => return Ok(queue.current(entry).await?.map(Found::from)),
            Self::Checked(entry) => entry::current(queue, entry).await?,
            Self::Any | Self::AnyChecked => {
                let (submitter, id) = queue.resolve("id", id)?;
                let checked = entry::with_id(queue, submitter, id);
                match tokio::try_join!(checked, queue.find(submitter, id))? {
                    (None, Some(stored)) if *self == Self::Any => return Ok(Some(stored.into())),
                    (checked, _) => checked,
                }
            }
        };
        match checked {
            Some(entry) => Found::settled(queue, entry).await,
            None => Ok(None),
        }
    }

    /// Returns the error for a task that [`find`](Self::find) did not find.
    pub(crate) async fn gone(&self, queue: &Queue, id: &str) -> Error {
        let mut note = None;
        if self.entry().is_none() {
            note = Box::pin(other_client_hint(queue, id)).await;
        }
        if *self == Self::AnyChecked {
            note.get_or_insert("only checked tasks were searched".into());
        }
        Box::pin(counts::gone(queue, id, note)).await
    }
}

/// Returns a hint if another client has a task with this id.
async fn other_client_hint(queue: &Queue, id: &str) -> Option<String> {
    let ordinary = queue.find_among(queue.with_id(id), |task| task.submitter() != queue.me());
    let checked = entry::find(queue, entry::in_queue(queue, [(Position::Id, id.into())]));
    let (ordinary, checked) = tokio::try_join!(ordinary, checked).ok()?;
    let mut submitters = ordinary
        .iter()
        .map(Stored::submitter)
        .chain(checked.iter().map(entry::Entry::submitter));
    let stranger = submitters.find(|submitter| *submitter != queue.me())?;
    let name = queue.qualify(stranger, id);
    Some(format!(
        "a plain id refers to your own tasks, but another client has the task {name}"
    ))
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
    /// Returns a checked task with its answers so far, unless the task was removed.
    pub(crate) async fn settled(queue: &Queue, entry: entry::Entry) -> Result<Option<Self>, Error> {
        Ok(Box::pin(Tally::settle(queue, entry)).await?.map(Self::from))
    }

    pub(crate) fn id(&self) -> &str {
        match self {
            Self::Ordinary(stored) => &stored.task.id,
            Self::Checked(tally) => &tally.entry.task.id,
        }
    }

    pub(crate) fn state(&self) -> TaskState {
        match self {
            Self::Ordinary(stored) => stored.task.state(),
            Self::Checked(tally) => tally.entry.task.state(),
        }
    }

    /// Returns the task's entry, terms and stored input.
    pub(crate) fn as_pushed(&self) -> (&VersionId, &Terms, &Field) {
        match self {
            Self::Ordinary(stored) => (&stored.version, &stored.task.terms, &stored.task.input),
            Self::Checked(tally) => {
                let entry::Entry { version, task, .. } = &tally.entry;
                (version, &task.terms, &task.input)
            }
        }
    }

    /// Returns the target that refers to this task, and never to a later task with the same id.
    pub(crate) fn target(&self) -> Target {
        match self {
            Self::Ordinary(stored) => Target::Ordinary(stored.version.at(0)),
            Self::Checked(tally) => Target::Checked(tally.entry.version.at(0)),
        }
    }

    /// Fails if this is the checked task of another client.
    pub(crate) fn check_own(&self, queue: &Queue) -> Result<(), Error> {
        match self {
            Self::Checked(tally) if !tally.is_own => Err(tally.entry.not_submitter(queue)),
            _ => Ok(()),
        }
    }

    /// Waits until the task has finished. Returns `None` if the task was removed.
    pub(crate) async fn until_ended(self, queue: &Queue) -> Result<Option<Self>, Error> {
        Ok(match self {
            _ if self.state().is_finished() => Some(self),
            Self::Ordinary(open) => {
                let phase = open.task.terms.last_phase();
                let ended = ordinary::until_ended(queue, &open.version, phase).await?;
                ended.map(Self::from)
            }
            Self::Checked(open) => {
                let decided = Box::pin(Tally::until_decided(queue, &open.entry.version));
                decided.await?.map(Self::from)
            }
        })
    }

    /// Reads the result of a finished task. Returns `None` if the result no longer exists.
    pub(crate) async fn ended(&self, queue: &Queue) -> Result<Option<Ended<Field>>, Error> {
        let tally = match self {
            Self::Checked(tally) => tally,
            Self::Ordinary(stored) => {
                let verdict = None;
                let result = ordinary::result_of(queue, stored).await?;
                return Ok(result.map(|result| Ended { result, verdict }));
            }
        };
        let mut tally = tally.clone();
        Box::pin(tally.read_lists(queue)).await?;
        let verdict = tally.verdict(queue);
        let unreadable = |why| format!("cannot read the agreed result: {why}");
        let result = match tally.entry.task.failure_reason() {
            None => match Box::pin(tally.agreed_output(queue)).await {
                Ok(result) => result,
                Err(unusable) => {
                    let why = unusable.into_defect()?;
                    Err(Failed::new(FailureReason::Invalid, unreadable(why)))
                }
            },
            Some(reason @ FailureReason::Cancelled) => Err(Failed::new(reason, CANCELLED.into())),
            Some(reason) => Err(Failed::new(reason, format!("{DISPUTED}: {verdict}"))),
        };
        let verdict = Some(verdict);
        Ok(Some(Ended { result, verdict }))
    }

    /// Changes the task if its state passes `qualifies`. Returns whether the task was changed, or
    /// `None` if the task was removed.
    pub(crate) async fn change(
        self,
        queue: &Queue,
        qualifies: impl Fn(TaskState) -> bool,
        intervention: Intervention,
    ) -> Result<Option<bool>, Error> {
        self.check_own(queue)?;
        let mut entry = match self {
            Self::Checked(tally) => tally.entry,
            Self::Ordinary(stored) => {
                let event = match intervention {
                    Intervention::Cancel => Event::Cancel,
                    Intervention::Retry => Event::Retry(queue.next_place()),
                    Intervention::Remove => Event::Remove,
                };
                return ordinary::change(queue, *stored, qualifies, &event).await;
            }
        };
        while qualifies(entry.task.state()) {
            let cancelled = entry.task.decided(Conclusion::Cancelled, now_ms());
            let is_changed = match intervention {
                Intervention::Cancel => entry.replace(queue, Some(cancelled)).await?,
                Intervention::Retry => Box::pin(checked::retry(queue, &mut entry)).await?,
                Intervention::Remove => entry.replace(queue, None).await?,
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
}

/// Turns an unreadable result into a failure, because any client can write an unreadable result,
/// which must not hide the other results.
pub(crate) fn or_failed(
    read: Result<Option<Ended<Field>>, Error>,
) -> Result<Option<Ended<Field>>, Error> {
    match read {
        Err(Error::BadValue { reason, .. }) => Ok(Some(failure(Failed::unreadable(reason)))),
        read => read,
    }
}

pub(crate) fn failure(failed: Failed) -> Ended<Field> {
    Ended {
        result: Err(failed),
        verdict: None,
    }
}
