//! A claim that this client holds, whatever the type of its tuple. Chooses between the kinds of
//! commits.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::state::State;

use super::COMMIT_TUPLES_MAX;
use super::foreign_seals::has_seal;
use super::holder::{Commit, Count, Holder};
use crate::access::{Access, WriteOptions};
use crate::error::Error;
use crate::large;
use crate::runtime::calls::{self, CallState};
use crate::space::encoding::Encoding;
use crate::space::{Mode, Space};
use crate::tuple::Tuple;

#[derive(Debug)]
pub(in crate::space) struct Held<M: Mode> {
    space: Space<M>,
    pub(super) holder: Holder,
    /// The claimed entry, as the parent of staged tuples and files.
    entry: VersionId,
    pub(in crate::space) tuple: Tuple,
    /// The number of deliveries, including this claim.
    pub(in crate::space) deliveries: u32,
    /// The access lists of the claimed tuple.
    access: Access,
    /// Whether staged tuples or files may depend on the entry. If so, a commit should not keep the
    /// entry, because only the removal of the entry deletes these dependents.
    may_have_dependents: AtomicBool,
}

impl<M: Mode> Held<M> {
    pub(super) fn new(
        space: &Space<M>,
        free: &FoundVersion,
        holder: Holder,
        has_files: bool,
    ) -> Self {
        // An earlier holder may have staged tuples, even if it has counted no delivery.
        let may_have_been_claimed = *free.state() != State::Free;
        let mut space = space.clone();
        space.entries.options = space.entries.options.replacing(free);
        Self {
            space,
            holder,
            entry: free.id.at(u64::MAX),
            tuple: free.tuple.clone(),
            deliveries: free.state().deliveries().saturating_add(1),
            access: Access::of(free),
            may_have_dependents: AtomicBool::new(has_files || may_have_been_claimed),
        }
    }

    pub(in crate::space) fn lost(&self) -> impl Future<Output = ()> + Send + use<M> {
        self.holder.lost()
    }

    pub(in crate::space) fn is_committed(&self) -> bool {
        self.holder.is_committed()
    }

    pub(in crate::space) async fn release(
        &self,
        count: Count,
        delay: Duration,
    ) -> Result<(), Error> {
        self.holder.release(&self.space.entries, count, delay).await
    }

    /// Sets what the death of this process counts.
    pub(in crate::space) async fn renew(&self, count: Count) -> Result<(), Error> {
        self.holder.renew(&self.space.entries, count).await
    }

    /// Returns whether a chain of commits can be merged into one, which is then as legal.
    pub(in crate::space) fn can_merge_commits(&self) -> bool {
        let takers = &self.space.entries.options.access.take;
        self.lists_include_all_takers(&self.space)
            && takers.as_ref().is_none_or(|takers| !takers.is_empty())
    }

    pub(in crate::space) async fn commit(&self, tuples: Vec<Tuple>) -> Result<(), Error> {
        self.commit_with(&self.space, tuples).await
    }

    /// Commits a dead letter.
    pub(in crate::space) async fn give_up(&self, reason: &str) -> Result<(), Error> {
        let mut space = self.space.clone();
        space.entries.options = WriteOptions {
            access: self.access.clone(),
            ..WriteOptions::default()
        };
        let letter = space.dead_letter(self.tuple.clone(), reason);
        self.commit_with(&space, vec![letter]).await
    }

    /// Commits with the access lists and the TTL of `space`.
    async fn commit_with(&self, space: &Space<M>, tuples: Vec<Tuple>) -> Result<(), Error> {
        let entries = &space.entries;
        entries.shared.check_process()?;
        let turn = self.holder.turn(entries).await?;
        // Nothing that the preparation writes is visible, so a failed preparation has no effect.
        let preparing = CallState::begin().scope(Box::pin(self.prepare(space, tuples)));
        let commit = tokio::select! {
            biased;
            prepared = preparing => prepared.map_err(Error::without_effect)?,
            () = self.holder.lost() => return Err(Error::LeaseLost),
        };
        calls::note_progress();
        self.holder.commit(entries, commit, turn).await
    }

    /// Uploads and stages everything that the commit needs before its decision.
    async fn prepare(&self, space: &Space<M>, mut tuples: Vec<Tuple>) -> Result<Commit, Error> {
        let invalid = Error::invalid("commit");
        if matches!(space.encoding, Encoding::Plain) && tuples.iter().any(has_seal) {
            let reason = "the last field of a tuple begins with `bts-sealed:`, which marks sealed tuples: add a further field";
            return Err(invalid(reason.into()));
        }
        let can_be_finished = self.lists_include_all_takers(space);
        match tuples.as_slice() {
            [] => return Ok(Commit::Remove),
            [only] if !can_be_finished || self.leaves_no_dependents(only) => {
                return self.prepare_swap(space, tuples.remove(0)).await;
            }
            _ => {}
        }
        if tuples.len() > COMMIT_TUPLES_MAX {
            let reason = format!("more than {COMMIT_TUPLES_MAX} tuples: split the work");
            return Err(invalid(reason));
        }
        if !can_be_finished {
            let reason = "the access lists of the new tuples exclude a client that may take the claimed tuple: widen these lists, restrict the claimed tuple, or commit only one tuple";
            return Err(invalid(reason.into()));
        }
        self.may_have_dependents.store(true, Ordering::Relaxed);
        let staged = space.stage(tuples, &self.entry).await?;
        Ok(Commit::Reveal(staged))
    }

    async fn prepare_swap(&self, space: &Space<M>, tuple: Tuple) -> Result<Commit, Error> {
        space.entries.check_not_sealed().await?;
        let new = space.entries.options.apply(tuple);
        let (new, uploads) = space.encode(new, None).await?;
        let has_files = !uploads.is_empty();
        self.may_have_dependents
            .fetch_or(has_files, Ordering::Relaxed);
        large::attach_all(uploads, &self.entry).await?;
        Ok(Commit::Replace(new))
    }

    /// Returns whether the entry can be swapped for this tuple without keeping staged tuples or
    /// files alive.
    fn leaves_no_dependents(&self, tuple: &Tuple) -> bool {
        !self.may_have_dependents.load(Ordering::Relaxed) && Encoding::Plain.leaves_unchanged(tuple)
    }

    /// Returns whether each client that may finish the commit may also reveal the new tuples.
    fn lists_include_all_takers(&self, space: &Space<M>) -> bool {
        let takers = takers_of(&self.access);
        let includes_takers = |list: &Vec<PublicKey>| {
            let takers = takers.as_ref();
            takers.is_some_and(|takers| takers.iter().all(|taker| list.contains(taker)))
        };
        let access = &space.entries.options.access;
        access.read.iter().chain(&access.take).all(includes_takers)
    }
}

/// Returns the clients that are on both access lists, or `None` if there is no list.
fn takers_of(Access { read, take }: &Access) -> Option<Vec<PublicKey>> {
    let mut takers = take.clone().or_else(|| read.clone())?;
    takers.retain(|taker| read.iter().all(|readers| readers.contains(taker)));
    Some(takers)
}
