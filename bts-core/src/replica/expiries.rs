//! The contents that expire, and the replicas that consider each of them expired. A restart builds this
//! state again.

use std::collections::{BTreeMap, BTreeSet};

use crate::content::TakePayload;
use crate::ids::{ContentHash, EntryId, PublicKey, ReplicaSet};
use crate::time::Time;

/// The timers and the announcements of all present contents that expire.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    /// An entry has several contents only if its writer is faulty.
    of_entry: BTreeMap<EntryId, Vec<ExpiryState>>,
    /// Each author has its own queue, so that many expiring contents do not delay those of other authors.
    queues: BTreeMap<PublicKey, BTreeSet<(Time, EntryId, ContentHash)>>,
}

#[derive(Debug)]
pub(super) struct ExpiryState {
    hash: ContentHash,
    pub(super) author: PublicKey,
    /// When the replica next tells its peers that the content has expired.
    due: Time,
    /// The replicas that have said so, possibly including this one.
    pub(super) announced_by: ReplicaSet,
}

impl Expiries {
    pub(super) fn insert(&mut self, id: &EntryId, hash: ContentHash, author: PublicKey, due: Time) {
        let expiry = ExpiryState {
            hash,
            author,
            due,
            announced_by: ReplicaSet::default(),
        };
        let contents = self.of_entry.entry(id.clone()).or_default();
        contents.reserve_exact(1);
        contents.push(expiry);
        self.queues
            .entry(author)
            .or_default()
            .insert((due, id.clone(), hash));
    }

    /// Removes the contents of a version that is gone.
    pub(super) fn remove(&mut self, id: &EntryId) {
        for expiry in self.of_entry.remove(id).unwrap_or_default() {
            let queue = self.queues.entry(expiry.author).or_default();
            queue.remove(&(expiry.due, id.clone(), expiry.hash));
            if queue.is_empty() {
                self.queues.remove(&expiry.author);
            }
        }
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

    /// Changes when a content is due. Returns its author.
    pub(super) fn reschedule(
        &mut self,
        id: &EntryId,
        hash: ContentHash,
        due: Time,
    ) -> Option<PublicKey> {
        let expiry = self.get_mut(id, hash)?;
        let (author, before) = (expiry.author, std::mem::replace(&mut expiry.due, due));
        let queue = self.queues.get_mut(&author)?;
        queue.remove(&(before, id.clone(), hash));
        queue.insert((due, id.clone(), hash));
        Some(author)
    }
}

/// The contents that `q` replicas have announced as expired, with their authors. The replica may vote to remove them.
#[derive(Debug, Default)]
pub(super) struct AgreedExpiries(BTreeMap<EntryId, BTreeSet<(ContentHash, PublicKey)>>);

impl AgreedExpiries {
    /// Adds a content. Returns whether it is new.
    pub(super) fn insert(&mut self, id: &EntryId, expiry: &ExpiryState) -> bool {
        let contents = self.0.entry(id.clone()).or_default();
        contents.insert((expiry.hash, expiry.author))
    }

    /// Removes the contents of a version that is gone.
    pub(super) fn remove(&mut self, id: &EntryId) {
        self.0.remove(id);
    }

    /// Returns whether the content that an expiry Take names is in the set.
    pub(super) fn contains(&self, take: &TakePayload) -> bool {
        let contents = self.0.get(&take.id);
        contents.is_some_and(|contents| contents.contains(&(take.content, take.client)))
    }
}
