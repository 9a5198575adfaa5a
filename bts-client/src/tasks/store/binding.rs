//! Bindings: the index from a chosen task id to the entry of its task.
//!
//! The id field of a task does not prove that the task still has this id. A client that may change
//! the task can hide the task while its submitter reuses the id, and can restore the task later. A
//! push therefore writes a *binding*, which only the submitter may take, and which expires with the
//! task's entry. The next push with this id revokes the binding of a hidden task. Readers ignore a
//! task without a binding. Each entry gets one binding, before it becomes a task, so a revocation is
//! final.
//!
//! A [generated id](Queue::new_id) is never reused, so readers need no binding for it.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use bts_core::ids::{PublicKey, VersionId};
use bts_core::message::FoundVersion;
use bts_core::template::{Origin, Pattern, Template};
use futures_util::{Stream, StreamExt, TryStreamExt, stream};

use super::queue::{CONCURRENT, Queue, Stored};
use crate::access::{Access, WriteOptions};
use crate::error::Error;
use crate::runtime::calls;
use crate::space::BINDING;
use crate::tasks::record::Group;
use crate::tasks::record::tuple::{self, InvalidEntry, Phase, Position, group_field, parent_of};
use crate::tuple::{Field, Tuple};

/// A binding has these fields: [`BINDING`], the queue, the id, the task's group, and the number of
/// fields of the task's tuple. The parent of the binding's timer is the task's entry.
pub(crate) const FIELDS: usize = 5;
const QUEUE: usize = 1;
const ID: usize = 2;
const GROUP: usize = 3;
const ARITY: usize = 4;

/// The state of the entry that a binding names.
enum Bound {
    Task(FoundVersion),
    Proposal(FoundVersion),
    /// The entry was removed, or another client has hidden the task.
    Absent,
}

/// A proposal with its binding.
pub(crate) struct Proposal {
    pub(crate) found: FoundVersion,
    binding: FoundVersion,
}

impl Queue {
    /// Reads the ordinary task with this submitter and id.
    pub(crate) async fn find(
        &self,
        submitter: PublicKey,
        id: &str,
    ) -> Result<Option<Stored>, Error> {
        if Self::is_generated(id) {
            let template = self.with_id(id).with_origin(Origin::Creator(submitter));
            return self.find_among(template, |_| true).await;
        }
        let read = |binding: FoundVersion| async move { self.read_bound(&binding).await };
        let bindings = self.bindings(submitter, Some((ID, id.into())));
        let mut bound = Box::pin(bindings.map_ok(read).try_buffered(CONCURRENT));
        let is_owner = |task: &Stored| task.submitter() == submitter && task.task.id == id;
        while let Some(bound) = bound.try_next().await? {
            if let Bound::Task(found) = bound
                && let Some(task) = self.verify(&found).ok().filter(is_owner)
            {
                return Ok(Some(task));
            }
        }
        Ok(None)
    }

    /// Returns whether a listed task is finished, and lacks the binding for its id. Listings omit such
    /// a task. They show an unfinished task, because workers would run it.
    pub(crate) async fn is_superseded(&self, listed: &Stored) -> Result<bool, Error> {
        let id = listed.task.id.as_str();
        if Self::is_generated(id) || !listed.task.is_finished() {
            return Ok(false);
        }
        let entry = listed.version.at(0);
        let bindings = self.bindings(listed.submitter(), Some((ID, id.into())));
        let names_entry = |binding| ready(entry_of(&binding).as_ref() == Some(&entry));
        Ok(!Box::pin(bindings.try_any(names_entry)).await?)
    }

    /// Returns the entries of a group's tasks that have a binding, each as its version 0.
    pub(crate) async fn bound_entries(
        &self,
        submitter: PublicKey,
        group: &Group,
    ) -> Result<BTreeSet<VersionId>, Error> {
        let bindings = self.bindings(submitter, Some(in_group(group)));
        let entries = bindings.try_filter_map(|binding| ready(Ok(entry_of(&binding))));
        Box::pin(entries.try_collect()).await
    }

    /// Binds an id to the proposal that this push has just written. `access`, `group` and `arity`
    /// are those of the task.
    pub(crate) async fn bind(
        &self,
        id: &str,
        proposal: &VersionId,
        access: &Access,
        group: Option<&Group>,
        arity: usize,
    ) -> Result<(), Error> {
        let options = WriteOptions {
            access: Access {
                read: access.read.clone(),
                take: Some(vec![self.me()]),
            },
            ttl: Some(Duration::ZERO),
            parent: Some(proposal.at(u64::MAX)),
            ..WriteOptions::default()
        };
        let binding = Tuple(vec![
            BINDING.into(),
            self.name.as_str().into(),
            id.into(),
            group_field(group),
            (arity as u64).into(),
        ]);
        self.entries().write(options.apply(binding)).await?;
        Ok(())
    }

