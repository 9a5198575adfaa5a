//! Checked tasks, which run once for each of several *owners*, and succeed if enough of them deliver equal results.
//!
//! The task itself is an entry that only its submitter can take, and that no worker claims. Its [`Roster`] names one *run* for each
//! owner: an ordinary task that only this owner can take, and that ends with the entry of the checked task.
//!
//! Any client can write tuples that look like these, and a malicious owner can swap its run for anything. So fields only serve to
//! find tuples. A task counts only if the submitter is its author, and has signed its roster and its access lists. A run counts only if the
//! submitter has signed it, and the roster has the id of its entry.
//!
//! Only the submitter can decrypt the answers. Each client with its key copies new answers into the roster when it looks at the
//! task, and ends the task in the same swap. So an owner cannot change an answer that has counted, and the end is final.

mod answer;
mod receipt;
mod tally;
mod verdict;

use std::collections::BTreeSet;
use std::time::Duration;

use bts_core::codec;
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};

use super::Tasks;
use super::error::TaskError;
use super::queue::{Queue, Stored};
use super::task::{CANCELLED, CHECKED, Owner, Position, Spec, Task, TaskState};
use crate::access::{Access, millis, now_ms};
use crate::error::Error;
use crate::large::reference::bytes_of;
use crate::tuple::Field;

pub(super) use receipt::Fingerprint;
pub use receipt::{Receipt, ReceiptError, Scope, Verified};
pub use verdict::{Stance, Verdict, Vote};

/// So that the roster with all answers fits into a task.
const OWNERS_MAX: usize = 32;
const DEADLINE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Who runs a [checked](Tasks::checked) task, and when it ends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Check {
    owners: Vec<PublicKey>,
    agree: Option<usize>,
    deadline: Duration,
}

/// What a checked task stores in place of an output.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Roster {
    agree: usize,
    /// The time from the push, or from the end of its delay, until the deadline.
    time_ms: u64,
    input: Fingerprint,
    owners: Vec<PublicKey>,
    /// The entry and the id of each owner's run. A proposal has none.
    runs: Vec<(VersionId, String)>,
    /// The answers that have counted, encrypted by the submitter for itself.
    answers: Vec<u8>,
}

/// Whether a worker is to execute a run.
pub(super) enum Wanted {
    Yes,
    /// The task is gone or cancelled, or the run is forged.
    No,
    /// This worker must leave the run alone, for this reason.
    NotHere(String),
}

impl Check {
    /// Lets each of these client keys run the task. There may be up to 32.
    pub fn by(owners: impl IntoIterator<Item = PublicKey>) -> Self {
        Self {
            owners: owners.into_iter().collect(),
            agree: None,
            deadline: DEADLINE,
        }
    }

    /// Sets how many owners must deliver equal results. The default and the minimum is a majority.
    #[must_use]
    pub fn agree(self, owners: impl Into<Option<usize>>) -> Self {
        let agree = owners.into();
        Self { agree, ..self }
    }

    /// Sets the time after which a task without agreement is disputed. It begins with the push, or after the delay. The default is
    /// a week.
    #[must_use]
    pub fn deadline(self, deadline: impl Into<Option<Duration>>) -> Self {
        let deadline = deadline.into().unwrap_or(DEADLINE);
        Self { deadline, ..self }
    }

    pub(super) fn owner_count(&self) -> usize {
        self.owners.len()
    }

    /// Turns a new task into a checked one.
    pub(super) fn apply(&self, task: &mut Task) {
        let roster = Roster {
            agree: self.agree.unwrap_or(majority(self.owners.len())),
            time_ms: millis(self.deadline),
            input: Fingerprint::of(&task.input),
            owners: self.owners.clone(),
            runs: Vec::new(),
            answers: Vec::new(),
        };
        (task.after, task.state) = (CHECKED.into(), TaskState::Blocked);
        task.output = roster.to_field();
    }
}

