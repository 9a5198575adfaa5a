//! Adds an entry unless another one has its id.
//!
//! The submitter writes a *proposal*, which workers ignore. Any submitter may turn a proposal into a task, after three steps: it lists
//! the proposals with this id, removes all others, and finds that no task has the id. Of two proposals, one existed before the listing
//! for the other began. Either this listing shows it, and it is gone after the second step, or it was gone before the listing ended.
//! If it had become a task, the third step finds that task. All submitters favour the same proposal, so they do not obstruct each
//! other.

use bts_core::content::NewTuple;
use bts_core::ids::VersionId;
use bts_core::message::FoundVersion;
use bts_core::template::Template;
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::entries::Entries;
use crate::error::Error;
use crate::tasks::store::CONCURRENT;

/// A task that needs a unique id.
pub(crate) trait Candidate {
    /// A proposal that may become a task.
    type Proposal;

    /// Returns the template for all proposals with this id.
    fn proposals(&self) -> Template;
    fn parse(&self, proposal: &FoundVersion) -> Option<Self::Proposal>;
    /// Writes a proposal.
    async fn propose(&self) -> Result<VersionId, Error>;
    /// Returns the task that has the id.
    async fn holder(&self) -> Result<Option<FoundVersion>, Error>;
    /// Returns the content that turns a proposal into a task.
    async fn accepted(&self, proposal: Self::Proposal) -> Result<NewTuple, Error>;
}

#[derive(Debug)]
pub(crate) enum Pushed {
    /// With a version of the new entry.
    New(VersionId),
    /// This task has the id.
    Existing(Box<FoundVersion>),
}

pub(crate) async fn push_once(entries: &Entries, new: &impl Candidate) -> Result<Pushed, Error> {
    loop {
        let own = new.propose().await?;
        if settle(entries, new, &own).await? {
            return Ok(Pushed::New(own));
        }
        match new.holder().await? {
            Some(found) if found.id.at(0) == own.at(0) => return Ok(Pushed::New(own)),
            Some(found) => return Ok(Pushed::Existing(Box::new(found))),
            // The proposal has expired, or the task that beat it has left the queue.
            None => {}
        }
    }
}

/// Accepts or removes proposals until none is left. Returns whether this client has accepted its own.
async fn settle(entries: &Entries, new: &impl Candidate, own: &VersionId) -> Result<bool, Error> {
    let mut favoured = own.clone();
    loop {
        let listed: Vec<_> = entries.list(new.proposals()).try_collect().await?;
        let parsed = listed.iter().filter_map(|it| Some((it, new.parse(it)?)));
        let Some((best, proposal)) = parsed.min_by(|one, next| one.0.id.cmp(&next.0.id)) else {
            return Ok(false);
        };
        // The listing must begin after the proposal exists.
        if best.id != favoured {
            favoured = best.id.clone();
            continue;
        }
        let others = listed.iter().filter(|it| it.id != best.id);
        let remove = |it: &FoundVersion| {
            let id = it.id.clone();
            let hash = it.hash;
            async move { entries.compare_and_swap(&id, hash, None).await }
        };
        let removals = stream::iter(Vec::from_iter(others.map(remove)));
        let _: Vec<_> = removals.buffer_unordered(CONCURRENT).try_collect().await?;
        let task = match new.holder().await? {
            Some(_) => None,
            None => Some(new.accepted(proposal).await?),
        };
        let is_accepted = task.is_some();
        let swapped = entries.compare_and_swap(&best.id, best.hash, task).await?;
        if swapped.is_some() && is_accepted {
            return Ok(favoured == *own);
        }
    }
}