    /// Returns the task and the proposals to which this client key has bound an id. Revokes the
    /// bindings of absent tasks.
    ///
    /// One read decides about each binding, so that a task cannot be visible for the revocation and
    /// hidden for the lookup.
    pub(crate) async fn read_or_free(
        &self,
        id: &str,
    ) -> Result<(Option<FoundVersion>, Vec<Proposal>), Error> {
        let read = |binding| async move { Ok((self.read_bound(&binding).await?, binding)) };
        let bindings = self.bindings(self.me(), Some((ID, id.into())));
        let bound = bindings.map_ok(read).try_buffered(CONCURRENT);
        let bound: Vec<_> = Box::pin(bound.try_collect()).await?;
        let mut task = None;
        let mut proposals = Vec::new();
        for (bound, binding) in bound {
            match bound {
                Bound::Task(found) => task = Some(found),
                Bound::Proposal(found) => proposals.push(Proposal { found, binding }),
                Bound::Absent => _ = self.entries().remove_listed(binding).await?,
            }
        }
        Ok((task, proposals))
    }

    /// Removes proposals with their bindings. Returns false if another push has accepted or removed
    /// one of the proposals first.
    pub(crate) async fn remove_proposals(&self, proposals: Vec<Proposal>) -> Result<bool, Error> {
        let entries = self.entries();
        let remove = |proposal: Proposal| async move {
            let is_removed = entries.remove_listed(proposal.found).await?;
            if is_removed {
                entries.remove_listed(proposal.binding).await?;
            }
            Ok::<_, Error>(is_removed)
        };
        let removals = stream::iter(proposals).map(remove);
        let removals = removals.buffer_unordered(CONCURRENT);
        let removed: Vec<_> = Box::pin(removals.try_collect()).await?;
        Ok(!removed.contains(&false))
    }

    /// Frees this client key's ids in a group, or in the whole queue. Call this after removing the
    /// tasks, so that a task that was hidden meanwhile cannot come back.
    pub(crate) async fn free_all(&self, group: Option<&Group>) -> Result<(), Error> {
        let entries = self.entries();
        let free = |binding| async move {
            let mut bound = self.read_bound(&binding).await?;
            while let Bound::Task(task) = bound {
                entries.remove_listed(task).await?;
                bound = self.read_bound(&binding).await?;
            }
            // A proposal belongs to a concurrent push, which needs its binding.
            if let Bound::Absent = bound {
                entries.remove_listed(binding).await?;
            }
            calls::note_progress();
            Ok(())
        };
        let bindings = self.bindings(self.me(), group.map(in_group));
        Box::pin(bindings.try_for_each_concurrent(CONCURRENT, free)).await
    }

    /// Lists the bindings of a submitter. `field` is a position, and the value that it must have.
    fn bindings(
        &self,
        submitter: PublicKey,
        field: Option<(usize, Field)>,
    ) -> impl Stream<Item = Result<FoundVersion, Error>> + Send + use<> {
        let mut template = template();
        template.patterns[QUEUE] = Pattern::Exact(self.name.as_str().into());
        if let Some((position, value)) = field {
            template.patterns[position] = Pattern::Exact(value);
        }
        let authentic = template.with_origin(Origin::Author(submitter));
        self.entries().list(authentic).boxed()
    }

    async fn read_bound(&self, binding: &FoundVersion) -> Result<Bound, Error> {
        let Some((entry, arity)) = entry_of(binding).zip(arity_of(binding)) else {
            return Ok(Bound::Absent);
        };
        let Some(found) = self.entries().find_entry(&entry, arity).await? else {
            return Ok(Bound::Absent);
        };
        let is_proposal =
            found.tuple.0.get(Position::Phase as usize) == Some(&Phase::Proposed.into());
        // Only the submitter can change a proposal or a checked task.
        let is_by_submitter = found.author() == Some(binding.signer);
        Ok(match (is_proposal, is_by_submitter) {
            (true, true) => Bound::Proposal(found),
            (false, true) if arity != tuple::FIELDS => Bound::Task(found),
            // A task of another release keeps its id.
            (false, _)
                if matches!(self.verify(&found), Ok(_) | Err(InvalidEntry::OtherVersion)) =>
            {
                Bound::Task(found)
            }
            _ => Bound::Absent,
        })
    }
}

/// Returns the template for the bindings of all queues.
pub(crate) fn template() -> Template {
    let mut patterns = vec![Pattern::Any; FIELDS];
    patterns[0] = Pattern::Exact(BINDING.into());
    Template::new(patterns)
}

fn in_group(group: &Group) -> (usize, Field) {
    (GROUP, group_field(Some(group)))
}

/// Returns version 0 of the entry that a binding names.
fn entry_of(binding: &FoundVersion) -> Option<VersionId> {
    parent_of(binding).map(|parent| parent.at(0))
}

/// Returns the number of fields of the task that a binding names, unless no task has that many.
fn arity_of(binding: &FoundVersion) -> Option<usize> {
    let Field::Int(arity) = binding.tuple.0[ARITY] else {
        return None;
    };
    let arity = usize::try_from(u64::try_from(arity).ok()?).ok()?;
    (1..=tuple::FIELDS).contains(&arity).then_some(arity)
}