impl<T, R> Tasks<T, R> {
    /// Returns a handle whose tasks, also those of [`map`](Self::map), run once for each of several owners. An *owner* is a client
    /// key, which may run any number of ordinary workers. A task succeeds when enough owners deliver equal results. It fails as
    /// *disputed* when that has become impossible, or at its deadline.
    ///
    /// The result is right if tasks are deterministic, at most `f` replicas are faulty, and fewer owners collude than must agree.
    /// Only this client key can read results, and learn from the [`Verdict`] who agrees. So a task ends only when a client with this
    /// key waits for it, shows it, or reads the results of its queue. Workers should [name](Self::trusting) whom they serve, or a
    /// cheat can get their result by pushing the same input.
    ///
    /// Fails with [`TaskError::Invalid`] if an owner is named twice, or if less than a majority has to agree.
    ///
    /// ```
    /// use bts_client::tasks::Check;
    ///
    /// # #[tokio::main] async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let cluster = bts_cluster::Cluster::start_with_faulty(4, 1, &["alice", "paris", "oslo", "lima"])?;
    /// # let connect = async |name| bts_client::Client::connect(bts_client::Config::load(cluster.settings(name)).unwrap()).await;
    /// # let (alice, paris, oslo, lima) = (connect("alice").await?, connect("paris").await?, connect("oslo").await?, connect("lima").await?);
    /// for (owner, error) in [(&paris, 0), (&oslo, 0), (&lima, 1)] {
    ///     let squares = owner.space("default")?.tasks::<u64, u64>("squares");
    ///     let worker = squares.trusting([alice.public_key()]).worker();
    ///     tokio::spawn(worker.run(move |number| async move { number * number + error }));
    /// }
    /// let owners = [&paris, &oslo, &lima].map(|it| it.public_key());
    /// let squares = alice.space("default")?.tasks::<u64, u64>("squares").checked(Check::by(owners))?;
    /// let ended = squares.push(7).await?.ended().await?;
    /// assert_eq!(ended.result?, 49);
    ///
    /// let receipt = ended.verdict.and_then(|it| it.receipt).expect("the task has succeeded");
    /// receipt.verify(&owners, None, &7, &49)?;
    /// # Ok(()) }
    /// ```
    pub fn checked(self, check: Check) -> Result<Self, TaskError> {
        let what = "check";
        threshold(&check.owners, check.agree)
            .map_err(|reason| TaskError::Invalid { what, reason })?;
        let check = Some(check);
        Ok(Self { check, ..self }.only_checked())
    }

    /// Returns a handle whose [`task`](Self::task), [`results`](Self::results) and [`follow`](Self::follow) ignore ordinary tasks, which
    /// any client can push with any id and result. A [checked](Self::checked) handle does so too.
    #[must_use]
    pub fn only_checked(mut self) -> Self {
        self.queue.is_only_checked = true;
        self
    }
}

impl Roster {
    fn of(task: &Task) -> Option<Self> {
        let roster: Self = codec::decode_payload(bytes_of(&task.output)).ok()?;
        let is_valid = threshold(&roster.owners, Some(roster.agree)).is_ok();
        (is_valid && roster.runs.len() <= roster.owners.len()).then_some(roster)
    }

    fn to_field(&self) -> Field {
        Field::Bytes(codec::encode(self))
    }

    /// In Unix milliseconds, by the clock of the submitter.
    fn deadline_ms(&self, task: &Task) -> u64 {
        let start = task.notes.due.unwrap_or(task.pushed_ms());
        start.saturating_add(self.time_ms)
    }
}

impl Task {
    /// Fails if this checked task has another input than `new`, or needs other owners to agree.
    pub(super) fn check_same_roster(&self, new: &Self) -> Result<(), String> {
        let terms = |it: Roster| (it.input, it.agree, BTreeSet::from_iter(it.owners));
        match Roster::of(self).map(terms) == Roster::of(new).map(terms) {
            true => Ok(()),
            false => Err("the task has another input, other owners or another threshold".into()),
        }
    }
}

impl Queue {
    /// Reads the checked task with this id. Prefers that of `submitter`. If that one is being swapped, the task of another client
    /// can hide it, so only `None` proves anything.
    pub(super) async fn find_checked(
        &self,
        id: &str,
        submitter: PublicKey,
    ) -> Result<Option<FoundVersion>, Error> {
        let is_genuine = |found: &FoundVersion| self.is_submitted_by(found, submitter);
        self.find_preferring(self.checked_with_id(id), is_genuine)
            .await
    }

    pub(super) fn checked_with_id(&self, id: &str) -> Template {
        self.template([(Position::Id, id.into()), (Position::After, CHECKED.into())])
    }

    /// Reads the checked task with this id that this client key has pushed.
    pub(super) async fn find_own_checked(&self, id: &str) -> Result<Option<Stored>, Error> {
        let found = self.find_checked(id, self.me()).await?;
        let found = found.as_ref().and_then(Stored::of);
        Ok(found.filter(|it| self.has_submitted(it)))
    }

    /// Returns whether this client key has written and signed this version of a checked task.
    pub(super) fn has_submitted(&self, stored: &Stored) -> bool {
        self.checked_submitter(stored) == Some(self.me())
    }

    /// Returns whether `submitter` has written and signed this version of a checked task.
    pub(super) fn is_submitted_by(&self, found: &FoundVersion, submitter: PublicKey) -> bool {
        // The first test saves verifying the imitations of other clients.
        found.author() == Some(submitter)
            && Stored::of(found).is_some_and(|it| self.checked_submitter(&it).is_some())
    }

    fn checked_submitter(&self, stored: &Stored) -> Option<PublicKey> {
        let author = stored.author.filter(|_| stored.task.is_checked())?;
        // A copy that the submitter has loaded from a dump has the signature, but not the access lists.
        let submitter = self.submitter_of(&stored.task);
        submitter.filter(|it| *it == author && stored.has_signed_access())
    }

