//! Adapts the agreement on a successor to `consensus`, which names instances by version ids and values by the hashes of take
//! requests.

use std::collections::BTreeMap;

use crate::consensus::value::Value;
use crate::crypto::sign::SignedBytes;
use crate::hash::Digest;
use crate::ids::{PublicKey, SpaceName, TakeHash, VersionId};
use crate::key;

/// Returns the id that the votes name. No such version needs to exist. The votes cannot pass for votes about a version, because they
/// are signed for [`Configuration::for_agreement`](crate::configuration::Configuration::for_agreement).
pub(super) fn instance() -> VersionId {
    let space = SpaceName::new("cluster").expect("a legal name");
    key::id(&space, "successor", 0)
}

/// The value that each promise names. It stands for every successor that replicas accept. A promise cannot name a particular one,
/// because it is signed before the snapshots arrive.
#[derive(Clone, Debug)]
pub(super) struct AnySuccessor(VersionId);

impl AnySuccessor {
    /// No real successor has this hash.
    pub(super) const HASH: TakeHash = TakeHash(Digest([0; 32]));

    /// Returns the values that promises may name, by their hashes. There is only this one.
    pub(super) fn by_hash() -> BTreeMap<TakeHash, Self> {
        [(Self::HASH, Self(instance()))].into()
    }
}

impl Value for AnySuccessor {
    fn instance(&self) -> &VersionId {
        &self.0
    }

    fn hash(&self) -> TakeHash {
        Self::HASH
    }

    fn signer(&self) -> &PublicKey {
        &SignedBytes::NOBODY
    }
}
