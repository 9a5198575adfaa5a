//! Insert-if-absent for task ids: adds an entry unless its client key already has an entry with the
//! same id.
//!
//! A push first writes a *proposal*, which only its client key may take, and
//! [binds](crate::tasks::store::binding) the id to that proposal. Any push with the same client key
//! may then turn the proposal into a task, after two steps:
//!
//! 1. List the bindings of the id. Stop if one names a task.
//! 2. Remove all other bound proposals.
//!
//! This is the flag principle of mutual exclusion. Of two bindings, one existed before the listing
//! for the other began. That listing finds the first binding's task, or its proposal is gone after
//! step 2. All pushes of one kind favour the same proposal, so that they do not obstruct each other.
//! A checked and an ordinary push cannot accept each other's proposal, so they back off at random.

use std::time::Duration;

use bts_core::content::NewTuple;
use bts_core::ids::VersionId;
use bts_core::message::FoundVersion;

use crate::error::Error;
use crate::runtime::host;
use crate::tasks::format23::{Name, check_not_held};
use crate::tasks::record::tuple::{Position, VERSION};
use crate::tasks::store::Queue;

/// A task that needs a unique id.
pub(crate) trait Candidate {
    /// A verified task or proposal.
    type Task;

    /// Returns a task or a proposal, unless it is invalid or of the other kind.
    fn parse(&self, found: &FoundVersion) -> Option<Self::Task>;
    /// Writes a proposal, and [binds](Queue::bind) the id to it.
    async fn propose(&self) -> Result<VersionId, Error>;
    /// Returns the content that turns a proposal into a task.
    async fn accepted(&self, proposal: Self::Task) -> Result<NewTuple, Error>;
}

#[derive(Debug)]
pub(crate) enum Pushed<T> {
    /// With a version of the new entry.
    New(VersionId),
    /// An existing task has the id.
    Existing(Box<T>),
}

/// Writes nothing if a task already has the id. Fails with [`Error::IdInUse`] if that task is of the
/// other kind, checked or ordinary.
pub(crate) async fn push_once<C: Candidate>(
    queue: &Queue,
    id: &str,
    new: &C,
) -> Result<Pushed<C::Task>, Error> {
    let mut own: Option<VersionId> = None;
    // A proposal whose binding existed before the next listing begins.
    let mut favoured = None;
    loop {
        // A migration binds a task before it releases the task, so the next turn finds a task that
        // both reads have missed.
        let unheld = check_not_held(queue, Name::Id(id));
        let ((task, mut proposals), ()) = tokio::try_join!(queue.read_or_free(id), unheld)?;
        if let Some(found) = task {
            queue.remove_proposals(proposals).await?;
            if let Some(own) = own.filter(|own| own.at(0) == found.id.at(0)) {
                return Ok(Pushed::New(own));
            }
            let difference =
                if found.tuple.0.get(Position::Version as usize) == Some(&VERSION.into()) {
                    "only one of the two tasks has attesters"
                } else {
                    "the existing task has another format version"
                };
            let existing = new.parse(&found).ok_or_else(|| Error::IdInUse {
                id: id.into(),
                difference: difference.into(),
            })?;
            return Ok(Pushed::Existing(Box::new(existing)));
        }
        let parsed = proposals
            .iter()
            .filter_map(|other| Some((&other.found, new.parse(&other.found)?)));
        let Some((best, proposal)) = parsed.min_by_key(|(found, _)| &found.id) else {
            if own.is_some() {
                let backoff_ms = host::random::<u8>().into();
                queue.sleep(Duration::from_millis(backoff_ms)).await;
            }
            own = Some(new.propose().await?);
            favoured.clone_from(&own);
            continue;
        };
        let (best, hash) = (best.id.clone(), best.hash);
        if favoured.as_ref() != Some(&best) {
            favoured = Some(best);
            continue;
        }
        proposals.retain(|other| other.found.id != best);
        if !queue.remove_proposals(proposals).await? {
            continue;
        }
        let task = new.accepted(proposal).await?;
        let swap = queue.entries().compare_and_swap(&best, hash, Some(task));
        if swap.await?.is_some() && own == favoured {
            return Ok(Pushed::New(best));
        }
    }
}
