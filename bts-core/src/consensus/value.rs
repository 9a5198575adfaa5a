//! The values that instances decide.

use crate::ids::{PublicKey, TakeHash, VersionId};

/// A proposed value, such as a take request. Each instance decides one value.
pub trait Value: Clone {
    /// Returns the instance for which it was proposed.
    fn instance(&self) -> &VersionId;

    /// Returns its hash. Votes, prepared certificates and promises name a value by its hash.
    fn hash(&self) -> TakeHash;

    fn signer(&self) -> &PublicKey;
}
