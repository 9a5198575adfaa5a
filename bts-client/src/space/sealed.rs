//! The methods that create and use the sealing key of a space.

use std::sync::Arc;

use bts_core::ids::PublicKey;

use super::encoding::Encoding;
use super::{Sealed, Space};
use crate::calls;
use crate::error::Error;
use crate::seal::{Protection, SealingKey};

impl Space {
    /// Creates a sealing key for this space, and shares it with these members. This client becomes its *founder*, and a member too.
    ///
    /// `layout` says how the first fields of each tuple are protected. All further fields are secret.
    pub async fn create_sealing_key(
        &self,
        layout: &[Protection],
        members: &[PublicKey],
    ) -> Result<SealingKey, Error> {
        calls::run(SealingKey::create(&self.entries, layout, members)).await
    }

    /// Returns the sealing key that this founder has created for the space. Fails unless this client is a member.
    ///
    /// Any client can create a sealing key, and make you a member. So get the founder's public key from a source that you trust.
    pub async fn load_sealing_key(&self, founder: PublicKey) -> Result<SealingKey, Error> {
        calls::run(SealingKey::load(&self.entries, founder)).await
    }

    /// Lets this client key write plain data here again, unless the policy says that the space is sealed. The sealing key stays.
    pub async fn forget_sealing_key(&self) -> Result<(), Error> {
        SealingKey::forget(&self.entries).await
    }

    /// Returns a handle that seals the tuples that it writes, and opens those that it reads.
    pub fn sealed(&self, key: &SealingKey) -> Space<Sealed> {
        self.with_encoding(Encoding::Sealed(Arc::clone(&key.keyring)))
    }
}
