//! Agreement on expiries, as in Bracha's reliable broadcast. An *expiry request* is the take request that removes
//! an expired content. It has no signature, so anybody can make one. It gets a vote only after `q` replicas have announced that
//! its content has expired.

use std::collections::BTreeMap;

use super::Kernel;
use super::state::DurableState;
use crate::content::TakeRequest;
use crate::ids::{ContentHash, PublicKey, ReplicaId, ReplicaSet, VersionId};

/// The step that a replica takes after it has counted an announcement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExpiryStep {
    Wait,
    /// `f+1` replicas have announced the expiry, so this replica announces it too.
    Echo,
    /// `q` replicas have announced the expiry, so this replica may vote for it from now on.
    Vote,
}

impl Kernel {
    /// Counts a replica's announcement that a content has expired. Ignores it unless the content is present and has a TTL.
    pub(crate) fn count_expiry(
        &mut self,
        from: ReplicaId,
        id: &VersionId,
        hash: ContentHash,
    ) -> ExpiryStep {
        let size = self.configuration().size();
        let Some(tally) = self.expiry_tallies.open(&self.state, id, hash) else {
            return ExpiryStep::Wait;
        };
        tally.announced_by.insert(from);
        let announced_by = tally.announced_by;
        if announced_by.len() >= size.weak_quorum() && !announced_by.contains(self.me) {
            ExpiryStep::Echo
        } else if announced_by.len() >= size.quorum() && !tally.is_agreed {
            tally.is_agreed = true;
            ExpiryStep::Vote
        } else {
            ExpiryStep::Wait
        }
    }
}

/// The tallies of the present contents whose expiry a replica has announced.
#[derive(Debug, Default)]
pub(super) struct ExpiryTallies(BTreeMap<VersionId, Vec<Tally>>);

#[derive(Debug)]
struct Tally {
    hash: ContentHash,
    author: PublicKey,
    announced_by: ReplicaSet,
    /// Whether `q` replicas have announced the expiry, in this run or before a restart.
    is_agreed: bool,
}

impl ExpiryTallies {
    /// Restores the agreed expiries after a restart. A logged expiry request proves that the replicas had agreed on the expiry.
    pub(super) fn logged_in(state: &DurableState) -> Self {
        let mut tallies = Self::default();
        let acceptors = state.instances().filter_map(|id| state.acceptor_state(id));
        let takes = acceptors.flat_map(|acceptor| acceptor.takes());
        for take in takes.filter(|take| take.is_expiry()) {
            if let Some(tally) = tallies.open(state, &take.id, take.content) {
                tally.is_agreed = true;
            }
        }
        tallies
    }

    /// Drops the tallies of a removed version.
    pub(super) fn remove(&mut self, id: &VersionId) {
        self.0.remove(id);
    }

    /// Returns whether `q` replicas have announced the expiry that this request names.
    pub(super) fn is_agreed(&self, take: &TakeRequest) -> bool {
        let mut tallies = self.0.get(&take.id).into_iter().flatten();
        tallies.any(|it| it.is_agreed && it.hash == take.content && it.author == take.client)
    }

    /// Returns the tally of a content, and creates it if necessary. Returns `None` unless the content is present and has a TTL.
    fn open(
        &mut self,
        state: &DurableState,
        id: &VersionId,
        hash: ContentHash,
    ) -> Option<&mut Tally> {
        let held = state.find(id, &hash).filter(|held| held.expires)?;
        let tallies = self.0.entry(id.clone()).or_default();
        if !tallies.iter().any(|it| it.hash == hash) {
            tallies.reserve_exact(1);
            tallies.push(Tally {
                hash,
                author: held.author(),
                announced_by: ReplicaSet::default(),
                is_agreed: false,
            });
        }
        tallies.iter_mut().find(|it| it.hash == hash)
    }
}
