//! Frees the quota of a client key in a space.

use std::collections::{HashMap, HashSet};
use std::future::ready;
use std::ops::RangeInclusive;
use std::pin::pin;

use bts_core::file::Anchor;
use bts_core::ids::VersionId;
use bts_core::key;
use bts_core::limits::FIELDS_MAX;
use bts_core::message::FoundVersion;
use bts_core::state::{Scope, State};
use futures_util::{StreamExt, TryStreamExt, stream};

use super::Space;
use super::claim::parent_for_claim_of;
use crate::entries::Entries;
use crate::entries::Partial;
use crate::entries::fields::Fields;
use crate::entries::removal;
use crate::error::Error;
use crate::large::reference::is_reference;
use crate::runtime::calls;
use crate::template::{Pattern, Template};

/// The first field of the tuple that binds an id to a task. A purge keeps such a tuple, because the
/// task may stay. The binding expires with its task.
pub(crate) const BINDING: &str = "task id";
/// Number of concurrent listings.
const LISTINGS_AT_ONCE: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Extent {
    Own,
    All,
}

impl Space {
    /// Removes the tuples that this client key has written with `out`, and the tasks that it has
    /// pushed, unless another client has changed them since. Such tasks lose this client's files.
    /// Returns the number of removed items.
    ///
    /// The call keeps keys, the tuples of swaps and commits, and the results of other clients'
    /// tasks, because other clients may need them. [`purge_all_own`](Self::purge_all_own) also
    /// removes these.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some items may already have been removed. The
    /// call is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn purge_own(&self) -> Result<u64, Error> {
        self.purge_signed(Extent::Own).await
    }

    /// Removes all tuples, tasks, results and large values whose last writer is this client key,
    /// and deletes the values of keys that it wrote last. Tasks that other clients have updated
    /// since lose this client's files. Returns the number of removed items.
    ///
    /// The call keeps permanent data. It also keeps locks, other leases and claims, on which
    /// running processes may rely, and the tuples of other clients that this client has claimed and
    /// released. A task that stays also keeps its id.
    ///
    /// Use this if [`Client::spaces`](crate::Client::spaces) shows that the space fills the
    /// client's quota. The call needs the rights to read and to take, and reads the whole space.
    ///
    /// # Errors
    ///
    /// Fails like a [write](crate::Error#writes). Some items may already have been removed. The
    /// call is safe to retry.
    ///
    /// # Cancel safety
    ///
    /// After the future is dropped, the call may have done any part of its work.
    pub async fn purge_all_own(&self) -> Result<u64, Error> {
        self.purge_signed(Extent::All).await
    }

    async fn purge_signed(&self, extent: Extent) -> Result<u64, Error> {
        let spares_others = extent == Extent::Own;
        calls::run(async {
            let of = |name| self.entries.unrestricted(name).even_if_sealed();
            let (name, me) = (&self.entries.name, self.entries.shared.public_key());
            // The anchors are listed first, because the listing of tuples may miss the tuple of a
            // later upload.
            let anchors = of(name.files());
            let mut listed = HashSet::new();
            // The version of each parent's entry, with its signer.
            let mut current = HashMap::new();
            let mut all = pin!(
                anchors.list_including_partial(Template::new(vec![Pattern::Any; Anchor::FIELDS]))
            );
            while let Some(anchor) = all.try_next().await? {
                if let Some(parent) = parent_of(&anchor).filter(|_| anchor.signer == me) {
                    current.insert(parent.at(0), None);
                    listed.insert(anchor.id);
                }
            }
            let is_kept = |found: &FoundVersion| {
                if let Some(version) = current.get_mut(&found.id.at(0)) {
                    *version = Some((found.id.clone(), found.signer));
                }
                (found.tuple.0.first() == Some(&BINDING.into()) && parent_of(found).is_some())
                    || (spares_others && !concerns_only_signer(found))
            };
            let fields = if spares_others {
                Fields::All
            } else {
                Fields::First(1)
            };
            let tuples = remove_own(of(name.clone()), 0..=FIELDS_MAX, fields, is_kept).await?;
            // The marker of a sealed space protects this client.
            let is_kept = |found: &FoundVersion| {
                spares_others
                    || key::parse(&found.tuple)
                        .is_none_or(|(name, value)| value.is_none() || name.starts_with(key::OWNED))
            };
            let keys = remove_own(of(name.keys()), 3..=3, Fields::Names, is_kept).await?;
            // A file is kept only for this client's own data, or for a claim by this client that
            // may still win. Otherwise another client could keep the file forever, by a swap.
            let keeps_file = |parent: &VersionId| {
                let version = current.get(&parent.at(0)).and_then(Option::as_ref);
                version
                    .is_some_and(|(id, signer)| *signer == me || *parent == parent_for_claim_of(id))
            };
            // A needed anchor expires when its tuple is removed.
            let is_needed = |anchor: &FoundVersion| {
                parent_of(anchor).is_some_and(|parent| {
                    !listed.contains(&anchor.id)
                        || keeps_file(parent)
                        || (spares_others && *parent.origin() != me)
                })
            };
            let lengths = Anchor::FIELDS..=Anchor::FIELDS;
            Ok(tuples + keys + remove_own(anchors, lengths, Fields::Names, is_needed).await?)
        })
        .await
    }
}

/// Removes the entries of these arities that this client has signed and may take. `is_kept` is
/// called for all entries.
async fn remove_own(
    entries: Entries,
    lengths: RangeInclusive<usize>,
    fields: Fields,
    mut is_kept: impl FnMut(&FoundVersion) -> bool,
) -> Result<u64, Error> {
    let entries = &entries;
    let list = |length| {
        let template = Template::new(vec![Pattern::Any; length]).with_scope(Scope::All);
        entries
            .list_with(template, Partial::Include, fields)
            .boxed()
    };
    let is_own = |found: &FoundVersion| {
        ready(
            !is_kept(found)
                && !is_work_in_progress(found)
                && found.signer == entries.shared.public_key(),
        )
    };
    let removals = stream::iter(lengths)
        .inspect(|_| calls::note_progress())
        .flat_map_unordered(LISTINGS_AT_ONCE, list)
        .try_filter(is_own)
        .map_ok(|found| entries.remove_if_unused(found));
    Ok(removal::total(removals).await?.removed)
}

fn parent_of(found: &FoundVersion) -> Option<&VersionId> {
    let expiry = found.attributes.as_ref()?.expiry.as_ref()?;
    expiry.parent.as_deref()
}

/// Returns whether a version is the result of its signer's `out`, or a task that its signer has
/// pushed. Only tasks have ranks.
fn concerns_only_signer(found: &FoundVersion) -> bool {
    let is_own = |id: &VersionId| *id.origin() == found.signer;
    if found
        .attributes
        .as_ref()
        .is_some_and(|all| all.rank.is_some())
    {
        return is_own(&found.id);
    }
    // A large tuple replaces its placeholder.
    let first_version = u64::from(found.tuple.fields().iter().any(is_reference));
    is_own(&found.id)
        && parent_of(found).is_none_or(is_own)
        && *found.state() == State::Free
        && found.id.version() <= first_version
}

/// Returns whether a version is a claim, a commit record, or another client's tuple that the signer
/// has put back or revealed. Removing one of these would lose the work of other clients.
fn is_work_in_progress(found: &FoundVersion) -> bool {
    match found.state() {
        State::Free | State::Staged { .. } => false,
        State::Anonymous { .. } => found.id.creator() != Some(&found.signer),
        State::Claimed { .. } | State::Committed(_) | State::Unfinished(_) => true,
    }
}
