//! The contents that expire, and the replicas that consider each of them expired. A restart builds this
//! state again.

use std::collections::{BTreeMap, BTreeSet};

use crate::content::HeldContent;
use crate::expiry::Expiry;
use crate::ids::{ContentHash, EntryId, PublicKey, ReplicaSet};
use crate::time::Time;

/// The timers and the announcements of all present contents that expire.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// An entry has several contents only if its creator is faulty.
    of_entry: BTreeMap<EntryId, Vec<ExpiryState>>,
    /// Each author has its own queue, so that many expiring contents do not delay those of other authors.
    queues: BTreeMap<PublicKey, BTreeSet<(Time, EntryId, ContentHash)>>,
    /// The contents whose timers have not started, by their parents.
    children: BTreeMap<EntryId, BTreeSet<(EntryId, ContentHash)>>,
}

#[derive(Debug)]
pub(super) struct ExpiryState {
    hash: ContentHash,
    author: PublicKey,
    /// When the replica next tells its peers that the content has expired. `None` until its parent is gone.
    pub(super) due: Option<Time>,
    pub(super) expiry: Expiry,
    /// The replicas that have said so, possibly including this one.
    pub(super) announced_by: ReplicaSet,
}

impl Expiries {
    /// Adds a content. [`Self::reschedule`] starts its timer.
    pub(super) fn insert(&mut self, content: &HeldContent, expiry: Expiry) {
        let (id, hash) = (&content.id, content.hash);
        if let Some(parent) = expiry.parent.as_deref() {
            let children = self.children.entry(parent.clone()).or_default();
            children.insert((id.clone(), hash));
        }
        let contents = self.of_entry.entry(id.clone()).or_default();
        contents.reserve_exact(1);
        contents.push(ExpiryState {
            hash,
            author: content.author(),
            due: None,
            expiry,
            announced_by: ReplicaSet::default(),
        });
    }

    /// Removes the contents of a version that is gone.
    pub(super) fn remove(&mut self, id: &EntryId) {
        for state in self.of_entry.remove(id).unwrap_or_default() {
            if let Some(due) = state.due {
                remove_from(
                    &mut self.queues,
                    &state.author,
                    &(due, id.clone(), state.hash),
                );
            }
            if let Some(parent) = &state.expiry.parent {
                remove_from(&mut self.children, parent, &(id.clone(), state.hash));
            }
        }
    }

    /// Removes and returns the children of this entry's removed versions.
    pub(super) fn take_orphans(
        &mut self,
        of: &EntryId,
        is_removed: impl Fn(&EntryId) -> bool,
    ) -> Vec<(EntryId, ContentHash)> {
        let mut orphans = Vec::new();
        // The versions of an entry are removed in ascending order.
        while let Some((parent, _)) = self.children.range(of.at(0)..=of.at(u64::MAX)).next()
            && is_removed(parent)
        {
            let parent = parent.clone();
            orphans.extend(self.children.remove(&parent).into_iter().flatten());
        }
        orphans
    }

    pub(super) fn get_mut(&mut self, id: &EntryId, hash: ContentHash) -> Option<&mut ExpiryState> {
        self.of_entry
            .get_mut(id)?
            .iter_mut()
            .find(|it| it.hash == hash)
    }

    /// Returns the content of this author that is due first.
    pub(super) fn next_of(&self, author: &PublicKey) -> Option<(Time, EntryId, ContentHash)> {
        self.queues.get(author)?.first().cloned()
    }

    /// Sets when a content is due. Returns its author.
    pub(super) fn reschedule(
        &mut self,
        id: &EntryId,
        hash: ContentHash,
        due: Time,
    ) -> Option<PublicKey> {
        let expiry = self.get_mut(id, hash)?;
        let (author, before) = (expiry.author, expiry.due.replace(due));
        let queue = self.queues.entry(author).or_default();
        if let Some(before) = before {
            queue.remove(&(before, id.clone(), hash));
        }
        queue.insert((due, id.clone(), hash));
        Some(author)
    }
}

/// Removes a value from the set of a key, and the key if its set is then empty.
fn remove_from<K: Ord, V: Ord>(sets: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: &V) {
    if let Some(set) = sets.get_mut(key) {
        set.remove(value);
        if set.is_empty() {
            sets.remove(key);
        }
    }
}
