//! The values that instances decide.

use crate::ids::{PublicKey, TakeHash, VersionId};

/// A proposed value, such as a take request. Each instance decides one value.
pub trait Value: Clone {
    /// Whether promises name the values among which a proposer is free to choose (R-5.2 c).
    /// Otherwise the proposer brings a value, and each voter checks it.
    const IS_NAMED: bool;

    /// Returns whether it was proposed for this instance.
    fn is_for(&self, id: &VersionId) -> bool;

    /// Returns its hash. Votes, prepared certificates and promises name a value by its hash.
    fn hash(&self) -> TakeHash;

    fn signer(&self) -> &PublicKey;
}