    /// Fails if this is the checked task of another client.
    pub(super) fn check_submitter(&self, stored: &Stored) -> Result<(), TaskError> {
        if !stored.task.is_checked() || self.has_submitted(stored) {
            return Ok(());
        }
        if stored.author == Some(self.me()) {
            return Err(stored.malformed().into());
        }
        let (id, submitter) = (stored.task.id.clone(), self.name_of(stored.signer));
        Err(TaskError::NotSubmitter { id, submitter })
    }

    /// Writes the runs for `task`, and returns it as an open task. The runs begin when it has replaced the version `current`.
    pub(super) async fn with_runs(&self, current: &Stored, mut task: Task) -> Result<Task, Error> {
        let mut roster = Roster::of(&task).ok_or_else(|| current.malformed())?;
        let delay = Duration::from_millis(task.notes.due.unwrap_or(0).saturating_sub(now_ms()));
        let write = async |owner: &PublicKey| {
            let spec = Spec {
                priority: task.spec.priority,
                limits: task.spec.limits,
                not_before: task.spec.not_before,
                is_line: task.spec.is_line,
                owner: Some(Owner {
                    entry: current.version.at(0),
                    token: task.owner_token().unwrap_or(0),
                }),
                ..Spec::default()
            };
            let mut run = Task::new(&self.name, task.input.clone(), spec);
            (run.after, run.notes.due) = (Task::run_marker(&task.id), task.notes.due);
            let mut run = run.blocked(current.version.clone(), delay);
            let access = Access {
                read: current.access.read.clone(),
                take: Some(vec![*owner]),
            };
            self.sign_task(&mut run, &access);
            let (entry, _) = self.entries().write(run.content(&access)).await?;
            Ok::<_, Error>((entry, run.id))
        };
        roster.runs = try_join_all(roster.owners.iter().map(write)).await?;
        roster.answers.clear();
        task.output = roster.to_field();
        let deadline_ms = roster.deadline_ms(&task);
        Ok(task.undecided(deadline_ms))
    }

    /// Returns the access lists for a new checked task: its owners may read it, and only this client may take it.
    pub(super) fn access_to_checked(&self, task: &Task) -> Access {
        let mut read = self.entries().options.access.read.clone();
        if let Some((read, roster)) = read.as_mut().zip(Roster::of(task)) {
            let missing = Vec::from_iter(roster.owners.iter().filter(|it| !read.contains(it)));
            read.extend(missing);
        }
        let take = Some(vec![self.me()]);
        Access { read, take }
    }

    /// Returns whether the submitter wants this client to execute a run of the task `id`.
    pub(super) async fn wants_run(&self, id: &str, run: &Stored) -> Result<Wanted, Error> {
        let submitter = *run.version.origin();
        if let Err(why) = self.check_trusted(submitter) {
            return Ok(Wanted::NotHere(format!("the task {why}")));
        }
        // Even a worker that serves all clients checks this, because its answer names the submitter.
        if self.submitter_of(&run.task) != Some(submitter) {
            return Ok(Wanted::No);
        }
        let Some(found) = self.find_checked(id, submitter).await? else {
            return Ok(Wanted::No);
        };
        if found.author() != Some(submitter) {
            return Ok(Wanted::NotHere("its checked task was not found".into()));
        }
        let parent = run.task.spec.owner.as_ref().map(|it| &it.entry);
        if parent != Some(&found.id.at(0)) || !self.is_submitted_by(&found, submitter) {
            return Ok(Wanted::No);
        }
        let is_cancelled = |it: &Task| it.notes.errors.last().is_some_and(|it| it == CANCELLED);
        let task = Task::parse(&found.tuple).filter(|it| !is_cancelled(it));
        let is_listed = task.as_ref().and_then(Roster::of).is_some_and(|roster| {
            let mut seats = roster.owners.iter().zip(&roster.runs);
            seats.any(|(owner, (entry, _))| *owner == self.me() && *entry == run.version.at(0))
        });
        Ok(if is_listed { Wanted::Yes } else { Wanted::No })
    }
}

fn majority(owners: usize) -> usize {
    owners / 2 + 1
}

/// Returns how many of these owners must agree. With less than a majority, two different results could both succeed.
fn threshold(owners: &[PublicKey], agree: Option<usize>) -> Result<usize, String> {
    let (all, least) = (owners.len(), majority(owners.len()));
    match agree.unwrap_or(least) {
        _ if !(1..=OWNERS_MAX).contains(&all) => {
            Err(format!("name 1 to {OWNERS_MAX} owners, not {all}"))
        }
        _ if BTreeSet::from_iter(owners).len() < all => Err("an owner is named twice".into()),
        agree if agree > all => Err(format!(
            "{agree} owners cannot agree if only {all} are named"
        )),
        agree if agree < least => Err(format!(
            "a majority of the {all} owners must agree, which is at least {least}, not {agree}"
        )),
        agree => Ok(agree),
    }
}
