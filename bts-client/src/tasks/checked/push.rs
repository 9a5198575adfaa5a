//! Adds a checked task with its runs.

use bts_core::content::NewTuple;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use futures_util::future::try_join_all;

use super::check::Check;
use super::entry::{self, Entry};
use super::record::{Checked, FIELDS, Roster, Round};
use crate::access::{Access, millis};
use crate::error::Error;
use crate::large;
use crate::tasks::local::scan::Scanned;
use crate::tasks::ordinary::unique::{Candidate, Pushed, push_once};
use crate::tasks::record::bundle::Bundle;
use crate::tasks::record::tuple::INPUT_BYTES_MAX;
use crate::tasks::record::{Parent, Status, Task, Terms};
use crate::tasks::store::Queue;

/// Adds a checked task, unless this client already has a task with the same id. Fails if
/// the existing task has a different input or check.
pub(crate) async fn push(
    queue: &Queue,
    check: &Check,
    task: &Task,
    files: &[Scanned],
) -> Result<Pushed<Entry>, Error> {
    let input =
        Bundle::open(task.terms.form, task.input.clone()).map_err(Error::invalid("task"))?;
    let roster = Roster {
        attesters: check.attesters.clone(),
        agree: check.threshold().map_err(Error::invalid("check"))?,
        time_ms: millis(check.deadline),
        input: input.fingerprint(),
        round: Round {
            place: task.history.place,
            ..Round::default()
        },
    };
    let task = Checked {
        id: task.id.clone(),
        input: task.input.clone(),
        terms: task.terms.clone(),
        roster,
        signature: String::new(),
    };
    let new = New { queue, task, files };
    let pushed = Box::pin(push_once(queue, &new.task.id, &new)).await?;
    if let Pushed::Existing(older) = &pushed
        && !older.task.has_same_check(&new.task)
    {
        let difference =
            "the task has another input, other files, other attesters or another threshold";
        return Err(Error::IdInUse {
            id: new.task.id,
            difference: difference.into(),
        });
    }
    Ok(pushed)
}

/// Makes all attesters run a task of this client again. Returns false if the version was stale.
pub(crate) async fn retry(queue: &Queue, ended: &mut Entry) -> Result<bool, Error> {
    let next = with_runs(queue, ended, queue.next_place()).await?;
    ended.replace(queue, Some(next)).await
}

/// Writes the runs of a new round, and returns the task that lists these runs. The runs are blocked
/// until the returned task replaces the version `current`.
async fn with_runs(queue: &Queue, current: &Entry, place: u64) -> Result<Checked, Error> {
    let mut task = current.task.clone();
    let run_id = Queue::new_id();
    let terms = Terms {
        parent: Some(Parent::Task(current.version.at(0), task.id.clone())),
        ..task.terms.clone()
    };
    let write = async |attester: &PublicKey| {
        let mut run = queue.new_task(task.input.clone(), terms.clone());
        run.id = run_id.clone();
        run.status = Status::Blocked(current.version.clone());
        let access = Access {
            read: current.access.read.clone(),
            take: Some(vec![*attester]),
        };
        let draft = queue.draft(run, access, Task::content);
        queue
            .entries()
            .write_draft(draft)
            .await
            .map(|(entry, _)| entry)
    };
    let runs = try_join_all(task.roster.attesters.iter().map(write)).await?;
    task.roster.round = Round {
        place,
        run_id,
        runs,
        ..Round::default()
    };
    Ok(task)
}

struct New<'a> {
    queue: &'a Queue,
    task: Checked,
    files: &'a [Scanned],
}

impl New<'_> {
    /// Returns the access lists: the attesters may read the task, and only this client may take it.
    fn access(&self) -> Access {
        let read = self.queue.readers_with(Some(&self.task.roster.attesters));
        let take = Some(vec![self.queue.me()]);
        Access { read, take }
    }
}

impl Candidate for New<'_> {
    type Task = Entry;

    fn parse(&self, found: &FoundVersion) -> Option<Entry> {
        Entry::verify(self.queue, found).ok()
    }

    async fn propose(&self) -> Result<VersionId, Error> {
        let access = self.access();
        let mut task = self.task.clone();
        let input = [(&mut task.input, INPUT_BYTES_MAX)];
        let uploads = self.queue.upload(self.files, input, &access).await?;
        let draft = entry::draft(self.queue, task, access.clone());
        let proposal = large::write_task(self.queue.entries(), draft, uploads).await?;
        let group = self.task.terms.group.as_ref();
        self.queue
            .bind(&self.task.id, &proposal, &access, group, FIELDS)
            .await?;
        Ok(proposal)
    }

    async fn accepted(&self, proposal: Entry) -> Result<NewTuple, Error> {
        let place = proposal.task.roster.round.place;
        let mut task = with_runs(self.queue, &proposal, place).await?;
        Ok(proposal.next_content(self.queue, &mut task))
    }
}
