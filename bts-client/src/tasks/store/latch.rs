//! Latches: entries that notify dependent tasks of the outcome of a dependency.
//!
//! A blocked task names a version of another entry as the parent of its timer, so that the
//! replicas wake the task. The parent cannot be the dependency itself, because each claim renewal
//! replaces the dependency, and the result may be removed before the dependant reads it. A push
//! therefore writes a *latch* for each unfinished dependency, and marks the dependency as awaited.
//! Only four events change a latch:
//!
//! - The dependency succeeds. Its worker stores the proof of success in the latch, which then
//!   outlives the dependency.
//! - The dependency fails or is cancelled. The latch is rewritten, and the new version wakes the
//!   dependants. Its rank tells the outcome to workers that may not read the dependency.
//! - A dependency with a read list is retried. The latch loses that rank.
//! - The dependency is removed before it succeeds. The latch expires.
//!
//! An awaited task is kept until its latches are updated. If the client that finished the task
//! crashes before the update, the task becomes claimable.

use bts_core::codec;
use bts_core::content::{Attributes, NewTuple};
use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::rank::Rank;
use bts_core::template::{Pattern, Template};
use futures_util::TryStreamExt;
use serde::{Deserialize, Serialize};

use super::queue::{Applied, CONCURRENT, Queue, Stored};
use super::trust::{Proof, PushDigest, hash};
use crate::access::now_ms;
use crate::error::{Error, if_usable};
use crate::large::reference::bytes_of;
use crate::runtime::calls;
use crate::tasks::record::tuple::{self, expiring_after, expiring_with, parent_of};
use crate::tasks::record::{Event, Notice, TaskState};
use crate::tuple::{Field, Tuple};

/// The first field of a latch. The queue, the digest of the dependency, and its proof or `false`
/// follow.
pub(crate) const LATCH: &str = "task latch";
pub(crate) const FIELDS: usize = 4;
const DIGEST: usize = 2;
const PROOF: usize = 3;
const FAILED: Rank = Rank { tier: 1, place: 0 };
/// How long a latch is kept after its dependency succeeded, unless its only dependant succeeds
/// first.
const KEEP_MS: u64 = 7 * 24 * 3_600_000;

