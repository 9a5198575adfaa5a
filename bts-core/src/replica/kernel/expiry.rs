//! Agreement on expiries. An *expiry request* is the take request that removes an expired content. It has no signature, so
//! anybody can make one. It gets a vote only after `q` replicas have announced that its content has expired.

use std::collections::{BTreeMap, BTreeSet};

use super::Kernel;
use super::record::Mutation;
use super::state::DurableState;
use crate::content::TakePayload;
use crate::ids::{ContentHash, PublicKey, ReplicaSet, VersionId};

impl Kernel {
    /// Stores that this replica announces an expiry. Peers count the announcement, so it must survive a restart.
    pub(crate) fn announce_expiry(&mut self, id: &VersionId, hash: ContentHash) {
        if !self.state.has_announced_expiry(id, &hash) {
            self.log(&Mutation::Expired(id.clone(), hash));
        }
    }

    /// Allows votes for an expiry if `q` replicas have announced it. Returns true if they were not allowed before.
    pub(crate) fn agree_on_expiry(
        &mut self,
        id: &VersionId,
        hash: ContentHash,
        announced_by: ReplicaSet,
    ) -> bool {
        let size = self.configuration().size();
        announced_by.len() >= size.quorum() && self.agreed_expiries.insert(&self.state, id, hash)
    }
}

/// The present contents that `q` replicas have announced as expired, with their authors.
#[derive(Debug, Default)]
pub(super) struct AgreedExpiries(BTreeMap<VersionId, BTreeSet<(ContentHash, PublicKey)>>);

impl AgreedExpiries {
    /// Restores the set after a restart. A logged expiry request proves that the replicas had agreed on the expiry.
    pub(super) fn logged_in(state: &DurableState) -> Self {
        let mut agreed = Self::default();
        let acceptors = state.instances().filter_map(|id| state.acceptor_state(id));
        let takes = acceptors.flat_map(|acceptor| acceptor.takes());
        for take in takes.filter(|take| take.is_expiry()) {
            agreed.insert(state, &take.id, take.content);
        }
        agreed
    }

    /// Adds a content, if it is present and expires. Returns whether it is new.
    fn insert(&mut self, state: &DurableState, id: &VersionId, hash: ContentHash) -> bool {
        let Some(author) = state.author_of_expiring(id, &hash) else {
            return false;
        };
        self.0.entry(id.clone()).or_default().insert((hash, author))
    }

    /// Removes the contents of a version that is gone.
    pub(super) fn remove(&mut self, id: &VersionId) {
        self.0.remove(id);
    }

    /// Returns whether the content that an expiry request names is in the set.
    pub(super) fn contains(&self, take: &TakePayload) -> bool {
        let contents = self.0.get(&take.id);
        contents.is_some_and(|contents| contents.contains(&(take.content, take.client)))
    }
}