/// The contents of [`Task::dependencies`](crate::tasks::record::Task::dependencies).
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Dependencies {
    /// The tasks that were not done at the time of the push.
    pub(crate) list: Vec<Awaited>,
    /// Whether other tasks use the same latches.
    pub(crate) are_shared: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Awaited {
    pub(crate) submitter: PublicKey,
    pub(crate) id: String,
    pub(crate) digest: PushDigest,
    /// The hash of the dependency's take list, if it names its workers. The latch has the same
    /// list.
    pub(crate) workers: Option<[u8; 32]>,
    pub(crate) latch: VersionId,
}

/// The status of a dependency.
#[derive(Clone, Debug)]
pub(crate) enum Progress {
    Done,
    /// This version of the latch will be replaced when the dependency finishes.
    Unfinished(VersionId),
    /// The text completes the sentence "its dependency X".
    Failed(&'static str),
}

impl Dependencies {
    pub(crate) fn parse(field: &Field) -> Option<Self> {
        codec::decode_peer(bytes_of(field)).ok()
    }

    pub(crate) fn to_field(&self) -> Field {
        Field::Bytes(codec::encode(self))
    }
}

impl Queue {
    /// Returns the template for all latches of this queue.
    pub(crate) fn latches(&self) -> Template {
        let mut template = Template::from(Tuple(vec![LATCH.into(), self.name.as_str().into()]));
        template.patterns.resize(FIELDS, Pattern::Any);
        template
    }

    /// Writes a latch for a task. The latch has no effect until the task is marked as awaited.
    pub(crate) async fn write_latch(&self, dependency: &Stored) -> Result<Awaited, Error> {
        let digest = self.digest_of(&dependency.version, &dependency.task);
        let tuple = Tuple(vec![
            LATCH.into(),
            self.name.as_str().into(),
            Field::Bytes(digest.0.into()),
            false.into(),
        ]);
        let attributes = Some(Attributes {
            take: dependency.access.take.clone(),
            expiry: Some(expiring_with(&dependency.version)),
            ..Attributes::default()
        });
        let (latch, _) = self.entries().write(NewTuple { tuple, attributes }).await?;
        let id = dependency.task.id.clone();
        Ok(Awaited {
            submitter: dependency.submitter(),
            id,
            digest,
            workers: dependency.access.take.as_ref().map(hash),
            latch,
        })
    }

    pub(crate) async fn remove_latch(&self, awaited: &Awaited) -> Result<(), Error> {
        match self.latch_of(awaited).await? {
            Some(latch) => self.replace_latch(&latch, None).await.map(drop),
            None => Ok(()),
        }
    }

    /// Returns the dependencies of a task, or `None` if they cannot be read. The task's submitter
    /// must have created the latches, because a worker removes the latches with its own
    /// permissions.
    pub(crate) async fn dependencies_of(
        &self,
        stored: &Stored,
    ) -> Result<Option<Dependencies>, Error> {
        let field = self.download_submitted(&stored.version, &stored.task.dependencies);
        let field = if_usable(field.await)?;
        let all = field.as_ref().and_then(Dependencies::parse);
        let is_own = |awaited: &Awaited| awaited.latch.creator() == stored.version.creator();
        Ok(all.filter(|all| all.list.iter().all(is_own)))
    }

    /// Reads the status of a dependency. If the dependency names its workers, a named worker must
    /// have signed the success.
    pub(crate) async fn progress_of(&self, awaited: &Awaited) -> Result<Progress, Error> {
        let judge = |latch: &FoundVersion, proof: Option<Proof>, author: Option<PublicKey>| {
            let list = latch.attributes.as_ref().and_then(|all| all.take.as_ref());
            let workers = list.filter(|list| Some(hash(list)) == awaited.workers);
            let is_named = |signer| {
                (author == Some(signer) || self.admits(signer))
                    && workers.is_some_and(|all| all.contains(&signer))
            };
            let is_signed = || {
                proof
                    .and_then(|proof| proof.signer(awaited.digest))
                    .is_some_and(is_named)
            };
            if awaited.workers.is_none() || is_signed() {
                Progress::Done
            } else {
                Progress::Failed("is not signed by one of its workers")
            }
        };
        let Some(latch) = self.latch_of(awaited).await? else {
            return Ok(Progress::Failed("was removed before it succeeded"));
        };
        if let Field::Bytes(proof) = &latch.tuple.0[PROOF] {
            return Ok(judge(
                &latch,
                codec::decode_payload(proof).ok(),
                latch.author(),
            ));
        }
        let Some(entry) = parent_of(&latch) else {
            return Ok(Progress::Failed("was removed before it succeeded"));
        };
        let found = self.entries().find_entry(entry, tuple::FIELDS).await?;
        let current = found.as_ref().and_then(|found| self.verify(found).ok());
        let author = current.as_ref().and_then(|stored| stored.author);
        let current = current.map(|stored| stored.task);
        let task = current.filter(|task| self.digest_of(entry, task) == awaited.digest);
        let rank = latch.attributes.as_ref().and_then(|all| all.rank);
        Ok(match task.map(|task| (task.state(), task)) {
            Some((TaskState::Done, task)) => judge(&latch, Some(Proof::of(&task)), author),
            Some((TaskState::Failed, _)) => Progress::Failed("failed"),
            Some((TaskState::Cancelled, _)) => Progress::Failed("was cancelled"),
            None if found.is_some() => Progress::Failed("was removed before it succeeded"),
            None if rank == Some(FAILED) => Progress::Failed("failed or was cancelled"),
            // The dependency is unfinished, private, or removed. In each case, the latch will change.
            _ => Progress::Unfinished(latch.id),
        })
    }

    /// Notifies the dependants of a finished task, unless they were already notified. Records the
    /// notification in the task.
    pub(crate) async fn announce(&self, ended: &mut Stored) -> Result<Applied, Error> {
        if !ended.task.owes_notice() {
            return Ok(Applied::Impossible);
        }
        self.tell_all(ended).await?;
        self.apply(ended, &Event::Announced).await
    }

    /// Brings the latches of a private task up to date, outside of an announcement.
    pub(crate) async fn update_latches(&self, mut task: Stored) -> Result<(), Error> {
        while task.access.read.is_some() && task.task.history.notice != Notice::Unneeded {
            self.tell_all(&task).await?;
            // This client may have overwritten a later announcement.
            let has_failed = task.task.failure_reason().is_some();
            match self.current(&task.version).await? {
                Some(later) if later.task.failure_reason().is_some() != has_failed => task = later,
                _ => break,
            }
        }
        Ok(())
    }

    async fn tell_all(&self, ended: &Stored) -> Result<(), Error> {
        let digest = self.digest_of(&ended.version, &ended.task);
        let mut template = self.latches();
        template.patterns[DIGEST] = Pattern::Exact(Field::Bytes(digest.0.into()));
        template.patterns[PROOF] = Pattern::Exact(false.into());
        let tell = |latch| self.tell(latch, ended);
        let latches = self.entries().list(template);
        Box::pin(latches.try_for_each_concurrent(CONCURRENT, tell)).await
    }

    async fn tell(&self, mut latch: FoundVersion, ended: &Stored) -> Result<(), Error> {
        let entry = ended.version.at(u64::MAX);
        let is_done = ended.task.state() == TaskState::Done;
        while parent_of(&latch) == Some(&entry) {
            let mut tuple = latch.tuple.clone();
            let mut attributes = Attributes {
                take: ended.access.take.clone(),
                expiry: Some(expiring_with(&entry)),
                rank: ended.task.failure_reason().map(|_| FAILED),
                ..Attributes::default()
            };
            if is_done {
                tuple.0[PROOF] = Field::Bytes(codec::encode(&Proof::of(&ended.task)));
                attributes.expiry = Some(expiring_after(KEEP_MS, now_ms()));
            }
            let attributes = Some(attributes);
            let next = NewTuple { tuple, attributes };
            if self.replace_latch(&latch, Some(next)).await? {
                break;
            }
            // A client that announces an earlier failure may have won the race.
            match self.entries().find_entry(&latch.id, FIELDS).await? {
                Some(later) => latch = later,
                None => break,
            }
        }
        calls::note_progress();
        Ok(())
    }

    /// Returns false if the version was stale. Skips a latch that this client may not take.
    async fn replace_latch(
        &self,
        latch: &FoundVersion,
        next: Option<NewTuple>,
    ) -> Result<bool, Error> {
        let entries = self.entries();
        if !entries.may_take(latch) {
            return Ok(true);
        }
        let swapped = entries.compare_and_swap(&latch.id, latch.hash, next);
        Ok(swapped.await?.is_some())
    }

    async fn latch_of(&self, awaited: &Awaited) -> Result<Option<FoundVersion>, Error> {
        self.entries().find_entry(&awaited.latch, FIELDS).await
    }
}
